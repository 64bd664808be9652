"""GetNodeStatus and InspectKey, tested over real gRPC with a fake node."""

import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import grpc
import pytest

from dynakv import __version__
from dynakv.api.grpc.server import serve_clients
from dynakv.core.record import make_expiry_record, make_record
from dynakv.core.topology.layout import token_of
from dynakv.errors import StorageError
from dynakv.node.hints.store import HintStats
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerResponse
from dynakv.node.messages.replica import KeyStatus, ReplicaReadRequest, ReplicaReadResponse
from dynakv.node.status import (
    ExchangeStatus,
    HostStatus,
    MemoryStats,
    NodeStatus,
    PeerStatus,
    QueueStats,
    RequestLoad,
    ServerStatus,
    StoreStats,
)
from dynakv.v1 import node_status_pb2 as pb
from tests.support.rpc import FakeNodeHandle
from tests.support.stubs import client_port_stub

Run = Callable[[Coroutine[Any, Any, None]], None]
NOW_MS = 50_000
STATUS = ServerStatus(
    NodeStatus(
        starts=4,
        commit_sequence=9,
        layout_digest=(1 << 64) - 1,
        newest_epoch=1,
        clock_in_sync=True,
        clock_jumps=1,
        disk_full=True,
        peers=[PeerStatus("n2", True, -3), PeerStatus("n3", False, None, 4_000)],
        cache_bytes=1,
        cache_bytes_max=2,
        cache_entries=3,
        cache_hits=4,
        cache_misses=5,
        counters={"puts": 6, "gets": 7},
        hints=[HintStats("n2", 1, 70), HintStats("n3", 1_284, 99_000, 5_000)],
        tombstones_waiting={"default": 31},
        gc_waits_for={"n3": 2},
        exchanges=[ExchangeStatus("default", "n2", 61_000, 730)],
        tree_drifts=13,
        downtime_ms_max=14,
    ),
    uptime_ms=8,
    queues=QueueStats(10, 11, 12),
    host=HostStatus(commits=61, settings={"gc.grace_ms": "62"}),
    memory=MemoryStats(rss_bytes=41, raft_logs_bytes=42),
    load=RequestLoad(1.5, 2.5, 0.5, 51, 52, 53, 54),
)


class FakeAdmin(FakeNodeHandle):
    """A fake node that also reports a fixed status."""

    def __init__(self) -> None:
        super().__init__()
        self.store: Callable[[], StoreStats] = self._fixed_stats

    def status(self) -> ServerStatus:
        return STATUS

    def store_stats(self) -> StoreStats:
        return self.store()

    def _fixed_stats(self) -> StoreStats:
        return StoreStats(21, 22, 23, 0.25)


@contextlib.asynccontextmanager
async def serving(node: Any) -> AsyncIterator[Any]:
    server = await serve_clients(node, node, "127.0.0.1:0", wall_ms=lambda: NOW_MS)
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            yield client_port_stub(channel)
    finally:
        await server.stop()


def status_of(node: FakeAdmin, run: Run) -> pb.GetNodeStatusResponse:
    found: list[pb.GetNodeStatusResponse] = []

    async def scenario() -> None:
        async with serving(node) as stub:
            found.append(await stub.GetNodeStatus(pb.GetNodeStatusRequest()))

    run(scenario())
    return found[0]


def test_the_status_contains_every_field(run: Run) -> None:
    node = FakeAdmin()
    header = node.header()
    assert status_of(node, run) == pb.GetNodeStatusResponse(
        node_id="n1",
        host=pb.HostStatus(commits=61, settings={"gc.grace_ms": "62"}),
        version=__version__,
        cluster_id=header.cluster_id,
        epoch=1,
        layout_digest=(1 << 64) - 1,
        hlc=header.hlc,
        wall_ms=NOW_MS,
        incarnation=77,
        starts=4,
        uptime_ms=8,
        commit_sequence=9,
        clock=pb.ClockStatus(in_sync=True, jumps=1),
        peers=[
            pb.PeerStatus(node_id="n2", up=True, clock_offset_ms=-3),
            pb.PeerStatus(node_id="n3", up=False, silent_ms=4_000),
        ],
        load=pb.LoadStatus(
            client_keys=10,
            peer_keys=11,
            client_keys_max=12,
            clients=pb.ConnectionStatus(),
            peers=pb.ConnectionStatus(),
            requests=pb.RequestLoad(
                reads_per_s=1.5,
                writes_per_s=2.5,
                errors_per_s=0.5,
                read_p50_us=51,
                read_p99_us=52,
                write_p50_us=53,
                write_p99_us=54,
            ),
        ),
        cache=pb.CacheStatus(bytes=1, bytes_max=2, entries=3, hits=4, misses=5),
        store=pb.StoreStatus(
            rows_written=21, database_bytes=22, wal_bytes=23, disk_free_share=0.25
        ),
        memory=pb.MemoryStatus(rss_bytes=41, raft_logs_bytes=42),
        counters={"puts": 6, "gets": 7},
        hints=[
            pb.HintStatus(node_id="n2", rows=1, bytes=70),
            pb.HintStatus(node_id="n3", rows=1_284, bytes=99_000, age_ms=5_000),
        ],
        exchanges=[
            pb.ExchangeStatus(keyspace="default", node_id="n2", age_ms=61_000, duration_ms=730)
        ],
        tree_drifts=13,
        downtime_ms_max=14,
        cluster_version=header.version,
        newest_protocol_version=header.newest_version,
        gc=pb.GCStatus(tombstones_waiting={"default": 31}, waits_for={"n3": 2}),
        disk_full=True,
    )


