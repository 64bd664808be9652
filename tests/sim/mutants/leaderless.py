"""Mutants of leaderless replication: quorums, clocks, repair, tombstone GC and hints.

A mutant is a deliberate bug. Each function here returns a context manager that patches the bug into
the product, and its docstring describes the bug. A patch fails with an error if the attribute that
it replaces no longer exists. `search.py` checks that the simulator finds every mutant.
"""

import sys
from collections.abc import Callable
from typing import Any

from msgspec import structs

from dynakv.core import hlc, record
from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import NO_EXPIRY, Record
from dynakv.core.store import cache, merkle, operations, salvage
from dynakv.core.topology.layout import NodeId
from dynakv.node import node as node_module
from dynakv.node.coordinator import expire, read, read_repair, write
from dynakv.node.coordinator.digests import resolve_digests
from dynakv.node.hints import delivery, store
from dynakv.node.membership import rollback_detection
from dynakv.node.messages import repair
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteResponse
from dynakv.node.repair import exchange, recovery, responder, session, tombstone_gc
from dynakv.node.replica import gc_fence, purge, replica
from dynakv.node.request import timestamps
from dynakv.node.state import context, gc_watermarks, pending_writes
from dynakv.sim.env.store import Store
from dynakv.sim.faults import corruption
from tests.sim.mutants.patching import Patch, patched


def _patch_everywhere(name: str, replacement: Any) -> list[Patch]:
    """Return patches that replace a function of `core.record` in every module that imports it."""
    original = getattr(record, name)
    users = [
        module
        for path, module in sorted(sys.modules.items())
        if path.startswith(("dynakv.core.", "dynakv.node.")) and vars(module).get(name) is original
    ]
    assert record in users
    assert len(users) > 1, f"no module imports {name}"
    return [(module, name, replacement) for module in users]


def ack_at_w_minus_1() -> Any:
    """The coordinator acknowledges a write after W - 1 replicas instead of W."""
    original = write.QuorumWrite.__init__

    def init(self: write.QuorumWrite, *arguments: Any, **named: Any) -> None:
        original(self, *arguments, **named)
        self._w = max(1, self._w - 1)

    return patched((write.QuorumWrite, "__init__", init))


def ack_before_sync() -> Any:
    """A replica acknowledges a write before it is durable."""
    original = replica.Replica.write

    def mutated(
        self: replica.Replica, message: Any, response: Any, *rest: Any, local: bool
    ) -> None:
        response(
            ReplicaWriteResponse(None, [None] * len(message.records) if message.previous else None)
        )
        original(self, message, lambda _: None, *rest, local=local)

    return patched((replica.Replica, "write", mutated))


def merge_ignores_counter() -> Any:
    """The merge compares timestamps by wall-clock time and ignores the logical counter."""

    def coarse(r: Record) -> Record:
        return structs.replace(r, value_time=r.value_time >> 16, expiry_time=r.expiry_time >> 16)

    original = record.merge

    def merge(a: Record, b: Record) -> Record:
        winner = original(coarse(a), coarse(b))
        value_from, expiry_from = (
            next(
                side
                for side in (a, b)
                if (getattr(side, field), getattr(side, time) >> 16, getattr(side, writer))
                == (getattr(winner, field), getattr(winner, time), getattr(winner, writer))
            )
            for field, time, writer in (
                ("value", "value_time", "value_writer"),
                ("expiry_ms", "expiry_time", "expiry_writer"),
            )
        )
        return _mixed(value_from, expiry_from)

    return patched(*_patch_everywhere("merge", merge))


def expiry_merged_by_value_stamp() -> Any:
    """The merge takes the expiry from the record with the newer value, not the newer expiry."""

    def merge(a: Record, b: Record) -> Record:
        newer = (a.value_time, a.value_writer) >= (b.value_time, b.value_writer)
        return a if newer else b

    return patched(*_patch_everywhere("merge", merge))


def blocking_read_repair_skipped() -> Any:
    """A quorum read responds before a quorum of replicas has the record that it returns."""
    original = read_repair.ReadRepair.__init__

    def init(self: read_repair.ReadRepair, *arguments: Any, **named: Any) -> None:
        original(self, *arguments, **named)
        self._copies_required = 0

    return patched((read_repair.ReadRepair, "__init__", init))


