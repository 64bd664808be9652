"""Start, observe and stop the systems under test: DynaKV, redis-server and etcd.

Each system listens on free ports of 127.0.0.1, keeps its data in its own temporary directory, and
is stopped by process ID. All of them make a write durable before they acknowledge it: DynaKV and
etcd always do, and redis-server is started with `--appendonly yes --appendfsync always`. CPU time,
memory and disk writes are read from /proc, so this module needs Linux.

`demo_cluster` is a simpler alternative for benchmarks that only need gRPC endpoints.
"""

import asyncio
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final

from dynakv.server.ports import HOST, free_ports
from loadtest.harness import raw_clients
from loadtest.harness.raw_clients import clock
from loadtest.harness.raw_load import send_and_wait

START_TIMEOUT_S: Final = 60.0
STOP_TIMEOUT_S: Final = 10.0
PROBE_KEY: Final = b"load:probe"
TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")


class SystemUnavailableError(Exception):
    """A system under test is not installed, or does not serve requests."""


@dataclass(slots=True)
class System:
    """A running system under test.

    Process `pids[i]` serves `addresses[i]`. For an external system, `pids` may be empty.
    """

    name: str
    protocol: str  # resp or etcd
    addresses: list[str]
    pids: list[int] = field(default_factory=list)
    directory: Path | None = None
    killed_index: int | None = None  # index of the node that was killed
    version: str = ""
    grpc_addresses: list[str] = field(default_factory=list)  # DynaKV only
    commands: list[list[str]] = field(default_factory=list)  # DynaKV only: one per node
    environment: dict[str, str] = field(default_factory=dict)

    @property
    def live_addresses(self) -> list[str]:
        """The addresses of the nodes that have not been killed."""
        return [a for place, a in enumerate(self.addresses) if place != self.killed_index]


@dataclass(frozen=True, slots=True)
class Usage:
    """The resources that a system's processes have used since they started."""

    cpu_s: float = 0.0
    written_bytes: int = 0
    stored_bytes: int = 0


def read_usage(system: System) -> Usage:
    """Sum up the usage of a system's processes and files. Exited processes count as zero."""
    cpu = written = 0
    for pid in system.pids:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            cpu += cpu_ticks(Path(f"/proc/{pid}/stat").read_text())
        with contextlib.suppress(OSError):
            written += written_bytes(Path(f"/proc/{pid}/io").read_text())
    return Usage(cpu / TICKS_PER_S, written, stored_bytes(system.directory))


def resident_mb(system: System, status_field: str = "VmRSS") -> float:
    """Return the resident memory of a system's largest process, in MiB.

    `status_field` is "VmRSS" for the current value, or "VmHWM" for the peak.
    """
    sizes_mb = [0.0]
    for pid in system.pids:
        with contextlib.suppress(OSError):
            sizes_mb.append(
                resident_kib(Path(f"/proc/{pid}/status").read_text(), status_field) / 1024
            )
    return max(sizes_mb)


def resident_kib(status: str, status_field: str = "VmRSS") -> int:
    """Extract a memory field, in KiB, from the text of /proc/PID/status."""
    return next(
        int(line.split()[1]) for line in status.splitlines() if line.startswith(status_field)
    )


def cpu_ticks(stat: str) -> int:
    """Extract user plus system time of all threads, in clock ticks, from /proc/PID/stat."""
    after_name = stat.rpartition(")")[2].split()
    return int(after_name[11]) + int(after_name[12])


def written_bytes(io: str) -> int:
    """Extract from /proc/PID/io the bytes that were written, or will be, to a block device."""
    return next(int(line.split()[1]) for line in io.splitlines() if line.startswith("write_bytes"))


def stored_bytes(directory: Path | None) -> int:
    """Return the disk space allocated to all files under a directory."""
    total = 0
    for path in directory.rglob("*") if directory else ():
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


