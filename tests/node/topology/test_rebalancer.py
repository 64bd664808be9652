"""Tests for joining, removing and replacing members while the cluster serves requests."""

import pytest

from dynakv.core.store import metadata
from dynakv.core.topology.changes import ChangeRing, RevertRing
from dynakv.core.topology.layout import (
    ConsistencyLevel,
    Join,
    Layout,
    Leave,
    Member,
    NodeId,
    Replace,
    SetWeight,
    encode,
)
from dynakv.node.messages.client import ChangeResponse, ErrorResponse, GetRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import MerkleCompareRequest
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.messages.topology import RebalanceStatusRequest
from tests.support.cluster import Cluster, Disk, failure_of, put_response_of, value_of, warm_cluster

KEYS = [b"key%d" % i for i in range(150)]


def new_member(node_id: str) -> Member:
    return Member(NodeId(node_id), f"127.0.0.1:{node_id[1:]}")


def apply(cluster: Cluster, *changes: object, at: str = "n1", force: bool = False) -> None:
    (changed,) = cluster.request(ChangeRing(changes, apply=True, force=force), at)  # type: ignore[arg-type]
    assert isinstance(changed, ChangeResponse), changed


def finish(cluster: Cluster, seconds: int = 60) -> Layout:
    """Advance time until the ring change has finished on every node."""
    for _ in range(seconds):
        layout = cluster.nodes["n1"].layout
        here = {node.layout.epoch for name, node in cluster.nodes.items() if name not in GONE}
        if layout.change is None and here == {layout.epoch}:
            return layout
        cluster.pass_ms(1_000)
    raise AssertionError(f"the change has not finished after {seconds} s: {layout}")


GONE: set[str] = set()


@pytest.fixture(autouse=True)
def _reset_gone_nodes() -> None:
    GONE.clear()


def filled_cluster(nodes: int = 3, **config: object) -> Cluster:
    cluster = warm_cluster(nodes, config={"repair_pause_ms": 0, **config})
    for key in KEYS:
        put_response_of(cluster.put(key, b"v" + key))
    return cluster


def assert_all_keys_placed(cluster: Cluster, at: str = "n1", keys: list[bytes] = KEYS) -> None:
    """Assert that a quorum read finds each key, and that exactly its replicas store it."""
    for key in keys:
        record = cluster.get(key, at)
        assert record is not None
        assert record.value == b"v" + key
        assert set(cluster.rows(key)) == set(cluster.replicas_of(key))


def test_a_joining_node_gets_its_quota_and_the_others_hand_off_their_rows() -> None:
    cluster = filled_cluster()
    apply(cluster, Join(new_member("n4")))
    cluster.admit("n4")
    layout = finish(cluster)
    assert [m.node_id for m in layout.members] == ["n1", "n2", "n3", "n4"]
    is_replica = cluster.nodes["n4"].context.topology.by_name["default"].is_leaderless_replica
    assert 40 <= sum(is_replica) <= 56  # About three quarters of the 64 groups.
    cluster.pass_ms(5_000)
    assert_all_keys_placed(cluster, "n4")


def test_a_leaving_node_hands_off_its_rows_first() -> None:
    cluster = filled_cluster(4)
    apply(cluster, Leave(NodeId("n2")), at="n3")
    GONE.add("n2")
    layout = finish(cluster)
    assert [m.node_id for m in layout.members] == ["n1", "n3", "n4"]
    del cluster.nodes["n2"]
    assert not cluster.disks["n2"].rows
    assert_all_keys_placed(cluster, "n3")


@pytest.mark.slow
def test_each_change_starts_immediately_even_under_client_load() -> None:
    cluster = filled_cluster(5)
    for gone in ("n5", "n4"):
        cluster.events.clear()
        apply(cluster, Leave(NodeId(gone)))
        cluster.nodes["n1"].context.runtime.throttle.requests += 1_000_000
        cluster.pass_ms(1_000)
        assert [entry for entry in cluster.events if entry.event == "rebalance_progress"]
        finish(cluster)
        cluster.pass_ms(20_000)
        GONE.add(gone)


def test_a_removed_node_receives_the_layout_that_removes_it() -> None:
    cluster = filled_cluster(4)
    apply(cluster, Leave(NodeId("n1")))  # Until now, n1 may have been the meta leader.
    for _ in range(60):
        cluster.pass_ms(1_000)
        if all(node.layout.change is None for node in cluster.nodes.values()):
            break
    for node in cluster.nodes.values():
        assert [m.node_id for m in node.layout.members] == ["n2", "n3", "n4"]


