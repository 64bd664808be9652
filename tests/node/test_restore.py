"""A restore fills a staging keyspace with old records, which then takes its name atomically."""

import pytest

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, make_record
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.keyspace_changes import DropKeyspace
from dynakv.core.topology.layout import Join, KeyspaceSettings, Member, Mode, NodeId
from dynakv.core.topology.restore import BeginRestore, FinishRestore
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import (
    ClientRequest,
    ClientResponse,
    ErrorResponse,
    GetRequest,
    ListRequest,
    ListResponse,
    PutRequest,
    RestoreRequest,
    count_entries,
)
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.raft import ForwardProposeRequest
from dynakv.node.messages.replica import ReplicaWriteRequest
from tests.support.cluster import START, Cluster, failure_of, put_response_of, warm_cluster

BOTH_MODES = pytest.mark.parametrize("mode", [Mode.LEADERLESS, Mode.RAFT])
STAGING = "restoring:default"
YEAR_MS = 365 * 24 * 3_600_000


def record(key: bytes, *, expiry_ms: int = 0, written_ms: int = START.wall_ms - YEAR_MS) -> Record:
    return make_record(key, b"restored " + key, expiry_ms, make_timestamp(written_ms), 77)


RECORDS = [record(b"key%02d" % i) for i in range(24)]


def succeed(cluster: Cluster, request: ClientRequest, at: str = "n1") -> list[object]:
    """Repeat a request until all of its entries succeed, as the backup command does."""
    for _ in range(50):
        call, answered = cluster.submit(request, at), 0
        cluster.run()
        while answered < count_entries(request):
            cluster.pass_ms(10)
            responses = cluster.responses_to(call)
            answered = sum(len(r.entries) for r in responses if isinstance(r, ClientResponse))
        assert answered == count_entries(request)
        failures = [r.failure for r in responses if isinstance(r, ErrorResponse)]
        if not failures:
            return responses
        assert failures[0].kind in (ErrorKind.UNAVAILABLE, ErrorKind.UNKNOWN), failures
        cluster.pass_ms(200)
    raise AssertionError(failures)


def begin(cluster: Cluster, mode: Mode, *, groups: int = 2, default_ttl_ms: int = 0) -> int:
    settings = KeyspaceSettings("default", mode, groups=groups, default_ttl_ms=default_ttl_ms)
    succeed(cluster, BeginRestore(settings, "backup", replace=True))
    return cluster.nodes["n1"].context.topology.by_name[STAGING].keyspace_id


def page(keyspace_id: int, records: list[Record]) -> RestoreRequest:
    return RestoreRequest(STAGING, keyspace_id, records)


def contents(cluster: Cluster, at: str = "n1") -> list[Record]:
    (listed,) = succeed(cluster, ListRequest("default"), at)
    assert isinstance(listed, ListResponse)
    assert listed.next is None
    return listed.records


@BOTH_MODES
def test_clients_see_the_old_keyspace_and_then_only_the_restored_records(mode: Mode) -> None:
    cluster = warm_cluster()
    put_response_of(cluster.put(b"old", b"1"))
    put_response_of(cluster.put(b"key00", None))  # This newer tombstone must not hide a record.
    keyspace_id = begin(cluster, mode, default_ttl_ms=1)
    for at in ("n2", "n3"):
        succeed(cluster, page(keyspace_id, RECORDS), at)
    assert [found.key for found in contents(cluster)] == [b"old", b"warm"]
    for request in (GetRequest(STAGING, [b"key00"]), PutRequest(STAGING, [b"k"], [b"v"])):
        assert failure_of(cluster.request(request)).kind is ErrorKind.PRECONDITION

    for at in ("n2", "n3"):
        succeed(cluster, FinishRestore(keyspace_id, replace=True), at)
    cluster.pass_ms(200)
    assert all(contents(cluster, at) == RECORDS for at in cluster.nodes)
    assert not cluster.rows(b"old")
    assert failure_of(cluster.request(page(keyspace_id, RECORDS))).kind is ErrorKind.PRECONDITION


