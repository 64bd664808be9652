"""What came of commands and did not fit the answer, until the client asks for it again.

A value that a command removed is nowhere else: a group remembers few large ones for a retry, and
gRPC throws away an answer that is too large as a whole. So an answer shows as many as fit, and the
others stay here for some seconds, under their request ids. Leaderless keyspaces know no such ids:
there what was read makes room for what was replaced, since it can be read again.

Which steps of a pipeline run side by side, which wait, and which must not run any more.

A step waits for earlier ones where their order could be seen. If one of them failed, the caller may
ask for it again. Stamps put a repeated write into its old place; in Raft keyspaces there are none,
and what was done under a request id is not done anew: a repeated command would come behind a later
one that is done. So a command with a key of an earlier failure is held back, and the caller repeats
both in order.

Pipelines: many requests of mixed kinds in one call, column by column.

Each step becomes one message of the node. Steps that have no key in common, or only read it, are
handed over together; a step that could be seen out of order waits for all before it. So a pipeline
costs as many round trips as it has visible orderings, mostly one.

The whole request is checked before any of it is done.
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
    "it is done, but the values that it shows did not fit the answer: ask this node again, under"
    " the same request id",
)
_READ_AGAIN: Final = Failure(
    ErrorKind.EXHAUSTED,
    "what was read did not fit the answer beside the values that were replaced: read it again",
)
_VALUES_BYTES_MAX: Final = limits.transport.MESSAGE_BYTES_MAX - (
    1 << 20
)  # stamps and the like take some
_RESULT_BYTES_MAX: Final = (
    limits.api.REQUEST_BYTES_MAX
)  # as much as one batch may show; half of a message

# keyspace, first key, client and sequence of the request id
_ResultKey = tuple[str, bytes, int, int]


class OverflowCache:
    """The results that one door holds."""

    __slots__ = ("_results",)

    def __init__(self) -> None:
        """Begin with none."""
        self._results = OverflowResults[_ResultKey, ExecuteResponse]()

    def take(self, message: ExecuteRequest, but: Sequence[int]) -> list[ClientResponse]:
        """Return the answers to entries that are asked for again, but for some entries."""
        if not self._results:
            return []
        names = dict(enumerate(_result_keys(message)))
        for entry in but:
            del names[entry]
        found = [(entry, self._results.take(name)) for entry, name in names.items()]
        return [
            ExecuteResponse([i], one.results, one.leader) for i, one in found if one is not None
        ]

    def fit(self, steps: Sequence[tuple[object, list[ClientResponse]]]) -> None:
        """Cut the answers to the steps of one request to what fits one message."""
        _reject_excess_reads([parts for _, parts in steps])
        left = _RESULT_BYTES_MAX - sum(_value_bytes(part) for _, parts in steps for part in parts)
        for message, parts in steps:
            if isinstance(message, ExecuteRequest):
                left = self._fit_step(_result_keys(message), parts, left)

    def _fit_step(self, names: list[_ResultKey], parts: list[ClientResponse], left: int) -> int:
        """Cut the answer to one step to what is left of the room; return what is left then."""
        late: list[int] = []
        for place, part in enumerate(parts):
            if not isinstance(part, ExecuteResponse):
                continue
            shown = ExecuteResponse([], [], part.leader)
            for entry, results in zip(part.entries, part.results, strict=True):
                size = sum(map(returned_value_bytes, results))
                has_id = bool(names[entry][2])
                if size and size > left < _RESULT_BYTES_MAX and has_id:
                    late.append(entry)
                    one = ExecuteResponse([entry], [results], part.leader)
                    self._results.put(names[entry], one, size)
                else:
                    left -= size
                    shown.entries.append(entry)
                    shown.results.append(results)
            parts[place] = shown
        if late:
            parts.append(ErrorResponse(late, RESULT_TOO_LARGE))
            held, loop = self._results, asyncio.get_running_loop()
            loop.call_later(
                limits.raft.OVERFLOW_RESULT_TTL_MS / 1000, held.expire_up_to, held.last_serial
            )
        return left


def _reject_excess_reads(answers: Sequence[list[ClientResponse]]) -> None:
    """Refuse reads that would not fit beside what was replaced, if anything was."""
    replaced = sum(
        _value_bytes(p) for parts in answers for p in parts if isinstance(p, PutResponse)
    )
    left = _VALUES_BYTES_MAX - replaced
    for parts in answers if replaced else ():
        for place, part in enumerate(parts):
            if isinstance(part, GetResponse):
                size = _value_bytes(part)
                if size > left:
                    parts[place] = ErrorResponse(part.entries, _READ_AGAIN)
                else:
                    left -= size


def _result_keys(message: ExecuteRequest) -> list[_ResultKey]:
    """Return what its entries are held under; without a request id the client is 0."""
    count = len(message.batches)
    clients, sequences = message.clients or [0] * count, message.sequences or [0] * count
    keys = [batch[0].key if batch else b"" for batch in message.batches]
    return [(message.keyspace, *name) for name in zip(keys, clients, sequences, strict=True)]


def _value_bytes(part: ClientResponse) -> int:
    """Return how many bytes of values a part has that is not cut."""
    records = part.records if isinstance(part, GetResponse) else ()
    if isinstance(part, PutResponse):
        records = part.previous or ()
    return sum(len(record.value or b"") for record in records if record is not None)


StepMessage = PutRequest | GetRequest | ExpireRequest | ExecuteRequest


def keys_of(message: StepMessage) -> list[bytes]:
    """Return the keys of all entries."""
    if isinstance(message, ExecuteRequest):
        return [operation.key for batch in message.batches for operation in batch]
    return message.keys


class _ConcurrentKeys:
    """The keys of the steps that run side by side."""

    __slots__ = ("_read", "_written")

    def __init__(self) -> None:
        """Begin with none."""
        self._read: set[bytes] = set()
        self._written: set[bytes] = set()

    def conflicts(self, message: StepMessage, keys: list[bytes]) -> bool:
        """Say whether the message's order against those steps can be seen."""
        if not self._written.isdisjoint(keys):
            return True
        return not isinstance(message, GetRequest) and not self._read.isdisjoint(keys)

    def add(self, message: StepMessage, keys: list[bytes]) -> None:
        """Take note that this step runs as well."""
        (self._read if isinstance(message, GetRequest) else self._written).update(keys)


