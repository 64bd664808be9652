"""The server's end of one HTTP/2 connection, which routes the library's events to gRPC calls."""

import asyncio
from contextlib import suppress
from typing import Final, Protocol

from dynakv import limits
from dynakv.api.grpc.engine.call import Call, EngineMethod, Gate
from dynakv.core.address import format_address
from dynakv.transport import http2
from dynakv.transport.listener import ConnectionSlot

_CONFIGURATION: Final = http2.Configuration(
    # A call that has paused its input withholds flow-control credit.
    auto_window_update=False,
    stream_reset_rate_limit=(
        limits.api.CANCELLATIONS_BURST_MAX,
        limits.api.CANCELLATIONS_PER_S_MAX,
    ),
    max_inbound_header_list_size=limits.api.METADATA_BYTES_MAX,
)
_KEEPALIVE: Final = http2.Keepalive(
    limits.api.CLIENT_KEEPALIVE_MS, limits.api.CLIENT_KEEPALIVE_TIMEOUT_MS
)
_SHUTDOWN_PING: Final = b"shutdown"


class ConnectionOwner(Protocol):
    """The part of the server (`engine/server.py`) that its connections use."""

    methods: dict[bytes, EngineMethod]  # By the path of the request.
    gate: Gate | None
    open_calls: int  # On all connections.
    anonymous_calls: int  # The part of `open_calls` that is on connections without a login.
    reads: http2.ReadScheduler

    def add_connection(self, connection: "ServerConnection") -> None:
        """Register a connection that has been established."""

    def remove_connection(self, connection: "ServerConnection") -> None:
        """Unregister a connection that has closed."""


