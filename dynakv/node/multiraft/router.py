"""Routing of requests to the leader of a Raft group, with retries until a deadline.

`Router` runs a `LeaderRequest` on the local member if that is the leader, and otherwise forwards it
to the last known leader. If no leader is known, or an attempt ends without a result, the request
waits and is retried. Retries are safe because each command has a request ID, so the state machine
never applies it twice (`core/statemachine/apply.py`). Retries to a busy remote leader back off
exponentially, because each attempt carries the whole payload.

A write that reaches its deadline fails with an unknown outcome if any attempt may have reached a
log. Otherwise the error says that nothing was done. A request to a group whose majority has lost
its data fails at once, because only an operator can make that group work again.

`ProposeRequest`, `ReadRequest`, `ScanRequest` and `GroupCountRequest` are the kinds of request.
`RequestIds` allocates IDs for commands whose client did not supply one.
"""

from collections.abc import Callable, Iterable
from functools import partial

from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import OperationResult, RaftCommand
from dynakv.core.topology.layout import NodeId
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.peer import NOT_EXECUTED_REASONS, PeerFailure
from dynakv.node.messages.raft import (
    NOT_EXECUTED_RESULTS,
    ForwardCountRequest,
    ForwardCountResponse,
    ForwardProposeRequest,
    ForwardProposeResponse,
    ForwardReadRequest,
    ForwardReadResponse,
    ForwardScanRequest,
    ForwardScanResponse,
    RaftRequest,
    RaftResult,
)
from dynakv.node.multiraft.full_disks import propose_all
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.reads import RaftReads, ScanRange
from dynakv.node.multiraft.repair.lost_replicas import find_lost_replicas, has_lost_majority
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

# After this many redirects a request waits, because two members may each name the other as the
# leader.
_REDIRECTS_MAX = 2
# Called when an attempt ends. OK means that the whole request is complete.
AttemptCallback = Callable[[RaftResult], None]


class LeaderRequest:
    """Base class for a request that only the leader of a group can serve, with its retry state."""

    __slots__ = (
        "backoff_ms",
        "deadline_ms",
        "finished",
        "group_id",
        "has_more",
        "in_flight",
        "last_status",
        "lost_replica",
        "maybe_applied",
        "placement",
        "redirects",
        "retry_at_ms",
        "unanswered_attempts",
    )

    def __init__(self, placement: Placement, group: int, deadline_ms: int) -> None:
        """Create a request for one group of a keyspace. `deadline_ms` is a monotonic time."""
        self.placement = placement
        self.group_id: GroupId = (placement.keyspace_id, group)
        self.deadline_ms = deadline_ms
        self.finished = False
        self.in_flight = False  # An attempt is in progress.
        self.maybe_applied = False  # Some attempt may have reached a leader's log.
        # The number of attempts that got no response. Each one doubles the next attempt's timeout.
        self.unanswered_attempts = 0
        self.redirects = 0  # The number of consecutive redirects that were followed.
        self.last_status: RaftResult | None = None  # The status of the last failed attempt.
        self.lost_replica = ""  # If the request failed, a replica that is known to have lost data.
        self.has_more = False  # The last response was partial, and the rest must be fetched.
        self.retry_at_ms = 0  # A busy remote leader is not retried before this monotonic time.
        self.backoff_ms = 0  # The delay to use the next time that the leader is busy.

    def run_locally(self, group: RaftGroup, on_done: AttemptCallback) -> None:
        """Make an attempt on the local member, which is the leader, and then call `on_done`."""
        raise NotImplementedError

    def build_message(self) -> RaftRequest:
        """Return the message that forwards the unfinished part of the request to the leader."""
        raise NotImplementedError

    def handle_response(self, response: object) -> tuple[RaftResult, str]:
        """Process the response to a forwarded attempt, and pass its results to the caller.

        Return the attempt's status, and the ID of the node that the response names as the leader.
        """
        raise NotImplementedError

    def fail(self, leader: str) -> None:
        """Tell the caller that the deadline passed. `leader` is a node ID, or empty if unknown."""
        raise NotImplementedError


