"""The status reports that a node gives to operators and their tools.

This module defines the report types and builds them from the node's local state, without contacting
other nodes. The server adds the values that only it has: the uptime of the process, the lengths of
its queues, and the statistics of the disk.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import IntEnum

from msgspec import Struct, field

from dynakv import limits
from dynakv.core.gossip.reachability import MemberView
from dynakv.core.gossip.stats import StatsReport
from dynakv.core.gossip.suspicion import Liveness
from dynakv.core.hlc import wall_ms_of
from dynakv.core.topology.layout import LastBackup
from dynakv.node.hints.store import HintStats
from dynakv.node.multiraft.group import RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.service import MultiRaft
from dynakv.node.repair.tombstone_gc import TombstoneGC
from dynakv.node.request.validation import check_restored_without_peers
from dynakv.node.state.clock import Clock
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.peers import Peers
from dynakv.node.state.problems import Problem, ProblemKind
from dynakv.node.state.runtime import Runtime
from dynakv.node.state.tasks import Tasks
from dynakv.node.state.topology import Topology


class PeerStatus(Struct, frozen=True):
    """This node's view of one peer."""

    node_id: str
    up: bool
    # The peer's clock minus this node's, or None before the first sample.
    clock_offset_ms: int | None
    silent_ms: int = 0  # The time since the peer's last message, at most the uptime of this node.
    epoch: int | None = None  # The epoch of the peer's layout, or None if it is not known yet.


class ExchangeStatus(Struct, frozen=True):
    """The last complete anti-entropy comparison of one keyspace between this node and a peer.

    When it ended, all shard groups (token ranges) of the keyspace that both nodes replicate had
    been found equal or repaired.
    """

    keyspace: str
    node_id: str
    age_ms: int
    duration_ms: int


class NodeStatus(Struct, frozen=True):
    """The status of one node, as `dynakv-admin status` and the maintenance API report it.

    `counters`, `clock_jumps`, `cache_hits`, `cache_misses` and `tree_drifts` count events since the
    process started. `starts` and `commit_sequence` count since the data directory was created. The
    other fields describe the current state.
    """

    starts: int  # The number of starts on this data directory, including this one.
    commit_sequence: int
    layout_digest: int
    newest_epoch: int  # The highest layout epoch that the node has seen in the cluster.
    clock_in_sync: bool
    clock_jumps: int
    disk_full: bool  # Free space is below the reserve, so the node accepts at most deletes.
    peers: list[PeerStatus]  # Sorted by node ID.
    cache_bytes: int
    cache_bytes_max: int
    cache_entries: int
    cache_hits: int
    cache_misses: int
    counters: dict[str, int]
    hints: list[HintStats] = []  # One entry for each peer that has hints, sorted by node ID.
    # The next two fields cover the shard groups whose tombstone GC this node coordinates
    # (`node/repair/tombstone_gc.py`).
    tombstones_waiting: dict[str, int] = {}  # Records not yet purged, by keyspace name.
    gc_waits_for: dict[str, int] = {}  # The number of groups that wait for a node, by node ID.
    # Groups that may have lost data. They serve no reads until they are repaired from other
    # replicas.
    recovering_groups: int = 0
    # Raft groups, including the meta group, in which this replica lost data and is not a voter
    # again yet. `RaftStatus.reason` gives the reasons.
    recovering_raft_groups: int = 0
    # Raft groups in which this replica differs from another one while no majority agrees.
    differing_raft_groups: int = 0
    exchanges: list[ExchangeStatus] = []  # Sorted by keyspace, then by node ID.
    tree_drifts: int = 0  # The number of times that a Merkle tree was found not to match its rows.
    downtime_ms_max: int = 0  # A member that was down for longer must recover from other replicas.
    shared_settings: dict[str, int] = {}  # The settings that must be equal on all nodes.
    problems: list[Problem] = []
    raft_logs_bytes: int = 0  # The memory of the logs and outgoing snapshots of all Raft groups.
    merkle_trees_bytes: int = 0
    last_backup: LastBackup | None = None  # The cluster's last complete backup.


class QueueStats(Struct, frozen=True):
    """The number of keys in the client and peer requests that the server has not answered yet."""

    client_keys: int  # The keys of client requests that have not been answered yet.
    peer_keys: int
    client_keys_max: int


