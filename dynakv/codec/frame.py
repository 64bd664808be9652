"""The frames between nodes: `node.messages` to bytes and back, nothing else knows their form.

Records travel as parallel columns (`codec/records.py`); the messages of repair have a file of
their own (`codec/repair.py`), and so have those of Raft and of gossip.

A frame is built from parts, one per ask or reply, each serialised when it is handed in: so its
exact size is known before a lane and a frame are chosen for it, and nothing is copied twice.
Joining them is sound because protobuf defines the concatenation of serialised messages as their
merge, in which repeated fields are appended (Protocol Buffers, "Encoding", "Last One Wins").

What comes in is trusted in nothing but its author's good will: anything that is not a frame raises
PeerError, which ends the stream. Checksums of records are verified by the node, not here.

Which reply fits which ask between nodes: another one breaks the protocol.
"""

from collections.abc import Iterable, Sized
from typing import Final

from google.protobuf.message import DecodeError
from msgspec import Struct

from dynakv.codec import membership, topology
from dynakv.codec.membership import fits_gossip
from dynakv.codec.raft import (
    fill_raft_ask,
    fill_raft_reply,
    fits_raft,
    raft_message_of,
    raft_reply_of,
)
from dynakv.codec.records import (
    decode_present_records,
    decode_records,
    decode_watermarks,
    fill_records,
)
from dynakv.codec.repair import (
    RepairReply,
    fill_repair_ask,
    fill_repair_reply,
    fits_repair,
    repair_message_of,
    repair_reply_of,
)
from dynakv.core.gossip.messages import Ping, PingReq, PushPull
from dynakv.errors import PeerError
from dynakv.node.messages.membership import (
    GossipResponse,
    PeerHeartbeatRequest,
    PeerHeartbeatResponse,
)
from dynakv.node.messages.peer import (
    PROTOCOL_VERSION,
    FailureReason,
    Header,
    PeerFailure,
    PeerRequest,
    PeerResponse,
)
from dynakv.node.messages.raft import (
    ForwardProposeRequest,
    ForwardReadRequest,
    ForwardScanRequest,
    RaftBatchRequest,
    RaftJoinRequest,
    RaftResponse,
    SnapshotChunkRequest,
)
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaScanRequest,
    ReplicaScanResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.node.messages.topology import (
    FetchLayoutRequest,
    FetchLayoutResponse,
    ProposeLayoutRequest,
    ProposeLayoutResponse,
    PushLayoutRequest,
    PushLayoutResponse,
    RebalanceStatusRequest,
    RebalanceStatusResponse,
    TopologyResponse,
)
from dynakv.v1 import node_internal_pb2 as pb

TIMEOUT_MS_MAX: Final = (1 << 32) - 1
_ASKS: Final = bytes([pb.Frame.ASKS_FIELD_NUMBER << 3 | 2])  # tags: length-delimited, ...
_REPLIES: Final = bytes([pb.Frame.REPLIES_FIELD_NUMBER << 3 | 2])
_CALL: Final = bytes([pb.Reply.CALL_FIELD_NUMBER << 3])  # ... a number
_SAVED: Final = pb.Reply(saved=pb.Saved()).SerializeToString()

_OUTCOMES_OUT: Final[dict[KeyStatus, pb.Outcome]] = {
    outcome: getattr(pb, f"OUTCOME_{outcome.name}") for outcome in KeyStatus
}
_OUTCOMES_IN: Final = {int(wire): outcome for outcome, wire in _OUTCOMES_OUT.items()}
_REASONS_OUT: Final[dict[FailureReason, pb.Reason]] = {
    reason: getattr(pb, f"REASON_{reason.name}") for reason in FailureReason
}
_REASONS_IN: Final = {int(wire): reason for reason, wire in _REASONS_OUT.items()}


class Frame(Struct, frozen=True, gc=False):
    """What one frame says; (call, message) and (call, reply) in the order they were sent.

    A message is None where this node does not know its kind, or speaks another version.
    """

    header: Header
    requests: list[tuple[int, PeerRequest | None]]
    responses: list[tuple[int, PeerResponse]]
    timeouts_ms: list[int]  # what the sender gives each ask


