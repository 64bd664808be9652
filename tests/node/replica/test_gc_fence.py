"""Claims about `dynakv.node.replica.gc_fence`: fences and floors are durable before they are
promised.
"""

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
from tests.support.tombstone_gc import CUT, LATER_CUT, OLD_MS, Cutter, old_cluster

OLD = make_record(b"k", b"old", 0, make_timestamp(OLD_MS), 9)


def test_a_fence_refuses_a_fresh_write_that_is_older_and_nothing_newer() -> None:
    cutter = Cutter(old_cluster())
    assert cutter.fence("n1")
    assert cutter.save("n1", OLD).statuses == [KeyStatus.GC_FENCED]
    assert cutter.cluster.rows(b"k") == {}
    assert cutter.cluster.nodes["n1"].context.metrics.gc_rejected_writes == 1
    newer = make_record(b"k", b"new", 0, make_timestamp(START.wall_ms), 9)
    assert cutter.save("n1", newer).statuses is None


def test_what_is_held_already_is_not_refused() -> None:
    cutter = Cutter(old_cluster())
    cutter.save("n1", OLD)
    assert cutter.fence("n1")
    assert cutter.save("n1", OLD).statuses is None


def test_what_was_read_under_the_same_floor_is_taken() -> None:
    cutter = Cutter(old_cluster())
    cutter.fence("n1")
    assert cutter.save("n1", OLD, floor=0).statuses is None
    assert cutter.cluster.rows(b"k") == {"n1": OLD}


def test_what_was_read_before_the_floor_rose_is_refused() -> None:
    cutter = Cutter(old_cluster())
    cutter.fence("n1")
    cutter.raise_floor("n1")
    assert cutter.save("n1", OLD, floor=0).statuses == [KeyStatus.GC_FENCED]
    assert cutter.save("n1", OLD, floor=CUT).statuses is None


def test_what_would_be_dropped_at_once_counts_as_held_and_is_not_stored() -> None:
    cutter = Cutter(old_cluster())
    cutter.collect("n1")
    tombstone = make_record(b"k", None, 0, make_timestamp(OLD_MS), 9)
    for floor in (CUT, None):
        assert cutter.save("n1", tombstone, floor=floor).statuses is None
    assert cutter.cluster.rows(b"k") == {}


def test_a_fence_stops_at_once_and_is_promised_when_it_is_durable() -> None:
    cutter = Cutter(old_cluster())
    cluster = cutter.cluster
    cluster.hold_disk("n1")
    call = cluster.submit(GCFenceRequest(cutter.keyspace, cutter.epoch, [cutter.group], CUT))
    save = cluster.submit(_save(cutter))
    cluster.run()
    assert cluster.responses_to(call) == []
    cluster.release_disk("n1")
    assert cluster.responses_to(call)[0].accepted == [True]  # type: ignore[attr-defined]
    assert cluster.responses_to(save)[0].statuses == [KeyStatus.GC_FENCED]  # type: ignore[attr-defined]


