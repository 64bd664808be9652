"""What the clients of one turn want of a Raft keyspace, put together: one errand for each group.

What a group is asked costs mostly what its messages cost, however many commands or keys are in
them. So messages of one turn that share kind and deadline are one operation, as in leaderless mode
(`node/coordinator/put.py`, `node/coordinator/get.py`); each caller is still answered for itself, as
its groups decide.

Small plain puts that follow each other in a group and have no request id from their client are a
*bundle*: one command under one id. None of them can fail, so none is the worse for the others, and
what is paid per command (its id, its session, who waits for it) is paid once.

Lists of a Raft keyspace: one scan by the leader of every shard group, merged in key order.

Each page of a group is as linearizable as a get; groups are read at different moments, so a list is
not a snapshot. Output stops at the smallest last key of any unfinished page.

Clients' messages to Raft keyspaces: what each asks for, and what its answer is made of.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, cast

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, make_value_record
from dynakv.core.statemachine import commands
from dynakv.core.statemachine.commands import (
    Applied,
    Delete,
    Operation,
    OperationResult,
    RaftCommand,
    is_blind_write,
    only_deletes_or_reads,
)
from dynakv.core.statemachine.commands import Put as PutOperation
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    SESSION_EXPIRED,
    CountRequest,
    CountResponse,
    DataRequest,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    ListRequest,
    PutRequest,
    PutResponse,
)
from dynakv.node.messages.raft import RaftResult
from dynakv.node.multiraft.group import GroupId
from dynakv.node.multiraft.reads import RaftReads, ScanRange
from dynakv.node.multiraft.router import CommandErrand, ReadErrand, RequestIds, Router, ScanErrand
from dynakv.node.replica.apply import make_page
from dynakv.node.request.batch_validation import batches_bytes
from dynakv.node.request.response_router import ResponseRouter
from dynakv.node.request.timestamps import describe_clock_problem
from dynakv.node.state.context import Context
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.placement import Placement
from dynakv.node.state.runtime import Runtime

# Client, sequence, settled below, issued at, and whether no earlier attempt can have been done.
RequestId = tuple[int, int, int, int, bool]
# Makes the answer to entries of what their commands came to, and who leads.
Part = Callable[
    [list[int], list[tuple[OperationResult, ...]], str],
    PutResponse | ExpireResponse | ExecuteResponse | ErrorResponse,
]

_NO_ID: Final = (0, 0, 0, 0, True)


class CommandBatch:
    """Batches of operations, each of which is a command or a part of a bundle."""

    __slots__ = (
        "_batches",
        "_callers",
        "_commands",
        "_ctx",
        "_deadline_ms",
        "_given",
        "_ids",
        "_part",
        "_placement",
        "_previous",
        "_router",
        "size_bytes",
    )

    def __init__(
        self,
        ctx: Context,
        router: Router,
        ids: RequestIds,
        placement: Placement,
        deadline_ms: int,
        part: Part,
        *,
        previous: bool,
    ) -> None:
        """Begin without any; `part` makes every answer."""
        self._ctx = ctx
        self._router = router
        self._ids = ids
        self._placement = placement
        self._deadline_ms = deadline_ms
        self._part = part
        self._previous = previous
        self._callers = ResponseRouter(ctx.runtime, ctx.metrics)
        self._batches: list[tuple[Operation, ...]] = []
        self._given: list[RequestId] = []  # parallel
        # By its first entry: each command, and all the entries that it does.
        self._commands: dict[int, tuple[RaftCommand, list[int]]] = {}
        self.size_bytes = 0

    @property
    def size(self) -> int:
        """How many batches there are."""
        return len(self._batches)

    def add(
        self, call: int, batches: list[tuple[Operation, ...]], given: list[RequestId] | None
    ) -> None:
        """Append the batches of one call; those without a request id get one."""
        self._callers.add(call, len(batches))
        self._batches += batches
        self._given += given or [_NO_ID] * len(batches)

    def start(self) -> None:
        """Give each group its commands."""
        placement = self._placement
        for group, bundles in self._bundles().items():
            where = (placement.keyspace_id, group)
            ahead_ms = self._router.ahead_ms(where)
            some = {entries[0]: self._command(entries, ahead_ms) for entries in bundles}
            ran = partial(self._ran, where)
            deadline_ms, failed = self._deadline_ms, self._failed
            self._router.go(
                CommandErrand(self._ctx, placement, group, deadline_ms, some, ran, failed)
            )

    def _bundles(self) -> dict[int, list[list[int]]]:
        """Return for each group the entries of each of its commands, all in their order."""
        by_group: dict[int, list[list[int]]] = {}
        growing: dict[int, list[int]] = {}  # the last command of a group, if more may join it
        groups = self._placement.groups_of([batch[0].key for batch in self._batches])
        for entry, group in enumerate(groups):
            joins = not (self._previous or self._given[entry][0]) and _plain(self._batches[entry])
            entries = growing.pop(group, None)
            if entries is None or not joins:
                entries = []
                by_group.setdefault(group, []).append(entries)
            entries.append(entry)
            if joins and len(entries) < limits.raft.BUNDLE_PUTS_MAX:
                growing[group] = entries
        return by_group

    def _command(self, entries: list[int], ahead_ms: int) -> RaftCommand:
        """Make the command that does these entries; `ahead_ms` as `Router.ahead_ms` says."""
        now_ms = self._ctx.clock.wall_now_ms()
        client, sequence, settled, issued_ms, first = self._given[entries[0]]
        if not client:
            client, sequence, settled = self._ids.take()
            issued_ms, first = now_ms, True
        if first and ahead_ms:
            issued_ms = max(issued_ms, ahead_ms)
        operations = tuple([one for entry in entries for one in self._batches[entry]])
        time = make_timestamp(now_ms)  # the leader's clock may be in doubt, this one is not
        command = RaftCommand(
            time, 0, operations, client, sequence, settled, issued_ms, self._previous
        )
        self._commands[entries[0]] = command, entries
        return command

    def _ran(
        self, where: GroupId, firsts: list[int], results: list[tuple[OperationResult, ...]]
    ) -> None:
        leader = self._router.leader(where)
        found: dict[int, tuple[OperationResult, ...]] = {}
        for first, outcome in zip(firsts, results, strict=True):
            entries = self._settle(first)
            each = [outcome] if len(entries) == 1 else [(result,) for result in outcome]
            found.update(zip(entries, each, strict=True))

        def reply(
            own: list[int], mine: list[int]
        ) -> PutResponse | ExpireResponse | ExecuteResponse | ErrorResponse:
            return self._part(own, [found[entry] for entry in mine], leader)

        self._callers.respond(sorted(found), reply)

    def _failed(self, firsts: list[int], failure: Failure, leader: str) -> None:
        entries = [entry for first in firsts for entry in self._settle(first)]
        self._callers.fail(sorted(entries), failure, leader)

    def _settle(self, first: int) -> list[int]:
        """Take note that nobody waits for a command any more; return its entries."""
        command, entries = self._commands.pop(first)
        self._ids.settle(command.client, command.sequence)
        return entries


def _plain(batch: tuple[Operation, ...]) -> bool:
    """Say whether a batch is one blind write of a small value."""
    if len(batch) > 1 or not is_blind_write(batch[0]):
        return False
    return len(cast(PutOperation, batch[0]).value) <= limits.raft.BUNDLE_VALUE_BYTES_MAX


class ReadBatch:
    """Keys to read: linearizable, or as old as `max_age_ms` where that is not 0."""

    __slots__ = (
        "_callers",
        "_deadline_ms",
        "_keys",
        "_max_age_ms",
        "_placement",
        "_reads",
        "_router",
    )

    def __init__(
        self,
        ctx: Context,
        router: Router,
        reads: RaftReads,
        placement: Placement,
        deadline_ms: int,
        max_age_ms: int,
    ) -> None:
        """Begin without any."""
        self._router = router
        self._reads = reads
        self._placement = placement
        self._deadline_ms = deadline_ms
        self._max_age_ms = max_age_ms
        self._callers = ResponseRouter(ctx.runtime, ctx.metrics)
        self._keys: list[bytes] = []

    @property
    def size(self) -> int:
        """How many keys there are."""
        return len(self._keys)

    def add(self, call: int, keys: list[bytes]) -> None:
        """Append the keys of one call."""
        self._callers.add(call, len(keys))
        self._keys += keys

    def start(self) -> None:
        """Ask each group for its keys."""
        placement = self._placement
        by_group: dict[int, dict[int, bytes]] = {}
        groups = placement.groups_of(self._keys)
        for entry, (group, key) in enumerate(zip(groups, self._keys, strict=True)):
            by_group.setdefault(group, {})[entry] = key
        for group, keys in by_group.items():
            where = (placement.keyspace_id, group)
            found = partial(self._found, where)
            errand = ReadErrand(
                placement, group, self._deadline_ms, self._reads, keys, found, self._failed
            )
            own, stale = self._router.member(where), self._max_age_ms
            if stale and own is not None and self._reads.fresh_enough(own, stale):
                then = partial(self._found_stale, errand, found, list(keys))
                self._reads.read_stale(own, list(keys.values()), then)
            else:
                self._router.go(errand)

    def _found(self, where: GroupId, entries: list[int], records: list[Record | None]) -> None:
        leader = self._router.leader(where)
        found = dict(zip(entries, records, strict=True))

        def reply(own: list[int], mine: list[int]) -> GetResponse:
            return GetResponse(own, [found[entry] for entry in mine], leader)

        self._callers.respond(entries, reply)

    def _failed(self, entries: list[int], failure: Failure, leader: str) -> None:
        self._callers.fail(entries, failure, leader)

    def _found_stale(
        self,
        errand: ReadErrand,
        found: Callable[[list[int], list[Record | None]], None],
        entries: list[int],
        verdict: RaftResult,
        records: list[Record | None],
    ) -> None:
        """Answer with what this replica holds; what it cannot read the leader is asked for."""
        if verdict is RaftResult.OK:
            found(entries, records)
        else:
            self._router.go(errand)


class RaftList:
    """Serves one List."""

    def __init__(
        self,
        runtime: Runtime,
        metrics: Metrics,
        router: Router,
        reads: RaftReads,
        call: int,
        message: ListRequest,
        placement: Placement,
        deadline_ms: int,
    ) -> None:
        """Prepare the message that came under `call`."""
        self._runtime = runtime
        self._metrics = metrics
        self._router = router
        self._reads = reads
        self._call = call
        self._message = message
        self._placement = placement
        self._deadline_ms = deadline_ms
        self._limit = min(
            message.limit or limits.storage.PAGE_ROWS_MAX, limits.storage.PAGE_ROWS_MAX
        )
        self._left = 0
        self._records: list[Record] = []
        self._ends: list[bytes] = []
        self._over = False

    def start(self) -> None:
        """Scan every group that is wanted."""
        message = self._message
        groups = len(self._placement.replicas)
        share = min(
            self._limit, max(limits.storage.SCAN_ROWS_PER_GROUP_MIN, 2 * self._limit // groups)
        )
        scan = ScanRange(message.start, message.after, message.end, share, message.keys_only)
        named = range(groups) if message.groups is None else frozenset(message.groups)
        wanted = [group for group in range(groups) if group in named]
        self._left = len(wanted)
        if not wanted:
            self._answer()
        for group in wanted:
            errand = ScanErrand(
                self._placement,
                group,
                self._deadline_ms,
                self._reads,
                scan,
                self._scanned,
                partial(self._failed),
            )
            self._router.go(errand)

    def _scanned(self, records: list[Record], further: bytes | None) -> None:
        self._records += records
        if further is not None:
            self._ends.append(further)
        self._left -= 1
        if not self._left and not self._over:
            self._answer()

    def _answer(self) -> None:
        self._over = True
        end = min(self._ends, default=None)
        found = sorted(self._records, key=lambda record: record.key)
        shown = [record for record in found if end is None or record.key <= end]
        self._runtime.send_response(self._call, make_page(shown, self._limit, end))

    def _failed(self, entries: list[int], failure: Failure, leader: str) -> None:
        if not self._over:
            self._over = True
            self._metrics.failed_entries += 1
            self._runtime.send_response(self._call, ErrorResponse(entries, failure, leader))


_SOMETHING: Final = make_value_record(b"", b"", 0, 0)  # stands for a value that nobody asked to see
# What must be equal for commands to go together: keyspace, deadline, kind, if records are shown.
Shape = tuple[Placement, int, type, bool]


class RaftRequests:
    """Serves clients; every entry of a message is answered exactly once."""

    def __init__(self, ctx: Context, router: Router, reads: RaftReads) -> None:
        """Serve for the node of this context."""
        self._ctx = ctx
        self._router = router
        self._reads = reads
        self._ids = RequestIds(ctx.runtime.run_id)
        # What this turn has gathered, by what must be equal for messages to go together.
        self._commands: dict[Shape, CommandBatch] = {}
        self._gets: dict[tuple[Placement, int, int], ReadBatch] = {}

    def serve(
        self, call: int, message: DataRequest, placement: Placement, deadline_ms: int
    ) -> None:
        """Begin to serve a valid message."""
        match message:
            case GetRequest():
                self._get(call, message, placement, deadline_ms)
            case ListRequest():
                RaftList(
                    self._ctx.runtime,
                    self._ctx.metrics,
                    self._router,
                    self._reads,
                    call,
                    message,
                    placement,
                    deadline_ms,
                ).start()
            case CountRequest():  # leaders list, but nobody counts
                every = list(range(len(placement.replicas)))
                self._ctx.runtime.send_response(call, CountResponse([0], 0, every, None))
            # no value need be shown, nor remembered for a retry
            case PutRequest(existence_only=True):
                self._run(
                    call, (placement, deadline_ms, Delete, False), _puts(message, 0), _deleted
                )
            case PutRequest():
                batches = _puts(message, placement.keyspace.settings.default_ttl_ms)
                puts = (placement, deadline_ms, PutRequest, message.previous)
                self._run(call, puts, batches, partial(_stored, previous=message.previous))
            case ExpireRequest():
                expires = (placement, deadline_ms, ExpireRequest, False)
                self._run(call, expires, _expires(message), _expired)
            case ExecuteRequest():
                self._execute(
                    call, message, (placement, deadline_ms, ExecuteRequest, message.previous)
                )

    def flush(self) -> None:
        """Begin with what the turn has gathered."""
        commands, self._commands = self._commands, {}
        gets, self._gets = self._gets, {}
        for batch in commands.values():
            batch.start()
        for reads in gets.values():
            reads.start()

    # --- commands ----------------------------------------------------------------------------

    def _execute(self, call: int, message: ExecuteRequest, shape: Shape) -> None:
        ids: list[RequestId] | None = None
        if message.clients is not None:
            assert message.sequences is not None
            assert message.issued_ms is not None
            failure = self._too_new(message.batches, message.issued_ms, shape[0])
            if failure is not None:
                self._refuse(call, len(message.batches), failure)
                return
            count = len(message.clients)
            settled, first = (
                message.settled_below or [0] * count,
                message.first_attempt or [False] * count,
            )
            columns = message.clients, message.sequences, settled, message.issued_ms, first
            ids = list(zip(*columns, strict=True))
        self._run(call, shape, message.batches, ExecuteResponse, ids)

    def _run(
        self,
        call: int,
        shape: Shape,
        batches: list[tuple[Operation, ...]],
        part: Part,
        ids: list[RequestId] | None = None,
    ) -> None:
        self._ctx.metrics.puts += len(batches)
        failure = self._refusal(batches)
        if failure is not None:
            self._refuse(call, len(batches), failure)
            return
        size_bytes = batches_bytes(batches)
        together = self._commands.get(shape)
        if together is not None and (
            together.size + len(batches) > limits.coordinator.BATCH_KEYS_MAX
            or together.size_bytes + size_bytes > limits.coordinator.BATCH_BYTES_MAX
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
        ctx, allowed_ms = self._ctx, limits.raft.REQUEST_WINDOW_MS
        now_ms = ctx.clock.wall_now_ms()
        if max(issued_ms) - now_ms <= allowed_ms or not ctx.clock.monitor.in_sync:
            return None
        groups = placement.groups_of([batch[0].key for batch in batches])
        for group, ms in zip(groups, issued_ms, strict=True):
            group_ms = self._router.ahead_ms((placement.keyspace_id, group))
            ahead_ms = ms - max(now_ms, group_ms)
            if ahead_ms > allowed_ms:
                return Failure(
                    ErrorKind.INVALID,
                    f"request id: issued_ms {ms} is {ahead_ms} ms ahead of node {ctx.node_id},"
                    f" at most {allowed_ms} are allowed",
                )
        return None

    def _refusal(self, batches: list[tuple[Operation, ...]]) -> Failure | None:
        """Say why this node gives no command an id now: it carries the clock's time."""
        ctx = self._ctx
        if not ctx.clock.monitor.in_sync:
            ctx.metrics.clock_refusals += 1
            return Failure(
                ErrorKind.UNAVAILABLE,
                f"nothing was done: {describe_clock_problem(ctx.peers, ctx.clock, ctx.config)}",
            )
        if not ctx.store.disk_usage.accepts_write(
            deletes_only=all(map(only_deletes_or_reads, batches))
        ):
            reason = (
                f"nothing was done: the disk of node {ctx.node_id} "
                f"{ctx.store.disk_usage.description}"
            )
            return Failure(ErrorKind.EXHAUSTED, reason)
        return None

    def _refuse(self, call: int, count: int, failure: Failure) -> None:
        self._ctx.metrics.failed_entries += count
        self._ctx.runtime.send_response(call, ErrorResponse(list(range(count)), failure))

    # --- reads -------------------------------------------------------------------------------

    def _get(self, call: int, get: GetRequest, placement: Placement, deadline_ms: int) -> None:
        self._ctx.metrics.gets += len(get.keys)
        shape = (placement, deadline_ms, get.max_age_ms or 0)
        together = self._gets.get(shape)
        if (
            together is not None
            and together.size + len(get.keys) > limits.coordinator.BATCH_KEYS_MAX
        ):
            together.start()
            together = None
        if together is None:
            together = self._gets[shape] = ReadBatch(
                self._ctx, self._router, self._reads, placement, deadline_ms, shape[2]
            )
        together.add(call, get.keys)


