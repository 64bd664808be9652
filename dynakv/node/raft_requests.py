"""Clients' messages to Raft keyspaces: what each asks for, and what its answer is made of."""

from functools import partial
from typing import Final

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import with_value
from dynakv.core.statemachine import commands
from dynakv.core.statemachine.commands import Delete, Done, Operation, Result, only_delete
from dynakv.errors import Failure, Kind
from dynakv.node.context import Context
from dynakv.node.count_messages import CountKeys, KeysCounted
from dynakv.node.messages import (
    Answer,
    Expire,
    Expired,
    Get,
    List,
    Put,
    RecordsMessage,
    Refused,
    Stored,
)
from dynakv.node.placement import Placement
from dynakv.node.raft_batches import CommandBatch, Part, ReadBatch, RequestId
from dynakv.node.raft_listing import RaftList
from dynakv.node.raft_messages import FORGOTTEN, Execute, Executed
from dynakv.node.raft_reads import RaftReads
from dynakv.node.raft_router import Router
from dynakv.node.request_ids import RequestIds
from dynakv.node.stamping import doubt
from dynakv.node.validate_batches import batches_bytes

_SOMETHING: Final = with_value(b"", b"", 0, 0)  # stands for a value that nobody asked to see
# What must be equal for commands to go together: keyspace, deadline, kind, if records are shown.
Shape = tuple[Placement, int, type, bool]


class RaftRequests:
    """Serves clients; every entry of a message is answered exactly once."""

    def __init__(self, ctx: Context, router: Router, reads: RaftReads) -> None:
        """Serve for the node of this context."""
        self._ctx = ctx
        self._router = router
        self._reads = reads
        self._ids = RequestIds(ctx.life)
        # What this turn has gathered, by what must be equal for messages to go together.
        self._commands: dict[Shape, CommandBatch] = {}
        self._gets: dict[tuple[Placement, int, int], ReadBatch] = {}

    def serve(
        self, call: int, message: RecordsMessage, placement: Placement, deadline_ms: int
    ) -> None:
        """Begin to serve a valid message."""
        match message:
            case Get():
                self._get(call, message, placement, deadline_ms)
            case List():
                RaftList(
                    self._ctx, self._router, self._reads, call, message, placement, deadline_ms
                ).start()
            case CountKeys():  # leaders list, but nobody counts
                every = list(range(len(placement.replicas)))
                self._ctx.effects.append(Answer(call, KeysCounted([0], 0, every, None)))
            case Put(counts=True):  # no value need be shown, nor remembered for a retry
                self._run(
                    call, (placement, deadline_ms, Delete, False), _puts(message, 0), _deleted
                )
            case Put():
                batches = _puts(message, placement.keyspace.settings.default_ttl_ms)
                puts = (placement, deadline_ms, Put, message.previous)
                self._run(call, puts, batches, partial(_stored, previous=message.previous))
            case Expire():
                expires = (placement, deadline_ms, Expire, False)
                self._run(call, expires, _expires(message), _expired)
            case Execute():
                self._execute(call, message, (placement, deadline_ms, Execute, message.previous))

    def flush(self) -> None:
        """Begin with what the turn has gathered."""
        commands, self._commands = self._commands, {}
        gets, self._gets = self._gets, {}
        for batch in commands.values():
            batch.start()
        for reads in gets.values():
            reads.start()

    # --- commands ----------------------------------------------------------------------------

    def _execute(self, call: int, message: Execute, shape: Shape) -> None:
        ids: list[RequestId] | None = None
        if message.clients is not None:
            assert message.sequences is not None
            assert message.issued_ms is not None
            failure = self._too_new(message.batches, message.issued_ms, shape[0])
            if failure is not None:
                self._refuse(call, len(message.batches), failure)
                return
            count = len(message.clients)
            settled, first = message.settled_below or [0] * count, message.first or [False] * count
            columns = message.clients, message.sequences, settled, message.issued_ms, first
            ids = list(zip(*columns, strict=True))
        self._run(call, shape, message.batches, Executed, ids)

    def _run(
        self,
        call: int,
        shape: Shape,
        batches: list[tuple[Operation, ...]],
        part: Part,
        ids: list[RequestId] | None = None,
    ) -> None:
        self._ctx.counters.puts += len(batches)
        failure = self._refusal(batches)
        if failure is not None:
            self._refuse(call, len(batches), failure)
            return
        size_bytes = batches_bytes(batches)
        together = self._commands.get(shape)
        if together is not None and (
            together.size + len(batches) > limits.COALESCED_KEYS_MAX
            or together.size_bytes + size_bytes > limits.COALESCED_BYTES_MAX
        ):
            together.start()
            together = None
        if together is None:
            placement, deadline_ms, _, previous = shape
            together = self._commands[shape] = CommandBatch(
                self._ctx, self._router, self._ids, placement, deadline_ms, part, previous=previous
            )
        together.add(call, batches, ids)
        together.size_bytes += size_bytes

    def _too_new(
        self, batches: list[tuple[Operation, ...]], issued_ms: list[int], placement: Placement
    ) -> Failure | None:
        """Refuse ids from the future: they would be remembered until then."""
        ctx, allowed_ms = self._ctx, limits.REQUEST_WINDOW_MS
        now_ms = ctx.believed_ms()
        if max(issued_ms) - now_ms <= allowed_ms or not ctx.guard.trusted:
            return None
        groups = placement.groups_of([batch[0].key for batch in batches])
        for group, ms in zip(groups, issued_ms, strict=True):
            group_ms = self._router.ahead_ms((placement.keyspace_id, group))
            ahead_ms = ms - max(now_ms, group_ms)
            if ahead_ms > allowed_ms:
                return Failure(
                    Kind.INVALID,
                    f"request id: issued_ms {ms} is {ahead_ms} ms ahead of node {ctx.node_id},"
                    f" at most {allowed_ms} are allowed",
                )
        return None

    def _refusal(self, batches: list[tuple[Operation, ...]]) -> Failure | None:
        """Say why this node gives no command an id now: it carries the clock's time."""
        ctx = self._ctx
        if not ctx.guard.trusted:
            ctx.counters.clock_refusals += 1
            return Failure(Kind.UNAVAILABLE, f"nothing was done: {doubt(ctx)}")
        if not ctx.fullness.takes(deletions=all(map(only_delete, batches))):
            reason = f"nothing was done: the disk of node {ctx.node_id} {ctx.fullness.meaning}"
            return Failure(Kind.EXHAUSTED, reason)
        return None

    def _refuse(self, call: int, count: int, failure: Failure) -> None:
        self._ctx.counters.failed_entries += count
        self._ctx.effects.append(Answer(call, Refused(list(range(count)), failure)))

    # --- reads -------------------------------------------------------------------------------

    def _get(self, call: int, get: Get, placement: Placement, deadline_ms: int) -> None:
        self._ctx.counters.gets += len(get.keys)
        shape = (placement, deadline_ms, get.max_age_ms or 0)
        together = self._gets.get(shape)
        if together is not None and together.size + len(get.keys) > limits.COALESCED_KEYS_MAX:
            together.start()
            together = None
        if together is None:
            together = self._gets[shape] = ReadBatch(
                self._ctx, self._router, self._reads, placement, deadline_ms, shape[2]
            )
        together.add(call, get.keys)


