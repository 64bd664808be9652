"""Tests of the hybrid logical clock, including its maximum offset and persisted upper bound."""

from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.hlc import COUNTER_MAX, HybridClock, make_timestamp, wall_ms_of

WALL_MS = 1_700_000_000_000


def clock(upper_bound_ms: int = WALL_MS, *, raised_by_ms: int = 10_000) -> HybridClock:
    started = HybridClock(upper_bound_ms)
    started.raise_upper_bound(upper_bound_ms + raised_by_ms)
    return started


def test_a_timestamp_has_48_bits_of_wall_clock_and_16_bits_of_counter() -> None:
    assert make_timestamp(1, 2) == 0x1_0002
    assert wall_ms_of(make_timestamp(WALL_MS, COUNTER_MAX)) == WALL_MS


def test_the_clock_follows_an_advancing_wall_clock() -> None:
    assert clock().issue(WALL_MS + 7, 1) == make_timestamp(WALL_MS + 7)


def test_the_counter_increases_when_the_wall_clock_stalls_or_goes_back() -> None:
    hlc = clock()
    assert hlc.issue(WALL_MS + 7, 3) == make_timestamp(WALL_MS + 7, 0)
    assert hlc.issue(WALL_MS + 7, 1) == make_timestamp(WALL_MS + 7, 3)
    assert hlc.issue(WALL_MS, 1) == make_timestamp(WALL_MS + 7, 4)


def test_a_full_counter_carries_into_the_wall_clock() -> None:
    hlc = clock()
    hlc.issue(WALL_MS + 7, COUNTER_MAX + 1)
    assert hlc.issue(WALL_MS + 7, 1) == make_timestamp(WALL_MS + 8)


def test_the_clock_advances_past_an_observed_timestamp() -> None:
    hlc = clock()
    assert hlc.observe(make_timestamp(WALL_MS + 300, 9), WALL_MS)
    assert hlc.issue(WALL_MS, 1) == make_timestamp(WALL_MS + 300, 10)


def test_a_timestamp_beyond_the_maximum_offset_is_rejected() -> None:
    hlc = clock()
    latest = make_timestamp(WALL_MS + limits.defaults.CLOCK_OFFSET_MS_MAX, COUNTER_MAX)
    assert not hlc.observe(latest + 1, WALL_MS)
    assert hlc.issue(WALL_MS + 1, 1) == make_timestamp(WALL_MS + 1)
    assert hlc.observe(latest, WALL_MS)


def test_the_clock_issues_no_timestamp_that_peers_would_reject() -> None:
    hlc = clock()
    assert hlc.observe(
        make_timestamp(WALL_MS + limits.defaults.CLOCK_OFFSET_MS_MAX, COUNTER_MAX - 1), WALL_MS
    )
    assert hlc.issue(WALL_MS, 2) is None
    assert hlc.within_max_offset(WALL_MS)
    assert hlc.issue(WALL_MS, 1) is not None
    assert not hlc.within_max_offset(WALL_MS)
    assert hlc.issue(WALL_MS, 1) is None
    assert hlc.issue(WALL_MS + 1, 1) is not None


def test_the_clock_issues_no_timestamp_at_or_above_the_upper_bound() -> None:
    hlc = HybridClock(WALL_MS)
    assert hlc.issue(WALL_MS, 1) is None
    hlc.raise_upper_bound(WALL_MS + 1)
    assert hlc.issue(WALL_MS, COUNTER_MAX) == make_timestamp(WALL_MS, 1)
    assert hlc.issue(WALL_MS, 1) is None


def test_a_failed_issue_leaves_the_clock_unchanged() -> None:
    hlc = HybridClock(WALL_MS)
    hlc.issue(WALL_MS + 50, 1)
    assert hlc.last == make_timestamp(WALL_MS)


def test_the_next_upper_bound_is_a_fixed_margin_ahead_of_the_wall_clock() -> None:
    hlc = HybridClock(WALL_MS)
    next_bound_ms = hlc.next_upper_bound_ms(WALL_MS + 5)
    assert next_bound_ms == WALL_MS + 5 + limits.clock.UPPER_BOUND_LEAD_MS
    hlc.raise_upper_bound(next_bound_ms)
    assert hlc.issue(WALL_MS + 5, 1) is not None


def test_the_upper_bound_never_decreases() -> None:
    hlc = clock(raised_by_ms=50)
    hlc.raise_upper_bound(WALL_MS + 20)
    assert hlc.upper_bound_ms == WALL_MS + 50


steps = st.lists(
    st.one_of(
        st.tuples(st.just("issue"), st.integers(1, 1000) | st.just(COUNTER_MAX + 1)),
        st.tuples(st.just("observe"), st.integers(-1000, 1000)),
        st.tuples(st.just("raise"), st.just(0)),
        st.tuples(st.just("crash"), st.just(0)),
    ),
    max_size=40,
)


@given(st.lists(st.integers(-700, 700), min_size=40, max_size=40), steps)
def test_timestamps_increase_and_stay_in_bounds_across_clock_steps_and_crashes(
    wall_steps_ms: list[int], actions: list[tuple[str, int]]
) -> None:
    wall_ms, durable_ms = WALL_MS, WALL_MS
    hlc = HybridClock(durable_ms)
    highest = 0
    for step_ms, (action, argument) in zip(wall_steps_ms, actions, strict=False):
        wall_ms += step_ms
        if action == "issue":
            first = hlc.issue(wall_ms, argument)
            if first is not None:
                assert first > highest
                highest = first + argument - 1
                assert highest < make_timestamp(durable_ms)
                assert highest <= hlc.latest_accepted(wall_ms)
        elif action == "observe":
            observed = make_timestamp(wall_ms + argument)
            if hlc.observe(observed, wall_ms):
                highest = max(highest, observed) if hlc.last == observed else highest
                assert argument <= limits.defaults.CLOCK_OFFSET_MS_MAX
            else:
                assert argument > limits.defaults.CLOCK_OFFSET_MS_MAX
        elif action == "raise":
            durable_ms = max(durable_ms, hlc.next_upper_bound_ms(wall_ms))
            hlc.raise_upper_bound(durable_ms)
        else:  # After a crash, the clock must exceed issued timestamps, but not observed ones.
            hlc = HybridClock(durable_ms)
            highest = min(highest, make_timestamp(durable_ms) - 1)
