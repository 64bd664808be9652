"""Generated HTTP/2 frames, which no gRPC library would send, do not stop a node.

Most frames are valid HTTP/2, so that they pass libnghttp2 and reach the gRPC layer above it: odd
headers, split and compressed messages, resets and flow-control changes at any point of a call.
"""

import gzip
import socket
import struct
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path
from random import Random
from typing import Final

import pytest
from hypothesis import strategies as st

from dynakv.core.address import parse_address
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.v1 import kvstore_pb2, node_internal_pb2
from tests.fuzz.harness import EFFORTS, Effort, chance, draw_random, fuzz, mutate, running_target
from tests.support.processes import WAIT_TIMEOUT_S

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
END_STREAM, END_HEADERS = 1, 4
INITIAL_WINDOW_SIZE: Final = 4  # The ID of that setting.


class FrameType(IntEnum):
    DATA = 0
    HEADERS = 1
    RST_STREAM = 3
    SETTINGS = 4
    PING = 6
    GOAWAY = 7
    WINDOW_UPDATE = 8


_FETCH_LAYOUT: Final = node_internal_pb2.Frame(
    header=node_internal_pb2.Header(version=PROTOCOL_VERSION, node_id="n9"),
    requests=[node_internal_pb2.PeerRequest(fetch_layout=node_internal_pb2.FetchLayoutRequest())],
)
_BOTH_PORTS: Final = {
    b"/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": b"\x3a\x00",
    b"/grpc.health.v1.Health/Watch": b"",
    b"/grpc.health.v1.Health/Check": b"\x0a\x01?",
}
# A valid request for each path.
CLIENT_REQUESTS: Final = _BOTH_PORTS | {
    b"/dynakv.v1.KVStore/Put": kvstore_pb2.PutRequest(
        key=b"a", value=bytes(9000)
    ).SerializeToString(),
    b"/dynakv.v1.KVStore/Get": kvstore_pb2.GetRequest(key=b"a").SerializeToString(),
    b"/dynakv.v1.KVStore/List": b"",
}
PEER_REQUESTS: Final = _BOTH_PORTS | {
    b"/dynakv.v1.NodeInternal/Exchange": _FETCH_LAYOUT.SerializeToString(),
    b"/dynakv.v1.NodeInternal/GetRingState": b"",
}
ODD_HEADERS: Final = {
    b":method": [b"GET", b"CONNECT", b"HEAD", b"OPTIONS"],
    b":path": [b"/", b"*", b"/\xff", b"/a/b/c"],
    b"content-type": [b"text/html", b"application/grpc+json", b""],
    b"content-length": [b"0", b"5"],
    b"grpc-timeout": [b"0n", b"1n", b"1m", b"99999999H", b"1", b"-1S", b"\xff", b""],
    b"grpc-encoding": [b"identity", b"deflate", b"snappy", b"\xff", b""],
    b"expect": [b"100-continue"],
    b"key-bin": [b"A", b"\xff", b"===="],
}


def frame(kind: int, stream_id: int, payload: bytes, flags: int = 0) -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream_id) + payload


def headers_frame(stream_id: int, headers: dict[bytes, bytes], flags: int) -> bytes:
    """Encode headers as HPACK literals. Names and values must be shorter than 127 bytes."""
    block = b"".join(b"\0%c%b%c%b" % (len(k), k, len(v), v) for k, v in headers.items())
    return frame(FrameType.HEADERS, stream_id, block, flags | END_HEADERS)


def random_message(random: Random, request: bytes) -> bytes:
    compressed = chance(random, 25)
    body = mutate(random, request) if chance(random, 15) else request
    body = gzip.compress(body, mtime=0) if compressed else body
    body = mutate(random, body) if chance(random, 10) else body
    flag = random.choice([1, 2, 255]) if chance(random, 5) else compressed
    length = random.choice([0, len(body) + 1, 1 << 24, (1 << 32) - 1])
    return struct.pack(">BI", flag, length if chance(random, 8) else len(body)) + body


