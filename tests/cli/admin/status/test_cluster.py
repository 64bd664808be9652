"""The verdict, and what each node's row says.

What all nodes together tell of comparisons, by keyspace.
"""

import json

import pytest

from dynakv.cli.admin.status.cluster import ClusterStatus, Health, build_status
from dynakv.cli.admin.status.render import format_json, format_table
from dynakv.cli.common.fanout import NOT_A_CLIENT_PORT, ClusterReplies, NodeReply
from dynakv.v1 import node_status_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.support.admin_nodes import healthy, state, status, survey_of

SILENT = NodeReply(error="no answer within 1.2 s")


def shown(**changes: NodeReply) -> ClusterStatus:
    """Return the status of three healthy nodes, but for the changed ones."""
    replies = healthy()
    replies |= {f"{name}:1": reply for name, reply in changes.items()}
    return build_status(survey_of(replies))


def test_three_nodes_that_answer_alike_are_healthy() -> None:
    found = shown()
    assert found.summary == "HEALTHY - 3 of 3 nodes up; all replicas of every key are up"
    assert found.layout_agreement == "layout epoch 1 on 3 of 3 nodes"
    assert (found.health, found.exit_code, found.problems) == (Health.HEALTHY, 0, [])


def test_a_silent_node_counts_as_down_whatever_the_others_believe() -> None:
    found = shown(n3=SILENT)
    assert found.summary == "DEGRADED - 1 of 3 nodes down; every key still has a quorum"
    assert found.layout_agreement == "layout epoch 1 on 2 of 3 nodes"
    assert found.exit_code == 2
    assert (found.nodes[2].state, found.nodes[2].error) == ("down", "no answer within 1.2 s")
    assert found.nodes[2].database_bytes is None


def test_one_of_five_down_leaves_every_key_a_quorum() -> None:
    replies = healthy(5) | {"n4:1": SILENT}
    found = build_status(survey_of(replies))
    assert found.summary == "DEGRADED - 1 of 5 nodes down; every key still has a quorum"


def test_lost_quorums_are_unavailable_and_their_share_is_told() -> None:
    found = shown(n2=SILENT, n3=SILENT)
    text = "UNAVAILABLE - 2 of 3 nodes down; 100 % of keys have no write quorum and no read quorum"
    assert found.summary == text
    assert found.exit_code == 3


def test_nobody_who_answers_is_unknown() -> None:
    found = build_status(ClusterReplies(["a:1", "b:2"], {"a:1": SILENT, "b:2": SILENT}, 1_200))
    assert (found.health, found.exit_code) == (Health.UNKNOWN, 4)
    assert found.summary == (
        "UNKNOWN - none of the 2 endpoints answered within 1.2 s; tried a:1, b:2"
    )
    assert format_table(found, color=False) == found.summary


def test_an_address_for_peers_is_told_from_silence() -> None:
    replies = {"a:1": NodeReply(error=NOT_A_CLIENT_PORT), "b:2": SILENT}
    verdict = build_status(ClusterReplies(["a:1", "b:2"], replies, 1_200)).summary
    assert verdict.startswith("UNKNOWN - a:1 answered, but is not a client port (if it is")


@pytest.mark.parametrize(
    ("reply", "problem"),
    [
        (status("n2", clock=pb.ClockStatus()), "rejects requests because its clock is out of sync"),
        (
            status("n2", disk_full=True),
            "is low on disk space and rejects writes, except possibly deletes: free up space",
        ),
        (status("n2", store=None), "has an unresponsive disk"),
        (
            status("n2", load=pb.LoadStatus(client_keys=15_000, client_keys_max=20_000)),
            "is at 75 % of its limit of pending keys",
        ),
    ],
)
def test_what_a_node_says_of_itself_degrades_the_cluster(
    reply: pb.GetNodeStatusResponse, problem: str
) -> None:
    found = shown(n2=NodeReply(state(3, "n2"), reply, 1.0))
    assert found.health is Health.DEGRADED
    assert found.problems == [f"n2 {problem}"]
    verdict = f"3 of 3 nodes up; all replicas of every key are up; n2 {problem}"
    assert found.summary.endswith(verdict)


def test_damage_that_was_met_is_a_note_and_no_verdict() -> None:
    found = shown(n2=NodeReply(state(3, "n2"), status("n2", counters={"corrupt_rows": 7}), 1.0))
    assert (found.health, found.problems) == (Health.HEALTHY, [])
    assert format_table(found, color=False).endswith(
        "- n2 has detected corrupt rows since it started: 7"
    )


def kept(*hints: tuple[str, int]) -> list[pb.HintStatus]:
    return [pb.HintStatus(node_id=node, rows=rows, bytes=90 * rows) for node, rows in hints]


