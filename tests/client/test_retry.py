"""The retry policy, without I/O."""

import asyncio
from typing import Any

import pytest

from dynakv.api.grpc import status
from dynakv.client import retry, settings
from dynakv.client.codec import decode_step_failures
from dynakv.client.operation import Operation, OperationKind, RequestOptions
from dynakv.client.retry import AttemptFailure, FailureCause, RetryDecision
from dynakv.errors import Failure, RefusedError, UnknownOutcomeError, UsageError
from dynakv.node.messages.client import ExecuteRequest, PutRequest
from dynakv.node.request.validation import validate_request
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.cluster import START, Cluster

C, N = FailureCause, RetryDecision


def op_of(kind: OperationKind, *, time: int = 0) -> Operation:
    done: Any = asyncio.Future
    op = Operation(kind, b"k", RequestOptions("default", 0), done, 10_000, 2_000)
    op.timestamp = time
    return op


def decision_for(op: Operation, cause: FailureCause, batch_keys: int = 1) -> RetryDecision:
    return retry.decide(op, AttemptFailure(cause, "text"), batch_keys)


@pytest.mark.parametrize(
    ("cause", "of_get", "of_put", "of_expire"),
    [
        (C.USAGE, N.FAIL, N.FAIL, N.FAIL),
        (C.STAMP, N.FAIL, N.RESTAMP, N.FAIL),
        (C.REFUSED, N.RETRY, N.RETRY, N.RETRY),
        (C.BUSY, N.RETRY, N.RETRY, N.RETRY),
        (C.UNREACHABLE, N.RETRY, N.RETRY, N.RETRY),
        (C.SAME_STAMP, N.RETRY, N.RETRY, N.FAIL),
        (C.LOST, N.RETRY, N.RETRY, N.FAIL),
        (C.TOO_LARGE, N.FAIL, N.RETRY, N.FAIL),
    ],
)
def test_the_retry_decision_depends_on_the_cause_and_the_operation(
    cause: FailureCause, of_get: RetryDecision, of_put: RetryDecision, of_expire: RetryDecision
) -> None:
    assert decision_for(op_of(OperationKind.GET), cause) is of_get
    assert decision_for(op_of(OperationKind.PUT, time=1), cause) is of_put
    assert decision_for(op_of(OperationKind.EXPIRE), cause) is of_expire


@pytest.mark.parametrize("cause", [C.SAME_STAMP, C.LOST, C.TOO_LARGE])
def test_only_writes_can_have_happened(cause: FailureCause) -> None:
    for kind, maybe in (
        (OperationKind.GET, False),
        (OperationKind.PUT, True),
        (OperationKind.PERSIST, True),
    ):
        op = op_of(kind, time=1)
        decision_for(op, cause)
        assert op.may_be_applied is maybe


def test_a_refused_write_is_known_not_to_be_applied() -> None:
    op = op_of(OperationKind.PUT, time=1)
    for cause in (C.REFUSED, C.BUSY, C.UNREACHABLE, C.STAMP):
        decision_for(op, cause)
    assert not op.may_be_applied


def test_a_stamp_is_renewed_once_and_never_after_an_unknown_outcome() -> None:
    op = op_of(OperationKind.PUT, time=1)
    assert decision_for(op, C.STAMP) is N.RESTAMP
    assert decision_for(op, C.STAMP) is N.RETRY
    uncertain = op_of(OperationKind.DELETE, time=1)
    decision_for(uncertain, C.LOST)
    assert decision_for(uncertain, C.STAMP) is N.RETRY


def test_a_batch_is_split_until_the_invalid_operation_is_alone() -> None:
    op = op_of(OperationKind.GET)
    sizes = []
    keys = settings.BATCH_KEYS_MAX
    while decision_for(op, C.USAGE, keys) is N.SPLIT:
        keys = op.batch_keys_max
        sizes.append(keys)
    assert sizes == [64, 8, 1]


@pytest.mark.parametrize(
    ("cause", "maybe_done", "error"),
    [
        (C.USAGE, False, UsageError),
        (C.STAMP, False, RefusedError),
        (C.REFUSED, False, RefusedError),
        (C.LOST, False, RefusedError),
        (C.LOST, True, UnknownOutcomeError),
        (C.REFUSED, True, UnknownOutcomeError),
        (C.USAGE, True, UnknownOutcomeError),
    ],
)
def test_the_class_of_the_final_error_shows_if_a_retry_is_safe(
    cause: FailureCause, maybe_done: bool, error: type[Exception]
) -> None:
    op = op_of(OperationKind.PUT, time=1)
    op.may_be_applied = maybe_done
    op.attempts, op.tried = 3, ("n2", "n1", "n2")
    found = retry.final_error(op, AttemptFailure(cause, "n1: text"))
    assert type(found) is error
    assert str(found).startswith("n1: text (the last of 3 attempts, at n2, n1)")


def test_the_first_retry_is_immediate_and_later_ones_back_off() -> None:
    waits = [retry.backoff_ms(i, C.LOST, has_untried=True) for i in range(1, 10)]
    assert waits[:4] == [(0, 0), (25, 50), (50, 100), (100, 200)]
    assert waits[-1] == (500, 1000)
    assert retry.backoff_ms(1, C.LOST, has_untried=False) == (12, 25)
    assert retry.backoff_ms(1, C.BUSY, has_untried=True) == (12, 25)
    assert retry.backoff_ms(10**6, C.LOST, has_untried=False) == (500, 1000)


def test_the_last_attempt_gets_the_remaining_time_rounded_down() -> None:
    assert retry.next_timeout_ms(10_000, 2_000) == 2_000
    assert retry.next_timeout_ms(2_000, 2_000) == 2_000
    assert retry.next_timeout_ms(1_999, 2_000) == 1_900
    assert retry.next_timeout_ms(42, 2_000) == 42
    assert retry.next_timeout_ms(-1, 2_000) == 0


# --- the node's actual messages --------------------------------------------------------------

NOW_MS = START.wall_ms


def node_failure(message: PutRequest | ExecuteRequest) -> Failure:
    """Return the failure from the node's validation of a write in a leaderless keyspace."""
    failure = validate_request(Cluster().nodes["n1"].context, message)
    assert failure is not None
    return failure


def cause_of(message: PutRequest | ExecuteRequest) -> FailureCause:
    errors = status.entry_errors([0], node_failure(message))
    (failure,) = decode_step_failures(pb.StepResult(errors=[errors]), "n1").values()
    return failure.cause


@pytest.mark.parametrize("off_ms", [-70_000, 5_000])
def test_the_nodes_stamp_errors_are_recognized(off_ms: int) -> None:
    times = [(NOW_MS + off_ms) << 16]
    assert cause_of(PutRequest("default", [b"k"], [b"v"], times=times, writers=[1])) is C.STAMP


def test_the_nodes_error_for_an_atomic_batch_in_a_leaderless_keyspace_is_recognized() -> None:
    assert cause_of(ExecuteRequest("default", [])) is C.STAMP
