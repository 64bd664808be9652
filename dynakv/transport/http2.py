"""One gRPC call as bytes: the little of HTTP/2 that a connection with a single stream needs.

Nodes exchange frames over gRPC (RFC 9113 below it; "gRPC over HTTP2" in grpc/doc). With the library
a frame takes four threads and a dozen wake-ups on its way, about 100 us of CPU a pair, more than a
hundred keys cost. But all that is on the wire of a call that never ends is its messages behind 14
bytes each. So the links between nodes write and read that themselves, and stay ordinary gRPC: the
caller's side works with any server of the service. The serving side understands only callers that
begin with OPENING; others are for the library (`transport/listener.py`).

Headers are never decoded: the response's say nothing that the end of the stream does not. No
sockets, no clock, no loop here: bytes in, messages out.
"""

from collections import deque
from struct import Struct as Layout
from typing import Final

from dynakv import limits
from dynakv.errors import PeerError

_HEAD: Final = Layout(">IBI")  # length << 8 | type; flags; stream
_MESSAGE: Final = Layout(">BI")  # compressed; length
_BOTH: Final = Layout(">IBIBI")  # of a message that fits into one frame
_SETTING: Final = Layout(">HI")
_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _WINDOW = 0, 1, 3, 4, 6, 8
_END, _ACK, _PADDED, _END_HEADERS = 1, 1, 8, 4
_STREAM: Final = 1  # the only one
_INITIAL_WINDOW, _FRAME_MAX, _SIGNATURE = 4, 5, 0xDB17  # settings; unknown ones are ignored

WINDOW_BYTES: Final = (1 << 31) - 1  # the most there is: what is read, TCP decides
DEFAULT_WINDOW_BYTES: Final = 65_535
DEFAULT_FRAME_BYTES: Final = 16_384
FRAME_BYTES: Final = 1 << 20  # what this side takes in one frame


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def _text(text: bytes) -> bytes:
    """Return a short string as HPACK writes it without Huffman's code (RFC 7541, section 5.2)."""
    assert len(text) < 0x7F
    return bytes([len(text)]) + text


# Settings and window of both sides. The unknown setting tells OPENING from what libraries send.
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
"""What a caller sends first."""

SERVER_OPENING: Final = _SETUP + _frame(_HEADERS, _END_HEADERS, _STREAM, b"\x88" + _CONTENT_TYPE)
"""What a server sends first: 200, and no end."""


class Http2Stream:
    """One side of a call. `ended`: the other side will send nothing more."""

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
        """Begin with what HTTP/2 supposes before any settings came."""
        self.ended = False
        self._in = bytearray()  # less than a frame
        self._partial = bytearray()  # of a message
        self._received = 0  # bytes of messages that the other side has no credit for yet
        self._out: list[bytes | memoryview] = []
        self._unsent: deque[memoryview] = deque()  # for want of room
        self._initial_window = self._stream_window = self._connection_window = DEFAULT_WINDOW_BYTES
        self._frame_max = DEFAULT_FRAME_BYTES

    @property
    def blocked(self) -> bool:
        """Whether something waits until the other side has room."""
        return bool(self._unsent)

    @property
    def receiving(self) -> bool:
        """Whether a message is half here: its sender may hear nothing else from this side."""
        return bool(self._in or self._partial)

    def write(self, message: bytes) -> None:
        """Add a message to what is to be sent."""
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
        """Ask for a sign of life."""
        self._out.append(_frame(_PING, 0, 0, bytes(8)))

    def take_output(self) -> bytes:
        """Return what is to be sent now; it counts as sent."""
        if not self._out:
            return b""
        out, self._out = self._out, []
        return b"".join(out)

    def receive(self, chunk: bytes) -> list[bytes]:
        """Return the messages that these bytes complete. Raises PeerError."""
        messages: list[bytes] = []
        if self._in:
            self._in += chunk
            del self._in[: self._frames(memoryview(self._in), messages)]
        else:
            self._in += chunk[self._frames(memoryview(chunk), messages) :]
        return messages

    def _frames(self, chunk: memoryview, messages: list[bytes]) -> int:
        """Take the frames that are whole, without copying them; return where they end."""
        start, size = 0, len(chunk)
        while size - start >= _HEAD.size:
            head, flags, stream = _HEAD.unpack_from(chunk, start)
            length, kind = head >> 8, head & 0xFF
            if length > FRAME_BYTES:
                raise PeerError(f"a peer sent an HTTP/2 frame of {length} bytes")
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
        whole = not self._partial and len(payload) >= _MESSAGE.size
        if whole and _length(payload) == len(payload) - _MESSAGE.size:
            messages.append(bytes(payload[_MESSAGE.size :]))  # what nearly every frame is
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
        """Take a frame that is no message; unknown kinds are to be ignored."""
        if kind == _SETTINGS and not flags & _ACK:
            if len(payload) % _SETTING.size:
                raise PeerError(f"a peer sent HTTP/2 settings of {len(payload)} bytes")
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
        """Send of what waits as much as there is room for."""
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
    """Return how long the message is whose head begins at `start`. Raises PeerError."""
    compressed, length = _MESSAGE.unpack_from(data, start)
    if compressed or length > limits.transport.MESSAGE_BYTES_MAX:
        raise PeerError(f"a peer sent a message of {length} bytes, compressed: {compressed}")
    return int(length)
