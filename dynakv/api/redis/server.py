"""The Redis server of a node: the listening socket and the state shared by all connections.

The node's process calls `serve` if the setting `listen.redis` has an address. Each accepted client
gets a `Connection` (`api/redis/protocol/connection.py`), which runs the client's commands.
"""

import asyncio
from collections.abc import Callable, Iterable
from random import Random
from weakref import WeakValueDictionary

from dynakv import clock, limits
from dynakv.api.redis.commands import table
from dynakv.api.redis.lua.runtime import ScriptRuntime
from dynakv.api.redis.protocol import replies
from dynakv.api.redis.protocol.batching import BatchScheduler, CallLater, CallSoon, KeyspaceBatches
from dynakv.api.redis.protocol.command import ClientState, Command
from dynakv.api.redis.protocol.connection import Connection
from dynakv.api.redis.protocol.cursors import CursorCache
from dynakv.api.redis.protocol.key_counts import KeyCounts
from dynakv.api.redis.protocol.keyspaces import KeyspaceCache
from dynakv.core.address import format_address, parse_address
from dynakv.core.caller import REDIS_CALLER, Caller
from dynakv.core.topology.layout import (
    DEFAULT_KEYSPACE,
    ConsistencyLevel,
)
from dynakv.errors import ErrorKind
from dynakv.interfaces import ClientHandler
from dynakv.transport.listener import (
    ConnectionPool,
    ConnectionSlot,
    Listener,
    ListenerResources,
    Purpose,
    listen,
)


class RedisServer:
    """The state shared by all Redis connections of one node.

    It holds the command table, the open batches, the SCAN cursors and the statistics. It owns no
    socket, so tests can create connections directly. `serve` attaches it to a listening socket.
    """

    def __init__(
        self,
        node: ClientHandler,
        pool: ConnectionPool,
        *,
        value_bytes_max: int = limits.defaults.VALUE_BYTES_MAX,
        clock_offset_ms_max: int = limits.defaults.CLOCK_OFFSET_MS_MAX,
        wall_ms: Callable[[], int] = clock.wall_ms,
        random: Random | None = None,
        call_soon: CallSoon | None = None,
        call_later: CallLater | None = None,
    ) -> None:
        """Create a server that has no connections yet.

        Args:
            node: The node that executes the requests.
            pool: The connection limit and the memory budget that all of the node's clients share.
            value_bytes_max: Size of the largest value that a client may write.
            clock_offset_ms_max: The cluster's maximum clock offset. FLUSHDB uses it to decide which
                values were written before the flush began.
            wall_ms: Returns the Unix time in milliseconds.
            random: Random number generator for RANDOMKEY and for the writer IDs of FLUSHDB.
            call_soon: Default: `call_soon` of the running event loop.
            call_later: Default: `call_later` of the running event loop.
        """
        self.node = node
        self.access = node.access
        self.pool = pool
        self.keyspaces = KeyspaceCache(node)
        self.scheduler = BatchScheduler(
            node,
            call_soon or asyncio.get_running_loop().call_soon,
            call_later or asyncio.get_running_loop().call_later,
        )
        self.key_counts = KeyCounts(self.scheduler, wall_ms)
        self.catalog = table.CATALOG
        self.commands = table.commands_by_name()
        self.cursors = CursorCache()
        # For each unknown cursor, the last key that the search for its position has examined.
        self.cursor_searches = CursorCache()
        self.scripts = ScriptRuntime()
        self._layout = node.layout()
        self._databases = self._layout.redis_databases()
        self.value_bytes_max = value_bytes_max
        self.clock_offset_ms_max = clock_offset_ms_max
        self.wall_ms = wall_ms
        self.random = random or Random()  # noqa: S311  # not used for security
        self.started_ms = wall_ms()
        self.address = ""
        self.port = 0
        self.connections_accepted = 0
        self._rejected_at_reset = 0
        self.commands_received = 0
        self._last_client_id = 0
        # An entry disappears when no connection and no running command uses it any more.
        self._batches: WeakValueDictionary[
            tuple[Caller, str, ConsistencyLevel | None], KeyspaceBatches
        ] = WeakValueDictionary()
        self._connections: dict[int, ClientState] = {}
        self._all_closed: asyncio.Future[None] | None = None

    def find_command(self, name: bytes) -> Command | None:
        """Look up a command by its name, ignoring case. Return None if it is unknown."""
        return self.commands.get(name) or self.commands.get(name.upper())

    def create_connection(self, slot: ConnectionSlot) -> Connection:
        """Create the asyncio protocol object for a new client."""
        self._last_client_id += 1
        return Connection(self, self._last_client_id, slot)

    @property
    def databases(self) -> dict[int, str]:
        """The current mapping from Redis database numbers to keyspace names."""
        layout = self.node.layout()
        if layout is not self._layout:
            self._layout, self._databases = layout, layout.redis_databases()
        return self._databases

    def batches_for(
        self,
        caller: Caller,
        keyspace: str = DEFAULT_KEYSPACE,
        level: ConsistencyLevel | None = None,
    ) -> KeyspaceBatches:
        """Return the shared batches of unsent commands for a caller, keyspace and level."""
        cache_key = (caller, keyspace, level)
        batches = self._batches.get(cache_key)
        if batches is None:
            batches = self._batches[cache_key] = KeyspaceBatches(*cache_key, self.scheduler)
        return batches

    def register(self, connection: ClientState) -> None:
        """Register a new connection."""
        self.connections_accepted += 1
        self._connections[connection.client_id] = connection

    def unregister(self, connection: ClientState) -> None:
        """Unregister a connection that has closed."""
        self._connections.pop(connection.client_id, None)
        if not self._connections and self._all_closed is not None and not self._all_closed.done():
            self._all_closed.set_result(None)

    @property
    def connections_max(self) -> int:
        """The limit on the client connections of all listeners together."""
        return self.pool.connections_max

    @property
    def connections_rejected(self) -> int:
        """The number of clients that the node's listeners have rejected at that limit."""
        return self.pool.rejected_connections - self._rejected_at_reset

    @property
    def connection_count(self) -> int:
        """The number of open connections."""
        return len(self._connections)

    def connections(self) -> Iterable[ClientState]:
        """Return all open connections, oldest first."""
        return self._connections.values()

    def count_rejection(self, kind: ErrorKind = ErrorKind.INVALID) -> None:
        """Count a command that is answered with an error without reaching the node."""
        self.node.count_rejection(REDIS_CALLER, kind)

    def reset_stats(self) -> None:
        """Reset the counters that INFO reports (CONFIG RESETSTAT)."""
        self.connections_accepted, self._rejected_at_reset = 0, self.pool.rejected_connections
        self.commands_received = self.scheduler.error_replies = 0
        self.scheduler.reads = self.scheduler.misses = 0

    async def drain(self, grace_s: float) -> None:
        """Close every connection after its pending replies, and abort the rest after `grace_s`."""
        self._all_closed = asyncio.get_running_loop().create_future()
        for connection in list(self._connections.values()):
            connection.close_after_replies()
        if self._connections:
            await asyncio.wait([self._all_closed], timeout=grace_s)
        for connection in list(self._connections.values()):
            connection.abort()
        await self.scripts.close()


