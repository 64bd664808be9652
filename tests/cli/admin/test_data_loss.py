"""Whoever accepts a loss is told what it is, and nothing happens without --yes."""

import pytest

from dynakv.cli.admin.commands.main import app
from dynakv.cli.common import terminal
from tests.support.admin_nodes import cluster


def run(*words: str) -> int:
    return terminal.exit_code("dynakv-admin", app, {}, ["accept-data-loss", *words])


def test_a_loss_is_stated_and_accepted_on_that_node_only_with_yes(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(3) as nodes:
        nodes[1].recovering = 37
        words = ["--node", "n2", "-k", "default", "-e", nodes[0].address]
        assert run(*words) == 64
        said = capsys.readouterr().err
        assert "Node n2 is recovering 37 shard groups, in which it may have lost" in said
        assert "accept the loss in keyspace default" in said
        assert "writes may be lost" in said
        assert "nothing was done: add --yes to accept the data loss" in said
        assert nodes[1].accepted == []
        assert run(*words, "--yes") == 0
        assert [node.accepted for node in nodes] == [[], ["default"], []]
    assert "n2: now serving reads for 37 shard groups" in capsys.readouterr().err


def test_the_loss_of_damaged_rows_is_stated_and_accepted_as_well(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(1) as nodes:
        nodes[0].damaged = 1
        words = ["--node", "n1", "-e", nodes[0].address]
        assert run(*words) == 64
        said = capsys.readouterr().err
        assert "Node n1 has 1 corrupt row.\nIf you accept the loss in all keyspaces" in said
        assert "counts as never written" in said
        assert "recovering" not in said
        assert nodes[0].accepted == []
        assert run(*words, "--yes") == 0
        assert nodes[0].accepted == [""]
    said = capsys.readouterr().err
    assert "n1: 1 corrupt row will be repaired within minutes" in said
    assert "shard groups" not in said


def test_a_node_that_recovers_nothing_is_not_said_to_have_forgotten(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(2) as nodes:
        for more in ([], ["--yes"]):
            assert run("--node", "n2", "-e", nodes[0].address, *more) == 0
            said = capsys.readouterr().err
            assert said == "n2 is not recovering and has no corrupt rows: nothing to accept\n"
        assert nodes[1].accepted == []


def test_the_node_option_is_required(capsys: pytest.CaptureFixture[str]) -> None:
    assert run("--yes") == 64
    assert "--node" in capsys.readouterr().err


def test_an_unknown_node_and_a_silent_one_are_named(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(2) as nodes:
        words = ["--yes", "-e", nodes[0].address]
        assert run(*words, "--node", "n9") == 64
        nodes[0].ring.members[1].client_address = ""
        assert run(*words, "--node", "n2") == 1
    said = capsys.readouterr().err
    assert "no node is named 'n9'; there are: n1, n2" in said
    assert "n2 did not answer: its client address is not known" in said
