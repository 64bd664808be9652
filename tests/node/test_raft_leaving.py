"""Members of Raft groups learn that they are out, and only then forget what they held."""

from collections import deque
from copy import deepcopy

from dynakv.core.raft.confchange import Change, ChangeKind, MemberChange
from dynakv.core.raft.messages import MemberId
from dynakv.core.store import metadata
from dynakv.core.store.operations import DropRecords
from dynakv.core.topology.changes import RevertRing
from dynakv.core.topology.layout import Join, Leave, NodeId
from dynakv.node.layout_messages import Changed, FetchLayout
from dynakv.node.messages import Ask
from dynakv.node.raft_group import Where
from dynakv.node.raft_messages import JoinOutcome, RaftJoin, RaftJoined, RaftStep
from tests.node.cluster import Disk
from tests.node.raft_nodes import RaftNodes
from tests.node.test_raft_following import (
    apply,
    filled,
    finish,
    leaders,
    members_are_replicas,
    new,
    nothing_left,
)


def moved() -> RaftNodes:
    """Return a cluster whose groups have moved: n4 came to it."""
    cluster = filled()
    apply(cluster, Join(new("n4")))
    cluster.admit("n4")
    finish(cluster)
    cluster.pass_ms(2_000)
    return cluster


def outcome_at(cluster: RaftNodes, node_id: str, ask: RaftJoin) -> JoinOutcome:
    replies: list[object] = []
    cluster.nodes[node_id].raft.asked("n9", ask, replies.append)  # type: ignore[arg-type]
    (reply,) = replies
    assert isinstance(reply, RaftJoined)
    return reply.outcomes[0]


def test_only_who_has_applied_as_much_can_say_that_a_member_is_out() -> None:
    cluster = filled()
    group = leaders(cluster)[0]
    applied, nobody = group.state.applied, MemberId(99)

    def removed(member: MemberId, index: int) -> bool:
        ask = RaftJoin([cluster.keyspace_id], [0], [member], 5, [index])
        return outcome_at(cluster, str(group.leader), ask).removed

    assert removed(nobody, applied)
    assert not removed(nobody, applied + 1)
    assert not removed(group.raft.member.id, applied)


def test_who_was_set_back_says_of_no_later_member_that_it_is_out() -> None:
    cluster = filled()
    old = {where: group.state for where, group in cluster.nodes["n1"].raft.consensus.groups.items()}
    apply(cluster, Join(new("n4")))
    cluster.admit("n4")
    finish(cluster)
    witnesses = cluster.nodes["n1"].raft.consensus.groups
    later = cluster.nodes["n4"].raft.consensus.groups
    both = [where for where in later if where in witnesses and where in old]
    assert both
    for where in both:
        witnesses[where].state = old[where]
        me, applied = later[where].raft.member.id, later[where].state.applied
        assert me not in old[where].membership.voters
        ask = RaftJoin([where[0]], [where[1]], [me], 5, [applied])
        assert not outcome_at(cluster, "n1", ask).removed


def test_a_member_without_a_leader_learns_who_the_others_are_now() -> None:
    cluster = moved()
    group = next(g for g in leaders(cluster).values() if g.state.replacements)
    name = next(n for n in group.nodes.values() if n != group.leader)
    behind = cluster.nodes[name].raft.consensus.groups[group.where]
    behind.know(())  # as if it had been away since the group began
    behind.raft.member.lead = MemberId(0)
    strangers = [m for m in group.nodes if m not in behind.nodes]
    assert strangers
    me = behind.raft.member.id
    ask = RaftJoin([group.where[0]], [group.where[1]], [me], 5, [1])
    outcome = outcome_at(cluster, str(group.leader), ask)
    cluster.nodes[name].raft._leaving._answered(ask, RaftJoined([outcome]))
    assert behind.nodes == group.nodes


def test_a_member_that_hears_nothing_of_its_removal_asks_and_then_empties_its_groups() -> None:
    cluster = moved()
    cluster.hold("n2", RaftStep)  # so it is not told by the log
    apply(cluster, Leave(NodeId("n2")))
    finish(cluster)
    assert nothing_left(cluster, "n2")
    cluster.held.pop("n2")
    del cluster.nodes["n2"]
    members_are_replicas(cluster)


def test_a_node_that_ends_while_it_empties_its_groups_goes_on_with_that() -> None:
    cluster = moved()
    apply(cluster, Leave(NodeId("n2")))
    began: list[Ask] = []
    while not began:
        cluster.pass_ms(10)
        began = [a for n, a in cluster.sent if n == "n2" and isinstance(a.message, DropRecords)]
    cluster.hold_disk("n2")
    cluster.pass_ms(300)
    cluster.restart("n2")
    finish(cluster)
    assert nothing_left(cluster, "n2")
    assert not any(name.startswith("left/") for name in cluster.disks["n2"].facts)


def test_a_member_that_was_removed_by_mistake_comes_back() -> None:
    cluster = moved()
    group = next(
        g for g in leaders(cluster).values() if g.leader != "n4" and "n4" in g.nodes.values()
    )
    (member,) = [m for m, node in group.nodes.items() if node == "n4"]
    cluster.pass_ms(1_000)
    group.raft.propose_change(Change((MemberChange(ChangeKind.REMOVE, member),)))
    cluster.nodes[str(group.leader)].raft.consensus.busy(group.where)
    cluster.run()
    cluster.pass_ms(500)
    assert member not in group.nodes
    cluster.pass_ms(20_000)
    members_are_replicas(cluster)