class ConnectionStats(Struct, frozen=True):
    """The use of a connection limit and its memory budget. The last four fields count events."""

    connections: int = 0
    connections_max: int = 0
    memory_bytes: int = 0
    memory_bytes_max: int = 0
    rejected_connections: int = 0
    unfinished_handshakes: int = 0
    memory_rejections: int = 0
    stalled_connections: int = 0


class TlsStatus(Struct, frozen=True):
    """The Unix times at which a node's certificate and its CA expire, and the failures of TLS."""

    certificate_expires_ms: int
    ca_expires_ms: int
    failed_handshakes: int


class StoreStats(Struct, frozen=True):
    """The size of the data on disk.

    There is no row count, because computing it would require reading the whole index.
    """

    rows_written: int  # Since the data directory was created.
    database_bytes: int  # Excluding the write-ahead log.
    wal_bytes: int
    disk_free_share: float  # The free fraction of the disk, from 0 to 1.


class StoreMemory(Struct, frozen=True):
    """The memory that the storage engine uses."""

    memtables_bytes: int = 0
    page_caches_bytes: int = 0


class MemoryStats(Struct, frozen=True):
    """The memory of the process and its parts. `MemoryStatus` in the API describes the fields."""

    rss_bytes: int = 0
    data_memory_bytes_max: int = 0
    row_cache_bytes: int = 0
    row_cache_bytes_max: int = 0
    memtables_bytes: int = 0
    memtables_bytes_max: int = 0
    page_caches_bytes: int = 0
    page_caches_bytes_max: int = 0
    raft_logs_bytes: int = 0
    raft_logs_bytes_max: int = 0
    request_buffers_bytes: int = 0
    merkle_trees_bytes: int = 0
    unaccounted_bytes: int = 0


class SnapshotState(IntEnum):
    """The progress of a snapshot of the node's database."""

    RUNNING = 1
    COMPLETE = 2
    FAILED = 3


class SnapshotStatus(Struct, frozen=True):
    """The status of one snapshot of the node's database."""

    name: str
    path: str  # A path on the node's machine.
    state: SnapshotState
    bytes_done: int
    bytes_estimated: int  # The total size, which is an estimate while the snapshot is running.
    # The Unix time at which it started or, if it is complete, at which it finished.
    started_ms: int
    duration_ms: int = 0  # The time taken so far, or 0 if it is no longer known.
    # The node's commit sequence in the snapshot, or 0 if it is not complete.
    commit_sequence: int = 0
    error: str = ""


class RequestLoad(Struct, frozen=True):
    """The client requests that a node has coordinated in the last few seconds.

    The rates count keys, atomic batches and pages. The reads, the writes and their latencies cover
    only those that succeeded. A latency is 0 if there was no such request.
    """

    reads_per_s: float = 0.0
    writes_per_s: float = 0.0
    errors_per_s: float = 0.0
    read_p50_us: int = 0
    read_p99_us: int = 0
    write_p50_us: int = 0
    write_p99_us: int = 0


class HostStatus(Struct, frozen=True):
    """The node's machine and configuration. `HostStatus` in the API describes the fields."""

    open_files_max: int = 0
    open_files_needed: int = 0
    disk_free_bytes: int = 0
    disk_total_bytes: int = 0
    commits: int = 0
    commit_p50_us: int = 0
    commit_p99_us: int = 0
    settings: dict[str, str] = {}
    world_readable_files: dict[str, str] = {}


class ServerStatus(Struct, frozen=True):
    """The status of a node and its server process, without the statistics of the disk."""

    node: NodeStatus
    uptime_ms: int
    queues: QueueStats
    clients: ConnectionStats = ConnectionStats()
    peers: ConnectionStats = ConnectionStats()
    memory: MemoryStats = MemoryStats()
    load: RequestLoad = RequestLoad()
    tls: TlsStatus | None = None
    advertised: dict[str, str] = {}  # The address that others should dial, by listener.
    host: HostStatus = field(default_factory=HostStatus)


