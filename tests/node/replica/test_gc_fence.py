"""Tests for raising GC fences and watermarks, which are durable before they are confirmed."""

import pytest

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import make_record
from dynakv.core.store import metadata
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.store.operations import PutMetadata
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import PutRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.repair import GCFenceRequest, GCWatermarkRequest
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteRequest
from tests.support.cluster import START, failure_of
from tests.support.tombstone_gc import CUTOFF, LATER_CUTOFF, OLD_MS, GCDriver, gc_cluster

OLD = make_record(b"k", b"old", 0, make_timestamp(OLD_MS), 9)


def test_a_fence_rejects_older_writes_and_accepts_newer_ones() -> None:
    gc = GCDriver(gc_cluster())
    assert gc.raise_fence("n1")
    assert gc.write("n1", OLD).statuses == [KeyStatus.GC_FENCED]
    assert gc.cluster.rows(b"k") == {}
    assert gc.cluster.nodes["n1"].context.metrics.gc_rejected_writes == 1
    newer = make_record(b"k", b"new", 0, make_timestamp(START.wall_ms), 9)
    assert gc.write("n1", newer).statuses is None


def test_a_fence_accepts_a_record_that_the_replica_already_has() -> None:
    gc = GCDriver(gc_cluster())
    gc.write("n1", OLD)
    assert gc.raise_fence("n1")
    assert gc.write("n1", OLD).statuses is None


def test_a_fence_accepts_a_repair_read_under_the_same_watermark() -> None:
    gc = GCDriver(gc_cluster())
    gc.raise_fence("n1")
    assert gc.write("n1", OLD, watermark=0).statuses is None
    assert gc.cluster.rows(b"k") == {"n1": OLD}


def test_a_fence_rejects_a_repair_read_under_a_lower_watermark() -> None:
    gc = GCDriver(gc_cluster())
    gc.raise_fence("n1")
    gc.raise_watermark("n1")
    assert gc.write("n1", OLD, watermark=0).statuses == [KeyStatus.GC_FENCED]
    assert gc.write("n1", OLD, watermark=CUTOFF).statuses is None


def test_a_purgeable_record_is_acknowledged_but_not_stored() -> None:
    gc = GCDriver(gc_cluster())
    gc.run_gc("n1")
    tombstone = make_record(b"k", None, 0, make_timestamp(OLD_MS), 9)
    for watermark in (CUTOFF, None):
        assert gc.write("n1", tombstone, watermark=watermark).statuses is None
    assert gc.cluster.rows(b"k") == {}


def test_a_fence_applies_at_once_and_is_confirmed_when_durable() -> None:
    gc = GCDriver(gc_cluster())
    cluster = gc.cluster
    cluster.hold_disk("n1")
    call_id = cluster.submit(GCFenceRequest(gc.keyspace, gc.epoch, [gc.group], CUTOFF))
    save = cluster.submit(_old_write(gc))
    cluster.run()
    assert cluster.responses_to(call_id) == []
    cluster.release_disk("n1")
    assert cluster.responses_to(call_id)[0].accepted == [True]  # type: ignore[attr-defined]
    assert cluster.responses_to(save)[0].statuses == [KeyStatus.GC_FENCED]  # type: ignore[attr-defined]


