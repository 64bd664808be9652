"""The links to the peers: asks go out in frames, each ends in exactly one reply.

Every peer has three lanes, each an Exchange stream on a connection of its own: control for
heartbeats, data for frames up to FRAME_BYTES_MAX, bulk for larger messages. On one connection an
8 MiB value would delay every heartbeat behind it by more than 100 ms.

Nothing here makes the node wait. An ask is appended to its lane and leaves with all others of the
turn; one that cannot leave fails at once, and how it failed says what may have happened:
UNREACHABLE (the link is down) and OVERLOADED (it is too slow) before it was handed to the socket,
BROKEN after. What is unanswered is bounded per peer, so a slow peer costs a fixed amount of memory
and is noticed as refusals.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from random import SystemRandom

from dynakv import limits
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
from dynakv.transport.connection import PeerConnection, start_task
from dynakv.transport.http2 import CLIENT_OPENING
from dynakv.transport.resolver import Resolver


class TransportMetrics:
    """What happened on all links together; plain integers for the metrics."""

    __slots__ = ("frames_sent", "late_responses", "overloaded", "peer_errors", "streams_broken")

    def __init__(self) -> None:
        """Begin at zero."""
        self.frames_sent = 0
        self.late_responses = 0  # came after their ask was given up
        self.overloaded = 0  # asks refused because too much was unanswered
        self.peer_errors = 0  # streams ended because the peer broke the protocol
        self.streams_broken = 0  # open streams that ended otherwise


class PeerTransport:
    """All links of one node. Create and use it in the event loop of the node's driver."""

    def __init__(
        self,
        inbox: PeerHandler,
        addresses: Mapping[str, str],
        *,
        mono_ms: Callable[[], int] = lambda: time.monotonic_ns() // 1_000_000,
    ) -> None:
        """Begin to connect to each peer: node id -> host:port of its NodeInternal.

        `mono_ms` is the clock of the asks' deadlines.
        """
        self._inbox = inbox
        self._loop = asyncio.get_running_loop()
        self.metrics = TransportMetrics()
        self._bodies = _BodyCache()
        self._mono_ms = mono_ms
        self._links: dict[str, _Link] = {}
        self._unflushed: deque[_Lane] = deque()  # with asks of this turn
        self._resolvers: dict[str, Resolver] = {}  # by host: a look-up may outlast the link
        self._addresses: dict[str, str] = {}
        self.set_peers(addresses)

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """Link to these peers from now on.

        The link to one that is no peer any more stays for FAREWELL_MS: it has to hear that.
        """
        gone = [peer for peer in self._addresses if peer not in addresses]
        for peer, address in addresses.items():
            if self._addresses.get(peer) != address:
                self._close_link(peer)
                host, port = parse_address(address)
                lookup = self._resolvers.setdefault(host, Resolver(host))
                counters, bodies = self.metrics, self._bodies
                self._links[peer] = _Link(
                    self._inbox, peer, lookup, port, self._mono_ms, counters, bodies
                )
        self._addresses = dict(addresses)
        for peer in gone:
            self._loop.call_later(
                limits.transport.REMOVED_PEER_GRACE_MS / 1000,
                self._close_if_removed,
                peer,
                self._links[peer],
            )

    def _close_if_removed(self, peer: str, link: "_Link") -> None:
        if self._links.get(peer) is link and peer not in self._addresses:
            self._close_link(peer)

    def _close_link(self, peer: str) -> None:
        link = self._links.pop(peer, None)
        if link is not None:
            start_task(link.close())

    def send(self, ask: SendRequest) -> None:
        """Take an ask to a peer; its one reply comes by `inbox.handle_response`, never from in here."""
        link = self._links.get(ask.to)
        match FailureReason.UNREACHABLE if link is None else link.send(ask):
            case FailureReason() as reason:
                self._loop.call_soon(self._inbox.handle_response, ask.call_id, PeerFailure(reason))
            case lane:
                if not self._unflushed:
                    self._loop.call_soon(self.flush)
                if lane not in self._unflushed:
                    self._unflushed.append(lane)

    def flush(self) -> None:
        """Let the asks leave now, not when the loop has been through all its sockets."""
        while self._unflushed:
            self._unflushed.popleft().writable()

    async def close(self) -> None:
        """End all links; what is unanswered fails as if its stream had broken."""
        await asyncio.gather(*(link.close() for link in self._links.values()))