def future_timestamp_accepted() -> Any:
    """Nodes accept timestamps that are arbitrarily far in the future."""
    return patched(
        (hlc.HybridClock, "latest_accepted", lambda *_: (1 << 64) - 1),
        (node_module, "stamp_wait_ms", lambda *_: 0),
    )


def cache_filled_with_stale_row() -> Any:
    """A read fills the cache although a write of the key was stored meanwhile."""

    def fill(self: cache.RecordCache, ticket: int, keyspace: int, key: bytes, row: Any) -> None:
        self._insert(keyspace, key, self._touch(keyspace, key), row)

    return patched((cache.RecordCache, "fill", fill))


def old_expiry_hides_new_value() -> Any:
    """An expiry that has passed also hides values that were written after it."""

    def expired(r: Record, now_ms: int) -> bool:
        return r.expiry_ms != NO_EXPIRY and r.expiry_ms <= now_ms

    return patched(*_patch_everywhere("is_expired", expired))


def persist_revives_expired_value() -> Any:
    """Expire and persist requests do not check whether the value has already expired."""

    def live(r: Record | None, now_ms: int) -> bool:
        return r is not None and r.value is not None

    return patched((expire, "is_live", live))


def stamp_without_writer() -> Any:
    """All nodes use the same writer ID in their stamps."""
    original = context.Context.__init__

    def init(self: context.Context, *arguments: Any, **named: Any) -> None:
        original(self, *arguments, **named)
        self.clock.writer = 1

    return patched((context.Context, "__init__", init))


def clock_bound_not_persisted() -> Any:
    """A restarted node ignores the persisted upper bound of its clock."""
    original = hlc.HybridClock.__init__

    def init(self: hlc.HybridClock, clock_bound_ms: int, *arguments: Any) -> None:
        original(self, 0, *arguments)

    return patched((hlc.HybridClock, "__init__", init))


def stamp_before_request() -> Any:
    """A request that waits for a slow disk gets a timestamp from before it arrived."""
    original = timestamps.TimestampAllocator._on_bound_raised

    def raised(self: timestamps.TimestampAllocator, response: Any) -> None:
        self._waiting = {number: (0, *entry[1:]) for number, entry in self._waiting.items()}
        original(self, response)

    return patched((timestamps.TimestampAllocator, "_on_bound_raised", raised))


def ttl_from_receipt() -> Any:
    """Each replica counts a TTL from when it received the record."""
    original = replica.Replica.write

    def mutated(self: replica.Replica, message: Any, *rest: Any, local: bool) -> None:
        moved = [self_moved(self, r) for r in message.records]
        original(self, structs.replace(message, records=moved), *rest, local=local)

    def self_moved(self: replica.Replica, r: Record) -> Record:
        left_ms = r.expiry_ms - wall_ms_of(r.expiry_time)
        if not r.expiry_ms or left_ms <= 0:
            return r
        return _with_expiry_ms(r, self._ctx.clock.wall_now_ms() + left_ms)

    return patched((replica.Replica, "write", mutated))


def read_repair_writes_older() -> Any:
    """Read repair writes the oldest version instead of the newest."""
    original: Callable[..., None] = read_repair.ReadRepair._send_write

    def mutated(
        self: read_repair.ReadRepair,
        target: str,
        entries: list[int],
        records: list[Record],
    ) -> None:
        sent = []
        for i, winner in zip(entries, records, strict=True):
            oldest = winner
            for _, theirs, seen, _ in self._responses:
                other = seen[theirs.index(i)] if i in theirs else None
                if other is not None and other.value_time < oldest.value_time:
                    oldest = other
            sent.append(oldest)
        original(self, target, entries, sent)

    return patched((read_repair.ReadRepair, "_send_write", mutated))


def late_response_wins() -> Any:
    """A late response replaces the read result while read repair is writing that result."""
    original = read.QuorumRead._merge

    def merge(
        self: read.QuorumRead,
        replica: NodeId,
        entries: list[int],
        records: list[Any],
        watermarks: list[int] | None,
    ) -> None:
        for i, late in zip(entries, records, strict=True):
            found = self._resolver
            counting = found.response_counts[i] >= self._needed and not found.reported[i]
            if counting and late is not None and self._is_valid(i, late):
                self._merge_record(i, late, 0)
        original(self, replica, entries, records, watermarks)

    return patched((read.QuorumRead, "_merge", merge))