def test_hints_of_all_nodes_are_added_up_for_each_that_missed_writes() -> None:
    n1, n2 = status("n1"), status("n2")
    n1.hints.extend(kept(("n3", 1_000)))
    n2.hints.extend(kept(("n1", 1), ("n3", 284)))
    found = shown(
        n1=NodeReply(state(3, "n1"), n1, 1.0), n2=NodeReply(state(3, "n2"), n2, 1.0), n3=SILENT
    )
    assert found.summary == (
        "DEGRADED - 1 of 3 nodes down; every key still has a quorum;"
        " 1 hint pending for n1, 1,284 hints pending for n3"
    )
    table = format_table(found, color=False)
    assert "- n1 stores 1,000 hints for n3 (87.9 KiB)" in table
    assert "- n2 stores 1 hint for n1 (90 B)" in table
    assert json.loads(format_json(found))["nodes"][0]["hints"] == [
        {"node": "n3", "rows": 1_000, "bytes": 90_000, "age_ms": None}
    ]


def test_the_age_of_hints_is_told_where_it_is_known() -> None:
    n1 = status("n1")
    n1.hints.extend(kept(("n3", 5)))
    n1.hints[0].age_ms = 125_000
    found = shown(n1=NodeReply(state(3, "n1"), n1, 1.0))
    assert found.nodes[0].notes == ["stores 5 hints for n3 (450 B, up to 2m05s old)"]


def test_a_silent_node_is_told_when_it_has_to_rebuild() -> None:
    n1, n2 = status("n1", downtime_ms_max=864_000_000), status("n2", downtime_ms_max=864_000_000)
    n1.peers.append(pb.PeerStatus(node_id="n3", silent_ms=90_000))
    n2.peers.append(pb.PeerStatus(node_id="n3", silent_ms=60_000))
    found = shown(
        n1=NodeReply(state(3, "n1"), n1, 1.0), n2=NodeReply(state(3, "n2"), n2, 1.0), n3=SILENT
    )
    note = "- n3 has been down for 1m00s; after 10d00h it must rebuild its data"
    assert format_table(found, color=False).endswith(note)


def test_a_node_that_is_not_alive_to_all_by_gossip_is_a_note() -> None:
    first, second = state(3, "n1"), state(3, "n2")
    first.members[2].gossip = ring_pb2.GOSSIP_STATE_SUSPECT
    found = shown(n1=NodeReply(first, status("n1"), 1.0), n2=NodeReply(second, status("n2"), 1.0))
    assert found.nodes[2].notes == ["has the gossip state suspect on n1, alive on n2"]
    assert found.nodes[0].notes == []


def test_hash_trees_that_drifted_are_a_note() -> None:
    found = shown(n2=NodeReply(state(3, "n2"), status("n2", tree_drifts=2), 1.0))
    assert found.nodes[1].notes == [
        "has found Merkle trees that did not match its rows since it started: 2"
    ]


def test_old_versions_that_hardly_any_replica_holds_are_a_note() -> None:
    counters = {"under_replicated_versions": 1_234}
    found = shown(n2=NodeReply(state(3, "n2"), status("n2", counters=counters), 1.0))
    (note,) = found.nodes[1].notes
    assert note.startswith("has found 1,234 under-replicated versions since it started")


def test_hints_alone_are_no_fault_they_are_on_their_way() -> None:
    n1 = status("n1")
    n1.hints.extend(kept(("n3", 5)))
    found = shown(n1=NodeReply(state(3, "n1"), n1, 1.0))
    assert (found.health, found.exit_code) == (Health.HEALTHY, 0)
    assert found.summary.endswith("; 5 hints pending for n3")


def test_it_is_told_how_many_tombstones_wait_and_for_whom() -> None:
    n1, n2 = status("n1"), status("n2")
    n1.gc.tombstones_waiting["default"] = 1_000
    n1.gc.waits_for["n3"] = 2
    n2.gc.tombstones_waiting["default"] = 5  # its groups lack nobody
    found = shown(
        n1=NodeReply(state(3, "n1"), n1, 1.0), n2=NodeReply(state(3, "n2"), n2, 1.0), n3=SILENT
    )
    assert found.summary.endswith("; GC of 1,000 tombstones is blocked by n3")
    table = format_table(found, color=False)
    assert "- n1 cannot purge 1,000 deleted or expired records without n3" in table
    shown_n1 = json.loads(format_json(found))["nodes"][0]
    assert shown_n1["tombstones_waiting"] == {"default": 1_000}
    assert shown_n1["gc_waits_for"] == {"n3": 2}


def test_tombstones_do_not_wait_for_a_node_that_is_back() -> None:
    n1 = status("n1")
    n1.gc.tombstones_waiting["default"] = 1_000
    n1.gc.waits_for["n3"] = 2  # at its last attempt
    found = shown(n1=NodeReply(state(3, "n1"), n1, 1.0))
    assert found.summary.endswith("; all replicas of every key are up")
    assert found.nodes[0].notes == found.repairs[0].gc_waits_for == []


