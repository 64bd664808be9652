"""Claims about `dynakv.api.grpc.pipeline`: what was removed is shown, at once or when asked again."""

import asyncio
import sys
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from dynakv import limits
from dynakv.api.grpc import pipeline
from dynakv.api.grpc.overflow import RESULT_TOO_LARGE, OverflowCache
from dynakv.core.record import make_value_record
from dynakv.core.statemachine.commands import Applied, Delete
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
from tests.api.grpc.test_pipeline import door, request, step

Run = Callable[[Coroutine[Any, Any, None]], None]

LARGE = bytes(limits.api.REQUEST_BYTES_MAX // 2)
KEYS = [b"a", b"b", b"c"]


def removing(client: int = 7, keys: list[bytes] = KEYS) -> ExecuteRequest:
    sequences = [KEYS.index(key) + 1 for key in keys]
    batches = [(Delete(key),) for key in keys]
    return ExecuteRequest("r", batches, [client] * len(keys), sequences, previous=True)


def removed(entry: int, key: bytes) -> ExecuteResponse:
    return ExecuteResponse(
        [entry], [(Applied(True, 5, 9, make_value_record(key, LARGE, 1, 1)),)], "n1"
    )


def removal(sequences: dict[bytes, int]) -> pb.PipelineRequest:
    """Return what removes these keys, each under the sequence of its request id."""
    batches = [
        pb.Batch(
            operations=[pb.Operation(key=key, delete=pb.DeleteOperation())],
            request_id=pb.RequestId(client=7, sequence=sequence, issued_ms=1),
        )
        for key, sequence in sequences.items()
    ]
    return request(step(execute=pb.ExecuteStep(batches=batches, previous=True)), keyspace="r")


def answer() -> list[ClientResponse]:
    return [removed(entry, key) for entry, key in enumerate(KEYS)]


def test_what_does_not_fit_is_given_once_to_whoever_asks_again() -> None:
    async def scenario() -> None:
        held, message, parts = OverflowCache(), removing(), answer()
        held.fit([(message, parts)])
        assert parts[:2] == answer()[:2]
        assert parts[-1] == ErrorResponse([2], RESULT_TOO_LARGE)
        assert held.take(removing(client=8), []) == []
        assert held.take(message, [2]) == []
        again = removing(keys=[b"c"])
        assert held.take(again, []) == [removed(0, b"c")]
        assert held.take(again, []) == []

    asyncio.run(scenario())


def test_values_that_can_be_read_again_go_first() -> None:
    async def scenario() -> None:
        held, parts = OverflowCache(), answer()
        read = GetResponse([0], [make_value_record(b"r", LARGE, 1, 1)])
        held.fit([(removing(), parts), (GetRequest("r", [b"r"]), [read])])
        assert parts[-1] == ErrorResponse([1, 2], RESULT_TOO_LARGE)

    asyncio.run(scenario())


def test_what_shows_no_value_is_answered_however_full_the_answer_is() -> None:
    async def scenario() -> None:
        held, done = OverflowCache(), [ExecuteResponse([0], [(Applied(True, 5, 9),)], "n1")]
        read = GetResponse([0, 1, 2], [make_value_record(b"r", LARGE, 1, 1)] * 3)
        parts: list[ClientResponse] = [*done]
        held.fit([(GetRequest("r", [b"r"] * 3), [read]), (removing(keys=[b"a"]), parts)])
        assert parts == done

    asyncio.run(scenario())


def test_reads_make_room_for_what_was_replaced() -> None:
    """An answer that is too large is thrown away: a read is repeated, a deletion finds nothing."""
    large = make_value_record(b"r", LARGE, 1, 1)
    removal = PutRequest("d", [b"a", b"b"], [None, None], previous=True)
    for others in ([], [PutResponse([0, 1], [5, 6], [7, 7], [large, large])]):
        stored: list[ClientResponse] = [*others]
        reads: list[ClientResponse] = [GetResponse([0], [large]), GetResponse([1, 2], [large] * 2)]
        OverflowCache().fit([(GetRequest("d", [b"r"] * 3), reads), (removal, stored)])
        assert stored == others
        assert reads[0] == GetResponse([0], [large])
        assert isinstance(reads[1], ErrorResponse if others else GetResponse)
        assert reads[1].entries == [1, 2]


def test_without_a_request_id_nothing_is_held() -> None:
    async def scenario() -> None:
        held, parts = OverflowCache(), answer()
        held.fit([(removing(client=0), parts)])
        assert parts == answer()

    asyncio.run(scenario())


def test_nothing_is_held_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.raft, "OVERFLOW_RESULT_TTL_MS", 0)

    async def scenario() -> None:
        held = OverflowCache()
        held.fit([(removing(), answer())])
        await asyncio.sleep(0.001)
        assert held.take(removing(), []) == []

    asyncio.run(scenario())


def test_what_was_fetched_takes_no_memory_any_more() -> None:
    async def scenario() -> None:
        held, value = OverflowCache(), bytes(limits.api.REQUEST_BYTES_MAX)
        before = sys.getrefcount(value)
        parts = answer()
        done = Applied(True, 5, 9, make_value_record(b"c", value, 1, 1))
        parts[2] = ExecuteResponse([2], [(done,)], "n1")
        del done
        held.fit([(removing(), parts)])
        assert sys.getrefcount(value) > before
        assert len(held.take(removing(), [])) == 1
        assert sys.getrefcount(value) == before

    asyncio.run(scenario())


def test_large_values_removed_by_any_client_are_fetched_from_the_same_node(
    inbox: Any, run: Run
) -> None:
    """Together they are more than gRPC takes, and no group would remember them."""
    values = {b"%d" % i: bytes([i]) * limits.api.VALUE_BYTES_HARD_MAX for i in range(5)}

    def take_out(message: ClientRequest) -> list[ClientResponse]:
        assert isinstance(message, ExecuteRequest)
        keys = [operation.key for (operation,) in message.batches]
        found = [make_value_record(key, values.pop(key), 1, 1) for key in keys]
        return [
            ExecuteResponse([*range(len(found))], [(Applied(True, 5, 9, one),) for one in found])
        ]

    async def scenario() -> None:
        inbox.client_reply = take_out
        async with door(inbox, limits.transport.MESSAGE_BYTES_MAX) as stub:
            left, seen = [*range(5)], []
            while left:
                (result,) = (await stub.Pipeline(removal({b"%d" % i: i + 1 for i in left}))).results
                later = [left[entry] for errors in result.errors for entry in errors.entries]
                assert {errors.retry for errors in result.errors} <= {pb.RETRY_SAME_NODE}
                shown = [one.results[0] for one in result.execute.batches if one.results]
                seen += [one.previous.value[:1] for one in shown]
                assert len(later) < len(left)
                left = later
            assert seen == [bytes([i]) for i in range(5)]
            assert len(inbox.asked) == 1

    run(scenario())


def test_a_full_node_does_not_lose_what_is_asked_for_again(inbox: Any, run: Run) -> None:
    async def scenario() -> None:
        inbox.full = True
        held = OverflowCache()
        held.fit([(removing(), answer())])
        again = removal({b"new": 9, b"c": 3})
        (result,) = await pipeline.run(inbox, again, lambda: 0, held)  # type: ignore[misc]
        (errors,) = result.errors
        assert (list(errors.entries), errors.retry) == ([0], pb.RETRY_SAFE)
        assert result.execute.batches[1].results[0].previous.value == LARGE

    run(scenario())
