"""Tests that the meta group is re-bootstrapped if, and only if, it has lost its majority."""

from copy import deepcopy

import pytest

from dynakv.core.store import metadata
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Join, Leave, Member, NodeId, encode
from dynakv.node.messages.client import ChangeResponse, GetRequest, PutRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.topology import PushLayoutRequest
from tests.node.topology.test_meta_group import cluster_of, create, epochs, leader, members
from tests.node.topology.test_sync import recovering
from tests.support.cluster import Cluster, Disk, failure_of, put_response_of, value_of

LONG_MS = 25_000


def restore(cluster: Cluster, *names: str) -> None:
    """Restart nodes as if they had been restored: with their disks, but as a new incarnation."""
    for name in names:
        cluster.incarnations[name] = cluster.incarnations.get(name, 0) + 7_000 + int(name[1:])
    for name in names:
        cluster.restart(name)


def create_keyspace(cluster: Cluster, name: str, at: str) -> int:
    (changed,) = cluster.request(create(name), at)
    assert isinstance(changed, ChangeResponse), changed
    return changed.epoch


def test_a_single_node_that_was_restored_can_change_its_keyspaces() -> None:
    cluster = cluster_of(1)
    assert create_keyspace(cluster, "x", "n1") == 2
    restore(cluster, "n1")
    cluster.pass_ms(LONG_MS)
    assert create_keyspace(cluster, "y", "n1") > 1_000_000
    layout = cluster.nodes["n1"].layout
    assert [k.settings.name for k in layout.keyspaces] == ["default", "x", "y"]


def test_a_fully_restored_cluster_commits_layouts_again() -> None:
    cluster = cluster_of()
    create_keyspace(cluster, "x", "n2")
    restore(cluster, "n1", "n2", "n3")
    cluster.pass_ms(LONG_MS)
    assert len(epochs(cluster)) == 1
    assert len(members(cluster)) == 3
    create_keyspace(cluster, "y", "n3")


def test_members_that_can_rejoin_cause_no_rebootstrap() -> None:
    cluster = cluster_of()
    before = cluster.nodes["n1"].layout.meta
    for name in ("n2", "n1", "n3"):
        restore(cluster, name)
        cluster.pass_ms(LONG_MS)
        assert len(members(cluster)[leader(cluster)].state.membership.voters) == 3
    assert cluster.nodes["n1"].layout.meta == before


def test_members_that_are_only_down_cause_no_rebootstrap() -> None:
    cluster = cluster_of()
    before = cluster.nodes["n1"].layout.meta
    away = {name: cluster.nodes.pop(name) for name in ("n2", "n3")}
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout.meta == before
    for name in away:
        cluster.restart(name)
    cluster.pass_ms(LONG_MS)
    create_keyspace(cluster, "x", "n1")


def test_rebootstrap_waits_for_a_member_that_may_have_a_newer_layout() -> None:
    cluster = cluster_of()
    create_keyspace(cluster, "x", "n2")
    before = cluster.nodes["n1"].layout.meta
    cluster.nodes.pop("n3")
    restore(cluster, "n1", "n2")
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout.meta == before
    cluster.restart("n3")
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout.meta != before
    create_keyspace(cluster, "y", "n3")


@pytest.mark.slow
def test_a_keyspace_that_only_a_node_outside_the_meta_group_knows_is_kept() -> None:
    """There are four nodes, and n1, n2 and n3 form the meta group."""
    cluster = cluster_of(4)
    assert cluster.nodes["n1"].layout.meta.placement == (("n1", "n2", "n3"),)
    images = {name: deepcopy(cluster.disks[name]) for name in ("n2", "n3")}
    cluster.nodes.pop("n1")
    cluster.pass_ms(8_000)
    create_keyspace(cluster, "x", "n4")
    keyspace = cluster.nodes["n4"].context.topology.by_name["x"]
    key = next(
        key
        for key in (b"%d" % i for i in range(1_000))
        if {"n1", "n4"} <= set(keyspace.replicas[keyspace.groups_of([key])[0]])
    )
    put_response_of(cluster.request(PutRequest("x", [key], [b"v"]), "n4"))
    cluster.nodes.clear()
    for name, image in images.items():
        image.metadata.update(metadata.entries_for_restore(cluster.layout, name, "restored"))
        cluster.disks[name] = image
    cluster.restart("n1")
    restore(cluster, "n2", "n3")
    cluster.pass_ms(LONG_MS)
    cluster.restart("n4")
    cluster.pass_ms(3 * LONG_MS)
    assert len(epochs(cluster)) == 1
    assert value_of(cluster.request(GetRequest("x", [key]), "n1")) == b"v"
    create_keyspace(cluster, "y", "n3")


