"""Execution of a pipeline: many requests of mixed kinds in one gRPC call.

The whole pipeline is decoded before any step runs, and each step becomes one request to the node.
Steps run concurrently unless one of them writes a key that another one uses. A step with such a
conflict waits for all earlier steps. Most pipelines therefore need only one round trip.

A client may retry the entries that failed. In a leaderless keyspace, the stamp puts a retried write
back in its original order. Raft keyspaces have no client stamps, and a command that succeeded is
not run again, so a retried command would take effect after a later one. A batch is therefore not
run if an earlier step failed on one of its keys, and the client retries both in order.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import Final, assert_never

from msgspec.structs import asdict, replace

from dynakv import limits
from dynakv.api.grpc import convert, handler
from dynakv.api.grpc.convert import check_times, effective_expiry_ms, encode_previous
from dynakv.api.grpc.handler import QUEUE_FULL, ResponseCollector, submit
from dynakv.codec.layout import decode_level
from dynakv.core.record import Record
from dynakv.core.statemachine.overflow import OverflowResults
from dynakv.core.statemachine.sessions import returned_value_bytes
from dynakv.core.topology.layout import DEFAULT_KEYSPACE, ConsistencyLevel
from dynakv.errors import ErrorKind, Failure, UsageError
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
    ResponseBudget,
)
from dynakv.v1 import kvstore_pb2 as pb

RESULT_TOO_LARGE: Final = Failure(
    ErrorKind.UNKNOWN,
    "the batch was applied, but its returned values did not fit in the response. Retry it on "
    "this node with the same request ID to fetch them.",
)
_READ_AGAIN: Final = Failure(
    ErrorKind.EXHAUSTED,
    "the values that were read did not fit in the response together with the previous values of "
    "the writes. Retry the read.",
)
# The total size of the values in a response. The rest of the message is left for stamps and errors.
_VALUES_BYTES_MAX: Final = limits.transport.MESSAGE_BYTES_MAX - (1 << 20)
# The total size of the values that batches return. One batch may use all of it.
_RESULT_BYTES_MAX: Final = limits.api.REQUEST_BYTES_MAX

# The keyspace, the first key of a batch, and the client ID and sequence number of its request ID.
_ResultKey = tuple[str, bytes, int, int]


class OverflowCache:
    """Batch results that did not fit in a pipeline's response, kept until the client retries."""

    __slots__ = ("_results",)

    def __init__(self) -> None:
        """Create an empty cache."""
        self._results = OverflowResults[_ResultKey, ExecuteResponse]()

    def take(self, message: ExecuteRequest, skip: Sequence[int]) -> list[ClientResponse]:
        """Remove and return the cached results of a request's entries, except for those in `skip`."""
        if not self._results:
            return []
        keys = dict(enumerate(_result_keys(message)))
        for entry in skip:
            del keys[entry]
        found = [(entry, self._results.take(key)) for entry, key in keys.items()]
        return [
            ExecuteResponse([i], result.results, result.leader)
            for i, result in found
            if result is not None
        ]

    def fit(self, steps: Sequence[tuple[object, list[ClientResponse]]]) -> None:
        """Shrink the responses of a pipeline's steps in place until they fit in one gRPC message."""
        _reject_excess_reads([parts for _, parts in steps])
        remaining = _RESULT_BYTES_MAX - sum(
            _value_bytes(part) for _, parts in steps for part in parts
        )
        for message, parts in steps:
            if isinstance(message, ExecuteRequest):
                remaining = self._fit_step(_result_keys(message), parts, remaining)

    def _fit_step(self, keys: list[_ResultKey], parts: list[ClientResponse], remaining: int) -> int:
        """Move a step's results that exceed `remaining` bytes to the cache. Return the bytes left."""
        deferred: list[int] = []
        for position, part in enumerate(parts):
            if not isinstance(part, ExecuteResponse):
                continue
            included = ExecuteResponse([], [], part.leader)
            for entry, results in zip(part.entries, part.results, strict=True):
                size = sum(map(returned_value_bytes, results))
                has_id = bool(keys[entry][2])
                if size and size > remaining < _RESULT_BYTES_MAX and has_id:
                    deferred.append(entry)
                    result = ExecuteResponse([entry], [results], part.leader)
                    self._results.put(keys[entry], result, size)
                else:
                    remaining -= size
                    included.entries.append(entry)
                    included.results.append(results)
            parts[position] = included
        if deferred:
            parts.append(ErrorResponse(deferred, RESULT_TOO_LARGE))
            cache, loop = self._results, asyncio.get_running_loop()
            loop.call_later(
                limits.raft.OVERFLOW_RESULT_TTL_MS / 1000, cache.expire_up_to, cache.last_serial
            )
        return remaining


