"""Members come, go and are replaced, while the others serve."""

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


def new(node_id: str) -> Member:
    return Member(NodeId(node_id), f"127.0.0.1:{node_id[1:]}")


def apply(cluster: Cluster, *changes: object, at: str = "n1", force: bool = False) -> None:
    (changed,) = cluster.request(ChangeRing(changes, apply=True, force=force), at)  # type: ignore[arg-type]
    assert isinstance(changed, ChangeResponse), changed


def finish(cluster: Cluster, seconds: int = 60) -> Layout:
    """Let time pass until the change has ended everywhere."""
    for _ in range(seconds):
        layout = cluster.nodes["n1"].layout
        here = {node.layout.epoch for name, node in cluster.nodes.items() if name not in GONE}
        if layout.change is None and here == {layout.epoch}:
            return layout
        cluster.pass_ms(1_000)
    raise AssertionError(f"not over after {seconds} s: {layout}")


GONE: set[str] = set()


@pytest.fixture(autouse=True)
def _nobody_gone() -> None:
    GONE.clear()


def filled(nodes: int = 3, **config: object) -> Cluster:
    cluster = warm_cluster(nodes, config={"repair_pause_ms": 0, **config})
    for key in KEYS:
        put_response_of(cluster.put(key, b"v" + key))
    return cluster


def all_there(cluster: Cluster, at: str = "n1", keys: list[bytes] = KEYS) -> None:
    """Every key is read at a quorum, and lies on its replicas and nowhere else."""
    for key in keys:
        record = cluster.get(key, at)
        assert record is not None
        assert record.value == b"v" + key
        assert set(cluster.rows(key)) == set(cluster.replicas_of(key))


def test_a_node_that_joins_gets_its_share_and_the_others_give_theirs_away() -> None:
    cluster = filled()
    apply(cluster, Join(new("n4")))
    cluster.admit("n4")
    layout = finish(cluster)
    assert [m.node_id for m in layout.members] == ["n1", "n2", "n3", "n4"]
    held = cluster.nodes["n4"].context.topology.by_name["default"].is_leaderless_replica
    assert 40 <= sum(held) <= 56  # of 64 groups, three quarters
    cluster.pass_ms(5_000)
    all_there(cluster, "n4")


def test_a_node_that_leaves_hands_over_first() -> None:
    cluster = filled(4)
    apply(cluster, Leave(NodeId("n2")), at="n3")
    GONE.add("n2")
    layout = finish(cluster)
    assert [m.node_id for m in layout.members] == ["n1", "n3", "n4"]
    del cluster.nodes["n2"]
    assert not cluster.disks["n2"].rows
    all_there(cluster, "n3")


def test_each_change_begins_at_once_also_beside_requests() -> None:
    cluster = filled(5)
    for gone in ("n5", "n4"):
        cluster.events.clear()
        apply(cluster, Leave(NodeId(gone)))
        cluster.nodes["n1"].context.runtime.throttle.requests += 1_000_000
        cluster.pass_ms(1_000)
        assert [note for note in cluster.events if note.event == "rebalance_progress"]
        finish(cluster)
        cluster.pass_ms(20_000)
        GONE.add(gone)


def test_who_is_removed_hears_it_from_the_member_that_made_the_layout() -> None:
    cluster = filled(4)
    apply(cluster, Leave(NodeId("n1")))  # which made the layouts until now
    for _ in range(60):
        cluster.pass_ms(1_000)
        if all(node.layout.change is None for node in cluster.nodes.values()):
            break
    for node in cluster.nodes.values():
        assert [m.node_id for m in node.layout.members] == ["n2", "n3", "n4"]


