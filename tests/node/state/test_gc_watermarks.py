"""The writes that a GC fence rejects, and the raising and persisting of watermarks."""

from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, make_expiry_record, make_record, make_value_record
from dynakv.core.store import metadata
from dynakv.node.state.gc_watermarks import GCWatermarks

KS = 7
FENCE, WATERMARK = make_timestamp(2_000), make_timestamp(1_000)


def put(ms: int) -> Record:
    return make_record(b"k", b"v", 0, make_timestamp(ms), 1)


def fenced(*, watermark: int = 0) -> GCWatermarks:
    watermarks = GCWatermarks({})
    watermarks.raise_fence(KS, 3, FENCE)
    if watermark:
        watermarks.request_watermark(KS, 3, watermark)
        watermarks.activate_watermark(KS, 3, watermark)
    return watermarks


def rejects(
    watermarks: GCWatermarks,
    record: Record,
    source_watermark: int | None = None,
    group: int = 3,
    *,
    former: bool = False,
) -> bool:
    source_watermarks = None if source_watermark is None else [source_watermark]
    return (
        watermarks.fences_for(KS, [group], [record], source_watermarks, from_former_replica=former)
        is not None
    )


def test_without_a_fence_no_write_is_rejected() -> None:
    watermarks = GCWatermarks({})
    assert watermarks.watermarks_of(KS, [3]) is None
    assert not rejects(watermarks, put(1))


def test_a_fence_rejects_writes_up_to_its_timestamp_in_its_own_group_only() -> None:
    watermarks = fenced()
    assert rejects(watermarks, put(2_000))
    assert not rejects(watermarks, put(2_001))
    assert not rejects(watermarks, put(1), group=2)
    assert not rejects(watermarks, put(1), group=4)
    assert watermarks.fences_for(KS + 1, [3], [put(1)], None) is None


def test_a_register_that_was_never_written_is_not_checked() -> None:
    watermarks = fenced()
    assert not rejects(watermarks, make_value_record(b"k", b"v", make_timestamp(2_001), 1))
    assert not rejects(watermarks, make_expiry_record(b"k", 9, make_timestamp(2_001), 1))
    assert rejects(watermarks, make_value_record(b"k", b"v", make_timestamp(2_000), 1))
    assert rejects(watermarks, make_expiry_record(b"k", 9, make_timestamp(2_000), 1))


def test_a_record_from_a_replica_with_an_equal_or_higher_watermark_is_accepted() -> None:
    assert not rejects(fenced(), put(1), source_watermark=0)
    watermarks = fenced(watermark=WATERMARK)
    assert not rejects(watermarks, put(1), source_watermark=WATERMARK)
    assert rejects(watermarks, put(1), source_watermark=0)
    assert not rejects(watermarks, put(1), source_watermark=FENCE)


def test_a_record_from_a_former_replica_is_accepted_only_while_no_gc_can_be_running() -> None:
    watermarks = fenced(watermark=FENCE)
    assert not rejects(watermarks, put(1), source_watermark=FENCE, former=True)
    assert rejects(fenced(watermark=WATERMARK), put(1), source_watermark=WATERMARK, former=True)
    assert rejects(watermarks, put(1), source_watermark=WATERMARK, former=True)


def test_the_fence_and_the_watermark_never_decrease() -> None:
    watermarks = fenced(watermark=WATERMARK)
    assert watermarks.raise_fence(KS, 3, FENCE - 1) is None
    assert watermarks.request_watermark(KS, 3, WATERMARK - 1) is None
    watermarks.activate_watermark(KS, 3, WATERMARK - 1)
    assert watermarks.fence(KS, 3) == FENCE
    assert watermarks.watermark(KS, 3) == WATERMARK


def test_a_watermark_is_active_only_once_it_is_durable() -> None:
    watermarks = fenced()
    assert watermarks.request_watermark(KS, 3, WATERMARK) is not None
    assert watermarks.watermark(KS, 3) == 0
    assert watermarks.watermarks_of(KS, [3]) is None
    watermarks.activate_watermark(KS, 3, WATERMARK)
    assert watermarks.watermarks_of(KS, [0, 3, 9]) == [0, WATERMARK, 0]


def test_raising_the_fence_keeps_a_watermark_that_is_still_being_written() -> None:
    watermarks = fenced()
    watermarks.request_watermark(KS, 3, WATERMARK)
    stored = watermarks.raise_fence(KS, 3, FENCE + 1)
    assert stored is not None
    reloaded = GCWatermarks({metadata.group_key(metadata.GC_STATE, KS, 3): stored})
    assert (reloaded.fence(KS, 3), reloaded.watermark(KS, 3)) == (FENCE + 1, WATERMARK)


def test_an_unfinished_purge_is_resumed_after_a_restart() -> None:
    watermarks = fenced(watermark=WATERMARK)
    assert watermarks.groups_to_purge() == [(KS, 3)]
    stored = watermarks.record_purge(KS, 3, WATERMARK)
    assert watermarks.groups_to_purge() == []
    assert (
        GCWatermarks({metadata.group_key(metadata.GC_STATE, KS, 3): stored}).groups_to_purge() == []
    )
    requested = watermarks.request_watermark(KS, 3, FENCE)
    assert requested is not None
    assert GCWatermarks(
        {metadata.group_key(metadata.GC_STATE, KS, 3): requested}
    ).groups_to_purge() == [(KS, 3)]


def test_a_peer_watermark_above_the_local_fence_is_ignored() -> None:
    watermarks = fenced()
    calls: list[None] = []
    watermarks.subscribe(lambda: calls.append(None))
    watermarks.observe_peer_watermark(KS, 3, FENCE + 1)
    watermarks.observe_peer_watermark(KS, 4, WATERMARK)
    assert watermarks.peer_watermarks == {}
    watermarks.observe_peer_watermark(KS, 3, WATERMARK)
    watermarks.observe_peer_watermark(KS, 3, FENCE)
    watermarks.observe_peer_watermark(KS, 3, WATERMARK)
    assert watermarks.peer_watermarks == {(KS, 3): FENCE}
    assert len(calls) == 1


def test_a_watermark_is_not_activated_after_its_group_was_removed() -> None:
    watermarks = fenced()
    watermarks.request_watermark(KS, 3, WATERMARK)
    watermarks.remove_group(KS, 3)
    watermarks.activate_watermark(KS, 3, WATERMARK)
    assert watermarks.watermark(KS, 3) == 0
    assert watermarks.watermarks_of(KS, [3]) is None


def test_removing_a_keyspace_removes_all_its_state() -> None:
    watermarks = fenced(watermark=WATERMARK)
    assert watermarks.remove_keyspace(KS) == [metadata.group_key(metadata.GC_STATE, KS, 3)]
    assert not rejects(watermarks, put(1))
    assert watermarks.watermark(KS, 3) == 0
    assert watermarks.groups_to_purge() == []
