"""Tests for listing keys in order, page by page, across all shard groups."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import Record
from dynakv.errors import ErrorKind
from dynakv.node.coordinator import scan
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ExpireRequest,
    ListRequest,
    ListResponse,
    PutRequest,
)
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import (
    ReplicaScanRequest,
    ReplicaScanResponse,
    ReplicaWriteRequest,
)
from tests.support.cluster import (
    Cluster,
    bytes_referenced_by,
    diverged_cluster,
    failure_of,
    put_response_of,
    values,
    warm_cluster,
)


def cluster_with_keys(keys: int, nodes: int = 5) -> tuple[Cluster, list[bytes]]:
    """Return a cluster with `keys` keys spread over its groups and nodes, and the sorted keys."""
    cluster = Cluster(nodes, config={"cache_bytes_max": 0})
    names = [b"key%04d" % i for i in range(keys)]
    for i, name in enumerate(names):
        put_response_of(cluster.put(name, b"v%d" % i))
    cluster.sent.clear()
    return cluster, names


def write_many(cluster: Cluster, keys: int, value: bytes | None) -> list[bytes]:
    """Write the same value to many keys, with few requests. Return the sorted keys."""
    names = [b"key%04d" % i for i in range(keys)]
    for start in range(0, keys, limits.api.REQUEST_KEYS_MAX):
        batch = names[start : start + limits.api.REQUEST_KEYS_MAX]
        cluster.request(PutRequest("default", batch, [value] * len(batch), w=3))
    cluster.sent.clear()
    return names


def listed_of(parts: list[object]) -> ListResponse:
    (part,) = parts
    assert isinstance(part, ListResponse)
    assert part.entries == [0]
    return part


def page(cluster: Cluster, at: str = "n1", **options: object) -> ListResponse:
    return listed_of(cluster.request(ListRequest("default", **options), at))  # type: ignore[arg-type]


def keys_of(listed: ListResponse) -> list[bytes]:
    return [record.key for record in listed.records]


def pages(cluster: Cluster, at: str = "n1", **options: object) -> list[ListResponse]:
    """Read all pages of a list."""
    result = [page(cluster, at, **options)]
    while result[-1].next is not None:
        assert len(result) < 1_000
        result.append(page(cluster, at, after=result[-1].next, **options))
    return result


def all_keys(cluster: Cluster, at: str = "n1", **options: object) -> list[bytes]:
    return [key for listed in pages(cluster, at, **options) for key in keys_of(listed)]


# --- pages -----------------------------------------------------------------------------------


def test_pages_contain_every_key_once_and_in_order() -> None:
    cluster, names = cluster_with_keys(80)
    for at in cluster.nodes:
        for limit in (0, 1, 7, 80, 1_000):
            assert all_keys(cluster, at, limit=limit) == names


def test_each_node_gets_one_request_and_each_group_is_read_from_r_replicas() -> None:
    cluster, _ = cluster_with_keys(3)
    page(cluster)
    requests = [
        request for _, request in cluster.sent if isinstance(request.message, ReplicaScanRequest)
    ]
    assert len({request.to for request in requests}) == len(requests)
    placement = cluster.nodes["n1"].context.topology.by_name["default"]
    own = [group for group, is_replica in enumerate(placement.is_leaderless_replica) if is_replica]
    scanned = own + [group for request in requests for group in request.message.groups]  # type: ignore[attr-defined]
    assert sorted(scanned) == sorted([*range(64)] * placement.keyspace.read_quorum)


def test_a_page_ends_at_its_limit_and_the_next_continues_after_it() -> None:
    cluster, names = cluster_with_keys(10)
    first = page(cluster, limit=4)
    assert (keys_of(first), first.next) == (names[:4], names[3])
    second = page(cluster, limit=4, after=first.next)
    assert (keys_of(second), second.next) == (names[4:8], names[7])


def test_the_last_page_has_no_next_even_if_it_is_full() -> None:
    cluster, names = cluster_with_keys(8)
    for limit in (8, 9):
        last = page(cluster, limit=limit)
        assert (keys_of(last), last.next) == (names, None)


def test_an_empty_keyspace_returns_one_empty_page() -> None:
    assert page(Cluster()) == ListResponse([0], [], None)


def test_nonexistent_groups_return_one_empty_page() -> None:
    assert page(cluster_with_keys(3)[0], groups=[64, 99]) == ListResponse([0], [], None)


def test_a_page_ends_at_the_smallest_cursor_of_any_replica() -> None:
    # Keys beyond the end of another replica's page belong to a later page.
    cluster, names = cluster_with_keys(60)
    cursors = {"n2": names[40], "n3": names[20]}

    def shorten(node: str, response: object) -> object:
        if node not in cursors or not isinstance(response, ReplicaScanResponse):
            return response
        cursor = cursors[node]
        return ReplicaScanResponse(
            [record for record in response.records if record.key <= cursor], cursor
        )

    cluster.alter = shorten
    listed = page(cluster)
    assert (keys_of(listed), listed.next) == (names[:21], names[20])


def test_a_page_without_live_keys_has_a_cursor_if_more_keys_follow() -> None:
    cluster, names = cluster_with_keys(30)
    for name in names[:20]:
        cluster.put(name, None)
    seen = pages(cluster, limit=5)
    assert not seen[0].records
    assert seen[0].next is not None
    assert [key for listed in seen for key in keys_of(listed)] == names[20:]


def test_start_is_inclusive_and_end_and_after_are_exclusive() -> None:
    cluster, names = cluster_with_keys(10)
    assert all_keys(cluster, start=names[3]) == names[3:]
    assert all_keys(cluster, end=names[3]) == names[:3]
    assert all_keys(cluster, start=names[2], end=names[6], limit=1) == names[2:6]
    assert keys_of(page(cluster, after=names[6])) == names[7:]
    assert all_keys(cluster, start=names[5], end=names[5]) == []


def test_a_page_is_bounded_regardless_of_the_requested_limit() -> None:
    cluster = Cluster()
    names = write_many(cluster, limits.api.LIST_KEYS_MAX + 10, b"v")
    for limit in (0, limits.api.LIST_KEYS_MAX):
        first = page(cluster, limit=limit)
        assert keys_of(first) == names[: limits.api.LIST_KEYS_MAX]
        assert first.next == names[limits.api.LIST_KEYS_MAX - 1]


def test_keys_only_lists_the_same_keys_with_stamps_and_no_values() -> None:
    cluster, names = cluster_with_keys(20)
    cluster.put(names[4], None)
    full = pages(cluster, limit=6)
    bare = pages(cluster, limit=6, keys_only=True)
    for with_values, without in zip(full, bare, strict=True):
        assert with_values.next == without.next
        assert without.records == [
            replace(record, value=b"", checksum=other.checksum)
            for record, other in zip(with_values.records, without.records, strict=True)
        ]
    assert names[4] not in all_keys(cluster, keys_only=True)


def test_a_keys_only_page_is_not_limited_by_value_sizes() -> None:
    cluster = Cluster()
    names = [b"key%02d" % i for i in range(20)]
    for name in names:
        put_response_of(cluster.put(name, bytes(300 << 10)))
    listed = page(cluster, keys_only=True)
    assert (keys_of(listed), listed.next) == (names, None)
    assert keys_of(page(cluster)) == names[:1]


# --- merging ---------------------------------------------------------------------------------


def test_deleted_and_expired_keys_are_left_out() -> None:
    cluster, names = cluster_with_keys(6)
    cluster.put(names[1], None)
    cluster.put(names[2], b"v", ttls_ms=[100])
    cluster.put(names[3], b"v", ttls_ms=[60_000])
    assert all_keys(cluster) == [names[0], *names[2:]]
    cluster.pass_ms(150)
    assert all_keys(cluster) == [names[0], *names[3:]]


def test_tombstones_take_one_round_trip_per_page_and_equal_ones_are_not_merged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Cluster()
    write_many(cluster, 2_500, None)
    monkeypatch.delattr(scan, "merge_with_watermarks")
    assert all_keys(cluster, keys_only=True) == []
    assert len(cluster.requests_sent(ReplicaScanRequest)) == 3


def partly_written(value: bytes | None, on: str, **options: object) -> Cluster:
    """Return a cluster in which the key `k` has the value `old`, except on the node `on`."""
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    cluster.put(b"k", b"old", w=3)
    cluster.put(b"warm", None, w=3)
    others = [node for node in cluster.nodes if node != on]
    for node in others:
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(b"k", value, at=on, w=1, **options)
    cluster.failing.clear()
    cluster.sent.clear()
    return cluster


def test_a_tombstone_on_one_replica_hides_the_older_value_of_another() -> None:
    for on in ("n1", "n2"):
        cluster = partly_written(None, on)
        assert page(cluster).records == []
        assert values(cluster, b"k")["n1"] is values(cluster, b"k")["n2"] is None  # repaired


def test_an_expired_value_on_one_replica_hides_the_older_one_of_another() -> None:
    cluster = partly_written(b"short", "n2", ttls_ms=[100])
    cluster.pass_ms(200)
    assert page(cluster).records == []


def test_registers_of_different_replicas_are_merged() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    cluster.put(b"warm", None, w=3)
    cluster.put(b"k", b"old", w=3, ttls_ms=[60_000])
    for node in ("n1", "n3"):
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(b"k", b"new", at="n2", w=1, expiries_ms=[-1])
    cluster.failing.clear()
    (record,) = page(cluster).records
    assert record.value == b"new"
    assert record.expiry_ms > 0
    assert record.expiry_time < record.value_time


def test_stale_replicas_are_repaired_after_the_response() -> None:
    for newest in ("n1", "n2"):
        cluster = diverged_cluster(newest)
        stale = "n2" if newest == "n1" else "n1"
        if stale == "n2":
            cluster.hold("n2", ReplicaWriteRequest)
        call_id = cluster.submit(ListRequest("default", start=b"k", end=b"l"))
        cluster.run()
        (record,) = listed_of(cluster.responses_to(call_id)).records
        assert record.value == b"new"
        if stale == "n2":
            # The response did not wait for the repair.
            assert values(cluster, b"k")["n2"] == b"old"
            cluster.release("n2")
        assert values(cluster, b"k") == {"n1": b"new", "n2": b"new", "n3": b"old"}
        assert cluster.nodes["n1"].context.metrics.read_repairs == 1


def with_registers_apart() -> Cluster:
    """Return a cluster in which only n1 has the newest expiry of `k`, and only n2 its value."""
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    cluster.put(b"k", b"old", w=3)
    deadline = ExpireRequest("default", [b"k"], [60_000], w=1)
    value = PutRequest("default", [b"k"], [b"new"], expiries_ms=[KEEP_EXPIRY], w=1)
    for alone, write in (("n1", deadline), ("n2", value)):
        cluster.failing = {
            (node, ReplicaWriteRequest): FailureReason.CONNECTION_LOST
            for node in cluster.nodes
            if node != alone
        }
        cluster.request(write, alone)
    cluster.failing.clear()
    cluster.sent.clear()
    return cluster


def test_a_keys_only_list_repairs_nothing() -> None:
    for cluster in (diverged_cluster("n1"), diverged_cluster("n2"), with_registers_apart()):
        before = cluster.rows(b"k")
        for at in cluster.nodes:
            assert b"k" in keys_of(page(cluster, at, keys_only=True))
        cluster.pass_ms(100)
        assert cluster.requests_sent(ReplicaWriteRequest) == []
        assert cluster.rows(b"k") == before


# --- replicas that fail ----------------------------------------------------------------------


def test_with_one_node_down_the_spare_replicas_serve_its_groups() -> None:
    for down in ("n2", "n5"):
        cluster, names = cluster_with_keys(60)
        cluster.unreachable.add(down)
        assert all_keys(cluster, limit=11) == names
        cluster.pass_ms(1_200)  # The heartbeats have detected the failure.
        cluster.sent.clear()
        assert all_keys(cluster, limit=11) == names
        assert down not in [to for _, to in cluster.requests_sent(ReplicaScanRequest)]


def test_every_failure_reason_switches_to_the_spare_replicas() -> None:
    for reason in FailureReason:
        cluster, names = cluster_with_keys(40)
        cluster.failing["n4", ReplicaScanRequest] = reason
        assert all_keys(cluster) == names


def test_a_list_fails_if_any_group_has_too_few_replicas() -> None:
    cluster, _ = cluster_with_keys(10)
    cluster.unreachable |= {"n4", "n5"}
    failure = failure_of(cluster.request(ListRequest("default")))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert failure.reason == (
        "too few replicas answered: a list needs 2 of 3 replicas of every shard group"
        " (keyspace default)"
    )


def test_a_page_of_a_recovering_group_is_served_by_another_replica() -> None:
    for node in ("n1", "n2", "n3"):
        cluster, names = cluster_with_keys(20, nodes=3)
        cluster.pass_ms(100)
        cluster.lose_row(node, names[7])
        listed = page(cluster)
        assert keys_of(listed) == names
        assert listed.records[7].value == b"v7"


def test_a_list_succeeds_while_each_replica_recovers_another_group() -> None:
    cluster, names = cluster_with_keys(20, nodes=3)
    for node, name in zip(cluster.nodes, names, strict=False):
        cluster.lose_row(node, name)
    assert keys_of(page(cluster)) == names


def test_two_recovering_replicas_fail_the_list_with_advice() -> None:
    cluster, names = cluster_with_keys(20, nodes=3)
    cluster.lose_row("n1", names[3])
    cluster.lose_row("n2", names[3])
    failure = failure_of(cluster.request(ListRequest("default")))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert "accept-data-loss --node n1" in failure.reason


def alter_records(change: Callable[[Record], Record], node: str) -> Callable[[str, object], object]:
    def alter(replying: str, response: object) -> object:
        if replying != node or not isinstance(response, ReplicaScanResponse):
            return response
        return ReplicaScanResponse([change(record) for record in response.records], response.next)

    return alter


def test_a_page_corrupted_in_transit_is_served_by_another_replica() -> None:
    for node in ("n2", "n3"):
        cluster, _ = cluster_with_keys(10, nodes=3)
        cluster.alter = alter_records(
            lambda r: replace(r, value=b"evil", value_time=r.value_time + 1), node
        )
        assert {record.value for record in page(cluster).records} == {b"v%d" % i for i in range(10)}


# --- time ------------------------------------------------------------------------------------


def test_a_list_is_refused_while_the_clock_is_out_of_sync() -> None:
    cluster, _ = cluster_with_keys(3)
    cluster.skew_ms["n1"] = 3_600_000
    cluster.run()
    cluster.sent.clear()
    failure = failure_of(cluster.request(ListRequest("default")))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert failure.reason.startswith("the clock of node n1 is out of sync")
    assert cluster.requests_sent(ReplicaScanRequest) == []


def test_a_list_times_out_at_the_deadline_and_ignores_later_responses() -> None:
    cluster, _ = cluster_with_keys(10)
    cluster.hold("n3", ReplicaScanRequest)
    cluster.hold("n4", ReplicaScanRequest)  # Some groups have replicas on both nodes.
    call_id = cluster.submit(ListRequest("default", timeout_ms=300))
    cluster.run()
    cluster.pass_ms(250)
    assert cluster.responses_to(call_id) == []
    cluster.pass_ms(100)
    assert failure_of(cluster.responses_to(call_id)).kind is ErrorKind.TIMEOUT
    cluster.release("n3")
    cluster.release("n4")
    assert len(cluster.responses_to(call_id)) == 1
    assert len(cluster.nodes["n1"].context.runtime._requests) == 0


def test_a_silent_replica_is_replaced_and_avoided_for_the_next_page() -> None:
    for nodes in (3, 5):
        cluster, names = cluster_with_keys(40, nodes)
        cluster.hold("n2", ReplicaScanRequest)
        call_id = cluster.submit(ListRequest("default", timeout_ms=2_000))
        cluster.run()
        assert cluster.held_requests["n2"]
        assert cluster.responses_to(call_id) == []
        cluster.pass_ms(550)
        assert keys_of(listed_of(cluster.responses_to(call_id))) == names
        assert cluster.nodes["n1"].context.peers.is_up("n2")
        cluster.sent.clear()
        assert keys_of(page(cluster)) == names
        assert ("n1", "n2") not in cluster.requests_sent(ReplicaScanRequest)


def test_the_failure_of_an_already_replaced_replica_is_harmless() -> None:
    cluster, names = cluster_with_keys(10, nodes=3)
    cluster.hold("n2", ReplicaScanRequest)
    cluster.hold("n3", ReplicaScanRequest)
    call_id = cluster.submit(ListRequest("default", timeout_ms=2_000))
    cluster.pass_ms(550)
    cluster.fail_held("n2", FailureReason.CONNECTION_LOST)
    assert cluster.responses_to(call_id) == []
    cluster.release("n3")
    assert keys_of(listed_of(cluster.responses_to(call_id))) == names


def test_a_finished_list_releases_its_values_and_cancels_repairs_at_the_deadline() -> None:
    cluster = diverged_cluster("n1")
    cluster.pass_ms(3_000)
    cluster.hold("n2", ReplicaWriteRequest)
    (record,) = page(cluster, start=b"k", end=b"l", timeout_ms=1_000).records
    assert record.value is not None
    cluster.pass_ms(10)
    assert record.value not in bytes_referenced_by(cluster.nodes["n1"])
    assert len(cluster.nodes["n1"].context.runtime._requests) == 1  # The read repair of n2.
    cluster.pass_ms(1_100)
    assert len(cluster.nodes["n1"].context.runtime._requests) == 0
