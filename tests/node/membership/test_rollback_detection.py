"""Tests that a node that restarts without its acknowledged data is detected and recovers."""

import pytest

from dynakv import limits
from dynakv.core.store.operations import PutMetadata
from dynakv.core.topology.layout import Mode
from dynakv.node.messages.client import GetRequest
from dynakv.node.messages.membership import PeerHeartbeatRequest
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaReadResponse
from tests.support.cluster import Cluster, Disk, failure_of, put_response_of, warm_cluster

CONFIG = {"recover_after_ms": 500, "repair_pause_ms": 0, "cache_bytes_max": 0}


def cluster_with_keys() -> Cluster:
    cluster = warm_cluster(config=CONFIG)
    for i in range(40):
        put_response_of(cluster.put(b"%d" % i, b"v"))
    cluster.pass_ms(1_500)  # The last seen commits are now on disk.
    return cluster


def recovering(cluster: Cluster, node: str) -> int:
    return len(cluster.nodes[node].context.store.recovering)


def copy_of(disk: Disk) -> Disk:
    copied = Disk()
    copied.rows.update(disk.rows)
    copied.metadata = dict(disk.metadata)
    copied.hlc_upper_bound_ms, copied.commits = disk.hlc_upper_bound_ms, disk.commits
    return copied


def test_a_healthy_restart_causes_no_recovery() -> None:
    cluster = cluster_with_keys()
    for _ in range(3):
        cluster.restart("n2")
        cluster.pass_ms(1_000)
        assert recovering(cluster, "n2") == 0
        assert not any(
            cluster.nodes["n1"].context.peers[n].suspected_rollback for n in cluster.nodes
        )


def test_a_wiped_directory_recovers_before_it_serves_reads() -> None:
    cluster = cluster_with_keys()
    cluster.disks["n2"] = Disk()
    cluster.restart("n2")
    cluster.pass_ms(300)
    assert recovering(cluster, "n2") == 64
    cluster.pass_ms(10_000)
    assert recovering(cluster, "n2") == 0
    assert cluster.data_rows("n2").keys() == cluster.data_rows("n1").keys()


@pytest.mark.parametrize("mode", [Mode.LEADERLESS, Mode.RAFT])
def test_two_wiped_nodes_form_no_quorum_if_the_seed_fails_after_their_join(mode: Mode) -> None:
    cluster = Cluster(3, groups=1, mode=mode, config=CONFIG)
    cluster.pass_ms(2_500)
    put_response_of(cluster.put(b"k", b"v"))
    cluster.pass_ms(1_500)
    seed = cluster.nodes.pop("n3")
    for name in ("n1", "n2"):
        cluster.disks[name] = Disk()
        node = cluster.nodes[name] = cluster.start(name, starts=2)
        last_seen = seed.member_views()[name].last_seen
        node.rollback_detector.check_join_response("n3", last_seen, seed.layout.epoch)
    cluster.pass_ms(5_000)
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.pass_ms(5_000)
    failure_of(cluster.responses_to(call))  # The key must not be reported as absent.


def test_a_rolled_back_directory_recovers() -> None:
    cluster = cluster_with_keys()
    image = copy_of(cluster.disks["n2"])
    put_response_of(cluster.put(b"later", b"v"))
    cluster.pass_ms(1_500)
    cluster.disks["n2"] = image
    cluster.restart("n2")
    cluster.pass_ms(300)
    assert recovering(cluster, "n2") == 64
    cluster.pass_ms(10_000)
    assert recovering(cluster, "n2") == 0
    assert set(cluster.rows(b"later")) == {"n1", "n2", "n3"}
    cluster.restart("n2")
    cluster.pass_ms(1_000)
    assert recovering(cluster, "n2") == 0  # The loss has already been handled.


def test_last_seen_commits_survive_a_restart_of_the_peers() -> None:
    cluster = cluster_with_keys()
    cluster.disks["n2"] = Disk()
    for node in ("n1", "n3", "n2"):
        cluster.restart(node)
    cluster.pass_ms(500)
    assert recovering(cluster, "n2") == 64


def test_responses_of_a_new_run_count_only_after_it_confirmed_the_last_commit() -> None:
    cluster = cluster_with_keys()
    cluster.hold_disk("n2")  # n2 cannot record the loss yet.
    cluster.disks["n2"] = Disk()
    cluster.nodes["n2"] = cluster.start("n2")
    cluster.hold_disk("n2")
    cluster.pass_ms(200)
    context = cluster.nodes["n1"].context
    assert context.peers["n2"].suspected_rollback
    responses: list[object] = []
    placement = context.topology.by_name["default"]
    load = ReplicaReadRequest(placement.keyspace_id, placement.epoch, [b"1"])
    cluster.held_disks.pop("n2")
    context.runtime.send_request("n2", load, cluster.now.mono_ms + 1_000, responses.append)
    cluster.run()
    assert responses
    assert not isinstance(responses[0], ReplicaReadResponse)