def test_tombstones_wait_for_a_node_whose_full_disk_lacks_what_others_hold() -> None:
    n1 = status("n1")
    n1.gc.tombstones_waiting["default"] = 1_000
    n1.gc.waits_for["n3"] = 2
    n3 = status("n3", disk_full=True)
    found = shown(n1=NodeReply(state(3, "n1"), n1, 1.0), n3=NodeReply(state(3, "n3"), n3, 1.0))
    assert found.nodes[0].gc_waits_for == {"n3": 2}


def test_hints_that_found_no_room_are_a_note() -> None:
    counters = {"hints_dropped_for_space": 7}
    found = shown(n2=NodeReply(state(3, "n2"), status("n2", counters=counters), 1.0))
    assert format_table(found, color=False).endswith(
        "- n2 has dropped hints for lack of space since it started: 7"
        " (anti-entropy repair will deliver these writes)"
    )


def test_a_full_disk_beside_a_dead_node_costs_the_write_quorum() -> None:
    found = shown(n2=NodeReply(state(3, "n2"), status("n2", disk_full=True), 1.0), n3=SILENT)
    assert found.health is Health.UNAVAILABLE
    assert "100 % of keys have no write quorum;" in found.summary


def recovering(**groups: int) -> ClusterStatus:
    """Return the status while nodes recover so many of their 256 groups."""
    return shown(
        **{
            name: NodeReply(state(3, name), status(name, recovering_groups=count), 1.0)
            for name, count in groups.items()
        }
    )


def test_nodes_that_recover_all_their_groups_answer_no_read() -> None:
    found = recovering(n2=256, n3=256)
    text = "UNAVAILABLE - 3 of 3 nodes up; 100 % of keys have no read quorum; n2 is recovering 256"
    assert found.summary.startswith(text)
    assert found.exit_code == 3
    found = recovering(n2=256)
    assert found.summary.startswith("DEGRADED - 3 of 3 nodes up; every key still has a quorum; n2")


def test_damaged_rows_are_told_with_the_way_out() -> None:
    found = shown(n2=NodeReply(state(3, "n2"), status("n2", corrupt_rows=3), 1.0))
    assert found.health is Health.DEGRADED
    assert "n2 has corrupt rows: 3; it repairs them from other replicas" in found.summary
    assert "dynakv-admin accept-data-loss --node n2" in found.summary


def test_quorums_are_not_certain_where_nodes_recover_some_groups() -> None:
    found = recovering(n1=1, n2=256)
    text = "DEGRADED - 3 of 3 nodes up; read quorums may be missing during the recovery of n1; n1"
    assert found.summary.startswith(text)
    assert recovering(n1=1).summary.startswith("DEGRADED - 3 of 3 nodes up; every key still has")


def test_a_cluster_where_no_clock_is_trusted_takes_no_requests() -> None:
    doubting = {
        f"n{i}": NodeReply(state(3, f"n{i}"), status(f"n{i}", clock=pb.ClockStatus()), 1.0)
        for i in (1, 2, 3)
    }
    found = shown(**doubting)
    assert found.health is Health.UNAVAILABLE
    assert found.problems[0] == "all clocks are out of sync, so no node accepts requests"
    assert found.summary.endswith("; and 1 more")


def test_a_cluster_of_which_too_few_run_is_told_whom_to_start() -> None:
    first = status("n1", clock=pb.ClockStatus())
    first.peers.extend(pb.PeerStatus(node_id=name) for name in ("n2", "n3"))
    found = shown(n1=NodeReply(state(3, "n1"), first, 1.0), n2=SILENT, n3=SILENT)
    assert found.health is Health.UNAVAILABLE
    assert found.problems[0] == (
        "no node accepts requests until a majority of the 3 nodes is up: start n2, n3"
    )
    assert "n1 rejects requests until it can compare its clock with n2, n3" in found.problems
    assert "out of sync" not in found.summary


def test_the_clock_offset_is_the_median_of_what_the_others_measured() -> None:
    found = shown(
        n1=NodeReply(state(3, "n1"), status("n1", offsets={"n2": 150, "n3": -20}), 1.0),
        n2=NodeReply(state(3, "n2"), status("n2", offsets={"n1": 4, "n3": -30}), 1.0),
        n3=NodeReply(state(3, "n3"), status("n3", offsets={"n1": 6, "n2": 170}), 1.0),
    )
    assert [node.clock_offset_ms for node in found.nodes] == [5, 160, -25]
    assert found.problems == ["n2 has a clock offset of +160 ms"]


