"""Client requests to Raft keyspaces: combining them, splitting them by group, and responding.

`RaftRequests` translates each client request into state machine operations or reads. The cost of a
request to a Raft group is mostly its messages, however many commands or keys they carry. Requests
that arrive in one iteration of the event loop and have the same kind and deadline are therefore
combined (`CommandBatch`, `ReadBatch`), as in leaderless keyspaces (`node/coordinator/put.py`,
`node/coordinator/get.py`). The combined request becomes one `LeaderRequest` per group, and each
client gets its responses as its groups finish.

An *atomic batch* is a list of operations that are applied all or not at all. A plain put is an
atomic batch of one operation.

Consecutive small unconditional puts to one group that have no client request ID form a *bundle*,
which is one command with one request ID. None of these puts can fail, so they cannot affect each
other, and the cost per command (its ID, its stored result and its callback) is paid once.

In this module, an *entry* is the index of a key or an atomic batch in a request, not a Raft log
entry.
"""

from collections.abc import Callable
from functools import partial
from operator import attrgetter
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
from dynakv.core.store.operations import share_of_page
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
    ListResponse,
    PutRequest,
    PutResponse,
)
from dynakv.node.multiraft.group import GroupId
from dynakv.node.multiraft.reads import RaftReads, ScanRange
from dynakv.node.multiraft.router import (
    GroupCountRequest,
    ProposeRequest,
    ReadRequest,
    RequestIds,
    Router,
    ScanRequest,
)
from dynakv.node.replica.responses import NO_MEMORY_FOR_PAGE, make_page, value_bytes
from dynakv.node.request.batch_validation import batches_bytes
from dynakv.node.request.response_router import ResponseRouter
from dynakv.node.request.timestamps import describe_clock_problem
from dynakv.node.state.context import Context, ReadBudget
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.placement import Placement
from dynakv.node.state.runtime import Runtime

# The client ID, the sequence number, the lowest sequence number that is still outstanding, the
# issue time in milliseconds, and True if no earlier attempt can have been applied.
RequestId = tuple[int, int, int, int, bool]
# Builds a client response from the indexes of writes in the request, their results and the leader's
# node ID.
ResponseBuilder = Callable[
    [list[int], list[tuple[OperationResult, ...]], str],
    PutResponse | ExpireResponse | ExecuteResponse | ErrorResponse,
]

_NO_ID: Final = (0, 0, 0, 0, True)