@pytest.mark.parametrize("kind", [GCFenceRequest, GCWatermarkRequest])
def test_fence_and_floor_are_promised_when_what_was_begun_before_is_on_disk(
    kind: type[GCFenceRequest | GCWatermarkRequest],
) -> None:
    """To replace large values takes several transactions; the later parts know only the old one."""
    cutter = Cutter(old_cluster())
    cluster = cutter.cluster
    if kind is GCWatermarkRequest:
        cutter.fence("n1")
    large = bytes(limits.storage.REPLACED_BYTES_MAX // 3 + 1)
    for key in (b"0", b"1", b"2", b"3"):
        cutter.save("n1", make_record(key, large, 0, make_timestamp(OLD_MS), 9), floor=0)
    deletions = [make_record(b"%d" % i, None, 0, make_timestamp(OLD_MS + 1), 9) for i in range(4)]
    cluster.hold_disk("n1")
    save = cluster.submit(
        ReplicaWriteRequest(cutter.keyspace, cutter.epoch, deletions, watermarks=[0] * 4)
    )
    raised = cluster.submit(kind(cutter.keyspace, cutter.epoch, [cutter.group], CUT))
    cluster.run()
    cluster.release_disk("n1")
    assert [call for call, _ in cluster.responses if call in {save, raised}] == [save, raised]


def test_fence_and_floor_survive_a_restart() -> None:
    cutter = Cutter(old_cluster())
    cutter.collect("n1")
    cutter.cluster.restart("n1")
    cuts = cutter.cluster.nodes["n1"].context.store.gc_watermarks
    assert cuts.fence(cutter.keyspace, cutter.group) == CUT
    assert cuts.watermark(cutter.keyspace, cutter.group) == CUT
    assert cutter.save("n1", OLD).statuses == [KeyStatus.GC_FENCED]


def test_a_floor_above_the_own_fence_is_refused() -> None:
    cutter = Cutter(old_cluster())
    assert not cutter.raise_floor("n1")
    cutter.fence("n1")
    assert not cutter.raise_floor("n1", LATER_CUT)
    assert cutter.cluster.nodes["n1"].context.store.gc_watermarks.watermarks == {}


def test_a_cut_that_is_hardly_old_is_refused() -> None:
    cutter = Cutter(old_cluster())
    assert not cutter.fence("n1", make_timestamp(START.wall_ms - 9_000))
    assert cutter.fence("n1", make_timestamp(START.wall_ms - 11_000))


def test_a_replica_that_forgot_what_it_held_takes_part_in_nothing() -> None:
    cutter = Cutter(old_cluster())
    cutter.cluster.nodes["n1"].context.store.recovering[cutter.keyspace, cutter.group] = None
    assert not cutter.fence("n1")
    assert not cutter.raise_floor("n1")


def test_a_full_disk_takes_part_for_what_is_forgotten_makes_room() -> None:
    cutter = Cutter(old_cluster())
    cutter.cluster.nodes["n1"].set_disk_usage(DiskUsage.ALMOST_FULL)
    assert cutter.fence("n1")
    assert cutter.raise_floor("n1")


def test_a_group_held_elsewhere_is_refused_and_another_epoch_fails() -> None:
    cutter = Cutter(old_cluster(5), old_cluster(5).key_on("n2", absent=("n1",)))
    assert not cutter.fence("n1")
    for kind in (GCFenceRequest, GCWatermarkRequest):
        wrong_epoch = kind(cutter.keyspace, cutter.epoch + 1, [cutter.group], CUT)
        assert cutter.cluster.request(wrong_epoch) == [PeerFailure(FailureReason.WRONG_EPOCH)]
        assert cutter.cluster.request(kind(1, 1, [0], CUT)) == [
            PeerFailure(FailureReason.UNKNOWN_KEYSPACE)
        ]


def test_a_fenced_put_was_certainly_not_done() -> None:
    cutter = Cutter(old_cluster())
    cutter.collect()
    put = PutRequest("default", [b"k"], [b"old"], times=[OLD.value_time], writers=[9])
    failure = failure_of(cutter.cluster.request(put))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert "nothing was written" in failure.reason
    assert cutter.cluster.rows(b"k") == {}


def test_a_higher_floor_that_a_peer_stands_under_is_adopted() -> None:
    cutter = Cutter(old_cluster())
    cluster = cutter.cluster
    cutter.collect("n2")
    cuts = cluster.nodes["n1"].context.store.gc_watermarks
    cuts.observe_peer_watermark(cutter.keyspace, cutter.group, CUT)
    cluster.pass_ms(1_100)
    assert cuts.watermark(cutter.keyspace, cutter.group) == CUT
    assert cluster.nodes["n1"].context.metrics.gc_watermark_updates == 1
    cluster.restart("n1")
    assert (
        cluster.nodes["n1"].context.store.gc_watermarks.watermark(cutter.keyspace, cutter.group)
        == CUT
    )


def test_a_group_that_is_left_while_it_comes_under_a_floor_is_not_swept() -> None:
    cutter = Cutter(old_cluster())
    cluster, node, where = (
        cutter.cluster,
        cutter.cluster.nodes["n1"],
        (cutter.keyspace, cutter.group),
    )
    node.context.store.recovering[where] = {}
    cluster.hold_disk("n1")
    followed: list[None] = []
    placement = node.context.topology.by_id[cutter.keyspace]
    node._gc_fence.adopt_for_recovery(placement, cutter.group, CUT, lambda: followed.append(None))
    node.context.store.gc_watermarks.remove_group(
        *where
    )  # as the handover does where it finds no row
    cluster.release_disk("n1")
    cluster.pass_ms(200)
    assert followed
    assert node.context.store.gc_watermarks.watermarks == {}


def test_a_recovering_group_that_was_left_comes_under_no_floor() -> None:
    cluster = old_cluster(5)
    cutter = Cutter(cluster, cluster.key_on("n2", absent=("n1",)))
    node = cluster.nodes["n1"]
    node.context.store.recovering[cutter.keyspace, cutter.group] = {}
    followed: list[None] = []
    placement = node.context.topology.by_id[cutter.keyspace]
    node._gc_fence.adopt_for_recovery(placement, cutter.group, CUT, lambda: followed.append(None))
    cluster.run()
    assert followed
    assert not [name for name in cluster.disks["n1"].metadata if name.startswith(metadata.GC_STATE)]


def test_a_fence_that_stands_already_is_promised_without_a_new_fact() -> None:
    cutter = Cutter(old_cluster())
    cutter.fence("n1", LATER_CUT)
    cutter.cluster.sent.clear()
    assert cutter.fence("n1", CUT)
    (ask,) = [a for n, a in cutter.cluster.sent if n == "n1" and isinstance(a.message, PutMetadata)]
    assert ask.message == PutMetadata({})


def _save(cutter: Cutter) -> object:
    return ReplicaWriteRequest(cutter.keyspace, cutter.epoch, [OLD])
