"""What a request to a Raft keyspace is made of, and what its answer means for the caller.

A request there is a batch of operations. Plain writes become batches of one operation, so that
they have request ids as well and their retries are exactly once.

What the status of a unary call means for its caller, as an error of `dynakv.errors`.

Requests to protobuf, protobuf to results, and statuses to what is known of a failure.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any, Final, NoReturn

import grpc
import grpc.aio

from dynakv.client.operation import Kind, Op
from dynakv.client.results import (
    Attempt,
    ConditionError,
    Entry,
    Ring,
    RingKeyspace,
    RingMember,
    Stamp,
    Written,
)
from dynakv.client.retry import Cause, Trouble
from dynakv.client.settings import foreign
from dynakv.errors import DynaKVError, RefusedError, UnknownOutcomeError, UsageError
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import ring_pb2

Result = pb.OperationResult
Shape = Callable[[Sequence[Result]], Any]  # a result for the caller, or the error to raise

_FORGOTTEN: Final = (
    "the cluster does not remember this request any more: it may have happened, and was not"
    " repeated"
)


def batched(op: Op) -> None:
    """Turn a plain write into the batch that does it in a Raft keyspace."""
    key, previous = op.key, op.terms.previous
    match op.kind:
        case Kind.PUT:
            put = pb.PutOperation(
                value=op.value,
                ttl_ms=op.ttl_ms,
                expires_at_ms=op.expires_at_ms,
                keep_ttl=op.keep_ttl,
            )
            op.operations = [pb.Operation(key=key, put=put)]
            op.shape = one(partial(written, key, previous=previous))
        case Kind.DELETE:
            op.operations = [pb.Operation(key=key, delete=pb.DeleteOperation())]
            op.shape = one(partial(written, key, previous=previous))
        case Kind.EXPIRE:
            expire = pb.ExpireOperation(ttl_ms=op.ttl_ms, expires_at_ms=op.expires_at_ms)
            op.operations = [pb.Operation(key=key, expire=expire)]
            op.shape = one(applied)
        case Kind.PERSIST:
            op.operations = [pb.Operation(key=key, expire=pb.ExpireOperation())]
            op.shape = one(applied)
        case _:
            return
    op.plain, op.kind = op.kind, Kind.EXECUTE
    op.keep_ttl = False


def unbatched(op: Op) -> None:
    """Turn what `batched` has made back into the plain write; leave all else as it is."""
    if op.plain is not None:
        op.kind, op.plain = op.plain, None
        op.keep_ttl = op.operations[0].put.keep_ttl
        op.operations, op.shape = (), None


def condition(expected: bytes | Stamp | None) -> pb.Condition:
    """Return the condition that a key has this value, or this stamp, or (None) no value."""
    if expected is None:
        return pb.Condition(present=False)
    if isinstance(expected, Stamp):
        return pb.Condition(stamp=pb.Stamp(time=expected.time, writer=expected.writer))
    return pb.Condition(value=expected)


# --- what came of it -------------------------------------------------------------------------


def one(shape: Callable[[Result], Any]) -> Shape:
    """Return the shape of a batch of one operation; what cannot be done becomes an error."""

    def shaped(results: Sequence[Result]) -> Any:
        (result,) = results
        return _error_of(result) or shape(result)

    return shaped


def all_of(keys: Sequence[bytes], shapes: Sequence[Callable[[Result], Any]]) -> Shape:
    """Return the shape of a transaction: a result per operation, or one error."""

    def shaped(results: Sequence[Result]) -> Any:
        for result in results:
            if (error := _error_of(result)) is not None:
                return error
        unmet = {
            i: entry(keys[i], result)
            for i, result in enumerate(results)
            if result.kind == Result.KIND_CONDITION_FAILED
        }
        if unmet:
            return ConditionError(unmet)
        return [shape(result) for shape, result in zip(shapes, results, strict=True)]

    return shaped


def _error_of(result: Result) -> DynaKVError | None:
    match result.kind:
        case Result.KIND_INVALID_OPERATION:
            return UsageError(f"{result.reason}; nothing was changed")
        case Result.KIND_APPLIED | Result.KIND_CONDITION_FAILED | Result.KIND_SKIPPED:
            return None
        case _:  # forgotten, or a word newer than this client, which promises nothing
            return UnknownOutcomeError(_FORGOTTEN)


def written(key: bytes, result: Result, *, previous: bool) -> Written:
    """Return what became of a put or a delete."""
    return Written(_stamp(result), entry(key, result) if previous else None)


def applied(result: Result) -> bool:
    """Return whether an expiry was changed."""
    return result.applied


def number(result: Result) -> int:
    """Return what an increment came to, or how long an append made the value."""
    return result.number


def attempt(key: bytes, result: Result) -> Attempt:
    """Return what became of a write under a condition."""
    is_applied = result.kind == Result.KIND_APPLIED
    return Attempt(is_applied, _stamp(result) if is_applied else None, entry(key, result))


def value(result: Result) -> bytes | None:
    """Return the value that was there."""
    return result.previous.value if result.previous.found else None


def nothing(_: Result) -> None:
    """Return None: that the batch was done says all."""


def entry(key: bytes, result: Result) -> Entry:
    """Return what was there before, or is in the way."""
    seen = result.previous
    if not seen.found:
        return Entry(key, None, None)
    stamp = Stamp(seen.stamp.time, seen.stamp.writer)
    return Entry(key, seen.value, stamp, seen.expires_at_ms)


def _stamp(result: Result) -> Stamp:
    return Stamp(result.stamp.time, result.stamp.writer)


_Code: Final = grpc.StatusCode


def raise_for(error: grpc.aio.AioRpcError, endpoint: str, *, writes: bool) -> NoReturn:
    """Raise what the status means for the caller; nothing is assumed where it does not say."""
    code, text = error.code(), error.details() or error.code().name
    retry = retry_of(error)
    if retry == "never":
        raise UsageError(text) from None
    if retry == "safe":
        raise RefusedError(f"{endpoint}: {text}") from None
    if retry == "same-stamp":
        raise UnknownOutcomeError(text) from None
    text = foreign(endpoint, code.name, text)
    if code in (_Code.INVALID_ARGUMENT, _Code.FAILED_PRECONDITION, _Code.UNIMPLEMENTED):
        raise UsageError(text) from None
    if code is _Code.RESOURCE_EXHAUSTED:
        raise RefusedError(text) from None
    raise uncertain(text, writes=writes) from None


def uncertain(text: str, *, writes: bool) -> RefusedError | UnknownOutcomeError:
    """Return the error of a call that was sent and not answered."""
    if writes:
        return UnknownOutcomeError(f"{text}; the write may have happened")
    return RefusedError(text)


def retry_of(error: grpc.aio.AioRpcError) -> str | None:
    """Return `retry` of the status's ErrorInfo; None where DynaKV did not speak."""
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


