"""Which nodes a demo cluster has, on which ports and in which directory.

Node i listens on base + i for clients and base + 100 + i for peers, so that base 50050 gives the
default ports of a node, and on 6400 + i for Redis clients, with another base on base + 50 + i. Base
0 takes free ports. A directory that is kept remembers its plan in
`demo.json`: its nodes know each other by address, so a restart must use the same ports.

The processes of a demo: one a node, started, ended and stopped by hand.

A child gets a process group of its own, so that a terminal's Ctrl-C does not reach it and this
process stops all of them in order. Each holds the read end of a pipe as its stdin and stops when
the pipe closes: children also go when this process is killed and cannot say so. A paused one reads
no pipe; but its group, left by its parent, is orphaned then, and the kernel continues the stopped
members of such a group (POSIX: SIGHUP, then SIGCONT). That needs the parent's session, which is
why it has no session of its own.

Who belongs to a demo: its nodes, those that come while it runs, and those that leave for good.

A node that comes has a place in the plan from the start, so that its links can be cut like all
others: the nodes that run already dial it through proxies that were there before it. It joins as
any node does (`dynakv start --join --auto`). The data of one that has left is removed, and its
place is free for another one.

Nodes also leave by `dynakv-admin`, of which the demo hears nothing. So the members are asked about
a node that ended by itself, and the data directories of a cluster that was kept.
"""

import asyncio
import contextlib
import errno
import json
import shutil
import signal
import sys
import time
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from dynakv.cli.admin.ring.staging import change_now, members_of
from dynakv.cli.common import terminal
from dynakv.cli.demo.network import Links
from dynakv.core.topology.layout import Leave, NodeId
from dynakv.errors import DynaKVError, RefusedError, StorageError, UnreachableError, UsageError
from dynakv.server.ports import HOST, free_ports, why_taken

NODES: Final = 3
NODES_MAX: Final = 16  # processes of one machine; a cluster may have more
SPARES: Final = 4  # places for nodes that join while it runs
BASE_PORT: Final = 50_050
PEER_PORTS_ABOVE: Final = 100
REDIS_BASE_PORT: Final = 6_400  # beside BASE_PORT
REDIS_PORTS_ABOVE: Final = 50  # any other base
BASE_PORT_MAX: Final = 65_535 - PEER_PORTS_ABOVE - NODES_MAX
PLAN: Final = "demo.json"


class DemoNode(Struct, frozen=True):
    """One process of the demo."""

    node_id: str
    client_port: int
    peer_port: int
    redis_port: int

    @property
    def client(self) -> str:
        """Where clients reach it."""
        return f"{HOST}:{self.client_port}"

    @property
    def peer(self) -> str:
        """Where its peers reach it."""
        return f"{HOST}:{self.peer_port}"

    @property
    def redis(self) -> str:
        """Where Redis clients reach it."""
        return f"{HOST}:{self.redis_port}"


class Plan(Struct, frozen=True):
    """All of them; `base_port` as it was asked for. The lists follow who joins and who leaves."""

    base_port: int
    nodes: list[DemoNode]
    spares: list[DemoNode]  # nodes that can be added later

    @property
    def name(self) -> str:
        """What tells demos that run at the same time apart: the base port, of free ports too."""
        places = (*self.nodes, *self.spares)
        first = min(places, key=lambda place: place.node_id)  # n1, wherever it is now
        return str(first.client_port - 1)

    def endpoints(self) -> str:
        """Return what DYNAKV_ENDPOINTS is to be."""
        return ",".join(node.client for node in self.nodes)

    def members(self) -> str:
        """Return the member list in the form of `--cluster`."""
        return ",".join(f"{node.node_id}={node.peer}" for node in self.nodes)


