"""The restart of a Raft group that has lost its majority, after an operator has accepted the loss.

The node on which the operator accepts the loss coordinates these steps, for one group at a time:

1. It asks the replicas about their copies. If enough voters are left to elect a leader, the group
   recovers without a loss, and nothing is done. Otherwise every replica that is up must report its
   copy, and these replicas must be a majority.
2. It chooses the *source*: the intact member with the most recent log or, if there is none, the
   replica with the most records left. It generates a new member ID for every replica.
3. The other replicas durably give up their old members, and wait to join under their new IDs.
4. The source applies its whole log, because the lost members may have committed those entries. It
   then starts with a configuration in which all new IDs are voters. The other replicas get its data
   as a snapshot (`node/multiraft/membership/rejoin.py`).

Steps 3 and 4 remove the old members of a majority, so the old group can never elect a leader or
commit again. The new group needs a majority of the same nodes, so it cannot work beside a group
from a later restart. A replica takes step 3 or 4 only if it still has the member that it reported
in step 1, so at most one of two concurrent restarts succeeds.

A replica that did not respond never learns its new ID. The new log starts far after the old one, so
that replica finds that it has been removed (`node/multiraft/membership/removal.py`), and rejoins.

Every node stores the contents of the meta group as its layout. The meta group therefore has no
source, and is re-bootstrapped after step 3 (`node/topology/meta_group.py`).

`storage/unsafe_recovery.py` covers the case that a majority of the nodes is gone, which needs a new
cluster ID and stopped nodes.
"""

from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from itertools import chain
from typing import Final

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.raft.messages import ConfState, MemberId
from dynakv.core.raft.quorum import VoteResult, joint_vote
from dynakv.core.statemachine.commands import RaftCommand
from dynakv.core.statemachine.schema import (
    GroupState,
    ReplacementMember,
    data_keyspace,
    log_keyspace,
    session_keyspace,
    uninitialized_state,
)
from dynakv.core.statemachine.write_batch import (
    GroupWrite,
    RaftWrite,
    RaftWriteResult,
    remaining_write,
)
from dynakv.core.store.operations import RemoveRows, ScanRecords, ScanRecordsResult
from dynakv.core.topology.layout import NodeId
from dynakv.core.topology.unsafe_recovery import can_elect
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import Respond
from dynakv.node.messages.raft import (
    RaftCopyRequest,
    RaftCopyResponse,
    RaftRestartRequest,
    RaftRestartResponse,
)
from dynakv.node.multiraft.group import GroupId, RaftGroup, commands_of
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.membership.rejoin import MemberRejoin
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.state.tasks import Task, TaskKind

_RESTART_REASON: Final = "the group is being restarted because an operator accepted a loss of data"
_CHANGED: Final = "a replica changed or stopped responding during the restart. Try again"
_OUTDATED_LAYOUT: Final = (
    "this node may lack the newest layout. Start the nodes that are down, or run"
    " 'dynakv unsafe-recover' if they are permanently lost"
)
_ACCEPTED: Final = RaftRestartResponse(accepted=True)
_NOT_READY: Final = RaftCopyResponse(MemberId(0))
# The new term and log index must exceed those of members that did not respond, so they are derived
# from the Unix time. No group starts a term every millisecond, or appends this many entries in one.
_ENTRIES_PER_MS: Final = 1_000

# Called with the generation that holds a replica's rows, their number and their newest timestamp.
_OnCounted = Callable[[int, int, int], None]


