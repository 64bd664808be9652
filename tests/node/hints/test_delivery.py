"""Tests for delivering hints to targets that have come back."""

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.store.operations import ScanRecords
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.client import PutRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.node.state.tasks import TaskStatus
from tests.support.cluster import Cluster, put_response_of, values
from tests.support.hints import (
    SECOND,
    cluster_with_hints,
    count_keys_on,
    counter,
    disconnect,
    drain_repair_queue,
)


def pages(cluster: Cluster, peer: str = "n3") -> list[ReplicaWriteRequest]:
    """Return the write requests that were sent to a peer."""
    return [
        a.message
        for _, a in cluster.sent
        if a.to == peer and isinstance(a.message, ReplicaWriteRequest)
    ]


def test_a_target_that_comes_back_gets_its_hints_without_any_read() -> None:
    cluster = cluster_with_hints("n3", keys=40)
    assert len(cluster.hints("n1", "n3")) == 40
    assert count_keys_on(cluster, "n3") == 0
    cluster.unreachable.clear()
    cluster.pass_ms(4 * SECOND)
    assert count_keys_on(cluster, "n3") == 40
    assert cluster.hints("n1", "n3") == {}
    assert cluster.nodes["n1"].hints.pending() == []
    assert cluster.requests_sent(ReplicaReadRequest) == []
    assert counter(cluster, "hints_delivered") == 40
    assert drain_repair_queue(cluster) == []
    (event,) = [event for event in cluster.events if event.event == "hints_delivered"]
    assert event.fields == {"peer": "n3", "rows": 40}


def test_a_hint_is_sent_as_an_ordinary_write_without_watermarks() -> None:
    cluster = cluster_with_hints("n3")
    cluster.unreachable.clear()
    cluster.pass_ms(4 * SECOND)
    (save,) = pages(cluster)
    assert (save.watermarks, save.previous) == (None, False)
    assert save.keyspace == cluster.keyspace_id


def test_hints_are_sent_in_bounded_pages_one_at_a_time() -> None:
    cluster = cluster_with_hints("n3", keys=1_000)
    cluster.unreachable.clear()
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.pass_ms(1_500)
    assert len(pages(cluster)) == 1
    cluster.release("n3")
    cluster.pass_ms(3 * SECOND)
    sizes = [len(save.records) for save in pages(cluster)]
    assert sum(sizes) == count_keys_on(cluster, "n3") == 1_000
    assert max(sizes) <= limits.storage.PAGE_ROWS_MAX


def test_the_pause_between_pages_is_longer_than_the_page_took() -> None:
    cluster = cluster_with_hints("n3", keys=1_000, hint_pause_ms=200)
    cluster.unreachable.clear()
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.pass_ms(1_500)
    cluster.release("n3")  # The page took a few hundred milliseconds.
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.pass_ms(200)
    assert len(pages(cluster)) == 1
    cluster.pass_ms(1_500)
    assert len(pages(cluster)) == 2


def test_the_pause_after_a_stalled_page_is_capped() -> None:
    cluster = cluster_with_hints("n3", keys=1_000)
    cluster.unreachable.clear()
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.pass_ms(3_000)
    cluster.release("n3")
    cluster.pass_ms(limits.repair.HINT_PAUSE_MS_MAX + 100)
    assert len(pages(cluster)) > 1


def test_hints_are_delivered_after_a_restart() -> None:
    cluster = cluster_with_hints("n3", keys=20)
    cluster.nodes["n1"] = cluster.start("n1", starts=2)
    cluster.unreachable.clear()
    cluster.pass_ms(5 * SECOND)
    assert count_keys_on(cluster, "n3") == 20
    assert cluster.hints("n1", "n3") == {}
    assert cluster.nodes["n1"].hints.pending() == []


