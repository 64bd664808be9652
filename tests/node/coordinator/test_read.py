"""Tests for the quorum read: which replicas it contacts, and when it may respond."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import Record, make_record
from dynakv.core.store.operations import ReadRecords
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ErrorResponse, GetRequest, GetResponse
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import (
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
)
from tests.support.cluster import (
    START,
    Cluster,
    bytes_referenced_by,
    diverged_cluster,
    failure_of,
    get_response_of,
    put_response_of,
    value_of,
    values,
    warm_cluster,
)

# --- too few responses -----------------------------------------------------------------------


def test_a_quorum_read_fails_when_too_few_replicas_respond() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    cluster.unreachable |= {"n2", "n3"}
    failure = failure_of(cluster.request(GetRequest("default", [b"k"])))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert failure.reason == "too few replicas answered: 2 of 3 are needed (keyspace default)"


def test_a_read_without_responses_times_out_at_the_deadline() -> None:
    cluster = warm_cluster()
    cluster.hold("n2")
    cluster.hold("n3")
    call_id = cluster.submit(GetRequest("default", [b"k"], timeout_ms=300))
    cluster.run()
    cluster.pass_ms(250)
    assert cluster.responses_to(call_id) == []
    cluster.pass_ms(100)
    assert failure_of(cluster.responses_to(call_id)).kind is ErrorKind.TIMEOUT
    cluster.release("n2")
    cluster.release("n3")
    assert len(cluster.responses_to(call_id)) == 1


def test_a_local_disk_response_after_the_deadline_is_ignored() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    cluster.hold_disk("n1")
    call_id = cluster.submit(GetRequest("default", [b"k"], ConsistencyLevel.ONE, timeout_ms=300))
    cluster.hold("n2")
    cluster.hold("n3")
    cluster.run()
    cluster.pass_ms(400)
    cluster.release_disk("n1")
    assert failure_of(cluster.responses_to(call_id)).kind is ErrorKind.TIMEOUT


def test_each_key_succeeds_or_fails_by_its_own_replicas() -> None:
    cluster = warm_cluster(5)
    good, bad = cluster.key_on("n1", absent=("n4", "n5")), cluster.key_on("n4", "n5")
    cluster.put(good, b"v")
    cluster.unreachable |= {"n4", "n5"}
    parts = cluster.request(GetRequest("default", [bad, good, bad]))
    (found,) = [part for part in parts if isinstance(part, GetResponse)]
    refused = [i for part in parts if isinstance(part, ErrorResponse) for i in part.entries]
    assert found.entries == [1]
    assert sorted(refused) == [0, 2]


def test_a_replica_of_another_epoch_does_not_count() -> None:
    cluster = warm_cluster()
    cluster.failing["n2", ReplicaReadRequest] = cluster.failing["n3", ReplicaReadRequest] = (
        FailureReason.WRONG_EPOCH
    )
    assert failure_of(cluster.request(GetRequest("default", [b"k"]))).kind is ErrorKind.UNAVAILABLE


# --- replica selection -----------------------------------------------------------------------


def test_a_read_is_hedged_50_ms_after_the_request() -> None:
    cluster = warm_cluster()
    cluster.pass_ms(10)  # Move away from the times to which deadlines are rounded.
    cluster.put(b"k", b"v")
    cluster.sent.clear()
    cluster.hold("n2", ReplicaReadRequest)
    cluster.hold("n3", ReplicaReadRequest)
    call_id = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    cluster.pass_ms(40)
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 1
    cluster.pass_ms(10)
    assert sorted(cluster.requests_sent(ReplicaReadRequest)) == [("n1", "n2"), ("n1", "n3")]
    cluster.release("n3")
    assert value_of(cluster.responses_to(call_id)) == b"v"
    assert cluster.nodes["n1"].context.metrics.hedged_reads == 1


def cluster_without_hedge_budget() -> Cluster:
    """Return a cluster in which n1 has no hedge budget and its peers do not respond to reads."""
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    assert cluster.nodes["n1"].context.runtime.latency.try_hedge(
        limits.coordinator.HEDGE_BURST_KEYS
    )
    cluster.hold("n2", ReplicaReadRequest)
    cluster.hold("n3", ReplicaReadRequest)
    return cluster


def test_a_read_without_hedge_budget_is_hedged_after_a_quarter_of_its_timeout() -> None:
    cluster = cluster_without_hedge_budget()  # There are no other reads to replenish the budget.
    call_id = cluster.submit(GetRequest("default", [b"k"], timeout_ms=2_000))
    cluster.run()
    cluster.pass_ms(450)
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 1
    cluster.pass_ms(150)
    assert sorted(cluster.requests_sent(ReplicaReadRequest)) == [("n1", "n2"), ("n1", "n3")]
    cluster.release("n3")
    assert value_of(cluster.responses_to(call_id)) == b"v"


def test_forced_hedges_are_rate_limited() -> None:
    cluster = cluster_without_hedge_budget()
    for _ in range(100):
        cluster.submit(GetRequest("default", [b"k"], timeout_ms=2_000))
        cluster.run()
    cluster.pass_ms(1_000)
    assert 1 <= cluster.nodes["n1"].context.metrics.hedged_reads <= 30


def test_a_completed_read_is_not_hedged() -> None:
    cluster = warm_cluster()
    cluster.get(b"k")
    cluster.pass_ms(200)
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 1
    assert cluster.nodes["n1"].context.metrics.hedged_reads == 0


def test_a_failed_replica_is_replaced_at_once() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    for node in ("n2", "n3"):
        cluster.failing = {(node, ReplicaReadRequest): FailureReason.CONNECTION_LOST}
        assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"v"


def test_a_replica_that_is_down_is_tried_last() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    cluster.nodes["n1"].context.peers.reachability.mark_down("n2")
    cluster.sent.clear()
    for _ in range(6):
        cluster.request(GetRequest("default", [b"k"]))
    assert set(cluster.requests_sent(ReplicaReadRequest)) == {("n1", "n3")}


# --- results larger than one response --------------------------------------------------------


def cluster_with_large_values(
    keys: int,
    *,
    cache_bytes_max: int = 0,
    digest_threshold_bytes: int = limits.coordinator.READ_RESPONSE_BYTES_MAX,
) -> tuple[Cluster, list[bytes], bytes]:
    """Return a cluster, its keys and their common value, of which four fit into one response."""
    cluster = warm_cluster(
        config={
            "cache_bytes_max": cache_bytes_max,
            "digest_threshold_bytes": digest_threshold_bytes,  # The default disables digests.
        }
    )
    value = b"x" * (limits.coordinator.READ_RESPONSE_BYTES_MAX // 4)
    names = [b"k%d" % i for i in range(keys)]
    for name in names:
        put_response_of(cluster.put(name, value, w=3))
    cluster.sent.clear()
    return cluster, names, value


def test_keys_that_did_not_fit_in_a_response_are_requested_again() -> None:
    cluster, keys, value = cluster_with_large_values(10)
    sizes = []

    def measure(_: str, response: object) -> object:
        if isinstance(response, ReplicaReadResponse):
            sizes.append(sum(len(r.value or b"") for r in response.records if r is not None))
        return response

    cluster.alter = measure
    parts = cluster.request(GetRequest("default", keys))
    assert [part.entries for part in parts if isinstance(part, GetResponse)] == [
        [0, 1, 2, 3],
        [4, 5, 6, 7],
        [8, 9],
    ]
    assert {r and r.value for p in parts if isinstance(p, GetResponse) for r in p.records} == {
        value
    }
    assert [size // len(value) for size in sizes] == [4, 4, 2]
    assert max(sizes) <= limits.coordinator.READ_RESPONSE_BYTES_MAX


def test_the_local_replica_returns_cached_values_without_a_size_limit() -> None:
    cluster, keys, _ = cluster_with_large_values(10, cache_bytes_max=1 << 30)
    found = get_response_of(cluster.request(GetRequest("default", keys, ConsistencyLevel.ONE)))
    assert found.entries == list(range(10))


@pytest.mark.parametrize(
    ("level", "replicas"), [(ConsistencyLevel.ONE, 1), (ConsistencyLevel.QUORUM, 2)]
)
@pytest.mark.parametrize(
    "digest_threshold_bytes",
    [limits.coordinator.READ_RESPONSE_BYTES_MAX, limits.defaults.DIGEST_THRESHOLD_BYTES],
)
def test_disks_read_one_response_worth_of_data_at_a_time_and_nothing_twice(
    level: ConsistencyLevel, replicas: int, digest_threshold_bytes: int
) -> None:
    cluster, keys, value = cluster_with_large_values(
        18, digest_threshold_bytes=digest_threshold_bytes
    )
    parts = [
        part
        for part in cluster.request(GetRequest("default", keys, level))
        if isinstance(part, GetResponse)
    ]
    assert [entry for part in parts for entry in part.entries] == list(range(18))
    read = [disk.bytes_read // len(value) for disk in cluster.disks.values()]
    assert sum(read) == 18 * replicas
    assert len([to for sender, to in cluster.requests_sent(ReadRecords) if sender == "n1"]) == 5


def test_keys_of_a_full_response_are_returned_before_the_rest_arrives() -> None:
    cluster, keys, _ = cluster_with_large_values(5)
    held: list[object] = []

    def hold_back(_: str, response: object) -> object:
        if isinstance(response, ReplicaReadResponse) and response.statuses is not None and not held:
            held.append(response)
            for node in ("n2", "n3"):
                cluster.hold(node, ReplicaReadRequest)
        return response

    cluster.alter = hold_back
    call_id = cluster.submit(GetRequest("default", keys, timeout_ms=300))
    cluster.run()
    assert get_response_of(cluster.responses_to(call_id)).entries == [0, 1, 2, 3]
    cluster.pass_ms(350)
    _, refused = cluster.responses_to(call_id)
    assert isinstance(refused, ErrorResponse)
    assert (refused.entries, refused.failure.kind) == ([4], ErrorKind.TIMEOUT)


def test_a_replica_that_fails_on_the_follow_up_request_is_replaced() -> None:
    cluster, keys, _ = cluster_with_large_values(5)

    def fail_after_first(node: str, response: object) -> object:
        if isinstance(response, ReplicaReadResponse) and response.statuses is not None:
            cluster.failing[node, ReplicaReadRequest] = FailureReason.CONNECTION_LOST
        return response

    cluster.alter = fail_after_first
    first, second = cluster.request(GetRequest("default", keys))
    assert isinstance(first, GetResponse)
    assert isinstance(second, GetResponse)
    assert (first.entries, second.entries) == ([0, 1, 2, 3], [4])
    assert len({to for _, to in cluster.requests_sent(ReplicaReadRequest)}) == 2


def test_a_late_full_response_causes_no_request_for_completed_keys() -> None:
    cluster, keys, _ = cluster_with_large_values(5)
    cluster.hold("n2", ReplicaReadRequest)
    cluster.hold("n3", ReplicaReadRequest)
    call_id = cluster.submit(GetRequest("default", keys))
    cluster.run()
    cluster.pass_ms(100)  # Wait for the hedge.
    cluster.release("n3")
    assert get_response_of([cluster.responses_to(call_id)[0]]).entries == [0, 1, 2, 3]
    assert len(cluster.responses_to(call_id)) == 2
    request_count = len(cluster.requests_sent(ReplicaReadRequest))
    cluster.release("n2")
    assert len(cluster.requests_sent(ReplicaReadRequest)) == request_count


# --- corruption in transit -------------------------------------------------------------------


def alter_records(change: Callable[[Record], Record], node: str) -> Callable[[str, object], object]:
    """Return an `alter` function that changes the records in one node's read responses."""

    def alter(replying: str, response: object) -> object:
        if replying != node or not isinstance(response, ReplicaReadResponse):
            return response
        return ReplicaReadResponse(response.statuses, [r and change(r) for r in response.records])

    return alter


