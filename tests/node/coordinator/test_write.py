"""Tests for the three outcomes of a quorum write: acknowledged, refused and unknown."""

import pytest

from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, make_expiry_record, make_record, make_value_record, merge
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ErrorResponse, ExpireRequest, PutRequest, PutResponse
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import ReplicaWriteRequest, ReplicaWriteResponse
from tests.support.cluster import (
    START,
    Cluster,
    bytes_referenced_by,
    failure_of,
    put_response_of,
    values,
    warm_cluster,
)

# --- refused, or unknown ---------------------------------------------------------------------


def test_a_put_is_refused_at_once_when_too_few_replicas_are_up() -> None:
    cluster = warm_cluster()
    cluster.unreachable |= {"n2", "n3"}
    cluster.pass_ms(1200)  # The heartbeats detect the failures.
    cluster.sent.clear()
    failure = failure_of(cluster.put(b"k", b"v"))
    assert failure == Failure(
        ErrorKind.UNAVAILABLE,
        "nothing was written: 1 of 3 replicas are up, w=2 is needed (keyspace default)",
    )
    assert cluster.requests_sent(ReplicaWriteRequest) == []
    assert cluster.rows(b"k") == {}


def test_a_put_that_no_replica_can_have_stored_is_refused() -> None:
    cluster = warm_cluster(5)
    key = cluster.key_on("n2", "n3", "n4", absent=("n1",))
    cluster.unreachable |= {"n2", "n3", "n4"}
    failure = failure_of(cluster.put(key, b"v"))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert failure.reason.startswith(
        "nothing was written: 0 of 3 replicas are able to accept the write"
    )
    assert cluster.rows(key) == {}


def test_a_put_rejected_for_disk_space_names_the_nodes() -> None:
    cluster = warm_cluster()
    for name in ("n1", "n3", "n2"):
        cluster.nodes[name].set_disk_usage(DiskUsage.ALMOST_FULL)
    cluster.pass_ms(2_000)  # The nodes learn each other's disk usage.
    failure = failure_of(cluster.put(b"k", b"v"))
    assert failure.reason.endswith("whose disks are almost full: n1, n2, n3")


def test_a_put_batched_with_a_delete_also_names_the_full_disks() -> None:
    cluster = warm_cluster()
    for node in cluster.nodes.values():
        node.set_disk_usage(DiskUsage.ALMOST_FULL)
    parts = cluster.request(PutRequest("default", [b"k", b"j"], [b"v", None]))
    assert [part.entries for part in parts if isinstance(part, PutResponse)] == [[1]]
    failure = failure_of([part for part in parts if isinstance(part, ErrorResponse)])
    assert failure.reason.endswith("whose disks are almost full: n1, n2, n3")


AN_HOUR_AHEAD = make_timestamp(START.wall_ms + 3_600_000)
FUTURE_PUT = make_record(b"k", b"ahead", 0, AN_HOUR_AHEAD, 7)
EARLIER_PUT = make_record(b"k", b"old", 0, make_timestamp(START.wall_ms - 1), 7)


def cluster_with_future_value(*holders: str, record: Record = FUTURE_PUT) -> Cluster:
    """Return a cluster whose `holders` stored the key k while all clocks were an hour ahead."""
    cluster = warm_cluster()
    (group,) = cluster.nodes["n1"].context.topology.by_name["default"].groups_of([b"k"])
    for node_id in holders:
        cluster.disks[node_id].rows[cluster.keyspace_id, group, b"k"] = record
    return cluster


@pytest.mark.parametrize(
    ("holders", "kind"),
    [(("n1", "n2", "n3"), ErrorKind.UNAVAILABLE), (("n2", "n3"), ErrorKind.UNKNOWN)],
)
@pytest.mark.parametrize("value", [b"new", None], ids=["put", "delete"])
def test_a_write_that_loses_against_a_stamp_from_the_future_is_not_acknowledged(
    holders: tuple[str, ...], kind: ErrorKind, value: bytes | None
) -> None:
    cluster = cluster_with_future_value(*holders)
    parts = cluster.request(PutRequest("default", [b"k", b"other"], [value, value]))
    assert [part.entries for part in parts if isinstance(part, PutResponse)] == [[1]]
    failure = failure_of([part for part in parts if isinstance(part, ErrorResponse)])
    assert failure.kind is kind
    assert f"more than 500 ms ahead of the clock on {', '.join(holders)}" in failure.reason


