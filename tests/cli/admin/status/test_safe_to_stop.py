"""Tests of `dynakv-admin safe-to-stop`, on canned responses."""

import asyncio
import json
from typing import Any

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.cli.admin.status import safe_to_stop
from dynakv.cli.admin.status.safe_to_stop import build_report
from dynakv.cli.common import fanout
from dynakv.core.topology.layout import META_NAME
from dynakv.errors import UnreachableError, UsageError
from dynakv.reports.replies import ClusterReplies, NodeReply
from dynakv.v1 import raft_pb2, ring_pb2
from tests.support.admin_nodes import cluster_replies, healthy, state, status

COMMIT = 10 * limits.raft.CAUGHT_UP_LAG_MAX


def replies_of(count: int = 3, **second_follower: Any) -> dict[str, NodeReply]:
    """Return a healthy cluster whose meta group n1 leads. The keywords change follower n2."""
    replies = healthy(count)
    followers = [
        raft_pb2.RaftFollower(node_id=f"n{i}", match=COMMIT, state="replicate")
        for i in range(2, count + 1)
    ]
    followers[0].MergeFrom(raft_pb2.RaftFollower(**second_follower))
    for i in range(1, count + 1):
        group = raft_pb2.RaftGroup(keyspace=META_NAME, role="follower", commit=COMMIT)
        if i == 1:
            group.role = "leader"
            group.followers.extend(followers)
        raft = raft_pb2.ListRaftGroupsResponse(node_id=f"n{i}", groups=[group])
        replies[f"n{i}:1"] = replace(replies[f"n{i}:1"], raft=raft)
    return replies


def reasons_of(replies: dict[str, NodeReply], nodes: str) -> str:
    report = build_report(cluster_replies(replies), nodes)
    assert report.safe == (not report.reasons)
    return "\n".join(report.reasons)


def without_n2(count: int = 3) -> dict[str, NodeReply]:
    return replies_of(count) | {"n2:1": NodeReply(error="no connection")}


@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_any_node_of_a_healthy_cluster_can_stop(node: str) -> None:
    assert not reasons_of(replies_of(), node)


def test_only_the_node_that_is_down_can_stop() -> None:
    assert "n2 is down" in reasons_of(without_n2(), "n3")
    assert not build_report(cluster_replies(without_n2()), "n3").permanent
    assert not reasons_of(without_n2(), "n2")


@pytest.mark.parametrize(
    "fields",
    [
        {"recovering_groups": 1},
        {"store": None},
        {"problems": {"shutting_down": ""}},
        {"problems": {"disk_full": ""}},
        {"problems": {"disk_stalled": ""}},
        {"problems": {"clock_out_of_sync": ""}},
    ],
)
def test_a_replica_that_cannot_serve_does_not_count(fields: dict[str, Any]) -> None:
    replies = replies_of()
    replies["n2:1"] = replace(replies["n2:1"], status=status("n2", **fields))
    assert "keyspace default would have no quorum, because n2" in reasons_of(replies, "n3")


def test_the_remaining_nodes_must_reach_each_other() -> None:
    replies = replies_of()
    replies["n1:1"] = replace(replies["n1:1"], state=state(3, "n1", down=["n2"]))
    assert "n2 is unreachable from n1" in reasons_of(replies, "n3")
    assert not reasons_of(replies, "n1")


@pytest.mark.parametrize("follower", [{"match": 1}, {"state": "snapshot"}, {"learner": True}])
def test_a_raft_member_must_be_a_voter_that_has_caught_up(follower: dict[str, Any]) -> None:
    report = build_report(cluster_replies(replies_of(**follower)), "n3")
    assert [reason.startswith("the meta group") for reason in report.reasons] == [True]
    assert not report.permanent


def test_a_raft_member_that_lost_its_state_does_not_count() -> None:
    replies = replies_of()
    raft = replies["n2:1"].raft
    assert raft is not None
    raft.groups[0].reason = "it is rejoining"
    assert "n2 has not caught up" in reasons_of(replies, "n3")


def test_raft_groups_need_a_leader() -> None:
    replies = replies_of()
    for reply in replies.values():
        assert reply.state is not None
        assert reply.raft is not None
        reply.state.keyspaces[0].mode = ring_pb2.MODE_RAFT
        reply.raft.groups[0].role = "candidate"
    assert reasons_of(replies, "n3").count("must elect a leader") == 2


def test_the_placement_after_a_ring_change_counts_too() -> None:
    replies = replies_of()
    for reply in replies.values():
        assert reply.state is not None
        reply.state.keyspaces[0].destinations.add(replicas=[0, 1])
    assert "1 of 2 replicas" in reasons_of(replies, "n1")
    assert not reasons_of(replies, "n3")


def test_the_replica_sets_between_the_steps_of_a_ring_change_count_too() -> None:
    # n4 replaces n2, which is down. After the next step, a quorum is three of n1 to n4.
    replies = without_n2(5)
    for reply in replies.values():
        if reply.state is not None:
            keyspace = reply.state.keyspaces[0]
            del keyspace.groups[:]
            keyspace.groups.add(replicas=[0, 1, 2])
            keyspace.destinations.add(replicas=[0, 2, 3])
    assert "default would have no quorum, because n2 is down" in reasons_of(replies, "n4")
    assert not reasons_of(replies, "n2")
    assert not reasons_of(replies, "n5")


def test_unknown_nodes_and_silent_clusters_are_errors() -> None:
    with pytest.raises(UsageError, match="'n9' is not a member"):
        reasons_of(replies_of(), "n9")
    with pytest.raises(UnreachableError):
        reasons_of({"n1:1": NodeReply(error="no connection")}, "n1")


@pytest.mark.parametrize(
    ("nodes", "wait_ms", "code", "polls"),
    [("n3", 600_000, 0, 3), ("n3", 0, 3, 1), ("n1,n3", 600_000, 3, 1)],
)
def test_waiting_ends_when_it_is_safe_or_can_never_be(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    nodes: str,
    wait_ms: int,
    code: int,
    polls: int,
) -> None:
    rounds = [without_n2(), {"n1:1": NodeReply(error="no connection")}, replies_of()]

    async def query(*_: Any, **__: Any) -> ClusterReplies:
        return cluster_replies(rounds.pop(0))

    monkeypatch.setattr(fanout, "query_cluster", query)
    monkeypatch.setattr(safe_to_stop, "POLL_INTERVAL_MS", 0)
    assert asyncio.run(safe_to_stop.run(["n1:1"], nodes, wait_ms, json_output=True)) == code
    assert len(rounds) == 3 - polls
    assert json.loads(capsys.readouterr().out)["safe"] == (code == 0)
