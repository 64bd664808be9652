"""Tests for the health, the summary line and the node reports of `dynakv-admin status`."""

import json

import pytest

from dynakv.cli.admin.status.key_counts import KeyCount
from dynakv.cli.admin.status.render import format_json, format_table
from dynakv.node.state.problems import ProblemKind
from dynakv.reports.cluster import SUMMARY_CHARACTERS_MAX, ClusterStatus, Health, build_status
from dynakv.reports.replies import NOT_A_CLIENT_PORT, ClusterReplies, NodeReply
from dynakv.v1 import node_status_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.support.admin_nodes import cluster_replies, healthy, state, status

TIMED_OUT = NodeReply(error="no answer within 1.2 s")


def status_with(**changes: NodeReply) -> ClusterStatus:
    """Return the status of three healthy nodes, with the given nodes' replies replaced."""
    replies = healthy()
    replies |= {f"{name}:1": reply for name, reply in changes.items()}
    return build_status(cluster_replies(replies))


def test_three_nodes_without_problems_are_healthy() -> None:
    result = status_with()
    assert result.summary == "HEALTHY - 3 of 3 nodes up; all replicas of every key are up"
    assert result.layout_agreement == "layout epoch 1 on 3 of 3 nodes"
    assert (result.health, result.exit_code, result.problems) == (Health.HEALTHY, 0, [])


def test_an_unresponsive_node_is_down_even_if_its_peers_report_it_up() -> None:
    result = status_with(n3=TIMED_OUT)
    assert result.summary == "DEGRADED - 1 of 3 nodes down; every key still has a quorum"
    assert result.layout_agreement == "layout epoch 1 on 2 of 3 nodes"
    assert result.exit_code == 2
    assert (result.nodes[2].state, result.nodes[2].error) == ("down", "no answer within 1.2 s")
    assert result.nodes[2].database_bytes is None


def test_an_unresponsive_node_is_shown_with_the_newest_statistics_that_any_node_has() -> None:
    replies = healthy() | {"n3:1": TIMED_OUT}
    for address, age_ms, rate in (("n1:1", 9_000, 5), ("n2:1", 2_000, 1_200)):
        ring = replies[address].state
        assert ring is not None
        stats = ring.members[2].stats
        stats.age_ms, stats.epoch, stats.requests_per_s = age_ms, 1, rate
        stats.disk_used_bytes, stats.disk_free_bytes = 3 << 20, 1 << 30
    result = build_status(cluster_replies(replies))
    assert format_table(result, color=False).endswith(
        "- n3 reported through gossip 2s ago: layout epoch 1, 1,200 requests/s, 3.0 MiB of data,"
        " 1.0 GiB free"
    )
    nodes = json.loads(format_json(result))["nodes"]
    assert (nodes[0]["stats"], nodes[2]["stats"]["age_ms"]) == (None, 2_000)


def test_one_of_five_down_leaves_every_key_a_quorum() -> None:
    replies = healthy(5) | {"n4:1": TIMED_OUT}
    result = build_status(cluster_replies(replies))
    assert result.summary == "DEGRADED - 1 of 5 nodes down; every key still has a quorum"


def test_lost_quorums_are_unavailable_with_the_percentage_of_keys() -> None:
    result = status_with(n2=TIMED_OUT, n3=TIMED_OUT)
    text = "UNAVAILABLE - 2 of 3 nodes down; 100 % of keys have no write quorum and no read quorum"
    assert result.summary == text
    assert result.exit_code == 3


def test_the_health_is_unknown_if_no_node_responds() -> None:
    result = build_status(
        ClusterReplies(["a:1", "b:2"], {"a:1": TIMED_OUT, "b:2": TIMED_OUT}, 1_200)
    )
    assert (result.health, result.exit_code) == (Health.UNKNOWN, 4)
    assert result.summary == (
        "UNKNOWN - none of the 2 endpoints answered within 1.2 s; tried a:1, b:2"
    )
    assert format_table(result, color=False) == result.summary