def _reject_excess_reads(responses: Sequence[list[ClientResponse]]) -> None:
    """Fail the reads that do not fit next to the previous values that puts return, if any."""
    previous_bytes = sum(
        _value_bytes(p) for parts in responses for p in parts if isinstance(p, PutResponse)
    )
    remaining = _VALUES_BYTES_MAX - previous_bytes
    for parts in responses if previous_bytes else ():
        for position, part in enumerate(parts):
            if isinstance(part, GetResponse):
                size = _value_bytes(part)
                if size > remaining:
                    parts[position] = ErrorResponse(part.entries, _READ_AGAIN)
                else:
                    remaining -= size


def _result_keys(message: ExecuteRequest) -> list[_ResultKey]:
    """Return the cache key of each batch. The client ID is 0 if the batch has no request ID."""
    count = len(message.batches)
    clients, sequences = message.clients or [0] * count, message.sequences or [0] * count
    keys = [batch[0].key if batch else b"" for batch in message.batches]
    return [
        (message.keyspace, *request_key)
        for request_key in zip(keys, clients, sequences, strict=True)
    ]


def _value_bytes(part: ClientResponse) -> int:
    """Return the total size of the values in the response to a get or a put, and otherwise 0."""
    records = part.records if isinstance(part, GetResponse) else ()
    if isinstance(part, PutResponse):
        records = part.previous or ()
    return sum(len(record.value or b"") for record in records if record is not None)


StepMessage = PutRequest | GetRequest | ExpireRequest | ExecuteRequest


def keys_of(message: StepMessage) -> list[bytes]:
    """Return all keys that a step reads or writes."""
    if isinstance(message, ExecuteRequest):
        return [operation.key for batch in message.batches for operation in batch]
    return message.keys


class _ConcurrentKeys:
    """The keys that the currently running steps of a pipeline read and write."""

    __slots__ = ("_read", "_written")

    def __init__(self) -> None:
        self._read: set[bytes] = set()
        self._written: set[bytes] = set()

    def conflicts(self, message: StepMessage, keys: list[bytes]) -> bool:
        """Return True if a step shares a key with a running step, and one of the two writes it."""
        if not self._written.isdisjoint(keys):
            return True
        return not isinstance(message, GetRequest) and not self._read.isdisjoint(keys)

    def add(self, message: StepMessage, keys: list[bytes]) -> None:
        """Record the keys of a step that is about to run."""
        (self._read if isinstance(message, GetRequest) else self._written).update(keys)


class _FailedKeys:
    """The keys of the pipeline entries that failed and that the client may retry."""

    __slots__ = ("_keys",)

    def __init__(self) -> None:
        self._keys: set[bytes] = set()

    def record(self, message: StepMessage, parts: Iterable[ClientResponse]) -> None:
        """Record the failed keys of a finished step. Usage errors are never retried, so skip them."""
        for part in parts:
            if isinstance(part, ErrorResponse) and not isinstance(
                part.failure.to_exception(), UsageError
            ):
                self._keys.update(keys_of(_select_entries(message, part.entries)))

    def blocked_entries(self, message: StepMessage) -> list[int]:
        """Return the batches that use a failed key. Their other keys then count as failed too."""
        blocked: list[int] = []
        if self._keys and isinstance(message, ExecuteRequest):
            for entry, batch in enumerate(message.batches):
                keys = [operation.key for operation in batch]
                if not self._keys.isdisjoint(keys):
                    self._keys.update(keys)
                    blocked.append(entry)
        return blocked


def _select_entries(message: StepMessage, entries: list[int]) -> StepMessage:
    """Return a copy of a request that has only the given entries in each of its parallel lists."""
    columns = {
        name: [column[entry] for entry in entries]
        for name, column in asdict(message).items()
        if isinstance(column, list)
    }
    return replace(message, **columns)


_BLOCKED: Final = Failure(
    ErrorKind.UNAVAILABLE,
    "nothing was done: an earlier step of the pipeline failed on the same key",
)