class CommandBatch:
    """Client writes that arrived together, and are sent as one request per Raft group.

    Each write is an atomic batch of one or more operations, and normally becomes one Raft command.
    Consecutive small unconditional puts share a command.
    """

    __slots__ = (
        "_batches",
        "_build_response",
        "_callers",
        "_commands",
        "_ctx",
        "_deadline_ms",
        "_ids",
        "_placement",
        "_previous",
        "_request_ids",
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
        build_response: ResponseBuilder,
        *,
        previous: bool,
    ) -> None:
        """Start empty. If `previous` is set, results include the records before each write."""
        self._ctx = ctx
        self._router = router
        self._ids = ids
        self._placement = placement
        self._deadline_ms = deadline_ms
        self._build_response = build_response
        self._previous = previous
        self._callers = ResponseRouter(ctx.runtime, ctx.metrics)
        self._batches: list[tuple[Operation, ...]] = []
        self._request_ids: list[RequestId] = []  # One for each item of `_batches`.
        # Each command and the indexes of the writes that it carries, keyed by the first index.
        self._commands: dict[int, tuple[RaftCommand, list[int]]] = {}
        self.size_bytes = 0

    @property
    def size(self) -> int:
        """The number of writes added so far. An atomic batch of operations counts as one."""
        return len(self._batches)

    def add(
        self,
        call_id: int,
        batches: list[tuple[Operation, ...]],
        request_ids: list[RequestId] | None,
    ) -> None:
        """Add the writes of one client call, each of which is an atomic batch of operations.

        A write without a request ID gets one from this node, so that it can be retried safely.
        """
        self._callers.add(call_id, len(batches))
        self._batches += batches
        self._request_ids += request_ids or [_NO_ID] * len(batches)

    def start(self) -> None:
        """Turn the collected writes into Raft commands, and send them to their groups' leaders."""
        placement = self._placement
        for group, bundles in self._group_into_commands().items():
            group_id = (placement.keyspace_id, group)
            future_group_time_ms = self._router.future_group_time_ms(group_id)
            group_commands = {
                entries[0]: self._build_command(entries, future_group_time_ms)
                for entries in bundles
            }
            on_results = partial(self._on_results, group_id)
            deadline_ms, on_failure = self._deadline_ms, self._on_failure
            self._router.submit(
                ProposeRequest(
                    self._ctx, placement, group, deadline_ms, group_commands, on_results, on_failure
                )
            )

    def _group_into_commands(self) -> dict[int, list[list[int]]]:
        """Assign the collected writes to Raft groups and commands, keeping their order.

        The result maps each group to its commands. A command is given as the indexes of the writes
        that it carries, because consecutive small puts share one.
        """
        by_group: dict[int, list[list[int]]] = {}
        # Each group's last command, if more puts can be added to it.
        open_bundles: dict[int, list[int]] = {}
        groups = self._placement.groups_of([batch[0].key for batch in self._batches])
        for entry, group in enumerate(groups):
            can_bundle = not (
                self._previous or self._request_ids[entry][0]
            ) and _is_small_plain_put(self._batches[entry])
            entries = open_bundles.pop(group, None)
            if entries is None or not can_bundle:
                entries = []
                by_group.setdefault(group, []).append(entries)
            entries.append(entry)
            if can_bundle and len(entries) < limits.raft.BUNDLE_PUTS_MAX:
                open_bundles[group] = entries
        return by_group

    def _build_command(self, entries: list[int], future_group_time_ms: int) -> RaftCommand:
        """Build the Raft command that carries the writes at the indexes `entries`.

        `future_group_time_ms` is the Raft group's time if that is far ahead of this node's clock,
        and otherwise 0 (see `Router.future_group_time_ms`).
        """
        now_ms = self._ctx.clock.wall_now_ms()
        client, sequence, settled_below, issued_ms, is_first_attempt = self._request_ids[entries[0]]
        if not client:
            client, sequence, settled_below = self._ids.allocate()
            issued_ms, is_first_attempt = now_ms, True
        if is_first_attempt and future_group_time_ms:
            issued_ms = max(issued_ms, future_group_time_ms)
        operations = tuple([operation for entry in entries for operation in self._batches[entry]])
        time = make_timestamp(now_ms)  # This node's clock is in sync, but the leader's may not be.
        command = RaftCommand(
            time, 0, operations, client, sequence, settled_below, issued_ms, self._previous
        )
        self._commands[entries[0]] = command, entries
        return command

    def _on_results(
        self,
        group_id: GroupId,
        first_entries: list[int],
        results: list[tuple[OperationResult, ...]],
    ) -> None:
        leader = self._router.leader(group_id)
        by_entry: dict[int, tuple[OperationResult, ...]] = {}
        for first, outcome in zip(first_entries, results, strict=True):
            entries = self._finish_command(first)
            per_entry = [outcome] if len(entries) == 1 else [(result,) for result in outcome]
            by_entry.update(zip(entries, per_entry, strict=True))

        def build_for_caller(
            caller_entries: list[int], batch_entries: list[int]
        ) -> PutResponse | ExpireResponse | ExecuteResponse | ErrorResponse:
            return self._build_response(
                caller_entries, [by_entry[entry] for entry in batch_entries], leader
            )

        self._callers.respond(sorted(by_entry), build_for_caller)

    def _on_failure(self, first_entries: list[int], failure: Failure, leader: str) -> None:
        entries = [entry for first in first_entries for entry in self._finish_command(first)]
        self._callers.fail(sorted(entries), failure, leader)

    def _finish_command(self, first: int) -> list[int]:
        """Release a finished command's request ID, and return the indexes of the writes it carried.

        A command is identified by the index of its first write.
        """
        command, entries = self._commands.pop(first)
        self._ids.release(command.client, command.sequence)
        return entries


