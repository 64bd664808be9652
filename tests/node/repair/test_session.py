"""Tests that a repair session makes two replicas of a group equal and sends only differences."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import Record, make_expiry_record, make_record, make_value_record, merge
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import KeyDigestsRequest, MerkleCompareRequest
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.node.repair.session import KeyDigests, RepairOutcome, RepairResult, RepairStats
from tests.support.cluster import START, Cluster


def row(key: bytes) -> Record:
    return make_record(key, b"", 0, 1, 1)


def test_key_digests_up_to_a_key_are_taken_once() -> None:
    side = KeyDigests()
    side.add([row(b"a"), row(b"c")], b"c")
    assert list(side.take(b"b")) == [b"a"]
    assert list(side.take(b"b")) == []
    assert list(side.take(None)) == [b"c"]


def test_a_page_is_needed_until_the_list_extends_beyond_the_cursor() -> None:
    side = KeyDigests()
    assert side.needs_page(None)
    side.add([row(b"a")], b"m")
    assert not side.needs_page(None)
    assert not side.needs_page(b"k")
    assert side.needs_page(b"m")
    side.add([], None)
    assert not side.needs_page(b"m")


GROUP = 5
CONFIG: dict[str, object] = {"cache_bytes_max": 0}


def pair(**config: object) -> Cluster:
    """Return a cluster of two nodes that both replicate every group."""
    return Cluster(2, replicas=2, config={**CONFIG, **config})


def keyspace_of(cluster: Cluster) -> int:
    return int(cluster.layout.keyspaces[0].keyspace_id)


def keys_of(cluster: Cluster, count: int) -> list[bytes]:
    """Return `count` keys of `GROUP` in sorted order."""
    placement = cluster.nodes["n1"].context.topology.by_id[keyspace_of(cluster)]
    keys = (b"%06d" % i for i in range(200 * count + 2_000))
    return [key for key in keys if placement.groups_of([key]) == [GROUP]][:count]


def write_to(cluster: Cluster, node: str, *records: Record) -> None:
    """Write records to one replica only."""
    keyspace = cluster.layout.keyspaces[0]
    for record in records:
        save = ReplicaWriteRequest(
            int(keyspace.keyspace_id), keyspace.epoch, [record], watermarks=[0]
        )
        (response,) = cluster.request(save, node)
        assert response == ReplicaWriteResponse(None, None)


def sync(
    cluster: Cluster, at: str = "n1", peer: str = "n2", *, within_ms: int = 20_000
) -> RepairResult:
    """Repair `GROUP` between two nodes, and return the result."""
    ended: list[RepairResult] = []
    cluster.nodes[at].anti_entropy.repair_group(keyspace_of(cluster), GROUP, peer, ended.append)  # type: ignore[arg-type]
    cluster.run()
    for _ in range(within_ms // 10):
        if ended:
            break
        cluster.pass_ms(10)
    (result,) = ended
    return result


def rows(cluster: Cluster, node: str) -> dict[bytes, object]:
    return {key: row for (_, group, key), row in cluster.disks[node].rows.items() if group == GROUP}


def stamped(ms: int, counter: int = 0) -> int:
    return (START.wall_ms + ms) << 16 | counter


def test_equal_groups_cost_one_request() -> None:
    cluster = pair()
    cluster.put(keys_of(cluster, 1)[0], b"v", w=2)
    cluster.sent.clear()
    assert sync(cluster) == RepairResult(RepairOutcome.DONE)
    assert len(cluster.requests_sent(MerkleCompareRequest)) == 1
    assert not cluster.requests_sent(KeyDigestsRequest)


def test_only_missing_records_are_transferred() -> None:
    cluster = pair()
    keys = keys_of(cluster, 8)
    for key in keys[:6]:
        cluster.put(key, b"both", w=2)
    write_to(cluster, "n1", make_record(keys[6], b"mine", 0, stamped(0), 1))
    write_to(cluster, "n2", make_record(keys[7], b"yours", 0, stamped(0), 1))
    write_to(cluster, "n2", make_record(keys[0], None, 0, stamped(50), 1))
    cluster.sent.clear()
    result = sync(cluster)
    assert result.outcome is RepairOutcome.DONE
    assert (result.records_out, result.records_in) == (1, 2)
    assert result.bytes_out == len(keys[6] + b"mine")
    assert result.bytes_in == len(keys[7] + b"yours" + keys[0])
    assert rows(cluster, "n1") == rows(cluster, "n2")
    saved = [
        request.message
        for _, request in cluster.sent
        if isinstance(request.message, ReplicaWriteRequest)
    ]
    assert [[r.key for r in save.records] for save in saved] == [[keys[6]]]


def test_a_record_is_sent_both_ways_if_each_side_has_one_newer_register() -> None:
    cluster = pair()
    (key,) = keys_of(cluster, 1)
    cluster.put(key, b"old", w=2)
    write_to(cluster, "n1", make_value_record(key, b"new", stamped(40), 1))
    write_to(cluster, "n2", make_expiry_record(key, START.wall_ms + 90_000, stamped(60), 1))
    result = sync(cluster)
    assert result.outcome is RepairOutcome.DONE
    assert rows(cluster, "n1") == rows(cluster, "n2")
    (row,) = rows(cluster, "n1").values()
    assert isinstance(row, Record)
    assert (row.value, row.expiry_ms) == (b"new", START.wall_ms + 90_000)


def test_a_purgeable_record_is_not_sent_to_a_replica_that_purged_it() -> None:
    cluster = pair()
    deleted, live = keys_of(cluster, 2)
    write_to(cluster, "n2", make_record(deleted, None, 0, stamped(0), 1))
    write_to(cluster, "n2", make_record(live, b"v", 0, stamped(0), 1))
    cluster.nodes["n1"].context.store.gc_watermarks.watermarks[keyspace_of(cluster), GROUP] = (
        stamped(1)
    )
    result = sync(cluster)
    assert result.outcome is RepairOutcome.DONE
    assert set(rows(cluster, "n1")) == {live}
    # The same holds if the other node runs the session.
    result = sync(cluster, "n2", "n1")
    assert result.outcome is RepairOutcome.DONE
    assert result.records_out == 0
    assert set(rows(cluster, "n1")) == {live}


def test_a_pushed_record_carries_the_watermark_under_which_it_was_read() -> None:
    cluster = pair()
    (key,) = keys_of(cluster, 1)
    write_to(cluster, "n1", make_record(key, b"v", 0, stamped(0), 1))
    sync(cluster)
    (save,) = [
        request.message
        for _, request in cluster.sent
        if isinstance(request.message, ReplicaWriteRequest)
    ]
    assert save.watermarks == [0]


@pytest.mark.slow
def test_many_pages_are_compared_to_the_last_key() -> None:
    cluster = pair()
    keys = keys_of(cluster, 3 * limits.repair.PAGE_ROWS_MAX + 20)
    record = [make_record(key, b"v", 0, stamped(0, i), 1) for i, key in enumerate(keys)]
    for node, skipped in (("n1", 2), ("n2", 3)):
        write_to(cluster, node, *(r for i, r in enumerate(record) if i % skipped))
    # Makes the pages of the two sides end at different keys.
    write_to(cluster, "n1", *record[:300])
    result = sync(cluster)
    assert result.outcome is RepairOutcome.DONE
    assert rows(cluster, "n1") == rows(cluster, "n2")
    assert list(rows(cluster, "n1"))
    assert max(rows(cluster, "n2")) == keys[-1]
    assert result.keys_listed > len(keys)


def test_large_values_are_transferred_in_bounded_responses() -> None:
    cluster = pair()
    value = b"x" * (limits.coordinator.READ_RESPONSE_BYTES_MAX // 2)
    keys = keys_of(cluster, 5)
    for i, key in enumerate(keys):
        write_to(cluster, "n2" if i < 3 else "n1", make_record(key, value, 0, stamped(0, i), 1))
    cluster.sent.clear()
    result = sync(cluster)
    assert (result.outcome, result.records_in, result.records_out) == (RepairOutcome.DONE, 3, 2)
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 2
    assert rows(cluster, "n1") == rows(cluster, "n2")


def test_an_unknown_tree_on_either_side_ends_the_session_as_not_ready() -> None:
    for node in ("n1", "n2"):
        cluster = pair()
        write_to(cluster, "n2", make_record(keys_of(cluster, 1)[0], b"v", 0, stamped(0), 1))
        cluster.nodes[node].context.store.trees.invalidate(keyspace_of(cluster), GROUP)
        assert sync(cluster).outcome is RepairOutcome.NOT_READY


@pytest.mark.parametrize(
    "kind", [MerkleCompareRequest, KeyDigestsRequest, ReplicaReadRequest, ReplicaWriteRequest]
)
def test_a_failed_request_ends_the_session(kind: type) -> None:
    cluster = pair()
    mine, yours = keys_of(cluster, 2)
    write_to(cluster, "n1", make_record(mine, b"v", 0, stamped(0), 1))
    write_to(cluster, "n2", make_record(yours, b"v", 0, stamped(0), 1))
    cluster.failing["n2", kind] = FailureReason.CONNECTION_LOST
    result = sync(cluster)
    assert result.outcome is RepairOutcome.FAILED
    assert "connection_lost" in result.reason
    cluster.failing["n2", kind] = FailureReason.RECOVERING
    assert sync(cluster).outcome is RepairOutcome.NOT_READY
    cluster.failing.clear()
    assert sync(cluster).outcome is RepairOutcome.DONE
    assert rows(cluster, "n1") == rows(cluster, "n2")


def test_a_record_that_arrives_corrupt_is_not_stored() -> None:
    cluster = pair()
    (key,) = keys_of(cluster, 1)
    write_to(cluster, "n2", make_record(key, b"v", 0, stamped(0), 1))

    def alter(node: str, response: object) -> object:
        if isinstance(response, ReplicaReadResponse):
            return ReplicaReadResponse(
                None, [replace(r, value=b"w") if r else r for r in response.records]
            )
        return response

    cluster.alter = alter
    result = sync(cluster)
    assert result.outcome is RepairOutcome.FAILED
    assert not rows(cluster, "n1")
    # Users who may read no keys can see the reason.
    assert repr(key) not in result.reason
    assert [e.fields["key"] for e in cluster.events if e.event == "key_not_repaired"] == [repr(key)]


def test_a_fenced_write_fails_the_session_unless_the_record_is_purgeable() -> None:
    for watermark, outcome in ((0, RepairOutcome.FAILED), (stamped(9), RepairOutcome.DONE)):
        cluster = pair()
        (key,) = keys_of(cluster, 1)
        write_to(cluster, "n1", make_record(key, None, 0, stamped(0), 1))
        cluster.nodes["n2"].context.store.gc_watermarks.watermarks[keyspace_of(cluster), GROUP] = 0

        def alter(node: str, response: object) -> object:
            return (
                ReplicaWriteResponse([KeyStatus.GC_FENCED], None)
                if isinstance(response, ReplicaWriteResponse)
                else response
            )

        cluster.alter = alter
        if watermark:
            cluster.nodes["n2"].context.store.gc_watermarks.watermarks[
                keyspace_of(cluster), GROUP
            ] = watermark
        assert sync(cluster).outcome is outcome


times = st.integers(0, 3).map(stamped)
values = st.sampled_from([None, b"x"])
kinds = st.one_of(
    st.builds(lambda v, t: make_value_record(b"", v, t, 1), values, times),
    st.builds(lambda t: make_expiry_record(b"", START.wall_ms + 50_000, t, 1), times),
    st.builds(lambda v, t: make_record(b"", v, 0, t, 1), values, times),
)


@given(st.lists(st.tuples(st.integers(0, 3), kinds, st.sampled_from(["n1", "n2"])), max_size=12))
@settings(max_examples=60, deadline=None)
def test_both_sides_end_with_the_merge_of_both(
    writes: list[tuple[int, Record, str]],
) -> None:
    cluster = pair()
    names = keys_of(cluster, 4)
    expected: dict[bytes, Record] = {}
    for i, kind, node in writes:
        value = None if kind.value is None else b"%s %d" % (kind.value, kind.value_time)
        record = (
            make_expiry_record(names[i], kind.expiry_ms, kind.expiry_time, 1)
            if not kind.value_time
            else make_value_record(names[i], value, kind.value_time, 1)
        )
        write_to(cluster, node, record)
        known = expected.get(names[i])
        expected[names[i]] = merge(known, record) if known else record
    assert sync(cluster).outcome is RepairOutcome.DONE
    assert rows(cluster, "n1") == rows(cluster, "n2") == expected


def test_a_local_page_that_arrives_after_the_session_failed_is_ignored() -> None:
    cluster = pair()
    write_to(cluster, "n1", make_record(keys_of(cluster, 1)[0], b"v", 0, stamped(0), 1))
    cluster.failing["n2", KeyDigestsRequest] = FailureReason.CONNECTION_LOST
    cluster.hold_disk("n1")
    ended: list[RepairResult] = []
    cluster.nodes["n1"].anti_entropy.repair_group(
        keyspace_of(cluster), GROUP, NodeId("n2"), ended.append
    )
    cluster.run()
    assert [result.outcome for result in ended] == [RepairOutcome.FAILED]
    cluster.release_disk("n1")
    cluster.pass_ms(100)
    assert len(ended) == 1
    assert not cluster.requests_sent(ReplicaWriteRequest)


def test_both_sides_list_concurrently() -> None:
    cluster = pair()
    write_to(cluster, "n1", make_record(keys_of(cluster, 1)[0], b"v", 0, stamped(0), 1))
    cluster.hold_disk("n1")
    cluster.nodes["n1"].anti_entropy.repair_group(
        keyspace_of(cluster), GROUP, NodeId("n2"), lambda _: None
    )
    cluster.run()
    # The request is sent before the local disk has responded.
    assert len(cluster.requests_sent(KeyDigestsRequest)) == 1
    cluster.release_disk("n1")
    cluster.pass_ms(50)
    assert rows(cluster, "n1") == rows(cluster, "n2")


def test_pulled_and_pushed_records_are_counted_separately() -> None:
    stats = RepairStats()
    stats.keys_listed += 5
    stats.count_pulled([make_record(b"key", b"value", 0, 1, 1), make_record(b"k", None, 0, 1, 1)])
    stats.count_pushed([make_record(b"k", b"v", 0, 1, 1)])
    assert stats.to_result(RepairOutcome.DONE, "", differed=True) == RepairResult(
        RepairOutcome.DONE,
        differed=True,
        keys_listed=5,
        records_in=2,
        records_out=1,
        bytes_in=9,
        bytes_out=2,
    )
