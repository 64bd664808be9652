"""Tests that a Raft group without a majority rejects requests, and restarts if told to."""

import pytest

from dynakv.core.statemachine.schema import STATE_KEY, data_keyspace, state_keyspace
from dynakv.core.store import metadata
from dynakv.core.topology.layout import NodeId, Replace
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ErrorResponse, GetRequest, GetResponse, PutRequest
from dynakv.node.messages.raft import (
    RaftBatchRequest,
    RaftRestartRequest,
    RaftRestartResponse,
    SnapshotChunkRequest,
)
from dynakv.node.state.tasks import TaskStatus
from tests.node.multiraft.membership.test_reconciler import apply, new_member
from tests.node.topology.test_meta_group_rebootstrap import create_keyspace
from tests.support.cluster import failure_of
from tests.support.raft_cluster import RaftNodes

KEY = b"k"


def cluster_with_key(size: int = 3, groups: int = 1, replicas: int = 3) -> RaftNodes:
    nodes = RaftNodes(nodes=size, groups=groups, replicas=replicas, config={"raft_balance_ms": 900})
    nodes.put(KEY, b"v")
    nodes.pass_ms(600)
    return nodes


def damage(nodes: RaftNodes, *node_ids: str) -> None:
    for node_id in node_ids:
        nodes.mark_recovering(node_id, (nodes.keyspace_id, nodes.group_of(KEY)))


def accept_loss(nodes: RaftNodes, at: str) -> TaskStatus:
    return nodes.wait_for_task(at, nodes.nodes[at].raft.accept_loss())


def restart_sources(nodes: RaftNodes) -> list[object]:
    return [e.fields["source"] for e in nodes.events if e.event == "raft_group_restarted"]


def assert_healthy(nodes: RaftNodes) -> None:
    """Check that all replicas become voters with equal records, and that the group takes writes."""
    nodes.put_and_wait(b"after", b"v", "n1")
    at = nodes.replicas_of(KEY)[0]

    def is_consistent() -> bool:
        (task_id,) = nodes.nodes[at].repair(nodes.keyspace_id, None, nodes.clock_of(at))
        return nodes.wait_for_task(at, task_id).state == "done"

    nodes.wait_until(is_consistent)
    assert not [entry for entry in nodes.events if entry.event.startswith("raft_replica")]
    for disk in nodes.disks.values():
        assert not list(metadata.group_entries(disk.metadata, metadata.RECOVERING))


def test_requests_to_the_group_fail_at_once_and_the_other_groups_are_served() -> None:
    nodes = cluster_with_key(4, groups=8)
    replicas = nodes.replicas_of(KEY)
    other = next(k for k in (b"a", b"b", b"c") if nodes.group_of(k) != nodes.group_of(KEY))
    damage(nodes, *replicas[:2])
    nodes.pass_ms(4_000)
    for at in nodes.nodes:  # Two damaged replicas, an intact one, and a node outside the group.
        get = nodes.submit(GetRequest("default", [KEY, other]), at)
        put = nodes.submit(PutRequest("default", [KEY], [b"w"]), at)
        nodes.pass_ms(300)
        responses = nodes.responses_to(get)
        assert [r.entries for r in responses if isinstance(r, GetResponse)] == [[1]]
        errors: list[object] = [r for r in responses if isinstance(r, ErrorResponse)]
        for failure in (failure_of(errors), failure_of(nodes.responses_to(put))):
            assert failure.kind is ErrorKind.UNAVAILABLE
            assert any(f"accept-data-loss --node {n}" in failure.reason for n in replicas[:2])


def test_the_group_restarts_from_the_intact_member_and_its_unapplied_entries() -> None:
    nodes = cluster_with_key()
    leader, (intact, other) = nodes.leader(KEY), nodes.followers(KEY)
    nodes.put(KEY, b"acknowledged", at=leader)
    member = nodes.member(intact, KEY)
    assert member.state.applied < member.state.last
    damage(nodes, leader, other)
    assert accept_loss(nodes, leader).state == "done"
    assert restart_sources(nodes) == [intact]
    nodes.wait_until_recovered()
    assert nodes.value(KEY) == b"acknowledged"
    assert_healthy(nodes)


def test_without_an_intact_member_the_copy_with_the_most_records_is_used() -> None:
    nodes = cluster_with_key()
    damage(nodes, "n2")  # After this, n2 has its rows in the second generation.
    nodes.wait_until_recovered()
    for node_id in ("n1", "n3"):
        del nodes.disks[node_id].rows[nodes.keyspace_id, 0, KEY]
    assert (data_keyspace(nodes.keyspace_id, 1), 0, KEY) in nodes.disks["n2"].rows
    del nodes.disks["n2"].rows[state_keyspace(nodes.keyspace_id), 0, STATE_KEY]
    damage(nodes, "n2", "n1", "n3")
    assert accept_loss(nodes, "n1").state == "done"
    nodes.wait_until_recovered()
    assert nodes.value(KEY) == b"v"
    assert_healthy(nodes)


def test_a_single_node_serves_its_remaining_rows_only_after_the_loss_is_accepted() -> None:
    nodes = cluster_with_key(1)
    damage(nodes, "n1")
    assert "--node n1" in failure_of(nodes.request(GetRequest("default", [KEY]))).reason
    assert accept_loss(nodes, "n1").state == "done"
    nodes.restart("n1", starts=3)
    assert nodes.value(KEY) == b"v"
    assert_healthy(nodes)


