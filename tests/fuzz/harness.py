"""The cluster that the fuzzers attack, and the checks that follow every request sequence.

The cluster has a leaderless and a Raft keyspace for the generated requests. Two further keyspaces,
which no generated request names, hold the canaries: acknowledged writes that must not change.
"""

import asyncio
import math
import os
import secrets
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any, Final, TypeVar

import grpc
import pytest
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st

from dynakv.server.ports import HOST, free_ports
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.processes import WAIT_TIMEOUT_S, Cluster, unstarted_cluster

T = TypeVar("T")

LEADERLESS, RAFT = "default", "log"
CANARY_KEYSPACES: Final = ("canary-leaderless", "canary-raft")

_CONFIG: Final = f"""
[[keyspaces]]
name = "{LEADERLESS}"
groups = 8

[[keyspaces]]
name = "{RAFT}"
mode = "raft"
groups = 2
hash_tags = true
redis_db = 1

[[keyspaces]]
name = "{CANARY_KEYSPACES[0]}"
groups = 1

[[keyspaces]]
name = "{CANARY_KEYSPACES[1]}"
mode = "raft"
groups = 1
"""

_CHANNEL_OPTIONS: Final = (
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
)


@dataclass(frozen=True)
class Effort:
    """The size of a run: a fixed set of sequences, or random ones for `seconds` if that is set."""

    nodes: int
    seconds: float = 0.0


EFFORTS: Final = [
    pytest.param(Effort(nodes=1), id="short", marks=pytest.mark.slow),
    pytest.param(
        Effort(nodes=3, seconds=float(os.environ.get("DYNAKV_FUZZ_SECONDS", "300"))),
        id="long",
        marks=pytest.mark.nightly,
    ),
]


def draw_random(draw: st.DrawFn, outline: object = None) -> Random:
    """Return the generator for the details of a sequence, whose outline Hypothesis has drawn.

    Drawing every field from Hypothesis is much slower, and gains nothing without shrinking. The
    outline is part of the seed, because Hypothesis often changes one draw and repeats the others.
    """
    return Random(f"{draw(st.integers())} {outline}")


def chance(random: Random, percent: int) -> bool:
    """Return True in `percent` of 100 calls."""
    return random.randrange(100) < percent


def mutate(random: Random, data: bytes) -> bytes:
    """Replace a few bytes at a random position with others, or cut the data off there."""
    start = random.randint(0, min(len(data), 4096))
    rest = b"" if chance(random, 20) else data[start + random.randint(0, 2) :]
    return data[:start] + random.randbytes(random.randint(0, 3)) + rest


class Target:
    """A running cluster, with a gRPC channel to each client port and each peer port."""

    def __init__(self, cluster: Cluster, redis_ports: list[int], channels: ExitStack) -> None:
        def connect(address: str) -> grpc.Channel:
            return channels.enter_context(grpc.insecure_channel(address, _CHANNEL_OPTIONS))

        self.cluster = cluster
        self.redis_ports = redis_ports
        self.clients = [connect(node.client) for node in cluster.nodes]
        self.peers = [connect(node.peer) for node in cluster.nodes]
        self._checks = 0
        for keyspace in CANARY_KEYSPACES:
            self._call(0, "Put", pb.PutRequest(keyspace=keyspace, key=b"canary", value=b"alive"))
        self.assert_serving()

    def assert_no_fault(self) -> None:
        """Assert that no node has logged a traceback or has halted."""
        for node in self.cluster.nodes:
            output = node.output()
            for sign in ("Traceback", '"internal_error"', '"halted"'):
                assert sign not in output, f"{node.node_id} logged {sign}"

    def assert_only_removed_nodes_exited(self) -> None:
        """Assert that no node has failed. Use this after requests that may remove nodes."""
        self.assert_no_fault()
        for node in self.cluster.nodes:
            assert node.running or "removed" in node.events(), f"{node.node_id} has exited"

    def assert_serving(self) -> None:
        """Assert that all nodes run, every keyspace accepts a write, and the canaries are there."""
        self._checks += 1
        index = self._checks % len(self.clients)
        for keyspace in (LEADERLESS, RAFT):
            self._call(index, "Put", pb.PutRequest(keyspace=keyspace, key=b"%d" % self._checks))
        for keyspace in CANARY_KEYSPACES:
            response = self._call(index, "Get", pb.GetRequest(keyspace=keyspace, key=b"canary"))
            assert pb.GetResponse.FromString(response).value == b"alive", keyspace
        self._assert_running()

    def _assert_running(self) -> None:
        self.assert_no_fault()
        for node in self.cluster.nodes:
            assert node.running, f"{node.node_id} has exited"

    def _call(self, index: int, method: str, request: Any) -> bytes:
        """Call a KVStore method until it succeeds, because a Raft group may have no leader yet."""
        call: Any = self.clients[index].unary_unary(f"/dynakv.v1.KVStore/{method}")
        end_s = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            try:
                return bytes(call(request.SerializeToString(), timeout=5))
            except grpc.RpcError:
                self._assert_running()
                if time.monotonic() > end_s:
                    raise
            time.sleep(0.02)


@contextmanager
def running_target(directory: Path, effort: Effort, *, http: bool = False) -> Iterator[Target]:
    """Start a cluster with the Redis API and optionally HTTP, and kill it when the block ends.

    The third node, if there is one, serves its clients with the other gRPC engine.
    """
    with unstarted_cluster(directory, effort.nodes, http=http) as cluster, ExitStack() as channels:
        ports = list(free_ports(effort.nodes))
        for node, port in zip(cluster.nodes, ports, strict=True):
            config = directory / f"{node.node_id}.toml"
            engine = "grpcio" if node.node_id == "n3" else "nghttp2"
            config.write_text(f'[listen]\ngrpc_engine = "{engine}"\n{_CONFIG}')
            options = ["--config", str(config), "--listen-redis", f"{HOST}:{port}"]
            node.arguments = [*node.arguments, *options]
        asyncio.run(cluster.start())
        yield Target(cluster, ports, channels)


def fuzz(
    sequences: st.SearchStrategy[T], run: Callable[[T], None], effort: Effort, examples: int
) -> None:
    """Pass generated sequences to `run`: `examples` fixed ones, or random ones for a time.

    A failure is not shrunk, because it depends on the cluster's state and may have ended a node.
    Hypothesis prints the last sequence, and the nodes' logs show the traceback.
    """
    failures: list[Exception] = []
    end_s = time.monotonic() + (effort.seconds or math.inf)
    warnings.filterwarnings("ignore", "Generating overly large repr")

    @settings(
        max_examples=200 if effort.seconds else examples,
        phases=[Phase.generate],
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    @given(sequences)
    def test(sequence: T) -> None:
        # Hypothesis repeats a failing example, and expects the same error.
        if not failures and time.monotonic() < end_s:
            try:
                run(sequence)
            except (AssertionError, OSError, grpc.RpcError) as error:
                failures.append(error)
        if failures:
            raise failures[0]

    if not effort.seconds:
        test()
    while effort.seconds and time.monotonic() < end_s:
        seed(secrets.randbits(64))(test)()
