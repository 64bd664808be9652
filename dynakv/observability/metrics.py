"""A node's metrics in the text format of Prometheus.

The node keeps plain integers, and a scrape converts a `MetricsSnapshot` of them. Names follow
https://prometheus.io/docs/practices/naming/. Labels name keyspaces and peers, but never keys or
shard groups. Only a node with an HTTP listener imports this module.
"""

from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import Any, Final

from prometheus_client import ProcessCollector, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from dynakv.core.auth.stats import AccessStats
from dynakv.core.store.disk_space import reserve_bytes
from dynakv.node.state.problems import ProblemKind
from dynakv.observability.histogram import BOUNDS_US, Histogram
from dynakv.observability.requests import RequestSeries
from dynakv.observability.snapshot import MetricsSnapshot
from dynakv.version import __version__

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

_PREFIX: Final = "dynakv_"
_BUCKET_LABELS: Final = (*(str(bound_us / 1e6) for bound_us in BOUNDS_US), "+Inf")
_PROCESS: Final = ProcessCollector(registry=None)

# The fields of `node.state.metrics.Metrics` that are metrics without labels, with name and help.
_NODE_COUNTERS: Final = {
    "gets": ("keys_read", "Keys that this node read as coordinator."),
    "puts": ("keys_written", "Keys that this node wrote or deleted as coordinator."),
    "failed_entries": ("keys_failed", "Entries of requests that this node failed as coordinator."),
    "hedged_reads": ("hedged_reads", "Reads that went to more replicas because one was slow."),
    "clock_refusals": ("clock_rejections", "Operations rejected because of this node's clock."),
    "rejected_frames": ("peer_frames_rejected", "Frames from unknown or incompatible peers."),
    "rejected_timestamps": ("timestamps_rejected", "Timestamps too far ahead of the local clock."),
    "hints_stored": ("hints_stored", "Hints stored for replicas that missed a write."),
    "hints_delivered": ("hints_delivered", "Hints delivered to their replicas."),
    "read_repairs": ("read_repairs", "Stale records that a read found and repaired."),
    "blocking_read_repairs": ("blocking_read_repairs", "Read repairs that a client waited for."),
    "repair_rounds": ("repair_exchanges", "Anti-entropy exchanges with a peer that have ended."),
    "groups_compared": ("repair_shard_groups_compared", "Shard groups compared with a peer."),
    "groups_differing": ("repair_shard_groups_differing", "Compared shard groups that differed."),
    "repairs_failed": ("repair_failures", "Repairs of a shard group that failed."),
    "repair_keys_listed": ("repair_keys_listed", "Keys listed to find the differing records."),
    "under_replicated_versions": (
        "under_replicated_versions",
        "Old versions that repair found on too few replicas.",
    ),
    "merkle_checkpoints": ("merkle_checkpoints", "Checkpoints of Merkle trees."),
    "rebuilds": ("merkle_tree_rebuilds", "Merkle trees that were rebuilt from their rows."),
    "rebuilt_rows": ("scrubbed_rows", "Rows that scrubs and rebuilds of Merkle trees have read."),
    "scrubbed_groups": ("scrubbed_shard_groups", "Shard groups that the scrub has verified."),
    "raft_checks": ("raft_consistency_checks", "Completed consistency checks of Raft groups."),
    "gc_groups": ("gc_runs", "Tombstone GC runs of a shard group that this node coordinated."),
    "gc_purged_records": ("tombstones_purged", "Tombstones and expired records that were purged."),
    "gc_rejected_writes": ("gc_rejected_writes", "Records that the GC fence rejected as too old."),
    "gc_watermark_updates": ("gc_watermark_updates", "GC watermarks taken over from a peer."),
    "groups_streamed": ("shard_groups_streamed", "Shard groups copied to this node."),
    "groups_handed_off": ("shard_groups_handed_off", "Shard groups handed off to other nodes."),
}

# The fields of `KeyspaceStats` that are gauges by keyspace, with name and help.
_KEYSPACE_GAUGES: Final = {
    "groups": ("shard_groups", "Shard groups of the keyspace in the whole cluster."),
    "under_replicated": ("shard_groups_under_replicated", "Groups with a replica that is down."),
    "quorum_at_risk": (
        "shard_groups_quorum_at_risk",
        "Under-replicated groups that would lose their quorum with one more failure.",
    ),
    "without_quorum": ("shard_groups_without_quorum", "Groups with no majority of replicas up."),
    "in_transition": ("shard_groups_in_transition", "Groups whose replicas are changing now."),
    "recovering": ("shard_groups_recovering", "Replicas on this node that may have lost data."),
}