async def run(
    node: ClientHandler,
    request: pb.PipelineRequest,
    timeout_ms: Callable[[], int],
    overflow: OverflowCache,
) -> list[pb.StepResult] | Failure:
    """Run a pipeline.

    Args:
        node: The node that executes the steps.
        request: The client's request.
        timeout_ms: Returns the time left until the caller's deadline, or 0 if there is none.
        overflow: The cache for batch results that do not fit in the response.

    Returns:
        One result per step, or a `Failure` if the node's queue was full and no step ran.

    Raises:
        UsageError: The request is invalid or too large. No step ran.
    """
    messages = decode_steps(node, request)
    responses: list[list[ClientResponse]] = [[] for _ in messages]
    running: list[tuple[int, ResponseCollector]] = []
    concurrent, failed, budget = _ConcurrentKeys(), _FailedKeys(), ResponseBudget()
    started = False

    async def wait_for_running() -> None:
        for position, collector in running:
            responses[position] = await collector.parts()
            failed.record(messages[position], responses[position])
        running.clear()

    for position, message in enumerate(messages):
        entries = _count_entries(message)
        if not entries:
            continue  # The node responds per entry, so an empty step would get no response.
        keys = keys_of(message)
        if concurrent.conflicts(message, keys):
            await wait_for_running()
            concurrent = _ConcurrentKeys()
        concurrent.add(message, keys)
        ready = replace(message, timeout_ms=timeout_ms())
        if isinstance(ready, PutRequest) and ready.previous:
            ready = replace(ready, budget=budget)
        blocked = failed.blocked_entries(message)
        known: list[ClientResponse] = [ErrorResponse(blocked, _BLOCKED)] if blocked else []
        if isinstance(message, ExecuteRequest):
            known += overflow.take(message, blocked)
        collector = _submit(node, ready, known)
        if collector is None and not started:
            return QUEUE_FULL
        started = True
        running.append(
            (
                position,
                collector
                or _prefilled_collector(entries, [ErrorResponse([*range(entries)], QUEUE_FULL)]),
            )
        )
    await wait_for_running()
    overflow.fit(list(zip(messages, responses, strict=True)))
    return [
        encode_step_result(message, parts)
        for message, parts in zip(messages, responses, strict=True)
    ]


def _submit(
    node: ClientHandler, message: StepMessage, known: list[ClientResponse]
) -> ResponseCollector | None:
    """Submit the entries of a step that have no response in `known` yet.

    Return None if the node's queue is full and `known` is empty. Otherwise a full queue fails only
    the remaining entries, because the cached results in `known` cannot be fetched a second time.
    """
    entries = _count_entries(message)
    if not known:
        return submit(node, message, entries)
    collector = _prefilled_collector(entries, known)
    rest = sorted({*range(entries)}.difference(*(part.entries for part in known)))

    def respond(part: ClientResponse) -> None:
        collector.add(replace(part, entries=[rest[entry] for entry in part.entries]))

    if rest and not node.submit(_select_entries(message, rest), respond):
        collector.add(ErrorResponse(rest, QUEUE_FULL))
    return collector


def _prefilled_collector(entries: int, known: list[ClientResponse]) -> ResponseCollector:
    """Return a collector that already contains the given parts of a step's response."""
    collector = ResponseCollector(entries)
    for part in known:
        collector.add(part)
    return collector


def _count_entries(message: StepMessage) -> int:
    return len(message.batches) if isinstance(message, ExecuteRequest) else len(message.keys)


# --- Decoding --------------------------------------------------------------------------------


def decode_steps(node: ClientHandler, request: pb.PipelineRequest) -> list[StepMessage]:
    """Return one node request per step of a pipeline. The requests have no timeout yet.

    Raises:
        UsageError: A step kind or the level is unknown, columns differ in length, a time is out of
            range, or the pipeline has too many keys or bytes.
    """
    level = decode_level(request.level)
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
    keys = sum(len(keys_of(message)) for message in messages)
    if keys > limits.api.REQUEST_KEYS_MAX:
        raise UsageError(
            f"the pipeline has {keys} keys, but at most {limits.api.REQUEST_KEYS_MAX} are allowed"
        )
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
        raise UsageError(f"{name}.values has {len(values)} entries for {len(keys)} keys")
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
        raise UsageError(f"{name}.times has {len(step.times)} entries for {count} keys")
    writers = _expand_column(f"{name}.writers", step.writers, count)
    if writers is None and count:
        raise UsageError(f"{name}.times are given without {name}.writers")
    return step.times[:], writers


def _expand_column(name: str, given: Sequence[int], count: int) -> list[int] | None:
    """Return one value per key, repeating a single value for all keys. Return None if it is empty."""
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
    """Merge the parts of the node's response to a step into one result, in the order of its keys."""
    result = pb.StepResult()
    count = _count_entries(message)
    for part in parts:
        if isinstance(part, ErrorResponse):
            errors = handler.entry_errors(part.entries, part.failure, part.leader)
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
    out.found.extend(found)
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
