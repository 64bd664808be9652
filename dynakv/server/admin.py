"""Status and maintenance operations of a running node.

The gRPC Maintenance and Cluster services call these methods on behalf of `dynakv-admin`. Unlike
client and peer requests, they bypass the driver's queues, so they also work on an overloaded node.
"""

from typing import Final

from msgspec.structs import replace

from dynakv.core.auth.stats import AccessStats
from dynakv.core.store.memory_budget import DEFAULT_SHARES, MemoryShares
from dynakv.node.keyspace_stats import build_keyspace_stats
from dynakv.node.node import Node
from dynakv.node.state.problems import Problem, ProblemKind
from dynakv.node.state.tasks import TaskStatus
from dynakv.node.status import HostStatus, RaftStatus, ServerStatus, StoreStats
from dynakv.observability.histogram import Histogram
from dynakv.observability.logging import dropped_log_lines
from dynakv.observability.snapshot import MetricsSnapshot
from dynakv.server.config.diagnostics import ConfigDiagnostics
from dynakv.server.driver import Driver
from dynakv.server.memory import build_memory_stats
from dynakv.storage.engine import StorageEngine
from dynakv.transport.listener import ListenerResources

_AUTHENTICATION_OFF: Final = Problem(
    ProblemKind.AUTHENTICATION_OFF,
    "gives every client full access although the cluster has users: set auth.enabled = true",
)


class AdminService:
    """The status and maintenance operations of a running node, for `dynakv-admin`.

    `interfaces.NodeAdmin` documents the arguments and results. An operation that makes the node
    request I/O also wakes the driver, which performs that I/O. Use this class only in the driver's
    event loop.
    """

    def __init__(
        self,
        node: Node,
        disk: StorageEngine,
        driver: Driver,
        resources: ListenerResources | None = None,
        shares: MemoryShares = DEFAULT_SHARES,
        *,
        last_salvage_ms: int = 0,
        advertised: dict[str, str] | None = None,
        diagnostics: ConfigDiagnostics | None = None,
    ) -> None:
        """Administer `node`, which `driver` runs on `disk` and whose listeners use `resources`.

        `shares` are the memory limits that the node and the disk were given. `last_salvage_ms`
        is the Unix time at which the data directory was last salvaged, or 0. `advertised` has the
        advertised address of each listener, and `diagnostics` describes the configuration.
        """
        self.loop_lag = Histogram()  # `measure_loop_lag` fills it.
        self._last_salvage_ms = last_salvage_ms
        self._advertised = advertised or {}
        self._diagnostics = diagnostics
        self._shares = shares
        self._resources = resources or ListenerResources()
        self._node = node
        self._disk = disk
        self._driver = driver

    def status(self) -> ServerStatus:
        """Return the node's status, uptime, queue lengths, connections and memory use."""
        driver = self._driver
        node = self._node.status()
        tls = self._resources.tls
        expiring = tls.find_problems(driver.now().wall_ms) if tls else ()
        problems = [*driver.find_problems(), *node.problems, *expiring]
        if driver.access is None and driver.layout().auth is not None:
            problems.insert(0, _AUTHENTICATION_OFF)
        node = replace(node, problems=problems)
        clients, peers = self._resources.clients.stats(), self._resources.peers.stats()
        buffers_bytes = clients.memory_bytes + peers.memory_bytes
        memory = build_memory_stats(self._shares, node, self._disk.memory_usage(), buffers_bytes)
        return ServerStatus(
            node,
            driver.uptime_ms(),
            driver.queue_stats(),
            clients,
            peers,
            memory,
            driver.request_load(),
            tls.status() if tls else None,
            advertised=self._advertised,
            host=self._host_status(),
        )

    def _host_status(self) -> HostStatus:
        disk, commits = self._disk.disk_space(), self._driver.commit_latency()
        diagnostics = self._diagnostics
        return HostStatus(
            open_files_max=self._resources.open_files_max,
            open_files_needed=self._resources.open_files_needed,
            disk_free_bytes=disk.free_bytes,
            disk_total_bytes=disk.total_bytes,
            commits=sum(commits.counts),
            commit_p50_us=commits.quantile_us(0.5),
            commit_p99_us=commits.quantile_us(0.99),
            settings=diagnostics.settings if diagnostics else {},
            world_readable_files=diagnostics.exposed_files if diagnostics else {},
        )

    def metrics(self) -> MetricsSnapshot:
        """Return the current values of all metrics."""
        ctx = self._node.context
        return MetricsSnapshot(
            config=ctx.config,
            cluster_id=ctx.topology.layout.cluster_id,
            epoch=ctx.topology.layout.epoch,
            status=self.status(),
            keyspaces=build_keyspace_stats(ctx, self._node.raft.host),
            repair_paused=ctx.tasks.repair_paused,
            disk=self._disk.disk_space(),
            last_salvage_ms=self._last_salvage_ms,
            commit_latency=self._driver.commit_latency().copy(),
            loop_lag=self.loop_lag.copy(),
            requests=self._driver.request_stats.snapshot(),
            dropped_log_lines=dropped_log_lines(),
            access=self._driver.access.stats() if self._driver.access else AccessStats(),
        )

    def store_stats(self) -> StoreStats:
        """Return the store's disk usage. Raises StorageError if the storage engine has stopped."""
        return self._disk.stats()

    def tasks(self) -> tuple[list[TaskStatus], bool]:
        """Return the node's background tasks, and True if background repair is paused."""
        tasks = self._node.context.tasks
        return tasks.statuses(self._driver.now().mono_ms), tasks.repair_paused

    def start_repair(self, keyspace_id: int | None, group: int | None) -> list[int]:
        """Start an anti-entropy repair with every peer and return the IDs of the new tasks."""
        task_ids = self._node.repair(keyspace_id, group, self._driver.now())
        self._driver.schedule()
        return task_ids

    def pause_repair(self, *, paused: bool) -> None:
        """Pause or resume background repair."""
        self._node.context.tasks.set_repair_paused(paused=paused)

    def accept_data_loss(self, keyspace_id: int | None) -> int:
        """Stop waiting for lost data to be repaired, and serve reads from the data that is left.

        Return the number of affected shard groups (token ranges).
        """
        accepted = self._node.recovery.accept_loss(keyspace_id)
        self._driver.schedule()
        return accepted

    def accept_raft_data_loss(self, keyspace_id: int | None) -> int:
        """Restart the damaged Raft groups that have no majority. Return the task's ID, or 0."""
        task_id = self._node.raft.accept_loss(keyspace_id)
        self._driver.schedule()
        return task_id

    def raft_status(self) -> list[RaftStatus]:
        """Return the status of the node's Raft groups."""
        return self._node.raft_status()

    def take_leadership(self, keyspace_id: int, group: int) -> str:
        """Request the leadership of a Raft group. Return the reason if that is not possible."""
        reason = self._node.take_leadership(keyspace_id, group, self._driver.now())
        self._driver.schedule()
        return reason

    def rebalance_leaders(self, keyspace_id: int | None) -> int:
        """Transfer Raft groups to their preferred leaders and return the number of groups."""
        count = self._node.rebalance_leaders(keyspace_id, self._driver.now())
        self._driver.schedule()
        return count
