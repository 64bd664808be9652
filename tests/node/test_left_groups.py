"""Who left a group answers for it as long as it can know what it held."""

from msgspec.structs import replace

from dynakv.core.store import metadata
from dynakv.core.topology.layout import KeyspaceSettings, Member, Move, NodeId, first_layout
from dynakv.node.left_groups import LeftGroups
from dynakv.node.placement import Placement

N1, N2, N3 = map(NodeId, ("n1", "n2", "n3"))


def placed(*replicas: NodeId, moving: bool = True) -> Placement:
    """Return a keyspace of one group as n3 sees it, which n3 has left or not."""
    members = [Member(node, "127.0.0.1:1") for node in (N1, N2, N3)]
    (keyspace,) = first_layout(members, [KeyspaceSettings("default", groups=1)]).keyspaces
    moves = (Move(0, 2, (N1, N2, N3), 2),) if moving else ()
    return Placement(replace(keyspace, placement=(replicas,), moves=moves), N3)


def left(fact: bytes = b"") -> tuple[LeftGroups, tuple[int, int]]:
    groups, where = LeftGroups({}), (placed(N1, N2).keyspace_id, 0)
    groups.leaving[where] = fact
    return groups, where


def test_a_group_of_two_is_answered_for_when_it_is_empty_until_it_has_come_to_rest() -> None:
    groups, where = left()
    shrunk = placed(N1, N2)
    assert groups.known(shrunk, 0)
    groups.emptied(where)
    assert not groups.leaving
    assert groups.known(shrunk, 0)
    assert not groups.known(placed(N1, N2, moving=False), 0)
    groups.follow({where[0]: placed(N1, N2, N3)})
    assert not groups.known(shrunk, 0)


def test_who_forgot_something_of_a_group_never_answers_for_it() -> None:
    assert LeftGroups({(1, 2): {}}).fact((1, 2)) == metadata.FORGETFUL
    for fact in (metadata.FORGETFUL, metadata.MAIMED):
        groups, where = left(fact)
        assert not groups.known(placed(N1, N2), 0)
        groups.emptied(where)
        assert not groups.known(placed(N1, N2), 0)
    assert not LeftGroups({}).known(placed(N1, N2), 0)
