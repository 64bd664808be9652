"""Changes of the ring as protobuf: from clients, between nodes, and in what GetRingState shows.

Changes of keyspaces and layouts as protobuf: between nodes, and from clients.

A change has one form for both: what a client asks a node is what that node hands on. A part of
`codec/frame.py`, and of the methods in `api/grpc/cluster.py`.
"""

from collections.abc import Iterable
from typing import Final, assert_never

from msgspec import UNSET, UnsetType

from dynakv.core.topology.changes import ChangeRing, LayoutChange, RevertRing, Staged
from dynakv.core.topology.keyspace_changes import AlterKeyspace, CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import (
    DEFAULT_KEYSPACE,
    ConsistencyLevel,
    Join,
    Keyspace,
    KeyspaceSettings,
    Leave,
    Member,
    MemberChange,
    Mode,
    NodeId,
    Replace,
    SetAddress,
    SetWeight,
    SetZone,
    default_groups,
)
from dynakv.errors import ErrorKind, Failure, PeerError, UsageError
from dynakv.node.messages.topology import (
    FetchLayoutRequest,
    FetchLayoutResponse,
    ProposeLayoutRequest,
    ProposeLayoutResponse,
    PushLayoutRequest,
    PushLayoutResponse,
    RebalanceStatusRequest,
    RebalanceStatusResponse,
)
from dynakv.v1 import keyspaces_pb2, node_internal_pb2, ring_changes_pb2, ring_pb2

LEVEL_TO_PROTO: Final = {
    ConsistencyLevel.ONE: ring_pb2.LEVEL_ONE,
    ConsistencyLevel.QUORUM: ring_pb2.LEVEL_QUORUM,
    ConsistencyLevel.ALL: ring_pb2.LEVEL_ALL,
}


MODE_TO_PROTO: Final = {
    Mode.LEADERLESS: ring_pb2.MODE_LEADERLESS,
    Mode.ORDERED: ring_pb2.MODE_ORDERED,
    Mode.RAFT: ring_pb2.MODE_RAFT,
}


def encode_keyspace(keyspace: Keyspace) -> ring_pb2.Keyspace:
    """Return a keyspace without its groups."""
    settings = keyspace.settings
    number = 0 if settings.name == DEFAULT_KEYSPACE else settings.redis_db
    return ring_pb2.Keyspace(
        keyspace_id=keyspace.keyspace_id,
        name=settings.name,
        mode=MODE_TO_PROTO[settings.mode],
        replicas_wanted=settings.replicas,
        n=keyspace.n,
        read_quorum=keyspace.read_quorum,
        write_quorum=keyspace.write_quorum,
        hash_tags=settings.hash_tags,
        default_level=LEVEL_TO_PROTO[settings.default_level],
        default_ttl_ms=settings.default_ttl_ms,
        group_count=settings.groups,
        epoch=keyspace.epoch,
        redis_db=number,
    )


_LEVELS_IN: Final[dict[int, ConsistencyLevel | None]] = {
    int(ring_pb2.LEVEL_UNSPECIFIED): None,
    **{int(wire): level for level, wire in LEVEL_TO_PROTO.items()},
}


def decode_level(wire: int) -> ConsistencyLevel | None:
    """Return a level, None for the keyspace's default. Raises UsageError for an unknown one."""
    try:
        return _LEVELS_IN[wire]
    except KeyError:
        raise UsageError(
            f"level is {wire}, which this node does not know; it knows 1 (one), 2 (quorum), 3 (all)"
        ) from None


def encode_member(member: Member) -> ring_pb2.Member:
    """Return a member's wire form."""
    return ring_pb2.Member(
        node_id=member.node_id,
        address=member.address,
        zone=member.zone,
        region=member.region,
        weight=member.weight,
    )


def decode_member(given: ring_pb2.Member) -> Member:
    """Return a member."""
    return Member(NodeId(given.node_id), given.address, given.zone, given.region, given.weight)


def encode_member_changes(changes: Iterable[MemberChange]) -> list[ring_pb2.MemberChange]:
    """Return the wire form of changes."""
    return [_out(change) for change in changes]