@pytest.mark.parametrize(
    "future_write",
    [
        make_value_record(b"k", b"ahead", AN_HOUR_AHEAD, 7),
        make_expiry_record(b"k", START.wall_ms + 3_660_000, AN_HOUR_AHEAD, 7),
    ],
    ids=["future value", "future expiry"],
)
@pytest.mark.parametrize(
    "write",
    [PutRequest("default", [b"k"], [b"new"]), ExpireRequest("default", [b"k"], [5_000])],
    ids=["put", "expire"],
)
def test_a_write_to_a_key_with_one_stamp_from_the_future_is_refused_and_changes_nothing(
    future_write: Record, write: PutRequest | ExpireRequest
) -> None:
    stored = merge(EARLIER_PUT, future_write)
    cluster = cluster_with_future_value("n1", "n2", "n3", record=stored)
    assert failure_of(cluster.request(write)).reason.startswith("nothing was written")
    for disk in cluster.disks.values():
        assert [row for row in disk.rows.values() if row.key == b"k"] == [stored]


def test_a_repair_that_loses_against_a_stamp_from_the_future_succeeds() -> None:
    cluster = cluster_with_future_value("n1")
    repair = ReplicaWriteRequest(
        cluster.keyspace_id, cluster.layout.epoch, [EARLIER_PUT], watermarks=[0]
    )
    assert cluster.request(repair) == [ReplicaWriteResponse(None, None)]


def test_a_put_stored_only_locally_has_an_unknown_outcome() -> None:
    cluster = warm_cluster()
    cluster.hold_disk("n1")
    cluster.unreachable |= {"n2", "n3"}
    call_id = cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    cluster.run()
    assert cluster.responses_to(call_id) == []  # The outcome depends on the local disk.
    cluster.release_disk("n1")
    failure = failure_of(cluster.responses_to(call_id))  # Reported before the deadline.
    assert failure.kind is ErrorKind.UNKNOWN
    assert failure.reason == (
        "the write may have happened: fewer than w=2 of 3 replicas confirmed it (keyspace"
        " default); retry with the same stamp"
    )
    assert values(cluster, b"k") == {"n1": b"v"}


