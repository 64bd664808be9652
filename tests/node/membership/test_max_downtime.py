"""Who was away for longer than the horizon rebuilds; time in which nobody ran does not count."""

import pytest

from dynakv import limits
from dynakv.node.messages.effects import Now
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import MerkleCompareRequest
from tests.support.cluster import Cluster, put_response_of, warm_cluster

HORIZON_MS = 20_000
CONFIG: dict[str, object] = {"downtime_ms_max": HORIZON_MS, "recover_after_ms": 0}


def let_run(cluster: Cluster, node: str, ms: int) -> None:
    """Let time pass while a node is off."""
    away = cluster.nodes.pop(node)
    cluster.unreachable.add(node)
    cluster.pass_ms(ms)
    cluster.unreachable.discard(node)
    cluster.nodes[node] = away
    cluster.restart(node)


def told(cluster: Cluster) -> list[str]:
    return [str(note.fields["reason"]) for note in cluster.events if note.event == "recovering"]


def test_a_node_that_the_others_ran_without_for_too_long_rebuilds_and_then_answers() -> None:
    cluster = warm_cluster(config=CONFIG)
    put_response_of(cluster.put(b"k", b"v", w=3))
    cluster.pass_ms(1_000)
    let_run(cluster, "n2", HORIZON_MS + 2_000)
    cluster.pass_ms(200)
    assert cluster.nodes["n2"].context.store.recovering
    (why, *_) = told(cluster)
    assert why.startswith("the others ran 2")
    assert why.endswith(f"ms without it, the horizon is {HORIZON_MS}")
    cluster.pass_ms(20_000)
    assert not cluster.nodes["n2"].context.store.recovering


@pytest.mark.parametrize("lives", [1, 3])
def test_the_peers_former_lives_count(lives: int) -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(1_000)
    away = cluster.nodes.pop("n2")
    cluster.unreachable.add("n2")
    for life in range(lives):
        cluster.pass_ms(HORIZON_MS // lives + 1_500)
        for node in ("n1", "n3"):
            cluster.restart(node, starts=life + 2)
    cluster.unreachable.discard("n2")
    cluster.nodes["n2"] = away
    cluster.restart("n2")
    cluster.pass_ms(200)
    assert told(cluster)


def test_a_shorter_absence_is_no_reason_however_long_all_ran_before() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(2 * HORIZON_MS)
    let_run(cluster, "n2", HORIZON_MS // 2)
    cluster.pass_ms(2_000)
    assert told(cluster) == []


def test_a_cluster_that_was_switched_off_as_a_whole_goes_on() -> None:
    cluster = warm_cluster(config=CONFIG)
    put_response_of(cluster.put(b"k", b"v", w=3))
    cluster.now = Now(cluster.now.wall_ms + 100 * HORIZON_MS, cluster.now.mono_ms + 10)
    for node in ("n1", "n2", "n3"):
        cluster.nodes[node] = cluster.start(node, starts=2)
    cluster.pass_ms(3_000)
    assert told(cluster) == []
    record = cluster.get(b"k")
    assert record is not None
    assert record.value == b"v"


def test_one_long_runner_is_not_enough_to_rebuild_from() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(1_000)
    for node in ("n2", "n3"):
        cluster.nodes.pop(node)
        cluster.unreachable.add(node)
    cluster.pass_ms(HORIZON_MS + 2_000)
    for node in ("n2", "n3"):
        cluster.unreachable.discard(node)
        cluster.restart(node)
    cluster.pass_ms(2_000)
    assert told(cluster) == []


def test_nobody_rebuilds_from_a_node_that_rebuilds_itself() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(1_000)
    cluster.failing["n3", MerkleCompareRequest] = FailureReason.OVERLOADED
    let_run(cluster, "n2", HORIZON_MS + 2_000)
    let_run(cluster, "n1", HORIZON_MS + 2_000)
    cluster.pass_ms(1_000)
    assert cluster.nodes["n2"].context.store.recovering
    assert not cluster.nodes["n1"].context.store.recovering


def test_two_that_were_away_one_after_the_other_do_not_both_rebuild() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(1_000)
    for gone, back in (("n2", ""), ("n3", "n2")):  # n2 and n3 never run at the same time
        cluster.nodes.pop(gone)
        cluster.unreachable.add(gone)
        if back:
            cluster.unreachable.discard(back)
            cluster.restart(back)
        cluster.pass_ms(HORIZON_MS + 2_000)
    cluster.cut_pairs = {("n3", "n1"), ("n3", "n2")}  # so that n3 is judged before it judges
    cluster.unreachable.clear()
    cluster.restart("n3")
    cluster.pass_ms(1_000)
    assert told(cluster) == []
    cluster.cut_pairs.clear()
    cluster.pass_ms(1_000)
    assert not cluster.nodes["n2"].context.store.recovering
    assert cluster.nodes["n3"].context.store.recovering
    cluster.pass_ms(20_000)
    assert not cluster.nodes["n3"].context.store.recovering


def test_what_peers_ran_while_this_node_was_back_and_cut_off_does_not_count() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(1_000)
    others = ("n1", "n3")
    cluster.cut_pairs = {pair for node in others for pair in ((node, "n2"), ("n2", node))}
    let_run(cluster, "n2", HORIZON_MS // 4)
    cluster.pass_ms(HORIZON_MS * 7 // 8)
    for node in others:
        cluster.restart(node)
    cluster.cut_pairs.clear()
    cluster.pass_ms(2_000)
    assert told(cluster) == []


def test_an_idle_node_keeps_its_mark_young() -> None:
    cluster = warm_cluster(config=CONFIG)
    cluster.pass_ms(30_000)
    for disk in cluster.disks.values():
        age_ms = cluster.now.wall_ms - disk.hlc_upper_bound_ms
        assert age_ms < HORIZON_MS / 10
    marks_per_s = 1_000 / (HORIZON_MS / limits.membership.ALIVE_MARKS_PER_DOWNTIME)
    cluster.sent.clear()
    cluster.pass_ms(10_000)
    raised = [ask for _, ask in cluster.sent if type(ask.message).__name__ == "RaiseClockBound"]
    assert len(raised) <= 3 * 10 * marks_per_s


def test_a_new_node_was_never_away() -> None:
    cluster = Cluster(config=CONFIG)
    cluster.pass_ms(HORIZON_MS + 2_000)
    cluster.nodes["n2"] = cluster.start("n2")
    cluster.disks["n2"].hlc_upper_bound_ms = 0
    cluster.restart("n2", starts=1)
    cluster.pass_ms(2_000)
    assert told(cluster) == []