class ProcessSet:
    """A context manager that starts child processes and stops all of them on exit."""

    def __init__(self, directory: Path) -> None:
        """Use `directory` as the processes' working directory and for their log files."""
        self._directory = directory
        self._started: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> "ProcessSet":
        return self

    def __exit__(self, *_: object) -> None:
        """Terminate all processes, and kill those that do not exit in time.

        Each gets SIGCONT first, because a stopped process cannot handle SIGTERM.
        """
        for process in self._started:
            if process.poll() is None:
                process.send_signal(signal.SIGCONT)
                process.terminate()
        for process in self._started:
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def start(self, name: str, command: Sequence[str], environment: dict[str, str]) -> int:
        """Start a process that logs to `<name>.log`, and return its process ID."""
        with (self._directory / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, **environment},
                cwd=self._directory,
            )
        self._started.append(process)
        return process.pid

    def exit_report(self) -> str:
        """Return an exit code and the tails of the logs if any process has exited, else ""."""
        for process in self._started:
            if process.poll() is not None:
                logs = [log.read_text(errors="replace")[-500:] for log in self.log_files()]
                return f"a process exited with code {process.returncode}: " + "\n".join(logs)
        return ""

    def log_files(self) -> list[Path]:
        """Return the log files."""
        return sorted(self._directory.glob("*.log"))

    def kill(self, pid: int) -> None:
        """Kill one process with SIGKILL and wait for it to exit."""
        process = next(p for p in self._started if p.pid == pid)
        process.kill()
        process.wait()


@contextlib.contextmanager
def demo_cluster(
    nodes: int = 3, environment: Mapping[str, str] | None = None
) -> Iterator[list[str]]:
    """Run `dynakv demo` on free ports, and yield the gRPC addresses of its nodes.

    The data is kept in the temporary directory (TMPDIR). `environment` is passed to every node.
    """
    command = [sys.executable, "-m", "dynakv", "demo", "--nodes", str(nodes), "--base-port", "0"]
    variables = {"NO_COLOR": "1", "PYTHONUNBUFFERED": "1", **(environment or {})}
    with tempfile.TemporaryFile("w+") as errors:
        demo = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
            env={**os.environ, **variables},
        )
        try:
            assert demo.stdout is not None
            yield _read_demo_endpoints(demo.stdout, errors)
        finally:
            demo.send_signal(signal.SIGTERM)
            demo.wait(timeout=30)
            assert demo.stdout is not None
            demo.stdout.close()


def _read_demo_endpoints(lines: Iterable[str], errors: IO[str]) -> list[str]:
    endpoints: list[str] = []
    for line in lines:
        match = re.match(r"export DYNAKV_ENDPOINTS=(\S+)", line)
        if match:
            endpoints = match[1].split(",")
        if line.startswith("get "):  # the demo has read its sample key, so the cluster is ready
            return endpoints
    errors.seek(0)
    raise SystemExit(f"the demo cluster did not start:\n{errors.read()}")


@contextlib.contextmanager
def run_dynakv(
    nodes: int = 3, groups: int | None = None, *, raft: bool = False, wait: bool = True
) -> Iterator[tuple[System, ProcessSet]]:
    """Run a DynaKV cluster with the Redis listener enabled, and default settings otherwise.

    Args:
        nodes: Number of nodes.
        groups: Number of shard groups of the default keyspace. None uses the server's default.
        raft: Put the default keyspace in Raft mode.
        wait: Wait until every node accepts writes before yielding.
    """
    with _temporary_directory("dynakv") as directory, ProcessSet(directory) as processes:
        ports = free_ports(3 * nodes)
        members = ",".join(f"n{i}={HOST}:{ports[3 * i]}" for i in range(nodes))
        keyspace: dict[str, object] = {"name": "default"}
        if raft:
            keyspace["mode"] = "raft"
        if groups is not None:
            keyspace["groups"] = groups
        system = System("DynaKV Raft" if raft else "DynaKV", "resp", [], directory=directory)
        system.environment = {"DYNAKV__KEYSPACES": json.dumps([keyspace])}
        for i in range(nodes):
            args = ["start", "--node-id", f"n{i}", "--data-dir", str(directory / f"n{i}")]
            args += ["--cluster", members, "--listen-client", f"{HOST}:{ports[3 * i + 1]}"]
            args += ["--listen-redis", f"{HOST}:{ports[3 * i + 2]}"]
            system.commands.append([sys.executable, "-m", "dynakv", *args])
            system.addresses.append(f"{HOST}:{ports[3 * i + 2]}")
            system.grpc_addresses.append(f"{HOST}:{ports[3 * i + 1]}")
        for i in range(nodes):
            system.pids.append(processes.start(f"n{i}", system.commands[i], system.environment))
        if wait:
            asyncio.run(wait_until_writable(system, processes))
        system.version = "this revision"
        yield system, processes