_MISFIT: Final = "the answer does not fit the question; is this a node of DynaKV?"
_STAMP: Final = "stamp "  # how the node's complaints about stamps begin; a test compares
_BATCH: Final = "conditions, appends"  # and that about a batch outside of Raft mode; a test as well
_USAGE_CODES: Final = (_Code.INVALID_ARGUMENT, _Code.FAILED_PRECONDITION, _Code.UNIMPLEMENTED)
_TOO_LARGE: Final = "larger than max"  # gRPC's own words; the code alone also means "busy"

# --- requests out ----------------------------------------------------------------------------


def steps_of(ops: Iterable[Op]) -> list[list[Op]]:
    """Return the requests of a message as runs that each make one step, in the given order."""
    return [list(run) for _, run in groupby(ops, attrgetter("kind", "keep_ttl"))]


def ordered_for_steps(ops: list[Op]) -> list[Op]:
    """Return requests that came at the same time in an order of few steps."""
    first = ops[0]
    if all(op.kind is first.kind and op.keep_ttl == first.keep_ttl for op in ops):
        return ops
    return sorted(ops, key=attrgetter("kind", "keep_ttl"))


def request_of(steps: Sequence[Sequence[Op]], writer: int) -> pb.PipelineRequest:
    """Return the message of these steps; all requests have the same terms."""
    terms = steps[0][0].terms
    return pb.PipelineRequest(
        keyspace=terms.keyspace,
        level=terms.level,  # type: ignore[arg-type]
        r=terms.r,
        w=terms.w,
        max_age_ms=None if terms.max_age_ms < 0 else terms.max_age_ms,
        steps=[_step_of(step, writer, previous=terms.previous) for step in steps],
    )


