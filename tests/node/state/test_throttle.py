"""Background work pauses only while clients are being served, and serial jobs run one at a time."""

from functools import partial

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import make_record
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaReadResponse
from dynakv.node.state.throttle import BackgroundThrottle, SerialQueue
from tests.support.cluster import Cluster
from tests.support.repair import keys_of, keyspace_of, timestamp_at, write_to

GROUP = 5


def test_the_pause_after_a_unit_of_work_matches_the_duty_cycle() -> None:
    throttle = BackgroundThrottle(20)
    unit = throttle.begin(1_000)
    throttle.requests += 10
    assert throttle.pause_ms(unit, 1_100) == 400
    assert throttle.pause_ms(unit, 1_000) == 0
    assert BackgroundThrottle(100).pause_ms((0, -10), 100) == 0
    throttle.requests += 1_000_000
    assert throttle.pause_ms(unit, 1_000_000) == limits.repair.THROTTLE_PAUSE_MS_MAX


def test_an_almost_idle_node_does_not_pause() -> None:
    throttle = BackgroundThrottle(20)
    unit = throttle.begin(0)
    assert throttle.pause_ms(unit, 5_000) == 0
    throttle.requests += 5 * limits.repair.IDLE_REQUESTS_PER_S
    assert throttle.pause_ms(unit, 5_000) == 0
    throttle.requests += 1
    assert throttle.pause_ms(unit, 5_000) > 0


def session_ms(*, requests: int) -> int:
    """Return the pause after the last page of a repair session that waited 100 ms for its peer."""
    cluster = Cluster(2, replicas=2, config={"cache_bytes_max": 0, "repair_duty_cycle_percent": 20})
    (key,) = keys_of(cluster, GROUP, 1)
    write_to(cluster, "n2", make_record(key, b"v", 0, timestamp_at(0), 1))
    ended: list[object] = []
    cluster.hold("n2", ReplicaReadRequest)
    cluster.nodes["n1"].anti_entropy.repair_group(
        keyspace_of(cluster), GROUP, NodeId("n2"), ended.append
    )
    cluster.run()
    for _ in range(requests):
        cluster.put(b"other", b"v")
    cluster.pass_ms(100)
    cluster.release("n2")
    started_ms = cluster.now.mono_ms
    while not ended:
        cluster.pass_ms(10)
    return cluster.now.mono_ms - started_ms


def test_a_repair_session_pauses_if_clients_were_served_meanwhile() -> None:
    assert session_ms(requests=0) == 0
    assert session_ms(requests=1) == 0
    assert session_ms(requests=2) == 400


def test_repair_reads_do_not_fill_the_cache() -> None:
    cluster = Cluster(2, replicas=2)
    (key,) = keys_of(cluster, GROUP, 1)
    write_to(cluster, "n2", make_record(key, b"v", 0, timestamp_at(0), 1))
    cluster.restart("n2")
    cache = cluster.nodes["n2"].context.store.cache
    keyspace = cluster.layout.keyspaces[0]
    read = ReplicaReadRequest(int(keyspace.keyspace_id), keyspace.epoch, [key], for_repair=True)
    (reply,) = cluster.request(read, "n2")
    assert isinstance(reply, ReplicaReadResponse)
    assert reply.records[0] is not None
    assert len(cache) == 0
    cluster.request(replace(read, for_repair=False), "n2")
    assert len(cache) == 1


def test_serial_jobs_run_one_at_a_time_and_excess_jobs_are_rejected() -> None:
    queue = SerialQueue()
    started: list[int] = []
    accepted = [
        queue.submit(partial(started.append, i))
        for i in range(limits.coordinator.COUNTS_WAITING_MAX + 2)
    ]
    assert accepted == [True] * (limits.coordinator.COUNTS_WAITING_MAX + 1) + [False]
    assert started == [0]
    for _ in accepted:
        queue.finish()
    assert started == list(range(limits.coordinator.COUNTS_WAITING_MAX + 1))
    assert queue.submit(partial(started.append, 99))
    assert started[-1] == 99
