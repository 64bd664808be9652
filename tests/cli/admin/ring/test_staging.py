"""Changes of the ring from the command line: what is asked for, said, and refused."""

import asyncio
import json

import grpc
import pytest

from dynakv.cli.admin.commands.main import app
from dynakv.cli.admin.ring import staging
from dynakv.cli.common import terminal
from dynakv.v1 import ring_changes_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.support.admin_nodes import Node, cluster

WAITING = ring_pb2.Member(node_id="n9", address="10.0.0.9:1", zone="b", weight=2)


def run(*words: str) -> int:
    return terminal.exit_code("dynakv-admin", app, {}, list(words))


def staged_by(node: Node, *words: str) -> ring_pb2.MemberChange:
    assert run(*words, "-e", node.address) == 0
    request = node.changes[-1]
    assert isinstance(request, pb.ChangeRingRequest)
    assert not request.apply
    (change,) = request.changes
    return change


def refusal(capsys: pytest.CaptureFixture[str], node: Node, *words: str) -> str:
    asked = len(node.changes)
    assert run(*words, "-e", node.address) == 64
    assert len(node.changes) == asked
    return capsys.readouterr().err


def test_a_node_that_waits_has_said_where_it_is() -> None:
    with cluster(1) as (node,):
        node.ring.join_requests.append(WAITING)
        assert staged_by(node, "join", "n9").join == WAITING
        other = staged_by(node, "join", "n9", "--address", "h:2", "--zone", "", "--weight", "0")
        assert other.join == ring_pb2.Member(node_id="n9", address="h:2")


def test_who_takes_a_place_gets_its_zone_and_weight() -> None:
    with cluster(2) as (node, _):
        node.ring.members[1].zone, node.ring.members[1].weight = "a", 3
        change = staged_by(node, "replace", "n2", "n8", "--address", "h:2").replace
        assert change.node_id == "n2"
        expected = ring_pb2.Member(node_id="n8", address="h:2", zone="a", weight=3)
        assert change.member == expected


