"""The replicas and quorums of keys, and the groups that a former replica still serves."""

from msgspec.structs import replace

from dynakv.core.store import metadata
from dynakv.core.topology.layout import (
    ConsistencyLevel,
    NodeId,
    ReplicaTransition,
    group_shift,
    quorums_of,
    token_of,
)
from dynakv.core.topology.transition import Quorums
from dynakv.node.coordinator.consistency import Consistency
from dynakv.node.state.context import Context
from dynakv.node.state.placement import FormerGroups, Placement
from tests.support.cluster import Cluster

N1, N2, N3 = map(NodeId, ("n1", "n2", "n3"))


def test_a_group_that_is_left_while_it_recovers_gets_a_marker() -> None:
    assert FormerGroups({(1, 2): {}}).initial_marker((1, 2)) == metadata.WAS_RECOVERING
    assert FormerGroups({}).initial_marker((1, 2)) == b""


def context(nodes: int = 3, **settings: object) -> Context:
    ctx = Cluster(nodes, **settings).nodes["n1"].context  # type: ignore[arg-type]
    ctx.runtime.effects.clear()
    return ctx


def test_placement_splits_keys_by_their_replicas_in_order() -> None:
    ctx = context(5)
    placement = ctx.topology.by_name["default"]
    keys = [b"key%d" % i for i in range(200)]
    seen = []
    for replicas, entries in placement.split_by_replicas(keys).items():
        assert list(replicas) == sorted(set(replicas))
        assert entries == sorted(entries)
        for i in entries:
            group = token_of(keys[i], hash_tags=False) >> group_shift(64)
            assert set(placement.keyspace.placement[group]) == set(replicas)
            assert placement.is_leaderless_replica[group] == ("n1" in replicas)
        seen += entries
    assert sorted(seen) == list(range(200))


def test_keys_with_the_same_hash_tag_share_a_group_if_hash_tags_are_enabled() -> None:
    tagged, plain = (context(hash_tags=tags).topology.by_name["default"] for tags in (True, False))
    keys = [b"{user}:%d" % i for i in range(50)]
    assert len(set(tagged.groups_of(keys))) == 1
    assert len(set(plain.groups_of(keys))) > 1


def test_keys_of_groups_in_transition_need_a_majority_of_their_replicas() -> None:
    keyspace = Cluster().nodes["n1"].context.topology.by_name["default"].keyspace
    four = (*keyspace.placement[0], NodeId("n4"))
    in_transition = replace(
        keyspace,
        placement=(four, *keyspace.placement[1:]),
        transitions=(ReplicaTransition(0, 2, keyspace.placement[0], 2),),
    )
    placement = Placement(in_transition, NodeId("n1"))
    assert not placement.uniform
    assert placement.quorums_of(0) == Quorums(4, 3, 3)
    assert placement.quorums_of(1) == Quorums(3, 2, 2)
    keys = [b"%d" % i for i in range(64)]
    parts = placement.split_by_quorums(keys)
    assert sorted(i for _, entries in parts for i in entries) == list(range(64))
    for part, entries in parts:
        groups = placement.groups_of([keys[i] for i in entries])
        assert {placement.quorums_of(group) for group in groups} == {part.quorums}
        assert Consistency(ConsistencyLevel.QUORUM).write_quorum(part) == part.quorums.w


def test_a_group_that_has_not_grown_yet_has_the_quorums_of_its_size() -> None:
    keyspace = Cluster().nodes["n1"].context.topology.by_name["default"].keyspace
    two = keyspace.placement[0][:2]
    placement = Placement(replace(keyspace, placement=(two, *keyspace.placement[1:])), two[0])
    assert placement.quorums_of(0) == Quorums(2, *quorums_of(2))
