"""Claims about `dynakv.core.statemachine.sessions`: each is given once, and none stays for ever.

Claims about `dynakv.core.statemachine.sessions`: whatever clients repeat, it is done once.
"""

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
from dynakv.core.statemachine.sessions import OverflowResults, encode_session, is_session_expired
from tests.core.statemachine.test_apply import NOW_MS, OPERATIONS, REQUEST, WRITER, Group

PART = limits.RAFT_HELD_BYTES_MAX // 4


def test_each_is_given_once() -> None:
    held = OverflowResults[str, int]()
    held.put("a", 1, PART)
    assert (held.take("a"), held.take("a")) == (1, None)


def test_what_is_held_anew_outlives_what_it_replaces() -> None:
    held = OverflowResults[str, int]()
    held.put("a", 1, PART)
    held.put("b", 2, PART)
    last = held.last_serial
    held.put("a", 3, PART)
    held.expire_up_to(last)
    assert (held.take("a"), held.take("b")) == (3, None)


def test_the_oldest_go_where_there_are_too_many_bytes() -> None:
    held = OverflowResults[int, int]()
    for name in range(5):
        held.put(name, name, PART)
    assert [held.take(name) for name in range(5)] == [None, 1, 2, 3, 4]
    for name in range(4):  # what was taken frees its room
        held.put(name, name, PART)
    held.expire_up_to(held.last_serial - 2)
    held.put(4, 4, 2 * PART)
    assert [held.take(name) for name in range(5)] == [None, None, 2, 3, 4]


def test_a_retry_is_answered_as_the_first_time_and_done_once() -> None:
    group = Group()
    first = group.one(Increment(b"k", 1), sequence=1, **REQUEST)
    group.one(Increment(b"k", 10))
    assert group.one(Increment(b"k", 1), sequence=1, **REQUEST) == first
    assert group.value(b"k") == b"11"
    failed = group.one(Put(b"k", b"x", condition=IfAbsent()), sequence=2, **REQUEST)
    group.one(Delete(b"k"))
    assert group.one(Put(b"k", b"x", condition=IfAbsent()), sequence=2, **REQUEST) == failed
    assert group.value(b"k") is None


def test_requests_of_one_client_may_arrive_in_any_order() -> None:
    group = Group()
    group.one(Increment(b"k", 1), sequence=5, **REQUEST)
    group.one(Increment(b"k", 1), sequence=3, **REQUEST)
    group.one(Increment(b"k", 1), sequence=5, **REQUEST)
    assert group.value(b"k") == b"2"
    group.one(Increment(b"k", 1), client=8, sequence=5, issued_ms=NOW_MS)
    assert group.value(b"k") == b"3"


def test_what_is_settled_is_forgotten_and_never_run_again() -> None:
    group = Group()
    group.one(Increment(b"k", 1), sequence=1, **REQUEST)
    group.one(Increment(b"k", 1), sequence=2, settled_below=2, **REQUEST)
    assert [sequence for sequence, _ in group.sessions[7].outcomes] == [2]
    assert group.one(Increment(b"k", 1), sequence=1, **REQUEST) == SessionExpired()
    assert group.value(b"k") == b"2"


def test_a_request_older_than_the_window_is_not_run() -> None:
    group = Group()
    group.now_ms += limits.REQUEST_WINDOW_MS
    assert isinstance(group.one(Increment(b"k", 1), sequence=1, **REQUEST), Applied)
    group.now_ms += 1
    assert group.one(Increment(b"k", 1), sequence=2, **REQUEST) == SessionExpired()


def test_a_session_may_be_dropped_only_when_its_requests_are_too_old_to_be_run() -> None:
    group = Group()
    group.one(Increment(b"k", 1), sequence=1, **REQUEST)
    session = group.sessions[7]
    group.now_ms += 2 * limits.REQUEST_WINDOW_MS
    group.one(Put(b"other", b""))
    assert not is_session_expired(session, group.time)
    group.now_ms += 1
    group.one(Put(b"other", b""))
    assert is_session_expired(session, group.time)
    del group.sessions[7]
    assert group.one(Increment(b"k", 1), sequence=1, **REQUEST) == SessionExpired()


def test_a_session_from_when_group_time_stood_still_is_kept_as_long_as_any_other() -> None:
    group = Group()
    group.now_ms = 5  # a leader that doubts its clock, in a new group
    group.one(Increment(b"k", 1), sequence=1, **REQUEST)
    group.now_ms = NOW_MS
    group.one(Put(b"other", b""))
    assert not is_session_expired(group.sessions[7], group.time)


@given(st.integers(0, 8), st.lists(st.tuples(st.integers(0, 8), st.integers(0, 8)), max_size=12))
def test_no_clock_makes_a_request_run_twice(issued: int, attempts: list[tuple[int, int]]) -> None:
    """Half windows: when the first attempt says that it was issued; then for each how far group
    time leaps before it, and how much less it says than the one before."""
    group = Group()
    half_ms, applied = limits.REQUEST_WINDOW_MS // 2, 0
    issued_ms = NOW_MS + (issued - 4) * half_ms
    for leap, less in attempts:
        group.now_ms += leap * half_ms + leap % 2
        group.one(Put(b"other", b""))
        if 7 in group.sessions and is_session_expired(group.sessions[7], group.time):
            del group.sessions[7]
        issued_ms -= less
        (result,) = group.run(Increment(b"k", 1), client=7, sequence=1, issued_ms=issued_ms)
        applied += isinstance(result, Applied)
    assert group.value(b"k") == (b"1" if applied else None)


