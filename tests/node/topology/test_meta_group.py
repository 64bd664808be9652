"""Tests that the meta group commits each layout exactly once, under any leader."""

import pytest
from msgspec.structs import replace

from dynakv import limits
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
    SetWeight,
    first_layout,
)
from dynakv.core.topology.transition import begin_change, redirect_meta_group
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
    """Return the running members of the meta group, by node."""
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


def test_the_meta_group_is_not_visible_as_a_keyspace() -> None:
    cluster = cluster_of()
    assert [k.settings.name for k in cluster.nodes["n1"].layout.keyspaces] == ["default"]
    assert list(cluster.nodes["n1"].context.topology.by_name) == ["default"]
    assert failure_of(cluster.request(create("(meta)"))).kind is ErrorKind.INVALID


def test_the_ring_can_change_while_any_one_node_is_down() -> None:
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


def test_the_search_for_the_leader_is_retried_if_it_steps_down_during_the_read() -> None:
    cluster = cluster_of()
    follower = next(name for name in cluster.nodes if name != leader(cluster))
    replies: list[object] = []

    def drop_leader(node: str, reply: object) -> object:
        if not isinstance(reply, ForwardReadResponse) or replies:
            return reply
        replies.append(reply)
        return replace(reply, leader="")

    cluster.alter = drop_leader
    call = cluster.submit(create(), follower)
    cluster.pass_ms(2_000)
    assert replies
    (changed,) = cluster.responses_to(call)
    assert isinstance(changed, ChangeResponse), changed


def test_a_committed_layout_is_applied_even_if_its_author_dies_immediately() -> None:
    cluster = cluster_of()
    meta_leader = leader(cluster)
    cluster.hold_disk(meta_leader)  # The leader sends the entry, but never applies it.
    call = cluster.submit(create(), meta_leader)
    cluster.run()
    assert cluster.responses_to(call) == []
    assert epochs(cluster) == {1}
    lose(cluster, meta_leader)
    cluster.pass_ms(8_000)
    assert epochs(cluster) == {2}
    assert all(node.layout.keyspace("x") for node in cluster.nodes.values())


def test_a_layout_that_reached_no_other_member_is_discarded() -> None:
    cluster = cluster_of()
    meta_leader = leader(cluster)
    others = [name for name in cluster.nodes if name != meta_leader]
    cluster.unreachable |= set(others)
    cluster.submit(create("lost"), meta_leader)
    cluster.run()
    cluster.pass_ms(500)
    cluster.unreachable = {meta_leader}
    cluster.cut_pairs = {(meta_leader, other) for other in others}
    cluster.pass_ms(8_000)
    assert leader(cluster) != meta_leader
    cluster.unreachable.clear()
    cluster.cut_pairs.clear()
    cluster.pass_ms(8_000)
    (changed,) = cluster.request(create("x"), meta_leader)
    assert isinstance(changed, ChangeResponse), changed
    assert changed.epoch == 2
    assert epochs(cluster) == {2}
    assert cluster.nodes[meta_leader].layout.keyspace("lost") is None


def test_a_layout_is_applied_only_after_it_is_committed() -> None:
    cluster = cluster_of()
    meta_leader = leader(cluster)
    cluster.unreachable = {name for name in cluster.nodes if name != meta_leader}
    node = cluster.nodes[meta_leader]
    # The rebalancer publishes its steps this way.
    node._layout_changes.publish(replace(node.layout, epoch=2))
    cluster.run()
    assert epochs(cluster) == {1}
    cluster.unreachable.clear()
    cluster.pass_ms(500)
    assert epochs(cluster) == {2}


def test_without_a_majority_the_layout_cannot_change_but_data_is_served() -> None:
    cluster = cluster_of()
    for name in [n for n in cluster.nodes if n != "n2"]:
        lose(cluster, name)
    cluster.pass_ms(8_000)
    call = cluster.submit(create(), "n2")
    cluster.run()
    cluster.pass_ms(2_200)
    failure = failure_of(cluster.responses_to(call))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert "nothing was done: a majority of the meta group" in failure.reason
    assert "'dynakv unsafe-recover'" in failure.reason
    record = cluster.get(b"warm", "n2", ConsistencyLevel.ONE)
    assert record is not None


def test_a_leader_is_ready_again_after_a_failed_transfer() -> None:
    cluster = cluster_of()
    name = leader(cluster)
    other = next(n for n in cluster.nodes if n != name)
    meta_group = cluster.nodes[name]._layout_changes._meta_group
    group = members(cluster)[name]
    cluster.unreachable.add(other)
    to = next(member for member, node in group.nodes.items() if node == other)
    cluster.nodes[name].raft.host.schedule(group.id)
    group.raft.transfer_leader(to)
    assert not group.is_leader
    meta_group._caught_up_term = (0, 0)  # Simulate a commit that has just failed.
    meta_group._catch_up()
    cluster.pass_ms(5_000)
    assert leader(cluster) == name
    assert meta_group.is_ready


def test_a_leader_that_was_reelected_during_its_read_reads_again() -> None:
    cluster = cluster_of()
    meta_group = cluster.nodes[leader(cluster)]._layout_changes._meta_group
    keyspace, term = meta_group._caught_up_term
    meta_group._reading = True
    meta_group._on_layout_applied((keyspace, term - 1), 0)
    cluster.pass_ms(1_000)
    assert meta_group.is_ready


def test_with_one_of_two_members_down_the_error_names_unsafe_recovery() -> None:
    cluster = cluster_of(2)
    meta_leader = leader(cluster)
    (gone,) = (name for name in cluster.nodes if name != meta_leader)
    lose(cluster, gone)
    cluster.pass_ms(8_000)
    failure = failure_of(cluster.request(ChangeRing((Leave(NodeId(gone)),)), meta_leader))
    assert "1 of 2 members are down, and a layout change needs a majority" in failure.reason
    assert "'dynakv unsafe-recover'" in failure.reason