def test_a_newcomer_that_nobody_has_admitted_yet_can_go_again() -> None:
    cluster = filled()
    apply(cluster, Join(new("n4")))
    cluster.admit("n4")
    for node in ("n1", "n2", "n3"):
        cluster.hold(node, RaftJoin)
    while not cluster.nodes["n4"].raft.consensus.stopped:
        cluster.pass_ms(10)
    cluster.pass_ms(500)
    (changed,) = cluster.ask(RevertRing())
    assert isinstance(changed, Changed)
    raft = cluster.nodes["n4"].raft
    while not raft.left():
        cluster.pass_ms(10)
    raft._joining._ask()  # its next look comes before that of those who leave
    finish(cluster)
    assert [m.node_id for m in cluster.nodes["n1"].layout.members] == ["n1", "n2", "n3"]


def test_a_member_that_had_stopped_is_emptied_all_the_same() -> None:
    cluster = moved()
    # Nobody hears that it wants to be admitted again; it answers what it is asked.
    cluster.cut_pairs = {("n2", name) for name in ("n1", "n3", "n4")}
    cluster.incarnations["n2"] = 77  # as after a restore
    cluster.restart("n2")
    cluster.pass_ms(500)
    assert not cluster.nodes["n2"].raft.consensus.groups
    apply(cluster, Leave(NodeId("n2")), at="n3")
    finish(cluster, "n3")
    assert nothing_left(cluster, "n2")


def test_a_group_that_is_held_is_not_taken_for_left_though_the_directory_says_so() -> None:
    cluster = moved()
    held = [*cluster.nodes["n3"].raft.consensus.groups]
    for where in held:
        cluster.disks["n3"].facts[metadata.group_name(metadata.LEFT, *where)] = b""
    cluster.restart("n3")
    assert cluster.nodes["n3"].raft.left() == []
    cluster.pass_ms(5_000)
    assert [*cluster.nodes["n3"].raft.consensus.groups] == held
    members_are_replicas(cluster)


def came_back() -> tuple[RaftNodes, str, Disk, Where]:
    """Return a node that holds a group again, with its disk of the time when it had left it."""
    cluster = moved()
    disks: dict[tuple[str, int], Disk] = {}
    for change in (Join(new("n5")), Leave(NodeId("n5"))):
        apply(cluster, change)
        if isinstance(change, Join):
            cluster.admit("n5")
        while cluster.nodes["n1"].layout.change is not None:
            cluster.pass_ms(20)
            for node, disk in cluster.disks.items():
                for _, group, _ in metadata.about_groups(disk.facts, metadata.LEFT):
                    if (node, group) not in disks and rows_of(cluster, disk, group):
                        disks[node, group] = deepcopy(disk)
    del cluster.nodes["n5"], cluster.disks["n5"]
    cluster.pass_ms(2_000)
    members_are_replicas(cluster)
    groups = {node: cluster.nodes[node].raft.consensus.groups for node in cluster.nodes}
    return next(
        (cluster, node, disk, (cluster.keyspace_id, group))
        for (node, group), disk in disks.items()
        if (cluster.keyspace_id, group) in groups.get(node, {})
    )


def rows_of(cluster: RaftNodes, disk: Disk, group: int) -> list[bytes]:
    return [
        key for keyspace, of, key in disk.rows if (keyspace, of) == (cluster.keyspace_id, group)
    ]


def test_a_directory_that_was_set_back_empties_no_group_before_its_leader_has_admitted_it() -> None:
    cluster, node, disk, where = came_back()
    kept = rows_of(cluster, disk, where[1])
    cluster.disks[node] = disk
    others = [other for other in cluster.nodes if other != node]
    for other in others:
        cluster.hold(other, RaftJoin, FetchLayout)
    cluster.restart(node)
    cluster.pass_ms(2_000)  # by its own layout the group is still somebody else's
    assert rows_of(cluster, disk, where[1]) == kept
    for other in others:
        cluster.release(other)
        cluster.hold(other, RaftJoin)
    cluster.pass_ms(3_000)
    assert cluster.nodes[node].layout.epoch == cluster.nodes[others[0]].layout.epoch
    assert rows_of(cluster, disk, where[1]) == kept
    for other in others:
        cluster.release(other)
    cluster.pass_ms(15_000)
    members_are_replicas(cluster)


def test_a_group_that_comes_back_while_it_is_emptied_begins_afterwards() -> None:
    cluster, node, disk, where = came_back()
    cluster.disks[node] = disk
    cluster.incarnations[node] = 77  # as after a restore: it takes part in nothing by itself
    cluster.cut_off(node)
    cluster.restart(node)
    raft = cluster.nodes[node].raft
    looks = 0
    for i in range(1_200):
        cluster.held_disks.setdefault(node, deque())
        cluster.pass_ms(10)
        if i == 60:
            assert where not in raft.consensus.stopped  # it is being emptied
            cluster.join_again(node)
        if i % 45 == 0:  # a disk that takes its time
            asked, cluster.held_disks[node] = cluster.held_disks[node], deque()
            for ask in asked:
                cluster._serve(node, ask)
            cluster.run()
        if i > 60 and where in raft.left():
            looks += cluster.nodes[node].context.by_id[where[0]].mine[where[1]]
            assert where not in raft.consensus.stopped
            assert where not in raft.consensus.groups
    assert looks
    cluster.release_disk(node)
    cluster.pass_ms(10_000)
    members_are_replicas(cluster, next(other for other in cluster.nodes if other != node))