# The fields of `RaftStats` that are gauges by keyspace, with name and help.
_RAFT_GAUGES: Final = {
    "groups": ("raft_groups", "Raft groups with a running replica on this node."),
    "leaders": ("raft_leaders", "Raft groups that this node leads."),
    "without_leader": (
        "raft_groups_without_leader",
        "Raft groups on this node whose leader is unknown or down.",
    ),
    "apply_lag": (
        "raft_apply_lag_entries",
        "The most committed entries that a replica on this node has not applied.",
    ),
}

# One value, or a mapping whose keys are the value of one label or a tuple for several labels.
_Values = float | Mapping[Any, float]


class SnapshotCollector:
    """A `prometheus_client` collector of one snapshot and of the standard process metrics."""

    def __init__(self, snapshot: MetricsSnapshot) -> None:
        """Expose the values in `snapshot`."""
        self._snapshot = snapshot

    def collect(self) -> Iterator[Metric]:
        """Yield every metric family, including those that have no series at the moment."""
        for collect in (
            _node,
            _load,
            _counters,
            _keyspaces,
            _peers,
            _storage,
            _repair,
            _raft,
            _tls,
        ):
            yield from collect(self._snapshot)
        yield from _requests(self._snapshot.requests)
        yield from _access(self._snapshot.access)
        yield from _PROCESS.collect()


def render_metrics(snapshot: MetricsSnapshot) -> bytes:
    """Return the metrics in the text format `CONTENT_TYPE`. Any thread may call this."""
    return generate_latest(SnapshotCollector(snapshot))


def _gauge(name: str, help_text: str, values: _Values, *labels: str) -> Metric:
    return _fill(GaugeMetricFamily(_PREFIX + name, help_text, labels=labels), values)


def _counter(name: str, help_text: str, values: _Values, *labels: str) -> Metric:
    """Return a counter family. The library adds the suffix `_total` to `name`."""
    return _fill(CounterMetricFamily(_PREFIX + name, help_text, labels=labels), values)


def _fill(family: GaugeMetricFamily | CounterMetricFamily, values: _Values) -> Metric:
    if isinstance(values, Mapping):
        for key, value in values.items():
            family.add_metric([key] if isinstance(key, str) else key, value)
    else:
        family.add_metric([], values)
    return family


def _histogram(name: str, help_text: str, values: Mapping[Any, Histogram], *labels: str) -> Metric:
    family = HistogramMetricFamily(_PREFIX + name, help_text, labels=labels)
    for key, histogram in values.items():
        buckets = list(zip(_BUCKET_LABELS, accumulate(histogram.counts), strict=True))
        family.add_metric(key, buckets, histogram.total_us / 1e6)
    return family


