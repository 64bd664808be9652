"""Optimistic transactions, which make a script atomic in a Raft keyspace.

A transaction runs commands on a private copy of the keys that they use. It records the versions
that it reads, and buffers its writes. The commit is one atomic batch that checks those versions and
applies the writes. If the check fails, nothing was done, and the caller may start again.

Source: Kung and Robinson, "On Optimistic Methods for Concurrency Control", 1981.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import Final, TypeVar

from dynakv import limits
from dynakv.api.redis.commands import atomic
from dynakv.api.redis.commands.atomic import CommandPlan
from dynakv.api.redis.lua.pool import ScriptAbortedError
from dynakv.api.redis.protocol import node_requests, replies
from dynakv.api.redis.protocol.batching import NO_MEMORY, CopyBatch, KeyspaceBatches
from dynakv.api.redis.protocol.command import ClientState
from dynakv.api.redis.protocol.replies import CommandError
from dynakv.core.record import Record, effective_expiry_ms, make_record
from dynakv.core.statemachine.apply import apply
from dynakv.core.statemachine.commands import (
    ConditionFailed,
    Expire,
    IfAbsent,
    InvalidOperation,
    Operation,
    OperationResult,
    Put,
    RaftCommand,
    Read,
    blind_delete,
    if_unchanged,
    is_blind_write,
)
from dynakv.errors import Failure

T = TypeVar("T")

# The timestamp of every private row. A later timestamp shows that a command has changed the row.
_BASE_TIME: Final = 1


class CommitResult(Enum):
    """The outcome of a commit. Nothing was written unless it is COMMITTED."""

    COMMITTED = "committed"
    CONFLICT = "conflict"  # A key has changed since the transaction read it.
    WATCH_FAILED = "watch failed"


class OptimisticTransaction:
    """One attempt to run commands atomically. The caller must call `close` at the end.

    The methods raise CommandError if the node fails a request, and ScriptAbortedError if the
    transaction exceeds a limit.
    """

    def __init__(
        self, conn: ClientState, batches: KeyspaceBatches, watched: Sequence[Operation]
    ) -> None:
        """Start a transaction. `watched` holds the conditional reads of the watched keys."""
        self._conn = conn
        self._batches = batches
        self._watched = watched
        self._now_ms = conn.server.wall_ms()  # No key expires while the transaction runs.
        self._rows: dict[bytes, Record | None] = {}  # the private copy
        # A check is a conditional read that fails if its key has changed. It stays in
        # `_unused_checks` until a command depends on the key. The commit sends only `_checks`.
        self._unused_checks: dict[bytes, Read] = {}
        self._checks: list[Read] = []
        self._written: dict[bytes, bool] = {}  # True for a new value, False for only a new expiry
        # Relative expiries count from the commit, on the Raft group's clock instead of this node's.
        self._ttls_ms: dict[bytes, int] = {}
        self._held_bytes = 0

    async def fetch(self, keys: Iterable[bytes]) -> None:
        """Read those of the validated keys that are not in the private copy yet."""
        missing = [key for key in dict.fromkeys(keys) if key not in self._rows]
        if not missing:
            return
        self._check_new_keys(missing)
        records: node_requests.Records = await _request(
            lambda callback: node_requests.read(self._conn, self._batches, missing, callback)
        )
        for key, record in zip(missing, records, strict=True):
            if record is None or record.value is None:
                self._unused_checks[key], self._rows[key] = Read(key, IfAbsent()), None
                continue
            self._unused_checks[key] = Read(key, if_unchanged(record))
            self._store(key, record)
            # The group's clock decides whether the key has expired, and the commit checks that.
            if expiry_ms := effective_expiry_ms(record):
                self._now_ms = min(self._now_ms, expiry_ms - 1)

    async def run(self, plan: CommandPlan) -> bytes:
        """Apply a command to the private copy, and return its encoded reply."""
        operations = tuple(plan.operations)
        if not operations:
            return plan.format_reply(self._conn, ())
        read_keys = [op.key for op in operations if plan.previous or not is_blind_write(op)]
        await self.fetch(read_keys)
        self._check_new_keys({operation.key for operation in operations} - self._rows.keys())
        for key in read_keys:
            if (check := self._unused_checks.pop(key, None)) is not None:
                self._checks.append(check)
        # With `return_previous=False`, `apply` records a blind write even if the private copy lacks
        # its key.
        command = RaftCommand(self._now_ms << 16, 0, operations, return_previous=plan.previous)
        outcome = apply(command, 0, self._rows, None)
        ttls_ms = {operation.key: getattr(operation, "ttl_ms", 0) for operation in operations}
        for key, row in outcome.writes.items():
            self._unused_checks.pop(key, None)
            has_new_value = row is None or row.value_time != _BASE_TIME
            self._written[key] = has_new_value or self._written.get(key, False)
            if row is not None and row.expiry_time != _BASE_TIME:
                is_relative = row.expiry_ms == self._now_ms + ttls_ms[key]
                self._ttls_ms[key] = ttls_ms[key] if is_relative else 0
            self._store(key, row)
        return atomic.plan_reply(self._conn, plan, outcome.results)

    def _check_new_keys(self, new_keys: Iterable[bytes]) -> None:
        keys = [*new_keys]
        if len(self._watched) + len(self._rows) + len(keys) > limits.redis.SCRIPT_KEYS_MAX:
            raise ScriptAbortedError(
                f"ERR a script can use at most {limits.redis.SCRIPT_KEYS_MAX} keys, including the"
                " watched keys; nothing was done"
            )
        if keys:
            keys += [next(iter(self._rows), keys[0]), *(check.key for check in self._watched)]
            try:
                self._conn.server.keyspaces.get(self._batches.keyspace).check_one_group(keys)
            except CommandError as error:
                raise ScriptAbortedError(str(error)) from None

    def _store(self, key: bytes, row: Record | None) -> None:
        self.charge(_size_bytes(row) - _size_bytes(self._rows.get(key)))
        if row is not None:
            row = make_record(key, row.value, effective_expiry_ms(row), _BASE_TIME, 0)
        self._rows[key] = row

    def charge(self, size_bytes: int) -> None:
        """Charge memory to the connection until `close`. A negative size releases memory."""
        if self._held_bytes + size_bytes > limits.redis.SCRIPT_DATA_BYTES_MAX:
            raise ScriptAbortedError(
                f"ERR the values that the script uses total more than"
                f" {limits.redis.SCRIPT_DATA_BYTES_MAX} bytes; nothing was done"
            )
        if size_bytes <= 0:
            self._conn.memory.release(-size_bytes)
        elif not self._conn.memory.try_charge(size_bytes):
            raise replies.failure_error(NO_MEMORY)
        self._held_bytes += size_bytes

    def discard_writes(self) -> None:
        """Drop the buffered writes, so that `commit` only checks the reads."""
        self._written.clear()

    async def commit(self) -> CommitResult:
        """Apply the writes if the keys that were read or watched are unchanged."""
        writes = [self._build_write(key) for key in self._written]
        if not writes and not self._watched and len(self._checks) <= 1:
            return CommitResult.COMMITTED  # A single read is linearizable by itself.
        operations = [*self._watched, *self._checks, *writes]
        value_bytes_max = self._conn.server.value_bytes_max

        def send(callback: Callable[[Sequence[OperationResult] | Failure], None]) -> None:
            if any(isinstance(op, Put) and len(op.value) > value_bytes_max for op in writes):
                batch = CopyBatch(self._batches, self._conn.scheduler, previous=False)
                batch.add(operations, callback, self._conn.abort)
            else:
                node_requests.execute(self._conn, self._batches, operations, callback)

        results = await _request(send)
        for position, result in enumerate(results):
            if isinstance(result, ConditionFailed):
                is_watched = position < len(self._watched)
                return CommitResult.WATCH_FAILED if is_watched else CommitResult.CONFLICT
            if isinstance(result, InvalidOperation):
                raise CommandError(f"ERR nothing was done: {result.reason}")
        return CommitResult.COMMITTED

    def _build_write(self, key: bytes) -> Operation:
        row = self._rows[key]
        if row is None or row.value is None:
            return blind_delete(key)
        ttl_ms = self._ttls_ms.get(key, 0)
        expires_ms = 0 if ttl_ms else row.expiry_ms
        if self._written[key]:
            return Put(key, row.value, ttl_ms, expires_ms)
        return Expire(key, ttl_ms, expires_ms)

    def close(self) -> None:
        """Release the transaction's memory."""
        self.charge(-self._held_bytes)


def _size_bytes(row: Record | None) -> int:
    return 0 if row is None else len(row.key) + len(row.value or b"")


async def _request(send: Callable[[Callable[[T | Failure], None]], None]) -> T:
    """Call `send` with a callback and return the callback's argument, or raise its failure."""
    future: asyncio.Future[T | Failure] = asyncio.get_running_loop().create_future()
    send(lambda result: None if future.done() else future.set_result(result))
    result = await future
    if isinstance(result, Failure):
        raise replies.failure_error(result)
    return result