def test_a_hint_merged_during_the_delivery_of_an_older_one_is_kept() -> None:
    cluster = cluster_with_hints("n3")
    cluster.unreachable.clear()
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.pass_ms(1_500)
    assert len(pages(cluster)) == 1
    put_response_of(cluster.put(b"key0", b"newer", timeout_ms=100))
    cluster.pass_ms(200)  # That put has become a hint too.
    cluster.held_requests["n3"].pop()
    cluster.release("n3")
    assert values(cluster, b"key0")["n3"] == b"v"
    assert len(cluster.hints("n1", "n3")) == 1
    cluster.pass_ms(2 * SECOND)
    assert values(cluster, b"key0")["n3"] == b"newer"
    assert cluster.hints("n1", "n3") == {}
    assert cluster.nodes["n1"].hints.pending() == []


@pytest.mark.parametrize("status", [KeyStatus.OK, KeyStatus.GC_FENCED, KeyStatus.NOT_REPLICA])
def test_a_hint_is_removed_after_a_final_status(status: KeyStatus) -> None:
    cluster = cluster_with_hints("n3")
    cluster.unreachable.clear()
    cluster.alter = lambda node, response: (
        ReplicaWriteResponse([status], None)
        if node == "n3" and isinstance(response, ReplicaWriteResponse)
        else response
    )
    cluster.pass_ms(4 * SECOND)
    assert cluster.hints("n1", "n3") == {}
    assert counter(cluster, "hints_delivered") == (status is KeyStatus.OK)


@pytest.mark.parametrize(
    "status",
    [
        KeyStatus.TIMESTAMP_IN_FUTURE,
        KeyStatus.RECOVERING,
        KeyStatus.CHECKSUM_MISMATCH,
    ],
)
def test_a_hint_with_a_temporary_error_is_retried_with_backoff(status: KeyStatus) -> None:
    cluster = cluster_with_hints("n3")
    cluster.unreachable.clear()
    cluster.alter = lambda node, response: (
        ReplicaWriteResponse([status], None)
        if node == "n3" and isinstance(response, ReplicaWriteResponse)
        else response
    )
    cluster.pass_ms(20 * SECOND)
    assert 3 <= len(pages(cluster)) <= 6
    cluster.alter = lambda node, response: response
    cluster.pass_ms(17 * SECOND)
    assert cluster.hints("n1", "n3") == {}
    assert count_keys_on(cluster, "n3") == 1


@pytest.mark.parametrize(
    "reason", [FailureReason.NO_SPACE, FailureReason.CONNECTION_LOST, FailureReason.WRONG_EPOCH]
)
def test_a_failed_request_is_retried(reason: FailureReason) -> None:
    cluster = cluster_with_hints("n3", keys=30)
    cluster.unreachable.clear()
    cluster.failing["n3", ReplicaWriteRequest] = reason
    cluster.pass_ms(6 * SECOND)
    assert len(cluster.hints("n1", "n3")) == 30
    cluster.failing.clear()
    cluster.pass_ms(17 * SECOND)
    assert count_keys_on(cluster, "n3") == 30
    assert cluster.hints("n1", "n3") == {}


def test_a_rejected_hint_does_not_block_the_others() -> None:
    cluster = cluster_with_hints("n3", keys=30)
    cluster.unreachable.clear()

    def alter(node: str, response: object) -> object:
        if node != "n3" or not isinstance(response, ReplicaWriteResponse):
            return response
        count = len(pages(cluster)[-1].records)
        return ReplicaWriteResponse(
            [KeyStatus.TIMESTAMP_IN_FUTURE] + [KeyStatus.OK] * (count - 1), None
        )

    cluster.alter = alter
    cluster.pass_ms(10 * SECOND)
    assert len(cluster.hints("n1", "n3")) < 5


