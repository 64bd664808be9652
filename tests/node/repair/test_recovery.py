"""Tests that a replica that lost data serves no reads until it has merged enough other replicas."""

from copy import deepcopy
from typing import Any

from dynakv.core.record import Record, make_expiry_record, make_record, make_value_record, merge
from dynakv.core.store import metadata
from dynakv.core.topology.layout import ConsistencyLevel, NodeId
from dynakv.core.topology.transition import Quorums
from dynakv.node.messages.client import (
    GetRequest,
    GetResponse,
    ListRequest,
    ListResponse,
    PutRequest,
)
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.repair import (
    KeyDigestsRequest,
    MerkleCompareRequest,
    MerkleCompareResponse,
    TreeComparison,
)
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaScanRequest,
    ReplicaWriteRequest,
)
from dynakv.node.state.tasks import TaskStatus
from tests.support.cluster import Cluster, failure_of, put_response_of
from tests.support.repair import keyspace_of
from tests.support.tombstone_gc import CUTOFF, OLD_MS, GCDriver, gc_cluster

NODE = "n2"


def copy_disk(cluster: Cluster) -> object:
    """Return a copy of the node's current disk."""
    return deepcopy(cluster.disks[NODE])


def roll_back(cluster: Cluster, disk: object) -> None:
    """Restore an older copy of the disk, mark its groups as recovering and restart the node."""
    cluster.disks[NODE] = disk  # type: ignore[assignment]
    names = [
        metadata.group_key(metadata.RECOVERING, cluster.keyspace_id, group)
        for group, replicas in enumerate(cluster.layout.keyspaces[0].placement)
        if NODE in replicas
    ]
    cluster.disks[NODE].metadata.update(dict.fromkeys(names, b"restored"))
    cluster.restart(NODE)


def recovering(cluster: Cluster) -> int:
    return len(cluster.nodes[NODE].context.store.recovering)


def cluster_after_rollback(*unreachable: str, **config: Any) -> Cluster:
    """Return a cluster in which n2 has lost the second of two writes and has not recovered yet."""
    cluster = gc_cluster(**config)
    put_response_of(cluster.put(b"k", b"old", w=3))
    before = copy_disk(cluster)
    put_response_of(cluster.put(b"k", b"new", w=3))
    cluster.unreachable.update(unreachable)
    roll_back(cluster, before)
    return cluster


def test_a_recovering_replica_rejects_reads_scans_comparisons_and_fences() -> None:
    cluster = cluster_after_rollback("n1", "n3")
    epoch = cluster.layout.keyspaces[0].epoch
    keyspace, (group,) = cluster.keyspace_id, (GCDriver(cluster).group,)
    assert cluster.request(ReplicaReadRequest(keyspace, epoch, [b"k"]), NODE) == [
        ReplicaReadResponse([KeyStatus.RECOVERING], [None])
    ]
    scan = ReplicaScanRequest(keyspace, epoch, [group], b"", None, None, 10, keys_only=False)
    assert cluster.request(scan, NODE) == [PeerFailure(FailureReason.RECOVERING)]
    (compared,) = cluster.request(MerkleCompareRequest(keyspace, epoch, [group], [0]), NODE)
    assert isinstance(compared, MerkleCompareResponse)
    assert compared.comparisons == [TreeComparison.UNKNOWN]
    leaves = KeyDigestsRequest(keyspace, epoch, group, [0], None, 10)
    assert cluster.request(leaves, NODE) == [PeerFailure(FailureReason.RECOVERING)]
    assert not GCDriver(cluster).raise_fence(NODE)


def test_a_failed_read_names_the_recovering_replica() -> None:
    """Two of three nodes are up and two are needed, so the failure needs an explanation."""
    cluster = cluster_after_rollback("n3")
    cluster.pass_ms(2_000)  # The clock of n2 is now in sync.
    for at in ("n1", NODE):
        reason = failure_of(
            cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.QUORUM), at)
        ).reason
        assert "2 of 3 are needed" in reason
        assert "dynakv-admin accept-data-loss --node n2" in reason


