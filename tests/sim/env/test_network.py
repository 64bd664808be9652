"""The simulated network delays, loses and corrupts frames, and reports failures correctly."""

from dataclasses import replace
from random import Random

from dynakv.core.record import is_intact, make_expiry_record, make_record
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.node.messages.membership import PeerHeartbeatRequest
from dynakv.node.messages.peer import (
    FailureReason,
    Header,
    PeerFailure,
    PeerRequest,
    PeerResponse,
)
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.sim.env.network import Envelope, Network, through_codec
from dynakv.sim.env.params import SimParams, draw
from dynakv.sim.env.time import SECOND, EventQueue

HEADER = Header(PROTOCOL_VERSION, "a", 2, 3, 4, 5, 6)
QUIET = replace(
    draw(1, 10),
    tail_share=0.0,
    loss_share=0.0,
    duplicate_share=0.0,
    corrupt_share=0.0,
    overload_share=0.0,
    reports_failures=True,
)


class Pair:
    """A network of two nodes that records delivered frames and reported failures."""

    def __init__(self, params: SimParams, *, listening: bool = True) -> None:
        self.events = EventQueue()
        self.listening = listening
        self.delivered: list[Envelope] = []
        self.failed: list[tuple[str, list[int], FailureReason]] = []
        self.network = Network(
            self.events, Random(3), params, ["a", "b"], self._deliver, self._fail
        )

    def _deliver(self, envelope: Envelope) -> bool:
        if self.listening:
            self.delivered.append(envelope)
        return self.listening

    def _fail(self, sender: str, calls: list[int], reason: FailureReason) -> None:
        self.failed.append((sender, calls, reason))

    def send(self, *messages: PeerRequest, responses: tuple[PeerResponse, ...] = ()) -> None:
        requests = list(enumerate(messages, 1))
        self.network.send(Envelope("a", "b", HEADER, requests, list(enumerate(responses, 50))))

    def run(self) -> None:
        self.events.run_until(self.events.now_us + 10 * SECOND)


def test_healthy_link_delivers_a_frame_once() -> None:
    pair = Pair(QUIET)
    pair.send(ReplicaReadRequest(1, 1, [b"k"]))
    pair.run()
    assert len(pair.delivered) == 1
    assert pair.failed == []


def test_cut_affects_one_direction_and_is_reported_as_unreachable() -> None:
    pair = Pair(QUIET)
    pair.network.cut("a", "b")
    pair.send(ReplicaReadRequest(1, 1, [b"k"]))
    pair.network.send(Envelope("b", "a", HEADER, [(9, ReplicaReadRequest(1, 1, [b"k"]))], []))
    pair.run()
    assert [envelope.target for envelope in pair.delivered] == ["a"]
    assert pair.failed == [("a", [1], FailureReason.UNREACHABLE)]


def test_failures_are_not_reported_if_reporting_is_off() -> None:
    pair = Pair(replace(QUIET, reports_failures=False), listening=False)
    pair.send(ReplicaReadRequest(1, 1, [b"k"]))
    pair.network.cut("a", "b")
    pair.send(ReplicaReadRequest(1, 1, [b"k"]))
    pair.run()
    assert pair.delivered == []
    assert pair.failed == []


def test_link_stays_cut_until_every_cut_is_undone() -> None:
    pair = Pair(QUIET)
    pair.network.cut("a", "b")
    pair.network.cut("a", "b")
    pair.network.reconnect("a", "b")
    pair.send(ReplicaReadRequest(1, 1, [b"k"]))
    pair.run()
    assert pair.delivered == []
    pair.network.reconnect("a", "b")
    pair.send(ReplicaReadRequest(1, 1, [b"k"]))
    pair.run()
    assert len(pair.delivered) == 1


def test_dead_target_is_reported_as_unreachable_unless_the_frame_was_duplicated() -> None:
    pair = Pair(QUIET, listening=False)
    pair.send(ReplicaReadRequest(1, 1, [b"k"]))
    pair.run()
    assert pair.failed == [("a", [1], FailureReason.UNREACHABLE)]
    copying = Pair(replace(QUIET, duplicate_share=1.0), listening=False)
    copying.send(ReplicaReadRequest(1, 1, [b"k"]))
    copying.run()
    assert {reason for _, _, reason in copying.failed} == {FailureReason.CONNECTION_LOST}


