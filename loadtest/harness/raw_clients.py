"""Minimal clients for the Redis protocol (RESP) and for etcd's v3 gRPC API.

A client is one TCP connection. It sends a batch of puts and gets with a single write, and reports
each response together with the tag of its request. `loadtest/harness/raw_load.py` generates load
with these clients.

They use as little CPU as Python allows, so that a benchmark compares servers rather than client
libraries. RESP is parsed by hiredis. The etcd client builds HTTP/2 frames (RFC 9113) itself, with
one constant header block per method and two hand-encoded protobuf messages, because grpcio would
use ten times as much CPU. It implements only the part of HTTP/2 that it needs: there is no TLS, no
server push and no header decoding. A response without a message counts as a failure.
"""

import asyncio
import struct
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final, cast

import hiredis

clock = time.perf_counter
PUT, GET = "put", "get"
OK, MISSING = "", "missing"  # any other outcome is an error code, such as OVERLOADED
Requests = Sequence[tuple[str, bytes, bytes]]  # kind, key, value
OnReply = Callable[[Any, str, float], None]  # tag, outcome, now


def _ignore_reply(tag: Any, outcome: str, now: float) -> None:
    del tag, outcome, now


class RawClient(asyncio.Protocol):
    """One connection to a server. It calls `on_reply` once per request, as responses arrive."""

    def __init__(self) -> None:
        """Create an unconnected client. `open_clients` connects it."""
        self.on_reply: OnReply = _ignore_reply
        self.open = False
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Mark the client as open."""
        self._transport = cast("asyncio.Transport", transport)
        self.open = True

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail all pending requests with the outcome CLOSED."""
        del exc
        self.open = False
        for tag in self._take_pending_tags():
            self.on_reply(tag, "CLOSED", clock())

    def send(self, requests: Requests, tag: Any) -> None:
        """Send the requests with one write. Each response is reported with `tag`."""
        raise NotImplementedError

    def close(self) -> None:
        """Abort the connection."""
        if self._transport is not None:
            self._transport.abort()

    def _take_pending_tags(self) -> list[Any]:
        """Remove all unanswered requests, and return the tags that the caller passed to `send`."""
        raise NotImplementedError

    def _write(self, data: bytes) -> None:
        assert self._transport is not None
        self._transport.write(data)


class RespClient(RawClient):
    """A client that sends the Redis commands SET and GET."""

    def __init__(self) -> None:
        super().__init__()
        self._reader = hiredis.Reader()
        self._tags: deque[Any] = deque()

    def send(self, requests: Requests, tag: Any) -> None:
        """Send the requests as pipelined commands."""
        self._tags.extend([tag] * len(requests))
        self._write(b"".join([encode_resp_command(*request) for request in requests]))

    def data_received(self, data: bytes) -> None:
        """Parse the received bytes and report every complete reply."""
        now, gets, tags = clock(), self._reader.gets, self._tags
        self._reader.feed(data)
        while (reply := gets()) is not False:
            if reply is None:
                outcome = MISSING
            elif isinstance(reply, hiredis.ReplyError):
                outcome = str(reply).partition(" ")[0] or "ERR"
            else:
                outcome = OK
            self.on_reply(tags.popleft(), outcome, now)

    def _take_pending_tags(self) -> list[Any]:
        tags = list(self._tags)
        self._tags.clear()
        return tags


def encode_resp_command(kind: str, key: bytes, value: bytes) -> bytes:
    """Encode a put as a SET command, or a get as a GET command."""
    if kind == GET:
        return b"*2\r\n$3\r\nGET\r\n$%d\r\n%b\r\n" % (len(key), key)
    return b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(key), key, len(value), value)


# --- etcd ------------------------------------------------------------------------------------

_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _GOAWAY, _WINDOW = 0, 1, 3, 4, 6, 7, 8
_END_STREAM, _END_HEADERS, _ACK = 1, 4, 1
_HEADER_TABLE, _PUSH, _INITIAL_WINDOW = 1, 2, 4  # settings
_FRAME_BYTES: Final = 16_384  # every HTTP/2 peer must accept frames of this size
_WINDOW_BYTES: Final = 1 << 30  # our flow-control window for receiving
_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_HEAD_BYTES: Final = 96  # this much of a response shows whether the key was found