def test_a_node_removed_while_it_was_down_learns_of_it_when_it_returns() -> None:
    cluster = filled_cluster(4)
    away = cluster.nodes.pop("n4")
    cluster.unreachable.add("n4")
    cluster.pass_ms(6_000)
    apply(cluster, Leave(NodeId("n4")))
    finish(cluster)
    assert away.layout.epoch == 1
    cluster.unreachable.clear()
    cluster.restart("n4")
    cluster.pass_ms(2_000)
    assert [m.node_id for m in cluster.nodes["n4"].layout.members] == ["n1", "n2", "n3"]


@pytest.mark.parametrize("killed", [False, True])
@pytest.mark.slow
def test_a_returning_node_does_not_confuse_new_members_with_old_ones_of_the_same_name(
    killed: bool,
) -> None:
    """Otherwise the new members would be told the old ones' progress, and detect data loss."""
    cluster = filled_cluster(4)
    cluster.pass_ms(1_500)  # Wait until the peers' progress is persisted.
    disk = cluster.disks["n4"]
    disk.metadata[metadata.LAYOUT] = encode(cluster.layout)
    known = {name: value for name, value in disk.metadata.items() if name.startswith(metadata.PEER)}
    late = cluster.nodes["n2"].header()
    away = cluster.nodes.pop("n4")
    cluster.pass_ms(6_000)
    # The stand-in sorts before n4, so that the meta group does not move to the absent node.
    for old, by in (("n2", "n0"), ("n0", "n2"), ("n3", "n0"), ("n0", "n3")):
        apply(cluster, Replace(NodeId(old), new_member(by)))
        GONE.add(old)
        GONE.discard(by)
        cluster.incarnations[by] = cluster.now.wall_ms
        cluster.admit(by)
        finish(cluster)
        del cluster.nodes[old]
    if killed:  # It contacts its peers before it has the new layout.
        cluster.restart("n4")
    else:  # It has the new layout before it contacts the new members.
        cluster.cut_pairs = {(a, b) for a in ("n2", "n3", "n4") for b in ("n2", "n3", "n4")}
        cluster.nodes["n4"] = away
        cluster.pass_ms(1_000)
        cluster.cut_pairs.clear()
    cluster.pass_ms(3_000)
    assert_all_keys_placed(cluster, "n4")

    disk.metadata |= known  # Simulate a crash before the old members' metadata was deleted.
    cluster.cut_pairs = {("n4", "n2"), ("n2", "n4")}
    cluster.restart("n4", starts=3)
    cluster.nodes["n4"].handle_header(late, cluster.now)  # A delayed frame from the old n2.
    cluster.cut_pairs.clear()
    cluster.pass_ms(3_000)
    assert_all_keys_placed(cluster, "n4")
    assert not any(entry.event == "data_loss_detected" for entry in cluster.events)


@pytest.mark.slow
def test_a_node_that_returns_with_its_old_directory_resurrects_no_deleted_keys() -> None:
    """The node was removed while it was down, and its name has joined again when it starts."""
    gc_config = {"gc_interval_ms": 500, "gc_pause_ms": 0, "gc_grace_ms": 2_000}
    cluster = filled_cluster(4, **gc_config)
    disk = cluster.disks["n4"]
    disk.metadata[metadata.LAYOUT] = encode(cluster.layout)
    del cluster.nodes["n4"]
    cluster.pass_ms(6_000)
    apply(cluster, Replace(NodeId("n4"), new_member("n5")))
    cluster.admit("n5")
    finish(cluster)
    deleted = KEYS[::2]
    for key in deleted:
        put_response_of(cluster.put(key, None))
    cluster.pass_ms(10_000)
    assert {node for key in deleted for node in cluster.rows(key)} == {"n4"}
    apply(cluster, Replace(NodeId("n5"), new_member("n4")))
    cluster.restart("n4")
    GONE.add("n5")
    finish(cluster)
    assert not any(cluster.rows(key) for key in deleted)
    assert_all_keys_placed(cluster, "n4", KEYS[1::2])


@pytest.mark.slow
def test_a_dead_node_is_replaced_while_the_others_serve() -> None:
    cluster = filled_cluster()
    cluster.unreachable.add("n3")
    cluster.nodes.pop("n3")
    cluster.pass_ms(6_000)
    apply(cluster, Replace(NodeId("n3"), new_member("n4")))
    cluster.admit("n4")
    for i in range(50):
        put_response_of(cluster.put(b"during%d" % i, b"x"))
        assert cluster.get(b"during%d" % i, "n4") is not None
        cluster.pass_ms(50)
    finish(cluster)
    cluster.disks.pop("n3")
    assert_all_keys_placed(cluster, "n4")


