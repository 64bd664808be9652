"""The subset of HTTP/2 (RFC 9113) and gRPC that a connection with a single stream needs.

With the gRPC library, a frame passes through four threads, and a request with its response costs
about 100 us of CPU, which is more than processing a hundred keys. An open gRPC stream is only a
sequence of messages with a 14-byte prefix each ("gRPC over HTTP2" in grpc/doc), so nodes read and
write it themselves. The calling side works with any gRPC server. The serving side understands only
callers that start with `CLIENT_OPENING`, and `transport/listener.py` passes all others to the
library.

Headers are never decoded, because only the end of the stream matters. This module does no I/O.
"""

from collections import deque
from struct import Struct as Layout
from typing import Final

from ngh2 import (
    Configuration,
    Connection,
    ConnectionClosed,
    DataReceived,
    ErrorCode,
    GoAwayReceived,
    NGH2Error,
    ResponseReceived,
    Role,
    Setting,
    StreamClosed,
    StreamReset,
    TrailersReceived,
)

from dynakv import limits
from dynakv.errors import PeerError

__all__ = [
    "Configuration",
    "Connection",
    "ConnectionClosed",
    "DataReceived",
    "ErrorCode",
    "GoAwayReceived",
    "NGH2Error",
    "ResponseReceived",
    "Role",
    "Setting",
    "StreamClosed",
    "StreamReset",
    "TrailersReceived",
]

_HEAD: Final = Layout(">IBI")  # length << 8 | type; flags; stream
_MESSAGE: Final = Layout(">BI")  # The gRPC message prefix: compression flag, length.
_BOTH: Final = Layout(">IBIBI")  # Both prefixes, for a message that fits in one frame.
_SETTING: Final = Layout(">HI")
_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _WINDOW = 0, 1, 3, 4, 6, 8
_END, _ACK, _PADDED, _END_HEADERS = 1, 1, 8, 4
_STREAM: Final = 1  # The ID of the only stream.
_INITIAL_WINDOW, _FRAME_MAX, _SIGNATURE = 4, 5, 0xDB17  # Setting IDs. HTTP/2 ignores unknown ones.

WINDOW_BYTES: Final = (1 << 31) - 1  # The maximum, which leaves flow control to TCP.
DEFAULT_WINDOW_BYTES: Final = 65_535
DEFAULT_FRAME_BYTES: Final = 16_384
FRAME_BYTES: Final = 1 << 20  # The largest HTTP/2 frame that this side accepts.


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def _text(text: bytes) -> bytes:
    """Encode a short string as an HPACK literal without Huffman coding (RFC 7541, section 5.2)."""
    assert len(text) < 0x7F
    return bytes([len(text)]) + text


# The initial settings and window of both sides. The nonstandard setting `_SIGNATURE` distinguishes
# `CLIENT_OPENING` from the first bytes of a gRPC library.
_SETUP: Final = _frame(
    _SETTINGS,
    0,
    0,
    _SETTING.pack(_SIGNATURE, 1)
    + _SETTING.pack(_INITIAL_WINDOW, WINDOW_BYTES)
    + _SETTING.pack(_FRAME_MAX, FRAME_BYTES),
) + _frame(_WINDOW, 0, 0, (WINDOW_BYTES - DEFAULT_WINDOW_BYTES).to_bytes(4, "big"))
_CONTENT_TYPE: Final = b"\x0f\x10" + _text(b"application/grpc")

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
CLIENT_OPENING: Final = (
    PREFACE
    + _SETUP
    + _frame(
        _HEADERS,
        _END_HEADERS,
        _STREAM,
        b"\x83\x86\x04"  # POST, http, the path
        + _text(b"/dynakv.v1.NodeInternal/Exchange")
        + b"\x01"
        + _text(b"dynakv")  # the authority
        + _CONTENT_TYPE
        + b"\x00"
        + _text(b"te")
        + _text(b"trailers"),
    )
)
"""The first bytes that the calling side sends: the preface, settings and request headers."""

SERVER_OPENING: Final = _SETUP + _frame(_HEADERS, _END_HEADERS, _STREAM, b"\x88" + _CONTENT_TYPE)
"""The first bytes that the serving side sends: its settings and a status 200 header."""


