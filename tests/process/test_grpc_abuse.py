"""Callers that misbehave on a gRPC port cannot stop a node, exhaust its memory or lock others out.

The attacks are written as bare HTTP/2 frames (RFC 9113), and never read what the node sends.
"""

import asyncio
import contextlib
import gzip
import os
import re
import resource
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest

from dynakv.codec.frame import encode_frame
from dynakv.core.address import parse_address
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.node.messages.peer import Header
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.processes import (
    WAIT_TIMEOUT_S,
    Clients,
    Cluster,
    NodeProcess,
    async_test,
    eventually,
    unstarted_cluster,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="the tests read /proc"),
]

GROWTH_BYTES_MAX = 256 << 20
# The CPU time that the node may spend on an attack while one write of another client waits. Unlike
# the write's latency, it does not depend on the load of the machine.
STALL_CPU_S_MAX = 2.0
ATTACK_S = 0.4

DATA, HEADERS, RST_STREAM, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM, END_HEADERS = 1, 4
FRAME_BYTES_MAX = 16_384

GET, PIPELINE = (f"/dynakv.v1.KVStore/{name}" for name in ("Get", "Pipeline"))
EXCHANGE, HEARTBEAT = (f"/dynakv.v1.NodeInternal/{name}" for name in ("Exchange", "Heartbeat"))
REFLECTION = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
BIG_PUT = pb.PutRequest(key=b"big", value=bytes(1_000_000), skip_old_value=True)
UNKNOWN_PEER = encode_frame(Header(PROTOCOL_VERSION, "unknown", 1, 1, 0, 0, 0, 1))


def frame(kind: int, stream_id: int = 0, body: bytes = b"", flags: int = 0) -> bytes:
    return struct.pack(">IBI", len(body) << 8 | kind, flags, stream_id) + body


PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS) + frame(SETTINGS, flags=1)


def literal(name: str, value: str) -> bytes:
    """Encode a header without compression. Its name and its value have less than 127 bytes."""
    return b"\0%c%b%c%b" % (len(name), name.encode(), len(value), value.encode())


def request_headers(path: str) -> bytes:
    headers = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "test"}
    headers |= {"content-type": "application/grpc", "grpc-encoding": "gzip"}
    return b"".join(literal(*header) for header in headers.items())


def message(body: bytes, *, compress: bool = False) -> bytes:
    body = gzip.compress(body, 6) if compress else body
    return struct.pack(">BI", compress, len(body)) + body


def calls(path: str, data: bytes, count: int = 1, *, last: int | None = DATA) -> bytes:
    """Return the frames of `count` equal calls. `last` is the kind of frame that ends each."""
    frames, headers = [], request_headers(path)
    parts = [data[i : i + FRAME_BYTES_MAX] for i in range(0, len(data), FRAME_BYTES_MAX)]
    for stream_id in range(1, 2 * count, 2):
        frames.append(frame(HEADERS, stream_id, headers, END_HEADERS))
        frames += [frame(DATA, stream_id, part) for part in parts]
        if last == DATA:
            frames.append(frame(DATA, stream_id, flags=END_STREAM))
        elif last == RST_STREAM:
            frames.append(frame(RST_STREAM, stream_id, bytes(4)))
    return b"".join(frames)