def test_a_peer_port_is_distinguished_from_a_timeout() -> None:
    replies = {"a:1": NodeReply(error=NOT_A_CLIENT_PORT), "b:2": TIMED_OUT}
    summary = build_status(ClusterReplies(["a:1", "b:2"], replies, 1_200)).summary
    assert summary.startswith("UNKNOWN - a:1 answered, but is not a client port (if it is")


@pytest.mark.parametrize(
    ("reply", "problem"),
    [
        (status("n2", problems={"from_a_newer_version": "has a problem"}), "has a problem"),
        (status("n2", store=None), "has stopped its storage engine after an error"),
        (
            status("n2", load=pb.LoadStatus(client_keys=15_000, client_keys_max=20_000)),
            "is at 75 % of its limit of pending keys",
        ),
    ],
)
def test_a_problem_that_a_node_reports_degrades_the_cluster(
    reply: pb.GetNodeStatusResponse, problem: str
) -> None:
    result = status_with(n2=NodeReply(state(3, "n2"), reply, 1.0))
    assert result.health is Health.DEGRADED
    assert result.problems == [f"n2 {problem}"]
    summary = f"3 of 3 nodes up; all replicas of every key are up; n2 {problem}"
    assert result.summary.endswith(summary)


def hint_statuses(*hints: tuple[str, int]) -> list[pb.HintStatus]:
    return [pb.HintStatus(node_id=node, rows=rows, bytes=90 * rows) for node, rows in hints]


def test_hints_are_summed_per_target_node() -> None:
    n1, n2 = status("n1"), status("n2")
    n1.hints.extend(hint_statuses(("n3", 1_000)))
    n2.hints.extend(hint_statuses(("n1", 1), ("n3", 284)))
    result = status_with(
        n1=NodeReply(state(3, "n1"), n1, 1.0), n2=NodeReply(state(3, "n2"), n2, 1.0), n3=TIMED_OUT
    )
    assert result.summary == (
        "DEGRADED - 1 of 3 nodes down; every key still has a quorum;"
        " 1 hint pending for n1, 1,284 hints pending for n3"
    )
    table = format_table(result, color=False)
    assert "- n1 stores 1,000 hints for n3 (87.9 KiB)" in table
    assert "- n2 stores 1 hint for n1 (90 B)" in table
    assert json.loads(format_json(result))["nodes"][0]["hints"] == [
        {"node": "n3", "rows": 1_000, "bytes": 90_000, "age_ms": None}
    ]


def test_the_age_of_hints_is_shown_if_it_is_known() -> None:
    n1 = status("n1")
    n1.hints.extend(hint_statuses(("n3", 5)))
    n1.hints[0].age_ms = 125_000
    result = status_with(n1=NodeReply(state(3, "n1"), n1, 1.0))
    assert result.nodes[0].notes == ["stores 5 hints for n3 (450 B, up to 2m05s old)"]


def test_a_down_node_is_shown_with_its_downtime_and_the_maximum() -> None:
    n1, n2 = status("n1", downtime_ms_max=864_000_000), status("n2", downtime_ms_max=864_000_000)
    n1.peers.append(pb.PeerStatus(node_id="n3", silent_ms=90_000))
    n2.peers.append(pb.PeerStatus(node_id="n3", silent_ms=60_000))
    result = status_with(
        n1=NodeReply(state(3, "n1"), n1, 1.0), n2=NodeReply(state(3, "n2"), n2, 1.0), n3=TIMED_OUT
    )
    note = (
        "- n3 has been down for 1m00s; if it stays down for more than 10d, it must rebuild its data"
    )
    assert format_table(result, color=False).endswith(note)


def test_a_gossip_state_other_than_alive_is_a_note() -> None:
    first, second = state(3, "n1"), state(3, "n2")
    first.members[2].gossip = ring_pb2.GOSSIP_STATE_SUSPECT
    result = status_with(
        n1=NodeReply(first, status("n1"), 1.0), n2=NodeReply(second, status("n2"), 1.0)
    )
    assert result.nodes[2].notes == ["is suspect according to n1, alive according to n2 (gossip)"]
    assert result.nodes[0].notes == []


