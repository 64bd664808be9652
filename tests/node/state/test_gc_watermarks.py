"""Claims about `dynakv.node.state.gc_watermarks`: what a fence lets in, and what is remembered of
it.
"""

from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, make_expiry_record, make_record, make_value_record
from dynakv.core.store import metadata
from dynakv.node.state.gc_watermarks import GCWatermarks

KS = 7
S, F = make_timestamp(2_000), make_timestamp(1_000)


def put(ms: int) -> Record:
    return make_record(b"k", b"v", 0, make_timestamp(ms), 1)


def fenced(*, floor: int = 0) -> GCWatermarks:
    cuts = GCWatermarks({})
    cuts.raise_fence(KS, 3, S)
    if floor:
        cuts.request_watermark(KS, 3, floor)
        cuts.activate_watermark(KS, 3, floor)
    return cuts


def stops(
    cuts: GCWatermarks,
    record: Record,
    vouched: int | None = None,
    group: int = 3,
    *,
    former: bool = False,
) -> bool:
    floors = None if vouched is None else [vouched]
    return cuts.fences_for(KS, [group], [record], floors, from_former_replica=former) is not None


def test_without_a_fence_nothing_is_looked_at() -> None:
    cuts = GCWatermarks({})
    assert cuts.watermarks_of(KS, [3]) is None
    assert not stops(cuts, put(1))


def test_a_fence_stops_at_its_reading_and_below_and_in_its_group_only() -> None:
    cuts = fenced()
    assert stops(cuts, put(2_000))
    assert not stops(cuts, put(2_001))
    assert not stops(cuts, put(1), group=2)
    assert not stops(cuts, put(1), group=4)
    assert cuts.fences_for(KS + 1, [3], [put(1)], None) is None


def test_a_register_that_was_never_written_is_not_stopped() -> None:
    cuts = fenced()
    assert not stops(cuts, make_value_record(b"k", b"v", make_timestamp(2_001), 1))
    assert not stops(cuts, make_expiry_record(b"k", 9, make_timestamp(2_001), 1))
    assert stops(cuts, make_value_record(b"k", b"v", make_timestamp(2_000), 1))
    assert stops(cuts, make_expiry_record(b"k", 9, make_timestamp(2_000), 1))


def test_what_was_read_under_the_own_floor_or_a_higher_one_passes() -> None:
    assert not stops(fenced(), put(1), vouched=0)
    cuts = fenced(floor=F)
    assert not stops(cuts, put(1), vouched=F)
    assert stops(cuts, put(1), vouched=0)
    assert not stops(cuts, put(1), vouched=S)


def test_what_a_former_replica_held_passes_only_while_no_collection_can_be_under_way() -> None:
    cuts = fenced(floor=S)
    assert not stops(cuts, put(1), vouched=S, former=True)
    assert stops(fenced(floor=F), put(1), vouched=F, former=True)
    assert stops(cuts, put(1), vouched=F, former=True)


def test_neither_fence_nor_floor_ever_falls() -> None:
    cuts = fenced(floor=F)
    assert cuts.raise_fence(KS, 3, S - 1) is None
    assert cuts.request_watermark(KS, 3, F - 1) is None
    cuts.activate_watermark(KS, 3, F - 1)
    assert cuts.fence(KS, 3) == S
    assert cuts.watermark(KS, 3) == F


def test_a_floor_is_in_force_only_once_it_is_durable() -> None:
    cuts = fenced()
    assert cuts.request_watermark(KS, 3, F) is not None
    assert cuts.watermark(KS, 3) == 0
    assert cuts.watermarks_of(KS, [3]) is None
    cuts.activate_watermark(KS, 3, F)
    assert cuts.watermarks_of(KS, [0, 3, 9]) == [0, F, 0]


def test_a_fence_asked_while_a_floor_is_on_its_way_does_not_undo_it() -> None:
    cuts = fenced()
    cuts.request_watermark(KS, 3, F)
    fact = cuts.raise_fence(KS, 3, S + 1)
    assert fact is not None
    again = GCWatermarks({metadata.group_key(metadata.GC_STATE, KS, 3): fact})
    assert (again.fence(KS, 3), again.watermark(KS, 3)) == (S + 1, F)


def test_a_sweep_that_did_not_end_is_remembered() -> None:
    cuts = fenced(floor=F)
    assert cuts.groups_to_purge() == [(KS, 3)]
    fact = cuts.record_purge(KS, 3, F)
    assert cuts.groups_to_purge() == []
    assert (
        GCWatermarks({metadata.group_key(metadata.GC_STATE, KS, 3): fact}).groups_to_purge() == []
    )
    fact = cuts.request_watermark(KS, 3, S)
    assert fact is not None
    assert GCWatermarks({metadata.group_key(metadata.GC_STATE, KS, 3): fact}).groups_to_purge() == [
        (KS, 3)
    ]


def test_a_floor_is_heard_only_where_the_own_fence_was_part_of_its_proof() -> None:
    cuts = fenced()
    calls: list[None] = []
    cuts.subscribe(lambda: calls.append(None))
    cuts.observe_peer_watermark(KS, 3, S + 1)
    cuts.observe_peer_watermark(KS, 4, F)
    assert cuts.peer_watermarks == {}
    cuts.observe_peer_watermark(KS, 3, F)
    cuts.observe_peer_watermark(KS, 3, S)
    cuts.observe_peer_watermark(KS, 3, F)
    assert cuts.peer_watermarks == {(KS, 3): S}
    assert len(calls) == 1


def test_a_floor_that_becomes_durable_after_its_group_was_left_is_not_in_force() -> None:
    cuts = fenced()
    cuts.request_watermark(KS, 3, F)
    cuts.remove_group(KS, 3)
    cuts.activate_watermark(KS, 3, F)
    assert cuts.watermark(KS, 3) == 0
    assert cuts.watermarks_of(KS, [3]) is None


def test_a_keyspace_that_is_no_more_leaves_nothing() -> None:
    cuts = fenced(floor=F)
    assert cuts.remove_keyspace(KS) == [metadata.group_key(metadata.GC_STATE, KS, 3)]
    assert not stops(cuts, put(1))
    assert cuts.watermark(KS, 3) == 0
    assert cuts.groups_to_purge() == []
