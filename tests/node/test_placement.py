"""Which replicas and quorums the keys of a request have."""

from msgspec.structs import replace

from dynakv.core.topology.layout import Level, Move, NodeId, group_shift, quorums_of, token_of
from dynakv.core.topology.transition import Quorums
from dynakv.node.context import Context
from dynakv.node.parts import Wanted
from dynakv.node.placement import Placement
from tests.node.cluster import Cluster


def context(nodes: int = 3, **settings: object) -> Context:
    it = Cluster(nodes, **settings).nodes["n1"].context  # type: ignore[arg-type]
    it.effects.clear()
    return it


def test_placement_splits_keys_by_their_replicas_in_order() -> None:
    ctx = context(5)
    placement = ctx.by_name["default"]
    keys = [b"key%d" % i for i in range(200)]
    seen = []
    for replicas, entries in placement.split(keys).items():
        assert list(replicas) == sorted(set(replicas))
        assert entries == sorted(entries)
        for i in entries:
            group = token_of(keys[i], hash_tags=False) >> group_shift(64)
            assert set(placement.keyspace.placement[group]) == set(replicas)
            assert placement.held[group] == ("n1" in replicas)
        seen += entries
    assert sorted(seen) == list(range(200))


def test_keys_of_one_hash_tag_share_their_group_where_the_keyspace_says_so() -> None:
    tagged, plain = (context(hash_tags=tags).by_name["default"] for tags in (True, False))
    keys = [b"{user}:%d" % i for i in range(50)]
    assert len(set(tagged.groups_of(keys))) == 1
    assert len(set(plain.groups_of(keys))) > 1


def test_keys_of_groups_on_the_move_need_a_majority_of_their_replicas() -> None:
    keyspace = Cluster().nodes["n1"].context.by_name["default"].keyspace
    four = (*keyspace.placement[0], NodeId("n4"))
    moving = replace(
        keyspace,
        placement=(four, *keyspace.placement[1:]),
        moves=(Move(0, 2, keyspace.placement[0], 2),),
    )
    placement = Placement(moving, NodeId("n1"))
    assert not placement.uniform
    assert placement.quorums_of(0) == Quorums(4, 3, 3)
    assert placement.quorums_of(1) == Quorums(3, 2, 2)
    keys = [b"%d" % i for i in range(64)]
    parts = placement.parts(keys)
    assert sorted(i for _, entries in parts for i in entries) == list(range(64))
    for part, entries in parts:
        groups = placement.groups_of([keys[i] for i in entries])
        assert {placement.quorums_of(group) for group in groups} == {part.quorums}
        assert Wanted(Level.QUORUM).written(part) == part.quorums.w


def test_a_group_that_has_not_grown_yet_has_the_quorums_of_its_size() -> None:
    keyspace = Cluster().nodes["n1"].context.by_name["default"].keyspace
    two = keyspace.placement[0][:2]
    placement = Placement(replace(keyspace, placement=(two, *keyspace.placement[1:])), two[0])
    assert placement.quorums_of(0) == Quorums(2, *quorums_of(2))
