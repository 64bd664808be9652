"""What one replica holds in some leaves of a hash tree, listed page by page without values.

Two of them are walked together by a session: it compares up to the key that both have listed.

What a comparison of a shard group with a peer (`node/repair/session.py`) came to.

One comparison of one shard group with one peer, from the roots to equal rows.

1. Compare: the roots, and where they differ the leaves.
2. Both replicas list what they hold in the leaves that differ, page by page in key order, without
   values; the two lists are walked together.
3. What the peer holds newer is loaded from it and saved here; what this node holds newer is loaded
   here and saved there. Where each has the newer of the two registers, both happen.

A session that ends DONE has seen, for everything that either side held in a leaf that differed, the
other side cover it (`core.record.covers`); leaves that were equal were equal. A key that is absent
under a floor covers whatever is droppable under it. Every record is saved with the floor under
which it was read, so that the fence of a collection lets it pass where it may
(`ReplicaWriteRequest.watermarks`).

Merkle trees as in DeCandia et al., "Dynamo" (2007), section 4.7; records instead of ranges are
shipped because of what over-streaming cost others. Both sides list at once; else one ask is
outstanding at any time. Pages are bounded in rows, replies in bytes, and a pause lies between them.
"""

from collections.abc import Callable, Iterable
from enum import Enum

from msgspec import Struct

from dynakv.core.gc_watermark import replica_covers
from dynakv.core.record import Record, covers, is_intact, is_purgeable, keep_above
from dynakv.core.store.operations import ScanRecordsResult
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.repair import (
    KeyDigestsRequest,
    KeyDigestsResponse,
    MerkleCompareRequest,
    MerkleCompareResponse,
    TreeComparison,
)
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.node.repair.responder import in_leaves, leaf_scan, unlike
from dynakv.node.replica.gc_fence import push_watermark
from dynakv.node.replica.purge import purge_and_filter, purge_rows
from dynakv.node.replica.replica import Replica
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class RepairDiff(Struct, frozen=True):
    """The differences between two replicas of a group that one page of a repair session found.

    `local` holds the key digests that only this node has, and `remote` those that only `peer` has.
    """

    placement: Placement
    group: int
    peer: NodeId
    local: dict[bytes, Record]
    remote: dict[bytes, Record]


class Outlines:
    """What one replica holds in the leaves that differ, as far as it was listed."""

    def __init__(self) -> None:
        """Begin with nothing listed."""
        self.rows: dict[bytes, Record] = {}  # listed and not yet compared
        self.through: bytes | None = None  # everything up to here was listed; None: nothing yet
        self.complete = False  # everything was listed
        self.floor = 0

    def add(self, records: list[Record], through: bytes | None) -> None:
        """Take a page: all there is up to `through` (None: to the end)."""
        self.rows.update((record.key, record) for record in records)
        self.through = through
        self.complete = through is None

    def used_up(self, cursor: bytes | None) -> bool:
        """Say whether a page is missing to go on behind `cursor`."""
        if self.complete:
            return False
        return self.through is None or (cursor is not None and self.through <= cursor)

    def take(self, end: bytes | None) -> dict[bytes, Record]:
        """Remove and return what lies up to `end` (None: all)."""
        if end is None:
            taken, self.rows = self.rows, {}
            return taken
        taken = {key: record for key, record in self.rows.items() if key <= end}
        for key in taken:
            del self.rows[key]
        return taken


class Ending(Enum):
    """How a session ended."""

    DONE = "done"
    NOT_READY = "not ready"  # a tree is being rebuilt, or the peer recovers: ask later
    FAILED = "failed"  # an ask failed, or some key could not be made equal


class Synced(Struct, frozen=True):
    """What a session came to; records and bytes of keys and values that were shipped."""

    ending: Ending
    why: str = ""  # of an ending that is not DONE
    differed: bool = False
    keys_listed: int = 0  # on both sides
    records_in: int = 0
    records_out: int = 0
    bytes_in: int = 0
    bytes_out: int = 0


