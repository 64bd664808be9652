"""TCP proxies between the nodes of a local cluster, which can partition and delay their traffic.

Each node dials each peer through a separate proxy (the `peers.via` setting), so all traffic between
nodes passes through here. Two nodes have two connections, one dialed by each, and a response uses
the same connection as its request. Cutting (blocking) the traffic from A to B therefore blocks one
direction of both connections.

No data is lost, just as TCP would retransmit it: data that meets a cut is buffered, and delivered
in order when the link is healed. As with an unplugged cable, there is no reset or refusal, and the
nodes detect the cut only by timeouts. A delay adds latency but does not limit the bandwidth.
"""

import asyncio
import itertools
import threading
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Final, Self, cast

from dynakv.core import address

HOST: Final = "127.0.0.1"
DELAY_MS_MAX: Final = 60_000  # This exceeds every deadline, so a longer delay would equal a cut.
# Buffer size per connection and direction. When it is full, the sender blocks.
BUFFER_BYTES_MAX: Final = 4 << 20


class ProxyLink:
    """The traffic from one node to another, which can be blocked (cut) or delayed."""

    def __init__(self) -> None:
        """Start with traffic that is neither blocked nor delayed."""
        self.is_cut = False
        self.delay_ms = 0
        # Ordered set of the sockets whose incoming data uses this link.
        self.sockets: dict[_ProxySocket, None] = {}

    def pump(self) -> None:
        """Forward the buffered data whose delay has passed, unless the traffic is blocked."""
        for end in list(self.sockets):
            end.pump()


class ProxyNetwork:
    """All proxies of a cluster.

    They run either in the caller's event loop, inside `async with`, or inside `running_in_thread`.
    In both cases, any one thread may partition, delay and heal the links.
    """

    def __init__(self, peers: Mapping[str, str]) -> None:
        """Prepare the links. `peers` maps each node ID to the node's real peer address."""
        self._peers = {
            node: address.parse_address(peer_address) for node, peer_address in peers.items()
        }
        self._links = {(a, b): ProxyLink() for a in peers for b in peers if a != b}
        self._slow_ms = dict.fromkeys(peers, 0)
        self._servers: dict[tuple[str, str], asyncio.Server] = {}
        self._loop: asyncio.AbstractEventLoop | None = None

    def __contains__(self, node: str) -> bool:
        """Return True if the node with this ID has proxies."""
        return node in self._peers

    async def __aenter__(self) -> Self:
        """Start a proxy on a free port for each ordered pair of nodes."""
        loop = self._loop = asyncio.get_running_loop()
        for dialer, dialed in self._links:

            def make_protocol(dialer: str = dialer, dialed: str = dialed) -> asyncio.Protocol:
                links = self._links[dialer, dialed], self._links[dialed, dialer]
                return _Connection(self._peers[dialed], *links).near

            self._servers[dialer, dialed] = await loop.create_server(make_protocol, HOST, 0)
        return self

    async def __aexit__(self, *_: object) -> None:
        """Stop listening and abort all connections."""
        self._loop = None
        for server in self._servers.values():
            server.close()
        for link in self._links.values():
            for end in list(link.sockets):
                end.abort()
                end.other.abort()

    @contextmanager
    def running_in_thread(self) -> Iterator[None]:
        """Run the proxies in a background thread with its own event loop during the block."""
        loop = asyncio.new_event_loop()
        thread = threading.Thread(target=loop.run_forever, daemon=True, name="dynakv-proxies")

        async def close() -> None:
            await self.__aexit__()
            dials = asyncio.all_tasks() - {asyncio.current_task()}
            await asyncio.gather(*dials)
            await self.__aexit__()  # Abort the connections that these dials have opened.
            await asyncio.sleep(0)  # An aborted socket closes in the next iteration of the loop.

        with ExitStack() as cleanup:  # The callbacks run in reverse order.
            cleanup.callback(loop.close)
            thread.start()
            cleanup.callback(thread.join)
            cleanup.callback(loop.call_soon_threadsafe, loop.stop)
            cleanup.callback(lambda: asyncio.run_coroutine_threadsafe(close(), loop).result())
            asyncio.run_coroutine_threadsafe(self.__aenter__(), loop).result()
            yield

    def proxy_addresses(self, node: str) -> dict[str, str]:
        """Return the proxy addresses that `node` must dial, by node ID of the peer."""
        return {
            dialed: address.format_address(HOST, server.sockets[0].getsockname()[1])
            for (dialer, dialed), server in self._servers.items()
            if dialer == node
        }

    def cut(self, senders: Iterable[str], receivers: Iterable[str]) -> None:
        """Block the traffic from each of the senders to each of the receivers."""
        targets = list(receivers)
        for sender in senders:
            for receiver in targets:
                self._links[sender, receiver].is_cut = True

    def partition(self, sides: Sequence[Sequence[str]]) -> None:
        """Block the traffic in both directions between nodes on different sides."""
        for senders, receivers in itertools.permutations(sides, 2):
            self.cut(senders, receivers)

    def slow(self, node: str, delay_ms: int) -> None:
        """Delay the traffic to and from a node. Between two slow nodes, the delays add up."""
        self._slow_ms[node] = delay_ms
        for (sender, receiver), link in self._links.items():
            link.delay_ms = self._slow_ms[sender] + self._slow_ms[receiver]

    def heal(self) -> None:
        """Remove all partitions and delays."""
        self._slow_ms = dict.fromkeys(self._slow_ms, 0)
        for link in self._links.values():
            link.is_cut = False
            link.delay_ms = 0
        if self._loop is not None:
            for link in self._links.values():
                self._loop.call_soon_threadsafe(link.pump)

    def delay_ms(self, node: str) -> int:
        """Return the delay that is currently set for a node."""
        return self._slow_ms[node]

    def is_cut(self, sender: str, receiver: str) -> bool:
        """Return True if the traffic from `sender` to `receiver` is blocked."""
        return self._links[sender, receiver].is_cut

    def partitions(self) -> Iterator[str]:
        """Yield `n1 | n2` for each two-way partition and `n1 > n2` for each one-way partition."""
        for (a, b), link in self._links.items():
            back = self._links[b, a]
            if link.is_cut and not back.is_cut:
                yield f"{a} > {b}"
            elif link.is_cut and a < b:
                yield f"{a} | {b}"