def test_only_the_keys_of_recovering_groups_are_rejected() -> None:
    cluster = cluster_after_rollback("n1", "n3")
    group = GCDriver(cluster).group
    del cluster.nodes[NODE].context.store.recovering[cluster.keyspace_id, group]
    placement = cluster.nodes[NODE].context.topology.by_name["default"]
    other = next(
        key for key in (b"%d" % i for i in range(1000)) if placement.groups_of([key]) != [group]
    )
    load = ReplicaReadRequest(cluster.keyspace_id, placement.epoch, [other, b"k", other])
    (loaded,) = cluster.request(load, NODE)
    assert isinstance(loaded, ReplicaReadResponse)
    assert loaded.statuses == [KeyStatus.RECOVERING, KeyStatus.OK, KeyStatus.RECOVERING]
    assert [None if r is None else r.value for r in loaded.records] == [None, b"old", None]


def test_the_local_coordinator_does_not_read_a_recovering_replica() -> None:
    cluster = cluster_after_rollback()
    assert cluster.get(b"k", at=NODE).value == b"new"  # type: ignore[union-attr]
    (listed,) = cluster.request(ListRequest("default", b"k", b"l"), NODE)
    assert isinstance(listed, ListResponse)
    assert [record.value for record in listed.records] == [b"new"]
    cluster.unreachable.add("n3")
    assert (
        "too few replicas"
        in failure_of(
            cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.QUORUM), NODE)
        ).reason
    )


def test_a_recovering_replica_does_not_count_towards_a_read_quorum() -> None:
    cluster = cluster_after_rollback("n1", "n3")
    cluster.unreachable = {"n3"}
    cluster.nodes["n1"].context.peers.reachability.mark_down("n3")
    parts = cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.QUORUM), "n1")
    cluster.pass_ms(3000)
    assert parts == [] or not isinstance(parts[0], GetResponse)


def test_a_replica_accepts_writes_and_serves_reads_after_merging_both_others() -> None:
    cluster = cluster_after_rollback("n1", "n3")
    cluster.unreachable.clear()
    cluster.unreachable.add("n3")
    cluster.pass_ms(3000)
    assert recovering(cluster), "one other replica is not enough"
    put_response_of(cluster.put(b"fresh", b"1", at="n1", w=2))
    cluster.unreachable.clear()
    cluster.pass_ms(20_000)
    assert recovering(cluster) == 0
    assert not any(name.startswith("recovering/") for name in cluster.disks[NODE].metadata)
    assert {row.value for row in cluster.rows(b"k").values()} == {b"new"}  # type: ignore[union-attr]
    epoch = cluster.layout.keyspaces[0].epoch
    (loaded,) = cluster.request(ReplicaReadRequest(cluster.keyspace_id, epoch, [b"k"]), NODE)
    assert isinstance(loaded, ReplicaReadResponse)
    assert loaded.statuses is None


def test_the_recovery_mark_survives_a_restart() -> None:
    cluster = cluster_after_rollback("n1", "n3")
    groups = recovering(cluster)
    cluster.restart(NODE, starts=3)
    assert recovering(cluster) == groups > 0


def old(value: bytes | None, second: int) -> Record:
    return make_record(b"k", value, 0, (OLD_MS + second) << 16, 7)


def test_a_value_that_was_deleted_and_purged_elsewhere_is_not_resurrected() -> None:
    cluster = gc_cluster()
    gc = GCDriver(cluster)
    for node in ("n1", "n2", "n3"):
        gc.write(node, old(b"zombie", 1))
    before = copy_disk(cluster)
    for node in ("n1", "n2", "n3"):
        gc.write(node, old(None, 2))
    gc.run_gc()
    assert cluster.rows(b"k") == {}
    roll_back(cluster, before)
    assert list(cluster.rows(b"k")) == [NODE]
    cluster.pass_ms(20_000)
    assert recovering(cluster) == 0
    assert cluster.rows(b"k") == {}
    assert (
        cluster.nodes[NODE].context.store.gc_watermarks.watermark(gc.keyspace, gc.group) == CUTOFF
    )
    assert cluster.get(b"k", at=NODE) is None


