"""Detect when this node's wall clock is wrong.

Timestamps from a wrong clock break last-writer-wins ordering, so the monitor checks the wall clock
in two ways:

* Against the monotonic clock. If the difference between the two changes by more than `jump_ms_max`
  between two checks, the wall clock has *jumped*.
* Against the peers. The wall clock must be within `offset_ms_max` of the clocks of a majority of
  the members, counting this node.

The clock becomes *out of sync* when it jumps or when a majority disagrees with it, and becomes *in
sync* only when a majority agrees. The state does not change while no peer responds. A node starts
out of sync, because its clock may have been set while the process was down. The node of a
single-node cluster has no peers to compare with and is always in sync.

While the clock is out of sync, `wall_now_ms` extrapolates from the last good wall-clock time with
the monotonic clock. A replica can therefore keep validating the timestamps that it receives.
"""

from collections.abc import Collection

from dynakv import limits


class ClockMonitor:
    """Decides if this node's wall clock is in sync, by detecting jumps and comparing with peers.

    Attributes:
        in_sync: True while the wall clock can be used to assign timestamps.
        ever_in_sync: True once the clock has been in sync since the process started.
        is_suspect: True while the clock is out of sync because it has jumped or a majority
            disagrees with it, and not merely because the node has just started.
        jumps: The number of clock jumps detected so far.
    """

    __slots__ = (
        "_jump_ms_max",
        "_majority",
        "_offset_ms",
        "_offset_ms_max",
        "_raw_offset_ms",
        "_samples_ms",
        "ever_in_sync",
        "in_sync",
        "is_suspect",
        "jumps",
    )

    def __init__(
        self,
        wall_ms: int,
        mono_ms: int,
        members: int,
        offset_ms_max: int,
        jump_ms_max: int = limits.clock.JUMP_MS,
    ) -> None:
        """Start monitoring from the given wall-clock and monotonic times.

        Args:
            wall_ms: The current Unix time.
            mono_ms: The current monotonic time.
            members: The number of nodes in the cluster, including this one.
            offset_ms_max: The largest difference at which two clocks still agree.
            jump_ms_max: The largest step of the wall clock that does not count as a jump.
        """
        self._offset_ms = wall_ms - mono_ms  # last value measured while in sync
        self._raw_offset_ms = self._offset_ms  # value at the last check
        self._majority = members // 2 + 1
        self._offset_ms_max = offset_ms_max
        self._jump_ms_max = jump_ms_max
        # Maps a peer to (its clock minus this node's clock, monotonic time of the measurement).
        self._samples_ms: dict[str, tuple[int, int]] = {}
        self.in_sync = self.ever_in_sync = members == 1
        self.is_suspect = False
        self.jumps = 0

    def set_peers(self, peers: Collection[str]) -> None:
        """Replace the set of peers that the clock is compared with.

        `in_sync` keeps its value until samples from a majority of the new members change it. A node
        without peers is in sync at once.
        """
        self._majority = (len(peers) + 1) // 2 + 1
        self._samples_ms = {p: s for p, s in self._samples_ms.items() if p in peers}
        if not peers:
            self.in_sync = self.ever_in_sync = True
            self.is_suspect = False

    def check_for_jump(self, wall_ms: int, mono_ms: int) -> bool:
        """Compare the wall clock with the monotonic clock. This is called often and takes O(1).

        Returns True if a jump has just put the clock out of sync.
        """
        raw_offset_ms = wall_ms - mono_ms
        step_ms = raw_offset_ms - self._raw_offset_ms
        self._raw_offset_ms = raw_offset_ms
        if -self._jump_ms_max <= step_ms <= self._jump_ms_max:
            if self.in_sync:
                self._offset_ms = raw_offset_ms
            return False
        self.jumps += 1
        self._samples_ms.clear()
        if self._majority == 1:
            self._offset_ms = raw_offset_ms
            return False
        was_in_sync, self.in_sync = self.in_sync, False
        self.is_suspect = True
        return was_in_sync

    def add_sample(self, peer: str, peer_wall_ms: int, sent_mono_ms: int, now_mono_ms: int) -> bool:
        """Record a peer's wall-clock time, and return True if this changed `in_sync`.

        The peer is assumed to have read its clock halfway between `sent_mono_ms`, when this node
        sent the request, and `now_mono_ms`. A sample whose round trip took longer than the maximum
        clock offset is too imprecise and is ignored. Old samples no longer count towards a
        majority.
        """
        round_trip_ms = now_mono_ms - sent_mono_ms
        if round_trip_ms > self._offset_ms_max:
            return False
        own_wall_ms = sent_mono_ms + round_trip_ms // 2 + self._raw_offset_ms
        self._samples_ms[peer] = (peer_wall_ms - own_wall_ms, now_mono_ms)
        oldest_ms = now_mono_ms - limits.clock.SAMPLE_AGE_MS_MAX
        recent_offsets_ms = [
            ms for ms, taken_ms in self._samples_ms.values() if taken_ms >= oldest_ms
        ]
        agreeing = 1 + sum(abs(ms) <= self._offset_ms_max for ms in recent_offsets_ms)
        disagreeing = len(recent_offsets_ms) + 1 - agreeing
        was_in_sync = self.in_sync
        if agreeing >= self._majority:
            self.in_sync = self.ever_in_sync = True
            self.is_suspect = False
            self._offset_ms = self._raw_offset_ms
        elif disagreeing >= self._majority:
            self.in_sync, self.is_suspect = False, True
        return self.in_sync != was_in_sync

    def wall_now_ms(self, mono_ms: int) -> int:
        """Return the Unix time at monotonic time `mono_ms`.

        After a jump of the wall clock, this continues from the time before the jump, until a
        majority of the cluster agrees with the new time.
        """
        return mono_ms + self._offset_ms

    def peer_offset_ms(self, peer: str) -> int | None:
        """Return how far the peer's clock was ahead of this node's, or None without a sample."""
        sample = self._samples_ms.get(peer)
        return None if sample is None else sample[0]