def _node(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    status = snapshot.status
    yield _gauge(
        "node_info",
        "The identity of this node. The value is always 1.",
        {(str(snapshot.config.node_id), f"{snapshot.cluster_id:016x}", __version__): 1},
        *("node_id", "cluster_id", "version"),
    )
    yield _gauge("uptime_seconds", "Time since this node started.", status.uptime_ms / 1000)
    yield _gauge("layout_epoch", "The version of this node's cluster layout.", snapshot.epoch)
    yield _gauge("cluster_members", "Members of the cluster.", len(status.node.peers) + 1)
    yield _gauge(
        "last_backup_timestamp_seconds",
        "The Unix time at which the cluster's last complete backup began, or 0 if there is none.",
        0 if status.node.last_backup is None else status.node.last_backup.started_ms / 1000,
    )
    kinds = {problem.kind for problem in status.node.problems}
    yield _gauge(
        "problem",
        "1 if this node has a problem of this kind, and otherwise 0.",
        {kind.value: kind in kinds for kind in ProblemKind},
        "kind",
    )
    yield _histogram(
        "event_loop_lag_seconds",
        "The delay of a periodic timer, which shows how long work waits for the event loop.",
        {(): snapshot.loop_lag},
    )
    yield _counter(
        "log_lines_dropped",
        "Log lines that were dropped because standard error did not accept them in time.",
        snapshot.dropped_log_lines,
    )


def _requests(series: list[RequestSeries]) -> Iterator[Metric]:
    labels = ("api", "operation", "keyspace")
    yield _counter(
        "requests",
        "Keys, atomic batches and pages that clients requested, including those that failed.",
        {one.labels: one.count for one in series},
        *labels,
    )
    yield _counter(
        "request_errors",
        "Requested keys, atomic batches and pages that failed.",
        {(*one.labels, code): count for one in series for code, count in one.errors.items()},
        *(*labels, "code"),
    )
    yield _histogram(
        "request_duration_seconds",
        "The time from the submission of a request to the node until its response.",
        {one.labels: one.latency for one in series},
        *labels,
    )


def _access(stats: AccessStats) -> Iterator[Metric]:
    yield _counter(
        "authentications",
        "Checks of credentials, including those that a cache answered.",
        stats.authentications,
        *("method", "outcome"),
    )
    yield _counter("access_denials", "Requests that authorization rejected.", stats.denials)
    yield _counter(
        "jwks_fetch_failures", "Failed fetches of an external issuer's keys.", stats.jwks_failures
    )
    yield _counter("audit_records", "Records in the audit log.", stats.audit_records, "event")
    yield _counter(
        "audit_records_dropped",
        "Audit records that were only counted (suppressed) or could not be written (failed).",
        {"suppressed": stats.audit_suppressed, "failed": stats.audit_failed},
        "reason",
    )


def _load(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    queues = snapshot.status.queues
    yield _gauge(
        "pending_keys",
        "Keys in requests that have no response yet.",
        {"client": queues.client_keys, "peer": queues.peer_keys},
        "source",
    )
    yield _gauge(
        "pending_client_keys_limit",
        "Pending client keys at which admission control rejects requests.",
        queues.client_keys_max,
    )
    listeners = {"client": snapshot.status.clients, "peer": snapshot.status.peers}
    for build, field, name, help_text in (
        (_gauge, "connections", "connections", "Open incoming connections."),
        (_gauge, "connections_max", "connections_limit", "The limit on incoming connections."),
        (_counter, "rejected_connections", "connections_rejected", "Connections over the limit."),
        (
            _counter,
            "stalled_connections",
            "connections_stalled",
            "Connections that were closed because they held memory and made no progress.",
        ),
        (
            _counter,
            "memory_rejections",
            "memory_rejections",
            "Requests rejected because the memory for request buffers was used up.",
        ),
    ):
        values = {listener: getattr(stats, field) for listener, stats in listeners.items()}
        yield build(name, help_text, values, "listener")


def _counters(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    counters = snapshot.status.node.counters
    for field, (name, help_text) in _NODE_COUNTERS.items():
        yield _counter(name, help_text, counters[field])
    yield _counter(
        "hints_dropped",
        "Hints that were too old or did not fit. Anti-entropy repairs those writes.",
        {reason: counters[f"hints_dropped_for_{reason}"] for reason in ("age", "space")},
        "reason",
    )
    for unit in ("records", "bytes"):
        yield _counter(
            f"repair_{unit}",
            f"The {unit} that anti-entropy received (in) and sent (out).",
            {direction: counters[f"repair_{unit}_{direction}"] for direction in ("in", "out")},
            "direction",
        )


def _keyspaces(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    for field, (name, help_text) in _KEYSPACE_GAUGES.items():
        values = {keyspace.name: getattr(keyspace, field) for keyspace in snapshot.keyspaces}
        yield _gauge(name, help_text, values, "keyspace")


def _peers(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    node = snapshot.status.node
    peers = {peer.node_id: peer for peer in node.peers}
    yield _gauge(
        "peer_up",
        "1 if this node can reach the peer, and otherwise 0.",
        {name: peer.up for name, peer in peers.items()},
        "peer",
    )
    yield _gauge(
        "peer_silence_seconds",
        "Time since the last message from the peer.",
        {name: peer.silent_ms / 1000 for name, peer in peers.items()},
        "peer",
    )
    yield _gauge(
        "peer_clock_offset_seconds",
        "The peer's clock minus this node's clock. A peer that is down has no series.",
        {
            name: peer.clock_offset_ms / 1000
            for name, peer in peers.items()
            if peer.up and peer.clock_offset_ms is not None
        },
        "peer",
    )
    yield _gauge(
        "clock_offset_limit_seconds",
        "The offset from a majority of the nodes at which this node rejects requests.",
        snapshot.config.clock_offset_ms_max / 1000,
    )
    yield _counter("clock_jumps", "Jumps of this node's wall clock.", node.clock_jumps)
    zeros = dict.fromkeys(peers, 0)
    rows = zeros | {hints.node_id: hints.rows for hints in node.hints}
    yield _gauge("hints_pending", "Hints that this node stores for the peer.", rows, "peer")
    sizes = zeros | {hints.node_id: hints.bytes for hints in node.hints}
    yield _gauge("hints_pending_bytes", "The size of the hints for the peer.", sizes, "peer")
    yield _gauge(
        "gc_blocked_shard_groups",
        "Shard groups whose tombstone GC waits for the peer.",
        zeros | node.gc_waits_for,
        "peer",
    )


def _tls(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    tls = snapshot.status.tls
    expires_ms = {"node": tls.certificate_expires_ms, "ca": tls.ca_expires_ms} if tls else {}
    yield _gauge(
        "certificate_expiry_timestamp_seconds",
        "The Unix time at which the node's certificate (node) or its CA (ca) expires. It has no"
        " series without TLS.",
        {certificate: unix_ms / 1000 for certificate, unix_ms in expires_ms.items()},
        "certificate",
    )
    yield _counter(
        "tls_handshake_failures",
        "TLS handshakes that failed, on all listeners and with peers.",
        tls.failed_handshakes if tls else 0,
    )


def _storage(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    disk, node, memory = snapshot.disk, snapshot.status.node, snapshot.status.memory
    yield _histogram(
        "commit_duration_seconds",
        "The duration of a storage transaction, including its sync. Writes share transactions.",
        {(): snapshot.commit_latency},
    )
    yield _gauge("disk_used_bytes", "The size of the database files.", disk.used_bytes)
    yield _gauge("disk_free_bytes", "Available space on the data file system.", disk.free_bytes)
    yield _gauge("disk_size_bytes", "The size of the data file system.", disk.total_bytes)
    yield _gauge(
        "disk_reserve_bytes",
        "The free space below which this node accepts at most deletes.",
        reserve_bytes(disk.total_bytes),
    )
    yield _gauge(
        "last_salvage_timestamp_seconds",
        "The Unix time of the last salvage after corruption, or 0. It survives restarts.",
        snapshot.last_salvage_ms / 1000,
    )
    yield _counter(
        "merkle_tree_mismatches", "Merkle trees that did not match their rows.", node.tree_drifts
    )
    limited = ("row_cache", "memtables", "page_caches", "raft_logs")
    yield _gauge(
        "memory_bytes",
        "Memory by component. The component 'unaccounted' is the rest of the resident set.",
        {
            component: getattr(memory, f"{component}_bytes")
            for component in (*limited, "request_buffers", "merkle_trees", "unaccounted")
        },
        "component",
    )
    buffers_max = snapshot.status.clients.memory_bytes_max + snapshot.status.peers.memory_bytes_max
    yield _gauge(
        "memory_limit_bytes",
        "The memory budget of each component that has one.",
        {component: getattr(memory, f"{component}_bytes_max") for component in limited}
        | {"request_buffers": buffers_max},
        "component",
    )
    yield _counter("row_cache_hits", "Reads that the row cache served.", node.cache_hits)
    yield _counter("row_cache_misses", "Reads that missed the row cache.", node.cache_misses)


def _repair(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    status = snapshot.status
    yield _gauge(
        "repair_age_seconds",
        "Time since the last complete anti-entropy with the peer, or the uptime if there was none."
        " Only the node with the smaller ID reports a pair.",
        {
            (keyspace.name, peer): (status.uptime_ms if age_ms is None else age_ms) / 1000
            for keyspace in snapshot.keyspaces
            for peer, age_ms in keyspace.repair_ages_ms.items()
        },
        *("keyspace", "peer"),
    )
    yield _gauge(
        "repair_interval_seconds",
        "The configured interval of anti-entropy.",
        snapshot.config.repair_interval_ms / 1000,
    )
    yield _gauge("repair_paused", "1 if background repair is paused.", snapshot.repair_paused)
    yield _gauge(
        "tombstones_purgeable",
        "Tombstones and expired records past the GC grace period, in the groups whose GC this node"
        " coordinates.",
        {
            keyspace.name: status.node.tombstones_waiting.get(keyspace.name, 0)
            for keyspace in snapshot.keyspaces
            if keyspace.raft is None
        },
        "keyspace",
    )


def _raft(snapshot: MetricsSnapshot) -> Iterator[Metric]:
    by_name = {k.name: k.raft for k in snapshot.keyspaces if k.raft is not None}
    for field, (name, help_text) in _RAFT_GAUGES.items():
        values = {keyspace: getattr(raft, field) for keyspace, raft in by_name.items()}
        yield _gauge(name, help_text, values, "keyspace")
    yield _counter(
        "raft_elections_won",
        "Elections that this node won, including transfers of leadership.",
        {keyspace: raft.elections_won for keyspace, raft in by_name.items()},
        "keyspace",
    )
    yield _counter(
        "raft_leader_changes",
        "Times that a replica on this node learned of a new leader.",
        {keyspace: raft.leader_changes for keyspace, raft in by_name.items()},
        "keyspace",
    )
    yield _gauge(
        "raft_replication_lag_entries",
        "The most log entries that the peer lacks in a group that this node leads.",
        {
            (keyspace, peer): lag
            for keyspace, raft in by_name.items()
            for peer, lag in raft.replication_lag.items()
        },
        *("keyspace", "peer"),
    )
