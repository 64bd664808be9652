"""A replica recovers, another comes to its group, and values were deleted and forgotten before.

Each is right alone; here they meet. Nothing acknowledged is lost, and nothing deleted returns.
"""

from copy import deepcopy

from dynakv.core.hlc import make_timestamp
from dynakv.core.store import metadata
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Join, Member, NodeId, Replace, SetWeight, encode
from dynakv.node.messages.client import GetRequest, GetResponse
from tests.support.cluster import Cluster, Disk, put_response_of, warm_cluster
from tests.support.repair import keys_of
from tests.support.tombstone_gc import CONFIG, Cutter

GROUPS = 4
SLOW = {"repair_page_rows": 4, "repair_pause_ms": 300}  # so that things meet half-way


def member(node: str) -> Member:
    return Member(NodeId(node), f"127.0.0.1:{node[1:]}")


def cluster_of(nodes: int, **config: object) -> Cluster:
    return warm_cluster(
        nodes, groups=GROUPS, replicas=3, config={**CONFIG, "repair": True, **config}
    )


def put_all(cluster: Cluster, keys: list[bytes], value: bytes | None, w: int) -> None:
    for key in keys:
        put_response_of(cluster.put(key, value, w=w))


def collect(cluster: Cluster) -> None:
    """Let all replicas forget what was deleted up to now."""
    cluster.pass_ms(30_000)
    cut = make_timestamp(cluster.now.wall_ms - 20_000)
    for group in range(GROUPS):
        Cutter(cluster, keys_of(cluster, group, 1)[0]).collect(cut=cut)
    cluster.pass_ms(2_000)


def forget(cluster: Cluster, node: str, disk: Disk) -> None:
    """Start a node on another disk, of which it knows that it is not the one it had."""
    former = cluster.disks[node]
    disk.metadata[metadata.LAYOUT] = encode(cluster.nodes[node].layout)
    disk.hlc_upper_bound_ms = former.hlc_upper_bound_ms
    for group, replicas in enumerate(
        cluster.nodes[node].context.topology.by_name["default"].replicas
    ):
        if node in replicas:
            name = metadata.group_key(metadata.RECOVERING, cluster.keyspace_id, group)
            disk.metadata[name] = b"restored"
    cluster.disks[node] = disk
    cluster.restart(node)


def change(cluster: Cluster, *changes: object) -> None:
    cluster.request(ChangeRing(changes, apply=True))  # type: ignore[arg-type]


def finish(cluster: Cluster) -> None:
    for _ in range(90):
        cluster.pass_ms(1_000)
        if cluster.nodes["n1"].layout.change is None and not any(
            node.context.store.recovering for node in cluster.nodes.values()
        ):
            return
    raise AssertionError("the change does not end")


def found(cluster: Cluster, keys: list[bytes], at: str) -> int:
    parts = cluster.request(GetRequest("default", keys), at)
    assert all(isinstance(part, GetResponse) for part in parts), parts
    records = [record for part in parts for record in part.records]  # type: ignore[attr-defined]
    assert len(records) == len(keys)
    return sum(record is not None and record.value is not None for record in records)


def test_what_a_newcomer_has_not_got_yet_is_not_void_for_who_recovers() -> None:
    cluster = cluster_of(2, **SLOW)
    keys = keys_of(cluster, 0, 60)
    put_all(cluster, keys, b"v", w=2)
    change(cluster, Join(Member(NodeId("n3"), "127.0.0.1:3", weight=0)))
    cluster.admit("n3")
    finish(cluster)
    collect(cluster)
    change(cluster, SetWeight(NodeId("n3"), 1))
    while "n3" not in cluster.nodes["n1"].context.topology.by_name["default"].replicas[0]:
        cluster.pass_ms(10)
    cluster.pass_ms(1_500)
    assert cluster.nodes["n3"].context.store.gc_watermarks.watermark(cluster.keyspace_id, 0)
    cluster.cut_pairs = {("n2", "n3"), ("n3", "n2")}  # so it goes on lacking most
    forget(cluster, "n1", Disk())
    while cluster.nodes["n1"].context.store.recovering:
        cluster.pass_ms(10)
    assert all("n1" in cluster.rows(key) for key in keys)
    cluster.move_meta_leader("n1")  # the only node that reaches both others
    finish(cluster)
    assert [found(cluster, keys, at) for at in ("n1", "n2", "n3")] == [60, 60, 60]


def test_who_leaves_a_group_while_it_recovers_brings_nothing_back() -> None:
    cluster = cluster_of(3, **SLOW)
    keys = keys_of(cluster, 3, 160)
    put_all(cluster, keys, b"deleted long ago", w=3)
    image = deepcopy(cluster.disks["n3"])
    put_all(cluster, keys, None, w=3)
    collect(cluster)
    forget(cluster, "n3", image)
    while not cluster.nodes["n3"].context.store.gc_watermarks.watermark(cluster.keyspace_id, 3):
        cluster.pass_ms(10)
    change(cluster, Join(member("n4")))
    cluster.admit("n4")
    finish(cluster)
    assert "n3" not in cluster.nodes["n1"].context.topology.by_name["default"].replicas[3]
    assert found(cluster, keys, "n1") == 0


def test_who_recovers_does_not_begin_with_a_newcomer() -> None:
    """It stands under no floor yet, and would take for good what all others have forgotten."""
    cluster = cluster_of(3)
    keys = keys_of(cluster, 0, 40)
    put_all(cluster, keys, b"deleted long ago", w=3)
    image = deepcopy(cluster.disks["n1"])
    put_all(cluster, keys, None, w=3)
    collect(cluster)
    change(cluster, Replace(NodeId("n3"), member("n10")))
    cluster.admit("n10")  # whose turn would be before that of n2
    while "n10" not in cluster.nodes["n2"].context.topology.by_name["default"].replicas[0]:
        cluster.pass_ms(10)
    forget(cluster, "n1", image)
    finish(cluster)
    assert found(cluster, keys, "n2") == 0


def test_what_is_handed_over_does_not_go_to_a_newcomer() -> None:
    cluster = cluster_of(3, repair_page_rows=8, repair_pause_ms=200)
    keys = [key for group in range(GROUPS) for key in keys_of(cluster, group, 20)]
    put_all(cluster, keys, b"deleted while n3 was away", w=3)
    cluster.disks["n3"].metadata[metadata.LAYOUT] = encode(cluster.layout)
    del cluster.nodes["n3"]
    cluster.unreachable.add("n3")
    cluster.pass_ms(6_000)
    change(cluster, SetWeight(NodeId("n3"), 0), Join(member("n4")))
    cluster.admit("n4")
    finish(cluster)
    put_all(cluster, keys, None, w=3)
    collect(cluster)
    cluster.incarnations["n0"] = 99
    change(cluster, Replace(NodeId("n4"), Member(NodeId("n0"), "127.0.0.1:99")))
    cluster.admit("n0")  # which handover would ask first
    while "n0" not in cluster.nodes["n1"].context.topology.by_name["default"].replicas[0]:
        cluster.pass_ms(10)
    cluster.unreachable.clear()
    cluster.restart("n3")
    finish(cluster)
    assert not any(where[2] in keys for where in cluster.disks["n0"].rows)
    assert found(cluster, keys, "n1") == 0
