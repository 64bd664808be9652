"""Listening sockets, and the limits that all listeners of a node share.

Every listener is opened with `listen`, so addresses are parsed and bound in one way. The clients of
all listeners share one `ConnectionPool`, and the peer port has another, so that clients cannot lock
out the node's peers. Together the pools stay far enough below the limit on open files that storage
can always open its files. Each pool has a memory budget (`memory.py`).

If the node has certificates, every listener requires TLS. A connection has its slot during the TLS
handshake, and gets its protocol only afterwards.
"""

import asyncio
import errno
import resource
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from enum import Enum
from functools import partial
from typing import Final

from dynakv import limits
from dynakv.core.address import parse_address
from dynakv.errors import UsageError
from dynakv.node.status import ConnectionStats
from dynakv.security.credentials import CertificateCredentials
from dynakv.security.tls import CertificateIdentity, NodeTls
from dynakv.transport.memory import MemoryBudget
from dynakv.transport.tls import HandshakeError, TlsTransport

_BIND_REASONS: Final[dict[int | None, str]] = {
    errno.EADDRINUSE: "another process uses the port",
    errno.EADDRNOTAVAIL: "the address does not belong to this machine",
}


class Purpose(Enum):
    """The callers that a listener serves, and the flag that sets its address."""

    CLIENTS = ("clients", "--listen-client")
    REDIS = ("Redis clients", "--listen-redis")
    HTTP = ("HTTP clients", "--listen-http")
    PEERS = ("peers", "--listen-peer")


_ALPN_PROTOCOLS: Final = {Purpose.CLIENTS: "h2", Purpose.HTTP: "http/1.1", Purpose.REDIS: ""}


class ConnectionPool:
    """The connection limit and the memory budget of either all clients or all peers of a node."""

    def __init__(self, connections_max: int, memory_bytes_max: int) -> None:
        """Create a pool without connections."""
        self.connections_max = connections_max
        self.memory = MemoryBudget(memory_bytes_max)
        self.connections = 0
        self.rejected_connections = 0
        self.unfinished_handshakes = 0  # connections that were closed for this reason
        self.handshaking: dict[ConnectionSlot, None] = {}  # oldest first
        # Connections without a handshake that are never replaced, because pools open them early.
        self.unused: set[ConnectionSlot] = set()
        self.tls_handshakes: dict[ConnectionSlot, None] = {}  # oldest first

    def take_slot(self, handshake_timeout_ms: int | None = None) -> "ConnectionSlot | None":
        """Return a slot for a new connection, or None if the limit has been reached.

        At the limit, the oldest connection that has not finished its handshake is closed to make
        room. `handshake_timeout_ms` is as in `listen`.
        """
        if self.connections >= self.connections_max:
            if not self.handshaking:
                self.rejected_connections += 1
                return None
            self._abort_handshake(next(iter(self.handshaking)))
        slot = ConnectionSlot(self, handshake_timeout_ms)
        self.connections += 1
        self.handshaking[slot] = None
        if handshake_timeout_ms is None:
            slot.remove_handshake_timeout()
        return slot

    def add_tls_handshake(self, slot: "ConnectionSlot") -> None:
        """Count a TLS handshake. At the limit, close the connection with the oldest one."""
        if len(self.tls_handshakes) >= limits.listeners.TLS_HANDSHAKES_MAX:
            self._abort_handshake(next(iter(self.tls_handshakes)))
        if not slot.released:
            self.tls_handshakes[slot] = None

    def abort_stalled(self, elapsed_ms: int) -> None:
        """Close the connections whose handshake is overdue or that hold memory without progress."""
        for slot in list(self.handshaking):
            if slot.handshake_remaining_ms is not None:
                slot.handshake_remaining_ms -= elapsed_ms
                if slot.handshake_remaining_ms < 0:
                    self._abort_handshake(slot)
        self.memory.abort_stalled(elapsed_ms)

    def stats(self) -> ConnectionStats:
        """Return the current usage and the numbers of rejections."""
        return ConnectionStats(
            connections=self.connections,
            connections_max=self.connections_max,
            memory_bytes=self.memory.used_bytes,
            memory_bytes_max=self.memory.bytes_max,
            rejected_connections=self.rejected_connections,
            unfinished_handshakes=self.unfinished_handshakes,
            memory_rejections=self.memory.rejections,
            stalled_connections=self.memory.aborted_connections,
        )

    def _abort_handshake(self, slot: "ConnectionSlot") -> None:
        self.unfinished_handshakes += 1
        slot.abort()


