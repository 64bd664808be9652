"""The wire format of the commands, reads and scans that a node forwards to a Raft leader.

The messages are defined in `node/messages/raft.py`. Commands and their results travel in the
MessagePack encoding of `core/statemachine/commands.py`.
"""

from collections.abc import Callable
from typing import Final, TypeVar

from msgspec import DecodeError

from dynakv.codec.message_codec import Converter, MessageCodec
from dynakv.codec.records import decode_present_records, decode_records, fill_records
from dynakv.core.raft.messages import MemberId
from dynakv.core.statemachine import commands
from dynakv.core.statemachine.commands import RaftCommand
from dynakv.errors import PeerError
from dynakv.node.messages.raft import (
    ForwardCountRequest,
    ForwardCountResponse,
    ForwardExportRequest,
    ForwardExportResponse,
    ForwardProposeRequest,
    ForwardProposeResponse,
    ForwardReadRequest,
    ForwardReadResponse,
    ForwardScanRequest,
    ForwardScanResponse,
    RaftResult,
    TermAck,
)
from dynakv.v1 import node_internal_pb2 as pb

T = TypeVar("T")

_STATUS_TO_PROTO: Final[dict[RaftResult, pb.RaftResult]] = {
    status: getattr(pb, f"RAFT_RESULT_{status.name}") for status in RaftResult
}
_STATUS_FROM_PROTO: Final = {int(wire): status for status, wire in _STATUS_TO_PROTO.items()}


def _decode_status(wire: int) -> RaftResult:
    # After a status from a newer version, the command may or may not have been applied.
    return _STATUS_FROM_PROTO.get(wire, RaftResult.UNKNOWN)


# --- Commands --------------------------------------------------------------------------------


def _fill_propose_request(out: pb.ForwardProposeRequest, request: ForwardProposeRequest) -> None:
    out.keyspace, out.epoch, out.group = request.keyspace, request.epoch, request.group
    out.commands.extend([commands.encode(command) for command in request.commands])


def _decode_propose_request(wire: pb.ForwardProposeRequest) -> ForwardProposeRequest:
    decoded = [_decode_command(raw) for raw in wire.commands]
    return ForwardProposeRequest(wire.keyspace, wire.epoch, wire.group, decoded)


def _decode_command(raw: bytes) -> RaftCommand:
    """Decode a forwarded Raft command, or raise `PeerError` if it is invalid.

    The command must have a client ID, which the leader uses to find its outcome.
    """
    command = _decode_msgpack(commands.decode, raw, "command")
    if not command.client:
        raise PeerError("a peer forwarded a command without a client ID")
    return command


def _fill_propose_response(
    out: pb.ForwardProposeResponse, response: ForwardProposeResponse
) -> None:
    out.statuses.extend([_STATUS_TO_PROTO[status] for status in response.statuses])
    out.results.extend([commands.encode_results(results) for results in response.results])
    out.leader = response.leader
    out.time = response.time


def _decode_propose_response(wire: pb.ForwardProposeResponse) -> ForwardProposeResponse:
    results = [_decode_msgpack(commands.decode_results, raw, "result") for raw in wire.results]
    statuses = [_decode_status(status) for status in wire.statuses]
    if len(results) != len(statuses):
        raise PeerError(
            f"a peer sent {len(results)} results for {len(statuses)} commands, but must send one "
            "per command"
        )
    return ForwardProposeResponse(statuses, results, wire.leader, wire.time)


def _propose_shape_matches(
    request: ForwardProposeRequest, response: ForwardProposeResponse
) -> bool:
    return len(response.statuses) == len(request.commands) and all(
        status is not RaftResult.OK or len(results) == len(command.operations)
        for status, results, command in zip(
            response.statuses, response.results, request.commands, strict=True
        )
    )


def _decode_msgpack(decode: Callable[[bytes], T], raw: bytes, name: str) -> T:
    try:
        return decode(raw)
    except (DecodeError, RecursionError) as error:
        raise PeerError(
            f"a peer sent {len(raw)} bytes that are not a valid {name}: {error}"
        ) from error


# --- Reads -----------------------------------------------------------------------------------


def _fill_read_request(out: pb.ForwardReadRequest, request: ForwardReadRequest) -> None:
    out.keyspace, out.epoch, out.group = request.keyspace, request.epoch, request.group
    out.keys.extend(request.keys)
    if request.term_ack is not None:
        out.member, out.term = request.term_ack.member, request.term_ack.term
        out.incarnation = request.term_ack.incarnation


def _decode_read_request(wire: pb.ForwardReadRequest) -> ForwardReadRequest:
    term_ack = TermAck(MemberId(wire.member), wire.term, wire.incarnation) if wire.member else None
    return ForwardReadRequest(wire.keyspace, wire.epoch, wire.group, wire.keys[:], term_ack)


def _fill_read_response(out: pb.ForwardReadResponse, response: ForwardReadResponse) -> None:
    out.status = _STATUS_TO_PROTO[response.status]
    fill_records(out.records, response.records)
    out.leader = response.leader


