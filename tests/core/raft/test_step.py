"""Messages that no member says are told from those that members do say."""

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
from dynakv.core.raft.step import NUMBER_MAX, PEER_MESSAGE_TYPES, validate_message
from tests.core.raft.cluster import Cluster
from tests.core.raft.group import ids

ONE, TWO = ids(1, 2)
APPEND = Message(MessageType.APPEND, ONE, TWO, 5, 2, 9, (Entry(2, 10), Entry(5, 11)))
OFFER = Message(MessageType.SNAPSHOT, ONE, TWO, 5, snapshot=Snapshot(9, 2, ConfState((ONE, TWO))))


class Heard(Cluster):
    """Notes what is wrong with what its members say."""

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


def test_nothing_is_wrong_with_what_members_say() -> None:
    heard: set[MessageType] = set()
    for seed in range(12):
        cluster = Heard(seed)
        for _ in range(1_500):
            cluster.step()
        heard |= {*cluster.kinds}
    assert heard == PEER_MESSAGE_TYPES
    assert not PEER_MESSAGE_TYPES & LOCAL_TYPES


@pytest.mark.parametrize(
    ("message", "words"),
    [
        (replace(APPEND, sender=NO_MEMBER), "from member 0 to 1"),
        (replace(APPEND, to=APPLY_THREAD), "ids are 1 to"),
        (replace(APPEND, term=NUMBER_MAX + 1), "at most 4611686018427387904"),
        (replace(APPEND, term=0), "without a term"),
        (replace(APPEND, index=8), "entry 10 where 9 belongs"),
        (replace(APPEND, entries=(Entry(2, 10), Entry(2, 12))), "entry 12 where 11 belongs"),
        (replace(APPEND, entries=(Entry(3, 10), Entry(2, 11))), "term 2: 3 to 5 is possible"),
        (replace(APPEND, term=4), "an entry of term 5: 2 to 4 is possible"),
        (replace(APPEND, kind=MessageType.HEARTBEAT), "kind HEARTBEAT with 2 entries"),
        (replace(APPEND, kind=MessageType.SNAPSHOT), "kind SNAPSHOT without a snapshot"),
        (replace(OFFER, kind=MessageType.APPEND), "kind APPEND with a snapshot"),
        (replace(OFFER, snapshot=Snapshot(0, 1, ConfState((ONE,)))), "snapshot at index 0"),
        (replace(OFFER, snapshot=Snapshot(9, 6, ConfState((ONE,)))), "of term 6 in term 5"),
        (
            replace(OFFER, snapshot=Snapshot(9, 2, ConfState((ONE,), (), (MemberId(1),)))),
            "an impossible membership",
        ),
    ],
)
def test_what_is_wrong_is_named(message: Message, words: str) -> None:
    assert validate_message(APPEND) is None
    assert validate_message(OFFER) is None
    assert words in (validate_message(message) or "")
