"""Start, observe and stop the systems under test: DynaKV, etcd and redis-server.

Each system listens on free ports of 127.0.0.1, keeps its data in its own temporary directory, and
is stopped by process ID. All of them make a write durable before they acknowledge it: DynaKV and
etcd always do, and redis-server is started with `--appendonly yes --appendfsync always`. CPU time
and memory are read from /proc, so those functions need Linux.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, Self

from dynakv.server.ports import HOST, free_ports
from loadtest.harness.connections import Target
from loadtest.harness.generator import LoadError, send_requests
from loadtest.harness.security import ClusterSecrets, SecurityOptions

START_TIMEOUT_S: Final = 60.0
STOP_TIMEOUT_S: Final = 10.0
PROBE_KEY: Final = b"load:probe"
PROBE_INTERVAL_S: Final = 0.05
LOG_TAIL_CHARS: Final = 1_000


class System:
    """The server processes of one system, by name. Leaving its `with` block stops all of them."""

    def __init__(self) -> None:
        self._temporary = tempfile.TemporaryDirectory(prefix="loadtest-")
        self.directory = Path(self._temporary.name)  # This holds the data and the logs.
        self.environment: dict[str, str] = {}  # Additional variables for every process.
        self.environments: dict[str, dict[str, str]] = {}  # Those for one process, by its name.
        self._commands: dict[str, Sequence[str]] = {}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Terminate all processes, kill those that do not exit in time, and remove the data."""
        for process in self._processes.values():
            process.terminate()
        for process in self._processes.values():
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self._temporary.cleanup()

    def start(self, name: str, command: Sequence[str]) -> None:
        """Start a process that logs to `<name>.log`."""
        self._commands[name] = command
        with (self.directory / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, **self.environment, **self.environments.get(name, {})},
            )

    def kill(self, name: str) -> None:
        """Kill a process with SIGKILL and wait for it to exit."""
        process = self._processes.pop(name)
        process.kill()
        process.wait()

    def restart(self, name: str) -> None:
        """Start a killed process again with the same command."""
        self.start(name, self._commands[name])

    def wait_until_writable(self, target: Target) -> None:
        """Wait until each address of the target has accepted a write of PROBE_KEY.

        Raises:
            LoadError: A process has exited, or START_TIMEOUT_S has passed.
        """
        deadline = time.monotonic() + START_TIMEOUT_S
        for address in target.addresses:
            while error := _probe(replace(target, addresses=(address,))):
                self._check_processes()
                if time.monotonic() > deadline:
                    raise LoadError(
                        f"{address} has accepted no write in {START_TIMEOUT_S:.0f} s: {error}"
                    )
                time.sleep(PROBE_INTERVAL_S)

    def _check_processes(self) -> None:
        for name, process in self._processes.items():
            if process.poll() is not None:
                log = (self.directory / f"{name}.log").read_text(errors="replace")
                raise LoadError(
                    f"{name} exited with code {process.returncode}:\n{log[-LOG_TAIL_CHARS:]}"
                )

    def cpu_s(self) -> list[float]:
        """Return the user and system CPU time of each process since it started."""
        stats = [stat.rpartition(")")[2].split() for stat in self._read_proc("stat")]
        return [(int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK") for stat in stats]

    def resident_mb(self, *, peak: bool = False) -> int:
        """Return the current or the peak resident memory of the largest process, in MiB."""
        pattern = rf"{'VmHWM' if peak else 'VmRSS'}:\s*(\d+) kB"
        return max(int(re.findall(pattern, text)[0]) for text in self._read_proc("status")) >> 10

    def stored_mb(self) -> int:
        """Return the disk space that the system's files use, in MiB per process."""
        total = 0
        for path in self.directory.rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_blocks * 512
        return total // len(self._commands) >> 20

    def _read_proc(self, file: str) -> list[str]:
        return [Path(f"/proc/{p.pid}/{file}").read_text() for p in self._processes.values()]


def _probe(target: Target) -> str:
    """Write PROBE_KEY. Return the error, or "" if the write succeeded."""
    try:
        return ", ".join(send_requests(target, 1, iter([(PROBE_KEY, b"x")])).failures)
    except OSError as error:
        return repr(error)


class DynaKVCluster(System):
    """Three DynaKV nodes with the names n0, n1 and n2, and their addresses in that order."""

    def __init__(self) -> None:
        super().__init__()
        addresses = free_addresses(9)
        self.peer_addresses = addresses[:3]
        self.grpc = Target("grpc", addresses[3:6])
        self.resp = Target("resp", addresses[6:])

    def start_node(self, name: str, *options: str) -> None:
        """Start a node with its own data directory and further options of `dynakv start`."""
        identity = ["--node-id", name, "--data-dir", str(self.directory / name)]
        self.start(name, [sys.executable, "-m", "dynakv", "start", *identity, *options])


def free_addresses(count: int) -> tuple[str, ...]:
    """Return loopback addresses with free ports."""
    return tuple(f"{HOST}:{port}" for port in free_ports(count))


@contextlib.contextmanager
def run_dynakv(
    keyspaces: Sequence[Mapping[str, object]] = ({"name": "default"},),
    *,
    wait: bool = True,
    security: SecurityOptions | None = None,
) -> Iterator[DynaKVCluster]:
    """Run three DynaKV nodes with the Redis API enabled, and default settings otherwise.

    Args:
        keyspaces: The cluster's keyspaces, as in the `keyspaces` setting.
        wait: Wait until every node accepts writes to every keyspace.
        security: The security features. With authentication, the cluster's targets have the
            credentials of a user who may access only the keys of the load.
    """
    with DynaKVCluster() as cluster:
        grpc, resp = cluster.grpc.addresses, cluster.resp.addresses
        members = ",".join(f"n{i}={peer}" for i, peer in enumerate(cluster.peer_addresses))
        cluster.environment = {"DYNAKV__KEYSPACES": json.dumps(keyspaces)}
        secrets = ClusterSecrets(cluster.directory / "secrets", security) if security else None
        for i in range(3):
            if secrets:
                cluster.environments[f"n{i}"] = secrets.node_environment(f"n{i}")
            listeners = ["--listen-client", grpc[i], "--listen-redis", resp[i]]
            cluster.start_node(f"n{i}", "--cluster", members, *listeners)
        if secrets and security and security.tls_and_auth:
            cluster.wait_until_writable(replace(cluster.grpc, credentials=secrets.admin))
            credentials = secrets.create_user(grpc)
            cluster.grpc = replace(cluster.grpc, credentials=credentials)
            cluster.resp = replace(cluster.resp, credentials=credentials)
        for keyspace in keyspaces if wait else ():
            cluster.wait_until_writable(replace(cluster.grpc, keyspace=str(keyspace["name"])))
        yield cluster


@contextlib.contextmanager
def run_etcd() -> Iterator[Target]:
    """Run three etcd members. The program `etcd` must be on PATH."""
    addresses = free_addresses(6)
    target = Target("etcd", addresses[:3])
    members = ",".join(f"etcd{i}=http://{peer}" for i, peer in enumerate(addresses[3:]))
    with System() as system:
        for i in range(3):
            name, client, peer = f"etcd{i}", f"http://{addresses[i]}", f"http://{addresses[3 + i]}"
            args = ["--name", name, "--data-dir", str(system.directory / name)]
            args += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            args += ["--listen-client-urls", client, "--advertise-client-urls", client]
            args += ["--initial-cluster", members, "--quota-backend-bytes", str(8 << 30)]
            system.start(name, ["etcd", *args, "--log-level", "error"])
        system.wait_until_writable(target)
        yield target


@contextlib.contextmanager
def run_redis() -> Iterator[Target]:
    """Run one redis-server without a replica. The program `redis-server` must be on PATH."""
    (port,) = free_ports(1)
    target = Target("resp", (f"{HOST}:{port}",))
    with System() as system:
        args = ["--port", str(port), "--bind", HOST, "--dir", str(system.directory), "--save", ""]
        args += ["--appendonly", "yes", "--appendfsync", "always"]
        system.start("redis-server", ["redis-server", *args])
        system.wait_until_writable(target)
        yield target


def read_version(program: str) -> str:
    """Return the version number that `program --version` prints, or "?"."""
    output = subprocess.run([program, "--version"], capture_output=True, text=True, check=False)
    match = re.search(r"\d+\.\d+\.\d+", output.stdout)
    return match[0] if match else "?"
