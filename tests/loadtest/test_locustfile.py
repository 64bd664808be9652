"""Tests of the Locust file. Locust runs in a subprocess, because gevent patches the interpreter."""

import csv
import os
import subprocess
import sys
from pathlib import Path

import pytest

from loadtest.harness.systems import demo_cluster

ROOT = Path(__file__).resolve().parents[2]

pytestmark = pytest.mark.slow


def locust(
    endpoints: list[str], *args: str, file: str = "loadtest/locustfile.py"
) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "locust", "-f", file, "--headless"]
    return subprocess.run(
        [*command, "-u", "5", "-r", "5", *args],
        cwd=ROOT,
        env={**os.environ, "DYNAKV_ENDPOINTS": ",".join(endpoints)},
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )


def test_puts_and_gets_are_reported_separately(tmp_path: Path) -> None:
    with demo_cluster() as endpoints:
        args = ("-t", "3s", "--distribution", "zipfian", "--value-bytes", "1k-4k", "--keys", "50")
        completed = locust(endpoints, *args, "--read-share", "0.5", "--csv", str(tmp_path / "run"))
    assert completed.returncode == 0, completed.stderr
    with (tmp_path / "run_stats.csv").open() as file:
        rows = {row["Name"]: row for row in csv.DictReader(file)}
    assert set(rows) == {"get", "put", "Aggregated"}
    for name in ("get", "put"):
        assert int(rows[name]["Request Count"]) > 20
        assert int(rows[name]["Failure Count"]) == 0
        assert float(rows[name]["99%"]) > 0
        assert 1024 <= float(rows[name]["Average Content Size"]) <= 4096


def test_key_missing_after_preload_is_a_failure(tmp_path: Path) -> None:
    script = tmp_path / "deletes.py"
    script.write_text(
        "from loadtest import locustfile\n"
        "from loadtest.locustfile import KeyValueUser, events, pb, key_name\n"
        "@events.test_start.add_listener\n"
        "def delete(environment, **_):\n"
        "    stub = locustfile.target_of(environment).stubs[0]\n"
        "    stub.Delete(pb.DeleteRequest(key=key_name(0)))\n"
    )
    with demo_cluster() as endpoints:
        args = ("-t", "2s", "--keys", "1", "--read-share", "1", "--csv", str(tmp_path / "run"))
        completed = locust(endpoints, *args, file=str(script))
    assert completed.returncode == 1
    with (tmp_path / "run_stats.csv").open() as file:
        gets = next(csv.DictReader(file))
    assert int(gets["Failure Count"]) == int(gets["Request Count"]) > 0
    assert float(gets["Max Response Time"]) == 0  # failures have no response time
    assert (
        "grpc get: lost: a key that was written was not found"
        in completed.stdout + completed.stderr
    )


def test_invalid_option_exits_with_an_error_message() -> None:
    completed = locust(["127.0.0.1:1"], "-t", "60s", "--value-bytes", "9g")
    assert completed.returncode == 1
    assert "cannot start the test: value bytes '9g'" in completed.stderr


def test_unreachable_cluster_exits_with_an_error_message() -> None:
    completed = locust(["127.0.0.1:1"], "-t", "60s")
    assert completed.returncode == 1
    assert "cannot start the test: the keys could not be written" in completed.stderr
