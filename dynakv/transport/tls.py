"""TLS between a socket and an asyncio protocol. OpenSSL implements TLS itself.

The TLS transports of asyncio and uvloop do not fit the protocols of a node. They cannot half-close
a connection, they hold 256 KiB or more per connection outside the memory budget, and they hide the
socket's write buffer, on which the flow control of all listeners relies. `TlsTransport` queues
nothing, so a protocol sees the same behavior with and without TLS.
"""

import asyncio
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, cast

from dynakv import limits
from dynakv.core.address import format_address, parse_address
from dynakv.security.tls import CertificateIdentity, NodeTls, describe_tls_error, identify

_RECORD_BYTES_MAX: Final = 16_384  # The plaintext of one TLS record (RFC 8446, section 5.1).
_STEP_BYTES: Final = limits.listeners.TLS_STEP_BYTES


class HandshakeError(OSError):
    """A TLS handshake failed, or its certificate does not belong to the expected caller."""


class TlsTransport(asyncio.Protocol, asyncio.Transport):
    """The protocol of a socket, and the transport of the protocol that runs inside TLS."""

    def __init__(
        self,
        context: ssl.SSLContext,
        accept: Callable[[CertificateIdentity | None], asyncio.Protocol],
        on_failure: Callable[[str, str], None],
    ) -> None:
        """Prepare the server's or the client's side, depending on `context`.

        Args:
            context: The certificates and the verification rules.
            accept: Called after the handshake with the owner of the other side's certificate, if
                it sent one. It returns the inner protocol, or raises `HandshakeError`.
            on_failure: Called instead if the connection ends before that, with the other side's
                address and the reason. The reason is empty if the socket was just closed.
        """
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(
            self._incoming, self._outgoing, server_side=context.protocol == ssl.PROTOCOL_TLS_SERVER
        )
        self._accept = accept
        self._on_failure = on_failure
        self._socket: asyncio.Transport
        self._protocol: asyncio.Protocol | None = None  # Set after the handshake.
        self._address = ""
        self._failure = ""
        self._reading_paused = False
        self._input_ended = False
        self._eof_pending = False  # close_notify has arrived, and the protocol has not been told.
        self._output_ended = False

    # --- The socket's events -----------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the handshake."""
        self._socket = cast("asyncio.Transport", transport)
        if peer := transport.get_extra_info("peername"):
            self._address = format_address(peer[0], peer[1])
        self._continue_handshake()

    def data_received(self, data: bytes) -> None:
        """Decrypt the complete records, and pass their contents on in one piece."""
        if self._input_ended or self._output_ended:
            return
        parts: list[bytes] = []
        try:
            for start in range(0, len(data), _STEP_BYTES):
                self._incoming.write(data[start : start + _STEP_BYTES])
                if self._protocol is not None or self._continue_handshake():
                    self._decrypt(parts)
                elif self._failure:
                    return
        except ssl.SSLZeroReturnError:
            self._deliver(parts)
            self._input_ended = self._eof_pending = True
            self._deliver_eof()
        except ssl.SSLError as error:
            # In TLS 1.3, a client learns only now that the server has rejected its certificate.
            self._fail(describe_tls_error(error))
        else:
            self._deliver(parts)

    def _decrypt(self, parts: list[bytes]) -> None:
        try:
            while self._incoming.pending:
                if not (part := self._session.read(_RECORD_BYTES_MAX)):
                    raise ssl.SSLZeroReturnError
                parts.append(part)
        except ssl.SSLWantReadError:
            pass  # OpenSSL keeps the start of an incomplete record.

    def _deliver(self, parts: list[bytes]) -> None:
        if self._outgoing.pending:  # For example, the answer to a key update.
            self._flush()
        if parts and self._protocol is not None and not self._socket.is_closing():
            self._protocol.data_received(b"".join(parts))

    def _deliver_eof(self) -> None:
        """Report a close_notify, unless the protocol has paused to work on earlier input."""
        if self._eof_pending and not self._reading_paused and not self._socket.is_closing():
            self._eof_pending = False
            if self._protocol is None or not self._protocol.eof_received():
                self.close()

    def _continue_handshake(self) -> bool:
        """Return True if the handshake has succeeded and the inner protocol has started."""
        try:
            self._session.do_handshake()
            der = self._session.getpeercert(binary_form=True)
            identity = identify(der) if der else None
            # TLS 1.2 can resume a session without verifying its certificate again.
            if identity is not None and identity.expires_ms < (time.time() - 1) * 1000:
                raise HandshakeError("the certificate has expired or is malformed")
            self._protocol = self._accept(identity)
        except ssl.SSLWantReadError:
            self._flush()
            return False
        except OSError as error:
            self._fail(describe_tls_error(error))
            return False
        self._flush()
        self._protocol.connection_made(self)
        return True

    def _fail(self, reason: str) -> None:
        self._failure, self._input_ended = reason, True
        self._flush()  # The alert tells the other side the reason.
        self._socket.abort()

    def eof_received(self) -> bool | None:
        """Report the end of the input once, whether TLS or TCP has signaled it first."""
        if self._input_ended:
            return True
        self._input_ended = True
        return self._protocol is not None and self._protocol.eof_received()

    def pause_writing(self) -> None:
        """Pass the event on."""
        if self._protocol is not None:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Pass the event on."""
        if self._protocol is not None:
            self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """Pass the event on, or report that the handshake has failed."""
        protocol, self._protocol = self._protocol, None
        if protocol is None:
            self._on_failure(self._address, self._failure)
        else:
            protocol.connection_lost(HandshakeError(self._failure) if self._failure else exc)

    # --- The inner protocol's calls ----------------------------------------------------------

    def write(self, data: "bytes | bytearray | memoryview[Any]") -> None:
        """Encrypt the bytes and write them to the socket."""
        if self._output_ended or self._socket.is_closing() or not data:
            return
        session, outgoing = self._session, self._outgoing
        try:
            if len(data) <= _STEP_BYTES:
                session.write(data)
                self._socket.write(outgoing.read())
                return
            view, records = memoryview(data), []
            for start in range(0, len(view), _STEP_BYTES):
                session.write(view[start : start + _STEP_BYTES])
                records.append(outgoing.read())
            self._socket.write(b"".join(records))
        except ssl.SSLError as error:
            # OpenSSL cannot write after the other side has sent a part of a handshake message. The
            # caller may be answering other connections too, so it must not get an exception.
            self._fail(describe_tls_error(error))

    def _flush(self) -> None:
        output = self._outgoing.read()
        if output and not self._socket.is_closing():
            self._socket.write(output)
            # A client that requests key updates without reading must not fill the memory.
            if self._socket.get_write_buffer_size() > limits.listeners.TLS_UNREAD_BYTES_MAX:
                self._socket.abort()

    def _end_output(self) -> None:
        if not self._output_ended and not self._socket.is_closing():
            self._output_ended = True
            with suppress(ssl.SSLError):  # The other side's close_notify is not awaited.
                self._session.unwrap()
            self._socket.write(self._outgoing.read())

    def can_write_eof(self) -> bool:
        """Return True."""
        return True

    def write_eof(self) -> None:
        """End the output. All further input is discarded, except for its end."""
        self._end_output()
        if self._input_ended:
            self._socket.close()
        elif not self._socket.is_closing():
            self._socket.write_eof()

    def close(self) -> None:
        """Close the connection after the buffered output has been sent."""
        self._end_output()
        self._socket.close()

    def abort(self) -> None:
        """Close the connection immediately."""
        self._socket.abort()

    def is_closing(self) -> bool:
        """Return True if the socket is closing or closed."""
        return self._socket.is_closing()

    def pause_reading(self) -> None:
        """Stop reading from the socket."""
        self._reading_paused = True
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        """Read from the socket again."""
        self._reading_paused = False
        self._socket.resume_reading()
        if self._eof_pending:
            asyncio.get_running_loop().call_soon(self._deliver_eof)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the limits of the socket's write buffer, in encrypted bytes."""
        self._socket.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return the number of encrypted bytes that the socket has not taken yet."""
        return self._socket.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return "ssl_object", or a property of the socket."""
        return self._session if name == "ssl_object" else self._socket.get_extra_info(name, default)