def _is_small_plain_put(batch: tuple[Operation, ...]) -> bool:
    """Return True if the operations are just one unconditional put of a small value."""
    if len(batch) > 1 or not is_blind_write(batch[0]):
        return False
    return len(cast(PutOperation, batch[0]).value) <= limits.raft.BUNDLE_VALUE_BYTES_MAX


class ReadBatch:
    """Client gets that arrived together, and are sent as one read per Raft group.

    The reads are linearizable if `max_age_ms` is 0. Otherwise their results may be up to
    `max_age_ms` out of date.
    """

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
        """Start with no keys. `deadline_ms` is a time on the monotonic clock."""
        self._router = router
        self._reads = reads
        self._placement = placement
        self._deadline_ms = deadline_ms
        self._max_age_ms = max_age_ms
        self._callers = ResponseRouter(ctx.runtime, ctx.metrics)
        self._keys: list[bytes] = []

    @property
    def size(self) -> int:
        """The number of keys that have been added."""
        return len(self._keys)

    def add(self, call_id: int, keys: list[bytes]) -> None:
        """Add the keys that one client call wants to read."""
        self._callers.add(call_id, len(keys))
        self._keys += keys

    def start(self) -> None:
        """Read each group's keys from its leader, or locally if a stale read is possible."""
        placement = self._placement
        by_group: dict[int, dict[int, bytes]] = {}
        groups = placement.groups_of(self._keys)
        for entry, (group, key) in enumerate(zip(groups, self._keys, strict=True)):
            by_group.setdefault(group, {})[entry] = key
        for group, keys in by_group.items():
            group_id = (placement.keyspace_id, group)
            on_records = partial(self._on_records, group_id)
            request = ReadRequest(
                placement, group, self._deadline_ms, self._reads, keys, on_records, self._on_failure
            )
            member, max_age_ms = self._router.local_member(group_id), self._max_age_ms
            if (
                max_age_ms
                and member is not None
                and self._reads.is_fresh_enough(member, max_age_ms)
            ):
                request.read_stale(member, partial(self._router.submit, request))
            else:
                self._router.submit(request)

    def _on_records(
        self, group_id: GroupId, entries: list[int], records: list[Record | None]
    ) -> None:
        leader = self._router.leader(group_id)
        by_entry = dict(zip(entries, records, strict=True))

        def build_for_caller(caller_entries: list[int], batch_entries: list[int]) -> GetResponse:
            return GetResponse(caller_entries, [by_entry[entry] for entry in batch_entries], leader)

        self._callers.respond(entries, build_for_caller)

    def _on_failure(self, entries: list[int], failure: Failure, leader: str) -> None:
        self._callers.fail(entries, failure, leader)


