"""How full a disk may become: the reserve that stays free, and what is taken where it does not.

A node needs room that no client fills: for two segments of the batch log, SQLite's write-ahead log,
and what both bring into the database, also when it starts after a crash. That is so many bytes on
any disk, so a small one keeps a larger share free. Below the reserve a node takes what only
deletes, since that makes room. But each deletion of a key that was not there leaves a row, so below
half of the reserve it takes nothing at all.
"""

from enum import IntEnum

from dynakv import limits


class Fullness(IntEnum):
    """What a disk still takes."""

    ROOMY = 0  # everything
    FULL = 1  # what only deletes
    BRIMFUL = 2  # nothing

    @property
    def meaning(self) -> str:
        """What to tell whoever was refused."""
        taken = "nothing, not even deletions" if self is Fullness.BRIMFUL else "only deletions"
        return f"is nearly full and takes {taken}: make room there"

    def takes(self, *, deletions: bool) -> bool:
        """Say whether such a disk takes a write that only deletes, or one that does not."""
        return self < (Fullness.BRIMFUL if deletions else Fullness.FULL)


def reserve_bytes(whole: int) -> int:
    """Return how much stays free of a disk with so many bytes."""
    share = int(whole * limits.DISK_RESERVE_SHARE)
    return min(max(share, limits.DISK_RESERVE_BYTES), int(whole * limits.DISK_RESERVE_SHARE_MAX))


def fullness_of(free: int, whole: int, before: Fullness = Fullness.ROOMY) -> Fullness:
    """Return how full a disk is of whose `whole` bytes so many are free.

    One that was fuller `before` has to get some room to spare: logs come and go.
    """
    reserve = reserve_bytes(whole)
    if free >= reserve + (reserve // 4 if before else 0):
        return Fullness.ROOMY
    half = reserve // 2
    enough = half + (half // 4 if before is Fullness.BRIMFUL else 0)
    return Fullness.FULL if free >= enough else Fullness.BRIMFUL
