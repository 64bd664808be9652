"""Tests for the limits of the peer request queue, and for the separation of client requests."""

from math import inf

import pytest

from dynakv import limits
from dynakv.core.caller import Api, Caller
from dynakv.core.record import make_record
from dynakv.node.messages.client import (
    ClientRequest,
    ExportRequest,
    GetRequest,
    PutRequest,
    RestoreRequest,
)
from dynakv.node.messages.membership import PeerHeartbeatRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerRequest, PeerResponse
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaScanRequest, ReplicaWriteRequest
from dynakv.observability.requests import RequestStats
from dynakv.server.inbox import ClientQueue, PeerQueue
from tests.support.driver import ignore

HEARTBEAT, READ = PeerHeartbeatRequest(1, 2, 3), ReplicaReadRequest(1, 1, [b"k"] * 1000)
WRITE = ReplicaWriteRequest(1, 1, [make_record(b"k", b"v", 0, 1, 1)] * 1000)
SCAN = ReplicaScanRequest(1, 1, [0], b"", None, None, 1000, keys_only=False)


@pytest.mark.parametrize(
    ("stuck", "others"), [([WRITE], [READ, SCAN]), ([READ, SCAN], [WRITE])], ids=["writes", "reads"]
)
def test_reads_and_writes_have_separate_limits(
    stuck: list[PeerRequest], others: list[PeerRequest]
) -> None:
    queue, calls = PeerQueue(), iter(range(1_000))

    def admit(message: PeerRequest) -> bool:
        return queue.admit(next(calls), message, "n2", inf, ignore)

    for nth in range(limits.server.PEER_KEYS_MAX // 1000):
        assert admit(stuck[nth % len(stuck)])
    assert not any(map(admit, stuck))
    assert all(map(admit, others))
    assert admit(HEARTBEAT)  # Heartbeats are accepted even when the queue is full.
    queue.respond(0, PeerFailure(FailureReason.OVERLOADED))
    assert admit(stuck[0])
    assert not admit(stuck[0])


def test_a_response_reaches_its_callback_and_releases_its_keys() -> None:
    queue = PeerQueue()
    responses: list[PeerResponse] = []
    assert queue.admit(1, READ, "n2", inf, ignore)
    assert queue.admit(2, WRITE, "n2", inf, responses.append)
    assert queue.unanswered() == 2_000
    reply = PeerFailure(FailureReason.OVERLOADED)
    queue.respond(2, reply)
    assert responses == [reply]
    assert queue.unanswered() == 1_000


def test_no_request_waits_for_an_unanswered_page_of_a_backup_or_a_restore() -> None:
    stats = RequestStats(lambda _: True)
    queue = ClientQueue(0, stats)
    requests: list[ClientRequest] = [
        ExportRequest("a", 1, 0),
        RestoreRequest("a", 1, WRITE.records[:1]),
        GetRequest("a", [b"k"]),
        PutRequest("a", [b"k"], [b"v"]),
        ExportRequest("a", 1, 1),
    ]
    for call_id, request in enumerate(requests):
        assert queue.admit(call_id, request, ignore, stats.start(request, Caller(Api.GRPC), 0), 0)
        assert [queued[0] for batch in queue.due_batches(0) for queued in batch] == [call_id]