class RaftList:
    """Serves one `ListRequest` by scanning each group at its leader and merging the pages by key.

    Each group's page is linearizable, like a get. The groups are read at different moments, so the
    whole list is not a snapshot. The response ends at the smallest last key of any group that has
    more rows.
    """

    def __init__(
        self,
        runtime: Runtime,
        metrics: Metrics,
        budget: ReadBudget,
        router: Router,
        reads: RaftReads,
        call_id: int,
        message: ListRequest,
        placement: Placement,
        deadline_ms: int,
    ) -> None:
        """Prepare to serve `message`, and to respond to `call_id` by a monotonic deadline."""
        self._runtime = runtime
        self._metrics = metrics
        self._budget = budget
        self._router = router
        self._reads = reads
        self._call_id = call_id
        self._message = message
        self._placement = placement
        self._deadline_ms = deadline_ms
        self._limit = message.limit or limits.api.LIST_KEYS_MAX
        self._remaining_groups = 0
        self._records: list[Record] = []
        self._held_bytes = 0  # The values in `_records`, which count towards the budget.
        self._end: bytes | None = None  # The smallest last key of a group that has more rows.
        self._finished = False

    def start(self) -> None:
        """Start a scan of each requested group."""
        message = self._message
        groups = len(self._placement.replicas)
        requested = range(groups) if message.groups is None else frozenset(message.groups)
        selected = [group for group in range(groups) if group in requested]
        rows_per_group = min(self._limit, share_of_page(self._limit, 1, len(selected) or 1))
        scan = ScanRange(
            message.start, message.after, message.end, rows_per_group, message.keys_only
        )
        self._remaining_groups = len(selected)
        if not selected:
            self._respond()
        for group in selected:
            request = ScanRequest(
                self._placement,
                group,
                self._deadline_ms,
                self._reads,
                scan,
                self._on_page,
                partial(self._on_failure),
            )
            self._router.submit(request)

    def _on_page(self, records: list[Record], next_key: bytes | None) -> None:
        if self._finished:
            return
        self._records += records
        if next_key is not None and (self._end is None or next_key < self._end):
            self._end = next_key
        self._remaining_groups -= 1
        size = value_bytes(records)
        if not self._remaining_groups:
            self._respond()
        elif size > limits.coordinator.UNCHARGED_VALUE_BYTES_MAX and self._budget.is_used_up:
            self._on_failure([0], NO_MEMORY_FOR_PAGE, "")
        elif self._held_bytes + size > limits.storage.PAGE_BYTES_MAX:
            page = self._make_page()  # Records beyond the end of the page are not needed.
            self._records, self._end = page.records, page.next
            self._hold(value_bytes(page.records))
        else:
            self._hold(self._held_bytes + size)

    def _hold(self, size: int) -> None:
        self._budget.used_bytes += size - self._held_bytes
        self._held_bytes = size

    def _make_page(self) -> ListResponse:
        end = self._end
        merged = sorted(self._records, key=attrgetter("key"))
        return make_page([r for r in merged if end is None or r.key <= end], self._limit, end)

    def _respond(self) -> None:
        self._runtime.send_response(self._call_id, self._make_page())
        self._finish()

    def _finish(self) -> None:
        self._finished, self._records = True, []
        self._hold(0)

    def _on_failure(self, entries: list[int], failure: Failure, leader: str) -> None:
        if not self._finished:
            self._finish()
            self._metrics.failed_entries += 1
            self._runtime.send_response(self._call_id, ErrorResponse(entries, failure, leader))


# Stands in for a previous value if the client only asked whether there was one.
_PLACEHOLDER_RECORD: Final = make_value_record(b"", b"", 0, 0)
# Commands are batched together if they agree in keyspace, deadline, kind of request, and whether
# previous records are returned.
BatchKey = tuple[Placement, int, type, bool]


