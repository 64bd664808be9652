"""Unary gRPC calls to a peer port that uses TLS.

The channels of grpcio can only verify a host name, but a peer must prove its node ID and cluster
name. `PeerChannel` therefore makes the calls on this package's own HTTP/2 connection. Generated
stubs accept it in place of a grpcio channel, and it raises the same errors.
"""

import asyncio
import base64
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, Self
from urllib.parse import unquote

from grpc import StatusCode
from grpc.aio import AioRpcError, Metadata

from dynakv import limits
from dynakv.core.address import parse_address
from dynakv.security.tls import NodeTls
from dynakv.transport import http2
from dynakv.transport.connection import PEER_KEEPALIVE
from dynakv.transport.tls import connect_to_peer

_CODES: Final = {b"%d" % code.value[0]: code for code in StatusCode}
_DETAILS_KEY: Final = "grpc-status-details-bin"


class PeerChannel:
    """One connection to a peer port, which is opened when a call needs it."""

    def __init__(self, address: str, tls: NodeTls, node_id: str | None = None) -> None:
        """Prepare calls to a host:port. Without `node_id`, any node of the cluster may answer."""
        self._address = address
        self._tls = tls
        self._node_id = node_id
        self._connection: _UnaryConnection | None = None
        self.certified_node = ""  # The node ID in the certificate of the latest connection.
        self._connecting = asyncio.Lock()

    async def __aenter__(self) -> Self:
        """Return the channel."""
        return self

    async def __aexit__(self, *_: object) -> None:
        """Close the channel."""
        await self.close()

    async def close(self) -> None:
        """Close the connection, which fails the unfinished calls."""
        if self._connection is not None:
            self._connection.abort()

    async def connect(self) -> "_UnaryConnection":
        """Return the open connection, or open one. Raises OSError, and has no timeout."""
        async with self._connecting:
            if self._connection is None or self._connection.transport is None:
                self._connection = connection = _UnaryConnection()
                host, port = parse_address(self._address)
                self.certified_node = await connect_to_peer(
                    connection, host, port, self._tls, self._node_id
                )
            return self._connection

    def unary_unary(
        self,
        path: str,
        request_serializer: Callable[[Any], bytes],
        response_deserializer: Callable[[bytes], Any],
        **_: object,
    ) -> Callable[..., Awaitable[Any]]:
        """Return a function that takes a request, a `timeout` in seconds and `metadata`."""

        async def call(
            request: object,
            *,
            timeout: float,  # noqa: ASYNC109
            metadata: Sequence[tuple[str, str]] = (),
        ) -> Any:
            try:
                async with asyncio.timeout(timeout):
                    connection = await self.connect()
                    response = await connection.call(
                        path, request_serializer(request), timeout, metadata
                    )
            except TimeoutError:
                raise _error(StatusCode.DEADLINE_EXCEEDED, "the deadline has passed") from None
            except (OSError, http2.NGH2Error, http2.MessageTooLargeError) as error:
                raise _error(StatusCode.UNAVAILABLE, str(error)) from None
            return response_deserializer(response)

        return call

    def stream_stream(self, *_: object, **__: object) -> None:
        """Return None, because streaming methods are not supported."""

    unary_stream = stream_stream


@dataclass
class _Response:
    """The parts of a response that have arrived."""

    ended: asyncio.Event = field(default_factory=asyncio.Event)
    headers: dict[bytes, bytes] = field(default_factory=dict)
    body: bytearray = field(default_factory=bytearray)


class _UnaryConnection(http2.Http2Protocol):
    """The calling end of a connection with any number of concurrent unary calls."""

    def __init__(self) -> None:
        super().__init__(http2.Connection(http2.Role.CLIENT), PEER_KEEPALIVE, http2.ReadScheduler())
        self._responses: dict[int, _Response] = {}
        self._lost_reason = "the connection was closed"

    async def call(
        self, path: str, request: bytes, timeout_s: float, metadata: Sequence[tuple[str, str]]
    ) -> bytes:
        if self.transport is None:
            raise ConnectionError(self._lost_reason)
        headers = (
            (b":method", b"POST"),
            (b":scheme", b"https"),
            (b":path", path.encode()),
            (b":authority", b"dynakv"),
            (b"content-type", http2.CONTENT_TYPE),
            (b"te", b"trailers"),
            (b"grpc-timeout", b"%dm" % (timeout_s * 1000)),
            *((key.encode(), value.encode()) for key, value in metadata),
        )
        stream_id = self.session.send_request(headers)
        self.session.send_data(stream_id, http2.frame_message(request), end_stream=True)
        response = self._responses[stream_id] = _Response()
        try:
            self.flush()
            await response.ended.wait()
        finally:
            del self._responses[stream_id]
            if not response.ended.is_set():
                with suppress(http2.NGH2Error):
                    self.session.reset_stream(stream_id, http2.ErrorCode.CANCEL)
                self.schedule_flush()
        return self._decode(response)

    def _decode(self, response: _Response) -> bytes:
        headers = response.headers
        code = _CODES.get(headers.get(b"grpc-status", b""))
        if code is StatusCode.OK and (framed := http2.take_message(response.body)):
            return framed[1]
        if code is None or code is StatusCode.OK:
            raise ConnectionError(self._lost_reason)
        details = base64.b64decode(headers.get(_DETAILS_KEY.encode(), b"") + b"==")
        raise _error(code, unquote(headers.get(b"grpc-message", b"")), (_DETAILS_KEY, details))

    def handle_events(self, events: list[http2.Event]) -> None:
        for event in events:
            if isinstance(event, http2.ConnectionClosed):
                self.abort()
            elif (response := self._responses.get(getattr(event, "stream_id", 0))) is None:
                continue
            elif isinstance(event, http2.ResponseReceived | http2.TrailersReceived):
                response.headers.update(event.headers)
            elif isinstance(event, http2.DataReceived):
                response.body += event.data
                if (
                    len(response.body)
                    > limits.transport.MESSAGE_BYTES_MAX + http2.MESSAGE_PREFIX.size
                ):
                    self.abort()
            elif isinstance(event, http2.StreamClosed):
                response.ended.set()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        if exc is not None:
            self._lost_reason = str(exc)
        for response in self._responses.values():
            response.ended.set()


def _error(code: StatusCode, details: str, *trailers: tuple[str, bytes]) -> AioRpcError:
    return AioRpcError(code, Metadata(), Metadata(*trailers), details)
