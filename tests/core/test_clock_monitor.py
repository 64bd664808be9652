"""Tests of when the clock monitor considers the wall clock in sync."""

from dynakv import limits
from dynakv.core.clock_monitor import ClockMonitor

WALL_MS, MONO_MS, OFFSET_MS_MAX, JUMP_MS_MAX = 1_700_000_000_000, 5_000, 500, 250


class Node:
    """A clock monitor with fake clocks: `step` sets the wall clock, and `run` lets time pass."""

    def __init__(self, members: int = 3, *, in_sync: bool = True) -> None:
        self.wall_ms, self.mono_ms = WALL_MS, MONO_MS
        self.monitor = ClockMonitor(WALL_MS, MONO_MS, members, OFFSET_MS_MAX, JUMP_MS_MAX)
        if in_sync:
            for peer in range(members // 2):
                self.sample(f"p{peer}", 0)
            assert self.monitor.in_sync

    def run(self, ms: int = 10) -> None:
        self.wall_ms += ms
        self.mono_ms += ms

    def step(self, ms: int) -> bool:
        """Set the wall clock forward by `ms` and check for a jump."""
        self.wall_ms += ms
        return self.monitor.check_for_jump(self.wall_ms, self.mono_ms)

    def sample(self, peer: str, ahead_ms: int, round_trip_ms: int = 0) -> bool:
        """Add a sample from a peer whose clock is `ahead_ms` ahead of this node's."""
        sent_ms = self.mono_ms
        peer_wall_ms = self.wall_ms + ahead_ms + round_trip_ms // 2
        self.run(round_trip_ms)
        return self.monitor.add_sample(peer, peer_wall_ms, sent_ms, self.mono_ms)

    @property
    def error_ms(self) -> int:
        """The monitor's time minus the wall clock."""
        return self.monitor.wall_now_ms(self.mono_ms) - self.wall_ms


def test_a_node_starts_out_of_sync_until_a_majority_agrees() -> None:
    node = Node(5, in_sync=False)
    assert not node.monitor.in_sync
    assert not node.sample("a", 0)
    assert not node.sample("a", 0)  # the same peer counts once
    assert node.sample("b", 500)
    assert node.monitor.in_sync


def test_a_peer_beyond_the_maximum_offset_does_not_count_as_agreeing() -> None:
    for ahead_ms in (501, -501):
        node = Node(in_sync=False)
        assert not node.sample("a", ahead_ms)
        assert not node.monitor.in_sync
    assert Node(in_sync=False).sample("a", -500)


def test_a_single_node_is_always_in_sync_and_follows_clock_jumps() -> None:
    node = Node(1, in_sync=False)
    assert node.monitor.in_sync
    assert not node.step(3_600_000)
    assert node.monitor.in_sync
    assert node.error_ms == 0


def test_a_jump_in_either_direction_puts_the_clock_out_of_sync_and_is_ignored() -> None:
    for jump_ms in (JUMP_MS_MAX + 1, -JUMP_MS_MAX - 1, 3_600_000, -3_600_000):
        node = Node()
        assert node.step(jump_ms)
        assert not node.monitor.in_sync
        assert node.monitor.jumps == 1
        assert node.error_ms == -jump_ms
        node.run(1_000)
        assert not node.step(0)
        assert node.error_ms == -jump_ms  # extrapolated with the monotonic clock


def test_a_small_step_is_followed() -> None:
    for step_ms in (JUMP_MS_MAX, -JUMP_MS_MAX):
        node = Node()
        assert not node.step(step_ms)
        assert node.monitor.in_sync
        assert node.error_ms == 0


def test_slow_drift_is_not_a_jump() -> None:
    node = Node()
    for _ in range(1_000):
        node.run(1_000)
        assert not node.step(1)  # about one second in 15 minutes
    assert node.error_ms == 0


def test_small_steps_are_ignored_while_out_of_sync() -> None:
    node = Node()
    node.step(3_600_000)
    node.step(200)
    assert node.error_ms == -3_600_200


def test_a_jump_discards_earlier_samples() -> None:
    node = Node(5)
    node.step(3_600_000)
    node.step(-3_600_000)
    assert not node.sample("p0", 0)  # The earlier sample of p1 no longer counts.
    assert node.sample("p1", 0)


def test_a_majority_can_confirm_the_new_time_after_a_jump() -> None:
    node = Node()
    node.step(1_000)
    assert node.sample("a", 0)
    assert node.monitor.in_sync
    assert node.error_ms == 0


def test_a_disagreeing_majority_puts_the_clock_out_of_sync_but_one_peer_does_not() -> None:
    node = Node()
    assert not node.sample("p0", 600)
    assert node.monitor.in_sync
    assert node.sample("p1", 600)
    assert not node.monitor.in_sync


def test_a_tie_keeps_the_clock_in_sync() -> None:
    # Two nodes are up and disagree, so either could be wrong. Without a majority against it, a node
    # behaves as if it had no samples.
    node = Node()
    for _ in range(10):
        assert not node.sample("p0", 600)
        node.run(1_000)
    assert node.monitor.in_sync


def test_a_tie_does_not_bring_the_clock_into_sync() -> None:
    node = Node(5)
    node.step(3_600_000)
    for peer, ahead_ms in (("p0", 0), ("p1", 600), ("p2", 600)):
        assert not node.sample(peer, ahead_ms)
    assert not node.monitor.in_sync


def test_an_old_sample_counts_for_neither_side() -> None:
    # The sample of p2 is too old. Two disagreeing peers are not a majority of five members, but
    # three are.
    for ahead_ms in (0, 600):
        node = Node(5)
        node.sample("p2", ahead_ms)
        node.run(limits.clock.SAMPLE_AGE_MS_MAX + 1)
        for peer in ("p0", "p1"):
            node.sample(peer, 600)
        assert node.monitor.in_sync
        node.sample("p3", 600)
        assert not node.monitor.in_sync


def test_a_sample_counts_until_its_age_is_beyond_the_limit() -> None:
    for late_ms, in_sync in ((0, False), (1, True)):
        node = Node()
        node.sample("p0", 600)
        node.run(limits.clock.SAMPLE_AGE_MS_MAX + late_ms)
        node.sample("p1", 600)
        assert node.monitor.in_sync == in_sync


def test_the_clock_stays_in_sync_when_no_peer_responds() -> None:
    node = Node()
    for _ in range(1_000):
        node.run(100)
        node.step(0)
    assert node.monitor.in_sync


def test_a_sample_with_a_round_trip_above_the_maximum_offset_is_ignored() -> None:
    node = Node(in_sync=False)
    assert not node.sample("a", 0, round_trip_ms=OFFSET_MS_MAX + 1)
    assert node.monitor.peer_offset_ms("a") is None
    assert node.sample("a", 0, round_trip_ms=OFFSET_MS_MAX)


def test_the_network_delay_is_assumed_to_be_symmetric() -> None:
    node = Node()
    node.sample("a", 70, round_trip_ms=100)
    assert node.monitor.peer_offset_ms("a") == 70


def test_a_sample_requested_before_a_jump_is_compared_with_the_clock_after_it() -> None:
    node = Node()
    sent_ms, true_wall_ms = node.mono_ms, node.wall_ms
    node.run(20)
    node.step(3_600_000)
    node.monitor.add_sample("a", true_wall_ms + 10, sent_ms, node.mono_ms)
    assert node.monitor.peer_offset_ms("a") == -3_600_000
    assert not node.monitor.in_sync


def test_a_clock_is_suspect_only_after_a_jump_or_while_a_majority_disagrees() -> None:
    monitor = ClockMonitor(10_000, 0, 3, 500)
    states = [monitor.is_suspect]
    for peer, wall_ms in (("a", 20_000), ("b", 20_000), ("a", 10_000)):
        monitor.add_sample(peer, wall_ms, 0, 0)
        states.append(monitor.is_suspect)
    monitor.check_for_jump(20_000, 0)
    assert [*states, monitor.is_suspect] == [False, False, True, False, True]