class Tally:
    """What a comparison has listed and shipped so far."""

    __slots__ = ("_in", "_out", "keys_listed")

    def __init__(self) -> None:
        """Begin with nothing."""
        self.keys_listed = 0
        self._in = [0, 0]  # records, bytes
        self._out = [0, 0]

    def took(self, records: Iterable[Record]) -> None:
        """Count records that came from the peer."""
        _add(self._in, records)

    def gave(self, records: Iterable[Record]) -> None:
        """Count records that went to the peer."""
        _add(self._out, records)

    def synced(self, ending: Ending, why: str, *, differed: bool) -> Synced:
        """Return what the comparison came to."""
        return Synced(
            ending,
            why,
            differed,
            self.keys_listed,
            records_in=self._in[0],
            records_out=self._out[0],
            bytes_in=self._in[1],
            bytes_out=self._out[1],
        )


def _add(counts: list[int], records: Iterable[Record]) -> None:
    for record in records:
        counts[0] += 1
        counts[1] += len(record.key) + len(record.value or b"")


# Puts a group of this node under a floor, durably, then calls back.
Follow = Callable[[Placement, int, int, Callable[[], None]], None]


class Session:
    """Makes one group equal on this node and on `peer`; `then` gets the outcome, exactly once."""

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        on_diff: Callable[[RepairDiff], None],
        placement: Placement,
        group: int,
        peer: NodeId,
        then: Callable[[Synced], None],
        follow: Follow | None = None,
    ) -> None:
        """Prepare; both nodes are replicas of the group.

        `follow` is given where this replica recovers (`node/repair/recovery.py`): it puts the group
        here under the peer's floor, and what is void there is dropped here.
        """
        self._follow = follow
        self._ctx = ctx
        self._replica = replica
        self._on_diff = on_diff
        self._placement = placement
        self._group = group
        self._peer = peer
        self._then = then
        self._leaves: dict[int, None] = {}
        self._ours, self._theirs = Outlines(), Outlines()
        self._cursor: bytes | None = None  # keys up to this one are equal
        self._pulls: dict[bytes, Record] = {}  # outlines of what is to come here
        self._pushes: dict[bytes, Record] = {}
        self._voids: dict[bytes, Record] = {}  # outlines of own rows that are void there
        self._open: list[bytes] = []  # keys that could not be made equal; the first is told
        self._why = ""
        self._piece = ctx.runtime.throttle.begin(
            ctx.runtime.now.mono_ms
        )  # of work: the page under way
        self._listing = 0  # pages asked for; one that failed ended the session, and stays asked for
        self._tally = Tally()

    # --- roots and leaves --------------------------------------------------------------------

    def start(self, leaves: dict[int, None] | None = None) -> None:
        """Begin; `leaves` are those that differ, where a Compare has shown that already."""
        root = self._ctx.store.trees.root(self._placement.keyspace_id, self._group)
        if root is None:
            self._end(Ending.NOT_READY, "the own tree is unknown")
        elif leaves is not None:
            self._leaves = leaves
            self._step()
        else:
            keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
            self._ask(MerkleCompareRequest(keyspace, epoch, [self._group], [root]), self._compared)

    def _compared(self, reply: object) -> None:
        assert isinstance(reply, MerkleCompareResponse)
        (floor,) = reply.watermarks
        if self._follow is not None and floor > self._floor():
            self._follow(self._placement, self._group, floor, lambda: self._likened(reply))
        else:
            self._likened(reply)

    def _likened(self, reply: MerkleCompareResponse) -> None:
        (likeness,) = reply.comparisons
        self._ctx.store.gc_watermarks.observe_peer_watermark(
            self._placement.keyspace_id, self._group, reply.watermarks[0]
        )
        if likeness is TreeComparison.EQUAL:
            self._end(Ending.DONE)
        elif likeness is TreeComparison.DIFFERS:
            self._compare_leaves(reply.leaves)
        else:
            self._end(Ending.NOT_READY, f"the tree of {self._peer} is unknown")

    def _compare_leaves(self, theirs: list[int]) -> None:
        ours = self._ctx.store.trees.leaves(self._placement.keyspace_id, self._group)
        if ours is None:
            self._end(Ending.NOT_READY, "the own tree is unknown")
            return
        self._leaves = unlike(ours, theirs)
        if self._leaves:
            self._step()
        else:
            self._end(Ending.DONE)

    # --- pages -------------------------------------------------------------------------------

    def _step(self) -> None:
        """List what is missing, on both sides at once, or make equal what both have listed."""
        here, there = self._ours.used_up(self._cursor), self._theirs.used_up(self._cursor)
        self._listing = here + there
        if here:
            self._list_here()
        if there:
            self._list_there()
        if not self._listing:
            ends = [s.through for s in (self._ours, self._theirs) if s.through is not None]
            self._cursor = min(ends, default=None)
            self._sort(self._ours.take(self._cursor), self._theirs.take(self._cursor))
            # Whoever comes to a group lacks all of it: nothing to be alarmed at.
            if self._follow is None and self._group not in self._placement.transitions:
                pages = dict(self._pushes), dict(self._pulls)
                self._on_diff(RepairDiff(self._placement, self._group, self._peer, *pages))
            self._pull()

    def _list_here(self) -> None:
        after, rows_max = self._ours.through, self._ctx.config.repair_page_rows
        scan = leaf_scan(self._placement.keyspace_id, self._group, after, rows_max)
        self._ctx.runtime.send_request(STORE, scan, 0, self._listed_here)

    def _list_there(self) -> None:
        keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
        after, rows_max = self._theirs.through, self._ctx.config.repair_page_rows
        ask = KeyDigestsRequest(keyspace, epoch, self._group, list(self._leaves), after, rows_max)
        self._ask(ask, self._listed_there)

    def _listed(self, records: int) -> None:
        self._tally.keys_listed += records
        self._listing -= 1
        if not self._listing:
            self._step()

    def _listed_here(self, reply: object) -> None:
        assert isinstance(reply, ScanRecordsResult)
        records = in_leaves(reply, self._leaves)
        if self._follow is None:
            keyspace = self._placement.keyspace_id
            records = purge_and_filter(
                self._ctx.store, self._ctx.metrics, keyspace, self._group, records
            )
        self._ours.add(records, reply.next)
        self._listed(len(records))

    def _listed_there(self, reply: object) -> None:
        assert isinstance(reply, KeyDigestsResponse)
        self._theirs.add(reply.records, reply.next)
        self._theirs.floor = reply.watermark
        if reply.watermark < self._floor():
            push_watermark(
                self._ctx.runtime,
                self._ctx.store,
                self._ctx.config,
                self._placement,
                self._group,
                self._peer,
            )
        self._ctx.store.gc_watermarks.observe_peer_watermark(
            self._placement.keyspace_id, self._group, reply.watermark
        )
        self._listed(len(reply.records))

    def _sort(self, ours: dict[bytes, Record], theirs: dict[bytes, Record]) -> None:
        """Note what has to travel. Nothing of an outline can be verified: it only decides that."""
        floor = self._floor()
        for key in sorted(ours.keys() | theirs.keys()):
            own, other = ours.get(key), theirs.get(key)
            if own == other:
                continue
            if self._follow is not None and own is not None:
                own = self._without_void(own, other)
            pull = other is not None and not replica_covers(own, floor, other)
            push = own is not None and not replica_covers(other, self._theirs.floor, own)
            # Equal stamps and different content: one of the two is damaged, and reading it whole
            # will show that; if it is not, `merge` chooses alike on both sides.
            strange = own is not None and other is not None and not (pull or push)
            if other is not None and (pull or strange):
                self._pulls[key] = other
            if own is not None and (push or strange):
                self._pushes[key] = own

    def _without_void(self, own: Record, other: Record | None) -> Record | None:
        """Return what counts of an own row beside that of the peer, whose floor may be higher.

        A register at or below that floor, which the peer neither holds nor covers, is void. The
        row is dropped as a whole when the peer covers the rest of it; until then it stays, and the
        group has to be compared again.
        """
        floor = self._theirs.floor
        rest = keep_above(own, floor)
        if rest is own or replica_covers(other, floor, own):
            return own
        if rest is None or (other is not None and covers(other, rest)):
            self._voids[own.key] = own
            return None
        self._leave_open(own.key, "part of it is void where the rest is not known yet")
        return rest

    # --- from there to here ------------------------------------------------------------------

    def _drop_void(self) -> None:
        voids, self._voids = self._voids, {}

        def dropped(rows: list[Record | None]) -> None:
            for key, row in zip(voids, rows, strict=True):
                if row is None:
                    self._leave_open(key, "it changed while it was compared")
            self._pull()

        own = list(voids.values())
        purge_rows(
            self._ctx.store,
            self._ctx.metrics,
            self._placement.keyspace_id,
            self._group,
            own,
            dropped,
        )

    def _pull(self) -> None:
        if self._voids:
            self._drop_void()
            return
        if not self._pulls:
            self._push()
            return
        keys = list(self._pulls)
        load = ReplicaReadRequest(
            self._placement.keyspace_id, self._placement.epoch, keys, for_repair=True
        )
        self._ask(load, lambda reply: self._pulled(keys, reply))

    def _pulled(self, keys: list[bytes], reply: object) -> None:
        assert isinstance(reply, ReplicaReadResponse)
        records, floors = self._readable(keys, reply, self._pulls)
        if not records:
            self._pull()
            return
        self._tally.took(records)
        save = ReplicaWriteRequest(
            self._placement.keyspace_id, self._placement.epoch, records, watermarks=floors
        )

        def saved(answer: object) -> None:
            if self._settle(records, answer, self._floor()):
                self._pull()

        self._replica.write(save, saved, local=False)

    # --- from here to there ------------------------------------------------------------------

    def _push(self) -> None:
        if not self._pushes:
            self._pause()
            return
        keys = list(self._pushes)
        load = ReplicaReadRequest(
            self._placement.keyspace_id, self._placement.epoch, keys, for_repair=True
        )
        self._replica.read(
            load, lambda reply: self._push_loaded(keys, reply), allow_recovering=True
        )

    def _push_loaded(self, keys: list[bytes], reply: object) -> None:
        if isinstance(reply, PeerFailure):
            self._fail(reply.reason)
            return
        assert isinstance(reply, ReplicaReadResponse)
        records, floors = self._readable(keys, reply, self._pushes)
        if self._follow is not None:
            floor = self._theirs.floor
            parts = [(keep_above(r, floor) or r, f) for r, f in zip(records, floors, strict=True)]
            records, floors = [part for part, _ in parts], [f for _, f in parts]
        if not records:
            self._push()
            return
        self._tally.gave(records)
        save = ReplicaWriteRequest(
            self._placement.keyspace_id, self._placement.epoch, records, watermarks=floors
        )

        def saved(answer: object) -> None:
            if self._settle(records, answer, self._theirs.floor, may_refuse=self._comes):
                self._push()

        self._ask(save, saved, self._push_refused)

    def _push_refused(self, reason: FailureReason) -> None:
        """Go on without a peer whose disk is full, where only what this node lacks counts.

        Who comes to a group, or recovers, may be what gives the others room again.
        """
        if reason is FailureReason.NO_SPACE and self._comes:
            self._pushes.clear()
            self._pause()
        else:
            self._fail(reason)

    @property
    def _comes(self) -> bool:
        return self._follow is not None or self._group in self._placement.transitions

    # --- both ways ---------------------------------------------------------------------------

    def _readable(
        self, keys: list[bytes], loaded: ReplicaReadResponse, wanted: dict[bytes, Record]
    ) -> tuple[list[Record], list[int]]:
        """Return what may be saved on the other side, with its floors.

        What was asked for is taken off `wanted`, but for what did not fit into the reply. A record
        that was dropped since it was listed needs nothing more.
        """
        records: list[Record] = []
        kept: list[int] = []
        floors = loaded.watermarks or [0] * len(keys)
        outcomes = loaded.statuses or [KeyStatus.OK] * len(keys)
        for key, record, floor, outcome in zip(keys, loaded.records, floors, outcomes, strict=True):
            if outcome is KeyStatus.RETRY:
                continue
            outline = wanted.pop(key)
            if outcome is not KeyStatus.OK:
                self._leave_open(key, f"it is {outcome.name.lower()} where it is newer")
            elif record is None:
                if not is_purgeable(outline, floor):
                    self._leave_open(key, "it vanished")
            elif record.key != key or not is_intact(record):
                self._leave_open(key, "it arrived corrupt")
            else:
                records.append(record)
                kept.append(floor)
        return records, kept

    def _settle(
        self, records: list[Record], reply: object, floor: int, *, may_refuse: bool = False
    ) -> bool:
        """Take note of what became of a Save; False: the session has ended."""
        if isinstance(reply, PeerFailure):
            self._fail(reply.reason)
            return False
        assert isinstance(reply, ReplicaWriteResponse)
        for record, outcome in zip(records, reply.statuses or (), strict=False):
            dropped = outcome is KeyStatus.GC_FENCED and is_purgeable(record, floor)
            if outcome is KeyStatus.RETRY and may_refuse:  # as in `_push_refused`
                continue
            if outcome is not KeyStatus.OK and not dropped:
                self._leave_open(record.key, f"a save of it was refused: {outcome.name.lower()}")
        return True

    def _pause(self) -> None:
        """Let requests go first for a while."""
        ctx = self._ctx
        rest_ms = 0  # who recovers answers no reads: it makes haste
        if self._follow is None:
            rest_ms = ctx.runtime.throttle.pause_ms(self._piece, ctx.runtime.now.mono_ms)
        if self._cursor is not None:
            rest_ms = max(rest_ms, ctx.config.repair_pause_ms)
        if rest_ms:
            ctx.runtime.call_at(ctx.runtime.now.mono_ms + rest_ms, self._go_on)
        else:
            self._go_on()

    def _go_on(self) -> None:
        """Go on behind the cursor, or end behind the last page."""
        if self._cursor is not None:
            self._piece = self._ctx.runtime.throttle.begin(self._ctx.runtime.now.mono_ms)
            self._step()
        elif self._open:
            self._end(Ending.FAILED, f"{len(self._open)} keys stay different; {self._why}")
        else:
            self._end(Ending.DONE)

    def _ask(
        self,
        message: object,
        then: Callable[[object], None],
        failed: Callable[[FailureReason], None] | None = None,
    ) -> None:
        """Ask the peer; where that fails the session ends, if `failed` does not say otherwise."""
        ctx = self._ctx

        def answered(reply: object) -> None:
            if isinstance(reply, PeerFailure):
                (failed or self._fail)(reply.reason)
            else:
                then(reply)

        deadline_ms = ctx.runtime.deadline(ctx.config.repair_timeout_ms)
        # it takes long by itself
        ctx.runtime.send_request(self._peer, message, deadline_ms, answered, timed=False)

    def _fail(self, reason: FailureReason) -> None:
        not_ready = reason is FailureReason.RECOVERING
        ending = Ending.NOT_READY if not_ready else Ending.FAILED
        self._end(ending, f"an ask failed: {reason.name.lower()}")

    def _leave_open(self, key: bytes, why: str) -> None:
        self._open.append(key)
        self._why = self._why or f"the first is {key!r}: {why}"

    def _floor(self) -> int:
        return self._ctx.store.gc_watermarks.watermark(self._placement.keyspace_id, self._group)

    def _end(self, ending: Ending, why: str = "") -> None:
        self._then(self._tally.synced(ending, why, differed=bool(self._leaves)))