def random_stream(random: Random, stream_id: int, requests: dict[bytes, bytes]) -> list[bytes]:
    """Return the frames of one call."""
    path, request = random.choice(list(requests.items()))
    headers = {b":method": b"POST", b":scheme": b"http", b":path": path, b":authority": b"a"}
    headers |= {b"te": b"trailers", b"content-type": b"application/grpc", b"grpc-encoding": b"gzip"}
    for name, values in ODD_HEADERS.items():
        if chance(random, 5):
            headers[name] = random.choice(values)
    if headers[b":method"] == b"CONNECT":
        del headers[b":scheme"], headers[b":path"]
    if chance(random, 5):
        return [headers_frame(stream_id, headers, END_STREAM)]
    frames = [headers_frame(stream_id, headers, 0)]
    body = b"".join(random_message(random, request) for _ in range(random.choice([0, 1, 1, 1, 3])))
    while body:
        size = random.choice([0, 1, 4, 5, 20, 16_384, 16_384, 16_384])
        frames.append(frame(FrameType.DATA, stream_id, body[:size]))
        body = body[size:]
    ends = [
        frame(FrameType.DATA, stream_id, b"", END_STREAM),
        headers_frame(stream_id, {b"a": b"b"}, END_STREAM),
        frame(FrameType.WINDOW_UPDATE, stream_id, (100_000).to_bytes(4)),
    ]
    frames += random.choices(ends, [6, 1, 2])
    if chance(random, 25):
        reset = frame(FrameType.RST_STREAM, stream_id, random.choice([0, 8]).to_bytes(4))
        frames.insert(random.randint(1, len(frames)), reset)
    return frames


def random_control_frame(random: Random) -> bytes:
    window = struct.pack(">HI", INITIAL_WINDOW_SIZE, random.choice([0, 1, 100, 1 << 20]))
    frames = [
        frame(FrameType.SETTINGS, 0, window),
        frame(FrameType.WINDOW_UPDATE, 0, (100_000).to_bytes(4)),
        frame(FrameType.PING, 0, b"shutdown", random.randint(0, 1)),
        frame(FrameType.GOAWAY, 0, bytes(8)),
        frame(random.randint(0, 16), random.randint(0, 9), random.randbytes(random.randint(0, 9))),
    ]
    return random.choices(frames, [8, 4, 4, 1, 1])[0]


@dataclass(frozen=True)
class Session:
    """The input of one connection, in the parts in which it is written."""

    node: int
    to_peer_port: bool
    parts: list[bytes]


@st.composite
def sessions(draw: st.DrawFn, nodes: int) -> Session:
    to_peer_port, calls = draw(st.booleans()), draw(st.integers(5, 20))
    random = draw_random(draw, (to_peer_port, calls))
    requests = PEER_REQUESTS if to_peer_port else CLIENT_REQUESTS
    parts = [PREFACE + frame(FrameType.SETTINGS, 0, b"")]
    unopened = [random_stream(random, 2 * i + 1, requests) for i in range(calls)]
    opened: list[list[bytes]] = []
    while unopened or opened:
        if unopened and (not opened or chance(random, 30)):
            opened.append(stream := unopened.pop(0))  # Stream IDs must be used in ascending order.
        else:
            stream = random.choice(opened)
        parts[-1] += stream.pop(0) + (random_control_frame(random) if chance(random, 8) else b"")
        opened = [frames for frames in opened if frames]
        if chance(random, 15):
            parts.append(b"")
    if chance(random, 20):
        parts[-1] = mutate(random, parts[-1])
    return Session(random.randrange(nodes), to_peer_port, parts)


def run_session(address: str, session: Session) -> None:
    """Send the input and then EOF, after which the node must close the connection."""
    with socket.create_connection(parse_address(address)) as sock, suppress(ConnectionError):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.settimeout(0.002)  # This is usually enough for the node to react to each part.
        for part in session.parts:
            with suppress(TimeoutError):
                sock.sendall(part)
                sock.recv(1 << 20)
        sock.settimeout(WAIT_TIMEOUT_S)
        with suppress(OSError):  # The node may have closed the connection already.
            sock.shutdown(socket.SHUT_WR)
        while sock.recv(1 << 20):
            pass


@pytest.mark.parametrize("effort", EFFORTS)
def test_no_sequence_of_frames_stops_a_node(effort: Effort, tmp_path: Path) -> None:
    with running_target(tmp_path, effort) as target:

        def run(group: list[Session]) -> None:
            for session in group:
                node = target.cluster[session.node]
                run_session(node.peer if session.to_peer_port else node.client, session)
            target.assert_serving()

        fuzz(st.lists(sessions(effort.nodes), min_size=2, max_size=4), run, effort, examples=25)