def digest_used_as_value() -> Any:
    """The coordinator treats the digest of a large value as the value itself."""

    def recognised(_: Any, response: Any, __: Any) -> Any:
        return structs.replace(response, statuses=[KeyStatus.OK] * len(response.records)), [], []

    return patched((read, "resolve_digests", recognised))


def newer_digest_ignored() -> Any:
    """The coordinator treats a mismatching digest as if it matched the record that it has."""
    original = resolve_digests

    def recognised(entries: list[int], response: Any, resolver: Any) -> Any:
        taken, early, unknown = original(entries, response, resolver)
        assert taken.statuses is not None
        outcomes, records = list(taken.statuses), list(taken.records)
        for place in unknown:
            outcomes[place], records[place] = KeyStatus.OK, resolver.winners[entries[place]]
        return structs.replace(taken, statuses=outcomes, records=records), early, []

    return patched((read, "resolve_digests", recognised))


def salvage_omits_the_mark() -> Any:
    """A salvage drops the corrupt rows, but does not mark their groups as recovering."""
    original = salvage.plan_salvage

    def mutated(*arguments: Any) -> Any:
        changes = original(*arguments)
        return {key: value for key, value in changes.items() if not key.startswith("recovering/")}

    return patched((corruption, "plan_salvage", mutated))


def checksum_not_checked() -> Any:
    """No record checksum is verified."""
    return patched(*_patch_everywhere("is_intact", lambda _: True))


def gc_fence_not_enforced() -> Any:
    """Replicas raise their GC fence but still accept writes that are older than it."""
    return patched((gc_watermarks.GCWatermarks, "fences_for", lambda *_, **__: None))


def gc_fence_not_persisted() -> Any:
    """A replica confirms a GC fence without making it durable."""

    def fence(self: gc_fence.GCFenceService, message: Any, response: Any) -> None:
        for group in message.groups:
            self._ctx.store.gc_watermarks.raise_fence(message.keyspace, group, message.cutoff)
        response(repair.GCFenceResponse([True] * len(message.groups)))

    return patched((gc_fence.GCFenceService, "raise_fences", fence))


def purge_after_one_repair_pass() -> Any:
    """GC repairs in one pass, so records from the last replica never reach the first."""
    return patched((tombstone_gc, "_REPAIR_PASSES", 1))


def purge_without_repair() -> Any:
    """GC purges tombstones without first repairing the replicas."""
    return patched((tombstone_gc, "_REPAIR_PASSES", 0))


def purge_skips_unreachable_replica() -> Any:
    """GC proceeds without a replica that does not respond."""
    make_equal = tombstone_gc._GCAttempt._repair
    left_out: dict[int, Any] = {}  # keeps the attempts alive, so that their IDs are not reused

    def end(self: tombstone_gc._GCAttempt, missing: Any) -> None:
        placement = self._placement()
        if missing is None or placement is None or id(self) in left_out:
            self._gc.record_blocker(self._keyspace, self._group, missing)
            self._on_end()
            return
        left_out[id(self)] = self
        self._blocker = None
        make_equal(self, 2 * (len(placement.replicas[self._group]) - 1))

    return patched((tombstone_gc._GCAttempt, "_end", end))


def young_tombstone_purged() -> Any:
    """Tombstones are purged regardless of their age."""

    def purgeable(r: Record, watermark: int) -> bool:
        return watermark > 0 and (r.value is None or record.is_expired(r, watermark >> 16))

    return patched((purge, "is_purgeable", purgeable))


def client_writes_bypass_gc_fence() -> Any:
    """Client writes pass the GC fence as if they were repair writes."""
    original = gc_watermarks.GCWatermarks.fences_for

    def fences_for(
        self: gc_watermarks.GCWatermarks,
        keyspace: int,
        groups: Any,
        records: Any,
        watermarks: Any,
        **known: Any,
    ) -> Any:
        if watermarks is None:
            watermarks = [self.watermark(keyspace, group) for group in groups]
        return original(self, keyspace, groups, records, watermarks, **known)

    return patched((gc_watermarks.GCWatermarks, "fences_for", fences_for))


def gc_watermark_not_reported() -> Any:
    """Replicas report absent keys without their GC watermark."""
    return patched((gc_watermarks.GCWatermarks, "watermarks_of", lambda *_: None))