def _puts(put: Put, default_ttl_ms: int) -> list[tuple[Operation, ...]]:
    count = len(put.keys)
    ttls_ms = put.ttls_ms or [0] * count
    expiries_ms = put.expiries_ms or [0] * count
    batches: list[tuple[Operation, ...]] = []
    for key, value, ttl_ms, expires_ms in zip(
        put.keys, put.values, ttls_ms, expiries_ms, strict=True
    ):
        if value is None:
            batches.append((Delete(key),))
        else:
            ttl = 0 if expires_ms else ttl_ms or default_ttl_ms
            batches.append((commands.Put(key, value, ttl, expires_ms),))
    return batches


def _expires(expire: Expire) -> list[tuple[Operation, ...]]:
    count = len(expire.keys)
    ttls_ms = expire.ttls_ms or [0] * count
    expiries_ms = expire.expiries_ms or [0] * count
    return [
        (commands.Expire(key, 0 if expires_ms else ttl_ms, expires_ms),)
        for key, ttl_ms, expires_ms in zip(expire.keys, ttls_ms, expiries_ms, strict=True)
    ]


def _stored(
    entries: list[int], results: list[tuple[Result, ...]], leader: str, *, previous: bool
) -> Stored | Refused:
    """Return the answer to puts: each a command of one operation without a condition."""
    done = [result[0] for result in results if isinstance(result[0], Done)]
    if len(done) < len(results):
        return Refused(entries, FORGOTTEN, leader)
    before = [one.before for one in done] if previous else None
    return Stored(entries, [one.time for one in done], [one.writer for one in done], before)


def _deleted(
    entries: list[int], results: list[tuple[Result, ...]], leader: str
) -> Stored | Refused:
    """Return the answer to deletions of which only is asked whether there was a value."""
    answer = _stored(entries, results, leader, previous=False)
    if isinstance(answer, Refused):
        return answer
    there = [isinstance(result[0], Done) and result[0].applied for result in results]
    return replace(answer, previous=[_SOMETHING if one else None for one in there])


def _expired(
    entries: list[int], results: list[tuple[Result, ...]], leader: str
) -> Expired | Refused:
    applied = [result[0].applied for result in results if isinstance(result[0], Done)]
    if len(applied) < len(results):
        return Refused(entries, FORGOTTEN, leader)
    return Expired(entries, applied)
