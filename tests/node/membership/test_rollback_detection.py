"""A node that comes back without what it had acknowledged is found out, and makes up for it."""

from dynakv import limits
from dynakv.core.store.operations import PutMetadata
from dynakv.node.messages.membership import PeerHeartbeatRequest
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaReadResponse
from tests.support.cluster import Cluster, Disk, put_response_of, warm_cluster

KNOBS = {"recover_after_ms": 500, "repair_pause_ms": 0, "cache_bytes_max": 0}


def filled() -> Cluster:
    cluster = warm_cluster(config=KNOBS)
    for i in range(40):
        put_response_of(cluster.put(b"%d" % i, b"v"))
    cluster.pass_ms(1_500)  # what is remembered of peers is on disk
    return cluster


def recovering(cluster: Cluster, node: str) -> int:
    return len(cluster.nodes[node].context.store.recovering)


def copy_of(disk: Disk) -> Disk:
    copied = Disk()
    copied.rows, copied.metadata = dict(disk.rows), dict(disk.metadata)
    copied.hlc_upper_bound_ms, copied.commits = disk.hlc_upper_bound_ms, disk.commits
    return copied


def test_a_healthy_restart_is_no_reason_for_doubt() -> None:
    cluster = filled()
    for _ in range(3):
        cluster.restart("n2")
        cluster.pass_ms(1_000)
        assert recovering(cluster, "n2") == 0
        assert not any(
            cluster.nodes["n1"].context.peers[n].suspected_rollback for n in cluster.nodes
        )


def test_an_emptied_directory_recovers_before_it_answers() -> None:
    cluster = filled()
    cluster.disks["n2"] = Disk()
    cluster.restart("n2")
    cluster.pass_ms(300)
    assert recovering(cluster, "n2") == 64
    cluster.pass_ms(10_000)
    assert recovering(cluster, "n2") == 0
    assert cluster.data_rows("n2").keys() == cluster.data_rows("n1").keys()


def test_a_directory_that_was_set_back_recovers() -> None:
    cluster = filled()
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
    assert recovering(cluster, "n2") == 0  # it has made up for that


def test_peers_remember_across_their_own_restarts() -> None:
    cluster = filled()
    cluster.disks["n2"] = Disk()
    for node in ("n1", "n3", "n2"):
        cluster.restart(node)
    cluster.pass_ms(500)
    assert recovering(cluster, "n2") == 64


def test_answers_of_a_new_life_count_only_when_it_has_answered_for_the_last() -> None:
    cluster = filled()
    cluster.hold_disk("n2")  # it will admit nothing for the moment
    cluster.disks["n2"] = Disk()
    cluster.nodes["n2"] = cluster.start("n2")
    cluster.hold_disk("n2")
    cluster.pass_ms(200)
    context = cluster.nodes["n1"].context
    assert context.peers["n2"].suspected_rollback
    heard: list[object] = []
    placement = context.topology.by_name["default"]
    load = ReplicaReadRequest(placement.keyspace_id, placement.epoch, [b"1"])
    cluster.held_disks.pop("n2")
    context.runtime.send_request("n2", load, cluster.now.mono_ms + 1_000, heard.append)
    cluster.run()
    assert heard
    assert not isinstance(heard[0], ReplicaReadResponse)


def test_what_is_remembered_is_one_small_write_a_second() -> None:
    cluster = filled()
    cluster.sent.clear()
    cluster.pass_ms(3_000)
    writes = [ask for node, ask in cluster.sent if isinstance(ask.message, PutMetadata)]
    assert len(writes) <= 9


def test_a_life_that_ended_before_it_was_on_disk_has_lost_nothing() -> None:
    cluster = filled()
    cluster.hold_disk("n2")
    cluster.nodes["n2"] = cluster.start("n2", starts=2)  # heard of, and gone before its first write
    cluster.pass_ms(1_500)
    cluster.restart("n2", starts=3)
    cluster.pass_ms(1_500)
    assert recovering(cluster, "n2") == 0


def test_many_lives_that_no_peer_saw_are_no_reason_for_doubt() -> None:
    cluster = filled()
    cluster.unreachable |= set(cluster.nodes)
    for start in range(2, 2 * limits.membership.RUNS_KEPT):
        for node in cluster.nodes:
            cluster.restart(node, starts=start)
        cluster.pass_ms(10)
    cluster.unreachable.clear()
    cluster.pass_ms(3_000)
    assert [recovering(cluster, node) for node in cluster.nodes] == [0, 0, 0]


def restart_all(cluster: Cluster, *nodes: str) -> None:
    """Begin more lives of these nodes than they remember, each heard by whoever is reachable."""
    for start in range(2, limits.membership.RUNS_KEPT + 4):
        for node in nodes:
            cluster.restart(node, starts=start)
        cluster.pass_ms(50)


def test_lives_that_peers_knew_longer_ago_than_the_list_goes_are_no_reason_for_doubt() -> None:
    cluster = filled()
    restart_all(cluster, "n1", "n2", "n3")  # too soon for any to remember durably what it heard
    cluster.pass_ms(3_000)
    assert [recovering(cluster, node) for node in cluster.nodes] == [0, 0, 0]
    cluster.unreachable.add("n3")
    restart_all(cluster, "n1", "n2")
    cluster.unreachable.clear()
    cluster.pass_ms(3_000)
    assert [recovering(cluster, node) for node in cluster.nodes] == [0, 0, 0]


def test_a_directory_that_was_set_back_recovers_however_often_it_was_started() -> None:
    cluster = filled()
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


def tell(cluster: Cluster, sender: str, *sequences: int) -> None:
    """Let a node tell n2 how far it heard another life of n2; then a second passes."""
    context = cluster.nodes[sender].context
    layout, now = context.topology.layout, cluster.now
    for sequence in sequences:
        beat = PeerHeartbeatRequest(
            layout.cluster_id, layout.digest(), now.wall_ms, "", layout.epoch, 77, sequence
        )
        context.runtime.send_request("n2", beat, now.mono_ms + 1_000, lambda _: None)
    cluster.run()
    cluster.pass_ms(limits.membership.DUPLICATE_EVIDENCE_GAP_MS)


def test_a_life_that_goes_on_is_a_second_process_and_ends_this_one() -> None:
    cluster = filled()
    tell(cluster, "n1", 10_000)
    cluster.pass_ms(10_000)
    assert recovering(cluster, "n2") == 0  # as if that life were over
    for sequence in (20_000, 30_000):
        tell(cluster, "n1", sequence)
        assert not cluster.halted
    tell(cluster, "n1", 40_000)
    assert list(cluster.halted) == ["n2"]
    assert "another process runs as node n2: n1 hears it" in cluster.halted["n2"]


def test_a_second_process_is_seen_however_often_this_node_was_started() -> None:
    """What it commits on an empty directory is less than this node had before its oldest life."""
    cluster = filled()
    restart_all(cluster, "n2")
    for sequence in (1, 2, 3):
        tell(cluster, "n1", sequence)
        assert not cluster.halted
    tell(cluster, "n1", 4)
    assert list(cluster.halted) == ["n2"]


def test_a_life_that_ended_ends_nothing_however_far_each_peer_had_heard_it() -> None:
    cluster = filled()
    for _ in range(3):
        for sender, sequence in (("n1", 10_000), ("n3", 20_000)):
            tell(cluster, sender, sequence)
    tell(cluster, "n1", *range(10_001, 10_020))  # frames that were under way come all at once
    tell(cluster, "n1", 10_019)
    assert not cluster.halted