def _puts(put: PutRequest, default_ttl_ms: int) -> list[tuple[Operation, ...]]:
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


def _expires(expire: ExpireRequest) -> list[tuple[Operation, ...]]:
    count = len(expire.keys)
    ttls_ms = expire.ttls_ms or [0] * count
    expiries_ms = expire.expiries_ms or [0] * count
    return [
        (commands.Expire(key, 0 if expires_ms else ttl_ms, expires_ms),)
        for key, ttl_ms, expires_ms in zip(expire.keys, ttls_ms, expiries_ms, strict=True)
    ]


def _stored(
    entries: list[int], results: list[tuple[OperationResult, ...]], leader: str, *, previous: bool
) -> PutResponse | ErrorResponse:
    """Return the answer to puts: each a command of one operation without a condition."""
    done = [result[0] for result in results if isinstance(result[0], Applied)]
    if len(done) < len(results):
        return ErrorResponse(entries, SESSION_EXPIRED, leader)
    before = [one.previous for one in done] if previous else None
    return PutResponse(entries, [one.time for one in done], [one.writer for one in done], before)


def _deleted(
    entries: list[int], results: list[tuple[OperationResult, ...]], leader: str
) -> PutResponse | ErrorResponse:
    """Return the answer to deletions of which only is asked whether there was a value."""
    answer = _stored(entries, results, leader, previous=False)
    if isinstance(answer, ErrorResponse):
        return answer
    there = [isinstance(result[0], Applied) and result[0].took_effect for result in results]
    return replace(answer, previous=[_SOMETHING if one else None for one in there])


def _expired(
    entries: list[int], results: list[tuple[OperationResult, ...]], leader: str
) -> ExpireResponse | ErrorResponse:
    applied = [result[0].took_effect for result in results if isinstance(result[0], Applied)]
    if len(applied) < len(results):
        return ErrorResponse(entries, SESSION_EXPIRED, leader)
    return ExpireResponse(entries, applied)
