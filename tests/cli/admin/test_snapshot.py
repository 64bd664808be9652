"""Tests for `dynakv-admin snapshot`: creating, listing and deleting snapshots."""

import json

import pytest

from dynakv.cli.admin.commands.main import app
from dynakv.cli.admin.snapshot import format_json, format_table
from dynakv.cli.common import terminal
from dynakv.v1 import snapshots_pb2 as pb
from tests.support.admin_nodes import cluster


def run(*args: str) -> int:
    return terminal.exit_code("dynakv-admin", app, {}, ["snapshot", *args])


def snapshot(**fields: object) -> pb.Snapshot:
    defaults = {"name": "daily", "path": "/d/daily.db", "state": pb.SNAPSHOT_STATE_COMPLETE}
    counts = {"bytes_done": 3 << 20, "bytes_estimated": 3 << 20, "started_ms": 4_000}
    return pb.Snapshot(**{**defaults, **counts, "commit_sequence": 99, **fields})  # type: ignore[arg-type]


def test_the_table_shows_size_age_commit_and_progress() -> None:
    running = snapshot(
        name="now", state=pb.SNAPSHOT_STATE_RUNNING, bytes_done=1 << 20, duration_ms=2_000
    )
    response = pb.ListSnapshotsResponse(wall_ms=64_000, snapshots=[snapshot(), running])
    head, first, second, error = format_table({"n1": response, "n2": "no connection"}).splitlines()
    assert head.split()[:3] == ["NODE", "NAME", "STATE"]
    for cell in ("n1", "daily", "complete", "3.0 MiB", "1m00s", "99", "/d/daily.db"):
        assert cell in first
    assert "1.0 MiB of 3.0 MiB" in second
    assert error == "n2: no connection"


def test_a_failed_snapshot_shows_its_error() -> None:
    failed = snapshot(state=pb.SNAPSHOT_STATE_FAILED, error="aborted: disk full")
    response = pb.ListSnapshotsResponse(wall_ms=64_000, snapshots=[failed])
    assert format_table({"n1": response}).endswith("aborted: disk full")
    (node,) = json.loads(format_json({"n1": response}))["nodes"]
    assert node["snapshots"][0]["error"] == "aborted: disk full"


def test_create_defaults_to_the_responding_node_and_can_wait(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(3) as nodes:
        assert run("create", "--name", "a", "--wait", "-e", nodes[0].address) == 0
        assert [len(node.snapshots) for node in nodes] == [1, 0, 0]
        assert run("create", "--node", "all", "-e", nodes[0].address) == 0
        assert [len(node.snapshots) for node in nodes] == [2, 1, 1]
        assert run("create", "--node", "n9", "-e", nodes[0].address) == 64
    stderr = capsys.readouterr().err
    assert "n1: a started, writing to /p" in stderr
    assert "n1: a complete" in stderr
    assert "no node is named 'n9'; there are: n1, n2, n3" in stderr


def test_create_fails_if_a_node_does_not_respond(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(2) as nodes:
        nodes[1].ring.Clear()
        nodes[0].ring.members[1].client_address = ""
        assert run("create", "--node", "all", "-e", nodes[0].address) == 1
    assert (
        "n2 did not start the snapshot: its client address is not known" in capsys.readouterr().err
    )


def test_delete_does_nothing_without_yes(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(1) as nodes:
        nodes[0].snapshots = [snapshot()]
        args = ("delete", "daily", "--node", "n1", "-e", nodes[0].address)
        assert run(*args) == 64
        assert len(nodes[0].snapshots) == 1
        assert run(*args, "--yes") == 0
        assert nodes[0].snapshots == []
        assert run(*args, "--yes") == 1
    stderr = capsys.readouterr().err
    assert "nothing was deleted: add --yes to confirm" in stderr
    assert "n1 did not delete the snapshot" in stderr


def test_delete_does_nothing_without_the_name_of_a_node(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(1) as nodes:
        nodes[0].snapshots = [snapshot()]
        assert run("delete", "daily", "--yes", "-e", nodes[0].address) == 64
        assert "--node" in capsys.readouterr().err
        assert run("delete", "daily", "--yes", "--node", "", "-e", nodes[0].address) == 64
        assert len(nodes[0].snapshots) == 1


def test_list_shows_all_nodes(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(2) as nodes:
        nodes[1].snapshots = [snapshot()]
        assert run("list", "-o", "json", "-e", nodes[0].address) == 0
    node_results = json.loads(capsys.readouterr().out)["nodes"]
    assert [[s["name"] for s in node["snapshots"]] for node in node_results] == [[], ["daily"]]
    assert node_results[1]["snapshots"][0]["age_ms"] == 6_000


def test_a_node_is_found_among_the_endpoints_if_its_address_leads_to_another_node(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(3) as nodes:
        first, _, third = nodes
        for node in nodes:
            node.ring.members[2].client_address = first.address
        assert run("create", "--node", "n3", "-e", first.address) == 1
        assert "--advertise-client" in capsys.readouterr().err
        assert [len(node.snapshots) for node in nodes] == [0, 0, 0]
        assert run("create", "--node", "n3", "-e", f"{first.address},{third.address}") == 0
        assert [len(node.snapshots) for node in nodes] == [0, 0, 1]
