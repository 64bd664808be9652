"""Messages that no member says are told from those that members do say."""

import pytest
from msgspec.structs import replace

from dynakv.core.raft.messages import (
    APPLY_THREAD,
    LOCAL_KINDS,
    NOBODY,
    Entry,
    Kind,
    MemberId,
    Membership,
    Message,
    Snapshot,
)
from dynakv.core.raft.step import NUMBER_MAX, SPOKEN_KINDS, flaw
from tests.core.raft.cluster import Cluster
from tests.core.raft.group import ids

ONE, TWO = ids(1, 2)
APPEND = Message(Kind.APPEND, ONE, TWO, 5, 2, 9, (Entry(2, 10), Entry(5, 11)))
OFFER = Message(Kind.SNAPSHOT, ONE, TWO, 5, snapshot=Snapshot(9, 2, Membership((ONE, TWO))))


class Heard(Cluster):
    """Notes what is wrong with what its members say."""

    def __init__(self, seed: int) -> None:
        self.kinds: dict[Kind, None] = {}
        super().__init__(seed)

    def _send(self, process: object, messages: list[Message]) -> None:
        for message in messages:
            if message.kind not in (Kind.PROPOSE, Kind.READ_INDEX, Kind.READ_INDEX_REPLY):
                self.kinds[message.kind] = None
                assert flaw(message) is None, message
        super()._send(process, messages)  # type: ignore[arg-type]


def test_nothing_is_wrong_with_what_members_say() -> None:
    heard: set[Kind] = set()
    for seed in range(12):
        cluster = Heard(seed)
        for _ in range(1_500):
            cluster.step()
        heard |= {*cluster.kinds}
    assert heard == SPOKEN_KINDS
    assert not SPOKEN_KINDS & LOCAL_KINDS


@pytest.mark.parametrize(
    ("message", "words"),
    [
        (replace(APPEND, sender=NOBODY), "from member 0 to 1"),
        (replace(APPEND, to=APPLY_THREAD), "ids are 1 to"),
        (replace(APPEND, term=NUMBER_MAX + 1), "at most 4611686018427387904"),
        (replace(APPEND, term=0), "without a term"),
        (replace(APPEND, index=8), "entry 10 where 9 belongs"),
        (replace(APPEND, entries=(Entry(2, 10), Entry(2, 12))), "entry 12 where 11 belongs"),
        (replace(APPEND, entries=(Entry(3, 10), Entry(2, 11))), "term 2: 3 to 5 is possible"),
        (replace(APPEND, term=4), "an entry of term 5: 2 to 4 is possible"),
        (replace(APPEND, kind=Kind.HEARTBEAT), "kind HEARTBEAT with 2 entries"),
        (replace(APPEND, kind=Kind.SNAPSHOT), "kind SNAPSHOT without a snapshot"),
        (replace(OFFER, kind=Kind.APPEND), "kind APPEND with a snapshot"),
        (replace(OFFER, snapshot=Snapshot(0, 1, Membership((ONE,)))), "snapshot at index 0"),
        (replace(OFFER, snapshot=Snapshot(9, 6, Membership((ONE,)))), "of term 6 in term 5"),
        (
            replace(OFFER, snapshot=Snapshot(9, 2, Membership((ONE,), (), (MemberId(1),)))),
            "an impossible membership",
        ),
    ],
)
def test_what_is_wrong_is_named(message: Message, words: str) -> None:
    assert flaw(APPEND) is None
    assert flaw(OFFER) is None
    assert words in (flaw(message) or "")
