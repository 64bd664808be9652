"""Validate Raft messages from peers before they reach a member.

The code that decodes peer messages calls `validate_message` first, so that a faulty peer cannot
crash this member or corrupt its state. These checks look only at the message itself. A message that
is invalid only in view of the receiver's state is detected in `step.py`, which returns
`Refusal.INVALID_MESSAGE`.
"""

from typing import Final

from dynakv.core.raft.confchange import is_valid_conf_state
from dynakv.core.raft.messages import (
    APPLY_THREAD,
    NO_MEMBER,
    Message,
    MessageType,
    Snapshot,
)

# The message types that DynaKV nodes exchange. Proposals and reads are not among them, because
# nodes forward those to the leader with their own messages instead of the library's.
PEER_MESSAGE_TYPES: Final = frozenset(
    {
        MessageType.APPEND,
        MessageType.APPEND_RESPONSE,
        MessageType.VOTE,
        MessageType.VOTE_RESPONSE,
        MessageType.SNAPSHOT,
        MessageType.HEARTBEAT,
        MessageType.HEARTBEAT_RESPONSE,
        MessageType.TRANSFER_LEADER,
        MessageType.TIMEOUT_NOW,
        MessageType.PRE_VOTE,
        MessageType.PRE_VOTE_RESPONSE,
    }
)
# The highest term or index that is accepted. Both grow by one per event, so real values stay far
# below it. The margin ensures that later increments still fit in 64 bits on disk and on the wire.
NUMBER_MAX: Final = 1 << 62


def validate_message(message: Message) -> str | None:
    """Check a message from a peer. Return a description of its first defect, or None.

    The description is a phrase that continues the words "a Raft message".
    """
    m = message
    if not (NO_MEMBER < m.sender < APPLY_THREAD and NO_MEMBER < m.to < APPLY_THREAD):
        return f"from member {m.sender} to {m.to}: member IDs must be 1 to {APPLY_THREAD - 1}"
    highest = max(m.term, m.log_term, m.index, m.commit, m.reject_hint, m.read_round)
    if highest > NUMBER_MAX:
        return f"with a term, index or read round of {highest}: the maximum is {NUMBER_MAX}"
    if not m.term and m.kind is not MessageType.TRANSFER_LEADER:
        return "without a term"
    if (m.snapshot is not None) != (m.kind is MessageType.SNAPSHOT):
        return f"of type {m.kind.name} {'without' if m.snapshot is None else 'with'} a snapshot"
    if m.entries:
        return _validate_entries(m)
    return None if m.snapshot is None else _validate_snapshot(m.snapshot, m.term)


def _validate_entries(message: Message) -> str | None:
    """Check that the entries are consecutive and have terms that the sender's log could contain."""
    if message.kind is not MessageType.APPEND:
        return f"of type {message.kind.name} with {len(message.entries)} entries"
    index, term = message.index, max(message.log_term, 1)
    for entry in message.entries:
        index += 1
        if entry.index != index:
            return f"with entry index {entry.index} where {index} was expected"
        if not term <= entry.term <= message.term:
            return f"with an entry of term {entry.term}: expected {term} to {message.term}"
        term = entry.term
    return None


def _validate_snapshot(snapshot: Snapshot, term: int) -> str | None:
    if not (0 < snapshot.index <= NUMBER_MAX and 0 < snapshot.term <= term):
        return (
            f"with a snapshot at index {snapshot.index} of term {snapshot.term}: the index must "
            f"be 1 to {NUMBER_MAX}, and the term 1 to {term}"
        )
    if not is_valid_conf_state(snapshot.membership):
        return f"with a snapshot that has an invalid configuration: {snapshot.membership}"
    return None
