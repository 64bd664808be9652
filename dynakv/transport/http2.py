"""HTTP/2 connections on asyncio, and the framing of gRPC messages on their streams.

HTTP/2 itself (RFC 9113) is implemented by libnghttp2, through its Python bindings `ngh2`. This is
the only module that imports `ngh2`, so it re-exports the names that other modules need.

`Http2Protocol` is the base class of both ends of a connection. The gRPC server
(`api/grpc/engine`) and the links to other nodes (`transport/connection.py`) build on it. The
message framing follows "gRPC over HTTP2" (doc/PROTOCOL-HTTP2.md in the gRPC repository).
"""

import asyncio
import time
from collections import deque
from contextlib import suppress
from struct import Struct
from typing import Final, NamedTuple, cast

from ngh2 import (
    Configuration,
    Connection,
    ConnectionClosed,
    DataReceived,
    ErrorCode,
    Event,
    GoAwayReceived,
    Header,
    NGH2Error,
    PingAcknowledged,
    RequestReceived,
    ResponseReceived,
    Role,
    Setting,
    SettingsReceived,
    StreamClosed,
    StreamReset,
    TrailersReceived,
)

from dynakv import limits

__all__ = [
    "CONTENT_TYPE",
    "MESSAGE_PREFIX",
    "Configuration",
    "Connection",
    "ConnectionClosed",
    "DataReceived",
    "ErrorCode",
    "Event",
    "GoAwayReceived",
    "Header",
    "Http2Protocol",
    "Keepalive",
    "MessageTooLargeError",
    "NGH2Error",
    "PingAcknowledged",
    "ReadScheduler",
    "RequestReceived",
    "ResponseReceived",
    "Role",
    "Setting",
    "SettingsReceived",
    "StreamClosed",
    "StreamReset",
    "TrailersReceived",
    "frame_message",
    "take_message",
]

CONTENT_TYPE: Final = b"application/grpc"
MESSAGE_PREFIX: Final = Struct(">BI")  # The compression flag and the length of a gRPC message.


class MessageTooLargeError(Exception):
    """A gRPC message is larger than `limits.transport.MESSAGE_BYTES_MAX`."""


def frame_message(message: bytes) -> bytes:
    """Return an uncompressed gRPC message with its prefix, as it is sent on a stream."""
    return MESSAGE_PREFIX.pack(0, len(message)) + message


def take_message(buffer: bytearray) -> tuple[int, bytes] | None:
    """Remove the first gRPC message from the bytes that a stream has received.

    Returns:
        The compression flag and the message, or None if the message is not complete yet.

    Raises:
        MessageTooLargeError: The prefix announces a message above the size limit.
    """
    if len(buffer) < MESSAGE_PREFIX.size:
        return None
    compressed, length = MESSAGE_PREFIX.unpack_from(buffer)
    if length > limits.transport.MESSAGE_BYTES_MAX:
        raise MessageTooLargeError(
            f"the message has {length} bytes: at most {limits.transport.MESSAGE_BYTES_MAX} are"
            " allowed"
        )
    end = MESSAGE_PREFIX.size + length
    if len(buffer) < end:
        return None
    message = bytes(memoryview(buffer)[MESSAGE_PREFIX.size : end])
    del buffer[:end]
    return compressed, message


class Keepalive(NamedTuple):
    """The times after which a silent connection is first pinged and then closed."""

    interval_ms: int
    timeout_ms: int


class ReadScheduler:
    """Lets the connections that send a lot take turns, so that they cannot delay the others.

    Without it, uvloop reads up to 32 times from every busy socket in one iteration, and each read
    can hold tens of thousands of frames.
    """

    def __init__(self) -> None:
        """Create a scheduler without waiting connections."""
        self._waiting: deque[tuple[Http2Protocol, float]] = deque()

    def pause(self, connection: "Http2Protocol", cpu_ms: float) -> None:
        """Stop reading from a connection until its turn. Its last read has used `cpu_ms`."""
        connection.pause_reading()
        self._waiting.append((connection, cpu_ms))
        if len(self._waiting) == 1:
            self._schedule_turn()

    def _schedule_turn(self) -> None:
        connection, cpu_ms = self._waiting[0]
        if cpu_ms > limits.transport.READ_SLOW_MS:
            connection.loop.call_later(cpu_ms / 1000, self._resume_next)
        else:
            connection.loop.call_soon(self._resume_next)

    def _resume_next(self) -> None:
        """Resume connections, on the assumption that each next read costs as much as the last."""
        remaining_ms: float = limits.transport.READ_TURN_MS
        while self._waiting:
            connection, cpu_ms = self._waiting.popleft()
            connection.resume_reading()
            remaining_ms -= cpu_ms
            if self._waiting and self._waiting[0][1] > remaining_ms:
                self._schedule_turn()
                return


