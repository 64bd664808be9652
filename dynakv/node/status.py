"""What a node knows of itself: the figures that operators and their tools look at.

Values and one function that reads them off the node's state; nothing here asks another node. The
shell adds what only it knows: how long the process has been up, what waits in its queues, and what
the disk says.

What a node knows of its Raft groups: the figures of `raft status`.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum

from msgspec import Struct

from dynakv.core.gossip.reachability import MemberView
from dynakv.core.gossip.suspicion import Liveness
from dynakv.node.hints.store import HintFigures
from dynakv.node.multiraft.group import RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.repair.tombstone_gc import Collection
from dynakv.node.state.clock import Clock
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.peers import Peers
from dynakv.node.state.runtime import Runtime
from dynakv.node.state.tasks import Tasks
from dynakv.node.state.topology import Topology


class PeerStatus(Struct, frozen=True):
    """What the node believes of another one."""

    node_id: str
    up: bool
    clock_offset_ms: int | None  # its clock minus ours; None before a sample
    silent_ms: int = 0  # nothing was heard from it for so long; at most since this process began
    epoch: int | None = None  # of the layout in force there; None: not heard from yet


class ExchangeStatus(Struct, frozen=True):
    """When all that a peer shares of a keyspace was last found or made equal, from here."""

    keyspace: str
    node_id: str
    age_ms: int
    duration_ms: int


class NodeStatus(Struct, frozen=True):
    """What the node itself knows; counts are since the start of the process."""

    starts: int  # of the data directory, this one included
    commit_sequence: int
    layout_digest: int
    newest_epoch: int  # of any layout of this cluster that was heard of
    clock_in_sync: bool
    clock_jumps: int
    disk_full: bool  # below its reserve: only deletions are taken here, or nothing
    peers: list[PeerStatus]  # sorted by node id
    cache_bytes: int
    cache_bytes_max: int
    cache_entries: int
    cache_hits: int
    cache_misses: int
    counters: dict[str, int]
    hints: list[HintFigures] = []  # of peers for which there are any, sorted by node id
    # Of shard groups whose collection this node drives (`node/repair/tombstone_gc.py`):
    tombstones_waiting: dict[str, int] = {}  # keyspace -> records not yet dropped
    gc_waits_for: dict[str, int] = {}  # node id -> groups that could not go on without it
    recovering_groups: int = 0  # forgotten: they answer nothing until enough others are merged
    corrupt_rows: int = 0  # seen and not healed yet
    exchanges: list[ExchangeStatus] = []  # in this life of the node; by keyspace, then node id
    tree_drifts: int = 0  # hash trees that did not stand for the rows, since the start
    downtime_ms_max: int = 0  # a member that was away for longer rebuilds
    shared_settings: dict[str, int] = {}  # settings that have to be the same on all nodes


class QueueStats(Struct, frozen=True):
    """What waits in the shell."""

    client_keys: int  # keys of clients that are not answered yet
    peer_keys: int
    client_keys_max: int


class StoreStats(Struct, frozen=True):
    """What lies on disk. Not how many rows: only reading the whole index would tell."""

    rows_written: int  # since the data directory was made
    database_bytes: int  # without the write-ahead log
    wal_bytes: int
    disk_free_share: float  # 0 to 1


class SnapshotState(IntEnum):
    """How a snapshot stands."""

    RUNNING = 1
    COMPLETE = 2
    FAILED = 3


class SnapshotStatus(Struct, frozen=True):
    """A snapshot of this node's database."""

    name: str
    path: str  # on the node's machine
    state: SnapshotState
    bytes_done: int
    bytes_estimated: int  # of the whole; a guess while it is being made
    started_ms: int  # Unix time; of a complete one when it was finished
    duration_ms: int = 0  # so far; 0 where it is not known any more
    commit_sequence: int = 0  # of the node when it was made; 0 where it is not complete
    error: str = ""


class ServerStatus(Struct, frozen=True):
    """All of it but what the disk says."""

    node: NodeStatus
    uptime_ms: int
    queues: QueueStats


