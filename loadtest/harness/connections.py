"""Minimal clients for DynaKV's gRPC API, etcd's gRPC API and the Redis protocol (RESP).

They use as little CPU as Python allows, so that a benchmark compares servers and not client
libraries. libnghttp2 handles HTTP/2 and hiredis parses RESP. grpcio would use more CPU for a call
than the servers do. A connection never retries a request and never reconnects.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Literal, cast

import grpc
import hiredis

from dynakv import Credentials
from dynakv.client.security import tls
from dynakv.client.security.loader import CredentialLoader, Metadata
from dynakv.transport import http2
from dynakv.v1 import kvstore_pb2 as pb

TIMEOUT_S: Final = 5  # The deadline of a gRPC call.
OK: Final = ""
MISSING: Final = "MISSING"  # A get found no value.
CLOSED: Final = "CLOSED"  # The connection was closed before the response arrived.

# The callback receives OK, MISSING, CLOSED or an error code, such as UNAVAILABLE.
OnResponse = Callable[[str], None]

_WINDOW_BYTES: Final = 1 << 30  # This is so large that flow control never delays a response.
_PREFIX_BYTES: Final = 5  # A gRPC message starts with a compression flag and its length.
_STATUS_NAMES: Final = {b"%d" % code.value[0]: code.name for code in grpc.StatusCode}


@dataclass(frozen=True, slots=True)
class Target:
    """The servers that receive a load."""

    protocol: Literal["grpc", "etcd", "resp"]  # "grpc" is DynaKV's gRPC API.
    addresses: tuple[str, ...]  # Each is host:port.
    keyspace: str = ""  # Only for "grpc". Empty means the default keyspace.
    credentials: Credentials | None = None  # None means neither TLS nor a login.


class Connection(asyncio.Protocol):
    """One TCP connection to a server."""

    def __init__(self) -> None:
        self.is_open = False
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Mark the connection as open."""
        self._transport = cast("asyncio.Transport", transport)
        self.is_open = True

    def send(self, key: bytes, value: bytes | None, on_response: OnResponse) -> None:
        """Send a put, or a get if `value` is None. `on_response` is called exactly once, later.

        The connection must be open.
        """
        raise NotImplementedError

    def close(self) -> None:
        """Close the connection. All pending requests then fail with CLOSED."""
        self.is_open = False
        self._transport.abort()


class RespConnection(Connection):
    """A connection that sends the Redis commands SET and GET."""

    def __init__(self) -> None:
        super().__init__()
        self._reader = hiredis.Reader()
        self._pending: deque[OnResponse] = deque()

    def send(self, key: bytes, value: bytes | None, on_response: OnResponse) -> None:
        """Send a SET, or a GET if `value` is None."""
        self._pending.append(on_response)
        if value is None:
            command = b"*2\r\n$3\r\nGET\r\n$%d\r\n%b\r\n" % (len(key), key)
        else:
            arguments = (len(key), key, len(value), value)
            command = b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % arguments
        self._transport.write(command)

    async def log_in(self, loader: CredentialLoader) -> None:
        """Send AUTH if there is a password or token. Raises PermissionError if it is rejected."""
        given, metadata = loader.credentials, loader.metadata()
        if not metadata:
            return
        token = metadata[0][1].removeprefix("Bearer ")
        arguments = (given.user, given.read_password()) if given.user else (token,)
        outcome: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._pending.append(outcome.set_result)
        words = [word.encode() for word in ("AUTH", *arguments)]
        bulk_strings = b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
        self._transport.write(b"*%d\r\n%b" % (len(words), bulk_strings))
        if await outcome != OK:
            self.close()
            raise PermissionError(f"AUTH failed with {outcome.result()}")

    def data_received(self, data: bytes) -> None:
        """Report every complete reply."""
        self._reader.feed(data)
        while self._pending and (reply := self._reader.gets()) is not False:
            if isinstance(reply, hiredis.ReplyError):
                outcome = str(reply).partition(" ")[0] or "ERR"
            else:
                outcome = MISSING if reply is None else OK
            self._pending.popleft()(outcome)

    def connection_lost(self, _exc: Exception | None) -> None:
        """Fail all pending requests."""
        self.is_open = False
        while self._pending:
            self._pending.popleft()(CLOSED)


@dataclass(slots=True)
class _Call:
    on_response: OnResponse
    is_get: bool
    body: bytes = b""
    status: bytes | None = None


