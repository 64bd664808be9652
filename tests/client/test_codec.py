"""What is read out of a status: only what DynaKV itself said."""

import grpc
import pytest
from google.protobuf.any_pb2 import Any as AnyMessage
from google.rpc import error_details_pb2, status_pb2
from grpc.aio import AioRpcError, Metadata

from dynakv.client import codec
from dynakv.errors import UnknownOutcomeError


def said_by(domain: str) -> bytes:
    detail = AnyMessage()
    detail.Pack(error_details_pb2.ErrorInfo(domain=domain, metadata={"retry": "safe"}))
    return status_pb2.Status(details=[detail]).SerializeToString()


def status(details: bytes) -> AioRpcError:
    trailing = Metadata(("grpc-status-details-bin", details))
    return AioRpcError(grpc.StatusCode.UNAVAILABLE, Metadata(), trailing, "as told")


def test_a_node_says_whether_a_retry_is_safe() -> None:
    assert codec.retry_advice(status(said_by("dynakv"))) == "safe"


@pytest.mark.parametrize("details", [said_by("proxy.example"), b"damaged"])
def test_what_others_say_of_retries_counts_for_nothing(details: bytes) -> None:
    assert codec.retry_advice(status(details)) is None
    with pytest.raises(UnknownOutcomeError):
        codec.raise_for_status(status(details), "n1", writes=True)
