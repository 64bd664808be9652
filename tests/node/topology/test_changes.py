"""Tests that a layout change is atomic, and durable on all members before it succeeds."""

from collections import deque
from random import Random

import pytest

from dynakv.core.store.cache import MISS
from dynakv.core.topology.keyspace_changes import (
    AlterKeyspace,
    CreateKeyspace,
    DropKeyspace,
    KeyspaceChange,
)
from dynakv.core.topology.layout import ConsistencyLevel, KeyspaceSettings, Layout, encode
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ChangeResponse, ErrorResponse, GetRequest, PutRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.messages.topology import (
    FetchLayoutRequest,
    ProposeLayoutRequest,
    PushLayoutRequest,
    PushLayoutResponse,
)
from tests.support.cluster import Cluster, failure_of, put_response_of, value_of, warm_cluster

NODES = ("n1", "n2", "n3")


def led_by_n1() -> Cluster:
    """Return a warmed cluster of three nodes whose meta leader is n1."""
    cluster = warm_cluster()
    cluster.move_meta_leader("n1")
    return cluster


def create(name: str = "x", **settings: object) -> CreateKeyspace:
    return CreateKeyspace(KeyspaceSettings(name, groups=16, **settings))  # type: ignore[arg-type]


def changed_of(parts: list[object]) -> ChangeResponse:
    (part,) = parts
    assert isinstance(part, ChangeResponse), part
    return part


def epochs(cluster: Cluster) -> list[int]:
    return [cluster.nodes[node].layout.epoch for node in NODES]


def agreed_layout(cluster: Cluster) -> Layout:
    """Assert that all nodes have applied and persisted the same layout, and return it."""
    layout = cluster.nodes["n1"].layout
    for node in NODES:
        assert cluster.nodes[node].layout == layout
        assert cluster.disks[node].layout == encode(layout)
    return layout


def nodes_with_key(cluster: Cluster, key: bytes) -> list[str]:
    """Return the nodes that store a row with this key in any keyspace."""
    return [n for n, disk in cluster.disks.items() if any(w[2] == key for w in disk.rows)]


def names(layout: Layout) -> list[str]:
    return [keyspace.settings.name for keyspace in layout.keyspaces]


@pytest.mark.parametrize("at", NODES)
def test_any_node_accepts_a_change_and_responds_when_all_have_persisted_it(at: str) -> None:
    cluster = led_by_n1()
    changed = changed_of(cluster.request(create(), at))
    layout = agreed_layout(cluster)
    assert changed.epoch == layout.epoch == 2
    keyspace = layout.keyspace("x")
    assert keyspace is not None
    assert keyspace.keyspace_id == changed.keyspace_id
    for node in NODES:
        put_response_of(cluster.request(PutRequest("x", [b"k"], [node.encode()]), node))
        assert value_of(cluster.request(GetRequest("x", [b"k"]), node)) == node.encode()
    assert {where[0] for where in cluster.disks["n2"].rows if where[2] == b"k"} == {
        changed.keyspace_id
    }


@pytest.mark.parametrize("slow", NODES)
def test_there_is_no_response_before_every_disk_has_the_layout(slow: str) -> None:
    cluster = led_by_n1()
    cluster.hold_disk(slow)
    call = cluster.submit(create(), "n2")
    cluster.run()
    assert cluster.responses_to(call) == []
    assert cluster.nodes[slow].layout.epoch == 1
    cluster.release_disk(slow)
    assert changed_of(cluster.responses_to(call)).epoch == 2
    agreed_layout(cluster)


def test_the_meta_leader_pushes_no_layout_before_it_is_durable() -> None:
    cluster = led_by_n1()
    cluster.hold_disk("n1")
    cluster.submit(create(), "n1")
    cluster.run()
    assert cluster.requests_sent(PushLayoutRequest) == []
    cluster.restart("n1")  # The write had not reached its disk.
    cluster.pass_ms(2_000)
    cluster.pass_ms(3_000)
    # The followers have the entry, so it is committed anyway.
    before = names(agreed_layout(cluster))
    changed_of(cluster.request(create("y"), "n1"))
    assert names(agreed_layout(cluster)) == [*before, "y"] == ["default", "x", "y"]


def test_a_change_completes_after_the_meta_leader_crashes_before_pushing_it() -> None:
    cluster = led_by_n1()
    cluster.hold("n2", PushLayoutRequest)
    cluster.hold("n3", PushLayoutRequest)
    cluster.failing["n1", FetchLayoutRequest] = FailureReason.CONNECTION_LOST
    cluster.submit(create(), "n1")
    cluster.run()
    assert epochs(cluster) == [2, 1, 1]
    cluster.failing.clear()
    cluster.held_requests.clear()  # Its messages are lost in the crash.
    cluster.restart("n1")
    cluster.pass_ms(2_000)
    assert agreed_layout(cluster).epoch == 2
    assert names(agreed_layout(cluster)) == ["default", "x"]