def encode_frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    """Encode one HTTP/2 frame."""
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


def encode_headers(path: bytes) -> bytes:
    """Encode the headers of a gRPC call without using HPACK's dynamic table (RFC 7541, 6.2.2)."""

    def text(value: bytes) -> bytes:
        return bytes([len(value)]) + value

    return (
        b"\x83\x86"  # :method POST, :scheme http
        b"\x04"
        + text(path)
        + b"\x01"
        + text(b"etcd")
        + b"\x0f\x10"  # content-type
        + text(b"application/grpc")
        + b"\x00"
        + text(b"te")
        + text(b"trailers")
    )


def encode_varint(number: int) -> bytes:
    """Encode a non-negative integer as a protobuf varint."""
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


def encode_etcd_request(key: bytes, value: bytes) -> bytes:
    """Encode a PutRequest, or a RangeRequest if `value` is empty, with gRPC's length prefix."""
    raw = b"\x0a" + encode_varint(len(key)) + key
    if value:
        raw += b"\x12" + encode_varint(len(value)) + value
    return b"\x00" + struct.pack(">I", len(raw)) + raw


def range_response_has_key(reply: bytes) -> bool:
    """Return True if a RangeResponse contains a key, given its first bytes with gRPC's prefix."""
    # Field 1 is the response header. Field 2, if present, is a key-value pair.
    return len(reply) > 6 and reply[7 + reply[6] : 8 + reply[6]] == b"\x12"


_HEADER_BLOCKS: Final = {
    PUT: encode_headers(b"/etcdserverpb.KV/Put"),
    GET: encode_headers(b"/etcdserverpb.KV/Range"),
}


