"""Serves the reads, writes and scans that coordinators send to a replica.

A coordinator uses the same messages for its local replica as for remote ones. A write is
acknowledged only after the store has made it durable. A read may be served from the row cache,
which contains only rows that were read from or written to the store.
"""

from itertools import repeat
from typing import assert_never, cast

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import Record, Row, is_expired, is_intact
from dynakv.core.store.cache import MISS, RecordCache
from dynakv.core.store.operations import (
    MergeRecords,
    ReadRecords,
    ReadRecordsResult,
    ScanRecords,
    ScanRecordsResult,
)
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
from dynakv.node.replica.apply import apply_records
from dynakv.node.replica.responses import fill_in_disk_results, limit_response_size, mark_for_retry
from dynakv.node.replica.watermarks import (
    adjust_for_absent_rows,
    watermarks_for_groups,
    watermarks_for_keys,
)
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.state.topology import Topology


class Replica:
    """Serves replica writes, reads and scans for peers and for the local coordinator."""

    def __init__(self, ctx: Context) -> None:
        """Create the replica for the node that owns `ctx`."""
        self._ctx = ctx
        self._no_cache = RecordCache(0)

    def handle(self, request: ReplicaRequest, respond: Respond, deadline_ms: int) -> None:
        """Serve a request from a peer, which waits for the response until `deadline_ms`."""
        # Requests on behalf of clients slow down background work. Repair traffic does not.
        match request:
            case ReplicaWriteRequest():
                if request.watermarks is None:
                    self._ctx.runtime.throttle.count_request()
                self.write(request, respond, deadline_ms, local=False)
            case ReplicaReadRequest():
                if not request.for_repair:
                    self._ctx.runtime.throttle.count_request()
                self.read(request, respond, deadline_ms)
            case ReplicaScanRequest():
                self.scan(request, respond, deadline_ms)
            case _:
                assert_never(request)

    def write(
        self, request: ReplicaWriteRequest, respond: Respond, deadline_ms: int = 0, *, local: bool
    ) -> None:
        """Merge records into this replica's rows, and respond once they are durable.

        Args:
            request: The records to write.
            respond: Called once with a `ReplicaWriteResponse` or a `PeerFailure`.
            deadline_ms: The monotonic time after which the write is not started, or 0 for no limit.
            local: True if this node created the records, so their checksums need no verification.
        """
        placement = placement_for(self._ctx.topology, request.keyspace, request.epoch, respond)
        if placement is None:
            return
        if self._ctx.store.is_low_on_space and not any(map(self._has_space_for, request.records)):
            respond(PeerFailure(FailureReason.NO_SPACE))
            return
        if self._ctx.store.disk_backlogged:
            respond(PeerFailure(FailureReason.OVERLOADED))
            return
        records = request.records
        groups = placement.groups_of([record.key for record in records])
        statuses = self._validate(placement, records, groups, local=local)
        if statuses is not None:
            accepted = [i for i, status in enumerate(statuses) if status is KeyStatus.OK]
            if not accepted:
                respond(
                    ReplicaWriteResponse(
                        statuses, [None] * len(records) if request.previous else None
                    )
                )
                return
            records = [records[i] for i in accepted]
            groups = [groups[i] for i in accepted]
        fences = self._fences_for(placement.keyspace_id, groups, records, request, statuses)
        message = MergeRecords(placement.keyspace_id, groups, records, fences)

        def on_merged(response: ReplicaWriteResponse | PeerFailure) -> None:
            if statuses is not None and isinstance(response, ReplicaWriteResponse):
                response = fill_in_disk_results(statuses, response)
            respond(response)

        apply_records(
            self._ctx,
            message,
            on_merged,
            deadline_ms,
            previous=request.previous,
            is_repair=request.watermarks is not None,
        )

    def _has_space_for(self, record: Record) -> bool:
        """Return True if the disk has space for the record.

        An almost full disk still accepts tombstones and expired records, because they lead to space
        being freed.
        """
        deletes = record.value is None or is_expired(record, self._ctx.clock.wall_now_ms())
        return self._ctx.store.disk_usage.accepts_write(deletes_only=deletes)

    def _fences_for(
        self,
        keyspace: int,
        groups: list[int],
        records: list[Record],
        request: ReplicaWriteRequest,
        statuses: list[KeyStatus] | None,
    ) -> list[int] | None:
        """Return for each record the timestamp at or below which it must not add new data.

        This is the GC fence of the record's shard group, which keeps deleted keys from coming back.
        The result is None if no record is that old.
        """
        source_watermarks = request.watermarks
        if source_watermarks is not None and statuses is not None:
            pairs = zip(source_watermarks, statuses, strict=True)
            source_watermarks = [watermark for watermark, status in pairs if status is KeyStatus.OK]
        return self._ctx.store.gc_watermarks.fences_for(
            keyspace,
            groups,
            records,
            source_watermarks,
            from_former_replica=request.from_former_replica,
        )

    def read(
        self,
        request: ReplicaReadRequest,
        respond: Respond,
        deadline_ms: int = 0,
        *,
        local: bool = False,
        allow_recovering: bool = False,
    ) -> None:
        """Respond with the records of some keys, from the row cache or from the disk.

        The number of bytes read from disk at once is limited, and so is the size of a response.
        Keys beyond either limit get the status RETRY.

        Args:
            request: The keys to read.
            respond: Called once with a `ReplicaReadResponse` or a `PeerFailure`.
            deadline_ms: The monotonic deadline for the disk read, or 0 for no limit.
            local: True if the local coordinator is reading, so the response size is not limited.
            allow_recovering: Also read groups that are recovering. Only this node's own repair
                sessions may do that.
        """
        placement = placement_for(self._ctx.topology, request.keyspace, request.epoch, respond)
        if placement is None:
            return
        if self._ctx.store.recovering and not allow_recovering:
            positions = self._readable_positions(placement, request.keys)
            if len(positions) < len(request.keys):
                self._read_partially(request, positions, respond, deadline_ms, local=local)
                return
        self._read(placement, request, respond, deadline_ms, local=local)

    def _read(
        self,
        placement: Placement,
        request: ReplicaReadRequest,
        respond: Respond,
        deadline_ms: int,
        *,
        local: bool,
    ) -> None:
        ctx = self._ctx
        keyspace, keys = placement.keyspace_id, request.keys
        value_bytes_max = limits.coordinator.READ_RESPONSE_BYTES_MAX
        if request.digests:
            value_bytes_max = ctx.config.digest_threshold_bytes
        cache = self._no_cache if request.for_repair else ctx.store.cache
        cached, missed = cache.get_all(keyspace, keys)
        if not missed:
            records = cast("list[Record | None]", cached)
            watermarks = watermarks_for_keys(ctx.store, ctx.node_id, placement, keys)
            watermarks = adjust_for_absent_rows(placement, keys, records, watermarks)
            response = ReplicaReadResponse(None, records, watermarks)
            respond(response if local else limit_response_size(response, value_bytes_max))
            return
        missing = [i for i, row in enumerate(cached) if row is MISS]
        rows: list[Row] = [None if row is MISS else row for row in cached]
        missing_keys = [keys[i] for i in missing]
        groups = placement.groups_of(missing_keys)
        if not all(placement.is_leaderless_replica[group] for group in groups):
            respond(ReplicaReadResponse([KeyStatus.NOT_REPLICA] * len(keys), [None] * len(keys)))
            return
        watermarks = watermarks_for_keys(ctx.store, ctx.node_id, placement, keys)
        ticket = cache.begin_read()

        def on_read(result: object) -> None:
            assert isinstance(result, ReadRecordsResult)
            for i, row in zip(missing, result.rows, strict=False):
                rows[i] = row
                cache.fill(ticket, keyspace, keys[i], row)
            cache.end_read(ticket)
            ctx.runtime.latency.end_request(ctx.node_id, call_id)
            if watermarks_for_keys(ctx.store, ctx.node_id, placement, keys) != watermarks:
                # A GC watermark rose during the read, so read again. Rows from before a purge must
                # not be reported with the new watermark, and purged keys must not be reported with
                # the old one.
                self._read(placement, request, respond, deadline_ms, local=local)
                return
            found = ReplicaReadResponse(
                None, rows, adjust_for_absent_rows(placement, keys, rows, watermarks)
            )
            found = mark_for_retry(missing[len(result.rows) :], found)
            respond(found if local else limit_response_size(found, value_bytes_max))

        call_id = ctx.runtime.send_request(
            STORE, ReadRecords(keyspace, groups, missing_keys), deadline_ms, on_read
        )
        if not request.for_repair:
            ctx.runtime.latency.start_request(ctx.node_id, call_id, ctx.runtime.now.mono_ms)

    def _readable_positions(self, placement: Placement, keys: list[bytes]) -> list[int]:
        """Return the indices of the keys whose shard groups are not recovering from data loss."""
        recovering, keyspace = self._ctx.store.recovering, placement.keyspace_id
        groups = placement.groups_of(keys)
        return [i for i, group in enumerate(groups) if (keyspace, group) not in recovering]

    def _read_partially(
        self,
        request: ReplicaReadRequest,
        positions: list[int],
        respond: Respond,
        deadline_ms: int,
        *,
        local: bool,
    ) -> None:
        """Read the keys at `positions`, and report the other keys as recovering."""
        count = len(request.keys)
        unreadable = [KeyStatus.RECOVERING] * count
        if not positions:
            respond(ReplicaReadResponse(unreadable, [None] * count))
            return

        def on_read(response: PeerResponse) -> None:
            if not isinstance(response, ReplicaReadResponse):
                respond(response)
                return
            statuses = list(unreadable)
            records: list[Record | None] = [None] * count
            watermarks = [0] * count
            found = response.statuses or repeat(KeyStatus.OK), response.watermarks or repeat(0)
            for position, record, status, watermark in zip(
                positions, response.records, *found, strict=False
            ):
                records[position], statuses[position], watermarks[position] = (
                    record,
                    status,
                    watermark,
                )
            respond(ReplicaReadResponse(statuses, records, watermarks if any(watermarks) else None))

        keys = [request.keys[position] for position in positions]
        self.read(replace(request, keys=keys), on_read, deadline_ms, local=local)

    def scan(self, scan: ReplicaScanRequest, respond: Respond, deadline_ms: int = 0) -> None:
        """Respond with one page of rows from disk, read by `deadline_ms` (0 for no limit).

        Recovering groups are left out. The scan fails if no other group was requested.
        """
        ctx, groups = self._ctx, scan.groups
        placement = placement_for(ctx.topology, scan.keyspace, scan.epoch, respond)
        if placement is None:
            return
        if not (groups and all(map(placement.replicates, groups))):
            respond(PeerFailure(FailureReason.WRONG_EPOCH))
            return
        recovering, keyspace = ctx.store.recovering, placement.keyspace_id
        skipped = [group for group in groups if (keyspace, group) in recovering]
        if skipped:
            groups = [group for group in groups if (keyspace, group) not in recovering]
        if not groups:
            respond(PeerFailure(FailureReason.RECOVERING))
            return
        watermarks = watermarks_for_groups(ctx.store, ctx.node_id, placement, groups)
        page_limits = (
            max(1, min(scan.rows_max, limits.api.LIST_KEYS_MAX)),
            limits.storage.PAGE_BYTES_MAX,
        )
        span = scan.start, scan.after, scan.end
        message = ScanRecords(keyspace, groups, *span, *page_limits, scan.keys_only)

        def on_read(result: object) -> None:
            if not isinstance(result, ScanRecordsResult):
                respond(cast("PeerFailure", result))  # The deadline has passed.
                return
            if watermarks_for_groups(ctx.store, ctx.node_id, placement, groups) != watermarks:
                self.scan(scan, respond, deadline_ms)  # A watermark rose; see `_read`.
            else:
                respond(ReplicaScanResponse(result.rows, result.next, watermarks, skipped))

        ctx.runtime.send_request(STORE, message, deadline_ms, on_read)

    def _validate(
        self, placement: Placement, records: list[Record], groups: list[int], *, local: bool
    ) -> list[KeyStatus] | None:
        """Validate each record before the write. Return their statuses, or None if all are OK."""
        latest = self._ctx.clock.hlc.latest_accepted(self._ctx.clock.wall_now_ms())
        is_replica, low_on_space = placement.is_leaderless_replica, self._ctx.store.is_low_on_space
        statuses: list[KeyStatus] | None = None
        for i, (record, group) in enumerate(zip(records, groups, strict=True)):
            if record.value_time > latest or record.expiry_time > latest:
                status = KeyStatus.TIMESTAMP_IN_FUTURE
                self._ctx.metrics.rejected_timestamps += 1
            elif not is_replica[group]:
                status = KeyStatus.NOT_REPLICA
            elif low_on_space and not self._has_space_for(record):
                status = KeyStatus.RETRY
            elif local or is_intact(record):
                continue
            else:
                status = KeyStatus.CHECKSUM_MISMATCH
            if statuses is None:
                statuses = [KeyStatus.OK] * len(records)
            statuses[i] = status
        return statuses


def placement_for(
    topology: Topology, keyspace: int, epoch: int, respond: Respond, *, exact: bool = False
) -> Placement | None:
    """Return the replica placement for a peer's request, or send a `PeerFailure` and return None.

    The request fails if its keyspace is unknown or its `epoch` is too old. The epoch is the version
    of the placement that the sender used. It may be the previous one
    (`core/topology/transition.py`), or one that this node has not received yet. With `exact`, it
    must be the current one.

    Epochs that a new cluster layout rules out are rejected as soon as that layout is submitted to
    the disk. By the time the layout is active, all writes that were accepted under those epochs are
    therefore on disk and in the Merkle trees, where new replicas look for them.
    """
    placement = topology.by_id.get(keyspace)
    if placement is None:
        respond(PeerFailure(FailureReason.UNKNOWN_KEYSPACE))
    elif epoch < topology.oldest_accepted_epoch(placement) or (exact and epoch != placement.epoch):
        respond(PeerFailure(FailureReason.WRONG_EPOCH))
    else:
        return placement
    return None