def test_an_obsolete_expiry_does_not_apply_to_a_newer_value() -> None:
    cluster = gc_cluster()
    gc = GCDriver(cluster)
    first = merge(
        old(b"zombie", 1), make_expiry_record(b"k", OLD_MS + 10**9, (OLD_MS + 1) << 16, 7)
    )
    for node in ("n1", "n2", "n3"):
        gc.write(node, first)
    before = copy_disk(cluster)
    for node in ("n1", "n2", "n3"):
        gc.write(node, old(None, 2))
    gc.run_gc()
    newer = make_value_record(b"k", b"newer", CUTOFF + 5, 7)
    for node in ("n1", "n3"):
        gc.write(node, newer)
    roll_back(cluster, before)
    cluster.pass_ms(20_000)
    assert recovering(cluster) == 0
    assert cluster.rows(b"k") == {"n1": newer, "n2": newer, "n3": newer}


def test_a_write_accepted_during_recovery_is_not_removed_with_obsolete_data() -> None:
    cluster = gc_cluster()
    gc = GCDriver(cluster)
    first = merge(
        old(b"zombie", 1), make_expiry_record(b"k", OLD_MS + 10**9, (OLD_MS + 1) << 16, 7)
    )
    for node in ("n1", "n2", "n3"):
        gc.write(node, first)
    before = copy_disk(cluster)
    for node in ("n1", "n2", "n3"):
        gc.write(node, old(None, 2))
    gc.run_gc()
    cluster.unreachable.update(["n1", "n3"])
    roll_back(cluster, before)
    newer = make_value_record(b"k", b"only here", CUTOFF + 5, 7)
    gc.write(NODE, newer)
    cluster.unreachable.clear()
    cluster.pass_ms(30_000)
    assert recovering(cluster) == 0
    assert cluster.rows(b"k") == {"n1": newer, "n2": newer, "n3": newer}


def test_an_operator_may_accept_the_loss() -> None:
    cluster = cluster_after_rollback("n1", "n3")
    groups = recovering(cluster)
    node = cluster.nodes[NODE]
    assert node.recovery.accept_loss(keyspace_id=1) == 0
    assert node.recovery.accept_loss() == groups
    cluster.run()
    assert recovering(cluster) == 0
    assert "loss_accepted" in [event.event for event in cluster.events]
    cluster.restart(NODE, starts=3)
    assert recovering(cluster) == 0


def test_marked_groups_are_persisted_and_then_recover() -> None:
    cluster = Cluster(3, config={"recover_after_ms": 0})
    cluster.unreachable.update(["n1", "n3"])
    node = cluster.nodes[NODE]
    groups = [(cluster.keyspace_id, group) for group in range(5)]
    node.recovery.mark_recovering(groups, "tried")
    node.recovery.mark_recovering(groups, "again")
    cluster.run()
    (event,) = [event for event in cluster.events if event.event == "recovering"]
    assert "dynakv-admin accept-data-loss --node n2" in str(event.fields["what_to_do"])
    assert sum(name.startswith("recovering/") for name in cluster.disks[NODE].metadata) == 5
    cluster.unreachable.clear()
    cluster.pass_ms(20_000)
    assert recovering(cluster) == 0


