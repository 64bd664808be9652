"""The child process of one demo node, which can be started, stopped, killed and paused.

Each child has its own process group, so that Ctrl-C in the terminal does not reach it and the demo
can stop all nodes in an orderly way.

Children must also exit if the demo is killed. The stdin of each child is therefore a pipe, and the
child stops when the pipe closes. A paused child cannot read the pipe, but its process group becomes
orphaned, and POSIX then sends it SIGHUP and SIGCONT. This works only within the parent's session,
so the children do not get sessions of their own.
"""

import asyncio
import contextlib
import json
import os
import signal
import sys
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import Awaitable, Callable
from enum import Enum
from pathlib import Path
from typing import Final

from dynakv.cli.demo.cluster import STRONG_KEYSPACE, DemoNode, DemoPlan
from dynakv.cli.demo.network import ProxyNetwork
from dynakv.cli.demo.security import DemoSecrets
from dynakv.errors import DynaKVError

STOP_TIMEOUT_MS: Final = 10_000  # Time allowed for a graceful shutdown before the child is killed.
LOG_LINES: Final = 10  # Number of log lines shown when a child exits unexpectedly.


class NodeExitedError(DynaKVError):
    """A node process exited unexpectedly."""

    def __init__(self, node_id: str, text: str) -> None:
        """Record the node's ID with the message."""
        super().__init__(text)
        self.node_id = node_id


class ProcessState(Enum):
    """The state of a node process."""

    RUNNING = "running"
    PAUSED = "paused"  # Stopped by SIGSTOP: unresponsive, but with its memory intact.
    KILLED = "killed"
    LEAVING = "leaving"  # Handing off its data, after which it exits.
    DIED = "died"  # Exited unexpectedly.


class NodeProcess:
    """The process of one node, across restarts."""

    def __init__(
        self,
        node: DemoNode,
        plan: DemoPlan,
        directory: Path,
        network: ProxyNetwork | None,
        on_exit: Callable[["NodeProcess", NodeExitedError], Awaitable[None]],
        *,
        in_memory: bool = False,
    ) -> None:
        """Prepare the node without starting it. `on_exit` is called after an unexpected exit."""
        self.node = node
        self.state = ProcessState.KILLED
        self.in_memory = in_memory  # The node uses the `memory` storage engine.
        self.join_address = ""  # Peer addresses for --join; empty to use the member list.
        self._plan = plan
        self._directory = directory
        self._network = network
        self._on_exit = on_exit
        self._process: Process | None = None
        self._watch: asyncio.Task[None] | None = None

    @property
    def pid(self) -> int:
        """The ID of the most recently started process."""
        assert self._process is not None
        return self._process.pid

    @property
    def is_alive(self) -> bool:
        """True if the process has been started and has not exited."""
        return self._process is not None and self._process.returncode is None

    @property
    def has_joined(self) -> bool:
        """False if the process has exited without ever becoming a member of the cluster."""
        if self.in_memory:  # A rejected join request ends the process with an error.
            return self._process is not None and not self._process.returncode
        return (self._directory / self.node.node_id).exists()

    async def start(self) -> None:
        """Start the process, with the same ports and data directory as before."""
        assert self.state in (ProcessState.KILLED, ProcessState.DIED)
        settings = {"DYNAKV__STORAGE__ENGINE": "memory" if self.in_memory else "sqlite"}
        settings["DYNAKV__KEYSPACES"] = json.dumps([STRONG_KEYSPACE])
        if self._plan.secure:
            secrets = DemoSecrets(self._directory)
            settings |= secrets.node_variables(self.node.node_id, in_memory=self.in_memory)
        with self._log_path().open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "dynakv", "start", "--until-stdin-closes"),
                *self._arguments(),
                stdin=PIPE,
                stdout=log,
                stderr=STDOUT,
                process_group=0,
                env={**os.environ, **settings},
            )
        self.state = ProcessState.RUNNING
        self._watch = asyncio.create_task(self._watch_for_exit(self._process))

    async def kill(self) -> None:
        """Kill the process with SIGKILL, as in a crash, and wait for it to exit."""
        self.state = ProcessState.KILLED
        self.send_signal(signal.SIGKILL)
        await self.wait()

    def request_stop(self) -> None:
        """Start a graceful shutdown without waiting for it."""
        paused = self.state is ProcessState.PAUSED
        self.state = ProcessState.KILLED
        self.send_signal(signal.SIGTERM)
        if paused:
            self.send_signal(signal.SIGCONT)

    async def stop(self) -> None:
        """Shut the process down gracefully and wait for it. Kill it if that takes too long."""
        self.request_stop()
        try:
            async with asyncio.timeout(STOP_TIMEOUT_MS / 1000):
                await self.wait()
        except TimeoutError:
            await self.kill()

    def pause(self) -> None:
        """Suspend the process with SIGSTOP."""
        self.state = ProcessState.PAUSED
        self.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Continue the suspended process with SIGCONT."""
        self.state = ProcessState.RUNNING
        self.send_signal(signal.SIGCONT)

    async def wait(self) -> None:
        """Wait until the process has exited."""
        if self._process is not None:
            await self._process.wait()
        if self._watch is not None:
            await self._watch

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, unless it has exited."""
        if self._process is not None and self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(number)

    def _arguments(self) -> list[str]:
        node = self.node
        arguments = ["--node-id", node.node_id, "--data-dir", str(self._directory / node.node_id)]
        if self.join_address:
            arguments += ["--join", self.join_address, "--auto"]
        else:
            arguments += ["--cluster", self._plan.members(), "--mode", self._plan.mode]
        arguments += ["--listen-client", node.client, "--listen-peer", node.peer]
        arguments += ["--listen-redis", node.redis, "--listen-http", node.http]
        via = self._network.proxy_addresses(node.node_id) if self._network is not None else {}
        if via:
            arguments += ["--peer-via", ",".join(f"{n}={address}" for n, address in via.items())]
        return arguments

    async def _watch_for_exit(self, process: Process) -> None:
        """Wait for the process to exit, and report the exit if it was unexpected."""
        code = await process.wait()
        if self.state in (ProcessState.KILLED, ProcessState.LEAVING):
            return
        self.state = ProcessState.DIED
        cause = f"exit code {code}" if code >= 0 else signal.Signals(-code).name
        lines = self._log_path().read_text(errors="replace").splitlines()[-LOG_LINES:]
        error = NodeExitedError(
            self.node.node_id,
            (
                f"node {self.node.node_id} (pid {process.pid}) exited unexpectedly ({cause}). "
                "Last lines of its log:\n"
            )
            + "\n".join(f"  {line}" for line in lines),
        )
        await self._on_exit(self, error)

    def _log_path(self) -> Path:
        return self._directory / f"{self.node.node_id}.log"
