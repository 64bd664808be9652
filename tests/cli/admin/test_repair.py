"""Tests for `dynakv-admin repair`: starting repairs, waiting for them, and pausing."""

import asyncio

import pytest

from dynakv.cli.admin import repair
from dynakv.cli.admin.commands import main
from dynakv.cli.admin.repair import RepairOptions
from dynakv.errors import UsageError
from dynakv.v1 import tasks_pb2 as pb
from tests.support.admin_nodes import FakeNode, cluster

DONE, FAILED, RUNNING = pb.TASK_STATE_DONE, pb.TASK_STATE_FAILED, pb.TASK_STATE_RUNNING


@pytest.fixture(autouse=True)
def _fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(repair, "POLL_INTERVAL_MS", 1)
    monkeypatch.setattr(repair, "PROGRESS_INTERVAL_S", 0)
    monkeypatch.setattr(repair, "REQUEST_TIMEOUT_MS", 500)


def task(state: int, done: int = 0, error: str = "") -> list[pb.Task]:
    return [pb.Task(task_id=7, state=state, done=done, total=9, reason=error, subject="with n2")]  # type: ignore[arg-type]


def run(nodes: list[FakeNode], options: RepairOptions) -> int:
    return asyncio.run(repair.run([nodes[0].address], options))


def test_repair_starts_on_all_nodes_or_on_the_selected_ones() -> None:
    with cluster(3) as nodes:
        assert run(nodes, RepairOptions("default", 3)) == 0
        assert [[(r.keyspace, r.group) for r in n.repairs] for n in nodes] == [[("default", 3)]] * 3
        assert run(nodes, RepairOptions(nodes=("n2",))) == 0
        assert [len(node.repairs) for node in nodes] == [1, 2, 1]
        assert not nodes[1].repairs[1].HasField("group")
        with pytest.raises(UsageError, match="no node is named 'n9'; there are: n1, n2, n3"):
            run(nodes, RepairOptions(nodes=("n9",)))


def test_wait_prints_progress_until_every_node_is_done(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(2) as nodes:
        nodes[0].task_lists = [task(RUNNING, 3), task(DONE, 9)]
        nodes[1].task_lists = [task(DONE, 9)]
        assert run(nodes, RepairOptions(wait_ms=600_000)) == 0
    stderr = capsys.readouterr().err
    assert "12 of 18 shard groups compared" in stderr
    assert stderr.endswith("all replicas are in sync, 0 B transferred\n")


def test_replicas_are_not_reported_in_sync_if_nothing_was_repaired(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(1) as nodes:
        nodes[0].repair_ids = []
        assert run(nodes, RepairOptions(wait_ms=600_000)) == 0
    stderr = capsys.readouterr().err
    assert "nothing to repair" in stderr
    assert "in sync" not in stderr


def test_an_unknown_keyspace_is_rejected() -> None:
    with cluster(2) as nodes:
        with pytest.raises(UsageError, match="keyspace 'no' does not exist; there are: default"):
            run(nodes, RepairOptions("no"))
        assert [node.repairs for node in nodes] == [[], []]


def test_wait_reports_and_restarts_a_failed_repair(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(2) as nodes:
        nodes[0].task_lists = [task(FAILED, 3, "n2 is down"), task(DONE, 9)]
        nodes[1].task_lists = [task(DONE, 9)]
        assert run(nodes, RepairOptions(wait_ms=600_000)) == 0
        assert [len(node.repairs) for node in nodes] == [2, 1]
    assert "n1 with n2: n2 is down" in capsys.readouterr().err


def test_a_timeout_is_reported_with_the_last_error(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(2) as nodes:
        nodes[0].task_lists = [task(FAILED, 3, "n2 is down")]
        nodes[1].task_lists = [task(DONE, 9)]
        assert run(nodes, RepairOptions(wait_ms=100)) == 1
    stderr = capsys.readouterr().err
    assert "did not finish within 100ms on n1 (n1 with n2: n2 is down)" in stderr


@pytest.mark.slow
def test_a_node_that_stops_responding_does_not_count_as_finished(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(2) as nodes:
        nodes[0].task_lists = [task(DONE, 9)]
        nodes[1].hangs_after = "StartRepair"
        assert run(nodes, RepairOptions(wait_ms=100)) == 1
    stderr = capsys.readouterr().err
    assert "started 2 repair tasks on 2 of 2 nodes" in stderr
    assert "did not finish within" in stderr
    assert stderr.endswith(" on n2 (n2: no answer within 1.2 s)\n")


def test_a_node_that_does_not_start_the_repair_is_reported(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(2) as nodes:
        nodes[1].hangs = True
        assert run(nodes, RepairOptions()) == 1
    assert "n2 did not start the repair: no answer within 0.5 s" in capsys.readouterr().err


def test_repair_is_paused_and_resumed_on_all_nodes_or_on_the_chosen_ones(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(2) as nodes:
        assert asyncio.run(repair.pause([nodes[0].address], (), paused=True)) == 0
        assert asyncio.run(repair.pause([nodes[0].address], ("n2",), paused=False)) == 0
        assert [node.paused for node in nodes] == [[True], [True, False]]
    stderr = capsys.readouterr().err.splitlines()
    assert stderr == [
        "automatic repair paused on 2 of 2 nodes",
        "automatic repair resumed on 1 of 1 nodes",
    ]


def test_pause_reports_a_node_that_does_not_respond(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(2) as nodes:
        nodes[1].hangs = True
        assert asyncio.run(repair.pause([nodes[0].address], (), paused=True)) == 1
    stderr = capsys.readouterr().err
    assert "n2 did not answer: no answer within 0.5 s" in stderr
    assert stderr.endswith("automatic repair paused on 1 of 2 nodes\n")


@pytest.mark.parametrize(
    "args",
    [
        ["--pause", "--resume"],
        ["--pause", "--wait"],
        ["--resume", "--keyspace", "default"],
    ],
)
def test_conflicting_options_are_rejected(args: list[str]) -> None:
    with pytest.raises(UsageError):
        main.app(["repair", *args], standalone_mode=False)
