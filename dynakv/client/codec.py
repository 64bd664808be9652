"""Conversion between the client's operations and protobuf messages.

The module encodes operations as Pipeline requests, decodes the responses into the types of
`client/results.py`, and classifies gRPC statuses and per-key errors as `AttemptFailure` values.

A Pipeline request is a list of steps. A step holds operations of one kind, such as a batch of puts.

In a Raft keyspace, a write is sent as an atomic batch of operations with a request ID. A plain put,
delete, expire or persist becomes a batch of one operation, so that its retries are also applied
exactly once.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any, Final, NoReturn

import grpc
import grpc.aio

from dynakv.client import arguments
from dynakv.client.arguments import Duration
from dynakv.client.operation import Operation, OperationKind
from dynakv.client.results import (
    AnyValue,
    CasResult,
    ConditionError,
    Entry,
    Ring,
    RingKeyspace,
    RingMember,
    Stamp,
    WriteResult,
)
from dynakv.client.retry import AttemptFailure, FailureCause
from dynakv.client.settings import describe_transport_error
from dynakv.errors import (
    AuthenticationError,
    DynaKVError,
    PermissionDeniedError,
    RefusedError,
    UnknownOutcomeError,
    UsageError,
)
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import ring_pb2

Result = pb.OperationResult
# Converts the results of an atomic batch to the caller's result or to an error.
BatchDecoder = Callable[[Sequence[Result]], Any]

_SESSION_EXPIRED: Final = (
    "the cluster no longer has the result of this request: it may have happened, and was not"
    " repeated"
)


def to_raft_batch(op: Operation) -> None:
    """Convert a plain write in place to the atomic batch that performs it in a Raft keyspace."""
    key, previous = op.key, op.options.previous
    match op.kind:
        case OperationKind.PUT:
            put = pb.PutOperation(
                value=op.value,
                ttl_ms=op.ttl_ms,
                expires_at_ms=op.expires_at_ms,
                keep_ttl=op.keep_ttl,
            )
            op.operations = [pb.Operation(key=key, put=put)]
            op.decode = single_decoder(partial(decode_write, key, previous=previous))
        case OperationKind.DELETE:
            op.operations = [pb.Operation(key=key, delete=pb.DeleteOperation())]
            op.decode = single_decoder(partial(decode_write, key, previous=previous))
        case OperationKind.EXPIRE:
            expire = pb.ExpireOperation(ttl_ms=op.ttl_ms, expires_at_ms=op.expires_at_ms)
            op.operations = [pb.Operation(key=key, expire=expire)]
            op.decode = single_decoder(decode_applied)
        case OperationKind.PERSIST:
            op.operations = [pb.Operation(key=key, expire=pb.ExpireOperation())]
            op.decode = single_decoder(decode_applied)
        case _:
            return
    op.original_kind, op.kind = op.kind, OperationKind.EXECUTE
    op.keep_ttl = False


def from_raft_batch(op: Operation) -> None:
    """Convert a write that `to_raft_batch` wrapped in an atomic batch back to a plain write.

    The conversion is in place. Any other operation is left unchanged.
    """
    if op.original_kind is not None:
        op.kind, op.original_kind = op.original_kind, None
        op.keep_ttl = op.operations[0].put.keep_ttl
        op.operations, op.decode = (), None


def encode_write(
    value: bytes | str | None,
    ttl: Duration | None,
    expires_at: datetime | None,
    *,
    keep_ttl: bool = False,
) -> pb.Operation:
    """Validate and encode a put, or a delete if `value` is None. The caller sets the key."""
    ttl_ms, expires_at_ms = arguments.expiry(ttl, expires_at, keep_ttl=keep_ttl)
    if value is None:
        return pb.Operation(delete=pb.DeleteOperation())
    put = pb.PutOperation(
        value=arguments.value(value),
        ttl_ms=ttl_ms,
        expires_at_ms=expires_at_ms,
        keep_ttl=keep_ttl,
    )
    return pb.Operation(put=put)


def encode_condition(expected: bytes | Stamp | AnyValue | None) -> pb.Condition:
    """Encode the condition that a key has the expected value or stamp, or (for None) is absent."""
    if expected is None:
        return pb.Condition(present=False)
    if isinstance(expected, AnyValue):
        return pb.Condition(present=True)
    if isinstance(expected, Stamp):
        return pb.Condition(stamp=pb.Stamp(time=expected.time, writer=expected.writer))
    return pb.Condition(value=expected)


# --- results of atomic batches ---------------------------------------------------------------


def single_decoder(decode: Callable[[Result], Any]) -> BatchDecoder:
    """Return a function that decodes the result of an atomic batch with exactly one operation.

    That function applies `decode` to the result, or returns a DynaKVError if the operation failed.
    """

    def decode_batch(results: Sequence[Result]) -> Any:
        (result,) = results
        return _operation_error(result) or decode(result)

    return decode_batch


def transaction_decoder(
    keys: Sequence[bytes], decoders: Sequence[Callable[[Result], Any]]
) -> BatchDecoder:
    """Return a decoder for a transaction, which yields one result per operation or one error."""

    def decode_batch(results: Sequence[Result]) -> Any:
        for result in results:
            if (error := _operation_error(result)) is not None:
                return error
        unmet = {
            i: decode_entry(keys[i], result)
            for i, result in enumerate(results)
            if result.kind == Result.KIND_CONDITION_FAILED
        }
        if unmet:
            return ConditionError(unmet, keys)
        return [decode(result) for decode, result in zip(decoders, results, strict=True)]

    return decode_batch


def _operation_error(result: Result) -> DynaKVError | None:
    match result.kind:
        case Result.KIND_INVALID_OPERATION:
            return UsageError(f"{result.reason}; nothing was changed")
        case Result.KIND_APPLIED | Result.KIND_CONDITION_FAILED | Result.KIND_SKIPPED:
            return None
        case _:  # The Raft client session expired, or the result kind is newer than this client.
            return UnknownOutcomeError(_SESSION_EXPIRED)


def decode_write(key: bytes, result: Result, *, previous: bool) -> WriteResult:
    """Decode the result of a put or a delete."""
    return WriteResult(_stamp(result), decode_entry(key, result) if previous else None)


def decode_applied(result: Result) -> bool:
    """Decode the result of an expire or a persist: True if the key's expiry was changed."""
    return result.applied