class _FailedKeys:
    """The keys of entries that failed and may be asked for again."""

    __slots__ = ("_keys",)

    def __init__(self) -> None:
        """Begin with none."""
        self._keys: set[bytes] = set()

    def record(self, message: StepMessage, parts: Iterable[ClientResponse]) -> None:
        """Take note of what became of a step. What can never succeed is not asked for again."""
        for part in parts:
            if isinstance(part, ErrorResponse) and not isinstance(
                part.failure.to_exception(), UsageError
            ):
                self._keys.update(keys_of(_select_entries(message, part.entries)))

    def blocked_entries(self, message: StepMessage) -> list[int]:
        """Return the entries that must not run; nothing may run before them either."""
        held: list[int] = []
        if self._keys and isinstance(message, ExecuteRequest):
            for entry, batch in enumerate(message.batches):
                keys = [operation.key for operation in batch]
                if not self._keys.isdisjoint(keys):
                    self._keys.update(keys)
                    held.append(entry)
        return held


def _select_entries(message: StepMessage, entries: list[int]) -> StepMessage:
    """Return the message with these entries alone: all its lists are parallel."""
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
    inbox: ClientHandler,
    request: pb.PipelineRequest,
    timeout_ms: Callable[[], int],
    results: OverflowCache,
) -> list[pb.StepResult] | Failure:
    """Return one result per step, or a Failure where nothing at all was done.

    `timeout_ms` says what is left of the caller's deadline, 0 without one; `results` holds what
    does not fit the answer. Raises UsageError where the request contradicts itself or holds too
    many keys.
    """
    messages = decode_steps(inbox, request)
    answers: list[list[ClientResponse]] = [[] for _ in messages]
    running: list[tuple[int, ResponseCollector]] = []
    seen, failed, room = _ConcurrentKeys(), _FailedKeys(), ResponseBudget()
    started = False

    async def finish() -> None:
        for place, collector in running:
            answers[place] = await collector.parts()
            failed.record(messages[place], answers[place])
        running.clear()

    for place, message in enumerate(messages):
        entries = _count_entries(message)
        if not entries:
            continue  # the node answers entries: there is none to answer
        keys = keys_of(message)
        if seen.conflicts(message, keys):
            await finish()
            seen = _ConcurrentKeys()
        seen.add(message, keys)
        ready = replace(message, timeout_ms=timeout_ms())
        if isinstance(ready, PutRequest) and ready.previous:
            ready = replace(ready, budget=room)
        back = failed.blocked_entries(message)
        known: list[ClientResponse] = [ErrorResponse(back, _BLOCKED)] if back else []
        if isinstance(message, ExecuteRequest):
            known += results.take(message, back)
        collector = _submit(inbox, ready, known)
        if collector is None and not started:
            return QUEUE_FULL
        started = True
        running.append(
            (
                place,
                collector
                or _prefilled_collector(entries, [ErrorResponse([*range(entries)], QUEUE_FULL)]),
            )
        )
    await finish()
    results.fit(list(zip(messages, answers, strict=True)))
    return [
        encode_step_result(message, parts) for message, parts in zip(messages, answers, strict=True)
    ]


