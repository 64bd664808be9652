"""The hash of a Raft group's records at one position in its log, as in etcd's corruption check.

The hash is the sum of the checksums of the records that are live at the group time of that
position. Expired records are left out, because each replica removes them on its own schedule.

A replica scans its rows page by page while it continues to apply commands. If a command changes a
row that has not been scanned yet, the old version is added and the new one is subtracted. The scan
adds the new version later, so only the old one remains in the sum. The memory use is therefore
constant, however many rows change during the scan.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import Record, Row, is_live

_MODULUS: Final = 1 << 64


class StateHash:
    """One replica's computation of the hash for one consistency check.

    Until `done` is set, the caller must report every change of a row, must read pages only between
    two writes, and must not remove rows that were live at `time`.

    Attributes:
        check_id: The ID of the check, from `RaftCommand.check_id`.
        time: The group time at the position of that command, as an HLC timestamp.
        generation: The generation of the rows that are scanned.
        read_to: The last key that has been scanned, or None before the first page.
        done: True when all rows have been scanned.
        value: The hash, an unsigned 64-bit integer. It is final when `done` is set.
    """

    __slots__ = ("check_id", "done", "generation", "read_to", "time", "value")

    def __init__(self, check_id: int, time: int, generation: int) -> None:
        """Start the hash of the rows as they are now."""
        self.check_id = check_id
        self.time = time
        self.generation = generation
        self.read_to: bytes | None = None
        self.done = False
        self.value = 0

    def add_page(self, rows: Iterable[Record], read_to: bytes | None) -> None:
        """Add the next page of rows, which ends at the key `read_to`, or None if it is the last."""
        self.value = (self.value + sum(map(self._hash_row, rows))) % _MODULUS
        self.read_to, self.done = read_to, read_to is None

    def add_changes(
        self, before: Mapping[bytes, Record | None], after: Mapping[bytes, Record | None]
    ) -> None:
        """Compensate for a write, given the changed rows by key. None means an absent row."""
        for key, row in after.items():
            if self.read_to is None or key > self.read_to:
                difference = self._hash_row(before[key]) - self._hash_row(row)
                self.value = (self.value + difference) % _MODULUS

    def _hash_row(self, row: Row) -> int:
        if row is not None and is_live(row, wall_ms_of(self.time)):
            return row.checksum
        return 0
