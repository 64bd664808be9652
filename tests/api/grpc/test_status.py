"""Each kind of failure maps to one gRPC status code and one retry hint."""

import pytest
from google.rpc.code_pb2 import Code
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status

from dynakv.api.grpc import status
from dynakv.errors import ErrorKind, Failure
from dynakv.v1 import kvstore_pb2 as pb

TABLE = [
    (ErrorKind.INVALID, "INVALID_ARGUMENT", "never", pb.RETRY_NEVER),
    (ErrorKind.PRECONDITION, "FAILED_PRECONDITION", "never", pb.RETRY_NEVER),
    (ErrorKind.UNAVAILABLE, "UNAVAILABLE", "safe", pb.RETRY_SAFE),
    (ErrorKind.EXHAUSTED, "RESOURCE_EXHAUSTED", "safe", pb.RETRY_SAFE),
    (ErrorKind.TIMEOUT, "DEADLINE_EXCEEDED", "safe", pb.RETRY_SAFE),
    (ErrorKind.UNKNOWN, "UNKNOWN", "same-stamp", pb.RETRY_SAME_STAMP),
    (ErrorKind.UNAUTHENTICATED, "UNAUTHENTICATED", "never", pb.RETRY_NEVER),
    (ErrorKind.DENIED, "PERMISSION_DENIED", "never", pb.RETRY_NEVER),
]


def test_every_kind_is_in_the_table() -> None:
    assert [kind for kind, *_ in TABLE] == list(ErrorKind)


@pytest.mark.parametrize(("kind", "code", "word", "retry"), TABLE)
def test_status_details_and_entry_errors_agree(
    kind: ErrorKind, code: str, word: str, retry: pb.Retry
) -> None:
    failure = Failure(kind, "why")
    status_code, message, ((key, raw),) = status.status_of(failure)
    assert (status_code.name, message, key) == (code, "why", "grpc-status-details-bin")
    details = Status.FromString(raw)
    info = ErrorInfo()
    details.details[0].Unpack(info)
    assert (details.code, details.message) == (Code.Value(code), "why")
    assert info == ErrorInfo(reason=kind.name, domain="dynakv", metadata={"retry": word})
    assert status.entry_errors([3, 1], failure) == pb.EntryErrors(
        entries=[3, 1], code=Code.Value(code), reason=kind.name, message="why", retry=retry
    )


def test_a_long_message_keeps_its_start_and_its_end() -> None:
    _, message, _ = status.status_of(Failure(ErrorKind.INVALID, f"keyspace {'é' * 50_000} is bad"))
    assert message.startswith("keyspace é")
    assert message.endswith("é is bad")
    assert len(message.encode()) < 2_000
