"""The fast path of Put, Get and Delete, which answers the calls of a batch.

These calls determine the throughput of the store, so they get no task, future or node request of
their own. `api/common/batching.py` combines the calls of one event loop iteration.
"""

from collections.abc import Sequence
from typing import Final

from dynakv import limits
from dynakv.api.common.batching import CallBatcher, Write
from dynakv.api.grpc.convert import set_old_value
from dynakv.api.grpc.handler import UnaryCall, timeout_ms
from dynakv.core.record import Record, effective_expiry_ms
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import (
    GetResponse,
    PutResponse,
)
from dynakv.v1 import kvstore_pb2 as pb

_LARGE_VALUE_BYTES: Final = limits.api.UNCHARGED_CALL_BYTES_MAX


def batch_timeout_ms(call: UnaryCall) -> int:
    """Return a call's timeout, rounded down so that calls with similar deadlines share a batch."""
    exact_ms = timeout_ms(call)
    # Keeping five significant bits loses at most 6%. Decimal steps would split the calls with a
    # common timeout such as 5 s, whose remaining time lies on both sides of a step.
    dropped_bits = exact_ms.bit_length() - 5
    if dropped_bits <= 0 or exact_ms == limits.api.DEADLINE_MS_MAX:
        return exact_ms
    return exact_ms >> dropped_bits << dropped_bits


def _respond_to_reads(
    response: GetResponse, calls: Sequence[UnaryCall], _: list[bytes], hlc: int
) -> None:
    for i, record in zip(response.entries, response.records, strict=True):
        size = len(record.value or b"") if record is not None else 0
        if size > _LARGE_VALUE_BYTES and not calls[i].require_room(size, read_only=True):
            continue
        message = _encode_get_response(hlc, record, response.leader)
        calls[i].respond(message.SerializeToString(), read_only=True)


def _encode_get_response(hlc: int, record: Record | None, leader: str) -> pb.GetResponse:
    if record is None:
        return pb.GetResponse(hlc=hlc, leader=leader)
    exists = record.value is not None
    return pb.GetResponse(
        value=record.value,
        timestamp=record.value_time,
        exists=exists,
        writer=record.value_writer,
        expires_at_ms=effective_expiry_ms(record) if exists else 0,
        hlc=hlc,
        leader=leader,
    )


def _respond_to_writes(
    response: PutResponse, calls: Sequence[UnaryCall], writes: list[Write], hlc: int
) -> None:
    for position, i in enumerate(response.entries):
        message = (pb.DeleteResponse if writes[i][1] is None else pb.PutResponse)(hlc=hlc)
        stamp = message.stamp
        stamp.time, stamp.writer = response.times[position], response.writers[position]
        if response.previous is not None:
            set_old_value(message, response.previous[position])
        calls[i].respond(message.SerializeToString())


def create_batcher(node: ClientHandler) -> CallBatcher:
    """Return a batcher that answers a `UnaryCall` with the response of Get, Put or Delete."""
    return CallBatcher(node, _respond_to_reads, _respond_to_writes)