def build_node_status(
    ctx: Context,
    commit_sequence: int,
    hints: Sequence[HintFigures] = (),
    collection: Collection | None = None,
) -> NodeStatus:
    """Return the figures of the node with this state. O(peers)."""
    cache, guard = ctx.store.cache, ctx.clock.monitor
    waiting = {} if collection is None else collection.waiting()
    waits_for = {} if collection is None else collection.waits_for()
    return NodeStatus(
        starts=ctx.store.persisted.starts,
        commit_sequence=commit_sequence,
        layout_digest=ctx.topology.layout_digest,
        newest_epoch=ctx.topology.newest_epoch,
        clock_in_sync=guard.in_sync,
        clock_jumps=guard.jumps,
        disk_full=bool(ctx.store.disk_usage),
        recovering_groups=len(ctx.store.recovering),
        corrupt_rows=len(ctx.store.corrupt_rows),
        peers=[
            PeerStatus(
                str(peer),
                ctx.peers.is_up(peer),
                guard.peer_offset_ms(peer),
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
        exchanges=_rounds(ctx.runtime, ctx.topology, ctx.tasks),
        tree_drifts=ctx.store.trees.drifts,
        downtime_ms_max=ctx.config.downtime_ms_max,
        shared_settings=ctx.config.shared_settings,
    )


def build_member_views(
    peers: Peers, clock: Clock, config: NodeConfig, gossip: Mapping[str, Liveness]
) -> dict[str, MemberView]:
    """Return this node's view of every member. `gossip` holds the gossip states of the peers."""
    views = {str(config.node_id): MemberView(True, config.client_address, 0, Liveness.ALIVE)}
    for peer in peers.ids:
        views[peer] = MemberView(
            peers.is_up(peer),
            peers[peer].client_address,
            clock.monitor.peer_offset_ms(peer),
            gossip.get(peer, Liveness.ALIVE),
        )
    return views


def _rounds(runtime: Runtime, topology: Topology, tasks: Tasks) -> list[ExchangeStatus]:
    now_ms = runtime.now.mono_ms
    found = [
        ExchangeStatus(
            topology.by_id[keyspace].name, peer, now_ms - last.ended_ms, last.duration_ms
        )
        for (keyspace, peer), last in tasks.last_exchanges.items()
        if keyspace in topology.by_id
    ]
    return sorted(found, key=lambda figures: (figures.keyspace, figures.node_id))


class FollowerStatus(Struct, frozen=True):
    """What a leader knows of another member."""

    node_id: str
    match: int  # newest entry that it is known to hold
    state: str  # how it is sent to: probe, replicate, snapshot
    learner: bool  # it does not vote


class RaftStatus(Struct, frozen=True):
    """One group that this node has a member of. Indexes count log entries, not commands."""

    keyspace: str
    group: int
    role: str  # leader, follower, candidate, precandidate; "stopped"
    term: int
    leader: str  # node id, empty where none is known
    commit: int
    applied: int  # durably
    last: int  # newest entry of the log
    entries: int  # of the log that are kept
    log_bytes: int  # of the commands in them
    active: bool  # something goes on, or did lately
    followers: tuple[FollowerStatus, ...] = ()  # where this node leads
    reason: str = ""  # it takes part in nothing, or is on its way back from that


def build_raft_status(topology: Topology, consensus: RaftHost) -> list[RaftStatus]:
    """Return the figures of every group, sorted by keyspace and group."""
    figures = []
    for (keyspace, number), group in consensus.groups.items():
        member = group.raft.member
        log = member.log
        figures.append(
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
                not consensus.is_quiesced(group.id),
                _followers(group),
                consensus.stopped.get(group.id, ""),
            )
        )
    for (keyspace, number), why in consensus.stopped.items():
        if keyspace in topology.by_id and (keyspace, number) not in consensus.groups:
            name = topology.by_id[keyspace].name
            figures.append(_stopped(name, number, why))
    return sorted(figures, key=lambda one: (one.keyspace, one.group))


def _followers(group: RaftGroup) -> tuple[FollowerStatus, ...]:
    if not group.is_leader:
        return ()
    member = group.raft.member
    return tuple(
        FollowerStatus(str(group.nodes.get(one, "")), p.match, p.state.value, p.learner)
        for one, p in member.tracker.progress.items()
        if one != member.id
    )


def _stopped(keyspace: str, group: int, why: str) -> RaftStatus:
    return RaftStatus(keyspace, group, "stopped", 0, "", 0, 0, 0, 0, 0, active=False, reason=why)