def test_a_member_that_crashed_before_it_confirmed_is_brought_up_to_date() -> None:
    cluster = led_by_n1()
    cluster.hold_disk("n3")
    call = cluster.submit(create(), "n1")
    cluster.run()
    cluster.restart("n3")
    cluster.pass_ms(1_500)
    assert agreed_layout(cluster).epoch == 2
    assert changed_of(cluster.responses_to(call)).epoch == 2


def test_layouts_and_epochs_survive_a_restart_of_all_nodes() -> None:
    cluster = led_by_n1()
    changed_of(cluster.request(create(), "n3"))
    for node in NODES:
        cluster.restart(node)
    cluster.pass_ms(200)
    assert agreed_layout(cluster).epoch == 2
    put_response_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n2"))


def failure_of_change(cluster: Cluster, change: KeyspaceChange, at: str = "n1") -> Failure:
    return failure_of(cluster.request(change, at))


def test_invalid_settings_are_reported_even_while_a_member_is_down() -> None:
    cluster = led_by_n1()
    cluster.unreachable.add("n3")
    cluster.pass_ms(1_200)
    failure = failure_of_change(cluster, create(replicas=0), "n2")
    assert (failure.kind, failure.reason) == (
        ErrorKind.INVALID,
        "replicas must be between 1 and 16, not 0",
    )


def test_a_change_is_unavailable_if_the_meta_leader_is_unreachable() -> None:
    cluster = led_by_n1()
    cluster.failing["n1", ProposeLayoutRequest] = FailureReason.UNREACHABLE
    failure = failure_of_change(cluster, create(), "n2")
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert "the meta leader, node n1, is down" in failure.reason


def test_a_change_that_times_out_has_an_unknown_outcome_and_continues() -> None:
    cluster = led_by_n1()
    cluster.hold_disk("n3")
    call = cluster.submit(CreateKeyspace(KeyspaceSettings("x"), timeout_ms=1_000), "n2")
    cluster.pass_ms(1_200)
    failure = failure_of(cluster.responses_to(call))
    assert failure.kind is ErrorKind.UNKNOWN
    assert "layout epoch 2 was created, but is not confirmed by n3 yet" in failure.reason
    failure = failure_of_change(cluster, create("y"))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert "member n3 has layout epoch 1 and has not fetched epoch 2 yet" in failure.reason
    cluster.release_disk("n3")
    cluster.pass_ms(1_200)
    assert names(agreed_layout(cluster)) == ["default", "x"]


def test_a_lost_response_is_an_unknown_outcome() -> None:
    cluster = led_by_n1()
    cluster.failing["n1", ProposeLayoutRequest] = FailureReason.CONNECTION_LOST
    assert failure_of_change(cluster, create(), "n2").kind is ErrorKind.UNKNOWN


def test_concurrent_changes_are_applied_one_at_a_time() -> None:
    cluster = led_by_n1()
    calls = [cluster.submit(create(f"k{i}"), NODES[i % 3]) for i in range(6)]
    cluster.run()
    assert sorted(changed_of(cluster.responses_to(call)).epoch for call in calls) == list(
        range(2, 8)
    )
    assert len(agreed_layout(cluster).keyspaces) == 7


def test_only_one_of_two_changes_for_the_same_epoch_is_applied() -> None:
    cluster = led_by_n1()
    settings = [KeyspaceSettings(name, groups=16) for name in ("a", "b")]
    calls = [cluster.submit(CreateKeyspace(s, if_epoch=1), "n2") for s in settings]
    cluster.run()
    kinds = [type(cluster.responses_to(call)[0]) for call in calls]
    assert kinds == [ChangeResponse, ErrorResponse]
    assert failure_of(cluster.responses_to(calls[1])).kind is ErrorKind.PRECONDITION
    assert names(agreed_layout(cluster)) == ["a", "default"]


def test_changes_above_the_queue_limit_are_rejected_immediately() -> None:
    cluster = led_by_n1()
    cluster.hold_disk("n2")
    calls = [cluster.submit(create(f"k{i}"), "n1") for i in range(18)]
    cluster.run()
    failure = failure_of(cluster.responses_to(calls[-1]))
    assert failure.kind is ErrorKind.EXHAUSTED
    cluster.pass_ms(2_200)
    kinds = [failure_of(cluster.responses_to(call)).kind for call in calls[:-1]]
    assert kinds == [ErrorKind.UNKNOWN] + [ErrorKind.UNAVAILABLE] * 16


