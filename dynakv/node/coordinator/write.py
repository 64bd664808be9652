"""Brings records to their replicas and counts who has them on disk.

An entry is decided when w replicas have it on disk, or when w cannot be reached any more: then it
was refused if no replica can have taken it, and its outcome is unknown otherwise. DeCandia et al.,
"Dynamo" (2007), section 4.5, without its sloppy quorum: only replicas of the key count.

When every replica has answered, or at the deadline, what a replica did not take becomes a hint for
it (`node/hints/service.py`), if any replica took it. That is so for all that was acknowledged and
for what is unknown for good reason, never for what was refused: hints decide nothing, and count for
nothing.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from dynakv.core.record import Record, merge
from dynakv.core.topology.layout import NodeId
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.peer import NOT_EXECUTED_REASONS, FailureReason, PeerFailure
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteRequest, ReplicaWriteResponse
from dynakv.node.replica.replica import Replica
from dynakv.node.request.callers import expect_no_entries
from dynakv.node.state.context import Context
from dynakv.node.state.corrupt_rows import format_corruption_hint
from dynakv.node.state.placement import Placement

_SETTLED: Final = -(1 << 20)  # added to a count of acknowledgements: answered as failed

# Called with a keyspace, a replica, the records that another replica stored but this one may have
# missed, and the status that this replica returned for them (None if it did not respond).
MissedWriteCallback = Callable[[Placement, NodeId, list[Record], KeyStatus | None], None]


class QuorumWrite:
    """Brings records to w of their replicas; many keys, one ask per replica.

    Every entry ends in exactly one of `stored(entries, previous)` and `failed(entries, failure)`;
    `previous` is parallel to all records, and empty where it was not wanted.
    """

    __slots__ = (
        "_acks",
        "_asked",
        "_calls",
        "_ctx",
        "_damaged",
        "_deadline_ms",
        "_even",
        "_failed",
        "_full",
        "_lost",
        "_missed",
        "_on_missed",
        "_placement",
        "_previous",
        "_records",
        "_replica",
        "_stored",
        "_undecided",
        "_unsure",
        "_w",
        "_wants_previous",
    )

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        on_missed: MissedWriteCallback,
        placement: Placement,
        records: list[Record],
        w: int,
        deadline_ms: int,
        stored: Callable[[list[int], list[Record | None]], None],
        failed: Callable[[list[int], Failure], None],
        *,
        previous: bool = False,
    ) -> None:
        """Prepare; `deadline_ms` is monotonic, `previous` as in Save."""
        self._ctx = ctx
        self._replica = replica
        self._on_missed = on_missed
        self._placement = placement
        self._records = records
        self._w = w
        self._deadline_ms = deadline_ms
        self._stored = stored
        self._failed = failed
        self._wants_previous = previous
        self._previous: list[Record | None] = [None] * len(records) if previous else []
        self._undecided = len(records)
        self._acks = [0] * len(records)  # replicas that hold the entry on disk, plus _SETTLED
        self._even: int | None = 0  # the count of all entries, while they are alike, none lost
        self._lost = [0] * len(records)  # replicas that certainly do not answer OK any more
        self._full: list[NodeId] = []  # replicas that refused for want of room
        self._damaged: list[NodeId] = []  # replicas that have a damaged row instead
        self._unsure: set[int] = set()  # entries that a lost replica may have taken all the same
        self._calls: list[int] = []
        self._asked: dict[NodeId, list[int]] = {}  # replicas that have not answered yet
        # What did not reach whom; the outcome where the replica said it.
        self._missed: list[tuple[NodeId, list[int], KeyStatus | None]] = []

    def start(self) -> None:
        """Ask all replicas of all entries, the own one last: the others are further away."""
        ctx, own = self._ctx, self._ctx.node_id
        keys = [record.key for record in self._records]
        asked: dict[NodeId, list[int]] = {}
        sets = self._placement.split_by_replicas(keys)
        for replicas, entries in sets.items():
            up = sum(replica == own or ctx.peers.is_up(replica) for replica in replicas)
            if up < self._w:
                self._fail(entries, ErrorKind.UNAVAILABLE, self._too_few("up", up, len(replicas)))
                continue
            for replica in replicas:
                asked[replica] = asked[replica] + entries if replica in asked else entries
        if not asked:
            return  # all refused: no timer that would keep them
        if len(sets) > 1:
            asked = {replica: sorted(entries) for replica, entries in asked.items()}
        self._asked = asked
        ctx.runtime.call_at(self._deadline_ms, self._expire)
        whole = self._save(self._records)
        for replica in [replica for replica in asked if replica != own]:
            self._ask(replica, asked[replica], whole)
        if own in asked:
            self._ask(own, asked[own], whole)

    def _save(self, records: list[Record]) -> ReplicaWriteRequest:
        placement = self._placement
        return ReplicaWriteRequest(
            placement.keyspace_id, placement.epoch, records, self._wants_previous
        )

    def _ask(self, replica: NodeId, entries: list[int], whole: ReplicaWriteRequest) -> None:
        """Ask for these entries; whoever gets all of them gets one and the same message."""
        ctx = self._ctx
        save = whole
        if len(entries) < len(whole.records):
            save = self._save([whole.records[i] for i in entries])
        then = partial(self._saved, replica, entries)
        if replica == ctx.node_id:
            self._replica.save(save, then, own=True)
        else:
            self._calls.append(ctx.runtime.send_request(replica, save, self._deadline_ms, then))

    def _saved(self, replica: NodeId, entries: list[int], reply: object) -> None:
        if self._asked.pop(replica, None) is None:
            return  # the own disk, after the deadline
        self._take(replica, entries, reply)
        if not self._undecided:
            self._let_go_of_callers()
        if not self._asked:
            self._finish()

    def _let_go_of_callers(self) -> None:
        """All is answered: what follows concerns only replicas that are still out."""
        self._previous = []
        self._stored = self._failed = expect_no_entries

    def _finish(self) -> None:
        """Nobody is out any more: keep hints, then let go of values and of the deadline."""
        for replica, entries, outcome in self._missed:
            taken = [self._records[i] for i in entries if self._has_acks(i)]
            if taken:
                self._on_missed(self._placement, replica, taken, outcome)
        self._missed = []
        self._records = []
        if not self._undecided:
            self._ctx.runtime.cancel_timer(self._deadline_ms, self._expire)

    def _has_acks(self, i: int) -> bool:
        acks = self._acks[i]
        return (acks if acks >= 0 else acks - _SETTLED) > 0

    def _take(self, replica: NodeId, entries: list[int], reply: object) -> None:
        if isinstance(reply, PeerFailure):
            self._missed.append((replica, entries, None))
            if reply.reason is FailureReason.NO_SPACE:
                self._full.append(replica)
            self._count_lost(entries, sure=reply.reason in NOT_EXECUTED_REASONS)
            return
        assert isinstance(reply, ReplicaWriteResponse)
        if self._previous and reply.previous is not None:
            self._observe(entries, reply.previous)
        if reply.statuses is None:
            self._count(entries)
            return
        by_outcome: dict[KeyStatus, list[int]] = {}
        for i, outcome in zip(entries, reply.statuses, strict=True):
            by_outcome.setdefault(outcome, []).append(i)
        self._count(by_outcome.pop(KeyStatus.OK, []))
        if KeyStatus.RETRY in by_outcome:
            self._full.append(replica)
        if KeyStatus.CORRUPT in by_outcome:
            self._damaged.append(replica)
        for outcome, lost in by_outcome.items():
            self._missed.append((replica, lost, outcome))
            self._count_lost(lost, sure=True)

    def _count(self, entries: list[int]) -> None:
        acks, w, lost = self._acks, self._w, self._lost
        if self._even is not None and len(entries) == len(acks):  # as below, for all at once
            self._even += 1
            acks[:] = [self._even] * len(acks)
            if self._even == w:
                self._undecided = 0
                self._stored(entries, self._previous)
            return
        self._even = None
        reachable = self._placement.quorums.n - w  # replicas that may be lost
        decided, unknown = [], []
        for i in entries:
            acks[i] += 1
            if acks[i] == w:
                decided.append(i)
            elif lost[i] > reachable and 0 < acks[i] < w:
                unknown.append(i)  # the last that could still have refused it took it
        if decided:
            self._undecided -= len(decided)
            self._stored(decided, self._previous)
        if unknown:
            self._fail(unknown, ErrorKind.UNKNOWN, self._no_quorum())

    def _count_lost(self, entries: list[int], *, sure: bool) -> None:
        """Count replicas that will not acknowledge; decide entries that cannot reach w."""
        self._even = None
        n = self._placement.quorums.n
        refused, unknown = [], []
        for i in entries:
            self._lost[i] += 1
            if not sure:
                self._unsure.add(i)
            acks = self._acks[i]
            if acks < 0 or acks >= self._w or n - self._lost[i] >= self._w:
                continue
            if acks or i in self._unsure:
                unknown.append(i)
            elif self._lost[i] == n:
                refused.append(i)
            # else: replicas that are still out decide whether it was refused or is unknown
        if refused:
            reason = self._too_few("able to take it", 0, n) + self._full_disks()
            reason += format_corruption_hint(self._damaged)
            self._fail(refused, ErrorKind.UNAVAILABLE, reason)
        if unknown:
            self._fail(unknown, ErrorKind.UNKNOWN, self._no_quorum())

    def _observe(self, entries: list[int], before: list[Record | None]) -> None:
        for i, record in zip(entries, before, strict=True):
            seen = self._previous[i]
            if record is not None:
                self._previous[i] = record if seen is None else merge(seen, record)

    def _expire(self) -> None:
        """End at the deadline: what is undecided may have happened."""
        for call in self._calls:
            self._ctx.runtime.cancel_request(call)
        if self._undecided:
            open_ones = [i for i, acks in enumerate(self._acks) if 0 <= acks < self._w]
            self._fail(open_ones, ErrorKind.UNKNOWN, self._no_quorum())
        self._let_go_of_callers()
        # The own disk, if it is late, still takes the records, or this process ends.
        out = [(replica, e) for replica, e in self._asked.items() if replica != self._ctx.node_id]
        self._missed += [(replica, sorted(entries), None) for replica, entries in out]
        self._asked = {}
        self._finish()

    def _fail(self, entries: list[int], kind: ErrorKind, reason: str) -> None:
        self._even = None
        for i in entries:
            self._acks[i] += _SETTLED
        self._undecided -= len(entries)
        self._failed(entries, Failure(kind, reason))

    def _too_few(self, what: str, count: int, n: int) -> str:
        return (
            f"nothing was written: {count} of {n} replicas are {what}, w={self._w} is needed"
            f" (keyspace {self._placement.name})"
        )

    def _full_disks(self) -> str:
        """Name those that are why, as the end of a sentence."""
        full = ", ".join(sorted(self._full))
        return f"; nearly full disks, where room must be made: {full}" if full else ""

    def _no_quorum(self) -> str:
        return (
            f"the write may have happened: fewer than w={self._w} of {self._placement.quorums.n}"
            f" replicas confirmed it (keyspace {self._placement.name});"
            f" retry with the same stamp{format_corruption_hint(self._damaged)}"
        )