@BOTH_MODES
def test_records_expire_at_their_original_time(mode: Mode) -> None:
    cluster = warm_cluster()
    keyspace_id, now_ms = begin(cluster, mode), cluster.now.wall_ms
    expiring = record(b"expiring", expiry_ms=now_ms + 4_000)
    expired = record(b"expired", expiry_ms=now_ms - 1)
    before_its_stamp = record(b"odd", expiry_ms=1)
    succeed(cluster, page(keyspace_id, [expired, expiring, before_its_stamp]))
    succeed(cluster, FinishRestore(keyspace_id, replace=True))
    assert contents(cluster) == [expiring]
    cluster.pass_ms(expiring.expiry_ms - cluster.now.wall_ms + 10)
    assert contents(cluster) == []


@BOTH_MODES
@pytest.mark.parametrize("ahead_ms", [200, YEAR_MS])
def test_a_later_write_is_newer_than_a_stamp_from_a_fast_clock(mode: Mode, ahead_ms: int) -> None:
    cluster = warm_cluster()
    keyspace_id = begin(cluster, mode)
    succeed(cluster, page(keyspace_id, RECORDS))  # The Raft groups now have leaders.
    ahead = record(b"a", written_ms=cluster.now.wall_ms + ahead_ms)
    succeed(cluster, page(keyspace_id, [ahead]), "n2")
    succeed(cluster, FinishRestore(keyspace_id, replace=True))
    restored = contents(cluster)[0]
    assert restored.value == ahead.value
    assert (restored == ahead) == (ahead_ms < YEAR_MS)
    written = put_response_of(succeed(cluster, PutRequest("default", [b"a"], [b"new"]), "n3"))
    assert restored.value_time < written.times[0] < make_timestamp(START.wall_ms + 60_000)


@BOTH_MODES
def test_a_delayed_attempt_does_not_undo_later_writes_and_deletes(mode: Mode) -> None:
    cluster = warm_cluster()
    keyspace_id, records = begin(cluster, mode, groups=1), RECORDS[:2]
    succeed(cluster, page(keyspace_id, RECORDS[2:3]))
    groups = {n: node.raft.host.groups.get((keyspace_id, 0)) for n, node in cluster.nodes.items()}
    target = next((n for n, group in groups.items() if group and group.is_leader), "n1")
    sender = next(node_id for node_id in cluster.nodes if node_id != target)
    cluster.hold(target, ForwardProposeRequest, ReplicaWriteRequest)
    cluster.request(page(keyspace_id, records), sender)
    assert cluster.held_requests[target]
    succeed(cluster, page(keyspace_id, records), target)
    succeed(cluster, FinishRestore(keyspace_id, replace=True))
    succeed(cluster, PutRequest("default", [b"key00", b"key01"], [b"new", None]), target)
    cluster.release(target)
    found = [(row.key, row.value) for row in contents(cluster, target)]
    assert found == [(b"key00", b"new"), (b"key02", RECORDS[2].value)]


@BOTH_MODES
def test_a_restore_survives_the_failure_of_each_node_in_turn(mode: Mode) -> None:
    cluster = warm_cluster()
    keyspace_id = begin(cluster, mode)
    for index, (down, at) in enumerate((("n1", "n2"), ("n2", "n3"), ("n3", "n1"))):
        request = page(keyspace_id, RECORDS[index::3])
        cluster.hold(down, ReplicaWriteRequest, ForwardProposeRequest)
        cluster.request(request, at)
        cluster.fail_held(down, FailureReason.CONNECTION_LOST)
        cluster.unreachable.add(down)
        cluster.cut_pairs = {(down, other) for other in cluster.nodes}
        succeed(cluster, request, at)
        cluster.unreachable.clear()
        cluster.cut_pairs.clear()
        cluster.restart(down)
    succeed(cluster, FinishRestore(keyspace_id, replace=True))
    assert contents(cluster, "n3") == RECORDS