def test_a_record_corrupted_in_transit_is_neither_merged_nor_counted() -> None:
    for node in ("n2", "n3"):
        cluster = warm_cluster()
        cluster.put(b"k", b"good", w=3)
        cluster.alter = alter_records(lambda r: replace(r, value_time=r.value_time + 1), node)
        assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
        assert set(values(cluster, b"k").values()) == {b"good"}


def test_corrupt_responses_from_two_replicas_fail_the_read() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"good", w=3)
    both = [alter_records(lambda r: replace(r, value=b"evil"), node) for node in ("n2", "n3")]
    cluster.alter = lambda node, response: both[1](node, both[0](node, response))
    assert failure_of(cluster.request(GetRequest("default", [b"k"]))).kind is ErrorKind.UNAVAILABLE


def test_a_record_of_another_key_is_rejected() -> None:
    evil = make_record(b"other", b"evil", 0, (START.wall_ms + 100) << 16, 5)
    for nodes, succeeds in ((("n2",), True), (("n2", "n3"), False)):
        cluster = warm_cluster()
        cluster.put(b"k", b"good", w=3)
        cluster.alter = lambda node, response, nodes=nodes: (
            ReplicaReadResponse(None, [evil])  # type: ignore[misc]
            if isinstance(response, ReplicaReadResponse) and node in nodes
            else response
        )
        parts = cluster.request(GetRequest("default", [b"k"]))
        if succeeds:
            assert value_of(parts) == b"good"
        else:
            assert failure_of(parts).kind is ErrorKind.UNAVAILABLE


