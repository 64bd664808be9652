"""Takes what only the leader of a group can do to that leader, here or elsewhere, until a deadline.

An errand is tried at whoever seems to lead. Where nobody does, or the attempt ended without a
decision, it waits for a leader and is tried again: commands carry request ids, so another attempt
never does a thing twice (`core/statemachine/apply.py`). A leader elsewhere that is too busy is
asked less and less often, since each attempt carries the whole payload. At its deadline an errand
fails: with an unknown outcome where some attempt may have put it into a log, else with the word
that nothing was done.

The errands of a Raft group: commands to run, keys to read, a range to scan.

Request ids of a node's own: for commands whose client gave none, so that retries run once.

A state machine remembers the outcomes of a client's requests from the lowest one that is not
settled on, up to a bound (`core/statemachine/apply.py`); an id below what is remembered would not
be run any more. So ids come in lanes, each a client of its own: a lane gives out no id that is
further above its oldest open one than half of that bound. One slow command holds up its lane only.
"""

from collections.abc import Callable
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
    ForwardProposeRequest,
    ForwardProposeResponse,
    ForwardReadRequest,
    ForwardReadResponse,
    ForwardScanRequest,
    ForwardScanResponse,
    RaftRequest,
    RaftResult,
)
from dynakv.node.multiraft.flow_control import propose_all
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.reads import RaftReads, ScanRange
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

_HOPS_MAX = 2  # then it waits a little: two members may each think that the other one leads
Ended = Callable[[RaftResult], None]  # an attempt is over; DONE: nothing is left to do


class Errand:
    """Something for the leader of one group; subclasses say what."""

    __slots__ = (
        "again_ms",
        "busy",
        "deadline_ms",
        "hops",
        "last_verdict",
        "lost",
        "more",
        "over",
        "pause_ms",
        "perhaps",
        "placement",
        "where",
    )

    def __init__(self, placement: Placement, group: int, deadline_ms: int) -> None:
        """Prepare for a group of a keyspace; monotonic deadline."""
        self.placement = placement
        self.where: GroupId = (placement.keyspace_id, group)
        self.deadline_ms = deadline_ms
        self.over = False
        self.busy = False  # an attempt is under way
        self.perhaps = False  # some attempt may have left something behind
        self.lost = 0  # attempts that may only have been too short: each has twice as long
        self.hops = 0  # attempts at leaders that others had named, in a row
        self.last_verdict: RaftResult | None = None  # of an attempt that ended
        self.more = False  # a part is done, and the rest did not fit the same reply
        self.again_ms = 0  # a busy leader elsewhere is not asked before
        self.pause_ms = 0  # after the next attempt that finds the leader busy

    def run_here(self, group: RaftGroup, ended: Ended) -> None:
        """Try with the own member, which leads."""
        raise NotImplementedError

    def message(self) -> RaftRequest:
        """Return what asks another node's member to do it."""
        raise NotImplementedError

    def took(self, reply: object) -> tuple[RaftResult, str]:
        """Take what the other node answered; return the verdict on what is left, and who leads."""
        raise NotImplementedError

    def fail(self, leader: str) -> None:
        """Answer that it was not done in time."""
        raise NotImplementedError