class RaftRequests:
    """Serves client requests to Raft keyspaces.

    Each key or atomic batch in a request gets exactly one result or error.
    """

    def __init__(self, ctx: Context, router: Router, reads: RaftReads) -> None:
        """Send commands and linearizable reads through `router`, and read locally with `reads`."""
        self._ctx = ctx
        self._router = router
        self._reads = reads
        self._ids = RequestIds(ctx.runtime.run_id)
        # The batches that are being collected in this iteration.
        self._commands: dict[BatchKey, CommandBatch] = {}
        self._gets: dict[tuple[Placement, int, int], ReadBatch] = {}

    def serve(
        self, call_id: int, message: DataRequest, placement: Placement, deadline_ms: int
    ) -> None:
        """Start to serve a validated client request. Gets and writes are queued until `flush`."""
        match message:
            case GetRequest():
                self._add_get(call_id, message, placement, deadline_ms)
            case ListRequest():
                RaftList(
                    self._ctx.runtime,
                    self._ctx.metrics,
                    self._ctx.read_budget,
                    self._router,
                    self._reads,
                    call_id,
                    message,
                    placement,
                    deadline_ms,
                ).start()
            case CountRequest():
                self._count(call_id, message, placement, deadline_ms)
            # The deleted value need not be returned, or stored for a retry.
            case PutRequest(existence_only=True):
                self._add_commands(
                    call_id,
                    (placement, deadline_ms, Delete, False),
                    _put_operations(message, 0),
                    _build_delete_response,
                )
            case PutRequest():
                batches = _put_operations(message, placement.keyspace.settings.default_ttl_ms)
                puts = (placement, deadline_ms, PutRequest, message.previous)
                self._add_commands(
                    call_id, puts, batches, partial(_build_put_response, previous=message.previous)
                )
            case ExpireRequest():
                expires = (placement, deadline_ms, ExpireRequest, False)
                self._add_commands(
                    call_id, expires, _expire_operations(message), _build_expire_response
                )
            case ExecuteRequest():
                self._execute(
                    call_id, message, (placement, deadline_ms, ExecuteRequest, message.previous)
                )
            case _:
                raise AssertionError("validation rejects a ReplicateRequest in a Raft keyspace")

    def flush(self) -> None:
        """Send the gets and writes that were queued since the last call to their Raft groups."""
        commands, self._commands = self._commands, {}
        gets, self._gets = self._gets, {}
        for batch in commands.values():
            batch.start()
        for reads in gets.values():
            reads.start()

    # --- commands ----------------------------------------------------------------------------

    def _execute(self, call_id: int, message: ExecuteRequest, batch_key: BatchKey) -> None:
        ids: list[RequestId] | None = None
        if message.clients is not None:
            assert message.sequences is not None
            assert message.issued_ms is not None
            failure = self._check_issue_times(message.batches, message.issued_ms, batch_key[0])
            if failure is not None:
                self._reject(call_id, len(message.batches), failure)
                return
            count = len(message.clients)
            settled_below, first_attempts = (
                message.settled_below or [0] * count,
                message.first_attempt or [False] * count,
            )
            columns = (
                message.clients,
                message.sequences,
                settled_below,
                message.issued_ms,
                first_attempts,
            )
            ids = list(zip(*columns, strict=True))
        self._add_commands(call_id, batch_key, message.batches, ExecuteResponse, ids)

    def _add_commands(
        self,
        call_id: int,
        batch_key: BatchKey,
        batches: list[tuple[Operation, ...]],
        build_response: ResponseBuilder,
        ids: list[RequestId] | None = None,
    ) -> None:
        self._ctx.metrics.puts += len(batches)
        failure = self._check_can_write(batches)
        if failure is not None:
            self._reject(call_id, len(batches), failure)
            return
        size_bytes = batches_bytes(batches)
        combined = self._commands.get(batch_key)
        if combined is not None and (
            combined.size + len(batches) > limits.coordinator.BATCH_KEYS_MAX
            or combined.size_bytes + size_bytes > limits.coordinator.BATCH_BYTES_MAX
        ):
            combined.start()
            combined = None
        if combined is None:
            placement, deadline_ms, _, previous = batch_key
            combined = self._commands[batch_key] = CommandBatch(
                self._ctx,
                self._router,
                self._ids,
                placement,
                deadline_ms,
                build_response,
                previous=previous,
            )
        combined.add(call_id, batches, ids)
        combined.size_bytes += size_bytes

    def _check_issue_times(
        self, batches: list[tuple[Operation, ...]], issued_ms: list[int], placement: Placement
    ) -> Failure | None:
        """Return a failure if a client's request ID was issued too far in the future, else None.

        The Raft group stores each result to deduplicate retries, and would have to keep this one
        until that time.
        """
        ctx, allowed_ms = self._ctx, limits.raft.REQUEST_WINDOW_MS
        now_ms = ctx.clock.wall_now_ms()
        if max(issued_ms) - now_ms <= allowed_ms or not ctx.clock.monitor.in_sync:
            return None
        groups = placement.groups_of([batch[0].key for batch in batches])
        for group, ms in zip(groups, issued_ms, strict=True):
            group_ms = self._router.future_group_time_ms((placement.keyspace_id, group))
            ahead_ms = ms - max(now_ms, group_ms)
            if ahead_ms > allowed_ms:
                return Failure(
                    ErrorKind.INVALID,
                    f"invalid request ID: issued_ms {ms} is {ahead_ms} ms ahead of the clock of"
                    f" node {ctx.node_id}, and at most {allowed_ms} ms are allowed",
                )
        return None

    def _check_can_write(self, batches: list[tuple[Operation, ...]]) -> Failure | None:
        """Return the reason why this node cannot accept these commands now, or None if it can.

        A request ID contains the current time, so the clock must be in sync. The disk must also
        have enough free space.
        """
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

    def _reject(self, call_id: int, count: int, failure: Failure) -> None:
        self._ctx.metrics.failed_entries += count
        self._ctx.runtime.send_response(call_id, ErrorResponse(list(range(count)), failure))

    # --- reads -------------------------------------------------------------------------------

    def _count(
        self, call_id: int, message: CountRequest, placement: Placement, deadline_ms: int
    ) -> None:
        """Count the keys of one group at its leader.

        If that fails or takes more than half of the remaining time, the caller lists the group
        instead (`node/request/count_progress.py`), which also reports why a group is unavailable.
        """
        runtime, group, groups = self._ctx.runtime, message.first_group, len(placement.replicas)
        if group >= groups:
            runtime.send_response(call_id, CountResponse([0], 0, [], None))
            return

        def respond(keys: int | None, expiring: int) -> None:
            to_list = [group] if keys is None else []
            following = group + 1 if group + 1 < groups else None
            runtime.send_response(
                call_id, CountResponse([0], keys or 0, to_list, following, expiring)
            )

        half_ms, key_range = (runtime.now.mono_ms + deadline_ms) // 2, (message.start, message.end)
        self._router.submit(
            GroupCountRequest(placement, group, half_ms, self._reads, key_range, respond)
        )

    def _add_get(
        self, call_id: int, get: GetRequest, placement: Placement, deadline_ms: int
    ) -> None:
        self._ctx.metrics.gets += len(get.keys)
        batch_key = (placement, deadline_ms, get.max_age_ms or 0)
        combined = self._gets.get(batch_key)
        if (
            combined is not None
            and combined.size + len(get.keys) > limits.coordinator.BATCH_KEYS_MAX
        ):
            combined.start()
            combined = None
        if combined is None:
            combined = self._gets[batch_key] = ReadBatch(
                self._ctx, self._router, self._reads, placement, deadline_ms, batch_key[2]
            )
        combined.add(call_id, get.keys)


