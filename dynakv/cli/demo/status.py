"""The output of the demo's `status` command.

No single node has an authoritative view, so all running nodes are queried concurrently, with a
short timeout. For each node, the table shows the state of its process and the nodes that it sees as
up. It also shows the fraction of keys that have a quorum among the nodes that it can actually
reach, which the demo computes from its own knowledge of the processes and partitions.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeAlias

from dynakv.cli.common import fanout
from dynakv.cli.common.connection import AdminConnection, NodeRoute
from dynakv.cli.demo.process import ProcessState, SupervisedNode
from dynakv.core.recipient import Recipient
from dynakv.core.topology.layout import DEFAULT_KEYSPACE, group_shift, majority, token_of
from dynakv.errors import (
    DynaKVError,
)
from dynakv.reports.ring import RingReport, build_report
from dynakv.testing.network import ProxyNetwork

# Each node's view of the ring, or None if the node did not respond.
Views: TypeAlias = Mapping[str, RingReport | None]

CONNECT_TIMEOUT_MS: Final = 500
RESPONSE_TIMEOUT_MS: Final = 1_000


async def fetch_view(endpoint: str) -> RingReport | None:
    """Return one node's view of the ring, or None if the node does not respond in time."""
    try:
        async with AdminConnection([endpoint], CONNECT_TIMEOUT_MS) as connection:
            state = await connection.ring_state(RESPONSE_TIMEOUT_MS)
            return build_report(state, DEFAULT_KEYSPACE, groups=True)
    except DynaKVError:
        return None


async def fetch_views(children: Iterable[SupervisedNode]) -> dict[str, RingReport | None]:
    """Return every running node's view of the ring by node ID, or None if it does not respond."""
    running = [c.node for c in children if c.state is ProcessState.RUNNING]
    views = await asyncio.gather(*(fetch_view(node.client) for node in running))
    return {node.node_id: view for node, view in zip(running, views, strict=True)}


def routes_to(children: Iterable[SupervisedNode]) -> dict[str, NodeRoute]:
    """Return the route to each node by its ID."""
    return {c.node.node_id: NodeRoute(Recipient(c.node.node_id), c.node.client) for c in children}


async def fetch_recovering(children: Iterable[SupervisedNode]) -> frozenset[str]:
    """Return the IDs of the running nodes that are recovering from the loss of their data."""
    running = routes_to(c for c in children if c.state is ProcessState.RUNNING)
    try:
        statuses = await fanout.call_each(running, AdminConnection.node_status, RESPONSE_TIMEOUT_MS)
    except DynaKVError:  # The demo's own user has lost its permissions.
        return frozenset()
    return frozenset(
        node
        for node, status in statuses.items()
        if not isinstance(status, str)
        and (status.recovering_groups or status.recovering_raft_groups)
    )


def up_nodes(view: RingReport) -> list[str]:
    """Return the IDs of the nodes that are up according to one node's view of the ring."""
    return [n.node for n in view.nodes if n.state == "up"]


def reachable_nodes(
    node: str, running: Iterable[str], network: ProxyNetwork | None
) -> frozenset[str]:
    """Return the running nodes that `node` can reach in both directions, including itself."""
    return frozenset(
        other
        for other in running
        if other == node
        or network is None
        or not (network.is_cut(node, other) or network.is_cut(other, node))
    )


def quorum_share(view: RingReport, up: frozenset[str]) -> float:
    """Return the fraction (0 to 1) of token ranges that have a quorum among the nodes in `up`."""
    assert view.groups is not None
    served = sum(
        len(up.intersection(group.replicas)) >= majority(len(group.replicas))
        for group in view.groups
    )
    return served / len(view.groups)


def quorum_shares(
    views: Views, network: ProxyNetwork | None, recovering: frozenset[str] = frozenset()
) -> dict[str, float]:
    """Return the fraction of keys that each responding node can serve at quorum.

    The replicas on the nodes in `recovering` do not count, because they serve no reads yet.
    """
    answering = {name: view for name, view in views.items() if view is not None}
    return {
        name: quorum_share(view, reachable_nodes(name, answering, network) - recovering)
        for name, view in answering.items()
    }


def format_status(
    children: Sequence[SupervisedNode],
    views: Views,
    network: ProxyNetwork | None,
    recovering: frozenset[str] = frozenset(),
) -> str:
    """Format the status as a health summary, one row per node, and a list of the slowed nodes."""
    shares = quorum_shares(views, network, recovering)
    rows = [["NODE", "PROCESS", "CLIENTS", "SEES UP", "KEYS WITH A QUORUM"]]
    for child in children:
        node = child.node
        process = child.state.value
        if child.state in (ProcessState.RUNNING, ProcessState.PAUSED):
            process += f" (pid {node.pid})"
        view = views.get(node.node_id)
        up, share = "-", "-"
        if view is not None:
            up, share = " ".join(up_nodes(view)), f"{100 * shares[node.node_id]:.0f} %"
        elif node.node_id in views:
            up = "no response"
        rows.append([node.node_id, process, node.client, up, share])
    widths = [max(len(row[i]) for row in rows) for i in range(len(rows[0]))]
    problems = {
        c.node.node_id: c.state.value for c in children if c.state is not ProcessState.RUNNING
    }
    problems |= dict.fromkeys(sorted(recovering), "recovering")
    problems |= {node: "unresponsive" for node, view in views.items() if view is None}
    lines = [
        summarize_health(
            problems, shares, list(network.partitions()) if network is not None else []
        )
    ]
    for row in rows:
        cells = (text.ljust(width) for text, width in zip(row, widths, strict=True))
        lines.append("  " + "  ".join(cells).rstrip())
    return "\n".join([*lines, *_slow_lines(children, network)])


def summarize_health(
    problems: Mapping[str, str], shares: Mapping[str, float], partitions: Sequence[str]
) -> str:
    """Summarize the health of the cluster in one line.

    Args:
        problems: The state of each node that is not serving, such as "killed".
        shares: The fraction of keys that each responding node can serve at quorum.
        partitions: The partitions, in the form `n1 | n2` or `n1 > n2`.
    """
    parts = [f"{node} {state}" for node, state in problems.items()]
    summary = "; ".join([*parts, f"partitioned {', '.join(partitions)}"] if partitions else parts)
    best = max(shares.values(), default=0.0)
    if not summary:
        return f"OK: {len(shares)} of {len(shares)} nodes are serving"
    if best == 1.0:
        coordinators = ", ".join(node for node, share in shares.items() if share == 1.0)
        return f"DEGRADED: {summary}; every key has a quorum via {coordinators}"
    if best > 0.0:
        return (
            f"PARTLY UNAVAILABLE: {summary}; at most {100 * best:.0f} % of the keys have a quorum"
        )
    return f"UNAVAILABLE: {summary}; no key has a quorum"


def _slow_lines(children: Sequence[SupervisedNode], network: ProxyNetwork | None) -> list[str]:
    if network is None:
        return []
    names = [c.node.node_id for c in children]
    slow = ", ".join(f"{n} +{network.delay_ms(n)} ms" for n in names if network.delay_ms(n))
    return [f"  slow: {slow}"] if slow else []


def replicas_of(view: RingReport, key: bytes) -> list[str]:
    """Return the replicas of a key. This assumes the demo's keyspace, which has no hash tags."""
    assert view.groups is not None
    group = token_of(key, hash_tags=False) >> group_shift(view.group_count)
    return view.groups[group].replicas