def test_a_corrupt_response_does_not_count_as_a_copy_of_the_winner() -> None:
    # n2 has `old`, but its response is corrupted so that it appears to cover `new`.
    cluster = diverged_cluster("n1")
    later = 1 << 40
    cluster.alter = alter_records(
        lambda r: replace(r, value_time=r.value_time + later, expiry_time=r.expiry_time + later),
        "n2",
    )
    cluster.nodes["n1"].context.peers.reachability.mark_down("n3")  # Makes n1 choose n2 first.
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    call_id = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    assert cluster.responses_to(call_id) == []
    cluster.release("n3")
    assert value_of(cluster.responses_to(call_id)) == b"new"


# --- memory ----------------------------------------------------------------------------------


def test_a_finished_get_releases_its_value_before_the_deadline() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    value = b"v" * 1000
    cluster.put(b"k", value)
    cluster.pass_ms(3_000)
    assert value_of(cluster.request(GetRequest("default", [b"k"], timeout_ms=60_000))) == value
    assert value not in bytes_referenced_by(cluster.nodes["n1"])


def test_a_get_with_read_repair_or_a_failed_replica_releases_its_value() -> None:
    for failing in (
        None,
        ("n2", ReplicaReadRequest),
        ("n3", ReplicaReadRequest),
        ("n2", ReplicaWriteRequest),
        ("n3", ReplicaWriteRequest),
    ):
        cluster = diverged_cluster("n1")
        if failing is not None:
            cluster.failing[failing] = FailureReason.CONNECTION_LOST
        cluster.pass_ms(3_000)
        value = value_of(cluster.request(GetRequest("default", [b"k"], timeout_ms=60_000)))
        assert value == b"new"
        assert value not in bytes_referenced_by(cluster.nodes["n1"])