def test_one_lost_connection_makes_the_outcome_unknown_instead_of_refused() -> None:
    cluster = warm_cluster(5)
    key = cluster.key_on("n2", "n3", "n4", absent=("n1",))
    cluster.unreachable |= {"n2", "n3"}
    cluster.failing["n4", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    assert failure_of(cluster.put(key, b"v")).kind is ErrorKind.UNKNOWN


def test_a_request_that_replicas_reject_as_a_whole_is_refused() -> None:
    for reason in (
        FailureReason.OVERLOADED,
        FailureReason.WRONG_EPOCH,
        FailureReason.UNKNOWN_KEYSPACE,
        FailureReason.CLUSTER_MISMATCH,
    ):
        cluster = warm_cluster(5)
        key = cluster.key_on("n2", "n3", "n4", absent=("n1",))
        for node in ("n2", "n3", "n4"):
            cluster.failing[node, ReplicaWriteRequest] = reason
        assert failure_of(cluster.put(key, b"v")).kind is ErrorKind.UNAVAILABLE


def test_a_local_ack_after_the_others_failed_gives_an_unknown_outcome_at_once() -> None:
    cluster = warm_cluster()
    cluster.unreachable |= {"n2", "n3"}
    call_id = cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    cluster.run()
    assert failure_of(cluster.responses_to(call_id)).kind is ErrorKind.UNKNOWN


def test_a_put_without_responses_has_an_unknown_outcome_at_the_deadline() -> None:
    cluster = warm_cluster()
    cluster.hold("n2")
    cluster.hold("n3")
    call_id = cluster.submit(PutRequest("default", [b"k"], [b"v"], timeout_ms=300))
    cluster.run()
    cluster.pass_ms(250)
    assert cluster.responses_to(call_id) == []
    cluster.pass_ms(100)
    assert failure_of(cluster.responses_to(call_id)).kind is ErrorKind.UNKNOWN


def test_an_acknowledgement_after_the_deadline_changes_nothing() -> None:
    cluster = warm_cluster()
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    call_id = cluster.submit(PutRequest("default", [b"k"], [b"v"], timeout_ms=300))
    cluster.run()
    cluster.pass_ms(400)
    cluster.release("n2")
    cluster.release("n3")
    assert failure_of(cluster.responses_to(call_id)).kind is ErrorKind.UNKNOWN
    assert values(cluster, b"k") == {"n1": b"v", "n2": b"v", "n3": b"v"}


def test_a_local_disk_response_after_the_deadline_is_ignored() -> None:
    for w in (1, 2):
        cluster = warm_cluster()
        for node in ("n1", "n2", "n3"):
            cluster.hold_disk(node)
        call_id = cluster.submit(PutRequest("default", [b"k"], [b"v"], w=w, timeout_ms=300))
        cluster.run()
        cluster.pass_ms(400)
        for node in ("n1", "n2", "n3"):
            cluster.release_disk(node)
        assert failure_of(cluster.responses_to(call_id)).kind is ErrorKind.UNKNOWN


def test_losing_the_quorum_after_one_ack_gives_an_unknown_outcome_at_once() -> None:
    cluster = warm_cluster()
    for node in ("n2", "n3"):
        cluster.hold(node, ReplicaWriteRequest)
    call_id = cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    cluster.run()
    for node in ("n2", "n3"):
        assert cluster.responses_to(call_id) == []
        cluster.fail_held(node, FailureReason.UNREACHABLE)
    assert failure_of(cluster.responses_to(call_id)).kind is ErrorKind.UNKNOWN


# --- acknowledged ----------------------------------------------------------------------------


def test_a_put_is_acknowledged_only_when_w_disks_have_it() -> None:
    cluster = warm_cluster()
    for node in ("n1", "n2", "n3"):
        cluster.hold_disk(node)
    call_id = cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    cluster.run()
    assert cluster.responses_to(call_id) == []
    cluster.release_disk("n3")
    assert cluster.responses_to(call_id) == []
    cluster.release_disk("n1")
    assert put_response_of(cluster.responses_to(call_id)).entries == [0]
    assert values(cluster, b"k") == {"n1": b"v", "n3": b"v"}


def test_level_one_waits_for_one_disk_and_level_all_for_every_one() -> None:
    for level, w, disks in (
        (ConsistencyLevel.ONE, 0, 1),
        (ConsistencyLevel.QUORUM, 0, 2),
        (ConsistencyLevel.ALL, 0, 3),
        (None, 1, 1),
        (ConsistencyLevel.ONE, 3, 3),
    ):
        cluster = warm_cluster()
        for node in ("n1", "n2", "n3"):
            cluster.hold_disk(node)
        call_id = cluster.submit(PutRequest("default", [b"k"], [b"v"], level=level, w=w))
        cluster.run()
        for released in (1, 2, 3):
            cluster.release_disk(f"n{released}")
            assert bool(cluster.responses_to(call_id)) == (released >= disks)


def test_the_third_acknowledgement_causes_no_second_response() -> None:
    cluster = warm_cluster()
    cluster.hold("n3", ReplicaWriteRequest)
    call_id = cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    cluster.run()
    assert put_response_of(cluster.responses_to(call_id)).entries == [0]
    cluster.release("n3")
    cluster.pass_ms(2500)
    assert len(cluster.responses_to(call_id)) == 1


# --- many keys -------------------------------------------------------------------------------


def test_duplicate_keys_of_one_message_apply_in_order() -> None:
    cluster = warm_cluster()
    message = PutRequest("default", [b"k", b"k", b"k"], [b"1", None, b"3"], previous=True)
    stored = put_response_of(cluster.request(message))
    assert stored.entries == [0, 1, 2]
    assert stored.times == sorted(set(stored.times))
    assert stored.previous is not None
    assert [seen and seen.value for seen in stored.previous] == [None, b"1", None]
    assert values(cluster, b"k") == {"n1": b"3", "n2": b"3", "n3": b"3"}


def test_keys_succeed_and_fail_by_their_own_replicas() -> None:
    cluster = warm_cluster(5)
    good = cluster.key_on("n1", "n2", "n3")
    bad = cluster.key_on("n4", "n5")
    half = cluster.key_on("n1", "n4", absent=("n5",))
    cluster.unreachable |= {"n4", "n5"}
    cluster.pass_ms(1200)
    parts = cluster.request(PutRequest("default", [bad, good, half, bad], [b"v"] * 4))
    failed = [part for part in parts if isinstance(part, ErrorResponse)]
    assert [part.entries for part in failed] == [[0, 3]]
    assert failed[0].failure.kind is ErrorKind.UNAVAILABLE
    done = sorted(i for part in parts if isinstance(part, PutResponse) for i in part.entries)
    assert done == [1, 2]
    assert set(values(cluster, good)) == {"n1", "n2", "n3"}
    assert len(values(cluster, half)) == 2
    assert values(cluster, bad) == {}


def test_each_replica_gets_one_request_with_only_its_keys() -> None:
    cluster = warm_cluster(5)
    keys = [b"key%d" % i for i in range(40)]
    cluster.request(PutRequest("default", keys, [b"v"] * 40))
    saves = [
        request for _, request in cluster.sent if isinstance(request.message, ReplicaWriteRequest)
    ]
    assert sorted(request.to for request in saves) == ["n2", "n3", "n4", "n5"]
    for request in saves:
        assert isinstance(request.message, ReplicaWriteRequest)
        held = [key for key in keys if request.to in cluster.replicas_of(key)]
        assert [record.key for record in request.message.records] == held


# --- memory ----------------------------------------------------------------------------------


def test_a_finished_put_releases_its_value_before_the_deadline() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    value = b"v" * 1000
    put_response_of(cluster.put(b"k", value, previous=True, timeout_ms=60_000))
    assert value not in bytes_referenced_by(cluster.nodes["n1"])


def test_an_acknowledged_put_keeps_its_value_while_a_hint_may_be_needed() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    value = b"v" * 1000
    cluster.hold("n3", ReplicaWriteRequest)
    put_response_of(cluster.put(b"k", value, previous=True, timeout_ms=1_000))
    assert value in bytes_referenced_by(cluster.nodes["n1"])
    cluster.pass_ms(1_100)
    assert value not in bytes_referenced_by(cluster.nodes["n1"])
    put_response_of(cluster.put(b"k", value, previous=True, timeout_ms=60_000))
    assert value in bytes_referenced_by(cluster.nodes["n1"])
    cluster.release("n3")
    assert value not in bytes_referenced_by(cluster.nodes["n1"])


def test_a_refused_put_releases_its_value_before_the_deadline() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    for node in ("n2", "n3"):
        cluster.nodes["n1"].context.peers.reachability.mark_down(node)
    value = b"v" * 1000
    failure = failure_of(cluster.put(b"k", value, timeout_ms=60_000))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert value not in bytes_referenced_by(cluster.nodes["n1"])


def test_an_undecided_put_releases_its_value_at_the_deadline() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    for node in ("n2", "n3"):
        cluster.hold(node, ReplicaWriteRequest)
    value = b"v" * 1000
    call_id = cluster.submit(PutRequest("default", [b"k"], [value], timeout_ms=1_000))
    cluster.run()
    # Shows that the test can detect the value.
    assert value in bytes_referenced_by(cluster.nodes["n1"])
    cluster.pass_ms(1_100)
    assert failure_of(cluster.responses_to(call_id)).kind is ErrorKind.UNKNOWN
    assert value not in bytes_referenced_by(cluster.nodes["n1"])
