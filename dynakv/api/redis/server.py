"""What the door knows of a keyspace's mode: what it can do there, and in which group a key lies.

The Redis door: listens, and holds what its connections share.
"""

import asyncio
import resource
import socket
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from dynakv import limits
from dynakv.api.redis.commands import table
from dynakv.api.redis.commands.scan import Cursors
from dynakv.api.redis.protocol.batching import Later, Scope, Soon, Turn
from dynakv.api.redis.protocol.command import Command
from dynakv.api.redis.protocol.connection import Connection
from dynakv.api.redis.protocol.replies import CommandError
from dynakv.core.address import format_address, parse_address
from dynakv.core.topology.layout import (
    DEFAULT_KEYSPACE,
    ConsistencyLevel,
    Layout,
    Mode,
    group_shift,
    token_of,
)
from dynakv.errors import UsageError
from dynakv.interfaces import Inbox


@dataclass(frozen=True, slots=True)
class Keyspace:
    """Of one keyspace, as far as commands depend on it."""

    name: str
    raft: bool
    hash_tags: bool
    shift: int
    default_ttl_ms: int  # of commands that set a value and name no expiry; 0: none

    def check_one_group(self, keys: Sequence[bytes]) -> None:
        """Raise CommandError where keys that one step must change lie in several groups."""
        if len(keys) < 2 or len({self._group(key) for key in keys}) == 1:
            return
        hint = (
            "a {hash tag} brings them together"
            if self.hash_tags
            else "a keyspace with hash tags lets them share one"
        )
        raise CommandError(
            "CROSSSLOT Keys in request don't hash to the same slot: what is done in one step lies"
            f" in one shard group of the Raft keyspace '{self.name}'; {hint}; nothing was done"
        )

    def _group(self, key: bytes) -> int:
        return token_of(key, hash_tags=self.hash_tags) >> self.shift


_NONE: Final = Keyspace("", raft=False, hash_tags=False, shift=63, default_ttl_ms=0)


class Modes:
    """The keyspaces of the layout in force, looked at anew when it changes."""

    __slots__ = ("_inbox", "_keyspaces", "_layout")

    def __init__(self, inbox: Inbox) -> None:
        """Follow the layout of `inbox`."""
        self._inbox = inbox
        self._layout: Layout | None = None
        self._keyspaces: dict[str, Keyspace] = {}

    def of(self, name: str) -> Keyspace:
        """Return what is known of a keyspace; one that is not there counts as leaderless."""
        layout = self._inbox.layout()
        if layout is not self._layout:
            self._layout = layout
            self._keyspaces = {
                settings.name: Keyspace(
                    settings.name,
                    settings.mode is Mode.RAFT,
                    settings.hash_tags,
                    group_shift(settings.groups),
                    settings.default_ttl_ms,
                )
                for settings in (keyspace.settings for keyspace in layout.keyspaces)
            }
        return self._keyspaces.get(name, _NONE)