def test_an_unfinished_get_releases_its_value_at_the_deadline() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    value = b"v" * 1000
    cluster.put(b"k", value)
    cluster.pass_ms(3_000)
    cluster.hold("n2", ReplicaReadRequest)
    cluster.hold("n3", ReplicaReadRequest)
    cluster.request(GetRequest("default", [b"k"], timeout_ms=1_000))
    # Shows that the test can detect the value.
    assert value in bytes_referenced_by(cluster.nodes["n1"])
    cluster.pass_ms(1_100)
    assert value not in bytes_referenced_by(cluster.nodes["n1"])


@pytest.mark.slow
def test_reads_avoid_a_stalled_local_disk_until_it_recovers() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    cluster.put(b"k", b"v", w=3)
    cluster.hold_disk("n1")
    cluster.submit(GetRequest("default", [b"k"]))
    cluster.pass_ms(2 * limits.coordinator.SLOW_PEER_MS)
    for _ in range(10 * limits.coordinator.HEDGE_BURST_KEYS):
        assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"v"
    cluster.release_disk("n1")
    cluster.sent.clear()
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"v"
    assert any(
        isinstance(request.message, ReadRecords) for name, request in cluster.sent if name == "n1"
    )


def test_a_replica_with_a_disk_backlog_rejects_writes() -> None:
    cluster = warm_cluster()
    cluster.nodes["n1"].set_disk_backlogged(backlogged=True)
    put_response_of(cluster.put(b"k", b"v"))
    assert "n1" not in cluster.rows(b"k")
    cluster.nodes["n1"].set_disk_backlogged(backlogged=False)
    put_response_of(cluster.put(b"k", b"v", w=3))


def test_a_slow_replica_is_preferred_to_one_that_is_down() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    cluster.put(b"k", b"v", w=3)
    cluster.hold("n3")
    cluster.cut_pairs = {("n3", "n1"), ("n3", "n2")}
    cluster.pass_ms(8_000)  # n3 is now down and has unanswered heartbeats.
    context = cluster.nodes["n1"].context
    context.runtime.latency.start_request(
        "n2", 1, cluster.now.mono_ms - limits.coordinator.SLOW_PEER_MS
    )
    assert not context.peers.is_up("n3")
    cluster.sent.clear()
    for _ in range(3):  # Try every rotation of the replicas.
        assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"v"
    assert cluster.requests_sent(ReplicaReadRequest) == 3 * [("n1", "n2")]
