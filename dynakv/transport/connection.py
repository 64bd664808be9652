"""A TCP connection that carries one Exchange stream between two nodes.

Exchange is the bidirectional gRPC method through which one node sends requests to another and
receives the responses. The connection runs an `Http2Stream` entirely in event loop callbacks, so
there is no task, future or queue between a message and its socket. A connection that receives
nothing for too long is closed.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any, Final, Protocol, cast

from dynakv import limits
from dynakv.errors import PeerError
from dynakv.transport import http2


def start_task(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Run a coroutine as a task, and report its exception to the event loop as soon as it fails.

    By default asyncio reports it when the task is garbage collected, which may never happen for a
    stream's writer.
    """
    task = asyncio.get_running_loop().create_task(work)
    task.add_done_callback(_reraise)
    return task


def _reraise(task: asyncio.Task[None]) -> None:
    if not task.cancelled():
        task.result()


SILENCE_MS_MAX: Final = limits.transport.KEEPALIVE_MS + limits.transport.KEEPALIVE_TIMEOUT_MS


class ConnectionHandler(Protocol):
    """The callbacks through which a `PeerConnection` delivers messages and requests more output."""

    def take(self, message: bytes) -> None:
        """Handle a received message. Raising `PeerError` closes the connection."""

    def writable(self) -> None:
        """Send pending messages. Called on connecting, and when the connection has drained."""


class PeerConnection(asyncio.Protocol):
    """One end of the gRPC stream that carries requests between two nodes, as an asyncio protocol.

    The future `ended` completes when the connection closes. Its result is the peer's protocol
    violation, or None if there was none.
    """

    def __init__(self, handler: ConnectionHandler, opening: bytes) -> None:
        """Create an unconnected protocol. It sends the bytes of `opening` once it is connected."""
        self._handler = handler
        self._opening = opening
        self.ended: asyncio.Future[PeerError | None] = asyncio.get_running_loop().create_future()
        self._stream = http2.Http2Stream()
        self._transport: asyncio.Transport | None = None
        self._write_paused = False
        self._was_full = False
        self._error: PeerError | None = None
        self._reading = True
        self._received_data = True  # Reset by every keepalive check.
        self._silent_ms = 0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def full(self) -> bool:
        """True if the handler should stop writing until `writable` is called."""
        self._was_full = self._write_paused or self._stream.blocked or self._transport is None
        return self._was_full

    def write(self, message: bytes) -> None:
        """Send one gRPC message, or queue it if the peer's flow-control window is used up."""
        self._stream.write(message)
        self._flush()

    def set_reading(self, *, on: bool) -> None:
        """Resume or pause reading from the socket. Pausing applies backpressure to the peer."""
        self._reading = on
        if self._transport is not None and not self._transport.is_closing():
            if on:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def abort(self) -> None:
        """Close the connection immediately and discard unsent data."""
        if self._transport is not None:
            self._transport.abort()

    # --- asyncio.Protocol --------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the opening bytes and start the keepalive timer."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(limits.transport.FRAME_BYTES_MAX)
        self._transport.write(self._opening)
        self.check_keepalive()
        self._handler.writable()

    def data_received(self, data: bytes) -> None:
        """Pass each complete message to the handler. A protocol error closes the connection."""
        self._received_data = True
        try:
            for message in self._stream.receive(data):
                self._handler.take(message)
        except PeerError as error:
            self._error = error
            self.abort()
            return
        self._flush()
        if self._stream.ended:
            self.abort()
        elif self._was_full and not self.full:
            self._handler.writable()

    def pause_writing(self) -> None:
        """Record that the socket's write buffer is full."""
        self._write_paused = True

    def resume_writing(self) -> None:
        """Record that the socket's write buffer has drained, and notify a waiting handler."""
        self._write_paused = False
        if self._was_full and not self.full:
            self._handler.writable()

    def connection_lost(self, exc: Exception | None) -> None:
        """Stop the keepalive timer and complete `ended`."""
        del exc
        self._transport = None
        if self._timer is not None:
            self._timer.cancel()
        if not self.ended.done():
            self.ended.set_result(self._error)

    def _flush(self) -> None:
        out = self._stream.take_output()
        if out and self._transport is not None:
            self._transport.write(out)

    def check_keepalive(self) -> None:
        """Ping a peer that has been silent, and close the connection if it stays silent too long.

        A peer that is in the middle of sending a large message is pinged too. Its own pings are
        queued behind that message, so it would otherwise receive nothing and close the connection.
        """
        quiet = self._reading and not self._received_data
        self._silent_ms = self._silent_ms + limits.transport.KEEPALIVE_MS if quiet else 0
        if self._silent_ms >= SILENCE_MS_MAX:
            self.abort()
            return
        if self._silent_ms or self._stream.receiving:
            self._stream.ping()
            self._flush()
        self._received_data = False
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(limits.transport.KEEPALIVE_MS / 1_000, self.check_keepalive)
