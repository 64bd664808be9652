"""The overall health of the cluster, as `dynakv-admin status` reports it.

The command derives the health itself, from the layout and from the nodes that responded. A node
that did not respond counts as down even if the other nodes consider it up, because its replicas
cannot be relied on.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence, Set
from enum import Enum
from itertools import combinations
from typing import Final

from msgspec import Struct

from dynakv.cli.admin.ring.progress import ChangeProgress, change_progress
from dynakv.cli.admin.status import outage
from dynakv.cli.admin.status.nodes import NodeReport, build_node_reports
from dynakv.cli.common import formats
from dynakv.cli.common.fanout import NOT_A_CLIENT_PORT, ClusterReplies
from dynakv.cli.common.tables import align_columns
from dynakv.v1 import raft_pb2, ring_pb2


def describe_leaderless_groups(
    cluster: ClusterReplies, layout: ring_pb2.GetRingStateResponse
) -> list[str]:
    """Return a message for each keyspace that has Raft groups in which no member knows a leader."""
    with_leader = {
        (group_state.keyspace, group_state.group)
        for _, group_state in _reported_groups(cluster)
        if group_state.leader
    }
    messages = []
    for keyspace in layout.keyspaces:
        if keyspace.mode == ring_pb2.MODE_RAFT:
            count = sum(
                (keyspace.name, group) not in with_leader for group in range(len(keyspace.groups))
            )
            if count:
                subject = (
                    f"{count} of {len(keyspace.groups)} Raft groups of keyspace {keyspace.name}"
                )
                messages.append(f"{subject} have no leader")
    return messages


def describe_stopped_members(
    cluster: ClusterReplies, layout: ring_pb2.GetRingStateResponse
) -> list[str]:
    """Return a message for each node that has stopped participating in some of its Raft groups.

    Groups in transition are ignored, because it is normal that a new replica is not a member yet.
    """
    stable_groups = {
        (keyspace.name, group)
        for keyspace in layout.keyspaces
        for group in range(len(keyspace.groups))
        if group not in keyspace.groups_in_transition
    }
    reasons: dict[str, dict[tuple[str, int], str]] = {}
    for node, group_state in _reported_groups(cluster):
        group_id = (group_state.keyspace, group_state.group)
        if group_state.reason and group_id in stable_groups:
            reasons.setdefault(node, {})[group_id] = group_state.reason
    return [
        f"{node} takes no part in {len(groups)} of its Raft groups: {next(iter(groups.values()))}"
        for node, groups in sorted(reasons.items())
    ]


def _reported_groups(cluster: ClusterReplies) -> Iterator[tuple[str, raft_pb2.RaftGroup]]:
    """Yield (node ID, group) for every reported group. A node with two addresses appears twice."""
    for reply in cluster.replies.values():
        if reply.raft is not None:
            for group_state in reply.raft.groups:
                yield reply.raft.node_id, group_state


_HEADINGS = ("KEYSPACE", "PAIRS COMPARED", "ALL SINCE", "SLOWEST", "TO DROP", "WAITS FOR")


class RepairStatus(Struct, frozen=True):
    """The state of anti-entropy repair and tombstone GC in one keyspace."""

    keyspace: str
    pairs: int  # The number of node pairs that share shard groups of the keyspace.
    pairs_repaired: int  # Pairs with a complete repair since the initiating node last started.
    oldest_ms: int | None  # The age of the oldest of these repairs. None until every pair has one.
    slowest_ms: int | None  # The duration of the slowest of these repairs.
    purgeable_tombstones: int  # Deleted and expired records that are past the GC grace period.
    gc_waits_for: list[str]  # The nodes that block tombstone GC in any keyspace.


def build_repair_statuses(
    layout: ring_pb2.GetRingStateResponse, nodes: Sequence[NodeReport]
) -> list[RepairStatus]:
    """Return the repair status of each leaderless keyspace. Raft keyspaces do not use anti-entropy."""
    names = [member.node_id for member in layout.members]
    waits_for = sorted({name for node in nodes for name in node.gc_waits_for})
    return [
        _build_repair_status(keyspace, names, nodes, waits_for)
        for keyspace in layout.keyspaces
        if keyspace.mode != ring_pb2.MODE_RAFT
    ]


def _build_repair_status(
    keyspace: ring_pb2.Keyspace,
    names: Sequence[str],
    nodes: Sequence[NodeReport],
    waits_for: list[str],
) -> RepairStatus:
    placements = {tuple(group.replicas) for group in keyspace.groups}
    pairs = {
        (names[min(pair)], names[max(pair)])
        for replicas in placements
        for pair in combinations(replicas, 2)
    }
    # The age and duration of the latest repair of each pair.
    latest: dict[tuple[str, str], tuple[int, int]] = {}
    for node in nodes:
        for exchange in node.exchanges:
            ends = (
                sorted((node.node, exchange.node), key=names.index)
                if exchange.node in names
                else []
            )
            if exchange.keyspace == keyspace.name and tuple(ends) in pairs:
                pair = (ends[0], ends[1])
                latest[pair] = min(
                    (exchange.age_ms, exchange.duration_ms), latest.get(pair, (1 << 63, 0))
                )
    purgeable = sum(node.tombstones_waiting.get(keyspace.name, 0) for node in nodes)
    return RepairStatus(
        keyspace.name,
        len(pairs),
        len(latest),
        max((age for age, _ in latest.values()), default=None)
        if len(latest) == len(pairs)
        else None,
        max((duration for _, duration in latest.values()), default=None),
        purgeable,
        waits_for if purgeable else [],
    )


def format_repair_table(repairs: Iterable[RepairStatus]) -> list[str]:
    """Return the lines of the repair table, or no lines if no two nodes share a shard group."""
    rows = [_table_row(repair) for repair in repairs if repair.pairs]
    return list(align_columns([_HEADINGS, *rows], right={2, 3, 4})) if rows else []


def _table_row(repair: RepairStatus) -> tuple[str, ...]:
    missing = "none yet" if not repair.pairs_repaired else "not all yet"
    return (
        repair.keyspace,
        f"{repair.pairs_repaired} of {repair.pairs}",
        missing if repair.oldest_ms is None else f"{formats.format_duration(repair.oldest_ms)} ago",
        "-" if repair.slowest_ms is None else formats.format_duration(repair.slowest_ms),
        f"{repair.purgeable_tombstones:,}",
        ", ".join(repair.gc_waits_for) or "-",
    )


PROBLEMS_MAX: Final = 3  # In the summary line. All problems are listed below the tables.


class Health(Enum):
    """The overall health of the cluster, from best to worst."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"  # There is a problem, but every key can be read and written.
    UNAVAILABLE = "unavailable"  # Some keys cannot be read or written at level quorum.
    UNKNOWN = "unknown"  # No node responded.