def _submit(
    inbox: ClientHandler, message: StepMessage, known: list[ClientResponse]
) -> ResponseCollector | None:
    """Hand a step to the node without what `known` answers.

    None where its queue is full and nothing is known: what is, is known only once.
    """
    entries = _count_entries(message)
    if not known:
        return submit(inbox, message, entries)
    collector = _prefilled_collector(entries, known)
    rest = sorted({*range(entries)}.difference(*(part.entries for part in known)))

    def take(part: ClientResponse) -> None:
        collector.add(replace(part, entries=[rest[entry] for entry in part.entries]))

    if rest and not inbox.submit(_select_entries(message, rest), take):
        collector.add(ErrorResponse(rest, QUEUE_FULL))
    return collector


def _prefilled_collector(entries: int, known: list[ClientResponse]) -> ResponseCollector:
    """Return the answer to a step of which these parts are known before the node has it."""
    collector = ResponseCollector(entries)
    for part in known:
        collector.add(part)
    return collector


def _count_entries(message: StepMessage) -> int:
    return len(message.batches) if isinstance(message, ExecuteRequest) else len(message.keys)


# --- in --------------------------------------------------------------------------------------


def decode_steps(inbox: ClientHandler, request: pb.PipelineRequest) -> list[StepMessage]:
    """Return a message for each step, without a timeout.

    Raises UsageError for unknown kinds and levels, columns that do not fit, times out of range,
    and more than REQUEST_KEYS_MAX keys.
    """
    level = decode_level(request.level)
    if (
        request.ByteSize() > limits.api.REQUEST_BYTES_MAX
    ):  # cheap, and a little more than the values
        size = sum(len(value) for step in request.steps for value in step.put.values)
        if size > limits.api.REQUEST_BYTES_MAX:
            raise UsageError(
                f"values of the pipeline have {size} bytes together:"
                f" at most {limits.api.REQUEST_BYTES_MAX} are allowed"
            )
    messages = [
        _decode_execute_step(inbox, f"steps[{i}].execute", step.execute, request)
        if step.WhichOneof("kind") == "execute"
        else _decode_step(f"steps[{i}]", step, request, level)
        for i, step in enumerate(request.steps)
    ]
    keys = sum(len(keys_of(message)) for message in messages)
    if keys > limits.api.REQUEST_KEYS_MAX:
        raise UsageError(
            f"the pipeline has {keys} keys; at most {limits.api.REQUEST_KEYS_MAX} fit into one"
        )
    return messages


def _decode_execute_step(
    inbox: ClientHandler, name: str, step: pb.ExecuteStep, request: pb.PipelineRequest
) -> ExecuteRequest:
    if request.level or request.w:
        raise UsageError(f"{name}: a keyspace in Raft mode knows no level and no w; leave them out")
    return convert.decode_execute(
        inbox, f"{name}.batches", request.keyspace, step.batches, previous=step.previous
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
            raise UsageError(f"{name} is of no kind that this node knows; nothing was done")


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
            raise UsageError(f"{name}.keep_ttl excludes ttls_ms and expires_at_ms")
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
                f"{name} entry {entry} needs a ttl or an expiry above 0; persist removes both"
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
                raise UsageError(f"{name} entry {entry} has both a ttl and an expiry; give one")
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
    """Return one entry per key of a column that may be empty or hold one entry for all."""
    if not given:
        return None
    if len(given) == 1:
        return [given[0]] * count
    if len(given) != count:
        raise UsageError(f"{name} has {len(given)} entries for {count} keys; give 0, 1 or {count}")
    return list(given)


# --- out -------------------------------------------------------------------------------------


def encode_step_result(message: StepMessage, parts: Sequence[ClientResponse]) -> pb.StepResult:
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
        seen = part.previous or repeat(None)
        for entry, time, writer, record in zip(
            part.entries, part.times, part.writers, seen, strict=False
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
    times, writers, deadlines = [0] * count, [0] * count, [0] * count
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
                    deadlines[entry] = effective_expiry_ms(record)
    out.found.extend(found)
    out.values.extend(values)
    out.times.extend(times)
    out.writers.extend(writers)
    if any(deadlines):
        out.expires_at_ms.extend(deadlines)


def _fill_expire_results(
    out: pb.ExpireResults, parts: Iterable[ExpireResponse], count: int
) -> None:
    applied = [False] * count
    for part in parts:
        for entry, is_applied in zip(part.entries, part.applied, strict=True):
            applied[entry] = is_applied
    out.applied.extend(applied)
