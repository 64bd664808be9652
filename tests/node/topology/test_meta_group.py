"""Layouts are decided by the meta group: whoever leads it, once, and never lost."""

import pytest
from msgspec.structs import replace

from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.keyspace_changes import CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import (
    ConsistencyLevel,
    Join,
    KeyspaceSettings,
    Leave,
    Member,
    Mode,
    NodeId,
)
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ChangeResponse, PutRequest
from dynakv.node.messages.effects import Now
from dynakv.node.messages.raft import ForwardReadResponse
from dynakv.node.messages.topology import FetchLayoutRequest, PushLayoutRequest
from dynakv.node.multiraft.group import RaftGroup
from tests.support.cluster import Cluster, Disk, failure_of, put_response_of


def cluster_of(nodes: int = 3) -> Cluster:
    cluster = Cluster(nodes)
    cluster.pass_ms(2_500)
    for name in cluster.nodes:
        put_response_of(cluster.put(b"warm", b"up", at=name))
    return cluster


def create(name: str = "x") -> CreateKeyspace:
    return CreateKeyspace(KeyspaceSettings(name, groups=4))


def members(cluster: Cluster) -> dict[str, RaftGroup]:
    """Return the members of the meta group that take part, by their nodes."""
    found = {}
    for name, node in cluster.nodes.items():
        meta = node.layout.meta
        group = node.raft.host.groups.get((int(meta.keyspace_id), 0))
        if group is not None:
            found[name] = group
    return found


def leader(cluster: Cluster) -> str:
    led = {
        n: g for n, g in members(cluster).items() if g.is_leader and n not in cluster.unreachable
    }
    return max(led, key=lambda name: led[name].raft.member.term)


def epochs(cluster: Cluster) -> set[int]:
    return {node.layout.epoch for node in cluster.nodes.values()}


def lose(cluster: Cluster, name: str) -> None:
    cluster.nodes.pop(name)
    cluster.held_disks.pop(name, None)


def test_no_keyspace_shows_the_meta_group() -> None:
    cluster = cluster_of()
    assert [k.settings.name for k in cluster.nodes["n1"].layout.keyspaces] == ["default"]
    assert list(cluster.nodes["n1"].context.topology.by_name) == ["default"]
    assert failure_of(cluster.request(create("(meta)"))).kind is ErrorKind.INVALID


def test_the_ring_changes_whoever_is_down() -> None:
    cluster = cluster_of()
    for gone in ("n1", "n3"):
        cluster = cluster_of()
        lose(cluster, gone)
        cluster.pass_ms(8_000)
        (changed,) = cluster.request(ChangeRing((Leave(NodeId(gone)),), apply=True), "n2")
        assert isinstance(changed, ChangeResponse), changed
        cluster.pass_ms(30_000)
        layout = cluster.nodes["n2"].layout
        assert layout.change is None
        assert [m.node_id for m in layout.members] == [n for n in ("n1", "n2", "n3") if n != gone]


def test_who_ceases_to_lead_while_it_is_found_is_looked_for_again() -> None:
    cluster = cluster_of()
    asked = next(name for name in cluster.nodes if name != leader(cluster))
    replies = []

    def nobody_leads(node: str, reply: object) -> object:
        if not isinstance(reply, ForwardReadResponse) or replies:
            return reply
        replies.append(reply)
        return replace(reply, leader="")

    cluster.alter = nobody_leads
    call = cluster.submit(create(), asked)
    cluster.pass_ms(2_000)
    assert replies
    (changed,) = cluster.responses_to(call)
    assert isinstance(changed, ChangeResponse), changed


def test_a_layout_whose_maker_died_at_once_is_in_force_all_the_same() -> None:
    cluster = cluster_of()
    maker = leader(cluster)
    cluster.hold_disk(maker)  # it sends the entry, and never learns that it is decided
    call = cluster.submit(create(), maker)
    cluster.run()
    assert cluster.responses_to(call) == []
    assert epochs(cluster) == {1}
    lose(cluster, maker)
    cluster.pass_ms(8_000)
    assert epochs(cluster) == {2}
    assert all(node.layout.keyspace("x") for node in cluster.nodes.values())


def test_a_layout_that_nobody_else_heard_of_never_was() -> None:
    cluster = cluster_of()
    maker = leader(cluster)
    others = [name for name in cluster.nodes if name != maker]
    cluster.unreachable |= set(others)
    cluster.submit(create("lost"), maker)
    cluster.run()
    cluster.pass_ms(500)
    cluster.unreachable = {maker}
    cluster.cut_pairs = {(maker, other) for other in others}
    cluster.pass_ms(8_000)
    assert leader(cluster) != maker
    cluster.unreachable.clear()
    cluster.cut_pairs.clear()
    cluster.pass_ms(8_000)
    (changed,) = cluster.request(create("x"), maker)
    assert isinstance(changed, ChangeResponse), changed
    assert changed.epoch == 2
    assert epochs(cluster) == {2}
    assert cluster.nodes[maker].layout.keyspace("lost") is None