def _put_operations(put: PutRequest, default_ttl_ms: int) -> list[tuple[Operation, ...]]:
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


def _expire_operations(expire: ExpireRequest) -> list[tuple[Operation, ...]]:
    count = len(expire.keys)
    ttls_ms = expire.ttls_ms or [0] * count
    expiries_ms = expire.expiries_ms or [0] * count
    return [
        (commands.Expire(key, 0 if expires_ms else ttl_ms, expires_ms),)
        for key, ttl_ms, expires_ms in zip(expire.keys, ttls_ms, expiries_ms, strict=True)
    ]


def _build_put_response(
    entries: list[int], results: list[tuple[OperationResult, ...]], leader: str, *, previous: bool
) -> PutResponse | ErrorResponse:
    """Build the response to puts, each of which is a command with one unconditional operation."""
    applied = [result[0] for result in results if isinstance(result[0], Applied)]
    if len(applied) < len(results):
        return ErrorResponse(entries, SESSION_EXPIRED, leader)
    before = [outcome.previous for outcome in applied] if previous else None
    return PutResponse(
        entries,
        [outcome.time for outcome in applied],
        [outcome.writer for outcome in applied],
        before,
    )


def _build_delete_response(
    entries: list[int], results: list[tuple[OperationResult, ...]], leader: str
) -> PutResponse | ErrorResponse:
    """Build the response to deletes whose client only asked whether each key had a value."""
    response = _build_put_response(entries, results, leader, previous=False)
    if isinstance(response, ErrorResponse):
        return response
    existed = [isinstance(result[0], Applied) and result[0].took_effect for result in results]
    return replace(
        response, previous=[_PLACEHOLDER_RECORD if had_value else None for had_value in existed]
    )


def _build_expire_response(
    entries: list[int], results: list[tuple[OperationResult, ...]], leader: str
) -> ExpireResponse | ErrorResponse:
    applied = [result[0].took_effect for result in results if isinstance(result[0], Applied)]
    if len(applied) < len(results):
        return ErrorResponse(entries, SESSION_EXPIRED, leader)
    return ExpireResponse(entries, applied)
