"""The resource API under `/v1/keyspaces/{keyspace}`, whose bodies are the raw values."""

from http import HTTPStatus
from typing import Final
from urllib.parse import unquote_to_bytes

from starlette.requests import Request
from starlette.responses import Response

from dynakv.api.http.data.batch import run_batch
from dynakv.api.http.data.conditions import entity_tag, entity_tags, write_condition
from dynakv.api.http.data.endpoint import BYTES, Endpoint, json_response
from dynakv.api.http.data.models import (
    AppendOptions,
    BatchRequest,
    BatchResult,
    IncrementOptions,
    ListOptions,
    ListResult,
    Options,
    Parameters,
    PutOptions,
    ReadOptions,
    WriteOptions,
    WriteResult,
)
from dynakv.api.http.data.parsing import parse_body
from dynakv.api.http.data.store import KeyStore, Write, condition_failed, quote_key, stamp_of
from dynakv.api.http.problems import ProblemError
from dynakv.core.record import effective_expiry_ms
from dynakv.core.statemachine.commands import Append, Delete, Increment, Put
from dynakv.errors import ErrorKind, Failure, UsageError

_KEYSPACE: Final = "/v1/keyspaces/{keyspace}"
_KEY: Final = f"{_KEYSPACE}/keys/{{key:key}}"
_APPEND: Final = f"{_KEYSPACE}/append/{{key:key}}"
_INCREMENT: Final = f"{_KEYSPACE}/increment/{{key:key}}"
_CONDITIONS: Final = ("If-Match", "If-None-Match")


class ResourceApi:
    """The handlers of the resource API. Their docstrings appear in the OpenAPI document."""

    def __init__(self, store: KeyStore) -> None:
        """Serve the keys of `store`."""
        self._store = store

    def endpoints(self) -> list[Endpoint]:
        """Return the declarations of the routes."""
        headers = (*_CONDITIONS, "Idempotency-Key")
        with_value, without_value = (WriteResult, bytes, headers), (WriteResult, None, headers)
        read = (ReadOptions, bytes, None, _CONDITIONS, {304: "The key still has the given ETag."})
        batch = (Parameters, BatchResult, BatchRequest, ("Idempotency-Key",))
        return [
            Endpoint("GET", _KEY, "get_key", self.get, *read),
            Endpoint("PUT", _KEY, "put_key", self.put, PutOptions, *with_value),
            Endpoint("DELETE", _KEY, "delete_key", self.delete, WriteOptions, *without_value),
            Endpoint(
                "GET", f"{_KEYSPACE}/keys", "list_keys", self.list_keys, ListOptions, ListResult
            ),
            Endpoint("POST", _APPEND, "append_to_key", self.append, AppendOptions, *with_value),
            Endpoint(
                "POST",
                _INCREMENT,
                "increment_key",
                self.increment,
                IncrementOptions,
                *without_value,
            ),
            Endpoint("POST", f"{_KEYSPACE}/batch", "run_batch", self.batch, *batch),
        ]

    async def get(self, request: Request, options: ReadOptions) -> Response:
        """Read the value of a key.

        `ETag` holds the stamp. If the key expires, `DynaKV-Expires-At-Ms` holds the Unix time in
        ms. An absent key gets the status 404 with the code `KEY_NOT_FOUND`.
        """
        key = _key_of(request)
        match, none_match = (entity_tags(request, header) for header in _CONDITIONS)
        record = await self._store.get(request, _keyspace_of(request), key, options)
        if record is None:
            failure = Failure(ErrorKind.INVALID, f"the key {quote_key(key)} has no value")
            raise ProblemError(failure, HTTPStatus.NOT_FOUND, "KEY_NOT_FOUND")
        tag = entity_tag(stamp_of(record))
        headers = {"ETag": tag}
        if expiry_ms := effective_expiry_ms(record):
            headers["DynaKV-Expires-At-Ms"] = str(expiry_ms)
        if match and {"*", tag}.isdisjoint(match):
            raise condition_failed(key)
        if none_match and not {"*", tag, f"W/{tag}"}.isdisjoint(none_match):
            return Response(None, HTTPStatus.NOT_MODIFIED.value, headers)
        return Response(record.value, 200, headers, BYTES)

    async def put(self, request: Request, options: PutOptions) -> Response:
        """Write the body as the value of a key.

        In a Raft keyspace, `If-Match` and `If-None-Match` make the write a compare-and-set, which
        fails with the status 412. A leaderless keyspace rejects them with the status 409.
        """
        write = Put(_key_of(request), await _value_of(request), options.ttl_ms or 0)
        return await self._write(request, write, options)

    async def delete(self, request: Request, options: WriteOptions) -> Response:
        """Delete a key.

        Without a condition, the request also succeeds if the key is absent.
        """
        return await self._write(request, Delete(_key_of(request)), options)

    async def append(self, request: Request, options: AppendOptions) -> Response:
        """Append the body to the value of a key in a Raft keyspace.

        An absent key counts as empty. The response has the new `length`.
        """
        write = Append(_key_of(request), await _value_of(request), options.ttl_ms or 0)
        return await self._write(request, write, options)

    async def increment(self, request: Request, options: IncrementOptions) -> Response:
        """Add to a decimal integer in a Raft keyspace.

        An absent key counts as 0. The response has the new `number`.
        """
        if body := await request.body():
            raise UsageError(
                f"the body has {len(body)} bytes, but must be empty. Give the amount as ?amount=N."
            )
        write = Increment(_key_of(request), options.amount, options.ttl_ms or 0)
        return await self._write(request, write, options)

    async def list_keys(self, request: Request, options: ListOptions) -> Response:
        """List one page of keys with their values, stamps and expiries."""
        keyspace = _keyspace_of(request)
        return json_response(await self._store.list_page(request, keyspace, options, stamps=True))

    async def batch(self, request: Request, _given: Parameters) -> Response:
        """Run several operations.

        Unless the batch is atomic, each key may appear only once, and each operation has its own
        result or error. An atomic batch fails as a whole.
        """
        if write_condition(request) is not None:
            raise UsageError(
                "a batch does not accept If-Match or If-None-Match. Use if_stamp or if_exists."
            )
        batch = parse_body(await request.body(), BatchRequest)
        return json_response(await run_batch(self._store, request, _keyspace_of(request), batch))

    async def _write(self, request: Request, write: Write, options: Options) -> Response:
        keyspace, condition = _keyspace_of(request), write_condition(request)
        result = await self._store.write(request, keyspace, write, options, condition)
        headers = None if isinstance(write, Delete) else {"ETag": entity_tag(result.stamp)}
        return json_response(result, headers)


def _keyspace_of(request: Request) -> str:
    keyspace: str = request.path_params["keyspace"]
    return keyspace


def _key_of(request: Request) -> bytes:
    """Return the key from the raw path, because the decoded path has lost any invalid UTF-8."""
    return unquote_to_bytes(request.scope["raw_path"]).split(b"/", _KEY.count("/"))[-1]


async def _value_of(request: Request) -> bytes:
    """Return the body. Reject the headers that say that it is not the complete, plain value."""
    for header in ("Content-Range", "Content-Encoding"):
        if request.headers.get(header, "identity") != "identity":
            raise UsageError(f"{header} is not supported. Send the complete value without it.")
    return await request.body()