@contextlib.contextmanager
def run_redis() -> Iterator[tuple[System, ProcessSet]]:
    """Run one redis-server, without a replica."""
    program = find_program("redis-server")
    with _temporary_directory("redis") as directory, ProcessSet(directory) as processes:
        (port,) = free_ports(1)
        args = ["--port", str(port), "--bind", HOST, "--dir", str(directory), "--save", ""]
        args += ["--appendonly", "yes", "--appendfsync", "always"]
        pid = processes.start("redis", [program, *args], {})
        system = System("Redis", "resp", [f"{HOST}:{port}"], [pid], directory)
        system.version = _read_version([program, "--version"])
        asyncio.run(wait_until_writable(system, processes))
        yield system, processes


@contextlib.contextmanager
def run_etcd(nodes: int = 3) -> Iterator[tuple[System, ProcessSet]]:
    """Run an etcd cluster."""
    program = find_program("etcd")
    with _temporary_directory("etcd") as directory, ProcessSet(directory) as processes:
        ports = free_ports(2 * nodes)
        peers = ",".join(f"e{i}=http://{HOST}:{ports[2 * i]}" for i in range(nodes))
        system = System("etcd", "etcd", [], directory=directory)
        for i in range(nodes):
            peer, client = (f"http://{HOST}:{port}" for port in ports[2 * i : 2 * i + 2])
            args = ["--name", f"e{i}", "--data-dir", str(directory / f"e{i}")]
            args += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            args += ["--listen-client-urls", client, "--advertise-client-urls", client]
            args += ["--initial-cluster", peers, "--quota-backend-bytes", str(8 << 30)]
            args += ["--logger", "zap", "--log-level", "error"]
            system.pids.append(processes.start(f"e{i}", [program, *args], {}))
            system.addresses.append(f"{HOST}:{ports[2 * i + 1]}")
        system.version = _read_version([program, "--version"])
        asyncio.run(wait_until_writable(system, processes))
        yield system, processes


def parse_external(text: str) -> System:
    """Describe a RESP server that is already running.

    Args:
        text: `NAME=HOST:PORT[,HOST:PORT...][@PID[,PID...]]`. Without process IDs, CPU time and disk
            writes are not measured.

    Raises:
        ValueError: The text does not have this form.
    """
    name, equals, rest = text.partition("=")
    address_list, _, pids = rest.partition("@")
    addresses = address_list.split(",")
    if not equals or not name or not all(a.rpartition(":")[2].isdigit() for a in addresses):
        raise ValueError(f"{text!r} does not have the form NAME=HOST:PORT[,HOST:PORT...][@PID,...]")
    return System(name, "resp", addresses, [int(p) for p in pids.split(",") if p], version="?")


async def wait_until_writable(system: System, processes: ProcessSet | None = None) -> None:
    """Wait until every live node has accepted three writes in a row.

    Raises:
        SystemUnavailableError: A process exited, or START_TIMEOUT_S has passed.
    """
    deadline = clock() + START_TIMEOUT_S
    for address in system.live_addresses:
        successes, last_error = 0, "no response"
        while successes < 3:
            exit_report = (
                processes.exit_report() if processes and system.killed_index is None else ""
            )
            if exit_report or clock() > deadline:
                raise SystemUnavailableError(
                    f"{system.name} does not accept writes at {address}: "
                    f"{exit_report or last_error}"
                )
            try:
                async with (
                    raw_clients.open_clients(system.protocol, [address], 1) as (client,),
                    asyncio.timeout(5),
                ):
                    (last_error,) = await send_and_wait(client, [("put", PROBE_KEY, b"x")])
                successes = 0 if last_error else successes + 1
            except (OSError, TimeoutError) as error:
                successes, last_error = 0, str(error)
            await asyncio.sleep(0.1)


def kill_last_node(system: System, processes: ProcessSet) -> None:
    """Kill the last node of a system, and wait until the other nodes accept writes."""
    system.killed_index = len(system.addresses) - 1
    processes.kill(system.pids[system.killed_index])
    asyncio.run(wait_until_writable(system, processes))


@contextlib.contextmanager
def _temporary_directory(name: str) -> Iterator[Path]:
    directory = Path(tempfile.mkdtemp(prefix=f"bench-{name}-"))
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def find_program(name: str) -> str:
    """Return the path of a program. Raises SystemUnavailableError if it is not on PATH."""
    path = shutil.which(name)
    if path is None:
        raise SystemUnavailableError(f"{name} is not installed")
    return path


def _read_version(command: Sequence[str]) -> str:
    output = subprocess.run(command, capture_output=True, text=True, check=False, timeout=20).stdout
    args = output.split()
    return next((w.removeprefix("v=") for w in args if w.removeprefix("v=")[:1].isdigit()), "?")