# --- out -------------------------------------------------------------------------------------


def encode_frame(header: Header, parts: Iterable[bytes] = ()) -> bytes:
    """Return a frame of the given asks and replies."""
    head = pb.Frame(header=encode_header(header)).SerializeToString()
    return b"".join((head, *parts))


def encode_request(call: int, timeout_ms: int, message: PeerRequest) -> bytes:
    """Return an ask as a part of a frame. About 0.2 us per record."""
    return wrap_request_body(call, timeout_ms, encode_request_body(message))


def wrap_request_body(call: int, timeout_ms: int, body: bytes) -> bytes:
    """Return an ask as a part of a frame; `body` is that of its message."""
    head = pb.Ask(call=call, timeout_ms=min(timeout_ms, TIMEOUT_MS_MAX)).SerializeToString()
    return b"".join((_ASKS, _varint(len(head) + len(body)), head, body))


def encode_request_body(message: PeerRequest) -> bytes:
    """Return the part of an ask that says what is asked, the same for every peer."""
    ask = pb.Ask()
    match message:
        case ReplicaWriteRequest():
            save = ask.save
            save.keyspace = message.keyspace
            save.epoch = message.epoch
            save.previous = message.previous
            save.heals = message.repairs_corruption
            save.former = message.from_former_replica
            save.SetInParent()
            if message.watermarks is not None:
                save.floors.extend(message.watermarks)
            fill_records(save.records, message.records)
        case ReplicaReadRequest():
            load = ask.load
            load.keyspace = message.keyspace
            load.epoch = message.epoch
            load.keys.extend(message.keys)
            load.digests = message.digests
            load.repairs = message.for_repair
            load.SetInParent()
        case ReplicaScanRequest():
            _fill_scan(ask.scan, message)
        case PeerHeartbeatRequest():
            membership.fill_heartbeat_request(ask.beat, message)
        case Ping() | PingReq() | PushPull():
            membership.fill_gossip_ask(ask, message)
        case (
            RaftBatchRequest()
            | RaftJoinRequest()
            | ForwardProposeRequest()
            | ForwardReadRequest()
            | ForwardScanRequest()
            | SnapshotChunkRequest()
        ):
            fill_raft_ask(ask, message)
        case (
            ProposeLayoutRequest()
            | PushLayoutRequest()
            | FetchLayoutRequest()
            | RebalanceStatusRequest()
        ):
            topology.fill_layout_ask(ask, message)
        case _:
            fill_repair_ask(ask, message)
    return ask.SerializeToString()


def _varint(number: int) -> bytes:
    """Return a number as protobuf writes lengths."""
    if number < 0x80:
        return number.to_bytes(1, "little")
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


def encode_response(call: int, reply: PeerResponse) -> bytes:
    """Return a reply as a part of a frame. About 0.2 us per record."""
    if (
        isinstance(reply, ReplicaWriteResponse)
        and reply.statuses is None
        and reply.previous is None
    ):
        head = _CALL + _varint(call)  # what most replies are
        return b"".join((_REPLIES, _varint(len(head) + len(_SAVED)), head, _SAVED))
    return _reply_part(call, reply)


def _reply_part(call: int, reply: PeerResponse) -> bytes:
    whole = pb.Frame()
    out = whole.replies.add(call=call)
    match reply:
        case ReplicaWriteResponse():
            out.saved.SetInParent()
            fill_saved(out.saved, reply)
        case ReplicaReadResponse():
            out.loaded.SetInParent()
            if reply.statuses is not None:
                out.loaded.outcomes.extend([_OUTCOMES_OUT[outcome] for outcome in reply.statuses])
            if reply.watermarks is not None:
                out.loaded.floors.extend(reply.watermarks)
            fill_records(out.loaded.records, reply.records)
        case PeerHeartbeatResponse():
            membership.fill_heartbeat_response(out.beaten, reply)
        case ReplicaScanResponse():
            out.scanned.SetInParent()
            fill_records(out.scanned.records, reply.records)
            if reply.next is not None:
                out.scanned.next = reply.next
            if reply.watermarks is not None:
                out.scanned.floors.extend(reply.watermarks)
        case PeerFailure():
            out.failed.reason = to_reason(reply)
        case _:
            _fill_further(out, reply)
    return whole.SerializeToString()


