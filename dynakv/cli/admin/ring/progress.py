"""Changes of the ring in words: those staged, and how far the one under way is."""

from typing import Final

from msgspec import Struct

from dynakv.cli.common import formats
from dynakv.core.topology.layout import (
    Join,
    Leave,
    MemberChange,
    Replace,
    SetAddress,
    SetWeight,
    SetZone,
    majority,
)
from dynakv.v1 import ring_pb2

_SHORT_MS: Final = 1_000  # a pace over less says nothing


class Progress(Struct, frozen=True):
    """How far it is; groups are those of all keyspaces whose replicas change."""

    sentence: str
    groups: int
    arrived: int
    reverts: bool
    leaving: list[str]
    waits_for: list[str]  # members that have to take groups, and are down
    stuck: list[str]  # keyspaces of which groups that have to move lack a majority of replicas
    since_ms: int | None = None  # None: not known, or it goes elsewhere since it began
    groups_per_second: float | None = None  # on average; None: not known yet
    left_ms: int | None = None  # at that pace


def progress_of(state: ring_pb2.GetRingStateResponse) -> Progress | None:
    """Return how far a change is as the answering node sees it; None: none is under way."""
    if not state.HasField("change"):
        return None
    change = state.change
    takes = _takers(state)
    down = [m.node_id for m in state.members if m.state == ring_pb2.MEMBER_STATE_DOWN]
    long = change.elapsed_ms >= _SHORT_MS
    pace = change.groups_arrived * 1000 / change.elapsed_ms if long else 0.0
    left = change.groups - change.groups_arrived
    found = Progress(
        "",
        change.groups,
        change.groups_arrived,
        change.reverting,
        list(change.leaving),
        [node for node in down if node in takes],
        _stuck(state),
        change.elapsed_ms or None,
        round(pace, 1) if pace else None,
        round(left * 1000 / pace) if pace else None,
    )
    return Progress(_sentence(found), *(getattr(found, f) for f in found.__struct_fields__[1:]))


def _takers(state: ring_pb2.GetRingStateResponse) -> set[str]:
    """Return who holds groups in the end that it does not hold now."""
    return {
        state.members[place].node_id
        for keyspace in state.keyspaces
        for now, then in zip(keyspace.groups, keyspace.destinations, strict=True)
        for place in then.replicas
        if place not in now.replicas
    }


def _stuck(state: ring_pb2.GetRingStateResponse) -> list[str]:
    """Return the keyspaces that only an operator can help if who is down never comes back."""
    up = [member.state != ring_pb2.MEMBER_STATE_DOWN for member in state.members]
    return [
        keyspace.name
        for keyspace in state.keyspaces
        if any(
            set(now.replicas) != set(then.replicas)
            and sum(up[place] for place in now.replicas) < majority(len(now.replicas))
            for now, then in zip(keyspace.groups, keyspace.destinations, strict=True)
        )
    ]


def _sentence(p: Progress) -> str:
    what = "a change of the ring is being reverted" if p.reverts else "the ring is changing"
    parts = [f"{what}: {p.arrived:,} of {p.groups:,} shard groups have arrived"]
    if p.left_ms is not None and p.groups_per_second and p.arrived < p.groups:
        parts.append(
            f"{p.groups_per_second:g} a second, about {formats.format_duration(p.left_ms)} left"
        )
    if p.arrived == p.groups and p.leaving:
        parts.append(f"still handing over: {', '.join(p.leaving)}")
    if p.waits_for:
        verb = "is" if len(p.waits_for) == 1 else "are"
        parts.append(f"it waits for {', '.join(p.waits_for)}, which {verb} down")
    if p.stuck:
        parts.append(
            f"too few replicas are up of shard groups of {', '.join(p.stuck)}: start the others, or"
            " if they are lost for good see docs/recovery.md"
        )
    return ", ".join(parts)


def describe(change: MemberChange) -> str:
    """Return a change in words."""
    match change:
        case Join(member):
            zone = f", zone {member.zone}" if member.zone else ""
            return f"{member.node_id} joins ({member.address}{zone}, weight {member.weight})"
        case Leave(node_id):
            return f"{node_id} leaves"
        case Replace(node_id, member):
            return f"{member.node_id} ({member.address}) takes the place of {node_id}"
        case SetWeight(node_id, weight):
            return f"{node_id} gets weight {weight}"
        case SetZone(node_id, zone):
            return f"{node_id} stands in zone {zone or '(none)'}"
        case SetAddress(node_id, address):
            return f"{node_id} is reached at {address}"
