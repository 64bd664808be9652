"""Tests of the bound on the values that a node's reads and lists hold."""

import pytest

from dynakv import limits
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ErrorResponse, GetRequest, GetResponse, ListRequest
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaScanRequest
from tests.support.cluster import Cluster, bytes_referenced_by, warm_cluster
from tests.support.raft_cluster import RaftNodes

SIZE = 20_000
VALUES = {b"k%02d" % i: b"%02d" % i + bytes(SIZE - 2) for i in range(40)}
KEYS = list(VALUES)
BUDGET_VALUES = 6


def fill(cluster: Cluster, **options: object) -> Cluster:
    for key, value in VALUES.items():
        cluster.put(key, value, **options)  # type: ignore[arg-type]
    cluster.nodes["n1"].context.read_budget.bytes_max = BUDGET_VALUES * SIZE
    return cluster


def held_values(cluster: Cluster) -> int:
    return sum(len(found) == SIZE for found in bytes_referenced_by(cluster.nodes["n1"]))


def found_values(parts: list[object]) -> list[bytes | None]:
    found: list[tuple[int, bytes | None]] = []
    for part in parts:
        assert isinstance(part, GetResponse), part
        found += zip(part.entries, [r.value if r else None for r in part.records], strict=True)
    return [value for _, value in sorted(found)]


@pytest.mark.parametrize("keys_per_request", [1, len(KEYS)])
@pytest.mark.parametrize("level", [ConsistencyLevel.QUORUM, ConsistencyLevel.ALL])
def test_reads_that_wait_for_replicas_stay_within_the_budget_and_then_finish(
    keys_per_request: int, level: ConsistencyLevel
) -> None:
    cluster = fill(warm_cluster(config={"cache_bytes_max": 0}), w=3)
    for peer in ("n2", "n3"):
        cluster.hold(peer, ReplicaReadRequest)
    calls = []
    for start in range(0, len(KEYS), keys_per_request):
        calls.append(
            cluster.submit(GetRequest("default", KEYS[start : start + keys_per_request], level))
        )
        cluster.run()
    cluster.pass_ms(100)
    assert held_values(cluster) == BUDGET_VALUES
    cluster.release("n2")
    cluster.release("n3")
    cluster.pass_ms(500)
    found = [value for call in calls for value in found_values(cluster.responses_to(call))]
    assert found == list(VALUES.values())
    assert cluster.nodes["n1"].context.read_budget.used_bytes == held_values(cluster) == 0


def test_many_gets_of_one_cached_value_do_not_wait_for_the_budget() -> None:
    cluster = fill(warm_cluster(), w=3)
    parts = cluster.request(GetRequest("default", KEYS[:1] * 100))
    assert found_values(parts) == [VALUES[KEYS[0]]] * 100


def test_small_values_are_read_while_the_budget_is_used_up_until_a_deadline() -> None:
    cluster = fill(warm_cluster(), w=3)
    cluster.put(b"small", b"v", w=3)
    cluster.hold("n3", ReplicaReadRequest)
    cluster.request(GetRequest("default", KEYS, ConsistencyLevel.ALL))
    budget = cluster.nodes["n1"].context.read_budget
    assert budget.is_used_up
    call = cluster.submit(GetRequest("default", [b"small"]))
    cluster.pass_ms(200)
    assert found_values(cluster.responses_to(call)) == [b"v"]
    cluster.pass_ms(limits.defaults.REQUEST_TIMEOUT_MS)
    assert budget.used_bytes == 0


def test_stale_replicas_are_repaired_although_the_values_exceed_the_budget() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    for key in KEYS:
        cluster.put(key, bytes(SIZE), w=3)
    cluster.unreachable.add("n1")
    fill(cluster, at="n2")
    cluster.unreachable.clear()
    call = cluster.submit(GetRequest("default", KEYS, ConsistencyLevel.ALL))
    cluster.pass_ms(1_000)
    assert found_values(cluster.responses_to(call)) == list(VALUES.values())
    assert all(cluster.rows(key)["n1"] == cluster.rows(key)["n2"] for key in KEYS)
    assert cluster.nodes["n1"].context.read_budget.used_bytes == 0


def test_lists_beyond_the_budget_are_rejected() -> None:
    cluster = fill(warm_cluster(), w=3)
    for peer in ("n2", "n3"):
        cluster.hold(peer, ReplicaScanRequest)
    assert cluster.request(ListRequest("default")) == []
    (rejected,) = cluster.request(ListRequest("default"))
    assert isinstance(rejected, ErrorResponse)
    assert rejected.failure.kind is ErrorKind.EXHAUSTED
    cluster.release("n2")
    cluster.release("n3")
    assert cluster.nodes["n1"].context.read_budget.used_bytes == 0


def test_a_raft_list_keeps_only_the_records_that_can_be_on_its_page() -> None:
    nodes = RaftNodes(groups=16)
    for key in KEYS:
        nodes.put(key, bytes(limits.storage.PAGE_BYTES_MAX))
    budget = nodes.nodes["n1"].context.read_budget
    budget.bytes_max = 3 * limits.storage.PAGE_BYTES_MAX
    (page,) = nodes.request(ListRequest("default"))
    assert [record.key for record in page.records] == KEYS[:1]  # type: ignore[attr-defined]
    assert budget.used_bytes == 0


@pytest.mark.parametrize("max_age_ms", [None, 60_000])
def test_a_raft_leader_passes_on_large_values_in_parts(max_age_ms: int | None) -> None:
    nodes = RaftNodes(groups=1, config={"cache_bytes_max": 0})
    value = bytes(limits.coordinator.READ_RESPONSE_BYTES_MAX // 4)
    nodes.put(b"k", value)
    get = GetRequest("default", [b"k"] * 20, max_age_ms=max_age_ms)
    parts = nodes.request(get, nodes.leader(b"k"))
    assert found_values(parts) == [value] * 20
    assert len(parts) >= 4