class Router:
    """Finds each Raft group's leader, sends requests to it, and retries them until a deadline."""

    def __init__(self, ctx: Context, host: RaftHost) -> None:
        """Route requests for the node that runs `host`."""
        self._ctx = ctx
        self._host = host
        # The last known leader of each group that has no local member.
        self._leader_hints: dict[GroupId, NodeId] = {}
        # Group times, reported by leaders, that were far ahead of this node's clock.
        self._future_group_times: dict[GroupId, int] = {}
        self._probe_counts: dict[GroupId, int] = {}
        self._waiting: dict[GroupId, list[LeaderRequest]] = {}
        self._retry_scheduled = False
        # The requests by deadline. Invariant: finished requests are removed, so that their values
        # are freed.
        self._deadlines: dict[int, dict[LeaderRequest, None]] = {}

    def leader(self, group_id: GroupId) -> str:
        """Return the ID of the node that last was known to lead a group, or an empty string."""
        group = self._informed_member(group_id)
        if group is not None:
            return group.leader or ""
        return self._leader_hints.get(group_id, "")

    def _informed_member(self, group_id: GroupId) -> RaftGroup | None:
        """Return this node's member of a Raft group if it reliably knows the leader, or None.

        A member that is joining or leaving the group may receive nothing from the leader.
        """
        group = self._host.groups.get(group_id)
        placement = self._ctx.topology.by_id.get(group_id[0])
        staying = placement is not None and placement.is_replica[group_id[1]]
        return group if group is not None and staying and not group.state.uninitialized else None

    def future_group_time_ms(self, group_id: GroupId) -> int:
        """Return a Raft group's time in ms if it is far ahead of this node's clock, else 0.

        Group time is the greatest command timestamp that the group has applied, so it never
        decreases. It is far ahead after all clocks ran ahead and were then corrected. The group
        would reject a request ID with the clock's time as too old, so new request IDs use the
        returned time instead.
        """
        group = self._host.groups.get(group_id)
        time = max(
            self._future_group_times.get(group_id, 0), 0 if group is None else group.state.time
        )
        return wall_ms_of(time) if self._is_far_ahead(time) else 0

    def _is_far_ahead(self, time: int) -> bool:
        return wall_ms_of(time) - self._ctx.clock.wall_now_ms() > limits.raft.REQUEST_WINDOW_MS // 2

    def local_member(self, group_id: GroupId) -> RaftGroup | None:
        """Return this node's member (replica) of a Raft group, or None if it has none."""
        return self._host.groups.get(group_id)

    def submit(self, request: LeaderRequest) -> None:
        """Send a request to its group's leader, and retry until it succeeds or times out."""
        if request.deadline_ms not in self._deadlines:
            self._deadlines[request.deadline_ms] = {}
            self._ctx.runtime.call_at(
                request.deadline_ms, partial(self._fail_at_deadline, request.deadline_ms)
            )
        self._deadlines[request.deadline_ms][request] = None
        self._attempt(request)

    def _attempt(self, request: LeaderRequest) -> None:
        group_id = request.group_id
        group = self._host.groups.get(group_id)
        if group is not None and group.is_leader:
            request.in_flight = True
            if isinstance(request, ProposeRequest):
                self._host.batcher.record_commands(self._ctx.node_id, request.commands)
            request.run_locally(group, partial(self._on_attempt_done, request, ""))
            self._host.schedule(group_id)
            return
        if group is None or group.leader is None:
            lost = find_lost_replicas(self._host, self._ctx.node_id, group_id)
            if has_lost_majority(self._host, group_id, lost):
                self._fail_without_majority(request, lost[0])
                return
        leader = self._choose_target(request, self._informed_member(group_id))
        if leader is None or leader == self._ctx.node_id:
            self._retry_later(request)
            return
        request.in_flight = True
        ctx = self._ctx
        timeout_ms = ctx.config.raft_request_timeout_ms << request.unanswered_attempts
        until_ms = min(request.deadline_ms, ctx.runtime.now.mono_ms + timeout_ms)
        callback = partial(self._on_response, request, leader)
        ctx.runtime.send_request(leader, request.build_message(), until_ms, callback)

    def _choose_target(self, request: LeaderRequest, group: RaftGroup | None) -> NodeId | None:
        """Return the node to send a request to next, or None if the request should wait.

        This is the Raft leader if it is known. Otherwise, a node that is not in the group tries the
        replicas in rotation, because they may know the leader.
        """
        if group is not None and group.leader is not None:
            return group.leader
        hint = self._leader_hints.get(request.group_id)
        if hint is not None and hint != self._ctx.node_id:
            return hint
        if group is not None:
            return None  # An election is in progress, and the local member will learn its result.
        # The group may have moved since the request was created.
        placement = self._ctx.topology.by_id.get(request.group_id[0], request.placement)
        replicas = placement.replicas[request.group_id[1]]
        up = [
            node for node in replicas if node != self._ctx.node_id and self._ctx.peers.is_up(node)
        ]
        probe_count = self._probe_counts[request.group_id] = (
            self._probe_counts.get(request.group_id, 0) + 1
        )
        return up[probe_count % len(up)] if up else None

    def _on_response(self, request: LeaderRequest, target: NodeId, response: object) -> None:
        if isinstance(response, PeerFailure):
            self._leader_hints.pop(request.group_id, None)
            # Activate the group, because a quiesced group does not notice that its leader is gone.
            self._host.schedule(request.group_id)
            if response.reason not in NOT_EXECUTED_REASONS:
                request.maybe_applied = True
                request.unanswered_attempts += 1
            self._on_attempt_done(request, "", RaftResult.NOT_LEADER)
            return
        if isinstance(response, ForwardProposeResponse) and self._is_far_ahead(response.time):
            self._future_group_times[request.group_id] = response.time
        status, leader = request.handle_response(response)
        if status is RaftResult.MAJORITY_LOST:
            self._leader_hints.pop(request.group_id, None)
            self._fail_without_majority(request, target)
            return
        if status is RaftResult.BUSY:
            request.retry_at_ms = self._ctx.runtime.now.mono_ms + request.backoff_ms
            longer_ms = 2 * max(request.backoff_ms, limits.raft.RETRY_MS)
            request.backoff_ms = min(longer_ms, limits.raft.BUSY_RETRY_MS_MAX)
        if status is RaftResult.NOT_LEADER:
            self._leader_hints.pop(request.group_id, None)
        elif not leader:
            leader = target
        self._on_attempt_done(
            request, leader if leader != target or status is RaftResult.OK else "", status
        )

    def _on_attempt_done(self, request: LeaderRequest, leader: str, status: RaftResult) -> None:
        """Finish a request if its attempt succeeded, and otherwise retry it.

        The retry is immediate if the response redirected to another leader, up to a few times in a
        row.
        """
        has_more, request.has_more, request.in_flight = request.has_more, False, False
        if leader and self._informed_member(request.group_id) is None:
            self._leader_hints[request.group_id] = NodeId(leader)
        if request.finished:
            return
        if status is RaftResult.OK and has_more:
            self._attempt(request)
            return
        if status is RaftResult.OK:
            request.finished = True
            del self._deadlines[request.deadline_ms][request]
            return
        if status not in NOT_EXECUTED_RESULTS:
            request.maybe_applied = True
        request.last_status = status
        if leader and request.redirects < _REDIRECTS_MAX:
            request.redirects += 1
            self._attempt(request)
        else:
            self._retry_later(request)

    def _fail_without_majority(self, request: LeaderRequest, lost_replica: str) -> None:
        if not request.finished:
            request.finished = True
            request.last_status, request.lost_replica = RaftResult.MAJORITY_LOST, lost_replica
            del self._deadlines[request.deadline_ms][request]
            request.fail("")

    def _retry_later(self, request: LeaderRequest) -> None:
        self._waiting.setdefault(request.group_id, []).append(request)
        if not self._retry_scheduled:
            self._retry_scheduled = True
            self._ctx.runtime.call_at(
                self._ctx.runtime.now.mono_ms + limits.raft.RETRY_MS, self._retry_waiting
            )

    def _retry_waiting(self) -> None:
        self._retry_scheduled = False
        waiting, self._waiting = self._waiting, {}
        for requests in waiting.values():
            for request in requests:
                if request.finished:
                    continue
                if request.retry_at_ms > self._ctx.runtime.now.mono_ms:
                    self._retry_later(request)
                else:
                    request.redirects = 0
                    self._attempt(request)

    def handle_leader_change(self, group_id: GroupId) -> None:
        """Retry the requests that are waiting for this group to get a leader."""
        for request in self._waiting.pop(group_id, ()):
            if not request.finished:
                self._attempt(request)

    def _fail_at_deadline(self, deadline_ms: int) -> None:
        for request in self._deadlines.pop(deadline_ms):
            request.finished = True
            request.maybe_applied = request.maybe_applied or request.in_flight
            lost = find_lost_replicas(self._host, self._ctx.node_id, request.group_id)
            request.lost_replica = lost[0] if lost else ""
            request.fail(self.leader(request.group_id))


