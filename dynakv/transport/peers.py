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
from dynakv.codec.frame import fits
from dynakv.core.address import parse_address
from dynakv.errors import PeerError
from dynakv.interfaces import Inbox
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import (
    CONTROL_REQUESTS,
    FailureReason,
    PeerFailure,
    PeerRequest,
    PeerResponse,
)
from dynakv.node.messages.raft import RaftBatchRequest
from dynakv.transport.connection import Wire, start
from dynakv.transport.http2 import OPENING
from dynakv.transport.resolver import Lookup


class Counters:
    """What happened on all links together; plain integers for the metrics."""

    __slots__ = ("frames_sent", "late_replies", "overloaded", "peer_errors", "streams_broken")

    def __init__(self) -> None:
        """Begin at zero."""
        self.frames_sent = 0
        self.late_replies = 0  # came after their ask was given up
        self.overloaded = 0  # asks refused because too much was unanswered
        self.peer_errors = 0  # streams ended because the peer broke the protocol
        self.streams_broken = 0  # open streams that ended otherwise


class Peers:
    """All links of one node. Create and use it in the event loop of the node's driver."""

    def __init__(
        self,
        inbox: Inbox,
        addresses: Mapping[str, str],
        *,
        mono_ms: Callable[[], int] = lambda: time.monotonic_ns() // 1_000_000,
    ) -> None:
        """Begin to connect to each peer: node id -> host:port of its NodeInternal.

        `mono_ms` is the clock of the asks' deadlines.
        """
        self._inbox = inbox
        self._loop = asyncio.get_running_loop()
        self.counters = Counters()
        self._bodies = _Bodies()
        self._mono_ms = mono_ms
        self._links: dict[str, _Link] = {}
        self._leaving: deque[_Lane] = deque()  # with asks of this turn
        self._lookups: dict[str, Lookup] = {}  # by host: a look-up may outlast the link
        self._addresses: dict[str, str] = {}
        self.follow(addresses)

    def follow(self, addresses: Mapping[str, str]) -> None:
        """Link to these peers from now on.

        The link to one that is no peer any more stays for FAREWELL_MS: it has to hear that.
        """
        gone = [peer for peer in self._addresses if peer not in addresses]
        for peer, address in addresses.items():
            if self._addresses.get(peer) != address:
                self._end(peer)
                host, port = parse_address(address)
                lookup = self._lookups.setdefault(host, Lookup(host))
                counters, bodies = self.counters, self._bodies
                self._links[peer] = _Link(
                    self._inbox, peer, lookup, port, self._mono_ms, counters, bodies
                )
        self._addresses = dict(addresses)
        for peer in gone:
            self._loop.call_later(
                limits.transport.REMOVED_PEER_GRACE_MS / 1000, self._part, peer, self._links[peer]
            )

    def _part(self, peer: str, link: "_Link") -> None:
        if self._links.get(peer) is link and peer not in self._addresses:
            self._end(peer)

    def _end(self, peer: str) -> None:
        link = self._links.pop(peer, None)
        if link is not None:
            start(link.close())

    def send(self, ask: SendRequest) -> None:
        """Take an ask to a peer; its one reply comes by `inbox.replied`, never from in here."""
        link = self._links.get(ask.to)
        match FailureReason.UNREACHABLE if link is None else link.send(ask):
            case FailureReason() as reason:
                self._loop.call_soon(self._inbox.replied, ask.call_id, PeerFailure(reason))
            case lane:
                if not self._leaving:
                    self._loop.call_soon(self.flush)
                if lane not in self._leaving:
                    self._leaving.append(lane)

    def flush(self) -> None:
        """Let the asks leave now, not when the loop has been through all its sockets."""
        while self._leaving:
            self._leaving.popleft().writable()

    async def close(self) -> None:
        """End all links; what is unanswered fails as if its stream had broken."""
        await asyncio.gather(*(link.close() for link in self._links.values()))


