"""The node's hybrid logical clock, its clock monitor and its writer ID."""

from dynakv.core.clock_monitor import ClockMonitor
from dynakv.core.hlc import HybridClock
from dynakv.core.store.operations import PersistedState
from dynakv.node.state.runtime import Runtime


class Clock:
    """The state from which a node makes stamps: an HLC timestamp plus a writer ID.

    Attributes:
        hlc: The hybrid logical clock.
        monitor: Detects jumps of the wall clock, and compares it with the clocks of the peers.
        writer: The writer ID in the stamps of this node. It is normally the incarnation of the data
            directory.
    """

    def __init__(
        self, persisted: PersistedState, runtime: Runtime, member_count: int, offset_ms_max: int
    ) -> None:
        """Start above the persisted HLC upper bound. `offset_ms_max` is the tolerated offset."""
        now = runtime.now
        self._runtime = runtime
        self.hlc = HybridClock(persisted.hlc_upper_bound_ms, offset_ms_max)
        self.monitor = ClockMonitor(now.wall_ms, now.mono_ms, member_count, offset_ms_max)
        self.writer = persisted.incarnation

    def wall_now_ms(self) -> int:
        """Return the Unix time to use for timestamps and expiry, as the clock monitor gives it."""
        return self.monitor.wall_now_ms(self._runtime.now.mono_ms)

    def use_new_writer_id(self) -> None:
        """Use the run ID as the writer ID, after the node has detected that it lost data.

        The lost data may include the HLC upper bound. With the old writer ID, the node could then
        give a new write the same stamp as a lost one.
        """
        self.writer = self._runtime.run_id