def test_a_write_acknowledged_by_the_previous_run_and_still_in_flight_is_not_lost() -> None:
    cluster = gc_cluster(4, recover_after_ms=5_000, request_timeout_ms=4_000)
    key = cluster.key_on(NODE, absent=("n1",))
    _, third, fourth = sorted(cluster.replicas_of(key), key=lambda node: node != NODE)
    before = copy_disk(cluster)
    cluster.hold(fourth, ReplicaWriteRequest)
    cluster.failing[third, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    call_id = cluster.submit(PutRequest("default", [key], [b"v"]), "n1")
    cluster.run()
    assert list(cluster.rows(key)) == [NODE], "its acknowledgement is counted, one is missing"
    roll_back(cluster, before)
    cluster.failing.clear()
    cluster.pass_ms(3_000)
    cluster.release(fourth)
    put_response_of(cluster.responses_to(call_id))
    assert recovering(cluster), "a recovery that had finished by now would lack the write"
    cluster.pass_ms(30_000)
    assert recovering(cluster) == 0
    assert cluster.rows(key)[NODE].value == b"v"  # type: ignore[union-attr]


def test_a_loss_may_be_accepted_while_a_replica_is_being_merged() -> None:
    cluster = cluster_after_rollback("n1", "n3")
    cluster.unreachable.clear()
    for peer in ("n1", "n3"):
        cluster.hold(peer, MerkleCompareRequest)
    cluster.pass_ms(500)
    assert any(
        isinstance(request.message, MerkleCompareRequest)
        for _, request in cluster.held_requests["n1"]
    )
    cluster.nodes[NODE].recovery.accept_loss()
    cluster.run()
    assert recovering(cluster) == 0
    for peer in ("n1", "n3"):
        cluster.release(peer)
    cluster.pass_ms(500)
    assert [event.event for event in cluster.events].count("recovered") == 1


def test_a_group_that_is_marked_again_while_its_mark_is_removed_stays_marked() -> None:
    cluster = cluster_after_rollback("n1", "n3")
    node, groups = cluster.nodes[NODE], recovering(cluster)
    cluster.hold_disk(NODE)
    node.recovery.accept_loss()
    node.recovery.mark_recovering(list(node.context.store.recovering), "data was lost again")
    cluster.release_disk(NODE)
    cluster.run()
    assert recovering(cluster) == groups
    cluster.restart(NODE, starts=3)
    assert recovering(cluster) == groups


def test_a_group_stops_waiting_when_it_needs_fewer_replicas() -> None:
    """The ring changes after the last available replica has been merged."""
    cluster = cluster_after_rollback("n3")
    cluster.pass_ms(3000)
    assert recovering(cluster), "n3 is missing"
    cluster.nodes[NODE].context.topology.by_id[cluster.keyspace_id].quorums = Quorums(3, 1, 3)
    cluster.pass_ms(3000)
    assert recovering(cluster) == 0


def recoveries(cluster: Cluster) -> list[TaskStatus]:
    tasks = cluster.nodes["n1"].context.tasks.statuses(cluster.now.mono_ms)
    return [task for task in tasks if task.kind == "recovery"]


def test_recovery_is_a_task_until_the_last_group_is_done() -> None:
    cluster = Cluster(3, replicas=3, config={"recover_after_ms": 0})
    for peer in ("n2", "n3"):
        cluster.failing[peer, MerkleCompareRequest] = FailureReason.CONNECTION_LOST
    cluster.pass_ms(1_000)
    assert recoveries(cluster) == []
    row_id = [(keyspace_of(cluster), group) for group in range(4)]
    cluster.nodes["n1"].recovery.mark_recovering(row_id, "a test")
    cluster.pass_ms(2_000)
    (task,) = recoveries(cluster)
    assert (task.state, task.done, task.total) == ("running", 0, 4)
    cluster.failing.clear()
    cluster.pass_ms(8_000)
    (task,) = recoveries(cluster)
    assert (task.state, task.done, task.total) == ("done", 4, 4)


def test_groups_marked_later_belong_to_the_same_task() -> None:
    cluster = Cluster(3, replicas=3)
    peers = [NodeId("n2"), NodeId("n3")]
    for peer in peers:
        cluster.failing[peer, MerkleCompareRequest] = FailureReason.CONNECTION_LOST
    for group in (1, 2):
        cluster.nodes["n1"].recovery.mark_recovering([(keyspace_of(cluster), group)], "a test")
        cluster.pass_ms(1_500)
    (task,) = recoveries(cluster)
    assert (task.state, task.done, task.total) == ("running", 0, 2)