def test_a_recreated_keyspace_is_empty_and_the_old_rows_are_deleted() -> None:
    cluster = led_by_n1()
    changed_of(cluster.request(create(), "n2"))
    put_response_of(cluster.request(PutRequest("x", [b"k"], [b"old"]), "n3"))
    assert value_of(cluster.request(GetRequest("x", [b"k"]), "n1")) == b"old"
    assert len(nodes_with_key(cluster, b"k")) >= 2
    changed_of(cluster.request(DropKeyspace("x"), "n3"))
    assert failure_of_change(cluster, DropKeyspace("x")).kind is ErrorKind.INVALID
    assert failure_of(cluster.request(GetRequest("x", [b"k"]), "n2")).kind is ErrorKind.INVALID
    changed_of(cluster.request(create(), "n2"))
    for node in NODES:
        assert value_of(cluster.request(GetRequest("x", [b"k"]), node)) is None
    cluster.pass_ms(500)
    assert nodes_with_key(cluster, b"k") == []


def test_altered_settings_apply_immediately_on_every_node() -> None:
    cluster = led_by_n1()
    changed_of(
        cluster.request(AlterKeyspace("default", ConsistencyLevel.ALL, default_ttl_ms=60_000), "n2")
    )
    cluster.unreachable.add("n3")
    # The default level is now ALL.
    assert failure_of(cluster.put(b"k", b"v")).kind is not ErrorKind.INVALID
    cluster.unreachable.clear()
    cluster.pass_ms(1_200)
    put_response_of(cluster.put(b"k", b"v"))
    record = cluster.get(b"k", at="n3")
    assert record is not None
    assert record.expiry_ms == (record.value_time >> 16) + 60_000


def test_other_keyspaces_are_served_at_every_step_of_a_change() -> None:
    cluster = led_by_n1()
    for change in (create(), AlterKeyspace("x", ConsistencyLevel.ONE), DropKeyspace("x")):
        for slow in NODES:
            cluster.hold_disk(slow)
        call = cluster.submit(change, "n2")
        for slow in NODES:
            cluster.run()
            puts = [cluster.submit(PutRequest("default", [b"k"], [b"v"]), node) for node in NODES]
            cluster.release_disk(slow)
            answers = [cluster.responses_to(put) for put in puts]
            assert not any(isinstance(part, ErrorResponse) for parts in answers for part in parts)
        cluster.run()
        changed_of(cluster.responses_to(call))
        for node in NODES:
            assert value_of(cluster.request(GetRequest("default", [b"k"]), node)) == b"v"


def test_a_node_with_an_old_layout_reports_an_unknown_keyspace_as_unavailable() -> None:
    cluster = led_by_n1()
    cluster.hold_disk("n3")
    cluster.submit(create(), "n1")
    cluster.run()
    failure = failure_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n3"))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert "whose layout has epoch 1 while the newest has epoch 2" in failure.reason
    cluster.release_disk("n3")
    put_response_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n3"))
    assert (
        failure_of(cluster.request(PutRequest("y", [b"k"], [b"v"]), "n3")).kind is ErrorKind.INVALID
    )


def test_a_node_with_an_old_layout_reports_the_wrong_mode_as_unavailable() -> None:
    cluster = led_by_n1()
    stale_read = GetRequest("default", [b"k"], max_age_ms=1_000)  # It needs a Raft keyspace.
    cluster.hold_disk("n3")
    cluster.submit(create(), "n1")
    cluster.run()
    assert failure_of(cluster.request(stale_read, "n3")).kind is ErrorKind.UNAVAILABLE
    cluster.release_disk("n3")
    assert failure_of(cluster.request(stale_read, "n3")).kind is ErrorKind.PRECONDITION


def test_a_node_that_just_started_reports_an_unknown_keyspace_as_unavailable() -> None:
    cluster = led_by_n1()
    cluster.unreachable |= set(NODES)
    cluster.restart("n3")
    failure = failure_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n3"))
    assert failure.kind is ErrorKind.UNAVAILABLE


def test_a_write_fails_while_the_other_replicas_do_not_know_the_keyspace() -> None:
    cluster = led_by_n1()
    cluster.hold("n2", PushLayoutRequest)
    cluster.hold("n3", PushLayoutRequest)
    cluster.failing["n1", FetchLayoutRequest] = FailureReason.CONNECTION_LOST
    cluster.submit(create(), "n1")
    cluster.run()
    assert epochs(cluster) == [2, 1, 1]
    failure = failure_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n1"))
    assert failure.kind in (ErrorKind.UNAVAILABLE, ErrorKind.UNKNOWN)


