"""Users and roles are committed by the meta group, and survive every replacement of the layout."""

from msgspec.structs import replace

from dynakv.core.auth.changes import AuthChange, CreateUser, DropUser, InitializeAuth
from dynakv.core.auth.model import TokenKey
from dynakv.core.topology.changes import ChangeRing, LayoutChange, RevertRing, apply_layout_change
from dynakv.core.topology.layout import Join, KeyspaceId, Member, NodeId, SetWeight
from dynakv.core.topology.unsafe_recovery import UnsafeRecovery, plan_unsafe_recovery
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ChangeResponse
from tests.node.topology.test_meta_group import cluster_of, epochs, lose
from tests.node.topology.test_meta_group_rebootstrap import LONG_MS, restore
from tests.support.cluster import Cluster, failure_of

FIRST = InitializeAuth("hash", TokenKey("k", b"secret"))


def commit(cluster: Cluster, *changes: LayoutChange, at: str = "n1") -> None:
    for change in changes:
        (response,) = cluster.request(change, at)
        assert isinstance(response, ChangeResponse), response


def cluster_with(*changes: AuthChange) -> Cluster:
    cluster = cluster_of()
    commit(cluster, FIRST, *changes)
    return cluster


def user_names(cluster: Cluster) -> list[str]:
    """Return the names of the users, which must be the same on all running nodes."""
    (state,) = {node.layout.auth for node in cluster.nodes.values()}
    assert state is not None
    return [user.name for user in state.users]


def test_any_node_accepts_a_change_and_all_have_it_when_it_is_acknowledged() -> None:
    cluster = cluster_with()
    for name in cluster.nodes:
        assert failure_of(cluster.request(FIRST, name)).kind is ErrorKind.PRECONDITION
        commit(cluster, CreateUser(name), at=name)
        assert name in user_names(cluster)


def test_a_ring_change_keeps_the_users_and_does_not_delay_a_revocation() -> None:
    cluster = cluster_with(CreateUser("bob"), CreateUser("eve"))
    commit(cluster, ChangeRing((Join(Member(NodeId("n4"), "n4:1")),), apply=True))
    commit(cluster, DropUser("eve"))
    assert cluster.nodes["n1"].layout.change is not None
    commit(cluster, RevertRing())
    cluster.pass_ms(3_000)
    assert user_names(cluster) == ["admin", "bob"]


def test_a_rebootstrap_keeps_a_revocation_that_the_new_groups_creator_had_missed() -> None:
    cluster = cluster_with(CreateUser("eve"))
    lose(cluster, "n1")
    cluster.pass_ms(8_000)
    commit(cluster, DropUser("eve"), at="n2")
    restore(cluster, "n1", "n2", "n3")
    cluster.pass_ms(LONG_MS)
    assert min(epochs(cluster)) > 1_000_000
    assert user_names(cluster) == ["admin"]
    # A token from a version that the restore has lost must not match the recreated user.
    commit(cluster, CreateUser("eve"))
    state = cluster.nodes["n1"].layout.auth
    assert state is not None
    assert state.users[1].credentials_version > 1_000_000


def test_an_unsafe_recovery_keeps_the_users() -> None:
    layout, unused = Cluster(3).layout, KeyspaceId(7)
    for change in (FIRST, ChangeRing((SetWeight(NodeId("n1"), 2),), apply=True), CreateUser("bob")):
        layout = apply_layout_change(layout, change, unused)
    plan = plan_unsafe_recovery(layout, [NodeId("n2"), NodeId("n3")], 5, unused)
    assert isinstance(plan, UnsafeRecovery)
    assert layout.auth is not None
    assert plan.layout.auth == layout.auth
    assert layout.digest() != replace(layout, auth=replace(layout.auth, token_keys=())).digest()