class ConnectionSlot:
    """One accepted connection's share of a `ConnectionPool`. `memory` is its memory account.

    The connection's protocol must call `finish_handshake` once the caller has shown that it speaks
    the protocol, and `release` from `connection_lost`.
    """

    def __init__(self, pool: ConnectionPool, handshake_timeout_ms: int | None) -> None:
        """Create a slot. Use `ConnectionPool.take_slot` instead."""
        self._pool = pool
        self.handshake_remaining_ms = handshake_timeout_ms
        self.memory = pool.memory.open_account(self.abort)
        self.released = False
        self.transport: asyncio.Transport | None = None  # set by the listener
        # The user or the node that the caller's verified certificate names, if there is one. The
        # listener sets them before it creates the protocol. A node certificate names no user.
        self.certificate: CertificateCredentials | None = None
        self.certificate_node: str | None = None

    def remove_handshake_timeout(self) -> None:
        """Let the connection stay unused, as `listen` describes for a timeout of None."""
        pool, self.handshake_remaining_ms = self._pool, None
        if len(pool.unused) < pool.connections_max // limits.listeners.UNUSED_CONNECTIONS_DIVISOR:
            del pool.handshaking[self]
            pool.unused.add(self)

    def finish_handshake(self) -> None:
        """Exempt the connection from the handshake timeout. Later calls have no effect."""
        self._pool.handshaking.pop(self, None)
        self._pool.unused.discard(self)

    def stop_handshake_timeout(self) -> None:
        """Exempt the connection from the timeout, but let a new connection still take its slot."""
        self.handshake_remaining_ms = None

    def release(self) -> None:
        """Return the slot and all its memory to the pool. Later calls have no effect."""
        if not self.released:
            self.released = True
            self.transport = None
            self.finish_handshake()
            self._pool.tls_handshakes.pop(self, None)
            self.memory.close()
            self._pool.connections -= 1

    def abort(self) -> None:
        """Close the connection immediately, and release the slot."""
        transport = self.transport
        self.release()
        if transport is not None:
            transport.abort()