def decode_number(result: Result) -> int:
    """Decode the new number after an increment, or the new length after an append."""
    return result.number


def decode_cas(key: bytes, result: Result) -> CasResult:
    """Decode the result of a conditional write."""
    is_applied = result.kind == Result.KIND_APPLIED
    return CasResult(is_applied, _stamp(result) if is_applied else None, decode_entry(key, result))


def decode_value(result: Result) -> bytes | None:
    """Decode the value that the key had before the operation, or None if it was absent."""
    return result.previous.value if result.previous.exists else None


def decode_check(_: Result) -> None:
    """Return None. A successful transaction check has no result."""


def decode_entry(key: bytes, result: Result) -> Entry | None:
    """Decode the entry that the key had before the operation, or None if it was absent."""
    return _decode_previous(key, result.previous)


def _stamp(result: Result) -> Stamp:
    return Stamp(result.stamp.time, result.stamp.writer)


_Code: Final = grpc.StatusCode


def raise_for_status(error: grpc.aio.AioRpcError, endpoint: str, *, writes: bool) -> NoReturn:
    """Raise the DynaKVError that corresponds to the gRPC status of a unary call.

    If the status has no retry advice from a node and its code does not prove that the request was
    rejected, a write (`writes=True`) is assumed to have an unknown outcome.
    """
    code, text = error.code(), error.details() or error.code().name
    if access_error := _ACCESS_ERRORS.get(code.value[0]):
        raise access_error(text) from None
    retry = retry_advice(error)
    if retry == "never":
        raise UsageError(text) from None
    if retry == "safe":
        raise RefusedError(f"{endpoint}: {text}") from None
    if retry == "same-stamp":
        raise UnknownOutcomeError(text) from None
    text = describe_transport_error(endpoint, code.name, text)
    if code in (_Code.INVALID_ARGUMENT, _Code.FAILED_PRECONDITION, _Code.UNIMPLEMENTED):
        raise UsageError(text) from None
    if code is _Code.RESOURCE_EXHAUSTED:
        raise RefusedError(text) from None
    raise no_response_error(text, writes=writes) from None


