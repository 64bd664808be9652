"""Conversion between the steps of a Pipeline request and the node's requests and responses.

A Pipeline request is a list of steps. A step applies one kind of operation (put, get, delete,
expire, persist or execute) to many keys, which it holds in parallel lists. The items of a step are
called entries: its keys, or for execute its atomic batches. `api/grpc/pipeline.py` runs the steps.
"""

from collections.abc import Iterable, Sequence
from itertools import repeat
from typing import assert_never

from dynakv import limits
from dynakv.api.grpc import convert
from dynakv.api.grpc.convert import check_times, encode_previous
from dynakv.api.grpc.overflow import RESULT_TOO_LARGE
from dynakv.api.grpc.status import entry_errors
from dynakv.codec.layout import decode_level
from dynakv.core.record import Record, effective_expiry_ms
from dynakv.core.topology.layout import DEFAULT_KEYSPACE, ConsistencyLevel
from dynakv.errors import UsageError
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ClientResponse,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.v1 import kvstore_pb2 as pb

StepMessage = PutRequest | GetRequest | ExpireRequest | ExecuteRequest


def keys_of(message: StepMessage) -> list[bytes]:
    """Return all keys that a put, get, expire or execute request reads or writes."""
    if isinstance(message, ExecuteRequest):
        return [operation.key for batch in message.batches for operation in batch]
    return message.keys


def count_entries(message: StepMessage) -> int:
    """Return the number of results that the node will produce for a request.

    An execute request gets one result per atomic batch, and any other request one per key.
    """
    return len(message.batches) if isinstance(message, ExecuteRequest) else len(message.keys)


# --- Decoding --------------------------------------------------------------------------------


def decode_steps(node: ClientHandler, request: pb.PipelineRequest) -> list[StepMessage]:
    """Decode a Pipeline request into one node request per step (operation on many keys).

    The requests have no timeout yet.

    Raises:
        UsageError: A step kind or the consistency level is unknown, lists differ in length, a time
            is out of range, or the pipeline has too many keys or bytes.
    """
    level = decode_level(request.level)
    # These checks come first, because decoding an entry costs far more than sending it.
    convert.check_count("the pipeline", len(request.steps), "steps")
    executes = [step.execute for step in request.steps if step.HasField("execute")]
    convert.check_count("the pipeline", sum(len(step.batches) for step in executes), "batches")
    operations = sum(len(batch.operations) for step in executes for batch in step.batches)
    convert.check_count("the pipeline", operations, "keys")
    # The size of the message is cheap to get, and is an upper bound for the size of its values.
    if request.ByteSize() > limits.api.REQUEST_BYTES_MAX:
        size = sum(len(value) for step in request.steps for value in step.put.values)
        if size > limits.api.REQUEST_BYTES_MAX:
            raise UsageError(
                f"the values of the pipeline total {size} bytes, but at most "
                f"{limits.api.REQUEST_BYTES_MAX} are allowed"
            )
    messages = [
        _decode_execute_step(node, f"steps[{i}].execute", step.execute, request)
        if step.WhichOneof("kind") == "execute"
        else _decode_step(f"steps[{i}]", step, request, level)
        for i, step in enumerate(request.steps)
    ]
    convert.check_count("the pipeline", sum(len(keys_of(message)) for message in messages), "keys")
    return messages


def _decode_execute_step(
    node: ClientHandler, name: str, step: pb.ExecuteStep, request: pb.PipelineRequest
) -> ExecuteRequest:
    if request.level or request.w:
        raise UsageError(f"{name}: a keyspace in Raft mode does not accept level or w. Omit them.")
    return convert.decode_execute(
        node, f"{name}.batches", request.keyspace, step.batches, previous=step.previous
    )


