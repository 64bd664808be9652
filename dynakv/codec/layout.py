"""The protobuf form of keyspaces, members and the requests that change them.

These messages belong to the public API (`ring.proto`, `ring_changes.proto` and `keyspaces.proto`).
The gRPC services and the admin commands use them, and nodes forward a client's change to the leader
of the cluster's metadata Raft group in the same form (`codec/topology.py`). Invalid input therefore
raises `UsageError`.
"""

from collections.abc import Iterable
from typing import Final, assert_never

from msgspec import UNSET, UnsetType

from dynakv.core.topology.changes import ChangeRing, RevertRing, Staged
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
from dynakv.errors import UsageError
from dynakv.v1 import keyspaces_pb2, ring_changes_pb2, ring_pb2

LEVEL_TO_PROTO: Final = {
    ConsistencyLevel.ONE: ring_pb2.LEVEL_ONE,
    ConsistencyLevel.QUORUM: ring_pb2.LEVEL_QUORUM,
    ConsistencyLevel.ALL: ring_pb2.LEVEL_ALL,
}
_LEVEL_FROM_PROTO: Final[dict[int, ConsistencyLevel | None]] = {
    int(ring_pb2.LEVEL_UNSPECIFIED): None,
    **{int(wire): level for level, wire in LEVEL_TO_PROTO.items()},
}
MODE_TO_PROTO: Final = {
    Mode.LEADERLESS: ring_pb2.MODE_LEADERLESS,
    Mode.ORDERED: ring_pb2.MODE_ORDERED,
    Mode.RAFT: ring_pb2.MODE_RAFT,
}
_MODE_FROM_PROTO: Final = {
    int(ring_pb2.MODE_UNSPECIFIED): Mode.LEADERLESS,
    **{int(wire): mode for mode, wire in MODE_TO_PROTO.items()},
}


def decode_level(wire: int) -> ConsistencyLevel | None:
    """Return a consistency level, or None if it is unspecified and the default applies.

    Raises:
        UsageError: The value is not a known level.
    """
    try:
        return _LEVEL_FROM_PROTO[wire]
    except KeyError:
        raise UsageError(
            f"level is {wire}, but the supported levels are 1 (one), 2 (quorum) and 3 (all)"
        ) from None


# --- Keyspaces -------------------------------------------------------------------------------


def encode_keyspace(keyspace: Keyspace) -> ring_pb2.Keyspace:
    """Return the protobuf form of a keyspace, without the placement of its shard groups."""
    settings = keyspace.settings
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
        redis_db=0 if settings.name == DEFAULT_KEYSPACE else settings.redis_db,
    )


def encode_create_keyspace(change: CreateKeyspace) -> keyspaces_pb2.CreateKeyspaceRequest:
    """Return the protobuf form of a request to create a keyspace."""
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


def decode_create_keyspace(
    request: keyspaces_pb2.CreateKeyspaceRequest, timeout_ms: int
) -> CreateKeyspace:
    """Decode a request to create a keyspace. Omitted fields get their default values.

    Raises:
        UsageError: The mode or the consistency level is unknown.
    """
    defaults = KeyspaceSettings(request.name)
    mode = _MODE_FROM_PROTO.get(request.mode)
    if mode is None:
        known = ", ".join(f"{wire} ({m.value})" for m, wire in MODE_TO_PROTO.items())
        raise UsageError(f"mode is {request.mode}, but the supported modes are {known}")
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


def encode_alter_keyspace(change: AlterKeyspace) -> keyspaces_pb2.AlterKeyspaceRequest:
    """Return the protobuf form of a request to alter a keyspace."""
    level, redis_db = change.default_level, change.redis_db
    return keyspaces_pb2.AlterKeyspaceRequest(
        name=change.keyspace,
        default_level=ring_pb2.LEVEL_UNSPECIFIED if level is None else LEVEL_TO_PROTO[level],
        default_ttl_ms=change.default_ttl_ms,
        redis_db=None if isinstance(redis_db, UnsetType) else redis_db,
        no_redis_db=redis_db is None,
        if_epoch=change.if_epoch,
    )


def decode_alter_keyspace(
    request: keyspaces_pb2.AlterKeyspaceRequest, timeout_ms: int
) -> AlterKeyspace:
    """Decode a request to alter a keyspace.

    Raises:
        UsageError: The level is unknown, or the request both sets and removes the Redis database.
    """
    redis_db: int | UnsetType | None = UNSET
    if request.HasField("redis_db"):
        redis_db = request.redis_db
    if request.no_redis_db:
        if redis_db is not UNSET:
            raise UsageError("redis_db and no_redis_db are mutually exclusive. Set only one.")
        redis_db = None
    return AlterKeyspace(
        request.name,
        decode_level(request.default_level),
        request.default_ttl_ms if request.HasField("default_ttl_ms") else None,
        redis_db,
        request.if_epoch,
        timeout_ms,
    )


def encode_drop_keyspace(change: DropKeyspace) -> keyspaces_pb2.DropKeyspaceRequest:
    """Return the protobuf form of a request to drop a keyspace."""
    return keyspaces_pb2.DropKeyspaceRequest(
        name=change.keyspace, if_epoch=change.if_epoch, force=change.force
    )


