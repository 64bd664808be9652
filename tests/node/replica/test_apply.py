"""Tests for applying writes that replace large values, which takes several transactions."""

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, make_record
from dynakv.core.store.operations import MergeRecords
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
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
