"""The choice of the endpoint for each request, without I/O."""

from collections import Counter
from random import Random

from dynakv.client import settings
from dynakv.client.cluster.routing import Router
from dynakv.core.topology.layout import token_of
from dynakv.v1 import ring_pb2

A, B, C, D = "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:4"
IDS = {A: "na", B: "nb", C: "nc", D: "nd"}
KEYS = [b"key%d" % i for i in range(200)]


def ring(*groups: str, epoch: int = 1, hash_tags: bool = False) -> ring_pb2.GetRingStateResponse:
    """Return a layout with one group per string, whose letters name the replicas."""
    return ring_pb2.GetRingStateResponse(
        epoch=epoch,
        members=[ring_pb2.Member(node_id=node_id) for node_id in sorted(IDS.values())],
        keyspaces=[
            ring_pb2.Keyspace(
                name="default",
                hash_tags=hash_tags,
                groups=[
                    ring_pb2.ShardGroup(replicas=["abcd".index(c) for c in group])
                    for group in groups
                ],
            )
        ],
    )


def make_router(
    endpoints: list[str], layout: ring_pb2.GetRingStateResponse | None, seed: int = 1
) -> Router:
    router = Router(endpoints, Random(seed))
    for endpoint in endpoints:
        router.identify(endpoint, IDS[endpoint])
    if layout is not None:
        router.update_layout(layout)
    return router


def chosen(router: Router, keys: list[bytes] = KEYS, keyspace: str = "default") -> Counter[str]:
    return Counter(router.choose(keyspace, key, (), 0) for key in keys)


def test_without_a_layout_all_keys_go_to_one_endpoint() -> None:
    router = make_router([A, B, C], None)
    assert len(chosen(router)) == 1


def test_clients_begin_with_different_endpoints() -> None:
    firsts = Counter(
        make_router([A, B, C], None, seed).choose("", b"k", (), 0) for seed in range(60)
    )
    assert min(firsts[endpoint] for endpoint in (A, B, C)) > 5


def test_a_key_goes_to_a_replica_of_its_group() -> None:
    router = make_router([A, B, C, D], ring("ab", "bc", "cd", "da"))
    for key in KEYS:
        group = ("ab", "bc", "cd", "da")[token_of(key, hash_tags=False) >> 62]
        assert IDS[router.choose("default", key, (), 0)][1] in group


def test_one_group_takes_all_keys() -> None:
    assert chosen(make_router([A, B, C, D], ring("c"))) == {C: len(KEYS)}


def test_hash_tags_keep_keys_together() -> None:
    router = make_router([A, B, C, D], ring("a", "b", "c", "d", hash_tags=True))
    assert len(chosen(router, [b"{tag}" + key for key in KEYS])) == 1
    assert len(chosen(router)) == 4


def test_a_replica_without_a_known_endpoint_is_skipped() -> None:
    assert chosen(make_router([B, C], ring("ab"))) == {B: len(KEYS)}
    assert sum(chosen(make_router([C, D], ring("ab"))).values()) == len(KEYS)


def test_an_unknown_keyspace_goes_anywhere() -> None:
    assert len(chosen(make_router([A, B], ring("a", "b")), keyspace="other")) == 1


def test_a_newer_layout_is_adopted_and_an_older_one_is_ignored() -> None:
    router = make_router([A, B], ring("a", epoch=5))
    router.update_layout(ring("b", epoch=4))
    assert chosen(router) == {A: len(KEYS)}
    router.update_layout(ring("b", epoch=6))
    assert chosen(router) == {B: len(KEYS)}
    assert router.epoch == 6


def test_routing_follows_nodes_that_swap_endpoints() -> None:
    router = make_router([A, B], ring("a"))
    router.identify(A, "nb")
    router.identify(B, "na")
    assert chosen(router) == {B: len(KEYS)}


def test_a_retry_goes_to_another_replica_and_then_to_other_nodes() -> None:
    router = make_router([A, B, C, D], ring("ab"))
    tried: tuple[str, ...] = ()
    for _ in range(5):
        tried = (*tried, router.choose("default", b"k", tried, 0))
    assert set(tried[:2]) == {A, B}
    assert set(tried[2:4]) == {C, D}
    assert tried[4] == tried[0]