def test_merkle_tree_drift_is_a_note() -> None:
    result = status_with(n2=NodeReply(state(3, "n2"), status("n2", tree_drifts=2), 1.0))
    assert result.nodes[1].notes == [
        "has found Merkle trees that did not match its rows since it started: 2"
    ]


def test_under_replicated_versions_are_a_note() -> None:
    counters = {"under_replicated_versions": 1_234}
    result = status_with(n2=NodeReply(state(3, "n2"), status("n2", counters=counters), 1.0))
    (note,) = result.nodes[1].notes
    assert note.startswith("has found 1,234 under-replicated versions since it started")


def test_pending_hints_do_not_degrade_the_cluster() -> None:
    n1 = status("n1")
    n1.hints.extend(hint_statuses(("n3", 5)))
    result = status_with(n1=NodeReply(state(3, "n1"), n1, 1.0))
    assert (result.health, result.exit_code) == (Health.HEALTHY, 0)
    assert result.summary.endswith("; 5 hints pending for n3")


def test_blocked_gc_is_reported_with_the_count_and_the_blocking_node() -> None:
    n1, n2 = status("n1"), status("n2")
    n1.gc.tombstones_waiting["default"] = 1_000
    n1.gc.waits_for["n3"] = 2
    n2.gc.tombstones_waiting["default"] = 5  # No node blocks the GC of these.
    result = status_with(
        n1=NodeReply(state(3, "n1"), n1, 1.0), n2=NodeReply(state(3, "n2"), n2, 1.0), n3=TIMED_OUT
    )
    assert result.summary.endswith("; GC of 1,000 tombstones is blocked by n3")
    table = format_table(result, color=False)
    assert "- n1 cannot purge 1,000 deleted or expired records without n3" in table
    n1_json = json.loads(format_json(result))["nodes"][0]
    assert n1_json["tombstones_waiting"] == {"default": 1_000}
    assert n1_json["gc_waits_for"] == {"n3": 2}


def test_a_node_that_is_back_does_not_block_gc() -> None:
    n1 = status("n1")
    n1.gc.tombstones_waiting["default"] = 1_000
    n1.gc.waits_for["n3"] = 2  # As of n1's last GC attempt.
    result = status_with(n1=NodeReply(state(3, "n1"), n1, 1.0))
    assert result.summary.endswith("; all replicas of every key are up")
    assert result.nodes[0].notes == result.repairs[0].gc_waits_for == []


def test_a_node_with_a_full_disk_still_blocks_gc() -> None:
    n1 = status("n1")
    n1.gc.tombstones_waiting["default"] = 1_000
    n1.gc.waits_for["n3"] = 2
    n3 = status("n3", disk_full=True)
    result = status_with(
        n1=NodeReply(state(3, "n1"), n1, 1.0), n3=NodeReply(state(3, "n3"), n3, 1.0)
    )
    assert result.nodes[0].gc_waits_for == {"n3": 2}


def test_dropped_hints_are_a_note() -> None:
    counters = {"hints_dropped_for_space": 7}
    result = status_with(n2=NodeReply(state(3, "n2"), status("n2", counters=counters), 1.0))
    assert format_table(result, color=False).endswith(
        "- n2 has dropped hints for lack of space since it started: 7"
        " (anti-entropy repair will deliver these writes)"
    )


def test_a_full_disk_and_a_dead_node_lose_the_write_quorum() -> None:
    result = status_with(
        n2=NodeReply(state(3, "n2"), status("n2", disk_full=True), 1.0), n3=TIMED_OUT
    )
    assert result.health is Health.UNAVAILABLE
    assert result.summary.endswith("100 % of keys have no write quorum")


