"""One gRPC call on the server: its request messages, its responses and its status.

A call is driven by callbacks, and needs a task only to decompress a large message. Large headers
and requests, and responses that the socket has not taken yet, count towards the node's memory
budget (`transport/memory.py`). If the budget is used up, the call fails and the connection stays.
"""

import asyncio
import base64
import re
import zlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, NamedTuple, Protocol
from urllib.parse import quote

from grpc import StatusCode

from dynakv import limits
from dynakv.api.grpc.status import status_of
from dynakv.core.caller import (
    GRPC_CALLER,
    REQUEST_ID_HEADER,
    TRACEPARENT_HEADER,
    Api,
    caller_from_headers,
)
from dynakv.errors import ErrorKind, Failure
from dynakv.security.credentials import CertificateCredentials
from dynakv.transport import http2
from dynakv.transport.connection import start_task
from dynakv.transport.memory import NO_MEMORY, RESPONSE_DISCARDED, MemoryAccount

Metadata = Iterable[tuple[str, str | bytes]]

_RESPONSE_HEADERS: Final = ((b":status", b"200"), (b"content-type", http2.CONTENT_TYPE))
_OK_TRAILERS: Final = ((b"grpc-status", b"0"),)
_NO_HEADERS: Final[dict[bytes, bytes]] = {}
_REQUEST_ID: Final = REQUEST_ID_HEADER.encode()
_TRACEPARENT: Final = TRACEPARENT_HEADER.encode()
_PREFIX_BYTES: Final = http2.MESSAGE_PREFIX.size
_TIMEOUT: Final = re.compile(rb"(\d{1,8})([HMSmun])")
_TIMEOUT_UNITS_S: Final = {b"H": 3600, b"M": 60, b"S": 1, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_ZLIB_FORMATS: Final = {b"gzip": 16 + zlib.MAX_WBITS, b"deflate": zlib.MAX_WBITS}
_UNCHARGED_BYTES_MAX: Final = limits.api.UNCHARGED_CALL_BYTES_MAX
# A status message is percent-encoded, except for these characters.
_PRINTABLE: Final = bytes(range(0x20, 0x7F)).replace(b"%", b"")


class CallHandler:
    """The receiver of a call's events. A subclass overrides those that it needs."""

    __slots__ = ()

    def handle_message(self, message: bytes) -> None:
        """Process one message of a streamed request."""

    def handle_request_end(self) -> None:
        """Process the end of a streamed request. The handler may still send responses."""

    def handle_writable(self) -> None:
        """Continue sending, because a call that was `full` has drained."""

    def handle_close(self) -> None:
        """Stop working on the call, which has finished, was cancelled or lost its connection."""


class UnaryRequestMethod(NamedTuple):
    """A method whose request is one message. `start` is called when that message has arrived."""

    start: Callable[[bytes, "Call"], None]


class StreamRequestMethod(NamedTuple):
    """A method whose request is a stream. `open` returns the handler of a new call's events."""

    open: Callable[["Call"], CallHandler]


EngineMethod = UnaryRequestMethod | StreamRequestMethod
# Checks a new call, and then either fails it or calls its `accept`. It must pause a call for which
# it decides later.
Gate = Callable[["Call", EngineMethod], None]


class CallConnection(Protocol):
    """The part of a connection (`engine/connection.py`) that its calls use."""

    session: http2.Connection
    account: MemoryAccount
    certificate_node: str | None  # The caller's node ID, on a peer port that uses TLS.
    blocked_calls: dict[int, "Call"]  # The calls that wait for `handle_writable`, by stream ID.
    output_bytes: int  # The part of the account's balance that is charged for unsent output.
    inflating: asyncio.Lock  # Held by the call that is decompressing a large message.
    now_s: Callable[[], float]  # Reads the clock to which deadlines refer.
    source: str  # The client's host:port.
    gate_state: object  # The server's `Gate` may keep a value here. It is None at first.
    certificate: CertificateCredentials | None  # The client's verified certificate.

    def record_login(self) -> None:
        """Record that a call has presented valid credentials. The server's `Gate` calls this."""

    def schedule_flush(self) -> None:
        """Send the queued output soon."""

    def flush(self) -> None:
        """Send the queued output now."""

    def set_keepalive(self, keepalive: http2.Keepalive) -> None:
        """Change the times after which a silent client is pinged and disconnected."""


class Call:
    """One gRPC call. Once `finished` is True, the methods that send something do nothing.

    Attributes:
        caller: The request ID and the trace context from the request's headers.
        handler: The receiver of the call's events, if any.
        headers: The request's headers, including its metadata. They are discarded once the call has
            finished, or has been started without a handler.
        held_bytes_max: If not 0, the most memory that the request may occupy.
        finished: True once the status has been sent or the client has gone.
    """

    __slots__ = (
        "_deadline_s",
        "_headers_sent",
        "_held_bytes",
        "_inflating",
        "_input",
        "_input_ended",
        "_paused",
        "_start",
        "_unacknowledged_bytes",
        "_wants_input",
        "caller",
        "connection",
        "finished",
        "handler",
        "headers",
        "held_bytes_max",
        "stream_id",
    )

    def __init__(
        self, connection: CallConnection, stream_id: int, headers: dict[bytes, bytes]
    ) -> None:
        """Create the call for a new stream. Call `begin` next."""
        self.connection = connection
        self.stream_id = stream_id
        self.headers = headers
        self.caller = GRPC_CALLER
        if _REQUEST_ID in headers or _TRACEPARENT in headers:
            self.caller = caller_from_headers(
                Api.GRPC, headers.get(_REQUEST_ID), headers.get(_TRACEPARENT)
            )
        self.handler: CallHandler | None = None
        self.finished = False
        self.held_bytes_max = 0
        self._start: Callable[[bytes, Call], None] | None = None  # Set for a unary request.
        self._deadline_s: float | None = None
        self._headers_sent = False
        self._input: bytearray | None = None  # Received bytes that are not delivered yet.
        self._inflating: asyncio.Task[None] | None = None  # Later messages wait for this task.
        self._wants_input = True
        self._input_ended = False
        self._paused = False
        self._held_bytes = 0  # Bytes of the request that are charged to the memory budget.
        self._unacknowledged_bytes = 0  # Bytes for which the client has no new flow-control credit.

    def time_remaining(self) -> float | None:
        """Return the seconds until the call's deadline, or None if it has no deadline."""
        if self._deadline_s is None:
            return None
        return max(self._deadline_s - self.connection.now_s(), 0.0)

    # --- The request -------------------------------------------------------------------------

    def begin(self, method: EngineMethod | None, gate: Gate | None = None) -> None:
        """Check the request's headers, and prepare `method`, which is None if it is unknown."""
        headers = self.headers
        if headers.get(b":method") != b"POST":
            self._reject_http(b"405", "a gRPC request must use the HTTP method POST")
        elif not headers.get(b"content-type", b"").startswith(http2.CONTENT_TYPE):
            self._reject_http(b"415", "this port serves only the content type application/grpc")
        elif method is None:
            path = headers[b":path"].decode(errors="replace")
            self.finish(StatusCode.UNIMPLEMENTED, f"this port has no method {path:.200}")
        elif (timeout := headers.get(b"grpc-timeout")) is None or self._set_deadline(timeout):
            if gate is not None:
                gate(self, method)
            else:
                self.accept(method)

    def accept(self, method: EngineMethod) -> None:
        """Let a method receive the call's request."""
        if type(method) is UnaryRequestMethod:
            self._start = method.start
        else:
            assert isinstance(method, StreamRequestMethod)
            self.handler = method.open(self)

    def hold_headers(self) -> None:
        """Charge large headers to the memory budget, or fail the call."""
        headers = self.headers
        size = len(b"".join(headers)) + len(b"".join(headers.values()))
        size += len(headers) * limits.api.HEADER_OVERHEAD_BYTES
        if size > _UNCHARGED_BYTES_MAX:
            self.hold(size)

    def _set_deadline(self, timeout: bytes) -> bool:
        match = _TIMEOUT.fullmatch(timeout)
        if match is None:
            text = timeout.decode(errors="replace")
            reason = f"grpc-timeout is {text!r}: up to 8 digits and a unit (HMSmun) are allowed"
            self.fail(Failure(ErrorKind.INVALID, reason))
            return False
        self._deadline_s = self.connection.now_s() + int(match[1]) * _TIMEOUT_UNITS_S[match[2]]
        return True

    def receive(self, data: bytes, end: bool) -> None:
        """Process bytes of the request. `end` is True if they are the last."""
        size = len(data)
        if self._paused:
            self._unacknowledged_bytes += size
        elif size:
            try:
                self.connection.session.acknowledge_received_data(size, self.stream_id)
            except http2.NGH2Error:
                self.close()  # The connection is closing, so no response could be sent.
        if not self._wants_input:
            return
        self._input_ended = end
        if (
            not self._input
            and not self._paused
            and self._inflating is None
            and size >= _PREFIX_BYTES
            # The common case is one whole message whose compression flag is 0.
            and int.from_bytes(data[:_PREFIX_BYTES]) == size - _PREFIX_BYTES
        ):
            if size <= _UNCHARGED_BYTES_MAX or self._start is None or self.hold(size):
                self._deliver(data[_PREFIX_BYTES:])
        elif size and self.hold(size):
            if self._input is None:
                self._input = bytearray()
            self._input += data
        if self._wants_input:
            self._deliver_buffered()

    @property
    def is_receiving(self) -> bool:
        """True if received bytes are waiting for the rest of their message."""
        return bool(self._input)

    def pause(self) -> None:
        """Deliver no messages until `resume`. Flow control then stops the client."""
        self._paused = True

    def resume(self) -> None:
        """Deliver messages again. This may call the handler before it returns."""
        if self._paused and not self.finished:
            self._paused = False
            self._deliver_buffered()
            if not self._paused:
                self._acknowledge_input()

    def _deliver_buffered(self) -> None:
        while self._input and not self._paused and self._inflating is None:
            held_before = self._held_bytes - len(self._input)
            message = self._take_message(self._input)
            if message is None:
                break
            if self._start is None:
                # Only a unary request stays charged for as long as its call is being served.
                self.release(self._held_bytes - held_before - len(self._input))
            self._deliver(message)
        if self._input_ended and self._wants_input and not self._paused and self._inflating is None:
            self._wants_input = False
            if self._input or self.handler is None:
                reason = "the request ended without a complete gRPC message"
                self.fail(Failure(ErrorKind.INVALID, reason))
            else:
                self.handler.handle_request_end()

    def _take_message(self, buffer: bytearray) -> bytes | None:
        """Return the next message, or None if it is incomplete or has made the call fail."""
        try:
            framed = http2.take_message(buffer)
        except http2.MessageTooLargeError as error:
            self._fail_too_large(str(error))
            return None
        if framed is None:
            return None
        compressed, message = framed
        return self._decompress(message) if compressed else message

    def _decompress(self, message: bytes) -> bytes | None:
        """Return a small message in decompressed form, or start a task for a large one."""
        encoding = self.headers.get(b"grpc-encoding", b"identity")
        if encoding not in _ZLIB_FORMATS:
            self.finish(
                StatusCode.INTERNAL if encoding == b"identity" else StatusCode.UNIMPLEMENTED,
                f"the message is compressed with {encoding.decode('latin-1')!r:.50}:"
                " gzip and deflate are allowed",
                [("grpc-accept-encoding", "identity,gzip,deflate")],
            )
            return None
        inflater = zlib.decompressobj(_ZLIB_FORMATS[encoding])
        with suppress(zlib.error):  # The task reports it.
            output = inflater.decompress(message, limits.api.INFLATE_INLINE_BYTES_MAX)
            if inflater.eof:
                return output if self.hold(len(output)) else None
        self._inflating = start_task(self._deliver_inflated(message, encoding))
        return None

    async def _deliver_inflated(self, compressed: bytes, encoding: bytes) -> None:
        async with self.connection.inflating:
            message = await self._inflate(compressed, encoding)
        self._inflating = None
        if message is not None:
            if self._start is None:
                self.release(_PREFIX_BYTES + len(compressed) + len(message))
            self._deliver(message)
            self._deliver_buffered()

    async def _inflate(self, compressed: bytes, encoding: bytes) -> bytes | None:
        """Decompress a message, or fail the call and return None.

        A few kilobytes can expand to the largest message. Each step is therefore charged to the
        memory budget, and is followed by a turn for the other connections.
        """
        inflater = zlib.decompressobj(_ZLIB_FORMATS[encoding])
        output, position, step_bytes = bytearray(), 0, limits.api.INFLATE_STEP_BYTES
        while not inflater.eof:
            await asyncio.sleep(0)
            data = compressed[position : position + step_bytes]
            try:
                step = inflater.decompress(data, step_bytes)
            except zlib.error:
                step = data = b""
            if not step and not data and not inflater.eof:
                reason = f"the compressed message is not valid {encoding.decode()} data"
                self.fail(Failure(ErrorKind.INVALID, reason))
                return None
            if len(output) + len(step) > (bytes_max := limits.transport.MESSAGE_BYTES_MAX):
                self._fail_too_large(f"the message has more than {bytes_max} bytes uncompressed")
                return None
            if not self.hold(len(step)):
                return None
            output += step
            position += len(data) - len(inflater.unconsumed_tail)
        return bytes(output)

    def _deliver(self, message: bytes) -> None:
        if self._start is not None:
            self._wants_input, self._input = False, None
            self._start(message, self)
            if self.handler is None:
                self.headers = _NO_HEADERS
        elif self.handler is not None:
            self.handler.handle_message(message)

    def hold(self, size: int) -> bool:
        """Charge bytes of the request to the memory budget, or fail the call and return False."""
        if 0 < self.held_bytes_max < self._held_bytes + size:
            self._fail_too_large(f"a call of this method may have {self.held_bytes_max} bytes")
            return False
        if not self.connection.account.try_charge(size):
            self.fail(NO_MEMORY)
            return False
        self._held_bytes += size
        return True

    def release(self, size: int) -> None:
        """Return bytes that `hold` has charged. Closing the call returns all of them."""
        self._held_bytes -= size
        self.connection.account.release(size)

    def _acknowledge_input(self) -> None:
        size, self._unacknowledged_bytes = self._unacknowledged_bytes, 0
        if size:
            self._send(lambda session: session.acknowledge_received_data(size, self.stream_id))

    # --- The response ------------------------------------------------------------------------

    def require_room(self, size: int, *, read_only: bool = False) -> bool:
        """Return True if a response of `size` bytes can be sent, or fail as `respond` would.

        This saves building a large response that would be discarded.
        """
        if not self.finished and not self.connection.account.has_room(size):
            self.fail(NO_MEMORY if read_only else RESPONSE_DISCARDED)
        return not self.finished

    def respond(self, message: bytes, *, read_only: bool = False) -> None:
        """Send the call's only response message, and finish the call successfully.

        If the memory budget has no room for the message, the call fails instead. The error says
        that a retry is safe if the call is `read_only`, and that its outcome is unknown otherwise.
        """
        if self.finished:
            return
        connection, stream_id = self.connection, self.stream_id
        if (size := len(message)) > limits.api.SMALL_RESPONSE_BYTES_MAX:
            if not connection.account.try_charge(size):
                self.fail(NO_MEMORY if read_only else RESPONSE_DISCARDED)
                return
            connection.output_bytes += size
        session = connection.session
        try:
            if not self._headers_sent:
                session.send_response(stream_id, _RESPONSE_HEADERS)
            session.send_data(stream_id, http2.frame_message(message))
            session.send_trailers(stream_id, _OK_TRAILERS)
        except http2.NGH2Error:
            pass  # The client has cancelled the call, and that event is not handled yet.
        connection.schedule_flush()
        self.close()

    def send_headers(self, metadata: Metadata = ()) -> None:
        """Send the response headers with initial metadata, unless they have been sent already."""
        if not self.finished and not self._headers_sent:
            self._headers_sent = True
            headers = [*_RESPONSE_HEADERS, *_encode_metadata(metadata)]
            self._send(lambda session: session.send_response(self.stream_id, headers))

    def send(self, message: bytes) -> None:
        """Send one message of a streamed response. Stop sending while the call is `full`."""
        if not self.finished:
            framed = http2.frame_message(message)
            self.connection.account.charge(len(framed))
            self._send_charged(framed)

    def try_send(self, message: bytes) -> None:
        """Send one message like `send`, or fail the call if the memory budget has no room."""
        if self.finished:
            return
        framed = http2.frame_message(message)
        if self.connection.account.try_charge(len(framed)):
            self._send_charged(framed)
        else:
            self.fail(RESPONSE_DISCARDED)

    def _send_charged(self, framed: bytes) -> None:
        if not self._headers_sent:
            self.send_headers()
        self.connection.output_bytes += len(framed)
        self._send(lambda session: session.send_data(self.stream_id, framed))

    @property
    def full(self) -> bool:
        """True if the handler should stop sending until its `handle_writable` is called."""
        if self.finished:
            return False
        connection = self.connection
        queued_bytes = connection.session.queued_body_size(self.stream_id)
        if queued_bytes < limits.api.STREAM_OUTPUT_BYTES_MAX:
            return False
        connection.blocked_calls[self.stream_id] = self
        return True

    def fail(self, failure: Failure, leader: str = "") -> None:
        """Finish the call with an error. `leader` is the Raft leader to which a retry should go."""
        self.finish(*status_of(failure, leader, request_id=self.caller.request_id))

    def finish(self, code: StatusCode, details: str = "", metadata: Metadata = ()) -> None:
        """Finish the call with a status code, a message and trailing metadata."""
        if self.finished:
            return
        trailers = [*_encode_status(code, details), *_encode_metadata(metadata)]
        if self._headers_sent:
            self._send(lambda session: session.send_trailers(self.stream_id, trailers))
            self.close()
        else:
            self._finish_with_headers([*_RESPONSE_HEADERS, *trailers])

    def close(self) -> None:
        """Release what the call holds and notify its handler, without sending anything."""
        if self.finished:
            return
        self.finished = True
        self._wants_input, self._input = False, None
        self.headers = _NO_HEADERS  # The client can keep the stream of a finished call open.
        if self._inflating is not None:
            self._inflating.cancel()
        if self._held_bytes:
            self.release(self._held_bytes)
        if self._paused:  # Without this, the connection's flow-control window would shrink.
            self._paused = False
            self._acknowledge_input()
        handler, self.handler = self.handler, None
        if handler is not None:
            handler.handle_close()

    def _fail_too_large(self, reason: str) -> None:
        """Fail with the code that gRPC prescribes, and with details that advise against a retry."""
        failure = Failure(ErrorKind.INVALID, reason)
        code = StatusCode.RESOURCE_EXHAUSTED
        self.finish(*status_of(failure, code=code, request_id=self.caller.request_id))

    def _reject_http(self, status: bytes, reason: str) -> None:
        """Reject a request that is not gRPC with an HTTP error, so that it is not taken for 200."""
        self._finish_with_headers(
            [(b":status", status), *_encode_status(StatusCode.INTERNAL, reason)]
        )

    def _finish_with_headers(self, headers: list[http2.Header]) -> None:
        self._send(lambda session: session.send_response(self.stream_id, headers, end_stream=True))
        self.close()

    def _send(self, queue_frame: Callable[[http2.Connection], None]) -> None:
        try:
            queue_frame(self.connection.session)
        except http2.NGH2Error:
            return  # The call or its connection has ended, and that event is not handled yet.
        self.connection.schedule_flush()


def _encode_status(code: StatusCode, details: str) -> list[http2.Header]:
    headers: list[http2.Header] = [(b"grpc-status", b"%d" % code.value[0])]
    if details:
        text = quote(details, _PRINTABLE, errors="replace")
        # HTTP/2 forbids a space at either end of a header's value.
        headers.append((b"grpc-message", text.strip().encode()))
    return headers


def _encode_metadata(metadata: Metadata) -> list[http2.Header]:
    """Encode metadata as headers. A bytes value, whose key ends in "-bin", is sent as base64."""
    return [
        (
            key.encode(),
            value.encode() if isinstance(value, str) else base64.b64encode(value).rstrip(b"="),
        )
        for key, value in metadata
    ]