def _decode_step(
    name: str, step: pb.Step, request: pb.PipelineRequest, level: ConsistencyLevel | None
) -> StepMessage:
    keyspace = request.keyspace or DEFAULT_KEYSPACE
    match step.WhichOneof("kind"):
        case "put":
            return _decode_put_step(f"{name}.put", step.put, request, level)
        case "get":
            age_ms = request.max_age_ms if request.HasField("max_age_ms") else None
            return GetRequest(keyspace, step.get.keys[:], level, request.r, max_age_ms=age_ms)
        case "delete":
            delete = step.delete
            keys: list[bytes] = delete.keys[:]
            times, writers = _decode_stamps(f"{name}.delete", delete, len(keys))
            return PutRequest(
                keyspace,
                keys,
                [None] * len(keys),
                times=times,
                writers=writers,
                level=level,
                w=request.w,
                previous=delete.previous,
            )
        case "expire":
            return _decode_expire_step(f"{name}.expire", step.expire, request, level)
        case "persist":
            return ExpireRequest(keyspace, step.persist.keys[:], level=level, w=request.w)
        case _:
            raise UsageError(f"{name} is empty or of an unknown kind. Nothing was done.")


def _decode_put_step(
    name: str, put: pb.PutStep, request: pb.PipelineRequest, level: ConsistencyLevel | None
) -> PutRequest:
    keys: list[bytes] = put.keys[:]
    values: list[bytes | None] = list(put.values)
    if len(values) != len(keys):
        raise UsageError(
            f"{name}.values has {len(values)} entries for {len(keys)} keys. It must have one per "
            "key."
        )
    ttls_ms, expiries_ms = _decode_expiries(name, put, len(keys))
    if put.keep_ttl:
        if ttls_ms or expiries_ms:
            raise UsageError(f"{name}.keep_ttl cannot be combined with ttls_ms or expires_at_ms")
        expiries_ms = [KEEP_EXPIRY] * len(keys)
    times, writers = _decode_stamps(name, put, len(keys))
    return PutRequest(
        request.keyspace or DEFAULT_KEYSPACE,
        keys,
        values,
        ttls_ms,
        expiries_ms,
        times,
        writers,
        level,
        request.w,
        put.previous,
    )


def _decode_expire_step(
    name: str, expire: pb.ExpireStep, request: pb.PipelineRequest, level: ConsistencyLevel | None
) -> ExpireRequest:
    keys: list[bytes] = expire.keys[:]
    ttls_ms, expiries_ms = _decode_expiries(name, expire, len(keys))
    given = zip(ttls_ms or [0] * len(keys), expiries_ms or [0] * len(keys), strict=True)
    for entry, (ttl_ms, expiry_ms) in enumerate(given):
        if not ttl_ms and not expiry_ms:
            raise UsageError(
                f"{name} entry {entry} needs a positive TTL or expiry. Use a persist step to "
                "remove an expiry."
            )
    return ExpireRequest(
        request.keyspace or DEFAULT_KEYSPACE, keys, ttls_ms, expiries_ms, level, request.w
    )


def _decode_expiries(
    name: str, step: pb.PutStep | pb.ExpireStep, count: int
) -> tuple[list[int] | None, list[int] | None]:
    ttls_ms = _expand_column(f"{name}.ttls_ms", step.ttls_ms, count)
    expiries_ms = _expand_column(f"{name}.expires_at_ms", step.expires_at_ms, count)
    if ttls_ms:
        check_times(f"{name}.ttls_ms", ttls_ms)
    if expiries_ms:
        check_times(f"{name}.expires_at_ms", expiries_ms)
    if ttls_ms and expiries_ms:
        for entry, (ttl_ms, expiry_ms) in enumerate(zip(ttls_ms, expiries_ms, strict=True)):
            if ttl_ms and expiry_ms:
                raise UsageError(
                    f"{name} entry {entry} has both a TTL and an expiry. Set only one."
                )
    return ttls_ms, expiries_ms


def _decode_stamps(
    name: str, step: pb.PutStep | pb.DeleteStep, count: int
) -> tuple[list[int] | None, list[int] | None]:
    if not step.times and not step.writers:
        return None, None
    if len(step.times) != count:
        raise UsageError(
            f"{name}.times has {len(step.times)} entries for {count} keys. It must have one per "
            "key."
        )
    writers = _expand_column(f"{name}.writers", step.writers, count)
    if writers is None and count:
        raise UsageError(f"{name}.times are given without {name}.writers")
    return step.times[:], writers