def test_an_empty_directory_can_stand_in_for_a_permanently_lost_node() -> None:
    cluster = cluster_of(4)
    before = cluster.nodes["n1"].layout.meta
    cluster.nodes.pop("n4")
    restore(cluster, "n1", "n2", "n3")
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout.meta == before
    cluster.disks["n4"] = Disk()
    restore(cluster, "n4")
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout.meta != before
    create_keyspace(cluster, "x", "n4")


def test_a_cluster_that_was_restored_during_a_ring_change_finishes_the_change() -> None:
    cluster = cluster_of()
    (changed,) = cluster.request(
        ChangeRing((Join(Member(NodeId("n4"), "127.0.0.1:4")),), apply=True)
    )
    assert isinstance(changed, ChangeResponse)
    cluster.admit("n4")
    cluster.pass_ms(300)
    assert cluster.nodes["n1"].layout.change is not None
    restore(cluster, "n1", "n2", "n3", "n4")
    for node in cluster.nodes.values():
        node.recovery.accept_loss(None)
    cluster.pass_ms(3 * LONG_MS)
    layout = cluster.nodes["n1"].layout
    assert layout.change is None
    assert [m.node_id for m in layout.members] == ["n1", "n2", "n3", "n4"]
    create_keyspace(cluster, "x", "n4")


@pytest.mark.parametrize("steps", [1, 2])
def test_a_cluster_that_was_restored_while_its_meta_group_moved_commits_again(steps: int) -> None:
    """The meta group grows from one replica to three."""
    cluster = cluster_of(2)
    (changed,) = cluster.request(
        ChangeRing((Join(Member(NodeId("n3"), "127.0.0.1:3")),), apply=True)
    )
    assert isinstance(changed, ChangeResponse)
    cluster.admit("n3")
    seen: list[object] = []
    while len(seen) < steps:
        cluster.pass_ms(10)
        meta = cluster.nodes["n1"].layout.meta
        assert meta is not None
        if meta.transitions and meta.transitions not in seen:
            seen.append(meta.transitions)
    restore(cluster, "n1", "n2", "n3")
    for node in cluster.nodes.values():
        node.recovery.accept_loss(None)
    cluster.pass_ms(4 * LONG_MS)
    assert cluster.nodes["n1"].layout.change is None
    create_keyspace(cluster, "x", "n3")


OTHERS = ("n2", "n3")
N1_PARTITION = {pair for other in OTHERS for pair in (("n1", other), (other, "n1"))}


def cluster_with_n1_restored(cut: set[tuple[str, str]]) -> Cluster:
    """Return three nodes with data in keyspace x, with n1 restored to its single-node state."""
    cluster = cluster_of(1)
    image = deepcopy(cluster.disks["n1"])
    alone = cluster.nodes["n1"].layout
    joins = tuple(Join(Member(NodeId(n), f"127.0.0.1:{n[1:]}")) for n in OTHERS)
    (changed,) = cluster.request(ChangeRing(joins, apply=True))
    assert isinstance(changed, ChangeResponse), changed
    cluster.admit("n2")
    cluster.admit("n3")
    cluster.pass_ms(2 * LONG_MS)
    assert cluster.nodes["n1"].layout.change is None
    create_keyspace(cluster, "x", "n2")
    put_response_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n2"))
    cluster.cut_pairs |= cut
    image.metadata.update(metadata.entries_for_restore(alone, "n1", "restored"))
    image.metadata[metadata.LAYOUT] = encode(alone)
    cluster.disks["n1"] = image
    restore(cluster, "n1")
    return cluster


@pytest.mark.parametrize("cut", [set(), N1_PARTITION])
def test_a_node_restored_to_its_single_node_state_rejoins_its_cluster(
    cut: set[tuple[str, str]],
) -> None:
    cluster = cluster_with_n1_restored(cut)
    cluster.pass_ms(20_000)
    cluster.cut_pairs.clear()
    cluster.pass_ms(15_000)
    assert len(epochs(cluster)) == 1
    assert value_of(cluster.request(GetRequest("x", [b"k"]), "n2")) == b"v"
    x = cluster.nodes["n1"].context.topology.by_name["x"]
    assert recovering(cluster, "n1", x.keyspace_id)  # It may have lost data of this keyspace.


