"""A repair session: compares one shard group with one peer and transfers the differences.

1. The replicas compare their Merkle roots and, if those differ, their leaves.
2. Both list the *key digests* (records without their values) in the differing leaves, page by page
   in key order. The session walks through the two lists together.
3. The session pulls the records that are newer on the peer and pushes those that are newer locally.
   It does both if one side has a record's newer value and the other its newer expiry.

If a session ends with DONE, each side has every record that the other had in the differing leaves,
or a newer version (`core.record.covers`). The other leaves were already equal.

A replica's GC watermark is the timestamp up to which it may have purged tombstones. A replica need
not receive a record that it could have purged. Every record is sent with the watermark of the
replica that it was read from. The receiver normally rejects very old writes, and uses that
watermark to decide when an exception is safe (`ReplicaWriteRequest.watermarks`).

The use of Merkle trees follows DeCandia et al., "Dynamo" (2007), section 4.7. The session transfers
individual records instead of key ranges, to avoid the over-streaming known from other systems. Both
sides list their keys concurrently; otherwise only one request is in flight at a time. Pages are
limited in rows and responses in bytes, and the session pauses between pages.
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
from dynakv.node.repair.responder import differing_leaves, key_digest_scan, records_in_leaves
from dynakv.node.replica.gc_fence import push_watermark
from dynakv.node.replica.purge import purge_and_filter, purge_rows
from dynakv.node.replica.replica import Replica
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class RepairDiff(Struct, frozen=True):
    """The differences between two replicas of a shard group that one page of a repair found.

    `local` holds the versions that this node has and `peer` lacks, and `remote` the reverse. Both
    map keys to records without their values.
    """

    placement: Placement
    group: int
    peer: NodeId
    local: dict[bytes, Record]
    remote: dict[bytes, Record]


class KeyDigests:
    """The records, without values, that one replica has listed so far in a repair session.

    Only the keys in the differing Merkle leaves are listed, page by page in key order.
    """

    def __init__(self) -> None:
        """Start with nothing listed."""
        self.rows: dict[bytes, Record] = {}  # Listed, but not yet compared.
        # All keys up to this one have been listed. None before the first page and after the last.
        self.through: bytes | None = None
        self.complete = False  # All keys have been listed.
        self.watermark = 0

    def add(self, records: list[Record], through: bytes | None) -> None:
        """Add a page, which covers all keys up to `through` (None: to the end)."""
        self.rows.update((record.key, record) for record in records)
        self.through = through
        self.complete = through is None

    def needs_page(self, cursor: bytes | None) -> bool:
        """Return True if another page must be listed to continue after the key `cursor`."""
        if self.complete:
            return False
        return self.through is None or (cursor is not None and self.through <= cursor)

    def take(self, end: bytes | None) -> dict[bytes, Record]:
        """Remove and return the digests up to and including the key `end` (None: all)."""
        if end is None:
            taken, self.rows = self.rows, {}
            return taken
        taken = {key: record for key, record in self.rows.items() if key <= end}
        for key in taken:
            del self.rows[key]
        return taken


class RepairOutcome(Enum):
    """The way in which a repair session ended."""

    DONE = "done"
    NOT_READY = "not ready"  # A tree is being rebuilt, or the peer is recovering. Try again later.
    FAILED = "failed"  # A request failed, or some key could not be repaired.


class RepairResult(Struct, frozen=True):
    """The outcome and the statistics of a repair session. Bytes count keys and values."""

    outcome: RepairOutcome
    reason: str = ""  # Set unless the outcome is DONE.
    differed: bool = False
    keys_listed: int = 0  # The sum of both sides.
    records_in: int = 0
    records_out: int = 0
    bytes_in: int = 0
    bytes_out: int = 0


class RepairStats:
    """Counts the keys that a session has listed and the records that it has transferred."""

    __slots__ = ("_pulled", "_pushed", "keys_listed")

    def __init__(self) -> None:
        """Start with all counts at zero."""
        self.keys_listed = 0
        self._pulled = [0, 0]  # Records and bytes.
        self._pushed = [0, 0]

    def count_pulled(self, records: Iterable[Record]) -> None:
        """Count records that were received from the peer."""
        _add(self._pulled, records)

    def count_pushed(self, records: Iterable[Record]) -> None:
        """Count records that were sent to the peer."""
        _add(self._pushed, records)

    def to_result(self, outcome: RepairOutcome, reason: str, *, differed: bool) -> RepairResult:
        """Return the session's result with these statistics."""
        return RepairResult(
            outcome,
            reason,
            differed,
            self.keys_listed,
            records_in=self._pulled[0],
            records_out=self._pushed[0],
            bytes_in=self._pulled[1],
            bytes_out=self._pushed[1],
        )


