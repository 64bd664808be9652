"""Tests for applying writes that replace large values, which takes several transactions."""

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import CORRUPT, Record, make_digest, make_record
from dynakv.core.store.operations import MergeRecords, MergeRecordsResult
from dynakv.node.messages.client import ListResponse
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.node.replica.apply import _all_intact, split_merge
from dynakv.node.replica.responses import (
    fill_in_disk_results,
    join_write_responses,
    limit_response_size,
    make_page,
)
from tests.support.cluster import START, Cluster

KEYS = [b"%d" % i for i in range(7)]


def stamped(key: bytes, value: bytes | None, ms: int) -> Record:
    return make_record(key, value, 0, make_timestamp(START.wall_ms + ms), 7)


def cluster_with_large_values() -> tuple[Cluster, ReplicaWriteRequest]:
    """Return a cluster in which n1 has large values, and a request that deletes them.

    The request also contains one record with a timestamp in the future.
    """
    cluster = Cluster()
    placement = cluster.nodes["n1"].context.topology.by_name["default"]
    keyspace, epoch = placement.keyspace_id, placement.epoch
    for key in KEYS:
        old = stamped(key, bytes(limits.storage.REPLACED_BYTES_MAX // 3 + 1), 1)
        cluster.request(ReplicaWriteRequest(keyspace, epoch, [old]))
    refused = stamped(b"ahead", None, 10_000)
    deletions = [stamped(key, None, 2) for key in KEYS]
    cluster.sent.clear()
    return cluster, ReplicaWriteRequest(keyspace, epoch, [refused, *deletions], previous=True)


def test_other_writes_proceed_while_large_values_are_replaced() -> None:
    cluster, save = cluster_with_large_values()
    cluster.hold_disk("n1")
    call_id = cluster.submit(save)
    other = cluster.submit(
        ReplicaWriteRequest(save.keyspace, save.epoch, [stamped(b"other", b"v", 1)])
    )
    cluster.run()
    cluster.release_disk("n1")
    merges = [
        request.message for _, request in cluster.sent if isinstance(request.message, MergeRecords)
    ]
    assert [len(merge.records) for merge in merges] == [7, 1, 4, 1]
    assert [responded for responded, _ in cluster.responses if responded in {call_id, other}] == [
        other,
        call_id,
    ]
    (saved,) = cluster.responses_to(call_id)
    assert isinstance(saved, ReplicaWriteResponse)
    assert saved.statuses == [KeyStatus.TIMESTAMP_IN_FUTURE] + [KeyStatus.OK] * 7
    assert saved.previous is not None
    assert [record and record.key for record in saved.previous] == [None, *KEYS]
    trees, groups = cluster.nodes["n1"].context.store.trees, range(64)
    known = [trees.root(save.keyspace, group) for group in groups]
    cluster.restart("n1")
    cluster.pass_ms(5_000)
    trees = cluster.nodes["n1"].context.store.trees
    assert [trees.root(save.keyspace, group) for group in groups] == known


def test_previous_records_omit_their_values_even_if_nothing_was_replaced() -> None:
    cluster, save = cluster_with_large_values()
    older = [stamped(key, None, 0) for key in KEYS]
    (saved,) = cluster.request(replace(save, records=older))
    assert isinstance(saved, ReplicaWriteResponse)
    assert [record and record.value for record in saved.previous or ()] == [b""] * len(KEYS)


def values_left_after_first_write(*saves: ReplicaWriteRequest) -> int:
    """Return how many large values are left when the first of these writes has completed."""
    cluster, _ = cluster_with_large_values()
    cluster.hold_disk("n1")
    counts: list[int] = []

    def count_values() -> None:
        rows = cluster.data_rows("n1").values()
        counts.append(sum(isinstance(row, Record) and bool(row.value) for row in rows))

    for save in saves:
        cluster.submit(save)
        if save is saves[0]:
            cluster.nodes["n1"].context.store.pending_writes.after_pending(count_values)
    cluster.run()
    cluster.release_disk("n1")
    (left,) = counts
    return left


def test_after_pending_waits_for_all_parts_of_a_write_but_not_for_later_writes() -> None:
    _, save = cluster_with_large_values()
    assert values_left_after_first_write(save) == 0
    first, second = replace(save, records=save.records[:5]), replace(save, records=save.records[4:])
    assert values_left_after_first_write(first, second) == 1


RECORD = make_record(b"k", b"value", 0, 1, 1)
LARGE = make_record(b"l", bytes(limits.coordinator.READ_RESPONSE_BYTES_MAX // 2 + 1), 0, 1, 1)


def test_a_merge_result_is_intact_only_if_no_row_is_missing_or_corrupt() -> None:
    assert _all_intact(MergeRecordsResult([None, RECORD], [RECORD, RECORD]))
    assert not _all_intact(MergeRecordsResult([CORRUPT, None], [RECORD, RECORD]))
    assert not _all_intact(MergeRecordsResult([CORRUPT], [CORRUPT]))
    assert not _all_intact(MergeRecordsResult([None, None], [RECORD, None]))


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
