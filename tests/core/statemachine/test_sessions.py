"""Tests of client sessions: a request is applied at most once, however often it is retried."""

from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.statemachine.apply import apply
from dynakv.core.statemachine.commands import (
    Applied,
    Delete,
    IfAbsent,
    Increment,
    Operation,
    OperationResult,
    Put,
    RaftCommand,
    Read,
    SessionExpired,
)
from dynakv.core.statemachine.sessions import encode_session, is_session_expired
from tests.core.statemachine.test_apply import NOW_MS, OPERATIONS, REQUEST, WRITER, Group


def test_a_retry_gets_the_original_result_and_is_not_applied_again() -> None:
    group = Group()
    first = group.run_one(Increment(b"k", 1), sequence=1, **REQUEST)
    group.run_one(Increment(b"k", 10))
    assert group.run_one(Increment(b"k", 1), sequence=1, **REQUEST) == first
    assert group.value(b"k") == b"11"
    failed = group.run_one(Put(b"k", b"x", condition=IfAbsent()), sequence=2, **REQUEST)
    group.run_one(Delete(b"k"))
    assert group.run_one(Put(b"k", b"x", condition=IfAbsent()), sequence=2, **REQUEST) == failed
    assert group.value(b"k") is None


def test_requests_of_one_client_may_arrive_in_any_order() -> None:
    group = Group()
    group.run_one(Increment(b"k", 1), sequence=5, **REQUEST)
    group.run_one(Increment(b"k", 1), sequence=3, **REQUEST)
    group.run_one(Increment(b"k", 1), sequence=5, **REQUEST)
    assert group.value(b"k") == b"2"
    group.run_one(Increment(b"k", 1), client=8, sequence=5, issued_ms=NOW_MS)
    assert group.value(b"k") == b"3"


def test_a_request_that_the_client_completed_is_evicted_and_never_applied_again() -> None:
    group = Group()
    group.run_one(Increment(b"k", 1), sequence=1, **REQUEST)
    group.run_one(Increment(b"k", 1), sequence=2, settled_below=2, **REQUEST)
    assert [sequence for sequence, _ in group.sessions[7].outcomes] == [2]
    assert group.run_one(Increment(b"k", 1), sequence=1, **REQUEST) == SessionExpired()
    assert group.value(b"k") == b"2"


def test_a_request_older_than_the_window_is_not_applied() -> None:
    group = Group()
    group.now_ms += limits.raft.REQUEST_WINDOW_MS
    assert isinstance(group.run_one(Increment(b"k", 1), sequence=1, **REQUEST), Applied)
    group.now_ms += 1
    assert group.run_one(Increment(b"k", 1), sequence=2, **REQUEST) == SessionExpired()


def test_a_session_expires_only_when_its_requests_are_too_old_to_be_applied() -> None:
    group = Group()
    group.run_one(Increment(b"k", 1), sequence=1, **REQUEST)
    session = group.sessions[7]
    group.now_ms += 2 * limits.raft.REQUEST_WINDOW_MS
    group.run_one(Put(b"other", b""))
    assert not is_session_expired(session, group.time)
    group.now_ms += 1
    group.run_one(Put(b"other", b""))
    assert is_session_expired(session, group.time)
    del group.sessions[7]
    assert group.run_one(Increment(b"k", 1), sequence=1, **REQUEST) == SessionExpired()


def test_a_session_does_not_expire_when_lagging_group_time_catches_up() -> None:
    group = Group()
    group.now_ms = 5  # a new group whose leader's clock is out of sync
    group.run_one(Increment(b"k", 1), sequence=1, **REQUEST)
    group.now_ms = NOW_MS
    group.run_one(Put(b"other", b""))
    assert not is_session_expired(group.sessions[7], group.time)


@given(st.integers(0, 8), st.lists(st.tuples(st.integers(0, 8), st.integers(0, 8)), max_size=12))
def test_clock_jumps_never_apply_a_request_twice(
    issued: int, attempts: list[tuple[int, int]]
) -> None:
    """`issued` sets the first attempt's issue time, in half windows.

    Each attempt is a pair: the number of half windows by which the group's time jumps before it,
    and the milliseconds by which its issue time is earlier than that of the previous attempt.
    """
    group = Group()
    half_ms, applied = limits.raft.REQUEST_WINDOW_MS // 2, 0
    issued_ms = NOW_MS + (issued - 4) * half_ms
    for jump, earlier_ms in attempts:
        group.now_ms += jump * half_ms + jump % 2
        group.run_one(Put(b"other", b""))
        if 7 in group.sessions and is_session_expired(group.sessions[7], group.time):
            del group.sessions[7]
        issued_ms -= earlier_ms
        (result,) = group.run(Increment(b"k", 1), client=7, sequence=1, issued_ms=issued_ms)
        applied += isinstance(result, Applied)
    assert group.value(b"k") == (b"1" if applied else None)