def plan(nodes: int | None, base_port: int | None, persist: Path | None) -> Plan:
    """Return the plan for these flags, None standing for a flag that was not given.

    A plan that `persist` remembers decides where a flag is not given. Raises UsageError, also
    where a flag contradicts it.
    """
    if nodes is not None and not 1 <= nodes <= NODES_MAX:
        raise UsageError(f"--nodes = {nodes}: must be between 1 and {NODES_MAX}")
    if base_port is not None and base_port != 0 and not 1024 <= base_port <= BASE_PORT_MAX:
        raise UsageError(
            f"--base-port = {base_port}: must be between 1024 and {BASE_PORT_MAX}, or 0"
        )
    known = remembered(persist) if persist is not None else None
    if known is not None:
        assert persist is not None
        _refuse_change(known, nodes, base_port, persist)
        return known
    count = NODES if nodes is None else nodes
    base = BASE_PORT if base_port is None else base_port
    places = min(count + SPARES, NODES_MAX)
    if base == 0:
        ports = free_ports(3 * places)
        made = [DemoNode(f"n{i + 1}", *ports[3 * i : 3 * i + 3]) for i in range(places)]
    else:
        redis = REDIS_BASE_PORT if base == BASE_PORT else base + REDIS_PORTS_ABOVE
        made = [
            DemoNode(f"n{i}", base + i, base + PEER_PORTS_ABOVE + i, redis + i)
            for i in range(1, places + 1)
        ]
    return Plan(base, made[:count], made[count:])


def remember(plan: Plan, persist: Path) -> None:
    """Write the plan beside the data that depends on it."""
    try:
        persist.mkdir(parents=True, exist_ok=True)
        text = json.dumps(msgspec.to_builtins(plan), indent=2)
        (persist / PLAN).write_text(text + "\n", encoding="utf-8")
    except OSError as error:
        raise RefusedError(f"--persist {persist}: {error.strerror}") from None


def refuse_taken_ports(plan: Plan) -> None:
    """Raise RefusedError where somebody listens on one of the ports already."""
    for node in plan.nodes:
        for port, purpose in (
            (node.client_port, "clients"),
            (node.peer_port, "peers"),
            (node.redis_port, "Redis clients"),
        ):
            error = why_taken(HOST, port)
            if error is not None:
                raise RefusedError(_taken(node, port, purpose, error))


def _taken(node: DemoNode, port: int, purpose: str, error: OSError) -> str:
    why = "is already in use" if error.errno == errno.EADDRINUSE else str(error.strerror)
    return (
        f"port {port} ({node.node_id}, {purpose}) {why}; stop what listens there, or choose other "
        "ports with --base-port (0 takes free ones)"
    )


def remembered(persist: Path) -> Plan | None:
    """Return the plan that a directory keeps, None for a new or empty one. Raises UsageError."""
    file = persist / PLAN
    try:
        return msgspec.json.decode(file.read_bytes(), type=Plan)
    except FileNotFoundError:
        pass
    except OSError as error:
        raise UsageError(f"--persist {persist}: {error.strerror}") from None
    except msgspec.MsgspecError as error:
        raise UsageError(f"{file} is not the plan of a demo: {error}") from None
    if persist.is_dir() and any(persist.iterdir()):
        raise UsageError(f"--persist {persist}: has files in it, but no {PLAN} of a demo")
    return None


def _refuse_change(known: Plan, nodes: int | None, base_port: int | None, persist: Path) -> None:
    """Nodes come and go by commands, and if all moved at once none would find another."""
    if nodes not in (None, len(known.nodes)):
        raise UsageError(
            f"--nodes = {nodes}: {persist} is a demo of {len(known.nodes)} nodes; "
            "leave the flag out, or choose another directory"
        )
    if base_port not in (None, known.base_port):
        raise UsageError(
            f"--base-port = {base_port}: the nodes in {persist} know each other by the ports of "
            f"--base-port {known.base_port}; leave the flag out, or choose another directory"
        )


STOP_MS: Final = 10_000  # for a child to drain; then it is killed
LOG_LINES: Final = 10  # of a child that died


class ChildDiedError(DynaKVError):
    """A node ended although nobody had asked it to."""

    def __init__(self, node_id: str, text: str) -> None:
        """Say which."""
        super().__init__(text)
        self.node_id = node_id


class State(Enum):
    """What a node's process does."""

    RUNNING = "running"
    PAUSED = "paused"  # by SIGSTOP: it is silent and forgets nothing
    KILLED = "killed"
    LEAVING = "leaving"  # it hands over what it holds, and then ends of itself
    DIED = "died"  # of itself


