"""Putting the parts of an answer together.

What is left of a caller's deadline. How methods are served is tested with the doors.

Failures on the wire.
"""

import asyncio
from typing import Any

import pytest

from dynakv import limits
from dynakv.api.grpc.handler import ResponseCollector, submit, timeout_ms
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ErrorResponse, GetRequest, PutResponse

FIRST = PutResponse([1, 2], [5, 6], [7, 8], None)
SECOND = ErrorResponse([0], Failure(ErrorKind.TIMEOUT, "late"))


def test_an_answer_is_complete_when_every_entry_is_answered() -> None:
    async def scenario() -> None:
        collector = ResponseCollector(3)
        waiting = asyncio.create_task(collector.parts())
        collector.add(FIRST)
        await asyncio.sleep(0)
        assert not waiting.done()
        collector.add(SECOND)
        assert await waiting == [FIRST, SECOND]

    asyncio.run(scenario())


def test_parts_for_a_caller_who_went_away_are_dropped() -> None:
    async def scenario() -> None:
        collector = ResponseCollector(2)
        waiting = asyncio.create_task(collector.parts())
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
        collector.add(FIRST)

    asyncio.run(scenario())


def test_a_full_inbox_gives_nothing_to_wait_for(inbox: Any) -> None:
    async def scenario() -> None:
        inbox.full = True
        assert submit(inbox, GetRequest("default", [b"k"])) is None

    asyncio.run(scenario())


class Caller:
    """A call with so many seconds left."""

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
        ),  # what gRPC makes of the 10 seconds of a caller
        (0.1, 75),
        (0.0, 1),  # 0 would mean "no deadline" to the node
        (-3.0, 1),
        (1e9, limits.api.DEADLINE_MS_MAX),
    ],
)
def test_the_node_ends_a_little_before_the_caller_within_bounds(
    left: float | None, expected: int
) -> None:
    assert timeout_ms(Caller(left)) == expected  # type: ignore[arg-type]