def test_who_was_removed_while_it_was_away_learns_it_when_it_is_back() -> None:
    cluster = filled(4)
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
def test_who_was_away_does_not_take_new_members_for_those_who_had_their_names(killed: bool) -> None:
    """Else it tells them what those had committed, and they believe that they have forgotten it."""
    cluster = filled(4)
    cluster.pass_ms(1_500)  # what is remembered of peers is on disk
    disk = cluster.disks["n4"]
    disk.metadata[metadata.LAYOUT] = encode(cluster.layout)
    known = {name: fact for name, fact in disk.metadata.items() if name.startswith(metadata.PEER)}
    late = cluster.nodes["n2"].header()
    away = cluster.nodes.pop("n4")
    cluster.pass_ms(6_000)
    # The stand-in sorts before n4, so that the meta group does not move to the absent node.
    for old, by in (("n2", "n0"), ("n0", "n2"), ("n3", "n0"), ("n0", "n3")):
        apply(cluster, Replace(NodeId(old), new(by)))
        GONE.add(old)
        GONE.discard(by)
        cluster.incarnations[by] = cluster.now.wall_ms
        cluster.admit(by)
        finish(cluster)
        del cluster.nodes[old]
    if killed:  # it asks everybody before it has the new layout
        cluster.restart("n4")
    else:  # it has the new layout before it asks those who are new
        cluster.cut_pairs = {(a, b) for a in ("n2", "n3", "n4") for b in ("n2", "n3", "n4")}
        cluster.nodes["n4"] = away
        cluster.pass_ms(1_000)
        cluster.cut_pairs.clear()
    cluster.pass_ms(3_000)
    all_there(cluster, "n4")

    disk.metadata |= known  # it was killed before it had removed what it knew of the former ones
    cluster.cut_pairs = {("n4", "n2"), ("n2", "n4")}
    cluster.restart("n4", starts=3)
    cluster.nodes["n4"].handle_header(late, cluster.now)  # from the former n2
    cluster.cut_pairs.clear()
    cluster.pass_ms(3_000)
    all_there(cluster, "n4")
    assert not any(note.event == "data_loss_detected" for note in cluster.events)


def test_who_comes_back_with_its_old_directory_brings_back_nothing_that_was_deleted() -> None:
    """It was removed while it was away, and its name is that of a member again when it starts."""
    collects = {"gc_interval_ms": 500, "gc_pause_ms": 0, "gc_grace_ms": 2_000}
    cluster = filled(4, **collects)
    disk = cluster.disks["n4"]
    disk.metadata[metadata.LAYOUT] = encode(cluster.layout)
    del cluster.nodes["n4"]
    cluster.pass_ms(6_000)
    apply(cluster, Replace(NodeId("n4"), new("n5")))
    cluster.admit("n5")
    finish(cluster)
    deleted = KEYS[::2]
    for key in deleted:
        put_response_of(cluster.put(key, None))
    cluster.pass_ms(10_000)
    assert {node for key in deleted for node in cluster.rows(key)} == {"n4"}
    apply(cluster, Replace(NodeId("n5"), new("n4")))
    cluster.restart("n4")
    GONE.add("n5")
    finish(cluster)
    assert not any(cluster.rows(key) for key in deleted)
    all_there(cluster, "n4", KEYS[1::2])


def test_a_dead_node_is_replaced_while_the_others_serve() -> None:
    cluster = filled()
    cluster.unreachable.add("n3")
    cluster.nodes.pop("n3")
    cluster.pass_ms(6_000)
    apply(cluster, Replace(NodeId("n3"), new("n4")))
    cluster.admit("n4")
    for i in range(50):
        put_response_of(cluster.put(b"during%d" % i, b"x"))
        assert cluster.get(b"during%d" % i, "n4") is not None
        cluster.pass_ms(50)
    finish(cluster)
    cluster.disks.pop("n3")
    all_there(cluster, "n4")