def test_last_seen_commits_cost_one_small_write_per_second() -> None:
    cluster = cluster_with_keys()
    cluster.sent.clear()
    cluster.pass_ms(3_000)
    writes = [request for node, request in cluster.sent if isinstance(request.message, PutMetadata)]
    assert len(writes) <= 9


def test_a_run_that_ended_before_it_was_persisted_has_lost_nothing() -> None:
    cluster = cluster_with_keys()
    cluster.hold_disk("n2")
    # Peers see this run, but it ends before its first write.
    cluster.nodes["n2"] = cluster.start("n2", starts=2)
    cluster.pass_ms(1_500)
    cluster.restart("n2", starts=3)
    cluster.pass_ms(1_500)
    assert recovering(cluster, "n2") == 0


def test_many_runs_that_no_peer_saw_cause_no_recovery() -> None:
    cluster = cluster_with_keys()
    cluster.unreachable |= set(cluster.nodes)
    for start in range(2, 2 * limits.membership.RUNS_KEPT):
        for node in cluster.nodes:
            cluster.restart(node, starts=start)
        cluster.pass_ms(10)
    cluster.unreachable.clear()
    cluster.pass_ms(3_000)
    assert [recovering(cluster, node) for node in cluster.nodes] == [0, 0, 0]


def restart_all(cluster: Cluster, *nodes: str) -> None:
    """Restart the nodes more than `RUNS_KEPT` times. Reachable peers see every run."""
    for start in range(2, limits.membership.RUNS_KEPT + 4):
        for node in nodes:
            cluster.restart(node, starts=start)
        cluster.pass_ms(50)


@pytest.mark.slow
def test_reports_about_evicted_runs_cause_no_recovery() -> None:
    cluster = cluster_with_keys()
    # The runs are too short for any node to persist its last seen commits.
    restart_all(cluster, "n1", "n2", "n3")
    cluster.pass_ms(3_000)
    assert [recovering(cluster, node) for node in cluster.nodes] == [0, 0, 0]
    cluster.unreachable.add("n3")
    restart_all(cluster, "n1", "n2")
    cluster.unreachable.clear()
    cluster.pass_ms(3_000)
    assert [recovering(cluster, node) for node in cluster.nodes] == [0, 0, 0]


def test_a_rolled_back_directory_recovers_even_after_many_restarts() -> None:
    cluster = cluster_with_keys()
    restart_all(cluster, "n2")
    image = copy_of(cluster.disks["n2"])
    put_response_of(cluster.put(b"later", b"v"))
    cluster.pass_ms(1_500)
    cluster.disks["n2"] = image
    cluster.unreachable |= set(cluster.nodes)
    restart_all(cluster, "n2")
    assert recovering(cluster, "n2") == 0
    cluster.unreachable.clear()
    cluster.pass_ms(300)
    assert recovering(cluster, "n2") == 64


def send_reports(cluster: Cluster, sender: str, *sequences: int) -> None:
    """Send n2 reports about another run of n2, then wait for the duplicate evidence gap."""
    context = cluster.nodes[sender].context
    layout, now = context.topology.layout, cluster.now
    for sequence in sequences:
        heartbeat = PeerHeartbeatRequest(
            layout.cluster_id, layout.digest(), now.wall_ms, "", layout.epoch, 77, sequence
        )
        context.runtime.send_request("n2", heartbeat, now.mono_ms + 1_000, lambda _: None)
    cluster.run()
    cluster.pass_ms(limits.membership.DUPLICATE_EVIDENCE_GAP_MS)


def test_progress_of_another_run_halts_this_process() -> None:
    cluster = cluster_with_keys()
    send_reports(cluster, "n1", 10_000)
    cluster.pass_ms(10_000)
    assert recovering(cluster, "n2") == 0  # n2 has recovered, as it would if that run had ended.
    for sequence in (20_000, 30_000):
        send_reports(cluster, "n1", sequence)
        assert not cluster.halted
    send_reports(cluster, "n1", 40_000)
    assert list(cluster.halted) == ["n2"]
    assert "another process runs as node n2, according to n1" in cluster.halted["n2"]


def test_a_duplicate_process_is_detected_even_after_many_restarts() -> None:
    """On an empty directory, its commits are numbered below the start of the oldest listed run."""
    cluster = cluster_with_keys()
    restart_all(cluster, "n2")
    for sequence in (1, 2, 3):
        send_reports(cluster, "n1", sequence)
        assert not cluster.halted
    send_reports(cluster, "n1", 4)
    assert list(cluster.halted) == ["n2"]


def test_reports_about_an_ended_run_do_not_halt_the_node() -> None:
    cluster = cluster_with_keys()
    for _ in range(3):
        for sender, sequence in (("n1", 10_000), ("n3", 20_000)):
            send_reports(cluster, sender, sequence)
    send_reports(cluster, "n1", *range(10_001, 10_020))  # Delayed frames arrive all at once.
    send_reports(cluster, "n1", 10_019)
    assert not cluster.halted