def test_duplicates_arrive_twice_and_lost_frames_never() -> None:
    copying = Pair(replace(QUIET, duplicate_share=1.0))
    copying.send(ReplicaReadRequest(1, 1, [b"k"]))
    copying.run()
    assert len(copying.delivered) == 2
    losing = Pair(replace(QUIET, loss_share=1.0))
    losing.send(ReplicaReadRequest(1, 1, [b"k"]))
    losing.run()
    assert losing.delivered == []


def test_frames_overtake_each_other() -> None:
    pair = Pair(QUIET)
    for i in range(40):
        pair.send(ReplicaReadRequest(1, i, [b"k"]))
    pair.run()
    order = [envelope.requests[0][1].epoch for envelope in pair.delivered]  # type: ignore[union-attr]
    assert sorted(order) == list(range(40))
    assert order != sorted(order)


def test_a_clogged_link_delivers_late() -> None:
    pair = Pair(QUIET)
    pair.network.links["a", "b"].clogged_until_us = 2 * SECOND
    pair.send(ReplicaReadRequest(1, 1, [b"k"]))
    pair.events.run_until(2 * SECOND)
    assert pair.delivered == []
    pair.run()
    assert len(pair.delivered) == 1


def test_overloaded_receiver_rejects_requests_but_accepts_responses() -> None:
    pair = Pair(replace(QUIET, overload_share=1.0))
    pair.send(ReplicaReadRequest(1, 1, [b"k"]), responses=(ReplicaWriteResponse(None, None),))
    pair.run()
    assert [(e.requests, len(e.responses)) for e in pair.delivered] == [([], 1)]
    assert pair.failed == [("a", [1], FailureReason.OVERLOADED)]


def test_corruption_breaks_a_checksum() -> None:
    pair = Pair(replace(QUIET, corrupt_share=1.0))
    pair.send(
        ReplicaWriteRequest(
            1, 1, [make_record(b"k", None, 0, 1, 1), make_record(b"k", b"v", 0, 2, 1)]
        )
    )
    pair.send(responses=(ReplicaReadResponse(None, [None, make_record(b"k", b"v", 0, 2, 1)]),))
    pair.run()
    records = [
        record
        for envelope in pair.delivered
        for _, message in [*envelope.requests, *envelope.responses]
        for record in message.records  # type: ignore[union-attr]
        if record is not None and record.value
    ]
    assert [is_intact(record) for record in records] == [False, False]


def test_healing_ends_partitions_and_message_loss() -> None:
    pair = Pair(replace(QUIET, loss_share=1.0))
    pair.network.cut("a", "b")
    pair.network.heal()
    pair.send(ReplicaReadRequest(1, 1, [b"k"]))
    pair.run()
    assert len(pair.delivered) == 1


def test_the_codec_changes_nothing() -> None:
    record = make_record(b"k", b"v", 9, 2, 1)
    requests: list[tuple[int, PeerRequest]] = [
        (1, ReplicaWriteRequest(1, 1, [record, make_expiry_record(b"l", 4, 3, 2)], previous=True)),
        (2, ReplicaWriteRequest(1, 1, [record], from_former_replica=True)),
        (3, ReplicaReadRequest(1, 1, [b"k"])),
        (4, PeerHeartbeatRequest(1, 2, 3)),
    ]
    responses: list[tuple[int, PeerResponse]] = [
        (5, ReplicaWriteResponse([KeyStatus.OK, KeyStatus.TIMESTAMP_IN_FUTURE], None)),
        (6, ReplicaReadResponse(None, [None, record])),
        (7, PeerFailure(FailureReason.CONNECTION_LOST)),
    ]
    after = through_codec(Envelope("a", "b", HEADER, requests, responses))
    assert (after.header, after.requests, after.responses) == (HEADER, requests, responses)
