"""Tests for the table and JSON output of `dynakv-admin tasks`."""

import json

import pytest

from dynakv.cli.admin.commands.main import app
from dynakv.cli.admin.tasks import format_json, format_table
from dynakv.cli.common import terminal
from dynakv.v1 import tasks_pb2 as pb
from tests.support.admin_nodes import cluster


def task(number: int = 1, **fields: object) -> pb.Task:
    defaults = {"kind": "anti-entropy", "subject": "with n2", "state": pb.TASK_STATE_RUNNING}
    counts = {"done": 64, "total": 256, "bytes": 3 << 20, "age_ms": 4_000, "remaining_ms": 12_000}
    return pb.Task(task_id=number, **{**defaults, **counts, **fields})  # type: ignore[arg-type]


def test_the_table_shows_progress_and_errors() -> None:
    failed = task(
        2, state=pb.TASK_STATE_FAILED, duration_ms=1_500, remaining_ms=0, reason="n2 is down"
    )
    table = format_table({"n1": pb.ListTasksResponse(tasks=[failed, task()])})
    head, first, second = table.splitlines()
    assert head.split()[:3] == ["NODE", "ID", "TASK"]
    assert first.endswith("n2 is down")
    assert "failed" in first
    for cell in ("n1", "with n2", "running", "64/256", "3.0 MiB", "4s", "12s"):
        assert cell in second.replace(" s", "s")


def test_an_empty_list_still_reports_paused_and_unreachable_nodes() -> None:
    responses = {"n1": pb.ListTasksResponse(repair_paused=True), "n2": "no connection"}
    assert format_table(responses).splitlines() == [  # type: ignore[arg-type]
        "no tasks",
        "repair is paused on n1",
        "n2: no connection",
    ]


def test_json_includes_tasks_and_errors() -> None:
    data = json.loads(format_json({"n1": pb.ListTasksResponse(tasks=[task()]), "n2": "away"}))
    first, second = data["nodes"]
    assert second == {"node": "n2", "error": "away"}
    (task_json,) = first["tasks"]
    assert (task_json["id"], task_json["kind"], task_json["state"]) == (
        1,
        "anti-entropy",
        "running",
    )
    assert (task_json["done"], task_json["total"], task_json["remaining_ms"]) == (64, 256, 12_000)


@pytest.mark.slow
def test_the_command_queries_every_node_even_if_one_hangs(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(3) as nodes:
        nodes[1].task_lists = [[task()]]
        nodes[2].hangs = True
        args = ["tasks", "-o", "json", "-e", nodes[0].address]
        assert terminal.exit_code("dynakv-admin", app, {}, args) == 0
    node_results = json.loads(capsys.readouterr().out)["nodes"]
    assert [len(node.get("tasks", [])) for node in node_results] == [0, 1, 0]
    assert "no answer" in node_results[2]["error"]
