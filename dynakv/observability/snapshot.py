"""The values behind a node's metrics at one moment.

A snapshot shares no mutable state with the node, so another thread can format it.
"""

from msgspec import Struct

from dynakv.core.auth.stats import AccessStats
from dynakv.core.store.disk_space import DiskSpace
from dynakv.node.keyspace_stats import KeyspaceStats
from dynakv.node.state.config import NodeConfig
from dynakv.node.status import ServerStatus
from dynakv.observability.histogram import Histogram
from dynakv.observability.requests import RequestSeries


class MetricsSnapshot(Struct, frozen=True, kw_only=True):
    """Everything that `metrics.py` exposes."""

    config: NodeConfig
    cluster_id: int
    epoch: int
    status: ServerStatus
    keyspaces: list[KeyspaceStats]
    repair_paused: bool
    disk: DiskSpace
    last_salvage_ms: int  # A Unix time, or 0 if the data directory was never salvaged.
    commit_latency: Histogram
    loop_lag: Histogram
    requests: list[RequestSeries]
    dropped_log_lines: int
    access: AccessStats