def _count_needed_files(connections: int) -> int:
    """Return a limit on open files at which `ListenerResources` allows this many clients."""
    bounds = limits.listeners
    peers = min(bounds.PEER_CONNECTIONS_MAX, connections // (bounds.PEER_FILES_DIVISOR - 2))
    return bounds.OPEN_FILES_RESERVED + connections + 2 * peers


class ListenerResources:
    """The connection limits and memory budgets that all listeners of one node share."""

    def __init__(
        self,
        connections_max: int = limits.defaults.CONNECTIONS_MAX,
        memory_bytes_max: int = limits.defaults.MEMORY_BYTES_MAX,
        tls: NodeTls | None = None,
    ) -> None:
        """Divide the process's file descriptors between storage, peers and clients.

        Args:
            connections_max: Client connections on all listeners together. The limit is lower if
                the process may not open enough files.
            memory_bytes_max: The memory budget of these connections.
            tls: The node's certificates, if its listeners use TLS.
        """
        self.tls = tls
        bounds = limits.listeners
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        if files == resource.RLIM_INFINITY:
            files = limits.server.OPEN_FILES_MAX
        self.open_files_max = files
        self.open_files_needed = _count_needed_files(connections_max)
        files -= bounds.OPEN_FILES_RESERVED
        peers = min(bounds.PEER_CONNECTIONS_MAX, files // bounds.PEER_FILES_DIVISOR)
        # The node opens as many connections to its peers as it accepts from them.
        clients = max(bounds.CONNECTIONS_MIN, files - 2 * peers)
        self.clients = ConnectionPool(min(connections_max, clients), memory_bytes_max)
        self.peers = ConnectionPool(
            max(bounds.CONNECTIONS_MIN, peers), bounds.PEER_MEMORY_BYTES_MAX
        )
        self._listeners = 0
        self._timer: asyncio.TimerHandle | None = None

    def reserve_client_connections(self) -> int:
        """Take half of the client connections out of the pool, and return their number.

        This is for a server that accepts its own sockets and enforces its own limit, as grpcio
        does.
        """
        reserved = max(1, self.clients.connections_max // 2)
        self.clients.connections_max = max(1, self.clients.connections_max - reserved)
        return reserved

    def add_listener(self) -> None:
        """Count an open listener. Connections are checked for stalls while any listener is open."""
        self._listeners += 1
        if self._timer is None:
            self._schedule_check()

    def remove_listener(self) -> None:
        """Count a listener that has closed."""
        self._listeners -= 1
        if not self._listeners and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule_check(self) -> None:
        interval_s = limits.listeners.CHECK_INTERVAL_MS / 1000
        self._timer = asyncio.get_running_loop().call_later(interval_s, self._check)

    def _check(self) -> None:
        self._schedule_check()
        for pool in (self.clients, self.peers):
            pool.abort_stalled(limits.listeners.CHECK_INTERVAL_MS)


ProtocolFactory = Callable[[ConnectionSlot], asyncio.Protocol]


class Listener:
    """The listening sockets of one address. `port` is the bound port.

    The listener accepts connections itself, because the event loop's own server accepts a whole
    burst before any protocol can reject a connection, which could use up the file descriptors.
    """

    def __init__(
        self,
        sockets: list[socket.socket],
        take_slot: Callable[[], ConnectionSlot | None],
        protocol_factory: ProtocolFactory,
        rejection: bytes,
        on_close: Callable[[], None],
    ) -> None:
        """Start accepting connections on listening sockets. Use `listen` instead."""
        self.port: int = sockets[0].getsockname()[1]
        self._sockets = sockets
        self._take_slot = take_slot
        self._protocol_factory = protocol_factory
        self._rejection = rejection
        self._on_close = on_close
        self._loop = asyncio.get_running_loop()
        self._starting: set[asyncio.Task[None]] = set()
        self._resume()

    def close(self) -> None:
        """Stop accepting connections. Established connections stay open."""
        if self._sockets:
            self._pause()
            for sock in self._sockets:
                sock.close()
            self._sockets = []
            self._on_close()

    def _pause(self) -> None:
        for sock in self._sockets:
            self._loop.remove_reader(sock.fileno())

    def _resume(self) -> None:
        for sock in self._sockets:
            self._loop.add_reader(sock.fileno(), self._accept, sock)

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(limits.listeners.ACCEPTS_MAX):
            try:
                sock, _ = listening.accept()
            except (BlockingIOError, ConnectionError):
                return
            except OSError:
                # The process is out of file descriptors or buffers. The caller stays in the
                # kernel's queue, so trying again immediately would spin.
                self._pause()
                self._loop.call_later(limits.listeners.ACCEPT_RETRY_MS / 1000, self._resume)
                return
            slot = self._take_slot()
            if slot is None:
                with sock, suppress(OSError):
                    sock.send(self._rejection, socket.MSG_DONTWAIT)
            else:
                task = self._loop.create_task(self._start(sock, slot))
                self._starting.add(task)
                task.add_done_callback(self._starting.discard)

    async def _start(self, sock: socket.socket, slot: ConnectionSlot) -> None:
        """Attach a protocol to an accepted socket."""
        transport = None
        try:
            with suppress(OSError):  # The caller has already disconnected.
                if self._sockets and not slot.released:
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    transport, _ = await self._loop.connect_accepted_socket(
                        partial(self._protocol_factory, slot), sock
                    )
        finally:
            if transport is None:
                sock.close()
                slot.release()
            elif slot.released or not self._sockets:
                transport.abort()
            else:
                slot.transport = transport


async def listen(
    address: str,
    purpose: Purpose,
    protocol_factory: ProtocolFactory,
    resources: ListenerResources,
    *,
    handshake_timeout_ms: int | None = limits.listeners.HANDSHAKE_TIMEOUT_MS,
    rejection: bytes = b"",
) -> Listener:
    """Listen on an address, and serve as many connections as the node's limits allow.

    Args:
        address: The `host:port` to listen on, as in `bind`.
        purpose: Selects the pool of `resources`, and the wording of errors.
        protocol_factory: Creates the protocol of an accepted connection from its slot.
        resources: The node's connection limits and memory budgets.
        handshake_timeout_ms: A connection is closed unless it calls `finish_handshake` within this
            time. With None, it is closed only when a new connection needs its slot, and the first
            such connections not even then. A TLS handshake always has a timeout.
        rejection: Sent to a caller that is rejected because the limit has been reached, unless the
            listener uses TLS.

    Raises:
        UsageError: The address is malformed or cannot be bound.
    """
    sockets = bind(address, purpose)
    pool = resources.peers if purpose is Purpose.PEERS else resources.clients
    if resources.tls is not None:
        may_idle = handshake_timeout_ms is None
        protocol_factory = partial(
            _start_tls, resources.tls, pool, purpose, protocol_factory, may_idle
        )
        handshake_timeout_ms = handshake_timeout_ms or limits.listeners.HANDSHAKE_TIMEOUT_MS
        rejection = b""
    take_slot = partial(pool.take_slot, handshake_timeout_ms)
    resources.add_listener()
    return Listener(sockets, take_slot, protocol_factory, rejection, resources.remove_listener)


def _start_tls(
    tls: NodeTls,
    pool: ConnectionPool,
    purpose: Purpose,
    protocol_factory: ProtocolFactory,
    may_idle: bool,
    slot: ConnectionSlot,
) -> asyncio.Protocol:
    """Return a protocol that runs the TLS handshake, and then the listener's own protocol."""

    def accept(identity: CertificateIdentity | None) -> asyncio.Protocol:
        if slot.released:
            raise HandshakeError("the handshake took too long")
        del pool.tls_handshakes[slot]
        identity = identity or CertificateIdentity()
        if purpose is not Purpose.PEERS:
            slot.certificate = identity.credentials
        elif reason := tls.check_peer(identity):
            raise HandshakeError(reason)
        else:
            slot.certificate_node = identity.node_id
        if may_idle:
            slot.remove_handshake_timeout()
        return protocol_factory(slot)

    def fail(address: str, reason: str) -> None:
        slot.release()
        if reason:  # A TCP health check closes its connection without a handshake.
            tls.report_failure(f"from {purpose.value[0]}", address, reason)

    pool.add_tls_handshake(slot)
    if purpose is Purpose.PEERS:
        return TlsTransport(tls.current.peer_listener, accept, fail)
    return TlsTransport(tls.current.client_listeners[_ALPN_PROTOCOLS[purpose]], accept, fail)


def check_address(address: str, purpose: Purpose) -> None:
    """Raise the `UsageError` that `listen` would raise for this address at the moment, if any."""
    for sock in bind(address, purpose):
        sock.close()


def bind(address: str, purpose: Purpose) -> list[socket.socket]:
    """Return non-blocking listening sockets for a `host:port`, all on the same port.

    A host name stands for all of its addresses that this machine has. `[::]` also accepts IPv4
    connections. Port 0 selects a free port.

    Raises:
        UsageError: The address is malformed or cannot be bound.
    """
    try:
        host, port = parse_address(address)
    except ValueError as error:
        raise bind_error(address, purpose, f"the address {error}") from None
    try:
        return _bind_all(host, port)
    except OSError as error:
        reason = _BIND_REASONS.get(error.errno) or error.strerror or str(error)
        raise bind_error(address, purpose, reason) from error
    except UnicodeError as error:
        raise bind_error(address, purpose, "the host name is invalid") from error


def bind_error(address: str, purpose: Purpose, reason: str) -> UsageError:
    """Return the error for an address that cannot be bound."""
    callers, flag = purpose.value
    return UsageError(
        f"cannot listen on {address} for {callers}: {reason}. Choose another address with {flag}"
    )


def _bind_all(host: str, port: int) -> list[socket.socket]:
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    sockets: list[socket.socket] = []
    unavailable: list[OSError] = []
    with ExitStack() as cleanup:
        for family, _, _, _, (ip, _, *scope) in dict.fromkeys(found):
            try:
                sock = socket.create_server(
                    (ip, port, *scope),
                    family=family,
                    backlog=limits.listeners.BACKLOG,
                    dualstack_ipv6=ip == "::" and socket.has_dualstack_ipv6(),
                )
            except OSError as error:
                # For example, `localhost` may resolve to ::1 on a machine without IPv6.
                if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                    raise
                unavailable.append(error)
                continue
            sockets.append(cleanup.enter_context(sock))
            sock.setblocking(False)
            port = sock.getsockname()[1]
        if not sockets:
            raise unavailable[0]
        cleanup.pop_all()
    return sockets
