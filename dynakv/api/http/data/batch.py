"""Batches: several operations on one keyspace in one HTTP request.

An atomic batch is one Raft command. Any other batch is one node request for its reads, followed by
one for its writes, and each of its operations succeeds or fails separately.
"""

from typing import Final, NamedTuple

from msgspec.structs import asdict
from starlette.requests import Request

from dynakv import limits
from dynakv.api.common.submit import QUEUE_FULL, ResponseCollector
from dynakv.api.http.data import store as data_store
from dynakv.api.http.data.models import (
    BatchItem,
    BatchOperation,
    BatchRequest,
    BatchResult,
)
from dynakv.api.http.data.parsing import to_bytes
from dynakv.api.http.data.store import Command, KeyStore
from dynakv.api.http.problems import ProblemError, problem_document
from dynakv.core.statemachine.commands import (
    Append,
    Applied,
    Condition,
    Delete,
    IfAbsent,
    IfPresent,
    IfStamp,
    Increment,
    OperationResult,
    Put,
    Read,
)
from dynakv.errors import ErrorKind, Failure, UsageError
from dynakv.node.messages.client import (
    ClientRequest,
    ClientResponse,
    ErrorResponse,
    ExecuteResponse,
    GetRequest,
    GetResponse,
    PutResponse,
    ResponseBudget,
    count_entries,
)
from dynakv.reports.text import format_stamp, parse_stamp

_RESPONSE_FULL: Final = Failure(
    ErrorKind.EXHAUSTED,
    "the values of the batch's other keys fill the response (at most"
    f" {limits.http.BATCH_VALUES_BYTES_MAX} bytes). Read this key again.",
)
# The fields that only some operations accept, with these operations.
_ACCEPTED_BY: Final = {
    "value": ("put", "append"),
    "value_base64": ("put", "append"),
    "ttl_ms": ("put", "append", "increment"),
    "amount": ("increment",),
}


async def run_batch(
    store: KeyStore, request: Request, keyspace: str, batch: BatchRequest
) -> BatchResult:
    """Run a batch and return one result per operation.

    Raises:
        UsageError: An operation is invalid. Nothing was written.
        ProblemError: The node rejected the batch as invalid, or an atomic batch failed.
    """
    commands = [_decode(f"operations[{i}]", given) for i, given in enumerate(batch.operations)]
    run = _BatchRun(store, request, keyspace, batch)
    results = await (run.atomically(commands) if batch.atomic else run.separately(commands))
    size = sum(len(result.value or result.value_base64 or "") for result in results)
    has_written = any(given.op != "get" for given in batch.operations)
    await data_store.reserve_response(request, size, has_written=has_written)
    return BatchResult(all(result.success for result in results), results)


class _BatchRun(NamedTuple):
    store: KeyStore
    request: Request
    keyspace: str
    batch: BatchRequest

    async def atomically(self, commands: list[Command]) -> list[BatchItem]:
        combined = tuple(operation for command in commands for operation in command)
        results = await self._execute_combined(combined)
        data_store.check_results(combined, results)
        encoded, end = [], 0
        for command in commands:
            end += len(command)
            encoded.append(_encode(command, results[end - 1]))
        return encoded

    async def _execute_combined(self, command: Command) -> tuple[OperationResult, ...]:
        has_reads = any(given.op == "get" for given in self.batch.operations)
        message = self.store.execute_request(
            self.request, self.keyspace, [command], self.batch, returns_values=has_reads
        )
        return (await self.store.call(self.request, message, ExecuteResponse)).results[0]

    async def separately(self, commands: list[Command]) -> list[BatchItem]:
        _check_independent(commands)
        reads = [i for i, command in enumerate(commands) if isinstance(command[-1], Read)]
        writes = [i for i, command in enumerate(commands) if not isinstance(command[-1], Read)]
        # The writes come last, so that nothing has been written if either request is invalid.
        steps: list[tuple[list[int], ClientRequest]] = []
        if reads:
            keys = [commands[i][0].key for i in reads]
            steps.append(
                (reads, GetRequest(self.keyspace, keys, self.batch.level, 0, self.batch.timeout_ms))
            )
        if writes:
            steps.append((writes, self._write_request([commands[i] for i in writes])))
        results: dict[int, BatchItem] = {}
        for indexes, message in steps:
            for part in await self._submit(message):
                for position, entry in enumerate(part.entries):
                    index = indexes[entry]
                    results[index] = _result_at(part, position, commands[index])
        return [results[i] for i in range(len(commands))]

    def _write_request(self, commands: list[Command]) -> ClientRequest:
        plain = [
            first
            for first, *_ in commands
            if isinstance(first, Put | Delete) and first.condition is None
        ]
        if len(plain) == len(commands) and not data_store.is_idempotent(self.request):
            return data_store.put_request(self.keyspace, plain, self.batch)
        return self.store.execute_request(self.request, self.keyspace, commands, self.batch)

    async def _submit(self, message: ClientRequest) -> list[ClientResponse]:
        """Return the node's responses, with errors in place of the values that do not fit."""
        count = count_entries(message)
        collector = ResponseCollector(count)
        budget = ResponseBudget(limits.http.BATCH_VALUES_BYTES_MAX)

        def collect(part: ClientResponse) -> None:
            if not isinstance(part, GetResponse):
                collector.add(part)
                return
            for entry, record in zip(part.entries, part.records, strict=True):
                if budget.reserve(0 if record is None else len(record.value or b"")):
                    collector.add(GetResponse([entry], [record]))
                else:
                    collector.add(ErrorResponse([entry], _RESPONSE_FULL))

        if not self.store.node.submit(message, collect, self.request.state.caller):
            raise ProblemError(QUEUE_FULL)
        parts = await collector.parts()
        first = parts[0]
        is_rejected = isinstance(first, ErrorResponse) and len(first.entries) == count
        if isinstance(first, ErrorResponse) and is_rejected and first.failure.kind.retry == "never":
            raise ProblemError(first.failure)
        return parts


