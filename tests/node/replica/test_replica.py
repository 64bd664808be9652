"""Tests for the writes, reads, scans and row cache of a single replica."""

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, make_record
from dynakv.core.store.disk_space import DiskUsage
from dynakv.node.messages.client import PutResponse
from dynakv.node.messages.effects import Now, SendRequest, SendResponse
from dynakv.node.messages.membership import PeerHeartbeatRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerResponse
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaScanRequest,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from tests.support.cluster import START, Cluster


class ReplicaClient:
    """Sends requests to the node n1 as its peer n2 would."""

    def __init__(self, nodes: int = 3, **config: object) -> None:
        self.cluster = Cluster(nodes, config=dict(config))
        self.node = self.cluster.nodes["n1"]
        self.keyspace = self.node.context.topology.by_name["default"].keyspace_id
        self.epoch = self.cluster.layout.epoch

    def send(
        self,
        message: ReplicaWriteRequest
        | ReplicaReadRequest
        | ReplicaScanRequest
        | PeerHeartbeatRequest,
    ) -> PeerResponse:
        (response,) = self.cluster.request(message)
        return response  # type: ignore[return-value]

    def write(self, *records: Record, previous: bool = False) -> ReplicaWriteResponse:
        response = self.send(
            ReplicaWriteRequest(self.keyspace, self.epoch, list(records), previous)
        )
        assert isinstance(response, ReplicaWriteResponse)
        return response

    def read(self, *keys: bytes) -> ReplicaReadResponse:
        response = self.send(ReplicaReadRequest(self.keyspace, self.epoch, list(keys)))
        assert isinstance(response, ReplicaReadResponse)
        return response

    def on_disk(self, key: bytes) -> object:
        return self.cluster.rows(key).get("n1")


def record(key: bytes = b"k", value: bytes | None = b"v", ahead_ms: int = 0) -> Record:
    return make_record(key, value, 0, make_timestamp(START.wall_ms + ahead_ms), 77)


# --- refused ---------------------------------------------------------------------------------


def test_a_request_with_an_outdated_epoch_is_rejected() -> None:
    replica = ReplicaClient()
    for message in (
        ReplicaWriteRequest(replica.keyspace, replica.epoch - 1, [record()]),
        # A read repair.
        ReplicaWriteRequest(replica.keyspace, replica.epoch - 1, [record()], watermarks=[0]),
        ReplicaReadRequest(replica.keyspace, replica.epoch - 1, [b"k"]),
    ):
        assert replica.send(message) == PeerFailure(FailureReason.WRONG_EPOCH)
    assert replica.on_disk(b"k") is None


def test_a_request_for_an_unknown_keyspace_is_rejected() -> None:
    replica = ReplicaClient()
    for message in (
        ReplicaWriteRequest(1, replica.epoch, [record()]),
        ReplicaReadRequest(1, replica.epoch, [b"k"]),
    ):
        assert replica.send(message) == PeerFailure(FailureReason.UNKNOWN_KEYSPACE)


def test_a_timestamp_beyond_the_maximum_clock_offset_is_not_stored() -> None:
    replica = ReplicaClient()
    at_bound, beyond = record(b"a", ahead_ms=500), record(b"b", ahead_ms=501)
    assert replica.write(at_bound, beyond).statuses == [KeyStatus.OK, KeyStatus.TIMESTAMP_IN_FUTURE]
    assert replica.on_disk(b"a") == at_bound
    assert replica.on_disk(b"b") is None
    assert replica.node.context.metrics.rejected_timestamps == 1


def test_an_expiry_timestamp_beyond_the_maximum_clock_offset_is_rejected() -> None:
    replica = ReplicaClient()
    ahead = replace(record(), expiry_time=make_timestamp(START.wall_ms + 501))
    assert replica.write(ahead).statuses == [KeyStatus.TIMESTAMP_IN_FUTURE]


def test_a_rejected_timestamp_does_not_advance_the_clock() -> None:
    replica = ReplicaClient()
    before = replica.node.header().hlc
    replica.write(record(ahead_ms=5_000))
    assert replica.node.header().hlc == before