# Called with the caller's numbers of the finished commands, and their results.
OnResults = Callable[[list[int], list[tuple[OperationResult, ...]]], None]
# Called with the caller's numbers of the failed commands or keys, the failure and the leader.
OnFailure = Callable[[list[int], Failure, str], None]


def _describe_group(request: LeaderRequest) -> str:
    placement, group = request.placement, request.group_id[1]
    return f"shard group {group} of keyspace {placement.name}"


def _describe_no_leader(request: LeaderRequest, verb: str) -> str:
    command = f"dynakv-admin accept-data-loss --node {request.lost_replica}"
    if request.last_status is RaftResult.MAJORITY_LOST:
        return (
            f"nothing was {verb}: too many replicas of {_describe_group(request)} have lost data."
            f" To restart the group from the best remaining copy, run '{command}'"
        )
    message = (
        f"nothing was {verb}: no leader of {_describe_group(request)} responded in time. A "
        f"majority of its {request.placement.keyspace.n} replicas must be up"
    )
    if request.lost_replica:
        message += (
            f" with their data, but {request.lost_replica} has lost data. If the replicas that are"
            f" down will not return, run '{command}'"
        )
    return message


def read_failure(request: LeaderRequest) -> Failure:
    """Return the failure of a read that no leader has served."""
    kinds = {RaftResult.BUSY: ErrorKind.EXHAUSTED, RaftResult.MAJORITY_LOST: ErrorKind.UNAVAILABLE}
    kind = kinds.get(request.last_status or RaftResult.OK, ErrorKind.TIMEOUT)
    return Failure(kind, _describe_no_leader(request, "read"))


