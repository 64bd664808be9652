"""Misbehaving Redis clients cannot use up a real node's memory or its file descriptors."""

import asyncio
import json
import re
import socket
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from dynakv.server.ports import HOST, free_ports
from tests.support.processes import NodeProcess, async_test, run_admin, unstarted_cluster
from tests.support.redis import encoded

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs Linux's /proc"),
]

MIB = 1 << 20


def peak_bytes(node: NodeProcess) -> int:
    found = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{node.pid}/status").read_text())
    assert found is not None
    return int(found[1]) << 10


def call(sock: socket.socket, *words: bytes) -> bytes:
    """Return the first line of a reply. Repeat the command while the node rejects it for now."""
    while True:
        sock.sendall(encoded(list(words)))
        reply = sock.recv(1_000)
        if not reply.startswith((b"-OVERLOADED", b"-TIMEOUT", b"-UN")):
            return reply


def misbehave(port: int) -> None:
    with ExitStack() as sockets:

        def connect() -> socket.socket:
            return sockets.enter_context(socket.create_connection((HOST, port), 60))

        client, keys = connect(), [b"k%d" % i for i in range(20)]
        assert call(client, b"PING") == b"+PONG\r\n"
        for _ in range(500):  # more connections than the node may open files
            connect()
        for key in keys:  # enough for a new file of the commit log
            assert call(client, b"SET", key, bytes(MIB)) == b"+OK\r\n"
        assert call(client, b"MGET", *keys * 20).startswith(b"-ERR the values are larger")
        unfinished = encoded([b"MSET", *[bytes(MIB)] * 30])[:-10]
        for _ in range(12):
            with suppress(ConnectionError):
                connect().sendall(unfinished)
        for _ in range(20):
            connect().sendall(b"".join(encoded([b"GET", key]) for key in keys) * 20)
        assert call(client, b"SET", b"small", b"1") == b"+OK\r\n"
        # This fits only after the node has closed stalled connections.
        assert call(client, b"MSET", *[b"large", bytes(MIB)] * 12) == b"+OK\r\n"


@async_test
async def test_a_node_serves_clients_while_others_hold_its_connections_and_memory(
    tmp_path: Path,
) -> None:
    with unstarted_cluster(tmp_path, 1) as cluster:
        (node,), (port,) = cluster.nodes, free_ports(1)
        few_files = ("sh", "-c", 'ulimit -n 400 && exec "$@"', "sh")
        small_caches = {"DYNAKV__STORAGE__DATA_MEMORY_BYTES_MAX": str(128 * MIB)}
        node.start("--listen-redis", f"{HOST}:{port}", prefix=few_files, env=small_caches)
        await node.wait_ready()
        before = peak_bytes(node)
        await asyncio.to_thread(misbehave, port)
        assert peak_bytes(node) - before < 256 * MIB
        _, output = await run_admin("status", "-o", "json", cluster=cluster)
        clients = json.loads(output)["nodes"][0]["client_connections"]
        assert clients["connections_max"] < 400
        for counter in ("unfinished_handshakes", "memory_rejections", "stalled_connections"):
            assert clients[counter] > 0, clients
        assert "Traceback" not in node.output()
