"""Tests that Raft replicas find differences between their records, and report no false ones."""

from random import Random

import pytest

from dynakv import limits
from dynakv.core.record import make_record
from dynakv.core.statemachine.schema import (
    data_keyspace,
    log_keyspace,
    session_keyspace,
    state_keyspace,
)
from dynakv.core.store.operations import ScanRecords
from dynakv.node.state.problems import ProblemKind
from dynakv.node.state.tasks import TaskStatus
from tests.support.raft_cluster import RaftNodes

KEY = b"k"


def cluster_with_keys(count: int = 3, nodes: int = 3, **config: object) -> RaftNodes:
    cluster = RaftNodes(nodes=nodes, groups=1, config={"repair_page_rows": 2, **config})
    for key in (KEY, *(b"%02d" % i for i in range(count))):
        cluster.put(key, b"v")
    cluster.pass_ms(300)
    return cluster


def make_stale(nodes: RaftNodes, node_id: str, value: bytes = b"stale") -> None:
    """Replace a row with another one that has a valid checksum."""
    keyspace = data_keyspace(nodes.keyspace_id, nodes.member(node_id, KEY).state.generation)
    nodes.disks[node_id].rows[keyspace, 0, KEY] = make_record(KEY, value, 0, 1, 1)


def start_repair(nodes: RaftNodes, at: str) -> int:
    (task_id,) = nodes.nodes[at].repair(nodes.keyspace_id, None, nodes.clock_of(at))
    return task_id


def repair(nodes: RaftNodes, at: str = "n1") -> TaskStatus:
    return nodes.wait_for_task(at, start_repair(nodes, at))


def problems(nodes: RaftNodes, node_id: str) -> list[ProblemKind]:
    return [problem.kind for problem in nodes.nodes[node_id].context.problems.current()]


def findings(nodes: RaftNodes) -> list[str]:
    return [entry.event for entry in nodes.events if entry.event.startswith("raft_replica")]


def test_a_check_reads_all_rows_of_every_member_with_their_values() -> None:
    nodes = cluster_with_keys()
    nodes.sent.clear()
    assert repair(nodes, nodes.followers(KEY)[0]).state == "done"
    nodes.pass_ms(300)
    keyspace = nodes.keyspace_id
    expected = {keyspace, session_keyspace(keyspace, 0), log_keyspace(keyspace)}
    for node_id in nodes.nodes:
        scans = [request.message for sender, request in nodes.sent if sender == node_id]
        read = {s.keyspace for s in scans if isinstance(s, ScanRecords) and not s.keys_only}
        assert read >= {*expected, state_keyspace(keyspace)}


def test_the_scrub_finds_a_corrupt_row_that_no_client_reads() -> None:
    nodes = cluster_with_keys(scrub_interval_ms=2_000)
    victim = nodes.followers(KEY)[0]
    nodes.corrupt_row(victim, KEY)
    nodes.wait_until(lambda: nodes.salvages)
    nodes.pass_ms(100)
    nodes.wait_until_recovered()
    assert repair(nodes).state == "done"


@pytest.mark.parametrize("is_leader", [True, False])
def test_the_scrub_rebuilds_a_replica_that_differs_from_a_majority(is_leader: bool) -> None:
    nodes = cluster_with_keys(scrub_interval_ms=2_000)
    victim = nodes.leader(KEY) if is_leader else nodes.followers(KEY)[0]
    make_stale(nodes, victim)
    nodes.wait_until(lambda: nodes.nodes[victim].status().recovering_raft_groups)
    assert nodes.nodes[victim].context.store.raft_recovering
    assert problems(nodes, victim) == [ProblemKind.RECOVERING]
    assert repair(nodes, victim).state == "failed"
    nodes.wait_until_recovered()
    assert repair(nodes, victim).state == "done"
    assert findings(nodes) == ["raft_replica_diverged"]
    nodes.move_leader(KEY, victim)
    assert nodes.value(KEY) == b"v"


def test_a_difference_without_a_majority_is_an_alarm_until_the_third_replica_returns(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits.raft, "ALARM_RECHECK_MS", 2_000)
    monkeypatch.setattr(limits.raft, "CHECK_MISSES_MAX", 5)
    nodes = cluster_with_keys()
    leader, (victim, away) = nodes.leader(KEY), nodes.followers(KEY)
    make_stale(nodes, victim)
    nodes.cut_off(away)
    assert f"differ from those on {victim}" in repair(nodes, leader).reason
    nodes.pass_ms(500)
    for node_id in (leader, victim):
        assert problems(nodes, node_id) == [ProblemKind.REPLICAS_DIVERGE]
    nodes.reconnect(away)
    nodes.wait_until(lambda: not problems(nodes, leader) + problems(nodes, victim))
    nodes.wait_until_recovered()
    assert findings(nodes).count("raft_replica_diverged") == 1
    assert repair(nodes).state == "done"


def test_an_operator_ends_an_alarm_of_two_replicas_by_discarding_one() -> None:
    nodes = cluster_with_keys(nodes=2)
    make_stale(nodes, "n2")
    assert repair(nodes, "n2").state == "failed"
    assert nodes.wait_for_task("n2", nodes.nodes["n2"].raft.accept_loss()).state == "done"
    nodes.wait_until_recovered()
    assert repair(nodes).state == "done"
    assert nodes.value(KEY) == b"v"
    assert not problems(nodes, "n1")


def test_a_repair_fails_while_a_replica_cannot_be_compared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.raft, "CHECK_MISSES_MAX", 5)
    nodes = cluster_with_keys()
    away = nodes.followers(KEY)[0]
    nodes.cut_off(away)
    assert f"no hash from {away}" in repair(nodes, nodes.leader(KEY)).reason
    assert "no leader" in repair(nodes, away).reason
    assert not findings(nodes)


def test_writes_expiry_and_leader_changes_during_a_check_cause_no_difference() -> None:
    nodes = cluster_with_keys(30, raft_expiry_interval_ms=1, repair_pause_ms=30)
    random = Random(1)
    for _ in range(3):
        for i in range(20):
            nodes.put(b"ttl%02d" % i, b"v", ttls_ms=[100 + 40 * i])
        task_id = start_repair(nodes, "n1")
        for step in range(20):
            # The members see the same commands at different positions of their scans.
            slow = nodes.followers(KEY)[0]
            nodes.hold_disk(slow)
            for _ in range(3):
                key = b"%02d" % random.randrange(40)
                nodes.put(key, random.choice([None, b"%d" % step]), at=nodes.leader(KEY))
                nodes.pass_ms(20)
            nodes.release_disk(slow)
            if step == 5:
                nodes.move_leader(KEY, slow)
        assert nodes.wait_for_task("n1", task_id).reason == ""
    assert not findings(nodes)