def _add(counts: list[int], records: Iterable[Record]) -> None:
    for record in records:
        counts[0] += 1
        counts[1] += len(record.key) + len(record.value or b"")


# Durably raises the GC watermark of a recovering group. Called with the placement, the group, the
# watermark and a completion callback.
AdoptWatermark = Callable[[Placement, int, int, Callable[[], None]], None]


class RepairSession:
    """Repairs one shard group (token range) between this node and one peer, in both directions."""

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        on_diff: Callable[[RepairDiff], None],
        placement: Placement,
        group: int,
        peer: NodeId,
        callback: Callable[[RepairResult], None],
        adopt_watermark: AdoptWatermark | None = None,
    ) -> None:
        """Prepare the repair session. Both nodes must be replicas of the shard group.

        `on_diff` is called with the differences in each page, and `callback` exactly once with the
        result.

        `adopt_watermark` is given only if the local replica is recovering from data loss
        (`node/repair/recovery.py`). The session then takes over the timestamp up to which the peer
        has purged tombstones (its GC watermark), and removes the local rows that were deleted
        before it.
        """
        self._adopt_watermark = adopt_watermark
        self._ctx = ctx
        self._replica = replica
        self._on_diff = on_diff
        self._placement = placement
        self._group = group
        self._peer = peer
        self._callback = callback
        self._leaves: dict[int, None] = {}
        self._local, self._remote = KeyDigests(), KeyDigests()
        self._cursor: bytes | None = None  # The last key of the pages compared so far.
        self._pulls: dict[bytes, Record] = {}  # Digests of the records to pull.
        self._pushes: dict[bytes, Record] = {}
        # Digests of local rows that are obsolete under the peer's watermark.
        self._obsolete: dict[bytes, Record] = {}
        # Keys that could not be repaired. Only the first one is reported.
        self._unrepaired_keys: list[bytes] = []
        self._failure_reason = ""
        # The throttle's unit of work is the current page.
        self._work_unit = ctx.runtime.throttle.begin(ctx.runtime.now.mono_ms)
        # Page requests in flight. A failed one ends the session and is never subtracted.
        self._pages_in_flight = 0
        self._stats = RepairStats()

    # --- roots and leaves --------------------------------------------------------------------

    def start(self, leaves: dict[int, None] | None = None) -> None:
        """Start the session. `leaves` are the differing leaves, if they are already known."""
        root = self._ctx.store.trees.root(self._placement.keyspace_id, self._group)
        if root is None:
            self._end(RepairOutcome.NOT_READY, "this node's Merkle tree is being rebuilt")
        elif leaves is not None:
            self._leaves = leaves
            self._step()
        else:
            keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
            self._send(
                MerkleCompareRequest(keyspace, epoch, [self._group], [root]), self._on_compared
            )

    def _on_compared(self, response: object) -> None:
        assert isinstance(response, MerkleCompareResponse)
        (watermark,) = response.watermarks
        if self._adopt_watermark is not None and watermark > self._local_watermark():
            self._adopt_watermark(
                self._placement, self._group, watermark, lambda: self._process_comparison(response)
            )
        else:
            self._process_comparison(response)

    def _process_comparison(self, response: MerkleCompareResponse) -> None:
        (comparison,) = response.comparisons
        self._ctx.store.gc_watermarks.observe_peer_watermark(
            self._placement.keyspace_id, self._group, response.watermarks[0]
        )
        if comparison is TreeComparison.EQUAL:
            self._end(RepairOutcome.DONE)
        elif comparison is TreeComparison.DIFFERS:
            self._compare_leaves(response.leaves)
        else:
            self._end(RepairOutcome.NOT_READY, f"the Merkle tree of {self._peer} is not ready")

    def _compare_leaves(self, remote: list[int]) -> None:
        local = self._ctx.store.trees.leaves(self._placement.keyspace_id, self._group)
        if local is None:
            self._end(RepairOutcome.NOT_READY, "this node's Merkle tree is being rebuilt")
            return
        self._leaves = differing_leaves(local, remote)
        if self._leaves:
            self._step()
        else:
            self._end(RepairOutcome.DONE)

    # --- pages -------------------------------------------------------------------------------

    def _step(self) -> None:
        """List the next page on each side that needs one, or repair the keys that both listed."""
        needs_local, needs_remote = (
            self._local.needs_page(self._cursor),
            self._remote.needs_page(self._cursor),
        )
        self._pages_in_flight = needs_local + needs_remote
        if needs_local:
            self._list_local()
        if needs_remote:
            self._list_remote()
        if not self._pages_in_flight:
            ends = [s.through for s in (self._local, self._remote) if s.through is not None]
            self._cursor = min(ends, default=None)
            self._plan_transfers(self._local.take(self._cursor), self._remote.take(self._cursor))
            # A joining or recovering replica is expected to lack rows, so raise no alarm.
            if self._adopt_watermark is None and self._group not in self._placement.transitions:
                pages = dict(self._pushes), dict(self._pulls)
                self._on_diff(RepairDiff(self._placement, self._group, self._peer, *pages))
            self._pull()

    def _list_local(self) -> None:
        after, rows_max = self._local.through, self._ctx.config.repair_page_rows
        scan = key_digest_scan(self._placement.keyspace_id, self._group, after, rows_max)
        self._ctx.runtime.send_request(STORE, scan, 0, self._on_local_page)

    def _list_remote(self) -> None:
        keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
        after, rows_max = self._remote.through, self._ctx.config.repair_page_rows
        request = KeyDigestsRequest(
            keyspace, epoch, self._group, list(self._leaves), after, rows_max
        )
        self._send(request, self._on_remote_page)

    def _count_page(self, records: int) -> None:
        self._stats.keys_listed += records
        self._pages_in_flight -= 1
        if not self._pages_in_flight:
            self._step()

    def _on_local_page(self, response: object) -> None:
        assert isinstance(response, ScanRecordsResult)
        records = records_in_leaves(response, self._leaves)
        if self._adopt_watermark is None:
            keyspace = self._placement.keyspace_id
            records = purge_and_filter(
                self._ctx.store, self._ctx.metrics, keyspace, self._group, records
            )
        self._local.add(records, response.next)
        self._count_page(len(records))

    def _on_remote_page(self, response: object) -> None:
        assert isinstance(response, KeyDigestsResponse)
        self._remote.add(response.records, response.next)
        self._remote.watermark = response.watermark
        if response.watermark < self._local_watermark():
            push_watermark(
                self._ctx.runtime,
                self._ctx.store,
                self._ctx.config,
                self._placement,
                self._group,
                self._peer,
            )
        self._ctx.store.gc_watermarks.observe_peer_watermark(
            self._placement.keyspace_id, self._group, response.watermark
        )
        self._count_page(len(response.records))

    def _plan_transfers(self, local: dict[bytes, Record], remote: dict[bytes, Record]) -> None:
        """Decide which records to pull and which to push.

        Key digests have no values, so their checksums cannot be verified. They are used only for
        this decision and are never stored.
        """
        watermark = self._local_watermark()
        for key in sorted(local.keys() | remote.keys()):
            local_row, remote_row = local.get(key), remote.get(key)
            if local_row == remote_row:
                continue
            if self._adopt_watermark is not None and local_row is not None:
                local_row = self._without_obsolete(local_row, remote_row)
            pull = remote_row is not None and not replica_covers(local_row, watermark, remote_row)
            push = local_row is not None and not replica_covers(
                remote_row, self._remote.watermark, local_row
            )
            # If the stamps are equal but the contents differ, both sides get the other's record,
            # and `merge` picks the same winner on both.
            conflicting = local_row is not None and remote_row is not None and not (pull or push)
            if remote_row is not None and (pull or conflicting):
                self._pulls[key] = remote_row
            if local_row is not None and (push or conflicting):
                self._pushes[key] = local_row

    def _without_obsolete(self, local_row: Record, remote_row: Record | None) -> Record | None:
        """Return a recovering replica's row without the parts that were deleted long ago.

        A row has two separately versioned parts: its value and its expiry. A part is obsolete if
        the peer has neither it nor a newer one, and it is so old that the peer may have purged its
        tombstone.

        The row can only be removed as a whole. If its other part is still valid, the row is removed
        once the peer has that part. Until then it stays, and the shard group has to be compared
        again. The result is None if the row was queued for removal.
        """
        watermark = self._remote.watermark
        rest = keep_above(local_row, watermark)
        if rest is local_row or replica_covers(remote_row, watermark, local_row):
            return local_row
        if rest is None or (remote_row is not None and covers(remote_row, rest)):
            self._obsolete[local_row.key] = local_row
            return None
        self._record_unrepaired(
            local_row.key,
            "part of the local record was deleted long ago, and the peer does not have the valid "
            "part yet",
        )
        return rest

    # --- pulling from the peer ---------------------------------------------------------------

    def _purge_obsolete(self) -> None:
        obsolete, self._obsolete = self._obsolete, {}

        def on_purged(rows: list[Record | None]) -> None:
            for key, row in zip(obsolete, rows, strict=True):
                if row is None:
                    self._record_unrepaired(
                        key, "the local record changed before it could be removed as obsolete"
                    )
            self._pull()

        obsolete_rows = list(obsolete.values())
        purge_rows(
            self._ctx.store,
            self._ctx.metrics,
            self._placement.keyspace_id,
            self._group,
            obsolete_rows,
            on_purged,
        )

    def _pull(self) -> None:
        if self._obsolete:
            self._purge_obsolete()
            return
        if not self._pulls:
            self._push()
            return
        keys = list(self._pulls)
        request = ReplicaReadRequest(
            self._placement.keyspace_id, self._placement.epoch, keys, for_repair=True
        )
        self._send(request, lambda response: self._on_pulled(keys, response))

    def _on_pulled(self, keys: list[bytes], response: object) -> None:
        assert isinstance(response, ReplicaReadResponse)
        records, watermarks = self._transferable_records(keys, response, self._pulls)
        if not records:
            self._pull()
            return
        self._stats.count_pulled(records)
        request = ReplicaWriteRequest(
            self._placement.keyspace_id, self._placement.epoch, records, watermarks=watermarks
        )

        def on_written(write_response: object) -> None:
            if self._process_write_response(records, write_response, self._local_watermark()):
                self._pull()

        self._replica.write(request, on_written, local=False)

    # --- pushing to the peer -----------------------------------------------------------------

    def _push(self) -> None:
        if not self._pushes:
            self._pause()
            return
        keys = list(self._pushes)
        request = ReplicaReadRequest(
            self._placement.keyspace_id, self._placement.epoch, keys, for_repair=True
        )
        self._replica.read(
            request, lambda response: self._on_local_read(keys, response), allow_recovering=True
        )

    def _on_local_read(self, keys: list[bytes], response: object) -> None:
        if isinstance(response, PeerFailure):
            self._fail(response.reason)
            return
        assert isinstance(response, ReplicaReadResponse)
        records, watermarks = self._transferable_records(keys, response, self._pushes)
        if self._adopt_watermark is not None:
            watermark = self._remote.watermark
            parts = [
                (keep_above(r, watermark) or r, f) for r, f in zip(records, watermarks, strict=True)
            ]
            records, watermarks = [part for part, _ in parts], [f for _, f in parts]
        if not records:
            self._push()
            return
        self._stats.count_pushed(records)
        request = ReplicaWriteRequest(
            self._placement.keyspace_id, self._placement.epoch, records, watermarks=watermarks
        )

        def on_written(write_response: object) -> None:
            if self._process_write_response(
                records,
                write_response,
                self._remote.watermark,
                allow_disk_full=self._pushes_are_optional,
            ):
                self._push()

        self._send(request, on_written, self._on_push_failed)

    def _on_push_failed(self, reason: FailureReason) -> None:
        """Fail the session, unless the peer's disk is full and only the pulled records matter.

        Only they matter if this replica is recovering from data loss, or if the replicas of the
        shard group are changing. Finishing the session may then be the very thing that frees space
        on the other nodes.
        """
        if reason is FailureReason.NO_SPACE and self._pushes_are_optional:
            self._pushes.clear()
            self._pause()
        else:
            self._fail(reason)

    @property
    def _pushes_are_optional(self) -> bool:
        return self._adopt_watermark is not None or self._group in self._placement.transitions

    # --- both directions ---------------------------------------------------------------------

    def _transferable_records(
        self, keys: list[bytes], response: ReplicaReadResponse, pending: dict[bytes, Record]
    ) -> tuple[list[Record], list[int]]:
        """Return the records of a read response that can be written to the other replica.

        The second list has the GC watermark that each record was read with. The keys are removed
        from `pending`, except for those that did not fit into the response. A record that was
        purged after it was listed needs no transfer. Other unreadable keys are recorded as
        unrepaired.
        """
        records: list[Record] = []
        record_watermarks: list[int] = []
        watermarks = response.watermarks or [0] * len(keys)
        statuses = response.statuses or [KeyStatus.OK] * len(keys)
        for key, record, watermark, status in zip(
            keys, response.records, watermarks, statuses, strict=True
        ):
            if status is KeyStatus.RETRY:
                continue
            digest = pending.pop(key)
            if status is not KeyStatus.OK:
                self._record_unrepaired(
                    key, f"reading the newer version failed: {status.name.lower()}"
                )
            elif record is None:
                if not is_purgeable(digest, watermark):
                    self._record_unrepaired(
                        key, "the record disappeared between listing its key and reading it"
                    )
            elif record.key != key or not is_intact(record):
                self._record_unrepaired(key, "the record arrived with an invalid checksum")
            else:
                records.append(record)
                record_watermarks.append(watermark)
        return records, record_watermarks

    def _process_write_response(
        self,
        records: list[Record],
        response: object,
        watermark: int,
        *,
        allow_disk_full: bool = False,
    ) -> bool:
        """Record the keys that a write rejected. Return False if the session has ended."""
        if isinstance(response, PeerFailure):
            self._fail(response.reason)
            return False
        assert isinstance(response, ReplicaWriteResponse)
        for record, status in zip(records, response.statuses or (), strict=False):
            already_purged = status is KeyStatus.GC_FENCED and is_purgeable(record, watermark)
            if status is KeyStatus.RETRY and allow_disk_full:  # See `_on_push_failed`.
                continue
            if status is not KeyStatus.OK and not already_purged:
                self._record_unrepaired(
                    record.key, f"writing the newer version failed: {status.name.lower()}"
                )
        return True

    def _pause(self) -> None:
        """Pause between pages, so that client requests take priority."""
        ctx = self._ctx
        pause_ms = 0  # A recovering replica serves no reads, so it is not throttled.
        if self._adopt_watermark is None:
            pause_ms = ctx.runtime.throttle.pause_ms(self._work_unit, ctx.runtime.now.mono_ms)
        if self._cursor is not None:
            pause_ms = max(pause_ms, ctx.config.repair_pause_ms)
        if pause_ms:
            ctx.runtime.call_at(ctx.runtime.now.mono_ms + pause_ms, self._next_page)
        else:
            self._next_page()

    def _next_page(self) -> None:
        """Continue with the next page, or end the session after the last one."""
        if self._cursor is not None:
            self._work_unit = self._ctx.runtime.throttle.begin(self._ctx.runtime.now.mono_ms)
            self._step()
        elif self._unrepaired_keys:
            self._end(
                RepairOutcome.FAILED,
                f"{len(self._unrepaired_keys)} keys could not be repaired; {self._failure_reason}",
            )
        else:
            self._end(RepairOutcome.DONE)

    def _send(
        self,
        message: object,
        callback: Callable[[object], None],
        on_failed: Callable[[FailureReason], None] | None = None,
    ) -> None:
        """Send a request to the peer. A failure ends the session, unless `on_failed` is given."""
        ctx = self._ctx

        def on_response(response: object) -> None:
            if isinstance(response, PeerFailure):
                (on_failed or self._fail)(response.reason)
            else:
                callback(response)

        deadline_ms = ctx.runtime.deadline(ctx.config.repair_timeout_ms)
        # Repair requests are slow by nature, so they must not affect the peer's latency estimate.
        ctx.runtime.send_request(self._peer, message, deadline_ms, on_response, timed=False)

    def _fail(self, reason: FailureReason) -> None:
        not_ready = reason is FailureReason.RECOVERING
        outcome = RepairOutcome.NOT_READY if not_ready else RepairOutcome.FAILED
        self._end(
            outcome,
            f"a request of the repair session with {self._peer} failed: {reason.name.lower()}",
        )

    def _record_unrepaired(self, key: bytes, reason: str) -> None:
        self._unrepaired_keys.append(key)
        if not self._failure_reason:
            # Only the log names the key, because users with `monitor` can read a task's reason.
            self._failure_reason = f"for the first one, which the node has logged, {reason}"
            self._ctx.runtime.log_event(
                "key_not_repaired",
                keyspace=self._placement.name,
                key=self._ctx.config.quote_key(key),
                peer=self._peer,
                reason=reason,
            )

    def _local_watermark(self) -> int:
        return self._ctx.store.gc_watermarks.watermark(self._placement.keyspace_id, self._group)

    def _end(self, outcome: RepairOutcome, reason: str = "") -> None:
        self._callback(self._stats.to_result(outcome, reason, differed=bool(self._leaves)))
