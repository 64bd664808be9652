"""The TLS files of a client, and the diagnosis of a connection that failed because of TLS.

gRPC reports neither an unusable file nor the reason for a failed handshake in a usable form, so
this module repeats both steps with Python's `ssl` module.
"""

import asyncio
import contextlib
import os
import ssl
from typing import Final

import grpc
from msgspec import Struct

from dynakv.client.security.credentials import Credentials, describe_field, read_file
from dynakv.core import address
from dynakv.errors import UsageError

PEM_BYTES_MAX: Final = 4 << 20  # The largest file of certificates or keys.
DIAGNOSIS_TIMEOUT_MS: Final = 1_000
_CLOSE_TIMEOUT_MS: Final = 100

# The client's connection preface of HTTP/2 and an empty SETTINGS frame (RFC 9113, section 3.4).
_HTTP2_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
_HOST_MISMATCH_CODES: Final = (62, 64)  # X509_V_ERR_HOSTNAME_MISMATCH and IP_ADDRESS_MISMATCH.


class TlsFiles(Struct, frozen=True):
    """The contents of a client's PEM files. A file that is not configured is None."""

    authorities: bytes | None
    certificate: bytes | None
    key: bytes | None

    def __repr__(self) -> str:
        """Leave out the private key."""
        return "TlsFiles(...)"

    def to_grpc(self) -> grpc.ChannelCredentials:
        """Return the credentials for a gRPC channel."""
        return grpc.ssl_channel_credentials(self.authorities, self.key, self.certificate)


def read_files(credentials: Credentials) -> TlsFiles:
    """Read the PEM files without checking them. Raise UsageError if one is unreadable."""
    # Without a file, gRPC would trust the CAs in its own package instead of the system's.
    ca_file = credentials.ca_file or ssl.get_default_verify_paths().cafile
    paths = {
        "ca_file": ca_file,
        "cert_file": credentials.cert_file,
        "key_file": credentials.key_file,
    }
    return TlsFiles(
        *(
            read_file(path, describe_field(name), PEM_BYTES_MAX) if path else None
            for name, path in paths.items()
        )
    )


def create_context(credentials: Credentials) -> ssl.SSLContext:
    """Return a context with the TLS files of resolved credentials.

    Raises:
        UsageError: A file is not valid, or the key does not belong to the certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        if credentials.ca_file:
            context.load_verify_locations(credentials.ca_file)
        else:
            context.load_default_certs()
    except OSError:
        path = os.fspath(credentials.ca_file or "")
        raise UsageError(f"{describe_field('ca_file')}: {path!r} has no PEM certificate") from None
    if credentials.cert_file and credentials.key_file:
        try:
            # With an empty password, OpenSSL rejects an encrypted key instead of prompting.
            context.load_cert_chain(credentials.cert_file, credentials.key_file, password="")
        except OSError:
            raise UsageError(
                f"{describe_field('cert_file')} and {describe_field('key_file')}: "
                f"{os.fspath(credentials.cert_file)!r} must be a PEM certificate, and "
                f"{os.fspath(credentials.key_file)!r} must be its unencrypted private key"
            ) from None
    return context


async def diagnose(endpoint: str, credentials: Credentials) -> str:
    """Connect to an endpoint with TLS, and describe the TLS mistake that this reveals.

    The result is empty if there is no such mistake, for example because the node is down. No
    password or token is sent.
    """
    host, port = address.parse_address(endpoint)
    try:
        async with asyncio.timeout(DIAGNOSIS_TIMEOUT_MS / 1000):
            reader, writer = await asyncio.open_connection(host, port)
            transport = writer.transport
            try:
                if credentials.tls:
                    return await _diagnose_tls_client(reader, writer, host, credentials)
                return await _diagnose_plaintext_client(writer)
            finally:
                writer.transport.abort()
                transport.abort()
                # asyncio logs the error of a failed handshake with a traceback unless it is read.
                # If the handshake was interrupted, the stream never reports that it is closed.
                with contextlib.suppress(OSError):
                    await asyncio.wait_for(writer.wait_closed(), _CLOSE_TIMEOUT_MS / 1000)
    except (OSError, UsageError):
        return ""


async def _diagnose_plaintext_client(writer: asyncio.StreamWriter) -> str:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # Nothing is sent.
    await writer.start_tls(context)
    return f"the node uses TLS, but the client does not; set {describe_field('ca_file')}"


async def _diagnose_tls_client(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, host: str, credentials: Credentials
) -> str:
    context = create_context(credentials)
    context.set_alpn_protocols(["h2"])
    try:
        await writer.start_tls(context, server_hostname=host)
    except ssl.SSLCertVerificationError as error:
        advice = (
            "connect by a name or address that the certificate lists"
            if error.verify_code in _HOST_MISMATCH_CODES
            else f"check the certificate and {describe_field('ca_file')}"
        )
        return f"the node's certificate was rejected: {error.verify_message.rstrip('.')}; {advice}"
    except OSError:
        return "the TLS handshake failed; check that the node uses TLS"
    # In TLS 1.3, the server checks the client's certificate after the client's handshake has ended.
    try:
        writer.write(_HTTP2_PREFACE)
        if await reader.read(1):
            return ""
    except OSError:
        pass
    advice = (
        f"{describe_field('cert_file')} has not expired and is from the node's CA"
        if credentials.cert_file
        else f"the node accepts clients without {describe_field('cert_file')}"
    )
    return (
        "the node closed the connection after the TLS handshake; "
        f"check that this is its client port, and that {advice}"
    )
