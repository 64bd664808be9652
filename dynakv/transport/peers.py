"""The sending side of the peer transport. Every request that it takes gets exactly one response.

The link to a peer has three lanes. A lane is a TCP connection that carries one gRPC stream (the
Exchange method). The control lane carries heartbeats and votes, the data lane carries messages of
up to `FRAME_BYTES_MAX`, and the bulk lane carries larger ones. On a shared connection, an 8 MiB
value would delay the heartbeats behind it by more than 100 ms.

Sending never blocks the node. A request is appended to its lane and is written together with the
other requests of the same event loop iteration. A request that was never written to the socket
fails with UNREACHABLE if the link is down, or with OVERLOADED if the peer is too slow. A request
that was written and gets no response fails with CONNECTION_LOST, because it may have been executed.
Outstanding requests are limited per peer, so a slow peer uses a bounded amount of memory.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from random import SystemRandom

from dynakv import clock, limits
from dynakv.codec import frame
from dynakv.codec.frame import response_matches
from dynakv.core.address import parse_address
from dynakv.errors import PeerError
from dynakv.interfaces import PeerHandler
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import (
    CONTROL_REQUESTS,
    FailureReason,
    PeerFailure,
    PeerRequest,
    PeerResponse,
)
from dynakv.node.messages.raft import RaftBatchRequest
from dynakv.security.tls import NodeTls
from dynakv.transport.connection import PeerConnection, start_task
from dynakv.transport.resolver import Resolver
from dynakv.transport.tls import connect_to_peer


class TransportMetrics:
    """Counters of events on all of a node's peer links."""

    __slots__ = ("frames_sent", "late_responses", "overloaded", "peer_errors", "streams_broken")

    def __init__(self) -> None:
        """Set all counters to zero."""
        self.frames_sent = 0
        self.late_responses = 0  # Responses to requests that had already timed out.
        self.overloaded = 0  # Requests that were rejected because too many were outstanding.
        self.peer_errors = 0  # Streams that were closed because of a protocol violation.
        self.streams_broken = 0  # Open streams that ended for any other reason.


class PeerTransport:
    """A node's outgoing links to all of its peers. Use it only in the driver's event loop."""

    def __init__(
        self,
        node: PeerHandler,
        addresses: Mapping[str, str],
        *,
        mono_ms: Callable[[], int] = clock.mono_ms,
        tls: NodeTls | None = None,
    ) -> None:
        """Start connecting to the peers.

        Args:
            node: The node that receives the responses.
            addresses: The host:port of each peer's NodeInternal service, by node ID.
            mono_ms: The monotonic clock to which the requests' deadlines refer.
            tls: The node's certificates. With them, each peer must prove its node ID.
        """
        self._tls = tls
        self._node = node
        self._loop = asyncio.get_running_loop()
        self.metrics = TransportMetrics()
        self._bodies = _BodyCache()
        self._mono_ms = mono_ms
        self._links: dict[str, _Link] = {}
        self._unflushed: deque[_Lane] = deque()  # Lanes that have requests to write.
        # Keyed by host, because a lookup may outlive the link that started it.
        self._resolvers: dict[str, Resolver] = {}
        self._addresses: dict[str, str] = {}
        self.set_peers(addresses)

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """Replace the set of peers, given as a mapping from node ID to host:port.

        The link to a removed peer stays open for `REMOVED_PEER_GRACE_MS`, so that the peer can
        learn of its removal.
        """
        removed = [peer for peer in self._addresses if peer not in addresses]
        for peer, address in addresses.items():
            if self._addresses.get(peer) != address:
                self._close_link(peer)
                host, port = parse_address(address)
                resolver = self._resolvers.setdefault(host, Resolver(host))
                metrics, bodies = self.metrics, self._bodies
                self._links[peer] = _Link(
                    self._node, peer, resolver, port, self._mono_ms, metrics, bodies, self._tls
                )
        self._addresses = dict(addresses)
        for peer in removed:
            self._loop.call_later(
                limits.transport.REMOVED_PEER_GRACE_MS / 1000,
                self._close_if_removed,
                peer,
                self._links[peer],
            )

    def address_of(self, peer: str) -> str | None:
        """Return the host:port at which a peer is being dialed, or None if it is not a peer."""
        return self._addresses.get(peer)

    def _close_if_removed(self, peer: str, link: "_Link") -> None:
        if self._links.get(peer) is link and peer not in self._addresses:
            self._close_link(peer)

    def _close_link(self, peer: str) -> None:
        link = self._links.pop(peer, None)
        if link is not None:
            start_task(link.close())

    def send(self, request: SendRequest) -> None:
        """Queue a request for a peer.

        Its response or failure is always delivered later through `handle_response`, never during
        this call.
        """
        link = self._links.get(request.to)
        match FailureReason.UNREACHABLE if link is None else link.send(request):
            case FailureReason() as reason:
                self._loop.call_soon(
                    self._node.handle_response, request.call_id, PeerFailure(reason)
                )
            case lane:
                if not self._unflushed:
                    self._loop.call_soon(self.flush)
                if lane not in self._unflushed:
                    self._unflushed.append(lane)

    def flush(self) -> None:
        """Write the queued requests now, instead of waiting for the next event loop iteration."""
        while self._unflushed:
            self._unflushed.popleft().writable()

    async def close(self) -> None:
        """Close all links. Outstanding requests fail as if their connection had broken."""
        await asyncio.gather(*(link.close() for link in self._links.values()))