def _fill_further(
    out: pb.Reply, reply: GossipResponse | RepairReply | TopologyResponse | RaftResponse
) -> None:
    """Write a reply whose kind has a file of its own."""
    if isinstance(reply, TopologyResponse):
        topology.fill_layout_reply(out, reply)
    elif isinstance(reply, RepairReply):
        fill_repair_reply(out, reply)
    elif isinstance(reply, GossipResponse):
        membership.fill_gossip_reply(out, reply)
    else:
        fill_raft_reply(out, reply)


def encode_header(header: Header) -> pb.Header:
    """Return the header's wire form."""
    return pb.Header(
        version=header.version,
        node_id=header.node_id,
        cluster_id=header.cluster_id,
        incarnation=header.incarnation,
        commit_sequence=header.commit_sequence,
        epoch=header.epoch,
        hlc=header.hlc,
        life=header.run_id,
    )


def fill_saved(out: pb.Saved, saved: ReplicaWriteResponse) -> None:
    """Write a reply to a Save into its wire form."""
    if saved.statuses is not None:
        out.outcomes.extend([_OUTCOMES_OUT[outcome] for outcome in saved.statuses])
    if saved.previous is not None:
        out.before.SetInParent()
        fill_records(out.before, saved.previous)


def to_reason(failed: PeerFailure) -> pb.Reason:
    """Return the wire form of why an ask failed."""
    return _REASONS_OUT[failed.reason]


def _fill_scan(out: pb.Scan, scan: ReplicaScanRequest) -> None:
    out.keyspace = scan.keyspace
    out.epoch = scan.epoch
    out.groups.extend(scan.groups)
    out.start = scan.start
    if scan.after is not None:
        out.after = scan.after
    if scan.end is not None:
        out.end = scan.end
    out.rows_max = scan.rows_max
    out.keys_only = scan.keys_only
    out.SetInParent()


# --- in --------------------------------------------------------------------------------------


def decode_frame(raw: bytes) -> Frame:
    """Return what a frame says. Raises PeerError where it is malformed."""
    try:
        whole = pb.Frame.FromString(raw)
    except DecodeError as error:
        raise PeerError(f"a peer sent {len(raw)} bytes that are no frame") from error
    header = decode_header(whole.header)
    if header.version != PROTOCOL_VERSION:
        return Frame(
            header,
            [(ask.call, None) for ask in whole.asks],
            [(reply.call, PeerFailure(FailureReason.CONNECTION_LOST)) for reply in whole.replies],
            [ask.timeout_ms for ask in whole.asks],
        )
    return Frame(
        header,
        [(ask.call, _message_of(ask)) for ask in whole.asks],
        [(reply.call, _reply_of(reply)) for reply in whole.replies],
        [ask.timeout_ms for ask in whole.asks],
    )


def decode_header(header: pb.Header) -> Header:
    """Return the header; a version that is not PROTOCOL_VERSION is for the node to refuse.

    Raises PeerError where it is missing or names no node.
    """
    if header.version == 0 or not header.node_id:
        raise PeerError(
            f"a peer sent a frame without a proper header: version {header.version}, "
            f"node id {header.node_id!r}"
        )
    return Header(
        header.version,
        header.node_id,
        header.cluster_id,
        header.incarnation,
        header.commit_sequence,
        header.epoch,
        header.hlc,
        header.life,
    )


def save_of(save: pb.Save) -> ReplicaWriteRequest:
    """Return a Save. Raises PeerError where its columns do not fit together."""
    records = decode_present_records(save.records)
    floors = decode_watermarks(save.floors, len(records))
    flags = save.previous, save.heals, floors, save.former
    return ReplicaWriteRequest(save.keyspace, save.epoch, records, *flags)


