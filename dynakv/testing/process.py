"""The child process of one node, which can be started, stopped, killed and paused.

Each child has its own process group, so that Ctrl-C in the terminal does not reach it and the
parent can stop all nodes in an orderly way.

Children must also exit if the parent is killed. The stdin of each child is therefore a pipe, and
the child stops when the pipe closes. A paused child cannot read the pipe, but its process group
becomes orphaned, and POSIX then sends it SIGHUP and SIGCONT, after which it reads the end of the
pipe. This works only within the parent's session, so the children do not get sessions of their own.
"""

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

import orjson
from msgspec import Struct

from dynakv.errors import DynaKVError, UsageError
from dynakv.server.ports import HOST, free_ports

# Time allowed for a node to start or exit. That needs seconds of CPU time, on a machine that may be
# busy with other tests.
START_TIMEOUT_S: Final = 90.0
STOP_TIMEOUT_S: Final = 10.0  # Time allowed for a graceful shutdown before the node is killed.
PAUSE_TIMEOUT_S: Final = 1.0  # Time to wait for confirmation that a node has been suspended.
POLL_INTERVAL_S: Final = 0.02
REPORT_LINES: Final = 40  # Lines of each run's log in a report.
PORTS_PER_NODE: Final = 4


class ClusterError(DynaKVError):
    """A local node exited unexpectedly, or did not reach the expected state in time."""


class NodePorts(Struct, frozen=True):
    """The ID of a local node and its ports on 127.0.0.1."""

    node_id: str
    client_port: int
    peer_port: int
    redis_port: int
    http_port: int

    @property
    def client(self) -> str:
        """The address for gRPC clients."""
        return f"{HOST}:{self.client_port}"

    @property
    def peer(self) -> str:
        """The address for other nodes."""
        return f"{HOST}:{self.peer_port}"

    @property
    def redis(self) -> str:
        """The address for Redis clients."""
        return f"{HOST}:{self.redis_port}"

    @property
    def http(self) -> str:
        """The address for HTTP clients."""
        return f"{HOST}:{self.http_port}"


class _Run(NamedTuple):
    process: subprocess.Popen[bytes]
    log_offset: int  # The size of the log file when the run started.


