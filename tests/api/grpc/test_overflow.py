"""Values that do not fit in a pipeline's response are returned when the client retries."""

import asyncio
import sys
from collections.abc import Callable, Coroutine
from typing import Any
from unittest.mock import Mock

import pytest

from dynakv import limits
from dynakv.api.grpc import pipeline
from dynakv.api.grpc.overflow import RESULT_TOO_LARGE, OverflowCache
from dynakv.core.caller import GRPC_CALLER
from dynakv.core.record import make_value_record
from dynakv.core.statemachine.commands import Applied, Delete, Operation
from dynakv.node.messages.client import (
    ClientRequest,
    ClientResponse,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.v1 import kvstore_pb2 as pb
from tests.api.grpc.test_pipeline import request, serving, step

Run = Callable[[Coroutine[Any, Any, None]], None]

LARGE = bytes(limits.api.REQUEST_BYTES_MAX // 2)
KEYS = [b"a", b"b", b"c"]


def delete_request(client: int = 7, keys: list[bytes] = KEYS) -> ExecuteRequest:
    sequences = [KEYS.index(key) + 1 for key in keys]
    batches: list[tuple[Operation, ...]] = [(Delete(key),) for key in keys]
    return ExecuteRequest("r", batches, [client] * len(keys), sequences, previous=True)


def delete_response(entry: int, key: bytes) -> ExecuteResponse:
    return ExecuteResponse(
        [entry], [(Applied(True, 5, 9, make_value_record(key, LARGE, 1, 1)),)], "n1"
    )


def delete_pipeline(sequences: dict[bytes, int]) -> pb.PipelineRequest:
    """Return a pipeline that deletes the given keys, each with the sequence of its request ID."""
    batches = [
        pb.Batch(
            operations=[pb.Operation(key=key, delete=pb.DeleteOperation())],
            request_id=pb.RequestId(client=7, sequence=sequence, issued_ms=1),
        )
        for key, sequence in sequences.items()
    ]
    return request(step(execute=pb.ExecuteStep(batches=batches, previous=True)), keyspace="r")


def delete_responses() -> list[ClientResponse]:
    return [delete_response(entry, key) for entry, key in enumerate(KEYS)]


def test_an_overflowing_result_is_returned_once_for_the_same_request_id() -> None:
    async def scenario() -> None:
        cache, message, parts = OverflowCache(), delete_request(), delete_responses()
        cache.fit([(message, parts)])
        assert parts[:2] == delete_responses()[:2]
        assert parts[-1] == ErrorResponse([2], RESULT_TOO_LARGE)
        assert cache.take(delete_request(client=8), []) == []
        assert cache.take(message, [2]) == []
        again = delete_request(keys=[b"c"])
        assert cache.take(again, []) == [delete_response(0, b"c")]
        assert cache.take(again, []) == []

    asyncio.run(scenario())


def test_read_values_reduce_the_space_for_batch_results() -> None:
    async def scenario() -> None:
        cache, parts = OverflowCache(), delete_responses()
        read = GetResponse([0], [make_value_record(b"r", LARGE, 1, 1)])
        cache.fit([(delete_request(), parts), (GetRequest("r", [b"r"]), [read])])
        assert parts[-1] == ErrorResponse([1, 2], RESULT_TOO_LARGE)

    asyncio.run(scenario())


def test_a_result_without_values_never_overflows() -> None:
    async def scenario() -> None:
        cache, done = OverflowCache(), [ExecuteResponse([0], [(Applied(True, 5, 9),)], "n1")]
        read = GetResponse([0, 1, 2], [make_value_record(b"r", LARGE, 1, 1)] * 3)
        parts: list[ClientResponse] = [*done]
        cache.fit([(GetRequest("r", [b"r"] * 3), [read]), (delete_request(keys=[b"a"]), parts)])
        assert parts == done

    asyncio.run(scenario())


def test_reads_fail_to_make_space_for_previous_values() -> None:
    """A read can be repeated, but a repeated delete would no longer find the previous value."""
    large = make_value_record(b"r", LARGE, 1, 1)
    delete_pipeline = PutRequest("d", [b"a", b"b"], [None, None], previous=True)
    for others in ([], [PutResponse([0, 1], [5, 6], [7, 7], [large, large])]):
        stored: list[ClientResponse] = [*others]
        reads: list[ClientResponse] = [GetResponse([0], [large]), GetResponse([1, 2], [large] * 2)]
        OverflowCache().fit([(GetRequest("d", [b"r"] * 3), reads), (delete_pipeline, stored)])
        assert stored == others
        assert reads[0] == GetResponse([0], [large])
        assert isinstance(reads[1], ErrorResponse if others else GetResponse)
        assert reads[1].entries == [1, 2]


def test_nothing_is_cached_without_a_request_id() -> None:
    async def scenario() -> None:
        cache, parts = OverflowCache(), delete_responses()
        cache.fit([(delete_request(client=0), parts)])
        assert parts == delete_responses()

    asyncio.run(scenario())


def test_cached_results_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.raft, "OVERFLOW_RESULT_TTL_MS", 0)

    async def scenario() -> None:
        cache = OverflowCache()
        cache.fit([(delete_request(), delete_responses())])
        await asyncio.sleep(0.001)
        assert cache.take(delete_request(), []) == []

    asyncio.run(scenario())


def test_a_fetched_result_is_freed() -> None:
    async def scenario() -> None:
        cache, value = OverflowCache(), bytes(limits.api.REQUEST_BYTES_MAX)
        before = sys.getrefcount(value)
        parts = delete_responses()
        done = Applied(True, 5, 9, make_value_record(b"c", value, 1, 1))
        parts[2] = ExecuteResponse([2], [(done,)], "n1")
        del done
        cache.fit([(delete_request(), parts)])
        assert sys.getrefcount(value) > before
        assert len(cache.take(delete_request(), [])) == 1
        assert sys.getrefcount(value) == before

    asyncio.run(scenario())


def test_large_deleted_values_are_fetched_by_retrying_on_the_same_node(node: Any, run: Run) -> None:
    """The values together exceed a gRPC message, and are too large for the Raft sessions."""
    values = {b"%d" % i: bytes([i]) * limits.api.VALUE_BYTES_HARD_MAX for i in range(5)}

    def delete_values(message: ClientRequest) -> list[ClientResponse]:
        assert isinstance(message, ExecuteRequest)
        keys = [operation.key for (operation,) in message.batches]
        found = [make_value_record(key, values.pop(key), 1, 1) for key in keys]
        return [
            ExecuteResponse([*range(len(found))], [(Applied(True, 5, 9, one),) for one in found])
        ]

    async def scenario() -> None:
        node.client_reply = delete_values
        async with serving(node, limits.transport.MESSAGE_BYTES_MAX) as stub:
            left, seen = [*range(5)], []
            while left:
                (result,) = (
                    await stub.Pipeline(delete_pipeline({b"%d" % i: i + 1 for i in left}))
                ).results
                later = [left[entry] for errors in result.errors for entry in errors.entries]
                assert {errors.retry for errors in result.errors} <= {pb.RETRY_SAME_NODE}
                returned = [one.results[0] for one in result.execute.batches if one.results]
                seen += [one.previous.value[:1] for one in returned]
                assert len(later) < len(left)
                left = later
            assert seen == [bytes([i]) for i in range(5)]
            assert len(node.requests) == 1

    run(scenario())


def test_a_full_queue_does_not_lose_a_cached_result(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.full = True
        cache = OverflowCache()
        cache.fit([(delete_request(), delete_responses())])
        again = delete_pipeline({b"new": 9, b"c": 3})
        context = Mock(time_remaining=lambda: None, caller=GRPC_CALLER)
        (result,) = await pipeline.run(node, again, context, cache)  # type: ignore[misc]
        (errors,) = result.errors
        assert (list(errors.entries), errors.retry) == ([0], pb.RETRY_SAFE)
        assert result.execute.batches[1].results[0].previous.value == LARGE

    run(scenario())