def test_a_record_corrupted_in_transit_is_not_stored() -> None:
    replica = ReplicaClient()
    corrupt = replace(record(b"b"), value=b"w")
    assert replica.write(record(b"a"), corrupt).statuses == [
        KeyStatus.OK,
        KeyStatus.CHECKSUM_MISMATCH,
    ]
    assert replica.on_disk(b"b") is None


def test_a_record_of_a_group_that_is_not_replicated_here_is_rejected() -> None:
    replica = ReplicaClient(5)
    elsewhere = replica.cluster.key_on("n2", absent=("n1",))
    here = replica.cluster.key_on("n1")
    saved = replica.write(record(elsewhere), record(here))
    assert saved.statuses == [KeyStatus.NOT_REPLICA, KeyStatus.OK]
    assert replica.cluster.rows(elsewhere) == {}


def test_the_disk_is_not_used_if_all_records_are_rejected() -> None:
    replica = ReplicaClient()
    replica.cluster.sent.clear()
    saved = replica.write(record(ahead_ms=900), record(b"l", ahead_ms=900), previous=True)
    assert saved == ReplicaWriteResponse(
        [KeyStatus.TIMESTAMP_IN_FUTURE, KeyStatus.TIMESTAMP_IN_FUTURE], [None, None]
    )
    assert replica.cluster.sent == []


def test_statuses_and_previous_records_are_parallel_to_the_request() -> None:
    replica = ReplicaClient(cache_bytes_max=0)
    old = record(b"b")
    replica.write(old)
    saved = replica.write(
        record(b"a", ahead_ms=900),
        record(b"b", b"new", ahead_ms=1),
        replace(record(b"c"), checksum=1),
        record(b"e"),
        previous=True,
    )
    assert saved.statuses == [
        KeyStatus.TIMESTAMP_IN_FUTURE,
        KeyStatus.OK,
        KeyStatus.CHECKSUM_MISMATCH,
        KeyStatus.OK,
    ]
    assert saved.previous == [None, replace(old, value=b""), None, None]


# --- durable, then acknowledged --------------------------------------------------------------


def test_nothing_is_acknowledged_before_the_disk_has_it() -> None:
    replica = ReplicaClient()
    replica.cluster.hold_disk("n1")
    call_id = replica.cluster.submit(
        ReplicaWriteRequest(replica.keyspace, replica.epoch, [record()])
    )
    replica.cluster.run()
    assert replica.cluster.responses_to(call_id) == []
    replica.cluster.release_disk("n1")
    assert replica.cluster.responses_to(call_id) == [ReplicaWriteResponse(None, None)]


def test_an_older_record_is_acknowledged_and_changes_nothing() -> None:
    replica = ReplicaClient()
    newer = record(value=b"new", ahead_ms=10)
    replica.write(newer)
    assert replica.write(record()) == ReplicaWriteResponse(None, None)
    assert replica.on_disk(b"k") == newer


def test_a_record_that_is_not_written_yet_is_not_read() -> None:
    replica = ReplicaClient(cache_bytes_max=0)
    disk = replica.cluster.disks["n1"]
    replica.cluster.hold_disk("n1")
    replica.cluster.submit(ReplicaWriteRequest(replica.keyspace, replica.epoch, [record()]))
    call_id = replica.cluster.submit(ReplicaReadRequest(replica.keyspace, replica.epoch, [b"k"]))
    replica.cluster.run()
    save, load = replica.cluster.held_disks["n1"]
    replica.node.handle_response(load.call_id, disk.serve(load.message), START)
    replica.cluster.run()
    assert replica.cluster.responses_to(call_id) == [ReplicaReadResponse(None, [None])]
    replica.node.handle_response(save.call_id, disk.serve(save.message), START)
    del replica.cluster.held_disks["n1"]
    assert replica.read(b"k").records == [record()]


# --- reads -----------------------------------------------------------------------------------


