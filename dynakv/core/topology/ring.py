"""Shares: how many shard groups each node should hold, by weight and zone.

A share is what weights ask for as far as the zones' quotas and "a group at most once per node" let
them. Two bounds follow from it. The cap, `ceil(1.10 x share)`, is never exceeded. And in a cluster
that already holds groups, `targets_of` says how many of them each node shall end with, so that no
more has to be copied over the network than the change of shares asks for.

Pure arithmetic; which groups these are is for `core/topology/ring.py`.

Placement: which nodes should hold each shard group of a keyspace.

Consistent hashing with bounded loads (Karger et al. 1997; Mirrokni, Thorup and Zadimoghaddam,
"Consistent Hashing with Bounded Loads", 2016) over equal arcs of the 64-bit ring. Every node
places vnodes, in proportion to its weight; a group walks them clockwise from the start of its arc
and takes distinct nodes, spread over the zones as evenly as possible, and passes nodes that are
full. Full is `ceil(1.10 x share)`, where the share is what zones and weights allow: a lone node in
a zone of its own holds more than its weight says.

Where groups are held already, as few as possible move: every replica stays that may, the rest of
its groups go where the walk leads, and who has less than its share (a newcomer has nothing) takes
groups from those that hold most, those first that its own vnodes are nearest to. With nothing held
this is the plain walk, so a first placement and a change are the same code. `docs/ring.md` has the
measured balance and movement.

The function only proposes: the layout stores the replicas of every group, so two versions of this
code never disagree about where a record lives. Nothing here knows about epochs or moves.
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

CAP_PERCENT: Final = 110  # of a node's share; tighter moves more on a join, looser balances less


class NodeCapacity(Struct, frozen=True):
    """A node that may hold data; weight 0 holds none."""

    node_id: str
    zone: str
    weight: int


class CurrentPlacement(Struct, frozen=True):
    """Where the groups of a keyspace are now, and who shared them."""

    nodes: Sequence[NodeCapacity]
    n: int
    replicas: Sequence[Sequence[str]]  # of each group; some may be no candidates any more


def caps_of(candidates: Sequence[NodeCapacity], groups: int, n: int) -> dict[str, int]:
    """Return for each node with a weight the greatest number of groups it may be given."""
    return {
        node_id: min(groups, -(-share * groups * CAP_PERCENT // 100))
        for node_id, share in shares_of(candidates, n).items()
    }


def shares_of(candidates: Sequence[NodeCapacity], n: int) -> dict[str, Fraction]:
    """Return for each node with a weight the fraction of all groups it should hold: 0 < share <= 1.

    Shares follow the weights as far as the zones' quotas and "a group at most once per node" let
    them; they add up to `n`.
    """
    holders = [c for c in candidates if c.weight > 0]
    zones = _group_by_zone(holders)
    quotas, _ = _zone_quotas(zones, n)
    per_zone = _water_fill(
        {zone: sum(c.weight for c in members) for zone, members in zones.items()},
        quotas,
        {zone: min(quotas[zone] + 1, len(members)) for zone, members in zones.items()},
        Fraction(n),
    )
    shares: dict[str, Fraction] = {}
    for zone, members in zones.items():
        weights = {c.node_id: c.weight for c in members}
        shares |= _water_fill(
            weights, dict.fromkeys(weights, 0), dict.fromkeys(weights, 1), per_zone[zone]
        )
    return shares


def targets_of(
    candidates: Sequence[NodeCapacity], groups: int, n: int, placed: CurrentPlacement
) -> dict[str, int]:
    """Return for each node with a weight how many groups it shall hold, near what it holds.

    They add up to `groups x n`, stay within the caps, and some placement that spreads the replicas
    over the zones has them. A node keeps what it holds. Where its share rises it gets as much more,
    but not more than its share: a newcomer gets just that. What this takes comes from the nodes
    that hold most, and what became free goes to those that hold least, as measured by their shares.
    Nodes that were below their share before are not brought up to it: a change moves no more than
    it must.
    """
    zones = _group_by_zone([c for c in candidates if c.weight > 0])
    quotas, extras = _zone_quotas(zones, n)
    caps = caps_of(candidates, groups, n)
    shares = {node_id: share * groups for node_id, share in shares_of(candidates, n).items()}
    former = shares_of(placed.nodes, placed.n)
    held = Counter(node_id for replicas in placed.replicas for node_id in replicas)
    wanted = {
        node_id: min(
            caps[node_id],
            _grow_target(held[node_id], share, share - former.get(node_id, 0) * groups),
        )
        for node_id, share in shares.items()
    }
    # First the zones: a zone's sum is bound by its quota, whatever its nodes hold.
    names = {zone: [c.node_id for c in members] for zone, members in zones.items()}
    most = {z: min(quotas[z] + bool(extras), len(members)) for z, members in zones.items()}
    per_zone = _apportion(
        {z: sum((shares[name] for name in names[z]), Fraction()) for z in zones},
        {z: sum(wanted[name] for name in names[z]) for z in zones},
        {z: quotas[z] * groups for z in zones},
        {z: min(most[z] * groups, sum(caps[name] for name in names[z])) for z in zones},
        groups * n,
    )
    targets: dict[str, int] = {}
    for zone, members in names.items():
        targets |= _apportion(
            {name: shares[name] for name in members},
            wanted,
            dict.fromkeys(members, 0),
            caps,
            per_zone[zone],
        )
    return targets


def _grow_target(held: int, share: Fraction, rise: Fraction) -> int:
    """Return what is held and what a rising share adds, to the nearest whole group."""
    if rise <= 0 or held >= share:
        return held
    return max(held, floor(min(share, held + rise) + Fraction(1, 2)))


def _apportion(
    shares: Mapping[str, Fraction],
    wanted: Mapping[str, int],
    lows: Mapping[str, int],
    highs: Mapping[str, int],
    amount: int,
) -> dict[str, int]:
    """Divide `amount` by the keys of `shares`, each part near what is wanted, from low to high.

    The shares are above 0. O(amount x log parts) at worst.
    """
    parts = {k: max(lows[k], min(wanted[k], highs[k])) for k in shares}
    missing = amount - sum(parts.values())
    step, bounds = (1, highs) if missing > 0 else (-1, lows)
    # The least loaded first where parts grow, the most loaded first where they shrink.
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


def _group_by_zone(holders: Sequence[NodeCapacity]) -> dict[str, list[NodeCapacity]]:
    zones: dict[str, list[NodeCapacity]] = {}
    for candidate in sorted(holders, key=lambda c: (c.zone, c.node_id)):
        zones.setdefault(candidate.zone, []).append(candidate)
    return zones


def _zone_quotas(zones: Mapping[str, Sequence[NodeCapacity]], n: int) -> tuple[dict[str, int], int]:
    """Return how many replicas of a group each zone holds at least, and how many hold one more."""
    quotas = dict.fromkeys(zones, 0)
    left = n
    while True:
        growing = [zone for zone, members in zones.items() if quotas[zone] < len(members)]
        if not growing or len(growing) > left:
            return quotas, left
        for zone in growing:
            quotas[zone] += 1
        left -= len(growing)


def _water_fill(
    weights: Mapping[str, int],
    lows: Mapping[str, int],
    highs: Mapping[str, int],
    amount: Fraction,
) -> dict[str, Fraction]:
    """Divide `amount` in proportion to the weights, each part kept within its low and high.

    The parts are `clamp(level x weight, low, high)` for the one level at which they add up. Exact,
    because a cap rounds up: a share of 2.0000000000000004 must not buy another group.
    """

    def at(level: Fraction) -> dict[str, Fraction]:
        return {
            k: max(Fraction(lows[k]), min(level * weight, Fraction(highs[k])))
            for k, weight in weights.items()
        }

    marks = sorted({Fraction(bound[k], w) for k, w in weights.items() for bound in (lows, highs)})
    # The sum rises with the level and is linear between two marks.
    below = max(mark for mark in marks if sum(at(mark).values()) <= amount)
    missing = amount - sum(at(below).values())
    slope = sum(w for k, w in weights.items() if lows[k] <= below * w < highs[k])
    return at(below + missing / slope) if missing else at(below)


# A placement, what goes into it and what judges it.
__all__ = ("CurrentPlacement", "NodeCapacity", "propose_placement", "shares_of", "vnodes_of")


def vnodes_of(node_id: str, weight: int) -> list[int]:
    """Return the points that a node places on the 64-bit ring, in no particular order."""
    name = node_id.encode()
    return [
        xxh3_64_intdigest(name + i.to_bytes(4, "little"))
        for i in range(limits.VNODES_PER_WEIGHT * weight)
    ]


def propose_placement(
    candidates: Sequence[NodeCapacity],
    groups: int,
    n: int,
    placed: CurrentPlacement | None = None,
) -> list[tuple[str, ...]]:
    """Return the `n` distinct nodes of each of the `groups` equal arcs of the ring.

    `placed` is where they are now; None if nothing is placed yet. A replica that stays keeps its
    place before those that come.

    The same for every order of `candidates`. Nodes with weight 0 hold nothing; at least `n` must
    have a weight. No node is above its cap (`caps_of`). Costs about 10 us a group, more where a
    zone is so light that the walk to it is long.
    """
    holders = sorted((c for c in candidates if c.weight > 0), key=lambda c: c.node_id)
    assert len({c.node_id for c in holders}) == len(holders)
    assert 1 <= n <= len(holders)
    assert placed is None or len(placed.replicas) == groups
    try:
        return _Placement(holders, groups, n, placed).run()
    # rare, with very few groups: what is kept leaves no place for the rest
    except _NoAugmentingPathError:
        return _Placement(holders, groups, n, None).run()


class _NoAugmentingPathError(Exception):
    """No chain of replicas handed on leads to a node with room."""


class _Placement:
    """One run of the algorithm: keep, walk, complete what is short, level what is uneven.

    `free_slots` is how many more groups a node may take. Only `_keep` makes it negative, where a
    node holds more than it shall; `_rebalance` ends that.
    """

    def __init__(
        self, holders: Sequence[NodeCapacity], groups: int, n: int, placed: CurrentPlacement | None
    ) -> None:
        zones = _group_by_zone(holders)
        self.n = n
        self.zone_of = {c.node_id: c.zone for c in holders}
        self.quotas, self.extras = _zone_quotas(zones, n)
        self.current = placed.replicas if placed else ()
        self.current_nodes = frozenset(chain.from_iterable(self.current))
        caps = caps_of(holders, groups, n)
        self.free_slots = targets_of(holders, groups, n, placed) if placed else dict(caps)
        self.slots_below_cap = {
            node_id: caps[node_id] - self.free_slots[node_id] for node_id in caps
        }
        self.chosen: list[list[str]] = [[] for _ in range(groups)]
        self.ring = SortedList(
            # A token that two nodes share goes to the lesser id: never to who joined first.
            (token, c.node_id)
            for c in holders
            for token in vnodes_of(c.node_id, c.weight)
        )

    def run(self) -> list[tuple[str, ...]]:
        """Return the replicas of every group; callable once."""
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
        """Yield the owner of each vnode, clockwise from the start of the group's arc."""
        start = (group << 64) // len(self.chosen)
        for _, node_id in chain(self.ring.irange((start,)), self.ring.irange(maximum=(start,))):
            yield node_id

    def _keep(self, group: int, replicas: Sequence[str]) -> None:
        """Keep as many replicas as the zones allow; where some must go, those with least room."""
        kept: list[str] = []
        for node_id in sorted(
            (r for r in replicas if r in self.free_slots), key=lambda r: -self.free_slots[r]
        ):
            if len(kept) < self.n and self._fits(kept, node_id):
                kept.append(node_id)
                self.free_slots[node_id] -= 1
        self.chosen[group] = [r for r in replicas if r in kept]

    def _walk(self, group: int) -> None:
        """Take the first nodes met that have room, as far as there are any.

        Where most is placed already, those with most room: taken in the order of the walk, it would
        often be left to nodes that hold the last short groups already, and others had to move.
        """
        chosen = self.chosen[group]
        if len(chosen) == self.n:
            return
        met: Iterable[str] = self._nodes_clockwise(group)
        if self.current:
            met = sorted(dict.fromkeys(met), key=lambda node_id: -self.free_slots[node_id])
        for node_id in met:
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
        """Say whether the zones allow a group to hold this node beside those chosen."""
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
        """Give a group that found only full nodes one more, by moving replicas of other groups.

        The group takes a full node, which hands another of its groups to the next node, up to one
        that has room. There always is one, since the shares are a fractional placement below the
        caps.
        """
        first = self.chosen[group]
        came: dict[str, tuple[str, int] | None] = {
            node_id: None
            for node_id in dict.fromkeys(self._nodes_clockwise(group))
            if node_id not in first and self._fits(first, node_id)
        }
        if not self._borrow_slot(first, came):
            first.append(self._augment(came, group))

    def _borrow_slot(self, chosen: list[str], fitting: Iterable[str]) -> bool:
        """Let a node below its cap take what another one of its zone was meant to: that moves less.

        Say whether that was possible. Newcomers are not kept from what they were meant to get.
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
        """Let nodes with room take groups from nodes that hold more than they shall."""
        for taker in self.zone_of:
            if self.free_slots[taker] > 0 and min(self.free_slots.values()) < 0:
                self._take_groups(taker)
        for giver in self.zone_of:
            # only by way of a third: where zones leave no direct one
            while self.free_slots[giver] < 0:
                self._augment({giver: None}, None)
                self.free_slots[giver] += 1

    def _take_groups(self, taker: str) -> None:
        """Take groups in the order in which a walk comes by the taker, each from the fullest."""
        ranks = sorted((self._rank(group, taker), group) for group in range(len(self.chosen)))
        for _, group in ranks:
            chosen = self.chosen[group]
            if taker in chosen:
                continue
            for giver in sorted(chosen, key=lambda node_id: (self.free_slots[node_id], node_id)):
                if self.free_slots[giver] >= 0 or self.free_slots[taker] <= 0:
                    break
                if self._fits([c for c in chosen if c != giver], taker):
                    chosen[chosen.index(giver)] = taker
                    self.free_slots[giver] += 1
                    self.free_slots[taker] -= 1
                    break

    def _rank(self, group: int, taker: str) -> int:
        """Return how many other nodes a walk from the group's arc meets before this one."""
        met: dict[str, None] = {}
        for node_id in self._nodes_clockwise(group):
            if node_id == taker:
                break
            met[node_id] = None
        return len(met)

    def _augment(self, came: dict[str, tuple[str, int] | None], short: int | None) -> str:
        """Hand groups on from one of the nodes in `came` to one with room; return the first one.

        A shortest augmenting path, as in matroid intersection (Edmonds 1970). The group `short` is
        left alone.
        """
        queue = deque(came)
        while queue:
            giver = queue.popleft()
            if self.free_slots[giver] > 0:
                break
            for other, chosen in enumerate(self.chosen):
                if giver in chosen and other != short:
                    rest = [c for c in chosen if c != giver]
                    for taker in self.zone_of:
                        if taker not in came and taker not in rest and self._fits(rest, taker):
                            came[taker] = (giver, other)
                            queue.append(taker)
        else:
            raise _NoAugmentingPathError
        self.free_slots[giver] -= 1
        while (step := came[giver]) is not None:
            before, other = step
            self.chosen[other][self.chosen[other].index(before)] = giver
            giver = before
        return giver