def test_a_node_that_has_seen_a_newer_epoch_does_not_rebootstrap() -> None:
    cluster = cluster_with_n1_restored(set())
    cluster.failing["n1", PushLayoutRequest] = FailureReason.CONNECTION_LOST
    before = cluster.nodes["n1"].layout
    cluster.nodes["n1"].recovery.accept_loss(None)
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout == before
    cluster.failing.clear()
    cluster.pass_ms(LONG_MS)
    assert len(epochs(cluster)) == 1


def cluster_with_conflicting_n1() -> Cluster:
    """Return such a cluster after n1 has re-bootstrapped on its own and has been reconnected."""
    cluster = cluster_with_n1_restored(N1_PARTITION)
    before = cluster.nodes["n2"].layout
    cluster.nodes["n1"].recovery.accept_loss(None)
    cluster.pass_ms(LONG_MS)
    assert create_keyspace(cluster, "mine", "n1") > 1_000_000
    cluster.cut_pairs.clear()
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n2"].layout == cluster.nodes["n3"].layout == before
    return cluster


def test_the_others_reject_the_layouts_of_a_node_that_rebootstrapped_alone() -> None:
    cluster = cluster_with_conflicting_n1()
    assert value_of(cluster.request(GetRequest("x", [b"k"]), "n2")) == b"v"
    refused = [entry.fields["peer"] for entry in cluster.events if entry.event == "layout_conflict"]
    assert refused == ["n1", "n1"]  # Each of the other nodes logs it once.
    create_keyspace(cluster, "y", "n3")  # The others continue without n1.
    cluster.disks["n1"] = Disk()
    cluster.layout = cluster.nodes["n2"].layout
    restore(cluster, "n1")
    cluster.pass_ms(LONG_MS)
    assert len(epochs(cluster)) == 1
    assert value_of(cluster.request(GetRequest("x", [b"k"]), "n1")) == b"v"


def test_a_restored_single_node_accepts_no_writes_until_it_finds_its_cluster() -> None:
    cluster = cluster_with_n1_restored(N1_PARTITION)
    cluster.pass_ms(5_000)
    refused = failure_of(cluster.request(PutRequest("default", [b"k"], [b"only on n1"]), "n1"))
    assert "has no other members" in refused.reason
    cluster.cut_pairs.clear()
    cluster.pass_ms(LONG_MS)
    cluster.request(PutRequest("default", [b"k"], [b"v"]), "n1")
    assert value_of(cluster.request(GetRequest("default", [b"k"]), "n2")) == b"v"


def test_a_snapshot_from_two_rebootstraps_ago_rejoins_its_cluster() -> None:
    cluster = cluster_of(2)
    old = deepcopy(cluster.disks["n2"])
    for _ in range(2):  # Restore the only replica of the meta group.
        restore(cluster, "n1")
        cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n2"].layout.epoch > 2_000_000
    cluster.disks["n2"] = old
    restore(cluster, "n2")
    cluster.pass_ms(LONG_MS)
    assert len(epochs(cluster)) == 1
    assert not [entry for entry in cluster.events if entry.event == "layout_conflict"]
    create_keyspace(cluster, "x", "n2")


def test_a_node_with_a_conflicting_layout_can_be_removed() -> None:
    cluster = cluster_with_conflicting_n1()
    (changed,) = cluster.request(ChangeRing((Leave(NodeId("n1")),), apply=True), "n3")
    assert isinstance(changed, ChangeResponse), changed
    cluster.pass_ms(LONG_MS)
    assert [m.node_id for m in cluster.nodes["n3"].layout.members] == ["n2", "n3"]
    for name in OTHERS:
        assert cluster.nodes[name].context.topology.newest_epoch < 1_000_000
    create_keyspace(cluster, "y", "n3")
    for name in OTHERS:  # After a restart, they no longer know that they rejected its layout.
        cluster.restart(name)
    cluster.pass_ms(LONG_MS)
    for name in OTHERS:
        assert not cluster.nodes[name].handle_header(cluster.nodes["n1"].header(), cluster.now)
    create_keyspace(cluster, "z", "n3")


def test_a_restored_single_node_continues_once_the_operator_accepts_the_loss() -> None:
    cluster = cluster_of(1)
    cluster.disks["n1"].metadata.update(
        metadata.entries_for_restore(cluster.layout, "n1", "restored")
    )
    restore(cluster, "n1")
    cluster.pass_ms(LONG_MS)
    assert "accept-data-loss --node n1" in failure_of(cluster.request(create())).reason
    assert cluster.nodes["n1"].layout == cluster.layout
    cluster.nodes["n1"].recovery.accept_loss(None)
    cluster.pass_ms(LONG_MS)
    create_keyspace(cluster, "x", "n1")
    assert value_of(cluster.request(GetRequest("default", [b"warm"]))) == b"up"