class Http2Protocol(asyncio.Protocol):
    """One end of an HTTP/2 connection. It moves bytes between libnghttp2 and the socket.

    A subclass implements `handle_events`, queues its frames on `session`, and then calls `flush` or
    `schedule_flush`. Output leaves the library only as fast as the socket accepts it.

    After a protocol error or the last GOAWAY, queueing any frame raises `NGH2Error`, even while
    earlier events are still being handled. Callers ignore that error, as the connection is closing.

    Attributes:
        session: The library's state of this connection.
        transport: The socket, or None before it is connected and once it is closing.
        write_paused: True while the socket does not accept more output.
    """

    def __init__(self, session: Connection, keepalive: Keepalive, reads: ReadScheduler) -> None:
        """Create an unconnected protocol for a session that has not been initiated yet."""
        self.session = session
        self.loop = asyncio.get_running_loop()
        self.transport: asyncio.Transport | None = None
        self.write_paused = False
        self._reads = reads
        self._keepalive = keepalive
        self._keepalive_timer: asyncio.TimerHandle | None = None
        self._received_data = True  # Reset by every keepalive check.
        self._ping_unanswered = False
        self._read_pauses = 0
        self._flushing = False
        self._flush_scheduled = False
        session.initiate_connection(
            {
                Setting.MAX_CONCURRENT_STREAMS: limits.api.CONNECTION_CALLS_MAX,
                Setting.INITIAL_WINDOW_SIZE: limits.transport.STREAM_WINDOW_BYTES,
                Setting.MAX_HEADER_LIST_SIZE: limits.api.METADATA_BYTES_MAX,
            }
        )
        session.set_local_window_size(limits.transport.CONNECTION_WINDOW_BYTES)

    def handle_events(self, events: list[Event]) -> None:
        """Process what the library has received or completed."""
        raise NotImplementedError

    def handle_flushed(self) -> bool:
        """React to output having left the library. Return True if more output was queued."""
        return False

    def is_receiving(self) -> bool:
        """Return True if a message has been received only in part."""
        return False

    def schedule_flush(self) -> None:
        """Flush in the next event loop iteration, together with the other output of this one."""
        if not self._flush_scheduled and not self._flushing:
            self._flush_scheduled = True
            self.loop.call_soon(self._scheduled_flush)

    def _scheduled_flush(self) -> None:
        self._flush_scheduled = False
        self.flush()

    def flush(self) -> None:
        """Process pending events, and write as much output as the socket accepts."""
        if self._flushing:
            return  # A callback of the loop below is calling, and the loop will send its output.
        self._flushing = True
        completed = False
        try:
            self._pump()
            completed = True
        finally:
            self._flushing = False
            if not completed:  # The connection's state is unknown after an unexpected exception.
                self.abort()

    def _pump(self) -> None:
        session = self.session
        events = session.events()
        while self.transport is not None:
            if events:
                self.handle_events(events)
            output = b""
            if self.transport is not None and not self.write_paused:
                output = session.data_to_send(limits.transport.WRITE_BYTES_MAX)
                if output:
                    self.transport.write(output)
            events = session.events()  # Sending produces events too, such as closed streams.
            if not (events or output or self.transport is None or self.handle_flushed()):
                return

    def abort(self) -> None:
        """Close the connection immediately and discard unsent data."""
        transport, self.transport = self.transport, None
        if transport is not None:
            transport.abort()

    def pause_reading(self) -> None:
        """Stop reading from the socket until `resume_reading` has been called equally often."""
        self._read_pauses += 1
        if self._read_pauses == 1 and self.transport and not self.transport.is_closing():
            self.transport.pause_reading()

    def resume_reading(self) -> None:
        """Undo one call of `pause_reading`."""
        self._read_pauses -= 1
        if self._read_pauses == 0 and self.transport and not self.transport.is_closing():
            self.transport.resume_reading()

    def set_keepalive(self, keepalive: Keepalive) -> None:
        """Change the keepalive times, starting now."""
        self._keepalive = keepalive
        self._schedule_keepalive_check(keepalive.interval_ms)

    def check_keepalive(self) -> None:
        """Ping a peer that has been silent, and close the connection if the ping gets no answer.

        A peer that is in the middle of sending a large message is pinged too. Its own pings are
        queued behind that message, so it would otherwise receive nothing and close the connection.
        """
        if self.transport is None:
            return
        silent = not self._received_data and not self._read_pauses
        if silent and self._ping_unanswered:
            self.abort()
            return
        self._ping_unanswered, self._received_data = silent, False
        interval_ms, timeout_ms = self._keepalive
        self._schedule_keepalive_check(timeout_ms if silent else interval_ms)
        if silent or self.is_receiving():
            with suppress(NGH2Error):
                self.session.ping()
            self.flush()

    def _schedule_keepalive_check(self, delay_ms: int) -> None:
        if self._keepalive_timer is not None:
            self._keepalive_timer.cancel()
        self._keepalive_timer = self.loop.call_later(delay_ms / 1000, self.check_keepalive)

    # --- asyncio.Protocol --------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the initial settings and start the keepalive timer."""
        self.transport = cast("asyncio.Transport", transport)
        # Unsent output stays in the library, where control frames can overtake it.
        self.transport.set_write_buffer_limits(0)
        self._schedule_keepalive_check(self._keepalive.interval_ms)
        self.flush()

    def data_received(self, data: bytes) -> None:
        """Pass received bytes to the library. Input that it rejects closes the connection."""
        if self.transport is None:
            return
        self._received_data = True
        if len(data) < limits.transport.READ_YIELD_BYTES:
            self._process_input(data)
        else:
            started_s = time.thread_time()
            self._process_input(data)
            self._reads.pause(self, (time.thread_time() - started_s) * 1000)

    def _process_input(self, data: bytes) -> None:
        try:
            self.session.receive_data(data)
        except NGH2Error:
            self.abort()
            return
        self.flush()

    def pause_writing(self) -> None:
        """Record that the socket's send buffer is full."""
        self.write_paused = True

    def resume_writing(self) -> None:
        """Continue sending, because the socket's send buffer has drained."""
        self.write_paused = False
        self.schedule_flush()

    def connection_lost(self, exc: Exception | None) -> None:
        """Stop the keepalive timer."""
        del exc
        self.transport = None
        if self._keepalive_timer is not None:
            self._keepalive_timer.cancel()
