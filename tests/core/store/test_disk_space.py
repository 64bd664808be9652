"""Claims about `dynakv.core.store.disk_space`: what stays free of a disk, and what it takes without
it.
"""

from dynakv.core.store.disk_space import DiskUsage, classify_disk_usage, reserve_bytes

GIB = 1 << 30


def test_a_small_disk_keeps_a_larger_share_free_up_to_a_quarter() -> None:
    assert reserve_bytes(1000 * GIB) == 50 * GIB
    assert reserve_bytes(2 * GIB) == GIB // 4
    assert reserve_bytes(GIB // 2) == GIB // 8


def test_below_the_reserve_only_deletions_are_taken_and_below_half_of_it_nothing() -> None:
    reserve = reserve_bytes(10 * GIB)
    takes = {}
    for free in (reserve, reserve - 1, reserve // 2, reserve // 2 - 1, -1):
        found = classify_disk_usage(free, 10 * GIB)
        takes[free] = (
            found.accepts_write(deletes_only=False),
            found.accepts_write(deletes_only=True),
        )
    assert list(takes.values()) == [
        (True, True),
        (False, True),
        (False, True),
        (False, False),
        (False, False),
    ]


def test_what_is_refused_is_told_what_would_be_taken() -> None:
    assert (
        DiskUsage.ALMOST_FULL.description
        == "is nearly full and takes only deletions: make room there"
    )
    assert "not even deletions" in DiskUsage.FULL.description


def test_who_was_full_gets_some_room_to_spare_first() -> None:
    """Logs come and go: writes would be taken and refused in turn."""
    whole = 10 * GIB
    reserve = reserve_bytes(whole)
    assert classify_disk_usage(reserve, whole, DiskUsage.ALMOST_FULL) is DiskUsage.ALMOST_FULL
    assert classify_disk_usage(reserve * 5 // 4, whole, DiskUsage.ALMOST_FULL) is DiskUsage.NORMAL
    assert classify_disk_usage(reserve // 2, whole, DiskUsage.FULL) is DiskUsage.FULL
    assert classify_disk_usage(reserve * 5 // 8, whole, DiskUsage.FULL) is DiskUsage.ALMOST_FULL