class Child:
    """One node across its lives."""

    def __init__(
        self,
        node: DemoNode,
        plan: Plan,
        directory: Path,
        links: Links | None,
        died: Callable[["Child", ChildDiedError], Awaitable[None]],
    ) -> None:
        """Prepare it; nothing is started. `died` hears of an end that nobody had asked for."""
        self.node = node
        self.state = State.KILLED
        self.joins_at = ""  # peer address of a member; empty: it began with the cluster
        self._plan = plan
        self._directory = directory
        self._links = links
        self._died = died
        self._process: Process | None = None
        self._watch: asyncio.Task[None] | None = None

    @property
    def pid(self) -> int:
        """The process id of this life."""
        assert self._process is not None
        return self._process.pid

    @property
    def runs(self) -> bool:
        """Whether the process of this life is there."""
        return self._process is not None and self._process.returncode is None

    async def start(self) -> None:
        """Begin a life on the same ports, with the data of the last one."""
        assert self.state in (State.KILLED, State.DIED)
        with self._log().open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "dynakv", "start", "--until-stdin-closes"),
                *self._words(),
                stdin=PIPE,
                stdout=log,
                stderr=STDOUT,
                process_group=0,
            )
        self.state = State.RUNNING
        self._watch = asyncio.create_task(self._watched(self._process))

    async def kill(self) -> None:
        """End it without a word, as a power cut would."""
        self.state = State.KILLED
        self.send(signal.SIGKILL)
        await self.ended()

    def ask_to_stop(self) -> None:
        """Let it drain and end."""
        paused = self.state is State.PAUSED
        self.state = State.KILLED
        self.send(signal.SIGTERM)
        if paused:
            self.send(signal.SIGCONT)

    async def stop(self) -> None:
        """Let it drain, and return when it has ended; it is killed if it takes too long."""
        self.ask_to_stop()
        try:
            async with asyncio.timeout(STOP_MS / 1000):
                await self.ended()
        except TimeoutError:
            await self.kill()

    def pause(self) -> None:
        """Stop it where it stands."""
        self.state = State.PAUSED
        self.send(signal.SIGSTOP)

    def resume(self) -> None:
        """Let it go on where it stood."""
        self.state = State.RUNNING
        self.send(signal.SIGCONT)

    async def ended(self) -> None:
        """Wait until the process is gone."""
        if self._process is not None:
            await self._process.wait()
        if self._watch is not None:
            await self._watch

    def send(self, number: signal.Signals) -> None:
        """Send a signal to a process that is still there."""
        if self._process is not None and self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(number)

    def _words(self) -> list[str]:
        node = self.node
        words = ["--node-id", node.node_id, "--data-dir", str(self._directory / node.node_id)]
        if self.joins_at:
            words += ["--join", self.joins_at, "--auto"]
        else:
            words += ["--cluster", self._plan.members()]
        words += ["--listen-client", node.client, "--listen-peer", node.peer]
        words += ["--listen-redis", node.redis]
        via = self._links.via(node.node_id) if self._links is not None else {}
        if via:
            words += ["--peer-via", ",".join(f"{n}={where}" for n, where in via.items())]
        return words

    async def _watched(self, process: Process) -> None:
        """Report an end that nobody had asked for."""
        code = await process.wait()
        if self.state in (State.KILLED, State.LEAVING):
            return
        self.state = State.DIED
        how = f"exit code {code}" if code >= 0 else signal.Signals(-code).name
        lines = self._log().read_text(errors="replace").splitlines()[-LOG_LINES:]
        error = ChildDiedError(
            self.node.node_id,
            f"node {self.node.node_id} (process {process.pid}) ended: {how}; "
            "the end of its log:\n" + "\n".join(f"  {line}" for line in lines),
        )
        await self._died(self, error)

    def _log(self) -> Path:
        return self._directory / f"{self.node.node_id}.log"


LEAVES_S: Final = 100  # for a node to hand over what it holds
LOOK_S: Final = 0.1


