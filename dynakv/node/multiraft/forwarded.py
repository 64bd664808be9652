"""What other nodes ask of the groups that this node leads: to run, to read, to scan."""

from collections.abc import Callable
from functools import partial

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import OperationResult, RaftCommand
from dynakv.core.statemachine.overflow import OverflowResults
from dynakv.core.statemachine.sessions import returned_value_bytes
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerResponse
from dynakv.node.messages.raft import (
    ForwardProposeRequest,
    ForwardProposeResponse,
    ForwardReadRequest,
    ForwardReadResponse,
    ForwardScanRequest,
    ForwardScanResponse,
    RaftResult,
)
from dynakv.node.multiraft.flow_control import propose_all
from dynakv.node.multiraft.group import Group, Where
from dynakv.node.multiraft.host import Consensus
from dynakv.node.multiraft.reads import RaftReads, ScanRange
from dynakv.node.replica.apply import count_fitting
from dynakv.node.state.context import Context

Reply = Callable[[PeerResponse], None]
Results = tuple[OperationResult, ...]
Name = tuple[Where, int, int]  # group, client and sequence of a command


class RaftServing:
    """Serves peers; a group that is led elsewhere is answered with who leads it."""

    def __init__(self, ctx: Context, consensus: Consensus, reads: RaftReads) -> None:
        """Serve for the node of this context."""
        self._ctx = ctx
        self._consensus = consensus
        self._reads = reads
        self._held = OverflowResults[Name, Results]()  # decided, and still to be asked for

    def forward(self, message: ForwardProposeRequest, reply: Reply) -> None:
        """Run commands; answered when the last one is decided."""
        group = self._led(message, reply)
        if isinstance(group, str):
            count = len(message.commands)
            reply(ForwardProposeResponse([RaftResult.NOT_LEADER] * count, [()] * count, group))
        elif group is not None:
            then = partial(self._ran, group, message.commands, reply)
            _Running(self._ctx, group, message.commands, self._held, then).start()
            self._consensus.busy(group.where)

    def read(self, sender: str, message: ForwardReadRequest, reply: Reply) -> None:
        """Read keys."""
        group = self._led(message, reply)
        if isinstance(group, str):
            reply(ForwardReadResponse(RaftResult.NOT_LEADER, [], group))
        elif group is not None:
            vouch = message.term_ack
            if vouch is not None and not self._consensus.believes(sender, group, vouch):
                vouch = None
            found = partial(self._found, group, reply)
            self._reads.read(group, message.keys, found, vouch, part=True)

    def scan(self, message: ForwardScanRequest, reply: Reply) -> None:
        """Read a page of a range."""
        group = self._led(message, reply)
        if isinstance(group, str):
            reply(ForwardScanResponse(RaftResult.NOT_LEADER, [], None, group))
        elif group is not None:
            wanted = ScanRange(
                message.start, message.after, message.end, message.rows_max, message.keys_only
            )
            self._reads.scan(group, wanted, partial(self._listed, group, reply))

    def _led(
        self, message: ForwardProposeRequest | ForwardReadRequest | ForwardScanRequest, reply: Reply
    ) -> Group | str | None:
        """Return the group, or who leads it; None: the ask was refused as a whole."""
        placement = self._consensus.placement(message.keyspace)
        if placement is None:
            reply(PeerFailure(FailureReason.UNKNOWN_KEYSPACE))
            return None
        group = self._consensus.groups.get((message.keyspace, message.group))
        if group is None:
            return ""
        if not group.leads:
            leader = group.leader or ""
            return "" if leader == self._ctx.node_id else leader
        return group

    def _ran(
        self,
        group: Group,
        commands: list[RaftCommand],
        reply: Reply,
        outcomes: list[Results | RaftResult],
    ) -> None:
        """Reply with as many results as fit, and keep the others: what they show may be gone."""
        sizes = [
            0 if isinstance(o, RaftResult) else sum(map(returned_value_bytes, o)) for o in outcomes
        ]
        for i in range(count_fitting(sizes), len(outcomes)):
            outcome = outcomes[i]
            if sizes[i] and not isinstance(outcome, RaftResult):
                self._held.put(_name(group, commands[i]), outcome, sizes[i])
                outcomes[i] = RaftResult.RESULT_TOO_LARGE
        if RaftResult.RESULT_TOO_LARGE in outcomes:
            ctx, held = self._ctx, self._held
            ctx.runtime.call_at(
                ctx.runtime.now.mono_ms + limits.raft.OVERFLOW_RESULT_TTL_MS,
                partial(held.expire_up_to, held.last_serial),
            )
        verdicts = [o if isinstance(o, RaftResult) else RaftResult.OK for o in outcomes]
        results = [() if isinstance(o, RaftResult) else o for o in outcomes]
        reply(ForwardProposeResponse(verdicts, results, self._own_name(group), group.state.time))

    def _own_name(self, group: Group) -> str:
        leader = group.leader or ""
        return str(leader)

    def _found(
        self, group: Group, reply: Reply, verdict: RaftResult, records: list[Record | None]
    ) -> None:
        fit = count_fitting(0 if r is None else len(r.value or b"") for r in records)
        reply(ForwardReadResponse(verdict, records[:fit], self._own_name(group)))

    def _listed(
        self,
        group: Group,
        reply: Reply,
        verdict: RaftResult,
        records: list[Record],
        further: bytes | None,
    ) -> None:
        reply(ForwardScanResponse(verdict, records, further, self._own_name(group)))


def _name(group: Group, command: RaftCommand) -> Name:
    return group.where, command.client, command.sequence


class _Running:
    """The commands of one Forward."""

    def __init__(
        self,
        ctx: Context,
        group: Group,
        commands: list[RaftCommand],
        held: OverflowResults[Name, Results],
        then: Callable[[list[Results | RaftResult]], None],
    ) -> None:
        self._ctx = ctx
        self._group = group
        self._commands = commands
        self._held = held
        self._then = then
        self._left = len(commands)
        self._outcomes: list[Results | RaftResult] = [RaftResult.UNKNOWN] * len(commands)

    def start(self) -> None:
        if not self._commands:
            self._then([])
        left: dict[int, RaftCommand] = {}
        for i, command in enumerate(self._commands):
            held = self._held.take(_name(self._group, command))
            if held is None:
                left[i] = command
            else:
                self._decided(i, held)
        propose_all(self._ctx, self._group, left, self._decided)

    def _decided(self, i: int, outcome: Results | RaftResult) -> None:
        self._outcomes[i] = outcome
        self._left -= 1
        if not self._left:
            self._then(self._outcomes)