class GrpcConnection(Connection):
    """A connection that makes unary calls of DynaKV's Put and Get, each on its own stream."""

    put_path = b"/dynakv.v1.KVStore/Put"
    get_path = b"/dynakv.v1.KVStore/Get"

    def __init__(
        self, address: str, keyspace: str = "", metadata: Metadata = (), *, is_tls: bool = False
    ) -> None:
        super().__init__()
        self._keyspace = keyspace
        self._put_headers = _request_headers(address, self.put_path, metadata, is_tls=is_tls)
        self._get_headers = _request_headers(address, self.get_path, metadata, is_tls=is_tls)
        self._http2 = http2.Connection(http2.Role.CLIENT)
        self._calls: dict[int, _Call] = {}  # By stream ID.
        self._defer_flush = False

    def encode(self, key: bytes, value: bytes | None) -> bytes:
        """Return the message of a put, or of a get if `value` is None."""
        if value is None:
            return pb.GetRequest(key=key, keyspace=self._keyspace).SerializeToString()
        put = pb.PutRequest(key=key, value=value, skip_old_value=True, keyspace=self._keyspace)
        return put.SerializeToString()

    def has_value(self, message: bytes) -> bool:
        """Return True if the response to a get contains a value."""
        return pb.GetResponse.FromString(message).exists

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the HTTP/2 preface and open the receive windows."""
        super().connection_made(transport)
        self._http2.initiate_connection({http2.Setting.INITIAL_WINDOW_SIZE: _WINDOW_BYTES})
        self._http2.set_local_window_size(_WINDOW_BYTES)
        self._flush()

    def send(self, key: bytes, value: bytes | None, on_response: OnResponse) -> None:
        """Start a call of Put, or of Get if `value` is None."""
        message = self.encode(key, value)
        stream = self._http2.send_request(self._get_headers if value is None else self._put_headers)
        self._http2.send_data(
            stream, len(message).to_bytes(_PREFIX_BYTES) + message, end_stream=True
        )
        self._calls[stream] = _Call(on_response, value is None)
        if not self._defer_flush:
            self._flush()

    def data_received(self, data: bytes) -> None:
        """Report every finished call, and send the calls that follow them with one write."""
        self._defer_flush = True
        self._http2.receive_data(data)
        for event in self._http2.events():
            if type(event) is http2.DataReceived:
                self._calls[event.stream_id].body += event.data
            elif type(event) is http2.StreamClosed:
                call = self._calls.pop(event.stream_id)
                call.on_response(self._outcome(call))
            elif type(event) is http2.TrailersReceived or type(event) is http2.ResponseReceived:
                self._calls[event.stream_id].status = dict(event.headers).get(b"grpc-status")
            elif type(event) is http2.GoAwayReceived or type(event) is http2.ConnectionClosed:
                self.close()
                return
        self._defer_flush = False
        self._flush()

    def connection_lost(self, _exc: Exception | None) -> None:
        """Fail all pending calls."""
        self.is_open = False
        while self._calls:
            self._calls.popitem()[1].on_response(CLOSED)

    def _flush(self) -> None:
        if data := self._http2.data_to_send():
            self._transport.write(data)

    def _outcome(self, call: _Call) -> str:
        if call.status is None:
            return "RESET"
        if call.status != b"0":
            return _STATUS_NAMES.get(call.status, "UNKNOWN")
        if len(call.body) != _PREFIX_BYTES + int.from_bytes(call.body[:_PREFIX_BYTES]):
            return "MALFORMED"
        return MISSING if call.is_get and not self.has_value(call.body[_PREFIX_BYTES:]) else OK


class EtcdConnection(GrpcConnection):
    """A connection that calls etcd's Put and its linearizable Range.

    In etcd's requests, as in DynaKV's, the key is field 1 and the value is field 2. DynaKV's
    message classes can therefore encode them.
    """

    put_path = b"/etcdserverpb.KV/Put"
    get_path = b"/etcdserverpb.KV/Range"

    def encode(self, key: bytes, value: bytes | None) -> bytes:
        """Return a PutRequest, or a RangeRequest if `value` is None."""
        return pb.PutRequest(key=key, value=value).SerializeToString()

    def has_value(self, message: bytes) -> bool:
        """Return True if a RangeResponse has a key-value pair (field 2) after its header."""
        return message[2 + message[1] :].startswith(b"\x12")  # A header is under 128 bytes long.


def _request_headers(
    address: str, path: bytes, metadata: Metadata, *, is_tls: bool
) -> list[tuple[bytes, bytes]]:
    return [
        (b":method", b"POST"),
        (b":scheme", b"https" if is_tls else b"http"),
        (b":path", path),
        (b":authority", address.encode()),
        (b"content-type", b"application/grpc"),
        (b"te", b"trailers"),
        (b"grpc-timeout", b"%dS" % TIMEOUT_S),
        *((name.encode(), value.encode()) for name, value in metadata),
    ]


async def connect(target: Target, address: str) -> Connection:
    """Open a connection to one of the target's addresses. Raises OSError if that fails."""
    loader = None if target.credentials is None else CredentialLoader(target.credentials)
    metadata: Metadata = ()
    context = None
    if loader is not None:
        loader.check_endpoint(address)
        metadata = loader.metadata()
        if loader.credentials.tls:
            context = tls.create_context(loader.credentials)
            context.set_alpn_protocols([] if target.protocol == "resp" else ["h2"])
    connection: Connection
    if target.protocol == "resp":
        connection = RespConnection()
    elif target.protocol == "etcd":
        connection = EtcdConnection(address)
    else:
        connection = GrpcConnection(address, target.keyspace, metadata, is_tls=context is not None)
    host, _, port = address.rpartition(":")
    loop = asyncio.get_running_loop()
    await loop.create_connection(lambda: connection, host.strip("[]"), int(port), ssl=context)
    if loader is not None and isinstance(connection, RespConnection):
        await connection.log_in(loader)
    return connection
