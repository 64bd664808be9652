"""A corrupt row is never served, and it is repaired only after the repair delay."""

from typing import cast

from dynakv import limits
from dynakv.core.record import CORRUPT, Record
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import GetRequest, PutRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
)
from dynakv.node.state.corrupt_rows import CorruptRows
from tests.support.cluster import (
    Cluster,
    diverged_cluster,
    failure_of,
    get_response_of,
    put_response_of,
    row_of,
    value_of,
    values,
    warm_cluster,
)

REPAIR_DELAY_MS = 500


def cluster_with_corrupt_row(*nodes: str, key: bytes = b"k") -> Cluster:
    """Return a cluster that stores b"good" under a key, with a flipped bit on the given nodes."""
    cluster = warm_cluster(
        config={"cache_bytes_max": 0, "corruption_repair_delay_ms": REPAIR_DELAY_MS}
    )
    cluster.put(key, b"good", w=3)
    for node in nodes:
        cluster.corrupt_row(node, key)
    return cluster


def detect_and_wait(cluster: Cluster, key: bytes = b"k") -> Cluster:
    """Make every node read its row, and then let the repair delay pass."""
    keyspace = cluster.nodes["n1"].context.topology.by_name["default"].keyspace_id
    for node in cluster.nodes:
        cluster.request(ReplicaReadRequest(keyspace, 1, [key]), node)
    cluster.pass_ms(REPAIR_DELAY_MS)
    return cluster


# --- the repair delay ------------------------------------------------------------------------


def test_a_row_is_repairable_only_after_the_delay_since_its_first_detection() -> None:
    rows = CorruptRows(100)
    assert not rows.record(1, b"k", 50)
    assert not rows.record(1, b"k", 149)
    assert not rows.is_repairable(1, b"k", 149)
    assert rows.is_repairable(1, b"k", 150)
    assert rows.record(1, b"k", 150)
    assert not rows.record(2, b"k", 150)  # This is the same key in another keyspace.


def test_the_delay_restarts_when_a_removed_row_is_recorded_again() -> None:
    rows = CorruptRows(100)
    rows.record(1, b"k", 0)
    rows.remove(1, b"k")
    assert len(rows) == 0
    assert not rows.is_repairable(1, b"k", 1_000)
    assert not rows.record(1, b"k", 1_000)


def test_checking_whether_a_row_is_repairable_does_not_record_it() -> None:
    rows = CorruptRows(100)
    assert not rows.is_repairable(1, b"k", 0)
    assert len(rows) == 0
    assert not rows.record(1, b"k", 1_000)


def test_the_number_of_recorded_rows_is_bounded_and_the_oldest_is_discarded() -> None:
    rows = CorruptRows(100)
    for i in range(limits.storage.CORRUPT_ROWS_MAX + 1):
        rows.record(1, b"%d" % i, 0)
    assert len(rows) == limits.storage.CORRUPT_ROWS_MAX
    assert not rows.is_repairable(1, b"0", 1_000)
    assert rows.is_repairable(1, b"1", 1_000)


# --- a corrupt row is never served -----------------------------------------------------------


def test_a_corrupt_row_is_never_served() -> None:
    for node in ("n1", "n2", "n3"):
        for level in ConsistencyLevel:
            for at in ("n1", "n2", "n3"):
                parts = cluster_with_corrupt_row(node).request(
                    GetRequest("default", [b"k"], level), at
                )
                if level is ConsistencyLevel.ALL:
                    assert failure_of(parts).kind is ErrorKind.UNAVAILABLE
                else:
                    assert value_of(parts) == b"good"


