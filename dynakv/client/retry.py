"""The retry policy: which failed operations may be retried, and which error ends the others.

The node classifies each failure, in the `retry` field of the status's ErrorInfo or of EntryErrors.
After a transport failure there is no such advice, so the client assumes that the request may have
arrived.

A read can always be retried. A write can be retried if it was certainly not applied, or if the
retry is idempotent because it reuses the timestamp or (in a Raft keyspace) the request ID of the
first attempt. In a leaderless keyspace, expire and persist have neither, so they are not retried
after an unknown outcome.
"""

from collections.abc import Iterable
from enum import Enum

from msgspec import Struct

from dynakv.client import settings
from dynakv.client.operation import Operation
from dynakv.errors import (
    AuthenticationError,
    DynaKVError,
    RefusedError,
    UnknownOutcomeError,
    UsageError,
)


class FailureCause(Enum):
    """The classification of a failed attempt."""

    USAGE = "usage"  # The node rejected the request as invalid.
    STAMP = "stamp"  # The node rejected the stamp, or the keyspace's mode differs.
    REFUSED = "refused"  # The node did nothing.
    BUSY = "busy"  # The node did nothing, because a queue is full.
    SAME_STAMP = "same-stamp"  # The node reports that the write may have been applied.
    RESULT_ON_NODE = "held"  # The write was applied, and only this node has its result.
    UNREACHABLE = "unreached"  # There was no connection, so nothing was sent.
    LOST = "lost"  # The request was sent, but it timed out or the connection broke.
    TOO_LARGE = "too-large"  # The response was too large. Any writes were applied.

    @property
    def is_node_down(self) -> bool:
        """True if the client should avoid the node until it responds to a handshake."""
        return self in (FailureCause.LOST, FailureCause.UNREACHABLE)

    @property
    def is_outcome_unknown(self) -> bool:
        """True if a write may have been applied despite this failure."""
        return self in (
            FailureCause.SAME_STAMP,
            FailureCause.RESULT_ON_NODE,
            FailureCause.LOST,
            FailureCause.TOO_LARGE,
        )


class AttemptFailure(Struct, frozen=True):
    """The failure of one attempt: its cause, and a message that names the endpoint."""

    cause: FailureCause
    text: str
    # If a node reported the failure: its endpoint, and its message without any additions.
    endpoint: str = ""
    node_message: str = ""
    usage_error: type[UsageError] = UsageError  # The specific error class if the cause is USAGE.

    @property
    def is_unauthenticated(self) -> bool:
        """True if the node did not accept the credentials."""
        return self.usage_error is AuthenticationError

    def to_error(self, error_type: type[DynaKVError], text: str) -> DynaKVError:
        """Return an exception with the message `text` that also carries the node's own message."""
        error = (self.usage_error if error_type is UsageError else error_type)(text)
        error.endpoint, error.node_message = self.endpoint, self.node_message
        return error


class RetryDecision(Enum):
    """The action to take for an operation after a failed attempt."""

    RETRY = "again"  # Retry unchanged, preferably on another node.
    SPLIT = "smaller"  # Retry immediately in a smaller batch.
    RESTAMP = "restamped"  # Resynchronize the clock and retry with a new stamp.
    FAIL = "end"  # Fail with `final_error`.


def decide(op: Operation, failure: AttemptFailure, batch_keys: int) -> RetryDecision:
    """Update an operation's retry state after a failure, and decide what to do next.

    `batch_keys` is the number of keys in the failed request. If it is above 1, another key may have
    caused the failure. The caller is responsible for checking the deadline.
    """
    match failure.cause:
        case FailureCause.REFUSED | FailureCause.BUSY | FailureCause.UNREACHABLE:
            return RetryDecision.RETRY
        case FailureCause.SAME_STAMP | FailureCause.RESULT_ON_NODE | FailureCause.LOST:
            return _after_unknown_outcome(op)
        case FailureCause.STAMP:
            return _after_rejected_stamp(op)
        case FailureCause.TOO_LARGE if not op.is_read:
            return _after_unknown_outcome(op)
        case FailureCause.USAGE if failure.is_unauthenticated:
            return RetryDecision.FAIL  # A smaller batch would have the same credentials.
        case FailureCause.USAGE | FailureCause.TOO_LARGE:
            return _split_batch(op, batch_keys)


def _after_rejected_stamp(op: Operation) -> RetryDecision:
    if not (op.timestamp or op.original_kind):
        return RetryDecision.FAIL
    # Never restamp a write that may have been applied: it would then exist under two stamps.
    if op.may_be_applied or op.is_restamped:
        # The node's clock or layout may be at fault, so another node may accept the same stamp.
        return RetryDecision.RETRY if op.timestamp else RetryDecision.FAIL
    op.is_restamped = True
    return RetryDecision.RESTAMP