def test_the_living_leave_and_the_dead_are_removed(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(2) as (node, _):
        assert staged_by(node, "leave", "n2").leave == "n2"
        assert "dynakv-admin leave n2" in refusal(capsys, node, "remove", "n2")
        node.ring.members[1].state = ring_pb2.MEMBER_STATE_DOWN
        assert "dynakv-admin remove n2" in refusal(capsys, node, "leave", "n2")
        assert staged_by(node, "remove", "n2").leave == "n2"
        assert "at level one" in capsys.readouterr().err


def test_weight_and_zone(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(1) as (node,):
        assert staged_by(node, "set-weight", "n1", "2").weight.weight == 2
        assert staged_by(node, "set-zone", "n1", "east", "-o", "json").zone.zone == "east"
        shown = json.loads(capsys.readouterr().out.partition("\n")[2])
        assert shown["epoch"] == 5
        assert shown["staged"][1] == {"type": "zone", "node_id": "n1", "zone": "east"}


def test_who_is_unknown_or_nowhere_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(1) as (node,):
        assert "'n7' is not a member; the members are n1" in refusal(capsys, node, "leave", "n7")
        assert "--join" in refusal(capsys, node, "join", "n7")
        text = refusal(capsys, node, "join", "n7", "--address", "here")
        assert "--address = 'here': must be host:port" in text


def test_the_plan_shows_what_moves_and_apply_begins(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(2) as (node, _):
        where = ("-e", node.address)
        assert run("ring", "plan", *where) == 0
        assert capsys.readouterr().out == "nothing is staged\n"
        assert run("ring", "apply", *where) == 64
        assert "nothing is staged" in capsys.readouterr().err
        staged_by(node, "join", "n9", "--address", "h:2")
        capsys.readouterr()
        assert run("ring", "plan", "-o", "json", *where) == 0
        plan = json.loads(capsys.readouterr().out)["plan"]
        assert [load["node"] for load in plan["nodes"]] == ["n1", "n2", "n9"]
        assert plan["nodes"][2]["groups_to_receive"] > 0
        assert plan["bytes"] > 0
        assert run("ring", "apply", "--if-epoch", "4", *where) == 0
        seen = pb.StagedChanges(changes=node.ring.staged)
        assert node.changes[-1] == pb.ChangeRingRequest(apply=True, if_epoch=4, if_staged=seen)
        assert capsys.readouterr().out == "applied: layout epoch 5\n"
        assert run("ring", "revert", *where) == 0
        assert node.changes[-1] == pb.RevertRingRequest(if_staged=seen)
        assert "discarded the staged changes" in capsys.readouterr().out


def test_waiting_ends_when_those_who_know_of_the_change_say_that_it_is_over(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(staging, "POLL_INTERVAL_S", 0.01)
    with cluster(2) as (node, cut_off):
        staged_by(node, "set-zone", "n1", "east")
        words = ("ring", "apply", "--wait", "--timeout", "400ms", "-e")
        node.ring.epoch, cut_off.ring.epoch, node.late_s = 5, 4, 0.05  # the change has epoch 5
        keyspace = node.ring.keyspaces[0]
        keyspace.destinations.extend(keyspace.groups)
        node.ring.change.CopyFrom(ring_pb2.RingChange(groups=8, groups_arrived=3))
        assert run(*words, f"{node.address},{cut_off.address}") == 1
        assert "3 of 8 shard groups moved" in capsys.readouterr().err
        cut_off.ring.staged.extend(node.ring.staged)
        assert run(*words, cut_off.address) == 1
        node.ring.ClearField("change")
        assert run(*words, f"{node.address},{cut_off.address}") == 0
        assert "done: layout epoch 5" in capsys.readouterr().err


def test_waiting_without_anything_staged_is_for_the_change_under_way(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(staging, "POLL_INTERVAL_S", 0.01)
    with cluster(1) as (node,):
        words = ("ring", "apply", "-e", node.address, "--wait", "--timeout", "100ms")
        assert run(*words) == 0  # it may have ended just now
        assert capsys.readouterr().err == "nothing is staged, and no ring change is running\n"
        keyspace = node.ring.keyspaces[0]
        keyspace.destinations.extend(keyspace.groups)
        node.ring.change.CopyFrom(ring_pb2.RingChange(groups=8, groups_arrived=3))
        assert run(*words) == 1
        assert "3 of 8 shard groups moved" in capsys.readouterr().err
        refusal(capsys, node, "ring", "apply")  # it begins nothing
        refusal(capsys, node, *words, "--if-epoch", "4")


def test_a_change_that_somebody_reverts_does_not_pass_for_done(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with cluster(1) as (node,):
        node.ring.epoch = 6
        keyspace = node.ring.keyspaces[0]
        keyspace.destinations.extend(keyspace.groups)
        node.ring.change.CopyFrom(ring_pb2.RingChange(groups=8, groups_arrived=3, reverting=True))
        say = staging.terminal.print_stderr

        def said(text: str) -> None:
            say(text)
            node.ring.ClearField("change")  # it has been led back

        monkeypatch.setattr(staging.terminal, "print_stderr", said)
        assert asyncio.run(staging._wait_for_change([node.address], 5, 5_000)) == 1
    assert "the change was reverted: layout epoch 6" in capsys.readouterr().err


def test_the_end_is_told_by_others_where_the_node_that_was_asked_leaves(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(2) as (leaving, other):
        leaving.ring.epoch = other.ring.epoch = 5
        keyspace = leaving.ring.keyspaces[0]
        keyspace.destinations.extend(keyspace.groups)
        leaving.ring.change.CopyFrom(ring_pb2.RingChange(groups=8, groups_arrived=3))
        leaving.silent_after = "GetRingState"
        assert asyncio.run(staging._wait_for_change([leaving.address], 5, 5_000)) == 0
    assert "done: layout epoch 5" in capsys.readouterr().err


def test_an_error_that_stays_is_said_once(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(staging, "POLL_INTERVAL_S", 0.01)
    assert asyncio.run(staging._wait_for_change(["127.0.0.1:1"], 5, 300)) == 1
    assert capsys.readouterr().err.count("no endpoint answered") == 1


def test_endpoints_before_a_command_are_those_that_it_asks(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster(1) as (usual,), cluster(1) as (other,):
        monkeypatch.setenv("DYNAKV_ENDPOINTS", usual.address)
        assert run("ring", "-e", other.address, "revert") == 0
        assert (len(usual.changes), len(other.changes)) == (0, 1)
        assert run("ring", "-e", other.address, "revert", "-e", usual.address) == 0
        assert (len(usual.changes), len(other.changes)) == (1, 1)


@pytest.mark.parametrize("words", [("-o", "json"), ("-k", "default"), ("--watch",), ("--groups",)])
def test_other_options_before_a_command_are_refused(
    words: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    with cluster(1) as (node,):
        said = refusal(capsys, node, "ring", *words, "revert")
        assert "cannot come before 'revert'" in said


def test_a_revert_is_told_by_the_newest_layout(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(2) as (node, cut_off):
        staged_by(cut_off, "set-zone", "n1", "east")  # and forgotten since
        node.ring.epoch, cut_off.ring.epoch, node.late_s = 5, 4, 0.05
        assert run("ring", "revert", "-e", f"{node.address},{cut_off.address}") == 0
        assert "reverting: shard groups are moving back" in capsys.readouterr().out
        (request,) = node.changes
        assert request.HasField("if_staged")
        assert not request.if_staged.changes


def test_force_says_what_it_breaks_first(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(1) as (node,):
        staged_by(node, "set-zone", "n1", "east")
        assert "reads can return stale data" in refusal(capsys, node, "ring", "apply", "--force")
        assert run("ring", "apply", "--force", "--yes", "-e", node.address) == 0
        assert node.changes[-1].force


def test_an_unknown_outcome_is_exit_code_3_and_a_refusal_1(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(staging, "RETRY_FOR_S", 0.2)
    with cluster(1) as (node,):
        node.refusal = (grpc.StatusCode.UNKNOWN, "it may have happened")
        assert run("set-zone", "n1", "east", "-e", node.address) == 3
        node.refusal = (grpc.StatusCode.UNAVAILABLE, "try again")
        asked = len(node.changes)
        assert run("set-zone", "n1", "east", "-e", node.address) in (1, 3)
        assert len(node.changes) > asked
    assert "may have happened" in capsys.readouterr().err
