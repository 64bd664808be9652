"""Decoding of the retry advice in a gRPC status."""

import grpc
import pytest
from google.protobuf.any_pb2 import Any as AnyMessage
from google.rpc import error_details_pb2, status_pb2
from grpc.aio import AioRpcError, Metadata

from dynakv.client import codec
from dynakv.errors import UnknownOutcomeError


def details_from(domain: str) -> bytes:
    detail = AnyMessage()
    detail.Pack(error_details_pb2.ErrorInfo(domain=domain, metadata={"retry": "safe"}))
    return bytes(status_pb2.Status(details=[detail]).SerializeToString())


def status(details: bytes) -> AioRpcError:
    trailing = Metadata(("grpc-status-details-bin", details))
    return AioRpcError(grpc.StatusCode.UNAVAILABLE, Metadata(), trailing, "injected failure")


def test_the_retry_advice_of_a_node_is_decoded() -> None:
    assert codec.retry_advice(status(details_from("dynakv"))) == "safe"


@pytest.mark.parametrize("details", [details_from("proxy.example"), b"damaged"])
def test_retry_advice_from_other_servers_is_ignored(details: bytes) -> None:
    assert codec.retry_advice(status(details)) is None
    with pytest.raises(UnknownOutcomeError):
        codec.raise_for_status(status(details), "n1", writes=True)
