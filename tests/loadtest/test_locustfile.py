"""Tests of the Locust file. Locust runs in a subprocess, because gevent patches the interpreter."""

import asyncio
import contextlib
import csv
import json
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import pytest

from dynakv.server.ports import free_ports
from tests.docs.pages import ROOT, parse_blocks
from tests.support.processes import async_test_with_timeout
from tests.support.security import ADMIN, running_secure_cluster

pytestmark = pytest.mark.slow

TIMEOUT_S = 90
HEADLESS = "locust -f loadtest/locustfile.py --headless -u 5 -r 5"


@pytest.fixture(scope="module")
def endpoints() -> Iterator[str]:
    """Run `dynakv demo`, and yield the value of DYNAKV_ENDPOINTS that it prints."""
    command = [sys.executable, "-u", "-m", "dynakv", "demo", "--base-port", "0"]
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True
    ) as demo:
        try:
            assert demo.stdout is not None
            export = next(line for line in demo.stdout if "export DYNAKV_ENDPOINTS=" in line)
            yield export.partition("=")[2].strip()
        finally:
            demo.terminate()
            demo.communicate(timeout=TIMEOUT_S)


def readme_command(containing: str) -> str:
    blocks = parse_blocks((ROOT / "README.md").read_text())
    lines = [line for block in blocks for line in block.text.splitlines()]
    (command,) = (line for line in lines if line.startswith("locust ") and containing in line)
    return command


@contextlib.contextmanager
def start(endpoints: str, command: str) -> Iterator["subprocess.Popen[str]"]:
    """Start a command of the virtual environment, from the root of the repository."""
    program, *args = shlex.split(command)
    with subprocess.Popen(
        [Path(sys.prefix, "bin", program), *args],
        cwd=ROOT,
        env={**os.environ, "DYNAKV_ENDPOINTS": endpoints},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def run(endpoints: str, command: str) -> tuple[int, str]:
    """Return the exit code and the output of a command."""
    with start(endpoints, command) as process:
        output, _ = process.communicate(timeout=TIMEOUT_S)
    return process.returncode, output


def until_enough_requests(directory: Path, locustfile: object = "loadtest/locustfile.py") -> str:
    """Return options that end a test after a number of requests. They override earlier ones."""
    files = f"{locustfile},tests/loadtest/locust_stop.py"
    return f"-f {files} -t {TIMEOUT_S}s --stats-file {directory}/stats.csv"


def read_stats(directory: Path) -> dict[str, dict[str, str]]:
    with (directory / "stats.csv").open() as file:
        return {row["Name"]: row for row in csv.DictReader(file)}


@pytest.mark.parametrize("distribution", ["uniform", "zipfian"])
def test_the_readme_command_reports_grpc_puts_and_gets(
    endpoints: str, distribution: str, tmp_path: Path
) -> None:
    command = readme_command(f"--distribution {distribution}")
    code, output = run(endpoints, f"{command} {until_enough_requests(tmp_path)}")
    assert code == 0, output
    rows = read_stats(tmp_path)
    assert set(rows) == {"get", "put", "Aggregated"}
    for row in (rows["get"], rows["put"]):
        assert (row["Type"], row["Failure Count"]) == ("grpc", "0")
        assert float(row["99%"]) > 0
        assert float(row["Average Content Size"]) == 1024


def test_the_web_ui_of_the_readme_runs_a_test_with_the_options_of_its_form(endpoints: str) -> None:
    (port,) = free_ports(1)
    deadline = time.monotonic() + TIMEOUT_S

    def call(path: str, **form: object) -> Any:
        """Return a JSON response or a page of the web UI. Retry until Locust has started."""
        data = urlencode(form).encode() if form else None
        while time.monotonic() < deadline:
            time.sleep(0.1)
            url, opener = f"http://127.0.0.1:{port}/{path}", build_opener(ProxyHandler({}))
            with contextlib.suppress(OSError), opener.open(url, data, TIMEOUT_S) as response:
                return json.load(response) if path else response.read().decode()
        raise AssertionError(f"timed out while calling /{path}")

    with start(endpoints, f"{readme_command('--web-host')} --web-port {port}"):
        page = call("")
        defaults, _ = json.JSONDecoder().raw_decode(page.partition("templateArgs = ")[2])
        assert defaults["host"] == endpoints
        assert defaults["extra_options"]["distribution"]["choices"] == ["uniform", "zipfian"]
        form = {"host": endpoints, "distribution": "zipfian", "value_bytes": "77", "keys": 50}
        assert call("swarm", user_count=5, spawn_rate=5, **form)["success"]
        rows: dict[str, Any] = {}
        while not {"get", "put"} <= set(rows):
            rows = {row["name"]: row for row in call("stats/requests")["stats"]}
    assert rows["Aggregated"]["num_failures"] == 0
    assert rows["Aggregated"]["avg_content_length"] == 77


def test_key_missing_after_preload_is_a_failure(endpoints: str, tmp_path: Path) -> None:
    script = tmp_path / "deletes.py"
    script.write_text(
        "from loadtest import locustfile\n"
        "from loadtest.locustfile import KeyValueUser, events, pb, key_name\n"
        "@events.test_start.add_listener\n"
        "def delete(environment, **_):\n"
        "    stub = locustfile.target_of(environment).stubs[0]\n"
        "    stub.Delete(pb.DeleteRequest(key=key_name(0)))\n"
    )
    options = f"{until_enough_requests(tmp_path, script)} --keys 1 --read-share 1"
    code, output = run(endpoints, f"{HEADLESS} {options}")
    assert code == 1
    gets = read_stats(tmp_path)["get"]
    assert int(gets["Failure Count"]) == int(gets["Request Count"]) > 0
    assert float(gets["Max Response Time"]) == 0  # failures have no response time
    assert "grpc get: lost: a key that was written was not found" in output


@pytest.mark.parametrize(
    ("options", "message"),
    [("--value-bytes 9g", "value bytes '9g'"), ("", "the keys could not be written")],
)
def test_an_invalid_option_or_an_unreachable_cluster_ends_the_test(
    options: str, message: str
) -> None:
    code, output = run("127.0.0.1:1", f"{HEADLESS} -t 60s {options}")
    assert code == 1
    assert f"cannot start the test: {message}" in output


@pytest.mark.nightly
@async_test_with_timeout(TIMEOUT_S)
async def test_tls_and_a_password_come_from_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_secure_cluster(tmp_path, count=1) as (cluster, _):
        monkeypatch.setenv("DYNAKV_CA_FILE", str(cluster.certificates.ca_file))
        code, output = await asyncio.to_thread(run, cluster[0].client, HEADLESS)
        assert code == 1, output
        assert "UNAUTHENTICATED" in output, output
        monkeypatch.setenv("DYNAKV_USER", ADMIN)
        monkeypatch.setenv("DYNAKV_PASSWORD_FILE", str(cluster.admin_password_file))
        command = f"{HEADLESS} {until_enough_requests(tmp_path)}"
        code, output = await asyncio.to_thread(run, cluster[0].client, command)
    assert code == 0, output
    assert int(read_stats(tmp_path)["Aggregated"]["Request Count"]) > 0
