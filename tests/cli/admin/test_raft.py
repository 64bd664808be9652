"""Tests for `dynakv-admin raft`: the status of groups, leadership transfer and rebalancing."""

import json

import pytest

from dynakv.cli.admin.commands.main import EXIT_CODES, app
from dynakv.cli.admin.raft import format_json, format_table
from dynakv.cli.common import terminal
from dynakv.reports.raft import build_reports
from dynakv.server.ports import free_ports
from dynakv.v1 import raft_pb2 as pb
from tests.support.admin_nodes import cluster


def group(number: int = 0, role: str = "follower", **fields: object) -> pb.RaftGroup:
    counts = {"term": 3, "commit": 40, "applied": 39, "last": 41, "entries": 12, "log_bytes": 2048}
    defaults = {"keyspace": "accounts", "group": number, "role": role, "active": True, **counts}
    return pb.RaftGroup(**{**defaults, **fields})  # type: ignore[arg-type]


def group_led_by_n1(number: int, **fields: object) -> pb.RaftGroup:
    followers = [
        pb.RaftFollower(node_id="n2", match=41, state="replicate"),
        pb.RaftFollower(node_id="n3", match=7, state="snapshot", learner=True),
    ]
    return group(number, "leader", leader="n1", followers=followers, **fields)


def response(*groups: pb.RaftGroup) -> pb.ListRaftGroupsResponse:
    return pb.ListRaftGroupsResponse(groups=groups)


def test_a_group_is_shown_as_its_leader_reports_it() -> None:
    responses = {
        "n1": response(group_led_by_n1(0)),
        "n2": response(group(0)),
        "n3": "no connection",
    }
    summary, error, _, head, row = format_table(build_reports(responses), responses).splitlines()  # type: ignore[arg-type]
    assert summary == "1 group: n1 leads 1"
    assert error == "n3: no connection"
    assert head.split()[:3] == ["KEYSPACE", "GROUP", "LEADER"]
    for cell in (
        "accounts",
        "n1",
        "40",
        "39",
        "n2: 0, n3: 34 (learner, snapshot)",
        "12 (2.0 KiB)",
    ):
        assert cell in row


def test_the_leader_with_the_higher_term_is_reported() -> None:
    responses = {"n1": response(group_led_by_n1(0)), "n2": response(group(0, "leader", term=4))}
    (report,) = build_reports(responses)  # type: ignore[arg-type]
    assert report.leader == "n2"


def test_leaderless_groups_and_stopped_members_are_reported() -> None:
    responses = {"n1": response(group(0), group(1, "stopped", reason="its log was lost"))}
    text = format_table(build_reports(responses), responses)  # type: ignore[arg-type]
    assert "2 groups: 2 without a reachable leader, 1 with a stopped member" in text
    assert "n1 stopped: its log was lost" in text


def test_no_raft_keyspace_is_distinguished_from_no_response() -> None:
    assert (
        format_table([], {"n1": response(), "n2": "away"})
        == "no keyspace is in Raft mode\nn2: away"
    )
    assert format_table([], {"n1": "away"}) == "no node answered\nn1: away"


def test_json_includes_groups_followers_and_errors() -> None:
    responses = {"n1": response(group_led_by_n1(0)), "n2": response(group(0)), "n3": "away"}
    data = json.loads(format_json(build_reports(responses), responses))  # type: ignore[arg-type]
    assert data["errors"] == {"n3": "away"}
    (group_json,) = data["groups"]
    assert (group_json["leader"], group_json["term"], group_json["log_bytes"]) == ("n1", 3, 2048)
    assert [follower["lag"] for follower in group_json["followers"]] == [0, 34]


def run(*args: str) -> int:
    return terminal.exit_code("dynakv-admin", app, EXIT_CODES, ["raft", *args])


@pytest.mark.slow
def test_status_queries_every_node(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(3) as nodes:
        nodes[0].raft_groups = [group_led_by_n1(0)]
        nodes[1].raft_groups = [group(0)]
        address = nodes[0].address
        assert run("status", "-o", "json", "-e", address) == 0
        nodes[2].hangs = True
        assert run("status", "-o", "json", "-e", address) == 2
        nodes[0].raft_groups = [group(0)]
        assert run("status", "-e", address) == 2
    first, second, *third = capsys.readouterr().out.splitlines()
    assert json.loads(first)["groups"][0]["leader"] == "n1"
    assert "no answer" in json.loads(second)["errors"]["n3"]
    assert third[0] == "1 group: 1 without a reachable leader"


def test_transfer_leader_sends_the_request_to_the_target_node(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(3) as nodes:
        nodes[1].raft_groups = [group(5)]
        args = ["transfer-leader", "-k", "accounts", "-g", "5", "-e", nodes[0].address]
        assert run(*args, "--to", "n2") == 0
        assert nodes[1].leadership_requests == [("accounts", 5)]
        nodes[2].raft_groups = [group(5, leader="n1")]
        nodes[2].accepts_leadership = False
        assert run(*args, "--to", "n3", "--timeout", "100ms") == 1
        # The request is repeated in case the leader has changed.
        assert len(nodes[2].leadership_requests) > 1
        assert run(*args, "--to", "n9") == 64
    output = capsys.readouterr()
    assert output.out == "n2 is now the leader of group 5 of keyspace accounts\n"
    timed_out, unknown = output.err.splitlines()
    assert "n3 did not become the leader of group 5 of keyspace accounts within 0.1 s" in timed_out
    assert "The leader is n1" in timed_out
    assert "no node is named 'n9'; there are: n1, n2, n3" in unknown


def test_transfer_leader_exits_with_1_if_only_the_target_is_down(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(3) as nodes:
        nodes[0].ring.members[2].client_address = f"127.0.0.1:{free_ports(1)[0]}"
        args = ["transfer-leader", "-k", "accounts", "-g", "5", "-e", nodes[0].address]
        assert run(*args, "--to", "n3", "--timeout", "100ms") == 1
    assert "127.0.0.1" in capsys.readouterr().err


@pytest.mark.slow
def test_rebalance_is_sent_to_every_node(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(3) as nodes:
        nodes[0].groups_to_hand_off = 1
        assert run("rebalance", "-e", nodes[0].address) == 0
        nodes[2].hangs = True
        assert run("rebalance", "-e", nodes[0].address) == 1
    output = capsys.readouterr()
    assert output.out.splitlines()[:2] == [
        "n1 is handing off the leadership of 1 group",
        "n2 is handing off the leadership of 0 groups",
    ]
    assert "n3 did not rebalance: no answer" in output.err