def _out(change: MemberChange) -> ring_pb2.MemberChange:
    match change:
        case Join(member):
            return ring_pb2.MemberChange(join=encode_member(member))
        case Leave(node_id):
            return ring_pb2.MemberChange(leave=node_id)
        case Replace(node_id, member):
            replaced = ring_pb2.ReplaceMember(node_id=node_id, member=encode_member(member))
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


def decode_member_changes(given: Iterable[ring_pb2.MemberChange]) -> tuple[MemberChange, ...]:
    """Return the changes. Raises UsageError for one that this node does not know."""
    return tuple(map(_of, given))


def _of(given: ring_pb2.MemberChange) -> MemberChange:
    match given.WhichOneof("change"):
        case "join":
            return Join(decode_member(given.join))
        case "leave":
            return Leave(NodeId(given.leave))
        case "replace":
            return Replace(NodeId(given.replace.node_id), decode_member(given.replace.member))
        case "weight":
            return SetWeight(NodeId(given.weight.node_id), given.weight.weight)
        case "zone":
            return SetZone(NodeId(given.zone.node_id), given.zone.zone)
        case "address":
            return SetAddress(NodeId(given.address.node_id), given.address.address)
        case _:
            raise UsageError("a change says nothing that this node knows: it may be of a newer one")


def encode_change_ring(change: ChangeRing) -> ring_changes_pb2.ChangeRingRequest:
    """Return the wire form of what is asked."""
    return ring_changes_pb2.ChangeRingRequest(
        changes=encode_member_changes(change.changes),
        apply=change.apply,
        force=change.force,
        if_epoch=change.if_epoch,
        alone=change.alone,
        if_staged=encode_staged(change.if_staged),
    )


def encode_revert_ring(change: RevertRing) -> ring_changes_pb2.RevertRingRequest:
    """Return the wire form of what is asked."""
    return ring_changes_pb2.RevertRingRequest(
        if_epoch=change.if_epoch, if_staged=encode_staged(change.if_staged)
    )


def encode_staged(staged: Staged | None) -> ring_changes_pb2.StagedChanges | None:
    """Return the wire form of what somebody has seen staged."""
    return (
        None
        if staged is None
        else ring_changes_pb2.StagedChanges(changes=encode_member_changes(staged))
    )


def decode_change_ring(request: ring_changes_pb2.ChangeRingRequest, timeout_ms: int) -> ChangeRing:
    """Return what a request asks for. Raises UsageError."""
    changes = decode_member_changes(request.changes)
    return ChangeRing(
        changes,
        apply=request.apply,
        alone=request.alone,
        force=request.force,
        if_epoch=request.if_epoch,
        timeout_ms=timeout_ms,
        if_staged=_staged_of(request),
    )


def decode_revert_ring(request: ring_changes_pb2.RevertRingRequest, timeout_ms: int) -> RevertRing:
    """Return what a request asks for. Raises UsageError."""
    return RevertRing(request.if_epoch, timeout_ms, _staged_of(request))


def _staged_of(
    request: ring_changes_pb2.ChangeRingRequest | ring_changes_pb2.RevertRingRequest,
) -> Staged | None:
    return (
        decode_member_changes(request.if_staged.changes) if request.HasField("if_staged") else None
    )


LayoutMessage = (
    ProposeLayoutRequest | PushLayoutRequest | FetchLayoutRequest | RebalanceStatusRequest
)
LayoutReply = (
    ProposeLayoutResponse | PushLayoutResponse | FetchLayoutResponse | RebalanceStatusResponse
)

_MODES_IN: Final = {
    int(ring_pb2.MODE_UNSPECIFIED): Mode.LEADERLESS,
    **{int(wire): mode for mode, wire in MODE_TO_PROTO.items()},
}
_KINDS_IN: Final = {kind.name: kind for kind in ErrorKind}


