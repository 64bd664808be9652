"""Tests that one node's wrong state cannot make the others delete or hide data, or stop writing.

The wrong values bypass the checksums of the storage engine, as a wrong clock or a bug would.
"""

from msgspec import msgpack
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.gc_watermark import GCState
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import make_record
from dynakv.core.store import metadata
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.keyspace_changes import CreateKeyspace
from dynakv.core.topology.layout import KeyspaceSettings, Leave, NodeId, encode
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ChangeResponse, GetRequest, PutRequest
from dynakv.node.messages.replica import ReplicaReadRequest
from dynakv.node.messages.topology import FetchLayoutRequest
from tests.node.topology.test_handoff import blocked_handoff, finish
from tests.support.cluster import (
    START,
    Cluster,
    failure_of,
    put_response_of,
    value_of,
    values,
    warm_cluster,
)
from tests.support.tombstone_gc import CUTOFF, GCDriver, gc_cluster

YEAR_MS = 365 * 86_400_000
NEXT_YEAR = make_timestamp(START.wall_ms + YEAR_MS)


def count_events(cluster: Cluster, event: str) -> int:
    return sum(entry.event == event for entry in cluster.events)


def restart_with_gc_state(cluster: Cluster, node: str, key: bytes, state: GCState) -> None:
    (group,) = cluster.nodes[node].context.topology.by_name["default"].groups_of([key])
    name = metadata.group_key(metadata.GC_STATE, cluster.keyspace_id, group)
    cluster.disks[node].metadata[name] = msgpack.encode(state)
    cluster.restart(node)
    cluster.pass_ms(1_500)


def test_a_layout_with_another_keyspace_id_and_a_higher_epoch_is_rejected() -> None:
    cluster = warm_cluster()
    cluster.move_meta_leader("n1")
    put_response_of(cluster.put(b"k", b"v"))
    (keyspace,) = cluster.layout.keyspaces
    renamed = replace(keyspace, keyspace_id=keyspace.keyspace_id ^ 1)
    wrong = replace(cluster.layout, epoch=3, keyspaces=(renamed,))
    cluster.disks["n3"].metadata[metadata.LAYOUT] = encode(wrong)
    cluster.restart("n3")
    cluster.pass_ms(limits.topology.REJECTED_LAYOUT_RETRY_MS + 2_000)
    assert values(cluster, b"k") == dict.fromkeys(("n1", "n2", "n3"), b"v")
    assert count_events(cluster, "layout_rejected") == 2
    assert (
        sorted(cluster.requests_sent(FetchLayoutRequest)) == [("n1", "n3")] * 2 + [("n2", "n3")] * 2
    )
    for node in ("n1", "n2"):
        assert cluster.nodes[node].context.topology.newest_epoch == 1
        put_response_of(cluster.request(PutRequest("default", [b"k"], [b"w"]), node))
        assert value_of(cluster.request(GetRequest("default", [b"k"]), node)) == b"w"


def test_an_epoch_that_the_peer_does_not_have_is_discarded() -> None:
    cluster = warm_cluster()
    node = cluster.nodes["n1"]
    node.handle_header(replace(cluster.nodes["n3"].header(), epoch=99), cluster.now)
    cluster.pass_ms(1_500)
    assert (node.context.topology.newest_epoch, node.context.peers["n3"].epoch) == (1, 1)
    assert failure_of(cluster.request(GetRequest("x", [b"k"]))).kind is ErrorKind.INVALID
    (response,) = cluster.request(CreateKeyspace(KeyspaceSettings("x", groups=4)))
    assert isinstance(response, ChangeResponse)


def test_a_watermark_in_the_future_hides_no_row_of_another_replica() -> None:
    cluster = gc_cluster(cache_bytes_max=0)
    restart_with_gc_state(cluster, "n3", b"k", GCState(NEXT_YEAR, NEXT_YEAR, NEXT_YEAR))
    put_response_of(cluster.request(PutRequest("default", [b"k"], [b"v"])))
    assert values(cluster, b"k") == {"n1": b"v", "n2": b"v"}
    cluster.hold("n2", ReplicaReadRequest)
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.pass_ms(200)
    cluster.release("n2")
    assert value_of(cluster.responses_to(call)) == b"v"
    assert cluster.nodes["n1"].context.metrics.rejected_timestamps == 1