class _Connection:
    """One proxied connection. `near` is the dialing node's socket and `far` is the target's."""

    def __init__(self, target: tuple[str, int], outbound: ProxyLink, inbound: ProxyLink) -> None:
        self.near = _ProxySocket(self, outbound)
        self.far = _ProxySocket(self, inbound)
        self.near.other, self.far.other = self.far, self.near
        self._target = target
        self._links = (outbound, inbound)
        self._dialing: asyncio.Task[None] | None = None

    @property
    def is_dialed(self) -> bool:
        """True once an attempt to connect to the target has started."""
        return self._dialing is not None

    def dial(self) -> None:
        """Connect to the target node, at most once.

        Do nothing while either direction is partitioned, because a TCP handshake needs both.
        """
        if self._dialing is None and not any(link.is_cut for link in self._links):
            self._dialing = asyncio.get_running_loop().create_task(self._dial())

    async def _dial(self) -> None:
        host, port = self._target
        try:
            await asyncio.get_running_loop().create_connection(lambda: self.far, host, port)
        except OSError:
            # The target is not listening. The dialing node sees a broken connection.
            self.far.is_lost = True
            self.near.abort()
            self.near.pump()
            self.far.pump()


class _ProxySocket(asyncio.Protocol):
    """One socket of a proxied connection, which buffers incoming data for the other socket.

    Invariant: the socket is registered with its link for as long as it may have data to forward.
    """

    def __init__(self, connection: _Connection, link: ProxyLink) -> None:
        self.other: _ProxySocket = self
        self.is_lost = False
        self.transport: asyncio.Transport | None = None
        self.is_full = False  # True while the socket's write buffer is full.
        self._connection = connection
        self._link = link
        # Due time and data of each chunk. Empty data marks the end of the stream.
        self._buffer: deque[tuple[float, bytes]] = deque()
        self._bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        link.sockets[self] = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.pump()
        self.other.pump()

    def data_received(self, data: bytes) -> None:
        self._enqueue(data)

    def connection_lost(self, exc: Exception | None) -> None:
        del exc  # The other side only learns that the connection was closed.
        self.is_lost = True
        self._enqueue(b"")
        self.other.pump()

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False
        self.other.pump()

    def abort(self) -> None:
        """Close the socket immediately."""
        if self.transport is not None:
            self.transport.abort()

    def pump(self) -> None:
        """Forward the data whose delay has passed, unless it is blocked or the other socket is
        full.

        If the target node has not been dialed yet, dial it. If the data can no longer be delivered,
        discard it.
        """
        if self.other.is_lost or (self.is_lost and not self._buffer):
            self.discard()
        elif self.other.transport is not None:
            self._forward(self.other.transport)
        elif self.is_lost and not self._connection.is_dialed:
            self.discard()  # The dialing node gave up before the target was dialed.
            self.other.discard()
        else:
            self._connection.dial()

    def _enqueue(self, data: bytes) -> None:
        due_s = asyncio.get_running_loop().time() + self._link.delay_ms / 1000
        self._buffer.append((due_s, data))
        self._bytes += len(data)
        if self._bytes > BUFFER_BYTES_MAX and self.transport is not None:
            self.transport.pause_reading()
        self.pump()

    def _forward(self, out: asyncio.Transport) -> None:
        loop = asyncio.get_running_loop()
        while self._buffer and not self._link.is_cut and not self.other.is_full:
            due_s, data = self._buffer[0]
            if due_s > loop.time() + self._link.delay_ms / 1000:
                due_s = 0.0  # The delay has been reduced since this data arrived.
            if due_s > loop.time():
                self._wake_at(due_s)
                return
            self._buffer.popleft()
            self._bytes -= len(data)
            if data:
                out.write(data)
            else:
                out.close()
        if self._bytes <= BUFFER_BYTES_MAX and self.transport is not None and not self.is_lost:
            with suppress(RuntimeError):  # Raised if the socket is closing.
                self.transport.resume_reading()

    def _wake_at(self, due_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_at(due_s, self.pump)

    def discard(self) -> None:
        """Drop the undeliverable buffered data and unregister from the link."""
        self._buffer.clear()
        self._bytes = 0
        self._link.sockets.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()