class Router:
    """Knows who seems to lead, and who waits for a leader."""

    def __init__(self, ctx: Context, consensus: RaftHost) -> None:
        """Route for the node of this context."""
        self._ctx = ctx
        self._consensus = consensus
        self._hints: dict[GroupId, NodeId] = {}  # of groups that this node has no member of
        self._ahead: dict[GroupId, int] = {}  # group time that was far ahead of the clock here
        self._tries: dict[GroupId, int] = {}
        self._parked: dict[GroupId, list[Errand]] = {}
        self._looking = False
        # Invariant: of errands that are not over, since they hold values.
        self._deadlines: dict[int, dict[Errand, None]] = {}

    def leader(self, where: GroupId) -> str:
        """Return the node that seems to lead a group, empty where nobody is known to."""
        group = self._knowing(where)
        if group is not None:
            return group.leader or ""
        return self._hints.get(where, "")

    def _knowing(self, where: GroupId) -> RaftGroup | None:
        """Return this node's member if it hears who leads; one that comes or goes need not."""
        group = self._consensus.groups.get(where)
        placement = self._ctx.topology.by_id.get(where[0])
        staying = placement is not None and placement.is_replica[where[1]]
        return group if group is not None and staying and not group.state.uninitialized else None

    def ahead_ms(self, where: GroupId) -> int:
        """Return the time of a group that is known to be far ahead of this node's clock, else 0.

        All clocks were ahead and have been set right, and group time never goes back. By the clock
        a new request would seem too old to be run, so it says that it is as new as the group.
        """
        group = self._consensus.groups.get(where)
        time = max(self._ahead.get(where, 0), 0 if group is None else group.state.time)
        return wall_ms_of(time) if self._far_ahead(time) else 0

    def _far_ahead(self, time: int) -> bool:
        return wall_ms_of(time) - self._ctx.clock.wall_now_ms() > limits.raft.REQUEST_WINDOW_MS // 2

    def member(self, where: GroupId) -> RaftGroup | None:
        """Return this node's own member of a group, None where it has none."""
        return self._consensus.groups.get(where)

    def go(self, errand: Errand) -> None:
        """Begin with an errand that is not over."""
        if errand.deadline_ms not in self._deadlines:
            self._deadlines[errand.deadline_ms] = {}
            self._ctx.runtime.call_at(errand.deadline_ms, partial(self._expire, errand.deadline_ms))
        self._deadlines[errand.deadline_ms][errand] = None
        self._try(errand)

    def _try(self, errand: Errand) -> None:
        where = errand.where
        group = self._consensus.groups.get(where)
        if group is not None and group.is_leader:
            errand.busy = True
            errand.run_here(group, partial(self._ended, errand, ""))
            self._consensus.schedule(where)
            return
        leader = self._guess(errand, self._knowing(where))
        if leader is None or leader == self._ctx.node_id:
            self._park(errand)
            return
        errand.busy = True
        ctx = self._ctx
        attempt_ms = ctx.config.raft_request_timeout_ms << errand.lost
        until_ms = min(errand.deadline_ms, ctx.runtime.now.mono_ms + attempt_ms)
        then = partial(self._answered, errand, leader)
        ctx.runtime.send_request(leader, errand.message(), until_ms, then)

    def _guess(self, errand: Errand, group: RaftGroup | None) -> NodeId | None:
        """Return whom to ask: the leader, or without a member here somebody who may know it."""
        if group is not None and group.leader is not None:
            return group.leader
        hint = self._hints.get(errand.where)
        if hint is not None and hint != self._ctx.node_id:
            return hint
        if group is not None:
            return None  # an election is under way, and its end will be heard
        placement = self._ctx.topology.by_id.get(
            errand.where[0], errand.placement
        )  # it may have moved
        replicas = placement.replicas[errand.where[1]]
        up = [
            node for node in replicas if node != self._ctx.node_id and self._ctx.peers.is_up(node)
        ]
        tried = self._tries[errand.where] = self._tries.get(errand.where, 0) + 1
        return up[tried % len(up)] if up else None

    def _answered(self, errand: Errand, asked: NodeId, reply: object) -> None:
        if isinstance(reply, PeerFailure):
            self._hints.pop(errand.where, None)
            # A group that sleeps has not missed its leader yet.
            self._consensus.schedule(errand.where)
            if reply.reason not in NOT_EXECUTED_REASONS:
                errand.perhaps = True
                errand.lost += 1
            self._ended(errand, "", RaftResult.NOT_LEADER)
            return
        if isinstance(reply, ForwardProposeResponse) and self._far_ahead(reply.time):
            self._ahead[errand.where] = reply.time
        verdict, leader = errand.took(reply)
        if verdict is RaftResult.OK and errand.more:
            self._try(errand)
            return
        if verdict is RaftResult.BUSY:
            errand.again_ms = self._ctx.runtime.now.mono_ms + errand.pause_ms
            longer_ms = 2 * max(errand.pause_ms, limits.raft.RETRY_MS)
            errand.pause_ms = min(longer_ms, limits.raft.BUSY_RETRY_MS_MAX)
        if verdict is RaftResult.NOT_LEADER:
            self._hints.pop(errand.where, None)
        elif not leader:
            leader = asked
        self._ended(errand, leader if leader != asked or verdict is RaftResult.OK else "", verdict)

    def _ended(self, errand: Errand, leader: str, verdict: RaftResult) -> None:
        """Take note that an attempt is over; try again, at once where a leader was named."""
        errand.busy = False
        if leader and self._knowing(errand.where) is None:
            self._hints[errand.where] = NodeId(leader)
        if errand.over:
            return
        if verdict is RaftResult.OK:
            errand.over = True
            del self._deadlines[errand.deadline_ms][errand]
            return
        if verdict not in NOT_EXECUTED_RESULTS:
            errand.perhaps = True
        errand.last_verdict = verdict
        if leader and errand.hops < _HOPS_MAX:
            errand.hops += 1
            self._try(errand)
        else:
            self._park(errand)

    def _park(self, errand: Errand) -> None:
        self._parked.setdefault(errand.where, []).append(errand)
        if not self._looking:
            self._looking = True
            self._ctx.runtime.call_at(
                self._ctx.runtime.now.mono_ms + limits.raft.RETRY_MS, self._look
            )

    def _look(self) -> None:
        self._looking = False
        parked, self._parked = self._parked, {}
        for errands in parked.values():
            for errand in errands:
                if errand.over:
                    continue
                if errand.again_ms > self._ctx.runtime.now.mono_ms:
                    self._park(errand)
                else:
                    errand.hops = 0
                    self._try(errand)

    def leader_changed(self, where: GroupId) -> None:
        """Try again what waits for a leader of this group."""
        for errand in self._parked.pop(where, ()):
            if not errand.over:
                self._try(errand)

    def _expire(self, deadline_ms: int) -> None:
        for errand in self._deadlines.pop(deadline_ms):
            errand.over = True
            errand.perhaps = errand.perhaps or errand.busy
            errand.fail(self.leader(errand.where))