def test_a_failed_disk_omits_only_the_store_status(run: Run) -> None:
    def failed() -> StoreStats:
        raise StorageError("gone")

    node = FakeAdmin()
    node.store = failed
    reply = status_of(node, run)
    assert not reply.HasField("store")
    assert reply.starts == 4


def inspect_key(
    node: FakeAdmin, run: Run, reply: PeerResponse, key: bytes = b"k"
) -> pb.InspectKeyResponse:
    found: list[pb.InspectKeyResponse] = []
    node.peer_reply = lambda message: reply

    async def scenario() -> None:
        async with serving(node) as stub:
            found.append(await stub.InspectKey(pb.InspectKeyRequest(key=key), timeout=8))

    run(scenario())
    return found[0]


def test_inspect_reads_only_the_local_replica(run: Run) -> None:
    node = FakeAdmin()
    record = make_record(b"k", b"value", 60_000, 5 << 16, 6)
    found = inspect_key(node, run, ReplicaReadResponse(None, [record]))
    keyspace = node.the_layout.keyspaces[0]
    assert node.peer_requests == [("n1", ReplicaReadRequest(keyspace.keyspace_id, 1, [b"k"]))]
    assert node.requests == []
    # The call's deadline is 8 s, which gRPC rounds up by at most 1%.
    assert 0 < node.timeouts_ms[0] <= 8_080
    token = token_of(b"k", hash_tags=False)
    assert (found.node_id, found.token, found.group) == ("n1", token, token >> 62)
    assert found.replica  # three members, three replicas
    assert found.state == pb.RECORD_STATE_VALUE
    assert (found.value_time, found.value_writer, found.value_bytes) == (5 << 16, 6, 5)
    assert (found.expires_at_ms, found.expiry_time) == (60_000, 5 << 16)
    assert found.checksum == record.checksum


@pytest.mark.parametrize(
    ("reply", "state"),
    [
        (ReplicaReadResponse(None, [None]), pb.RECORD_STATE_ABSENT),
        (ReplicaReadResponse(None, [make_record(b"k", None, 0, 5, 6)]), pb.RECORD_STATE_TOMBSTONE),
        (
            ReplicaReadResponse(None, [make_expiry_record(b"k", 60_000, 5, 6)]),
            pb.RECORD_STATE_TOMBSTONE,
        ),
        (
            ReplicaReadResponse(None, [make_record(b"k", b"", NOW_MS, 5, 6)]),
            pb.RECORD_STATE_EXPIRED,
        ),
        (
            ReplicaReadResponse(None, [make_record(b"k", b"", NOW_MS + 1, 5, 6)]),
            pb.RECORD_STATE_VALUE,
        ),
    ],
)
def test_inspect_distinguishes_the_record_states(run: Run, reply: PeerResponse, state: int) -> None:
    assert inspect_key(FakeAdmin(), run, reply).state == state


def test_a_read_that_must_be_retried_is_not_reported_as_absent(run: Run) -> None:
    with pytest.raises(grpc.aio.AioRpcError, match="cannot read the key"):
        inspect_key(FakeAdmin(), run, ReplicaReadResponse([KeyStatus.RETRY], [None]))


@pytest.mark.parametrize(
    ("request_", "code", "text"),
    [
        (pb.InspectKeyRequest(), "INVALID_ARGUMENT", "key has 0 bytes, but must have 1 to 4096"),
        (pb.InspectKeyRequest(key=b"k" * 4097), "INVALID_ARGUMENT", "key has 4097 bytes"),
        (
            pb.InspectKeyRequest(keyspace="x", key=b"k"),
            "INVALID_ARGUMENT",
            "keyspace 'x' does not exist; there are: default",
        ),
    ],
)
def test_an_invalid_inspect_request_names_the_field_and_the_limit(
    run: Run, request_: pb.InspectKeyRequest, code: str, text: str
) -> None:
    async def scenario() -> None:
        async with serving(FakeAdmin()) as stub:
            with pytest.raises(grpc.aio.AioRpcError, match=text) as caught:
                await stub.InspectKey(request_)
            assert caught.value.code().name == code

    run(scenario())


def test_a_full_queue_or_a_rejected_read_is_a_retryable_error(run: Run) -> None:
    async def scenario() -> None:
        node = FakeAdmin()
        async with serving(node) as stub:
            node.full = True
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stub.InspectKey(pb.InspectKeyRequest(key=b"k"))
            assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
            node.full = False
            node.peer_reply = lambda message: PeerFailure(FailureReason.WRONG_EPOCH)
            with pytest.raises(grpc.aio.AioRpcError, match="WRONG_EPOCH") as caught:
                await stub.InspectKey(pb.InspectKeyRequest(key=b"k"))
            assert caught.value.code() is grpc.StatusCode.UNAVAILABLE

    run(scenario())
