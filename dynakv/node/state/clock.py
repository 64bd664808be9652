"""The node's hybrid logical clock, the monitor of its wall clock, and the ID in its writes."""

from dynakv.core.clock_monitor import ClockMonitor
from dynakv.core.hlc import HybridClock, wall_ms_of
from dynakv.core.store.operations import PersistedState
from dynakv.node.state.runtime import Runtime


class Clock:
    """The state from which a node versions its writes, each with an HLC timestamp and a writer ID.

    Attributes:
        hlc: The hybrid logical clock.
        monitor: Detects jumps of the wall clock, and compares it with the clocks of the peers.
        writer: The writer ID, which breaks ties between writes with equal timestamps. It is
            normally the random ID of the data directory (its incarnation).
    """

    def __init__(
        self, persisted: PersistedState, runtime: Runtime, member_count: int, offset_ms_max: int
    ) -> None:
        """Start the HLC above every timestamp that the node may have issued before it restarted.

        `offset_ms_max` is the largest tolerated difference between the wall clocks of two nodes.
        """
        now = runtime.now
        self._runtime = runtime
        self.hlc = HybridClock(persisted.hlc_upper_bound_ms, offset_ms_max)
        self.monitor = ClockMonitor(now.wall_ms, now.mono_ms, member_count, offset_ms_max)
        self.writer = persisted.incarnation

    def wall_now_ms(self) -> int:
        """Return the Unix time to use for timestamps and expiry, as the clock monitor gives it."""
        return self.monitor.wall_now_ms(self._runtime.now.mono_ms)

    def is_in_future(self, timestamp: int) -> bool:
        """Return True if no node with a correct clock can have reached an HLC timestamp yet.

        The HLC counts as well as the wall clock, because all wall clocks may have been set back.
        The result is False until the peers have confirmed this node's clock.
        """
        now_ms = max(self.wall_now_ms(), wall_ms_of(self.hlc.last))
        return self.monitor.ever_in_sync and timestamp > self.hlc.latest_accepted(now_ms)

    def use_new_writer_id(self) -> None:
        """Switch to a new writer ID for this node's writes, because the node has lost data.

        A write's version consists of an HLC timestamp and the writer ID. The lost data may include
        the record of which timestamps were already issued. With the old writer ID, a new write
        could then get the same version as a lost one. The new ID is the run ID, which is unique to
        this process.
        """
        self.writer = self._runtime.run_id