Ran = Callable[[list[int], list[tuple[OperationResult, ...]]], None]  # entries, their results
OnFailure = Callable[[list[int], Failure, str], None]  # entries, why, and who leads


def _why(errand: Errand) -> str:
    placement, group = errand.placement, errand.where[1]
    return f"shard group {group} of keyspace {placement.name}"


def _no_leader(errand: Errand, what: str) -> str:
    return (
        f"nothing was {what}: no leader of {_why(errand)} answered in time; a majority of its"
        f" {errand.placement.keyspace.n} replicas is needed"
    )


class CommandErrand(Errand):
    """Commands for one group; entries are the caller's names for them."""

    __slots__ = ("_asked", "_ctx", "_done", "_failed", "_left", "_open", "_ran", "_worst")

    def __init__(
        self,
        ctx: Context,
        placement: Placement,
        group: int,
        deadline_ms: int,
        commands: dict[int, RaftCommand],
        ran: Ran,
        failed: OnFailure,
    ) -> None:
        """Prepare commands by entry, each with a request id; every entry is answered once."""
        super().__init__(placement, group, deadline_ms)
        self._ctx = ctx
        self._open = commands
        self._ran = ran
        self._failed = failed
        self._asked: list[int] = []
        self._done: list[tuple[int, tuple[OperationResult, ...]]] = []
        self._left = 0
        self._worst = RaftResult.OK

    def run_here(self, group: RaftGroup, ended: Ended) -> None:
        """Propose what is open."""
        self._left = len(self._open)
        self._worst = RaftResult.OK
        propose_all(self._ctx, group, dict(self._open), partial(self._decided, ended))

    def _decided(
        self, ended: Ended, entry: int, outcome: tuple[OperationResult, ...] | RaftResult
    ) -> None:
        if isinstance(outcome, RaftResult):
            self._worst = max(self._worst, outcome)
        else:
            self._done.append((entry, outcome))
        self._left -= 1
        if not self._left:
            self._answer()
            ended(self._worst)

    def _answer(self) -> None:
        done, self._done = self._done, []
        if done and not self.over:
            for entry, _ in done:
                del self._open[entry]
            self._ran([entry for entry, _ in done], [results for _, results in done])

    def message(self) -> ForwardProposeRequest:
        """Ask for what is open."""
        keyspace, group = self.where
        self._asked = list(self._open)
        return ForwardProposeRequest(
            keyspace, self.placement.epoch, group, list(self._open.values())
        )

    def took(self, reply: object) -> tuple[RaftResult, str]:
        """Take one verdict a command; results that did not fit the reply are asked for again."""
        assert isinstance(reply, ForwardProposeResponse)
        worst = RaftResult.OK
        self.more = False
        for entry, verdict, results in zip(self._asked, reply.statuses, reply.results, strict=True):
            if verdict is RaftResult.OK:
                self._done.append((entry, results))
            elif verdict is RaftResult.RESULT_TOO_LARGE:
                self.more = self.perhaps = True
            else:
                worst = max(worst, verdict)
        self._answer()
        return worst, reply.leader

    def fail(self, leader: str) -> None:
        """Say whether anything may have been done."""
        entries = list(self._open)
        if self.perhaps:
            failure = Failure(
                ErrorKind.UNKNOWN,
                f"the outcome is unknown: {_why(self)} did not answer in time, and may do it yet",
            )
        elif self.last_verdict is RaftResult.BUSY:
            failure = Failure(
                ErrorKind.EXHAUSTED,
                f"nothing was done: {_why(self)} takes no more, since too much is waiting there,"
                " or disks that it needs are nearly full",
            )
        else:
            failure = Failure(ErrorKind.UNAVAILABLE, _no_leader(self, "done"))
        self._failed(entries, failure, leader)