class ProposeRequest(LeaderRequest):
    """A request to propose commands in one Raft group.

    The caller gives each command a number, under which its result is reported.
    """

    __slots__ = (
        "_completed",
        "_ctx",
        "_on_failure",
        "_on_results",
        "_pending",
        "_remaining",
        "_sent_entries",
        "_worst_status",
    )

    def __init__(
        self,
        ctx: Context,
        placement: Placement,
        group: int,
        deadline_ms: int,
        commands: dict[int, RaftCommand],
        on_results: OnResults,
        on_failure: OnFailure,
    ) -> None:
        """Create the request. Each command must have a request ID.

        Each command is reported exactly once, under its number in `commands`, to either
        `on_results` or `on_failure`.
        """
        super().__init__(placement, group, deadline_ms)
        self._ctx = ctx
        self._pending = commands
        self._on_results = on_results
        self._on_failure = on_failure
        self._sent_entries: list[int] = []
        self._completed: list[tuple[int, tuple[OperationResult, ...]]] = []
        self._remaining = 0
        self._worst_status = RaftResult.OK

    @property
    def commands(self) -> Iterable[RaftCommand]:
        """The commands that have no result yet."""
        return self._pending.values()

    def run_locally(self, group: RaftGroup, on_done: AttemptCallback) -> None:
        """Propose the commands that have no result yet."""
        self._remaining = len(self._pending)
        self._worst_status = RaftResult.OK
        propose_all(self._ctx, group, dict(self._pending), partial(self._on_outcome, on_done))

    def _on_outcome(
        self,
        on_done: AttemptCallback,
        entry: int,
        outcome: tuple[OperationResult, ...] | RaftResult,
    ) -> None:
        if isinstance(outcome, RaftResult):
            self._worst_status = max(self._worst_status, outcome)
        else:
            self._completed.append((entry, outcome))
        self._remaining -= 1
        if not self._remaining:
            self._deliver_results()
            on_done(self._worst_status)

    def _deliver_results(self) -> None:
        completed, self._completed = self._completed, []
        if completed and not self.finished:
            for entry, _ in completed:
                del self._pending[entry]
            self._on_results(
                [entry for entry, _ in completed], [results for _, results in completed]
            )

    def build_message(self) -> ForwardProposeRequest:
        """Return a message with the commands that have no result yet."""
        keyspace, group = self.group_id
        self._sent_entries = list(self._pending)
        return ForwardProposeRequest(
            keyspace, self.placement.epoch, group, list(self._pending.values())
        )

    def handle_response(self, response: object) -> tuple[RaftResult, str]:
        """Deliver the results that the leader returned, and return the worst status and the leader.

        Results that did not fit in the response are fetched by another attempt.
        """
        assert isinstance(response, ForwardProposeResponse)
        worst = RaftResult.OK
        self.has_more = False
        for entry, status, results in zip(
            self._sent_entries, response.statuses, response.results, strict=True
        ):
            if status is RaftResult.OK:
                self._completed.append((entry, results))
            elif status is RaftResult.RESULT_TOO_LARGE:
                self.has_more = self.maybe_applied = True
            else:
                worst = max(worst, status)
        self._deliver_results()
        return worst, response.leader

    def fail(self, leader: str) -> None:
        """Fail the unfinished commands, with an unknown outcome if they may have reached a log."""
        entries = list(self._pending)
        if self.maybe_applied:
            failure = Failure(
                ErrorKind.UNKNOWN,
                f"the outcome is unknown: {_describe_group(self)} did not respond in time, and "
                "may still apply the write",
            )
        elif self.last_status is RaftResult.BUSY:
            failure = Failure(
                ErrorKind.EXHAUSTED,
                f"nothing was done: {_describe_group(self)} is not accepting writes, because too "
                "many are queued or its replicas' disks are almost full",
            )
        else:
            failure = Failure(ErrorKind.UNAVAILABLE, _describe_no_leader(self, "done"))
        self._on_failure(entries, failure, leader)


