"""Quorums lost for good: what the survivors go on with, and that no read misses what one holds."""

from collections.abc import Iterator
from itertools import combinations
from random import Random

import pytest
from msgspec.structs import replace

from dynakv.core.topology import transition
from dynakv.core.topology.layout import (
    Join,
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Leave,
    Member,
    Mode,
    NodeId,
    first_layout,
    majority,
)
from dynakv.core.topology.meta_group import with_meta
from dynakv.core.topology.planner import PlanRejected, RingPlan, plan_ring_change
from dynakv.core.topology.transition import ClusterObservation, group_quorums, replicas_to_catch_up
from dynakv.core.topology.unsafe_recovery import (
    DataLossLevel,
    UnsafeRecovery,
    assess_data_loss,
    plan_unsafe_recovery,
)

CLUSTER, META = 77, KeyspaceId(88)
DATA, LOG = 0, 1  # places of the keyspaces


def nodes(text: str) -> list[NodeId]:
    return [NodeId(name) for name in text]


def layout_of(names: str, replicas: int = 3) -> Layout:
    members = [Member(node, f"{node}:1") for node in nodes(names)]
    data = KeyspaceSettings("default", replicas=replicas, groups=16)
    log = KeyspaceSettings("log", Mode.RAFT, replicas=replicas, groups=16)
    return with_meta(first_layout(members, [data, log]))


def recovered(layout: Layout, lost: str) -> UnsafeRecovery:
    found = plan_unsafe_recovery(layout, nodes(lost), CLUSTER, META)
    assert isinstance(found, UnsafeRecovery), found
    return found


def refused(layout: Layout, lost: str) -> str:
    found = plan_unsafe_recovery(layout, nodes(lost), CLUSTER, META)
    assert isinstance(found, PlanRejected)
    return found.reason


# --- what is lost ----------------------------------------------------------------------------


def test_what_may_be_lost_is_told_by_how_many_replicas_of_each_group_are_left() -> None:
    layout = layout_of("abcde")
    for keyspace, told in zip(
        layout.keyspaces, assess_data_loss(layout, nodes("cde")), strict=True
    ):
        left = [sum(node in "ab" for node in replicas) for replicas in keyspace.placement]
        assert told.group_counts == {
            DataLossLevel.NONE: left.count(2),
            DataLossLevel.PARTIAL: left.count(1),
            DataLossLevel.TOTAL: left.count(0),
        }
    assert all(
        left.group_counts[DataLossLevel.NONE] == 16 for left in assess_data_loss(layout, nodes("c"))
    )


def test_one_of_two_replicas_has_all_that_was_acknowledged() -> None:
    """A write of two replicas needs both."""
    (told, _) = assess_data_loss(layout_of("ab"), nodes("b"))
    assert told.group_counts == {
        DataLossLevel.NONE: 16,
        DataLossLevel.PARTIAL: 0,
        DataLossLevel.TOTAL: 0,
    }


# --- what is refused -------------------------------------------------------------------------


def test_who_can_do_without_the_lost_ones_is_told_to_remove_them() -> None:
    assert "dynakv-admin remove e" in refused(layout_of("abcde"), "e")


def test_a_name_that_is_no_members_and_the_loss_of_everybody_are_refused() -> None:
    assert "'x' is no member; members are a, b, c" in refused(layout_of("abc"), "x")
    assert "no member with a weight would be left" in refused(layout_of("abc"), "abc")


# --- what the survivors get ------------------------------------------------------------------


def test_the_survivors_are_another_cluster_with_a_meta_group_and_epochs_of_its_own() -> None:
    layout = layout_of("abcde")
    found = recovered(layout, "cde")
    assert (found.old_cluster_id, found.old_epoch, found.lost) == (
        layout.cluster_id,
        1,
        ("c", "d", "e"),
    )
    assert found.layout.cluster_id == CLUSTER
    assert found.layout.epoch > 1_000_000
    assert [m.node_id for m in found.layout.members] == ["a", "b"]
    assert found.layout.meta is not None
    assert (found.layout.meta.keyspace_id, found.layout.meta.placement) == (META, (("a",),))
    for keyspace in found.layout.keyspaces:
        assert set("".join("".join(replicas) for replicas in keyspace.placement)) == {"a", "b"}
        assert keyspace.oldest_accepted_epoch == keyspace.epoch > 1_000_000


def test_every_replica_that_is_left_stays_and_answers_every_read_until_all_are_merged() -> None:
    layout = layout_of("abcde")
    before, after = layout.keyspaces[DATA], recovered(layout, "cde").layout.keyspaces[DATA]
    moving = {move.group: move for move in after.transitions}
    for group, replicas in enumerate(before.placement):
        left = [node for node in replicas if node in "ab"]
        now = after.placement[group]
        assert set(left or "ab") == set(now)
        assert group_quorums(after, group, moving[group]).r == len(now)


def test_a_change_of_the_ring_under_way_is_dropped() -> None:
    layout = layout_of("abcde")
    planned = plan_ring_change(layout, [Join(Member(NodeId("f"), "f:1"))])
    assert isinstance(planned, RingPlan)
    begun = transition.begin_change(layout, planned.after)
    found = recovered(begun, "cdef").layout
    assert found.change is not None
    assert [m.node_id for m in found.change.target_members] == ["a", "b"]


