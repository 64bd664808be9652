"""Claims about `dynakv.server.inbox`: how much of the peers' work may wait."""

from math import inf

import pytest

from dynakv import limits
from dynakv.core.record import make_record
from dynakv.node.messages.membership import PeerHeartbeatRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerRequest, PeerResponse
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaScanRequest, ReplicaWriteRequest
from dynakv.server.inbox import PeerQueue
from tests.support.driver import ignore

BEAT, LOAD = PeerHeartbeatRequest(1, 2, 3), ReplicaReadRequest(1, 1, [b"k"] * 1000)
SAVE = ReplicaWriteRequest(1, 1, [make_record(b"k", b"v", 0, 1, 1)] * 1000)
SCAN = ReplicaScanRequest(1, 1, [0], b"", None, None, 1000, keys_only=False)


@pytest.mark.parametrize(
    ("stuck", "others"), [([SAVE], [LOAD, SCAN]), ([LOAD, SCAN], [SAVE])], ids=["writes", "reads"]
)
def test_a_disk_that_is_stuck_at_one_thing_is_asked_for_the_other(
    stuck: list[PeerRequest], others: list[PeerRequest]
) -> None:
    asks, calls = PeerQueue(), iter(range(1_000))

    def let_in(message: PeerRequest) -> bool:
        return asks.admit(next(calls), message, "n2", inf, ignore)

    for nth in range(limits.server.PEER_KEYS_MAX // 1000):
        assert let_in(stuck[nth % len(stuck)])
    assert not any(map(let_in, stuck))
    assert all(map(let_in, others))
    assert let_in(BEAT)  # a busy node is not a dead one
    asks.respond(0, PeerFailure(FailureReason.OVERLOADED))
    assert let_in(stuck[0])
    assert not let_in(stuck[0])


def test_a_reply_goes_to_whoever_asked_and_both_are_forgotten() -> None:
    asks = PeerQueue()
    got: list[PeerResponse] = []
    assert asks.admit(1, LOAD, "n2", inf, ignore)
    assert asks.admit(2, SAVE, "n2", inf, got.append)
    assert asks.unanswered() == 2_000
    reply = PeerFailure(FailureReason.OVERLOADED)
    asks.respond(2, reply)
    assert got == [reply]
    assert asks.unanswered() == 1_000
