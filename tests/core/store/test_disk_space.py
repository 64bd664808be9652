"""Tests of the disk space reserve, and of the writes that an almost full disk accepts."""

from dynakv.core.store.disk_space import DiskUsage, classify_disk_usage, reserve_bytes

GIB = 1 << 30


def test_a_small_disk_keeps_a_larger_share_free_up_to_a_quarter() -> None:
    assert reserve_bytes(1000 * GIB) == 50 * GIB
    assert reserve_bytes(2 * GIB) == GIB // 4
    assert reserve_bytes(GIB // 2) == GIB // 8


def test_only_deletes_are_accepted_below_the_reserve_and_nothing_below_half_of_it() -> None:
    reserve = reserve_bytes(10 * GIB)
    accepted = {}
    for free in (reserve, reserve - 1, reserve // 2, reserve // 2 - 1, -1):
        usage = classify_disk_usage(free, 10 * GIB)
        accepted[free] = (
            usage.accepts_write(deletes_only=False),
            usage.accepts_write(deletes_only=True),
        )
    assert list(accepted.values()) == [
        (True, True),
        (False, True),
        (False, True),
        (False, False),
        (False, False),
    ]


def test_the_description_says_which_writes_are_accepted() -> None:
    assert (
        DiskUsage.ALMOST_FULL.description
        == "is almost full and accepts only deletes. Free some disk space on that node."
    )
    assert "not even deletes" in DiskUsage.FULL.description


def test_the_usage_level_drops_only_with_extra_free_space() -> None:
    """Otherwise writes would be accepted and rejected in turn as log files come and go."""
    total_bytes = 10 * GIB
    reserve = reserve_bytes(total_bytes)
    assert classify_disk_usage(reserve, total_bytes, DiskUsage.ALMOST_FULL) is DiskUsage.ALMOST_FULL
    assert (
        classify_disk_usage(reserve * 5 // 4, total_bytes, DiskUsage.ALMOST_FULL)
        is DiskUsage.NORMAL
    )
    assert classify_disk_usage(reserve // 2, total_bytes, DiskUsage.FULL) is DiskUsage.FULL
    assert (
        classify_disk_usage(reserve * 5 // 8, total_bytes, DiskUsage.FULL) is DiskUsage.ALMOST_FULL
    )
