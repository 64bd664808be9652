"""Choose the replicas of each shard group by consistent hashing with bounded loads.

See Karger et al. (1997), and Mirrokni, Thorup and Zadimoghaddam, "Consistent Hashing with Bounded
Loads" (2016).

Shard groups are equal ranges of the 64-bit token ring. Each node places vnodes on the ring in
proportion to its weight. To find a group's replicas, the algorithm walks the vnodes clockwise from
the start of the group's range. It picks distinct nodes, spreads them over the zones as evenly as
possible, and skips nodes that have reached their cap. The cap is 110 % of the node's fair share
(see `core/topology/shares.py`).

If the groups are already placed, as few replicas as possible move. Existing replicas are kept where
the zones allow it, and the walk fills the gaps. A node that is below its share, such as a new one,
then takes groups from the most loaded nodes, starting with the groups closest to its own vnodes.
Without an existing placement this reduces to the plain walk, so the first placement and later
changes use the same code. `docs/ring.md` has measurements of balance and data movement.

The result is only a proposal. The layout stores the replicas of every group, so two versions of
this code can never disagree about where a record is stored.
"""

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from fractions import Fraction
from heapq import heapify, heappop, heapreplace
from itertools import chain
from math import floor
from typing import Final

from msgspec import Struct
from sortedcontainers import SortedList
from xxhash import xxh3_64_intdigest

from dynakv import limits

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

    Shares are proportional to the weights, as far as the zone quotas allow and no node gets a group
    twice. Each share is in the range (0, 1], and they add up to `n`.
    """
    data_nodes = [node for node in nodes if node.weight > 0]
    zones = _group_by_zone(data_nodes)
    quotas, _ = _zone_quotas(zones, n)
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

    The targets add up to `groups * n` and respect the caps, and a placement exists that meets both
    the targets and the zone quotas.

    Each node starts from the number of groups that it has. If its share rises, it gains the
    difference, but does not exceed its share; a new node therefore gets exactly its share. These
    groups come from the most loaded nodes, and groups that become free go to the least loaded ones,
    with load measured relative to the share. A node that was already below its share is not topped
    up, so that a change moves no more data than necessary.
    """
    zones = _group_by_zone([node for node in nodes if node.weight > 0])
    quotas, extras = _zone_quotas(zones, n)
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
    """Return a node's group count plus the rise of its share, rounded and limited to its share."""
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


def _group_by_zone(data_nodes: Sequence[NodeCapacity]) -> dict[str, list[NodeCapacity]]:
    zones: dict[str, list[NodeCapacity]] = {}
    for candidate in sorted(data_nodes, key=lambda node: (node.zone, node.node_id)):
        zones.setdefault(candidate.zone, []).append(candidate)
    return zones


def _zone_quotas(zones: Mapping[str, Sequence[NodeCapacity]], n: int) -> tuple[dict[str, int], int]:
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


# A placement, what goes into it and what judges it.
__all__ = ("CurrentPlacement", "NodeCapacity", "propose_placement", "shares_of", "vnodes_of")


def vnodes_of(node_id: str, weight: int) -> list[int]:
    """Return the tokens of a node's vnodes on the 64-bit ring, in no particular order."""
    name = node_id.encode()
    return [
        xxh3_64_intdigest(name + i.to_bytes(4, "little"))
        for i in range(limits.VNODES_PER_WEIGHT * weight)
    ]


def propose_placement(
    nodes: Sequence[NodeCapacity],
    groups: int,
    n: int,
    current: CurrentPlacement | None = None,
) -> list[tuple[str, ...]]:
    """Choose `n` distinct replicas for each shard group.

    No node gets more groups than its cap (`caps_of`). This takes about 10 us per group, and longer
    if a zone has so little weight that the walk to it is long.

    Args:
        nodes: The available nodes, in any order. At least `n` of them must have a positive weight;
            the others get no groups.
        groups: The number of shard groups.
        n: The number of replicas per group.
        current: The existing placement, or None for a new keyspace.

    Returns:
        The node IDs of each group's replicas. Replicas that are kept stay in their order, and a new
        replica is appended or takes the position of the one that it replaces.
    """
    data_nodes = sorted((node for node in nodes if node.weight > 0), key=lambda node: node.node_id)
    assert len({node.node_id for node in data_nodes}) == len(data_nodes)
    assert 1 <= n <= len(data_nodes)
    assert current is None or len(current.replicas) == groups
    try:
        return _Placement(data_nodes, groups, n, current).run()
    # In rare cases with very few groups, the kept replicas leave no valid place for the rest.
    except _NoAugmentingPathError:
        return _Placement(data_nodes, groups, n, None).run()


