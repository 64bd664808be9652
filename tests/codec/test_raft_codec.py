"""Claims about `dynakv.codec.raft`: what is sent arrives, what does not fit is refused."""

import pytest

from dynakv.codec import frame as codec_frame
from dynakv.codec.raft import fits_raft
from dynakv.core.raft.messages import MemberId
from dynakv.core.record import make_record
from dynakv.core.statemachine.commands import (
    Append,
    Applied,
    ConditionFailed,
    IfStamp,
    Put,
    RaftCommand,
    SessionExpired,
)
from dynakv.core.statemachine.sessions import ClientSession, encode_session
from dynakv.errors import PeerError
from dynakv.node.messages import PROTOCOL_VERSION, Header
from dynakv.node.messages.raft import (
    FetchSnapshot,
    Forward,
    Forwarded,
    ForwardRead,
    ForwardScan,
    RaftStep,
    RaftStepped,
    ReadForwarded,
    ScanForwarded,
    SnapshotPage,
    Verdict,
    Vouch,
)
from dynakv.v1 import node_internal_pb2 as pb

HEAD = Header(PROTOCOL_VERSION, "n2", 1, 2, 3, 4, 5)
RECORD = make_record(b"k", b"v", 0, 1, 1)


def through(message: object) -> object:
    part = codec_frame.ask_part(7, 100, message)  # type: ignore[arg-type]
    ((call, out),) = codec_frame.decode_frame(codec_frame.frame(HEAD, [part])).asks
    assert call == 7
    return out


def back(reply: object) -> object:
    part = codec_frame.reply_part(7, reply)  # type: ignore[arg-type]
    ((_, out),) = codec_frame.decode_frame(codec_frame.frame(HEAD, [part])).replies
    return out


COMMANDS = [
    RaftCommand(1, 2, (Put(b"k", b"v", 5, 6, IfStamp(7, 8)), Append(b"k", b"w")), 9, 10, 11, 12),
    RaftCommand(0, 0, (), 1),
]


def test_requests_and_replies_arrive_as_they_were_sent() -> None:
    asks = [
        Forward(1, 2, 3, COMMANDS),
        ForwardRead(1, 2, 3, [b"k"]),
        ForwardRead(1, 2, 3, [b"k"], Vouch(MemberId(4), 5, 6)),
        ForwardScan(1, 2, 3, b"a", b"b", None, 10, True),
        ForwardScan(1, 2, 3, b"a", None, b"c", 10, False),
        FetchSnapshot(1, 2, 3, 4),
    ]
    replies = [
        Forwarded([Verdict.DONE, Verdict.LOST], [(Applied(True, 1, 2, RECORD, 3),), ()], "n1", 9),
        ReadForwarded(Verdict.DONE, [RECORD, None], "n1"),
        ScanForwarded(Verdict.BUSY, [RECORD], b"k", ""),
        ScanForwarded(Verdict.DONE, [], None, ""),
        SnapshotPage(False, [RECORD], [(5, encode_session(ClientSession(1, 2, ())))], True),
        RaftStepped(),
        Forwarded([Verdict.DONE], [(ConditionFailed(None), SessionExpired())], ""),
    ]
    for ask in asks:
        assert through(ask) == ask
    for reply in replies:
        assert back(reply) == reply


def test_every_verdict_arrives_as_what_it_was() -> None:
    verdicts = list(Verdict)
    reply = Forwarded(verdicts, [()] * len(verdicts))
    out = back(reply)
    assert isinstance(out, Forwarded)
    assert out.verdicts == verdicts
    assert all(mine is sent for mine, sent in zip(out.verdicts, verdicts, strict=True))


def test_a_reply_fits_only_its_own_ask() -> None:
    forward = Forward(1, 2, 3, COMMANDS)
    done = Applied(True, 1, 2)
    assert fits_raft(forward, Forwarded([Verdict.DONE] * 2, [(done, done), ()]))
    assert fits_raft(forward, Forwarded([Verdict.HELD, Verdict.DONE], [(), ()]))
    assert not fits_raft(forward, Forwarded([Verdict.DONE] * 2, [(done,), ()]))
    assert not fits_raft(forward, Forwarded([Verdict.DONE], [()]))
    assert not fits_raft(forward, RaftStepped())
    read = ForwardRead(1, 2, 3, [b"k"])
    assert fits_raft(read, ReadForwarded(Verdict.NOT_LEADER, []))
    assert not fits_raft(read, ReadForwarded(Verdict.DONE, []))
    assert fits_raft(RaftStep([], [], []), RaftStepped())
    assert fits_raft(FetchSnapshot(1, 2, 3, 4), SnapshotPage(True, [], [], False))


def test_bytes_that_are_no_command_end_the_stream() -> None:
    frame = pb.Frame()
    frame.asks.add(call=1).raft_forward.commands.append(b"\xc1")
    with pytest.raises(PeerError, match="no command"):
        codec_frame.decode_frame(codec_frame.frame(HEAD, [frame.SerializeToString()]))


def test_a_command_without_a_client_is_not_passed_on() -> None:
    with pytest.raises(PeerError, match="without a client"):
        through(Forward(1, 2, 3, [RaftCommand(1, 0, ())]))


def test_a_page_with_bytes_that_are_no_session_ends_the_stream() -> None:
    with pytest.raises(PeerError, match="no session"):
        back(SnapshotPage(False, [], [(5, b"\xc1")], True))
