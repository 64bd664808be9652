"""Sending and retrying a pipeline while preserving the order of the operations on each key.

A node keeps the order only within one request. When an operation is retried, the later operations
on its key are therefore resent with it if that is harmless. It is harmless for reads, and for
writes that keep their timestamps.

Two kinds of operation fail instead of being retried once a later write of their key has run:

* A read, because the retry would see that later write.
* A write in a Raft keyspace, because the retry would overwrite the later write. Resending the
  later write does not help, since the Raft group would treat it as a duplicate. The same goes
  for the writes of a `fail_fast` client, which get their timestamps from the coordinator.

If a response exceeds the message size limit, the node has still executed the whole request. The
reads are then repeated in smaller requests.
"""

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial

from dynakv.client import codec, retry
from dynakv.client.cluster.clock import mono_ms
from dynakv.client.dispatcher import STAMPED_KINDS, Dispatcher
from dynakv.client.operation import Operation, OperationKind
from dynakv.client.request_ids import window_full_error
from dynakv.client.retry import AttemptFailure, FailureCause, RetryDecision


async def run_pipeline(dispatcher: Dispatcher, ops: Sequence[Operation]) -> None:
    """Send and retry a pipeline's operations until each has a result or an error.

    The operations must have been admitted by `dispatcher` and have the same options and deadline.
    """
    pending = list(ops)
    try:
        async with asyncio.timeout(retry.overrun_delay_s(ops[0].deadline_ms, mono_ms())):
            while pending:
                pending = await _attempt(dispatcher, pending)
    except TimeoutError:
        for op in pending:
            dispatcher.fail(op, retry.overrun_error(is_read=op.is_read))
    finally:
        for op in pending:  # Operations remain only if the caller was cancelled.
            dispatcher.abandon(op)


async def _attempt(dispatcher: Dispatcher, pending: list[Operation]) -> list[Operation]:
    """Make one attempt, wait for the backoff, and return the operations that remain to be sent."""
    batch_size = min(
        (op.batch_keys_max for op in pending if op.batch_keys_max), default=len(pending)
    )
    ready = await _wait_for_request_ids(dispatcher, pending[:batch_size])
    if not ready:
        for op in pending:
            closed = retry.closed_error(op, is_sent=False)
            dispatcher.fail(op, closed if dispatcher.is_closed else window_full_error())
        return []
    pending, rest = pending[:ready], pending[ready:]
    cluster = dispatcher.cluster
    now_ms = mono_ms()
    first = pending[0]
    avoided = max((op.endpoints_to_avoid for op in pending), key=len)
    endpoint = cluster.router.choose(first.options.keyspace, first.key, avoided, now_ms)
    attempt_timeout_ms = max(
        retry.next_timeout_ms(first.deadline_ms - now_ms, first.attempt_timeout_ms), 1
    )
    steps = codec.group_into_steps(pending)
    request = codec.encode_pipeline(steps, cluster.clock.writer)
    response = await cluster.channels.pipeline(
        endpoint, request, attempt_timeout_ms, first.parent_span
    )
    if isinstance(response, AttemptFailure):
        outcomes: list[object] = [response] * len(pending)
        cluster.record_failure(endpoint, response, mono_ms())
    else:
        cluster.observe_clock(response.hlc, mono_ms())
        dispatcher.learn_leaders(steps, response)
        outcomes = codec.decode_pipeline(endpoint, steps, response)[1]
        for outcome in outcomes:
            if isinstance(outcome, AttemptFailure):
                cluster.record_failure(endpoint, outcome, mono_ms())
    retries, wait_ms, restamped = _process_outcomes(dispatcher, pending, outcomes, endpoint)
    if restamped:
        await cluster.refresh()
        for op in restamped:
            dispatcher.restamp(op)
        retries = [op for op in retries if not op.future.done()]
    if retries:
        await cluster.pause(wait_ms)
    return retries + rest


async def _wait_for_request_ids(dispatcher: Dispatcher, pending: Sequence[Operation]) -> int:
    """Give request IDs to a pipeline's Raft writes, and return how many operations can be sent.

    The count refers to the start of `pending`. It is 0 if the first operation gets no ID before the
    deadline, or if the client is closed.
    """
    ready_count: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    _assign_request_ids(dispatcher, pending, ready_count)
    try:
        async with asyncio.timeout(max(pending[0].deadline_ms - mono_ms(), 0) / 1000):
            return await ready_count
    # An operation without an ID has never been sent, and neither have those after it.
    except TimeoutError:
        return 0


