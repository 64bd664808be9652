"""A cluster whose files can be damaged, and a client that checks every value that it reads.

The client uses the Redis API, because a pipeline reports the result of each key separately, and
because its requests have the node's own deadline, which the settings below lower together with the
recovery delay.
"""

import asyncio
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any, Final

import grpc.aio
import redis.asyncio
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from dynakv.server.ports import HOST, free_ports
from dynakv.v1 import node_status_pb2, snapshots_pb2
from tests.support.processes import (
    CALL_TIMEOUT_S,
    START_TIMEOUT_S,
    Clients,
    Cluster,
    NodeProcess,
    unstarted_cluster,
)

SETTINGS: Final = {
    "DYNAKV__TIMING__REQUEST_TIMEOUT_MS": "700",
    "DYNAKV__TIMING__RECOVER_AFTER_MS": "1700",
    "DYNAKV__TIMING__HEARTBEAT_INTERVAL_MS": "200",
    "DYNAKV__REPAIR__SCRUB_INTERVAL_MS": "3000",
    "DYNAKV__REPAIR__PAUSE_MS": "0",
    "DYNAKV__STORAGE__SALVAGE_INTERVAL_MS_MIN": "0",
    "DYNAKV__KEYSPACES": (
        '[{"name": "default", "groups": 8}, '
        '{"name": "log", "mode": "raft", "groups": 4, "redis_db": 1}]'
    ),
}
LEADERLESS, RAFT = 0, 1  # the Redis database numbers of the two keyspaces
KEYS_PER_MODE: Final = 500
LARGE_VALUE_BYTES: Final = 9_000  # needs overflow pages

Key = tuple[int, bytes]  # A Redis database number and a key.


async def poll(condition: Callable[[], Awaitable[object]], description: str) -> None:
    """Await `condition` repeatedly until its result is true."""
    end = time.monotonic() + START_TIMEOUT_S
    while not await condition():
        assert time.monotonic() < end, f"not within {START_TIMEOUT_S} s: {description}"
        await asyncio.sleep(0.05)


