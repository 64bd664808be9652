"""Claims about `dynakv.node.messages`: values fit or take nothing.

Claims about `dynakv.node.messages`: what the rules of a node rest on survives the wire.
"""

from dynakv import limits
from dynakv.codec import frame as codec_frame
from dynakv.core.record import make_record
from dynakv.node.messages.client import ResponseBudget
from dynakv.node.messages.peer import PROTOCOL_VERSION, Header
from dynakv.node.messages.replica import KeyStatus, ReplicaReadResponse, ReplicaWriteRequest


def test_what_does_not_fit_leaves_the_room_to_smaller_values() -> None:
    room = ResponseBudget()
    assert room.reserve(limits.api.REQUEST_BYTES_MAX - 1)
    assert not room.reserve(2)
    assert room.reserve(1)
    assert not room.reserve(1)
    assert room.reserve(0)


HEAD = Header(PROTOCOL_VERSION, "n2", 1, 2, 3, 4, 5)


def test_a_heal_is_still_a_heal_and_a_plain_save_is_none() -> None:
    record = make_record(b"k", b"v", 0, 1, 1)
    for heals in (True, False):
        save = ReplicaWriteRequest(1, 1, [record], repairs_corruption=heals)
        frame = codec_frame.decode_frame(
            codec_frame.encode_frame(HEAD, [codec_frame.encode_request(7, 100, save)])
        )
        assert frame.requests[0][1] == save


def test_every_outcome_arrives_as_what_it_was_sent_as() -> None:
    outcomes = list(KeyStatus)
    loaded = ReplicaReadResponse(outcomes, [None] * len(outcomes))
    frame = codec_frame.decode_frame(
        codec_frame.encode_frame(HEAD, [codec_frame.encode_response(7, loaded)])
    )
    ((_, reply),) = frame.responses
    assert isinstance(reply, ReplicaReadResponse)
    assert reply == loaded
    assert reply.statuses is not None
    assert all(mine is sent for mine, sent in zip(reply.statuses, outcomes, strict=True))