def test_a_lost_node_whose_name_joins_before_it_is_removed_gets_its_groups_anew() -> None:
    """Most of them had not moved yet: nobody would notice that its new disk has nothing of them."""
    cluster = filled(recover_after_ms=500)
    cluster.failing["n2", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    for key in KEYS:
        put_response_of(cluster.put(key, b"v" + key + b"2"))
    cluster.failing.clear()
    cluster.pass_ms(1_500)  # what is remembered of peers is on disk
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
    cluster = filled()
    apply(cluster, Join(new("n4")))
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
    all_there(cluster)


def test_a_cluster_grows_from_one_node_to_three() -> None:
    cluster = filled(1)
    apply(cluster, Join(new("n2")), Join(new("n3")))
    cluster.admit("n2")
    cluster.admit("n3")
    layout = finish(cluster, 120)
    (keyspace,) = layout.keyspaces
    assert (keyspace.n, keyspace.read_quorum, keyspace.write_quorum) == (3, 2, 2)
    cluster.unreachable.add("n1")
    cluster.pass_ms(6_000)
    assert cluster.get(KEYS[0], "n2", ConsistencyLevel.QUORUM) is not None


def test_staged_changes_are_applied_together_or_forgotten() -> None:
    cluster = warm_cluster()
    assert isinstance(cluster.request(ChangeRing((Join(new("n4")),)))[0], ChangeResponse)
    assert isinstance(cluster.request(ChangeRing((Join(new("n5")),)), "n2")[0], ChangeResponse)
    assert len(cluster.nodes["n3"].layout.staged) == 2
    assert cluster.nodes["n3"].layout.change is None
    assert isinstance(cluster.request(RevertRing())[0], ChangeResponse)
    assert cluster.nodes["n3"].layout.staged == ()
    assert "nothing is staged" in failure_of(cluster.request(ChangeRing(apply=True))).reason


def test_nobody_changes_what_somebody_else_has_changed_meanwhile() -> None:
    cluster = warm_cluster()
    assert isinstance(
        cluster.request(ChangeRing((Join(new("n4")),), if_epoch=1))[0], ChangeResponse
    )
    failure = failure_of(cluster.request(ChangeRing((Join(new("n5")),), if_epoch=1), "n2"))
    assert "if_epoch is 1, but the layout has epoch 2" in failure.reason


def test_more_can_be_changed_and_all_be_reverted_while_groups_move() -> None:
    """Also at a moment at which the next step is on its way to a disk, here or there."""
    cluster = filled()
    apply(cluster, Join(new("n4")))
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
    all_there(cluster)


def test_a_node_that_recovers_does_not_count_as_having_the_layout() -> None:
    cluster = filled()
    node = cluster.nodes["n2"]
    assert node._rebalancer.local_status().epoch == 1
    node.recovery.mark_recovering([(cluster.keyspace_id, 0)], "a test says so")
    assert node._rebalancer.local_status().epoch == 0


def test_a_leaver_that_is_slow_to_answer_is_not_taken_for_gone() -> None:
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


def test_a_leaver_that_is_slow_to_follow_hands_over_all_the_same() -> None:
    """Its disk hangs for longer than the others wait for it before they go on."""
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


def test_who_is_dead_can_be_removed_though_another_member_has_forgotten() -> None:
    cluster = warm_cluster(5, config={"repair_pause_ms": 0, "recover_after_ms": 500}, groups=8)
    cluster.pass_ms(8_000)
    cluster.unreachable.add("n5")
    del cluster.nodes["n5"]
    cluster.pass_ms(6_000)
    cluster.disks["n1"], cluster.incarnations["n1"] = Disk(), 4711
    cluster.restart("n1")
    cluster.pass_ms(30_000)
    apply(cluster, Leave(NodeId("n5")), at="n2")
    # Two replicas of some groups are lost: they wait until somebody accepts that.
    assert cluster.nodes["n1"].recovery.accept_loss(None)
    GONE.add("n5")
    finish(cluster)


_CORRUPT_ROW_UNNOTICED = pytest.mark.xfail(
    reason="known bug: a new replica that streams from the corrupt replica first counts it as"
    " complete, so the change ends and the row is repaired with an older value",
    raises=AssertionError,
    strict=True,
)


@pytest.mark.parametrize("second_source", ["n2", pytest.param("n1", marks=_CORRUPT_ROW_UNNOTICED)])
def test_a_change_that_waits_for_a_damaged_row_goes_on_when_its_loss_is_accepted(
    second_source: str,
) -> None:
    cluster = filled(repair=True, corruption_repair_delay_ms=1_000)
    cluster.failing["n1", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(KEYS[0], b"new", at="n2")
    GONE.add("n3")
    del cluster.nodes["n3"]
    cluster.unreachable.add("n3")
    cluster.corrupt_row("n2", KEYS[0])  # the only copy that is left of what was acknowledged
    cluster.failing.clear()
    cluster.pass_ms(6_000)
    apply(cluster, Replace(NodeId("n3"), new("n4")))
    cluster.failing[second_source, MerkleCompareRequest] = FailureReason.CONNECTION_LOST
    cluster.admit("n4")
    cluster.pass_ms(3_000)
    cluster.failing.clear()
    cluster.pass_ms(60_000)
    assert cluster.nodes["n1"].layout.change is not None
    assert cluster.nodes["n2"].recovery.accept_corruption_loss() == 1
    finish(cluster)
    assert [record and record.value for record in map(cluster.get, KEYS)] == [
        b"v" + key for key in KEYS
    ]


def test_a_damaged_row_does_not_keep_a_dead_node_from_being_replaced() -> None:
    """It needs two others to heal, and one of them is dead: the change must not wait for it."""
    cluster = filled(repair=True)
    damaged = next(key for key in KEYS if "n2" in cluster.rows(key))
    cluster.nodes["n2"].context.store.corrupt_rows.record(
        cluster.keyspace_id, damaged, cluster.now.mono_ms
    )
    cluster.corrupt_row("n2", damaged)
    GONE.add("n3")
    del cluster.nodes["n3"]
    cluster.unreachable.add("n3")
    cluster.pass_ms(6_000)
    apply(cluster, Replace(NodeId("n3"), new("n4")))
    cluster.admit("n4")
    finish(cluster)
    assert all(cluster.get(key, "n4") is not None for key in KEYS)