def _step_of(ops: Sequence[Op], writer: int, *, previous: bool) -> pb.Step:
    keys = [op.key for op in ops]
    match ops[0].kind:
        case Kind.GET:
            return pb.Step(get=pb.GetStep(keys=keys))
        case Kind.PUT:
            return pb.Step(
                put=pb.PutStep(
                    keys=keys,
                    values=[op.value for op in ops],
                    ttls_ms=_column([op.ttl_ms for op in ops]),
                    expires_at_ms=_column([op.expires_at_ms for op in ops]),
                    keep_ttl=ops[0].keep_ttl,
                    previous=previous,
                    times=[op.time for op in ops],
                    writers=(writer,),
                )
            )
        case Kind.DELETE:
            times = [op.time for op in ops]
            return pb.Step(
                delete=pb.DeleteStep(keys=keys, previous=previous, times=times, writers=(writer,))
            )
        case Kind.EXPIRE:
            return pb.Step(
                expire=pb.ExpireStep(
                    keys=keys,
                    ttls_ms=_column([op.ttl_ms for op in ops]),
                    expires_at_ms=_column([op.expires_at_ms for op in ops]),
                )
            )
        case Kind.PERSIST:
            return pb.Step(persist=pb.PersistStep(keys=keys))
        case Kind.EXECUTE:
            batches = [_batch_of(op) for op in ops]
            return pb.Step(execute=pb.ExecuteStep(batches=batches, previous=previous))


def _batch_of(op: Op) -> pb.Batch:
    window = op.window
    assert window is not None
    assert op.sequence
    request_id = pb.RequestId(
        client=window.client,
        sequence=op.sequence,
        settled_below=window.floor,
        issued_ms=op.issued_ms,
        first_attempt=not op.is_maybe_done,
    )
    return pb.Batch(operations=op.operations, request_id=request_id)


def _column(numbers: list[int]) -> list[int]:
    return numbers if any(numbers) else []


# --- results in ------------------------------------------------------------------------------


def answers_of(
    endpoint: str, steps: Sequence[Sequence[Op]], reply: pb.PipelineResponse
) -> tuple[list[Op], list[Any]]:
    """Return the requests of a message and, parallel to them, a result or a Trouble for each."""
    ops = [op for step in steps for op in step]
    misfit = Trouble(Cause.LOST, f"{endpoint}: {_MISFIT}")
    if len(reply.results) != len(steps):
        return ops, [misfit] * len(ops)
    answers: list[Any] = []
    for step, result in zip(steps, reply.results, strict=True):
        found = results_of(step, result)
        if found is None:
            found = [misfit] * len(step)
        for entry, trouble in troubles_of(result, endpoint).items():
            if entry < len(found):
                found[entry] = trouble
        answers += found
    return ops, answers


def troubles_of(result: pb.StepResult, node: str) -> dict[int, Trouble]:
    """Return what failed of a step, by position."""
    found: dict[int, Trouble] = {}
    for error in result.errors:
        trouble = Trouble(_entry_cause(error), f"{node}: {error.message}")
        for entry in error.entries:
            found[entry] = trouble
    return found


def results_of(ops: Sequence[Op], result: pb.StepResult) -> list[Any] | None:
    """Return a result for each request of a step; those of failed ones mean nothing.

    None where the answer does not fit the question, which no node of DynaKV sends.
    """
    count = len(ops)
    match ops[0].kind:
        case Kind.GET:
            return _found_of(ops, result.get)
        case Kind.PUT | Kind.DELETE:
            return _written_of(ops, result.put)
        case Kind.EXECUTE:
            return _shaped(ops, result.execute.batches)
        case Kind.EXPIRE | Kind.PERSIST:
            applied = result.expire.applied
            return applied[:] if len(applied) == count else None


def _shaped(ops: Sequence[Op], batches: Sequence[pb.BatchResult]) -> list[Any] | None:
    if len(batches) != len(ops):
        return None
    found: list[Any] = []
    for op, batch in zip(ops, batches, strict=True):
        results = batch.results
        assert op.shape is not None
        if not results:  # an entry that failed: its trouble stands elsewhere
            found.append(None)
        elif len(results) == len(op.operations):
            found.append(op.shape(results))
        else:
            return None
    return found


def leaders_of(result: pb.StepResult) -> Iterator[tuple[int, str]]:
    """Yield which node leads the shard groups of entries of a step, as far as it was said."""
    for told in result.leaders:
        for entry in told.entries:
            yield entry, told.leader
    for error in result.errors:
        if error.leader:
            for entry in error.entries:
                yield entry, error.leader


def _found_of(ops: Sequence[Op], columns: pb.GetResults) -> list[Any] | None:
    if not len(ops) == len(columns.found) == len(columns.values):
        return None
    if any(op.wants_entry for op in ops):
        return _entries_of(ops, columns)
    if all(columns.found):
        return columns.values[:]
    return [
        value if found else None for found, value in zip(columns.found, columns.values, strict=True)
    ]


