"""Claims about `dynakv.node.messages`: values fit or take nothing.

Claims about `dynakv.node.messages`: what the rules of a node rest on survives the wire.
"""

from dynakv import limits
from dynakv.codec import frame as codec_frame
from dynakv.core.record import make_record
from dynakv.node.messages import PROTOCOL_VERSION, AnswerRoom, Header, Loaded, Outcome, Save


def test_what_does_not_fit_leaves_the_room_to_smaller_values() -> None:
    room = AnswerRoom()
    assert room.take(limits.REQUEST_BYTES_MAX - 1)
    assert not room.take(2)
    assert room.take(1)
    assert not room.take(1)
    assert room.take(0)


HEAD = Header(PROTOCOL_VERSION, "n2", 1, 2, 3, 4, 5)


def test_a_heal_is_still_a_heal_and_a_plain_save_is_none() -> None:
    record = make_record(b"k", b"v", 0, 1, 1)
    for heals in (True, False):
        save = Save(1, 1, [record], heals=heals)
        frame = codec_frame.decode_frame(
            codec_frame.frame(HEAD, [codec_frame.ask_part(7, 100, save)])
        )
        assert frame.asks[0][1] == save


def test_every_outcome_arrives_as_what_it_was_sent_as() -> None:
    outcomes = list(Outcome)
    loaded = Loaded(outcomes, [None] * len(outcomes))
    frame = codec_frame.decode_frame(codec_frame.frame(HEAD, [codec_frame.reply_part(7, loaded)]))
    ((_, reply),) = frame.replies
    assert isinstance(reply, Loaded)
    assert reply == loaded
    assert reply.outcomes is not None
    assert all(mine is sent for mine, sent in zip(reply.outcomes, outcomes, strict=True))