class _BodyCache:
    """Caches the latest request's encoding, because a write goes unchanged to several replicas."""

    __slots__ = ("_body", "_message")

    def __init__(self) -> None:
        self._message: PeerRequest | None = None
        self._body = b""

    def encode(self, message: PeerRequest) -> bytes:
        if message is not self._message:
            self._message, self._body = message, frame.encode_request_body(message)
        return self._body


class _Link:
    """The three connections ("lanes") to one peer, with a shared limit on outstanding requests.

    Invariant: `_outstanding` and `_outstanding_bytes` are the number and the total size of the
    entries in the lanes' `outstanding`.
    """

    def __init__(
        self,
        node: PeerHandler,
        node_id: str,
        resolver: Resolver,
        port: int,
        mono_ms: Callable[[], int],
        metrics: TransportMetrics,
        bodies: _BodyCache,
        tls: NodeTls | None,
    ) -> None:
        self.tls = tls
        self._bodies = bodies
        self.node = node
        self.node_id = node_id
        self.metrics = metrics
        self._mono_ms = mono_ms
        self._last_call_id = 0  # Call IDs on the wire are assigned per link.
        self._outstanding = 0
        self._outstanding_bytes = 0
        self._deadline_timer: asyncio.TimerHandle | None = None
        self.resolver = resolver
        self.port = port
        self._control = _Lane(self)
        self._data = _Lane(self)
        self._bulk = _Lane(self)

    def send(self, request: SendRequest) -> "_Lane | FailureReason":
        """Queue a request on the connection (lane) that suits its kind and size.

        Return that lane, which the caller must flush, or the reason why the request was rejected.
        """
        timeout_ms = request.deadline_ms - self._mono_ms()
        message = request.message
        assert isinstance(message, PeerRequest)
        lane = self._control if _is_control(message) else self._data
        # Heartbeats mark a peer as up, so they must not succeed until all lanes are open.
        is_open = self._control.is_open and self._data.is_open and self._bulk.is_open
        if not is_open:
            return FailureReason.UNREACHABLE
        if timeout_ms <= 0:
            return FailureReason.OVERLOADED
        self._last_call_id += 1
        body = self._bodies.encode(message)
        part = frame.wrap_request_body(self._last_call_id, timeout_ms, body, request.trace_contexts)
        size = len(part)
        if size > limits.transport.FRAME_BYTES_MAX:
            lane = self._bulk
        if lane is self._control:
            # Control messages are exempt from the limits, so that a busy peer is not mistaken for a
            # dead one.
            size = 0
        elif not self._has_capacity(size):
            self.metrics.overloaded += 1
            return FailureReason.OVERLOADED
        self._outstanding += 1
        self._outstanding_bytes += size
        lane.append(self._last_call_id, part, request, size)
        if self._deadline_timer is None:
            self._schedule_deadline_check()
        return lane

    def release(self, size: int) -> None:
        """Record that a request of the given size is no longer outstanding."""
        self._outstanding -= 1
        self._outstanding_bytes -= size

    async def close(self) -> None:
        """Close all three connections to the peer and fail their outstanding requests."""
        await asyncio.gather(*(lane.close() for lane in self._lanes()))
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()

    def _has_capacity(self, size: int) -> bool:
        # One request may exceed the byte limit. Otherwise the largest allowed request, which is as
        # large as the limit, could never be sent while another request is outstanding.
        return (
            size <= limits.transport.PART_BYTES_MAX
            and self._outstanding < limits.transport.OUTSTANDING_REQUESTS_MAX
            and self._outstanding_bytes < limits.transport.OUTSTANDING_BYTES_MAX
        )

    def _lanes(self) -> tuple["_Lane", ...]:
        return (self._control, self._data, self._bulk)

    def _schedule_deadline_check(self) -> None:
        loop = asyncio.get_running_loop()
        self._deadline_timer = loop.call_later(
            limits.transport.DEADLINE_POLL_MS / 1000, self._fail_expired
        )

    def _fail_expired(self) -> None:
        """Fail the requests whose deadline has passed.

        This scans all outstanding requests, and runs every `DEADLINE_POLL_MS` while there are any.
        """
        self._deadline_timer = None
        now_ms = self._mono_ms()
        for lane in self._lanes():
            lane.fail(
                [
                    call_id
                    for call_id, (request, _) in lane.outstanding.items()
                    if request.deadline_ms < now_ms
                ]
            )
        if self._outstanding and self._deadline_timer is None:
            self._schedule_deadline_check()