def build_node_status(
    ctx: Context,
    commit_sequence: int,
    hints: Sequence[HintStats] = (),
    tombstone_gc: TombstoneGC | None = None,
    raft: MultiRaft | None = None,
) -> NodeStatus:
    """Return a node's status report, built from its in-memory state.

    Args:
        ctx: The node's shared state.
        commit_sequence: The sequence number of the last transaction that the disk has committed.
        hints: The statistics of the stored hints, one item per peer.
        tombstone_gc: The source of the tombstone GC statistics. If None, they are left empty.
        raft: The source of the state of the Raft groups. If None, it is left empty.
    """
    cache, clock_monitor = ctx.store.cache, ctx.clock.monitor
    waiting = {} if tombstone_gc is None else tombstone_gc.tombstones_waiting()
    waits_for = {} if tombstone_gc is None else tombstone_gc.waits_for()
    return NodeStatus(
        starts=ctx.store.persisted.starts,
        commit_sequence=commit_sequence,
        layout_digest=ctx.topology.layout_digest,
        newest_epoch=ctx.topology.newest_epoch,
        last_backup=ctx.topology.layout.last_backup,
        clock_in_sync=clock_monitor.in_sync,
        clock_jumps=clock_monitor.jumps,
        disk_full=ctx.store.is_low_on_space,
        recovering_groups=len(ctx.store.recovering),
        recovering_raft_groups=0 if raft is None else len(raft.host.recovering()),
        differing_raft_groups=0 if raft is None else len(raft.checker.alarms()),
        peers=[
            PeerStatus(
                str(peer),
                ctx.peers.is_up(peer),
                clock_monitor.peer_offset_ms(peer),
                ctx.peers.reachability.silent_ms(peer, ctx.runtime.now.mono_ms),
                ctx.peers[peer].epoch,
            )
            for peer in sorted(ctx.peers.ids)
        ],
        cache_bytes=cache.bytes_used,
        cache_bytes_max=cache.bytes_max,
        cache_entries=len(cache),
        cache_hits=cache.hits,
        cache_misses=cache.misses,
        counters={name: getattr(ctx.metrics, name) for name in sorted(Metrics.__slots__)},
        hints=list(hints),
        tombstones_waiting={
            ctx.topology.by_id[keyspace].name: count
            for keyspace, count in sorted(waiting.items())
            if keyspace in ctx.topology.by_id
        },
        gc_waits_for=dict(sorted(waits_for.items())),
        exchanges=_exchange_statuses(ctx.runtime, ctx.topology, ctx.tasks),
        tree_drifts=ctx.store.trees.drifts,
        downtime_ms_max=ctx.config.downtime_ms_max,
        shared_settings=ctx.config.shared_settings,
        problems=[*_find_request_problems(ctx), *ctx.problems.current()],
        raft_logs_bytes=0 if raft is None else raft.host.compaction.memory_bytes(),
        merkle_trees_bytes=ctx.store.trees.memory_bytes,
    )


def _find_request_problems(ctx: Context) -> Iterator[Problem]:
    """Yield the reasons in the node's shared state for which it rejects reads or writes."""
    clock, store = ctx.clock, ctx.store
    accept_loss = f"'dynakv-admin accept-data-loss --node {ctx.node_id}'"
    if not clock.monitor.in_sync:
        yield Problem(ProblemKind.CLOCK_OUT_OF_SYNC, _describe_clock_out_of_sync(ctx))
    elif not clock.hlc.within_max_offset(clock.wall_now_ms()):
        yield Problem(
            ProblemKind.CLOCK_BEHIND,
            "rejects writes because its wall clock is"
            f" {wall_ms_of(clock.hlc.last) - clock.wall_now_ms():,} ms behind timestamps that it"
            " has already issued (see 'Clocks' in docs/concepts/guarantees.md)",
        )
    if store.recovering:
        yield Problem(
            ProblemKind.RECOVERING,
            f"is recovering {len(store.recovering):,} shard groups and serves no reads for them"
            " until it has repaired them from other replicas"
            f" (if those are permanently lost, run {accept_loss}). Reason: {store.recovery_reason}",
        )
    if check_restored_without_peers(ctx.topology, ctx.peers, ctx.node_id):
        yield Problem(
            ProblemKind.RESTORED_ALONE,
            "rejects writes because it was restored and has no other members in its layout"
            f" (if it really is the only node, run {accept_loss})",
        )
    if store.is_low_on_space:
        yield Problem(
            ProblemKind.DISK_FULL,
            "is low on disk space and rejects writes, except possibly deletes: free up space",
        )
    if store.disk_backlogged:
        yield Problem(
            ProblemKind.DISK_BACKLOGGED,
            "rejects writes because more than"
            f" {limits.server.DISK_WAITING_BYTES_MAX >> 20} MiB are waiting for its disk",
        )


def _describe_clock_out_of_sync(ctx: Context) -> str:
    """Explain why a node rejects requests: its clock is off, or was compared with too few peers."""
    monitor, peers = ctx.clock.monitor, sorted(ctx.peers.ids)
    unknown = [peer for peer in peers if monitor.peer_offset_ms(peer) is None]
    if monitor.jumps or len(peers) - len(unknown) >= (len(peers) + 1) // 2:
        return "rejects requests because its clock is out of sync"
    return f"rejects requests until it can compare its clock with {', '.join(unknown)}"


