"""The state of anti-entropy repair and tombstone GC per keyspace.

Repair runs between pairs of nodes that replicate some of the same shard groups (token ranges).
Either node of a pair can start a repair, and each node reports the last complete repair that it
started. The more recent of the two counts for the pair.

The pair that was repaired longest ago gives the keyspace's last full repair: since that time, every
replica has been compared with every other replica.
"""

from collections.abc import Sequence
from itertools import combinations

from msgspec import Struct

from dynakv.reports.nodes import NodeReport
from dynakv.v1 import ring_pb2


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
    """Return the repair status of each leaderless keyspace. Raft keyspaces need no repair."""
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