def test_a_corrupt_row_is_not_repaired_before_the_delay() -> None:
    cluster = cluster_with_corrupt_row("n1")
    for _ in range(REPAIR_DELAY_MS // 100):
        assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
        assert row_of(cluster, "n1", b"k") is CORRUPT
        cluster.pass_ms(100)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
    assert isinstance(row_of(cluster, "n1", b"k"), Record)


def test_a_repair_does_not_undo_a_write_that_is_still_collecting_its_quorum() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"old", w=3)
    cluster.hold_disk("n1")
    cluster.hold("n2", ReplicaWriteRequest)
    put = cluster.submit(PutRequest("default", [b"k"], [b"new"]))
    cluster.run()  # n3 has stored and acknowledged the write.
    cluster.corrupt_row("n3", b"k")
    assert value_of(cluster.request(GetRequest("default", [b"k"]), "n2")) == b"old"
    cluster.release_disk("n1")
    # The quorum is n3 (earlier) and n1.
    assert put_response_of(cluster.responses_to(put)).entries == [0]
    # Only n1 still has the write. If n3 had been repaired with `old`, n2 and n3 would now agree on
    # the old value.
    cluster.unreachable.add("n1")
    assert (
        failure_of(cluster.request(GetRequest("default", [b"k"]), "n2")).kind
        is ErrorKind.UNAVAILABLE
    )
    cluster.unreachable.clear()
    cluster.held_requests.pop("n2")
    assert value_of(cluster.request(GetRequest("default", [b"k"]), "n2")) == b"new"
    cluster.unreachable.add("n1")
    assert (
        failure_of(cluster.request(GetRequest("default", [b"k"]), "n2")).kind
        is ErrorKind.UNAVAILABLE
    )


def test_the_delay_restarts_when_a_repaired_row_becomes_corrupt_again() -> None:
    # A second repair arrives after the first one has fixed the row. It must not be recorded as a
    # corruption, or the next real corruption would be repaired without the delay.
    cluster = detect_and_wait(cluster_with_corrupt_row("n3"))
    cluster.hold("n3", ReplicaWriteRequest)
    for at in ("n1", "n2"):
        cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL), at)
    repairs = [
        request
        for _, request in cluster.held_requests["n3"]
        if cast(ReplicaWriteRequest, request.message).repairs_corruption
    ]
    assert len(repairs) >= 2
    for sender, request in cluster.held_requests.pop("n3"):
        cluster._deliver(sender, request)
        cluster.run()
    assert isinstance(row_of(cluster, "n3", b"k"), Record)
    assert len(cluster.nodes["n3"].context.store.corrupt_rows) == 0
    cluster.pass_ms(10 * REPAIR_DELAY_MS)
    cluster.corrupt_row("n3", b"k")
    assert value_of(cluster.request(GetRequest("default", [b"k"]), "n3")) == b"good"
    assert row_of(cluster, "n3", b"k") is CORRUPT


# --- repair ----------------------------------------------------------------------------------


def test_a_quorum_read_repairs_a_corrupt_row() -> None:
    cluster = detect_and_wait(cluster_with_corrupt_row("n1"))
    assert row_of(cluster, "n1", b"k") is CORRUPT
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
    row = row_of(cluster, "n1", b"k")
    assert isinstance(row, Record)
    assert row.value == b"good"


def test_a_read_at_level_one_repairs_a_corrupt_row() -> None:
    cluster = detect_and_wait(cluster_with_corrupt_row("n1"))
    assert value_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ONE))) == b"good"
    assert isinstance(row_of(cluster, "n1", b"k"), Record)


def test_a_read_that_fails_still_repairs_a_corrupt_row() -> None:
    cluster = detect_and_wait(cluster_with_corrupt_row("n1"))
    assert (
        failure_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))).kind
        is ErrorKind.UNAVAILABLE
    )
    assert isinstance(row_of(cluster, "n1", b"k"), Record)


def test_a_corrupt_row_is_not_repaired_from_too_few_replicas() -> None:
    cluster = detect_and_wait(cluster_with_corrupt_row("n1", "n2"))
    for _ in range(2):
        assert (
            value_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ONE)))
            == b"good"
        )
        assert row_of(cluster, "n1", b"k") is CORRUPT
        assert row_of(cluster, "n2", b"k") is CORRUPT
        assert (
            failure_of(cluster.request(GetRequest("default", [b"k"]))).kind is ErrorKind.UNAVAILABLE
        )
        cluster.pass_ms(REPAIR_DELAY_MS)


def test_a_repair_writes_the_newest_version_of_the_other_replicas() -> None:
    cluster = diverged_cluster("n2", config={"corruption_repair_delay_ms": REPAIR_DELAY_MS})
    cluster.corrupt_row("n1", b"k")
    detect_and_wait(cluster)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"new"
    assert set(values(cluster, b"k").values()) == {b"new"}
    assert isinstance(row_of(cluster, "n1", b"k"), Record)


