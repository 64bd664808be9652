"""A node's TLS certificates: loading, reloading, and the identities that certificates state.

A node certificate has the URI SAN `dynakv://CLUSTER/node/ID`. Peers identify each other by that
URI and not by host name, so they can connect through proxies and change their addresses. Any other
certificate is a client certificate, whose common name is the user.

New files replace the current certificates only after a handshake of the node with itself has
succeeded. A reload affects only new connections.
"""

import asyncio
import math
import re
import ssl
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import unquote

import structlog

from dynakv import limits
from dynakv.errors import UsageError
from dynakv.node.state.problems import Problem, ProblemKind
from dynakv.node.status import TlsStatus
from dynakv.security.credentials import CertificateCredentials

if TYPE_CHECKING:
    from cryptography import x509

_NODE_URI: Final = re.compile(r"dynakv://([^/]+)/node/([^/]+)")
# With TLS 1.2, only the ciphers with forward secrecy and authenticated encryption.
_CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
_HANDSHAKE_FLIGHTS: Final = 4  # A handshake has ended after this many turns of each side.

log = structlog.get_logger()


class CertificateIdentity(NamedTuple):
    """The owner of a certificate. At most one of `user` and `node_id` is not empty."""

    user: str = ""
    cluster: str = ""
    node_id: str = ""
    expires_ms: int = 0  # A Unix time.

    @property
    def credentials(self) -> CertificateCredentials | None:
        """The credentials of a client certificate, or None for any other certificate."""
        return CertificateCredentials(self.user, self.expires_ms) if self.user else None


@lru_cache(limits.listeners.TLS_IDENTITIES_CACHED_MAX)
def identify(der: bytes) -> CertificateIdentity:
    """Return the owner of a DER certificate, which this function does not verify.

    A certificate that is malformed, or that names several nodes or users, has no owner.
    """
    from cryptography import x509

    try:
        certificate = x509.load_der_x509_certificate(der)
        names = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
        uris = [
            uri
            for extension in certificate.extensions
            if isinstance(extension.value, x509.SubjectAlternativeName)
            for uri in extension.value.get_values_for_type(x509.UniformResourceIdentifier)
            if uri.lower().startswith("dynakv:")
        ]
    except (
        ValueError,
        x509.DuplicateExtension,
        x509.InvalidVersion,
        x509.UnsupportedGeneralNameType,
    ):
        return CertificateIdentity()
    expires_ms = _expires_ms(certificate)
    if len(uris) == 1 and (match := _NODE_URI.fullmatch(uris[0])):
        return CertificateIdentity("", unquote(match[1]), match[2], expires_ms)
    user = str(names[0].value) if len(names) == 1 and not uris else ""
    return CertificateIdentity(user, expires_ms=expires_ms)


def certificate_of_grpc_call(
    auth_context: Mapping[str, Iterable[bytes]],
) -> CertificateCredentials | None:
    """Return the verified client certificate in the `auth_context()` of a grpcio call, if any."""
    for pem in auth_context.get("x509_pem_cert", ()):
        return identify(ssl.PEM_cert_to_DER_cert(pem.decode())).credentials
    return None


def describe_tls_error(error: OSError) -> str:
    """Return the reason of a TLS failure without OpenSSL's source locations."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the certificate is invalid: {error.verify_message}"
    reason = getattr(error, "reason", None)
    if reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
        return "the other side does not use TLS"
    return reason.lower().replace("_", " ") if reason else str(error)


class TlsFiles(NamedTuple):
    """The paths of a node's PEM files."""

    ca_file: Path
    cert_file: Path
    key_file: Path