class CheckedCluster:
    """Running nodes with a leaderless and a Raft keyspace, and the expected value of each key."""

    def __init__(self, cluster: Cluster, clients: Clients, settings: dict[str, str]) -> None:
        """Add a Redis listener to each node, without starting it."""
        self.cluster = cluster
        self.nodes = cluster.nodes
        self.settings = settings
        self.expected: dict[Key, bytes | None] = {}
        self._clients = clients
        self._ports = dict(zip(self.nodes, free_ports(len(self.nodes)), strict=True))
        for node, port in self._ports.items():
            node.arguments = [*node.arguments, "--listen-redis", f"{HOST}:{port}"]

    def stub(self, node: NodeProcess) -> Any:
        """Return the gRPC stub of a node."""
        return self._clients[self.nodes.index(node)]

    def start(self, node: NodeProcess) -> None:
        """Start a node without waiting for it."""
        node.start(env=self.settings)

    async def stop(self, node: NodeProcess) -> None:
        """Shut a node down cleanly."""
        node.send(signal.SIGTERM)
        assert await node.wait_for_exit() == 0

    async def write(self, node: NodeProcess, random: Random, share: float = 1.0) -> None:
        """Overwrite or delete a share of all keys, and retry until each write is acknowledged."""
        unwritten: list[Key] = []
        for database in (LEADERLESS, RAFT):
            for number in random.sample(range(KEYS_PER_MODE), int(KEYS_PER_MODE * share)):
                key = (database, b"key-%d-%04d" % (database, number))
                size = LARGE_VALUE_BYTES if number % 100 == 0 else 120
                deleted = key in self.expected and random.random() < 0.1
                self.expected[key] = None if deleted else random.randbytes(size)
                unwritten.append(key)

        async def is_written() -> bool:
            replies = await self._send(node, unwritten, self._write_command)
            unwritten[:] = [k for k, reply in replies.items() if isinstance(reply, Exception)]
            return not unwritten

        await poll(is_written, f"{node.node_id} acknowledges all writes")

    def _write_command(self, key: Key) -> tuple[bytes, ...]:
        value = self.expected[key]
        return (b"DEL", key[1]) if value is None else (b"SET", key[1], value)

    async def read(self, node: NodeProcess, keys: Iterable[Key] | None = None) -> dict[Key, str]:
        """Read keys (default: all) once, and return the error message of each that failed.

        Leaderless keys are read at quorum and Raft keys are linearizable, so every result must be
        the last acknowledged value.
        """
        replies = await self._send(node, self.expected if keys is None else keys, _read_command)
        errors = {key: str(r) for key, r in replies.items() if isinstance(r, Exception)}
        wrong = [k for k, r in replies.items() if k not in errors and r != self.expected[k]]
        assert not wrong, f"{node.node_id} returned wrong, stale or no values for {wrong[:10]}"
        return errors

    async def read_all(self, node: NodeProcess) -> None:
        """Read every key like `read`, and retry those that fail."""
        unread = list(self.expected)

        async def is_read() -> bool:
            unread[:] = await self.read(node, unread)
            return not unread

        await poll(is_read, f"{node.node_id} serves all keys")

    async def _send(
        self, node: NodeProcess, keys: Iterable[Key], command: Callable[[Key], tuple[bytes, ...]]
    ) -> dict[Key, object]:
        """Send one command per key, and return each reply or exception."""
        replies: dict[Key, object] = dict.fromkeys(keys)
        for database in (LEADERLESS, RAFT):
            selected = [key for key in replies if key[0] == database]
            connection = redis.asyncio.Redis(
                host=HOST,
                port=self._ports[node],
                db=database,
                socket_timeout=CALL_TIMEOUT_S,
                retry=Retry(NoBackoff(), 0),
            )
            try:
                async with connection, connection.pipeline(transaction=False) as pipeline:
                    for key in selected:
                        pipeline.execute_command(*command(key))
                    results = await pipeline.execute(raise_on_error=False)
            except redis.RedisError as error:
                results = [error] * len(selected)
            replies.update(zip(selected, results, strict=True))
        return replies

    async def status(self, node: NodeProcess) -> node_status_pb2.GetNodeStatusResponse | None:
        """Return the status of a node, or None if it does not respond. The node must be running."""
        assert node.running, f"{node.node_id} has exited"
        try:
            request = node_status_pb2.GetNodeStatusRequest()
            status = await self.stub(node).GetNodeStatus(request, timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            return None
        assert isinstance(status, node_status_pb2.GetNodeStatusResponse)
        return status

    async def wait_healthy(self) -> None:
        """Wait until every node reaches its peers, has no problem and keeps no damaged files."""
        for node in self.nodes:

            async def is_healthy(node: NodeProcess = node) -> bool:
                status = await self.status(node)
                return (
                    status is not None
                    and not status.recovering_groups + status.recovering_raft_groups
                    and not status.problems
                    and all(peer.up for peer in status.peers)
                    and not list(node.data_dir.glob("damaged-*"))
                )

            await poll(is_healthy, f"{node.node_id} is healthy")

    async def read_every_page(self, node: NodeProcess) -> bool:
        """Make a node read its whole database by taking a snapshot. Return True if it succeeded."""
        stub, name = self.stub(node), f"check-{time.monotonic_ns()}"
        try:
            await stub.CreateSnapshot(snapshots_pb2.CreateSnapshotRequest(name=name))
            state = snapshots_pb2.SNAPSHOT_STATE_RUNNING
            while state == snapshots_pb2.SNAPSHOT_STATE_RUNNING:
                await asyncio.sleep(0.02)
                listed = await stub.ListSnapshots(snapshots_pb2.ListSnapshotsRequest())
                states = [snapshot.state for snapshot in listed.snapshots if snapshot.name == name]
                state = states[0] if states else snapshots_pb2.SNAPSHOT_STATE_FAILED
            if state == snapshots_pb2.SNAPSHOT_STATE_COMPLETE:
                await stub.DeleteSnapshot(snapshots_pb2.DeleteSnapshotRequest(name=name))
        except grpc.aio.AioRpcError:
            return False
        return state == snapshots_pb2.SNAPSHOT_STATE_COMPLETE


def _read_command(key: Key) -> tuple[bytes, ...]:
    return b"GET", key[1]


@asynccontextmanager
async def checked_cluster(
    directory: Path, count: int = 3, **settings: str
) -> AsyncIterator[CheckedCluster]:
    """Start a cluster, write every key, and yield it. `settings` are environment variables."""
    with unstarted_cluster(directory, count) as cluster:
        async with Clients(cluster) as clients:
            checked = CheckedCluster(cluster, clients, SETTINGS | settings)
            await cluster.start(checked.settings)
            await checked.wait_healthy()
            await checked.write(cluster[0], Random(0))
            yield checked