@pytest.mark.parametrize(
    ("kind", "count", "health"),
    [
        (ProblemKind.DISK_STALLED, 1, Health.DEGRADED),
        (ProblemKind.DISK_STALLED, 2, Health.UNAVAILABLE),
        (ProblemKind.CLOCK_BEHIND, 2, Health.DEGRADED),
        (ProblemKind.CLOCK_BEHIND, 3, Health.UNAVAILABLE),
        (ProblemKind.RESTORED_ALONE, 3, Health.UNAVAILABLE),
        (ProblemKind.REPLICAS_DIVERGE, 3, Health.DEGRADED),
    ],
)
def test_the_cluster_is_unavailable_if_problems_prevent_writes(
    kind: ProblemKind, count: int, health: Health
) -> None:
    names = ["n1", "n2", "n3"][:count]
    problems = {kind.value: "has a problem"}
    result = status_with(
        **{name: NodeReply(state(3, name), status(name, problems=problems), 1.0) for name in names}
    )
    assert result.health is health
    assert [node.node for node in result.nodes if node.problem_kinds == [kind]] == names


def status_while_recovering(**groups: int) -> ClusterStatus:
    """Return the status while each given node is recovering that many of its 256 shard groups."""
    return status_with(
        **{
            name: NodeReply(
                state(3, name),
                status(
                    name, recovering_groups=count, problems={"recovering": f"is recovering {count}"}
                ),
                1.0,
            )
            for name, count in groups.items()
        }
    )


def test_fully_recovering_nodes_do_not_count_for_read_quorums() -> None:
    result = status_while_recovering(n2=256, n3=256)
    text = "UNAVAILABLE - 3 of 3 nodes up; 100 % of keys have no read quorum; n2 is recovering 256"
    assert result.summary.startswith(text)
    assert result.exit_code == 3
    result = status_while_recovering(n2=256)
    assert result.summary.startswith("DEGRADED - 3 of 3 nodes up; every key still has a quorum; n2")


def test_read_quorums_are_uncertain_if_a_node_is_partly_recovering() -> None:
    result = status_while_recovering(n1=1, n2=256)
    text = "DEGRADED - 3 of 3 nodes up; read quorums may be missing during the recovery of n1; n1"
    assert result.summary.startswith(text)
    assert status_while_recovering(n1=1).summary.startswith(
        "DEGRADED - 3 of 3 nodes up; every key still has"
    )


def test_the_cluster_is_unavailable_if_all_clocks_are_out_of_sync() -> None:
    out_of_sync = {
        f"n{i}": NodeReply(
            state(3, f"n{i}"),
            status(
                f"n{i}", clock=pb.ClockStatus(), problems={"clock_out_of_sync": "is out of sync"}
            ),
            1.0,
        )
        for i in (1, 2, 3)
    }
    result = status_with(**out_of_sync)
    assert result.health is Health.UNAVAILABLE
    assert result.problems[0] == "all clocks are out of sync, so no node accepts requests"
    assert result.summary.endswith(f"; {result.problems[0]}; and 3 more")


def test_a_cluster_without_a_majority_names_the_nodes_to_start() -> None:
    first = status("n1", clock=pb.ClockStatus())
    result = status_with(n1=NodeReply(state(3, "n1"), first, 1.0), n2=TIMED_OUT, n3=TIMED_OUT)
    assert result.health is Health.UNAVAILABLE
    assert result.problems[0] == (
        "no node accepts requests until a majority of the 3 nodes is up: start n2, n3"
    )
    assert "out of sync" not in result.summary


def test_the_clock_offset_is_the_median_of_what_the_others_measured() -> None:
    result = status_with(
        n1=NodeReply(state(3, "n1"), status("n1", offsets={"n2": 150, "n3": -20}), 1.0),
        n2=NodeReply(state(3, "n2"), status("n2", offsets={"n1": 4, "n3": -30}), 1.0),
        n3=NodeReply(state(3, "n3"), status("n3", offsets={"n1": 6, "n2": 170}), 1.0),
    )
    assert [node.clock_offset_ms for node in result.nodes] == [4, 150, -20]
    assert result.problems == ["n2 has a clock offset of +150 ms"]


