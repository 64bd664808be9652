"""The consistency check of one Raft group, which finds a replica whose records differ.

1. The leader appends a command with a random check ID to the log.
2. Each member that applies the command hashes its records as they are at that point
   (`core/statemachine/state_hash.py`). It then reads its sessions, its log and its state, so that
   the storage engine verifies all of its rows.
3. Each member asks the voters for their hashes, and decides for itself. If a majority of the voters
   agree on another hash, the member stops and rejoins with a new copy of the data. If hashes differ
   and no majority agrees, it raises an alarm.

No node can order another one to discard its data, and the leader has no special role after step 1.
A member that restarts or installs a snapshot during the check has no hash, and is not compared.

Source: etcd's corruption check, and the consistency checker of CockroachDB.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial

from msgspec import Struct

from dynakv import limits
from dynakv.core.statemachine.schema import (
    data_keyspace,
    log_keyspace,
    number_key,
    session_keyspace,
    state_keyspace,
)
from dynakv.core.statemachine.state_hash import StateHash
from dynakv.core.store.operations import ScanRecords, ScanRecordsResult
from dynakv.core.topology.layout import NodeId, majority
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.raft import RaftHashRequest, RaftHashResponse
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.state.context import Context


class ConsistencyResult(Struct, frozen=True):
    """The result of a consistency check on the local member."""

    serial: int  # The value of `ConsistencyChecker.started` when the check had started.
    ended_ms: int  # A monotonic time.
    problem: str  # Empty if all voters have the same records.


class _Check(Struct):
    """The progress of one consistency check on the local member."""

    group: RaftGroup
    state_hash: StateHash
    serial: int
    deadline_ms: int = 0  # The check does not wait for other members after this time.
    hashes: dict[NodeId, int] = {}
    misses: dict[NodeId, int] = {}  # The number of requests that found neither a hash nor a scan.
    outstanding: int = 0  # The number of requests that have no response yet.


class ConsistencyChecker:
    """Runs the consistency checks of this node's Raft members, and acts on their results.

    Attributes:
        started: The number of checks that have started on this node.
        results: The result of the last check of each group.
        on_finished: Called after a check has ended.
    """

    def __init__(self, ctx: Context, host: RaftHost) -> None:
        """Register with `host`, which reports the members that have applied a check command."""
        self._ctx = ctx
        self._host = host
        self.started = 0
        self.results: dict[GroupId, ConsistencyResult] = {}
        self.on_finished: Callable[[], None] = lambda: None
        self._running: dict[GroupId, _Check] = {}
        self._last_hashes: dict[GroupId, StateHash] = {}
        # Each alarm has the ID of the member that raised it, and ends with that member.
        self._alarms: dict[GroupId, tuple[int, str]] = {}
        # A leader proposes no further check for a group before this monotonic time.
        self._proposed_until_ms: dict[GroupId, int] = {}
        host.on_check = self._start
        ctx.topology.subscribe(self._remove_dropped_keyspaces)

    def alarms(self) -> dict[GroupId, str]:
        """Return the groups whose replicas differ without a majority, each with a description."""
        groups = self._host.groups
        return {
            group_id: description
            for group_id, (member, description) in self._alarms.items()
            if group_id in groups and groups[group_id].raft.member.id == member
        }

    def is_running(self, group_id: GroupId) -> bool:
        """Return True if the local member of a group is in the middle of a check."""
        return group_id in self._running

    def request_check(self, group: RaftGroup) -> None:
        """Ask the group's leader to start a check. The caller must retry if none starts."""
        ctx, leader = self._ctx, group.leader
        if group.is_leader:
            self._propose(group)
        elif leader is not None and leader != ctx.node_id:
            deadline_ms = ctx.runtime.deadline(ctx.config.raft_request_timeout_ms)
            request = RaftHashRequest(*group.id, check_id=0)
            ctx.runtime.send_request(leader, request, deadline_ms, lambda _: None)

    def handle_request(self, request: RaftHashRequest) -> RaftHashResponse:
        """Return this node's hash for a check, or start a check if the request asks for one."""
        group_id = (request.keyspace, request.group)
        group = self._host.groups.get(group_id)
        if not request.check_id and group is not None and group.is_leader:
            self._propose(group)
        last, check = self._last_hashes.get(group_id), self._running.get(group_id)
        if last is not None and last.check_id == request.check_id:
            return RaftHashResponse(last.value)
        is_scanning = check is not None and check.state_hash.check_id == request.check_id
        return RaftHashResponse(None, is_scanning)

    def _propose(self, group: RaftGroup) -> None:
        ctx = self._ctx
        now_ms = ctx.runtime.now.mono_ms
        if group.id in self._running or now_ms < self._proposed_until_ms.get(group.id, 0):
            return
        election_ms = limits.raft.ELECTION_TICKS * ctx.config.raft_tick_ms
        self._proposed_until_ms[group.id] = now_ms + election_ms
        group.propose_check(1 + ctx.runtime.random.getrandbits(63))
        self._host.schedule(group.id)

    def _remove_dropped_keyspaces(self) -> None:
        for table in (self.results, self._last_hashes, self._alarms, self._proposed_until_ms):
            for group_id in [key for key in table if key[0] not in self._ctx.topology.by_id]:
                del table[group_id]

    # --- reading the local rows --------------------------------------------------------------

    def _start(self, group: RaftGroup, state_hash: StateHash) -> None:
        """Start the check whose command the member has applied. It replaces any earlier check."""
        self.started += 1
        self._proposed_until_ms.pop(group.id, None)
        check = self._running[group.id] = _Check(group, state_hash, self.started)
        self._pause_group(check)

    def _is_abandoned(self, check: _Check) -> bool:
        """Return True if the check cannot continue, and release it in that case."""
        group = check.group
        if self._running.get(group.id) is not check:
            return True
        is_hash_valid = check.state_hash.done or group.state_hash is check.state_hash
        if group.failed or not is_hash_valid:
            del self._running[group.id]
            return True
        return False

    def _pause_group(self, check: _Check) -> None:
        if not self._is_abandoned(check):
            check.group.pause_between_writes(partial(self._hash_page, check))
            self._host.process(check.group.id)

    def _hash_page(self, check: _Check) -> None:
        """Read the next page of records. The group stays paused until the page has arrived."""
        group, state_hash = check.group, check.state_hash

        def on_page(page: ScanRecordsResult, next_ms: int) -> None:
            group.paused = False
            self._host.process(group.id)
            if self._is_abandoned(check):
                return
            state_hash.add_page(page.rows, page.next)
            if not state_hash.done:
                self._ctx.runtime.call_at(next_ms, partial(self._pause_group, check))
                return
            group.state_hash = None
            self._last_hashes[group.id] = state_hash
            keyspace = group.id[0]
            others = [
                (session_keyspace(keyspace, state_hash.generation), None),
                (log_keyspace(keyspace), number_key(group.state.last + 1)),
                (state_keyspace(keyspace), None),
            ]
            self._read_other_rows(check, others, None)

        keyspace = data_keyspace(group.id[0], state_hash.generation)
        self._read_page(keyspace, group.id[1], state_hash.read_to, None, on_page)

    def _read_other_rows(
        self, check: _Check, ranges: list[tuple[int, bytes | None]], after: bytes | None
    ) -> None:
        """Read the rows that are not hashed, given as system keyspaces with their end keys."""
        if self._is_abandoned(check):
            return
        if not ranges:
            check.deadline_ms = self._ctx.runtime.now.mono_ms + limits.raft.CHECK_WAIT_MS_MAX
            check.hashes[self._ctx.node_id] = check.state_hash.value
            self._collect_hashes(check)
            return

        def on_page(page: ScanRecordsResult, next_ms: int) -> None:
            if page.next is None:
                self._read_other_rows(check, ranges[1:], None)
            else:
                read_next = partial(self._read_other_rows, check, ranges, page.next)
                self._ctx.runtime.call_at(next_ms, read_next)

        keyspace, end = ranges[0]
        self._read_page(keyspace, check.group.id[1], after, end, on_page)

    def _read_page(
        self,
        keyspace: int,
        group: int,
        after: bytes | None,
        end: bytes | None,
        on_page: Callable[[ScanRecordsResult, int], None],
    ) -> None:
        """Read a page with its values. `on_page` also gets the time to read the next page at."""
        runtime, config = self._ctx.runtime, self._ctx.config
        work = runtime.throttle.begin(runtime.now.mono_ms)

        def on_response(page: object) -> None:
            assert isinstance(page, ScanRecordsResult)
            now_ms = runtime.now.mono_ms
            pause_ms = max(config.repair_pause_ms, runtime.throttle.pause_ms(work, now_ms))
            on_page(page, now_ms + pause_ms)

        rows_max, bytes_max = config.repair_page_rows, limits.storage.PAGE_BYTES_MAX
        scan = ScanRecords(keyspace, [group], b"", after, end, rows_max, bytes_max)
        runtime.send_request(STORE, scan, 0, on_response)

    # --- comparing the hashes ----------------------------------------------------------------

    def _collect_hashes(self, check: _Check) -> None:
        """Ask the voters whose hashes are still expected, or decide if there are none."""
        if self._is_abandoned(check):
            return
        ctx = self._ctx
        expected = [
            node
            for node in _voter_nodes(check.group)
            if node not in check.hashes
            and check.misses.get(node, 0) < limits.raft.CHECK_MISSES_MAX
            and ctx.peers.is_up(node)
        ]
        if not expected or ctx.runtime.now.mono_ms >= check.deadline_ms:
            self._decide(check)
            return
        check.outstanding = len(expected)
        request = RaftHashRequest(*check.group.id, check.state_hash.check_id)
        deadline_ms = ctx.runtime.deadline(ctx.config.raft_request_timeout_ms)
        for node in expected:
            on_response = partial(self._on_hash, check, node)
            ctx.runtime.send_request(node, request, deadline_ms, on_response)

    def _on_hash(self, check: _Check, node: NodeId, response: object) -> None:
        if isinstance(response, RaftHashResponse) and response.hash is not None:
            check.hashes[node] = response.hash
        elif not (isinstance(response, RaftHashResponse) and response.is_scanning):
            check.misses[node] = check.misses.get(node, 0) + 1
        check.outstanding -= 1
        if check.outstanding:
            return
        if all(voter in check.hashes for voter in _voter_nodes(check.group)):
            self._collect_hashes(check)
        else:
            runtime = self._ctx.runtime
            retry_at_ms = runtime.now.mono_ms + self._ctx.config.raft_tick_ms
            runtime.call_at(retry_at_ms, partial(self._collect_hashes, check))

    def _decide(self, check: _Check) -> None:
        ctx, group, own_hash = self._ctx, check.group, check.state_hash.value
        del self._running[group.id]
        ctx.metrics.raft_checks += 1
        voters = _voter_nodes(group)
        hashes = {node: check.hashes[node] for node in voters if node in check.hashes}
        counts = Counter(hashes.values())
        agreed = next((h for h, count in counts.items() if count >= majority(len(voters))), None)
        differing = ", ".join(node for node, value in hashes.items() if value != own_hash)
        missing = ", ".join(node for node in voters if node not in hashes)
        problem = f"there is no hash from {missing}" if missing else ""
        if differing:
            problem = f"the records on {ctx.node_id} differ from those on {differing}"
        self.results[group.id] = ConsistencyResult(check.serial, ctx.runtime.now.mono_ms, problem)
        if agreed == own_hash:
            self._alarms.pop(group.id, None)
        elif agreed is not None:
            ctx.runtime.log_event("raft_replica_diverged", group=group.id[1], peers=differing)
            reason = "this replica's records differ from those of a majority"
            self._host.mark_recovering(group, reason)
        elif differing:
            if group.id not in self.alarms():
                ctx.runtime.log_event("raft_replicas_differ", group=group.id[1], peers=differing)
            self._alarms[group.id] = (group.raft.member.id, problem)
        self.on_finished()


def _voter_nodes(group: RaftGroup) -> list[NodeId]:
    return sorted(group.nodes[m] for m in group.state.membership.voters if m in group.nodes)