class ReadRequest(LeaderRequest):
    """A request to read keys of one group linearizably."""

    __slots__ = ("_entries", "_keys", "_on_failure", "_on_records", "_reads")

    def __init__(
        self,
        placement: Placement,
        group: int,
        deadline_ms: int,
        reads: RaftReads,
        keys: dict[int, bytes],
        on_records: Callable[[list[int], list[Record | None]], None],
        on_failure: OnFailure,
    ) -> None:
        """Create the request. `keys` maps each key's index in the caller's request to the key."""
        super().__init__(placement, group, deadline_ms)
        self._reads = reads
        self._entries = list(keys)
        self._keys = list(keys.values())
        self._on_records = on_records
        self._on_failure = on_failure

    def run_locally(self, group: RaftGroup, on_done: AttemptCallback) -> None:
        """Read the keys from the local leader. Another attempt reads those that do not fit."""

        def on_read(status: RaftResult, records: list[Record | None]) -> None:
            if status is RaftResult.OK and not self.finished:
                self._deliver(records)
            on_done(status)

        self._reads.read(group, self._keys, on_read, allow_partial=True)

    def read_stale(self, member: RaftGroup, on_failed: Callable[[], None]) -> None:
        """Read the keys from a local replica. Call `on_failed` if some keys remain unread."""
        self._reads.read_stale(member, self._keys, partial(self._on_stale_read, member, on_failed))

    def _on_stale_read(
        self,
        member: RaftGroup,
        on_failed: Callable[[], None],
        status: RaftResult,
        records: list[Record | None],
    ) -> None:
        if status is not RaftResult.OK:
            on_failed()
            return
        self._deliver(records)
        if self._keys:
            self.read_stale(member, on_failed)

    def _deliver(self, records: list[Record | None]) -> None:
        """Pass on the records of the first unread keys, so that no values accumulate here."""
        count = len(records)
        entries, self._entries = self._entries[:count], self._entries[count:]
        self._keys = self._keys[count:]
        self._on_records(entries, records)
        self.has_more = bool(self._keys)

    def build_message(self) -> ForwardReadRequest:
        """Return the message that forwards the keys that are still unread to the leader.

        It includes this node's Raft term, which can save the leader a round of heartbeats.
        """
        keyspace, group = self.group_id
        term_ack = self._reads.term_ack(self.group_id)
        return ForwardReadRequest(keyspace, self.placement.epoch, group, self._keys, term_ack)

    def handle_response(self, response: object) -> tuple[RaftResult, str]:
        """Deliver the returned records. Those that did not fit are fetched by another attempt."""
        assert isinstance(response, ForwardReadResponse)
        if response.status is RaftResult.OK and not self.finished:
            self._deliver(response.records)
        return response.status, response.leader

    def fail(self, leader: str) -> None:
        """Fail the unread keys, because no leader served them before the deadline."""
        self._on_failure(self._entries, read_failure(self), leader)


