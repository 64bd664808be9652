"""Client sessions, which keep a Raft group from applying a retried request twice.

The results of each client's requests are part of the replicated state, and so also of snapshots.
They are kept until the client reports that it no longer waits for them, within limits on their
number, size and age. A request that is older than the stored results gets `SessionExpired` and is
never applied (Ongaro, "Consensus: Bridging Theory and Practice", 2014, section 6.3).

This guarantee does not depend on accurate clocks. The group's time is the timestamp of its last
applied operation. A request is applied only if the group's time is at most one window
(`limits.raft.REQUEST_WINDOW_MS`) past the request's issue time. A session is deleted only when the
group's time is two windows past both its last command and that command's issue time. A retry that
arrives after the deletion is therefore too old to be applied. The one requirement is that a retry
never carries a later issue time than an attempt that may have been applied (see
`node/multiraft/router.py`).
"""

from bisect import insort
from typing import Final

from msgspec import Struct, msgpack

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import (
    Applied,
    ConditionFailed,
    OperationResult,
    RaftCommand,
    SessionExpired,
    encode_compactly,
)

# A request's sequence number and its results. The results are empty if they were evicted.
StoredOutcome = tuple[int, tuple[OperationResult, ...]]
_RESULT_BYTES: Final = 256  # upper bound on a result's size, without its record's key and value


class ClientSession(Struct, frozen=True, array_like=True):
    """The stored results of one client's recent requests to one Raft group.

    Invariant: `outcomes` is sorted by sequence number, and none is below `sequence_min`.
    """

    sequence_min: int  # lower sequence numbers were completed by the client or evicted
    used_ms: int  # the latest group time or issue time of any command in this session
    outcomes: tuple[StoredOutcome, ...]
    # Upper bound on the size of `outcomes`. It includes results removed since the last recount.
    size_bytes: int = 0


_decode_session: Final = msgpack.Decoder(ClientSession).decode


def decode_session(raw: bytes) -> ClientSession:
    """Decode the output of `encode_session`. Raises msgspec.DecodeError for other input."""
    return _decode_session(raw)


def encode_session(session: ClientSession) -> bytes:
    """Encode the stored results of a client's requests as MessagePack."""
    return encode_compactly(session)


def is_session_expired(session: ClientSession, time: int) -> bool:
    """Return True if a client's stored results are no longer needed to detect retries.

    `time` is the HLC timestamp of the Raft group's latest operation. By then, any retry of the
    session's requests is rejected as too old, so the session may be deleted.
    """
    return wall_ms_of(time) - session.used_ms > 2 * limits.raft.REQUEST_WINDOW_MS


def lookup_results(
    command: RaftCommand, now_ms: int, session: ClientSession
) -> tuple[OperationResult, ...] | None:
    """Return the results for a duplicate or expired request, or None if it should be applied."""
    for sequence, outcome in session.outcomes:
        if sequence == command.sequence:
            return outcome or _expired_results(command)
    too_old = now_ms - command.issued_ms > limits.raft.REQUEST_WINDOW_MS
    return _expired_results(command) if too_old or command.sequence < session.sequence_min else None


def _expired_results(command: RaftCommand) -> tuple[OperationResult, ...]:
    return (SessionExpired(),) * len(command.operations)


def record_results(
    command: RaftCommand, now_ms: int, session: ClientSession, results: tuple[OperationResult, ...]
) -> ClientSession:
    """Return the session with a new request's results added and old results evicted."""
    outcomes = [pair for pair in session.outcomes if pair[0] >= command.settled_below]
    # The sequence number is new, so the tuple comparison never reaches the results.
    insort(outcomes, (command.sequence, results))
    sequence_min = max(session.sequence_min, command.settled_below)
    if len(outcomes) > limits.raft.SESSION_RESULTS_MAX:
        excess = len(outcomes) - limits.raft.SESSION_RESULTS_MAX
        sequence_min = max(sequence_min, outcomes[excess - 1][0] + 1)
        outcomes = outcomes[excess:]
    added_bytes = (
        sum(map(_stored_bytes, results))
        if command.return_previous
        else _RESULT_BYTES * len(results)
    )
    total_bytes = session.size_bytes + added_bytes
    if total_bytes > limits.raft.SESSION_RESULT_BYTES_MAX:
        outcomes, total_bytes = _evict_to_size_limit(outcomes)
    # Include the issue time, because the group's time may lag behind the client's clock and then
    # jump forward.
    used_ms = max(session.used_ms, now_ms, command.issued_ms)
    return ClientSession(sequence_min, used_ms, tuple(outcomes), total_bytes)


def _evict_to_size_limit(outcomes: list[StoredOutcome]) -> tuple[list[StoredOutcome], int]:
    """Evict the oldest results until the rest fit the size limit. Return the list and its size.

    The sequence numbers of evicted results stay in the list, so those requests are not applied
    again.
    """
    total_bytes = 0
    for position in range(len(outcomes) - 1, -1, -1):
        size_bytes = sum(map(_stored_bytes, outcomes[position][1]))
        if total_bytes + size_bytes > limits.raft.SESSION_RESULT_BYTES_MAX:
            evicted: list[StoredOutcome] = [
                (sequence, ()) for sequence, _ in outcomes[: position + 1]
            ]
            return evicted + outcomes[position + 1 :], total_bytes
        total_bytes += size_bytes
    return outcomes, total_bytes


def _stored_bytes(result: OperationResult) -> int:
    """Return an upper bound on the size of a result when it is stored in a session."""
    record = _returned_record(result)
    return _RESULT_BYTES + (0 if record is None else len(record.key) + len(record.value or b""))


def returned_value_bytes(result: OperationResult) -> int:
    """Return the size of the value that a result returns to the client, or 0 if it has none."""
    record = _returned_record(result)
    return 0 if record is None else len(record.value or b"")


def _returned_record(result: OperationResult) -> Record | None:
    if isinstance(result, Applied):
        return result.previous
    return result.current if isinstance(result, ConditionFailed) else None