def no_response_error(text: str, *, writes: bool) -> RefusedError | UnknownOutcomeError:
    """Return the error for a request that was sent but got no response."""
    if writes:
        return UnknownOutcomeError(f"{text}; the write may have happened")
    return RefusedError(text)


def retry_advice(error: grpc.aio.AioRpcError) -> str | None:
    """Return the node's retry advice from the ErrorInfo of a gRPC status.

    Returns:
        "never" if the request is invalid, "safe" if the node did nothing, or "same-stamp" if a
        write may have been applied, so that a retry must reuse its timestamp. None if the status
        did not come from a DynaKV node, for example after a transport error.
    """
    from google.protobuf.message import DecodeError
    from google.rpc import error_details_pb2, status_pb2

    for name, raw in error.trailing_metadata() or ():
        if name != "grpc-status-details-bin" or not isinstance(raw, bytes):
            continue
        try:
            details = status_pb2.Status.FromString(raw).details
        except DecodeError:
            return None
        for detail in details:
            info = error_details_pb2.ErrorInfo()
            if detail.Unpack(info) and info.domain == "dynakv":
                return str(info.metadata.get("retry", ""))
    return None


_RESPONSE_MISMATCH: Final = (
    "the response does not match the request; check that this is a DynaKV node"
)
# Prefixes of the node's errors for an unacceptable stamp, and for an atomic batch in a leaderless
# keyspace. tests/client/test_retry.py checks that they match the node's messages.
_STAMP_ERROR_PREFIX: Final = "stamp "
_MODE_ERROR_PREFIX: Final = "conditions, appends"
_USAGE_CODES: Final = (_Code.INVALID_ARGUMENT, _Code.FAILED_PRECONDITION, _Code.UNIMPLEMENTED)
_ACCESS_ERRORS: Final[dict[int, type[UsageError]]] = {
    _Code.UNAUTHENTICATED.value[0]: AuthenticationError,
    _Code.PERMISSION_DENIED.value[0]: PermissionDeniedError,
}
# Part of gRPC's error for an oversized message. The status code alone can also mean overload.
_TOO_LARGE: Final = "larger than max"

# --- encoding requests -----------------------------------------------------------------------


def group_into_steps(ops: Iterable[Operation]) -> list[list[Operation]]:
    """Split operations into lists of consecutive operations of the same kind, keeping their order.

    Each list becomes one step of a Pipeline request, such as a batch of puts.
    """
    return [list(run) for _, run in groupby(ops, attrgetter("kind", "keep_ttl"))]


def sort_by_kind(ops: list[Operation]) -> list[Operation]:
    """Sort concurrent operations by kind, so that each kind is encoded as one batch."""
    first = ops[0]
    if all(op.kind is first.kind and op.keep_ttl == first.keep_ttl for op in ops):
        return ops
    return sorted(ops, key=attrgetter("kind", "keep_ttl"))


def encode_pipeline(steps: Sequence[Sequence[Operation]], writer: int) -> pb.PipelineRequest:
    """Encode a Pipeline request. Each of its `steps` is a list of operations of one kind.

    All operations must have the same request options. `writer` is the client's random ID, which
    breaks ties between writes with equal timestamps.
    """
    options = steps[0][0].options
    return pb.PipelineRequest(
        keyspace=options.keyspace,
        level=options.level,  # type: ignore[arg-type]
        r=options.r,
        w=options.w,
        max_age_ms=None if options.max_age_ms < 0 else options.max_age_ms,
        steps=[_encode_step(step, writer, previous=options.previous) for step in steps],
    )