def _decode(name: str, given: BatchOperation) -> Command:
    for field, accepted_by in _ACCEPTED_BY.items():
        if getattr(given, field) is not None and given.op not in accepted_by:
            raise UsageError(
                f"{name}.{field} is allowed only for {' and '.join(accepted_by)}, not {given.op}"
            )
    key, ttl_ms = to_bytes(f"{name}.key", given.key, given.key_base64), given.ttl_ms or 0
    operation: data_store.Write | Read
    if given.op in ("put", "append"):
        value = to_bytes(f"{name}.value", given.value, given.value_base64)
        operation = Put(key, value, ttl_ms) if given.op == "put" else Append(key, value, ttl_ms)
    elif given.op == "increment":
        operation = Increment(key, 1 if given.amount is None else given.amount, ttl_ms)
    else:
        operation = Read(key) if given.op == "get" else Delete(key)
    return data_store.with_condition(operation, _decode_condition(name, given))


def _decode_condition(name: str, given: BatchOperation) -> Condition | None:
    if given.if_exists is None:
        if given.if_stamp is None:
            return None
        return IfStamp(*parse_stamp(given.if_stamp, f"{name}.if_stamp"))
    if given.if_stamp is not None:
        raise UsageError(f"{name} has both if_stamp and if_exists. Give only one.")
    return IfPresent() if given.if_exists else IfAbsent()


def _check_independent(commands: list[Command]) -> None:
    """Reject the operations that need an order or a shared outcome, and so an atomic batch."""
    seen: set[bytes] = set()
    for i, (*_, operation) in enumerate(commands):
        if operation.key in seen:
            raise UsageError(
                f"operations[{i}].key is {data_store.quote_key(operation.key)} again: a key may"
                " appear only once unless the batch is atomic"
            )
        seen.add(operation.key)
        if isinstance(operation, Read) and operation.condition is not None:
            raise UsageError(f"operations[{i}] is a get with a condition, which needs atomic: true")


def _result_at(part: ClientResponse, position: int, command: Command) -> BatchItem:
    if isinstance(part, GetResponse):
        return BatchItem(**asdict(data_store.get_result(part.records[position])))
    if isinstance(part, PutResponse):
        stamp = format_stamp(part.times[position], part.writers[position])
        return BatchItem(stamp=stamp)
    if isinstance(part, ErrorResponse):
        return BatchItem(success=False, error=problem_document(part.failure))
    assert isinstance(part, ExecuteResponse)
    try:
        data_store.check_results(command, part.results[position])
    except ProblemError as error:
        return BatchItem(
            success=False, error=problem_document(error.failure, error.status, code=error.code)
        )
    return _encode(command, part.results[position][-1])


def _encode(command: Command, result: OperationResult) -> BatchItem:
    """Encode the result of the last operation of a command that was applied."""
    assert isinstance(result, Applied)
    if isinstance(command[-1], Read):
        return BatchItem(**asdict(data_store.get_result(result.previous)))
    return BatchItem(**asdict(data_store.write_result(command[-1], result)))