def test_tombstone_gc_does_not_fence_off_the_remaining_records() -> None:
    cluster = warm_cluster(config={"gc_interval_ms": 300, "gc_grace_ms": 400, "gc_pause_ms": 1})
    keyspace_id = begin(cluster, Mode.LEADERLESS, groups=1)
    succeed(cluster, page(keyspace_id, [record(b"brief", expiry_ms=cluster.now.wall_ms + 50)]))
    cluster.pass_ms(2_000)
    succeed(cluster, page(keyspace_id, RECORDS))
    succeed(cluster, FinishRestore(keyspace_id, replace=True))
    cluster.pass_ms(2_000)
    assert cluster.nodes["n1"].context.metrics.gc_groups
    assert contents(cluster) == RECORDS


def test_tombstone_gc_keeps_the_old_records_that_a_replica_missed() -> None:
    cluster = warm_cluster(config={"gc_interval_ms": 300, "gc_grace_ms": 400, "gc_pause_ms": 1})
    keyspace_id = begin(cluster, Mode.LEADERLESS, groups=1)
    cluster.unreachable.add("n1")
    cluster.cut_pairs = {("n1", other) for other in cluster.nodes}
    succeed(cluster, page(keyspace_id, RECORDS), "n2")
    succeed(cluster, FinishRestore(keyspace_id, replace=True), "n2")
    cluster.unreachable.clear()
    cluster.cut_pairs.clear()
    cluster.restart("n1")
    cluster.pass_ms(1_500)
    succeed(cluster, PutRequest("default", [RECORDS[0].key], [None]), "n2")
    cluster.pass_ms(2_000)
    assert cluster.nodes["n1"].context.metrics.gc_groups
    assert all(contents(cluster, at) == RECORDS[1:] for at in cluster.nodes)


@BOTH_MODES
def test_a_node_can_join_during_a_restore(mode: Mode) -> None:
    cluster = warm_cluster(config={"repair_pause_ms": 0}, groups=1)
    keyspace_id = begin(cluster, mode, groups=4)
    succeed(cluster, page(keyspace_id, RECORDS[:8]))
    succeed(cluster, ChangeRing((Join(Member(NodeId("n4"), "n4:1")),), apply=True))
    cluster.admit("n4")
    succeed(cluster, page(keyspace_id, RECORDS[8:16]))
    while cluster.nodes["n1"].layout.change is not None:
        cluster.pass_ms(500)
    succeed(cluster, page(keyspace_id, RECORDS[16:]), "n4")
    succeed(cluster, FinishRestore(keyspace_id, replace=True))
    assert contents(cluster, "n4") == RECORDS


def test_dropping_the_staging_keyspace_abandons_the_restore() -> None:
    cluster = warm_cluster()
    keyspace_id = begin(cluster, Mode.LEADERLESS)
    succeed(cluster, page(keyspace_id, RECORDS))
    succeed(cluster, DropKeyspace(STAGING))
    cluster.pass_ms(200)
    assert all(row[0] != keyspace_id for disk in cluster.disks.values() for row in disk.rows)
    assert begin(cluster, Mode.LEADERLESS) != keyspace_id
    for request in (page(keyspace_id, RECORDS), FinishRestore(keyspace_id, replace=True)):
        assert failure_of(cluster.request(request)).kind is ErrorKind.PRECONDITION


def test_invalid_pages_are_rejected() -> None:
    cluster = warm_cluster()
    keyspace_id = begin(cluster, Mode.RAFT)
    large = make_record(b"k", bytes(limits.api.VALUE_BYTES_HARD_MAX), 0, 1, 1)
    for records in (
        [],
        [record(b"")],
        [record(b"k")] * (limits.api.REQUEST_KEYS_MAX + 1),
        [record(b"k", expiry_ms=(1 << 64) - 1)],
        [record(b"k", written_ms=0)],
        [make_record(b"k", bytes(limits.api.VALUE_BYTES_HARD_MAX + 1), 0, 1, 1)],
        [large] * 3,
    ):
        assert failure_of(cluster.request(page(keyspace_id, records))).kind is ErrorKind.INVALID
    for other_id in (cluster.keyspace_id, cluster.layout.meta.keyspace_id):
        assert failure_of(cluster.request(page(other_id, RECORDS))).kind is ErrorKind.PRECONDITION
