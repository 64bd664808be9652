"""A meta group that can never decide again is made anew, and only such a one."""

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


def forget(cluster: Cluster, *names: str) -> None:
    """Bring nodes back as they are after a restore: on their disks, as another incarnation."""
    for name in names:
        cluster.incarnations[name] = cluster.incarnations.get(name, 0) + 7_000 + int(name[1:])
    for name in names:
        cluster.restart(name)


def created(cluster: Cluster, name: str, at: str) -> int:
    (changed,) = cluster.request(create(name), at)
    assert isinstance(changed, ChangeResponse), changed
    return changed.epoch


def test_a_single_node_that_was_restored_can_change_its_keyspaces() -> None:
    cluster = cluster_of(1)
    assert created(cluster, "x", "n1") == 2
    forget(cluster, "n1")
    cluster.pass_ms(LONG_MS)
    assert created(cluster, "y", "n1") > 1_000_000
    layout = cluster.nodes["n1"].layout
    assert [k.settings.name for k in layout.keyspaces] == ["default", "x", "y"]


def test_a_cluster_that_was_restored_as_a_whole_decides_again() -> None:
    cluster = cluster_of()
    created(cluster, "x", "n2")
    forget(cluster, "n1", "n2", "n3")
    cluster.pass_ms(LONG_MS)
    assert len(epochs(cluster)) == 1
    assert len(members(cluster)) == 3
    created(cluster, "y", "n3")


def test_who_is_admitted_again_makes_nothing_anew() -> None:
    cluster = cluster_of()
    before = cluster.nodes["n1"].layout.meta
    for name in ("n2", "n1", "n3"):
        forget(cluster, name)
        cluster.pass_ms(LONG_MS)
        assert len(members(cluster)[leader(cluster)].state.membership.voters) == 3
    assert cluster.nodes["n1"].layout.meta == before


def test_members_that_are_only_away_are_waited_for() -> None:
    cluster = cluster_of()
    before = cluster.nodes["n1"].layout.meta
    away = {name: cluster.nodes.pop(name) for name in ("n2", "n3")}
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout.meta == before
    for name in away:
        cluster.restart(name)
    cluster.pass_ms(LONG_MS)
    created(cluster, "x", "n1")


def test_one_that_is_away_may_remember_more_and_is_waited_for() -> None:
    cluster = cluster_of()
    created(cluster, "x", "n2")
    before = cluster.nodes["n1"].layout.meta
    cluster.nodes.pop("n3")
    forget(cluster, "n1", "n2")
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout.meta == before
    cluster.restart("n3")
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout.meta != before
    created(cluster, "y", "n3")


def test_a_keyspace_that_only_a_member_outside_the_group_remembers_stays() -> None:
    """Of four nodes n1, n2 and n3 decide layouts."""
    cluster = cluster_of(4)
    assert cluster.nodes["n1"].layout.meta.placement == (("n1", "n2", "n3"),)
    images = {name: deepcopy(cluster.disks[name]) for name in ("n2", "n3")}
    cluster.nodes.pop("n1")
    cluster.pass_ms(8_000)
    created(cluster, "x", "n4")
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
    forget(cluster, "n2", "n3")
    cluster.pass_ms(LONG_MS)
    cluster.restart("n4")
    cluster.pass_ms(3 * LONG_MS)
    assert len(epochs(cluster)) == 1
    assert value_of(cluster.request(GetRequest("x", [key]), "n1")) == b"v"
    created(cluster, "y", "n3")


def test_for_one_that_is_gone_for_good_an_empty_directory_answers() -> None:
    cluster = cluster_of(4)
    before = cluster.nodes["n1"].layout.meta
    cluster.nodes.pop("n4")
    forget(cluster, "n1", "n2", "n3")
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout.meta == before
    cluster.disks["n4"] = Disk()
    forget(cluster, "n4")
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout.meta != before
    created(cluster, "x", "n4")


