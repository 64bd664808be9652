"""A node answers every entry of a request exactly once and releases finished operations."""

import gc

import pytest

from dynakv.node.coordinator.read import QuorumRead
from dynakv.node.coordinator.write import QuorumWrite
from dynakv.node.messages.client import (
    ErrorResponse,
    ExpireResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaWriteRequest
from tests.support.cluster import Cluster, put_response_of, warm_cluster
from tests.support.raft_cluster import RaftNodes


def entries_of(cluster: Cluster, call: int) -> list[int]:
    return sorted(entry for part in cluster.responses_to(call) for entry in part.entries)  # type: ignore[attr-defined]


def test_an_iteration_without_messages_has_no_effects() -> None:
    node = warm_cluster().nodes["n1"]
    assert node.take_effects() == []
    assert node.take_effects() == []


@pytest.mark.slow
def test_every_entry_is_answered_exactly_once_for_any_set_of_stalled_nodes() -> None:
    keys = [b"key%d" % i for i in range(24)]
    for stalled_mask in range(32):
        cluster = warm_cluster(5)
        for i in range(5):
            if stalled_mask >> i & 1:
                cluster.hold(f"n{i + 1}")
        calls = [
            cluster.submit(kind)
            for chunk in (keys[:1], keys[1:9], keys)
            for kind in (
                PutRequest("default", chunk, [b"v"] * len(chunk), timeout_ms=400),
                GetRequest("default", chunk, timeout_ms=400),
            )
        ]
        cluster.pass_ms(1_000)
        for i in range(5):
            if stalled_mask >> i & 1:
                cluster.release(f"n{i + 1}")
        cluster.pass_ms(100)
        for call, count in zip(calls, (1, 1, 8, 8, 24, 24), strict=True):
            assert entries_of(cluster, call) == list(range(count))
            assert all(
                isinstance(p, PutResponse | GetResponse | ExpireResponse | ErrorResponse)
                for p in cluster.responses_to(call)
            )


def test_an_operation_leaves_no_requests_or_timers_after_its_deadline() -> None:
    cluster = warm_cluster()
    cluster.hold("n2", ReplicaWriteRequest, ReplicaReadRequest)
    cluster.hold("n3", ReplicaWriteRequest, ReplicaReadRequest)
    for i in range(20):
        cluster.put(b"k%d" % i, b"v")
        cluster.request(GetRequest("default", [b"k%d" % i]))
    context = cluster.nodes["n1"].context
    assert len(context.runtime._requests) >= 60
    cluster.pass_ms(2_200)
    assert len(context.runtime._requests) == 0
    idle = Cluster()
    idle.pass_ms(2_200)
    # Only the periodic timers of heartbeats and repair remain.
    assert len(context.runtime._timers) <= len(idle.nodes["n1"].context.runtime._timers)


def test_the_header_carries_the_commit_sequence_and_the_clock() -> None:
    cluster = warm_cluster()
    node = cluster.nodes["n1"]
    time = put_response_of(cluster.put(b"k", b"v")).times[0]
    node.set_commit_sequence(17)
    header = node.header()
    assert (header.node_id, header.incarnation, header.epoch) == ("n1", 1000, 1)
    assert (header.commit_sequence, header.hlc) == (17, time)


@pytest.mark.parametrize("make", [Cluster, RaftNodes])
@pytest.mark.slow
def test_finished_operations_leave_no_reference_cycles(make: type[Cluster]) -> None:
    """This matters because each run of the collector pauses a node for tens of milliseconds."""
    cluster = make()
    gc.collect()
    gc.disable()
    try:
        for i in range(20):
            cluster.put(b"k%d" % i, b"v")
            cluster.submit(GetRequest("default", [b"k%d" % i, b"absent%d" % i]), "n1")
        cluster.pass_ms(100)  # This is long before their deadlines.
        context = cluster.nodes["n1"].context
        operations = [o for o in gc.get_objects() if type(o) in (QuorumRead, QuorumWrite)]
        assert not [operation for operation in operations if operation._ctx is context]
        assert gc.collect() == 0
    finally:
        gc.enable()