def _encode_step(ops: Sequence[Operation], writer: int, *, previous: bool) -> pb.Step:
    keys = [op.key for op in ops]
    # Without timestamps, the coordinator assigns them.
    times = [op.timestamp for op in ops] if ops[0].timestamp else []
    writers = (writer,) if times else ()
    match ops[0].kind:
        case OperationKind.GET:
            return pb.Step(get=pb.GetStep(keys=keys))
        case OperationKind.PUT:
            return pb.Step(
                put=pb.PutStep(
                    keys=keys,
                    values=[op.value for op in ops],
                    ttls_ms=_omit_if_all_zero([op.ttl_ms for op in ops]),
                    expires_at_ms=_omit_if_all_zero([op.expires_at_ms for op in ops]),
                    keep_ttl=ops[0].keep_ttl,
                    previous=previous,
                    times=times,
                    writers=writers,
                )
            )
        case OperationKind.DELETE:
            return pb.Step(
                delete=pb.DeleteStep(keys=keys, previous=previous, times=times, writers=writers)
            )
        case OperationKind.EXPIRE:
            return pb.Step(
                expire=pb.ExpireStep(
                    keys=keys,
                    ttls_ms=_omit_if_all_zero([op.ttl_ms for op in ops]),
                    expires_at_ms=_omit_if_all_zero([op.expires_at_ms for op in ops]),
                )
            )
        case OperationKind.PERSIST:
            return pb.Step(persist=pb.PersistStep(keys=keys))
        case OperationKind.EXECUTE:
            batches = [_encode_batch(op) for op in ops]
            return pb.Step(execute=pb.ExecuteStep(batches=batches, previous=previous))


def _encode_batch(op: Operation) -> pb.Batch:
    window = op.sequence_window
    assert window is not None
    assert op.sequence
    request_id = pb.RequestId(
        client=window.client,
        sequence=op.sequence,
        settled_below=window.oldest_pending,
        issued_ms=op.issued_ms,
        first_attempt=not op.may_be_applied,
    )
    return pb.Batch(operations=op.operations, request_id=request_id)


def _omit_if_all_zero(numbers: list[int]) -> list[int]:
    return numbers if any(numbers) else []


# --- decoding responses ----------------------------------------------------------------------


def decode_pipeline(
    endpoint: str, steps: Sequence[Sequence[Operation]], response: pb.PipelineResponse
) -> tuple[list[Operation], list[Any]]:
    """Return the operations of a request, and a parallel list of results or `AttemptFailure`s."""
    ops = [op for step in steps for op in step]
    mismatch = AttemptFailure(FailureCause.LOST, f"{endpoint}: {_RESPONSE_MISMATCH}")
    if len(response.results) != len(steps):
        return ops, [mismatch] * len(ops)
    outcomes: list[Any] = []
    for step, result in zip(steps, response.results, strict=True):
        step_outcomes = _decode_step(step, result)
        if step_outcomes is None:
            step_outcomes = [mismatch] * len(step)
        for index, failure in decode_step_failures(result, endpoint).items():
            if index < len(step_outcomes):
                step_outcomes[index] = failure
        outcomes += step_outcomes
    return ops, outcomes


def decode_step_failures(result: pb.StepResult, node: str) -> dict[int, AttemptFailure]:
    """Return the failures in one step (a batch of one kind) of a Pipeline response.

    The keys of the result are the indexes of the failed operations within the step.
    """
    failures: dict[int, AttemptFailure] = {}
    for error in result.errors:
        failure = AttemptFailure(
            _entry_cause(error),
            f"{node}: {error.message}",
            node,
            error.message,
            _ACCESS_ERRORS.get(error.code, UsageError),
        )
        for index in error.entries:
            failures[index] = failure
    return failures


