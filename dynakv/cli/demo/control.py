"""What a demo says of its nodes: each one's own view, asked at the same time and within a second.

No node's view is the truth. Beside the state of every process, which the demo knows, stands what
each node believes of the others, and which share of the keys has a quorum among those that it can
reach, which the demo knows as well.

What the commands of a demo do.

Commands that change something run one at a time, whoever gave them; looking, reading and writing
does not wait for them.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final, TypeAlias

from msgspec import Struct, structs

from dynakv.cli.admin import raft
from dynakv.cli.admin.ring import show
from dynakv.cli.common import formats
from dynakv.cli.common.connection import Connection, Reach
from dynakv.cli.demo.cluster import Child, Growth, State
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
from dynakv.cli.demo.network import Links
from dynakv.core.topology.layout import DEFAULT_KEYSPACE, group_shift, majority, token_of
from dynakv.errors import (
    DynaKVError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
    UsageError,
)

Views: TypeAlias = Mapping[str, show.Ring | None]  # by node; None: it does not answer

CONNECT_MS: Final = 500
ANSWER_MS: Final = 1_000


async def view_of(endpoint: str) -> show.Ring | None:
    """Return the ring as one node sees it, None where it does not answer in time."""
    try:
        async with Connection([endpoint], CONNECT_MS) as connection:
            state = await connection.ring_state(ANSWER_MS)
            return show.view(state, DEFAULT_KEYSPACE, groups=True)
    except DynaKVError:
        return None


async def views_of(children: Iterable[Child]) -> dict[str, show.Ring | None]:
    """Return what every running node sees; those that do not run are left out."""
    running = [c.node for c in children if c.state is State.RUNNING]
    found = await asyncio.gather(*(view_of(node.client) for node in running))
    return {node.node_id: view for node, view in zip(running, found, strict=True)}


def seen_up(view: show.Ring) -> list[str]:
    """Return the nodes that a view believes to be up."""
    return [n.node for n in view.nodes if n.state == "UN"]


def reachable(node: str, running: Iterable[str], links: Links | None) -> frozenset[str]:
    """Return the running nodes, itself included, that a node can ask and that can answer it."""
    return frozenset(
        other
        for other in running
        if other == node
        or links is None
        or not (links.is_cut(node, other) or links.is_cut(other, node))
    )


def quorum_share(view: show.Ring, up: frozenset[str]) -> float:
    """Return the share of the shard groups, 0 to 1, that have a quorum among these nodes."""
    assert view.groups is not None
    served = sum(
        len(up.intersection(group.replicas)) >= majority(len(group.replicas))
        for group in view.groups
    )
    return served / len(view.groups)


def quorum_shares(views: Views, links: Links | None) -> dict[str, float]:
    """Return for each node that answers which share of the keys it can serve at quorum."""
    answering = {name: view for name, view in views.items() if view is not None}
    return {
        name: quorum_share(view, reachable(name, answering, links))
        for name, view in answering.items()
    }


def as_text(children: Sequence[Child], views: Views, links: Links | None) -> str:
    """Return a verdict, a line a node, and what is wrong with the links."""
    shares = quorum_shares(views, links)
    rows = [["NODE", "PROCESS", "CLIENTS", "SEES UP", "KEYS WITH A QUORUM"]]
    for child in children:
        node = child.node
        process = child.state.value
        if child.state in (State.RUNNING, State.PAUSED):
            process += f" (pid {child.pid})"
        view = views.get(node.node_id)
        up, share = "-", "-"
        if view is not None:
            up, share = " ".join(seen_up(view)), f"{100 * shares[node.node_id]:.0f} %"
        elif node.node_id in views:
            up = "does not answer"
        rows.append([node.node_id, process, node.client, up, share])
    widths = [max(len(row[i]) for row in rows) for i in range(len(rows[0]))]
    wrong = {c.node.node_id: c.state.value for c in children if c.state is not State.RUNNING}
    wrong |= {node: "silent" for node, view in views.items() if view is None}
    lines = [verdict(wrong, shares, list(links.cuts()) if links is not None else [])]
    for row in rows:
        cells = (text.ljust(width) for text, width in zip(row, widths, strict=True))
        lines.append("  " + "  ".join(cells).rstrip())
    return "\n".join([*lines, *_slow_lines(children, links)])


def verdict(wrong: Mapping[str, str], shares: Mapping[str, float], cuts: Sequence[str]) -> str:
    """Return the state of the cluster in one sentence.

    `wrong` says what is with the nodes that do not serve, `shares` are those of `quorum_shares`.
    """
    parts = [f"{node} {state}" for node, state in wrong.items()]
    what = "; ".join([*parts, f"cut {', '.join(cuts)}"] if cuts else parts)
    best = max(shares.values(), default=0.0)
    if not what:
        return f"OK: all {len(shares)} nodes serve"
    if best == 1.0:
        through = ", ".join(node for node, share in shares.items() if share == 1.0)
        return f"DEGRADED: {what}; every key has a quorum through {through}"
    if best > 0.0:
        return f"UNAVAILABLE in part: {what}; at best {100 * best:.0f} % of the keys have a quorum"
    return f"UNAVAILABLE: {what}; no key has a quorum"


def _slow_lines(children: Sequence[Child], links: Links | None) -> list[str]:
    if links is None:
        return []
    names = [c.node.node_id for c in children]
    slow = ", ".join(f"{n} +{links.delay_ms(n)} ms" for n in names if links.delay_ms(n))
    return [f"  slow: {slow}"] if slow else []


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
        stamp = formats.stamp(version.time, version.writer)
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
        stamp = formats.stamp(found.version.time, found.version.writer)
        return f"{shown}\n  stamp {stamp}, through {through}"

    def _connection(self, via: str | None) -> Connection:
        """Return a connection to the node named, else to the first that runs and is reachable."""
        if via is not None:
            child = self.children[via]
            _refuse_unless(child, State.RUNNING)
            return Connection([child.node.client], CONNECT_MS)
        running = [c.node.client for c in self.children.values() if c.state is State.RUNNING]
        if not running:
            raise UnreachableError("no node runs")
        return Connection(running, CONNECT_MS)

    def _name_of(self, connection: Connection) -> str:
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


def replicas_of(view: show.Ring, key: bytes) -> list[str]:
    """Return the nodes that hold a key; the demo's keyspace has no hash tags."""
    assert view.groups is not None
    group = token_of(key, hash_tags=False) >> group_shift(view.group_count)
    return view.groups[group].replicas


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