def test_a_layout_is_in_force_only_when_it_is_decided() -> None:
    cluster = cluster_of()
    maker = leader(cluster)
    cluster.unreachable = {name for name in cluster.nodes if name != maker}
    node = cluster.nodes[maker]
    node._layout_changes.publish(replace(node.layout, epoch=2))  # as a step of the ring is made
    cluster.run()
    assert epochs(cluster) == {1}
    cluster.unreachable.clear()
    cluster.pass_ms(500)
    assert epochs(cluster) == {2}


def test_without_a_majority_nothing_changes_and_data_is_served() -> None:
    cluster = cluster_of()
    for name in [n for n in cluster.nodes if n != "n2"]:
        lose(cluster, name)
    cluster.pass_ms(8_000)
    call = cluster.submit(create(), "n2")
    cluster.run()
    cluster.pass_ms(2_200)
    failure = failure_of(cluster.responses_to(call))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert "nothing was done: no majority of the members that decide layouts" in failure.reason
    assert "'dynakv unsafe-recover'" in failure.reason
    record = cluster.get(b"warm", "n2", ConsistencyLevel.ONE)
    assert record is not None


def test_a_leader_that_could_not_hand_over_decides_again() -> None:
    cluster = cluster_of()
    name = leader(cluster)
    other = next(n for n in cluster.nodes if n != name)
    deciding = cluster.nodes[name]._layout_changes._meta_group
    group = members(cluster)[name]
    cluster.unreachable.add(other)
    to = next(member for member, node in group.nodes.items() if node == other)
    cluster.nodes[name].raft.host.schedule(group.id)
    group.raft.transfer_leader(to)
    assert not group.is_leader
    deciding._caught_up_term = (0, 0)  # as after a decision that was refused meanwhile
    deciding._catch_up()
    cluster.pass_ms(5_000)
    assert leader(cluster) == name
    assert deciding.is_ready


def test_a_leader_that_was_elected_again_while_it_read_reads_again() -> None:
    cluster = cluster_of()
    deciding = cluster.nodes[leader(cluster)]._layout_changes._meta_group
    keyspace, term = deciding._caught_up_term
    deciding._reading = True
    deciding._on_layout_applied((keyspace, term - 1), 0)
    cluster.pass_ms(1_000)
    assert deciding.is_ready


def test_of_two_members_one_alone_is_told_how_to_go_on() -> None:
    cluster = cluster_of(2)
    maker = leader(cluster)
    (gone,) = (name for name in cluster.nodes if name != maker)
    lose(cluster, gone)
    cluster.pass_ms(8_000)
    failure = failure_of(cluster.request(ChangeRing((Leave(NodeId(gone)),)), maker))
    assert "1 of 2 members are down, and a majority has to know the layout" in failure.reason
    assert "'dynakv unsafe-recover'" in failure.reason


def test_of_two_operators_at_once_one_is_told_to_look_again() -> None:
    cluster = cluster_of()
    joins = [Join(Member(NodeId(f"n{i}"), f"127.0.0.1:{i}")) for i in (4, 5)]
    calls = [
        cluster.submit(ChangeRing((join,), if_epoch=1), at)
        for join, at in zip(joins, ("n1", "n2"), strict=True)
    ]
    cluster.run()
    parts = [cluster.responses_to(call)[0] for call in calls]
    assert sorted(type(part).__name__ for part in parts) == ["ChangeResponse", "ErrorResponse"]
    assert len(cluster.nodes["n3"].layout.staged) == 1


def test_the_group_follows_the_members() -> None:
    cluster = cluster_of()
    joins = [Join(Member(NodeId(f"n{i}"), f"127.0.0.1:{i}")) for i in (4, 5)]
    (changed,) = cluster.request(ChangeRing(tuple(joins), apply=True))
    assert isinstance(changed, ChangeResponse), changed
    for name in ("n4", "n5"):
        cluster.admit(name)
    cluster.pass_ms(60_000)
    layout = cluster.nodes["n1"].layout
    assert layout.change is None
    assert layout.meta.placement == (("n1", "n2", "n3", "n4", "n5"),)
    assert len(members(cluster)[leader(cluster)].state.membership.voters) == 5
    gone = leader(cluster)
    (changed,) = cluster.request(ChangeRing((Leave(NodeId(gone)),), apply=True), gone)
    assert isinstance(changed, ChangeResponse), changed
    cluster.pass_ms(60_000)
    lose(cluster, gone)
    assert len(epochs(cluster)) == 1
    layout = cluster.nodes[leader(cluster)].layout
    assert layout.change is None
    assert len(layout.meta.placement[0]) == 3
    assert gone not in layout.meta.placement[0]


