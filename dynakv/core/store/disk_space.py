"""How full a disk may become: the reserve that stays free, and what is taken where it does not.

A node needs room that no client fills: for two segments of the batch log, SQLite's write-ahead log,
and what both bring into the database, also when it starts after a crash. That is so many bytes on
any disk, so a small one keeps a larger share free. Below the reserve a node takes what only
deletes, since that makes room. But each deletion of a key that was not there leaves a row, so below
half of the reserve it takes nothing at all.
"""

from enum import IntEnum

from dynakv import limits


class DiskUsage(IntEnum):
    """What a disk still takes."""

    NORMAL = 0  # everything
    ALMOST_FULL = 1  # what only deletes
    FULL = 2  # nothing

    @property
    def description(self) -> str:
        """What to tell whoever was refused."""
        taken = "nothing, not even deletions" if self is DiskUsage.FULL else "only deletions"
        return f"is nearly full and takes {taken}: make room there"

    def accepts_write(self, *, deletions: bool) -> bool:
        """Say whether such a disk takes a write that only deletes, or one that does not."""
        return self < (DiskUsage.FULL if deletions else DiskUsage.ALMOST_FULL)


def reserve_bytes(whole: int) -> int:
    """Return how much stays free of a disk with so many bytes."""
    share = int(whole * limits.DISK_RESERVE_SHARE)
    return min(max(share, limits.DISK_RESERVE_BYTES), int(whole * limits.DISK_RESERVE_SHARE_MAX))


def classify_disk_usage(free: int, whole: int, before: DiskUsage = DiskUsage.NORMAL) -> DiskUsage:
    """Return how full a disk is of whose `whole` bytes so many are free.

    One that was fuller `before` has to get some room to spare: logs come and go.
    """
    reserve = reserve_bytes(whole)
    if free >= reserve + (reserve // 4 if before else 0):
        return DiskUsage.NORMAL
    half = reserve // 2
    enough = half + (half // 4 if before is DiskUsage.FULL else 0)
    return DiskUsage.ALMOST_FULL if free >= enough else DiskUsage.FULL
