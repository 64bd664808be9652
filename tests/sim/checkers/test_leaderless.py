"""The leaderless checker rejects histories that violate an invariant, and accepts others."""

import pytest

from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, make_expiry_record, make_record, make_value_record, merge
from dynakv.sim.checkers.history import Read, Stamp, Violation, Write
from dynakv.sim.checkers.leaderless import LeaderlessChecker
from dynakv.sim.env.time import EPOCH_MS, MS, SECOND

ERROR_MS = 50
NODE = 1 << 63


def at(second: float) -> int:
    return int(second * SECOND)


def stamp(second: float, counter: int = 0, writer: int = 1) -> Stamp:
    return make_timestamp(EPOCH_MS + int(second * 1_000), counter), writer


def put(
    checker: LeaderlessChecker,
    value: bytes | None,
    second: float,
    *,
    strong: bool = True,
    ttl_ms: int = 0,
) -> Write:
    """Write the key b"k" at the given second, and acknowledge the write 10 ms later."""
    write = Write(b"k", value, ttl_ms=ttl_ms)
    checker.attempt(write, at(second))
    checker.acknowledged(write, stamp(second), at(second) + 10 * MS, strong=strong)
    return write


def record(value: bytes | None, second: float, expiry_ms: int = 0) -> Record:
    return make_record(b"k", value, expiry_ms, *stamp(second))


def begin(checker: LeaderlessChecker, second: float, *, strong: bool = True) -> Read:
    return checker.begin_read(b"k", at(second), strong=strong, monotonic=strong)


def read(
    checker: LeaderlessChecker, second: float, found: Record | None, *, strong: bool = True
) -> None:
    checker.found(begin(checker, second, strong=strong), found, at(second) + 10 * MS)


def expire(checker: LeaderlessChecker, second: float, *, applied: bool) -> None:
    write = Write(b"k", changes="expire")
    checker.attempt(write, at(second))
    pending_read = begin(checker, second)
    checker.expired(write, pending_read, at(second) + 10 * MS, applied=applied)


def test_correct_history_passes() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    read(checker, 1, None)
    put(checker, b"a", 2)
    read(checker, 3, record(b"a", 2))
    put(checker, None, 4)
    read(checker, 5, record(None, 4))
    expire(checker, 6, applied=False)
    put(checker, b"b", 7, ttl_ms=500)
    expiring = record(b"b", 7, EPOCH_MS + 7_500)
    read(checker, 7.1, expiring)
    read(checker, 9, make_record(b"k", None, expiring.expiry_ms, *stamp(7)))
    assert checker.checked_reads == 5
    assert checker.decided_expires == 1


def test_l1_reading_a_refused_write_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    write = Write(b"k", b"a")
    checker.attempt(write, at(1))
    checker.refused(write, at(1))
    with pytest.raises(Violation, match=r"L1: a refused write was read"):
        read(checker, 2, record(b"a", 1), strong=False)


def test_l1_refusing_a_write_that_was_read_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    write = Write(b"k", b"a")
    checker.attempt(write, at(1))
    read(checker, 1, record(b"a", 1), strong=False)
    with pytest.raises(Violation, match="L1: a write was refused after it had been read or stored"):
        checker.refused(write, at(2))


def test_l1_storing_a_refused_write_is_a_violation_in_either_order() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    write = Write(b"k", b"v")
    checker.attempt(write, at(1))
    checker.refused(write, at(2))
    with pytest.raises(Violation, match="L1: a refused write is stored on the disk of n2"):
        checker.stored(b"v", "n2")
    checker = LeaderlessChecker(ERROR_MS)
    write = Write(b"k", b"v")
    checker.attempt(write, at(1))
    checker.stored(b"v", "n2")
    with pytest.raises(Violation, match="L1: a write was refused after it had been read or stored"):
        checker.refused(write, at(2))


def test_storing_a_write_that_was_not_refused_passes() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    write = Write(b"k", b"v")
    checker.attempt(write, at(1))
    for value in (b"v", b"damaged beyond recognition", None):
        checker.stored(value, "n2")
    checker.unknown(write, at(2))


def test_l1_write_may_be_visible_if_only_one_attempt_was_refused() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    write = Write(b"k", b"a", stamp=stamp(1))
    checker.attempt(write, at(1))
    checker.unknown(write, at(2))
    checker.attempt(write, at(2))
    checker.refused(write, at(3))
    read(checker, 4, record(b"a", 1))


def test_l1_value_that_was_never_written_is_a_violation() -> None:
    with pytest.raises(Violation, match=r"L1: no client wrote"):
        read(LeaderlessChecker(ERROR_MS), 1, record(b"made up", 1), strong=False)


@pytest.mark.parametrize("found", [None, record(b"a", 2)], ids=["absent", "older"])
def test_l7_a_quorum_read_below_an_acknowledged_write_is_a_violation(found: Record | None) -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2)
    put(checker, b"b", 3)
    with pytest.raises(Violation, match="L7"):
        read(checker, 4, found)


