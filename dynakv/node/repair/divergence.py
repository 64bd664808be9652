"""Detects replicas that still differ after anti-entropy has tried several times to repair them.

Replicas differ all the time, because writes reach them at different moments. A difference matters
only if repair does not remove it. A Merkle leaf is the XOR of its records' checksums, so the XOR of
two replicas' leaves depends only on the records in which they differ. Writes that reach both
replicas do not change it. If an exchange finds the same XOR as the previous one, the repair in
between had no effect. A repair session that fails counts as an unsuccessful repair too.
"""

from collections.abc import Iterator

from msgspec import Struct

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.state.context import Context
from dynakv.node.state.problems import Problem, ProblemKind

_Pair = tuple[int, int, NodeId]  # The keyspace ID, the shard group and the peer.


class _Difference(Struct):
    """The difference between this node's replica of one shard group and a peer's replica."""

    leaves: dict[int, int]  # For each differing leaf, the XOR of the two replicas' values.
    failed_repairs: int  # The number of consecutive repairs after which the replicas differed.
    failure: str = ""  # The reason why the latest repair session failed, if it did.


class DivergenceAlarm:
    """Counts the unsuccessful repairs of each shard group, and reports a problem after several."""

    def __init__(self, ctx: Context) -> None:
        """Start without known differences, and register the check with the node's problems."""
        self._ctx = ctx
        self._differences: dict[_Pair, _Difference] = {}
        ctx.problems.add_check(self._find_problems)

    def record_equal(self, pair: _Pair) -> None:
        """Record that an exchange found nothing to repair in a (keyspace ID, group, peer)."""
        self._differences.pop(pair, None)

    def record_difference(self, pair: _Pair, leaves: dict[int, int]) -> None:
        """Record the leaves that are about to be repaired, each with the XOR of its values."""
        last = self._differences.get(pair)
        failed_repairs = 0
        if last is not None and (last.failure or last.leaves.items() & leaves.items()):
            failed_repairs = last.failed_repairs + 1
        self._differences[pair] = _Difference(leaves, failed_repairs, last.failure if last else "")

    def record_repair(self, pair: _Pair, failure: str) -> None:
        """Record the end of a repair session. `failure` is empty if the session succeeded."""
        if pair in self._differences:
            self._differences[pair].failure = failure

    def needs_recheck(self, peer: NodeId) -> bool:
        """Return True if a repair with this peer was unsuccessful, and no later one succeeded."""
        self._differences = {p: d for p, d in self._differences.items() if self._is_shared(p)}
        return any(
            pair[2] == peer and (difference.failed_repairs or difference.failure)
            for pair, difference in self._differences.items()
        )

    def _is_shared(self, pair: _Pair) -> bool:
        keyspace, group, peer = pair
        placement = self._ctx.topology.by_id.get(keyspace)
        return (
            placement is not None
            and placement.replicates(group)
            and peer in placement.replicas[group]
        )

    def _find_problems(self) -> Iterator[Problem]:
        by_peer: dict[NodeId, list[_Pair]] = {}
        for pair, difference in self._differences.items():
            is_persistent = difference.failed_repairs >= limits.repair.FAILED_REPAIRS_MAX
            if is_persistent and self._is_shared(pair):
                by_peer.setdefault(pair[2], []).append(pair)
        for peer, pairs in sorted(by_peer.items()):
            keyspace, group, _ = pairs[0]
            first = self._differences[pairs[0]]
            name = self._ctx.topology.by_id[keyspace].name
            yield Problem(
                ProblemKind.REPLICAS_DIVERGE,
                f"diverges from {peer} in {len(pairs):,} shard group(s): group {group} of keyspace"
                f" {name} still differs after {first.failed_repairs} repairs"
                f" ({first.failure or 'the repairs did not change the Merkle trees'})",
            )