def test_stale_conflicting_and_malformed_layouts_are_not_applied() -> None:
    cluster = led_by_n1()
    changed_of(cluster.request(create(), "n1"))
    node, layout = cluster.nodes["n2"], cluster.nodes["n2"].layout
    other = Cluster(3)
    changed_of(other.request(create("z"), "n1"))
    stale = encode(Cluster(3).nodes["n1"].layout)
    foreign = encode(Cluster(4).nodes["n1"].layout)
    twin = encode(other.nodes["n1"].layout)
    for call, (raw, reply) in enumerate(
        [
            (stale, PushLayoutResponse(2)),
            (foreign, PeerFailure(FailureReason.CLUSTER_MISMATCH)),
            (twin, PeerFailure(FailureReason.CLUSTER_MISMATCH)),
            (b"\xc1", PeerFailure(FailureReason.UNSUPPORTED)),
        ]
    ):
        node.handle_request(900 + call, PushLayoutRequest(raw), cluster.now, "n1")
        cluster.run()
        assert cluster.responses_to(900 + call) == [reply]
    assert node.layout == layout


def test_the_cached_rows_of_a_dropped_keyspace_are_evicted() -> None:
    cluster = led_by_n1()
    keyspace_id = changed_of(cluster.request(create(), "n1")).keyspace_id
    put_response_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n1"))
    caches = [cluster.nodes[node].context.store.cache for node in NODES]
    assert all(cache.get(keyspace_id, b"k") is not MISS for cache in caches)
    changed_of(cluster.request(DropKeyspace("x"), "n1"))
    assert all(cache.get(keyspace_id, b"k") is MISS for cache in caches)
    assert all(cache.get(cluster.keyspace_id, b"warm") is not MISS for cache in caches)


def test_a_node_keeps_no_reference_to_a_dropped_keyspace() -> None:
    cluster = warm_cluster(config={"gc_interval_ms": 200, "merkle_checkpoint_delay_ms": 500})
    for node in NODES:
        cluster.nodes[node].repair_scheduler.repair()
    keyspace_id = changed_of(cluster.request(create(), "n1")).keyspace_id
    put_response_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n1"))
    cluster.nodes["n2"].repair_scheduler.repair(keyspace_id)
    cluster.pass_ms(3_000)  # Anti-entropy, Merkle checkpoints and tombstone GC have run.
    context = cluster.nodes["n2"].context
    assert context.store.pending_writes.has_checkpoint(
        keyspace_id, context.topology.by_id[keyspace_id].groups_of([b"k"])[0]
    )
    assert [of for of in context.tasks.last_exchanges if of[0] == keyspace_id]
    changed_of(cluster.request(DropKeyspace("x"), "n1"))
    cluster.pass_ms(1_000)
    for node in NODES:
        assert str(keyspace_id) not in str(_plain(cluster.nodes[node], set()))
        assert f"{keyspace_id:016x}" not in str(list(cluster.disks[node].metadata))


def _plain(value: object, seen: set[int]) -> object:
    """Return everything that is reachable from a DynaKV object, as nested lists of plain values."""
    if isinstance(value, str | bytes | int | float | None):
        return value
    if id(value) in seen:
        return "..."
    seen.add(id(value))
    if isinstance(value, dict):
        return [(_plain(k, seen), _plain(v, seen)) for k, v in value.items()]
    if isinstance(value, list | tuple | set | deque):
        return [_plain(item, seen) for item in value]
    names = [name for of in type(value).__mro__ for name in getattr(of, "__slots__", ())]
    names += list(getattr(value, "__dict__", ()))
    if not type(value).__module__.startswith("dynakv"):
        return ""
    return [_plain(getattr(value, name, None), seen) for name in names]


def test_a_pending_write_to_a_dropped_keyspace_is_also_deleted() -> None:
    cluster = led_by_n1()
    keyspace_id = changed_of(cluster.request(create(), "n1")).keyspace_id
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.request(PutRequest("x", [b"k"], [b"v"]), "n1")
    cluster.hold_disk("n3")
    cluster.release("n3")
    call = cluster.submit(DropKeyspace("x"), "n1")
    cluster.run()
    cluster.release_disk("n3")
    changed_of(cluster.responses_to(call))
    cluster.release("n2")
    cluster.pass_ms(500)
    assert [where for where in cluster.disks["n3"].rows if where[0] == keyspace_id] == []
    assert nodes_with_key(cluster, b"k") == []


def test_a_single_node_can_change_its_keyspaces() -> None:
    cluster = warm_cluster(1, replicas=1)
    assert changed_of(cluster.request(create(), "n1")).epoch == 2
    put_response_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n1"))


def test_keyspace_ids_are_random() -> None:
    found = []
    for seed in (1, 2):
        cluster = led_by_n1()
        cluster.nodes["n1"].context.runtime.random = Random(seed)
        found.append(changed_of(cluster.request(create(), "n1")).keyspace_id)
    assert found[0] != found[1]


def test_an_invalid_timeout_is_rejected() -> None:
    cluster = led_by_n1()
    failure = failure_of_change(cluster, CreateKeyspace(KeyspaceSettings("x"), timeout_ms=60_001))
    assert failure.kind is ErrorKind.INVALID
    assert failure.reason == "timeout is 60001 ms: 1 to 60000 is allowed"
