"""The request ID and the trace context of a gRPC call reach the node, and errors return the ID."""

from typing import Any

import grpc
import pytest
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status

from dynakv.api.grpc.status import DETAILS_KEY
from dynakv.core.caller import GRPC_CALLER, Api, Caller
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ErrorResponse
from dynakv.v1 import kvstore_pb2 as pb
from tests.api.grpc.test_pipeline import serving
from tests.support.rpc import Run

TRACEPARENT = f"00-{'a' * 32}-{'b' * 16}-01"
METADATA = (("x-request-id", "order-7"), ("traceparent", TRACEPARENT))
CALLER = Caller(Api.GRPC, "order-7", TRACEPARENT)


async def returned_id(method: Any, request: object, metadata: object = METADATA) -> str:
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await method(request, metadata=metadata)
    details = raised.value.trailing_metadata()[DETAILS_KEY]
    info = ErrorInfo()
    Status.FromString(details).details[0].Unpack(info)
    return str(info.metadata.get("request_id", ""))


def test_the_node_gets_the_caller_and_errors_return_the_id(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.client_reply = lambda _: [ErrorResponse([0], Failure(ErrorKind.UNAVAILABLE, "down"))]
        async with serving(node) as stub:
            assert await returned_id(stub.Get, pb.GetRequest(key=b"k")) == "order-7"
            assert await returned_id(stub.List, pb.ListRequest()) == "order-7"
            assert await returned_id(stub.Append, pb.AppendRequest(key=b"k")) == "order-7"
            for malformed in ('a"b', "x" * 129):
                metadata = (("x-request-id", malformed), ("traceparent", malformed))
                assert await returned_id(stub.Get, pb.GetRequest(key=b"k"), metadata) == ""
        assert node.callers == [CALLER] * 3 + [GRPC_CALLER] * 2
        assert node.rejections == []

    run(scenario())


def test_calls_that_never_reach_the_node_are_counted(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as stub:
            assert await returned_id(stub.Put, pb.PutRequest(key=b"k", ttl_ms=-1)) == "order-7"
            assert await returned_id(stub.Expire, pb.ExpireRequest(key=b"k")) == "order-7"
        assert node.rejections == [(CALLER, ErrorKind.INVALID)] * 2

    run(scenario())