def _decode_step(ops: Sequence[Operation], result: pb.StepResult) -> list[Any] | None:
    """Decode the results of one step (a batch of one kind) of a Pipeline request, in order.

    The results of failed operations are undefined. Return None if the response does not match the
    request, which a DynaKV node never causes.
    """
    count = len(ops)
    match ops[0].kind:
        case OperationKind.GET:
            return _decode_values(ops, result.get)
        case OperationKind.PUT | OperationKind.DELETE:
            return _decode_writes(ops, result.put)
        case OperationKind.EXECUTE:
            return _decode_batches(ops, result.execute.batches)
        case OperationKind.EXPIRE | OperationKind.PERSIST:
            applied = result.expire.applied
            return applied[:] if len(applied) == count else None


def _decode_batches(
    ops: Sequence[Operation], batches: Sequence[pb.BatchResult]
) -> list[Any] | None:
    if len(batches) != len(ops):
        return None
    decoded: list[Any] = []
    for op, batch in zip(ops, batches, strict=True):
        results = batch.results
        assert op.decode is not None
        if not results:  # The operation failed. Its error is in the step's `errors`.
            decoded.append(None)
        elif len(results) == len(op.operations):
            decoded.append(op.decode(results))
        else:
            return None
    return decoded


def leader_hints(result: pb.StepResult) -> Iterator[tuple[int, str]]:
    """Yield the Raft leaders that a node reported for one step (batch) of a Pipeline request.

    Each item is the index of an operation in the step, and the ID of the node that leads the Raft
    group of its key.
    """
    for hint in result.leaders:
        for index in hint.entries:
            yield index, hint.leader
    for error in result.errors:
        if error.leader:
            for index in error.entries:
                yield index, error.leader


def _decode_values(ops: Sequence[Operation], columns: pb.GetResults) -> list[Any] | None:
    if not len(ops) == len(columns.exists) == len(columns.values):
        return None
    if any(op.convert_entry for op in ops):
        return _decode_entries(ops, columns)
    if all(columns.exists):
        return columns.values[:]
    return [
        value if found else None
        for found, value in zip(columns.exists, columns.values, strict=True)
    ]


def _decode_entries(ops: Sequence[Operation], columns: pb.GetResults) -> list[Any] | None:
    expiries = columns.expires_at_ms[:] or [0] * len(ops)
    if not len(ops) == len(columns.times) == len(columns.writers) == len(expiries):
        return None
    return [
        op.convert_entry(
            Entry(op.key, value if found else None, Stamp(time, writer), expires_ms)
            if found or time
            else None
        )
        if op.convert_entry
        else (value if found else None)
        for op, found, value, time, writer, expires_ms in zip(
            *(ops, columns.exists, columns.values, columns.times, columns.writers, expiries),
            strict=True,
        )
    ]


def _decode_writes(ops: Sequence[Operation], columns: pb.PutResults) -> list[WriteResult] | None:
    if not len(ops) == len(columns.times) == len(columns.writers):
        return None
    stamps = map(Stamp, columns.times, columns.writers)
    if not ops[0].options.previous:
        return list(map(WriteResult, stamps))
    if len(columns.previous) != len(ops):
        return None
    return [
        WriteResult(stamp, _decode_previous(op.key, previous_value))
        for op, stamp, previous_value in zip(ops, stamps, columns.previous, strict=True)
    ]


def _decode_previous(key: bytes, previous_value: pb.PreviousValue) -> Entry | None:
    """Decode the value, version and expiry that a key had before a write."""
    if not previous_value.exists:
        return None
    return Entry(
        key, previous_value.value, _decode_stamp(previous_value.stamp), previous_value.expires_at_ms
    )


def decode_page(page: pb.ListResponse, *, keys_only: bool) -> list[Entry]:
    """Convert the keys of a List response to the public `Entry` type."""
    return [
        Entry(e.key, None if keys_only else e.value, _decode_stamp(e.stamp), e.expires_at_ms)
        for e in page.entries
    ]


def _decode_stamp(stamp: pb.Stamp) -> Stamp:
    return Stamp(stamp.time, stamp.writer)