async def connect_to_peer(
    protocol: asyncio.Protocol, host: str, port: int, tls: NodeTls | None, node_id: str | None
) -> str:
    """Connect a protocol to a peer port. Nothing is sent before the peer has been verified.

    Args:
        protocol: The protocol to connect.
        host: The peer's host.
        port: The peer's port.
        tls: This node's certificates, or None to connect without TLS.
        node_id: The node that must answer, or None for any node of the cluster.

    Returns:
        The node ID in the peer's certificate, or "" without TLS.

    Raises:
        OSError: The connection or the handshake failed. There is no timeout.
    """
    if tls is None:
        await asyncio.get_running_loop().create_connection(lambda: protocol, host, port)
        return ""
    peer = CertificateIdentity()

    def accept(identity: CertificateIdentity | None) -> asyncio.Protocol:
        nonlocal peer
        peer = identity or peer
        if reason := tls.check_peer(peer, node_id):
            raise HandshakeError(reason)
        return protocol

    if reason := await _dial(host, port, tls.current.peer_dialer, accept):
        tls.report_failure("to peers", format_address(host, port), reason)
        raise HandshakeError(reason)
    return peer.node_id


async def probe_node_id(address: str, timeout_s: float) -> str:
    """Return the node ID that a TLS peer port claims to have, or "" if there is no such port.

    This needs no certificate and verifies nothing, so it only shows that a node may be running.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    node_ids = [""]

    def accept(identity: CertificateIdentity | None) -> asyncio.Protocol:
        node_ids.append(identity.node_id if identity else "")
        raise HandshakeError("the probe is complete")

    with suppress(OSError):
        async with asyncio.timeout(timeout_s):
            await _dial(*parse_address(address), context, accept)
    return node_ids[-1]


async def _dial(
    host: str,
    port: int,
    context: ssl.SSLContext,
    accept: Callable[[CertificateIdentity | None], asyncio.Protocol],
) -> str:
    """Connect and wait for the handshake. Return the reason why it has failed, or ""."""
    loop = asyncio.get_running_loop()
    outcome: asyncio.Future[str] = loop.create_future()

    def finish(identity: CertificateIdentity | None) -> asyncio.Protocol:
        if outcome.done():
            raise HandshakeError("the connection is no longer needed")
        protocol = accept(identity)
        outcome.set_result("")
        return protocol

    def fail(_: str, reason: str) -> None:
        if not outcome.done():
            outcome.set_result(reason or "the other side closed the connection; it may not use TLS")

    socket, _ = await loop.create_connection(
        lambda: TlsTransport(context, finish, fail), host, port
    )
    try:
        return await outcome
    except asyncio.CancelledError:
        socket.abort()
        raise