def test_l7_a_quorum_read_below_an_earlier_one_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2)
    put(checker, b"b", 3, strong=False)
    read(checker, 4, record(b"b", 3))
    with pytest.raises(Violation, match="L7"):
        read(checker, 5, record(b"a", 2))


def test_l7_an_expiry_that_went_back_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2)
    moved = make_expiry_record(b"k", EPOCH_MS + 90_000, *stamp(3, writer=NODE))
    read(checker, 4, merge(record(b"a", 2), moved))
    with pytest.raises(Violation, match="L7"):
        read(checker, 5, record(b"a", 2))


def test_l7_an_acknowledged_expire_that_is_lost_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2)
    expire(checker, 5, applied=True)
    with pytest.raises(Violation, match="L7"):
        read(checker, 6, record(b"a", 2))


def test_l7_concurrent_and_weak_reads_may_return_older_data() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    early = begin(checker, 1)
    put(checker, b"a", 2)
    checker.found(early, None, at(3))
    read(checker, 4, None, strong=False)


def test_l5_a_value_returned_past_its_expiry_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2, ttl_ms=100)
    expiring = record(b"a", 2, EPOCH_MS + 2_100)
    read(checker, 2.1 + ERROR_MS / 1_000 - 0.01, expiring, strong=False)
    with pytest.raises(Violation, match=r"L5: returned a value \d+ ms after its expiry"):
        read(checker, 2.1 + ERROR_MS / 1_000 + 0.01, expiring, strong=False)


def test_l5_hiding_a_value_by_an_earlier_expiry_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2, ttl_ms=100)
    write = Write(b"k", b"b", keep_expiry=True)
    checker.attempt(write, at(4))
    checker.acknowledged(write, stamp(4), at(4), strong=True)
    kept = merge(record(b"a", 2, EPOCH_MS + 2_100), make_value_record(b"k", b"b", *stamp(4)))
    read(checker, 5, kept)
    hidden = merge(record(None, 2, EPOCH_MS + 2_100), make_value_record(b"k", None, *stamp(4)))
    with pytest.raises(Violation, match=r"L5: hid a value that has not expired"):
        read(checker, 6, hidden)


def test_l5_expiry_that_does_not_match_the_ttl_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2, ttl_ms=10_000)
    with pytest.raises(Violation, match=r"L5: a value expires at"):
        read(checker, 3, record(b"a", 2, EPOCH_MS + 14_000))


def test_l5_reviving_an_expired_value_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2, ttl_ms=100)
    read(checker, 2.01, record(b"a", 2, EPOCH_MS + 2_100))
    with pytest.raises(Violation, match=r"L5: changed the expiry of a deleted or expired value"):
        expire(checker, 4, applied=True)


def test_l5_reporting_a_live_value_as_missing_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2)
    read(checker, 2.5, record(b"a", 2))
    with pytest.raises(Violation, match=r"L5: reported a live value as missing"):
        expire(checker, 4, applied=False)


def test_l5_expire_concurrent_with_an_unknown_write_is_not_checked() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2)
    read(checker, 2.5, record(b"a", 2))
    checker.attempt(Write(b"k"), at(3))
    expire(checker, 4, applied=False)
    assert checker.decided_expires == 0


def test_l8_a_stamp_below_an_earlier_one_of_the_node_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    checker.sent(NODE, [make_record(b"k", b"a", 0, *stamp(2, writer=NODE))], at(2))
    checker.sent(NODE, [make_record(b"k", b"a", 0, *stamp(2, writer=NODE))], at(3))  # sent again
    with pytest.raises(Violation, match="L8"):
        checker.sent(NODE, [make_record(b"l", b"b", 0, *stamp(1, writer=NODE))], at(3))


def test_l9_acknowledging_a_future_stamp_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    write = Write(b"k", b"a", stamp=stamp(2.6))
    checker.attempt(write, at(2))
    with pytest.raises(Violation, match="L9"):
        checker.acknowledged(write, stamp(2.6), at(2), strong=True)


def test_l9_replicating_a_future_stamp_is_a_violation() -> None:
    with pytest.raises(Violation, match="L9"):
        LeaderlessChecker(ERROR_MS).sent(NODE, [make_record(b"k", b"a", 0, *stamp(2.6))], at(2))


def test_stamps_one_stamp_for_two_values_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    checker.sent(NODE, [make_record(b"k", b"a", 0, *stamp(2))], at(2))
    for other in (make_record(b"k", b"b", 0, *stamp(2)), make_record(b"l", b"a", 0, *stamp(2))):
        with pytest.raises(Violation, match="stamps"):
            checker.observe(other, at(3))


def test_stamps_one_stamp_for_two_expiries_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    checker.observe(make_expiry_record(b"k", EPOCH_MS + 1, *stamp(2)), at(2))
    with pytest.raises(Violation, match="stamps"):
        checker.observe(make_expiry_record(b"k", EPOCH_MS + 2, *stamp(2)), at(2))