def purge_ignores_newer_write() -> Any:
    """A row is purged although it was written again after the purge scan read it."""

    def drop(operation: Any, rows: Any, writes: Any) -> Any:
        dropped = []
        for group, key in zip(operation.groups, operation.keys, strict=True):
            where = (operation.keyspace, group, key)
            old = writes[where] if where in writes else rows.get(where)
            writes[where] = None
            dropped.append(old)
        sizes = [len(row.value or b"") if row else 0 for row in dropped]
        return operations.PurgeRecordsResult(
            [r and operations.strip_value(r) for r in dropped], sizes
        )

    return patched((operations, "_purge_records", drop))


def gc_state_lost_on_restart() -> Any:
    """A restarted node does not load its GC fences and watermarks."""
    original = gc_watermarks.GCWatermarks.__init__
    return patched((gc_watermarks.GCWatermarks, "__init__", lambda self, _: original(self, {})))


def sync_error_swallowed() -> Any:
    """A failed fsync is reported as a success."""
    original = Store._on_synced

    def synced(self: Store, run_id: int, duration_ms: int) -> None:
        if self.syncs_to_fail and run_id == self._run_id:
            self.syncs_to_fail -= 1
            assert self.disk._open is not None
            responses = self.disk._open.responses
            self.disk.crash(survives=False)
            self._respond(responses, duration_ms, self.disk.commit_sequence)
        else:
            original(self, run_id, duration_ms)

    return patched((Store, "_on_synced", synced))


def hint_dropped_on_restart() -> Any:
    """A restarted node ignores the hints on its disk."""
    original = store.HintBacklog.record_existing
    return patched((store.HintBacklog, "record_existing", lambda self, *_: original(self, 0, 0)))


def hint_counted_as_w() -> Any:
    """A replica for which a hint is stored counts towards the write quorum."""
    original = write.QuorumWrite._process_response

    def take(self: write.QuorumWrite, replica: NodeId, entries: list[int], response: Any) -> None:
        if isinstance(response, PeerFailure):
            self._missed.append((replica, entries, None))
            self._count_acks(entries)
        else:
            original(self, replica, entries, response)

    return patched((write.QuorumWrite, "_process_response", take))


def hint_of_a_refused_write() -> Any:
    """Hints are stored for a write that no replica accepted."""
    return patched((write.QuorumWrite, "_has_acks", lambda *_: True))


def hint_deleted_on_any_response() -> Any:
    """A hint is removed even if its target rejected it."""
    done = tuple(KeyStatus)
    return patched((delivery, "_FINAL_STATUSES", done))


def newer_hint_dropped() -> Any:
    """A hint is removed even if a newer one was merged into it since it was sent."""
    original = operations._purge_records

    def drop(operation: Any, rows: Any, writes: Any) -> Any:
        checksums = []
        for group, key, checksum in zip(
            operation.groups, operation.keys, operation.checksums, strict=True
        ):
            where = (operation.keyspace, group, key)
            row = writes.get(where) or rows.get(where)
            checksums.append(row.checksum if isinstance(row, Record) else checksum)
        return original(structs.replace(operation, checksums=checksums), rows, writes)

    return patched((operations, "_purge_records", drop))


def expired_hint_not_repaired() -> Any:
    """An expired hint is removed without queueing its shard group for anti-entropy."""
    return patched((delivery.HintDelivery, "_queue_anti_entropy", lambda *_: None))


def anti_entropy_skips_last_leaf() -> Any:
    """Anti-entropy does not compare the last leaf of a Merkle tree."""

    def unlike(ours: list[int], theirs: list[int]) -> dict[int, None]:
        return responder.differing_leaves(ours[:-1], theirs[:-1])

    return patched((session, "differing_leaves", unlike), (exchange, "differing_leaves", unlike))


def anti_entropy_writes_older() -> Any:
    """A repair session transfers each record in the wrong direction."""
    original = session.RepairSession._plan_transfers

    def sort(self: session.RepairSession, ours: Any, theirs: Any) -> None:
        original(self, ours, theirs)
        self._pulls, self._pushes = self._pushes, self._pulls

    return patched((session.RepairSession, "_plan_transfers", sort))


def merkle_checkpoint_not_invalidated() -> Any:
    """A Merkle checkpoint stays valid after its shard group is written."""
    return patched((pending_writes.PendingWrites, "invalidate_checkpoints", lambda *_: None))


