"""Tests that a node recovers after exceeding the maximum downtime while its peers were running."""

import pytest

from dynakv import limits
from dynakv.node.messages.effects import Now
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import MerkleCompareRequest
from tests.support.cluster import Cluster, put_response_of, warm_cluster

DOWNTIME_MS_MAX = 20_000
CONFIG: dict[str, object] = {"downtime_ms_max": DOWNTIME_MS_MAX, "recover_after_ms": 0}


def stop_for(cluster: Cluster, node: str, ms: int) -> None:
    """Stop a node, let the others run for `ms` milliseconds, and restart it."""
    stopped = cluster.nodes.pop(node)
    cluster.unreachable.add(node)
    cluster.pass_ms(ms)
    cluster.unreachable.discard(node)
    cluster.nodes[node] = stopped
    cluster.restart(node)


def recovery_reasons(cluster: Cluster) -> list[str]:
    return [str(event.fields["reason"]) for event in cluster.events if event.event == "recovering"]


def test_a_node_that_was_down_too_long_recovers_and_then_serves_reads() -> None:
    cluster = warm_cluster(config=CONFIG)
    put_response_of(cluster.put(b"k", b"v", w=3))
    cluster.pass_ms(1_000)
    stop_for(cluster, "n2", DOWNTIME_MS_MAX + 2_000)
    cluster.pass_ms(200)
    assert cluster.nodes["n2"].context.store.recovering
    (reason, *_) = recovery_reasons(cluster)
    assert reason.startswith("other nodes ran for 2")
    assert reason.endswith(f"this node was down; the maximum downtime is {DOWNTIME_MS_MAX} ms")
    cluster.pass_ms(20_000)
    assert not cluster.nodes["n2"].context.store.recovering


@pytest.mark.parametrize("runs", [1, 3])
def test_earlier_runs_of_the_peers_count(runs: int) -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(1_000)
    stopped = cluster.nodes.pop("n2")
    cluster.unreachable.add("n2")
    for run in range(runs):
        cluster.pass_ms(DOWNTIME_MS_MAX // runs + 1_500)
        for node in ("n1", "n3"):
            cluster.restart(node, starts=run + 2)
    cluster.unreachable.discard("n2")
    cluster.nodes["n2"] = stopped
    cluster.restart("n2")
    cluster.pass_ms(200)
    assert recovery_reasons(cluster)


def test_a_short_downtime_causes_no_recovery_regardless_of_earlier_uptime() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(2 * DOWNTIME_MS_MAX)
    stop_for(cluster, "n2", DOWNTIME_MS_MAX // 2)
    cluster.pass_ms(2_000)
    assert recovery_reasons(cluster) == []


def test_a_cluster_that_was_completely_switched_off_needs_no_recovery() -> None:
    cluster = warm_cluster(config=CONFIG)
    put_response_of(cluster.put(b"k", b"v", w=3))
    cluster.now = Now(cluster.now.wall_ms + 100 * DOWNTIME_MS_MAX, cluster.now.mono_ms + 10)
    for node in ("n1", "n2", "n3"):
        cluster.nodes[node] = cluster.start(node, starts=2)
    cluster.pass_ms(3_000)
    assert recovery_reasons(cluster) == []
    record = cluster.get(b"k")
    assert record is not None
    assert record.value == b"v"


def test_one_long_running_peer_is_not_enough_to_recover_from() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(1_000)
    for node in ("n2", "n3"):
        cluster.nodes.pop(node)
        cluster.unreachable.add(node)
    cluster.pass_ms(DOWNTIME_MS_MAX + 2_000)
    for node in ("n2", "n3"):
        cluster.unreachable.discard(node)
        cluster.restart(node)
    cluster.pass_ms(2_000)
    assert recovery_reasons(cluster) == []


def test_no_node_recovers_from_a_peer_that_is_itself_recovering() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(1_000)
    cluster.failing["n3", MerkleCompareRequest] = FailureReason.OVERLOADED
    stop_for(cluster, "n2", DOWNTIME_MS_MAX + 2_000)
    stop_for(cluster, "n1", DOWNTIME_MS_MAX + 2_000)
    cluster.pass_ms(1_000)
    assert cluster.nodes["n2"].context.store.recovering
    assert not cluster.nodes["n1"].context.store.recovering


def test_two_nodes_that_were_down_one_after_the_other_do_not_both_recover() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(1_000)
    for gone, back in (("n2", ""), ("n3", "n2")):  # n2 and n3 never run at the same time.
        cluster.nodes.pop(gone)
        cluster.unreachable.add(gone)
        if back:
            cluster.unreachable.discard(back)
            cluster.restart(back)
        cluster.pass_ms(DOWNTIME_MS_MAX + 2_000)
    # Makes n2 get a heartbeat response from n3 first.
    cluster.cut_pairs = {("n3", "n1"), ("n3", "n2")}
    cluster.unreachable.clear()
    cluster.restart("n3")
    cluster.pass_ms(1_000)
    assert recovery_reasons(cluster) == []
    cluster.cut_pairs.clear()
    cluster.pass_ms(1_000)
    assert not cluster.nodes["n2"].context.store.recovering
    assert cluster.nodes["n3"].context.store.recovering
    cluster.pass_ms(20_000)
    assert not cluster.nodes["n3"].context.store.recovering


def test_time_in_a_partition_after_the_restart_does_not_count() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(1_000)
    others = ("n1", "n3")
    cluster.cut_pairs = {pair for node in others for pair in ((node, "n2"), ("n2", node))}
    stop_for(cluster, "n2", DOWNTIME_MS_MAX // 4)
    cluster.pass_ms(DOWNTIME_MS_MAX * 7 // 8)
    for node in others:
        cluster.restart(node)
    cluster.cut_pairs.clear()
    cluster.pass_ms(2_000)
    assert recovery_reasons(cluster) == []


def test_an_idle_node_keeps_its_last_alive_time_current() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(30_000)
    for disk in cluster.disks.values():
        age_ms = cluster.now.wall_ms - disk.hlc_upper_bound_ms
        assert age_ms < DOWNTIME_MS_MAX / 10
    updates_per_s = 1_000 / (DOWNTIME_MS_MAX / limits.membership.ALIVE_MARKS_PER_DOWNTIME)
    cluster.sent.clear()
    cluster.pass_ms(10_000)
    raised = [
        request
        for _, request in cluster.sent
        if type(request.message).__name__ == "RaiseClockBound"
    ]
    assert len(raised) <= 3 * 10 * updates_per_s


def test_a_new_node_has_no_downtime() -> None:
    cluster = Cluster(config=CONFIG)
    cluster.pass_ms(DOWNTIME_MS_MAX + 2_000)
    cluster.nodes["n2"] = cluster.start("n2")
    cluster.disks["n2"].hlc_upper_bound_ms = 0
    cluster.restart("n2", starts=1)
    cluster.pass_ms(2_000)
    assert recovery_reasons(cluster) == []
