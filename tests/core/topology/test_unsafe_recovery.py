"""Tests of unsafe recovery: the loss report, the recovered layout, and reads during recovery."""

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
    ReplicaTransition,
    first_layout,
    majority,
)
from dynakv.core.topology.planner import PlanRejected, RingPlan, plan_ring_change
from dynakv.core.topology.transition import ClusterObservation, group_quorums, replicas_to_catch_up
from dynakv.core.topology.unsafe_recovery import (
    DataLossLevel,
    UnsafeRecovery,
    assess_data_loss,
    plan_unsafe_recovery,
)

CLUSTER, META = 77, KeyspaceId(88)
DATA, LOG = 0, 1  # indexes into `Layout.keyspaces`


def nodes(text: str) -> list[NodeId]:
    return [NodeId(name) for name in text]


def layout_of(names: str, replicas: int = 3) -> Layout:
    members = [Member(node, f"{node}:1") for node in nodes(names)]
    data = KeyspaceSettings("default", replicas=replicas, groups=16)
    log = KeyspaceSettings("log", Mode.RAFT, replicas=replicas, groups=16)
    return first_layout(members, [data, log])


def recovered(layout: Layout, lost: str) -> UnsafeRecovery:
    result = plan_unsafe_recovery(layout, nodes(lost), CLUSTER, META)
    assert isinstance(result, UnsafeRecovery), result
    return result


def rejection_reason(layout: Layout, lost: str) -> str:
    result = plan_unsafe_recovery(layout, nodes(lost), CLUSTER, META)
    assert isinstance(result, PlanRejected)
    return result.reason


# --- The data loss report --------------------------------------------------------------------


def test_the_loss_level_depends_on_the_number_of_surviving_replicas() -> None:
    layout = layout_of("abcde")
    for keyspace, report in zip(
        layout.keyspaces, assess_data_loss(layout, nodes("cde")), strict=True
    ):
        left = [sum(node in "ab" for node in replicas) for replicas in keyspace.placement]
        assert report.group_counts == {
            DataLossLevel.NONE: left.count(2),
            DataLossLevel.PARTIAL: left.count(1),
            DataLossLevel.TOTAL: left.count(0),
        }
    assert all(
        left.group_counts[DataLossLevel.NONE] == 16 for left in assess_data_loss(layout, nodes("c"))
    )


def test_losing_one_of_two_replicas_loses_no_acknowledged_write() -> None:
    """With two replicas, a quorum write needs both."""
    (report, _) = assess_data_loss(layout_of("ab"), nodes("b"))
    assert report.group_counts == {
        DataLossLevel.NONE: 16,
        DataLossLevel.PARTIAL: 0,
        DataLossLevel.TOTAL: 0,
    }


# --- Rejected recoveries ---------------------------------------------------------------------


def test_recovery_is_rejected_if_no_quorum_is_lost() -> None:
    assert "dynakv-admin remove e" in rejection_reason(layout_of("abcde"), "e")


def test_recovery_is_rejected_for_an_unknown_node_or_without_survivors() -> None:
    assert "'x' is not a member; the members are a, b, c" in rejection_reason(layout_of("abc"), "x")
    assert "no member with a positive weight would be left" in rejection_reason(
        layout_of("abc"), "abc"
    )


# --- The recovered layout --------------------------------------------------------------------


def test_the_survivors_get_a_new_cluster_id_meta_group_and_epoch_range() -> None:
    layout = layout_of("abcde")
    result = recovered(layout, "cde")
    assert (result.old_cluster_id, result.old_epoch, result.lost) == (
        layout.cluster_id,
        1,
        ("c", "d", "e"),
    )
    assert result.layout.cluster_id == CLUSTER
    assert result.layout.epoch > 1_000_000
    assert [m.node_id for m in result.layout.members] == ["a", "b"]
    assert (result.layout.meta.keyspace_id, result.layout.meta.placement) == (META, (("a",),))
    for keyspace in result.layout.keyspaces:
        assert set("".join("".join(replicas) for replicas in keyspace.placement)) == {"a", "b"}
        assert keyspace.oldest_accepted_epoch == keyspace.epoch > 1_000_000


def test_all_surviving_replicas_are_kept_and_needed_for_quorum_reads() -> None:
    layout = layout_of("abcde")
    before, after = layout.keyspaces[DATA], recovered(layout, "cde").layout.keyspaces[DATA]
    moving = {move.group: move for move in after.transitions}
    for group, replicas in enumerate(before.placement):
        left = [node for node in replicas if node in "ab"]
        now = after.placement[group]
        assert set(left or "ab") == set(now)
        assert group_quorums(after, group, moving[group]).r == len(now)


def test_a_ring_change_in_progress_is_abandoned() -> None:
    layout = layout_of("abcde")
    planned = plan_ring_change(layout, [Join(Member(NodeId("f"), "f:1"))])
    assert isinstance(planned, RingPlan)
    begun = transition.begin_change(layout, planned.after)
    result = recovered(begun, "cdef").layout
    assert result.change is not None
    assert [m.node_id for m in result.change.target_members] == ["a", "b"]