class ReadErrand(Errand):
    """Keys of one group to read; linearizable."""

    __slots__ = ("_entries", "_failed", "_found", "_keys", "_reads")

    def __init__(
        self,
        placement: Placement,
        group: int,
        deadline_ms: int,
        reads: RaftReads,
        keys: dict[int, bytes],
        found: Callable[[list[int], list[Record | None]], None],
        failed: OnFailure,
    ) -> None:
        """Prepare to read keys by entry."""
        super().__init__(placement, group, deadline_ms)
        self._reads = reads
        self._entries = list(keys)
        self._keys = list(keys.values())
        self._found = found
        self._failed = failed

    def run_here(self, group: RaftGroup, ended: Ended) -> None:
        """Read as leader."""
        self._reads.read(group, self._keys, partial(self._done, ended))

    def _done(self, ended: Ended, verdict: RaftResult, records: list[Record | None]) -> None:
        if verdict is RaftResult.OK and not self.over:
            self._found(self._entries, records)
        ended(verdict)

    def message(self) -> ForwardReadRequest:
        """Ask for the keys."""
        keyspace, group = self.where
        vouch = self._reads.vouch(self.where)
        return ForwardReadRequest(keyspace, self.placement.epoch, group, self._keys, vouch)

    def took(self, reply: object) -> tuple[RaftResult, str]:
        """Take the records; those beyond what fits one reply are asked for again."""
        assert isinstance(reply, ForwardReadResponse)
        if reply.status is RaftResult.OK and not self.over:
            count = len(reply.records)
            entries, self._entries = self._entries[:count], self._entries[count:]
            self._keys = self._keys[count:]
            self._found(entries, reply.records)
            self.more = bool(self._keys)
        return reply.status, reply.leader

    def fail(self, leader: str) -> None:
        """Say that nobody could tell in time."""
        kind = ErrorKind.EXHAUSTED if self.last_verdict is RaftResult.BUSY else ErrorKind.TIMEOUT
        self._failed(self._entries, Failure(kind, _no_leader(self, "read")), leader)