def test_a_hint_too_large_for_the_link_does_not_block_the_others() -> None:
    cluster = cluster_with_hints("n3", keys=40)
    # This key is the first of its groups, and large enough to fill a page.
    cluster.put(b"a", bytes(limits.storage.PAGE_BYTES_MAX))
    cluster.unreachable.clear()
    for _ in range(30):
        cluster.hold("n3", ReplicaWriteRequest)
        cluster.pass_ms(1_000)
        large = pages(cluster) and pages(cluster)[-1].records[0].key == b"a"
        if large:
            cluster.fail_held("n3", FailureReason.CONNECTION_LOST)
        else:
            cluster.release("n3")
    assert list(cluster.hints("n1", "n3")) == [b"a"]
    assert count_keys_on(cluster, "n3") == 40


def test_a_page_of_hints_has_the_repair_timeout() -> None:
    cluster = cluster_with_hints("n3")
    cluster.unreachable.clear()
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.pass_ms(1_500)
    ((_, request),) = cluster.held_requests["n3"]
    assert (
        request.deadline_ms - cluster.now.mono_ms
        > limits.defaults.REPAIR_REQUEST_TIMEOUT_MS - 1_500
    )


def test_a_nearly_full_target_accepts_the_deletes_of_a_page() -> None:
    cluster = cluster_with_hints("n3", keys=3, groups=1)
    cluster.put(b"key1", None)
    cluster.nodes["n3"].set_disk_usage(DiskUsage.ALMOST_FULL)
    cluster.unreachable.clear()
    cluster.pass_ms(5 * SECOND)
    assert sorted(cluster.hints("n1", "n3")) == [b"key0", b"key2"]
    assert values(cluster, b"key1")["n3"] is None


def test_old_hints_are_replaced_by_anti_entropy() -> None:
    cluster = cluster_with_hints("n3", keys=5, hint_age_ms=5 * SECOND)
    cluster.nodes["n1"].context.peers.reachability.mark_down("n3")
    cluster.sent.clear()
    cluster.pass_ms(6 * SECOND)
    cluster.unreachable.clear()
    cluster.pass_ms(4 * SECOND)
    assert pages(cluster) == []
    assert cluster.hints("n1", "n3") == {}
    assert counter(cluster, "hints_dropped_for_age") == 5
    assert set(drain_repair_queue(cluster)) == {"n3"}


def test_old_hints_are_discarded_while_the_target_is_down() -> None:
    cluster = cluster_with_hints("n3", keys=5, hint_age_ms=8 * SECOND)
    cluster.pass_ms(4 * SECOND)
    put_response_of(cluster.put(b"key-young", b"v"))
    cluster.pass_ms(6 * SECOND)
    assert set(cluster.hints("n1", "n3")) == {b"key-young"}
    assert counter(cluster, "hints_dropped_for_age") == 5
    assert set(drain_repair_queue(cluster)) == {"n3"}
    (stats,) = cluster.nodes["n1"].hints.pending()
    assert stats.rows == 1


def test_hints_are_not_scanned_before_any_can_be_too_old() -> None:
    cluster = cluster_with_hints("n3", keys=5, hint_age_ms=8 * SECOND)
    cluster.pass_ms(5 * SECOND)
    scans = [a for s, a in cluster.sent if s == "n1" and isinstance(a.message, ScanRecords)]
    assert scans == []


def test_no_hint_expires_while_the_clock_is_out_of_sync() -> None:
    cluster = cluster_with_hints("n3", keys=5, hint_age_ms=5 * SECOND)
    cluster.unreachable.add("n2")
    cluster.skew_ms["n1"] = 3_600 * SECOND
    cluster.pass_ms(8 * SECOND)
    assert not cluster.nodes["n1"].context.clock.monitor.in_sync
    assert len(cluster.hints("n1", "n3")) == 5