class _BodyCache:
    """The bytes of the message sent last: a write sends one and the same to all its replicas."""

    __slots__ = ("_body", "_message")

    def __init__(self) -> None:
        self._message: PeerRequest | None = None
        self._body = b""

    def encode(self, message: PeerRequest) -> bytes:
        if message is not self._message:
            self._message, self._body = message, frame.encode_request_body(message)
        return self._body


class _Link:
    """The lanes to one peer and what they may have outstanding together.

    Invariant: `asks` and `bytes` count what stands in the lanes' `outstanding`.
    """

    def __init__(
        self,
        inbox: PeerHandler,
        node_id: str,
        lookup: Resolver,
        port: int,
        mono_ms: Callable[[], int],
        counters: TransportMetrics,
        bodies: _BodyCache,
    ) -> None:
        self._bodies = bodies
        self.inbox = inbox
        self.node_id = node_id
        self.metrics = counters
        self._mono_ms = mono_ms
        self._last_call_id = 0  # numbers given to asks on the wire
        self._outstanding = 0
        self._outstanding_bytes = 0
        self._deadline_timer: asyncio.TimerHandle | None = None
        self.resolver = lookup
        self.port = port
        self._control = _Lane(self)
        self._data = _Lane(self)
        self._bulk = _Lane(self)

    def send(self, ask: SendRequest) -> "_Lane | FailureReason":
        """Append an ask to its lane and return that, or why not."""
        timeout_ms = ask.deadline_ms - self._mono_ms()
        message = ask.message
        assert isinstance(message, PeerRequest)
        lane = self._control if _is_control(message) else self._data
        # A peer counts as up by its heartbeats: none before everything else can reach it, too.
        is_open = self._control.is_open and self._data.is_open and self._bulk.is_open
        if not is_open:
            return FailureReason.UNREACHABLE
        if timeout_ms <= 0:
            return FailureReason.OVERLOADED
        self._last_call_id += 1
        part = frame.wrap_request_body(self._last_call_id, timeout_ms, self._bodies.encode(message))
        size = len(part)
        if size > limits.transport.FRAME_BYTES_MAX:
            lane = self._bulk
        if lane is self._control:
            size = 0  # a busy peer is not a dead one: heartbeats neither fill nor find it full
        elif not self._has_capacity(size):
            self.metrics.overloaded += 1
            return FailureReason.OVERLOADED
        self._outstanding += 1
        self._outstanding_bytes += size
        lane.append(self._last_call_id, part, ask, size)
        if self._deadline_timer is None:
            self._schedule_deadline_check()
        return lane

    def release(self, size: int) -> None:
        """Take note that an ask of this size is no longer outstanding."""
        self._outstanding -= 1
        self._outstanding_bytes -= size

    async def close(self) -> None:
        """End the lanes."""
        await asyncio.gather(*(lane.close() for lane in self._lanes()))
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()

    def _has_capacity(self, size: int) -> bool:
        # The last one may overshoot the bound: else the largest request, which is as large as that,
        # could never leave while anything else is unanswered.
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
        """Give up asks past their deadline. O(unanswered), every SWEEP_MS while there are any."""
        self._deadline_timer = None
        now_ms = self._mono_ms()
        for lane in self._lanes():
            lane.fail(
                [call for call, (ask, _) in lane.outstanding.items() if ask.deadline_ms < now_ms]
            )
        if self._outstanding and self._deadline_timer is None:
            self._schedule_deadline_check()


