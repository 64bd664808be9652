"""The overall health of the cluster, as `dynakv-admin status` and the HTTP API report it.

The health is derived from the replica placement and from the nodes that responded.
A node that did not respond counts as down even if the other nodes consider it up, because its
replicas cannot be relied on.
"""

from collections import Counter
from collections.abc import Sequence, Set
from enum import Enum
from typing import Final

from msgspec import Struct

from dynakv.core.auth.rights import NO_USERS
from dynakv.reports.nodes import NodeReport, build_node_reports
from dynakv.reports.outage import OutageImpact, compute_impacts, describe_impacts
from dynakv.reports.progress import ChangeProgress, change_progress
from dynakv.reports.raft_groups import describe_leaderless_groups
from dynakv.reports.repairs import RepairStatus, build_repair_statuses
from dynakv.reports.replies import NOT_A_CLIENT_PORT, ClusterReplies
from dynakv.v1 import ring_pb2

# The summary line includes notes and problems only while it stays within this length.
SUMMARY_CHARACTERS_MAX: Final = 140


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
    keyspaces: list[OutageImpact]
    problems: list[str]
    repairs: list[RepairStatus] = []  # One for each leaderless keyspace.
    change: ChangeProgress | None = None  # The running ring change, if any.
    in_memory: bool = False  # The nodes use the `memory` storage engine, so nothing is durable.
    notes: list[str] = []  # Remarks about the whole cluster that do not affect its health.
    cluster_version: int = 0  # The protocol version that the nodes use, or 0 if it is not known.

    @property
    def exit_code(self) -> int:
        """The exit code of the command for this health."""
        return EXIT_CODES[self.health]


def build_status(cluster: ClusterReplies) -> ClusterStatus:
    """Derive the status of the cluster from the nodes' responses."""
    states = [reply.state for reply in cluster.replies.values() if reply.state is not None]
    if not states and any(NO_USERS.reason in reply.error for reply in cluster.replies.values()):
        return _status_without_users()
    if not states:
        return _unknown_status(cluster)
    layout = _most_common_layout(states)
    nodes = build_node_reports(cluster, layout)
    down = frozenset(node.node for node in nodes if node.state == "down")
    read_only = frozenset(node.node for node in nodes if not _stores_writes(node))
    recovering = frozenset(node.node for node in nodes if node.recovering_groups)
    fully_recovering = frozenset(node.node for node in nodes if _is_fully_recovering(node, layout))
    impacts = compute_impacts(layout, down, read_only, fully_recovering)
    worst_case = compute_impacts(layout, down, read_only, recovering)
    leaderless = describe_leaderless_groups(cluster, layout)
    problems = [*leaderless]
    problems += [f"{node.node} {problem}" for node in nodes for problem in node.problems]
    if not any(n.clock_in_sync is not False for n in nodes if n.state == "up"):
        problems.insert(0, _describe_clock_outage(nodes))
        health = Health.UNAVAILABLE
    elif not any(_coordinates_writes(node) for node in nodes if node.state == "up"):
        problems.insert(0, "no node accepts writes")
        health = Health.UNAVAILABLE
    elif leaderless or any(impact.loses_a_quorum for impact in impacts):
        health = Health.UNAVAILABLE
    else:
        health = Health.DEGRADED if down or problems else Health.HEALTHY
    quorums = _describe_quorums(impacts, worst_case, recovering - fully_recovering)
    change = change_progress(layout)
    changing = [] if change is None else [change.summary]
    volatile = ["all data is in memory only"] if layout.in_memory else []
    notes = [*_describe_hints(nodes), *_describe_blocked_gc(nodes), *changing, *volatile]
    cluster_version = max((node.cluster_version for node in nodes), default=0)
    notes += _describe_upgrade(nodes, cluster_version)
    return ClusterStatus(
        health=health,
        summary=_summarize(health, nodes, quorums, problems, notes),
        layout_agreement=_describe_agreement(layout, nodes),
        cluster_id=f"{layout.cluster_id:016x}",
        epoch=layout.epoch,
        nodes=nodes,
        keyspaces=impacts,
        problems=problems,
        repairs=build_repair_statuses(layout, nodes),
        change=change,
        in_memory=layout.in_memory,
        notes=notes,
        cluster_version=cluster_version,
    )


def _stores_writes(node: NodeReport) -> bool:
    """Return False if the node's disk keeps it from counting towards write quorums."""
    return not node.disk_full and "disk_stalled" not in node.problem_kinds


def _coordinates_writes(node: NodeReport) -> bool:
    """Return False if the node rejects the writes that clients send to it."""
    return {"clock_out_of_sync", "clock_behind", "restored_alone"}.isdisjoint(node.problem_kinds)


def _is_fully_recovering(node: NodeReport, layout: ring_pb2.GetRingStateResponse) -> bool:
    """Return True if a node that lost data serves no reads for any leaderless shard group yet."""
    index = [member.node_id for member in layout.members].index(node.node)
    group_count = sum(
        index in group.replicas
        for keyspace in layout.keyspaces
        if keyspace.mode != ring_pb2.MODE_RAFT
        for group in keyspace.groups
    )
    return 0 < group_count <= node.recovering_groups