class ScanRequest(LeaderRequest):
    """A request to read one page of a key range from one group linearizably."""

    __slots__ = ("_on_failure", "_on_page", "_range", "_reads")

    def __init__(
        self,
        placement: Placement,
        group: int,
        deadline_ms: int,
        reads: RaftReads,
        scan: ScanRange,
        on_page: Callable[[list[Record], bytes | None], None],
        on_failure: OnFailure,
    ) -> None:
        """Create the request. `on_page` gets the records and the key to continue after, if any."""
        super().__init__(placement, group, deadline_ms)
        self._reads = reads
        self._range = scan
        self._on_page = on_page
        self._on_failure = on_failure

    def run_locally(self, group: RaftGroup, on_done: AttemptCallback) -> None:
        """Scan the range on the local leader."""
        self._reads.scan(group, self._range, partial(self._on_local_scan, on_done))

    def _on_local_scan(
        self,
        on_done: AttemptCallback,
        status: RaftResult,
        records: list[Record],
        next_key: bytes | None,
    ) -> None:
        if status is RaftResult.OK and not self.finished:
            self._on_page(records, next_key)
        on_done(status)

    def build_message(self) -> ForwardScanRequest:
        """Return a message with the range to scan."""
        keyspace, group = self.group_id
        scan = self._range
        return ForwardScanRequest(
            keyspace,
            self.placement.epoch,
            group,
            scan.start,
            scan.after,
            scan.end,
            scan.rows_max,
            scan.keys_only,
        )

    def handle_response(self, response: object) -> tuple[RaftResult, str]:
        """Pass the leader's page of records to the caller, if the scan succeeded."""
        assert isinstance(response, ForwardScanResponse)
        if response.status is RaftResult.OK and not self.finished:
            self._on_page(response.records, response.next)
        return response.status, response.leader

    def fail(self, leader: str) -> None:
        """Fail the scan, because no leader served it before the deadline."""
        self._on_failure([0], read_failure(self), leader)