def test_a_recovering_replica_does_not_adopt_a_watermark_in_the_future() -> None:
    cluster = gc_cluster()
    gc = GCDriver(cluster)
    restart_with_gc_state(cluster, "n3", b"k", GCState(NEXT_YEAR, NEXT_YEAR, NEXT_YEAR))
    put_response_of(cluster.request(PutRequest("default", [b"k"], [b"v"])))
    cluster.nodes["n1"].recovery.mark_recovering([(gc.keyspace, gc.group)], "test")
    cluster.pass_ms(3_000)
    assert cluster.nodes["n1"].context.store.gc_watermarks.fence(gc.keyspace, gc.group) == 0
    assert values(cluster, b"k")["n1"] == b"v"


def test_gc_state_stays_valid_when_all_clocks_are_set_back() -> None:
    cluster = gc_cluster(cache_bytes_max=0)
    gc = GCDriver(cluster)
    put_response_of(cluster.put(b"k", b"v"))
    gc.run_gc()
    for node in cluster.nodes:
        cluster.disks[node].hlc_upper_bound_ms = cluster.now.wall_ms + 250
        cluster.skew_ms[node] = -YEAR_MS
    cluster.nodes = {node: cluster.start(node, starts=2) for node in cluster.nodes}
    cluster.pass_ms(2_000)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"v"
    assert cluster.nodes["n1"].context.store.gc_watermarks.fence(gc.keyspace, gc.group) == CUTOFF


def test_fences_from_a_clock_that_was_ahead_are_lowered() -> None:
    cluster = warm_cluster(4, groups=8)
    key = cluster.key_on("n3", absent=("n4",))
    (group,) = cluster.nodes["n1"].context.topology.by_name["default"].groups_of([key])
    cluster.request(ChangeRing((Leave(NodeId("n3")),), apply=True))
    # n4 crashes before it stores the layout that gives it the group, and restarts a year ahead.
    before = {}
    while "n4" not in cluster.nodes["n1"].layout.keyspaces[0].placement[group]:
        before = dict(cluster.disks["n4"].metadata)
        cluster.pass_ms(10)
    cluster.disks["n4"].metadata = before
    cluster.skew_ms["n4"] = YEAR_MS
    cluster.restart("n4")
    cluster.pass_ms(1_000)
    fence = cluster.nodes["n4"].context.store.gc_watermarks.fence(cluster.keyspace_id, group)
    assert fence > make_timestamp(cluster.now.wall_ms)
    cluster.skew_ms["n4"] = 0
    cluster.restart("n4")
    cluster.pass_ms(2_000)
    finish(cluster)
    put_response_of(cluster.request(PutRequest("default", [key], [b"v"], w=3)))
    assert count_events(cluster, "gc_fence_lowered") == 1


def test_a_wrong_fence_does_not_make_a_former_replica_delete_a_recent_row() -> None:
    cluster = blocked_handoff()
    row_key = next(where for where in cluster.data_rows("n3"))
    only_copy = make_record(row_key[2], b"only on n3", 0, make_timestamp(cluster.now.wall_ms), 1)
    cluster.disks["n3"].rows[row_key] = only_copy
    for node in ("n1", "n2", "n4"):
        cluster.nodes[node].context.store.gc_watermarks.raise_fence(*row_key[:2], NEXT_YEAR)
    cluster.failing.clear()
    cluster.pass_ms(5_000)
    assert cluster.disks["n3"].rows[row_key] == only_copy


def test_a_clock_bound_in_the_future_stops_the_writes_of_only_that_node() -> None:
    cluster = warm_cluster()
    cluster.disks["n3"].hlc_upper_bound_ms = START.wall_ms + YEAR_MS
    cluster.restart("n3")
    cluster.pass_ms(2_000)
    put = PutRequest("default", [b"k"], [b"v"], w=3)
    assert failure_of(cluster.request(put, "n3")).kind is ErrorKind.UNAVAILABLE
    for node in ("n1", "n2"):
        put_response_of(cluster.request(put, node))
        assert cluster.nodes[node].context.clock.hlc.last < NEXT_YEAR
