"""Tests for the commands that stage, apply and revert ring changes."""

import asyncio
import json

import grpc
import pytest

from dynakv.cli.admin.commands.main import app
from dynakv.cli.admin.ring import staging
from dynakv.cli.common import terminal
from dynakv.v1 import ring_changes_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.support.admin_nodes import FakeNode, cluster

JOIN_REQUEST = ring_pb2.Member(node_id="n9", address="10.0.0.9:1", zone="b", weight=2)


def run(*args: str) -> int:
    return terminal.exit_code("dynakv-admin", app, {}, list(args))


def run_and_get_change(node: FakeNode, *args: str) -> ring_pb2.MemberChange:
    """Run a staging command, and return the change that the node received."""
    assert run(*args, "-e", node.address) == 0
    request = node.changes[-1]
    assert isinstance(request, pb.ChangeRingRequest)
    assert not request.apply
    (change,) = request.changes
    return change


def run_expecting_usage_error(
    capsys: pytest.CaptureFixture[str], node: FakeNode, *args: str
) -> str:
    """Check that a command is a usage error and sends no change, and return its stderr."""
    request_count = len(node.changes)
    assert run(*args, "-e", node.address) == 64
    assert len(node.changes) == request_count
    return capsys.readouterr().err


def test_join_uses_the_join_request_unless_options_override_it() -> None:
    with cluster(1) as (node,):
        node.ring.join_requests.append(JOIN_REQUEST)
        assert run_and_get_change(node, "join", "n9").join == JOIN_REQUEST
        other = run_and_get_change(
            node, "join", "n9", "--address", "h:2", "--zone", "", "--weight", "0"
        )
        assert other.join == ring_pb2.Member(node_id="n9", address="h:2")


def test_a_replacement_inherits_the_zone_and_weight() -> None:
    with cluster(2) as (node, _):
        node.ring.members[1].zone, node.ring.members[1].weight = "a", 3
        change = run_and_get_change(node, "replace", "n2", "n8", "--address", "h:2").replace
        assert change.node_id == "n2"
        expected = ring_pb2.Member(node_id="n8", address="h:2", zone="a", weight=3)
        assert change.member == expected