class ScanErrand(Errand):
    """One page of a range of one group; linearizable as of some moment of the scan."""

    __slots__ = ("_failed", "_listed", "_range", "_reads")

    def __init__(
        self,
        placement: Placement,
        group: int,
        deadline_ms: int,
        reads: RaftReads,
        scan: ScanRange,
        listed: Callable[[list[Record], bytes | None], None],
        failed: OnFailure,
    ) -> None:
        """Prepare to scan."""
        super().__init__(placement, group, deadline_ms)
        self._reads = reads
        self._range = scan
        self._listed = listed
        self._failed = failed

    def run_here(self, group: RaftGroup, ended: Ended) -> None:
        """Scan as leader."""
        self._reads.scan(group, self._range, partial(self._done, ended))

    def _done(
        self, ended: Ended, verdict: RaftResult, records: list[Record], further: bytes | None
    ) -> None:
        if verdict is RaftResult.OK and not self.over:
            self._listed(records, further)
        ended(verdict)

    def message(self) -> ForwardScanRequest:
        """Ask for the range."""
        keyspace, group = self.where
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

    def took(self, reply: object) -> tuple[RaftResult, str]:
        """Take the page."""
        assert isinstance(reply, ForwardScanResponse)
        if reply.status is RaftResult.OK and not self.over:
            self._listed(reply.records, reply.next)
        return reply.status, reply.leader

    def fail(self, leader: str) -> None:
        """Say that nobody could tell in time."""
        self._failed([0], Failure(ErrorKind.TIMEOUT, _no_leader(self, "read")), leader)


Id = tuple[int, int, int]  # client, sequence, settled below


class _Lane:
    __slots__ = ("client", "last", "open")

    def __init__(self, client: int) -> None:
        self.client = client
        self.last = 0
        self.open: dict[int, None] = {}  # sequences, in the order they were given out


class RequestIds:
    """Gives out ids that no other node and no other life of this one gives out."""

    __slots__ = ("_full", "_lanes", "_life")

    def __init__(self, life: int) -> None:
        """Begin the ids of one life, which has a random-looking number of its own."""
        self._life = b"raft requests\0%016x\0" % life
        self._lanes: dict[int, _Lane] = {}
        self._full: dict[int, _Lane] = {}

    def take(self) -> Id:
        """Return an id that is open until `settle`."""
        if not self._lanes:
            number = len(self._full)
            client = xxh3_64_intdigest(self._life + b"%d" % number) or 1
            self._lanes[client] = _Lane(client)
        lane = next(iter(self._lanes.values()))
        lane.last = sequence = lane.last + 1
        lane.open[sequence] = None
        oldest = next(iter(lane.open))
        if sequence - oldest + 1 >= limits.raft.REQUEST_ID_WINDOW:
            self._full[lane.client] = self._lanes.pop(lane.client)
        return lane.client, sequence, oldest

    def settle(self, client: int, sequence: int) -> None:
        """Take note that nobody waits for this id any more; ids of others are ignored."""
        lane = self._lanes.get(client) or self._full.get(client)
        if lane is None:
            return
        lane.open.pop(sequence, None)
        oldest = next(iter(lane.open), lane.last + 1)
        if client in self._full and lane.last - oldest + 2 < limits.raft.REQUEST_ID_WINDOW:
            self._lanes[client] = self._full.pop(client)
