"""Statistics of each keyspace as one node sees it, summed over the keyspace's shard groups.

The metrics use these sums, because a series for each shard group would overwhelm Prometheus. The
quorum counts take one step per distinct replica set, and the Raft counts one per local replica.
"""

from collections import Counter

from msgspec import Struct

from dynakv.core.topology.layout import majority
from dynakv.node.multiraft.group import RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class RaftStats(Struct):
    """The state of this node's running replicas in one Raft keyspace."""

    elections_won: int  # Since the process started.
    leader_changes: int  # Since the process started.
    # By peer, the most entries that the peer lacks in any group that this node leads.
    replication_lag: dict[str, int]
    groups: int = 0
    leaders: int = 0  # Groups that this node leads.
    without_leader: int = 0  # Groups whose leader is unknown or on a node that is down.
    apply_lag: int = 0  # The most committed entries that any replica has not applied yet.


class KeyspaceStats(Struct):
    """The numbers of shard groups of one keyspace that are in each state."""

    name: str
    groups: int
    in_transition: int
    recovering: int  # This node's replica may have lost data.
    under_replicated: int = 0  # At least one replica is down.
    quorum_at_risk: int = 0  # A replica is down, and one more failure would lose the quorum.
    without_quorum: int = 0  # No majority of the replicas is up.
    # By peer, the time since the last complete anti-entropy, or None if this process has run none.
    # It has only the peers with which this node starts the periodic comparison.
    repair_ages_ms: dict[str, int | None] = {}
    raft: RaftStats | None = None  # None in a leaderless keyspace.


def build_keyspace_stats(ctx: Context, host: RaftHost) -> list[KeyspaceStats]:
    """Return the statistics of every keyspace, followed by those of the meta group."""
    down = frozenset(peer for peer in ctx.peers.ids if not ctx.peers.is_up(peer))
    recovering = Counter(keyspace for keyspace, _ in (*ctx.store.recovering, *host.recovering()))
    by_id: dict[int, KeyspaceStats] = {}
    for keyspace, placement in ctx.topology.by_id.items():
        stats = by_id[keyspace] = KeyspaceStats(
            placement.name,
            len(placement.replicas),
            len(placement.transitions),
            recovering[keyspace],
        )
        _count_quorums(stats, placement, down)
        if placement.raft:
            stats.raft = RaftStats(
                host.elections_won[keyspace],
                host.leader_changes[keyspace],
                dict.fromkeys(ctx.peers.ids, 0),
            )
        else:
            stats.repair_ages_ms = _repair_ages_ms(ctx, placement)
    for (keyspace, _), group in host.groups.items():
        # The host unloads the groups of a dropped keyspace only at the end of an iteration.
        raft = by_id[keyspace].raft if keyspace in by_id else None
        if raft is not None:
            _count_raft_group(raft, group, down)
    return list(by_id.values())


def _count_quorums(stats: KeyspaceStats, placement: Placement, down: frozenset[str]) -> None:
    if not down:
        return
    for replicas, groups in placement.replica_sets.items():
        up, quorum = len(replicas) - len(down.intersection(replicas)), majority(len(replicas))
        if up < len(replicas):
            stats.under_replicated += groups
            if up == quorum:
                stats.quorum_at_risk += groups
            elif up < quorum:
                stats.without_quorum += groups


def _repair_ages_ms(ctx: Context, placement: Placement) -> dict[str, int | None]:
    """Return the repair age of each pair of replicas in which this node has the smaller ID."""
    node_id, now_ms = ctx.node_id, ctx.runtime.now.mono_ms
    peers = dict.fromkeys(
        peer
        for replicas in placement.replica_sets
        if node_id in replicas
        for peer in replicas
        if peer > node_id
    )
    ages_ms: dict[str, int | None] = {}
    for peer in peers:
        last = ctx.tasks.last_exchanges.get((placement.keyspace_id, peer))
        ages_ms[peer] = None if last is None else now_ms - last.ended_ms
    return ages_ms


def _count_raft_group(stats: RaftStats, group: RaftGroup, down: frozenset[str]) -> None:
    member, leader = group.raft.member, group.leader
    stats.groups += 1
    stats.apply_lag = max(stats.apply_lag, member.log.committed - group.state.applied)
    if leader is None or leader in down:
        stats.without_leader += 1
    elif member.lead == member.id:
        stats.leaders += 1
        lags, last = stats.replication_lag, member.log.last
        for member_id, progress in member.tracker.progress.items():
            if progress.match < last and (peer := group.nodes.get(member_id, "")) in lags:
                lags[peer] = max(lags[peer], last - progress.match)
