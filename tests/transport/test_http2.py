"""`Http2Stream` without sockets: the tests pass bytes between two streams directly."""

import pytest

from dynakv.errors import PeerError
from dynakv.transport import http2
from dynakv.transport.http2 import (
    CLIENT_OPENING,
    DEFAULT_WINDOW_BYTES,
    PREFACE,
    SERVER_OPENING,
    Http2Stream,
)

WINDOW_UPDATE, SETTINGS, PING, GO_AWAY, DATA = 8, 4, 6, 7, 0


def frame(kind: int, payload: bytes, flags: int = 0, stream: int = 1) -> bytes:
    head = len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big")
    return head + payload


def window_update(stream: int, more: int) -> bytes:
    return frame(WINDOW_UPDATE, more.to_bytes(4, "big"), stream=stream)


def connected() -> tuple[Http2Stream, Http2Stream]:
    """Return a client stream and a server stream that have exchanged their settings."""
    caller, server = Http2Stream(), Http2Stream()
    server.receive(CLIENT_OPENING[len(PREFACE) :])
    caller.receive(SERVER_OPENING)
    server.receive(caller.take_output())
    caller.receive(server.take_output())
    return caller, server


@pytest.mark.parametrize("size", [0, 1, 16_384, 100_000, http2.FRAME_BYTES, 3 * http2.FRAME_BYTES])
def test_messages_arrive_whole_and_in_order(size: int) -> None:
    caller, server = connected()
    messages = [b"a" * size, b"", b"b"]
    for message in messages:
        caller.write(message)
    assert not caller.blocked
    assert server.receive(caller.take_output()) == messages


@pytest.mark.parametrize("step", [1, 7, 9, 1000])
def test_messages_arrive_however_the_bytes_are_split(step: int) -> None:
    caller, server = connected()
    messages = [bytes([i]) * (i * 50) for i in range(20)]
    for message in messages:
        caller.write(message)
    sent = caller.take_output()
    found = [m for i in range(0, len(sent), step) for m in server.receive(sent[i : i + step])]
    assert found == messages


def test_a_message_may_span_frames_and_share_a_frame() -> None:
    server = Http2Stream()
    first, second = b"\0\0\0\0\3abc", b"\0\0\0\0\1d"
    assert server.receive(frame(DATA, first[:2])) == []
    assert server.receive(frame(DATA, first[2:6])) == []
    assert server.receive(frame(DATA, first[6:] + second)) == [b"abc", b"d"]


def test_output_respects_the_flow_control_windows() -> None:
    caller = Http2Stream()
    caller.write(b"x" * DEFAULT_WINDOW_BYTES)
    caller.write(b"later")
    assert caller.blocked
    sent = caller.take_output()
    # The gRPC prefix gets its own frame.
    heads = 1 + -(-DEFAULT_WINDOW_BYTES // http2.DEFAULT_FRAME_BYTES)
    assert len(sent) == DEFAULT_WINDOW_BYTES + 9 * heads
    caller.receive(window_update(0, 1_000))
    assert caller.take_output() == b""  # The stream's window is still used up.
    caller.receive(window_update(1, 1_000))
    assert not caller.blocked
    server = Http2Stream()
    assert server.receive(sent + caller.take_output()) == [b"x" * DEFAULT_WINDOW_BYTES, b"later"]


def test_a_new_initial_window_accounts_for_data_already_sent() -> None:
    caller = Http2Stream()
    caller.write(b"x" * 1_000)
    less = frame(SETTINGS, (4).to_bytes(2, "big") + (1_010).to_bytes(4, "big"), stream=0)
    caller.receive(less)
    caller.take_output()
    caller.write(b"y" * 100)
    assert caller.take_output() == frame(DATA, b"\0\0\0\0\x64")  # The window has 5 bytes left.


def test_the_window_is_extended_before_it_is_used_up() -> None:
    caller, server = connected()
    message = bytes(http2.FRAME_BYTES)
    for _ in range(2 * http2.WINDOW_BYTES // http2.FRAME_BYTES):
        caller.write(message)
        assert not caller.blocked
        assert len(server.receive(caller.take_output())) == 1
        caller.receive(server.take_output())


def test_pings_and_settings_are_acknowledged_once() -> None:
    caller, server = Http2Stream(), Http2Stream()
    caller.ping()
    server.receive(caller.take_output())
    answer = server.take_output()
    assert answer == frame(PING, bytes(8), flags=1, stream=0)
    caller.receive(answer)
    assert caller.take_output() == b""
    server.receive(frame(SETTINGS, b"", stream=0))
    assert server.take_output() == frame(SETTINGS, b"", flags=1, stream=0)
    server.receive(frame(SETTINGS, b"", flags=1, stream=0))
    assert server.take_output() == b""


@pytest.mark.parametrize(
    "last", [frame(DATA, b"", flags=1), frame(1, b"\x88", flags=5), frame(3, bytes(4))]
)
def test_a_stream_can_end_in_three_ways(last: bytes) -> None:
    caller = Http2Stream()
    caller.receive(frame(GO_AWAY, bytes(8), stream=0) + frame(99, b"unknown"))
    assert not caller.ended
    caller.receive(last)
    assert caller.ended


@pytest.mark.parametrize(
    "bytes_in",
    [
        (http2.FRAME_BYTES + 1).to_bytes(3, "big") + bytes(6),
        frame(DATA, b"\1\0\0\0\1x"),  # compressed
        frame(DATA, b"\0\xff\xff\xff\xff"),  # 4 GiB
        frame(SETTINGS, b"odd", stream=0),
    ],
)
def test_invalid_frames_are_rejected(bytes_in: bytes) -> None:
    with pytest.raises(PeerError):
        Http2Stream().receive(bytes_in)
