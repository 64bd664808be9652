"""What all calls of an `AsyncClient` have in common: terms, deadlines, and an open session.

The calls of `AsyncClient` that only keyspaces in Raft mode serve.

Each is done exactly once, however often it had to be tried: retries carry the id of the first
attempt. Elsewhere they raise UsageError.

`AsyncClient`: DynaKV for asyncio.

Concurrent calls share messages by themselves, so plain `await client.get(key)` in many tasks is
fast; `get_many` and `pipeline` save the tasks. All methods may be called by any number of tasks of
one event loop.

Keys are bytes or str (as UTF-8) of 1 to 4,096 bytes, values bytes or str of up to 1 MiB unless the
cluster allows other sizes. `level` is a `Level` or its name (`one`, `quorum`, `all`); `r` and `w`
are explicit numbers of replicas and override it. `timeout` is seconds or a timedelta for the whole
call with all its attempts.

Errors say what to do next (`dynakv.errors`): UsageError, the call can never succeed; RefusedError,
nothing was done and a later call may succeed; UnknownOutcomeError, a write may have happened.
Retries where they are safe have been made by then.
"""

import secrets
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from random import Random
from types import TracebackType
from typing import Any, Self

from dynakv import limits
from dynakv.client import arguments, bulk, codec, settings
from dynakv.client.arguments import Key, Timeout
from dynakv.client.dispatcher import Dispatcher
from dynakv.client.keyspaces import AsyncKeyspaces
from dynakv.client.operation import Operation, OperationKind, RequestOptions
from dynakv.client.pipeline import AsyncPipeline, AsyncTransaction
from dynakv.client.results import CasResult, Entry, Ring, Stamp, WriteResult
from dynakv.client.session import mono_ms
from dynakv.client.settings import ClientSettings
from dynakv.core.topology.layout import DEFAULT_KEYSPACE, ConsistencyLevel
from dynakv.v1 import kvstore_pb2 as pb

# The timeouts here are deadlines of retried requests, not of waiting alone.
# ruff: noqa: ASYNC109


class Calls:
    """The part of a client that makes requests out of arguments."""

    def __init__(self, settings: ClientSettings, dispatcher: Dispatcher) -> None:
        """Make requests for `dispatcher`, with the defaults of `settings`."""
        self._settings = settings
        self._dispatcher = dispatcher
        self._default_options = RequestOptions(settings.keyspace, settings.level)

    def _options(
        self,
        keyspace: str | None,
        level: ConsistencyLevel | str | None,
        *,
        r: int | None = None,
        w: int | None = None,
        previous: bool = False,
        max_age: Timeout | None = None,
    ) -> RequestOptions:
        if (keyspace, level, r, w, previous, max_age) == _NO_OVERRIDES:
            return self._default_options
        return RequestOptions(
            self._default_options.keyspace if keyspace is None else arguments.keyspace(keyspace),
            self._default_options.level if level is None else arguments.level(level),
            arguments.replicas(r, "r"),
            arguments.replicas(w, "w"),
            bool(previous),
            arguments.max_age_ms(max_age),
        )

    def _timeouts_ms(self, timeout: Timeout | None) -> tuple[int, int]:
        """Return the ms of the whole call and of one attempt."""
        if timeout is None:
            return self._settings.timeout_ms, self._settings.attempt_ms
        return arguments.duration_ms(timeout, "timeout"), self._settings.attempt_ms

    async def _prepare(
        self,
        kind: OperationKind,
        key: Key,
        options: RequestOptions,
        timeout: Timeout | None,
        value: bytes = b"",
    ) -> Operation:
        """Return a request that can be submitted: its session is open."""
        raw = arguments.key(key)
        timeout_ms, attempt_ms = self._timeouts_ms(timeout)
        dispatcher = self._dispatcher
        loop = dispatcher.attach()
        deadline_ms = mono_ms() + timeout_ms
        if not dispatcher.cluster.is_ready(options.keyspace):
            await dispatcher.cluster.wait_ready(options.keyspace, deadline_ms)
        return Operation(
            kind, raw, options, loop.create_future(), deadline_ms, attempt_ms, value=value
        )


_NO_OVERRIDES = (None, None, None, None, False, None)


# The timeouts here are deadlines of retried requests, not of waiting alone.
# ruff: noqa: ASYNC109