def _decode_read_response(wire: pb.ForwardReadResponse) -> ForwardReadResponse:
    return ForwardReadResponse(
        _decode_status(wire.status), decode_records(wire.records), wire.leader
    )


def _read_shape_matches(request: ForwardReadRequest, response: ForwardReadResponse) -> bool:
    """Return True unless a successful read returned no records or more than were requested."""
    if response.status is not RaftResult.OK:
        return True
    return min(len(request.keys), 1) <= len(response.records) <= len(request.keys)


# --- Scans -----------------------------------------------------------------------------------


def _fill_scan_request(out: pb.ForwardScanRequest, request: ForwardScanRequest) -> None:
    out.keyspace, out.epoch, out.group = request.keyspace, request.epoch, request.group
    out.start = request.start
    if request.after is not None:
        out.after = request.after
    if request.end is not None:
        out.end = request.end
    out.rows_max, out.keys_only = request.rows_max, request.keys_only


def _decode_scan_request(wire: pb.ForwardScanRequest) -> ForwardScanRequest:
    return ForwardScanRequest(
        wire.keyspace,
        wire.epoch,
        wire.group,
        wire.start,
        wire.after if wire.HasField("after") else None,
        wire.end if wire.HasField("end") else None,
        wire.rows_max,
        wire.keys_only,
    )


def _fill_scan_response(out: pb.ForwardScanResponse, response: ForwardScanResponse) -> None:
    out.status = _STATUS_TO_PROTO[response.status]
    fill_records(out.records, response.records)
    if response.next is not None:
        out.next = response.next
    out.leader = response.leader


def _decode_scan_response(wire: pb.ForwardScanResponse) -> ForwardScanResponse:
    return ForwardScanResponse(
        _decode_status(wire.status),
        decode_present_records(wire.records),
        wire.next if wire.HasField("next") else None,
        wire.leader,
    )


# --- Counts ----------------------------------------------------------------------------------


def _fill_count_request(out: pb.ForwardCountRequest, request: ForwardCountRequest) -> None:
    out.keyspace, out.epoch, out.group = request.keyspace, request.epoch, request.group
    out.start = request.start
    if request.end is not None:
        out.end = request.end


def _decode_count_request(wire: pb.ForwardCountRequest) -> ForwardCountRequest:
    end = wire.end if wire.HasField("end") else None
    return ForwardCountRequest(wire.keyspace, wire.epoch, wire.group, wire.start, end)


def _fill_count_response(out: pb.ForwardCountResponse, response: ForwardCountResponse) -> None:
    out.status, out.leader = _STATUS_TO_PROTO[response.status], response.leader
    if response.keys is not None:
        out.keys = response.keys
    out.expiring = response.expiring


def _decode_count_response(wire: pb.ForwardCountResponse) -> ForwardCountResponse:
    keys = wire.keys if wire.HasField("keys") else None
    return ForwardCountResponse(_decode_status(wire.status), keys, wire.leader, wire.expiring)


# --- Exports ---------------------------------------------------------------------------------


def _fill_export_request(out: pb.ForwardExportRequest, request: ForwardExportRequest) -> None:
    out.keyspace, out.group = request.keyspace, request.group
    out.view_id, out.page = request.view_id, request.page


def _decode_export_request(wire: pb.ForwardExportRequest) -> ForwardExportRequest:
    return ForwardExportRequest(wire.keyspace, wire.group, wire.view_id, wire.page)


def _fill_export_response(out: pb.ForwardExportResponse, response: ForwardExportResponse) -> None:
    out.status, out.node = _STATUS_TO_PROTO[response.status], response.node
    out.view_id, out.index, out.last = response.view_id, response.index, response.last
    fill_records(out.records, response.records)


def _decode_export_response(wire: pb.ForwardExportResponse) -> ForwardExportResponse:
    status, records = _decode_status(wire.status), decode_present_records(wire.records)
    return ForwardExportResponse(status, wire.node, wire.view_id, wire.index, records, wire.last)


CODECS: Final = (
    MessageCodec(
        "forward_propose",
        Converter(ForwardProposeRequest, _fill_propose_request, _decode_propose_request),
        Converter(ForwardProposeResponse, _fill_propose_response, _decode_propose_response),
        _propose_shape_matches,
    ),
    MessageCodec(
        "forward_read",
        Converter(ForwardReadRequest, _fill_read_request, _decode_read_request),
        Converter(ForwardReadResponse, _fill_read_response, _decode_read_response),
        _read_shape_matches,
    ),
    MessageCodec(
        "forward_scan",
        Converter(ForwardScanRequest, _fill_scan_request, _decode_scan_request),
        Converter(ForwardScanResponse, _fill_scan_response, _decode_scan_response),
    ),
    MessageCodec(
        "forward_count",
        Converter(ForwardCountRequest, _fill_count_request, _decode_count_request),
        Converter(ForwardCountResponse, _fill_count_response, _decode_count_response),
    ),
    MessageCodec(
        "forward_export",
        Converter(ForwardExportRequest, _fill_export_request, _decode_export_request),
        Converter(ForwardExportResponse, _fill_export_response, _decode_export_response),
    ),
)