def _entries_of(ops: Sequence[Op], columns: pb.GetResults) -> list[Any] | None:
    expiries = columns.expires_at_ms[:] or [0] * len(ops)
    if not len(ops) == len(columns.times) == len(columns.writers) == len(expiries):
        return None
    return [
        Entry(op.key, value if found else None, Stamp(time, writer) if time else None, expires_ms)
        if op.wants_entry
        else (value if found else None)
        for op, found, value, time, writer, expires_ms in zip(
            *(ops, columns.found, columns.values, columns.times, columns.writers, expiries),
            strict=True,
        )
    ]


def _written_of(ops: Sequence[Op], columns: pb.PutResults) -> list[Written] | None:
    if not len(ops) == len(columns.times) == len(columns.writers):
        return None
    stamps = map(Stamp, columns.times, columns.writers)
    if not ops[0].terms.previous:
        return list(map(Written, stamps))
    if len(columns.previous) != len(ops):
        return None
    return [
        Written(stamp, observed_of(op.key, seen))
        for op, stamp, seen in zip(ops, stamps, columns.previous, strict=True)
    ]


def observed_of(key: bytes, seen: pb.PreviousValue) -> Entry:
    """Return what was seen before a write."""
    if not seen.found:
        return Entry(key, None, None)
    return Entry(key, seen.value, _stamp_of(seen.stamp), seen.expires_at_ms)


def listed_of(entry: pb.ListedEntry, *, keys_only: bool) -> Entry:
    """Return one entry of a listing."""
    value = None if keys_only else entry.value
    return Entry(entry.key, value, _stamp_of(entry.stamp), entry.expires_at_ms)


def _stamp_of(stamp: pb.Stamp) -> Stamp:
    return Stamp(stamp.time, stamp.writer)


def ring_of(ring: ring_pb2.GetRingStateResponse, endpoints: dict[str, str]) -> Ring:
    """Return the layout for users; `endpoints` says where each node id is reached."""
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
                word(ring_pb2.Mode, keyspace.mode),
                keyspace.n,
                keyspace.read_quorum,
                keyspace.write_quorum,
                keyspace.hash_tags,
                word(ring_pb2.ConsistencyLevel, keyspace.default_level),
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


def word(enum: Any, number: int) -> str:
    """Return MODE_RAFT as raft; a number newer than this client as the number."""
    if number not in enum.values():
        return str(number)
    return str(enum.Name(number)).partition("_")[2].lower()


# --- statuses --------------------------------------------------------------------------------

_ENTRY_CAUSES: Final[dict[int, Cause]] = {
    int(pb.RETRY_NEVER): Cause.USAGE,
    int(pb.RETRY_SAFE): Cause.REFUSED,
    int(pb.RETRY_SAME_STAMP): Cause.SAME_STAMP,
    int(pb.RETRY_SAME_NODE): Cause.HELD,
}
_CAUSES: Final = {
    "never": Cause.USAGE,
    "safe": Cause.REFUSED,
    "same-stamp": Cause.SAME_STAMP,
}


def _entry_cause(error: pb.EntryErrors) -> Cause:
    # A word newer than this client promises nothing.
    cause = _ENTRY_CAUSES.get(error.retry, Cause.SAME_STAMP)
    return _refined(cause, error.code, error.message)


def _refined(cause: Cause, code: int, message: str) -> Cause:
    if cause is Cause.USAGE and message.startswith((_STAMP, _BATCH)):
        return Cause.STAMP
    if cause is Cause.REFUSED and code == _Code.RESOURCE_EXHAUSTED.value[0]:
        return Cause.BUSY
    return cause


def trouble_of(error: grpc.aio.AioRpcError, node: str) -> Trouble:
    """Return what a status says about a call as a whole."""
    code, message = error.code(), error.details() or ""
    word = retry_of(error)
    if word is not None:
        cause = _CAUSES.get(word, Cause.SAME_STAMP)
        return Trouble(_refined(cause, code.value[0], message), f"{node}: {message}")
    text = foreign(node, code.name, message)
    if code in _USAGE_CODES:
        return Trouble(Cause.USAGE, text)
    if code is _Code.RESOURCE_EXHAUSTED:
        return Trouble(Cause.TOO_LARGE if _TOO_LARGE in message else Cause.BUSY, text)
    return Trouble(Cause.LOST, text)