def test_stamps_one_write_under_two_stamps_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2)
    with pytest.raises(Violation, match="stamps"):
        read(checker, 3, record(b"a", 2.5), strong=False)


def test_a_list_that_leaves_out_a_live_key_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2)
    read(checker, 2.5, record(b"a", 2))
    pending_read = [begin(checker, 3)]
    checker.listed(pending_read, [record(b"a", 2)], None, at(3))
    checker.listed(pending_read, [], b"j", at(3))  # the page ends before the key
    with pytest.raises(Violation, match="left out"):
        checker.listed(pending_read, [], b"k", at(3))


def test_listing_an_outdated_value_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    put(checker, b"a", 2)
    put(checker, b"b", 3)
    with pytest.raises(Violation, match="L7"):
        checker.listed([begin(checker, 4)], [record(b"a", 2)], None, at(4))


def test_a_list_out_of_order_is_a_violation() -> None:
    first, second = make_record(b"a", b"1", 0, *stamp(1)), make_record(b"b", b"2", 0, *stamp(1, 1))
    with pytest.raises(Violation, match="out of order"):
        LeaderlessChecker(ERROR_MS).listed([], [second, first], None, at(2))


def test_l8_a_stamp_older_than_its_request_is_a_violation() -> None:
    checker = LeaderlessChecker(ERROR_MS)
    for second, early in ((2.0, 0.04), (3.0, 0.06)):
        write = Write(b"k", b"v%d" % int(second))
        checker.attempt(write, at(second))
        if early * 1_000 <= ERROR_MS:
            checker.acknowledged(write, stamp(second - early), at(second + 1), strong=True)
            continue
        with pytest.raises(Violation, match=r"L8: stamp .* is older than its request"):
            checker.acknowledged(write, stamp(second - early), at(second + 1), strong=True)


GC_GRACE_MS = 2_000


def checker_with_gc() -> LeaderlessChecker:
    return LeaderlessChecker(ERROR_MS, GC_GRACE_MS)


def test_tombstone_may_be_absent_only_after_the_gc_grace_period() -> None:
    checker = checker_with_gc()
    put(checker, b"a", 1)
    put(checker, None, 2)
    with pytest.raises(Violation, match=r"L7: read of b'k'"):
        read(checker, 3.8, None)
    read(checker, 4.1, None)
    checker.ended(b"k", None, at(5))


def test_live_value_may_never_be_absent() -> None:
    checker = checker_with_gc()
    put(checker, b"a", 1)
    with pytest.raises(Violation, match=r"L7"):
        read(checker, 9, None)
    with pytest.raises(Violation, match=r"L1: at the end"):
        checker.ended(b"k", None, at(9))


def test_l3_resurrected_value_is_a_violation() -> None:
    checker = checker_with_gc()
    put(checker, b"a", 1)
    put(checker, None, 2)
    read(checker, 5, None)
    with pytest.raises(Violation, match=r"L3: read of b'k'"):
        read(checker, 6, record(b"a", 1))
    with pytest.raises(Violation, match=r"L3: at the end"):
        checker.ended(b"k", record(b"a", 1), at(7))


def test_value_removed_by_an_unknown_delete_may_not_return() -> None:
    checker = checker_with_gc()
    put(checker, b"a", 1)
    delete = Write(b"k")
    checker.attempt(delete, at(2))
    checker.unknown(delete, at(2.1))
    read(checker, 5, None)
    with pytest.raises(Violation, match=r"L7"):
        read(checker, 6, record(b"a", 1))


def test_expired_value_may_be_purged() -> None:
    checker = checker_with_gc()
    put(checker, b"a", 1, ttl_ms=100)
    read(checker, 5, None)


def test_purged_expiry_may_be_missing_from_a_newer_value() -> None:
    checker = checker_with_gc()
    put(checker, b"a", 1, ttl_ms=100)
    read(checker, 1.01, record(b"a", 1, EPOCH_MS + 1_100))
    kept = Write(b"k", b"b", keep_expiry=True)
    checker.attempt(kept, at(5))
    checker.acknowledged(kept, stamp(5), at(5) + 10 * MS, strong=True)
    read(checker, 6, make_value_record(b"k", b"b", *stamp(5)))


def test_expiry_that_still_applies_may_not_be_missing() -> None:
    checker = checker_with_gc()
    put(checker, b"a", 1, ttl_ms=60_000)
    read(checker, 1.01, record(b"a", 1, EPOCH_MS + 61_000))
    kept = Write(b"k", b"b", keep_expiry=True)
    checker.attempt(kept, at(5))
    checker.acknowledged(kept, stamp(5), at(5) + 10 * MS, strong=True)
    with pytest.raises(Violation, match=r"L7"):
        read(checker, 6, make_value_record(b"k", b"b", *stamp(5)))