def purged_rows_stay_in_merkle_trees() -> Any:
    """Merkle trees are not updated when rows are purged."""
    original = merkle.MerkleTrees.update

    def update(
        self: merkle.MerkleTrees, keyspace: int, group: int, key: bytes, before: Any, after: Any
    ) -> None:
        if after is not None:
            original(self, keyspace, group, key, before, after)

    return patched((merkle.MerkleTrees, "update", update))


def recovering_replica_serves_reads() -> Any:
    """A replica that has lost data serves reads before it has recovered."""
    original = replica.Replica.read

    def mutated(
        self: replica.Replica,
        message: Any,
        *rest: Any,
        local: bool = False,
        allow_recovering: bool = False,
    ) -> None:
        original(self, message, *rest, local=local, allow_recovering=True)

    return patched((replica.Replica, "read", mutated))


def rollback_not_detected() -> Any:
    """A node does not detect that its data directory was wiped or rolled back."""
    return patched((rollback_detection.RollbackDetector, "check_last_seen", lambda *_: True))


def recovery_from_too_few_replicas() -> Any:
    """A recovering shard group serves reads after repairing from one replica too few."""
    original = recovery.ReplicaRecovery._on_session_end

    def synced(
        self: recovery.ReplicaRecovery, where: Any, merged: Any, peer: Any, outcome: Any
    ) -> None:
        original(self, where, merged, peer, outcome)
        placement = self._ctx.topology.by_id.get(where[0])
        if self._ctx.store.recovering.get(where) is not merged or placement is None:
            return
        keyspace = placement.keyspace
        assert merged is not None
        if len(merged) >= max(keyspace.read_quorum, keyspace.n - keyspace.write_quorum + 1) - 1:
            self._finish(where)

    return patched((recovery.ReplicaRecovery, "_on_session_end", synced))


def recovering_mark_not_durable() -> Any:
    """The mark that a shard group is recovering does not survive repeated restarts."""
    original = recovery.ReplicaRecovery.__init__

    def init(self: recovery.ReplicaRecovery, ctx: Any, anti_entropy: Any) -> None:
        original(self, ctx, anti_entropy)
        names: dict[str, bytes | None] = {
            recovery._metadata_key(where): None for where in ctx.store.recovering
        }
        if names:
            ctx.runtime.send_request(STORE, operations.PutMetadata(names), 0, lambda _: None)

    return patched((recovery.ReplicaRecovery, "__init__", init))


def _mixed(value_from: Record, expiry_from: Record) -> Record:
    r, e = value_from, expiry_from
    registers = (r.value_time, r.value_writer, e.expiry_ms, e.expiry_time, e.expiry_writer)
    checksum = record.compute_checksum(r.key, r.value, *registers)
    return Record(r.key, r.value, *registers, checksum)


def _with_expiry_ms(r: Record, expiry_ms: int) -> Record:
    return _mixed(r, structs.replace(r, expiry_ms=expiry_ms))


MUTANTS: dict[str, Callable[[], Any]] = {
    mutant.__name__: mutant
    for mutant in (
        ack_at_w_minus_1,
        ack_before_sync,
        merge_ignores_counter,
        expiry_merged_by_value_stamp,
        blocking_read_repair_skipped,
        future_timestamp_accepted,
        cache_filled_with_stale_row,
        old_expiry_hides_new_value,
        persist_revives_expired_value,
        stamp_without_writer,
        clock_bound_not_persisted,
        stamp_before_request,
        ttl_from_receipt,
        read_repair_writes_older,
        late_response_wins,
        digest_used_as_value,
        newer_digest_ignored,
        salvage_omits_the_mark,
        gc_fence_not_enforced,
        gc_fence_not_persisted,
        purge_after_one_repair_pass,
        purge_without_repair,
        purge_skips_unreachable_replica,
        young_tombstone_purged,
        client_writes_bypass_gc_fence,
        gc_watermark_not_reported,
        purge_ignores_newer_write,
        gc_state_lost_on_restart,
        checksum_not_checked,
        sync_error_swallowed,
        hint_dropped_on_restart,
        hint_counted_as_w,
        hint_of_a_refused_write,
        hint_deleted_on_any_response,
        newer_hint_dropped,
        expired_hint_not_repaired,
        anti_entropy_skips_last_leaf,
        anti_entropy_writes_older,
        merkle_checkpoint_not_invalidated,
        purged_rows_stay_in_merkle_trees,
        recovering_replica_serves_reads,
        rollback_not_detected,
        recovery_from_too_few_replicas,
        recovering_mark_not_durable,
    )
}
