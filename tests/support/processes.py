"""Harness for tests that run real nodes as subprocesses and call them through gRPC.

`dynakv.testing` runs the processes. This module adds plain gRPC stubs and waiting for async tests.

Tests wait for conditions, with generous timeouts, instead of sleeping for a fixed time. When a
cluster's `with` block ends, all its processes are killed, including paused ones. If the block
fails, the end of every node's log is attached to the exception.
"""

import asyncio
import functools
import os
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, Final, ParamSpec

import grpc
import grpc.aio
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status

from dynakv import testing
from dynakv.testing.process import START_TIMEOUT_S as START_TIMEOUT_S  # noqa: PLC0414
from dynakv.testing.process import NodeProcess as NodeProcess  # noqa: PLC0414
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.support.stubs import client_port_stub

WAIT_TIMEOUT_S: Final = 30.0  # For one condition. A busy machine can be slow.
TEST_TIMEOUT_S: Final = 500.0  # For one test.
CALL_TIMEOUT_S: Final = 10.0  # For one client call.

ONE, QUORUM, ALL = ring_pb2.LEVEL_ONE, ring_pb2.LEVEL_QUORUM, ring_pb2.LEVEL_ALL

CHANNEL_OPTIONS: Final = (
    ("grpc.enable_retries", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 200),
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
)

P = ParamSpec("P")


def async_test_with_timeout(
    seconds: float,
) -> Callable[[Callable[P, Awaitable[None]]], Callable[P, None]]:
    """Return a decorator that lets pytest run an async test, and cancels it after `seconds`."""

    def decorate(test: Callable[P, Awaitable[None]]) -> Callable[P, None]:
        @functools.wraps(test)
        def run(*args: P.args, **kwargs: P.kwargs) -> None:
            async def run_with_timeout() -> None:
                async with asyncio.timeout(seconds):
                    await test(*args, **kwargs)

            asyncio.run(run_with_timeout())

        return run

    return decorate


async_test: Final = async_test_with_timeout(TEST_TIMEOUT_S)


async def wait_until(
    condition: Callable[[], bool], description: str, within_s: float = WAIT_TIMEOUT_S
) -> None:
    """Poll until `condition` returns True. Fail with `description` after `within_s` seconds."""
    end = time.monotonic() + within_s
    while not condition():
        assert time.monotonic() < end, f"not within {within_s} s: {description}"
        await asyncio.sleep(0.02)


# --- nodes -----------------------------------------------------------------------------------


class Cluster(testing.Cluster):
    """A cluster whose nodes the test starts, with the default settings of `dynakv start`.

    It has no proxies, no keyspace `strong` and no Redis listener.
    """

    def __init__(self, directory: Path, count: int = 3, *, http: bool = False) -> None:
        """Configure the nodes n1, n2 and so on, without starting them."""
        self._apis = ("client", "peer", "http") if http else ("client", "peer")
        self.client_env: dict[str, str] = {}  # Environment variables that client programs need.
        super().__init__(count, keyspaces=(), directory=directory, proxies=False)

    def listeners(self, node: NodeProcess) -> dict[str, str]:
        """Return the client and peer addresses, and the HTTP address if the cluster has `http`."""
        addresses = super().listeners(node)
        return {api: addresses[api] for api in self._apis}

    def open_channel(self, node: NodeProcess) -> grpc.aio.Channel:
        """Open a channel to a node's client port."""
        return grpc.aio.insecure_channel(node.client, options=CHANNEL_OPTIONS)

    def add_joining_node(self, node_id: str, *extra: str, via: int = 0) -> NodeProcess:
        """Add a node that joins through the node with index `via`, without starting it."""
        node = self.add_node(node_id, self.nodes[via].peer)
        node.arguments = [*node.arguments, *extra]
        return node

    async def start(self, env: Mapping[str, str] | None = None) -> None:
        """Start all nodes that are not running, and wait until every node is ready."""
        for node in self.nodes:
            if not node.running:
                node.start(env=env)
        for node in self.nodes:
            await node.wait_ready()


@contextmanager
def unstarted_cluster(directory: Path, count: int = 3, *, http: bool = False) -> Iterator[Cluster]:
    """Yield a cluster that has not been started. Kill its nodes when the block ends."""
    cluster = Cluster(directory, count, http=http)
    try:
        with cluster.logs_on_failure():
            yield cluster
    finally:
        cluster.close()


@asynccontextmanager
async def running_cluster(
    directory: Path, count: int = 3, env: Mapping[str, str] | None = None, *, http: bool = False
) -> AsyncIterator[tuple[Cluster, "Clients"]]:
    """Start a cluster, wait until every node serves requests, and yield it with its clients."""
    with unstarted_cluster(directory, count, http=http) as cluster:
        await cluster.start(env)
        async with Clients(cluster) as clients:
            await clients.wait_readable()
            await clients.wait_writable()
            yield cluster, clients