def test_a_failed_repair_does_not_fail_a_read_whose_read_repair_is_in_progress() -> None:
    cluster = diverged_cluster("n1", config={"corruption_repair_delay_ms": REPAIR_DELAY_MS})
    cluster.corrupt_row("n2", b"k")
    detect_and_wait(cluster)
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.failing["n2", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST  # The repair fails.
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    assert cluster.responses_to(call) == []
    cluster.release("n3")
    assert value_of(cluster.responses_to(call)) == b"new"


def test_a_corrupt_row_that_no_other_replica_has_is_repaired_too() -> None:
    cluster = warm_cluster(
        config={"cache_bytes_max": 0, "corruption_repair_delay_ms": REPAIR_DELAY_MS}
    )
    for node in ("n2", "n3"):
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(b"k", b"v", w=1)
    cluster.failing.clear()
    cluster.corrupt_row("n1", b"k")
    detect_and_wait(cluster)
    assert get_response_of(cluster.request(GetRequest("default", [b"k"]))).records == [None]
    cluster.put(b"k", b"w", w=3)
    assert values(cluster, b"k") == dict.fromkeys(("n1", "n2", "n3"), b"w")


def test_repairing_an_absent_key_writes_only_to_the_corrupt_replica() -> None:
    config: dict[str, object] = {
        "cache_bytes_max": 0,
        "corruption_repair_delay_ms": REPAIR_DELAY_MS,
    }
    cluster = warm_cluster(5, replicas=5, config=config)
    for node in ("n2", "n3", "n4", "n5"):
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(b"k", b"v", w=1)
    cluster.failing.clear()
    cluster.corrupt_row("n1", b"k")
    detect_and_wait(cluster)
    cluster.hold("n5", ReplicaReadRequest)
    assert get_response_of(
        cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ONE))
    ).records == [None]
    assert values(cluster, b"k") == {"n1": None}
    cluster.release("n5")  # A late response, which also has no record.
    assert values(cluster, b"k") == {"n1": None}


