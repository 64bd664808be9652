"""Raft groups as all nodes together see them; leaders move where they are told to."""

import json

import pytest

from dynakv.cli.admin.commands.main import EXIT_CODES, app
from dynakv.cli.admin.raft import build_reports, format_json, format_table
from dynakv.cli.common import terminal
from dynakv.server.ports import free_ports
from dynakv.v1 import raft_pb2 as pb
from tests.support.admin_nodes import cluster


def group(number: int = 0, role: str = "follower", **fields: object) -> pb.RaftGroup:
    counts = {"term": 3, "commit": 40, "applied": 39, "last": 41, "entries": 12, "log_bytes": 2048}
    told = {"keyspace": "accounts", "group": number, "role": role, "active": True, **counts}
    return pb.RaftGroup(**{**told, **fields})  # type: ignore[arg-type]


def led(number: int, **fields: object) -> pb.RaftGroup:
    followers = [
        pb.RaftFollower(node_id="n2", match=41, state="replicate"),
        pb.RaftFollower(node_id="n3", match=7, state="snapshot", learner=True),
    ]
    return group(number, "leader", leader="n1", followers=followers, **fields)


def said(*groups: pb.RaftGroup) -> pb.ListRaftGroupsResponse:
    return pb.ListRaftGroupsResponse(groups=groups)


def test_a_group_is_shown_as_its_leader_sees_it() -> None:
    told = {"n1": said(led(0)), "n2": said(group(0)), "n3": "no connection"}
    summary, silent, _, head, row = format_table(build_reports(told), told).splitlines()  # type: ignore[arg-type]
    assert summary == "1 group: n1 leads 1"
    assert silent == "n3: no connection"
    assert head.split()[:3] == ["KEYSPACE", "GROUP", "LEADER"]
    for words in (
        "accounts",
        "n1",
        "40",
        "39",
        "n2: 0, n3: 34 (learner, snapshot)",
        "12 (2.0 KiB)",
    ):
        assert words in row


def test_of_two_leaders_the_one_of_the_higher_term_leads() -> None:
    told = {"n1": said(led(0)), "n2": said(group(0, "leader", term=4))}
    (view,) = build_reports(told)  # type: ignore[arg-type]
    assert view.leader == "n2"


def test_groups_without_a_leader_and_members_that_stopped_are_told() -> None:
    told = {"n1": said(group(0), group(1, "stopped", reason="its log was lost"))}
    text = format_table(build_reports(told), told)  # type: ignore[arg-type]
    assert "2 groups: 2 without a reachable leader, 1 with a stopped member" in text
    assert "n1 stopped: its log was lost" in text


def test_nothing_to_show_is_told_apart_from_nobody_who_answers() -> None:
    assert format_table([], {"n1": said(), "n2": "away"}) == "no keyspace is in Raft mode\nn2: away"
    assert format_table([], {"n1": "away"}) == "no node answered\nn1: away"


def test_json_holds_everything() -> None:
    told = {"n1": said(led(0)), "n2": said(group(0)), "n3": "away"}
    data = json.loads(format_json(build_reports(told), told))  # type: ignore[arg-type]
    assert data["errors"] == {"n3": "away"}
    (shown,) = data["groups"]
    assert (shown["leader"], shown["term"], shown["log_bytes"]) == ("n1", 3, 2048)
    assert [one["lag"] for one in shown["followers"]] == [0, 34]


def command(*words: str) -> int:
    return terminal.exit_code("dynakv-admin", app, EXIT_CODES, ["raft", *words])


def test_status_asks_every_node(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(3) as nodes:
        nodes[0].raft_groups = [led(0)]
        nodes[1].raft_groups = [group(0)]
        address = nodes[0].address
        assert command("status", "-o", "json", "-e", address) == 0
        nodes[2].silent = True
        assert command("status", "-o", "json", "-e", address) == 2
        nodes[0].raft_groups = [group(0)]
        assert command("status", "-e", address) == 2
    first, second, *third = capsys.readouterr().out.splitlines()
    assert json.loads(first)["groups"][0]["leader"] == "n1"
    assert "no answer" in json.loads(second)["errors"]["n3"]
    assert third[0] == "1 group: 1 without a reachable leader"


def test_a_leader_is_moved_by_asking_who_shall_lead(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(3) as nodes:
        nodes[1].raft_groups = [group(5)]
        words = ["transfer-leader", "-k", "accounts", "-g", "5", "-e", nodes[0].address]
        assert command(*words, "--to", "n2") == 0
        assert nodes[1].taken == [("accounts", 5)]
        nodes[2].raft_groups = [group(5, leader="n1")]
        nodes[2].takes = False
        assert command(*words, "--to", "n3", "--timeout", "100ms") == 1
        assert len(nodes[2].taken) > 1  # who leads may have changed: the new leader is asked too
        assert command(*words, "--to", "n9") == 64
    shown = capsys.readouterr()
    assert shown.out == "n2 is now the leader of group 5 of keyspace accounts\n"
    late, unknown = shown.err.splitlines()
    assert "n3 did not become the leader of group 5 of keyspace accounts within 0.1 s" in late
    assert "The leader is n1" in late
    assert "no node is named 'n9'; there are: n1, n2, n3" in unknown


def test_who_shall_lead_and_is_down_does_not_lead_though_others_answered(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(3) as nodes:
        nodes[0].ring.members[2].client_address = f"127.0.0.1:{free_ports(1)[0]}"
        words = ["transfer-leader", "-k", "accounts", "-g", "5", "-e", nodes[0].address]
        assert command(*words, "--to", "n3", "--timeout", "100ms") == 1
    assert "127.0.0.1" in capsys.readouterr().err


def test_rebalance_tells_every_node(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(3) as nodes:
        nodes[0].hands_over = 1
        assert command("rebalance", "-e", nodes[0].address) == 0
        nodes[2].silent = True
        assert command("rebalance", "-e", nodes[0].address) == 1
    shown = capsys.readouterr()
    assert shown.out.splitlines()[:2] == [
        "n1 is handing off the leadership of 1 group",
        "n2 is handing off the leadership of 0 groups",
    ]
    assert "n3 did not rebalance: no answer" in shown.err