class EtcdClient(RawClient):
    """A client that calls etcd's Put and (linearizable) Range, with one HTTP/2 stream per call."""

    def __init__(self) -> None:
        super().__init__()
        self._stream = -1
        self._pending: dict[int, tuple[Any, str]] = {}
        self._heads: dict[int, bytes] = {}
        self._buffer = bytearray()
        self._unacknowledged_bytes = 0  # received bytes that no WINDOW_UPDATE has acknowledged yet
        self._send_window = 65_535  # remaining send window of the connection
        self._initial_stream_window = 65_535
        self._stream_send_window = 65_535  # remaining send window of the first queued stream
        self._queue: deque[tuple[int, bytes]] = deque()
        self._sent_bytes = 0  # bytes already sent of the first queued message

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the HTTP/2 preface, disable header compression and open large receive windows."""
        super().connection_made(transport)
        settings = struct.pack(
            ">HIHIHI", _HEADER_TABLE, 0, _PUSH, 0, _INITIAL_WINDOW, _WINDOW_BYTES
        )
        increment = struct.pack(">I", _WINDOW_BYTES - 65_535)
        hello = (
            _PREFACE
            + encode_frame(_SETTINGS, 0, 0, settings)
            + encode_frame(_WINDOW, 0, 0, increment)
        )
        self._write(hello)

    def send(self, requests: Requests, tag: Any) -> None:
        """Open one stream per request, and send as much as flow control allows."""
        out: list[bytes] = []
        for kind, key, value in requests:
            self._stream += 2
            self._pending[self._stream] = tag, kind
            out.append(encode_frame(_HEADERS, _END_HEADERS, self._stream, _HEADER_BLOCKS[kind]))
            self._queue.append(
                (self._stream, encode_etcd_request(key, value if kind == PUT else b""))
            )
            self._send_queued(out)
        self._write(b"".join(out))

    def data_received(self, data: bytes) -> None:
        """Process every complete HTTP/2 frame, and report the calls that have finished."""
        now, buffer = clock(), self._buffer
        buffer += data
        offset, end, out = 0, len(buffer), list[bytes]()
        while end - offset >= 9:
            size = int.from_bytes(buffer[offset : offset + 3])
            if end - offset < 9 + size:
                break
            kind, flags, stream = struct.unpack_from(">BBI", buffer, offset + 3)
            self._handle_frame(
                kind, flags, stream, bytes(buffer[offset + 9 : offset + 9 + size]), now, out
            )
            offset += 9 + size
        del buffer[:offset]
        if self._unacknowledged_bytes > _WINDOW_BYTES >> 4:
            out.append(encode_frame(_WINDOW, 0, 0, struct.pack(">I", self._unacknowledged_bytes)))
            self._unacknowledged_bytes = 0
        self._send_queued(out)
        if out and self.open:
            self._write(b"".join(out))

    def _handle_frame(
        self, kind: int, flags: int, stream: int, payload: bytes, now: float, out: list[bytes]
    ) -> None:
        if kind == _DATA:
            self._unacknowledged_bytes += len(payload)
            head = self._heads.get(stream, b"")
            if len(head) < _HEAD_BYTES:
                self._heads[stream] = head + payload[:_HEAD_BYTES]
        if kind in (_DATA, _HEADERS) and flags & _END_STREAM:
            self._finish_call(stream, now)
        elif kind == _RESET:
            self._heads.pop(stream, None)
            self._finish_call(stream, now)
        else:
            self._handle_control_frame(kind, flags, stream, payload, out)

    def _handle_control_frame(
        self, kind: int, flags: int, stream: int, payload: bytes, out: list[bytes]
    ) -> None:
        if kind == _PING and not flags & _ACK:
            out.append(encode_frame(_PING, _ACK, 0, payload))
        elif kind == _SETTINGS and not flags & _ACK:
            for offset in range(0, len(payload), 6):
                setting, value = struct.unpack_from(">HI", payload, offset)
                if setting == _INITIAL_WINDOW:
                    self._stream_send_window += value - self._initial_stream_window
                    self._initial_stream_window = value
            out.append(encode_frame(_SETTINGS, _ACK, 0, b""))
        elif kind == _WINDOW:
            self._handle_window_update(stream, int.from_bytes(payload) & 0x7FFFFFFF)
        elif kind == _GOAWAY:
            self.close()

    def _handle_window_update(self, stream: int, increment: int) -> None:
        if stream == 0:
            self._send_window += increment
        elif self._queue and stream == self._queue[0][0]:
            self._stream_send_window += increment

    def _finish_call(self, stream: int, now: float) -> None:
        head = self._heads.pop(stream, b"")
        pending = self._pending.pop(stream, None)
        if pending is None:
            return
        tag, kind = pending
        if not head:
            self.on_reply(tag, "FAILED", now)
        else:
            self.on_reply(tag, OK if kind == PUT or range_response_has_key(head) else MISSING, now)

    def _send_queued(self, out: list[bytes]) -> None:
        """Append DATA frames for queued messages to `out`, as far as both send windows allow.

        Messages are sent in order, so only the first one can be partially sent.
        """
        while self._queue:
            stream, raw = self._queue[0]
            size = min(
                self._send_window,
                self._stream_send_window,
                _FRAME_BYTES,
                len(raw) - self._sent_bytes,
            )
            if size <= 0:
                return
            part = raw[self._sent_bytes : self._sent_bytes + size]
            self._sent_bytes += size
            self._send_window -= size
            self._stream_send_window -= size
            last = self._sent_bytes == len(raw)
            out.append(encode_frame(_DATA, _END_STREAM if last else 0, stream, part))
            if last:
                self._queue.popleft()
                self._sent_bytes, self._stream_send_window = 0, self._initial_stream_window

    def _take_pending_tags(self) -> list[Any]:
        tags = [tag for tag, _ in self._pending.values()]
        self._pending.clear()
        self._queue.clear()
        return tags


CLIENT_CLASSES: Final = {"resp": RespClient, "etcd": EtcdClient}


@asynccontextmanager
async def open_clients(
    protocol: str, addresses: Sequence[str], count: int
) -> AsyncIterator[list[RawClient]]:
    """Open `count` clients, assigned to the addresses round-robin, and close them on exit.

    Args:
        protocol: "resp" or "etcd".
        addresses: Servers as host:port.
        count: Total number of connections.

    Raises:
        OSError: A connection could not be established.
    """
    loop = asyncio.get_running_loop()
    clients: list[RawClient] = []
    client_class: type[RawClient] = CLIENT_CLASSES[protocol]
    try:
        for number in range(count):
            host, _, port = addresses[number % len(addresses)].rpartition(":")
            _, client = await loop.create_connection(client_class, host, int(port))
            clients.append(client)
        yield clients
    finally:
        for client in clients:
            client.close()
        await asyncio.sleep(0)  # the event loop closes aborted sockets in its next iteration