def test_raft_groups_with_a_majority_go_on_and_the_others_are_founded_by_who_is_left() -> None:
    layout = layout_of("abcdefg", 5)
    found = recovered(layout, "defg")
    before, after = layout.keyspaces[LOG], found.layout.keyspaces[LOG]
    founded = found.rebootstrapped[before.keyspace_id]
    assert 0 < len(founded) < 16
    for group, replicas in enumerate(before.placement):
        left = tuple(node for node in replicas if node in "abc")
        assert (group in founded) == (len(left) < 3)
        assert set(after.placement[group]) == set(left)
        began = after.placement[group] if group in founded else replicas
        assert after.initial_members[group] == began


def test_who_had_forgotten_a_raft_group_leaves_it_to_another_survivor() -> None:
    layout = layout_of("abcde", replicas=5)
    keyspace_id = layout.keyspaces[LOG].keyspace_id
    forgot = {(int(keyspace_id), 0): NodeId("a")}
    for lost, left in (("cde", ("b",)), ("bcde", ("a",))):
        made = plan_unsafe_recovery(layout, nodes(lost), CLUSTER, META, forgot)
        assert isinstance(made, UnsafeRecovery)
        assert made.layout.keyspaces[LOG].placement[0] == left
        assert 0 in made.rebootstrapped[keyspace_id]


def test_raft_groups_on_the_move_go_on_only_if_former_and_present_members_can() -> None:
    """The members may still be the former replicas, or those and the new one."""
    layout = layout_of("abcd")
    log = layout.keyspaces[LOG]
    move = transition.ReplicaTransition(0, 1, tuple(nodes("bcd")), 2)
    log = replace(log, placement=(tuple(nodes("abc")), *log.placement[1:]), transitions=(move,))
    found = recovered(replace(layout, keyspaces=(layout.keyspaces[DATA], log)), "cd")
    assert 0 in found.rebootstrapped[log.keyspace_id]


# --- no read misses what a survivor holds ----------------------------------------------------


def steps(layout: Layout, holding: set[NodeId], group: int, random: Random) -> Iterator[Layout]:
    """Yield layout after layout; who has to settle merges no more than it must."""
    everybody = frozenset(member.node_id for member in layout.members)
    while layout.change is not None:
        yield layout
        settled = {}
        for keyspace in layout.all_keyspaces:
            for place in range(len(keyspace.placement)):
                settled[int(keyspace.keyspace_id), place] = everybody
        data = layout.keyspaces[DATA]
        for move in data.transitions:
            if move.group == group:
                replicas = data.placement[group]
                size = majority(len(replicas)) if move.previous_replicas else len(replicas)
                for node in replicas_to_catch_up(move, replicas):
                    others = random.sample([n for n in replicas if n != node], size - 1)
                    if holding.intersection(others):
                        holding.add(node)
        found = transition.advance_change(
            layout, ClusterObservation(everybody, everybody, settled, {})
        )
        assert found is not None
        assert found.epoch == layout.epoch + 1
        layout = found
    yield layout


@pytest.mark.parametrize("replicas", [1, 2, 3, 4, 5, 7])
@pytest.mark.parametrize("seed", range(4))
def test_no_quorum_read_misses_what_a_single_survivor_holds(replicas: int, seed: int) -> None:
    random = Random(seed)
    layout = layout_of("abcdefghi", replicas)
    lost = "".join(random.sample("abcdefghi", 6))
    begun = recovered(layout, lost).layout
    for group, former in enumerate(layout.keyspaces[DATA].placement):
        left = [node for node in former if node not in lost]
        if len(left) == len(former):
            continue  # nobody is missing: as ever, a write counts that a quorum has
        for holder in left:
            holding = {holder}
            for now in steps(begun, holding, group, random):
                data = now.keyspaces[DATA]
                move = next((move for move in data.transitions if move.group == group), None)
                reads = group_quorums(data, group, move).r
                for asked in combinations(data.placement[group], reads):
                    assert holding.intersection(asked), (now.epoch, asked, holding)
            assert now.change is None
            assert len(now.keyspaces[DATA].placement[group]) == min(replicas, 3)


def test_nothing_goes_on_before_every_replica_that_is_left_has_merged_all_others() -> None:
    layout = layout_of("abcde", replicas=5)
    begun = recovered(layout, "cde").layout
    everybody = frozenset(nodes("ab"))
    (data, _) = begun.keyspaces
    for who in ("", "a"):
        settled = {(int(data.keyspace_id), g): frozenset(nodes(who)) for g in range(16)}
        found = transition.advance_change(
            begun, ClusterObservation(everybody, everybody, settled, {})
        )
        assert found is None or found.keyspaces[DATA].transitions == data.transitions


def test_the_recovered_cluster_changes_its_ring_like_any_other() -> None:
    begun = recovered(layout_of("abcde"), "cde").layout
    *_, rest = steps(begun, set(nodes("ab")), 0, Random(1))
    planned = plan_ring_change(rest, [Join(Member(NodeId("f"), "f:1"))])
    assert isinstance(planned, RingPlan)
    *_, grown = steps(transition.begin_change(rest, planned.after), set(nodes("ab")), 0, Random(1))
    assert [m.node_id for m in grown.members] == ["a", "b", "f"]
    assert all(len(replicas) == 3 for k in grown.keyspaces for replicas in k.placement)
    assert isinstance(plan_ring_change(grown, [Leave(NodeId("a"))]), RingPlan)
