"""Decide which writes a node accepts when its disk is running out of space.

A node keeps a reserve of free space that client writes cannot use. It needs that space for the
commit log, for SQLite's write-ahead logs, and for flushing them into the database, also when it
restarts after a crash. This amount is the same on every disk, so a small disk reserves a larger
fraction.

With less free space than the reserve, the node accepts only deletes, because they free space.
Deleting an absent key adds a tombstone, however, so with less than half of the reserve the node
accepts no writes at all.
"""

from enum import IntEnum

from msgspec import Struct

from dynakv import limits


class DiskSpace(Struct, frozen=True, gc=False):
    """One measurement of a node's disk. All values are 0 before the first measurement."""

    used_bytes: int = 0  # The size of the database and its write-ahead log.
    free_bytes: int = 0  # The available space of the file system.
    total_bytes: int = 0  # The size of the file system.


class DiskUsage(IntEnum):
    """The fill level of a node's disk, which determines the writes that the node accepts."""

    NORMAL = 0  # All writes are accepted.
    ALMOST_FULL = 1  # Only deletes are accepted.
    FULL = 2  # No writes are accepted.

    @property
    def description(self) -> str:
        """The text that follows "the disk of node X" in the error for a rejected write."""
        state = (
            "full and accepts no writes, not even deletes"
            if self is DiskUsage.FULL
            else "almost full and accepts only deletes"
        )
        return f"is {state}. Free some disk space on that node."

    def accepts_write(self, *, deletes_only: bool) -> bool:
        """Return True if a write is accepted. `deletes_only` is True if the write only deletes."""
        return self < (DiskUsage.FULL if deletes_only else DiskUsage.ALMOST_FULL)


def reserve_bytes(total_bytes: int) -> int:
    """Return the number of bytes to keep free on a disk of this size."""
    share = int(total_bytes * limits.storage.DISK_RESERVE_SHARE)
    return min(
        max(share, limits.storage.DISK_RESERVE_BYTES),
        int(total_bytes * limits.storage.DISK_RESERVE_SHARE_MAX),
    )


def classify_disk_usage(
    free_bytes: int, total_bytes: int, previous: DiskUsage = DiskUsage.NORMAL
) -> DiskUsage:
    """Return the usage level of a disk, given its free and total bytes.

    To return to a lower level than `previous`, the disk needs 25 % more free space than that
    level's threshold. This keeps the level from flapping as write-ahead logs grow and shrink.
    """
    reserve = reserve_bytes(total_bytes)
    if free_bytes >= reserve + (0 if previous is DiskUsage.NORMAL else reserve // 4):
        return DiskUsage.NORMAL
    half = reserve // 2
    threshold = half + (half // 4 if previous is DiskUsage.FULL else 0)
    return DiskUsage.ALMOST_FULL if free_bytes >= threshold else DiskUsage.FULL
