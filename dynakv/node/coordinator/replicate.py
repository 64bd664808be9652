"""Serves a `ReplicateRequest`, which merges one record into this node's replica and no other.

The record takes the same path as a write from a coordinator, so the GC fence applies to it. No
quorum is involved and no hint is stored. Read repair and anti-entropy copy the record to the other
replicas later.

The caller chooses the timestamp but has no writer ID, so the ID is a hash of the record. A retry is
then the same write, and different records with the same timestamp have different stamps, which
every replica orders in the same way.
"""

from typing import Final

from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import Record
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.put import record_with_expiry
from dynakv.node.messages.client import ErrorResponse, PutResponse, ReplicateRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerResponse
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteRequest, ReplicaWriteResponse
from dynakv.node.replica.replica import Replica
from dynakv.node.request.timestamps import check_clock
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

# The other writer IDs are random 64-bit numbers, and so are practically always greater. A record
# with the timestamp that a get returned therefore does not replace the write that the get read.
_WRITER_BITS: Final = 32


def replicate(
    ctx: Context,
    replica: Replica,
    call_id: int,
    request: ReplicateRequest,
    deadline_ms: int,
) -> None:
    """Merge the record of a validated request, and respond once it is durable on this node."""
    placement = ctx.topology.by_name[request.keyspace]
    record = _make_record(request, placement.keyspace.settings.default_ttl_ms)

    def respond(failure: Failure | None) -> None:
        if failure is None:
            stored = PutResponse([0], [record.value_time], [record.value_writer], None)
            ctx.runtime.send_response(call_id, stored)
        else:
            ctx.metrics.failed_entries += 1
            ctx.runtime.send_response(call_id, ErrorResponse([0], failure))

    refusal = check_clock(ctx)
    if refusal is not None:
        respond(refusal)
        return
    # Advance the clock past the record, so that later writes through this node are newer.
    ctx.clock.hlc.observe(request.timestamp, ctx.clock.wall_now_ms())
    replica.write(
        ReplicaWriteRequest(placement.keyspace_id, placement.epoch, [record]),
        lambda response: respond(_find_failure(ctx, placement, record, response)),
        deadline_ms,
        local=True,
    )


def _make_record(request: ReplicateRequest, default_ttl_ms: int) -> Record:
    def with_writer(writer: int) -> Record:
        return record_with_expiry(
            request.key, request.value, request.timestamp, writer, request.expiry_ms, default_ttl_ms
        )

    return with_writer(with_writer(0).checksum % (1 << _WRITER_BITS))


def _find_failure(
    ctx: Context, placement: Placement, record: Record, response: PeerResponse
) -> Failure | None:
    """Return the reason why the replica did not merge the record, or None if it did."""
    if isinstance(response, PeerFailure):
        status: KeyStatus | FailureReason = response.reason
    else:
        assert isinstance(response, ReplicaWriteResponse)
        status = KeyStatus.OK if response.statuses is None else response.statuses[0]
    if status is KeyStatus.OK:
        return None
    (group,) = placement.groups_of([record.key])
    kind, reason = ErrorKind.UNAVAILABLE, f"node {ctx.node_id} rejected the write ({status.name})"
    has_old_layout = ctx.topology.newest_epoch > ctx.topology.layout.epoch
    if status is KeyStatus.NOT_REPLICA and not has_old_layout:
        kind = ErrorKind.PRECONDITION
        reason = (
            f"node {ctx.node_id} is not a replica of this key in keyspace {placement.name}. Send"
            f" the request to one of {', '.join(placement.replicas[group])}."
        )
    elif status is KeyStatus.GC_FENCED:
        kind = ErrorKind.PRECONDITION
        fence = ctx.store.gc_watermarks.fence(placement.keyspace_id, group)
        age_ms = ctx.clock.wall_now_ms() - wall_ms_of(record.value_time)
        reason = (
            f"timestamp is {record.value_time}, which is {age_ms} ms old. It must be above the GC"
            f" fence {fence}, because an older record could bring back a deleted key."
        )
    elif status is FailureReason.NO_SPACE:
        reason = f"the disk of node {ctx.node_id} is almost full. Free some space."
    elif status is FailureReason.OVERLOADED:
        kind, reason = ErrorKind.EXHAUSTED, f"the disk of node {ctx.node_id} is overloaded"
    return Failure(kind, f"nothing was written: {reason}")