def test_the_outcomes_kept_of_one_client_are_bounded_and_the_oldest_go_first() -> None:
    group = Group()
    count = limits.REQUEST_OUTCOMES_MAX + 10
    for sequence in range(1, count + 1):
        group.one(Increment(b"k", 1), sequence=sequence, **REQUEST)
    assert len(group.sessions[7].outcomes) == limits.REQUEST_OUTCOMES_MAX
    assert group.one(Increment(b"k", 1), sequence=10, **REQUEST) == SessionExpired()
    assert isinstance(group.one(Increment(b"k", 1), sequence=11, **REQUEST), Applied)
    assert group.value(b"k") == b"%d" % count


REQUESTS = st.tuples(
    st.lists(OPERATIONS, min_size=1, max_size=3), st.integers(1, 6), st.integers(0, 40)
)


@given(st.lists(REQUESTS, max_size=12))
def test_repeated_requests_leave_what_each_once_leaves(
    requests: list[tuple[list[Operation], int, int]],
) -> None:
    """Twin: the same log with every later copy of a request id left out, and time passing alike."""
    whole, once = Group(), Group()
    seen: dict[int, tuple[OperationResult, ...]] = {}
    for operations, sequence, passed_ms in requests:
        whole.now_ms += passed_ms
        once.now_ms = whole.now_ms
        answer = whole.run(*operations, client=7, sequence=sequence, issued_ms=NOW_MS)
        if sequence not in seen:
            once.time = max(once.time, whole.time - len(operations))
            seen[sequence] = once.run(*operations)
        assert answer == seen[sequence]
        assert whole.rows == once.rows


def test_outcomes_that_show_too_much_together_are_forgotten_and_still_not_run_again() -> None:
    group = Group()
    size = limits.REQUEST_OUTCOME_BYTES_MAX // 2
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


def test_the_newest_outcome_is_forgotten_too_where_it_alone_shows_too_much() -> None:
    group = Group()
    value = bytes(limits.REQUEST_OUTCOME_BYTES_MAX // 2 + 1)
    group.run(Put(b"k", value))
    reads = (Read(b"k"), Read(b"k"))
    shown = group.run(*reads, sequence=1, **REQUEST)
    assert [isinstance(one, Applied) and one.previous is not None for one in shown] == [True, True]
    assert group.run(*reads, sequence=1, **REQUEST) == (SessionExpired(), SessionExpired())
    assert len(encode_session(group.sessions[7])) < 1_000


def test_what_is_remembered_of_one_client_is_bounded_though_it_shows_only_keys() -> None:
    group = Group()
    keys = [b"%d" % i * (limits.KEY_BYTES_MAX // 3) for i in range(100, 200)]
    group.run(*(Put(key, b"") for key in keys))
    reads = tuple(map(Read, keys))
    count = 2 * limits.REQUEST_OUTCOME_BYTES_MAX // (len(keys) * limits.KEY_BYTES_MAX)
    for sequence in range(1, count + 1):
        shown = group.run(*reads, sequence=sequence, **REQUEST)
    assert len(encode_session(group.sessions[7])) <= limits.REQUEST_OUTCOME_BYTES_MAX
    assert group.run(*reads, sequence=count, **REQUEST) == shown
    assert set(group.run(*reads, sequence=1, **REQUEST)) == {SessionExpired()}


def test_what_was_settled_takes_no_room_from_what_is_remembered() -> None:
    group = Group()
    group.run(Put(b"k", bytes(limits.REQUEST_OUTCOME_BYTES_MAX // 3)))
    for sequence in range(1, 9):
        group.run(Read(b"k"), sequence=sequence, settled_below=sequence - 1, **REQUEST)
        assert all(outcome for _, outcome in group.sessions[7].outcomes)


def test_replicas_agree_whether_or_not_they_have_dropped_an_outdated_session() -> None:
    group = Group()
    group.one(Increment(b"k", 1), sequence=5, **REQUEST)
    group.now_ms += 2 * limits.REQUEST_WINDOW_MS + 60_000
    issued_anew = RaftCommand(
        make_timestamp(group.now_ms), WRITER, (Increment(b"k", 1),), 7, 5, issued_ms=group.now_ms
    )
    kept = apply(issued_anew, group.time, group.rows, group.sessions[7])
    assert kept == apply(issued_anew, group.time, group.rows, None)


def test_an_older_request_that_comes_late_does_not_shorten_a_sessions_time() -> None:
    """Group time stood still; the client's clock went on."""
    group = Group()
    now_ms = group.now_ms
    later_ms = now_ms + 2 * limits.REQUEST_WINDOW_MS
    group.run(Put(b"k", b"v"), client=7, sequence=2, issued_ms=later_ms)
    group.run(Put(b"k", b"v"), client=7, sequence=1, issued_ms=now_ms)
    assert group.sessions[7].used_ms == later_ms
