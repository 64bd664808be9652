"""The leader's side of request forwarding: serves commands, reads and scans from other nodes.

`node/multiraft/router.py` sends these requests.
"""

from collections.abc import Callable
from functools import partial

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import OperationResult, RaftCommand
from dynakv.core.statemachine.overflow import OverflowResults
from dynakv.core.statemachine.sessions import returned_value_bytes
from dynakv.node.messages.peer import FailureReason, PeerFailure, Respond
from dynakv.node.messages.raft import (
    ForwardCountRequest,
    ForwardCountResponse,
    ForwardExportRequest,
    ForwardExportResponse,
    ForwardProposeRequest,
    ForwardProposeResponse,
    ForwardReadRequest,
    ForwardReadResponse,
    ForwardScanRequest,
    ForwardScanResponse,
    RaftResult,
)
from dynakv.node.multiraft.export.views import ExportViews
from dynakv.node.multiraft.full_disks import propose_all
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.reads import RaftReads, ScanRange
from dynakv.node.multiraft.repair.lost_replicas import find_lost_replicas, has_lost_majority
from dynakv.node.replica.responses import count_fitting
from dynakv.node.state.context import Context

Results = tuple[OperationResult, ...]
CommandId = tuple[GroupId, int, int]  # (group, client ID, sequence number)

_Forwarded = (
    ForwardProposeRequest
    | ForwardReadRequest
    | ForwardScanRequest
    | ForwardCountRequest
    | ForwardExportRequest
)


