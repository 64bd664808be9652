"""Collecting the parts of a response, and deriving the node's timeout from a gRPC deadline."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock

import grpc
import pytest

from dynakv import limits
from dynakv.api.common.submit import ResponseCollector, submit
from dynakv.api.grpc.handler import timeout_ms, unary
from dynakv.core.caller import GRPC_CALLER
from dynakv.errors import ErrorKind, Failure, RefusedError
from dynakv.node.messages.client import ErrorResponse, GetRequest, PutResponse
from dynakv.v1 import raft_pb2

FIRST = PutResponse([1, 2], [5, 6], [7, 8], None)
SECOND = ErrorResponse([0], Failure(ErrorKind.TIMEOUT, "late"))


def test_a_response_is_complete_when_it_covers_every_entry() -> None:
    async def scenario() -> None:
        collector = ResponseCollector(3)
        waiting = asyncio.create_task(collector.parts())
        collector.add(FIRST)
        await asyncio.sleep(0)
        assert not waiting.done()
        collector.add(SECOND)
        assert await waiting == [FIRST, SECOND]

    asyncio.run(scenario())


def test_parts_for_a_cancelled_call_are_dropped() -> None:
    async def scenario() -> None:
        collector = ResponseCollector(2)
        waiting = asyncio.create_task(collector.parts())
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
        collector.add(FIRST)

    asyncio.run(scenario())


def test_submit_returns_none_if_the_queue_is_full(node: Any) -> None:
    async def scenario() -> None:
        node.full = True
        assert submit(node, GetRequest("default", [b"k"]), GRPC_CALLER) is None

    asyncio.run(scenario())


def test_a_method_that_refuses_is_reported_as_unavailable() -> None:
    """Without the mapping, gRPC reports UNKNOWN, which means that it may have been applied."""
    method = AsyncMock(side_effect=RefusedError("not now"))
    context = AsyncMock(caller=GRPC_CALLER, **{"abort.side_effect": grpc.aio.AbortError})
    handler: Any = unary(method, raft_pb2.TakeLeadershipRequest)
    with pytest.raises(grpc.aio.AbortError):
        asyncio.run(handler.unary_unary(b"", context))
    assert context.abort.call_args.args[:2] == (grpc.StatusCode.UNAVAILABLE, "not now")


def test_a_call_that_grpcio_has_just_ended_is_not_aborted_twice() -> None:
    async def method(request: Any, context: Any) -> Any:
        await context.abort(grpc.StatusCode.NOT_FOUND)

    context = AsyncMock(caller=GRPC_CALLER, **{"abort.side_effect": grpc.aio.InternalError})
    handler: Any = unary(method, raft_pb2.TakeLeadershipRequest)
    for raw in (b"", b"\xff"):
        with pytest.raises(grpc.aio.InternalError):
            asyncio.run(handler.unary_unary(raw, context))
    assert context.abort.call_count == 2


class Caller:
    """A fake gRPC context with a fixed remaining time in seconds."""

    def __init__(self, left: float | None) -> None:
        self.left = left

    def time_remaining(self) -> float | None:
        return self.left


@pytest.mark.parametrize(
    ("left", "expected"),
    [
        (None, 0),
        (1.5, 1_485 - limits.api.RESPONSE_MARGIN_MS),
        (
            10.1,
            9_999 - limits.api.RESPONSE_MARGIN_MS,
        ),  # gRPC rounds a deadline of 10 s up to this.
        (0.1, 75),
        (0.0, 1),  # 0 would mean "no deadline" to the node
        (-3.0, 1),
        (1e9, limits.api.DEADLINE_MS_MAX),
    ],
)
def test_the_timeout_is_slightly_shorter_than_the_deadline_and_is_bounded(
    left: float | None, expected: int
) -> None:
    assert timeout_ms(Caller(left)) == expected
