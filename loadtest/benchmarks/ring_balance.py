"""Compute how evenly replicas are placed, and how much data a join or a leave moves.

This only runs the placement algorithm; no cluster is started. Each row is for one number of zones
and nodes, and shows the worst result over several sets of node names. A balance is the range of
replicas per node, relative to the node's fair share, so 1.00 to 1.00 is perfect.

* initial balance: the balance of a cluster that was created with this number of nodes.
* join copies: the replicas copied when one node joins, relative to the minimum that is
  needed. The next column is the balance after the join.
* leave copies: the replicas copied when one node then leaves, relative to the number that
  it held. The next column is the balance after the leave.
* balance after growing from 3 nodes: the balance of a cluster that reached this size one join at a
  time. The next column is "join copies" for the last of those joins.
"""

import argparse
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from dynakv.core.topology import planner
from dynakv.core.topology.layout import (
    Join,
    KeyspaceSettings,
    Layout,
    Leave,
    Member,
    MemberChange,
    NodeId,
    first_layout,
)

NODES: Final = (3, 4, 5, 6, 8, 10, 12, 16, 20, 30, 40, 50)
ZONES: Final = (1, 2, 3)
GROUPS: Final = 256
NAME_PREFIXES: Final = ("n", "node-", "kv.example.org/")
INITIAL_NODES: Final = 3


class Balance(Struct, frozen=True):
    """The smallest and largest number of replicas on a node, relative to its fair share."""

    lowest: float
    highest: float

    def __str__(self) -> str:
        """Format the range for a table cell."""
        return f"{self.lowest:.2f} to {self.highest:.2f}"


class Row(Struct, frozen=True):
    """The worst results over all sets of node names, for one number of zones and nodes."""

    zones: int
    nodes: int
    initial_balance: Balance
    join_movement: float
    balance_after_join: Balance
    leave_movement: float
    balance_after_leave: Balance
    balance_after_growth: Balance
    last_join_movement: float


def compute_rows(nodes: Sequence[int], zones: Sequence[int], groups: int) -> Iterator[Row]:
    """Yield one row per number of zones and nodes, grouped by zones."""
    for zone_count in zones:
        grown_clusters = [
            _grow_cluster(name, zone_count, groups, max(nodes)) for name in NAME_PREFIXES
        ]
        for count in nodes:
            yield _compute_row(
                count, zone_count, groups, [(g[count][0], g[count][1]) for g in grown_clusters]
            )


def format_table(rows: Sequence[Row]) -> list[str]:
    """Format the rows as a Markdown table."""
    header = (
        "zones | nodes | initial balance | join copies | balance after join | "
        f"leave copies | balance after leave | balance after growing from {INITIAL_NODES} nodes | "
        "last join copied"
    )
    cells = [
        (
            f"{r.zones} | {r.nodes} | {r.initial_balance} | {r.join_movement:.2f} | "
            f"{r.balance_after_join} | {r.leave_movement:.2f} | {r.balance_after_leave} | "
            f"{r.balance_after_growth} | {r.last_join_movement:.2f}"
        )
        for r in rows
    ]
    return [f"| {line} |" for line in (header, " | ".join(["---"] * 9), *cells)]


def _compute_row(
    count: int, zones: int, groups: int, grown_clusters: Sequence[tuple[Layout, float]]
) -> Row:
    initial_balances, join_movements, join_balances, leave_movements, leave_balances = (
        [],
        [],
        [],
        [],
        [],
    )
    for name in NAME_PREFIXES:
        members = _members(name, zones, count + 1)
        settings = [KeyspaceSettings("default", groups=groups)]
        initial_layout = first_layout(members[:-1], settings)
        change = _plan_change(initial_layout, Join(members[-1]))
        initial_balances.append(_balance(initial_layout))
        join_movements.append(_relative_movement(change))
        join_balances.append(_balance(change.after))
        leaving_id = change.after.members[0].node_id
        leave_plan = _plan_change(change.after, Leave(leaving_id))
        replica_count = planner.groups_per_node(leave_plan.before.keyspaces[0])[leaving_id]
        leave_movements.append(
            planner.count_copies(leave_plan.before.keyspaces[0], leave_plan.after.keyspaces[0])
            / replica_count
        )
        leave_balances.append(_balance(leave_plan.after))
    return Row(
        zones,
        count,
        _worst(initial_balances),
        max(join_movements),
        _worst(join_balances),
        max(leave_movements),
        _worst(leave_balances),
        _worst([_balance(layout) for layout, _ in grown_clusters]),
        max(moved for _, moved in grown_clusters),
    )


def _grow_cluster(
    name: str, zones: int, groups: int, count: int
) -> dict[int, tuple[Layout, float]]:
    """Grow a cluster to `count` nodes, one join at a time.

    Returns:
        For each cluster size, the replica placement, and the replicas that the last join copied
        relative to the minimum (0 for the initial size).
    """
    members = _members(name, zones, count)
    layout = first_layout(members[:INITIAL_NODES], [KeyspaceSettings("default", groups=groups)])
    by_size = {len(layout.members): (layout, 0.0)}
    for member in members[INITIAL_NODES:]:
        change = _plan_change(layout, Join(member))
        layout = change.after
        by_size[len(layout.members)] = (layout, _relative_movement(change))
    return by_size


def _members(name: str, zones: int, count: int) -> list[Member]:
    members = [Member(NodeId(f"{name}{i}"), f"127.0.0.1:{i}") for i in range(count)]
    return [replace(m, zone=f"z{i % zones}") for i, m in enumerate(members)]


def _plan_change(layout: Layout, change: MemberChange) -> planner.RingPlan:
    plan = planner.plan_ring_change(layout, [change])
    assert isinstance(plan, planner.RingPlan), plan
    return plan


def _relative_movement(change: planner.RingPlan) -> float:
    """Return the number of replicas that a ring change copies, divided by the minimum needed."""
    copied = planner.count_copies(change.before.keyspaces[0], change.after.keyspaces[0])
    ideal = float(planner.ideal_copies(change, change.before.keyspaces[0].settings.name))
    return copied / ideal if ideal else 0.0


def _balance(layout: Layout) -> Balance:
    keyspace = layout.keyspaces[0]
    replica_counts = planner.groups_per_node(keyspace)
    ideal = planner.ideal_loads(layout.members, keyspace)
    fractions = [float(replica_counts.get(node_id, 0) / quota) for node_id, quota in ideal.items()]
    return Balance(min(fractions), max(fractions))


def _worst(balances: Sequence[Balance]) -> Balance:
    return Balance(min(b.lowest for b in balances), max(b.highest for b in balances))


def main(arguments: Sequence[str] | None = None) -> None:
    """Compute and print the table."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.ring_balance",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--groups", type=int, default=GROUPS, help=f"number of shard groups (default: {GROUPS})"
    )
    parser.add_argument("--nodes", type=int, nargs="+", default=NODES, help="cluster sizes")
    parser.add_argument("--zones", type=int, nargs="+", default=ZONES, help="numbers of zones")
    options = parser.parse_args(arguments)
    print(*format_table(list(compute_rows(options.nodes, options.zones, options.groups))), sep="\n")


if __name__ == "__main__":
    main()
