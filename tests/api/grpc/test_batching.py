"""Put, Get and Delete calls of one event loop iteration share requests to the node."""

import asyncio
from typing import Any

import pytest

from dynakv import limits
from dynakv.api.grpc.batching import batch_timeout_ms
from dynakv.api.grpc.handler import timeout_ms
from dynakv.api.grpc.kv import KVStore
from dynakv.core.caller import GRPC_CALLER
from dynakv.core.record import make_record
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    RESPONSE_FULL,
    ErrorResponse,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.rpc import Run, run

__all__ = ["run"]  # These tests call the service directly.


class FakeCall:
    """A unary call that records its first answer."""

    caller = GRPC_CALLER

    def __init__(self, remaining_s: float | None = None) -> None:
        self.remaining_s = remaining_s
        self.answer: Any = None

    def time_remaining(self) -> float | None:
        return self.remaining_s

    def require_room(self, size: int, *, read_only: bool = False) -> bool:
        return self.answer is None

    def respond(self, message: bytes, *, read_only: bool = False) -> None:
        self.answer = self.answer or message

    def fail(self, failure: Failure, leader: str = "") -> None:
        self.answer = self.answer or failure


async def start(node: Any, *requests: Any) -> list[FakeCall]:
    """Start one call per request in the same iteration, and wait until they are submitted."""
    service = KVStore(node)
    calls = [FakeCall() for _ in requests]
    for request, call in zip(requests, calls, strict=True):
        getattr(service, type(request).__name__.removesuffix("Request").lower())(request, call)
    await asyncio.sleep(0)
    return calls


def put(key: bytes, **fields: Any) -> pb.PutRequest:
    defaults: dict[str, Any] = {"value": b"v", "skip_old_value": True}
    return pb.PutRequest(key=key, **(defaults | fields))


def test_each_read_of_a_batch_gets_its_own_answer(node: Any, run: Run) -> None:
    async def scenario() -> None:
        calls = await start(node, *(pb.GetRequest(key=key) for key in (b"a", b"b", b"c")))
        assert [request.keys for request in node.requests] == [[b"a", b"b", b"c"]]
        late = Failure(ErrorKind.TIMEOUT, "late")
        node.callbacks[0](GetResponse([2, 0], [make_record(b"c", b"C", 0, 3, 4), None]))
        node.callbacks[0](ErrorResponse([1], late))
        assert not pb.GetResponse.FromString(calls[0].answer).exists
        assert calls[1].answer == late
        assert pb.GetResponse.FromString(calls[2].answer).value == b"C"

    run(scenario())


def test_puts_and_deletes_share_a_request_and_keep_their_own_fields(node: Any, run: Run) -> None:
    async def scenario() -> None:
        delete = pb.DeleteRequest(key=b"c", skip_old_value=True)
        calls = await start(node, put(b"a"), put(b"b", ttl_ms=5), delete)
        keys, values = [b"a", b"b", b"c"], [b"v", b"v", None]
        assert node.requests == [PutRequest("default", keys, values, [0, 5, 0])]
        node.callbacks[0](PutResponse([1, 2], [7, 8], [1, 1], None))
        assert calls[0].answer is None
        assert pb.PutResponse.FromString(calls[1].answer).stamp.time == 7
        assert pb.DeleteResponse.FromString(calls[2].answer).stamp.time == 8

    run(scenario())


@pytest.mark.parametrize(
    "fields",
    [{"keyspace": "other"}, {"w": 3}, {"level": 1}, {"skip_old_value": False}, {"stamp": {}}],
    ids=str,
)
def test_calls_with_different_options_are_not_combined(node: Any, run: Run, fields: Any) -> None:
    async def scenario() -> None:
        await start(node, put(b"a"), put(b"b", **fields), put(b"c"))
        assert [request.keys for request in node.requests] == [[b"a", b"c"], [b"b"]]

    run(scenario())


@pytest.mark.parametrize(
    ("request_message", "count"),
    [
        (pb.GetRequest(key=b"k"), limits.api.REQUEST_KEYS_MAX),
        (put(b"k"), limits.api.REQUEST_KEYS_MAX),
        (put(b"k", value=bytes(limits.api.BATCH_BYTES_MAX // 2 + 1)), 2),
    ],
    ids=["reads", "writes", "bytes"],
)
def test_a_batch_stays_within_the_limits_of_a_request(
    node: Any, run: Run, request_message: Any, count: int
) -> None:
    async def scenario() -> None:
        await start(node, *[request_message] * (count + 1))
        assert [len(request.keys) for request in node.requests] == [count, 1]

    run(scenario())


def test_an_invalid_call_does_not_fail_the_others_of_its_batch(node: Any, run: Run) -> None:
    async def scenario() -> None:
        calls = await start(node, put(b"a"), put(b""))
        invalid = Failure(ErrorKind.INVALID, "key is empty")
        node.callbacks[0](ErrorResponse([0, 1], invalid))
        assert [request.keys for request in node.requests[1:]] == [[b"a"], [b""]]
        node.callbacks[1](PutResponse([0], [7], [1], None))
        node.callbacks[2](ErrorResponse([0], invalid))
        assert pb.PutResponse.FromString(calls[0].answer).stamp.time == 7
        assert calls[1].answer == invalid

    run(scenario())


def test_writes_are_submitted_again_if_other_old_values_filled_the_response(
    node: Any, run: Run
) -> None:
    async def scenario() -> None:
        calls = await start(node, *(pb.DeleteRequest(key=key) for key in (b"a", b"b", b"c")))
        node.callbacks[0](ErrorResponse([1, 2], RESPONSE_FULL))
        assert node.requests[1].keys == [b"b", b"c"]
        assert [call.answer for call in calls] == [None] * 3

    run(scenario())


def test_a_fault_in_a_response_leaves_no_call_of_the_batch_waiting(node: Any, run: Run) -> None:
    async def scenario() -> None:
        calls = await start(node, put(b"a"), put(b"b"))
        node.callbacks[0](PutResponse([0, 1], [7], [1], None))  # One stamp is missing.
        assert isinstance(calls[0].answer, bytes)
        assert calls[1].answer.kind is ErrorKind.UNKNOWN

    run(scenario())


@pytest.mark.parametrize("remaining_s", [0.0, 0.002, 0.02, 0.3, 0.7, 5.0, 1e9])
def test_rounding_never_extends_a_timeout_and_hardly_shortens_it(remaining_s: float) -> None:
    call = FakeCall(remaining_s)
    assert 0.9 * timeout_ms(call) <= batch_timeout_ms(call) <= timeout_ms(call)


@pytest.mark.parametrize("timeout_s", [1, 2, 3, 5, 10, 15, 30, 60])
def test_calls_with_a_common_timeout_share_a_batch_despite_delays(timeout_s: int) -> None:
    assert len({batch_timeout_ms(FakeCall(timeout_s - ms / 1000)) for ms in range(10)}) == 1
