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
changes use the same code. `docs/internals/rebalancing.md` measures balance and data movement.

The result is only a proposal. The layout stores the replicas of every group, so two versions of
this code can never disagree about where a record is stored.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from sortedcontainers import SortedList
from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.core.topology.shares import (
    CurrentPlacement,
    NodeCapacity,
    caps_of,
    group_by_zone,
    targets_of,
    zone_quotas,
)


def vnodes_of(node_id: str, weight: int) -> list[int]:
    """Return the tokens of a node's vnodes on the 64-bit ring, in no particular order."""
    name = node_id.encode()
    return [
        xxh3_64_intdigest(name + i.to_bytes(4, "little"))
        for i in range(limits.topology.VNODES_PER_WEIGHT * weight)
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
    """No chain of replica moves ends at a node that can take another shard group."""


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
        zones = group_by_zone(data_nodes)
        self.n = n
        self.zone_of = {node.node_id: node.zone for node in data_nodes}
        self.quotas, self.extras = zone_quotas(zones, n)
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
        """Add replicas to a shard group, from the first nodes on the ring that have capacity left.

        With an existing placement, the nodes that can take the most further groups are tried first.
        In ring order, the remaining capacity would often end up on nodes that already replicate the
        last incomplete groups, and other replicas would have to move.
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
        """Return True if adding this node keeps the `chosen` replicas spread evenly over zones."""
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
        """Add one replica to a shard group although every suitable node is at its load limit.

        The group takes a full node, which passes one of its other groups to another node, and so on
        until a node below its limit is reached. For a new keyspace such a path always exists,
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
        """Try to complete a shard group by moving spare capacity between two nodes of one zone.

        A replica in `chosen` that could take more groups gives up one of them. A node from
        `fitting` then joins `chosen`, although it has reached its target load, provided that it
        stays within its hard limit. This moves less data than shifting the replicas of other
        groups. New nodes never give up capacity, so they still get their full share.

        Returns True if a node was added to `chosen`.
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
        """Move shard groups from nodes above their target load to nodes below it."""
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
        """Make room for one more shard group on a node in `parents`, and return that node.

        The node passes one of its groups to another node, which may pass one on in turn.

        This is a breadth-first search for a shortest augmenting path, as in matroid intersection
        (Edmonds 1970). The path ends at a node that can take another group.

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