class ForwardedRequests:
    """Serves the writes, reads and scans that other nodes forward to Raft leaders on this node.

    If this node does not lead the group, the response names the node that does, if that is known.
    """

    def __init__(self, ctx: Context, host: RaftHost, reads: RaftReads, views: ExportViews) -> None:
        """Serve the groups that `host` runs, and read their rows through `reads` and `views`."""
        self._ctx = ctx
        self._host = host
        self._reads = reads
        self._views = views
        # The results that did not fit in a response. They are kept until a retry fetches them.
        self._overflow = OverflowResults[CommandId, Results]()

    def handle(self, sender: str, message: _Forwarded, respond: Respond) -> None:
        """Serve a forwarded request. `respond` is called once, possibly later."""
        match message:
            case ForwardProposeRequest():
                self._propose(sender, message, respond)
            case ForwardReadRequest():
                self._read(sender, message, respond)
            case ForwardScanRequest():
                self._scan(message, respond)
            case ForwardCountRequest():
                self._count(message, respond)
            case ForwardExportRequest():
                self._export(message, respond)

    def _propose(self, sender: str, message: ForwardProposeRequest, respond: Respond) -> None:
        """Propose the forwarded commands, and respond when all of them have an outcome."""
        group = self._find_group(message, respond)
        if isinstance(group, str):
            count = len(message.commands)
            statuses = [self._rejection(message)] * count
            respond(ForwardProposeResponse(statuses, [()] * count, group))
        elif group is not None:
            callback = partial(self._respond_to_propose, group, message.commands, respond)
            _ForwardedProposal(self._ctx, group, message.commands, self._overflow, callback).start()
            self._host.batcher.record_commands(sender, message.commands)
            self._host.schedule(group.id)

    def _read(self, sender: str, message: ForwardReadRequest, respond: Respond) -> None:
        """Serve a linearizable read, responding with as many records as fit in one message."""
        group = self._find_group(message, respond)
        if isinstance(group, str):
            respond(ForwardReadResponse(self._rejection(message), [], group))
        elif group is not None:
            term_ack = message.term_ack
            if term_ack is not None and not self._host.is_valid_term_ack(sender, group, term_ack):
                term_ack = None
            on_read = partial(self._respond_to_read, group, respond)
            self._reads.read(group, message.keys, on_read, term_ack, allow_partial=True)

    def _scan(self, message: ForwardScanRequest, respond: Respond) -> None:
        """Serve one page of a linearizable range scan."""
        group = self._find_group(message, respond)
        if isinstance(group, str):
            respond(ForwardScanResponse(self._rejection(message), [], None, group))
        elif group is not None:
            scan_range = ScanRange(
                message.start, message.after, message.end, message.rows_max, message.keys_only
            )
            self._reads.scan(group, scan_range, partial(self._respond_to_scan, group, respond))

    def _count(self, message: ForwardCountRequest, respond: Respond) -> None:
        """Count the live keys of a range linearizably."""
        group = self._find_group(message, respond)
        if isinstance(group, str):
            respond(ForwardCountResponse(self._rejection(message), None, group))
        elif group is not None:

            def on_counted(status: RaftResult, keys: int | None, expiring: int) -> None:
                respond(ForwardCountResponse(status, keys, self._leader_node(group), expiring))

            self._reads.count(group, message.start, message.end, on_counted)

    def _export(self, message: ForwardExportRequest, respond: Respond) -> None:
        """Serve one page of a backup. Only the first page needs the leader."""
        if message.view_id:
            self._views.read(message, respond)
            return
        group = self._find_group(message, respond)
        if isinstance(group, str):
            respond(ForwardExportResponse(self._rejection(message), group))
        elif group is not None:
            self._views.open(group, respond)

    def _rejection(self, message: _Forwarded) -> RaftResult:
        """Return the status for a request to a group that this node does not lead."""
        node_id, group_id = self._ctx.node_id, (message.keyspace, message.group)
        lost = find_lost_replicas(self._host, node_id, group_id)
        if node_id in lost and has_lost_majority(self._host, group_id, lost):
            return RaftResult.MAJORITY_LOST
        return RaftResult.NOT_LEADER

    def _find_group(self, message: _Forwarded, respond: Respond) -> RaftGroup | str | None:
        """Look up the group that a request is for.

        Returns:
            The group if this node leads it. Otherwise the leader's node ID, which is empty if it is
            not known. None if the keyspace is unknown, in which case the request has already been
            rejected.
        """
        placement = self._host.placement(message.keyspace)
        if placement is None:
            respond(PeerFailure(FailureReason.UNKNOWN_KEYSPACE))
            return None
        group = self._host.groups.get((message.keyspace, message.group))
        if group is None:
            return ""
        if not group.is_leader:
            leader = group.leader or ""
            return "" if leader == self._ctx.node_id else leader
        return group

    def _respond_to_propose(
        self,
        group: RaftGroup,
        commands: list[RaftCommand],
        respond: Respond,
        outcomes: list[Results | RaftResult],
    ) -> None:
        """Respond to forwarded commands with as many of their results as fit in one message.

        The remaining results are kept in memory until the sender's retry fetches them. They cannot
        be recomputed, because they may contain values that the commands deleted or overwrote.
        """
        sizes = [
            0 if isinstance(o, RaftResult) else sum(map(returned_value_bytes, o)) for o in outcomes
        ]
        for i in range(count_fitting(sizes), len(outcomes)):
            outcome = outcomes[i]
            if sizes[i] and not isinstance(outcome, RaftResult):
                self._overflow.put(_command_id(group, commands[i]), outcome, sizes[i])
                outcomes[i] = RaftResult.RESULT_TOO_LARGE
        if RaftResult.RESULT_TOO_LARGE in outcomes:
            ctx, overflow = self._ctx, self._overflow
            ctx.runtime.call_at(
                ctx.runtime.now.mono_ms + limits.raft.OVERFLOW_RESULT_TTL_MS,
                partial(overflow.expire_up_to, overflow.last_serial),
            )
        statuses = [o if isinstance(o, RaftResult) else RaftResult.OK for o in outcomes]
        results = [() if isinstance(o, RaftResult) else o for o in outcomes]
        respond(
            ForwardProposeResponse(statuses, results, self._leader_node(group), group.state.time)
        )

    def _leader_node(self, group: RaftGroup) -> str:
        leader = group.leader or ""
        return str(leader)

    def _respond_to_read(
        self, group: RaftGroup, respond: Respond, status: RaftResult, records: list[Record | None]
    ) -> None:
        count = count_fitting(0 if r is None else len(r.value or b"") for r in records)
        respond(ForwardReadResponse(status, records[:count], self._leader_node(group)))

    def _respond_to_scan(
        self,
        group: RaftGroup,
        respond: Respond,
        status: RaftResult,
        records: list[Record],
        next_key: bytes | None,
    ) -> None:
        respond(ForwardScanResponse(status, records, next_key, self._leader_node(group)))


def _command_id(group: RaftGroup, command: RaftCommand) -> CommandId:
    return group.id, command.client, command.sequence


class _ForwardedProposal:
    """Collects the outcomes of the commands in one `ForwardProposeRequest`."""

    def __init__(
        self,
        ctx: Context,
        group: RaftGroup,
        commands: list[RaftCommand],
        overflow: OverflowResults[CommandId, Results],
        callback: Callable[[list[Results | RaftResult]], None],
    ) -> None:
        self._ctx = ctx
        self._group = group
        self._commands = commands
        self._overflow = overflow
        self._callback = callback
        self._remaining = len(commands)
        self._outcomes: list[Results | RaftResult] = [RaftResult.UNKNOWN] * len(commands)

    def start(self) -> None:
        if not self._commands:
            self._callback([])
        to_propose: dict[int, RaftCommand] = {}
        for i, command in enumerate(self._commands):
            saved_results = self._overflow.take(_command_id(self._group, command))
            if saved_results is None:
                to_propose[i] = command
            else:
                self._on_outcome(i, saved_results)
        propose_all(self._ctx, self._group, to_propose, self._on_outcome)

    def _on_outcome(self, i: int, outcome: Results | RaftResult) -> None:
        self._outcomes[i] = outcome
        self._remaining -= 1
        if not self._remaining:
            self._callback(self._outcomes)