class RestartParticipant:
    """A replica's side of a restart: it reports its copy, and gives up its old member."""

    def __init__(self, ctx: Context, host: RaftHost, rejoin: MemberRejoin) -> None:
        """Serve the requests for the Raft groups of `host`."""
        self._ctx = ctx
        self._host = host
        self._rejoin = rejoin

    def _current_member(self, group_id: GroupId, epoch: int) -> int:
        """Return the ID of the running or waiting member, or 0 if the node cannot take part."""
        placement = self._host.placement(group_id[0])
        if placement is None or placement.epoch != epoch:
            return 0
        group = self._host.groups.get(group_id)
        return self._rejoin.pending_member_id(group_id) if group is None else group.raft.member.id

    def describe_copy(self, request: RaftCopyRequest, respond: Respond) -> None:
        """Report the state of this node's copy of a group."""
        group_id = (request.keyspace, request.group)
        member = MemberId(self._current_member(group_id, request.epoch))
        group = self._host.groups.get(group_id)
        if not member:
            respond(_NOT_READY)
        elif group is not None and not group.state.uninitialized:
            log, membership = group.raft.member.log, group.state.membership
            voters = membership.voters, membership.voters_outgoing
            respond(RaftCopyResponse(member, *voters, log.last_term, log.last))
        else:
            self._count_rows(
                group_id, lambda _, rows, __: respond(RaftCopyResponse(member, rows=rows))
            )

    def restart(self, request: RaftRestartRequest, respond: Respond) -> None:
        """Give up the old member, and then start the new group if this node is the source."""
        ctx, group_id = self._ctx, (request.keyspace, request.group)
        group = self._host.groups.get(group_id)
        own = next((m for m in request.members if m.node == ctx.node_id), None)
        if (
            own is None
            or own.incarnation != ctx.store.persisted.incarnation
            or not request.old_member
            or request.old_member != self._current_member(group_id, request.epoch)
        ):
            respond(RaftRestartResponse(accepted=False))
        elif not request.is_source:
            if group is not None:
                self._host.mark_recovering(group, _RESTART_REASON)
            self._rejoin.wait_as(group_id, own.member, partial(respond, _ACCEPTED))
        elif group is not None and not group.state.uninitialized:
            group.pause_between_writes(partial(self._restart_from_log, group, request, respond))
            self._host.process(group_id)
        else:
            self._restart_from_rows(request, respond)

    def _restart_from_log(
        self, group: RaftGroup, request: RaftRestartRequest, respond: Respond
    ) -> None:
        if group.failed:
            respond(RaftRestartResponse(accepted=False))
            return
        state, log = group.state, group.raft.member.log
        # The log has a gap if the member was about to install a snapshot.
        has_entries = log.offset <= state.applied < log.last
        entries = log.slice(state.applied + 1, log.last + 1, 1 << 62) if has_entries else ()
        commands = tuple(chain.from_iterable(map(commands_of, entries)))
        self._take_over(group.id)
        self._apply_commands(request, state, commands[state.commands_ahead :], respond)

    def _restart_from_rows(self, request: RaftRestartRequest, respond: Respond) -> None:
        def on_counted(generation: int, _: int, time: int) -> None:
            state = uninitialized_state(0, request.old_member, generation)
            self._apply_commands(request, replace(state, time=time), (), respond)

        self._count_rows((request.keyspace, request.group), on_counted)
        self._take_over((request.keyspace, request.group))

    def _take_over(self, group_id: GroupId) -> None:
        """Stop the member and its attempts to rejoin, so that nothing else changes its rows."""
        self._rejoin.cancel(group_id)
        self._host.remove_group(group_id)
        self._host.stopped[group_id] = _RESTART_REASON

    def _apply_commands(
        self,
        request: RaftRestartRequest,
        old: GroupState,
        commands: tuple[RaftCommand, ...],
        respond: Respond,
    ) -> None:
        """Give up the old member on disk, apply the commands, and delete the unneeded rows."""
        ctx, keyspace = self._ctx, request.keyspace
        retired = uninitialized_state(
            ctx.store.persisted.incarnation, old.member_id, old.generation
        )
        retired = replace(retired, time=old.time)

        def submit(write: GroupWrite) -> None:
            ctx.runtime.send_request(STORE, RaftWrite([write]), 0, partial(on_written, write))

        def on_written(write: GroupWrite, response: object) -> None:
            assert isinstance(response, RaftWriteResult)
            (result,) = response.groups
            remaining = remaining_write(write, result)
            if remaining is not None:
                submit(remaining)
                return
            unneeded = [
                log_keyspace(keyspace),
                data_keyspace(keyspace, old.generation + 1),
                session_keyspace(keyspace, old.generation + 1),
            ]
            start = partial(self._start, request, replace(old, time=result.state.time), respond)
            self._rejoin.cleanup.clear(unneeded, request.group, start)

        submit(
            GroupWrite(keyspace, request.group, retired, commands=commands, state_before=retired)
        )

    def _start(self, request: RaftRestartRequest, old: GroupState, respond: Respond) -> None:
        ctx, group_id = self._ctx, (request.keyspace, request.group)
        placement = self._host.placement(request.keyspace)
        if placement is None or not placement.is_replica[request.group]:
            respond(RaftRestartResponse(accepted=False))
            return

        def on_written(_: object) -> None:
            ctx.store.cache.drop(data_keyspace(request.keyspace, old.generation))
            self._host.remove_group(group_id)
            self._host.loader.allow_reload(group_id)
            self._host.loader.load(placement, [request.group])
            self._rejoin.update_progress()
            respond(_ACCEPTED)

        ctx.store.unmark_raft_group(group_id)
        own = next(member for member in request.members if member.node == ctx.node_id)
        state = _restarted_state(old, own, request.members, ctx.clock.wall_now_ms())
        ctx.runtime.send_request(STORE, RaftWrite([GroupWrite(*group_id, state)]), 0, on_written)

    def _count_rows(self, group_id: GroupId, callback: _OnCounted) -> None:
        """Find the rows of a member that has no Raft state.

        The stored generation may have been lost, so the other one is used if it has no rows.
        """
        generation = self._rejoin.old_generation(group_id)

        def on_counted(_: int, rows: int, time: int) -> None:
            if rows:
                callback(generation, rows, time)
            else:
                self._count_page(group_id, generation + 1, callback, None, (0, 0))

        self._count_page(group_id, generation, on_counted, None, (0, 0))

    def _count_page(
        self,
        group_id: GroupId,
        generation: int,
        callback: _OnCounted,
        after: bytes | None,
        counted: tuple[int, int],
    ) -> None:
        """Add the next page to `counted`, the number of rows and their newest timestamp so far."""

        def on_page(page: object) -> None:
            assert isinstance(page, ScanRecordsResult)
            times = [max(r.value_time, r.expiry_time) for r in page.rows]
            total = (counted[0] + len(times), max([counted[1], *times]))
            if page.next is None:
                callback(generation, *total)
            else:
                self._count_page(group_id, generation, callback, page.next, total)

        keyspace = data_keyspace(group_id[0], generation)
        rows_max, bytes_max = limits.storage.PAGE_ROWS_MAX, limits.storage.PAGE_BYTES_MAX
        scan = ScanRecords(
            keyspace, [group_id[1]], b"", after, None, rows_max, bytes_max, keys_only=True
        )
        self._ctx.runtime.send_request(STORE, scan, 0, on_page)