def test_the_number_of_stored_results_is_limited_and_the_oldest_are_evicted() -> None:
    group = Group()
    count = limits.raft.SESSION_RESULTS_MAX + 10
    for sequence in range(1, count + 1):
        group.run_one(Increment(b"k", 1), sequence=sequence, **REQUEST)
    assert len(group.sessions[7].outcomes) == limits.raft.SESSION_RESULTS_MAX
    assert group.run_one(Increment(b"k", 1), sequence=10, **REQUEST) == SessionExpired()
    assert isinstance(group.run_one(Increment(b"k", 1), sequence=11, **REQUEST), Applied)
    assert group.value(b"k") == b"%d" % count


REQUESTS = st.tuples(
    st.lists(OPERATIONS, min_size=1, max_size=3), st.integers(1, 6), st.integers(0, 40)
)


@given(st.lists(REQUESTS, max_size=12))
def test_retries_leave_the_same_state_as_single_requests(
    requests: list[tuple[list[Operation], int, int]],
) -> None:
    """Compare with a second group that sees the same times but only each request's first copy."""
    with_retries, without_retries = Group(), Group()
    seen: dict[int, tuple[OperationResult, ...]] = {}
    for operations, sequence, passed_ms in requests:
        with_retries.now_ms += passed_ms
        without_retries.now_ms = with_retries.now_ms
        results = with_retries.run(*operations, client=7, sequence=sequence, issued_ms=NOW_MS)
        if sequence not in seen:
            without_retries.time = max(without_retries.time, with_retries.time - len(operations))
            seen[sequence] = without_retries.run(*operations)
        assert results == seen[sequence]
        assert with_retries.rows == without_retries.rows


def test_requests_whose_results_were_evicted_for_size_are_not_applied_again() -> None:
    group = Group()
    size = limits.raft.SESSION_RESULT_BYTES_MAX // 2
    issued = {"client": 5, "issued_ms": NOW_MS}
    values = [bytes([i]) * size for i in range(4)]
    for i, value in enumerate(values):
        group.run(Put(b"k", value), sequence=i + 1, **issued)
    assert group.run(Put(b"k", b"again"), sequence=2, **issued) == (SessionExpired(),)
    (newest,) = group.run(Put(b"k", b"again"), sequence=4, **issued)
    assert isinstance(newest, Applied)
    assert newest.previous is not None
    assert newest.previous.value == values[2]
    assert group.rows[b"k"].value == values[3]


def test_a_result_that_alone_exceeds_the_size_limit_is_not_stored() -> None:
    group = Group()
    value = bytes(limits.raft.SESSION_RESULT_BYTES_MAX // 2 + 1)
    group.run(Put(b"k", value))
    reads = (Read(b"k"), Read(b"k"))
    results = group.run(*reads, sequence=1, **REQUEST)
    assert [isinstance(one, Applied) and one.previous is not None for one in results] == [
        True,
        True,
    ]
    assert group.run(*reads, sequence=1, **REQUEST) == (SessionExpired(), SessionExpired())
    assert len(encode_session(group.sessions[7])) < 1_000


def test_the_keys_in_results_count_towards_the_session_size_limit() -> None:
    group = Group()
    keys = [b"%d" % i * (limits.api.KEY_BYTES_MAX // 3) for i in range(100, 200)]
    group.run(*(Put(key, b"") for key in keys))
    reads = tuple(map(Read, keys))
    count = 2 * limits.raft.SESSION_RESULT_BYTES_MAX // (len(keys) * limits.api.KEY_BYTES_MAX)
    for sequence in range(1, count + 1):
        results = group.run(*reads, sequence=sequence, **REQUEST)
    assert len(encode_session(group.sessions[7])) <= limits.raft.SESSION_RESULT_BYTES_MAX
    assert group.run(*reads, sequence=count, **REQUEST) == results
    assert set(group.run(*reads, sequence=1, **REQUEST)) == {SessionExpired()}


def test_completed_requests_do_not_count_towards_the_session_size_limit() -> None:
    group = Group()
    group.run(Put(b"k", bytes(limits.raft.SESSION_RESULT_BYTES_MAX // 3)))
    for sequence in range(1, 9):
        group.run(Read(b"k"), sequence=sequence, settled_below=sequence - 1, **REQUEST)
        assert all(outcome for _, outcome in group.sessions[7].outcomes)


def test_replicas_agree_whether_or_not_they_have_deleted_an_expired_session() -> None:
    group = Group()
    group.run_one(Increment(b"k", 1), sequence=5, **REQUEST)
    group.now_ms += 2 * limits.raft.REQUEST_WINDOW_MS + 60_000
    reissued = RaftCommand(
        make_timestamp(group.now_ms), WRITER, (Increment(b"k", 1),), 7, 5, issued_ms=group.now_ms
    )
    with_session = apply(reissued, group.time, group.rows, group.sessions[7])
    assert with_session == apply(reissued, group.time, group.rows, None)


def test_a_delayed_older_request_does_not_make_the_session_expire_sooner() -> None:
    """The group's time stands still while the client's clock advances."""
    group = Group()
    now_ms = group.now_ms
    later_ms = now_ms + 2 * limits.raft.REQUEST_WINDOW_MS
    group.run(Put(b"k", b"v"), client=7, sequence=2, issued_ms=later_ms)
    group.run(Put(b"k", b"v"), client=7, sequence=1, issued_ms=now_ms)
    assert group.sessions[7].used_ms == later_ms