class _Bodies:
    """The bytes of the message sent last: a write sends one and the same to all its replicas."""

    __slots__ = ("_body", "_message")

    def __init__(self) -> None:
        self._message: PeerRequest | None = None
        self._body = b""

    def of(self, message: PeerRequest) -> bytes:
        if message is not self._message:
            self._message, self._body = message, frame.ask_body(message)
        return self._body


class _Link:
    """The lanes to one peer and what they may have outstanding together.

    Invariant: `asks` and `bytes` count what stands in the lanes' `waiting`.
    """

    def __init__(
        self,
        inbox: Inbox,
        node_id: str,
        lookup: Lookup,
        port: int,
        mono_ms: Callable[[], int],
        counters: Counters,
        bodies: _Bodies,
    ) -> None:
        self._bodies = bodies
        self.inbox = inbox
        self.node_id = node_id
        self.counters = counters
        self._mono_ms = mono_ms
        self._calls = 0  # numbers given to asks on the wire
        self._asks = 0
        self._bytes = 0
        self._sweeping: asyncio.TimerHandle | None = None
        self.lookup = lookup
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
        self._calls += 1
        part = frame.ask_part_of(self._calls, timeout_ms, self._bodies.of(message))
        size = len(part)
        if size > limits.transport.FRAME_BYTES_MAX:
            lane = self._bulk
        if lane is self._control:
            size = 0  # a busy peer is not a dead one: heartbeats neither fill nor find it full
        elif not self._has_room(size):
            self.counters.overloaded += 1
            return FailureReason.OVERLOADED
        self._asks += 1
        self._bytes += size
        lane.append(self._calls, part, ask, size)
        if self._sweeping is None:
            self._sweep_later()
        return lane

    def release(self, size: int) -> None:
        """Take note that an ask of this size is no longer outstanding."""
        self._asks -= 1
        self._bytes -= size

    async def close(self) -> None:
        """End the lanes."""
        await asyncio.gather(*(lane.close() for lane in self._lanes()))
        if self._sweeping is not None:
            self._sweeping.cancel()

    def _has_room(self, size: int) -> bool:
        # The last one may overshoot the bound: else the largest request, which is as large as that,
        # could never leave while anything else is unanswered.
        return (
            size <= limits.transport.PART_BYTES_MAX
            and self._asks < limits.transport.OUTSTANDING_REQUESTS_MAX
            and self._bytes < limits.transport.OUTSTANDING_BYTES_MAX
        )

    def _lanes(self) -> tuple["_Lane", ...]:
        return (self._control, self._data, self._bulk)

    def _sweep_later(self) -> None:
        loop = asyncio.get_running_loop()
        self._sweeping = loop.call_later(limits.transport.DEADLINE_POLL_MS / 1000, self._sweep)

    def _sweep(self) -> None:
        """Give up asks past their deadline. O(unanswered), every SWEEP_MS while there are any."""
        self._sweeping = None
        now_ms = self._mono_ms()
        for lane in self._lanes():
            lane.fail([call for call, (ask, _) in lane.waiting.items() if ask.deadline_ms < now_ms])
        if self._asks and self._sweeping is None:
            self._sweep_later()