async def run_admin(*arguments: str, cluster: Cluster) -> tuple[int, str]:
    """Run dynakv-admin against the first node, and return its exit code and output."""
    command = [sys.executable, "-m", "dynakv.cli.admin", *arguments, "-e", cluster[0].client]
    process = await asyncio.create_subprocess_exec(
        *command,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        env={**os.environ, **cluster.client_env},
    )
    output, _ = await process.communicate()
    assert process.returncode is not None
    return process.returncode, output.decode()


async def wait_for_status(cluster: Cluster, text: str) -> tuple[int, str]:
    """Run `dynakv-admin status` until it prints `text`. Return its exit code and output.

    One run is not enough, because on a busy machine a node can miss the command's short timeout.
    """
    end = time.monotonic() + START_TIMEOUT_S
    while True:
        code, output = await run_admin("status", cluster=cluster)
        if text in output:
            return code, output
        assert time.monotonic() < end, f"the status does not contain {text!r}: {output}"


# --- clients ---------------------------------------------------------------------------------


class Clients:
    """One plain gRPC stub per node, without retries. Use it with `async with`.

    `clients[i]` is the stub of `cluster[i]`.
    """

    def __init__(self, cluster: Cluster) -> None:
        """Store the cluster. Channels are opened when the `async with` block is entered."""
        self._cluster = cluster
        self._channels: list[grpc.aio.Channel] = []
        self._stubs: list[Any] = []

    async def __aenter__(self) -> "Clients":
        """Open a channel to each node."""
        for node in self._cluster.nodes:
            self._channels.append(self._cluster.open_channel(node))
        self._stubs = [client_port_stub(channel) for channel in self._channels]
        return self

    async def __aexit__(self, *_: object) -> None:
        """Close the channels."""
        for channel in self._channels:
            await channel.close()

    def __len__(self) -> int:
        """Return the number of stubs."""
        return len(self._stubs)

    def __getitem__(self, index: int) -> Any:
        """Return the stub of the node with this index."""
        return self._stubs[index]

    async def call_raw(self, index: int, method: str, request: bytes) -> bytes:
        """Call a KVStore method with arbitrary bytes, which need not be a valid request."""
        call: Any = self._channels[index].unary_unary(f"/dynakv.v1.KVStore/{method}")
        response: bytes = await call(request, timeout=CALL_TIMEOUT_S)
        return response

    async def wait_readable(
        self, indexes: Sequence[int] | None = None, level: ring_pb2.ConsistencyLevel = ALL
    ) -> None:
        """Wait until a read at `level` succeeds through each of the given nodes (default: all)."""
        request = pb.GetRequest(key=b"harness:probe", level=level)
        for index in range(len(self)) if indexes is None else indexes:
            stub = self[index]
            await eventually(functools.partial(stub.Get, request, timeout=2))

    async def wait_writable(self) -> None:
        """Wait until every node accepts writes at level `all`, and so sees all its peers as up."""
        delete = pb.DeleteRequest(key=b"harness:probe", level=ALL, skip_old_value=True)
        for index in range(len(self)):
            await eventually(functools.partial(self[index].Delete, delete, timeout=2))


async def eventually(call: Callable[[], Awaitable[Any]], within_s: float = WAIT_TIMEOUT_S) -> Any:
    """Retry a gRPC call until it succeeds, and return its response. Fail after `within_s`."""
    end = time.monotonic() + within_s
    while True:
        try:
            return await call()
        except grpc.aio.AioRpcError as error:
            if time.monotonic() > end:
                raise AssertionError(
                    f"still failing after {within_s} s: {format_error(error)}"
                ) from error
        await asyncio.sleep(0.02)


async def expect_error(call: Awaitable[Any]) -> grpc.aio.AioRpcError:
    """Await a gRPC call that must fail, and return its error."""
    try:
        response = await call
    except grpc.aio.AioRpcError as error:
        return error
    raise AssertionError(f"expected an error, but the call returned {response!r:.200}")


def format_error(error: grpc.aio.AioRpcError) -> str:
    """Format the status code and the message of a gRPC error."""
    return f"{error.code().name}: {error.details()}"


def retry_advice(error: grpc.aio.AioRpcError) -> str | None:
    """Return the `retry` field of an error's details, such as "safe" or "never".

    Return None if the error came from the gRPC library and not from a node.
    """
    for key, value in error.trailing_metadata() or ():
        if key == "grpc-status-details-bin":
            status = Status.FromString(value)
            assert status.code == error.code().value[0]
            info = ErrorInfo()
            for detail in status.details:
                if detail.Unpack(info):
                    return str(info.metadata["retry"])
    return None


def stamp_of(response: pb.GetResponse) -> pb.Stamp:
    """Return the stamp of the value or delete that a Get returned."""
    return pb.Stamp(time=response.timestamp, writer=response.writer)
