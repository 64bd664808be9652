"""Claims about `dynakv.node.state.throttle`: background work has its share, and only beside
requests.

Claims about `dynakv.node.state.throttle`: one at a time, in order, and a few wait.
"""

from functools import partial

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import make_record
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaReadResponse
from dynakv.node.state.throttle import BackgroundThrottle, SerialQueue
from tests.support.cluster import Cluster, row_of
from tests.support.repair import give, keys_of, keyspace_of, stamped

GROUP = 5


def test_a_piece_rests_so_long_that_it_had_its_share_of_the_time() -> None:
    courtesy = BackgroundThrottle(20)
    piece = courtesy.begin(1_000)
    courtesy.requests += 10
    assert courtesy.pause_ms(piece, 1_100) == 400
    assert courtesy.pause_ms(piece, 1_000) == 0
    assert BackgroundThrottle(100).pause_ms((0, -10), 100) == 0
    courtesy.requests += 1_000_000
    assert courtesy.pause_ms(piece, 1_000_000) == limits.repair.THROTTLE_PAUSE_MS_MAX


def test_where_hardly_anybody_asks_nothing_rests() -> None:
    courtesy = BackgroundThrottle(20)
    piece = courtesy.begin(0)
    assert courtesy.pause_ms(piece, 5_000) == 0
    courtesy.requests += 5 * limits.repair.IDLE_REQUESTS_PER_S
    assert courtesy.pause_ms(piece, 5_000) == 0
    courtesy.requests += 1
    assert courtesy.pause_ms(piece, 5_000) > 0


def session_ms(*, requests: int) -> int:
    """Return how long after its last page a session ends that had to wait 100 ms for its peer."""
    cluster = Cluster(2, replicas=2, config={"cache_bytes_max": 0, "repair_duty_cycle_percent": 20})
    (key,) = keys_of(cluster, GROUP, 1)
    give(cluster, "n2", make_record(key, b"v", 0, stamped(0), 1))
    ended: list[object] = []
    cluster.hold("n2", ReplicaReadRequest)
    cluster.nodes["n1"].anti_entropy.sync(keyspace_of(cluster), GROUP, NodeId("n2"), ended.append)
    cluster.run()
    for _ in range(requests):
        cluster.put(b"other", b"v")
    cluster.pass_ms(100)
    cluster.release("n2")
    began_ms = cluster.now.mono_ms
    while not ended:
        cluster.pass_ms(10)
    return cluster.now.mono_ms - began_ms


def test_a_comparison_lets_requests_go_first() -> None:
    assert session_ms(requests=0) == 0
    assert session_ms(requests=1) == 0
    assert session_ms(requests=2) == 400


def test_a_damaged_row_that_only_repairs_have_read_is_healed() -> None:
    cluster = Cluster(config={"repair": True, "corruption_repair_delay_ms": 1_000})
    (key,) = keys_of(cluster, GROUP, 1)
    for node in ("n2", "n3"):
        give(cluster, node, make_record(key, b"v", 0, stamped(0), 1))
    cached = cluster.get(key, "n2")
    cluster.corrupt_row("n2", key)
    cluster.nodes["n2"].context.store.cache.apply_write(keyspace_of(cluster), key, cached)
    cluster.nodes["n1"].anti_entropy.sync(keyspace_of(cluster), GROUP, NodeId("n2"), lambda _: None)
    cluster.run()
    cluster.pass_ms(10_000)
    assert row_of(cluster, "n2", key) == cached


def test_what_repairs_read_leaves_the_cache_to_requests() -> None:
    cluster = Cluster(2, replicas=2)
    (key,) = keys_of(cluster, GROUP, 1)
    give(cluster, "n2", make_record(key, b"v", 0, stamped(0), 1))
    cluster.restart("n2")
    cache = cluster.nodes["n2"].context.store.cache
    keyspace = cluster.layout.keyspaces[0]
    load = ReplicaReadRequest(int(keyspace.keyspace_id), keyspace.epoch, [key], for_repair=True)
    (reply,) = cluster.request(load, "n2")
    assert isinstance(reply, ReplicaReadResponse)
    assert reply.records[0] is not None
    assert len(cache) == 0
    cluster.request(replace(load, for_repair=False), "n2")
    assert len(cache) == 1


def test_counts_take_turns_and_too_many_are_refused() -> None:
    turns = SerialQueue()
    began: list[int] = []
    taken = [
        turns.submit(partial(began.append, i))
        for i in range(limits.coordinator.COUNTS_WAITING_MAX + 2)
    ]
    assert taken == [True] * (limits.coordinator.COUNTS_WAITING_MAX + 1) + [False]
    assert began == [0]
    for _ in taken:
        turns.finish()
    assert began == list(range(limits.coordinator.COUNTS_WAITING_MAX + 1))
    assert turns.submit(partial(began.append, 99))
    assert began[-1] == 99