def test_raft_groups_with_a_majority_continue_and_the_others_are_rebootstrapped() -> None:
    layout = layout_of("abcdefg", 5)
    result = recovered(layout, "defg")
    before, after = layout.keyspaces[LOG], result.layout.keyspaces[LOG]
    rebootstrapped = result.rebootstrapped[before.keyspace_id]
    assert 0 < len(rebootstrapped) < 16
    for group, replicas in enumerate(before.placement):
        left = tuple(node for node in replicas if node in "abc")
        assert (group in rebootstrapped) == (len(left) < 3)
        assert set(after.placement[group]) == set(left)
        initial = after.placement[group] if group in rebootstrapped else replicas
        assert after.initial_members[group] == initial


def test_a_survivor_without_a_raft_log_is_used_only_if_it_is_the_last_one() -> None:
    layout = layout_of("abcde", replicas=5)
    keyspace_id = layout.keyspaces[LOG].keyspace_id
    without_log = {(int(keyspace_id), 0): NodeId("a")}
    for lost, left in (("cde", ("b",)), ("bcde", ("a",))):
        result = plan_unsafe_recovery(layout, nodes(lost), CLUSTER, META, without_log)
        assert isinstance(result, UnsafeRecovery)
        assert result.layout.keyspaces[LOG].placement[0] == left
        assert 0 in result.rebootstrapped[keyspace_id]


def test_a_raft_group_in_transition_needs_a_majority_of_old_and_new_members() -> None:
    """The Raft membership may still include the previous replicas."""
    layout = layout_of("abcd")
    log = layout.keyspaces[LOG]
    move = ReplicaTransition(0, 1, tuple(nodes("bcd")), 2)
    log = replace(log, placement=(tuple(nodes("abc")), *log.placement[1:]), transitions=(move,))
    result = recovered(replace(layout, keyspaces=(layout.keyspaces[DATA], log)), "cd")
    assert 0 in result.rebootstrapped[log.keyspace_id]


# --- Reads during the recovery ---------------------------------------------------------------


def steps(layout: Layout, holders: set[NodeId], group: int, random: Random) -> Iterator[Layout]:
    """Yield each layout of the change, while replicas catch up from as few peers as allowed."""
    all_nodes = frozenset(member.node_id for member in layout.members)
    while layout.change is not None:
        yield layout
        caught_up = {}
        for keyspace in layout.all_keyspaces:
            for place in range(len(keyspace.placement)):
                caught_up[int(keyspace.keyspace_id), place] = all_nodes
        data = layout.keyspaces[DATA]
        for move in data.transitions:
            if move.group == group:
                replicas = data.placement[group]
                size = majority(len(replicas)) if move.previous_replicas else len(replicas)
                for node in replicas_to_catch_up(move, replicas):
                    others = random.sample([n for n in replicas if n != node], size - 1)
                    if holders.intersection(others):
                        holders.add(node)
        result = transition.advance_change(
            layout, ClusterObservation(all_nodes, all_nodes, caught_up, {})
        )
        assert result is not None
        assert result.epoch == layout.epoch + 1
        layout = result
    yield layout


@pytest.mark.parametrize("replicas", [1, 2, 3, 4, 5, 7])
@pytest.mark.parametrize("seed", range(4))
def test_every_quorum_read_finds_data_that_only_one_survivor_has(replicas: int, seed: int) -> None:
    random = Random(seed)
    layout = layout_of("abcdefghi", replicas)
    lost = "".join(random.sample("abcdefghi", 6))
    begun = recovered(layout, lost).layout
    for group, former in enumerate(layout.keyspaces[DATA].placement):
        left = [node for node in former if node not in lost]
        if len(left) == len(former):
            continue  # No replica was lost, so the normal quorum guarantee applies.
        for holder in left:
            holders = {holder}
            for now in steps(begun, holders, group, random):
                data = now.keyspaces[DATA]
                move = next((move for move in data.transitions if move.group == group), None)
                reads = group_quorums(data, group, move).r
                for quorum in combinations(data.placement[group], reads):
                    assert holders.intersection(quorum), (now.epoch, quorum, holders)
            assert now.change is None
            assert len(now.keyspaces[DATA].placement[group]) == min(replicas, 3)


def test_the_change_waits_until_every_survivor_has_merged_all_others() -> None:
    layout = layout_of("abcde", replicas=5)
    begun = recovered(layout, "cde").layout
    all_nodes = frozenset(nodes("ab"))
    (data, _) = begun.keyspaces
    for finished in ("", "a"):
        caught_up = {(int(data.keyspace_id), g): frozenset(nodes(finished)) for g in range(16)}
        result = transition.advance_change(
            begun, ClusterObservation(all_nodes, all_nodes, caught_up, {})
        )
        assert result is None or result.keyspaces[DATA].transitions == data.transitions


def test_the_recovered_cluster_changes_its_ring_like_any_other() -> None:
    begun = recovered(layout_of("abcde"), "cde").layout
    *_, rest = steps(begun, set(nodes("ab")), 0, Random(1))
    planned = plan_ring_change(rest, [Join(Member(NodeId("f"), "f:1"))])
    assert isinstance(planned, RingPlan)
    *_, grown = steps(transition.begin_change(rest, planned.after), set(nodes("ab")), 0, Random(1))
    assert [m.node_id for m in grown.members] == ["a", "b", "f"]
    assert all(len(replicas) == 3 for k in grown.keyspaces for replicas in k.placement)
    assert isinstance(plan_ring_change(grown, [Leave(NodeId("a"))]), RingPlan)
