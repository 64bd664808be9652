"""Tests that `dynakv-admin accept-data-loss` describes the loss and acts only with `--yes`."""

import pytest

from dynakv.cli.admin.commands.main import app
from dynakv.cli.common import terminal
from dynakv.v1 import tasks_pb2 as pb
from tests.support.admin_nodes import cluster


def run(*args: str) -> int:
    return terminal.exit_code("dynakv-admin", app, {}, ["accept-data-loss", *args])


def test_the_loss_of_recovering_groups_is_described_and_accepted_only_with_yes(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(3) as nodes:
        nodes[1].recovering_groups = 37
        args = ["--node", "n2", "-k", "default", "-e", nodes[0].address]
        assert run(*args) == 64
        stderr = capsys.readouterr().err
        assert "Node n2 is recovering 37 shard groups, in which it may have lost" in stderr
        assert "accept the loss in keyspace default" in stderr
        assert "cover all keyspaces, but only keyspace default is affected" in stderr
        assert "writes may be lost" in stderr
        assert "nothing was done: add --yes to accept the data loss" in stderr
        assert nodes[1].accepted == []
        assert run(*args, "--yes") == 0
        assert [node.accepted for node in nodes] == [[], ["default"], []]
    assert "n2: now serving reads for 37 shard groups" in capsys.readouterr().err


def test_the_command_waits_for_the_restart_of_raft_groups_and_reports_a_failure(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(1) as nodes:
        nodes[0].recovering_raft_groups = 2
        args = ["--node", "n1", "-e", nodes[0].address]
        assert run(*args) == 64
        assert "in 2 Raft groups" in capsys.readouterr().err
        failed = pb.Task(task_id=7, state=pb.TASK_STATE_FAILED, reason="n2 did not")
        nodes[0].task_lists = [[pb.Task(task_id=7, state=pb.TASK_STATE_RUNNING)], [failed]]
        assert run(*args, "--yes") == 1
        assert "n2 did not" in capsys.readouterr().err
        nodes[0].task_lists = [[pb.Task(task_id=7, state=pb.TASK_STATE_DONE)]]
        assert run(*args, "--yes") == 0


def test_a_healthy_node_has_nothing_to_accept(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(2) as nodes:
        for extra_args in ([], ["--yes"]):
            assert run("--node", "n2", "-e", nodes[0].address, *extra_args) == 0
            stderr = capsys.readouterr().err
            assert stderr == "n2 is not recovering: nothing to accept\n"
        assert nodes[1].accepted == []


def test_the_node_option_is_required(capsys: pytest.CaptureFixture[str]) -> None:
    assert run("--yes") == 64
    assert "--node" in capsys.readouterr().err


def test_an_unknown_or_unreachable_node_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(2) as nodes:
        args = ["--yes", "-e", nodes[0].address]
        assert run(*args, "--node", "n9") == 64
        nodes[0].ring.members[1].client_address = ""
        assert run(*args, "--node", "n2") == 1
    stderr = capsys.readouterr().err
    assert "no node is named 'n9'; there are: n1, n2" in stderr
    assert "n2 did not answer: its client address is not known" in stderr
