"""x"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final

from msgspec import Struct, structs

from dynakv.cli.admin import raft
from dynakv.cli.admin.ring import show
from dynakv.cli.common import formats
from dynakv.cli.common.connection import AdminConnection, Reach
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
    parsed,
)
from dynakv.cli.demo.membership import Growth
from dynakv.cli.demo.network import Links
from dynakv.cli.demo.process import Child, State
from dynakv.cli.demo.status import (
    CONNECT_MS,
    Views,
    as_text,
    replicas_of,
    seen_up,
    view_of,
    views_of,
)
from dynakv.errors import (
    DynaKVError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
    UsageError,
)

SERVES_MS: Final = 15_000  # for a node that was restarted; a loaded machine may be slow
NOTICED_MS: Final = 1_000  # for the others to see a broken connection
SETTLES_MS: Final = 3_000  # for nodes to see each other; nobody waits longer for a nicer picture
LOOK_MS: Final = 50
CALL_MS: Final = 3_000  # of one put or get: beyond the node's own attempt of 2 s
VALUE_CHARACTERS_MAX: Final = 2_000  # of a value shown


class Reply(Struct, frozen=True):
    """What became of a line: a text to show, and whether the prompt is to be left."""

    text: str
    ok: bool = True
    leaves: bool = False


class Control:
    """The commands of one demo. Use it in the event loop of its children."""

    def __init__(
        self, children: Sequence[Child], links: Links | None, growth: Growth | None = None
    ) -> None:
        """Begin with children that are started or about to be; they may come and go."""
        self._children = children
        self._links = links
        self._growth = growth
        self._changing = asyncio.Lock()

    @property
    def children(self) -> dict[str, Child]:
        """The nodes of this moment by name."""
        return {child.node.node_id: child for child in self._children}

    async def run(self, line: str) -> Reply:
        """Do what a line says; whatever goes wrong is a text, never an exception."""
        try:
            command = parsed(line, list(self.children))
            if command is None:
                return Reply("")
            if isinstance(command, Quit):
                return Reply("", leaves=True)
            return Reply(await self._done(command))
        except DynaKVError as error:
            return Reply(_complaint(error), ok=False)
        except Exception as error:  # noqa: BLE001 - the border: the user gets one line
            return Reply(f"internal error: {type(error).__name__}: {error}", ok=False)

    async def settled(self, within_ms: int = SETTLES_MS) -> Views:
        """Return what the running nodes see, once they see each other or `within_ms` is over.

        Links that are cut are not waited for.
        """
        return await self._until(self._see_each_other, within_ms)

    async def _until(self, fits: Callable[[Views], bool], within_ms: int) -> Views:
        """Return the first views that fit, or the last ones after `within_ms`."""
        end = time.monotonic() + within_ms / 1000
        while True:
            views = await views_of(self.children.values())
            if fits(views) or time.monotonic() > end:
                return views
            await asyncio.sleep(LOOK_MS / 1000)

    async def _done(self, command: Command) -> str:
        match command:
            case Help() | Quit():
                return HELP
            case Status() | Ring() | Leaders():
                return await self._shown(command)
            case Put():
                return await self._put(command)
            case Get():
                return await self._get(command)
            case _:
                async with self._changing:
                    return await self._changed(command)

    async def _shown(self, command: Status | Ring | Leaders) -> str:
        match command:
            case Status():
                views = await views_of(self.children.values())
                return as_text(list(self.children.values()), views, self._links)
            case Ring():
                view = structs.replace(await self._any_view(), groups=None)
                return show.as_table(view, color=False)
            case Leaders():
                return await self._leaders()

    async def _changed(self, command: Command) -> str:
        match command:
            case Add() | Remove():
                return await self._resized(command)
            case Kill() | Restart() | Pause() | Resume():
                change = {
                    Kill: self._kill,
                    Restart: self._restart,
                    Pause: self._pause,
                    Resume: self._resume,
                }[type(command)]
                return await self._each(command.nodes, change)
            case _:
                return await self._relinked(command)

    async def _relinked(self, command: Command) -> str:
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

    async def _each(
        self, nodes: Sequence[str], change: Callable[[Child], Coroutine[Any, Any, str]]
    ) -> str:
        """Return a line a node; one that refuses does not keep the others from their turn."""
        lines = []
        for node in nodes:
            try:
                child = self.children.get(node)
                lines.append(await change(child) if child else f"{node} has left meanwhile")
            except UsageError as error:
                lines.append(str(error))
        return "\n".join(lines)

    async def _kill(self, child: Child) -> str:
        name = child.node.node_id
        _refuse_unless(child, State.RUNNING, State.PAUSED)
        pid = child.pid
        await child.kill()
        await self._until(lambda views: not _sees(views, name), NOTICED_MS)
        return f"{name} (pid {pid}) is killed; 'restart {name}' brings it back with its data"

    async def _restart(self, child: Child) -> str:
        name = child.node.node_id
        _refuse_unless(child, State.RUNNING, State.PAUSED, State.KILLED, State.DIED)
        if child.state in (State.RUNNING, State.PAUSED):
            await child.stop()
        took_ms = await self._started(child)
        return f"{name} (pid {child.pid}) serves again after {took_ms:.0f} ms"

    async def _started(self, child: Child) -> float:
        """Start a node and wait until it serves; return how long that took."""
        name = child.node.node_id
        began = time.monotonic()
        await child.start()
        while await view_of(child.node.client) is None:
            if child.state is not State.RUNNING:
                raise UsageError(f"{name} ended while it started; see its log")
            if time.monotonic() - began > SERVES_MS / 1000:
                raise UsageError(f"{name} did not begin to serve in {SERVES_MS} ms; see its log")
            await asyncio.sleep(LOOK_MS / 1000)
        took_ms = (time.monotonic() - began) * 1000
        await self.settled()
        return took_ms

    async def _resized(self, command: Add | Remove) -> str:
        if self._growth is None:
            raise UsageError("this demo has a fixed number of nodes")
        if isinstance(command, Remove):
            return await self._each(command.nodes, partial(self._remove, self._growth))
        child = self._growth.next()
        name = child.node.node_id
        took_ms = await self._started(child)
        return (
            f"{name} (pid {child.pid}) has joined and serves after {took_ms:.0f} ms on"
            f" {child.node.client}; it gets its share of the keys now ('ring')"
        )

    async def _remove(self, growth: Growth, child: Child) -> str:
        name, began = child.node.node_id, time.monotonic()
        await growth.leave(child)
        took_s = time.monotonic() - began
        text = f"{name} has left after {took_s:.1f} s: the others hold what it held"
        left = list(self.children)
        if len(left) == 1:
            text += f"\nonly {left[0]} is left, with one copy of each key ('add')"
        return text

    async def _pause(self, child: Child) -> str:
        name = child.node.node_id
        _refuse_unless(child, State.RUNNING)
        child.pause()
        return f"{name} is paused: it holds its connections and says nothing ('resume {name}')"

    async def _resume(self, child: Child) -> str:
        _refuse_unless(child, State.PAUSED)
        child.resume()
        await self.settled()
        return f"{child.node.node_id} goes on"

    # --- links -------------------------------------------------------------------------------

    def _partition(self, command: Partition) -> str:
        links = self._the_links()
        sides = command.sides
        for i, side in enumerate(sides):
            for other in sides[i + 1 :]:
                links.cut(side, other)
                if not command.one_way:
                    links.cut(other, side)
        if command.one_way:
            return (
                f"what {_list(sides[0])} sends to {_list(sides[1])} is lost; the nodes notice "
                "within seconds ('status'), 'heal' undoes it"
            )
        shown = " | ".join(_list(side) for side in sides)
        return (
            f"cut: {shown}; nothing passes. The nodes notice within seconds ('status'), "
            "'heal' undoes it"
        )

    def _slow(self, command: Slow) -> str:
        self._the_links().slow(command.node, command.delay_ms)
        if not command.delay_ms:
            return f"{command.node} is no longer slow"
        return (
            f"each message from and to {command.node} takes {command.delay_ms} ms longer, "
            f"a round trip {2 * command.delay_ms} ms; 'slow {command.node} 0' undoes it"
        )

    async def _heal(self) -> str:
        self._the_links().heal()
        views = await self.settled(2 * SETTLES_MS)
        text = "all links are open and fast again"
        if self._see_each_other(views):
            return f"{text}, and the running nodes see each other"
        return f"{text}; not all nodes see each other yet ('status')"

    def _the_links(self) -> Links:
        if self._links is None:
            raise UsageError(
                "this demo has no links to cut or slow: it runs without a prompt or with "
                "--no-links; start it with --links"
            )
        return self._links

    def _see_each_other(self, views: Views) -> bool:
        """Say whether every running node sees all others that it can reach."""
        for name, view in views.items():
            if view is None:
                return False
            up = seen_up(view)
            for other in views:
                if other != name and other not in up and not self._is_cut(name, other):
                    return False
        return True

    def _is_cut(self, a: str, b: str) -> bool:
        links = self._links
        return links is not None and (links.is_cut(a, b) or links.is_cut(b, a))

    # --- keys --------------------------------------------------------------------------------

    async def _put(self, command: Put) -> str:
        async with self._connection(command.via) as connection:
            version = await connection.put(command.key, command.value, Reach(timeout_ms=CALL_MS))
            through = self._name_of(connection)
        view = await view_of(connection.endpoint)
        replicas = "" if view is None else f", replicas {_list(replicas_of(view, command.key))}"
        stamp = formats.format_stamp(version.time, version.writer)
        return f"OK through {through}{replicas}\n  stamp {stamp}"

    async def _get(self, command: Get) -> str:
        async with self._connection(command.via) as connection:
            found = await connection.get(command.key, Reach(timeout_ms=CALL_MS))
            through = self._name_of(connection)
        shown = "(no value)"
        if found.value is not None:
            shown = found.value.decode(errors="backslashreplace")
            if len(shown) > VALUE_CHARACTERS_MAX:
                rest = len(shown) - VALUE_CHARACTERS_MAX
                shown = f"{shown[:VALUE_CHARACTERS_MAX]}... ({rest} characters more)"
        if found.version is None:
            return f"{shown}\n  never written, through {through}"
        stamp = formats.format_stamp(found.version.time, found.version.writer)
        return f"{shown}\n  stamp {stamp}, through {through}"

    def _connection(self, via: str | None) -> AdminConnection:
        """Return a connection to the node named, else to the first that runs and is reachable."""
        if via is not None:
            child = self.children[via]
            _refuse_unless(child, State.RUNNING)
            return AdminConnection([child.node.client], CONNECT_MS)
        running = [c.node.client for c in self.children.values() if c.state is State.RUNNING]
        if not running:
            raise UnreachableError("no node runs")
        return AdminConnection(running, CONNECT_MS)

    def _name_of(self, connection: AdminConnection) -> str:
        at = connection.endpoint
        return next(c.node.node_id for c in self.children.values() if c.node.client == at)

    async def _leaders(self) -> str:
        clients = {name: child.node.client for name, child in self.children.items()}
        told = await raft.told_by(clients, "")
        if all(isinstance(said, str) for said in told.values()):
            raise UnreachableError("no node answers")
        return raft.as_table(raft.views(told), told)

    async def _any_view(self) -> show.Ring:
        for child in self.children.values():
            if child.state is State.RUNNING:
                view = await view_of(child.node.client)
                if view is not None:
                    return view
        raise UnreachableError("no node answers")


def _sees(views: Views, node: str) -> bool:
    return any(view is not None and node in seen_up(view) for view in views.values())


def _complaint(error: DynaKVError) -> str:
    """Return what a person is told of an error: what may have happened stands first."""
    match error:
        case UnreachableError():
            return "no running node can be reached ('status' shows them)"
        case RefusedError():
            return f"refused: {error}"
        case UnknownOutcomeError():
            return f"unknown outcome: {error}"
        case _:
            return str(error)


def _refuse_unless(child: Child, *states: State) -> None:
    if child.state not in states:
        allowed = " or ".join(state.value for state in states)
        raise UsageError(f"{child.node.node_id} is {child.state.value}, not {allowed}")


def _list(nodes: Sequence[str]) -> str:
    return ", ".join(nodes)