def test_keys_are_returned_in_order_with_none_for_absent_ones() -> None:
    replica = ReplicaClient()
    a, b = record(b"a"), record(b"b", None)
    replica.write(a, b)
    assert replica.read(b"b", b"x", b"a", b"b") == ReplicaReadResponse(None, [b, None, a, b])


def test_a_key_of_another_group_is_reported_as_not_replica_and_not_as_absent() -> None:
    replica = ReplicaClient(5)
    elsewhere = replica.cluster.key_on("n2", absent=("n1",))
    replica.cluster.put(elsewhere, b"v")
    replica.cluster.sent.clear()
    assert replica.read(elsewhere) == ReplicaReadResponse([KeyStatus.NOT_REPLICA], [None])
    assert replica.cluster.sent == []


def test_a_response_is_limited_in_bytes_and_marks_the_rest_for_retry() -> None:
    replica = ReplicaClient(cache_bytes_max=0)
    third = b"x" * (limits.coordinator.READ_RESPONSE_BYTES_MAX // 3)
    for key in (b"a", b"b", b"c", b"d"):
        replica.write(record(key, third))
    replica.write(record(b"small"))
    loaded = replica.read(b"a", b"b", b"c", b"d", b"small", b"absent")
    ok, later = KeyStatus.OK, KeyStatus.RETRY
    assert loaded.statuses == [ok, ok, ok, later, later, later]
    assert [r is not None for r in loaded.records] == [True, True, True, False, False, False]
    assert replica.read(b"d", b"absent") == ReplicaReadResponse(None, [record(b"d", third), None])


def test_the_first_key_of_a_response_is_returned_regardless_of_its_size() -> None:
    for cache_bytes_max in (0, 1 << 30):
        replica = ReplicaClient(cache_bytes_max=cache_bytes_max)
        large = record(b"large", b"x" * (limits.coordinator.READ_RESPONSE_BYTES_MAX + 1))
        replica.write(large, record(b"small"))
        assert replica.read(b"large", b"small") == ReplicaReadResponse(
            [KeyStatus.OK, KeyStatus.RETRY], [large, None]
        )
        assert replica.read(b"small", b"large").statuses == [KeyStatus.OK, KeyStatus.RETRY]


# --- scans -----------------------------------------------------------------------------------


def test_a_scan_of_groups_that_are_not_replicated_here_is_rejected() -> None:
    replica = ReplicaClient(5)
    is_replica = replica.node.context.topology.by_name["default"].is_leaderless_replica
    scan = ReplicaScanRequest(
        replica.keyspace, replica.epoch, [is_replica.index(False)], b"", None, None, 10, False
    )
    assert replica.send(scan) == PeerFailure(FailureReason.WRONG_EPOCH)
    for nonsense in ([], [64], [0, 1 << 31]):
        assert replica.send(replace(scan, groups=nonsense)) == PeerFailure(
            FailureReason.WRONG_EPOCH
        )


# --- the cache -------------------------------------------------------------------------------


def test_rows_that_were_written_or_read_are_served_from_the_cache() -> None:
    replica = ReplicaClient()
    replica.write(record(b"a"))
    replica.read(b"absent")
    replica.cluster.sent.clear()
    assert replica.read(b"a", b"absent") == ReplicaReadResponse(None, [record(b"a"), None])
    assert replica.cluster.sent == []


def test_only_cache_misses_are_read_from_disk() -> None:
    replica = ReplicaClient()
    replica.write(record(b"a"))
    replica.cluster.sent.clear()
    replica.read(b"x", b"a", b"y")
    ((_, request),) = replica.cluster.sent
    assert request.message.keys == [b"x", b"y"]  # type: ignore[attr-defined]


def test_a_read_overtaken_by_a_write_does_not_fill_the_cache() -> None:
    replica = ReplicaClient()
    cluster, disk = replica.cluster, replica.cluster.disks["n1"]
    cluster.hold_disk("n1")
    cluster.submit(ReplicaReadRequest(replica.keyspace, replica.epoch, [b"k"]))
    cluster.run()
    load: SendRequest = cluster.held_disks["n1"].popleft()
    seen = disk.serve(load.message)  # Read before the write, but reported after it.
    cluster.submit(ReplicaWriteRequest(replica.keyspace, replica.epoch, [record()]))
    cluster.run()
    cluster.release_disk("n1")
    replica.node.handle_response(load.call_id, seen, Now(START.wall_ms, START.mono_ms))
    cluster.run()
    assert replica.read(b"k").records == [record()]


def test_a_nearly_full_disk_rejects_puts() -> None:
    cluster = Cluster()
    cluster.nodes["n2"].set_disk_usage(DiskUsage.ALMOST_FULL)
    (stored,) = cluster.put(b"k", b"v")
    assert isinstance(stored, PutResponse)
    assert sorted(cluster.rows(b"k")) == ["n1", "n3"]
    cluster.nodes["n2"].set_disk_usage(DiskUsage.NORMAL)
    cluster.put(b"k", b"w")
    assert sorted(cluster.rows(b"k")) == ["n1", "n2", "n3"]


def test_a_full_disk_also_rejects_deletes() -> None:
    cluster = Cluster()
    cluster.nodes["n2"].set_disk_usage(DiskUsage.ALMOST_FULL)
    cluster.put(b"k", None)
    assert sorted(cluster.rows(b"k")) == ["n1", "n2", "n3"]
    cluster.nodes["n2"].set_disk_usage(DiskUsage.FULL)
    cluster.put(b"j", None)
    assert sorted(cluster.rows(b"j")) == ["n1", "n3"]


def test_a_nearly_full_disk_accepts_expired_records() -> None:
    replica = ReplicaClient()
    replica.node.set_disk_usage(DiskUsage.ALMOST_FULL)
    expired = make_record(b"k", b"v", START.wall_ms - 1, make_timestamp(START.wall_ms - 2), 9)
    assert replica.write(expired).statuses is None
    save = ReplicaWriteRequest(replica.keyspace, replica.epoch, [record()])
    assert replica.send(save) == PeerFailure(FailureReason.NO_SPACE)


def test_a_nearly_full_disk_rejects_only_the_records_that_need_space() -> None:
    replica = ReplicaClient()
    replica.node.set_disk_usage(DiskUsage.ALMOST_FULL)
    saved = replica.write(record(b"j"), record(b"k", None), previous=True)
    assert saved == ReplicaWriteResponse([KeyStatus.RETRY, KeyStatus.OK], [None, None])
    assert replica.on_disk(b"j") is None
    assert replica.on_disk(b"k") == record(b"k", None)


def assert_disk_gets_the_deadline(
    replica: ReplicaClient, message: ReplicaWriteRequest | ReplicaScanRequest
) -> None:
    """Assert that a peer's deadline reaches the disk, and a disk timeout reaches the peer."""
    now, late = replica.cluster.now, PeerFailure(FailureReason.OVERLOADED)
    replica.node.handle_request(900, message, now, "n2", now.mono_ms + 700)
    (request,) = replica.node.take_effects()
    assert isinstance(request, SendRequest)
    assert request.deadline_ms == now.mono_ms + 700
    replica.node.handle_response(request.call_id, late, now)
    assert replica.node.take_effects() == [SendResponse(900, late)]


def test_a_scan_passes_its_deadline_to_the_disk() -> None:
    replica = ReplicaClient()
    scan = ReplicaScanRequest(
        replica.keyspace, replica.epoch, list(range(64)), b"", None, None, 10, False
    )
    assert_disk_gets_the_deadline(replica, scan)


def test_a_write_whose_deadline_passed_in_the_disk_queue_is_not_applied() -> None:
    replica = ReplicaClient()
    assert_disk_gets_the_deadline(
        replica, ReplicaWriteRequest(replica.keyspace, replica.epoch, [record()])
    )
    assert replica.read(b"k") == ReplicaReadResponse(None, [None])
    assert replica.write(record()) == ReplicaWriteResponse(None, None)
    assert replica.read(b"k").records == [record()]