class AtomicCalls(Calls):
    """Read-modify-write in one step."""

    async def append(
        self,
        key: Key,
        suffix: bytes | str,
        *,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> int:
        """Put bytes behind a value and return its new length; an absent key counts as empty."""
        operation = pb.Operation(append=arguments.value(suffix, "suffix"))
        length: int = await self._execute_one(
            key, operation, codec.decode_number, keyspace, timeout
        )
        return length

    async def increment(
        self,
        key: Key,
        amount: int = 1,
        *,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> int:
        """Add to a number in decimal digits and return what it came to; an absent key counts as 0.

        Raises UsageError where the value is no 64-bit integer, or would become none.
        """
        operation = pb.Operation(increment=arguments.amount(amount))
        result: int = await self._execute_one(
            key, operation, codec.decode_number, keyspace, timeout
        )
        return result

    async def compare_and_set(
        self,
        key: Key,
        expected: bytes | str | Stamp | None,
        value: bytes | str | None,
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> CasResult:
        """Write a key, or with value None delete it, only where it is as expected.

        `expected` is its value, or its stamp (as of `get_entry`), or None: it has none. The result
        is true where the write was done, and shows what was there in any case.
        """
        operation = _written(value, ttl, expires_at, keep_ttl=keep_ttl)
        operation.condition.CopyFrom(codec.encode_condition(arguments.expected(expected)))
        return await self._execute_cas(key, operation, keyspace, timeout)

    async def put_if_absent(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> CasResult:
        """Write a key only where it has no value; see `compare_and_set`."""
        operation = _written(value, ttl, expires_at)
        operation.condition.CopyFrom(codec.encode_condition(None))
        return await self._execute_cas(key, operation, keyspace, timeout)

    async def get_and_delete(
        self, key: Key, *, keyspace: str | None = None, timeout: Timeout | None = None
    ) -> bytes | None:
        """Delete a key and return the value that it had, None where there was none."""
        operation = pb.Operation(delete=pb.DeleteOperation())
        value: bytes | None = await self._execute_one(
            key, operation, codec.decode_value, keyspace, timeout, previous=True
        )
        return value

    def transaction(
        self, *, keyspace: str | None = None, timeout: Timeout | None = None
    ) -> AsyncTransaction:
        """Return a transaction: operations that take place together, or not at all.

            async with client.transaction(keyspace="accounts") as change:
                change.check("{7}paid", None)
                change.put("{7}paid", "yes")
                balance = change.increment("{7}balance", -10)
            print(balance.result())

        All keys belong to one shard group; in a keyspace with hash tags those with the same tag
        do. Raises ConditionError where a check does not hold; nothing was done then.
        """
        options = self._options(keyspace, None, previous=True)
        return AsyncTransaction(self._execute, options.keyspace, timeout)

    async def _execute_cas(
        self, key: Key, operation: pb.Operation, keyspace: str | None, timeout: Timeout | None
    ) -> CasResult:
        decode = partial(codec.decode_cas, arguments.key(key))
        result: CasResult = await self._execute_one(
            key, operation, decode, keyspace, timeout, previous=True
        )
        return result

    async def _execute_one(
        self,
        key: Key,
        operation: pb.Operation,
        decode: Callable[[pb.OperationResult], Any],
        keyspace: str | None,
        timeout: Timeout | None,
        *,
        previous: bool = False,
    ) -> Any:
        operation.key = arguments.key(key)
        return await self._execute(
            [operation], codec.single_decoder(decode), keyspace, timeout, previous=previous
        )

    async def _execute(
        self,
        operations: Sequence[pb.Operation],
        decode: codec.BatchDecoder,
        keyspace: str | None,
        timeout: Timeout | None,
        *,
        previous: bool,
    ) -> Any:
        """Run a batch and return what its shape makes of the results."""
        options = self._options(keyspace, None, previous=previous)
        op = await self._prepare(OperationKind.EXECUTE, operations[0].key, options, timeout)
        op.operations = operations
        op.decode = decode
        op.size_bytes += sum(operation.ByteSize() for operation in operations)
        self._dispatcher.submit(op)
        return await op.done


def _written(
    value: bytes | str | None,
    ttl: timedelta | None,
    expires_at: datetime | None,
    *,
    keep_ttl: bool = False,
) -> pb.Operation:
    """Return a put, or with value None a delete, without its key."""
    ttl_ms, expires_at_ms = arguments.expiry(ttl, expires_at, keep_ttl=keep_ttl)
    if value is None:
        return pb.Operation(delete=pb.DeleteOperation())
    put = pb.PutOperation(
        value=arguments.value(value),
        ttl_ms=ttl_ms,
        expires_at_ms=expires_at_ms,
        keep_ttl=keep_ttl,
    )
    return pb.Operation(put=put)


# The timeouts here are deadlines of retried requests, not of waiting alone.
# ruff: noqa: ASYNC109


class AsyncClient(AtomicCalls):
    """A client of one cluster for one event loop. Use it with `async with`, or close it."""

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        keyspace: str = DEFAULT_KEYSPACE,
        level: ConsistencyLevel | str | None = None,
        timeout: Timeout = settings.DEADLINE_MS / 1000,
        attempt_timeout: Timeout = limits.defaults.REQUEST_TIMEOUT_MS / 1000,
        coalesce: bool = True,
        learn_endpoints: bool = True,
    ) -> None:
        """Prepare a client; it connects with its first call.

        `endpoints` are the client addresses of nodes, as `host:port,host:port` or a list; without
        them DYNAKV_ENDPOINTS, else 127.0.0.1:50051. One that answers is enough: it names the
        others, which are used where they can be reached from here, unless `learn_endpoints=False`,
        as for tunnels. `keyspace` and `level` are the defaults of
        all calls; without a level the keyspace's own counts. `timeout` is the deadline of a call,
        `attempt_timeout` that of one attempt; both 1 ms to 60 s. With `coalesce=False` every call
        is a message of its own. Raises UsageError.
        """
        client_settings = ClientSettings(
            endpoints=arguments.endpoints(endpoints),
            keyspace=arguments.keyspace(keyspace),
            level=arguments.level(level),
            timeout_ms=arguments.duration_ms(timeout, "timeout"),
            attempt_ms=arguments.duration_ms(attempt_timeout, "attempt_timeout"),
            coalesce=coalesce,
            learn_endpoints=learn_endpoints,
        )
        random = Random(secrets.randbits(64))  # noqa: S311 - spreads load, hides nothing
        super().__init__(client_settings, Dispatcher(client_settings, random))
        self.keyspaces = AsyncKeyspaces(self._dispatcher, self._timeouts_ms)

    async def __aenter__(self) -> Self:
        """Return the client; it connects with its first call."""
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close the client."""
        await self.close()

    async def close(self) -> None:
        """End what is under way and close all connections; a closed client refuses calls."""
        await self._dispatcher.close()

    # --- one key -----------------------------------------------------------------------------

    async def get(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        max_age: Timeout | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> bytes | None:
        """Return the value of a key, None where there is none.

        In a keyspace in Raft mode the answer may be `max_age` old, and any replica can give it;
        without, it is as fresh as there is (linearizable).
        """
        options = self._options(keyspace, level, r=r, max_age=max_age)
        op = await self._prepare(OperationKind.GET, key, options, timeout)
        self._dispatcher.submit(op)
        value: bytes | None = await op.done
        return value

    async def get_entry(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        max_age: Timeout | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> Entry:
        """Return value, stamp and deadline of a key; the value is None where there is none."""
        options = self._options(keyspace, level, r=r, max_age=max_age)
        op = await self._prepare(OperationKind.GET, key, options, timeout)
        op.wants_entry = True
        self._dispatcher.submit(op)
        entry: Entry = await op.done
        return entry

    async def put(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        previous: bool = False,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> WriteResult:
        """Write a key and return the stamp of the write.

        At most one of `ttl` (1 ms to a century), `expires_at` (with a time zone) and `keep_ttl`
        (keep the deadline the key has); none of them: the keyspace's default TTL. With `previous`
        the result says what was seen under the key before; exactly, in a keyspace in Raft mode.
        """
        raw = arguments.value(value)
        options = self._options(keyspace, level, w=w, previous=previous)
        expiry = (0, 0)
        if ttl is not None or expires_at is not None:
            expiry = arguments.expiry(ttl, expires_at, keep_ttl=keep_ttl)
        op = await self._prepare(OperationKind.PUT, key, options, timeout, raw)
        op.ttl_ms, op.expires_at_ms = expiry
        op.keep_ttl = keep_ttl
        self._dispatcher.submit(op)
        result: WriteResult = await op.done
        return result

    async def delete(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        previous: bool = False,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> WriteResult:
        """Delete a key, whether it exists or not, and return the stamp of the delete."""
        options = self._options(keyspace, level, w=w, previous=previous)
        op = await self._prepare(OperationKind.DELETE, key, options, timeout)
        self._dispatcher.submit(op)
        result: WriteResult = await op.done
        return result

    async def expire(
        self,
        key: Key,
        ttl: timedelta | None = None,
        *,
        expires_at: datetime | None = None,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> bool:
        """Set the deadline of an existing key by exactly one of the two; False where it is absent.

        It carries no stamp of this client, so it is not repeated once it may have happened, except
        in keyspaces in Raft mode.
        """
        expiry = arguments.required_expiry(ttl, expires_at)
        op = await self._prepare(
            OperationKind.EXPIRE, key, self._options(keyspace, level, w=w), timeout
        )
        op.ttl_ms, op.expires_at_ms = expiry
        self._dispatcher.submit(op)
        applied: bool = await op.done
        return applied

    async def persist(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> bool:
        """Take the deadline off an existing key; False where the key is absent. See `expire`."""
        op = await self._prepare(
            OperationKind.PERSIST, key, self._options(keyspace, level, w=w), timeout
        )
        self._dispatcher.submit(op)
        applied: bool = await op.done
        return applied

    # --- many keys ---------------------------------------------------------------------------

    async def get_many(
        self,
        keys: Iterable[Key],
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        max_age: Timeout | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> list[bytes | None]:
        """Return the values of keys, in their order. Raises BatchError where some failed."""
        options = self._options(keyspace, level, r=r, max_age=max_age)
        batch = bulk.BulkRequest(OperationKind.GET, arguments.keys(keys), options)
        return await batch.run(self._dispatcher, *self._timeouts_ms(timeout))

    async def put_many(
        self,
        items: Mapping[Key, bytes | str] | Iterable[tuple[Key, bytes | str]],
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> list[WriteResult]:
        """Write pairs of key and value and return their stamps, in order.

        Not atomic: each key is a write of its own. Of a key that occurs twice the later value wins.
        Raises BatchError where some failed; the others are written then.
        """
        expiry = arguments.expiry(ttl, expires_at, keep_ttl=keep_ttl)
        keys, values = arguments.pairs(items)
        options = self._options(keyspace, level, w=w)
        batch = bulk.BulkRequest(OperationKind.PUT, keys, options, values, expiry, keep_ttl)
        return await batch.run(self._dispatcher, *self._timeouts_ms(timeout))

    async def delete_many(
        self,
        keys: Iterable[Key],
        *,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> list[WriteResult]:
        """Delete keys and return the stamps, in order. Raises BatchError where some failed."""
        options = self._options(keyspace, level, w=w)
        batch = bulk.BulkRequest(OperationKind.DELETE, arguments.keys(keys), options)
        return await batch.run(self._dispatcher, *self._timeouts_ms(timeout))

    def pipeline(
        self,
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> AsyncPipeline:
        """Return a pipeline: up to 1,000 requests of any kind, run in order in one message.

            async with client.pipeline() as pipe:
                pipe.put("a", "1")
                a = pipe.get("a")
            print(a.result())

        No transaction: others may see part of it, and part of it may fail.
        """
        options = self._options(keyspace, level, r=r, w=w)
        return AsyncPipeline(self._dispatcher, options, *self._timeouts_ms(timeout))

    # --- ranges ------------------------------------------------------------------------------

    def list(
        self,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        keys_only: bool = False,
        page_keys: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> AsyncIterator[Entry]:
        """Yield the entries of a range in the order of their keys.

        `prefix`, or `start` (included) and `end` (excluded); without them the whole keyspace. With
        `keys_only` the values are left out (None). Pages of up to `page_keys` keys (1 to 1,000) are
        fetched as the loop goes on, each within `timeout`. No snapshot: each key is as at the
        moment its page was read.
        """
        pages = self.pages(prefix, start, end, keyspace, timeout, keys_only, page_keys)
        return bulk.entries(pages)

    async def count(
        self,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> int:
        """Return how many keys a range has, by listing them: the cost is that of a listing."""
        pages = self.pages(prefix, start, end, keyspace, timeout, True, None)
        count = 0
        while not pages.is_over:
            count += len(await pages.next())
        return count

    def pages(
        self,
        prefix: Key | None,
        start: Key | None,
        end: Key | None,
        keyspace: str | None,
        timeout: Timeout | None,
        keys_only: bool,
        page_keys: int | None,
    ) -> bulk.Pages:
        """Return a listing page by page, for those who make an iterator of it."""
        request = bulk.build_list_request(prefix, start, end, keys_only, page_keys)
        request.keyspace = self._options(keyspace, None).keyspace
        return bulk.Pages(self._dispatcher, request, *self._timeouts_ms(timeout))

    # --- the cluster -------------------------------------------------------------------------

    async def ring(self, *, timeout: Timeout | None = None) -> Ring:
        """Return the layout as one of the nodes sees it now."""
        timeout_ms, attempt_ms = self._timeouts_ms(timeout)
        self._dispatcher.attach()
        cluster = self._dispatcher.cluster
        state = await cluster.read_from_any_node(
            cluster.channels.ring, mono_ms() + timeout_ms, attempt_ms
        )
        cluster.update_layout(state)
        return codec.decode_ring(state, cluster.router.endpoints_by_node())
