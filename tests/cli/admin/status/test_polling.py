"""Tests for `dynakv-admin status`: `--watch`, `--wait-for` and the exit codes."""

import asyncio
import json
from collections.abc import Iterator, Sequence

import pytest

from dynakv.cli.admin.commands.main import app
from dynakv.cli.admin.commands.options import add_default_interval, parse_watch_interval_ms
from dynakv.cli.admin.status import polling
from dynakv.cli.admin.status.polling import StatusOptions, poll
from dynakv.cli.common import terminal
from dynakv.errors import UsageError
from dynakv.reports.cluster import ClusterStatus, Health
from tests.support.admin_nodes import cluster


def status(state: Health) -> ClusterStatus:
    return ClusterStatus(state, f"{state.name} - summary", "", "", 1, [], [], [])


def run_polls(options: StatusOptions, states: Sequence[Health]) -> tuple[int, int]:
    """Poll through `states`, repeating the last one. Return the exit code and the poll count."""
    polls = 0

    async def fetch_status() -> ClusterStatus:
        nonlocal polls
        polls += 1
        return status(states[min(polls, len(states)) - 1])

    return asyncio.run(poll(fetch_status, options, color=False, clear=False)), polls


@pytest.fixture(autouse=True)
def _fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(polling, "POLL_INTERVAL_MS", 1)


@pytest.mark.parametrize(
    ("state", "code"),
    [(Health.HEALTHY, 0), (Health.DEGRADED, 2), (Health.UNAVAILABLE, 3), (Health.UNKNOWN, 4)],
)
def test_the_exit_code_follows_the_health(state: Health, code: int) -> None:
    assert run_polls(StatusOptions(), [state]) == (code, 1)


def test_wait_for_polls_until_healthy_and_prints_changes_to_stderr(
    capsys: pytest.CaptureFixture[str],
) -> None:
    states = [Health.UNKNOWN, Health.UNKNOWN, Health.DEGRADED, Health.HEALTHY]
    assert run_polls(StatusOptions(wait_for=Health.HEALTHY, timeout_ms=30_000), states) == (0, 4)
    output = capsys.readouterr()
    assert output.out == "HEALTHY - summary\n"
    assert output.err == "UNKNOWN - summary\nDEGRADED - summary\n"


def test_wait_for_accepts_a_better_health() -> None:
    assert run_polls(
        StatusOptions(wait_for=Health.DEGRADED, timeout_ms=30_000), [Health.HEALTHY]
    ) == (
        0,
        1,
    )
    assert run_polls(
        StatusOptions(wait_for=Health.DEGRADED, timeout_ms=30_000), [Health.DEGRADED]
    ) == (
        2,
        1,
    )


def test_wait_for_prints_the_last_status_on_a_timeout(
    capsys: pytest.CaptureFixture[str],
) -> None:
    code, polls = run_polls(
        StatusOptions(wait_for=Health.HEALTHY, timeout_ms=20), [Health.DEGRADED]
    )
    assert code == 2
    assert polls > 1
    output = capsys.readouterr()
    assert output.out == "DEGRADED - summary\n"
    assert output.err.endswith("dynakv-admin: the cluster was not healthy within 20ms\n")


def test_watch_prints_one_json_line_per_poll(capsys: pytest.CaptureFixture[str]) -> None:
    states = [Health.DEGRADED, Health.DEGRADED, Health.HEALTHY]
    assert run_polls(
        StatusOptions(interval_ms=1, wait_for=Health.HEALTHY, timeout_ms=30_000, json_output=True),
        states,
    ) == (0, 3)
    lines = capsys.readouterr().out.splitlines()
    assert [json.loads(line)["health"] for line in lines] == ["degraded", "degraded", "healthy"]


def test_the_watch_interval_is_optional_and_validated() -> None:
    assert add_default_interval(["--watch"]) == ["--watch", "2"]
    assert add_default_interval(["--watch", "-o", "json"]) == ["--watch", "2", "-o", "json"]
    assert add_default_interval(["-e", "h:1", "--watch", "0.5"]) == ["-e", "h:1", "--watch", "0.5"]
    assert parse_watch_interval_ms("0.5") == 500
    assert parse_watch_interval_ms("250ms") == 250
    with pytest.raises(UsageError, match=r"--watch = '0s': must be between 1ms and 1h"):
        parse_watch_interval_ms("0")


# --- Through the command line ----------------------------------------------------------------


@pytest.fixture
def endpoint() -> Iterator[str]:
    with cluster() as nodes:
        yield nodes[0].address


def run(*args: str) -> int:
    return terminal.exit_code("dynakv-admin", app, {}, ["status", *args])


def test_the_first_line_reports_a_healthy_cluster(
    endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("-e", endpoint) == 0
    output = capsys.readouterr()
    head = "HEALTHY - 3 of 3 nodes up; all replicas of every key are up\n"
    assert output.out.startswith(f"{head}layout epoch 1 on 3 of 3 nodes; ")
    assert "\x1b" not in output.out
    assert output.err == ""


def test_json_output_can_be_combined_with_watch(
    endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("-e", endpoint, "-o", "json", "--watch", "--wait-for", "healthy") == 0
    assert json.loads(capsys.readouterr().out)["summary"].startswith("HEALTHY")


def test_the_exit_code_is_4_if_no_node_responds(capsys: pytest.CaptureFixture[str]) -> None:
    assert run("-e", "127.0.0.1:1") == 4
    text = "UNKNOWN - the endpoint did not answer within 1.2 s; tried 127.0.0.1:1\n"
    assert capsys.readouterr() == (text, "")


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (["--timeout", "3"], "--timeout = '3': must be a number and"),
        (["--wait-for", "healthy", "--timeout", "x"], "--timeout = 'x': must be a number and"),
        (["--wait-for", "perfect"], "'perfect' is not one of 'healthy', 'degraded'"),
        (["--watch", "0"], "--watch = '0s': must be between 1ms and 1h"),
        (["-o", "svg"], "'svg' is not one of 'table', 'json'"),
    ],
)
def test_invalid_arguments_are_usage_errors(
    args: list[str], text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(*args) == 64
    output = capsys.readouterr()
    assert (output.out, output.err.count("\n")) == ("", 1)
    assert text in output.err