def test_a_group_that_has_a_majority_is_not_restarted() -> None:
    nodes = cluster_with_key()
    damage(nodes, "n3")
    assert accept_loss(nodes, "n3").state == "done"
    assert not nodes.requests_sent(RaftRestartRequest)
    assert nodes.nodes["n1"].raft.accept_loss() == 0


def test_a_minority_of_the_replicas_cannot_restart_the_group() -> None:
    nodes = cluster_with_key()
    damage(nodes, "n3")
    nodes.cut_off("n3")
    assert "unsafe-recover" in accept_loss(nodes, "n3").reason
    assert not nodes.groups("n3")


@pytest.mark.parametrize("was_leader", [True, False])
def test_a_member_that_missed_the_restart_cannot_revive_the_old_group(was_leader: bool) -> None:
    nodes = cluster_with_key()
    nodes.pass_ms(3_000)  # The group is quiesced.
    away = nodes.leader(KEY) if was_leader else nodes.followers(KEY)[0]
    lost, intact = [node_id for node_id in nodes.nodes if node_id != away]
    old_member = nodes.member(away, KEY)
    nodes.cut_off(away)
    damage(nodes, lost)
    get = nodes.submit(GetRequest("default", [KEY], timeout_ms=6_000), intact)
    nodes.wait_until(lambda: nodes.responses_to(get))
    assert f"--node {lost}" in failure_of(nodes.responses_to(get)).reason
    assert accept_loss(nodes, lost).state == "done"
    nodes.pass_ms(1_000)
    nodes.put_and_wait(KEY, b"new", lost)
    nodes.reconnect(away)
    nodes.wait_until(lambda: old_member.failed)
    assert nodes.value(KEY, at=away) == b"new"
    assert_healthy(nodes)


def test_the_restarted_group_needs_a_majority_of_all_replicas() -> None:
    nodes = cluster_with_key()
    damage(nodes, "n1", "n2")
    assert accept_loss(nodes, "n1").state == "done"
    nodes.cut_off("n3")
    nodes.pass_ms(3_000)
    assert not nodes.member("n3", KEY).is_leader
    assert accept_loss(nodes, "n2").state == "done"
    nodes.pass_ms(1_000)
    nodes.put_and_wait(KEY, b"second restart", "n1")
    nodes.reconnect("n3")
    assert_healthy(nodes)
    assert nodes.value(KEY, at="n3") == b"second restart"


def test_at_most_one_of_two_concurrent_restarts_succeeds() -> None:
    nodes = cluster_with_key()
    damage(nodes, "n1", "n2")
    tasks = {node_id: nodes.nodes[node_id].raft.accept_loss() for node_id in ("n1", "n2")}
    for node_id, task_id in tasks.items():
        nodes.wait_for_task(node_id, task_id)
    assert len(restart_sources(nodes)) <= 1
    if not restart_sources(nodes):
        assert accept_loss(nodes, "n1").state == "done"
    nodes.wait_until_recovered()
    assert nodes.value(KEY) == b"v"
    assert_healthy(nodes)


def test_the_meta_group_is_replaced_without_a_node_that_is_down() -> None:
    nodes = cluster_with_key()
    old_meta = nodes.layout.meta
    nodes.cut_off("n1")
    nodes.mark_recovering("n2", (int(old_meta.keyspace_id), 0))
    nodes.pass_ms(6_000)
    assert nodes.nodes["n2"].layout.meta == old_meta
    assert accept_loss(nodes, "n2").state == "done"
    nodes.pass_ms(3_000)
    epoch = create_keyspace(nodes, "x", "n3")
    nodes.reconnect("n1")
    nodes.wait_until(lambda: nodes.nodes["n1"].layout.epoch == epoch)
    assert nodes.value(KEY) == b"v"


def test_a_delayed_restart_request_does_not_disturb_the_restarted_group() -> None:
    nodes = cluster_with_key()
    damage(nodes, "n1", "n2")
    assert accept_loss(nodes, "n1").state == "done"
    assert_healthy(nodes)
    responses: list[object] = []
    for sender, request in list(nodes.sent):
        if isinstance(request.message, RaftRestartRequest):
            nodes.nodes[request.to].raft.handle(sender, request.message, responses.append)
    nodes.run()
    assert responses == [RaftRestartResponse(accepted=False)] * 2


def test_a_group_that_has_a_majority_is_not_restarted_while_it_gains_a_replica() -> None:
    nodes = cluster_with_key()
    apply(nodes, Replace(NodeId("n3"), new_member("n4")))
    nodes.admit("n4")
    for node_id in ("n1", "n2", "n3"):
        nodes.hold(node_id, SnapshotChunkRequest)
    nodes.wait_until(lambda: nodes.groups("n4"))
    assert len(nodes.replicas_of(KEY)) == 4
    damage(nodes, "n1")
    assert accept_loss(nodes, "n1").state == "done"
    assert not nodes.requests_sent(RaftRestartRequest)


def test_a_group_is_not_restarted_without_the_copy_of_a_replica_that_is_up() -> None:
    nodes = cluster_with_key()
    nodes.move_leader(KEY, "n3")
    nodes.hold("n2", RaftBatchRequest)
    nodes.put_and_wait(KEY, b"acknowledged by n1 and n3", "n3")
    damage(nodes, "n1")
    nodes.cut_pairs.add(("n1", "n3"))  # n1 has not noticed this yet.
    assert "did not report it: n3" in accept_loss(nodes, "n1").reason
    assert not nodes.requests_sent(RaftRestartRequest)