class Door:
    """Serves Redis clients out of one node's inbox; connections are made by `serve` or by tests."""

    def __init__(
        self,
        inbox: Inbox,
        *,
        value_bytes_max: int = limits.VALUE_BYTES_MAX,
        clock_bound_ms: int = limits.CLOCK_BOUND_MS,
        wall_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        random: Random | None = None,
        soon: Soon | None = None,
        later: Later | None = None,
    ) -> None:
        """Prepare; `soon` and `later` are by default those of the running event loop."""
        self.inbox = inbox
        self.modes = Modes(inbox)
        self.turn = Turn(
            inbox,
            soon or asyncio.get_running_loop().call_soon,
            later or asyncio.get_running_loop().call_later,
        )
        self.catalog = table.CATALOG
        self.commands = table.lookup()
        self.cursors = Cursors()
        self.searched = Cursors()  # how far the search for the key of an unknown one has come
        self._layout = inbox.layout()
        self._databases = self._layout.redis_databases()
        self.value_bytes_max = value_bytes_max
        self.clock_bound_ms = clock_bound_ms
        self.wall_ms = wall_ms
        self.random = random or Random()  # noqa: S311 - a sample, not a secret
        self.since_ms = wall_ms()
        self.address = ""
        self.port = 0
        self.accepted = 0
        self.rejected = 0
        self.received = 0  # commands
        self.errors = 0  # commands that were wrong in themselves
        self._numbers = 0
        self._scopes: dict[tuple[str, ConsistencyLevel | None], Scope] = {}
        self._connections: dict[int, Connection] = {}
        self._empty: asyncio.Future[None] | None = None

    def find(self, name: bytes) -> Command | None:
        """Return the command of that name, however it is written."""
        return self.commands.get(name) or self.commands.get(name.upper())

    def connection(self) -> Connection:
        """Return the protocol for the next client."""
        self._numbers += 1
        return Connection(self, self._numbers)

    @property
    def databases(self) -> dict[int, str]:
        """The keyspaces that have a number now, by it."""
        layout = self.inbox.layout()
        if layout is not self._layout:
            self._layout, self._databases = layout, layout.redis_databases()
            names = {keyspace.settings.name for keyspace in layout.keyspaces}
            # Connections that selected a keyspace which was dropped keep its scope, and are refused
            # until it is there again; nobody else needs it.
            self._scopes = {of: scope for of, scope in self._scopes.items() if of[0] in names}
        return self._databases

    def scope(
        self, keyspace: str = DEFAULT_KEYSPACE, level: ConsistencyLevel | None = None
    ) -> Scope:
        """Return the scope of a keyspace and level, the same for all connections."""
        which = (keyspace, level)
        scope = self._scopes.get(which)
        if scope is None:
            scope = self._scopes[which] = Scope(*which, self.turn)
        return scope

    @staticmethod
    def tune(transport: asyncio.Transport) -> None:
        """Bound what is unsent, and let the kernel notice a client that vanished without a word."""
        transport.set_write_buffer_limits(limits.RESP_OUTPUT_BYTES_MAX)
        sock = transport.get_extra_info("socket")
        if sock is None:
            return
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        if hasattr(socket, "TCP_KEEPIDLE"):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, limits.RESP_KEEPALIVE_S)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, limits.RESP_KEEPALIVE_S // 3)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)

    def admit(self, connection: Connection) -> bool:
        """Count a new client; False where there are too many."""
        self.accepted += 1
        if len(self._connections) >= self.connections_max:
            self.rejected += 1
            return False
        self._connections[connection.number] = connection
        return True

    def leave(self, connection: Connection) -> None:
        """Forget a client."""
        self._connections.pop(connection.number, None)
        if not self._connections and self._empty is not None and not self._empty.done():
            self._empty.set_result(None)

    @property
    def connections_max(self) -> int:
        """How many clients there may be; the process needs files for its disk and peers as well."""
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        if files == resource.RLIM_INFINITY:
            return limits.RESP_CONNECTIONS_MAX
        return max(1, min(limits.RESP_CONNECTIONS_MAX, files - limits.FILES_RESERVED))

    @property
    def connected(self) -> int:
        """How many clients there are."""
        return len(self._connections)

    def connections(self) -> Iterable[Connection]:
        """Return all clients, oldest first."""
        return self._connections.values()

    def reset_figures(self) -> None:
        """Begin to count again."""
        self.accepted = self.rejected = self.received = self.errors = 0
        self.turn.reads = self.turn.misses = 0

    async def drain(self, grace_s: float) -> None:
        """Answer what was asked, then close all connections; those that linger are cut."""
        self._empty = asyncio.get_running_loop().create_future()
        for connection in list(self._connections.values()):
            connection.end()
        if self._connections:
            await asyncio.wait([self._empty], timeout=grace_s)
        for connection in list(self._connections.values()):
            connection.abort()


class Server:
    """A door that listens."""

    def __init__(self, door: Door, server: asyncio.Server) -> None:
        """Wrap what `serve` has opened."""
        self.door = door
        self._server = server
        self.port = door.port

    async def stop(self, grace_s: float = 0.0) -> None:
        """Take no more clients, give the present ones `grace_s` seconds for their replies."""
        self._server.close()
        await self.door.drain(grace_s)


async def serve(
    inbox: Inbox,
    address: str,
    *,
    value_bytes_max: int = limits.VALUE_BYTES_MAX,
    clock_bound_ms: int = limits.CLOCK_BOUND_MS,
) -> Server:
    """Serve Redis clients on `address` (host:port; port 0: any free).

    Raises UsageError where the address cannot be bound.
    """
    host, port = parse_address(address)
    door = Door(inbox, value_bytes_max=value_bytes_max, clock_bound_ms=clock_bound_ms)
    loop = asyncio.get_running_loop()
    try:
        server = await loop.create_server(door.connection, host, port, backlog=1_024)
    except OSError as error:
        raise cannot_listen(address, error) from error
    door.port = server.sockets[0].getsockname()[1]
    door.address = format_address(host, door.port)
    return Server(door, server)


def cannot_listen(address: str, error: OSError) -> UsageError:
    """Return what to say where an address cannot be bound."""
    return UsageError(
        f"cannot listen on {address} for Redis clients: {error.strerror or error}; choose"
        " another with --listen-redis"
    )
