"""The steps that the methods of `AsyncClient`, pipelines and transactions have in common.

A `Submitter` applies the client's defaults to the arguments of a call, turns the call into an
`Operation`, and submits it to `client/dispatcher.py`.
"""

import math
import secrets
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, TypeVar

from dynakv.client import arguments, codec
from dynakv.client.arguments import Key, Timeout
from dynakv.client.cluster.clock import mono_ms
from dynakv.client.dispatcher import Dispatcher
from dynakv.client.operation import Operation, OperationKind, RequestOptions
from dynakv.client.results import Entry
from dynakv.client.settings import ClientSettings
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.v1 import kvstore_pb2 as pb

# `timeout` is the deadline of a request and its retries, which `asyncio.timeout` cannot replace.
# ruff: noqa: ASYNC109

T = TypeVar("T")

_NO_OVERRIDES = (None, None, None, None, False, None)


def live_entry(entry: Entry | None) -> Entry | None:
    """Return the entry of a read if the key exists, and None if the entry is a tombstone."""
    return entry if is_live(entry) else None


def is_live(entry: Entry | None) -> bool:
    """Return True if the entry of a read shows that the key exists."""
    return entry is not None and entry.value is not None


def seconds_left(dispatcher: Dispatcher, entry: Entry | None) -> float | None:
    """Return the remaining TTL of an entry by the cluster's clock, as `Client.ttl` reports it."""
    if entry is None or entry.value is None:
        return None
    if not entry.expires_at_ms:
        return math.inf
    return max(entry.expires_at_ms - dispatcher.cluster.clock.wall_ms(mono_ms()), 0) / 1000


class Submitter:
    """The defaults of one client, and the submission of its calls to the dispatcher."""

    def __init__(self, client_settings: ClientSettings) -> None:
        """Create the dispatcher, which connects when the first call is made."""
        self._settings = client_settings
        self._default_options = RequestOptions(client_settings.keyspace, client_settings.level)
        random = Random(secrets.randbits(64))  # noqa: S311 - not used for security
        self.dispatcher = Dispatcher(client_settings, random)

    def options(
        self,
        keyspace: str | None,
        level: ConsistencyLevel | str | None,
        *,
        r: int | None = None,
        w: int | None = None,
        previous: bool = False,
        max_age: Timeout | None = None,
    ) -> RequestOptions:
        """Validate the options of a call, and fill in the client's defaults."""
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

    def timeouts_ms(self, timeout: Timeout | None) -> tuple[int, int]:
        """Return the timeout of the whole call and that of one attempt."""
        if timeout is None:
            return self._settings.timeout_ms, self._settings.attempt_timeout_ms
        return arguments.duration_ms(timeout, "timeout"), self._settings.attempt_timeout_ms

    async def prepare(
        self,
        kind: OperationKind,
        key: Key,
        options: RequestOptions,
        timeout: Timeout | None,
        value: bytes = b"",
    ) -> Operation:
        """Connect to the cluster if necessary, and return an operation that is ready to submit."""
        raw = arguments.key(key)
        timeout_ms, attempt_timeout_ms = self.timeouts_ms(timeout)
        dispatcher = self.dispatcher
        loop = dispatcher.attach()
        deadline_ms = mono_ms() + timeout_ms
        if not dispatcher.cluster.is_ready(options.keyspace):
            await dispatcher.cluster.wait_ready(options.keyspace, deadline_ms)
        return Operation(
            kind, raw, options, loop.create_future(), deadline_ms, attempt_timeout_ms, value=value
        )

    async def execute_one(
        self,
        key: Key,
        operation: pb.Operation,
        decode: Callable[[pb.OperationResult], T],
        keyspace: str | None,
        timeout: Timeout | None,
        *,
        previous: bool = False,
    ) -> T:
        """Execute an atomic batch of one operation and return its decoded result."""
        operation.key = arguments.key(key)
        decoder = codec.single_decoder(decode)
        result: T = await self.execute([operation], decoder, keyspace, timeout, previous=previous)
        return result

    async def execute(
        self,
        operations: Sequence[pb.Operation],
        decode: codec.BatchDecoder,
        keyspace: str | None,
        timeout: Timeout | None,
        *,
        previous: bool,
    ) -> Any:
        """Execute an atomic batch and return its decoded results."""
        options = self.options(keyspace, None, previous=previous)
        op = await self.prepare(OperationKind.EXECUTE, operations[0].key, options, timeout)
        op.operations = operations
        op.decode = decode
        op.size_bytes += sum(operation.ByteSize() for operation in operations)
        self.dispatcher.submit(op)
        return await op.future

    async def read_entry(
        self, key: Key, options: RequestOptions, timeout: Timeout | None
    ) -> Entry | None:
        """Read the entry or tombstone of a key. Return None if the cluster has neither."""
        op = await self.prepare(OperationKind.GET, key, options, timeout)
        op.convert_entry = lambda entry: entry
        self.dispatcher.submit(op)
        entry: Entry | None = await op.future
        return entry