class _Lane:
    """One of the three connections to a peer. It reconnects with backoff whenever it breaks."""

    def __init__(self, link: _Link) -> None:
        self._link = link
        self._loop = asyncio.get_running_loop()
        self._jitter = SystemRandom()
        # The call ID of the last request that was written. A lane writes its requests in ID order.
        self._last_sent_id = 0
        self._unsent: deque[tuple[int, bytes]] = deque()
        # The requests that have no response yet and their sizes, by call ID on the wire.
        self.outstanding: dict[int, tuple[SendRequest, int]] = {}
        self.is_open = False
        self._connection = PeerConnection(self)
        self._task = start_task(self._run())

    def append(self, call_id: int, part: bytes, request: SendRequest, size: int) -> None:
        """Queue an encoded request. `size` counts towards the peer's limit on outstanding bytes."""
        self.outstanding[call_id] = (request, size)
        self._unsent.append((call_id, part))

    def fail(self, call_ids: list[int]) -> None:
        """Report requests as failed. Those that were already written may have been executed."""
        if not call_ids:
            return
        # A peer that reads slowly must not be reported as unreachable. The node would mark it as
        # down, and would start a repair when it appears to return.
        unsent = FailureReason.OVERLOADED if self.is_open else FailureReason.UNREACHABLE
        for call_id in call_ids:
            request, size = self.outstanding.pop(call_id)
            self._link.release(size)
            written = call_id <= self._last_sent_id
            reason = FailureReason.CONNECTION_LOST if written else unsent
            self._link.node.handle_response(request.call_id, PeerFailure(reason))
        # Failed requests no longer count towards the limit, so their bytes must be freed too.
        self._unsent = deque(part for part in self._unsent if part[0] in self.outstanding)

    async def close(self) -> None:
        """Close the stream, stop reconnecting, and fail the outstanding requests."""
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    # --- ConnectionHandler -------------------------------------------------------------------

    def take(self, message: bytes) -> None:
        """Handle a message from the peer. The first one shows that the peer is serving."""
        self._handle_frame(frame.decode_frame(message))
        self.is_open = True

    def writable(self) -> None:
        """Write the queued requests, packed into as few network messages as possible."""
        while self._unsent and not self._connection.full and (parts := self._take_frame_parts()):
            self._link.metrics.frames_sent += 1
            self._connection.write(frame.encode_frame(self._link.node.header(), parts))

    async def _run(self) -> None:
        wait_ms = limits.transport.RECONNECT_MS
        metrics = self._link.metrics
        while True:
            was_open = False
            try:
                was_open = await self._serve_stream()
            except PeerError:
                metrics.peer_errors += 1
            if was_open:
                metrics.streams_broken += 1
                wait_ms = limits.transport.RECONNECT_MS
            # The jitter keeps all peers of a failed node from reconnecting at the same moment.
            await asyncio.sleep(wait_ms * self._jitter.uniform(0.5, 1.5) / 1000)
            wait_ms = min(2 * wait_ms, limits.transport.RECONNECT_MS_MAX)

    async def _serve_stream(self) -> bool:
        """Connect and wait until the stream ends. Return True if the peer had started serving.

        Raises:
            PeerError: The peer violated the protocol, or another node is at its address.
        """
        try:
            await self._connect()
            error = await self._connection.ended
            was_open = self.is_open
        except OSError:  # This includes TimeoutError.
            return False
        finally:
            self.is_open = False
            self._connection.abort()
            self._unsent.clear()
            self.fail(list(self.outstanding))
        if error is not None:
            raise error
        return was_open

    async def _connect(self) -> None:
        """Connect to the peer's first reachable address, or raise `OSError` if there is none."""
        link = self._link
        timeout_ms = limits.transport.CONNECT_TIMEOUT_MS
        if link.tls is not None:
            timeout_ms += limits.transport.TLS_HANDSHAKE_TIMEOUT_MS
        addresses = await link.resolver.addresses()
        for address in addresses:
            self._connection = connection = PeerConnection(self)
            try:
                async with asyncio.timeout(timeout_ms / 1000):
                    await connect_to_peer(connection, address, link.port, link.tls, link.node_id)
            except OSError:
                connection.abort()
                if address == addresses[-1]:
                    raise
            else:
                return

    def _take_frame_parts(self) -> list[bytes]:
        parts: list[bytes] = []
        size = 0
        while self._unsent:
            call_id, part = self._unsent[0]
            if parts and size + len(part) > limits.transport.FRAME_BYTES_MAX:
                break
            self._unsent.popleft()
            if call_id in self.outstanding:  # Otherwise it timed out while it was queued.
                self._last_sent_id = call_id
                parts.append(part)
                size += len(part)
        return parts

    def _handle_frame(self, received: frame.Frame) -> None:
        header = received.header
        if header.node_id != self._link.node_id:
            raise PeerError(
                f"node {header.node_id} responded at the address of {self._link.node_id}. The "
                "member lists of the two nodes differ."
            )
        if received.requests:
            raise PeerError(
                f"{header.node_id} sent requests on a stream on which it may only send responses"
            )
        is_member = self._link.node.handle_header(header)
        for call_id, response in received.responses:
            self._handle_response(call_id, response, is_member=is_member)

    def _handle_response(self, call_id: int, response: PeerResponse, *, is_member: bool) -> None:
        if call_id not in self.outstanding:
            self._link.metrics.late_responses += 1
            return
        request, size = self.outstanding[call_id]
        if not response_matches(request.message, response):
            raise PeerError(
                f"{self._link.node_id} sent the response {response!r:.40}, which has the wrong "
                f"type or size for the request {request.message!r:.40}"
            )
        del self.outstanding[call_id]
        self._link.release(size)
        if not is_member and not isinstance(response, PeerFailure):
            # The request reached a node outside this cluster, so the response must not count
            # towards a quorum.
            response = PeerFailure(FailureReason.CONNECTION_LOST)
        self._link.node.handle_response(request.call_id, response)


def _is_control(message: object) -> bool:
    """Return True for heartbeats, gossip and Raft messages without log entries."""
    if isinstance(message, RaftBatchRequest):
        return not any(raft_message.entries for raft_message in message.messages)
    return isinstance(message, CONTROL_REQUESTS)