def test_a_lost_node_that_rejoins_before_its_removal_ends_recovers_its_groups() -> None:
    """Most of its groups had not moved yet, so their missing data could otherwise go unnoticed."""
    cluster = filled_cluster(recover_after_ms=500)
    cluster.failing["n2", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    for key in KEYS:
        put_response_of(cluster.put(key, b"v" + key + b"2"))
    cluster.failing.clear()
    cluster.pass_ms(1_500)  # Wait until the peers' progress is persisted.
    cluster.unreachable.add("n3")
    del cluster.nodes["n3"]
    cluster.pass_ms(6_000)
    apply(cluster, Leave(NodeId("n3")))
    apply(cluster, Join(Member(NodeId("n3"), "127.0.0.1:33")))
    cluster.unreachable.clear()
    cluster.incarnations["n3"] = 4711
    cluster.admit("n3")
    cluster.unreachable.add("n1")
    for key in KEYS:
        assert isinstance(cluster.request(GetRequest("default", [key]), "n2")[0], ErrorResponse)
    cluster.unreachable.clear()
    layout = finish(cluster)
    assert [m.address for m in layout.members] == [f"127.0.0.1:{i}" for i in (1, 2, 33)]
    cluster.pass_ms(10_000)
    cluster.unreachable.add("n1")
    for key in KEYS:
        assert value_of(cluster.request(GetRequest("default", [key]), "n3")) == b"v" + key + b"2"


def test_a_change_is_reverted_half_way() -> None:
    cluster = filled_cluster()
    apply(cluster, Join(new_member("n4")))
    cluster.admit("n4")
    while not any(cluster.nodes["n4"].context.topology.by_name["default"].is_leaderless_replica):
        cluster.pass_ms(100)
    (changed,) = cluster.request(RevertRing())
    assert isinstance(changed, ChangeResponse)
    GONE.add("n4")
    layout = finish(cluster)
    assert [m.node_id for m in layout.members] == ["n1", "n2", "n3"]
    del cluster.nodes["n4"]
    assert not cluster.disks["n4"].rows
    assert_all_keys_placed(cluster)


def test_a_cluster_grows_from_one_node_to_three() -> None:
    cluster = filled_cluster(1)
    apply(cluster, Join(new_member("n2")), Join(new_member("n3")))
    cluster.admit("n2")
    cluster.admit("n3")
    layout = finish(cluster, 120)
    (keyspace,) = layout.keyspaces
    assert (keyspace.n, keyspace.read_quorum, keyspace.write_quorum) == (3, 2, 2)
    cluster.unreachable.add("n1")
    cluster.pass_ms(6_000)
    assert cluster.get(KEYS[0], "n2", ConsistencyLevel.QUORUM) is not None


def test_staged_changes_accumulate_and_can_be_discarded() -> None:
    cluster = warm_cluster()
    assert isinstance(cluster.request(ChangeRing((Join(new_member("n4")),)))[0], ChangeResponse)
    assert isinstance(
        cluster.request(ChangeRing((Join(new_member("n5")),)), "n2")[0], ChangeResponse
    )
    staged = cluster.nodes["n3"].layout.staged
    assert len(staged) == 2
    assert cluster.nodes["n3"].layout.change is None
    assert isinstance(cluster.request(RevertRing())[0], ChangeResponse)
    assert cluster.nodes["n3"].layout.staged == ()
    assert "nothing is staged" in failure_of(cluster.request(ChangeRing(apply=True))).reason


def test_a_conditional_change_fails_if_the_layout_has_changed() -> None:
    cluster = warm_cluster()
    assert isinstance(
        cluster.request(ChangeRing((Join(new_member("n4")),), if_epoch=1))[0], ChangeResponse
    )
    failure = failure_of(cluster.request(ChangeRing((Join(new_member("n5")),), if_epoch=1), "n2"))
    assert "if_epoch is 1, but the layout has epoch 2" in failure.reason


def test_further_changes_can_be_applied_while_groups_move() -> None:
    """This also works while the next step is being written to a local or remote disk."""
    cluster = filled_cluster()
    apply(cluster, Join(new_member("n4")))
    cluster.admit("n4")
    while not any(cluster.nodes["n4"].context.topology.by_name["default"].is_leaderless_replica):
        cluster.pass_ms(10)
    for slow in ("n1", "n3"):
        cluster.hold_disk(slow)
        cluster.pass_ms(300)
        call = cluster.submit(ChangeRing((SetWeight(NodeId("n2"), 2),), apply=True))
        cluster.pass_ms(100)
        cluster.release_disk(slow)
        cluster.pass_ms(100)
        assert isinstance(cluster.responses_to(call)[0], ChangeResponse)
    finish(cluster)
    assert_all_keys_placed(cluster)


def test_a_recovering_node_does_not_count_as_having_the_layout() -> None:
    cluster = filled_cluster()
    node = cluster.nodes["n2"]
    assert node._rebalancer.local_status().epoch == 1
    node.recovery.mark_recovering([(cluster.keyspace_id, 0)], "marked by a test")
    assert node._rebalancer.local_status().epoch == 0


def test_a_leaving_node_that_responds_slowly_is_not_removed_early() -> None:
    cluster = warm_cluster(
        4, config={"repair_pause_ms": 10, "cache_bytes_max": 0, "repair_page_rows": 1}
    )
    mine = [key for key in KEYS if "n4" in cluster.replicas_of(key)]
    others = ("n1", "n2", "n3")
    cluster.failing = {
        (node, ReplicaWriteRequest): FailureReason.CONNECTION_LOST for node in others
    }
    for key in mine:
        put_response_of(cluster.put(key, b"v", at="n4", w=1))
    cluster.failing.clear()
    apply(cluster, Leave(NodeId("n4")))
    for _ in range(400):
        cluster.pass_ms(10)
        if not any(cluster.nodes["n4"].context.topology.by_name["default"].is_leaderless_replica):
            break
    cluster.failing = {("n4", RebalanceStatusRequest): FailureReason.CONNECTION_LOST}
    cluster.pass_ms(1_000)
    assert cluster.nodes["n1"].layout.change is not None
    cluster.failing.clear()
    GONE.add("n4")
    finish(cluster)
    assert all(set(cluster.rows(key)) - {"n4"} for key in mine)


def test_a_leaving_node_that_applies_layouts_slowly_still_hands_off_its_rows() -> None:
    """Its disk hangs for longer than the rebalancer waits for a lagging member."""
    cluster = warm_cluster(4, config={"repair_pause_ms": 0, "cache_bytes_max": 0})
    mine = [key for key in KEYS if "n4" in cluster.replicas_of(key)]
    cluster.failing = {
        (node, ReplicaWriteRequest): FailureReason.CONNECTION_LOST for node in ("n1", "n2", "n3")
    }
    for key in mine:
        put_response_of(cluster.put(key, b"v", at="n4", w=1))
    cluster.failing.clear()
    apply(cluster, Leave(NodeId("n4")))
    cluster.hold_disk("n4")
    cluster.pass_ms(30_000)
    cluster.release_disk("n4")
    GONE.add("n4")
    finish(cluster)
    assert all(set(cluster.rows(key)) - {"n4"} for key in mine)


def test_a_dead_node_can_be_removed_after_another_member_lost_data() -> None:
    cluster = warm_cluster(5, config={"repair_pause_ms": 0, "recover_after_ms": 500}, groups=8)
    cluster.pass_ms(8_000)
    cluster.unreachable.add("n5")
    del cluster.nodes["n5"]
    cluster.pass_ms(6_000)
    cluster.disks["n1"], cluster.incarnations["n1"] = Disk(), 4711
    cluster.restart("n1")
    cluster.pass_ms(30_000)
    apply(cluster, Leave(NodeId("n5")), at="n2")
    # Some groups have lost two replicas, and wait until an operator accepts the loss.
    assert cluster.nodes["n1"].recovery.accept_loss(None)
    GONE.add("n5")
    finish(cluster)


@pytest.mark.parametrize("second_source", ["n2", "n1"])
def test_a_change_blocked_by_a_corrupt_row_continues_when_the_loss_is_accepted(
    second_source: str,
) -> None:
    cluster = filled_cluster(repair=True, recover_after_ms=1_000)
    cluster.failing["n1", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(KEYS[0], b"new", at="n2")
    GONE.add("n3")
    del cluster.nodes["n3"]
    cluster.unreachable.add("n3")
    cluster.corrupt_row("n2", KEYS[0])  # This is the last copy of the acknowledged write.
    cluster.failing.clear()
    cluster.pass_ms(6_000)
    apply(cluster, Replace(NodeId("n3"), new_member("n4")))
    # Background repair, whose timing is random, must not bring the row to n4 before streaming does.
    for node in (second_source, "n4"):
        cluster.failing[node, MerkleCompareRequest] = FailureReason.CONNECTION_LOST
    cluster.admit("n4")
    cluster.pass_ms(3_000)
    cluster.failing.clear()
    cluster.pass_ms(60_000)
    assert cluster.nodes["n1"].layout.change is not None
    assert cluster.nodes["n2"].recovery.accept_loss() == 1
    finish(cluster)
    assert [record and record.value for record in map(cluster.get, KEYS)] == [
        b"v" + key for key in KEYS
    ]