def test_a_node_that_failed_is_avoided_until_it_answers() -> None:
    router = make_router([A, B], ring("a"))
    router.mark_down(A)
    assert chosen(router) == {B: len(KEYS)}
    assert router.down == (A,)
    assert router.choose("default", b"k", (B,), 0) == B  # even after a failure there
    router.mark_up(A)
    assert chosen(router) == {A: len(KEYS)}


def test_when_all_failed_they_are_still_tried_in_turn() -> None:
    router = make_router([A, B], ring("a"))
    router.mark_down(A)
    router.mark_down(B)
    assert router.choose("default", b"k", (), 0) == A
    assert router.choose("default", b"k", (A,), 0) == B


def test_a_node_that_refused_is_avoided_for_a_moment() -> None:
    router = make_router([A, B], ring("a"))
    router.mark_refused(A, now_ms=1_000)
    assert router.choose("default", b"k", (), 1_000) == B
    assert router.choose("default", b"k", (), 1_000 + settings.AVOID_MS) == A


def test_has_untried_excludes_tried_failed_and_refusing_nodes() -> None:
    router = make_router([A, B, C], None)
    assert router.has_untried((A,), 0)
    router.mark_down(B)
    assert router.has_untried((A,), 0)
    router.mark_refused(C, 0)
    assert not router.has_untried((A,), 0)
    assert router.has_untried((A,), settings.AVOID_MS)


# --- leaders ---------------------------------------------------------------------------------


def raft_ring(*groups: str, epoch: int = 1) -> ring_pb2.GetRingStateResponse:
    """Return the same as `ring` in Raft mode."""
    layout = ring(*groups, epoch=epoch)
    layout.keyspaces[0].mode = ring_pb2.MODE_RAFT
    return layout


def test_the_mode_of_a_keyspace_is_that_of_the_layout() -> None:
    router = make_router([A], None)
    assert not router.has_keyspace("default")
    assert not router.is_raft("default")
    assert router.group_of("default", b"k") == -1
    router.update_layout(ring("abc", "abc"))
    assert router.has_keyspace("default")
    assert not router.is_raft("default")
    router.update_layout(raft_ring("abc", "abc", epoch=2))
    assert router.is_raft("default")
    assert router.group_of("default", b"k") == token_of(b"k", hash_tags=False) >> 63


def test_the_leader_of_a_group_comes_first_for_its_keys_only() -> None:
    router = make_router([A, B, C], raft_ring("abc", "abc"))
    mine = next(key for key in KEYS if router.group_of("default", key) == 0)
    other = next(key for key in KEYS if router.group_of("default", key) == 1)
    elsewhere = router.choose("default", other, (), 0)
    for endpoint in (C, A, B):
        router.set_leader("default", mine, IDS[endpoint])
        assert router.choose("default", mine, (), 0) == endpoint
        assert router.choose("default", mine, (endpoint,), 0) != endpoint
        assert router.choose("default", other, (), 0) == elsewhere
    first = router.choose("default", mine, (), 0, any_replica=True)
    router.set_leader("default", mine, IDS[C])
    assert router.choose("default", mine, (), 0, any_replica=True) == first


def test_leaders_are_remembered_through_changes_of_endpoints_and_layout() -> None:
    router = make_router([A, B], raft_ring("abc", "abc"))
    key = KEYS[0]
    router.set_leader("default", key, "nc")  # This node has no known endpoint yet.
    router.set_leader("nope", key, "nc")
    router.identify(C, "nc")
    assert router.choose("default", key, (), 0) == C
    router.update_layout(raft_ring("abc", "abc", epoch=2))
    assert router.choose("default", key, (), 0) == C
    router.mark_down(C)
    assert router.choose("default", key, (), 0) != C


def test_a_new_leader_is_chosen_even_if_it_refused_before() -> None:
    router = make_router([A, B, C], raft_ring("abc"))
    router.mark_refused(B, 0)
    router.set_leader("default", KEYS[0], "nb")
    assert router.choose("default", KEYS[0], (), 1) == B
