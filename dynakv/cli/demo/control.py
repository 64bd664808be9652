"""Execution of the demo prompt's commands.

Commands that change the node processes or the network run one at a time, even if they come from
different prompts. Status commands, reads and writes do not wait for them.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final

from msgspec import Struct, structs

from dynakv import AsyncClient
from dynakv.cli.admin import raft
from dynakv.cli.admin.ring.report import format_table
from dynakv.cli.common import terminal
from dynakv.cli.demo.commands import (
    HELP,
    Add,
    Command,
    Get,
    Heal,
    Help,
    Kill,
    Leaders,
    Partition,
    Pause,
    Put,
    Quit,
    Remove,
    Restart,
    Resume,
    Ring,
    Slow,
    Status,
    parse_command,
)
from dynakv.cli.demo.membership import DemoMembership
from dynakv.cli.demo.process import ProcessState, SupervisedNode
from dynakv.cli.demo.status import (
    Views,
    fetch_recovering,
    fetch_view,
    fetch_views,
    format_status,
    replicas_of,
    routes_to,
    up_nodes,
)
from dynakv.errors import (
    DynaKVError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
    UsageError,
)
from dynakv.reports.raft import build_reports
from dynakv.reports.ring import RingReport
from dynakv.reports.text import format_stamp
from dynakv.testing.network import ProxyNetwork

# Time allowed for a node to start serving; generous for busy machines.
START_TIMEOUT_MS: Final = 45_000  # A start can take this long on a very busy machine.
FAILURE_NOTICE_MS: Final = 1_000  # Time allowed for the other nodes to notice a killed node.
# Time allowed for the nodes to see each other. This only makes the output more stable.
CONVERGE_TIMEOUT_MS: Final = 3_000
POLL_INTERVAL_MS: Final = 50
# Timeout of one put or get; longer than the node's default of 2 s.
REQUEST_TIMEOUT_MS: Final = 3_000
VALUE_CHARACTERS_MAX: Final = 2_000  # Longer values are truncated in the output.


class Reply(Struct, frozen=True):
    """The result of one command: the text to show, its success, and a flag to leave the prompt."""

    text: str
    ok: bool = True
    quits: bool = False


class DemoController:
    """Executes the commands of one demo. Use it in the event loop that owns the node processes."""

    def __init__(
        self,
        children: Sequence[SupervisedNode],
        network: ProxyNetwork | None,
        membership: DemoMembership | None = None,
    ) -> None:
        """Control the processes in `children`, a shared list that changes with the members."""
        self._children = children
        self._network = network
        self._membership = membership
        self._change_lock = asyncio.Lock()

    @property
    def children(self) -> dict[str, SupervisedNode]:
        """The current node processes, by node ID."""
        return {child.node.node_id: child for child in self._children}

    async def run(self, line: str) -> Reply:
        """Parse and execute one line. Errors are returned in the reply and are never raised."""
        try:
            command = parse_command(line, list(self.children))
            if command is None:
                return Reply("")
            if isinstance(command, Quit):
                return Reply("", quits=True)
            return Reply(await self._execute(command))
        except DynaKVError as error:
            return Reply(_format_error(error), ok=False)
        except Exception as error:  # noqa: BLE001 - show one line instead of a traceback
            return Reply(f"internal error: {type(error).__name__}: {error}", ok=False)

    async def wait_for_convergence(self, within_ms: int = CONVERGE_TIMEOUT_MS) -> Views:
        """Wait up to `within_ms` until the running nodes see each other as up.

        Pairs of nodes that are partitioned from each other are ignored. Return each node's view of
        the ring.
        """
        return await self._poll_views(self._see_each_other, within_ms)

    async def _poll_views(self, condition: Callable[[Views], bool], within_ms: int) -> Views:
        """Poll each node's view of the ring until `condition` holds or time runs out."""
        end = time.monotonic() + within_ms / 1000
        while True:
            views = await fetch_views(self.children.values())
            if condition(views) or time.monotonic() > end:
                return views
            await asyncio.sleep(POLL_INTERVAL_MS / 1000)

    async def _execute(self, command: Command) -> str:
        match command:
            case Help() | Quit():
                return HELP
            case Status() | Ring() | Leaders():
                return await self._show(command)
            case Put():
                return await self._put(command)
            case Get():
                return await self._get(command)
            case _:
                async with self._change_lock:
                    return await self._change_cluster(command)

    async def _show(self, command: Status | Ring | Leaders) -> str:
        match command:
            case Status():
                children = list(self.children.values())
                views, recovering = await asyncio.gather(
                    fetch_views(children), fetch_recovering(children)
                )
                return format_status(children, views, self._network, recovering)
            case Ring():
                view = structs.replace(await self._any_view(), groups=None)
                return format_table(view, color=False)
            case Leaders():
                return await self._leaders()

    async def _change_cluster(self, command: Command) -> str:
        match command:
            case Add() | Remove():
                return await self._resize(command)
            case Kill() | Restart() | Pause() | Resume():
                change = {
                    Kill: self._kill,
                    Restart: self._restart,
                    Pause: self._pause,
                    Resume: self._resume,
                }[type(command)]
                return await self._for_each_node(command.nodes, change)
            case _:
                return await self._change_network(command)

    async def _change_network(self, command: Command) -> str:
        match command:
            case Partition():
                return self._partition(command)
            case Slow():
                return self._slow(command)
            case Heal():
                return await self._heal()
            case _:
                raise AssertionError(command)

    # --- processes ---------------------------------------------------------------------------

    async def _for_each_node(
        self, nodes: Sequence[str], change: Callable[[SupervisedNode], Coroutine[Any, Any, str]]
    ) -> str:
        """Apply `change` to each node, continuing after usage errors. Return one line per node."""
        lines = []
        for node in nodes:
            try:
                child = self.children.get(node)
                lines.append(await change(child) if child else f"{node} has already left")
            except UsageError as error:
                lines.append(str(error))
        return "\n".join(lines)

    async def _kill(self, child: SupervisedNode) -> str:
        name = child.node.node_id
        _require_state(child, ProcessState.RUNNING, ProcessState.PAUSED)
        pid = child.node.pid
        await child.kill()
        await self._poll_views(lambda views: not _seen_as_up(views, name), FAILURE_NOTICE_MS)
        data = "empty, because its data was in memory" if child.in_memory else "with its data"
        return f"killed {name} (pid {pid}); 'restart {name}' brings it back {data}"

    async def _restart(self, child: SupervisedNode) -> str:
        name = child.node.node_id
        _require_state(
            child, ProcessState.RUNNING, ProcessState.PAUSED, ProcessState.KILLED, ProcessState.DIED
        )
        if child.state in (ProcessState.RUNNING, ProcessState.PAUSED):
            await child.stop()
        note = self._prepare_empty_restart(child) if child.in_memory else ""
        duration_ms = await self._start_node(child)
        return f"restarted {name} (pid {child.node.pid}) in {duration_ms:.0f} ms{note}"

    def _prepare_empty_restart(self, child: SupervisedNode) -> str:
        """Choose how a node without data finds its cluster. Return a note for the user.

        The node must fetch the layout from its peers, because the members may have changed.
        """
        alive = [other for other in self._children if other.node.running]
        seeds = [other for other in alive if other.state is ProcessState.RUNNING] or alive
        child.join_address = ",".join(other.node.peer for other in seeds)
        if not seeds:
            return "; no other node was running, so the cluster starts again without any data"
        return (
            "; it starts empty, and recovers from the other replicas in about a minute (see"
            " 'status')"
        )

    async def _start_node(self, child: SupervisedNode) -> float:
        """Start a node, wait until it responds, and return the startup time in milliseconds."""
        name = child.node.node_id
        started = time.monotonic()
        child.start()
        while await fetch_view(child.node.client) is None:
            if child.state is not ProcessState.RUNNING:
                raise UsageError(f"{name} exited during startup; see its log")
            if time.monotonic() - started > START_TIMEOUT_MS / 1000:
                raise UsageError(f"{name} did not start within {START_TIMEOUT_MS} ms; see its log")
            await asyncio.sleep(POLL_INTERVAL_MS / 1000)
        duration_ms = (time.monotonic() - started) * 1000
        await self.wait_for_convergence()
        return duration_ms

    async def _resize(self, command: Add | Remove) -> str:
        if self._membership is None:
            raise UsageError("this demo has a fixed number of nodes")
        if isinstance(command, Remove):
            return await self._for_each_node(command.nodes, partial(self._remove, self._membership))
        child = self._membership.add_node()
        name = child.node.node_id
        duration_ms = await self._start_node(child)
        return (
            f"{name} (pid {child.node.pid}) joined in {duration_ms:.0f} ms and listens on"
            f" {child.node.client}; it is now receiving its share of the data (see 'ring')"
        )

    async def _remove(self, membership: DemoMembership, child: SupervisedNode) -> str:
        name, started = child.node.node_id, time.monotonic()
        await membership.remove_node(child)
        duration_s = time.monotonic() - started
        text = f"removed {name} in {duration_s:.1f} s; the other nodes have taken over its data"
        remaining = list(self.children)
        if len(remaining) == 1:
            text += (
                f"\nonly {remaining[0]} is left, so each key has only one copy; 'add' starts "
                "another node"
            )
        return text

    async def _pause(self, child: SupervisedNode) -> str:
        name = child.node.node_id
        _require_state(child, ProcessState.RUNNING)
        child.pause()
        return (
            f"paused {name}: its connections stay open, but it does not respond until 'resume "
            f"{name}'"
        )

    async def _resume(self, child: SupervisedNode) -> str:
        _require_state(child, ProcessState.PAUSED)
        child.resume()
        await self.wait_for_convergence()
        return f"resumed {child.node.node_id}"

    # --- network -----------------------------------------------------------------------------

    def _partition(self, command: Partition) -> str:
        network = self._require_network()
        sides = command.sides
        if command.one_way:
            network.cut(*sides)
            return (
                f"blocked traffic from {_join_names(sides[0])} to {_join_names(sides[1])}. The "
                "nodes will notice within seconds (see 'status'); 'heal' undoes it"
            )
        network.partition(sides)
        shown = " | ".join(_join_names(side) for side in sides)
        return (
            f"partitioned {shown}. The nodes will notice within seconds (see 'status'); "
            "'heal' undoes it"
        )

    def _slow(self, command: Slow) -> str:
        self._require_network().slow(command.node, command.delay_ms)
        if not command.delay_ms:
            return f"{command.node} is no longer slow"
        return (
            f"messages to and from {command.node} are delayed by {command.delay_ms} ms "
            f"({2 * command.delay_ms} ms per round trip); 'slow {command.node} 0' undoes it"
        )

    async def _heal(self) -> str:
        self._require_network().heal()
        views = await self.wait_for_convergence(2 * CONVERGE_TIMEOUT_MS)
        text = "removed all partitions and delays"
        if self._see_each_other(views):
            return f"{text}; all running nodes see each other again"
        return f"{text}; some nodes do not see each other yet (see 'status')"

    def _require_network(self) -> ProxyNetwork:
        if self._network is None:
            raise UsageError(
                "partition, slow and heal are unavailable because this demo was started with "
                "--no-links or without a prompt; start it with --links"
            )
        return self._network

    def _see_each_other(self, views: Views) -> bool:
        """Return True if every running node sees all running nodes that it can reach as up."""
        for name, view in views.items():
            if view is None:
                return False
            up = up_nodes(view)
            for other in views:
                if other != name and other not in up and not self._is_cut(name, other):
                    return False
        return True

    def _is_cut(self, a: str, b: str) -> bool:
        network = self._network
        return network is not None and (network.is_cut(a, b) or network.is_cut(b, a))

    # --- keys --------------------------------------------------------------------------------

    async def _put(self, command: Put) -> str:
        async with self._client(command.via) as client:
            written = await client.put(command.key, command.value)
            coordinator = self._coordinator_id(client)
        view = await fetch_view(client.endpoints[0])
        replicas = (
            "" if view is None else f", replicas {_join_names(replicas_of(view, command.key))}"
        )
        stamp = format_stamp(written.stamp.time, written.stamp.writer)
        return f"OK via {coordinator}{replicas}\n  stamp {stamp}"

    async def _get(self, command: Get) -> str:
        async with self._client(command.via) as client:
            found = await client.get_entry(command.key, tombstone=True)
            coordinator = self._coordinator_id(client)
        shown = "(no value)"
        if found is not None and found.value is not None:
            shown = found.value.decode(errors="backslashreplace")
            if len(shown) > VALUE_CHARACTERS_MAX:
                rest = len(shown) - VALUE_CHARACTERS_MAX
                shown = f"{shown[:VALUE_CHARACTERS_MAX]}... ({rest} more characters)"
        if found is None:
            return f"{shown}\n  never written, via {coordinator}"
        stamp = format_stamp(found.stamp.time, found.stamp.writer)
        return f"{shown}\n  stamp {stamp}, via {coordinator}"

    @contextlib.asynccontextmanager
    async def _client(self, via: str | None) -> AsyncIterator[AsyncClient]:
        """Yield a client of the node `via` or, if that is None, of all running nodes."""
        if via is not None:
            _require_state(self.children[via], ProcessState.RUNNING)
        children = self.children.values() if via is None else [self.children[via]]
        endpoints = [c.node.client for c in children if c.state is ProcessState.RUNNING]
        if not endpoints:
            raise UnreachableError("no node is running")
        async with AsyncClient(
            endpoints, timeout=60, attempt_timeout=REQUEST_TIMEOUT_MS / 1000, fail_fast=True
        ) as client:
            with terminal.concise_errors(endpoints):
                yield client

    def _coordinator_id(self, client: AsyncClient) -> str:
        """Return the ID of the node that answered the client's last request.

        That is the client's first endpoint, because the client moves failed endpoints to the end.
        """
        at = client.endpoints[0]
        return next(c.node.node_id for c in self.children.values() if c.node.client == at)

    async def _leaders(self) -> str:
        responses = await raft.fetch_groups(routes_to(self.children.values()), "")
        if all(isinstance(response, str) for response in responses.values()):
            raise UnreachableError("no node responded")
        return raft.format_table(build_reports(responses), responses)

    async def _any_view(self) -> RingReport:
        for child in self.children.values():
            if child.state is ProcessState.RUNNING:
                view = await fetch_view(child.node.client)
                if view is not None:
                    return view
        raise UnreachableError("no node responded")


def _seen_as_up(views: Views, node: str) -> bool:
    return any(view is not None and node in up_nodes(view) for view in views.values())


def _format_error(error: DynaKVError) -> str:
    """Format an error for the prompt, starting with whether the request may have been applied."""
    match error:
        case UnreachableError():
            return "no running node can be reached (see 'status')"
        case RefusedError():
            return f"refused: {error}"
        case UnknownOutcomeError():
            return f"unknown outcome: {error}"
        case _:
            return str(error)


def _require_state(child: SupervisedNode, *states: ProcessState) -> None:
    if child.state not in states:
        allowed = " or ".join(state.value for state in states)
        raise UsageError(f"{child.node.node_id} is {child.state.value}, not {allowed}")


def _join_names(nodes: Sequence[str]) -> str:
    return ", ".join(nodes)