class _Lane:
    """One stream to a peer, opened again whenever it breaks; the user of its wire."""

    def __init__(self, link: _Link) -> None:
        self._link = link
        self._loop = asyncio.get_running_loop()
        self._jitter = SystemRandom()
        self._written = 0  # the last number handed to the wire; a lane's numbers rise
        self._pending: deque[tuple[int, bytes]] = deque()
        self.waiting: dict[int, tuple[SendRequest, int]] = {}  # unanswered asks with their sizes
        self.is_open = False
        self._wire = Wire(self, OPENING)
        self._task = start(self._run())

    def append(self, wire_call: int, part: bytes, ask: SendRequest, size: int) -> None:
        """Keep an ask for the next frame; `size` is what it counts for."""
        self.waiting[wire_call] = (ask, size)
        self._pending.append((wire_call, part))

    def fail(self, wire_calls: list[int]) -> None:
        """Give asks up and report them: anything may have become of those handed over."""
        if not wire_calls:
            return
        # Who reads slowly is not down: whoever takes it for that repairs it as one that came back.
        unsent = FailureReason.OVERLOADED if self.is_open else FailureReason.UNREACHABLE
        for wire_call in wire_calls:
            ask, size = self.waiting.pop(wire_call)
            self._link.release(size)
            written = wire_call <= self._written
            reason = FailureReason.CONNECTION_LOST if written else unsent
            self._link.inbox.replied(ask.call_id, PeerFailure(reason))
        # What is not counted any more must not wait for a slow peer.
        self._pending = deque(part for part in self._pending if part[0] in self.waiting)

    async def close(self) -> None:
        """End the stream and fail what is unanswered."""
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    # --- the wire's user ---------------------------------------------------------------------

    def take(self, message: bytes) -> None:
        """Take a frame; the first one says that the peer serves."""
        self._take(frame.decode_frame(message))
        self.is_open = True

    def writable(self) -> None:
        """Send what is appended, in as few frames as it fits in."""
        while self._pending and not self._wire.full and (parts := self._gather()):
            self._link.counters.frames_sent += 1
            self._wire.write(frame.frame(self._link.inbox.header(), parts))

    async def _run(self) -> None:
        wait_ms = limits.transport.RECONNECT_MS
        counters = self._link.counters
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
            error = await self._wire.ended
            was_open = self.is_open
        except OSError:  # a timeout is one, too
            return False
        finally:
            self.is_open = False
            self._wire.abort()
            self._pending.clear()
            self.fail(list(self.waiting))
        if error is not None:
            raise error
        return was_open

    async def _connect(self) -> None:
        """Connect to the first address that can be reached. Raises OSError where none can."""
        addresses = await self._link.lookup.addresses()
        for address in addresses:
            self._wire = wire = Wire(self, OPENING)
            try:
                async with asyncio.timeout(limits.transport.CONNECT_TIMEOUT_MS / 1000):
                    await self._loop.create_connection(
                        partial(_same, wire), address, self._link.port
                    )
            except OSError:
                wire.abort()
                if address == addresses[-1]:
                    raise
            else:
                return

    def _gather(self) -> list[bytes]:
        parts: list[bytes] = []
        size = 0
        while self._pending:
            wire_call, part = self._pending[0]
            if parts and size + len(part) > limits.transport.FRAME_BYTES_MAX:
                break
            self._pending.popleft()
            if wire_call in self.waiting:  # else its deadline passed before it could leave
                self._written = wire_call
                parts.append(part)
                size += len(part)
        return parts

    def _take(self, frame: frame.Frame) -> None:
        header = frame.header
        if header.node_id != self._link.node_id:
            raise PeerError(
                f"the address of {self._link.node_id} leads to {header.node_id}: "
                "the member lists of the two differ"
            )
        if frame.asks:
            raise PeerError(f"{header.node_id} sent asks on a stream that carries its replies")
        heard = self._link.inbox.heard(header)
        for wire_call, reply in frame.replies:
            self._replied(wire_call, reply, heard=heard)

    def _replied(self, wire_call: int, reply: PeerResponse, *, heard: bool) -> None:
        if wire_call not in self.waiting:
            self._link.counters.late_replies += 1
            return
        ask, size = self.waiting[wire_call]
        if not fits(ask.message, reply):
            raise PeerError(f"{self._link.node_id} answered {ask.message!r:.40} with {reply!r:.40}")
        del self.waiting[wire_call]
        self._link.release(size)
        if not heard and not isinstance(reply, PeerFailure):
            # a stranger has it: that is no replica's answer
            reply = PeerFailure(FailureReason.CONNECTION_LOST)
        self._link.inbox.replied(ask.call_id, reply)


def _same(wire: Wire) -> Wire:
    return wire


def _is_control(message: object) -> bool:
    """Say whether a message must not wait behind data: a sign of life, votes, Raft's heartbeats."""
    if isinstance(message, RaftBatchRequest):
        return not any(one.entries for one in message.messages)
    return isinstance(message, CONTROL_REQUESTS)