class RedisListener:
    """A listening socket together with the `RedisServer` that serves its clients."""

    def __init__(self, server: RedisServer, listener: Listener) -> None:
        """Wrap the socket that `serve` has opened."""
        self.server = server
        self._listener = listener
        self.port = server.port

    async def stop(self, grace_s: float = 0.0) -> None:
        """Stop accepting clients, and give open connections `grace_s` seconds to finish."""
        self._listener.close()
        await self.server.drain(grace_s)


async def serve(
    node: ClientHandler,
    address: str,
    *,
    resources: ListenerResources | None = None,
    value_bytes_max: int = limits.defaults.VALUE_BYTES_MAX,
    clock_offset_ms_max: int = limits.defaults.CLOCK_OFFSET_MS_MAX,
) -> RedisListener:
    """Start serving Redis clients.

    Args:
        node: The node that executes the requests.
        address: The `host:port` to listen on. Port 0 selects any free port.
        resources: The node's connection limits and memory budgets. Default: new ones.
        value_bytes_max: Size of the largest value that a client may write.
        clock_offset_ms_max: The cluster's maximum clock offset.

    Raises:
        UsageError: The address cannot be bound.
    """
    resources = resources or ListenerResources()
    server = RedisServer(
        node,
        resources.clients,
        value_bytes_max=value_bytes_max,
        clock_offset_ms_max=clock_offset_ms_max,
    )
    listener = await listen(
        address,
        Purpose.REDIS,
        server.create_connection,
        resources,
        handshake_timeout_ms=None,  # A connection pool may open connections long before their use.
        rejection=replies.error("ERR max number of clients reached"),
    )
    server.port = listener.port
    server.address = format_address(parse_address(address)[0], server.port)
    return RedisListener(server, listener)