def test_a_node_that_others_do_not_reach_is_named_with_them() -> None:
    found = shown(n1=NodeReply(state(3, "n1", down=["n3"]), status("n1"), 1.0))
    assert found.health is Health.DEGRADED
    assert found.problems == ["n3 is unreachable from n1"]


def test_what_differs_and_has_to_be_the_same_on_all_nodes_is_told() -> None:
    told = {name: status(name) for name in ("n1", "n2", "n3")}
    for name, version in (("n1", 3), ("n2", 2), ("n3", 2)):
        told[name].shared_settings["protocol version"] = version
    found = shown(**{name: NodeReply(state(3, name), one, 1.0) for name, one in told.items()})
    assert found.health is Health.DEGRADED
    assert found.problems == [
        "n1 has protocol version 3, but most nodes have 2: all nodes must agree"
    ]


def test_another_layout_is_told_and_does_not_count_as_agreement() -> None:
    found = shown(n3=NodeReply(state(3, "n3", epoch=2, digest=0xAB), status("n3"), 1.0))
    assert found.layout_agreement == "layout epoch 1 on 2 of 3 nodes"
    assert found.problems == ["n3 has a different layout (epoch 2, digest 00000000000000ab)"]


def test_the_steps_of_a_change_do_not_reach_all_nodes_at_the_same_moment() -> None:
    late = state(3, "n3", epoch=2, digest=0xAB)
    late.change.CopyFrom(ring_pb2.RingChange(groups=8, groups_arrived=3))
    found = shown(n3=NodeReply(late, status("n3"), 1.0))
    assert (found.health, found.problems) == (Health.HEALTHY, [])
    late.epoch = 1  # two layouts of one epoch are none of its steps
    assert shown(n3=NodeReply(late, status("n3"), 1.0)).health is Health.DEGRADED


def test_a_node_that_reports_only_its_ring_state_is_up_without_statistics() -> None:
    partial = NodeReply(state(3, "n2"), error="deadline exceeded")
    found = shown(n2=partial)
    assert (found.nodes[1].state, found.nodes[1].database_bytes) == ("up", None)
    assert found.problems == ["n2 did not report its status: deadline exceeded"]


def test_a_member_that_no_node_has_heard_from_has_no_address() -> None:
    replies = healthy()
    del replies["n3:1"]
    for reply in replies.values():
        assert reply.state is not None
        reply.state.members[2].client_address = ""
    found = build_status(survey_of(replies))
    assert found.nodes[2].error == "no node knows its client address"
    assert found.nodes[2].address == ""


def test_a_node_found_under_two_addresses_counts_once() -> None:
    replies = healthy() | {"localhost:1": NodeReply(state(3, "n1"), error="no answer within 1.2 s")}
    assert build_status(survey_of(replies)).exit_code == 0


def test_the_table_of_a_degraded_cluster() -> None:
    found = shown(
        n2=SILENT,
        n3=NodeReply(state(3, "n3"), status("n3", clock=pb.ClockStatus()), 12.3),
    )
    assert (
        format_table(found, color=False)
        == f"""{found.summary}
layout epoch 1 on 2 of 3 nodes; cluster ID {found.cluster_id}

STATE  NODE  ADDRESS  LATENCY  DB SIZE     CLOCK OFFSET  PENDING  CACHE HITS  UPTIME  STARTS  \
VERSION
UP     n1    n1:1      1.2 ms  3.0 MiB                -        0      75.0 %   3m12s       1  0.1.0
DOWN   n2    n2:1     no answer within 1.2 s
UP     n3    n3:1     12.3 ms  3.0 MiB  - (out of sync)        0      75.0 %   3m12s       1  0.1.0

KEYSPACE  PAIRS REPAIRED  LAST FULL REPAIR  SLOWEST REPAIR  TOMBSTONES DUE  GC BLOCKED BY
default   0 of 3                  none yet               -               0  -

! n3 rejects requests because its clock is out of sync"""
    )


def test_color_marks_the_verdict_and_the_states_only() -> None:
    found = shown(n2=SILENT)
    plain, colored = format_table(found, color=False), format_table(found, color=True)
    assert "\x1b" not in plain
    assert colored.startswith("\x1b[33mDEGRADED\x1b[0m - ")
    assert "\x1b[31mDOWN\x1b[0m" in colored
    for mark in ("\x1b[33m", "\x1b[32m", "\x1b[31m", "\x1b[0m"):
        colored = colored.replace(mark, "")
    assert colored == plain


def test_json_has_all_figures_also_the_empty_ones() -> None:
    found = json.loads(format_json(shown(n2=SILENT)))
    assert found["health"] == "degraded"
    assert found["nodes"][0]["counters"] == {"puts": 5}
    assert found["nodes"][1]["database_bytes"] is None
    assert found["keyspaces"][0]["under_replicated"] == 256
    assert "\n" not in format_json(shown(), indent=None)