class Http2Stream:
    """One side of a gRPC stream. `ended` becomes True when the other side has closed it."""

    __slots__ = (
        "_connection_window",
        "_frame_max",
        "_in",
        "_initial_window",
        "_out",
        "_partial",
        "_received",
        "_stream_window",
        "_unsent",
        "ended",
    )

    def __init__(self) -> None:
        """Start with the HTTP/2 defaults, which apply until the peer's settings arrive."""
        self.ended = False
        self._in = bytearray()  # An incomplete HTTP/2 frame.
        self._partial = bytearray()  # An incomplete gRPC message.
        self._received = 0  # Bytes received since the last window update that this side sent.
        self._out: list[bytes | memoryview] = []
        self._unsent: deque[memoryview] = deque()  # Data that is waiting for flow-control credit.
        self._initial_window = self._stream_window = self._connection_window = DEFAULT_WINDOW_BYTES
        self._frame_max = DEFAULT_FRAME_BYTES

    @property
    def blocked(self) -> bool:
        """True if output is waiting for the peer to extend its flow-control window."""
        return bool(self._unsent)

    @property
    def receiving(self) -> bool:
        """True if a frame or a message has been received only in part."""
        return bool(self._in or self._partial)

    def write(self, message: bytes) -> None:
        """Append a gRPC message to the output."""
        size = len(message) + _MESSAGE.size
        if not self._unsent and size <= min(
            self._frame_max, self._stream_window, self._connection_window
        ):
            self._stream_window -= size
            self._connection_window -= size
            self._out.append(_BOTH.pack(size << 8 | _DATA, 0, _STREAM, 0, len(message)))
            self._out.append(message)
            return
        self._unsent += map(memoryview, filter(None, (_MESSAGE.pack(0, len(message)), message)))
        self._send()

    def ping(self) -> None:
        """Append an HTTP/2 PING frame to the output."""
        self._out.append(_frame(_PING, 0, 0, bytes(8)))

    def take_output(self) -> bytes:
        """Remove and return the bytes that are ready to be written to the socket."""
        if not self._out:
            return b""
        out, self._out = self._out, []
        return b"".join(out)

    def receive(self, chunk: bytes) -> list[bytes]:
        """Consume received bytes and return the messages they complete, or raise `PeerError`."""
        messages: list[bytes] = []
        if self._in:
            self._in += chunk
            del self._in[: self._frames(memoryview(self._in), messages)]
        else:
            self._in += chunk[self._frames(memoryview(chunk), messages) :]
        return messages

    def _frames(self, chunk: memoryview, messages: list[bytes]) -> int:
        """Process the complete frames in a chunk without copying. Return the bytes consumed."""
        start, size = 0, len(chunk)
        while size - start >= _HEAD.size:
            head, flags, stream = _HEAD.unpack_from(chunk, start)
            length, kind = head >> 8, head & 0xFF
            if length > FRAME_BYTES:
                raise PeerError(f"a peer sent an oversize HTTP/2 frame of {length} bytes")
            end = start + _HEAD.size + length
            if end > size:
                break
            payload = chunk[start + _HEAD.size : end]
            if kind == _DATA:
                self._data(payload, flags, messages)
            else:
                self._control(kind, flags, stream, bytes(payload))
            start = end
        return start

    def _data(self, payload: memoryview, flags: int, messages: list[bytes]) -> None:
        self._received += len(payload)
        if self._received > WINDOW_BYTES // 2:
            credit = self._received.to_bytes(4, "big")
            self._out += [_frame(_WINDOW, 0, 0, credit), _frame(_WINDOW, 0, _STREAM, credit)]
            self._received = 0
        if flags & _PADDED:
            payload = payload[1 : len(payload) - payload[0]]
        self.ended = self.ended or bool(flags & _END)
        at_message_start = not self._partial and len(payload) >= _MESSAGE.size
        if at_message_start and _length(payload) == len(payload) - _MESSAGE.size:
            messages.append(bytes(payload[_MESSAGE.size :]))  # The common case: one whole message.
            return
        partial = self._partial
        partial += payload
        start = 0
        while len(partial) - start >= _MESSAGE.size:
            end = start + _MESSAGE.size + _length(partial, start)
            if end > len(partial):
                break
            messages.append(bytes(memoryview(partial)[start + _MESSAGE.size : end]))
            start = end
        del partial[:start]

    def _control(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        """Process a frame other than DATA. HTTP/2 requires unknown frame types to be ignored."""
        if kind == _SETTINGS and not flags & _ACK:
            if len(payload) % _SETTING.size:
                raise PeerError(f"a peer sent malformed HTTP/2 settings of {len(payload)} bytes")
            for setting, value in _SETTING.iter_unpack(payload):
                if setting == _INITIAL_WINDOW:
                    self._stream_window += value - self._initial_window
                    self._initial_window = value
                elif setting == _FRAME_MAX:
                    self._frame_max = value
            self._out.append(_frame(_SETTINGS, _ACK, 0))
            self._send()
        elif kind == _WINDOW:
            more = int.from_bytes(payload, "big")
            if stream:
                self._stream_window += more
            else:
                self._connection_window += more
            self._send()
        elif kind == _PING and not flags & _ACK:
            self._out.append(_frame(_PING, _ACK, 0, payload))
        elif kind == _RESET or (kind == _HEADERS and flags & _END):
            self.ended = True

    def _send(self) -> None:
        """Move as much waiting data to the output as the flow-control windows allow."""
        unsent = self._unsent
        while unsent:
            rest = unsent[0]
            size = min(len(rest), self._frame_max, self._stream_window, self._connection_window)
            if size <= 0:
                return
            self._stream_window -= size
            self._connection_window -= size
            self._out.append(_HEAD.pack(size << 8 | _DATA, 0, _STREAM))
            self._out.append(rest[:size])
            if size == len(rest):
                unsent.popleft()
            else:
                unsent[0] = rest[size:]


def _length(data: memoryview | bytearray, start: int = 0) -> int:
    """Return the length of the gRPC message whose prefix is at `start`, or raise `PeerError`."""
    compressed, length = _MESSAGE.unpack_from(data, start)
    if compressed or length > limits.transport.MESSAGE_BYTES_MAX:
        raise PeerError(f"a peer sent a compressed or oversize gRPC message of {length} bytes")
    return int(length)
