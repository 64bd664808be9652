"""Purge."""

from collections.abc import Sequence

from msgspec import msgpack

from dynakv.core.record import Record, RowKey, covers, is_purgeable, keep_above
from dynakv.core.store import metadata
from dynakv.node.state.gc_watermarks import GCState
from dynakv.sim.checkers.history import Violation, expiry_stamp, record_text, value_stamp
from dynakv.sim.env.placement import PlacementView

_decoder = msgpack.Decoder(GCState)


class PurgeChecker:
    """Judges every drop of a keyspace's records."""

    def __init__(self, placement: PlacementView) -> None:
        """Watch the disks of all machines."""
        self._placement = placement
        self._processes = {process.name: process for process in placement.machines}
        self.count = 0
        self.handed_off = 0  # by who was no replica any more
        for process in placement.machines:
            process.disk.on_purge = lambda rows, name=process.name: self._check_rows(name, rows)  # type: ignore[misc]

    def gc_state(self, name: str, group: int) -> GCState:
        """Return what is durable of a group's fence and floor at a process."""
        metadata_key = metadata.group_key(metadata.GC_STATE, self._placement.keyspace_id, group)
        entry = self._processes[name].disk.metadata.get(metadata_key)
        return GCState(0, 0, 0) if entry is None else _decoder.decode(entry)

    def watermark(self, group: int) -> int:
        """Return the highest floor under which a replica of the group stands."""
        return max(self.gc_state(name, group).watermark for name in self._placement.replicas(group))

    def _check_rows(self, name: str, rows: list[tuple[RowKey, Record]]) -> None:
        for row_key, record in rows:
            if row_key[0] == self._placement.keyspace_id:
                self._check_row(name, row_key, record)

    def _check_row(self, name: str, row_key: RowKey, record: Record) -> None:
        self.count += 1
        group = row_key[1]
        if self._processes[name].disk.is_recovering(row_key[0], group):
            return  # what others have forgotten is void here, also values; L1, L3, L7 judge that
        replicas = self._placement.replicas(group)
        if name not in replicas:
            self._check_handoff(name, replicas, row_key, record)
            return
        if not is_purgeable(record, self.gc_state(name, group).watermark):
            raise Violation("L4", f"{name} drops what its floor does not: {record_text(record)}")
        for replica in replicas:
            if replica != name:
                self._check_replica(name, replica, row_key, record)

    def _check_handoff(
        self, name: str, replicas: Sequence[str], row_key: RowKey, record: Record
    ) -> None:
        """Judge what a former replica removes: a present one holds it, or refuses it as void."""
        self.handed_off += 1
        corrupt = not (record.value_time or record.expiry_time)  # and overwritten before it goes
        if corrupt or is_purgeable(record, self.gc_state(name, row_key[1]).watermark):
            return
        for replica in replicas:
            row = self._processes[replica].disk.rows.get(row_key)
            needed = keep_above(record, self.gc_state(replica, row_key[1]).fence)
            if needed is None or (row is not None and covers(row, needed)):
                return
        raise Violation(
            "L11",
            f"{name} left group {row_key[1]} and removes {row_key[2]!r} {record_text(record)}",
        )

    def _check_replica(self, name: str, replica: str, row_key: RowKey, record: Record) -> None:
        gc_state, disk = self.gc_state(replica, row_key[1]), self._processes[replica].disk
        if disk.is_recovering(row_key[0], row_key[1]):
            return  # it forgot, answers nothing, and will follow whom it merges
        reason = ""
        # One that forgot after it had put up its fence has merged who holds what is dropped here.
        time = max(record.value_time, record.expiry_time)
        if (replica, row_key[1]) in self._placement.joined_replicas:
            # It merged others when they had dropped this already.
            watermark = self.gc_state(name, row_key[1]).watermark
            reason = (
                ""
                if disk.is_corrupt(row_key)
                else _describe_missing(disk.rows.get(row_key), record, watermark)
            )
        elif not disk.rollback_count and gc_state.fence < time:
            reason = "has no fence there"
        elif not disk.is_corrupt(row_key):
            reason = _describe_missing(disk.rows.get(row_key), record, gc_state.watermark)
        if reason:
            raise Violation(
                "L4", f"{name} drops {row_key[2]!r} {record_text(record)}, and {replica} {reason}"
            )


def _describe_missing(row: Record | None, record: Record, watermark: int) -> str:
    """Say what a replica lacks of a record that another one drops; nothing: it needs no more."""
    if row is not None and covers(row, record):
        return ""
    if not is_purgeable(record, watermark):
        return f"holds {record_text(row)} and has not dropped it"
    if row is None:
        return ""
    # Dropped here, too, and written anew since; what is older must not be among that.
    value_back = 0 < row.value_time <= watermark and value_stamp(row) < value_stamp(record)
    expiry_back = 0 < row.expiry_time <= watermark and expiry_stamp(row) < expiry_stamp(record)
    return f"has {record_text(row)} again" if value_back or expiry_back else ""
