"""Under which floors a replica shows what it holds, and what it does not (`core/gc_watermark.py`).

That is the floor of the group, but for groups on the move. Who is on its way to a group may hold
what was deleted long ago, and lacks what was not copied yet: it stands under no floor. Where the
replicas that are left of a group merge what they hold (`core/topology/unsafe_recovery.py`), each
may lack what another one has, and only what is absent stands under none.

What a node does as a replica: merge what it is sent, say what it holds.

A coordinator addresses its own replica with the same messages as any other. Nothing is answered
before STORE replied; what lies in the cache was read from or written to STORE before.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import assert_never, cast

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import CORRUPT, Corrupt, Record, Row, is_expired, is_intact
from dynakv.core.store.cache import MISS, RecordCache
from dynakv.core.store.operations import (
    MergeRecords,
    ReadRecords,
    ReadRecordsResult,
    ScanRecords,
    ScanRecordsResult,
)
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerResponse, Respond
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaRequest,
    ReplicaScanRequest,
    ReplicaScanResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.node.replica.apply import bounded, merge, saw, scattered, without
from dynakv.node.state.context import Context
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.placement import Placement
from dynakv.node.state.topology import Topology


def floors_of(
    store: LocalStore, node_id: NodeId, placement: Placement, keys: list[bytes]
) -> list[int] | None:
    """Return the floor under which a row of each key is shown; None where all are 0."""
    if not store.gc_watermarks.has_watermark(placement.keyspace_id):
        return None
    groups = placement.groups_of(keys)
    floors = store.gc_watermarks.watermarks_of(placement.keyspace_id, groups)
    if floors is None or not placement.transitions:
        return floors
    return _unless_all_0(
        0 if placement.is_joining(group, node_id) else floor
        for group, floor in zip(groups, floors, strict=True)
    )


def with_absent(
    placement: Placement, keys: list[bytes], rows: Sequence[object], floors: list[int] | None
) -> list[int] | None:
    """Return `floors_of` the keys with what goes for the rows that are None; None: all are 0."""
    if floors is None or not placement.transitions:
        return floors
    groups = placement.groups_of(keys)
    return _unless_all_0(
        0 if row is None and placement.is_merging(group) else floor
        for group, row, floor in zip(groups, rows, floors, strict=True)
    )


def floors_of_groups(
    store: LocalStore, node_id: NodeId, placement: Placement, groups: list[int]
) -> list[int] | None:
    """Return the floor that goes for all of each group, shown or not; None where all are 0."""
    floors = store.gc_watermarks.watermarks_of(placement.keyspace_id, groups)
    if floors is None or not placement.transitions:
        return floors
    return _unless_all_0(
        0 if placement.is_joining(group, node_id) or placement.is_merging(group) else floor
        for group, floor in zip(groups, floors, strict=True)
    )


def _unless_all_0(floors: Iterable[int]) -> list[int] | None:
    listed = list(floors)
    return listed if any(listed) else None


Reply = Callable[[PeerResponse], None]


class Replica:
    """Serves Save, Load and Scan of peers and of this node's own coordinator."""

    def __init__(self, ctx: Context) -> None:
        """Serve on the node of this context."""
        self._ctx = ctx
        self._no_cache = RecordCache(0)

    def handle(self, request: ReplicaRequest, respond: Respond, deadline_ms: int) -> None:
        """Serve a request from a peer, which waits for the response until `deadline_ms`."""
        # Requests on behalf of clients slow down background work. Repair traffic does not.
        match request:
            case ReplicaWriteRequest():
                if request.watermarks is None:
                    self._ctx.runtime.throttle.count_request()
                self.save(request, respond, deadline_ms, own=False)
            case ReplicaReadRequest():
                if not request.for_repair:
                    self._ctx.runtime.throttle.count_request()
                self.load(request, respond, deadline_ms)
            case ReplicaScanRequest():
                self.scan(request, respond, deadline_ms)
            case _:
                assert_never(request)

    def save(
        self, save: ReplicaWriteRequest, reply: Reply, deadline_ms: int = 0, *, own: bool
    ) -> None:
        """Merge records durably, unless `deadline_ms` is over before; `own`: they are from here."""
        placement = placement_for(self._ctx.topology, save.keyspace, save.epoch, reply)
        if placement is None:
            return
        if self._ctx.store.disk_usage and not any(map(self._has_room, save.records)):
            reply(PeerFailure(FailureReason.NO_SPACE))
            return
        if self._ctx.store.disk_backlogged:
            reply(PeerFailure(FailureReason.OVERLOADED))
            return
        records = save.records
        groups = placement.groups_of([record.key for record in records])
        outcomes = self._check(placement, records, groups, own=own)
        if outcomes is not None:
            taken = [i for i, outcome in enumerate(outcomes) if outcome is KeyStatus.OK]
            if not taken:
                reply(
                    ReplicaWriteResponse(outcomes, [None] * len(records) if save.previous else None)
                )
                return
            records = [records[i] for i in taken]
            groups = [groups[i] for i in taken]
        heals = save.repairs_corruption and self._may_heal(placement.keyspace_id, records)
        fences = self._fences(placement.keyspace_id, groups, records, save, outcomes)
        heals = heals and fences is None
        message = MergeRecords(placement.keyspace_id, groups, records, heals, fences)

        def merged(saved: ReplicaWriteResponse | PeerFailure) -> None:
            if outcomes is not None and isinstance(saved, ReplicaWriteResponse):
                saved = scattered(outcomes, saved)
            reply(saved)

        merge(
            self._ctx.runtime,
            self._ctx.store,
            self._ctx.metrics,
            message,
            merged,
            deadline_ms,
            previous=save.previous,
        )

    def _has_room(self, record: Record) -> bool:
        """Say whether the disk takes it; if nearly full, what has expired, to get rid of it."""
        deletes = record.value is None or is_expired(record, self._ctx.clock.wall_now_ms())
        return self._ctx.store.disk_usage.accepts_write(deletes_only=deletes)

    def _fences(
        self,
        keyspace: int,
        groups: list[int],
        records: list[Record],
        save: ReplicaWriteRequest,
        outcomes: list[KeyStatus] | None,
    ) -> list[int] | None:
        """Return the fence that each record has to pass; None where none is in the way."""
        vouched = save.watermarks
        if vouched is not None and outcomes is not None:
            pairs = zip(vouched, outcomes, strict=True)
            vouched = [floor for floor, outcome in pairs if outcome is KeyStatus.OK]
        return self._ctx.store.gc_watermarks.fences_for(
            keyspace, groups, records, vouched, from_former_replica=save.from_former_replica
        )

    def load(
        self,
        load: ReplicaReadRequest,
        reply: Reply,
        deadline_ms: int = 0,
        *,
        own: bool = False,
        repairs: bool = False,
    ) -> None:
        """Reply with the records under the keys, from the cache or by `deadline_ms` from STORE.

        What is read or travels at once is bounded in bytes; to the `own` coordinator nothing
        travels. A group that recovers answers only this node's own repair (`repairs`).
        """
        placement = placement_for(self._ctx.topology, load.keyspace, load.epoch, reply)
        if placement is None:
            return
        if self._ctx.store.recovering and not repairs:
            places = self._answerable(placement, load.keys)
            if len(places) < len(load.keys):
                self._load_some(load, places, reply, deadline_ms, own=own)
                return
        self._load(placement, load, reply, deadline_ms, own=own)

    def _load(
        self,
        placement: Placement,
        load: ReplicaReadRequest,
        reply: Reply,
        deadline_ms: int,
        *,
        own: bool,
    ) -> None:
        ctx = self._ctx
        keyspace, keys = placement.keyspace_id, load.keys
        whole_max = (
            ctx.config.digest_threshold_bytes
            if load.digests
            else limits.coordinator.READ_RESPONSE_BYTES_MAX
        )
        cache = self._no_cache if load.for_repair else ctx.store.cache
        cached, missed = cache.get_all(keyspace, keys)
        if not missed:
            records = cast("list[Record | None]", cached)
            floors = with_absent(
                placement, keys, records, floors_of(ctx.store, ctx.node_id, placement, keys)
            )
            loaded = ReplicaReadResponse(None, records, floors)
            reply(loaded if own else bounded(loaded, whole_max))
            return
        missing = [i for i, row in enumerate(cached) if row is MISS]
        rows: list[Row] = [None if row is MISS else row for row in cached]
        wanted = [keys[i] for i in missing]
        groups = placement.groups_of(wanted)
        if not all(
            placement.is_leaderless_replica[group]
            or (load.for_repair and ctx.store.former_groups.can_serve(placement, group))
            for group in groups
        ):
            reply(ReplicaReadResponse([KeyStatus.NOT_REPLICA] * len(keys), [None] * len(keys)))
            return
        floors = floors_of(ctx.store, ctx.node_id, placement, keys)
        ticket = cache.begin_read()

        def read(answer: object) -> None:
            assert isinstance(answer, ReadRecordsResult)
            for i, group, row in zip(missing, groups, answer.rows, strict=False):
                rows[i] = row
                if row is CORRUPT or len(ctx.store.corrupt_rows):
                    saw(ctx.runtime, ctx.store, keyspace, group, keys[i], row)
                cache.fill(ticket, keyspace, keys[i], row)
            cache.end_read(ticket)
            ctx.runtime.latency.end_request(ctx.node_id, call)
            if floors_of(ctx.store, ctx.node_id, placement, keys) != floors:
                # Rows of before a collection must not be shown under its floor, and what it
                # dropped not under the floor of before.
                self._load(placement, load, reply, deadline_ms, own=own)
                return
            found = self._loaded(keyspace, keys, rows, with_absent(placement, keys, rows, floors))
            found = without(missing[len(answer.rows) :], found)
            reply(found if own else bounded(found, whole_max))

        call = ctx.runtime.send_request(
            STORE, ReadRecords(keyspace, groups, wanted), deadline_ms, read
        )
        if not load.for_repair:
            ctx.runtime.latency.start_request(ctx.node_id, call, ctx.runtime.now.mono_ms)

    def _answerable(self, placement: Placement, keys: list[bytes]) -> list[int]:
        """Return the places of the keys whose groups do not recover."""
        recovering, keyspace = self._ctx.store.recovering, placement.keyspace_id
        groups = placement.groups_of(keys)
        return [i for i, group in enumerate(groups) if (keyspace, group) not in recovering]

    def _load_some(
        self,
        load: ReplicaReadRequest,
        places: list[int],
        reply: Reply,
        deadline_ms: int,
        *,
        own: bool,
    ) -> None:
        """Load the keys at these places; the others are answered as recovering, or as damaged.

        A damaged row is no answer either, and whoever reads enough others heals it.
        """
        count = len(load.keys)
        forgotten = [self._forgotten(load.keyspace, key) for key in load.keys]
        if not places:
            reply(ReplicaReadResponse(forgotten, [None] * count))
            return

        def loaded(some: PeerResponse) -> None:
            if not isinstance(some, ReplicaReadResponse):
                reply(some)
                return
            outcomes = list(forgotten)
            records: list[Record | None] = [None] * count
            floors = [0] * count
            found = some.statuses or repeat(KeyStatus.OK), some.watermarks or repeat(0)
            for place, record, outcome, floor in zip(places, some.records, *found, strict=False):
                records[place], outcomes[place], floors[place] = record, outcome, floor
            reply(ReplicaReadResponse(outcomes, records, floors if any(floors) else None))

        keys = [load.keys[place] for place in places]
        self.load(replace(load, keys=keys), loaded, deadline_ms, own=own)

    def _forgotten(self, keyspace: int, key: bytes) -> KeyStatus:
        corrupt_rows = self._ctx.store.corrupt_rows
        if not len(corrupt_rows) or not corrupt_rows.is_corrupt(keyspace, key):
            return KeyStatus.RECOVERING
        healable = corrupt_rows.is_repairable(keyspace, key, self._ctx.runtime.now.mono_ms)
        return KeyStatus.CORRUPT_REPAIRABLE if healable else KeyStatus.CORRUPT

    def scan(self, scan: ReplicaScanRequest, reply: Reply, deadline_ms: int = 0) -> None:
        """Reply with a page of what lies on disk, read by `deadline_ms`; a damaged row fails it."""
        ctx, groups = self._ctx, scan.groups
        placement = placement_for(ctx.topology, scan.keyspace, scan.epoch, reply)
        if placement is None:
            return
        if not (groups and all(map(placement.replicates, groups))):
            reply(PeerFailure(FailureReason.WRONG_EPOCH))
            return
        recovering, keyspace = ctx.store.recovering, placement.keyspace_id
        if recovering and any((keyspace, group) in recovering for group in groups):
            reply(PeerFailure(FailureReason.RECOVERING))
            return
        floors = floors_of_groups(ctx.store, ctx.node_id, placement, groups)
        most = (
            max(1, min(scan.rows_max, limits.storage.PAGE_ROWS_MAX)),
            limits.storage.PAGE_BYTES_MAX,
        )
        span = scan.start, scan.after, scan.end
        message = ScanRecords(keyspace, groups, *span, *most, scan.keys_only)

        def read(answer: object) -> None:
            if not isinstance(answer, ScanRecordsResult):
                reply(cast("PeerFailure", answer))  # it was too late
                return
            records = [row for row in answer.rows if isinstance(row, Record)]
            if len(records) < len(answer.rows):
                self._note_damage(placement, answer)
                reply(PeerFailure(FailureReason.CORRUPT))
            elif floors_of_groups(ctx.store, ctx.node_id, placement, groups) != floors:
                self.scan(scan, reply, deadline_ms)  # as in `load`
            else:
                reply(ReplicaScanResponse(records, answer.next, floors))

        ctx.runtime.send_request(STORE, message, deadline_ms, read)

    def _note_damage(self, placement: Placement, page: ScanRecordsResult) -> None:
        ctx, keyspace = self._ctx, placement.keyspace_id
        keys = [key for key, row in zip(page.keys, page.rows, strict=True) if row is CORRUPT]
        ctx.metrics.corrupt_rows += len(keys)
        for key, group in zip(keys, placement.groups_of(keys), strict=True):
            saw(ctx.runtime, ctx.store, keyspace, group, key, CORRUPT)

    def _may_heal(self, keyspace: int, records: list[Record]) -> bool:
        # Only asked, not noted: the rows may be whole, and would count as long damaged later.
        healable, now_ms = self._ctx.store.corrupt_rows.is_repairable, self._ctx.runtime.now.mono_ms
        return all(healable(keyspace, record.key, now_ms) for record in records)

    def _check(
        self, placement: Placement, records: list[Record], groups: list[int], *, own: bool
    ) -> list[KeyStatus] | None:
        """Return the outcome of each record before it reaches the disk; None if all may."""
        latest = self._ctx.clock.hlc.latest_accepted(self._ctx.clock.wall_now_ms())
        held, full = placement.is_leaderless_replica, bool(self._ctx.store.disk_usage)
        outcomes: list[KeyStatus] | None = None
        for i, (record, group) in enumerate(zip(records, groups, strict=True)):
            if record.value_time > latest or record.expiry_time > latest:
                outcome = KeyStatus.TIMESTAMP_IN_FUTURE
                self._ctx.metrics.rejected_timestamps += 1
            elif not held[group]:
                outcome = KeyStatus.NOT_REPLICA
            elif full and not self._has_room(record):
                outcome = KeyStatus.RETRY
            elif own or is_intact(record):
                continue
            else:
                outcome = KeyStatus.CHECKSUM_MISMATCH
            if outcomes is None:
                outcomes = [KeyStatus.OK] * len(records)
            outcomes[i] = outcome
        return outcomes

    def _loaded(
        self, keyspace: int, keys: list[bytes], rows: list[Row], floors: list[int] | None
    ) -> ReplicaReadResponse:
        damaged = [i for i, row in enumerate(rows) if isinstance(row, Corrupt)]
        records = [None if isinstance(row, Corrupt) else row for row in rows]
        if not damaged:
            return ReplicaReadResponse(None, records, floors)
        self._ctx.metrics.corrupt_rows += len(damaged)
        outcomes = [KeyStatus.OK] * len(rows)
        for i in damaged:
            healable = self._ctx.store.corrupt_rows.record(
                keyspace, keys[i], self._ctx.runtime.now.mono_ms
            )
            outcomes[i] = KeyStatus.CORRUPT_REPAIRABLE if healable else KeyStatus.CORRUPT
        return ReplicaReadResponse(outcomes, records, floors)


def placement_for(
    topology: Topology, keyspace: int, epoch: int, reply: Reply, *, exact: bool = False
) -> Placement | None:
    """Return the keyspace that an ask is about; None: refused, and the asker was told why.

    Asks of the epoch before may be served (`core/topology/transition.py`), and so may those of one
    that this node has not heard of yet; not where it must be `exact`. What a coming layout refuses
    is refused from the moment at which it is on its way to the disk: once it is in force, all that
    was taken under older ones is on disk and in the trees, where new replicas look for it.
    """
    placement = topology.by_id.get(keyspace)
    if placement is None:
        reply(PeerFailure(FailureReason.UNKNOWN_KEYSPACE))
    elif epoch < topology.oldest_accepted_epoch(placement) or (exact and epoch != placement.epoch):
        reply(PeerFailure(FailureReason.WRONG_EPOCH))
    else:
        return placement
    return None
