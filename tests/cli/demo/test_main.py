"""Tests for the startup and shutdown of a demo with real processes."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from dynakv.cli.demo import cluster

pytestmark = pytest.mark.slow

WITHIN_S = 30


@contextmanager
def demo(*arguments: str, stdin: int = subprocess.DEVNULL) -> Iterator["subprocess.Popen[str]"]:
    process = subprocess.Popen(
        [sys.executable, "-m", "dynakv", "demo", *arguments],
        stdin=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        yield process
    finally:
        process.terminate()  # SIGKILL would leave the demo's directory behind.
        try:
            process.communicate(timeout=WITHIN_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.communicate()


def read_startup_output(process: "subprocess.Popen[str]") -> list[str]:
    """Return the output up to and including the read of the sample key."""
    assert process.stdout is not None
    lines: list[str] = []
    for line in process.stdout:
        lines.append(line.rstrip("\n"))
        if line.startswith("get "):
            return lines
    raise AssertionError(f"ended early: {lines} {process.communicate()}")


def children_of(pid: int) -> list[int]:
    return [int(p) for p in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def wait_until_gone(pids: list[int]) -> None:
    end = time.monotonic() + WITHIN_S
    while any(alive(pid) for pid in pids):
        assert time.monotonic() < end
        time.sleep(0.02)


def alive(pid: int) -> bool:
    try:
        # A zombie process counts as exited.
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


def test_once_shows_the_cluster_and_leaves_nothing_behind() -> None:
    started = time.monotonic()
    with demo("--once", "--base-port", "0") as process:
        out, err = process.communicate(timeout=WITHIN_S)
        assert process.returncode == 0, err
        assert time.monotonic() - started < WITHIN_S
    lines = out.splitlines()
    assert lines[0].startswith("Started a 3-node cluster. Data and logs are in ")
    assert lines[7].startswith("  strong   Redis database 1  Raft")
    assert lines[9] == f"Dashboard: http://{lines[1].rpartition(' ')[2]}/"
    assert lines[12].startswith("export DYNAKV_ENDPOINTS=127.0.0.1:")
    assert lines[15].startswith("put demo:hello world via n1: OK in ")
    assert sorted(lines[17].split("replicas ")[1].split(", ")) == ["n1", "n2", "n3"]
    assert lines[18] == "get demo:hello via n2: world (same stamp)"
    assert sum(line.startswith("UP     n") for line in lines) == 3
    assert not Path(lines[0].rpartition(" ")[2]).exists()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_every_node_and_exits_0(number: signal.Signals) -> None:
    with demo("--base-port", "0", "--nodes", "1") as process:
        read_startup_output(process)
        nodes = children_of(process.pid)
        assert len(nodes) == 1
        process.send_signal(number)
        assert process.wait(WITHIN_S) == 0
        assert not any(alive(pid) for pid in nodes)


def test_repeated_ctrl_c_does_not_interrupt_the_cleanup() -> None:
    with demo("--nodes", "1", "--base-port", "0") as process:
        directory = Path(
            next(line for line in read_startup_output(process) if "Data and" in line).split()[-1]
        )
        for i in range(5_000):  # Make the cleanup slow.
            (directory / str(i)).touch()
        end = time.monotonic() + WITHIN_S
        while process.poll() is None:
            assert time.monotonic() < end
            process.send_signal(signal.SIGINT)
            time.sleep(0.005)
        assert "Traceback" not in process.communicate()[1]
        assert process.returncode == 0
    assert not directory.exists()


def test_a_closed_output_pipe_ends_the_demo_without_a_traceback() -> None:
    arguments = ("--nodes", "1", "--base-port", "0", "--prompt")
    with demo(*arguments, stdin=subprocess.PIPE) as process:
        read_startup_output(process)
        assert process.stdout is not None
        process.stdout.close()
        _, errors = process.communicate("ring\nring\n", timeout=WITHIN_S)
        assert errors.endswith("\ndynakv> ring\n")  # No traceback follows.
        assert process.returncode == 141


def test_nodes_stop_also_when_the_demo_is_killed() -> None:
    with demo("--base-port", "0") as process:
        directory = read_startup_output(process)[0].rpartition(" ")[2]
        nodes = children_of(process.pid)
        assert len(nodes) == 3
        process.kill()
        wait_until_gone(nodes)
        subprocess.run(["rm", "-r", directory], check=True)


def test_a_node_that_dies_is_reported_with_the_end_of_its_log() -> None:
    with demo("--base-port", "0", "--nodes", "2") as process:
        read_startup_output(process)
        nodes = children_of(process.pid)
        os.kill(nodes[1], signal.SIGKILL)
        _, err = process.communicate(timeout=WITHIN_S)
        assert process.returncode == 1
        assert f"dynakv: node n2 (pid {nodes[1]}) exited unexpectedly (SIGKILL). Last lines" in err
        assert '"event":"ready"' in err
        assert not any(alive(pid) for pid in nodes)


def test_a_persistent_demo_restarts_with_the_same_ports_and_data(tmp_path: Path) -> None:
    directory = tmp_path / "cluster"
    arguments = ("--persist", str(directory), "--nodes", "2")
    with demo(*arguments, "--once", "--base-port", "0") as process:
        assert process.wait(WITHIN_S) == 0
    plan = cluster.make_plan(None, None, directory)
    with demo(*arguments) as process:
        assert f"export DYNAKV_ENDPOINTS={plan.endpoints()}" in read_startup_output(process)
        process.terminate()
        assert process.wait(WITHIN_S) == 0
    log = (directory / "n1.log").read_text()
    assert '"starts":2' in log


def test_a_node_that_leaves_breaks_neither_this_run_nor_the_next(tmp_path: Path) -> None:
    arguments = ("--persist", str(tmp_path / "cluster"))
    with demo(*arguments, "--base-port", "0") as process:
        export = next(line for line in read_startup_output(process) if line.startswith("export"))
        plan = tmp_path / "cluster" / "demo.json"
        before = plan.read_text()
        for command in ("leave n1", "ring apply --wait"):
            script = "from dynakv.cli.admin.commands.main import main; main()"
            admin = [sys.executable, "-c", script, *command.split(), "-e", export.partition("=")[2]]
            subprocess.run(admin, check=True, capture_output=True, timeout=WITHIN_S)
        assert process.stderr is not None
        assert any("n1 has left the cluster" in line for line in process.stderr)
        process.terminate()
        assert process.wait(WITHIN_S) == 0
    plan.write_text(before)  # Simulate a node that left while the demo was not running.
    with demo(*arguments, "--once") as process:
        out, err = process.communicate(timeout=WITHIN_S)
        assert process.returncode == 0, err
    assert "n1 has left the cluster" in err
    assert out.startswith("Started a 2-node cluster")


def test_a_port_in_use_is_reported_before_any_node_starts() -> None:
    with demo("--base-port", "0", "--nodes", "1") as first:
        export = next(line for line in read_startup_output(first) if line.startswith("export"))
        base = int(export.rpartition(":")[2]) - 1
        with demo("--base-port", str(base), "--nodes", "1") as second:
            _, err = second.communicate(timeout=WITHIN_S)
    assert second.returncode == 1
    assert f"dynakv: port {base + 1} (n1, clients) is already in use" in err
    assert "--base-port" in err