def decode_drop_keyspace(
    request: keyspaces_pb2.DropKeyspaceRequest, timeout_ms: int
) -> DropKeyspace:
    """Decode a request to drop a keyspace."""
    return DropKeyspace(request.name, request.if_epoch, timeout_ms, request.force)


# --- Members ---------------------------------------------------------------------------------


def encode_member(member: Member) -> ring_pb2.Member:
    """Return the protobuf form of a member, without its liveness and client address."""
    return ring_pb2.Member(
        node_id=member.node_id,
        address=member.address,
        zone=member.zone,
        region=member.region,
        weight=member.weight,
    )


def decode_member(wire: ring_pb2.Member) -> Member:
    """Decode a cluster member's ID, address, zone, region and weight."""
    return Member(NodeId(wire.node_id), wire.address, wire.zone, wire.region, wire.weight)


def encode_member_changes(changes: Iterable[MemberChange]) -> list[ring_pb2.MemberChange]:
    """Return the protobuf form of membership changes, such as joins and leaves."""
    return [_encode_member_change(change) for change in changes]


def _encode_member_change(change: MemberChange) -> ring_pb2.MemberChange:
    match change:
        case Join(member):
            return ring_pb2.MemberChange(join=encode_member(member))
        case Leave(node_id):
            return ring_pb2.MemberChange(leave=node_id)
        case Replace(node_id, member):
            replace = ring_pb2.ReplaceMember(node_id=node_id, member=encode_member(member))
            return ring_pb2.MemberChange(replace=replace)
        case SetWeight(node_id, weight):
            return ring_pb2.MemberChange(weight=ring_pb2.SetWeight(node_id=node_id, weight=weight))
        case SetZone(node_id, zone):
            return ring_pb2.MemberChange(zone=ring_pb2.SetZone(node_id=node_id, zone=zone))
        case SetAddress(node_id, address):
            set_address = ring_pb2.SetAddress(node_id=node_id, address=address)
            return ring_pb2.MemberChange(address=set_address)
        case _:
            assert_never(change)


def decode_member_changes(changes: Iterable[ring_pb2.MemberChange]) -> tuple[MemberChange, ...]:
    """Decode membership changes, or raise `UsageError` if one is of an unknown kind."""
    return tuple(map(_decode_member_change, changes))


def _decode_member_change(wire: ring_pb2.MemberChange) -> MemberChange:
    match wire.WhichOneof("change"):
        case "join":
            return Join(decode_member(wire.join))
        case "leave":
            return Leave(NodeId(wire.leave))
        case "replace":
            return Replace(NodeId(wire.replace.node_id), decode_member(wire.replace.member))
        case "weight":
            return SetWeight(NodeId(wire.weight.node_id), wire.weight.weight)
        case "zone":
            return SetZone(NodeId(wire.zone.node_id), wire.zone.zone)
        case "address":
            return SetAddress(NodeId(wire.address.node_id), wire.address.address)
        case _:
            raise UsageError(
                "a member change is empty or of an unknown kind. It may come from a newer version."
            )


# --- Ring changes ----------------------------------------------------------------------------


def encode_change_ring(change: ChangeRing) -> ring_changes_pb2.ChangeRingRequest:
    """Return the protobuf form of a request to stage or apply membership changes."""
    return ring_changes_pb2.ChangeRingRequest(
        changes=encode_member_changes(change.changes),
        apply=change.apply,
        force=change.force,
        if_epoch=change.if_epoch,
        alone=change.skip_staged,
        if_staged=encode_staged(change.if_staged),
    )


def decode_change_ring(request: ring_changes_pb2.ChangeRingRequest, timeout_ms: int) -> ChangeRing:
    """Decode a request to change the members. An unknown kind of change raises `UsageError`."""
    return ChangeRing(
        decode_member_changes(request.changes),
        apply=request.apply,
        skip_staged=request.alone,
        force=request.force,
        if_epoch=request.if_epoch,
        timeout_ms=timeout_ms,
        if_staged=_decode_staged(request),
    )


def encode_revert_ring(change: RevertRing) -> ring_changes_pb2.RevertRingRequest:
    """Return the protobuf form of a request to discard or revert a ring change."""
    return ring_changes_pb2.RevertRingRequest(
        if_epoch=change.if_epoch, if_staged=encode_staged(change.if_staged)
    )


def decode_revert_ring(request: ring_changes_pb2.RevertRingRequest, timeout_ms: int) -> RevertRing:
    """Decode a revert request, or raise `UsageError` if it has an unknown kind of member change."""
    return RevertRing(request.if_epoch, timeout_ms, _decode_staged(request))


def encode_staged(staged: Staged | None) -> ring_changes_pb2.StagedChanges | None:
    """Encode the precondition that exactly these membership changes are staged.

    Return None if `staged` is None, which means that the request has no such precondition.
    """
    if staged is None:
        return None
    return ring_changes_pb2.StagedChanges(changes=encode_member_changes(staged))


def _decode_staged(
    request: ring_changes_pb2.ChangeRingRequest | ring_changes_pb2.RevertRingRequest,
) -> Staged | None:
    if not request.HasField("if_staged"):
        return None
    return decode_member_changes(request.if_staged.changes)