def test_a_replica_repaired_with_an_older_version_does_not_count_towards_the_quorum() -> None:
    # With four replicas, two responses are enough for a repair, and a read must leave its result on
    # three. n1 and n2 return `old`, n3 is corrupt, and then n4 returns `new`. n3 must not be
    # repaired with `old` and then counted as having `new`.
    cluster = diverged_cluster(
        "n4", replicas=4, config={"corruption_repair_delay_ms": REPAIR_DELAY_MS}
    )
    keyspace = cluster.nodes["n1"].context.topology.by_name["default"].keyspace
    assert (keyspace.n, keyspace.read_quorum, keyspace.write_quorum) == (4, 2, 3)
    cluster.corrupt_row("n3", b"k")
    detect_and_wait(cluster)
    cluster.hold("n4", ReplicaReadRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.hold_disk("n1")
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    cluster.nodes["n1"].handle_response(  # n1 reads its own row, but its disk writes nothing.
        cluster.held_disks["n1"][0].call_id,
        cluster.disks["n1"].serve(cluster.held_disks["n1"].popleft().message),
        cluster.clock_of("n1"),
    )
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.run()
    cluster.pass_ms(100)  # The hedged read goes to the remaining replicas.
    cluster.release("n4")
    cluster.release("n3")
    holders = [node for node, value in values(cluster, b"k").items() if value == b"new"]
    assert holders == ["n3", "n4"]  # n3 was repaired with the newest version.
    assert cluster.responses_to(call) == []  # Three replicas must have it.
    cluster.release("n2")
    assert value_of(cluster.responses_to(call)) == b"new"


def test_a_replica_counts_once_if_it_gets_both_a_read_repair_and_a_corruption_repair() -> None:
    # n2 is the last to respond. It reports a repairable row while a read repair with the newest
    # version is already on its way to it. Both that read repair and the corruption repair succeed.
    cluster = diverged_cluster(
        "n1", replicas=5, config={"corruption_repair_delay_ms": REPAIR_DELAY_MS}
    )
    cluster.corrupt_row("n2", b"k")
    detect_and_wait(cluster)
    cluster.nodes["n1"].context.peers.reachability.mark_down("n2")  # This makes n1 try it last.
    for node in ("n3", "n4", "n5"):
        cluster.hold(node, ReplicaWriteRequest)
    cluster.hold("n2", ReplicaReadRequest, ReplicaWriteRequest)
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    (read_repair,) = cluster.held_requests.pop("n2")
    reads = [
        request for _, request in cluster.sent if isinstance(request.message, ReplicaReadRequest)
    ]
    assert "n2" not in [request.to for request in reads]
    cluster.hold("n2", ReplicaReadRequest)
    cluster.pass_ms(100)  # The read is hedged.
    cluster.release("n2")  # It returns CORRUPT_REPAIRABLE and is repaired.
    assert row_of(cluster, "n2", b"k") is not CORRUPT
    cluster._deliver(*read_repair)
    cluster.run()
    assert cluster.responses_to(call) == []  # Only n1 and n2 have it, and three are needed.
    cluster.release("n4")
    assert value_of(cluster.responses_to(call)) == b"new"


def test_detected_corruption_invalidates_the_merkle_tree_of_the_group() -> None:
    cluster = cluster_with_corrupt_row("n1")
    context = cluster.nodes["n1"].context
    placement = context.topology.by_name["default"]
    (group,) = placement.groups_of([b"k"])
    assert context.store.trees.is_known(placement.keyspace_id, group)
    (reply,) = cluster.request(ReplicaReadRequest(placement.keyspace_id, 1, [b"k"]))
    assert isinstance(reply, ReplicaReadResponse)
    assert reply.statuses == [KeyStatus.CORRUPT]
    assert not context.store.trees.is_known(placement.keyspace_id, group)


def test_a_corrupt_row_is_reported_as_repairable_after_the_delay() -> None:
    cluster = cluster_with_corrupt_row("n1")
    keyspace = cluster.nodes["n1"].context.topology.by_name["default"].keyspace_id
    for waited_ms, status in (
        (0, KeyStatus.CORRUPT),
        (REPAIR_DELAY_MS, KeyStatus.CORRUPT_REPAIRABLE),
    ):
        cluster.pass_ms(waited_ms)
        (reply,) = cluster.request(ReplicaReadRequest(keyspace, 1, [b"k"]))
        assert isinstance(reply, ReplicaReadResponse)
        assert reply.statuses == [status]


def test_the_delay_restarts_after_a_node_restart() -> None:
    cluster = detect_and_wait(cluster_with_corrupt_row("n1"))
    cluster.restart("n1")
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
    assert row_of(cluster, "n1", b"k") is CORRUPT
    cluster.pass_ms(REPAIR_DELAY_MS)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"good"
    assert isinstance(row_of(cluster, "n1", b"k"), Record)


def test_the_delay_restarts_if_a_row_was_read_intact_in_between() -> None:
    cluster = cluster_with_corrupt_row("n1")
    keyspace = cluster.nodes["n1"].context.topology.by_name["default"].keyspace_id
    read = ReplicaReadRequest(keyspace, 1, [b"k"])
    (reply,) = cluster.request(read, "n1")
    assert reply.statuses == [KeyStatus.CORRUPT]  # type: ignore[attr-defined]
    cluster.corrupt_row("n1", b"k")  # Flip the bit back: the read was wrong, not the stored data.
    cluster.request(read, "n1")
    cluster.pass_ms(REPAIR_DELAY_MS)
    cluster.corrupt_row("n1", b"k")
    (reply,) = cluster.request(read, "n1")
    assert reply.statuses == [KeyStatus.CORRUPT]  # type: ignore[attr-defined]


def test_rows_that_cannot_be_repaired_yet_do_not_block_the_others() -> None:
    rows = CorruptRows(REPAIR_DELAY_MS)
    for i in range(6):
        rows.record(1, b"%d" % i, 0)
    now_ms = REPAIR_DELAY_MS
    first, second = rows.next_repairable(now_ms, 4), rows.next_repairable(now_ms, 4)
    assert {*first, *second} == {(1, b"%d" % i) for i in range(6)}
