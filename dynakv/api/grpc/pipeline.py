"""Execution of a pipeline: many requests of mixed kinds in one gRPC call.

A pipeline is a list of steps, and a step applies one kind of operation, such as put or get, to many
keys. The whole pipeline is decoded before any step runs, and each step becomes one request to the
node. Steps run concurrently unless one of them writes a key that another one uses. A step with such
a conflict waits for all earlier steps. Most pipelines therefore need only one round trip.

A client may retry the keys that failed. In a leaderless keyspace, the client's timestamp puts a
retried write back in its original order. Raft keyspaces have no client timestamps, and a command
that succeeded is not run again, so a retried command would take effect after a later one. An atomic
batch is therefore not run if an earlier step failed on one of its keys, and the client retries both
in order.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import asdict, replace

from dynakv.api.common.submit import QUEUE_FULL, ResponseCollector, submit
from dynakv.api.grpc.handler import Context, caller_of, require_room, timeout_ms
from dynakv.api.grpc.overflow import OverflowCache, ReadLimit
from dynakv.api.grpc.steps import (
    StepMessage,
    count_entries,
    decode_steps,
    encode_step_result,
    keys_of,
)
from dynakv.core.caller import Caller
from dynakv.errors import ErrorKind, Failure, UsageError
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import (
    ClientResponse,
    ErrorResponse,
    ExecuteRequest,
    GetRequest,
    PutRequest,
    ResponseBudget,
)
from dynakv.v1 import kvstore_pb2 as pb


class _ConcurrentKeys:
    """The keys that the running steps (sub-requests) of a Pipeline call read and write."""

    __slots__ = ("_read", "_written")

    def __init__(self) -> None:
        self._read: set[bytes] = set()
        self._written: set[bytes] = set()

    def conflicts(self, message: StepMessage, keys: list[bytes]) -> bool:
        """Return True if a request must wait for the pipeline's running requests.

        It must wait if it shares a key with one of them, and either of the two writes that key.
        """
        if not self._written.isdisjoint(keys):
            return True
        return not isinstance(message, GetRequest) and not self._read.isdisjoint(keys)

    def add(self, message: StepMessage, keys: list[bytes]) -> None:
        """Record the keys of a request that is about to run, as read or as written."""
        (self._read if isinstance(message, GetRequest) else self._written).update(keys)


class _FailedKeys:
    """The keys on which a Pipeline call has failed so far, and which the client may retry.

    Later atomic batches on these keys are not run, so that the retry keeps the original order.
    """

    __slots__ = ("_keys",)

    def __init__(self) -> None:
        self._keys: set[bytes] = set()

    def record(self, message: StepMessage, parts: Iterable[ClientResponse]) -> None:
        """Record the keys for which a request failed. Skip usage errors, which are not retried."""
        for part in parts:
            if isinstance(part, ErrorResponse) and not isinstance(
                part.failure.to_exception(), UsageError
            ):
                self._keys.update(keys_of(_select_entries(message, part.entries)))

    def blocked_entries(self, message: StepMessage) -> list[int]:
        """Return the indexes of the atomic batches that must not run, as they use a failed key.

        The other keys of those batches then count as failed too.
        """
        blocked: list[int] = []
        if self._keys and isinstance(message, ExecuteRequest):
            for entry, batch in enumerate(message.batches):
                keys = [operation.key for operation in batch]
                if not self._keys.isdisjoint(keys):
                    self._keys.update(keys)
                    blocked.append(entry)
        return blocked


def _select_entries(message: StepMessage, entries: list[int]) -> StepMessage:
    """Return a copy of a request with only the keys or batches at the indexes `entries`."""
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
    context: Context,
    overflow: OverflowCache,
) -> list[pb.StepResult] | Failure:
    """Run the steps of a Pipeline call. A step applies one kind of operation to many keys.

    Args:
        node: The node that executes the steps.
        request: The client's request.
        context: The call, which has the deadline.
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
    read_limit, started, caller = ReadLimit(), False, caller_of(context)
    user = "" if caller.identity is None else caller.identity.user

    async def wait_for_running() -> None:
        for position, collector in running:
            responses[position] = await collector.parts()
            failed.record(messages[position], responses[position])
        running.clear()

    for position, message in enumerate(messages):
        entries = count_entries(message)
        if not entries:
            continue  # The node responds per entry, so an empty step would get no response.
        keys = keys_of(message)
        if concurrent.conflicts(message, keys):
            await wait_for_running()
            concurrent = _ConcurrentKeys()
        concurrent.add(message, keys)
        ready = replace(message, timeout_ms=timeout_ms(context))
        if isinstance(ready, PutRequest) and ready.previous:
            ready = replace(ready, budget=budget)
        blocked = failed.blocked_entries(message)
        known: list[ClientResponse] = [ErrorResponse(blocked, _BLOCKED)] if blocked else []
        if isinstance(message, ExecuteRequest):
            known += overflow.take(message, blocked, user)
        collector = _submit(node, ready, caller, known, read_limit)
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
    size = overflow.fit(list(zip(messages, responses, strict=True)), user)
    require_room(context, size, read_only=all(isinstance(m, GetRequest) for m in messages))
    return [
        encode_step_result(message, parts)
        for message, parts in zip(messages, responses, strict=True)
    ]


def _submit(
    node: ClientHandler,
    message: StepMessage,
    caller: Caller,
    known: list[ClientResponse],
    read_limit: ReadLimit,
) -> ResponseCollector | None:
    """Submit a request to the node, without the keys or batches that `known` already answers.

    Return None if the node's queue is full and `known` is empty. Otherwise a full queue fails only
    the unanswered keys or batches, because the cached results in `known` cannot be fetched a second
    time.
    """
    entries = count_entries(message)
    if isinstance(message, GetRequest):
        reads = ResponseCollector(entries)

        def collect(part: ClientResponse) -> None:
            for fitted in read_limit.fit(part):
                reads.add(fitted)

        return reads if node.submit(message, collect, caller) else None
    if not known:
        return submit(node, message, caller, entries)
    collector = _prefilled_collector(entries, known)
    rest = sorted({*range(entries)}.difference(*(part.entries for part in known)))

    def respond(part: ClientResponse) -> None:
        collector.add(replace(part, entries=[rest[entry] for entry in part.entries]))

    if rest and not node.submit(_select_entries(message, rest), respond, caller):
        collector.add(ErrorResponse(rest, QUEUE_FULL))
    return collector


def _prefilled_collector(entries: int, known: list[ClientResponse]) -> ResponseCollector:
    """Return a collector for `entries` keys or batches that already holds these responses."""
    collector = ResponseCollector(entries)
    for part in known:
        collector.add(part)
    return collector
