"""The wire format of replica reads, writes and scans (`node/messages/replica.py`)."""

from collections.abc import Iterable, Sized
from typing import Final

from dynakv.codec.message_codec import Converter, MessageCodec
from dynakv.codec.records import (
    decode_present_records,
    decode_records,
    decode_watermarks,
    fill_records,
)
from dynakv.errors import PeerError
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaScanRequest,
    ReplicaScanResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.v1 import node_internal_pb2 as pb

_STATUS_TO_PROTO: Final[dict[KeyStatus, pb.KeyStatus]] = {
    status: getattr(pb, f"KEY_STATUS_{status.name}") for status in KeyStatus
}
_STATUS_FROM_PROTO: Final = {int(wire): status for status, wire in _STATUS_TO_PROTO.items()}


def _decode_statuses(statuses: Iterable[int]) -> list[KeyStatus] | None:
    try:
        return [_STATUS_FROM_PROTO[status] for status in statuses] or None
    except KeyError as error:
        raise PeerError(f"a peer sent the unknown key status {error}") from error


def _omitted_or_sized(column: Sized | None, count: int) -> bool:
    return column is None or len(column) == count


# --- Writes ----------------------------------------------------------------------------------


def _fill_write_request(out: pb.ReplicaWriteRequest, request: ReplicaWriteRequest) -> None:
    out.keyspace = request.keyspace
    out.epoch = request.epoch
    out.previous = request.previous
    out.from_former_replica = request.from_former_replica
    if request.watermarks is not None:
        out.watermarks.extend(request.watermarks)
    fill_records(out.records, request.records)


def decode_write_request(wire: pb.ReplicaWriteRequest) -> ReplicaWriteRequest:
    """Decode a replica write, or raise `PeerError` if its columns are inconsistent."""
    records = decode_present_records(wire.records)
    return ReplicaWriteRequest(
        wire.keyspace,
        wire.epoch,
        records,
        wire.previous,
        decode_watermarks(wire.watermarks, len(records)),
        wire.from_former_replica,
    )


def fill_write_response(out: pb.ReplicaWriteResponse, response: ReplicaWriteResponse) -> None:
    """Write the response to a replica write into its protobuf form."""
    if response.statuses is not None:
        out.statuses.extend([_STATUS_TO_PROTO[status] for status in response.statuses])
    if response.previous is not None:
        out.previous.SetInParent()
        fill_records(out.previous, response.previous)


def _decode_write_response(wire: pb.ReplicaWriteResponse) -> ReplicaWriteResponse:
    previous = decode_records(wire.previous) if wire.HasField("previous") else None
    return ReplicaWriteResponse(_decode_statuses(wire.statuses), previous)


def _write_shape_matches(request: ReplicaWriteRequest, response: ReplicaWriteResponse) -> bool:
    count = len(request.records)
    return _omitted_or_sized(response.statuses, count) and _omitted_or_sized(
        response.previous, count
    )


# --- Reads -----------------------------------------------------------------------------------


def _fill_read_request(out: pb.ReplicaReadRequest, request: ReplicaReadRequest) -> None:
    out.keyspace = request.keyspace
    out.epoch = request.epoch
    out.keys.extend(request.keys)
    out.digests = request.digests
    out.for_repair = request.for_repair


def _decode_read_request(wire: pb.ReplicaReadRequest) -> ReplicaReadRequest:
    return ReplicaReadRequest(
        wire.keyspace, wire.epoch, wire.keys[:], wire.digests, wire.for_repair
    )


def _fill_read_response(out: pb.ReplicaReadResponse, response: ReplicaReadResponse) -> None:
    if response.statuses is not None:
        out.statuses.extend([_STATUS_TO_PROTO[status] for status in response.statuses])
    if response.watermarks is not None:
        out.watermarks.extend(response.watermarks)
    fill_records(out.records, response.records)


def _decode_read_response(wire: pb.ReplicaReadResponse) -> ReplicaReadResponse:
    records = decode_records(wire.records)
    watermarks = decode_watermarks(wire.watermarks, len(records))
    return ReplicaReadResponse(_decode_statuses(wire.statuses), records, watermarks)


def _read_shape_matches(request: ReplicaReadRequest, response: ReplicaReadResponse) -> bool:
    count = len(request.keys)
    return _omitted_or_sized(response.statuses, count) and len(response.records) == count


# --- Scans -----------------------------------------------------------------------------------


def _fill_scan_request(out: pb.ReplicaScanRequest, request: ReplicaScanRequest) -> None:
    out.keyspace = request.keyspace
    out.epoch = request.epoch
    out.groups.extend(request.groups)
    out.start = request.start
    if request.after is not None:
        out.after = request.after
    if request.end is not None:
        out.end = request.end
    out.rows_max = request.rows_max
    out.keys_only = request.keys_only


def _decode_scan_request(wire: pb.ReplicaScanRequest) -> ReplicaScanRequest:
    return ReplicaScanRequest(
        wire.keyspace,
        wire.epoch,
        wire.groups[:],
        wire.start,
        wire.after if wire.HasField("after") else None,
        wire.end if wire.HasField("end") else None,
        wire.rows_max,
        wire.keys_only,
    )


def _fill_scan_response(out: pb.ReplicaScanResponse, response: ReplicaScanResponse) -> None:
    fill_records(out.records, response.records)
    if response.next is not None:
        out.next = response.next
    if response.watermarks is not None:
        out.watermarks.extend(response.watermarks)
    out.recovering_groups.extend(response.recovering_groups)


def _decode_scan_response(wire: pb.ReplicaScanResponse) -> ReplicaScanResponse:
    return ReplicaScanResponse(
        decode_present_records(wire.records),
        wire.next if wire.HasField("next") else None,
        wire.watermarks[:] or None,
        wire.recovering_groups[:],
    )


CODECS: Final = (
    MessageCodec(
        "replica_write",
        Converter(ReplicaWriteRequest, _fill_write_request, decode_write_request),
        Converter(ReplicaWriteResponse, fill_write_response, _decode_write_response),
        _write_shape_matches,
    ),
    MessageCodec(
        "replica_read",
        Converter(ReplicaReadRequest, _fill_read_request, _decode_read_request),
        Converter(ReplicaReadResponse, _fill_read_response, _decode_read_response),
        _read_shape_matches,
    ),
    MessageCodec(
        "replica_scan",
        Converter(ReplicaScanRequest, _fill_scan_request, _decode_scan_request),
        Converter(ReplicaScanResponse, _fill_scan_response, _decode_scan_response),
    ),
)
