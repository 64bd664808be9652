"""Text for ring changes: the progress of a running change, and a line for each staged one.

A staged change is a membership change that is recorded but waits for `dynakv-admin ring apply`.
"""

from typing import Final

from msgspec import Struct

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
from dynakv.reports.text import format_duration
from dynakv.v1 import ring_pb2

_RATE_WINDOW_MS_MIN: Final = 1_000  # A rate that is measured over a shorter time is meaningless.


class ChangeProgress(Struct, frozen=True):
    """The progress of a ring change, in shard groups (token ranges) of all keyspaces."""

    summary: str
    groups: int
    groups_moved: int
    reverting: bool
    leaving: list[str]
    waits_for: list[str]  # Nodes that have to receive shard groups but are down.
    blocked_keyspaces: list[str]  # Keyspaces in which a moving group has no quorum.
    # None if it is unknown, or if the target has changed since the start.
    elapsed_ms: int | None = None
    groups_per_second: float | None = None  # The average rate, or None if it is not known yet.
    remaining_ms: int | None = None  # An estimate from that rate.


def change_progress(state: ring_pb2.GetRingStateResponse) -> ChangeProgress | None:
    """Return the progress of the running ring change in `state`, or None if there is none."""
    if not state.HasField("change"):
        return None
    change = state.change
    receivers = _receiving_nodes(state)
    down = [m.node_id for m in state.members if m.state == ring_pb2.MEMBER_STATE_DOWN]
    rate_is_known = change.elapsed_ms >= _RATE_WINDOW_MS_MIN
    rate = change.groups_arrived * 1000 / change.elapsed_ms if rate_is_known else 0.0
    remaining = change.groups - change.groups_arrived
    progress = ChangeProgress(
        "",
        change.groups,
        change.groups_arrived,
        change.reverting,
        list(change.leaving),
        [node for node in down if node in receivers],
        _blocked_keyspaces(state),
        change.elapsed_ms or None,
        round(rate, 1) if rate else None,
        round(remaining * 1000 / rate) if rate else None,
    )
    return ChangeProgress(
        _summarize(progress), *(getattr(progress, f) for f in progress.__struct_fields__[1:])
    )


def _receiving_nodes(state: ring_pb2.GetRingStateResponse) -> set[str]:
    """Return the IDs of the nodes that still have to receive shard groups."""
    return {
        state.members[index].node_id
        for keyspace in state.keyspaces
        for current, target in zip(keyspace.groups, keyspace.destinations, strict=True)
        for index in target.replicas
        if index not in current.replicas
    }


def _blocked_keyspaces(state: ring_pb2.GetRingStateResponse) -> list[str]:
    """Return the keyspaces in which a moving shard group has lost a majority of its replicas.

    If the nodes that are down never return, the change cannot finish without an operator.
    """
    up = [member.state != ring_pb2.MEMBER_STATE_DOWN for member in state.members]
    return [
        keyspace.name
        for keyspace in state.keyspaces
        if any(
            set(current.replicas) != set(target.replicas)
            and sum(up[index] for index in current.replicas) < majority(len(current.replicas))
            for current, target in zip(keyspace.groups, keyspace.destinations, strict=True)
        )
    ]


def _summarize(progress: ChangeProgress) -> str:
    action = "a ring change is being reverted" if progress.reverting else "the ring is changing"
    parts = [f"{action}: {progress.groups_moved:,} of {progress.groups:,} shard groups moved"]
    if (
        progress.remaining_ms is not None
        and progress.groups_per_second
        and progress.groups_moved < progress.groups
    ):
        parts.append(
            f"{progress.groups_per_second:g} per second, about "
            f"{format_duration(progress.remaining_ms)} left"
        )
    if progress.groups_moved == progress.groups and progress.leaving:
        parts.append(f"still handing off data: {', '.join(progress.leaving)}")
    if progress.waits_for:
        verb = "is" if len(progress.waits_for) == 1 else "are"
        parts.append(f"waiting for {', '.join(progress.waits_for)}, which {verb} down")
    if progress.blocked_keyspaces:
        parts.append(
            f"some shard groups of {', '.join(progress.blocked_keyspaces)} have too few replicas up"
            " (start the nodes that are down or, if they are permanently lost, see"
            " docs/operations/recovery.md)"
        )
    return ", ".join(parts)


def describe_change(change: MemberChange) -> str:
    """Describe a membership change in a few words."""
    match change:
        case Join(member):
            zone = f", zone {member.zone}" if member.zone else ""
            return f"{member.node_id} joins ({member.address}{zone}, weight {member.weight})"
        case Leave(node_id):
            return f"{node_id} leaves"
        case Replace(node_id, member):
            return f"{member.node_id} ({member.address}) replaces {node_id}"
        case SetWeight(node_id, weight):
            return f"{node_id} gets weight {weight}"
        case SetZone(node_id, zone):
            return f"{node_id} moves to zone {zone or '(none)'}"
        case SetAddress(node_id, address):
            return f"{node_id} gets the address {address}"