def _assign_request_ids(
    dispatcher: Dispatcher, pending: Sequence[Operation], ready_count: "asyncio.Future[int]"
) -> None:
    """Give request IDs to as many leading operations as possible, and set `ready_count` to that.

    A client may have only a limited number of unfinished request IDs per Raft group. Only the first
    operation waits for a free ID. A later one must not wait, because the earlier operations of this
    pipeline, which have not been sent yet, may hold all the IDs.
    """
    if ready_count.done():  # The caller timed out or was cancelled.
        return
    if dispatcher.is_closed:
        ready_count.set_result(0)
        return
    on_space = partial(_assign_request_ids, dispatcher, pending, ready_count)
    for index, op in enumerate(pending):
        needs_id = op.kind is OperationKind.EXECUTE and not op.sequence
        if needs_id and not dispatcher.assign_request_id(op, None if index else on_space):
            if index:
                ready_count.set_result(index)
            return
    ready_count.set_result(len(pending))


def _process_outcomes(
    dispatcher: Dispatcher, pending: Sequence[Operation], outcomes: Sequence[object], endpoint: str
) -> tuple[list[Operation], int, list[Operation]]:
    """Finish the operations that need no retry.

    Returns:
        The operations to retry, the backoff in ms, and the retries that need a new timestamp.
    """
    now_ms = mono_ms()
    retries: list[Operation] = []
    restamped: list[Operation] = []
    waits_ms = [0]
    # Keys with an operation to retry, and the failure that caused it.
    retried_keys: dict[bytes, AttemptFailure] = {}
    attempted = list(zip(pending, outcomes, strict=True))
    any_write_succeeded = any(
        op.kind in STAMPED_KINDS and not isinstance(outcome, AttemptFailure)
        for op, outcome in attempted
    )
    last_applied, last_possibly_applied = _last_writes(attempted)
    for index, (op, outcome) in enumerate(attempted):
        last_writes = last_possibly_applied if op.is_read else last_applied
        is_overtaken = last_writes.get(op.key, -1) > index
        if not isinstance(outcome, AttemptFailure):
            if op.key not in retried_keys or not (op.is_read or op.timestamp):
                dispatcher.succeed(op, outcome)
            elif is_overtaken:
                dispatcher.fail(op, retry.final_error(op, _overtaken_failure(retried_keys[op.key])))
            else:
                op.may_be_applied = not op.is_read
                retries.append(op)
            continue
        can_split = outcome.cause is FailureCause.TOO_LARGE and not is_overtaken
        decision = retry.decide(op, outcome, len(pending) if can_split else 1)
        if decision is RetryDecision.SPLIT:
            retried_keys[op.key] = outcome
            retries.append(op)
            continue
        # Do not restamp if any write succeeded. The new stamp would be higher than that of a later
        # write in the pipeline, and would overwrite it.
        if decision is RetryDecision.RESTAMP and not any_write_succeeded:
            restamped.append(op)
        elif decision is not RetryDecision.RETRY or is_overtaken:
            op.attempts += 1
            op.tried = (*op.tried, endpoint)
            reason = _overtaken_failure(outcome) if decision is RetryDecision.RETRY else outcome
            dispatcher.fail(op, retry.final_error(op, reason))
            continue
        wait_ms = dispatcher.plan_retry(op, outcome, endpoint, now_ms)
        if wait_ms is None:
            dispatcher.fail(op, retry.final_error(op, outcome))
        else:
            waits_ms.append(wait_ms)
            retried_keys[op.key] = outcome
            retries.append(op)
    return retries, max(waits_ms), [op for op in restamped if op in retries]


def _last_writes(
    attempted: Iterable[tuple[Operation, object]],
) -> tuple[dict[bytes, int], dict[bytes, int]]:
    """Return two maps from a key to the index of its last write in the pipeline.

    The first covers applied writes without a client timestamp, such as Raft writes. The second
    covers all writes that were or may have been applied.
    """
    last_applied: dict[bytes, int] = {}
    last_possibly_applied: dict[bytes, int] = {}
    for index, (op, outcome) in enumerate(attempted):
        if op.is_read:
            continue
        if not isinstance(outcome, AttemptFailure):
            last_possibly_applied[op.key] = index
            is_unstamped = op.kind in STAMPED_KINDS and not op.timestamp
            if op.kind is OperationKind.EXECUTE or is_unstamped:
                last_applied[op.key] = index
        elif outcome.cause.is_outcome_unknown:
            last_possibly_applied[op.key] = index
    return last_applied, last_possibly_applied


def _overtaken_failure(failure: AttemptFailure) -> AttemptFailure:
    text = (
        f"{failure.text}; not retried, because a later write of the key in the pipeline "
        "may have been applied"
    )
    return AttemptFailure(failure.cause, text)
