"""A node halts when strace injects a disk error, and the other nodes continue to serve."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.process.history import (
    WORKERS_PER_NODE,
    Load,
    failures,
    read_everything,
    violations,
)
from tests.support.processes import ALL, QUORUM, NodeProcess, async_test, running_cluster

pytestmark = pytest.mark.slow

EXIT_SOFTWARE = 70


@contextmanager
def injected_fault(pid: int, fault: str, log: Path) -> Iterator[None]:
    """Make system calls of a process fail, given an inject expression of strace."""
    command = ["strace", "-f", "-qq", "-p", str(pid), "-o", str(log), "-e", f"inject={fault}"]
    command += ["-e", f"trace={fault.partition(':')[0]}"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE) as strace:
        try:
            yield
        finally:
            strace.terminate()


def skip_without_strace(tmp_path: Path) -> None:
    """Skip the test if strace is missing, is not allowed to trace, or cannot inject faults."""
    if shutil.which("strace") is None:
        pytest.skip("strace is not installed")
    command = [
        "strace",
        "-f",
        "-o",
        str(tmp_path / "probe"),
        "-e",
        "inject=fsync:error=EIO",
        "true",
    ]
    probe = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    if probe.returncode:
        pytest.skip(f"strace cannot inject faults here: {probe.stderr.strip()}")


def assert_halted(node: NodeProcess, strace_log: Path) -> None:
    (halt,) = [entry for entry in node.log_entries() if entry["event"] == "halted"]
    assert halt["level"] == "critical"
    assert str(node.data_dir) in halt["reason"], halt
    assert "(INJECTED)" in strace_log.read_text(), "the fault never happened"
    assert "Traceback" not in node.output()


@pytest.mark.parametrize(
    "fault",
    [
        "fsync,fdatasync:error=EIO",
        pytest.param("pwrite64:error=EIO", marks=pytest.mark.nightly),
        pytest.param("pwrite64:error=ENOSPC", marks=pytest.mark.nightly),
    ],
    ids=["failed-sync", "failed-write", "full-disk"],
)
@async_test
async def test_a_node_halts_at_the_first_disk_error_and_the_others_continue(
    tmp_path: Path, fault: str
) -> None:
    skip_without_strace(tmp_path)
    victim = 2
    strace_log = tmp_path / "strace.log"
    async with running_cluster(tmp_path) as (cluster, clients):
        async with Load(clients, seed=5) as load:
            await load.wait_for_writes(200)
            with injected_fault(cluster[victim].pid, fault, strace_log):
                assert await cluster[victim].wait_for_exit() == EXIT_SOFTWARE
            await load.wait_for_writes(200)
        assert_halted(cluster[victim], strace_log)
        assert failures(load.history, lambda o: o.node != victim) == []
        assert len(failures(load.history, lambda o: o.node == victim)) <= WORKERS_PER_NODE
        # All acknowledged writes can be read while the node is down.
        await read_everything(clients, load.history, QUORUM, nodes=[0, 1])
        assert violations(load.history) == []
        # They can also be read after the node restarts with a working disk.
        cluster[victim].start()
        await clients.wait_readable()
        await read_everything(clients, load.history, QUORUM)
        await read_everything(clients, load.history, ALL)
        assert violations(load.history) == []