def _describe_quorums(
    impacts: list[OutageImpact],
    worst_case: list[OutageImpact],
    partly_recovering: Set[str],
) -> str:
    """Describe which keys lack a quorum, for the summary line.

    A node that has lost data reports how many shard groups it is still recovering, but not which
    ones. For the nodes in `partly_recovering`, the effect is therefore only known within bounds.
    `impacts` assumes that they serve reads for all of their shard groups, and `worst_case` that
    they serve none.
    """
    if any(impact.loses_a_quorum for impact in impacts):
        return describe_impacts(impacts)
    if any(impact.loses_a_quorum for impact in worst_case):
        return (
            "read quorums may be missing during the recovery of "
            f"{', '.join(sorted(partly_recovering))}"
        )
    return describe_impacts(worst_case)


def _describe_clock_outage(nodes: Sequence[NodeReport]) -> str:
    """Explain why no node accepts requests, given that none can verify its clock.

    Either too few nodes are up to compare clocks with a majority, or their clocks differ.
    """
    down = [node.node for node in nodes if node.state == "down"]
    if 2 * len(down) < len(nodes):
        return "all clocks are out of sync, so no node accepts requests"
    return (
        f"no node accepts requests until a majority of the {len(nodes)} nodes is up:"
        f" start {', '.join(down)}"
    )


def _status_without_users() -> ClusterStatus:
    """Return the status for the case that the nodes require a login, but have no users."""
    problem = (
        "the cluster has no admin password yet, so it rejects all requests. Set"
        " auth.admin_password_file on a node, and start a majority of the nodes. If both are done,"
        " the event admin_pending in that node's log gives the reason."
    )
    summary = "UNAVAILABLE - authentication is on, but the cluster has no admin password yet"
    return ClusterStatus(Health.UNAVAILABLE, summary, "", "", 0, [], [], [problem])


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
            f"UNKNOWN - {', '.join(peer_ports)} answered, but is not a client port"
            " (if it is a node's peer port, use the node's client port instead)"
        )
    elif cluster.tls_problem:
        summary = f"UNKNOWN - no endpoint could be reached; {cluster.tls_problem}"
    return ClusterStatus(Health.UNKNOWN, summary, "", "", 0, [], [], [])


def _layout_identity(state: ring_pb2.GetRingStateResponse) -> tuple[int, int, int]:
    return (state.cluster_id, state.epoch, state.digest)


def _most_common_layout(
    states: Sequence[ring_pb2.GetRingStateResponse],
) -> ring_pb2.GetRingStateResponse:
    """Return a response with the cluster metadata that most nodes have. The newest wins a tie."""
    votes = Counter(map(_layout_identity, states))
    return max(states, key=lambda s: (votes[_layout_identity(s)], s.epoch, s.digest))


def _summarize(
    health: Health,
    nodes: Sequence[NodeReport],
    quorums: str,
    problems: Sequence[str],
    notes: Sequence[str],
) -> str:
    """Return the summary line: health, node count, effect on keys, and what else fits."""
    down = sum(node.state == "down" for node in nodes)
    count = len(nodes)
    node_count = f"{down} of {count} nodes down" if down else f"{count} of {count} nodes up"
    summary = f"{health.name} - {node_count}; {quorums}"
    if problems:
        more = f"; and {len(problems) - 1} more" if len(problems) > 1 else ""
        detailed = f"{summary}; {problems[0]}{more}"
        counted = f"{summary}; {len(problems)} {'problems' if more else 'problem'}"
        summary = detailed if len(detailed) <= SUMMARY_CHARACTERS_MAX else counted
    for note in notes:
        if len(f"{summary}; {note}") <= SUMMARY_CHARACTERS_MAX:
            summary += f"; {note}"
    return summary


def _describe_hints(nodes: Sequence[NodeReport]) -> list[str]:
    """Describe the total number of pending hints for each target node, for the summary line."""
    rows: Counter[str] = Counter()
    for node in nodes:
        rows.update({hints.node: hints.rows for hints in node.hints})
    counts = [
        f"{count:,} {'hint' if count == 1 else 'hints'} pending for {node}"
        for node, count in sorted(rows.items())
    ]
    return [", ".join(counts)] if counts else []


def _describe_blocked_gc(nodes: Sequence[NodeReport]) -> list[str]:
    """Describe how many tombstones cannot be purged, and which nodes block that."""
    blockers = sorted({name for node in nodes for name in node.gc_waits_for})
    count = sum(sum(n.tombstones_waiting.values()) for n in nodes if n.gc_waits_for)
    if not blockers:
        return []
    noun = "tombstone" if count == 1 else "tombstones"
    return [f"GC of {count:,} {noun} is blocked by {', '.join(blockers)}"]


def _describe_upgrade(nodes: Sequence[NodeReport], cluster_version: int) -> list[str]:
    """Name the nodes that keep the cluster version from rising during an upgrade."""
    newest = max((node.newest_protocol_version for node in nodes), default=0)
    behind = [node.node for node in nodes if node.newest_protocol_version < newest]
    if newest <= cluster_version or not behind:
        return []
    return [f"the upgrade to cluster version {newest} waits for {', '.join(behind)}"]


def _describe_agreement(layout: ring_pb2.GetRingStateResponse, nodes: Sequence[NodeReport]) -> str:
    digest = f"{layout.digest:016x}"
    agreeing = sum(node.layout_digest == digest for node in nodes)
    return f"layout epoch {layout.epoch} on {agreeing} of {len(nodes)} nodes"