class _Lane:
    """One stream to a peer, opened again whenever it breaks; the user of its wire."""

    def __init__(self, link: _Link) -> None:
        self._link = link
        self._loop = asyncio.get_running_loop()
        self._jitter = SystemRandom()
        self._last_sent_id = 0  # the last number handed to the wire; a lane's numbers rise
        self._unsent: deque[tuple[int, bytes]] = deque()
        # unanswered asks with their sizes
        self.outstanding: dict[int, tuple[SendRequest, int]] = {}
        self.is_open = False
        self._connection = PeerConnection(self, CLIENT_OPENING)
        self._task = start_task(self._run())

    def append(self, wire_call: int, part: bytes, ask: SendRequest, size: int) -> None:
        """Keep an ask for the next frame; `size` is what it counts for."""
        self.outstanding[wire_call] = (ask, size)
        self._unsent.append((wire_call, part))

    def fail(self, wire_calls: list[int]) -> None:
        """Give asks up and report them: anything may have become of those handed over."""
        if not wire_calls:
            return
        # Who reads slowly is not down: whoever takes it for that repairs it as one that came back.
        unsent = FailureReason.OVERLOADED if self.is_open else FailureReason.UNREACHABLE
        for wire_call in wire_calls:
            ask, size = self.outstanding.pop(wire_call)
            self._link.release(size)
            written = wire_call <= self._last_sent_id
            reason = FailureReason.CONNECTION_LOST if written else unsent
            self._link.inbox.handle_response(ask.call_id, PeerFailure(reason))
        # What is not counted any more must not wait for a slow peer.
        self._unsent = deque(part for part in self._unsent if part[0] in self.outstanding)

    async def close(self) -> None:
        """End the stream and fail what is unanswered."""
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    # --- the wire's user ---------------------------------------------------------------------

    def take(self, message: bytes) -> None:
        """Take a frame; the first one says that the peer serves."""
        self._handle_frame(frame.decode_frame(message))
        self.is_open = True

    def writable(self) -> None:
        """Send what is appended, in as few frames as it fits in."""
        while self._unsent and not self._connection.full and (parts := self._take_frame_parts()):
            self._link.metrics.frames_sent += 1
            self._connection.write(frame.encode_frame(self._link.inbox.header(), parts))

    async def _run(self) -> None:
        wait_ms = limits.transport.RECONNECT_MS
        counters = self._link.metrics
        while True:
            was_open = False
            try:
                was_open = await self._serve_stream()
            except PeerError:
                counters.peer_errors += 1
            if was_open:
                counters.streams_broken += 1
                wait_ms = limits.transport.RECONNECT_MS
            # Peers that lost the same node must not return to it in step.
            await asyncio.sleep(wait_ms * self._jitter.uniform(0.5, 1.5) / 1000)
            wait_ms = min(2 * wait_ms, limits.transport.RECONNECT_MS_MAX)

    async def _serve_stream(self) -> bool:
        """Open a stream and stay until it ends; say whether it was open.

        Raises PeerError where the peer broke the protocol or is another node than the address
        promised.
        """
        try:
            await self._connect()
            error = await self._connection.ended
            was_open = self.is_open
        except OSError:  # a timeout is one, too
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
        """Connect to the first address that can be reached. Raises OSError where none can."""
        addresses = await self._link.resolver.addresses()
        for address in addresses:
            self._connection = wire = PeerConnection(self, CLIENT_OPENING)
            try:
                async with asyncio.timeout(limits.transport.CONNECT_TIMEOUT_MS / 1000):
                    await self._loop.create_connection(
                        partial(_identity, wire), address, self._link.port
                    )
            except OSError:
                wire.abort()
                if address == addresses[-1]:
                    raise
            else:
                return

    def _take_frame_parts(self) -> list[bytes]:
        parts: list[bytes] = []
        size = 0
        while self._unsent:
            wire_call, part = self._unsent[0]
            if parts and size + len(part) > limits.transport.FRAME_BYTES_MAX:
                break
            self._unsent.popleft()
            if wire_call in self.outstanding:  # else its deadline passed before it could leave
                self._last_sent_id = wire_call
                parts.append(part)
                size += len(part)
        return parts

    def _handle_frame(self, frame: frame.Frame) -> None:
        header = frame.header
        if header.node_id != self._link.node_id:
            raise PeerError(
                f"the address of {self._link.node_id} leads to {header.node_id}: "
                "the member lists of the two differ"
            )
        if frame.requests:
            raise PeerError(f"{header.node_id} sent asks on a stream that carries its replies")
        heard = self._link.inbox.handle_header(header)
        for wire_call, reply in frame.responses:
            self._handle_response(wire_call, reply, heard=heard)

    def _handle_response(self, wire_call: int, reply: PeerResponse, *, heard: bool) -> None:
        if wire_call not in self.outstanding:
            self._link.metrics.late_responses += 1
            return
        ask, size = self.outstanding[wire_call]
        if not response_matches(ask.message, reply):
            raise PeerError(f"{self._link.node_id} answered {ask.message!r:.40} with {reply!r:.40}")
        del self.outstanding[wire_call]
        self._link.release(size)
        if not heard and not isinstance(reply, PeerFailure):
            # a stranger has it: that is no replica's answer
            reply = PeerFailure(FailureReason.CONNECTION_LOST)
        self._link.inbox.handle_response(ask.call_id, reply)


def _identity(wire: PeerConnection) -> PeerConnection:
    return wire


def _is_control(message: object) -> bool:
    """Say whether a message must not wait behind data: a sign of life, votes, Raft's heartbeats."""
    if isinstance(message, RaftBatchRequest):
        return not any(one.entries for one in message.messages)
    return isinstance(message, CONTROL_REQUESTS)