EXIT_CODES: Final = {
    Health.HEALTHY: 0,
    Health.DEGRADED: 2,
    Health.UNAVAILABLE: 3,
    Health.UNKNOWN: 4,
}


class ClusterStatus(Struct, frozen=True):
    """The result of `dynakv-admin status`. `--output json` prints these fields."""

    health: Health
    summary: str
    layout_agreement: str
    cluster_id: str
    epoch: int
    nodes: list[NodeReport]
    keyspaces: list[outage.OutageImpact]
    problems: list[str]
    repairs: list[RepairStatus] = []  # One for each leaderless keyspace.
    change: ChangeProgress | None = None  # The running ring change, if any.

    @property
    def exit_code(self) -> int:
        """The exit code of the command for this health."""
        return EXIT_CODES[self.health]


def build_status(cluster: ClusterReplies) -> ClusterStatus:
    """Derive the status of the cluster from the nodes' responses."""
    states = [reply.state for reply in cluster.replies.values() if reply.state is not None]
    if not states:
        return _unknown_status(cluster)
    layout = _most_common_layout(states)
    nodes = build_node_reports(cluster, layout)
    down = frozenset(node.node for node in nodes if node.state == "down")
    full = frozenset(node.node for node in nodes if node.disk_full)
    recovering = frozenset(node.node for node in nodes if node.recovering_groups)
    fully_recovering = frozenset(node.node for node in nodes if _is_fully_recovering(node, layout))
    impacts = outage.compute_impacts(layout, down, full, fully_recovering)
    worst_case = outage.compute_impacts(layout, down, full, recovering)
    leaderless = describe_leaderless_groups(cluster, layout)
    problems = [*leaderless, *describe_stopped_members(cluster, layout)]
    problems += [f"{node.node} {problem}" for node in nodes for problem in node.problems]
    if not any(n.clock_in_sync is not False for n in nodes if n.state == "up"):
        problems.insert(0, _describe_clock_outage(nodes))
        health = Health.UNAVAILABLE
    elif leaderless or any(impact.loses_a_quorum for impact in impacts):
        health = Health.UNAVAILABLE
    else:
        health = Health.DEGRADED if down or problems else Health.HEALTHY
    effects = [
        _describe_quorums(impacts, worst_case, recovering - fully_recovering),
        *_describe_hints(nodes),
        *_describe_blocked_gc(nodes),
    ]
    change = change_progress(layout)
    changing = [] if change is None else [change.summary]
    return ClusterStatus(
        health=health,
        summary=_summarize(health, nodes, [*effects, *changing], problems),
        layout_agreement=_describe_agreement(layout, nodes),
        cluster_id=f"{layout.cluster_id:016x}",
        epoch=layout.epoch,
        nodes=nodes,
        keyspaces=impacts,
        problems=problems,
        repairs=build_repair_statuses(layout, nodes),
        change=change,
    )


