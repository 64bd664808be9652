"""Checks that a replica removes a record only when that is safe.

* Invariant L4: A tombstone or expired record is purged only after all replicas of its key have
  confirmed that they no longer need it.
* Invariant L11: A former replica removes a record only if a current replica has it.

The check runs when a removal becomes durable, against the disks of all replicas. It therefore finds
a premature purge even if no client ever reads the deleted value that could come back.
"""

from collections.abc import Sequence

from msgspec import msgpack

from dynakv.core.gc_watermark import GCState
from dynakv.core.record import Record, RowKey, covers, is_purgeable, keep_above
from dynakv.core.store import metadata
from dynakv.sim.checkers.history import Violation, expiry_stamp, record_text, value_stamp
from dynakv.sim.env.placement import PlacementView

_decoder = msgpack.Decoder(GCState)


class PurgeChecker:
    """Checks that each record removed by tombstone GC or a former replica was safe to remove."""

    def __init__(self, placement: PlacementView) -> None:
        """Install a callback on every machine's disk, to observe the records that it purges."""
        self._placement = placement
        self._processes = {process.name: process for process in placement.machines}
        self.count = 0
        self.handed_off = 0  # records that former replicas removed
        for process in placement.machines:
            process.disk.on_purge = lambda rows, name=process.name: self._check_rows(name, rows)  # type: ignore[misc]

    def gc_state(self, name: str, group: int) -> GCState:
        """Return the tombstone GC state of a shard group, as stored on the disk of node `name`.

        It has two timestamps. Up to the GC fence, the node rejects writes that are new to it. Up to
        the GC watermark, it may purge tombstones.
        """
        metadata_key = metadata.group_key(metadata.GC_STATE, self._placement.keyspace_id, group)
        entry = self._processes[name].disk.metadata.get(metadata_key)
        return GCState(0, 0, 0) if entry is None else _decoder.decode(entry)

    def watermark(self, group: int) -> int:
        """Return the highest timestamp up to which any replica of a shard group may purge."""
        return max(self.gc_state(name, group).watermark for name in self._placement.replicas(group))

    def _check_rows(self, name: str, rows: list[tuple[RowKey, Record]]) -> None:
        for row_key, record in rows:
            if row_key[0] == self._placement.keyspace_id:
                self._check_row(name, row_key, record)

    def _check_row(self, name: str, row_key: RowKey, record: Record) -> None:
        self.count += 1
        group = row_key[1]
        if self._processes[name].disk.is_recovering(row_key[0], group):
            # A recovering replica also removes live values that the other replicas have deleted and
            # purged. The checks of reads (`leaderless.py`) verify the result.
            return
        replicas = self._placement.replicas(group)
        if name not in replicas:
            self._check_handoff(name, replicas, row_key, record)
            return
        if not is_purgeable(record, self.gc_state(name, group).watermark):
            raise Violation(
                "L4",
                f"{name} purged a record that its GC watermark does not cover (it is live or too"
                f" recent): {record_text(record)}",
            )
        for replica in replicas:
            if replica != name:
                self._check_replica(name, replica, row_key, record)

    def _check_handoff(
        self, name: str, replicas: Sequence[str], row_key: RowKey, record: Record
    ) -> None:
        """Check that a record which a former replica removes is not lost.

        A current replica must have the record or a newer one, or would reject it as obsolete.
        """
        self.handed_off += 1
        if is_purgeable(record, self.gc_state(name, row_key[1]).watermark):
            return
        for replica in replicas:
            row = self._processes[replica].disk.rows.get(row_key)
            needed = keep_above(record, self.gc_state(replica, row_key[1]).fence)
            if needed is None or (row is not None and covers(row, needed)):
                return
        raise Violation(
            "L11",
            f"{name} stopped replicating shard group {row_key[1]} and removed key {row_key[2]!r},"
            f" although no current replica has the record: {record_text(record)}",
        )

    def _check_replica(self, name: str, replica: str, row_key: RowKey, record: Record) -> None:
        gc_state, disk = self.gc_state(replica, row_key[1]), self._processes[replica].disk
        if disk.is_recovering(row_key[0], row_key[1]):
            return  # this replica serves no reads, and will adopt the state of the others
        reason = ""
        # A replica that was rolled back may have lost its GC fence. It has since recovered from
        # replicas that have this record, so its fence is not checked.
        time = max(record.value_time, record.expiry_time)
        if (replica, row_key[1]) in self._placement.joined_replicas:
            # This replica joined later, possibly after the others had purged the record.
            watermark = self.gc_state(name, row_key[1]).watermark
            reason = _describe_missing(disk.rows.get(row_key), record, watermark)
        elif not disk.rollback_count and gc_state.fence < time:
            reason = "has no GC fence above the record, so it would still accept older writes"
        else:
            reason = _describe_missing(disk.rows.get(row_key), record, gc_state.watermark)
        if reason:
            raise Violation(
                "L4", f"{name} purged {row_key[2]!r} {record_text(record)}, but {replica} {reason}"
            )


def _describe_missing(row: Record | None, record: Record, watermark: int) -> str:
    """Describe why a replica's row makes a purge unsafe, or return an empty string."""
    if row is not None and covers(row, record):
        return ""
    if not is_purgeable(record, watermark):
        return f"holds {record_text(row)}, which is not up to date"
    if row is None:
        return ""
    # This replica has purged the record too, and the key was written again since. The new row must
    # not contain anything older than the purged record.
    value_is_older = 0 < row.value_time <= watermark and value_stamp(row) < value_stamp(record)
    expiry_is_older = 0 < row.expiry_time <= watermark and expiry_stamp(row) < expiry_stamp(record)
    return f"has older data again: {record_text(row)}" if value_is_older or expiry_is_older else ""