def build_member_views(
    peers: Peers,
    clock: Clock,
    config: NodeConfig,
    gossip: Mapping[str, Liveness],
    reports: Mapping[str, StatsReport],
    last_seen_of: Callable[[str], tuple[int, int]],
) -> dict[str, MemberView]:
    """Return by node ID whether each cluster member is up, with its address and clock offset.

    The result includes this node. `gossip` holds the state that gossip reports for each peer, and
    `reports` holds the statistics of the members. `last_seen_of` returns a peer's last seen commit.
    """
    own = MemberView(True, config.client_address, 0, Liveness.ALIVE, reports.get(config.node_id))
    views = {str(config.node_id): own}
    for peer in peers.ids:
        views[peer] = MemberView(
            peers.is_up(peer),
            peers[peer].client_address,
            clock.monitor.peer_offset_ms(peer),
            gossip.get(peer, Liveness.ALIVE),
            reports.get(peer),
            last_seen_of(peer),
        )
    return views


def _exchange_statuses(runtime: Runtime, topology: Topology, tasks: Tasks) -> list[ExchangeStatus]:
    now_ms = runtime.now.mono_ms
    exchanges = [
        ExchangeStatus(
            topology.by_id[keyspace].name, peer, now_ms - last.ended_ms, last.duration_ms
        )
        for (keyspace, peer), last in tasks.last_exchanges.items()
        if keyspace in topology.by_id
    ]
    return sorted(exchanges, key=lambda exchange: (exchange.keyspace, exchange.node_id))


class FollowerStatus(Struct, frozen=True):
    """A Raft leader's view of another member of its group."""

    node_id: str
    match: int  # The index of the last entry that the member is known to have.
    state: str  # The replication state: "probe", "replicate" or "snapshot".
    learner: bool  # True if the member does not vote.


class RaftStatus(Struct, frozen=True):
    """The status of this node's replica of one Raft group.

    `commit`, `applied` and `last` are indexes in the Raft log. One log entry may contain several
    commands.
    """

    keyspace: str
    group: int
    role: str  # "leader", "follower", "candidate", "precandidate" or "stopped".
    term: int
    leader: str  # The leader's node ID, or empty if there is no known leader.
    commit: int
    applied: int  # The index of the last entry that has been applied durably.
    last: int  # The index of the last entry in the log.
    entries: int  # The number of entries that the log currently retains.
    log_bytes: int  # The size of the commands in those entries.
    active: bool  # False if the group is quiesced because it has been idle.
    followers: tuple[FollowerStatus, ...] = ()  # Filled in only if this node is the leader.
    reason: str = ""  # The reason why the member is stopped or is rejoining its group, if it is.


def build_raft_status(topology: Topology, host: RaftHost) -> list[RaftStatus]:
    """Return the status of every Raft group on this node, sorted by keyspace and group."""
    statuses = []
    for (keyspace, number), group in host.groups.items():
        member = group.raft.member
        log = member.log
        statuses.append(
            RaftStatus(
                topology.by_id[keyspace].name,
                number,
                member.role.value.lower(),
                member.term,
                group.leader or "",
                log.committed,
                group.state.applied,
                log.last,
                log.last - log.offset,
                log.bytes,
                not host.is_quiesced(group.id),
                _follower_statuses(group),
                host.stopped.get(group.id, ""),
            )
        )
    for (keyspace, number), reason in host.stopped.items():
        if keyspace in topology.by_id and (keyspace, number) not in host.groups:
            name = topology.by_id[keyspace].name
            statuses.append(_stopped_status(name, number, reason))
    return sorted(statuses, key=lambda status: (status.keyspace, status.group))


def _follower_statuses(group: RaftGroup) -> tuple[FollowerStatus, ...]:
    if not group.is_leader:
        return ()
    member = group.raft.member
    return tuple(
        FollowerStatus(
            str(group.nodes.get(member_id, "")),
            progress.match,
            progress.state.value,
            progress.learner,
        )
        for member_id, progress in member.tracker.progress.items()
        if member_id != member.id
    )


def _stopped_status(keyspace: str, group: int, reason: str) -> RaftStatus:
    return RaftStatus(keyspace, group, "stopped", 0, "", 0, 0, 0, 0, 0, active=False, reason=reason)
