"""The quorums that are lost while some nodes are down, computed from the replica placement.

`dynakv-admin status` uses this for the nodes that are down now, and `dynakv-admin what-if --down`
for the nodes that the user names.

A shard group (token range) counts as having a quorum if a majority of its current replicas is
available. During a ring change, the number of replicas can differ from the keyspace's N. Reads need
a majority too, although R can be smaller: a quorum read returns a value only once a write quorum of
replicas stores it (`node/coordinator/consistency.py`).

Hashing spreads keys evenly over a keyspace's shard groups, so the fraction of groups without a
quorum is approximately the fraction of keys without one.
"""

from collections.abc import Iterable, Sequence, Set
from typing import Final

from msgspec import Struct

from dynakv.core.topology.layout import majority
from dynakv.v1 import ring_pb2

_HUNDRED: Final = 100


class OutageImpact(Struct, frozen=True):
    """The number of shard groups (token ranges) of one keyspace that an outage affects."""

    keyspace: str
    n: int
    read_quorum: int
    write_quorum: int
    groups: int
    under_replicated: int  # At least one replica serves no reads.
    no_read_quorum: int
    no_write_quorum: int
    no_replica: int  # No replica serves reads, so even reads at level one fail.

    @property
    def loses_a_quorum(self) -> bool:
        """True if some keys cannot be read or written at level quorum."""
        return bool(self.no_read_quorum or self.no_write_quorum)


def compute_impacts(
    state: ring_pb2.GetRingStateResponse,
    down: Set[str],
    full: Set[str] = frozenset(),
    recovering: Set[str] = frozenset(),
) -> list[OutageImpact]:
    """Return the effect of an outage on each keyspace.

    Args:
        state: The cluster's members, keyspaces and replica placement.
        down: Nodes that serve neither reads nor writes.
        full: Nodes with a full or stalled disk, which serve reads but no writes.
        recovering: Nodes that serve writes, but no reads in leaderless keyspaces.
    """
    names = [member.node_id for member in state.members]
    return [
        _compute_impact(
            k, names, down, full, frozenset() if k.mode == ring_pb2.MODE_RAFT else recovering
        )
        for k in state.keyspaces
    ]


def _compute_impact(
    keyspace: ring_pb2.Keyspace,
    names: Sequence[str],
    down: Set[str],
    full: Set[str],
    recovering: Set[str],
) -> OutageImpact:
    under_replicated = no_read_quorum = no_write_quorum = no_replica = 0
    for group in keyspace.groups:
        replicas = {names[i] for i in group.replicas}
        readers = len(replicas - down - recovering)
        writers = len(replicas - down - full)
        quorum = majority(len(replicas))
        under_replicated += readers < len(replicas)
        no_read_quorum += readers < quorum
        no_write_quorum += writers < quorum
        no_replica += readers == 0
    return OutageImpact(
        keyspace.name,
        keyspace.n,
        keyspace.read_quorum,
        keyspace.write_quorum,
        len(keyspace.groups),
        under_replicated,
        no_read_quorum,
        no_write_quorum,
        no_replica,
    )


def format_percent(part: int, total: int) -> str:
    """Format `part / total` as a percentage. Only exact values are shown as 0 % or 100 %."""
    if not part:
        return "0 %"
    rounded = round(_HUNDRED * part / total)
    if not rounded:
        return "under 1 %"
    if rounded == _HUNDRED and part < total:
        return "over 99 %"
    return f"{rounded} %"


def describe_impacts(impacts: Iterable[OutageImpact]) -> str:
    """Describe the worst affected keyspace, and say how many other keyspaces lose a quorum."""
    impacts = list(impacts)
    more = sum(impact.loses_a_quorum for impact in impacts) - 1
    if more < 1:
        return _describe_worst(impacts)
    others = "1 more keyspace lacks" if more == 1 else f"{more} more keyspaces lack"
    return f"{_describe_worst(impacts)}, and {others} quorums"


def _describe_worst(impacts: Sequence[OutageImpact]) -> str:
    worst = max(
        impacts,
        key=lambda impact: (
            max(impact.no_read_quorum, impact.no_write_quorum) / max(impact.groups, 1)
        ),
    )
    scope = f" in keyspace {worst.keyspace}" if len(impacts) > 1 else ""
    read = format_percent(worst.no_read_quorum, worst.groups)
    write = format_percent(worst.no_write_quorum, worst.groups)
    if worst.no_read_quorum == worst.no_write_quorum and worst.no_read_quorum:
        return f"{write} of keys{scope} have no write quorum and no read quorum"
    if worst.no_read_quorum and worst.no_write_quorum:
        return f"{write} of keys{scope} have no write quorum, {read} no read quorum"
    if worst.no_write_quorum:
        return f"{write} of keys{scope} have no write quorum"
    if worst.no_read_quorum:
        return f"{read} of keys{scope} have no read quorum"
    if any(impact.under_replicated for impact in impacts):
        return "every key still has a quorum"
    return "all replicas of every key are up"
