"""The holder of all state that the subsystems of one node share.

A subsystem that uses most of this state receives the `Context`. One that needs only one or two of
its parts receives only those.
"""

from random import Random

from dynakv import limits
from dynakv.core.store import metadata
from dynakv.core.store.operations import PersistedState
from dynakv.core.topology.layout import Layout, decode
from dynakv.node.messages.effects import Now
from dynakv.node.state.clock import Clock
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.peers import Peers
from dynakv.node.state.problems import Problems
from dynakv.node.state.runtime import Runtime, make_run_id
from dynakv.node.state.tasks import Tasks
from dynakv.node.state.topology import Topology


class ReadBudget:
    """The total size of the values that a node's unfinished reads and lists hold."""

    __slots__ = ("bytes_max", "used_bytes")

    def __init__(self) -> None:
        """Start unused."""
        self.bytes_max = limits.coordinator.READ_BUDGET_BYTES
        self.used_bytes = 0

    @property
    def is_used_up(self) -> bool:
        """True if reads must not accept further values."""
        return self.used_bytes >= self.bytes_max

    @property
    def is_half_used(self) -> bool:
        """True if reads should drop every value that they can do without."""
        return 2 * self.used_bytes >= self.bytes_max


class Context:
    """The shared state of one node. It is used by a single thread and needs no locks.

    Attributes:
        config: The node's settings.
        node_id: The node's ID, as in `config`.
        runtime: Time, timers, outgoing requests and effects.
        topology: The current cluster layout.
        peers: The state of the other members.
        store: The in-memory state that describes the local disk.
        clock: The hybrid logical clock and the clock monitor.
        tasks: The progress of background work.
        problems: The checks whose findings make the cluster's status DEGRADED.
        read_budget: The memory that unfinished reads hold.
        metrics: The counters that the node reports.
    """

    def __init__(
        self, persisted: PersistedState, config: NodeConfig, random: Random, now: Now
    ) -> None:
        """Create the shared state at startup, from what was read from the node's data directory."""
        layout = decode(persisted.layout)
        restored = metadata.RESTORED in persisted.metadata
        self.config = config
        self.node_id = config.node_id
        self.topology = Topology(layout, config.node_id, restored=restored)
        peer_ids = self.topology.peer_ids()
        run_id = make_run_id(persisted, now)
        self.runtime = Runtime(config, [config.node_id, *peer_ids], run_id, random, now)
        self.peers = Peers(peer_ids, self.runtime, config.suspect_timeout_ms)
        self.store = LocalStore(persisted, config, self.runtime, self.topology.by_id)
        self.clock = Clock(persisted, self.runtime, len(layout.members), config.clock_offset_ms_max)
        self.tasks = Tasks(repair_paused=not config.repair)
        self.problems = Problems()
        self.read_budget = ReadBudget()
        self.metrics = Metrics()

    def may_have_old_layout(self) -> bool:
        """Return True if a newer layout exists, or the node has not reached a majority yet."""
        is_behind = self.topology.newest_epoch > self.topology.layout.epoch
        return is_behind or not self.clock.monitor.ever_in_sync

    def apply_layout(self, layout: Layout) -> None:
        """Switch all shared state to a newer layout of the cluster's members and keyspaces.

        The layout must already be durable. Operations in progress continue with the replica
        placement that they started with. The in-memory state of dropped keyspaces is released.
        Finally, the callbacks that were registered with `Topology.subscribe` are called.
        """
        old_placements = self.topology.by_id
        self.topology.set_layout(layout)
        peer_ids = self.topology.peer_ids()
        if peer_ids != self.peers.ids:
            self.peers.set_ids(peer_ids)
            self.runtime.latency.set_peers([self.node_id, *peer_ids])
            self.clock.monitor.set_peers(peer_ids)
        self.store.update_keyspaces(old_placements, self.topology.by_id)
        for keyspace in old_placements:
            if keyspace not in self.topology.by_id:
                self.tasks.remove_keyspace(keyspace)
        self.topology.notify_listeners()