@pytest.mark.parametrize("kind", [GCFenceRequest, GCWatermarkRequest])
def test_fence_and_watermark_are_confirmed_after_earlier_writes_are_on_disk(
    kind: type[GCFenceRequest | GCWatermarkRequest],
) -> None:
    """Replacing large values takes several transactions, and all of them use the old fence."""
    gc = GCDriver(gc_cluster())
    cluster = gc.cluster
    if kind is GCWatermarkRequest:
        gc.raise_fence("n1")
    large = bytes(limits.storage.REPLACED_BYTES_MAX // 3 + 1)
    for key in (b"0", b"1", b"2", b"3"):
        gc.write("n1", make_record(key, large, 0, make_timestamp(OLD_MS), 9), watermark=0)
    deletions = [make_record(b"%d" % i, None, 0, make_timestamp(OLD_MS + 1), 9) for i in range(4)]
    cluster.hold_disk("n1")
    save = cluster.submit(ReplicaWriteRequest(gc.keyspace, gc.epoch, deletions, watermarks=[0] * 4))
    raised = cluster.submit(kind(gc.keyspace, gc.epoch, [gc.group], CUTOFF))
    cluster.run()
    cluster.release_disk("n1")
    assert [call_id for call_id, _ in cluster.responses if call_id in {save, raised}] == [
        save,
        raised,
    ]


def test_fence_and_watermark_survive_a_restart() -> None:
    gc = GCDriver(gc_cluster())
    gc.run_gc("n1")
    gc.cluster.restart("n1")
    gc_watermarks = gc.cluster.nodes["n1"].context.store.gc_watermarks
    assert gc_watermarks.fence(gc.keyspace, gc.group) == CUTOFF
    assert gc_watermarks.watermark(gc.keyspace, gc.group) == CUTOFF
    assert gc.write("n1", OLD).statuses == [KeyStatus.GC_FENCED]


def test_a_watermark_above_the_local_fence_is_rejected() -> None:
    gc = GCDriver(gc_cluster())
    assert not gc.raise_watermark("n1")
    gc.raise_fence("n1")
    assert not gc.raise_watermark("n1", LATER_CUTOFF)
    assert gc.cluster.nodes["n1"].context.store.gc_watermarks.watermarks == {}


def test_a_cutoff_that_is_too_recent_is_rejected() -> None:
    gc = GCDriver(gc_cluster())
    assert not gc.raise_fence("n1", make_timestamp(START.wall_ms - 9_000))
    assert gc.raise_fence("n1", make_timestamp(START.wall_ms - 11_000))


def test_a_recovering_replica_rejects_fence_and_watermark_requests() -> None:
    gc = GCDriver(gc_cluster())
    gc.cluster.nodes["n1"].context.store.recovering[gc.keyspace, gc.group] = {}
    assert not gc.raise_fence("n1")
    assert not gc.raise_watermark("n1")


def test_a_nearly_full_disk_still_takes_part_in_gc() -> None:
    gc = GCDriver(gc_cluster())
    gc.cluster.nodes["n1"].set_disk_usage(DiskUsage.ALMOST_FULL)
    assert gc.raise_fence("n1")
    assert gc.raise_watermark("n1")


def test_requests_for_another_group_epoch_or_keyspace_are_rejected() -> None:
    gc = GCDriver(gc_cluster(5), gc_cluster(5).key_on("n2", absent=("n1",)))
    assert not gc.raise_fence("n1")
    for kind in (GCFenceRequest, GCWatermarkRequest):
        wrong_epoch = kind(gc.keyspace, gc.epoch + 1, [gc.group], CUTOFF)
        assert gc.cluster.request(wrong_epoch) == [PeerFailure(FailureReason.WRONG_EPOCH)]
        assert gc.cluster.request(kind(1, 1, [0], CUTOFF)) == [
            PeerFailure(FailureReason.UNKNOWN_KEYSPACE)
        ]


def test_a_put_rejected_by_the_fence_is_reported_as_not_written() -> None:
    gc = GCDriver(gc_cluster())
    gc.run_gc()
    put = PutRequest("default", [b"k"], [b"old"], times=[OLD.value_time], writers=[9])
    failure = failure_of(gc.cluster.request(put))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert "nothing was written" in failure.reason
    assert gc.cluster.rows(b"k") == {}


def test_a_higher_watermark_of_a_peer_is_adopted() -> None:
    gc = GCDriver(gc_cluster())
    cluster = gc.cluster
    gc.run_gc("n2")
    gc_watermarks = cluster.nodes["n1"].context.store.gc_watermarks
    gc_watermarks.observe_peer_watermark(gc.keyspace, gc.group, CUTOFF)
    cluster.pass_ms(1_100)
    assert gc_watermarks.watermark(gc.keyspace, gc.group) == CUTOFF
    assert cluster.nodes["n1"].context.metrics.gc_watermark_updates == 1
    cluster.restart("n1")
    assert (
        cluster.nodes["n1"].context.store.gc_watermarks.watermark(gc.keyspace, gc.group) == CUTOFF
    )


def test_a_group_handed_off_while_its_watermark_is_persisted_gets_no_watermark() -> None:
    gc = GCDriver(gc_cluster())
    cluster, node, row_id = (
        gc.cluster,
        gc.cluster.nodes["n1"],
        (gc.keyspace, gc.group),
    )
    node.context.store.recovering[row_id] = {}
    cluster.hold_disk("n1")
    done: list[None] = []
    placement = node.context.topology.by_id[gc.keyspace]
    node._gc_fence.adopt_for_recovery(placement, gc.group, CUTOFF, lambda: done.append(None))
    # The handoff does this when it finds no rows.
    node.context.store.gc_watermarks.remove_group(*row_id)
    cluster.release_disk("n1")
    cluster.pass_ms(200)
    assert done
    assert node.context.store.gc_watermarks.watermarks == {}


def test_a_recovering_group_that_is_no_longer_replicated_gets_no_watermark() -> None:
    cluster = gc_cluster(5)
    gc = GCDriver(cluster, cluster.key_on("n2", absent=("n1",)))
    node = cluster.nodes["n1"]
    node.context.store.recovering[gc.keyspace, gc.group] = {}
    done: list[None] = []
    placement = node.context.topology.by_id[gc.keyspace]
    node._gc_fence.adopt_for_recovery(placement, gc.group, CUTOFF, lambda: done.append(None))
    cluster.run()
    assert done
    assert not [name for name in cluster.disks["n1"].metadata if name.startswith(metadata.GC_STATE)]


def test_an_existing_fence_is_confirmed_without_new_metadata() -> None:
    gc = GCDriver(gc_cluster())
    gc.raise_fence("n1", LATER_CUTOFF)
    gc.cluster.sent.clear()
    assert gc.raise_fence("n1", CUTOFF)
    (request,) = [a for n, a in gc.cluster.sent if n == "n1" and isinstance(a.message, PutMetadata)]
    assert request.message == PutMetadata({})


def _old_write(gc: GCDriver) -> object:
    return ReplicaWriteRequest(gc.keyspace, gc.epoch, [OLD])