class Certificates:
    """One verified version of a node's files, with the TLS contexts that use it.

    Attributes:
        client_listeners: The contexts of the client listeners, by ALPN protocol ("" for none).
        peer_listener: The context of the peer port.
        peer_dialer: The context of this node's connections to its peers.
    """

    def __init__(self, files: TlsFiles, *, require_client_certificate: bool) -> None:
        """Load and verify the files, or raise `UsageError`."""
        self._files = files
        self.contents = self.ca_pem, self.cert_pem, self.key_pem = _read(files)
        authorities = _parse(self.ca_pem, f"tls.ca_file {files.ca_file}")
        chain = _parse(self.cert_pem, f"tls.cert_file {files.cert_file}")
        clients = ssl.CERT_REQUIRED if require_client_certificate else ssl.CERT_OPTIONAL
        try:
            self.client_listeners = {
                alpn: self._create_context(ssl.PROTOCOL_TLS_SERVER, alpn, clients)
                for alpn in ("h2", "http/1.1", "")
            }
            self.peer_listener = self._create_context(ssl.PROTOCOL_TLS_SERVER, "h2")
            self.peer_dialer = self._create_context(ssl.PROTOCOL_TLS_CLIENT, "h2")
        except OSError as error:
            raise UsageError(
                f"tls.key_file {files.key_file} must hold the unencrypted PEM key of tls.cert_file"
                f" {files.cert_file}: {describe_tls_error(error)}"
            ) from None
        self.peer_listener.minimum_version = ssl.TLSVersion.TLSv1_3
        self.peer_dialer.minimum_version = ssl.TLSVersion.TLSv1_3
        if _read(files) != self.contents:  # OpenSSL has read the files by itself.
            raise UsageError("the files of [tls] changed while they were being read")
        self.identity = identify(self._connect_to_self())
        self.lifetime_ms = self.identity.expires_ms - _to_ms(chain[0].not_valid_before_utc)
        self.ca_expires_ms, self.ca_lifetime_ms = _first_issuer_expiry(chain, authorities)

    def _create_context(
        self, protocol: int, alpn: str, verify_mode: ssl.VerifyMode = ssl.CERT_REQUIRED
    ) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers(_CIPHERS)
        context.check_hostname = False
        context.verify_mode = verify_mode
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # The CA may be an intermediate one.
        # A resumed session would skip the verification of the certificate.
        context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0
        if alpn:
            context.set_alpn_protocols([alpn])
        context.load_verify_locations(self._files.ca_file)
        # Without a password, OpenSSL would ask for one on the terminal.
        context.load_cert_chain(self._files.cert_file, self._files.key_file, password=b"")
        return context

    def _connect_to_self(self) -> bytes:
        """Verify the certificate in both roles, as the peers will, and return it as DER."""
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = self.peer_dialer.wrap_bio(to_client, to_server)
        server = self.peer_listener.wrap_bio(to_server, to_client, server_side=True)
        try:
            for side in (client, server) * _HANDSHAKE_FLIGHTS:
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
        except ssl.SSLError as error:
            raise UsageError(
                f"tls.cert_file {self._files.cert_file} cannot be used, because"
                f" {describe_tls_error(error)}. It must be valid now, be signed by a CA in"
                f" tls.ca_file {self._files.ca_file}, and allow both serverAuth and clientAuth"
            ) from None
        return server.getpeercert(binary_form=True) or b""