class GroupCountRequest(LeaderRequest):
    """A request to count the live keys of a range in one group linearizably."""

    __slots__ = ("_end", "_on_count", "_reads", "_start")

    def __init__(
        self,
        placement: Placement,
        group: int,
        deadline_ms: int,
        reads: RaftReads,
        key_range: tuple[bytes, bytes | None],
        on_count: Callable[[int | None, int], None],
    ) -> None:
        """Create the request.

        `on_count` gets the number of keys, or None if the count failed, and how many of the keys
        have an expiry.
        """
        super().__init__(placement, group, deadline_ms)
        self._reads = reads
        self._start, self._end = key_range
        self._on_count = on_count

    def run_locally(self, group: RaftGroup, on_done: AttemptCallback) -> None:
        """Count the keys on the local leader."""

        def on_counted(status: RaftResult, keys: int | None, expiring: int) -> None:
            if status is RaftResult.OK and not self.finished:
                self._on_count(keys, expiring)
            on_done(status)

        self._reads.count(group, self._start, self._end, on_counted)

    def build_message(self) -> ForwardCountRequest:
        """Return a message with the range to count."""
        keyspace, group = self.group_id
        return ForwardCountRequest(keyspace, self.placement.epoch, group, self._start, self._end)

    def handle_response(self, response: object) -> tuple[RaftResult, str]:
        """Pass the leader's result to the caller, if the request succeeded."""
        assert isinstance(response, ForwardCountResponse)
        if response.status is RaftResult.OK and not self.finished:
            self._on_count(response.keys, response.expiring)
        return response.status, response.leader

    def fail(self, leader: str) -> None:
        """Report that no leader counted the keys before the deadline."""
        del leader
        self._on_count(None, 0)


# (client ID, sequence number, lowest outstanding sequence number)
AllocatedId = tuple[int, int, int]


class _Session:
    """One client ID of this node, and the sequence numbers that are outstanding under it."""

    __slots__ = ("client", "last_sequence", "outstanding")

    def __init__(self, client: int) -> None:
        self.client = client
        self.last_sequence = 0
        self.outstanding: dict[int, None] = {}  # In order of allocation.


class RequestIds:
    """Allocates request IDs that are unique across nodes and across restarts of this node.

    The node gives these IDs to commands that have none, so that its retries are applied at most
    once. An ID is a client ID and a sequence number.

    The state machine keeps a bounded number of results per client ID, and does not apply a request
    that is older than those results (`core/statemachine/apply.py`). A slow command must not fall
    out of that range while newer ones finish. The allocator therefore stays within half of the
    bound of the oldest unfinished sequence number, and switches to another client ID when it gets
    that far. A slow command thus blocks only its own client ID.
    """

    __slots__ = ("_available", "_exhausted", "_seed")

    def __init__(self, run_id: int) -> None:
        """Derive the client IDs from `run_id`, which differs each time that any node starts."""
        self._seed = b"raft requests\0%016x\0" % run_id
        self._available: dict[int, _Session] = {}
        self._exhausted: dict[int, _Session] = {}

    def allocate(self) -> AllocatedId:
        """Return a new request ID, which is outstanding until it is passed to `release`."""
        if not self._available:
            number = len(self._exhausted)
            client = xxh3_64_intdigest(self._seed + b"%d" % number) or 1
            self._available[client] = _Session(client)
        session = next(iter(self._available.values()))
        session.last_sequence = sequence = session.last_sequence + 1
        session.outstanding[sequence] = None
        oldest = next(iter(session.outstanding))
        if sequence - oldest + 1 >= limits.raft.REQUEST_ID_WINDOW:
            self._exhausted[session.client] = self._available.pop(session.client)
        return session.client, sequence, oldest

    def release(self, client: int, sequence: int) -> None:
        """Mark a request ID as finished. IDs that were not allocated here are ignored."""
        session = self._available.get(client) or self._exhausted.get(client)
        if session is None:
            return
        session.outstanding.pop(sequence, None)
        oldest = next(iter(session.outstanding), session.last_sequence + 1)
        if (
            client in self._exhausted
            and session.last_sequence - oldest + 2 < limits.raft.REQUEST_ID_WINDOW
        ):
            self._available[client] = self._exhausted.pop(client)