def test_a_cluster_that_was_restored_while_its_ring_changed_ends_the_change() -> None:
    cluster = cluster_of()
    (changed,) = cluster.request(
        ChangeRing((Join(Member(NodeId("n4"), "127.0.0.1:4")),), apply=True)
    )
    assert isinstance(changed, ChangeResponse)
    cluster.admit("n4")
    cluster.pass_ms(300)
    assert cluster.nodes["n1"].layout.change is not None
    forget(cluster, "n1", "n2", "n3", "n4")
    for node in cluster.nodes.values():
        node.recovery.accept_loss(None)
    cluster.pass_ms(3 * LONG_MS)
    layout = cluster.nodes["n1"].layout
    assert layout.change is None
    assert [m.node_id for m in layout.members] == ["n1", "n2", "n3", "n4"]
    created(cluster, "x", "n4")


@pytest.mark.parametrize("steps", [1, 2])
def test_a_cluster_that_was_restored_while_its_meta_group_moved_decides_again(steps: int) -> None:
    """It goes from one replica to three."""
    cluster = cluster_of(2)
    (changed,) = cluster.request(
        ChangeRing((Join(Member(NodeId("n3"), "127.0.0.1:3")),), apply=True)
    )
    assert isinstance(changed, ChangeResponse)
    cluster.admit("n3")
    seen = []
    while len(seen) < steps:
        cluster.pass_ms(10)
        meta = cluster.nodes["n1"].layout.meta
        assert meta is not None
        if meta.transitions and meta.transitions not in seen:
            seen.append(meta.transitions)
    forget(cluster, "n1", "n2", "n3")
    for node in cluster.nodes.values():
        node.recovery.accept_loss(None)
    cluster.pass_ms(4 * LONG_MS)
    assert cluster.nodes["n1"].layout.change is None
    created(cluster, "x", "n3")


OTHERS = ("n2", "n3")
CUTS = {pair for other in OTHERS for pair in (("n1", other), (other, "n1"))}


def restored_from_when_it_was_alone(cut: set[tuple[str, str]]) -> Cluster:
    """Return three nodes with a value in keyspace x; the first has its snapshot of before again."""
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
    created(cluster, "x", "n2")
    put_response_of(cluster.request(PutRequest("x", [b"k"], [b"v"]), "n2"))
    cluster.cut_pairs |= cut
    image.metadata.update(metadata.entries_for_restore(alone, "n1", "restored"))
    image.metadata[metadata.LAYOUT] = encode(alone)
    cluster.disks["n1"] = image
    forget(cluster, "n1")
    return cluster


@pytest.mark.parametrize("cut", [set(), CUTS])
def test_a_node_restored_from_when_it_was_alone_comes_back_to_its_cluster(
    cut: set[tuple[str, str]],
) -> None:
    cluster = restored_from_when_it_was_alone(cut)
    cluster.pass_ms(20_000)
    cluster.cut_pairs.clear()
    cluster.pass_ms(15_000)
    assert len(epochs(cluster)) == 1
    assert value_of(cluster.request(GetRequest("x", [b"k"]), "n2")) == b"v"
    x = cluster.nodes["n1"].context.topology.by_name["x"]
    assert recovering(cluster, "n1", x.keyspace_id)  # it may have held more of it


def test_who_hears_of_a_newer_layout_makes_none_of_its_own() -> None:
    cluster = restored_from_when_it_was_alone(set())
    cluster.failing["n1", PushLayoutRequest] = FailureReason.CONNECTION_LOST
    before = cluster.nodes["n1"].layout
    cluster.nodes["n1"].recovery.accept_loss(None)
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n1"].layout == before
    cluster.failing.clear()
    cluster.pass_ms(LONG_MS)
    assert len(epochs(cluster)) == 1


def refused_after_going_on_alone() -> Cluster:
    """Return such three nodes, the first of which was told to decide by itself meanwhile."""
    cluster = restored_from_when_it_was_alone(CUTS)
    before = cluster.nodes["n2"].layout
    cluster.nodes["n1"].recovery.accept_loss(None)
    cluster.pass_ms(LONG_MS)
    assert created(cluster, "mine", "n1") > 1_000_000
    cluster.cut_pairs.clear()
    cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n2"].layout == cluster.nodes["n3"].layout == before
    return cluster


