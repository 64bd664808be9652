"""Compute how many shard groups each node should replicate, from its weight and zone.

A node's *share* is the fraction of all groups that it should have. Shares are proportional to the
weights, subject to two constraints: a node has at most one replica of a group, and each zone gets
its *quota* of every group's replicas. A node that is alone in its zone may therefore have a larger
share than its weight suggests.

Two limits are derived from the shares. The *cap*, `ceil(1.10 * share * groups)`, is never exceeded.
If the groups are already placed, the *target* is the number that each node should end up with, so
that no more data is copied than the change in shares requires.

This module only does the arithmetic. `core/topology/ring.py` chooses the groups.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from fractions import Fraction
from heapq import heapify, heappop, heapreplace
from math import floor
from typing import Final

from msgspec import Struct

# A node's cap as a percentage of its share. A lower cap moves more data when a node joins, and a
# higher one balances less evenly.
CAP_PERCENT: Final = 110


class NodeCapacity(Struct, frozen=True):
    """A node with the zone and weight that determine its share of the data."""

    node_id: str
    zone: str
    weight: int


class CurrentPlacement(Struct, frozen=True):
    """The existing placement of a keyspace, with the nodes and replica count it was made for."""

    nodes: Sequence[NodeCapacity]
    n: int
    replicas: Sequence[Sequence[str]]  # per group; it may include nodes that are leaving


def caps_of(nodes: Sequence[NodeCapacity], groups: int, n: int) -> dict[str, int]:
    """Return the maximum number of shard groups for each node with a positive weight."""
    return {
        node_id: min(groups, -(-share * groups * CAP_PERCENT // 100))
        for node_id, share in shares_of(nodes, n).items()
    }


def shares_of(nodes: Sequence[NodeCapacity], n: int) -> dict[str, Fraction]:
    """Return the fraction of all shard groups that each node with a positive weight should have.

    Shares are proportional to the weights, except that each group's replicas must be spread evenly
    over the zones, and no node gets a group twice. Each share is in the range (0, 1], and they add
    up to `n`.
    """
    data_nodes = [node for node in nodes if node.weight > 0]
    zones = group_by_zone(data_nodes)
    quotas, _ = zone_quotas(zones, n)
    per_zone = _water_fill(
        {zone: sum(node.weight for node in members) for zone, members in zones.items()},
        quotas,
        {zone: min(quotas[zone] + 1, len(members)) for zone, members in zones.items()},
        Fraction(n),
    )
    shares: dict[str, Fraction] = {}
    for zone, members in zones.items():
        weights = {node.node_id: node.weight for node in members}
        shares |= _water_fill(
            weights, dict.fromkeys(weights, 0), dict.fromkeys(weights, 1), per_zone[zone]
        )
    return shares


def targets_of(
    nodes: Sequence[NodeCapacity], groups: int, n: int, current: CurrentPlacement
) -> dict[str, int]:
    """Return how many groups each node should have after a change, staying close to `current`.

    The targets add up to `groups * n` and respect each node's maximum (`caps_of`), and a placement
    exists that meets both the targets and the even spread of replicas over zones.

    Each node starts from the number of groups that it has. If its fair share rises, it gains the
    difference, but does not exceed its share; a new node therefore gets exactly its share. These
    groups come from the most loaded nodes, and groups that become free go to the least loaded ones,
    with load measured relative to the share. A node that was already below its share is not topped
    up, so that a change moves no more data than necessary.
    """
    zones = group_by_zone([node for node in nodes if node.weight > 0])
    quotas, extras = zone_quotas(zones, n)
    caps = caps_of(nodes, groups, n)
    shares = {node_id: share * groups for node_id, share in shares_of(nodes, n).items()}
    previous_shares = shares_of(current.nodes, current.n)
    counts = Counter(node_id for replicas in current.replicas for node_id in replicas)
    preferred = {
        node_id: min(
            caps[node_id],
            _grow_target(counts[node_id], share, share - previous_shares.get(node_id, 0) * groups),
        )
        for node_id, share in shares.items()
    }
    # Divide among the zones first, because the quota bounds a zone's total whatever its nodes have.
    names = {zone: [node.node_id for node in members] for zone, members in zones.items()}
    replicas_max = {z: min(quotas[z] + bool(extras), len(members)) for z, members in zones.items()}
    per_zone = _apportion(
        {z: sum((shares[name] for name in names[z]), Fraction()) for z in zones},
        {z: sum(preferred[name] for name in names[z]) for z in zones},
        {z: quotas[z] * groups for z in zones},
        {z: min(replicas_max[z] * groups, sum(caps[name] for name in names[z])) for z in zones},
        groups * n,
    )
    targets: dict[str, int] = {}
    for zone, members in names.items():
        targets |= _apportion(
            {name: shares[name] for name in members},
            preferred,
            dict.fromkeys(members, 0),
            caps,
            per_zone[zone],
        )
    return targets


def _grow_target(count: int, share: Fraction, rise: Fraction) -> int:
    """Return how many shard groups a node should have after its fair share rose by `rise`.

    This is its current `count` plus the rise, rounded, but not more than its new `share` and never
    less than `count`.
    """
    if rise <= 0 or count >= share:
        return count
    return max(count, floor(min(share, count + rise) + Fraction(1, 2)))


def _apportion(
    shares: Mapping[str, Fraction],
    preferred: Mapping[str, int],
    lows: Mapping[str, int],
    highs: Mapping[str, int],
    amount: int,
) -> dict[str, int]:
    """Divide `amount` among the keys of `shares`, keeping each part close to `preferred`.

    Each part stays between its entries in `lows` and `highs`. All shares must be positive. Takes
    O(amount * log(parts)) at worst.
    """
    parts = {k: max(lows[k], min(preferred[k], highs[k])) for k in shares}
    missing = amount - sum(parts.values())
    step, bounds = (1, highs) if missing > 0 else (-1, lows)
    # Add to the least loaded part first, and take from the most loaded part first.
    queue = [(step * parts[k] / shares[k], k) for k in shares if parts[k] != bounds[k]]
    heapify(queue)
    for _ in range(abs(missing)):
        _, k = queue[0]
        parts[k] += step
        if parts[k] == bounds[k]:
            heappop(queue)
        else:
            heapreplace(queue, (step * parts[k] / shares[k], k))
    return parts


def group_by_zone(data_nodes: Sequence[NodeCapacity]) -> dict[str, list[NodeCapacity]]:
    """Return the nodes of each zone, with zones and nodes sorted by name."""
    zones: dict[str, list[NodeCapacity]] = {}
    for candidate in sorted(data_nodes, key=lambda node: (node.zone, node.node_id)):
        zones.setdefault(candidate.zone, []).append(candidate)
    return zones


def zone_quotas(zones: Mapping[str, Sequence[NodeCapacity]], n: int) -> tuple[dict[str, int], int]:
    """Spread `n` replicas evenly over the zones.

    Returns the minimum number of a group's replicas in each zone, and the number of zones that get
    one more than their minimum.
    """
    quotas = dict.fromkeys(zones, 0)
    remaining = n
    while True:
        growing = [zone for zone, members in zones.items() if quotas[zone] < len(members)]
        if not growing or len(growing) > remaining:
            return quotas, remaining
        for zone in growing:
            quotas[zone] += 1
        remaining -= len(growing)


def _water_fill(
    weights: Mapping[str, int],
    lows: Mapping[str, int],
    highs: Mapping[str, int],
    amount: Fraction,
) -> dict[str, Fraction]:
    """Divide `amount` in proportion to the weights, keeping each part within its bounds.

    Each part is `clamp(level * weight, low, high)`, at the level where the parts add up to
    `amount`. The arithmetic is exact because caps are rounded up, so a share of 2.0000000000000004
    would allow an extra group.
    """

    def parts_at(level: Fraction) -> dict[str, Fraction]:
        return {
            k: max(Fraction(lows[k]), min(level * weight, Fraction(highs[k])))
            for k, weight in weights.items()
        }

    breakpoints = sorted(
        {Fraction(bound[k], w) for k, w in weights.items() for bound in (lows, highs)}
    )
    # The sum increases with the level, and is linear between two breakpoints.
    below = max(point for point in breakpoints if sum(parts_at(point).values()) <= amount)
    missing = amount - sum(parts_at(below).values())
    slope = sum(w for k, w in weights.items() if lows[k] <= below * w < highs[k])
    return parts_at(below + missing / slope) if missing else parts_at(below)
