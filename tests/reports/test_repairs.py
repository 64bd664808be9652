"""Tests for the repair and tombstone GC table of `dynakv-admin status`."""

import json

from dynakv.cli.admin.status.render import format_json, format_table
from dynakv.reports.cluster import ClusterStatus, build_status
from dynakv.reports.repairs import RepairStatus
from dynakv.reports.replies import NodeReply
from dynakv.v1 import node_status_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.support.admin_nodes import cluster_replies, state, status

MINUTE = 60_000


def status_with_repairs(
    exchanges: dict[str, list[tuple[str, int, int]]], keyspaces: int = 1
) -> ClusterStatus:
    """Return the status of three nodes, given each one's repairs as (peer, age, duration)."""
    replies = {}
    for name in ("n1", "n2", "n3"):
        node_status = status(name)
        node_status.exchanges.extend(
            pb.ExchangeStatus(
                keyspace="default", node_id=peer, age_ms=age_ms, duration_ms=repair_ms
            )
            for peer, age_ms, repair_ms in exchanges.get(name, [])
        )
        replies[f"{name}:1"] = NodeReply(state(3, name, keyspaces=keyspaces), node_status, 1.0)
    return build_status(cluster_replies(replies))


def test_the_last_full_repair_is_the_oldest_of_each_pairs_latest_repair() -> None:
    result = status_with_repairs(
        {
            "n1": [("n2", 9 * MINUTE, 100), ("n3", 3 * MINUTE, 730)],
            "n2": [("n1", 2 * MINUTE, 50), ("n3", 4 * MINUTE, 200)],
        }
    )
    assert result.repairs == [RepairStatus("default", 3, 3, 4 * MINUTE, 730, 0, [])]
    row = "?  3 of 3                 4m00s ago           730ms               0  -"
    assert row in format_table(result, color=False)


def test_there_is_no_full_repair_until_every_pair_is_repaired() -> None:
    result = status_with_repairs({"n1": [("n2", MINUTE, 100), ("n3", MINUTE, 100)]})
    assert result.repairs == [RepairStatus("default", 3, 2, None, 100, 0, [])]
    assert "2 of 3                incomplete" in format_table(result, color=False)
    assert json.loads(format_json(result))["repairs"][0]["oldest_ms"] is None


def test_a_repair_with_the_node_itself_or_a_non_member_is_ignored() -> None:
    assert status_with_repairs({"n1": [("n1", 1, 1), ("n9", 1, 1)]}).repairs[0].pairs_repaired == 0


def test_purgeable_tombstones_are_shown_with_the_blocking_node() -> None:
    n1, n2 = status("n1"), status("n2")
    n1.gc.tombstones_waiting["default"] = 1_000
    n1.gc.waits_for["n3"] = 2
    n2.gc.tombstones_waiting["default"] = 5
    replies = {
        "n1:1": NodeReply(state(3, "n1"), n1, 1.0),
        "n2:1": NodeReply(state(3, "n2"), n2, 1.0),
    }
    result = build_status(cluster_replies(replies))
    assert result.repairs[0].purgeable_tombstones == 1_005
    assert result.repairs[0].gc_waits_for == ["n3"]
    assert "-           1,005  n3" in format_table(result, color=False)


def test_raft_keyspaces_are_left_out() -> None:
    rings = {name: state(3, name, keyspaces=2) for name in ("n1", "n2", "n3")}
    for ring in rings.values():
        ring.keyspaces[0].mode = ring_pb2.MODE_RAFT
    replies = {f"{name}:1": NodeReply(ring, status(name), 1.0) for name, ring in rings.items()}
    assert "default" not in [
        repair.keyspace for repair in build_status(cluster_replies(replies)).repairs
    ]


def test_a_single_node_has_no_pairs() -> None:
    result = build_status(cluster_replies({"n1:1": NodeReply(state(1, "n1"), status("n1"), 1.0)}))
    assert result.repairs[0].pairs == 0
    assert "default ? - - - - -" in " ".join(format_table(result, color=False).split())
