"""Tests for limiting the size of responses and for combining partial responses."""

from dynakv import limits
from dynakv.core.record import make_digest, make_record
from dynakv.core.store.operations import MergeRecords
from dynakv.node.messages.client import ListResponse
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadResponse,
    ReplicaWriteResponse,
)
from dynakv.node.replica.apply import split_merge
from dynakv.node.replica.responses import (
    fill_in_disk_results,
    join_write_responses,
    limit_response_size,
    make_page,
)

RECORD = make_record(b"k", b"value", 0, 1, 1)
LARGE = make_record(b"l", bytes(limits.coordinator.READ_RESPONSE_BYTES_MAX // 2 + 1), 0, 1, 1)


def test_a_read_response_is_limited_in_bytes_and_marks_the_rest_for_retry() -> None:
    small = ReplicaReadResponse(None, [RECORD, None])
    assert limit_response_size(small) is small
    limited = limit_response_size(ReplicaReadResponse(None, [LARGE, None, LARGE, RECORD]))
    assert limited.statuses == [KeyStatus.OK, KeyStatus.OK, KeyStatus.RETRY, KeyStatus.RETRY]
    assert limited.records == [LARGE, None, None, None]


def test_large_values_are_replaced_by_digests() -> None:
    small = ReplicaReadResponse(None, [RECORD, None])
    assert limit_response_size(small, 5) is small
    many = ReplicaReadResponse(None, [RECORD, RECORD])
    assert limit_response_size(many, 5) is many
    mixed = limit_response_size(
        ReplicaReadResponse(None, [LARGE, None, LARGE, RECORD], [1, 2, 3, 4]), 5
    )
    assert mixed.statuses == [KeyStatus.DIGEST, KeyStatus.OK, KeyStatus.DIGEST, KeyStatus.OK]
    assert mixed.records == [make_digest(LARGE), None, make_digest(LARGE), RECORD]
    assert mixed.watermarks == [1, 2, 3, 4]


def test_a_truncated_page_ends_at_its_last_key() -> None:
    assert make_page([RECORD, LARGE], 2, b"z") == ListResponse([0], [RECORD, LARGE], b"z")
    assert make_page([RECORD, LARGE], 1, b"z") == ListResponse([0], [RECORD], b"k")
    assert make_page([RECORD, LARGE, LARGE], 9, None) == ListResponse([0], [RECORD, LARGE], b"l")
    assert make_page([], 9, None) == ListResponse([0], [], None)


def test_a_merge_can_be_split_and_its_responses_joined() -> None:
    message = MergeRecords(7, [1, 2, 3], [RECORD, LARGE, RECORD], fences=[4, 5, 6])
    assert split_merge(message, 3) == (message, None)
    first, rest = split_merge(message, 1)
    assert first == MergeRecords(7, [1], [RECORD], fences=[4])
    assert rest == MergeRecords(7, [2, 3], [LARGE, RECORD], fences=[5, 6])
    fenced = ReplicaWriteResponse([KeyStatus.GC_FENCED], [RECORD])
    assert join_write_responses([(1, fenced)]) is fenced
    assert join_write_responses(
        [(2, ReplicaWriteResponse(None, None)), (1, ReplicaWriteResponse(None, None))]
    ) == ReplicaWriteResponse(None, None)
    both = join_write_responses([(2, ReplicaWriteResponse(None, [None, None])), (1, fenced)])
    assert both == ReplicaWriteResponse(
        [KeyStatus.OK, KeyStatus.OK, KeyStatus.GC_FENCED], [None, None, RECORD]
    )


def test_disk_results_are_placed_at_the_positions_of_the_accepted_records() -> None:
    outcomes = [KeyStatus.OK, KeyStatus.TIMESTAMP_IN_FUTURE, KeyStatus.OK]
    saved = fill_in_disk_results(
        outcomes, ReplicaWriteResponse([KeyStatus.OK, KeyStatus.GC_FENCED], [RECORD, None])
    )
    assert saved.statuses == [KeyStatus.OK, KeyStatus.TIMESTAMP_IN_FUTURE, KeyStatus.GC_FENCED]
    assert saved.previous == [RECORD, None, None]
