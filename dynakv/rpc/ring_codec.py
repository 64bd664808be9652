"""Changes of the ring as protobuf: from clients, between nodes, and in what GetRingState shows."""

from collections.abc import Iterable
from typing import assert_never

from dynakv.core.topology.changes import ChangeRing, RevertRing, Staged
from dynakv.core.topology.layout import (
    Join,
    Leave,
    Member,
    MemberChange,
    NodeId,
    Replace,
    SetAddress,
    SetWeight,
    SetZone,
)
from dynakv.errors import UsageError
from dynakv.v1 import ring_changes_pb2, ring_pb2


def member_message(member: Member) -> ring_pb2.Member:
    """Return a member's wire form."""
    return ring_pb2.Member(
        node_id=member.node_id,
        address=member.address,
        zone=member.zone,
        region=member.region,
        weight=member.weight,
    )


def member_of(given: ring_pb2.Member) -> Member:
    """Return a member."""
    return Member(NodeId(given.node_id), given.address, given.zone, given.region, given.weight)


def changes_out(changes: Iterable[MemberChange]) -> list[ring_pb2.MemberChange]:
    """Return the wire form of changes."""
    return [_out(change) for change in changes]


def _out(change: MemberChange) -> ring_pb2.MemberChange:
    match change:
        case Join(member):
            return ring_pb2.MemberChange(join=member_message(member))
        case Leave(node_id):
            return ring_pb2.MemberChange(leave=node_id)
        case Replace(node_id, member):
            replaced = ring_pb2.ReplaceMember(node_id=node_id, member=member_message(member))
            return ring_pb2.MemberChange(replace=replaced)
        case SetWeight(node_id, weight):
            return ring_pb2.MemberChange(weight=ring_pb2.SetWeight(node_id=node_id, weight=weight))
        case SetZone(node_id, zone):
            return ring_pb2.MemberChange(zone=ring_pb2.SetZone(node_id=node_id, zone=zone))
        case SetAddress(node_id, address):
            moved = ring_pb2.SetAddress(node_id=node_id, address=address)
            return ring_pb2.MemberChange(address=moved)
        case _:
            assert_never(change)


def changes_of(given: Iterable[ring_pb2.MemberChange]) -> tuple[MemberChange, ...]:
    """Return the changes. Raises UsageError for one that this node does not know."""
    return tuple(map(_of, given))


def _of(given: ring_pb2.MemberChange) -> MemberChange:
    match given.WhichOneof("change"):
        case "join":
            return Join(member_of(given.join))
        case "leave":
            return Leave(NodeId(given.leave))
        case "replace":
            return Replace(NodeId(given.replace.node_id), member_of(given.replace.member))
        case "weight":
            return SetWeight(NodeId(given.weight.node_id), given.weight.weight)
        case "zone":
            return SetZone(NodeId(given.zone.node_id), given.zone.zone)
        case "address":
            return SetAddress(NodeId(given.address.node_id), given.address.address)
        case _:
            raise UsageError("a change says nothing that this node knows: it may be of a newer one")


def ring_request(change: ChangeRing) -> ring_changes_pb2.ChangeRingRequest:
    """Return the wire form of what is asked."""
    return ring_changes_pb2.ChangeRingRequest(
        changes=changes_out(change.changes),
        apply=change.apply,
        force=change.force,
        if_epoch=change.if_epoch,
        alone=change.alone,
        if_staged=staged_out(change.if_staged),
    )


def revert_request(change: RevertRing) -> ring_changes_pb2.RevertRingRequest:
    """Return the wire form of what is asked."""
    return ring_changes_pb2.RevertRingRequest(
        if_epoch=change.if_epoch, if_staged=staged_out(change.if_staged)
    )


def staged_out(staged: Staged | None) -> ring_changes_pb2.StagedChanges | None:
    """Return the wire form of what somebody has seen staged."""
    return None if staged is None else ring_changes_pb2.StagedChanges(changes=changes_out(staged))


def ring_change_of(request: ring_changes_pb2.ChangeRingRequest, timeout_ms: int) -> ChangeRing:
    """Return what a request asks for. Raises UsageError."""
    changes = changes_of(request.changes)
    return ChangeRing(
        changes,
        apply=request.apply,
        alone=request.alone,
        force=request.force,
        if_epoch=request.if_epoch,
        timeout_ms=timeout_ms,
        if_staged=_staged_of(request),
    )


def revert_of(request: ring_changes_pb2.RevertRingRequest, timeout_ms: int) -> RevertRing:
    """Return what a request asks for. Raises UsageError."""
    return RevertRing(request.if_epoch, timeout_ms, _staged_of(request))


def _staged_of(
    request: ring_changes_pb2.ChangeRingRequest | ring_changes_pb2.RevertRingRequest,
) -> Staged | None:
    return changes_of(request.if_staged.changes) if request.HasField("if_staged") else None
