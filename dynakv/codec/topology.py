"""The wire format of the peer messages about layouts and rebalancing.

A layout is one version of the cluster's members, keyspaces and replica placement. The messages are
defined in `node/messages/topology.py`. A forwarded layout change has the same protobuf form as the
client's request, which `codec/layout.py` converts. A change to users or roles differs from the
client's request, because it has a hash in place of the password. It is sent as MessagePack.
"""

from typing import Final

from msgspec import DecodeError, msgpack
from msgspec.structs import replace

from dynakv.codec import layout
from dynakv.codec.message_codec import Converter, MessageCodec
from dynakv.core.auth.changes import AuthChange
from dynakv.core.topology.changes import ChangeRing, LayoutChange, RecordBackup, RevertRing
from dynakv.core.topology.keyspace_changes import AlterKeyspace, CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import LastBackup
from dynakv.core.topology.restore import (
    BeginRestore,
    CheckpointRestore,
    FinishRestore,
    RestoreChange,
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
from dynakv.v1 import node_internal_pb2 as pb

_ERROR_KIND_BY_NAME: Final = {kind.name: kind for kind in ErrorKind}


# --- Proposing a change ----------------------------------------------------------------------


def _fill_propose_request(out: pb.ProposeLayoutRequest, request: ProposeLayoutRequest) -> None:
    change = request.change
    out.timeout_ms = change.timeout_ms
    match change:
        case CreateKeyspace():
            out.create.CopyFrom(layout.encode_create_keyspace(change))
        case AlterKeyspace():
            out.alter.CopyFrom(layout.encode_alter_keyspace(change))
        case DropKeyspace():
            out.drop.CopyFrom(layout.encode_drop_keyspace(change))
        case ChangeRing():
            out.ring.CopyFrom(layout.encode_change_ring(change))
        case RevertRing():
            out.revert.CopyFrom(layout.encode_revert_ring(change))
        case RecordBackup(backup):
            out.backup.name, out.backup.started_ms = backup.name, backup.started_ms
        case BeginRestore() | CheckpointRestore() | FinishRestore():
            out.restore = msgpack.encode(change)
        case _:
            out.auth = msgpack.encode(change)


def _decode_propose_request(wire: pb.ProposeLayoutRequest) -> ProposeLayoutRequest | None:
    """Decode a forwarded change of the cluster's keyspaces or members.

    Return None if only a newer DynaKV version could understand it.
    """
    change: LayoutChange
    try:
        match wire.WhichOneof("change"):
            case "create":
                change = layout.decode_create_keyspace(wire.create, wire.timeout_ms)
            case "alter":
                change = layout.decode_alter_keyspace(wire.alter, wire.timeout_ms)
            case "drop":
                change = layout.decode_drop_keyspace(wire.drop, wire.timeout_ms)
            case "ring":
                change = layout.decode_change_ring(wire.ring, wire.timeout_ms)
            case "revert":
                change = layout.decode_revert_ring(wire.revert, wire.timeout_ms)
            case "backup":
                backup = LastBackup(wire.backup.name, wire.backup.started_ms)
                change = RecordBackup(backup, wire.timeout_ms)
            case "restore":
                change = msgpack.decode(wire.restore, type=RestoreChange)
                change = replace(change, timeout_ms=wire.timeout_ms)
            case "auth":
                change = msgpack.decode(wire.auth, type=AuthChange)
                change = replace(change, timeout_ms=wire.timeout_ms)
            case _:
                return None
    except (UsageError, DecodeError, RecursionError, UnicodeDecodeError):
        return None
    return ProposeLayoutRequest(change)


def _fill_propose_response(out: pb.ProposeLayoutResponse, response: ProposeLayoutResponse) -> None:
    out.epoch = response.epoch
    out.keyspace_id = response.keyspace_id
    if response.failure is not None:
        out.kind = response.failure.kind.name
        out.reason = response.failure.reason


def _decode_propose_response(wire: pb.ProposeLayoutResponse) -> ProposeLayoutResponse:
    failure = None
    if wire.kind:
        # After an error kind from a newer version, the change may or may not have been applied.
        failure = Failure(_ERROR_KIND_BY_NAME.get(wire.kind, ErrorKind.UNKNOWN), wire.reason)
    return ProposeLayoutResponse(wire.epoch, wire.keyspace_id, failure)


# --- Distributing layouts --------------------------------------------------------------------


def _fill_nothing(_out: object, _request: object) -> None:
    """Leave the protobuf message empty, for a request that has no fields."""


def _fill_layout(
    out: pb.PushLayoutRequest | pb.FetchLayoutResponse,
    message: PushLayoutRequest | FetchLayoutResponse,
) -> None:
    out.layout = message.layout


def _decode_push_request(wire: pb.PushLayoutRequest) -> PushLayoutRequest:
    return PushLayoutRequest(wire.layout)


def _fill_push_response(out: pb.PushLayoutResponse, response: PushLayoutResponse) -> None:
    out.epoch = response.epoch


def _decode_push_response(wire: pb.PushLayoutResponse) -> PushLayoutResponse:
    return PushLayoutResponse(wire.epoch)


def _decode_fetch_response(wire: pb.FetchLayoutResponse) -> FetchLayoutResponse:
    return FetchLayoutResponse(wire.layout)


# --- Rebalancing progress --------------------------------------------------------------------


def _fill_status_response(
    out: pb.RebalanceStatusResponse, response: RebalanceStatusResponse
) -> None:
    out.epoch = response.epoch
    out.caught_up_keyspaces.extend(response.caught_up_keyspaces)
    out.caught_up_groups.extend(response.caught_up_groups)
    out.handoff_keyspaces.extend(response.handoff_keyspaces)
    out.handoff_groups.extend(response.handoff_groups)
    out.new_meta_member = response.new_meta_member


def _decode_status_response(wire: pb.RebalanceStatusResponse) -> RebalanceStatusResponse:
    for keyspaces, groups in (
        (wire.caught_up_keyspaces, wire.caught_up_groups),
        (wire.handoff_keyspaces, wire.handoff_groups),
    ):
        if len(keyspaces) != len(groups):
            raise PeerError(
                f"a peer sent a rebalance status with {len(keyspaces)} keyspace IDs for "
                f"{len(groups)} shard groups, but must send one per group"
            )
    return RebalanceStatusResponse(
        wire.epoch,
        wire.caught_up_keyspaces[:],
        wire.caught_up_groups[:],
        wire.handoff_keyspaces[:],
        wire.handoff_groups[:],
        wire.new_meta_member,
    )


CODECS: Final = (
    MessageCodec(
        "propose_layout",
        Converter(ProposeLayoutRequest, _fill_propose_request, _decode_propose_request),
        Converter(ProposeLayoutResponse, _fill_propose_response, _decode_propose_response),
    ),
    MessageCodec(
        "push_layout",
        Converter(PushLayoutRequest, _fill_layout, _decode_push_request),
        Converter(PushLayoutResponse, _fill_push_response, _decode_push_response),
    ),
    MessageCodec(
        "fetch_layout",
        Converter(FetchLayoutRequest, _fill_nothing, lambda _: FetchLayoutRequest()),
        Converter(FetchLayoutResponse, _fill_layout, _decode_fetch_response),
    ),
    MessageCodec(
        "rebalance_status",
        Converter(RebalanceStatusRequest, _fill_nothing, lambda _: RebalanceStatusRequest()),
        Converter(RebalanceStatusResponse, _fill_status_response, _decode_status_response),
    ),
)
