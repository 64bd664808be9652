"""The calling end of a connection that carries one Exchange stream to another node.

Exchange is the bidirectional gRPC method through which one node sends requests to another and
receives the responses. The connection runs entirely in event loop callbacks, so there is no task,
future or queue between a message and its socket. The serving end is in `api/grpc/exchange.py`.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any, Final, Protocol

from dynakv import limits
from dynakv.errors import PeerError
from dynakv.transport import http2

PEER_KEEPALIVE: Final = http2.Keepalive(
    limits.transport.KEEPALIVE_MS, limits.transport.KEEPALIVE_TIMEOUT_MS
)

_REQUEST_HEADERS: Final = (
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":path", b"/dynakv.v1.NodeInternal/Exchange"),
    (b":authority", b"dynakv"),
    (b"content-type", http2.CONTENT_TYPE),
    (b"te", b"trailers"),
)
# After any of these events, no further message arrives on the stream.
_END_EVENTS: Final = (
    http2.TrailersReceived,
    http2.StreamClosed,
    http2.ConnectionClosed,
)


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


class ConnectionHandler(Protocol):
    """The callbacks through which a `PeerConnection` delivers messages and requests more output."""

    def take(self, message: bytes) -> None:
        """Handle a received message. Raising `PeerError` closes the connection."""

    def writable(self) -> None:
        """Send pending messages. This is called when a connection that was full has drained."""


class PeerConnection(http2.Http2Protocol):
    """A connection to another node with one call of Exchange, as an asyncio protocol.

    The future `ended` completes when the connection closes. Its result is the peer's protocol
    violation, or None if there was none.
    """

    def __init__(self, handler: ConnectionHandler) -> None:
        """Create an unconnected protocol. It starts the call once it is connected."""
        super().__init__(http2.Connection(http2.Role.CLIENT), PEER_KEEPALIVE, http2.ReadScheduler())
        self._handler = handler
        self.ended: asyncio.Future[PeerError | None] = self.loop.create_future()
        self._stream_id = self.session.send_request(_REQUEST_HEADERS)
        self._input = bytearray()  # The start of a message that is not complete yet.
        self._was_full = False
        self._error: PeerError | None = None

    @property
    def full(self) -> bool:
        """True if the handler should stop writing until `writable` is called."""
        self._was_full = (
            self.transport is None or self.write_paused or self.session.queued_body_size() > 0
        )
        return self._was_full

    def write(self, message: bytes) -> None:
        """Send one gRPC message, or queue it if the socket or the peer cannot take it yet."""
        try:
            self.session.send_data(self._stream_id, http2.frame_message(message))
        except http2.NGH2Error:  # The stream has ended, and its last events are not handled yet.
            self.abort()
        self.flush()

    def handle_events(self, events: list[http2.Event]) -> None:
        """Pass each complete message to the handler, and close the connection after the last."""
        for event in events:
            if self.transport is None:
                return
            if isinstance(event, http2.DataReceived):
                self._receive(event.data)
            if isinstance(event, _END_EVENTS) or getattr(event, "end_stream", False):
                self.abort()

    def _receive(self, data: bytes) -> None:
        self._input += data
        try:
            while self._input and (framed := http2.take_message(self._input)):
                compressed, message = framed
                if compressed:
                    self._fail(PeerError("a peer sent a compressed gRPC message"))
                    return
                self._handler.take(message)
        except http2.MessageTooLargeError as error:
            self._fail(PeerError(f"a peer sent an oversize gRPC message: {error}"))
        except PeerError as error:
            self._fail(error)

    def _fail(self, error: PeerError) -> None:
        self._error = error
        self.abort()

    def handle_flushed(self) -> bool:
        """Let the handler write again if the connection was full and has drained."""
        if not self._was_full or self.full:
            return False
        self._handler.writable()
        return True

    def is_receiving(self) -> bool:
        """Return True if a message has been received only in part."""
        return bool(self._input)

    def connection_lost(self, exc: Exception | None) -> None:
        """Complete `ended`."""
        super().connection_lost(exc)
        if not self.ended.done():
            self.ended.set_result(self._error)
