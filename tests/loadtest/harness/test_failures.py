"""Tests of how failed requests are classified."""

from typing import Any

import grpc
import pytest
from google.protobuf import any_pb2
from google.rpc import error_details_pb2, status_pb2

from loadtest.harness.failures import classify_rpc_error

Code = grpc.StatusCode


class FakeError(grpc.RpcError):
    def __init__(self, code: Code, retry: str | None) -> None:
        self._code = code
        self._metadata: list[tuple[str, bytes | str]] = [("other", "x")]
        if retry is not None:
            detail = any_pb2.Any()
            detail.Pack(error_details_pb2.ErrorInfo(domain="dynakv", metadata={"retry": retry}))
            raw = status_pb2.Status(details=[detail]).SerializeToString()
            self._metadata.append(("grpc-status-details-bin", raw))

    def code(self) -> Code:
        return self._code

    def trailing_metadata(self) -> Any:
        return self._metadata


@pytest.mark.parametrize(
    ("code", "retry", "writes", "expected"),
    [
        (Code.UNAVAILABLE, "safe", True, "refused UNAVAILABLE"),
        (Code.UNKNOWN, "same-stamp", True, "unknown UNKNOWN"),
        (Code.INVALID_ARGUMENT, "never", False, "usage INVALID_ARGUMENT"),
        (Code.UNAVAILABLE, None, True, "unknown UNAVAILABLE (transport)"),
        (Code.UNAVAILABLE, None, False, "refused UNAVAILABLE (transport)"),
        (Code.UNIMPLEMENTED, None, True, "usage UNIMPLEMENTED (transport)"),
    ],
)
def test_category_comes_from_error_info_or_else_from_the_operation(
    code: Code, retry: str | None, writes: bool, expected: str
) -> None:
    assert classify_rpc_error(FakeError(code, retry), is_write=writes) == expected