class Growth:
    """Changes who belongs to one demo. `children` are those of the demo, which stops them."""

    def __init__(
        self,
        plan: Plan,
        directory: Path,
        links: Links | None,
        children: list[Child],
        died: Callable[[ChildDiedError], None],
    ) -> None:
        """Add the nodes of the plan to `children`, not started. `died` hears of a member's end."""
        self._plan = plan
        self._directory = directory
        self._links = links
        self._children = children
        self._died = died
        children.extend(map(self._child, plan.nodes))

    def _child(self, node: DemoNode) -> Child:
        return Child(node, self._plan, self._directory, self._links, self._ended)

    def next(self) -> Child:
        """Return a node that may be started to join. Raises UsageError and RefusedError."""
        if not self._plan.spares:
            most = len(self._plan.nodes)
            raise UsageError(f"this demo has room for {most} nodes: remove one, or start another")
        running = [child for child in self._children if child.state is State.RUNNING]
        if not running:
            raise UsageError("no node runs that another one could join")
        node = self._plan.spares[0]
        refuse_taken_ports(Plan(self._plan.base_port, [node], []))
        child = self._child(node)
        child.joins_at = running[0].node.peer
        self._children.append(child)
        self._plan.nodes.append(self._plan.spares.pop(0))
        _remember(self._plan, self._directory)
        return child

    async def leave(self, child: Child) -> None:
        """Let a node, alive or dead, leave the cluster; return when it has. Raises DynaKVError."""
        name, others = child.node.node_id, self._others(child)
        if not others:
            raise UsageError(f"{name} cannot leave: no other node runs that could take its keys")
        if child.state is State.PAUSED:
            raise UsageError(f"{name} is paused: resume or kill it first")
        if name in await members_of(others):
            await change_now(others, Leave(NodeId(name)))
        if child.state is State.RUNNING:
            child.state = State.LEAVING
        end = time.monotonic() + LEAVES_S
        while child.runs or name in await members_of(others):
            if time.monotonic() > end:
                raise UsageError(f"{name} has not left after {LEAVES_S} s; it goes on ('ring')")
            await asyncio.sleep(LOOK_S)
        self._forget(child)

    async def _ended(self, child: Child, error: ChildDiedError) -> None:
        """Forget a node that ended because it has left; any other end is a death.

        One that was never admitted has no directory yet.
        """
        name = child.node.node_id
        try:
            gone = name not in await members_of(self._others(child))
        except UnreachableError:
            gone = False
        if child.state is not State.DIED:
            return  # it was started again meanwhile, or all are being stopped
        if gone and (self._directory / name).exists():
            self._forget(child)
            terminal.say(f"\n{_has_left(child.node)}")
        else:
            self._died(error)

    def _others(self, child: Child) -> list[str]:
        """Return where the other nodes that run serve clients."""
        running = (c for c in self._children if c.state is State.RUNNING)
        return [other.node.client for other in running if other is not child]

    def _forget(self, child: Child) -> None:
        if child in self._children:
            self._children.remove(child)
            _forget(child.node, self._plan, self._directory)


def forget_who_left(plan: Plan, directory: Path) -> None:
    """Forget the nodes of a kept cluster that are no members any more, and say so.

    The newest layout in its data directories counts.
    """
    # takes longer to import than the whole demo
    from dynakv.storage.unsafe_recovery import read_state

    layouts = []
    for node in plan.nodes:
        with suppress(StorageError):  # of no data yet; or the node itself will say what is wrong
            layouts.append(read_state(directory / node.node_id).layout)
    newest = max(layouts, key=lambda layout: layout.epoch, default=None)
    members = [] if newest is None else [member.node_id for member in newest.members]
    gone = [node for node in plan.nodes if node.node_id not in members]
    if gone == plan.nodes:
        return  # it is new; or all were replaced by others, and each says so when it is started
    for node in gone:
        _forget(node, plan, directory)
        terminal.say(_has_left(node))


def _has_left(node: DemoNode) -> str:
    return f"{node.node_id} has left the cluster: the others hold what it held"


def _forget(node: DemoNode, plan: Plan, directory: Path) -> None:
    """Remove what a node that has left keeps, and free its place."""
    plan.nodes.remove(node)
    plan.spares.insert(0, node)
    _remember(plan, directory)
    shutil.rmtree(directory / node.node_id, ignore_errors=True)


def _remember(plan: Plan, directory: Path) -> None:
    if (directory / PLAN).exists():
        remember(plan, directory)