class _NoAugmentingPathError(Exception):
    """No sequence of replica moves ends at a node with a free slot."""


class _Placement:
    """One run of the placement algorithm.

    It keeps existing replicas, walks the ring for missing ones, completes the groups that are still
    short, and finally rebalances overloaded nodes.

    `free_slots[node]` is the number of further groups that the node may take. Only `_keep` makes it
    negative, when a node has more groups than its target, and `_rebalance` corrects that.
    """

    def __init__(
        self,
        data_nodes: Sequence[NodeCapacity],
        groups: int,
        n: int,
        current: CurrentPlacement | None,
    ) -> None:
        zones = _group_by_zone(data_nodes)
        self.n = n
        self.zone_of = {node.node_id: node.zone for node in data_nodes}
        self.quotas, self.extras = _zone_quotas(zones, n)
        self.current = current.replicas if current else ()
        self.current_nodes = frozenset(chain.from_iterable(self.current))
        caps = caps_of(data_nodes, groups, n)
        self.free_slots = targets_of(data_nodes, groups, n, current) if current else dict(caps)
        self.slots_below_cap = {
            node_id: caps[node_id] - self.free_slots[node_id] for node_id in caps
        }
        self.chosen: list[list[str]] = [[] for _ in range(groups)]
        self.ring = SortedList(
            # If two vnodes have the same token, the smaller node ID wins, regardless of join order.
            (token, node.node_id)
            for node in data_nodes
            for token in vnodes_of(node.node_id, node.weight)
        )

    def run(self) -> list[tuple[str, ...]]:
        """Return the replicas of every group. This may be called only once."""
        for group, replicas in enumerate(self.current):
            self._keep(group, replicas)
        for group in range(len(self.chosen)):
            self._walk(group)
        for group, chosen in enumerate(self.chosen):
            while len(chosen) < self.n:
                self._complete(group)
        self._rebalance()
        return [tuple(chosen) for chosen in self.chosen]

    def _nodes_clockwise(self, group: int) -> Iterator[str]:
        """Yield the owner of each vnode, clockwise from the start of the group's token range."""
        start = (group << 64) // len(self.chosen)
        for _, node_id in chain(self.ring.irange((start,)), self.ring.irange(maximum=(start,))):
            yield node_id

    def _keep(self, group: int, replicas: Sequence[str]) -> None:
        """Keep as many of a group's replicas as the zones allow, dropping the most loaded first."""
        kept: list[str] = []
        for node_id in sorted(
            (r for r in replicas if r in self.free_slots), key=lambda r: -self.free_slots[r]
        ):
            if len(kept) < self.n and self._fits(kept, node_id):
                kept.append(node_id)
                self.free_slots[node_id] -= 1
        self.chosen[group] = [r for r in replicas if r in kept]

    def _walk(self, group: int) -> None:
        """Fill a group with the first nodes on the ring that have a free slot, if there are enough.

        With an existing placement, the nodes with the most free slots are tried first. In ring
        order, the remaining slots would often end up on nodes that already replicate the last
        incomplete groups, and other replicas would have to move.
        """
        chosen = self.chosen[group]
        if len(chosen) == self.n:
            return
        order: Iterable[str] = self._nodes_clockwise(group)
        if self.current:
            order = sorted(dict.fromkeys(order), key=lambda node_id: -self.free_slots[node_id])
        for node_id in order:
            if (
                self.free_slots[node_id] > 0
                and node_id not in chosen
                and self._fits(chosen, node_id)
            ):
                chosen.append(node_id)
                self.free_slots[node_id] -= 1
                if len(chosen) == self.n:
                    return

    def _fits(self, chosen: Sequence[str], node_id: str) -> bool:
        """Return True if the zone quotas allow adding this node to the `chosen` replicas."""
        zone_of, quotas = self.zone_of, self.quotas
        zone = zone_of[node_id]
        counts = {zone: 0}
        for node in chosen:
            counts[zone_of[node]] = counts.get(zone_of[node], 0) + 1
        if counts[zone] < quotas[zone]:
            return True
        if counts[zone] > quotas[zone]:
            return False
        return sum(count > quotas[z] for z, count in counts.items()) < self.extras

    def _complete(self, group: int) -> None:
        """Add one replica to a group for which the walk found only full nodes.

        The group takes a full node, which passes one of its other groups to another node, and so on
        until a node with a free slot is reached. For a new keyspace such a path always exists,
        because the shares form a fractional placement within the caps.
        """
        chosen = self.chosen[group]
        parents: dict[str, tuple[str, int] | None] = {
            node_id: None
            for node_id in dict.fromkeys(self._nodes_clockwise(group))
            if node_id not in chosen and self._fits(chosen, node_id)
        }
        if not self._borrow_slot(chosen, parents):
            chosen.append(self._augment(parents, group))

    def _borrow_slot(self, chosen: list[str], fitting: Iterable[str]) -> bool:
        """Try to add a node that is below its cap, using a free slot of another node in its zone.

        This moves less data than an augmenting path. New nodes never lend their slots, so they
        still get their full share. Returns True if a node was added to `chosen`.
        """
        for lender in sorted(chosen, key=lambda node_id: -self.free_slots[node_id]):
            if self.free_slots[lender] <= 0 or lender not in self.current_nodes:
                continue
            for taker in fitting:
                if self.slots_below_cap[taker] > 0 and self.zone_of[taker] == self.zone_of[lender]:
                    self.slots_below_cap[taker] -= 1
                    self.slots_below_cap[lender] += 1
                    self.free_slots[lender] -= 1
                    chosen.append(taker)
                    return True
        return False

    def _rebalance(self) -> None:
        """Move groups from nodes that are above their target to nodes that have free slots."""
        for taker in self.zone_of:
            if self.free_slots[taker] > 0 and min(self.free_slots.values()) < 0:
                self._take_groups(taker)
        for giver in self.zone_of:
            # The zones allow no direct move, so go through another node.
            while self.free_slots[giver] < 0:
                self._augment({giver: None}, None)
                self.free_slots[giver] += 1

    def _take_groups(self, taker: str) -> None:
        """Move groups from overloaded nodes to `taker`, those closest to its vnodes first."""
        ranks = sorted((self._rank(group, taker), group) for group in range(len(self.chosen)))
        for _, group in ranks:
            chosen = self.chosen[group]
            if taker in chosen:
                continue
            for giver in sorted(chosen, key=lambda node_id: (self.free_slots[node_id], node_id)):
                if self.free_slots[giver] >= 0 or self.free_slots[taker] <= 0:
                    break
                if self._fits([node for node in chosen if node != giver], taker):
                    chosen[chosen.index(giver)] = taker
                    self.free_slots[giver] += 1
                    self.free_slots[taker] -= 1
                    break

    def _rank(self, group: int, taker: str) -> int:
        """Return how many other nodes the ring walk for a group passes before `taker`."""
        passed: dict[str, None] = {}
        for node_id in self._nodes_clockwise(group):
            if node_id == taker:
                break
            passed[node_id] = None
        return len(passed)

    def _augment(self, parents: dict[str, tuple[str, int] | None], fixed_group: int | None) -> str:
        """Free a slot on one of the start nodes by shifting replicas, and return that node.

        This is a breadth-first search for a shortest augmenting path, as in matroid intersection
        (Edmonds 1970). The path ends at a node with a free slot.

        Args:
            parents: The start nodes, each mapped to None. The search adds every node that it
                reaches, mapped to the node and the group that it would take over.
            fixed_group: A group whose replicas must not be moved, or None.
        """
        queue = deque(parents)
        while queue:
            giver = queue.popleft()
            if self.free_slots[giver] > 0:
                break
            for group, chosen in enumerate(self.chosen):
                if giver in chosen and group != fixed_group:
                    rest = [node for node in chosen if node != giver]
                    for taker in self.zone_of:
                        if taker not in parents and taker not in rest and self._fits(rest, taker):
                            parents[taker] = (giver, group)
                            queue.append(taker)
        else:
            raise _NoAugmentingPathError
        self.free_slots[giver] -= 1
        while (step := parents[giver]) is not None:
            parent, group = step
            self.chosen[group][self.chosen[group].index(parent)] = giver
            giver = parent
        return giver
