"""Supervision of one demo node: the state that `status` shows, and reports of unexpected exits.

The process itself belongs to the demo's `dynakv.testing.Cluster`.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable
from enum import Enum
from typing import Final

from dynakv.errors import DynaKVError
from dynakv.testing.cluster import Cluster
from dynakv.testing.process import STOP_TIMEOUT_S, NodeProcess

LOG_LINES: Final = 10  # Number of log lines shown when a node exits unexpectedly.
POLL_INTERVAL_S: Final = 0.05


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


class SupervisedNode:
    """A node of the demo, across restarts. Use it in the demo's event loop."""

    def __init__(
        self,
        node: NodeProcess,
        cluster: Cluster,
        on_exit: Callable[["SupervisedNode", NodeExitedError], Awaitable[None]],
        *,
        in_memory: bool = False,
    ) -> None:
        """Prepare the node without starting it. `on_exit` is called after an unexpected exit."""
        self.node = node
        self.state = ProcessState.KILLED
        self.in_memory = in_memory  # The node uses the `memory` storage engine.
        self.join_address = ""  # Peer addresses for --join; empty to use the member list.
        self._cluster = cluster
        self._on_exit = on_exit
        self._watch: asyncio.Task[None] | None = None

    @property
    def has_joined(self) -> bool:
        """False if the process has exited without ever becoming a member of the cluster."""
        if self.in_memory:  # A rejected join request ends the process with an error.
            return self._watch is not None and not self.node.exit_code
        return self.node.data_dir.exists()

    def start(self) -> None:
        """Start the process, with the same ports and data directory as before."""
        assert self.state in (ProcessState.KILLED, ProcessState.DIED)
        self.node.start(
            *(["--auto"] if self.join_address else []),
            arguments=self._cluster.arguments_for(self.node, join=self.join_address),
            env={"DYNAKV__STORAGE__ENGINE": "memory" if self.in_memory else "sqlite"},
        )
        self.state = ProcessState.RUNNING
        self._watch = asyncio.create_task(self._watch_for_exit())

    async def kill(self) -> None:
        """Kill the process with SIGKILL, as in a crash, and wait for it to exit."""
        self.state = ProcessState.KILLED
        self.node.send(signal.SIGKILL)
        if self._watch is not None:
            await asyncio.wait([self._watch])  # Unlike `await`, this never cancels the task.

    async def stop(self) -> None:
        """Shut the process down gracefully and wait for it. Kill it if that takes too long."""
        self.state = ProcessState.KILLED
        self.node.request_stop()
        if self._watch is not None:
            await asyncio.wait([self._watch], timeout=STOP_TIMEOUT_S)
        await self.kill()

    def pause(self) -> None:
        """Suspend the process with SIGSTOP."""
        self.node.pause()
        self.state = ProcessState.PAUSED

    def resume(self) -> None:
        """Continue the suspended process with SIGCONT."""
        self.node.resume()
        self.state = ProcessState.RUNNING

    async def _watch_for_exit(self) -> None:
        """Wait for the process to exit, and report the exit if it was unexpected."""
        node = self.node
        while (code := node.exit_code) is None:  # noqa: ASYNC110 - `Popen` has no event for this
            await asyncio.sleep(POLL_INTERVAL_S)
        if self.state in (ProcessState.KILLED, ProcessState.LEAVING):
            return
        self.state = ProcessState.DIED
        cause = f"exit code {code}" if code >= 0 else signal.Signals(-code).name
        lines = node.output().splitlines()[-LOG_LINES:]
        text = f"node {node.node_id} (pid {node.pid}) exited unexpectedly ({cause}). "
        text += "Last lines of its log:\n" + "\n".join(f"  {line}" for line in lines)
        await self._on_exit(self, NodeExitedError(node.node_id, text))