def _restarted_state(
    old: GroupState, own: ReplacementMember, members: tuple[ReplacementMember, ...], wall_ms: int
) -> GroupState:
    """Return the source's state in the restarted group, which has its rows and an empty log."""
    term, index = max(old.term + 1, wall_ms), max(old.last + 1, wall_ms * _ENTRIES_PER_MS)
    return replace(
        uninitialized_state(own.incarnation, own.member, old.generation),
        term=term,
        commit=index,
        applied=index,
        time=old.time,
        offset=index,
        offset_term=term,
        last=index,
        membership=ConfState(tuple(sorted(member.member for member in members))),
        replacements=members,
    )


class RestartCoordinator:
    """Restarts the Raft groups whose loss an operator has accepted on this node.

    Attributes:
        rebootstrap_meta: Replaces the meta group, given the nodes that gave up their members.
    """

    def __init__(self, ctx: Context, participant: RestartParticipant) -> None:
        """Start idle. `participant` serves the requests that are addressed to this node."""
        self._ctx = ctx
        self._participant = participant
        self.rebootstrap_meta: Callable[[list[NodeId]], None] = lambda _: None
        self._queue: deque[GroupId] = deque()  # The first group is being restarted.
        self._task: Task | None = None
        self._problem = ""

    def restart(self, groups: list[GroupId]) -> int:
        """Restart those of the groups that cannot elect a leader, and return the ID of the task.

        The task fails if a group could not be restarted. If one is already running, it is extended.
        """
        ctx, is_idle = self._ctx, self._task is None
        subject = "restart of Raft groups without a majority"
        task = self._task or ctx.tasks.begin(TaskKind.RECOVERY, subject, 0, ctx.runtime.now.mono_ms)
        self._task = task
        self._queue += [group_id for group_id in groups if group_id not in self._queue]
        task.total = task.done + len(self._queue)
        if is_idle:
            # A member that has just been stopped takes part only after a pending disk write.
            ctx.runtime.send_request(
                STORE, RemoveRows(0, [], []), 0, lambda _: self._ask_for_copies()
            )
        return task.task_id

    def _finish_group(self, placement: Placement | None, problem: str = "") -> None:
        assert self._task is not None
        _, group = self._queue.popleft()
        self._task.done += 1
        if problem and placement is not None and not self._problem:
            self._problem = f"shard group {group} of keyspace {placement.name}: {problem}"
        self._ctx.runtime.call_at(self._ctx.runtime.now.mono_ms, self._ask_for_copies)

    def _ask_for_copies(self) -> None:
        ctx = self._ctx
        if not self._queue:
            assert self._task is not None
            ctx.tasks.end(self._task, ctx.runtime.now.mono_ms, self._problem)
            self._task, self._problem = None, ""
            return
        keyspace, group = self._queue[0]
        placement = ctx.topology.by_id.get(keyspace)
        # If all nodes are up, the meta group is re-bootstrapped automatically and without a loss.
        if placement is None or (
            ctx.topology.is_meta(keyspace) and all(map(ctx.peers.is_up, ctx.peers.ids))
        ):
            self._finish_group(placement)
            return
        request = RaftCopyRequest(keyspace, placement.epoch, group)
        # A replica that is leaving the group may still be a voter.
        transition = placement.transitions.get(group)
        nodes = [*placement.replicas[group], *(transition.previous_replicas if transition else ())]
        nodes = [node for node in nodes if node == ctx.node_id or ctx.peers.is_up(node)]
        self._send_all(dict.fromkeys(nodes, request), partial(self._on_copies, placement, group))

    def _on_copies(self, placement: Placement, group: int, responses: dict[NodeId, object]) -> None:
        ctx = self._ctx
        reported = {
            node: copy
            for node, copy in responses.items()
            if isinstance(copy, RaftCopyResponse) and copy.member
        }
        replicas = [node for node in placement.replicas[group] if node in responses]
        copies = {node: reported[node] for node in replicas if node in reported}
        unreported = [node for node in replicas if node not in reported]
        is_meta = ctx.topology.is_meta(placement.keyspace_id)
        if _has_quorum(list(reported.values())):
            self._finish_group(placement)
        elif not _is_majority(placement, group, list(copies)):
            self._finish_group(placement, _describe_too_few(placement, group, list(copies)))
        elif unreported:
            self._finish_group(placement, _describe_unreported(unreported))
        elif is_meta and not self._has_newest_layout():
            self._finish_group(placement, _OUTDATED_LAYOUT)
        else:
            members = tuple(map(self._new_member, placement.replicas[group]))
            source = None if is_meta else max(copies, key=lambda node: _rank(copies[node]))
            requests = {
                node: RaftRestartRequest(
                    placement.keyspace_id,
                    placement.epoch,
                    group,
                    copy.member,
                    members,
                    is_source=node == source,
                )
                for node, copy in copies.items()
            }
            last = {} if source is None else {source: requests.pop(source)}
            self._send_all(requests, partial(self._on_members_retired, placement, group, last))

    def _has_newest_layout(self) -> bool:
        topology = self._ctx.topology
        return topology.newest_epoch == topology.layout.epoch and not topology.restored

    def _new_member(self, node: NodeId) -> ReplacementMember:
        ctx = self._ctx
        is_local = node == ctx.node_id
        incarnation = ctx.store.persisted.incarnation if is_local else ctx.peers[node].incarnation
        return ReplacementMember(
            MemberId(1 + ctx.runtime.random.getrandbits(63)), node, incarnation
        )

    def _on_members_retired(
        self,
        placement: Placement,
        group: int,
        source: dict[NodeId, RaftRestartRequest],
        responses: dict[NodeId, object],
    ) -> None:
        """Start the new group. `source` has the request for the source, unless there is none."""
        retired = [node for node, response in responses.items() if response == _ACCEPTED]
        is_current = self._ctx.topology.by_id.get(placement.keyspace_id) is placement
        if not (is_current and _is_majority(placement, group, [*retired, *source])):
            self._finish_group(placement, _CHANGED)
        elif source:
            self._send_all(source, partial(self._on_restarted, placement, group))
        else:
            self.rebootstrap_meta(retired)
            self._finish_group(placement)

    def _on_restarted(
        self, placement: Placement, group: int, responses: dict[NodeId, object]
    ) -> None:
        ((source, response),) = responses.items()
        if response == _ACCEPTED:
            self._ctx.runtime.log_event(
                "raft_group_restarted", keyspace=placement.name, group=group, source=source
            )
        self._finish_group(placement, "" if response == _ACCEPTED else _CHANGED)

    def _send_all(
        self,
        requests: Mapping[NodeId, RaftCopyRequest | RaftRestartRequest],
        callback: Callable[[dict[NodeId, object]], None],
    ) -> None:
        """Send each node its request, and call back with all responses in the same order."""
        ctx = self._ctx
        responses: dict[NodeId, object] = {}

        def on_response(node: NodeId, response: object) -> None:
            responses[node] = response
            if len(responses) == len(requests):
                callback({node: responses[node] for node in requests})

        if not requests:
            callback({})
        deadline_ms = ctx.runtime.deadline(limits.raft.RESTART_STEP_MS_MAX)
        for node, request in requests.items():
            respond = partial(on_response, node)
            if node != ctx.node_id:
                ctx.runtime.send_request(node, request, deadline_ms, respond, timed=False)
            elif isinstance(request, RaftCopyRequest):
                self._participant.describe_copy(request, respond)
            else:
                self._participant.restart(request, respond)