def test_who_is_cut_off_hears_of_a_decided_layout_later() -> None:
    cluster = cluster_of()
    other = next(name for name in cluster.nodes if name != leader(cluster))
    cluster.hold(other, PushLayoutRequest, FetchLayoutRequest)
    call = cluster.submit(create(), leader(cluster))
    cluster.run()
    cluster.release(other)
    assert isinstance(cluster.responses_to(call)[0], ChangeResponse)
    assert epochs(cluster) == {2}


def test_a_leader_that_proves_itself_too_late_does_nothing_more() -> None:
    cluster = cluster_of()
    maker = leader(cluster)
    cluster.unreachable = {name for name in cluster.nodes if name != maker}
    call = cluster.submit(CreateKeyspace(KeyspaceSettings("x"), timeout_ms=200), maker)
    cluster.run()
    cluster.pass_ms(300)
    assert failure_of(cluster.responses_to(call)).kind is ErrorKind.UNAVAILABLE
    cluster.unreachable.clear()
    cluster.pass_ms(400)
    assert len(cluster.responses_to(call)) == 1
    assert epochs(cluster) == {1}


def test_no_keyspace_is_made_of_which_some_groups_could_not_work() -> None:
    cluster = cluster_of(5)
    lose(cluster, "n4")
    lose(cluster, "n5")
    cluster.pass_ms(8_000)
    failure = failure_of(cluster.request(CreateKeyspace(KeyspaceSettings("x", groups=16))))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert "these members are down: n4, n5. Start them, or remove them" in failure.reason
    assert epochs(cluster) == {1}


@pytest.mark.parametrize("mode", [Mode.LEADERLESS, Mode.RAFT])
def test_a_keyspace_made_while_one_of_three_is_down_works_though_that_one_lost_all(
    mode: Mode,
) -> None:
    cluster = cluster_of()
    lose(cluster, "n3")
    cluster.pass_ms(8_000)
    (changed,) = cluster.request(CreateKeyspace(KeyspaceSettings("x", mode, groups=4)))
    assert isinstance(changed, ChangeResponse), changed
    cluster.disks["n3"] = Disk()
    cluster.incarnations["n3"] = 7
    cluster.restart("n3")
    cluster.pass_ms(10_000)
    for number in range(8):
        call = cluster.submit(PutRequest("x", [b"%d" % number], [b"v"]), "n3")
        cluster.pass_ms(1_000)
        put_response_of(cluster.responses_to(call))


@pytest.mark.parametrize(
    ("mode", "replicas", "force"),
    [(Mode.LEADERLESS, 1, True), (Mode.RAFT, 1, True), (Mode.RAFT, 2, False)],
)
def test_a_dead_member_can_be_removed_though_a_keyspace_has_lost_groups_with_it(
    mode: Mode, replicas: int, force: bool
) -> None:
    """Two members of a Raft group need each other, so one that is away answers nobody."""
    cluster = cluster_of()
    settings = KeyspaceSettings("x", mode, replicas, groups=4)
    assert isinstance(cluster.request(CreateKeyspace(settings))[0], ChangeResponse)
    lose(cluster, "n3")
    cluster.pass_ms(8_000)
    cluster.request(ChangeRing((Leave(NodeId("n3")),), apply=True))
    cluster.pass_ms(20_000)
    assert cluster.nodes["n1"].layout.change is not None
    if force:
        failure = failure_of(cluster.request(DropKeyspace("x")))
        assert "could go on answering for keyspace 'x': n3; start them, or" in failure.reason
    assert isinstance(cluster.request(DropKeyspace("x", force=force))[0], ChangeResponse)
    cluster.pass_ms(10_000)
    layout = cluster.nodes["n1"].layout
    assert layout.change is None
    assert [m.node_id for m in layout.members] == ["n1", "n2"]


def test_layouts_are_decided_though_all_clocks_were_ahead() -> None:
    cluster = cluster_of()
    cluster.request(create("before"))
    cluster.now = Now(cluster.now.wall_ms - 3_600_000, cluster.now.mono_ms)
    cluster.pass_ms(4_000)
    call = cluster.submit(create("after"))
    cluster.pass_ms(2_000)
    (changed,) = cluster.responses_to(call)
    assert isinstance(changed, ChangeResponse)