def _expand_column(name: str, given: Sequence[int], count: int) -> list[int] | None:
    """Expand a repeated protobuf field to one value for each of `count` keys.

    A single value applies to all keys, and an empty field gives None. Any other length than `count`
    raises `UsageError`.
    """
    if not given:
        return None
    if len(given) == 1:
        return [given[0]] * count
    if len(given) != count:
        raise UsageError(
            f"{name} has {len(given)} entries for {count} keys. It must have 0, 1 or {count}."
        )
    return list(given)


# --- Encoding --------------------------------------------------------------------------------


def encode_step_result(message: StepMessage, parts: Sequence[ClientResponse]) -> pb.StepResult:
    """Merge the node's partial responses to one step of a Pipeline request into one result.

    The result lists the step's keys or batches in the order in which the client sent them.
    """
    result = pb.StepResult()
    count = count_entries(message)
    for part in parts:
        if isinstance(part, ErrorResponse):
            errors = entry_errors(part.entries, part.failure, part.leader)
            if part.failure is RESULT_TOO_LARGE:
                errors.retry = pb.RETRY_SAME_NODE
            result.errors.append(errors)
        elif isinstance(part, GetResponse | ExecuteResponse) and part.leader:
            result.leaders.add(entries=part.entries, leader=part.leader)
    match message:
        case PutRequest():
            result.put.SetInParent()
            stored = [part for part in parts if isinstance(part, PutResponse)]
            _fill_put_results(result.put, stored, count, previous=message.previous)
        case GetRequest():
            result.get.SetInParent()
            _fill_get_results(
                result.get, [part for part in parts if isinstance(part, GetResponse)], count
            )
        case ExpireRequest():
            result.expire.SetInParent()
            expired = [part for part in parts if isinstance(part, ExpireResponse)]
            _fill_expire_results(result.expire, expired, count)
        case ExecuteRequest():
            result.execute.SetInParent()
            executed = [part for part in parts if isinstance(part, ExecuteResponse)]
            _fill_execute_results(result.execute, executed, count, previous=message.previous)
        case _:
            assert_never(message)
    return result


def _fill_execute_results(
    out: pb.ExecuteResults, parts: Iterable[ExecuteResponse], count: int, *, previous: bool
) -> None:
    results = [pb.BatchResult()] * count
    for part in parts:
        for entry, batch in zip(part.entries, part.results, strict=True):
            results[entry] = convert.encode_batch_result(batch, previous=previous)
    out.batches.extend(results)


def _fill_put_results(
    out: pb.PutResults, parts: Iterable[PutResponse], count: int, *, previous: bool
) -> None:
    times, writers = [0] * count, [0] * count
    before: list[Record | None] = [None] * count
    for part in parts:
        replaced = part.previous or repeat(None)
        for entry, time, writer, record in zip(
            part.entries, part.times, part.writers, replaced, strict=False
        ):
            times[entry] = time
            writers[entry] = writer
            before[entry] = record
    out.times.extend(times)
    out.writers.extend(writers)
    if previous:
        out.previous.extend([encode_previous(record) for record in before])


def _fill_get_results(out: pb.GetResults, parts: Iterable[GetResponse], count: int) -> None:
    values, found = [b""] * count, [False] * count
    times, writers, expiries_ms = [0] * count, [0] * count, [0] * count
    for part in parts:
        for entry, record in zip(part.entries, part.records, strict=True):
            if record is None:
                continue
            times[entry] = record.value_time
            writers[entry] = record.value_writer
            if record.value is not None:
                found[entry] = True
                values[entry] = record.value
                if record.expiry_ms:
                    expiries_ms[entry] = effective_expiry_ms(record)
    out.exists.extend(found)
    out.values.extend(values)
    out.times.extend(times)
    out.writers.extend(writers)
    if any(expiries_ms):
        out.expires_at_ms.extend(expiries_ms)


def _fill_expire_results(
    out: pb.ExpireResults, parts: Iterable[ExpireResponse], count: int
) -> None:
    applied = [False] * count
    for part in parts:
        for entry, is_applied in zip(part.entries, part.applied, strict=True):
            applied[entry] = is_applied
    out.applied.extend(applied)