class NodeProcess:
    """A local node that can be started several times, with the same ports and data directory.

    Attributes:
        node_id: The node's ID, such as "n1".
        client: The `host:port` for gRPC clients. `peer`, `redis` and `http` are the other three.
        data_dir: The node's data directory.
        log_file: The file to which every run appends its stdout and stderr.
        arguments: The arguments of `dynakv start` for the next run.
        env: Additional environment variables for the next run.
        program: The arguments that make Python run the `dynakv` command.
    """

    def __init__(self, node_id: str, directory: Path, ports: NodePorts | None = None) -> None:
        """Prepare a node without starting it. `Cluster` does this for its nodes.

        Args:
            node_id: The node's ID.
            directory: An existing directory for the data directory and the log file.
            ports: The node's ports. Default: free ports.
        """
        ports = ports or NodePorts(node_id, *free_ports(PORTS_PER_NODE))
        self.node_id = node_id
        self.client, self.peer = ports.client, ports.peer
        self.redis, self.http = ports.redis, ports.http
        self.data_dir = directory / node_id
        self.log_file = directory / f"{node_id}.log"
        self.arguments: Sequence[str] = ()
        self.env: dict[str, str] = {}
        self.program: Sequence[str] = ("-m", "dynakv")
        self._runs: list[_Run] = []
        self._is_paused = False

    def __repr__(self) -> str:
        """Show the node's ID and client address."""
        return f"<NodeProcess {self.node_id} at {self.client}>"

    @property
    def redis_url(self) -> str:
        """The URL for Redis clients, without a database number."""
        return f"redis://{self.redis}"

    @property
    def running(self) -> bool:
        """True if the node has been started and has not exited, even if it is paused."""
        return bool(self._runs) and self.exit_code is None

    @property
    def paused(self) -> bool:
        """True between `pause` and `resume`."""
        return self._is_paused and self.running

    @property
    def pid(self) -> int:
        """The process ID of the latest run."""
        return self._latest_run().process.pid

    @property
    def exit_code(self) -> int | None:
        """The exit code of the latest run, or -N if the signal N ended it.

        It is None while the node runs and before its first start.
        """
        if not self._runs:
            return None
        process = self._runs[-1].process
        if process.poll() is not None:
            assert process.stdin is not None
            process.stdin.close()
        return process.returncode

    # --- Failures ----------------------------------------------------------------------------

    def kill(self) -> None:
        """Crash the node with SIGKILL and wait for it to exit. Do nothing if it is not running."""
        if self.running:
            self.send(signal.SIGKILL)
            self._runs[-1].process.communicate()  # This also closes the pipe.

    def stop(self) -> None:
        """Shut the node down gracefully, or kill it after 10 s. Do nothing if it is not running."""
        self.request_stop()
        end = time.monotonic() + STOP_TIMEOUT_S
        while self.running and time.monotonic() < end:
            time.sleep(POLL_INTERVAL_S)
        self.kill()

    def pause(self) -> None:
        """Suspend the node with SIGSTOP. Its connections stay open, but it does not respond.

        Raises:
            UsageError: The node is not running.
        """
        self._require_running("paused")
        self.send(signal.SIGSTOP)
        self._is_paused = True
        # The signal is asynchronous, so the node could otherwise still answer the next request.
        # Reaching the limit is not an error, because gevent collects the status before we see it.
        end = time.monotonic() + PAUSE_TIMEOUT_S
        while not self._has_stopped() and time.monotonic() < end:
            time.sleep(POLL_INTERVAL_S)

    def _has_stopped(self) -> bool:
        if not hasattr(os, "waitid"):  # macOS has it only from Python 3.13.
            return True
        flags = os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT  # Leave the status for `Popen`.
        try:
            return os.waitid(os.P_PID, self.pid, flags) is not None
        except ChildProcessError:  # The process has exited, and its status has been collected.
            return True

    def resume(self) -> None:
        """Continue a paused node with SIGCONT.

        Raises:
            UsageError: The node is not running.
        """
        self._require_running("resumed")
        self.send(signal.SIGCONT)
        self._is_paused = False

    def restart(self) -> None:
        """Stop the node if it is running, start it with its data, and wait until it listens.

        Raises:
            ClusterError: The node exited during startup, or did not start within 90 s.
        """
        self.stop()
        self.start().wait_until_ready()

    # --- Steps that do not wait --------------------------------------------------------------

    def start(
        self,
        *extra: str,
        env: Mapping[str, str] | None = None,
        arguments: Sequence[str] | None = None,
        prefix: Sequence[str] = (),
    ) -> Self:
        """Start a new run of the node and return the node, without waiting until it is ready.

        Args:
            *extra: Arguments to append to the command line.
            env: Additional environment variables for this run.
            arguments: Arguments of `dynakv start` to use instead of `self.arguments`.
            prefix: A wrapper command. It must `exec` the node, so that signals reach the node.

        Raises:
            UsageError: The node is already running.
        """
        if self.running:
            raise UsageError(f"node {self.node_id} is already running")
        # The user's configuration file may belong to a real cluster.
        inherited = {name: value for name, value in os.environ.items() if name != "DYNAKV_CONFIG"}
        command = [*prefix, sys.executable, *self.program, "start", "--until-stdin-closes"]
        command += self.arguments if arguments is None else arguments
        with self.log_file.open("ab") as log:
            log_offset = log.tell()
            process = subprocess.Popen(  # noqa: S603 - the caller chooses the command
                [*command, *extra],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                process_group=0,
                env={**inherited, **self.env, **(env or {})},
            )
        self._runs.append(_Run(process, log_offset))
        self._is_paused = False
        return self

    def request_stop(self) -> None:
        """Start a graceful shutdown, even of a paused node, without waiting for it."""
        self.send(signal.SIGTERM)
        self.send(signal.SIGCONT)
        self._is_paused = False

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the node. Do nothing if it is not running."""
        if self.running:
            self._runs[-1].process.send_signal(number)

    # --- Waiting -----------------------------------------------------------------------------

    def wait_until_ready(self) -> None:
        """Block until the latest run listens on its ports.

        Raises:
            ClusterError: The node exited, or did not start within 90 s.
        """
        for delay_s in self._delays(self._is_ready, "start"):
            time.sleep(delay_s)

    async def wait_ready(self) -> None:
        """Do the same as `wait_until_ready`, without blocking the event loop."""
        for delay_s in self._delays(self._is_ready, "start"):
            await asyncio.sleep(delay_s)

    async def wait_for_exit(self) -> int:
        """Wait for the latest run to exit, and return its `exit_code`.

        Raises:
            ClusterError: The node did not exit within 90 s.
        """
        for delay_s in self._delays(lambda: not self.running, "exit"):
            await asyncio.sleep(delay_s)
        return int(self._latest_run().process.returncode)

    def _delays(self, condition: Callable[[], bool], verb: str) -> Iterator[float]:
        """Yield the time to sleep, in seconds, for as long as `condition` does not hold."""
        end = time.monotonic() + START_TIMEOUT_S
        while not condition():
            if time.monotonic() > end:
                text = f"node {self.node_id} did not {verb} within {START_TIMEOUT_S:.0f} s"
                raise ClusterError(f"{text}\n{self.report()}")
            yield POLL_INTERVAL_S

    def _is_ready(self) -> bool:
        if not self.running:
            raise ClusterError(f"node {self.node_id} is not running\n{self.report()}")
        return "ready" in self.events()

    # --- The log -----------------------------------------------------------------------------

    def output(self) -> str:
        """Return the stdout and stderr of the latest run."""
        return self._read_log(self._latest_run().log_offset, None)

    def log_entries(self) -> list[dict[str, Any]]:
        """Return the JSON log entries that the latest run has written so far."""
        lines = self.output().split("\n")[:-1]
        return [orjson.loads(line) for line in lines if line.startswith("{")]

    def events(self) -> list[str]:
        """Return the names of the events that the latest run has logged."""
        return [str(entry["event"]) for entry in self.log_entries()]

    def report(self) -> str:
        """Return the state and the last 40 lines of the log of every run."""
        parts = []
        ends = [*(run.log_offset for run in self._runs[1:]), None]
        for number, (run, end) in enumerate(zip(self._runs, ends, strict=False), 1):
            code = run.process.poll()
            state = "running" if code is None else f"exited with {code}"
            parts.append(f"--- {self.node_id}, run {number} (pid {run.process.pid}, {state}):")
            lines = self._read_log(run.log_offset, end).splitlines()
            parts += [f"    {line}" for line in lines[-REPORT_LINES:]]
        return "\n".join(parts)

    def _read_log(self, start: int, end: int | None) -> str:
        try:
            with self.log_file.open("rb") as log:
                log.seek(start)
                return log.read(-1 if end is None else end - start).decode(errors="replace")
        except FileNotFoundError:  # The cluster's temporary directory has been deleted.
            return ""

    def _latest_run(self) -> _Run:
        if not self._runs:
            raise UsageError(f"node {self.node_id} has never been started")
        return self._runs[-1]

    def _require_running(self, action: str) -> None:
        if not self.running:
            raise UsageError(f"node {self.node_id} cannot be {action}, because it is not running")