def flood(path: str, unit: bytes) -> bytes:
    """Return an open call that is followed by 4 MB of equal frames."""
    return calls(path, b"", last=None) + unit * (4_000_000 // len(unit))


def padded_headers(path: str) -> bytes:
    """Return calls that each have 15 kB of different headers."""
    headers = request_headers(path) + b"".join(literal(f"x{i}", "yy") for i in range(400))
    return b"".join(frame(HEADERS, i, headers, END_HEADERS) for i in range(1, 2048, 2))


class Attack(NamedTuple):
    """`connections` connections each send the frames that `build` returns for the port's method."""

    connections: int
    build: Callable[[str], bytes]
    ports: tuple[str, ...] = ("client", "peer")


def _pipeline_of_reads() -> bytes:
    step = pb.Step(get=pb.GetStep(keys=[b"big"] * 15))
    return message(pb.PipelineRequest(steps=[step]).SerializeToString())


def _reflection_requests() -> bytes:
    request = ServerReflectionRequest(file_containing_symbol="dynakv.v1.KVStore")
    return message(request.SerializeToString()) * 20


CLIENT, PEER = ("client",), ("peer",)
ATTACKS = {
    "pings": Attack(20, lambda path: flood(path, frame(PING, 0, bytes(8)))),
    "settings": Attack(20, lambda path: flood(path, frame(SETTINGS)), PEER),
    "window updates": Attack(30, lambda path: flood(path, frame(WINDOW_UPDATE, 0, b"\0\0\0\1"))),
    "tiny frames": Attack(10, lambda path: flood(path, frame(DATA, 1, b"\0\1\0\0\0")), PEER),
    "resets": Attack(5, lambda path: calls(path, message(b"\n\3big"), 10_000, last=RST_STREAM)),
    "unfinished messages": Attack(
        20, lambda path: calls(path, message(bytes(32 << 20))[:-1], last=None)
    ),
    "large headers": Attack(10, padded_headers, CLIENT),
    "gzip bombs": Attack(4, lambda path: calls(path, message(bytes(33 << 20), compress=True), 50)),
    "unread values": Attack(4, lambda _: calls(GET, message(b"\n\3big"), 1024), CLIENT),
    "unread pipelines": Attack(1, lambda _: calls(PIPELINE, _pipeline_of_reads(), 1024), CLIENT),
    "unread reflection": Attack(
        6, lambda _: calls(REFLECTION, _reflection_requests(), 1024, last=None), PEER
    ),
    "many connections": Attack(
        1000, lambda _: calls(REFLECTION, _reflection_requests(), 4), CLIENT
    ),
    "millions of steps": Attack(
        1, lambda _: calls(PIPELINE, message(b"\x2a\0" * 16_000_000)), CLIENT
    ),
    "thousands of steps": Attack(
        4, lambda _: calls(PIPELINE, message(b"\x2a\2\x12\0" * 30_000), 50), CLIENT
    ),
    "millions of peer requests": Attack(
        1, lambda _: calls(EXCHANGE, message(UNKNOWN_PEER + b"\x12\0" * 16_000_000)), PEER
    ),
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with unstarted_cluster(tmp_path_factory.mktemp("abuse"), 1) as cluster:
        yield cluster


def memory_bytes(pid: int, field: str) -> int:
    match = re.search(rf"{field}:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    assert match is not None
    return int(match[1]) << 10


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def connections(address: str, count: int) -> Iterator[list[socket.socket]]:
    """Open connections, and reset them when the block ends."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with contextlib.ExitStack() as stack:
        sockets = []
        for _ in range(count):
            sock = stack.enter_context(socket.create_connection(parse_address(address)))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            sock.setblocking(False)
            sockets.append(sock)
        yield sockets


async def send(sock: socket.socket, data: bytes) -> None:
    with contextlib.suppress(OSError):  # The node may close the connection.
        await asyncio.get_running_loop().sock_sendall(sock, data)


async def longest_stall_s(node: NodeProcess, stub: Any) -> float:
    """Write for a while, and return the most CPU time that the node used during one write."""
    request, stalls_s = pb.PutRequest(key=b"k", value=b"v"), list[float]()
    end_s = time.monotonic() + ATTACK_S
    while time.monotonic() < end_s or len(stalls_s) < 3:
        started_s = cpu_s(node.pid)
        await eventually(lambda: stub.Put(request, timeout=WAIT_TIMEOUT_S))
        stalls_s.append(cpu_s(node.pid) - started_s)
    return max(stalls_s)


@pytest.mark.parametrize(
    ("name", "port"), [(name, port) for name, attack in ATTACKS.items() for port in attack.ports]
)
@async_test
async def test_the_node_serves_others_in_bounded_memory(
    cluster: Cluster, name: str, port: str
) -> None:
    attack, node = ATTACKS[name], cluster[0]
    data = PREFACE + attack.build(GET if port == "client" else HEARTBEAT)
    if node.running and memory_bytes(node.pid, "VmRSS") > GROWTH_BYTES_MAX:
        node.kill()  # Memory that an earlier attack has left to the process could hide growth.
    await cluster.start()
    async with Clients(cluster) as clients:
        await eventually(lambda: clients[0].Put(BIG_PUT))
        Path(f"/proc/{node.pid}/clear_refs").write_text("5")  # noqa: ASYNC240  # Resets VmHWM.
        before_bytes = memory_bytes(node.pid, "VmRSS")
        with connections(getattr(node, port), attack.connections) as sockets:
            senders = [asyncio.create_task(send(sock, data)) for sock in sockets]
            try:
                stall_s = await longest_stall_s(node, clients[0])
            finally:
                for sender in senders:
                    sender.cancel()
                await asyncio.wait(senders)
        assert memory_bytes(node.pid, "VmHWM") - before_bytes < GROWTH_BYTES_MAX
        assert stall_s < STALL_CPU_S_MAX
        await eventually(lambda: clients[0].Put(BIG_PUT))
    assert "Traceback" not in node.output()


@async_test
async def test_idle_connections_leave_file_descriptors_for_storage(tmp_path: Path) -> None:
    with unstarted_cluster(tmp_path, 1) as cluster:
        node = cluster[0].start(prefix=["sh", "-c", 'ulimit -n 400 && exec "$@"', "sh"])
        await node.wait_ready()
        async with Clients(cluster) as clients:
            await clients.wait_writable()
            with connections(node.client, 450) as first, connections(node.peer, 450) as second:
                for sock in first[::2] + second[::2]:
                    await send(sock, PREFACE)
                for _ in range(20):  # This is enough to make the node start a new commit log.
                    await eventually(lambda: clients[0].Put(BIG_PUT))
        async with Clients(cluster) as clients:
            await clients.wait_writable()
        assert "Traceback" not in node.output()
