"""A real node with an HTTP listener and the memory engine, in a thread of the test process."""

import asyncio
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import httpx

from dynakv.core.topology import layout as topology_layout
from dynakv.server import process
from dynakv.server.config.load import load
from dynakv.server.ports import HOST, free_ports
from dynakv.storage.memory import MemoryEngine
from tests.support.processes import START_TIMEOUT_S

VALUE_BYTES_MAX = 1 << 20
DEFAULT_TTL_MS = 3_600_000


@contextmanager
def http_node(
    settings: Mapping[str, object] | None = None, authorization: str = ""
) -> Iterator[httpx.Client]:
    """Run the node n1, and yield a client for it as soon as it accepts writes.

    The node has the leaderless keyspace `default` and the Raft keyspaces `raft` (with hash tags)
    and `expiring` (with a default TTL). `settings` override its configuration, and the client sends
    `authorization` with every request.
    """
    client, peer, http = (f"{HOST}:{port}" for port in free_ports(3))
    keyspaces = [
        {"name": "raft", "mode": "raft", "groups": 4, "hash_tags": True},
        {"name": "expiring", "mode": "raft", "groups": 1, "default_ttl_ms": DEFAULT_TTL_MS},
    ]
    flags = {"node.id": "n1", "storage.engine": "memory", "keyspaces": keyspaces}
    addresses = {"listen.client": client, "listen.peer": peer, "listen.http": http}
    config = load(None, {**flags, **addresses, **(settings or {})}).config
    stop = asyncio.Event()

    async def serve() -> None:
        layout = topology_layout.encode(config.layout())
        store = MemoryEngine("n1", layout, config.storage.in_memory_bytes_max)
        await process._serve_with(store, config, stop, [])
        await store.close()

    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_until_complete, args=(serve(),), daemon=True)
    thread.start()
    try:
        with httpx.Client(base_url=f"http://{http}", timeout=60, trust_env=False) as session:
            if authorization:
                session.headers["authorization"] = authorization
            for keyspace in ("default", "raft", "expiring"):
                wait_writable(session, keyspace)
            yield session
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join()
        loop.close()


def wait_writable(client: httpx.Client, keyspace: str = "default") -> None:
    """Wait until a node accepts a delete in a keyspace."""
    end_s = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            response = client.delete(f"/v1/keyspaces/{keyspace}/keys/probe")
            if response.is_success:
                return
            problem = response.text
        except httpx.TransportError as error:
            problem = repr(error)
        assert time.monotonic() < end_s, problem
        time.sleep(0.02)


def assert_problem(response: httpx.Response, status: int, code: str, *words: str) -> None:
    """Assert that a response is a problem document whose detail contains all `words`."""
    assert response.status_code == status, response.text
    assert response.headers["content-type"] == "application/problem+json"
    problem = response.json()
    assert (problem["status"], problem["code"]) == (status, code)
    assert [word for word in words if word not in problem["detail"]] == [], problem["detail"]