def _rank(copy: RaftCopyResponse) -> tuple[int, int, int]:
    """Order copies as a Raft election orders logs, and those without a log by their size."""
    return copy.last_term, copy.last_index, copy.rows


def _has_quorum(copies: list[RaftCopyResponse]) -> bool:
    """Return True if the intact members can elect a leader in the newest configuration.

    The layout cannot show this during a ring change, because a new replica may still be a learner.
    """
    intact = [copy for copy in copies if copy.voters]
    if not intact:
        return False
    newest, votes = max(intact, key=_rank), {copy.member: True for copy in intact}
    return joint_vote(newest.voters, newest.voters_outgoing, votes) is VoteResult.WON


def _is_majority(placement: Placement, group: int, nodes: list[NodeId]) -> bool:
    """Return True if these replicas are a majority in each possible configuration of a group."""
    transition = placement.transitions.get(group)
    replicas = placement.replicas[group]
    previous = () if transition is None else transition.previous_replicas
    return can_elect(replicas, transition, [n for n in (*replicas, *previous) if n not in nodes])


def _describe_unreported(nodes: list[NodeId]) -> str:
    return (
        f"these replicas are up and may have the best copy, but did not report it:"
        f" {', '.join(nodes)}. Try again, or stop these nodes to continue without their copies"
    )


def _describe_too_few(placement: Placement, group: int, ready: list[NodeId]) -> str:
    missing = ", ".join(node for node in placement.replicas[group] if node not in ready)
    return (
        f"a majority of the replicas must take part in the restart, but {missing} did not. Start"
        " these nodes and try again. If they are permanently lost, run 'dynakv unsafe-recover'"
    )