def test_one_wrong_clock_does_not_make_the_others_appear_wrong() -> None:
    result = status_with(
        n1=NodeReply(state(3, "n1"), status("n1", offsets={"n2": 400, "n3": 0}), 1.0),
        n2=NodeReply(state(3, "n2"), status("n2", offsets={"n1": -400, "n3": -400}), 1.0),
        n3=NodeReply(state(3, "n3"), status("n3", offsets={"n1": 0, "n2": 400}), 1.0),
    )
    assert result.problems == ["n2 has a clock offset of +400 ms"]


def test_a_node_that_a_peer_cannot_reach_is_a_problem() -> None:
    result = status_with(n1=NodeReply(state(3, "n1", down=["n3"]), status("n1"), 1.0))
    assert result.health is Health.DEGRADED
    assert result.problems == ["n3 is unreachable from n1"]


def test_a_mismatch_in_a_shared_setting_is_a_problem() -> None:
    statuses = {name: status(name) for name in ("n1", "n2", "n3")}
    for name, grace_ms in (("n1", 3), ("n2", 2), ("n3", 2)):
        statuses[name].shared_settings["gc.grace_ms"] = grace_ms
    result = status_with(
        **{
            name: NodeReply(state(3, name), node_status, 1.0)
            for name, node_status in statuses.items()
        }
    )
    assert result.health is Health.DEGRADED
    assert result.problems == ["n1 has gc.grace_ms 3, but most nodes have 2: all nodes must agree"]


def test_an_upgrade_in_progress_is_a_note_that_names_the_remaining_nodes() -> None:
    replies = {}
    for name, newest in (("n1", 9), ("n2", 8), ("n3", 8)):
        node_status = status(name)
        node_status.cluster_version, node_status.newest_protocol_version = 8, newest
        replies[name] = NodeReply(state(3, name), node_status, 1.0)
    result = status_with(**replies)
    assert (result.health, result.cluster_version) == (Health.HEALTHY, 8)
    assert result.notes == ["the upgrade to cluster version 9 waits for n2, n3"]


def test_a_different_layout_is_a_problem_and_does_not_count_as_agreement() -> None:
    result = status_with(n3=NodeReply(state(3, "n3", epoch=2, digest=0xAB), status("n3"), 1.0))
    assert result.layout_agreement == "layout epoch 1 on 2 of 3 nodes"
    assert result.problems == ["n3 has a different layout (epoch 2, digest 00000000000000ab)"]


def test_nodes_at_different_steps_of_a_ring_change_are_healthy() -> None:
    other_step = state(3, "n3", epoch=2, digest=0xAB)
    other_step.change.CopyFrom(ring_pb2.RingChange(groups=8, groups_arrived=3))
    result = status_with(n3=NodeReply(other_step, status("n3"), 1.0))
    assert (result.health, result.problems) == (Health.HEALTHY, [])
    other_step.epoch = 1  # Two different layouts with the same epoch cannot be steps of one change.
    assert status_with(n3=NodeReply(other_step, status("n3"), 1.0)).health is Health.DEGRADED


def test_a_node_that_reports_only_its_ring_state_is_up_without_statistics() -> None:
    partial = NodeReply(state(3, "n2"), error="deadline exceeded")
    result = status_with(n2=partial)
    assert (result.nodes[1].state, result.nodes[1].database_bytes) == ("up", None)
    assert result.problems == ["n2 did not report its status: deadline exceeded"]


def test_a_member_that_no_node_has_heard_from_has_no_address() -> None:
    replies = healthy()
    del replies["n3:1"]
    for reply in replies.values():
        assert reply.state is not None
        reply.state.members[2].client_address = ""
    result = build_status(cluster_replies(replies))
    assert result.nodes[2].error == "no node knows its client address"
    assert result.nodes[2].address == ""


def test_a_node_found_under_two_addresses_counts_once() -> None:
    replies = healthy() | {"localhost:1": NodeReply(state(3, "n1"), error="no answer within 1.2 s")}
    assert build_status(cluster_replies(replies)).exit_code == 0