def _is_fully_recovering(node: NodeReport, layout: ring_pb2.GetRingStateResponse) -> bool:
    """Return True if a node is recovering all of its leaderless groups, so it serves no reads in
    them.
    """
    index = [member.node_id for member in layout.members].index(node.node)
    group_count = sum(
        index in group.replicas
        for keyspace in layout.keyspaces
        if keyspace.mode != ring_pb2.MODE_RAFT
        for group in keyspace.groups
    )
    return 0 < group_count <= node.recovering_groups


def _describe_quorums(
    impacts: list[outage.OutageImpact],
    worst_case: list[outage.OutageImpact],
    partly_recovering: Set[str],
) -> str:
    """Describe the lost quorums, for the summary line.

    A node reports how many shard groups it is recovering, but not which ones. `impacts` therefore
    ignores the nodes in `partly_recovering`, and `worst_case` treats all of their groups as
    recovering.
    """
    if any(impact.loses_a_quorum for impact in impacts):
        return outage.describe_impacts(impacts)
    if any(impact.loses_a_quorum for impact in worst_case):
        return (
            "read quorums are not certain while groups recover on "
            f"{', '.join(sorted(partly_recovering))}"
        )
    return outage.describe_impacts(worst_case)


def _describe_clock_outage(nodes: Sequence[NodeReport]) -> str:
    """Explain why no node accepts requests: too few are up to compare clocks, or the clocks differ."""
    down = [node.node for node in nodes if node.state == "down"]
    if 2 * len(down) < len(nodes):
        return "no node trusts its clock, so none takes requests"
    return (
        f"no node takes requests before a majority of the {len(nodes)} members runs:"
        f" start {', '.join(down)}"
    )


def _unknown_status(cluster: ClusterReplies) -> ClusterStatus:
    """Return the status for the case that no node has responded."""
    count = len(cluster.endpoints)
    tried = "the endpoint" if count == 1 else f"none of the {count} endpoints"
    answered = "did not answer" if count == 1 else "answered"
    endpoints = ", ".join(cluster.endpoints)
    summary = (
        f"UNKNOWN - {tried} {answered} within {cluster.timeout_ms / 1000:g} s; tried {endpoints}"
    )
    peer_ports = [
        address for address, reply in cluster.replies.items() if reply.error == NOT_A_CLIENT_PORT
    ]
    if peer_ports:  # The client port of every version implements GetRingState.
        summary = (
            f"UNKNOWN - {', '.join(peer_ports)} answered, but serves no clients (perhaps a node's "
            "port for its peers: use its client port)"
        )
    return ClusterStatus(Health.UNKNOWN, summary, "", "", 0, [], [], [])


def _layout_identity(state: ring_pb2.GetRingStateResponse) -> tuple[int, int, int]:
    return (state.cluster_id, state.epoch, state.digest)


def _most_common_layout(
    states: Sequence[ring_pb2.GetRingStateResponse],
) -> ring_pb2.GetRingStateResponse:
    """Return a ring state with the layout that most nodes have. A tie goes to the newest layout."""
    votes = Counter(map(_layout_identity, states))
    return max(states, key=lambda s: (votes[_layout_identity(s)], s.epoch, s.digest))


def _summarize(
    health: Health, nodes: Sequence[NodeReport], effects: Sequence[str], problems: Sequence[str]
) -> str:
    """Return the summary line: the health, the node count, the effect on keys, and the first
    problems.
    """
    down = sum(node.state == "down" for node in nodes)
    count = len(nodes)
    node_count = f"{down} of {count} nodes down" if down else f"{count} of {count} nodes up"
    parts = [f"{health.name} - {node_count}", *effects, *problems[:PROBLEMS_MAX]]
    if len(problems) > PROBLEMS_MAX:
        parts.append(f"and {len(problems) - PROBLEMS_MAX} more")
    return "; ".join(parts)


def _describe_hints(nodes: Sequence[NodeReport]) -> list[str]:
    """Describe the total number of pending hints for each target node, for the summary line."""
    rows: Counter[str] = Counter()
    for node in nodes:
        rows.update({hints.node: hints.rows for hints in node.hints})
    counts = [
        f"{count:,} {'hint' if count == 1 else 'hints'} for {node}"
        for node, count in sorted(rows.items())
    ]
    return [", ".join(counts)] if counts else []


def _describe_blocked_gc(nodes: Sequence[NodeReport]) -> list[str]:
    """Describe how many tombstones cannot be purged and which nodes block that, for the summary
    line.
    """
    blockers = sorted({name for node in nodes for name in node.gc_waits_for})
    count = sum(sum(n.tombstones_waiting.values()) for n in nodes if n.gc_waits_for)
    if not blockers:
        return []
    noun = "tombstone waits" if count == 1 else "tombstones wait"
    return [f"{count:,} {noun} for {', '.join(blockers)}"]


def _describe_agreement(layout: ring_pb2.GetRingStateResponse, nodes: Sequence[NodeReport]) -> str:
    digest = f"{layout.digest:016x}"
    agreeing = sum(node.layout_digest == digest for node in nodes)
    return f"layout {layout.epoch} agreed by {agreeing}/{len(nodes)}"