class ServerConnection(http2.Http2Protocol):
    """One client's connection. It implements `call.CallConnection`.

    The connection stops reading while its socket accepts no output, so that a client which does not
    read cannot make it queue error responses and acknowledgements without limit.

    On a server with a gate, a connection is anonymous until one of its calls has logged in. An
    anonymous connection gives up its slot if the node is at its limit, and its calls do not count
    against those of users.
    """

    def __init__(self, server: ConnectionOwner, slot: ConnectionSlot) -> None:
        """Create the protocol for an accepted connection."""
        super().__init__(
            http2.Connection(http2.Role.SERVER, _CONFIGURATION), _KEEPALIVE, server.reads
        )
        self._server = server
        self._slot = slot
        self.account = slot.memory
        self.source = ""
        self.gate_state: object = None
        self._is_anonymous = server.gate is not None
        self.certificate = slot.certificate
        self.certificate_node = slot.certificate_node
        self.now_s = self.loop.time
        self.output_bytes = 0
        self.inflating = asyncio.Lock()
        self.blocked_calls: dict[int, Call] = {}
        # A call stays here until both sides have ended its stream, even if it has finished.
        self._calls: dict[int, Call] = {}
        self._close_timer: asyncio.TimerHandle | None = None

    def record_login(self) -> None:
        """Record that a call has presented valid credentials."""
        if self._is_anonymous:
            self._is_anonymous = False
            self._server.anonymous_calls -= len(self._calls)
            self._slot.finish_handshake()

    def handle_events(self, events: list[http2.Event]) -> None:
        """Pass each event to its call."""
        calls = self._calls
        opened: list[int] = []
        for event in events:
            if type(event) is http2.DataReceived:
                if (call := calls.get(event.stream_id)) is not None:
                    call.receive(event.data, event.end_stream)
                else:
                    with suppress(http2.NGH2Error):
                        self.session.acknowledge_received_data(len(event.data), event.stream_id)
            elif type(event) is http2.RequestReceived:
                self._open_call(event)
                opened.append(event.stream_id)
            elif type(event) is http2.StreamClosed:
                if (call := calls.pop(event.stream_id, None)) is not None:
                    self._server.open_calls -= 1
                    self._server.anonymous_calls -= self._is_anonymous
                    if not call.finished:
                        call.close()
            else:
                self._handle_rare_event(event)
        for stream_id in opened:  # The calls of the fast path have discarded their headers by now.
            if (call := calls.get(stream_id)) is not None and call.headers:
                call.hold_headers()

    def _open_call(self, event: http2.RequestReceived) -> None:
        server, stream_id = self._server, event.stream_id
        if (
            server.open_calls >= limits.api.CONCURRENT_CALLS_MAX
            and len(self._calls) >= limits.api.CONNECTION_CALLS_GUARANTEED
            and (
                self._is_anonymous
                or server.open_calls - server.anonymous_calls >= limits.api.CONCURRENT_CALLS_MAX
            )
        ):
            # gRPC clients report this as UNAVAILABLE, and know that nothing was done.
            with suppress(http2.NGH2Error):
                self.session.reset_stream(stream_id, http2.ErrorCode.REFUSED_STREAM)
            return
        server.open_calls += 1
        server.anonymous_calls += self._is_anonymous
        headers = dict(event.headers)
        call = self._calls[stream_id] = Call(self, stream_id, headers)
        call.begin(server.methods.get(headers.get(b":path", b"")), server.gate)
        if event.end_stream:
            call.receive(b"", end=True)

    def _handle_rare_event(self, event: http2.Event) -> None:
        if isinstance(event, http2.SettingsReceived):
            if self._is_anonymous:
                self._slot.stop_handshake_timeout()  # Health checks need no login.
            else:
                self._slot.finish_handshake()
        elif isinstance(event, http2.TrailersReceived) and event.stream_id in self._calls:
            self._calls[event.stream_id].receive(b"", end=True)
        elif isinstance(event, http2.PingAcknowledged) and event.opaque_data == _SHUTDOWN_PING:
            self._refuse_new_calls()
        elif isinstance(event, http2.ConnectionClosed):
            self._close_socket()

    def handle_flushed(self) -> bool:
        """Return the memory of the output that was sent, and wake the calls that can send again."""
        assert self.transport is not None
        unsent_bytes = self.session.queued_body_size()
        if self.write_paused:
            unsent_bytes += self.transport.get_write_buffer_size()
        if unsent_bytes < self.output_bytes:
            self.account.release(self.output_bytes - unsent_bytes)
        elif unsent_bytes > self.output_bytes:
            self.account.charge(unsent_bytes - self.output_bytes)
        self.output_bytes = unsent_bytes
        if not self.blocked_calls:
            return False
        blocked, self.blocked_calls = self.blocked_calls, {}
        woken = False
        for call in blocked.values():
            if not call.full and call.handler is not None:  # A full call registers itself again.
                call.handler.handle_writable()
                woken = True
        return woken

    def is_receiving(self) -> bool:
        """Return True if a call has received a message only in part."""
        return any(call.is_receiving for call in self._calls.values())

    # --- Closing -----------------------------------------------------------------------------

    def drain(self) -> None:
        """Ask the client to start no more calls, and close the connection after the open ones.

        Calls that the client sent before it saw the request are still served. The answer to a ping
        shows that all of them have arrived (RFC 9113, section 6.8).
        """
        if self.transport is not None and self._close_timer is None:
            with suppress(http2.NGH2Error):
                self.session.send_shutdown_notice()
                self.session.ping(_SHUTDOWN_PING)
            self._close_timer = self.loop.call_later(
                limits.api.CLOSE_WAIT_MS / 1000, self._refuse_new_calls
            )
            self.flush()

    def _refuse_new_calls(self) -> None:
        if self.transport is not None and self._close_timer is not None:
            self._close_timer.cancel()
            with suppress(http2.NGH2Error):
                self.session.send_goaway()
            self.schedule_flush()

    def _close_socket(self) -> None:
        """Send the remaining output, and give the client a moment to close its end first.

        Closing a socket with unread input resets the connection, which can destroy responses that
        the client has not read yet.
        """
        transport, self.transport = self.transport, None
        if transport is None:
            return
        transport.write(self.session.data_to_send())
        if transport.can_write_eof():
            transport.write_eof()
        if self._close_timer is not None:
            self._close_timer.cancel()
        self._close_timer = self.loop.call_later(limits.api.CLOSE_WAIT_MS / 1000, self._slot.abort)
        if not transport.is_closing():
            transport.resume_reading()

    def abort(self) -> None:
        """Close the connection immediately and discard unsent data."""
        super().abort()
        self._slot.abort()  # This also ends a connection that is waiting in `_close_socket`.

    # --- asyncio.Protocol --------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection with the server."""
        if address := transport.get_extra_info("peername"):
            self.source = format_address(*address[:2])
        super().connection_made(transport)
        self._server.add_connection(self)

    def pause_writing(self) -> None:
        """Stop reading too."""
        super().pause_writing()
        self.pause_reading()

    def resume_writing(self) -> None:
        """Continue reading too."""
        super().resume_writing()
        self.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel all calls, and return the connection's slot and memory."""
        super().connection_lost(exc)
        if self._close_timer is not None:
            self._close_timer.cancel()
        self._slot.release()
        self._server.remove_connection(self)
        calls, self._calls, self.blocked_calls = self._calls, {}, {}
        self._server.open_calls -= len(calls)
        if self._is_anonymous:
            self._server.anonymous_calls -= len(calls)
        for call in calls.values():
            call.close()