def decode_ring(ring: ring_pb2.GetRingStateResponse, endpoints: dict[str, str]) -> Ring:
    """Convert a GetRingState response to a `Ring`. `endpoints` maps node IDs to endpoints."""
    ids = [member.node_id for member in ring.members]
    return Ring(
        answered_by=ring.answered_by,
        cluster_id=ring.cluster_id,
        epoch=ring.epoch,
        members=tuple(
            RingMember(
                member.node_id,
                endpoints.get(member.node_id),
                member.zone,
                member.region,
                member.weight,
                _UP.get(member.state),
            )
            for member in ring.members
        ),
        keyspaces=tuple(
            RingKeyspace(
                keyspace.name,
                enum_name(ring_pb2.Mode, keyspace.mode),
                keyspace.n,
                keyspace.read_quorum,
                keyspace.write_quorum,
                keyspace.hash_tags,
                enum_name(ring_pb2.ConsistencyLevel, keyspace.default_level),
                keyspace.default_ttl_ms,
                tuple(tuple(ids[i] for i in group.replicas) for group in keyspace.groups),
            )
            for keyspace in ring.keyspaces
        ),
    )


_UP: Final[dict[int, bool]] = {
    int(ring_pb2.MEMBER_STATE_UP): True,
    int(ring_pb2.MEMBER_STATE_DOWN): False,
}


def enum_name(enum: Any, number: int) -> str:
    """Return the lowercase name of a protobuf enum value, such as "raft" for MODE_RAFT.

    A value that is newer than this client is returned as its number.
    """
    if number not in enum.values():
        return str(number)
    return str(enum.Name(number)).partition("_")[2].lower()


# --- classifying failures --------------------------------------------------------------------

_ENTRY_CAUSES: Final[dict[int, FailureCause]] = {
    int(pb.RETRY_NEVER): FailureCause.USAGE,
    int(pb.RETRY_SAFE): FailureCause.REFUSED,
    int(pb.RETRY_SAME_STAMP): FailureCause.SAME_STAMP,
    int(pb.RETRY_SAME_NODE): FailureCause.RESULT_ON_NODE,
}
_CAUSES: Final = {
    "never": FailureCause.USAGE,
    "safe": FailureCause.REFUSED,
    "same-stamp": FailureCause.SAME_STAMP,
}


def _entry_cause(error: pb.EntryErrors) -> FailureCause:
    # Retry advice that this client does not know is treated as an unknown outcome.
    cause = _ENTRY_CAUSES.get(error.retry, FailureCause.SAME_STAMP)
    return _refine_cause(cause, error.code, error.message)


def _refine_cause(cause: FailureCause, code: int, message: str) -> FailureCause:
    if cause is FailureCause.USAGE and message.startswith(
        (_STAMP_ERROR_PREFIX, _MODE_ERROR_PREFIX)
    ):
        return FailureCause.STAMP
    if cause is FailureCause.REFUSED and code == _Code.RESOURCE_EXHAUSTED.value[0]:
        return FailureCause.BUSY
    return cause


def classify_status(error: grpc.aio.AioRpcError, node: str) -> AttemptFailure:
    """Classify a gRPC status, which applies to every operation of the request."""
    code, message = error.code(), error.details() or ""
    if access_error := _ACCESS_ERRORS.get(code.value[0]):
        return AttemptFailure(FailureCause.USAGE, f"{node}: {message}", node, message, access_error)
    advice = retry_advice(error)
    if advice is not None:
        cause = _CAUSES.get(advice, FailureCause.SAME_STAMP)
        return AttemptFailure(
            _refine_cause(cause, code.value[0], message), f"{node}: {message}", node, message
        )
    text = describe_transport_error(node, code.name, message)
    if code in _USAGE_CODES:
        return AttemptFailure(FailureCause.USAGE, text)
    if code is _Code.RESOURCE_EXHAUSTED:
        return AttemptFailure(
            FailureCause.TOO_LARGE if _TOO_LARGE in message else FailureCause.BUSY, text
        )
    return AttemptFailure(FailureCause.LOST, text)