def fill_layout_ask(ask: node_internal_pb2.Ask, message: LayoutMessage) -> None:
    """Write a message into an ask."""
    match message:
        case ProposeLayoutRequest():
            out = ask.change_layout
            change = message.change
            out.timeout_ms = change.timeout_ms
            match change:
                case CreateKeyspace():
                    out.create.CopyFrom(encode_create_keyspace(change))
                case AlterKeyspace():
                    out.alter.CopyFrom(encode_alter_keyspace(change))
                case DropKeyspace():
                    out.drop.name, out.drop.if_epoch = change.keyspace, change.if_epoch
                    out.drop.force = change.force
                case ChangeRing():
                    out.ring.CopyFrom(encode_change_ring(change))
                case RevertRing():
                    out.revert.CopyFrom(encode_revert_ring(change))
                case _:
                    assert_never(change)
        case PushLayoutRequest():
            ask.adopt_layout.layout = message.layout
        case FetchLayoutRequest():
            ask.fetch_layout.SetInParent()
        case RebalanceStatusRequest():
            ask.tell_moves.SetInParent()
        case _:
            assert_never(message)


def fill_layout_reply(out: node_internal_pb2.Reply, reply: LayoutReply) -> None:
    """Write a reply."""
    match reply:
        case ProposeLayoutResponse():
            out.layout_changed.SetInParent()
            out.layout_changed.epoch = reply.epoch
            out.layout_changed.keyspace_id = reply.keyspace_id
            if reply.failure is not None:
                out.layout_changed.kind = reply.failure.kind.name
                out.layout_changed.reason = reply.failure.reason
        case PushLayoutResponse():
            out.layout_adopted.epoch = reply.epoch
            out.layout_adopted.SetInParent()
        case FetchLayoutResponse():
            out.layout_fetched.layout = reply.layout
        case RebalanceStatusResponse():
            out.moves_told.epoch = reply.epoch
            out.moves_told.settled_keyspaces.extend(reply.caught_up_keyspaces)
            out.moves_told.settled_groups.extend(reply.caught_up_groups)
            out.moves_told.left_keyspaces.extend(reply.handoff_keyspaces)
            out.moves_told.left_groups.extend(reply.handoff_groups)
            out.moves_told.wants_in = reply.new_meta_member
            out.moves_told.damaged_keyspaces.extend(reply.corrupt_keyspaces)
            out.moves_told.damaged_groups.extend(reply.corrupt_groups)
            out.moves_told.SetInParent()
        case _:
            assert_never(reply)


def layout_message_of(kind: str | None, ask: node_internal_pb2.Ask) -> LayoutMessage | None:
    """Return the message of that kind, None where it is of another family or unknown."""
    match kind:
        case "change_layout":
            return _change_of(ask.change_layout)
        case "adopt_layout":
            return PushLayoutRequest(ask.adopt_layout.layout)
        case "fetch_layout":
            return FetchLayoutRequest()
        case "tell_moves":
            return RebalanceStatusRequest()
        case _:
            return None


def layout_reply_of(kind: str | None, reply: node_internal_pb2.Reply) -> LayoutReply | None:
    """Return the reply of that kind, None where it is of another family or unknown."""
    match kind:
        case "layout_changed":
            changed = reply.layout_changed
            failure = None
            if changed.kind:
                # A kind newer than this node promises nothing.
                failure = Failure(_KINDS_IN.get(changed.kind, ErrorKind.UNKNOWN), changed.reason)
            return ProposeLayoutResponse(changed.epoch, changed.keyspace_id, failure)
        case "layout_adopted":
            return PushLayoutResponse(reply.layout_adopted.epoch)
        case "layout_fetched":
            return FetchLayoutResponse(reply.layout_fetched.layout)
        case "moves_told":
            return _moves_told_of(reply.moves_told)
        case _:
            return None


def _moves_told_of(told: node_internal_pb2.MovesTold) -> RebalanceStatusResponse:
    """Return how far a node is. Raises PeerError where its columns do not fit together."""
    groups = (told.settled_groups, told.left_groups, told.damaged_groups)
    keyspaces = (told.settled_keyspaces, told.left_keyspaces, told.damaged_keyspaces)
    if any(len(g) != len(k) for g, k in zip(groups, keyspaces, strict=True)):
        raise PeerError("a peer tells of shard groups without saying of which keyspace")
    return RebalanceStatusResponse(
        told.epoch,
        told.settled_keyspaces[:],
        told.settled_groups[:],
        told.left_keyspaces[:],
        told.left_groups[:],
        told.wants_in,
        told.damaged_keyspaces[:],
        told.damaged_groups[:],
    )