def test_only_one_of_two_concurrent_conditional_changes_succeeds() -> None:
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


@pytest.mark.slow
def test_the_meta_group_follows_ring_changes() -> None:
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


def test_a_member_that_was_cut_off_gets_the_committed_layout_later() -> None:
    cluster = cluster_of()
    other = next(name for name in cluster.nodes if name != leader(cluster))
    cluster.hold(other, PushLayoutRequest, FetchLayoutRequest)
    call = cluster.submit(create(), leader(cluster))
    cluster.run()
    cluster.release(other)
    assert isinstance(cluster.responses_to(call)[0], ChangeResponse)
    assert epochs(cluster) == {2}


def test_a_leader_that_is_confirmed_after_the_deadline_does_not_start_the_change() -> None:
    cluster = cluster_of()
    meta_leader = leader(cluster)
    cluster.unreachable = {name for name in cluster.nodes if name != meta_leader}
    call = cluster.submit(CreateKeyspace(KeyspaceSettings("x"), timeout_ms=200), meta_leader)
    cluster.run()
    cluster.pass_ms(300)
    assert failure_of(cluster.responses_to(call)).kind is ErrorKind.UNAVAILABLE
    cluster.unreachable.clear()
    cluster.pass_ms(400)
    assert len(cluster.responses_to(call)) == 1
    assert epochs(cluster) == {1}


def test_a_keyspace_is_not_created_if_some_of_its_groups_would_have_no_quorum() -> None:
    cluster = cluster_of(5)
    lose(cluster, "n4")
    lose(cluster, "n5")
    cluster.pass_ms(8_000)
    failure = failure_of(cluster.request(CreateKeyspace(KeyspaceSettings("x", groups=16))))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert "these members are down: n4, n5. Start them, or remove them" in failure.reason
    assert epochs(cluster) == {1}


@pytest.mark.parametrize("mode", [Mode.LEADERLESS, Mode.RAFT])
def test_a_keyspace_created_while_a_node_is_down_works_after_that_node_lost_its_disk(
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
def test_a_dead_member_can_be_removed_after_dropping_a_keyspace_that_lost_groups_with_it(
    mode: Mode, replicas: int, force: bool
) -> None:
    """A Raft group of two needs both members, so the unreachable one cannot serve on its own."""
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
        assert "could still be serving keyspace 'x': n3. Start them, or" in failure.reason
    assert isinstance(cluster.request(DropKeyspace("x", force=force))[0], ChangeResponse)
    cluster.pass_ms(10_000)
    layout = cluster.nodes["n1"].layout
    assert layout.change is None
    assert [m.node_id for m in layout.members] == ["n1", "n2"]


def test_layouts_are_committed_after_all_clocks_were_ahead() -> None:
    cluster = cluster_of()
    cluster.request(create("before"))
    cluster.now = Now(cluster.now.wall_ms - 3_600_000, cluster.now.mono_ms)
    cluster.pass_ms(4_000)
    call = cluster.submit(create("after"))
    cluster.pass_ms(2_000)
    (changed,) = cluster.responses_to(call)
    assert isinstance(changed, ChangeResponse)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("nodes", "down", "change", "meta_replicas"),
    [
        # The meta group would grow to five members, which include the one that is down.
        (4, "n4", Join(Member(NodeId("n5"), "127.0.0.1:5")), ("n1", "n2", "n3")),
        # The meta group would shrink to the one member that is down.
        (3, "n1", Leave(NodeId("n3")), ("n2",)),
    ],
)
def test_a_ring_change_finishes_if_the_meta_group_would_move_to_a_member_that_is_down(
    nodes: int, down: str, change: Join | Leave, meta_replicas: tuple[str, ...]
) -> None:
    cluster = Cluster(nodes, groups=1, replicas=1)  # The change moves no data to `down`.
    cluster.pass_ms(2_500)
    lose(cluster, down)
    cluster.pass_ms(8_000)
    (changed,) = cluster.request(ChangeRing((change,), apply=True), "n2")
    assert isinstance(changed, ChangeResponse), changed
    if isinstance(change, Join):
        cluster.admit("n5")
    cluster.pass_ms(limits.topology.META_MOVE_WAIT_MS // 2)
    assert cluster.nodes["n2"].layout.change is not None, "the member may only be restarting"
    cluster.pass_ms(limits.topology.META_MOVE_WAIT_MS)
    layout = cluster.nodes["n2"].layout
    assert layout.change is None
    assert layout.meta.placement == (meta_replicas,)

    # Once the member is back, a change that changes nothing restores the usual placement.
    if isinstance(change, Join):
        cluster.restart(down)
        cluster.pass_ms(3_000)
        cluster.request(ChangeRing((SetWeight(NodeId("n2"), 1),), apply=True), "n2")
        cluster.pass_ms(10_000)
        assert len(members(cluster)[leader(cluster)].state.membership.voters) == 5


def test_a_meta_group_that_should_have_three_members_is_never_redirected_to_one() -> None:
    members = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in range(1, 5)]
    keyspaces = [KeyspaceSettings("default", replicas=1, groups=1)]
    before = first_layout(members[:3], keyspaces)
    # n4 replaces n3 in the meta group, and no data has to move.
    target = [*members[:2], members[3]]
    meta = first_layout(target, keyspaces).meta
    after = replace(before, members=tuple(target), meta=meta)
    changing = begin_change(before, after)
    assert redirect_meta_group(changing, [NodeId("n4")]) is None