def test_leave_requires_a_live_node_and_remove_a_dead_one(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(2) as (node, _):
        assert run_and_get_change(node, "leave", "n2").leave == "n2"
        assert "dynakv-admin leave n2" in run_expecting_usage_error(capsys, node, "remove", "n2")
        node.ring.members[1].state = ring_pb2.MEMBER_STATE_DOWN
        assert "dynakv-admin remove n2" in run_expecting_usage_error(capsys, node, "leave", "n2")
        assert run_and_get_change(node, "remove", "n2").leave == "n2"
        assert "at level one" in capsys.readouterr().err


def test_set_weight_and_set_zone_stage_their_changes(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(1) as (node,):
        assert run_and_get_change(node, "set-weight", "n1", "2").weight.weight == 2
        assert run_and_get_change(node, "set-zone", "n1", "east", "-o", "json").zone.zone == "east"
        output = json.loads(capsys.readouterr().out.partition("\n")[2])
        assert output["epoch"] == 5
        assert output["staged"][1] == {"type": "zone", "node_id": "n1", "zone": "east"}


def test_an_unknown_node_or_a_missing_or_invalid_address_is_rejected(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(1) as (node,):
        assert "'n7' is not a member; the members are n1" in run_expecting_usage_error(
            capsys, node, "leave", "n7"
        )
        assert "--join" in run_expecting_usage_error(capsys, node, "join", "n7")
        text = run_expecting_usage_error(capsys, node, "join", "n7", "--address", "here")
        assert "--address = 'here': must be host:port" in text


def test_a_staged_change_can_be_planned_applied_and_reverted(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(2) as (node, _):
        endpoint_args = ("-e", node.address)
        assert run("ring", "plan", *endpoint_args) == 0
        assert capsys.readouterr().out == "nothing is staged\n"
        assert run("ring", "apply", *endpoint_args) == 64
        assert "nothing is staged" in capsys.readouterr().err
        run_and_get_change(node, "join", "n9", "--address", "h:2")
        capsys.readouterr()
        assert run("ring", "plan", "-o", "json", *endpoint_args) == 0
        plan = json.loads(capsys.readouterr().out)["plan"]
        assert [node_plan["node"] for node_plan in plan["nodes"]] == ["n1", "n2", "n9"]
        assert plan["nodes"][2]["groups_to_receive"] > 0
        assert plan["bytes"] > 0
        assert run("ring", "apply", "--if-epoch", "4", *endpoint_args) == 0
        expected = pb.StagedChanges(changes=node.ring.staged)
        assert node.changes[-1] == pb.ChangeRingRequest(apply=True, if_epoch=4, if_staged=expected)
        assert capsys.readouterr().out == "applied: layout epoch 5\n"
        assert run("ring", "revert", *endpoint_args) == 0
        assert node.changes[-1] == pb.RevertRingRequest(if_staged=expected)
        assert "discarded the staged changes" in capsys.readouterr().out


@pytest.mark.slow
def test_apply_wait_ignores_nodes_with_an_outdated_layout(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(staging, "POLL_INTERVAL_S", 0.01)
    with cluster(2) as (node, partitioned):
        run_and_get_change(node, "set-zone", "n1", "east")
        args = ("ring", "apply", "--wait", "--timeout", "400ms", "-e")
        # The change has epoch 5.
        node.ring.epoch, partitioned.ring.epoch, node.delay_s = 5, 4, 0.05
        keyspace = node.ring.keyspaces[0]
        keyspace.destinations.extend(keyspace.groups)
        node.ring.change.CopyFrom(ring_pb2.RingChange(groups=8, groups_arrived=3))
        assert run(*args, f"{node.address},{partitioned.address}") == 1
        assert "3 of 8 shard groups moved" in capsys.readouterr().err
        partitioned.ring.staged.extend(node.ring.staged)
        assert run(*args, partitioned.address) == 1
        node.ring.ClearField("change")
        assert run(*args, f"{node.address},{partitioned.address}") == 0
        assert "done: layout epoch 5" in capsys.readouterr().err


def test_apply_wait_with_nothing_staged_waits_for_the_running_change(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(staging, "POLL_INTERVAL_S", 0.01)
    with cluster(1) as (node,):
        args = ("ring", "apply", "-e", node.address, "--wait", "--timeout", "100ms")
        assert run(*args) == 0  # The change may have just finished.
        assert capsys.readouterr().err == "nothing is staged, and no ring change is running\n"
        keyspace = node.ring.keyspaces[0]
        keyspace.destinations.extend(keyspace.groups)
        node.ring.change.CopyFrom(ring_pb2.RingChange(groups=8, groups_arrived=3))
        assert run(*args) == 1
        assert "3 of 8 shard groups moved" in capsys.readouterr().err
        # Without --wait, this is a usage error.
        run_expecting_usage_error(capsys, node, "ring", "apply")
        run_expecting_usage_error(capsys, node, *args, "--if-epoch", "4")


def test_apply_wait_fails_if_the_change_is_reverted(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with cluster(1) as (node,):
        node.ring.epoch = 6
        keyspace = node.ring.keyspaces[0]
        keyspace.destinations.extend(keyspace.groups)
        node.ring.change.CopyFrom(ring_pb2.RingChange(groups=8, groups_arrived=3, reverting=True))
        print_stderr = terminal.print_stderr

        def print_and_finish_revert(text: str) -> None:
            print_stderr(text)
            node.ring.ClearField("change")  # The revert has finished.

        monkeypatch.setattr(terminal, "print_stderr", print_and_finish_revert)
        assert asyncio.run(staging._wait_for_change([node.address], 5, 5_000)) == 1
    assert "the change was reverted: layout epoch 6" in capsys.readouterr().err


@pytest.mark.slow
def test_apply_wait_polls_other_nodes_if_its_endpoint_leaves(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(2) as (leaving, other):
        leaving.ring.epoch = other.ring.epoch = 5
        keyspace = leaving.ring.keyspaces[0]
        keyspace.destinations.extend(keyspace.groups)
        leaving.ring.change.CopyFrom(ring_pb2.RingChange(groups=8, groups_arrived=3))
        leaving.hangs_after = "GetRingState"
        assert asyncio.run(staging._wait_for_change([leaving.address], 5, 5_000)) == 0
    assert "done: layout epoch 5" in capsys.readouterr().err


def test_a_repeated_error_is_printed_once(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(staging, "POLL_INTERVAL_S", 0.01)
    assert asyncio.run(staging._wait_for_change(["127.0.0.1:1"], 5, 300)) == 1
    assert capsys.readouterr().err.count("no endpoint answered") == 1


def test_endpoints_before_a_subcommand_are_its_default(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster(1) as (usual,), cluster(1) as (other,):
        monkeypatch.setenv("DYNAKV_ENDPOINTS", usual.address)
        assert run("ring", "-e", other.address, "revert") == 0
        assert (len(usual.changes), len(other.changes)) == (0, 1)
        assert run("ring", "-e", other.address, "revert", "-e", usual.address) == 0
        assert (len(usual.changes), len(other.changes)) == (1, 1)


@pytest.mark.parametrize("args", [("--watch",), ("--groups",)])
def test_other_options_before_a_subcommand_are_rejected(
    args: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    with cluster(1) as (node,):
        stderr = run_expecting_usage_error(capsys, node, "ring", *args, "revert")
        assert "cannot come before 'revert'" in stderr


def test_revert_uses_the_newest_layout(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(2) as (node, partitioned):
        # Only the outdated layout has this staged change.
        run_and_get_change(partitioned, "set-zone", "n1", "east")
        node.ring.epoch, partitioned.ring.epoch, node.delay_s = 5, 4, 0.05
        assert run("ring", "revert", "-e", f"{node.address},{partitioned.address}") == 0
        assert "reverting: shard groups are moving back" in capsys.readouterr().out
        (request,) = node.changes
        assert request.HasField("if_staged")
        assert not request.if_staged.changes


def test_force_prints_a_warning_and_requires_yes(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(1) as (node,):
        run_and_get_change(node, "set-zone", "n1", "east")
        assert "reads can return stale data" in run_expecting_usage_error(
            capsys, node, "ring", "apply", "--force"
        )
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
        request_count = len(node.changes)
        assert run("set-zone", "n1", "east", "-e", node.address) in (1, 3)
        assert len(node.changes) > request_count
    assert "may have happened" in capsys.readouterr().err