def test_what_a_node_decides_that_was_told_to_go_on_alone_is_refused_by_the_others() -> None:
    cluster = refused_after_going_on_alone()
    assert value_of(cluster.request(GetRequest("x", [b"k"]), "n2")) == b"v"
    refused = [note.fields["peer"] for note in cluster.events if note.event == "layout_conflict"]
    assert refused == ["n1", "n1"]  # said once by each
    created(cluster, "y", "n3")  # they go on without it
    cluster.disks["n1"] = Disk()
    cluster.layout = cluster.nodes["n2"].layout
    forget(cluster, "n1")
    cluster.pass_ms(LONG_MS)
    assert len(epochs(cluster)) == 1
    assert value_of(cluster.request(GetRequest("x", [b"k"]), "n1")) == b"v"


def test_who_may_have_been_alone_takes_no_writes_before_it_knows() -> None:
    cluster = restored_from_when_it_was_alone(CUTS)
    cluster.pass_ms(5_000)
    refused = failure_of(cluster.request(PutRequest("default", [b"k"], [b"nobody else's"]), "n1"))
    assert "has no other members" in refused.reason
    cluster.cut_pairs.clear()
    cluster.pass_ms(LONG_MS)
    cluster.request(PutRequest("default", [b"k"], [b"v"]), "n1")
    assert value_of(cluster.request(GetRequest("default", [b"k"]), "n2")) == b"v"


def test_a_snapshot_of_two_meta_groups_ago_comes_back_to_its_cluster() -> None:
    cluster = cluster_of(2)
    old = deepcopy(cluster.disks["n2"])
    for _ in range(2):  # the one replica of the meta group is restored
        forget(cluster, "n1")
        cluster.pass_ms(LONG_MS)
    assert cluster.nodes["n2"].layout.epoch > 2_000_000
    cluster.disks["n2"] = old
    forget(cluster, "n2")
    cluster.pass_ms(LONG_MS)
    assert len(epochs(cluster)) == 1
    assert not [note for note in cluster.events if note.event == "layout_conflict"]
    created(cluster, "x", "n2")


def test_who_was_refused_holds_nothing_up_when_it_is_removed() -> None:
    cluster = refused_after_going_on_alone()
    (changed,) = cluster.request(ChangeRing((Leave(NodeId("n1")),), apply=True), "n3")
    assert isinstance(changed, ChangeResponse), changed
    cluster.pass_ms(LONG_MS)
    assert [m.node_id for m in cluster.nodes["n3"].layout.members] == ["n2", "n3"]
    for name in OTHERS:
        assert cluster.nodes[name].context.topology.newest_epoch < 1_000_000
    created(cluster, "y", "n3")
    for name in OTHERS:  # which then do not remember that they refused it
        cluster.restart(name)
    cluster.pass_ms(LONG_MS)
    for name in OTHERS:
        assert not cluster.nodes[name].handle_header(cluster.nodes["n1"].header(), cluster.now)
    created(cluster, "z", "n3")


def test_a_cluster_of_one_that_was_restored_goes_on_when_its_operator_accepts_the_loss() -> None:
    cluster = cluster_of(1)
    cluster.disks["n1"].metadata.update(
        metadata.entries_for_restore(cluster.layout, "n1", "restored")
    )
    forget(cluster, "n1")
    cluster.pass_ms(LONG_MS)
    assert "accept-data-loss --node n1" in failure_of(cluster.request(create())).reason
    assert cluster.nodes["n1"].layout == cluster.layout
    cluster.nodes["n1"].recovery.accept_loss(None)
    cluster.pass_ms(LONG_MS)
    created(cluster, "x", "n1")
    assert value_of(cluster.request(GetRequest("default", [b"warm"]))) == b"up"
