"""Tests that `validate_message` accepts correct Raft messages and describes invalid ones."""

import pytest
from msgspec.structs import replace

from dynakv.core.raft.messages import (
    APPLY_THREAD,
    LOCAL_TYPES,
    NO_MEMBER,
    ConfState,
    Entry,
    MemberId,
    Message,
    MessageType,
    Snapshot,
)
from dynakv.core.raft.validation import NUMBER_MAX, PEER_MESSAGE_TYPES, validate_message
from tests.core.raft.cluster import Cluster
from tests.core.raft.group import ids

ONE, TWO = ids(1, 2)
APPEND = Message(MessageType.APPEND, ONE, TWO, 5, 2, 9, (Entry(2, 10), Entry(5, 11)))
SNAPSHOT = Message(
    MessageType.SNAPSHOT, ONE, TWO, 5, snapshot=Snapshot(9, 2, ConfState((ONE, TWO)))
)


class ValidatingCluster(Cluster):
    """A cluster that validates every message its members send, and records the message types."""

    def __init__(self, seed: int) -> None:
        self.kinds: dict[MessageType, None] = {}
        super().__init__(seed)

    def _send(self, process: object, messages: list[Message]) -> None:
        for message in messages:
            if message.kind not in (
                MessageType.PROPOSE,
                MessageType.READ_INDEX,
                MessageType.READ_INDEX_RESPONSE,
            ):
                self.kinds[message.kind] = None
                assert validate_message(message) is None, message
        super()._send(process, messages)  # type: ignore[arg-type]


def test_messages_from_correct_members_pass_validation() -> None:
    sent_types: set[MessageType] = set()
    for seed in range(12):
        cluster = ValidatingCluster(seed)
        for _ in range(1_500):
            cluster.step()
        sent_types |= {*cluster.kinds}
    assert sent_types == PEER_MESSAGE_TYPES
    assert not PEER_MESSAGE_TYPES & LOCAL_TYPES


@pytest.mark.parametrize(
    ("message", "words"),
    [
        (replace(APPEND, sender=NO_MEMBER), "from member 0 to 1"),
        (replace(APPEND, to=APPLY_THREAD), "member IDs must be 1 to"),
        (replace(APPEND, term=NUMBER_MAX + 1), "the maximum is 4611686018427387904"),
        (replace(APPEND, term=0), "without a term"),
        (replace(APPEND, index=8), "entry index 10 where 9 was"),
        (replace(APPEND, entries=(Entry(2, 10), Entry(2, 12))), "index 12 where 11 was"),
        (replace(APPEND, entries=(Entry(3, 10), Entry(2, 11))), "term 2: expected 3 to 5"),
        (replace(APPEND, term=4), "an entry of term 5: expected 2 to 4"),
        (replace(APPEND, kind=MessageType.HEARTBEAT), "type HEARTBEAT with 2 entries"),
        (replace(APPEND, kind=MessageType.SNAPSHOT), "type SNAPSHOT without a snapshot"),
        (replace(SNAPSHOT, kind=MessageType.APPEND), "type APPEND with a snapshot"),
        (replace(SNAPSHOT, snapshot=Snapshot(0, 1, ConfState((ONE,)))), "snapshot at index 0"),
        (replace(SNAPSHOT, snapshot=Snapshot(9, 6, ConfState((ONE,)))), "and the term 1 to 5"),
        (
            replace(SNAPSHOT, snapshot=Snapshot(9, 2, ConfState((ONE,), (), (MemberId(1),)))),
            "an invalid configuration",
        ),
    ],
)
def test_validation_describes_the_defect(message: Message, words: str) -> None:
    assert validate_message(APPEND) is None
    assert validate_message(SNAPSHOT) is None
    assert words in (validate_message(message) or "")
