"""Tests of the machine clocks, the event queue and the trace."""

import pytest

from dynakv.sim.env.time import SECOND, EventQueue, MachineClock, true_wall_ms
from dynakv.sim.env.trace import Trace


def test_jump_moves_only_the_wall_clock() -> None:
    clock = MachineClock(EventQueue(), offset_ms=40)
    before = clock.now()
    clock.jump_ms = -3_600_000
    after = clock.now()
    assert after.mono_ms == before.mono_ms
    assert after.wall_ms == before.wall_ms - 3_600_000


def test_drift_shows_in_both_clocks() -> None:
    events = EventQueue()
    clock = MachineClock(events, drift_ppm=500)
    before = clock.now()
    events.run_until(100 * SECOND)
    after = clock.now()
    assert after.mono_ms - before.mono_ms == 100_050
    assert after.wall_ms - before.wall_ms == 100_050


@pytest.mark.parametrize("drift_ppm", [-500, 0, 333, 500])
def test_delay_until_a_monotonic_time_accounts_for_drift(drift_ppm: int) -> None:
    events = EventQueue()
    clock = MachineClock(events, drift_ppm=drift_ppm)
    events.run_until(12_345_678)
    wanted_ms = clock.now().mono_ms + 777
    events.run_until(events.now_us + clock.delay_until_us(wanted_ms))
    assert wanted_ms <= clock.now().mono_ms <= wanted_ms + 1
    assert clock.delay_until_us(wanted_ms) == 0


def test_correcting_a_clock_sets_it_to_true_time() -> None:
    events = EventQueue()
    clock = MachineClock(events, offset_ms=200, drift_ppm=500)
    clock.jump_ms = 10_000
    events.run_until(60 * SECOND)
    clock.correct()
    assert abs(clock.now().wall_ms - true_wall_ms(events.now_us)) <= 1


def test_events_run_in_order_of_time_and_then_of_scheduling() -> None:
    events = EventQueue()
    seen: list[tuple[int, str]] = []

    def note(description: str) -> None:
        seen.append((events.now_us, description))

    events.after(20, note, "late")
    events.after(10, note, "first")
    events.after(10, note, "second")
    events.after(30, note, "beyond the end")
    events.run_until(30)
    assert seen == [(10, "first"), (10, "second"), (20, "late")]
    assert events.now_us == 30


def test_event_may_schedule_another_for_the_same_time() -> None:
    events = EventQueue()
    seen: list[int] = []
    events.after(5, lambda: events.after(0, lambda: seen.append(events.now_us)))
    events.run_until(6)
    assert seen == [5]


def test_trace_hashes_all_events_and_keeps_the_last_lines() -> None:
    events = EventQueue()
    traces = [Trace(events, 2) for _ in range(3)]
    for trace, last in zip(traces, "xxy", strict=True):
        for description in ("a", "b", last):
            trace.add(description)
    hashes = [trace.hexdigest() for trace in traces]
    assert hashes[0] == hashes[1] != hashes[2]
    assert list(traces[0].last) == ["0 b", "0 x"]