def _change_of(given: node_internal_pb2.ChangeLayout) -> ProposeLayoutRequest | None:
    """Return a change; None where it says something that only a newer node understands."""
    change: LayoutChange
    try:
        match given.WhichOneof("change"):
            case "create":
                change = decode_create_keyspace(given.create, given.timeout_ms)
            case "alter":
                change = decode_alter_keyspace(given.alter, given.timeout_ms)
            case "drop":
                change = decode_drop_keyspace(given.drop, given.timeout_ms)
            case "ring":
                change = decode_change_ring(given.ring, given.timeout_ms)
            case "revert":
                change = decode_revert_ring(given.revert, given.timeout_ms)
            case _:
                return None
    except UsageError:
        return None
    return ProposeLayoutRequest(change)


# --- a change --------------------------------------------------------------------------------


def decode_create_keyspace(
    request: keyspaces_pb2.CreateKeyspaceRequest, timeout_ms: int
) -> CreateKeyspace:
    """Return what a request asks for; fields left out are the defaults. Raises UsageError."""
    defaults = KeyspaceSettings(request.name)
    mode = _MODES_IN.get(request.mode)
    if mode is None:
        known = ", ".join(f"{number} ({m.value})" for number, m in _MODES_IN.items() if number)
        raise UsageError(f"mode is {request.mode}, which this node does not know; it knows {known}")
    settings = KeyspaceSettings(
        name=request.name,
        mode=mode,
        replicas=request.replicas if request.HasField("replicas") else defaults.replicas,
        groups=request.groups if request.HasField("groups") else default_groups(mode),
        hash_tags=request.hash_tags,
        default_level=decode_level(request.default_level) or defaults.default_level,
        default_ttl_ms=request.default_ttl_ms,
        redis_db=request.redis_db if request.HasField("redis_db") else None,
    )
    return CreateKeyspace(settings, request.if_epoch, timeout_ms)


def decode_alter_keyspace(
    request: keyspaces_pb2.AlterKeyspaceRequest, timeout_ms: int
) -> AlterKeyspace:
    """Return what a request asks for. Raises UsageError where it contradicts itself."""
    number: int | UnsetType | None = UNSET
    if request.HasField("redis_db"):
        number = request.redis_db
    if request.no_redis_db:
        if number is not UNSET:
            raise UsageError("redis_db and no_redis_db exclude each other: give one")
        number = None
    return AlterKeyspace(
        request.name,
        decode_level(request.default_level),
        request.default_ttl_ms if request.HasField("default_ttl_ms") else None,
        number,
        request.if_epoch,
        timeout_ms,
    )


def decode_drop_keyspace(
    request: keyspaces_pb2.DropKeyspaceRequest, timeout_ms: int
) -> DropKeyspace:
    """Return what a request asks for."""
    return DropKeyspace(request.name, request.if_epoch, timeout_ms, request.force)


def encode_create_keyspace(change: CreateKeyspace) -> keyspaces_pb2.CreateKeyspaceRequest:
    settings = change.settings
    return keyspaces_pb2.CreateKeyspaceRequest(
        name=settings.name,
        mode=MODE_TO_PROTO[settings.mode],
        replicas=settings.replicas,
        groups=settings.groups,
        hash_tags=settings.hash_tags,
        default_level=LEVEL_TO_PROTO[settings.default_level],
        default_ttl_ms=settings.default_ttl_ms,
        redis_db=settings.redis_db,
        if_epoch=change.if_epoch,
    )


def encode_alter_keyspace(change: AlterKeyspace) -> keyspaces_pb2.AlterKeyspaceRequest:
    level: ConsistencyLevel | None = change.default_level
    number = change.redis_db
    return keyspaces_pb2.AlterKeyspaceRequest(
        name=change.keyspace,
        default_level=ring_pb2.LEVEL_UNSPECIFIED if level is None else LEVEL_TO_PROTO[level],
        default_ttl_ms=change.default_ttl_ms,
        redis_db=None if isinstance(number, UnsetType) else number,
        no_redis_db=number is None,
        if_epoch=change.if_epoch,
    )
