"""Tasks that run beside a stream.

A connection that carries one Exchange between two nodes: `http2.Http2Stream` on a socket.

Everything happens in the callbacks of the event loop: no task, no future, no queue between a
message and its socket. A connection on which nothing was heard for too long is given up.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any, Final, Protocol, cast

from dynakv import limits
from dynakv.errors import PeerError
from dynakv.transport import http2


def start_task(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Run `work` as a task; what it raises reaches the loop's exception handler at once.

    Asyncio alone reports it when the task is collected, which for a stream's writer may be never.
    """
    task = asyncio.get_running_loop().create_task(work)
    task.add_done_callback(_reraise)
    return task


def _reraise(task: asyncio.Task[None]) -> None:
    if not task.cancelled():
        task.result()


SILENCE_MS_MAX: Final = limits.transport.KEEPALIVE_MS + limits.transport.KEEPALIVE_TIMEOUT_MS


class ConnectionHandler(Protocol):
    """Whoever sends and gets the messages of a wire."""

    def take(self, message: bytes) -> None:
        """Take a message. Raises PeerError where it breaks the protocol: that ends the wire."""

    def writable(self) -> None:
        """Send: the connection is made, or `full` is no longer in the way."""


class PeerConnection(asyncio.Protocol):
    """One end of an Exchange.

    `ended` is done when the connection is closed, with what the peer did wrong, if it did.
    """

    def __init__(self, handler: ConnectionHandler, opening: bytes) -> None:
        """Belong to `handler`; `opening` is what this side sends first."""
        self._handler = handler
        self._opening = opening
        self.ended: asyncio.Future[PeerError | None] = asyncio.get_running_loop().create_future()
        self._stream = http2.Http2Stream()
        self._transport: asyncio.Transport | None = None
        self._write_paused = False
        self._was_full = False
        self._error: PeerError | None = None
        self._reading = True
        self._received_data = True  # since the last look
        self._silent_ms = 0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def full(self) -> bool:
        """Whether the peer has to read before more should be sent."""
        self._was_full = self._write_paused or self._stream.blocked or self._transport is None
        return self._was_full

    def write(self, message: bytes) -> None:
        """Send a message."""
        self._stream.write(message)
        self._flush()

    def set_reading(self, *, on: bool) -> None:
        """Read on, or not, so that the peer cannot send without end."""
        self._reading = on
        if self._transport is not None and not self._transport.is_closing():
            if on:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def abort(self) -> None:
        """End at once."""
        if self._transport is not None:
            self._transport.abort()

    # --- asyncio.Protocol --------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(limits.transport.FRAME_BYTES_MAX)
        self._transport.write(self._opening)
        self.check_keepalive()
        self._handler.writable()

    def data_received(self, data: bytes) -> None:
        """Hand on what is complete."""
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
        """Take note that the peer reads slower than this side writes."""
        self._write_paused = True

    def resume_writing(self) -> None:
        """Go on."""
        self._write_paused = False
        if self._was_full and not self.full:
            self._handler.writable()

    def connection_lost(self, exc: Exception | None) -> None:
        """End."""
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
        """Ask for a sign of life after a while without one, and give up after a longer one.

        Whoever takes long to send a message hears from this side meanwhile: its own question waits
        behind the message.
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