def test_the_table_of_a_degraded_cluster() -> None:
    problems = {"clock_out_of_sync": "rejects requests because its clock is out of sync"}
    result = status_with(
        n2=TIMED_OUT,
        n3=NodeReply(state(3, "n3"), status("n3", clock=pb.ClockStatus(), problems=problems), 12.3),
    )
    lines = format_table(result, {"default": KeyCount(1_500, "estimate")}, color=False).splitlines()
    assert lines[:2] == [
        result.summary,
        f"layout epoch 1 on 2 of 3 nodes; cluster ID {result.cluster_id}",
    ]
    assert [" ".join(line.split()) for line in lines[3:10]] == [
        (
            "STATE NODE ADDRESS DB SIZE READS/S P50/P99 MS WRITES/S P50/P99 MS PENDING CACHE HITS"
            " CLOCK OFFSET UPTIME VERSION"
        ),
        "UP n1 n1:1 3.0 MiB 0 - 0 - 0 75.0 % - 3m12s 0.1.0",
        "DOWN n2 n2:1 no answer within 1.2 s",
        "UP n3 n3:1 3.0 MiB 0 - 0 - 0 75.0 % - (out of sync) 3m12s 0.1.0",
        "",
        "KEYSPACE KEYS PAIRS REPAIRED LAST FULL REPAIR SLOWEST REPAIR TOMBSTONES DUE GC BLOCKED BY",
        "default ~1,500 0 of 3 none yet - 0 -",
    ]
    assert lines[-1] == "! n3 rejects requests because its clock is out of sync"


def test_the_table_shows_request_rates_and_latencies() -> None:
    n1 = status("n1")
    load = n1.load.requests
    load.reads_per_s, load.read_p50_us, load.read_p99_us = 1_200, 800, 4_000
    load.writes_per_s, load.write_p50_us, load.write_p99_us = 0.4, 2_000, 31_500
    table = format_table(status_with(n1=NodeReply(state(3, "n1"), n1, 1.0)), color=False)
    assert " 1,200 0.8/4.0 0.4 2.0/31.5 " in " ".join(table.split())


def test_the_first_line_stays_short_and_the_rest_has_every_detail() -> None:
    problems = {f"kind{i}": f"has problem {i}, which needs {'many ' * 20}words" for i in range(4)}
    replies = {n: status(n, problems=problems) for n in ("n1", "n2", "n3")}
    replies["n1"].hints.extend(hint_statuses(*((f"node-{i}", 5) for i in range(9))))
    result = status_with(**{n: NodeReply(state(3, n), reply, 1.0) for n, reply in replies.items()})
    first, *rest = format_table(result, color=False).splitlines()
    assert len(first) <= SUMMARY_CHARACTERS_MAX
    assert first.endswith("; 12 problems")
    assert {f"! {problem}" for problem in result.problems} | {f"- {result.notes[0]}"} <= set(rest)


def test_only_the_health_and_the_node_states_are_colored() -> None:
    result = status_with(n2=TIMED_OUT)
    plain, colored = format_table(result, color=False), format_table(result, color=True)
    assert "\x1b" not in plain
    assert colored.startswith("\x1b[33mDEGRADED\x1b[0m - ")
    assert "\x1b[31mDOWN\x1b[0m" in colored
    for mark in ("\x1b[33m", "\x1b[32m", "\x1b[31m", "\x1b[0m"):
        colored = colored.replace(mark, "")
    assert colored == plain


def test_json_includes_unknown_values_as_null() -> None:
    result = json.loads(format_json(status_with(n2=TIMED_OUT)))
    assert result["health"] == "degraded"
    assert result["nodes"][0]["counters"] == {"puts": 5}
    assert result["nodes"][1]["database_bytes"] is None
    assert result["keyspaces"][0]["under_replicated"] == 256
    assert "\n" not in format_json(status_with(), indent=None)