class NodeTls:
    """The current certificates of a node. Use it only in the node's event loop.

    Attributes:
        current: The certificates for new connections. A reload replaces this object.
        cluster: The cluster name in this node's certificate, which all peers must have too.
    """

    def __init__(
        self,
        files: TlsFiles,
        node_id: str,
        cluster: str = "",
        *,
        require_client_certificate: bool = False,
        revoked_nodes: Collection[str] = (),
    ) -> None:
        """Load the files of the node `node_id`. If `cluster` is empty, any name is accepted.

        No certificate for a node ID in `revoked_nodes` is accepted from a peer.

        Raises:
            UsageError: A file is unusable, or the certificate belongs to another node or cluster.
        """
        self._files = files
        self._node_id = node_id
        self._revoked_nodes = revoked_nodes
        self.cluster = cluster
        self.require_client_certificate = require_client_certificate
        self.current = self._load()
        self.cluster = self.current.identity.cluster
        self._reload_requested = asyncio.Event()
        self._reload_error = ""
        self._failed_handshakes = 0
        self._failure_logged_s: dict[str, float] = {}

    def _load(self) -> Certificates:
        loaded = Certificates(
            self._files, require_client_certificate=self.require_client_certificate
        )
        if reason := self.check_peer(loaded.identity, self._node_id):
            raise UsageError(
                f"tls.cert_file {self._files.cert_file} cannot be used, because {reason}. It needs"
                f" the URI SAN dynakv://{self.cluster or 'CLUSTER'}/node/{self._node_id}, which"
                " `dynakv cert create-node` adds"
            )
        return loaded

    def check_peer(self, identity: CertificateIdentity, node_id: str | None = None) -> str:
        """Return "" for a node of this cluster, and otherwise the reason for its rejection.

        If `node_id` is given, the certificate must be that node's.
        """
        if not identity.node_id:
            return "the certificate is not a node certificate"
        if self.cluster not in ("", identity.cluster):
            return f"the certificate is for cluster {identity.cluster!r}, not {self.cluster!r}"
        if node_id not in (None, identity.node_id):
            return f"the certificate is for node {identity.node_id!r}, not {node_id!r}"
        if identity.node_id in self._revoked_nodes:
            return f"node {identity.node_id!r} is listed in tls.revoked_nodes"
        return ""

    def request_reload(self) -> None:
        """Make `watch` check the files now."""
        self._reload_requested.set()

    async def watch(self) -> None:
        """Reload the files whenever they differ from the current ones, until cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(limits.listeners.TLS_RELOAD_INTERVAL_MS / 1000):
                    await self._reload_requested.wait()
            self._reload_requested.clear()
            await self.reload()

    async def reload(self) -> None:
        """Use the files if they have changed. If they are unusable, keep the current ones."""
        try:
            loaded = await asyncio.to_thread(self._load_if_changed)
        except UsageError as error:
            if str(error) != self._reload_error:
                log.warning("certificate_reload_failed", reason=str(error))
            self._reload_error = str(error)
            return
        self._reload_error = ""
        if loaded is not self.current:
            self.current = loaded
            log.info("certificate_reloaded", expires=_format_time(loaded.identity.expires_ms))

    def _load_if_changed(self) -> Certificates:
        return self.current if _read(self._files) == self.current.contents else self._load()

    def report_failure(self, connection: str, address: str, reason: str) -> None:
        """Count a failed handshake, and log it unless one was logged recently.

        Args:
            connection: One of a few fixed descriptions, such as "from peers". Each has its own
                rate limit, so that clients cannot hide the failures between nodes.
            address: The host:port of the other side.
            reason: The cause of the failure.
        """
        self._failed_handshakes += 1
        now_s = time.monotonic()
        logged_s = self._failure_logged_s.get(connection, -math.inf)
        if now_s - logged_s >= limits.listeners.TLS_FAILURE_LOG_INTERVAL_MS / 1000:
            self._failure_logged_s[connection] = now_s
            log.warning(
                "tls_handshake_failed", connection=connection, address=address, reason=reason
            )

    def status(self) -> TlsStatus:
        """Return the expiry times and the failures."""
        return TlsStatus(
            certificate_expires_ms=self.current.identity.expires_ms,
            ca_expires_ms=self.current.ca_expires_ms,
            failed_handshakes=self._failed_handshakes,
        )

    def find_problems(self, wall_ms: int) -> Iterator[Problem]:
        """Yield a problem for unusable files, and for each certificate that expires soon."""
        current, bounds = self.current, limits.listeners
        for name, expires_ms, lifetime_ms in (
            ("certificate", current.identity.expires_ms, current.lifetime_ms),
            ("CA certificate", current.ca_expires_ms, current.ca_lifetime_ms),
        ):
            warning_ms = min(bounds.TLS_EXPIRY_WARNING_MS, lifetime_ms // bounds.TLS_EXPIRY_DIVISOR)
            if expires_ms - wall_ms < warning_ms:
                verb = "expires" if wall_ms < expires_ms else "expired"
                message = f"has a {name} that {verb} at {_format_time(expires_ms)}: replace it"
                yield Problem(ProblemKind.CERTIFICATE_EXPIRING, message)
        if self._reload_error:
            message = f"still uses its previous certificate: {self._reload_error}"
            yield Problem(ProblemKind.CERTIFICATE_RELOAD_FAILED, message)


def _read(files: TlsFiles) -> tuple[bytes, ...]:
    contents = []
    for name, path in zip(files._fields, files, strict=True):
        try:
            contents.append(path.read_bytes())
        except OSError as error:
            raise UsageError(f"cannot read tls.{name} {path}: {error.strerror}") from None
    return tuple(contents)


def _parse(pem: bytes, setting: str) -> "list[x509.Certificate]":
    from cryptography import x509

    try:
        return x509.load_pem_x509_certificates(pem)
    except (ValueError, x509.InvalidVersion):
        raise UsageError(f"{setting} must hold one or more certificates in PEM format") from None


def _first_issuer_expiry(
    chain: "list[x509.Certificate]", authorities: "list[x509.Certificate]"
) -> tuple[int, int]:
    """Return the expiry and the lifetime of the first CA above `chain[0]` to expire.

    The other CAs in the file are ignored, because it may still hold one that was replaced.
    """
    newest = {ca.subject: ca for ca in sorted([*chain[1:], *authorities], key=_expires_ms)}
    path = [chain[0]]
    while (issuer := newest.pop(path[-1].issuer, None)) is not None:
        path.append(issuer)
    first = min(path[1:] or path, key=_expires_ms)
    return _expires_ms(first), _expires_ms(first) - _to_ms(first.not_valid_before_utc)


def _expires_ms(certificate: "x509.Certificate") -> int:
    return _to_ms(certificate.not_valid_after_utc)


def _to_ms(moment: datetime) -> int:
    return int(moment.timestamp()) * 1000


def _format_time(unix_ms: int) -> str:
    return datetime.fromtimestamp(unix_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