def _message_of(ask: pb.Ask) -> PeerRequest | None:
    match ask.WhichOneof("kind"):
        case "save":
            return save_of(ask.save)
        case "load":
            load = ask.load
            return ReplicaReadRequest(
                load.keyspace, load.epoch, load.keys[:], load.digests, load.repairs
            )
        case "scan":
            return _scan_of(ask.scan)
        case "beat":
            return membership.decode_heartbeat_request(ask.beat)
        case kind:
            found = repair_message_of(kind, ask) or topology.layout_message_of(kind, ask)
            return found or raft_message_of(kind, ask) or membership.gossip_message_of(kind, ask)


def _reply_of(reply: pb.Reply) -> PeerResponse:
    match reply.WhichOneof("kind"):
        case "saved":
            saved = reply.saved
            before = decode_records(saved.before) if saved.HasField("before") else None
            return ReplicaWriteResponse(_outcomes_of(saved.outcomes), before)
        case "loaded":
            loaded = reply.loaded
            records = decode_records(loaded.records)
            floors = decode_watermarks(loaded.floors, len(records))
            return ReplicaReadResponse(_outcomes_of(loaded.outcomes), records, floors)
        case "scanned":
            scanned = reply.scanned
            further = scanned.next if scanned.HasField("next") else None
            return ReplicaScanResponse(
                decode_present_records(scanned.records), further, scanned.floors[:] or None
            )
        case "beaten":
            return membership.decode_heartbeat_response(reply.beaten)
        case "failed":
            # A reason newer than this node promises nothing.
            return PeerFailure(_REASONS_IN.get(reply.failed.reason, FailureReason.CONNECTION_LOST))
        case kind:
            kept = repair_reply_of(kind, reply) or topology.layout_reply_of(kind, reply)
            said = raft_reply_of(kind, reply) or membership.gossip_reply_of(kind, reply)
            return kept or said or PeerFailure(FailureReason.CONNECTION_LOST)


def _scan_of(scan: pb.Scan) -> ReplicaScanRequest:
    return ReplicaScanRequest(
        scan.keyspace,
        scan.epoch,
        scan.groups[:],
        scan.start,
        scan.after if scan.HasField("after") else None,
        scan.end if scan.HasField("end") else None,
        scan.rows_max,
        scan.keys_only,
    )


def _outcomes_of(outcomes: Iterable[int]) -> list[KeyStatus] | None:
    try:
        return [_OUTCOMES_IN[outcome] for outcome in outcomes] or None
    except KeyError as error:
        raise PeerError(f"a peer answers outcome {error}, which this node does not know") from error


def response_matches(message: object, reply: PeerResponse) -> bool:
    """Say whether the reply is of the ask's kind and has as many entries as it."""
    match message, reply:
        case ReplicaWriteRequest(), ReplicaWriteResponse():
            count = len(message.records)
            return _parallel(reply.statuses, count) and _parallel(reply.previous, count)
        case ReplicaReadRequest(), ReplicaReadResponse():
            count = len(message.keys)
            return _parallel(reply.statuses, count) and len(reply.records) == count
        case (
            (ReplicaScanRequest(), ReplicaScanResponse())
            | (PeerHeartbeatRequest(), PeerHeartbeatResponse())
            | (_, PeerFailure())
        ):
            return True
        case (ProposeLayoutRequest(), ProposeLayoutResponse()) | (
            PushLayoutRequest(),
            PushLayoutResponse(),
        ):
            return True
        case (FetchLayoutRequest(), FetchLayoutResponse()) | (
            RebalanceStatusRequest(),
            RebalanceStatusResponse(),
        ):
            return True
        case _:
            return any(kind(message, reply) for kind in (fits_repair, fits_raft, fits_gossip))


def _parallel(column: Sized | None, count: int) -> bool:
    return column is None or len(column) == count