def _split_batch(op: Operation, batch_keys: int) -> RetryDecision:
    if batch_keys == 1:
        return RetryDecision.FAIL
    # Dividing by eight isolates the bad key of a full batch (512 keys) in three retries.
    op.batch_keys_max = max(1, batch_keys // 8)
    return RetryDecision.SPLIT


def _after_unknown_outcome(op: Operation) -> RetryDecision:
    if op.is_read:
        return RetryDecision.RETRY
    op.may_be_applied = True
    return RetryDecision.RETRY if op.is_idempotent else RetryDecision.FAIL


def final_error(op: Operation, failure: AttemptFailure) -> DynaKVError:
    """Return the error to raise for an operation whose last attempt failed."""
    text = describe_attempts(failure, op.attempts, op.tried)
    if op.may_be_applied:
        text += "; the write may have happened"
        if failure.cause is FailureCause.SAME_STAMP:
            return failure.to_error(UnknownOutcomeError, text)
        # The node's message would describe only the last attempt, not the outcome of the write.
        return UnknownOutcomeError(text)
    if failure.cause is FailureCause.TOO_LARGE:
        return UsageError(f"{text}; read fewer large values together")
    # The client chose the stamp, so its rejection is not the caller's mistake.
    if failure.cause is FailureCause.USAGE or (
        failure.cause is FailureCause.STAMP and not op.timestamp
    ):
        return failure.to_error(UsageError, text)
    return failure.to_error(RefusedError, f"{text}; nothing was changed")


def describe_attempts(failure: AttemptFailure, attempts: int, tried: Iterable[str]) -> str:
    """Describe the last failure, and list all endpoints that were tried.

    The list matters because the last endpoint alone can be misleading. It may be a configured
    address of a node that left the cluster long ago.
    """
    if attempts <= 1:
        return failure.text
    return f"{failure.text} (the last of {attempts} attempts, at {', '.join(dict.fromkeys(tried))})"


def closed_error(op: Operation, *, is_sent: bool = True) -> DynaKVError:
    """Return the error for an operation that was interrupted by closing the client."""
    if not op.is_read and (is_sent or op.may_be_applied):
        return UnknownOutcomeError("the client was closed; the write may have happened")
    return RefusedError("the client was closed; nothing was changed")


def overrun_error(*, is_read: bool) -> DynaKVError:
    """Return the error for a call that is still waiting OVERRUN_MS after its deadline."""
    text = "the timeout expired while the request waited for a slow node"
    if is_read:
        return RefusedError(f"{text}; nothing was changed")
    return UnknownOutcomeError(f"{text}; the write may have happened")


def overrun_delay_s(deadline_ms: int, now_ms: int) -> float:
    """Return the seconds after which an unfinished call fails with `overrun_error`."""
    return (max(deadline_ms - now_ms, 0) + settings.OVERRUN_MS) / 1000


def check_deadline(op: Operation, now_ms: int) -> None:
    """Raise RefusedError if the deadline of an operation that was not applied has passed.

    An attempt with no time left would time out and make a healthy node look unresponsive.
    """
    if now_ms >= op.deadline_ms:
        raise RefusedError(
            "the timeout expired before another attempt could start; nothing was changed"
        )


def backoff_ms(attempts: int, cause: FailureCause, *, has_untried: bool) -> tuple[int, int]:
    """Return the minimum and maximum delay before the next attempt, after `attempts` failures.

    The first retry is immediate if there is an untried node (`has_untried`). The exception is an
    overloaded node, because the others are probably overloaded too. Later retries use exponential
    backoff. The caller picks a random delay in the range, so that clients that failed together do
    not retry together.
    """
    if cause is FailureCause.RESULT_ON_NODE:
        return 0, 0
    if attempts <= 1 and has_untried and cause is not FailureCause.BUSY:
        return 0, 0
    step_ms = min(settings.BACKOFF_MS << min(attempts - 1, 16), settings.BACKOFF_MS_MAX)
    return step_ms // 2, step_ms


def next_timeout_ms(remaining_ms: int, attempt_timeout_ms: int) -> int:
    """Return the timeout of the next attempt, or 0 if the deadline has passed.

    The remaining time is rounded down to a multiple of BUCKET_MS, because only operations with the
    same timeout can share a batch.
    """
    if remaining_ms >= attempt_timeout_ms:
        return attempt_timeout_ms
    if remaining_ms > settings.BUCKET_MS:
        return remaining_ms - remaining_ms % settings.BUCKET_MS
    return max(remaining_ms, 0)