def test_a_corrupt_hint_is_lost_and_the_others_are_delivered() -> None:
    cluster = cluster_with_hints("n3", keys=5)
    disk = cluster.disks["n1"]
    row_id = next(w for w in disk.rows if w[0] != cluster.keyspace_id and w[2] == b"key3")
    row = disk.rows[row_id]
    assert isinstance(row, Record)
    disk.rows[row_id] = replace(row, value=b"x")
    cluster.unreachable.clear()
    cluster.pass_ms(6 * SECOND)
    assert cluster.hints("n1", "n3") == {}
    assert set(values(cluster, b"key3")) == {"n1", "n2"}
    assert count_keys_on(cluster, "n3") == 4
    assert cluster.salvages == ["n1"]
    assert not cluster.nodes["n1"].context.store.recovering
    assert cluster.nodes["n1"].hints.pending() == []


def test_targets_are_served_independently() -> None:
    cluster = cluster_with_hints("n5", keys=60, nodes=5)
    disconnect(cluster, "n4")
    cluster.request(PutRequest("default", [b"key%d" % i for i in range(60)], [b"w"] * 60))
    assert cluster.hints("n1", "n4")
    cluster.unreachable.discard("n5")
    cluster.pass_ms(4 * SECOND)
    assert cluster.hints("n1", "n5") == {}
    assert cluster.hints("n1", "n4")


def test_merkle_trees_and_the_cache_do_not_include_hints() -> None:
    cluster = cluster_with_hints("n3", keys=20, cache_bytes_max=1 << 20)
    ctx = cluster.nodes["n1"].context
    other = cluster.nodes["n2"].context
    assert len(cluster.hints("n1", "n3")) == 20
    for group in range(64):
        root = ctx.store.trees.root(cluster.keyspace_id, group)
        assert root == other.store.trees.root(cluster.keyspace_id, group)
    assert len(ctx.store.cache) == len(other.store.cache)


def test_hint_keyspaces_are_not_in_the_layout() -> None:
    cluster = cluster_with_hints("n3")
    system_keyspace = next(k for k, _, _ in cluster.disks["n1"].rows if k != cluster.keyspace_id)
    assert system_keyspace not in cluster.nodes["n1"].context.topology.by_id
    assert NodeId("n3") in cluster.nodes["n1"].context.peers.ids


def deliveries(cluster: Cluster) -> list[TaskStatus]:
    tasks = cluster.nodes["n1"].context.tasks.statuses(cluster.now.mono_ms)
    return [task for task in tasks if task.kind == "hints"]


def test_a_delivery_is_a_task_that_counts_hints_and_bytes() -> None:
    cluster = cluster_with_hints("n3", keys=600)
    assert deliveries(cluster) == []  # There is no task while the target is down.
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.unreachable.clear()
    cluster.pass_ms(1_500)
    (task,) = deliveries(cluster)
    assert (task.subject, task.state, task.done, task.total) == ("for n3", "running", 0, 600)
    cluster.release("n3")
    cluster.pass_ms(8 * SECOND)
    (task,) = deliveries(cluster)
    assert (task.state, task.done, task.total) == ("done", 600, 600)
    assert task.bytes == sum(len(b"key%d" % i) + 1 for i in range(600))


def test_the_task_fails_when_the_target_goes_down_again() -> None:
    cluster = cluster_with_hints("n3", keys=600)
    cluster.failing["n3", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.unreachable.clear()
    cluster.pass_ms(2 * SECOND)
    disconnect(cluster, "n3")
    cluster.pass_ms(20 * SECOND)
    (task,) = deliveries(cluster)
    assert (task.state, task.reason, task.total) == ("failed", "n3 is down", 600)


def test_the_age_of_hints_is_that_of_the_oldest_and_unknown_after_a_restart() -> None:
    cluster = cluster_with_hints("n3", keys=3)
    cluster.pass_ms(5 * SECOND)
    (pending,) = cluster.nodes["n1"].hints.pending()
    assert pending.age_ms is not None
    assert 5_000 <= pending.age_ms <= 6_500
    cluster.restart("n1")
    (pending,) = cluster.nodes["n1"].hints.pending()
    assert (pending.rows, pending.age_ms) == (3, None)
