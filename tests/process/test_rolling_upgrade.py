"""Upgrade a loaded cluster node by node to a build with the next protocol version.

The next build is a copy of the package in which only the version numbers differ. The test follows
the steps in docs/operations/upgrades.md.
"""

import json
import os
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from typing import Any, Final

import pytest

import dynakv
from dynakv import Client
from dynakv.core.versions import OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION
from dynakv.testing import Cluster
from dynakv.testing.process import NodeProcess

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900)]

NEXT_VERSION: Final = PROTOCOL_VERSION + 1
KEYSPACES: Final = ("default", "strong")
WORKERS_PER_KEYSPACE: Final = 3
ROUNDS_PER_STEP: Final = 50  # The rounds that each worker completes between two steps of the test.
WAIT_S: Final = 120.0


def write_next_build(directory: Path) -> Path:
    """Copy the package into `directory` as the next release, and return the directory."""
    package = directory / "dynakv"
    shutil.copytree(Path(dynakv.__file__).parent, package)
    versions = package / "core" / "versions.py"
    source = versions.read_text()
    for name, old, new in (
        ("PROTOCOL_VERSION", PROTOCOL_VERSION, NEXT_VERSION),
        ("OLDEST_PROTOCOL_VERSION", OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION),
    ):
        assert f"\n{name}: Final = {old}" in source
        source = source.replace(f"\n{name}: Final = {old}", f"\n{name}: Final = {new}")
    versions.write_text(source)
    return directory


class Worker:
    """Writes, reads and deletes its own keys, and records what was acknowledged and what failed."""

    def __init__(self, client: Client, keyspace: str, number: int) -> None:
        self.client, self.keyspace, self.prefix = client, keyspace, f"w{number}:"
        self.rounds = 0
        self.expected: dict[str, bytes | None] = {}
        self.failures: list[str] = []
        self.slowest_round_s = 0.0

    def run(self, stop: Event) -> None:
        while not stop.is_set():
            started_s = time.monotonic()
            try:
                self._run_round(f"{self.prefix}{self.rounds}", b"%d" % self.rounds)
            except Exception as error:  # noqa: BLE001 - the test reports every failure
                self.failures.append(f"{self.keyspace}, round {self.rounds}: {error!r}")
            self.slowest_round_s = max(self.slowest_round_s, time.monotonic() - started_s)
            self.rounds += 1

    def _run_round(self, key: str, value: bytes) -> None:
        self.client.put(key, value)
        self.expected[key] = value
        assert self.client.get(key) == value
        # The client cannot retry this request in a leaderless keyspace if its outcome is unknown.
        assert self.client.expire(key, 3_600)
        if self.rounds % 5 == 0:
            self.client.delete(key)
            self.expected[key] = None
        if self.keyspace == "strong":  # A lost or repeated increment would show here.
            assert self.client.increment(f"{self.prefix}counter") == self.rounds + 1


def wait_until(condition: Callable[[], bool], description: str) -> None:
    end_s = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < end_s, f"not within {WAIT_S} s: {description}"
        time.sleep(0.05)


def wait_for_progress(workers: list[Worker]) -> None:
    goals = {worker: worker.rounds + ROUNDS_PER_STEP for worker in workers}
    wait_until(lambda: all(w.rounds >= goal for w, goal in goals.items()), "the load continues")


@contextmanager
def running_load(cluster: Cluster) -> Iterator[list[Worker]]:
    workers = [
        Worker(cluster.client(keyspace=keyspace), keyspace, number)
        for keyspace in KEYSPACES
        for number in range(WORKERS_PER_KEYSPACE)
    ]
    stop = Event()
    with ThreadPoolExecutor(len(workers)) as pool:
        runs = [pool.submit(worker.run, stop) for worker in workers]
        try:
            wait_for_progress(workers)
            yield workers
        finally:
            stop.set()
        for run in runs:
            run.result()


def run_admin(cluster: Cluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "dynakv.cli.admin", *arguments, "-e", cluster.endpoints]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def read_status(cluster: Cluster) -> Any:
    return json.loads(run_admin(cluster, "status", "-o", "json").stdout)


def restart_with(
    build: Path | None, node: NodeProcess, cluster: Cluster, workers: list[Worker]
) -> None:
    """Restart a node safely with a build, or with this release if `build` is None."""
    safe = run_admin(cluster, "safe-to-stop", node.node_id, "--wait", "--timeout", "2m")
    assert safe.returncode == 0, safe.stdout + safe.stderr
    node.request_stop()
    wait_until(lambda: not node.running, "the node stops")
    assert node.exit_code == 0
    assert "leadership_transfer_incomplete" not in node.events()
    wait_for_progress(workers)
    start_with(build, node).wait_until_ready()
    wait_for_progress(workers)


def start_with(build: Path | None, node: NodeProcess) -> NodeProcess:
    if build is None:
        node.program = ("-m", "dynakv")
        return node.start()
    node.program = ("-P", "-m", "dynakv")  # With -P, Python ignores the working directory.
    return node.start(env={"PYTHONPATH": os.fspath(build)})


def test_a_rolling_upgrade_under_load_fails_no_request_and_loses_nothing(tmp_path: Path) -> None:
    build = write_next_build(tmp_path / "next")
    keyspaces = [{"name": "strong", "mode": "raft", "groups": 8}]
    with Cluster(keyspaces=keyspaces, directory=tmp_path / "nodes", proxies=False) as cluster:
        with running_load(cluster) as workers:
            restart_with(build, cluster["n1"], cluster, workers)
            restart_with(None, cluster["n1"], cluster, workers)  # A node may still go back.
            restart_with(build, cluster["n1"], cluster, workers)
            restart_with(build, cluster["n2"], cluster, workers)
            status = read_status(cluster)
            assert status["cluster_version"] == PROTOCOL_VERSION
            assert f"the upgrade to cluster version {NEXT_VERSION} waits for n3" in status["notes"]
            restart_with(build, cluster["n3"], cluster, workers)
            wait_until(
                lambda: all("cluster_version_raised" in node.events() for node in cluster),
                "the cluster version rises",
            )
            wait_for_progress(workers)
        assert [failure for worker in workers for failure in worker.failures] == []
        assert read_status(cluster)["cluster_version"] == NEXT_VERSION
        rounds: Counter[str] = Counter()
        for worker in workers:
            rounds[worker.keyspace] += worker.rounds
            for key, value in worker.expected.items():
                assert worker.client.get(key) == value, f"{worker.keyspace}: {key}"
        slowest_s = max(worker.slowest_round_s for worker in workers)
        print(f"rounds: {dict(rounds)}; slowest round: {slowest_s:.2f} s")

        cluster["n1"].stop()
        downgraded = start_with(None, cluster["n1"])
        wait_until(lambda: not downgraded.running, "the previous release refuses to start")
        assert downgraded.exit_code != 0
        assert "A cluster cannot be downgraded" in downgraded.output()
        start_with(build, cluster["n1"])
        cluster.wait_until_healthy()
