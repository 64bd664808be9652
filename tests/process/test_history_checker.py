"""Tests of the checker in `history.py`, using small hand-written histories."""

import pytest

from tests.process.history import (
    Operation,
    Outcome,
    Stamp,
    missing_on_disks,
    violations,
    wall_ms,
)

KEY = b"k"


def put(start: float, end: float, value: bytes, stamp: int) -> Operation:
    return Operation("put", KEY, 0, start, end, Outcome.OK, value, (stamp, 1))


def unacknowledged_put(start: float, end: float, value: bytes, outcome: Outcome) -> Operation:
    return Operation("put", KEY, 0, start, end, outcome, value)


def delete(start: float, end: float, stamp: int) -> Operation:
    return Operation("delete", KEY, 0, start, end, Outcome.OK, None, (stamp, 1))


def get(start: float, end: float, value: bytes | None, stamp: int) -> Operation:
    version: Stamp | None = (stamp, 1) if stamp else None
    return Operation("get", KEY, 1, start, end, Outcome.OK, value, version)


def test_a_history_within_the_guarantees_has_no_violations() -> None:
    history = [
        get(0, 1, None, 0),
        put(0, 3, b"a", 5),
        get(2, 4, None, 0),  # The put was not yet acknowledged when this read started.
        # A later write can have an older stamp if its clock is slightly behind.
        put(4, 5, b"b", 4),
        get(6, 7, b"a", 5),
        unacknowledged_put(6, 8, b"c", Outcome.UNKNOWN),
        get(9, 10, b"c", 8),
        delete(11, 12, 20),
        get(13, 14, None, 20),
    ]
    assert violations(history) == []


@pytest.mark.parametrize(
    ("history", "message"),
    [
        ([put(0, 1, b"a", 5), get(2, 3, None, 0)], "is older than"),
        ([put(0, 1, b"a", 5), put(1, 2, b"b", 6), get(3, 4, b"a", 5)], "is older than"),
        ([put(0, 9, b"a", 5), get(1, 2, b"a", 5), get(3, 4, None, 0)], "is older than"),
        ([put(0, 1, b"a", 5), delete(2, 3, 6), get(4, 5, b"a", 5)], "is older than"),
        ([get(0, 1, b"z", 5)], "no client wrote"),
        ([get(0, 1, None, 5)], "no client sent"),
        ([put(0, 1, b"a", 5), get(2, 3, b"a", 6)], "with a different stamp"),
        ([unacknowledged_put(0, 1, b"a", Outcome.FAILED), get(2, 3, b"a", 6)], "which was refused"),
    ],
)
def test_each_kind_of_violation_is_detected(history: list[Operation], message: str) -> None:
    (found,) = violations(history)
    assert message in found


def test_a_write_on_too_few_disks_is_detected() -> None:
    history = [put(0, 1, b"a", 5), put(2, 3, b"b", 6)]
    disks: list[dict[bytes, Stamp]] = [{KEY: (6, 1)}, {KEY: (5, 1)}, {}]
    assert "is on 1 disks, 2 are required" in missing_on_disks(history, disks, 2)[0]
    disks[2] = {KEY: (7, 1)}
    assert missing_on_disks(history, disks, 2) == []


def put_with_ttl(start: float, end: float, value: bytes, stamp: int, ttl_ms: int) -> Operation:
    return Operation("put", KEY, 0, start, end, Outcome.OK, value, (stamp, 1), ttl_ms=ttl_ms)


def timestamp_at(seconds: float) -> int:
    """Return the HLC timestamp for a time on this process's monotonic clock."""
    return int(wall_ms(seconds)) << 16


def test_a_value_may_be_visible_until_its_expiry_and_absent_afterwards() -> None:
    history = [
        put_with_ttl(0, 1, b"a", timestamp_at(1), 2000),
        get(2, 2.1, b"a", timestamp_at(1)),
        get(3.4, 3.5, b"a", timestamp_at(1)),  # Within the maximum clock offset.
        get(3.4, 3.5, None, timestamp_at(1)),
        get(9, 9.1, None, timestamp_at(1)),
    ]
    assert violations(history) == []


@pytest.mark.parametrize(
    ("read", "message"),
    [
        (get(4, 4.1, b"a", timestamp_at(1)), "after its expiry"),
        (get(1.1, 1.2, None, timestamp_at(1)), "before its expiry"),
    ],
)
def test_a_value_that_expires_too_late_or_too_early_is_detected(
    read: Operation, message: str
) -> None:
    (found,) = violations([put_with_ttl(0, 1, b"a", timestamp_at(1), 2000), read])
    assert message in found
