"""Certificates for tests, and real clusters with TLS, authentication and encryption at rest."""

import base64
import secrets
import ssl
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, Final

import grpc
import grpc.aio

from dynakv.security import ca
from dynakv.security.ca import CertificateFiles
from tests.support.processes import CHANNEL_OPTIONS, Clients, Cluster, NodeProcess

ADMIN: Final = "admin"
ADMIN_PASSWORD: Final = "admin-password-for-tests"
# The settings of a node in the test process that has authentication but no TLS.
AUTH_SETTINGS: Final = {
    "auth.enabled": True,
    "auth.admin_password": ADMIN_PASSWORD,
    "auth.password_memory_kib": 8,
}
HOSTS: Final = ("localhost", "127.0.0.1", "::1")


class Certificates:
    """A new CA and its certificate directory. A second instance serves as a foreign CA."""

    def __init__(self, directory: Path) -> None:
        """Create the CA, and write `ca.crt` and `ca.key`."""
        self.directory = directory
        self.authority = ca.CertificateAuthority.create()
        self.authority.pair.write(ca.ca_files(directory))
        self.ca_file = ca.ca_files(directory).cert_file

    def node(
        self,
        node_id: str,
        *,
        cluster_name: str = "default",
        hosts: Sequence[str] = HOSTS,
        days: float = 365,
    ) -> CertificateFiles:
        """Write or replace a node's certificate. If `days` is negative, it has expired."""
        files = ca.node_files(self.directory, node_id)
        self.authority.issue_node(node_id, hosts, cluster_name, days).write(files)
        return files

    def client(self, user: str, *, days: float = 365) -> CertificateFiles:
        """Write or replace a user's certificate. If `days` is negative, it has expired."""
        files = ca.client_files(self.directory, user)
        self.authority.issue_client(user, days).write(files)
        return files

    def ssl_context(self, own: CertificateFiles | None = None) -> ssl.SSLContext:
        """Return a client's context that trusts this CA and presents the certificate `own`."""
        context = ssl.create_default_context(cafile=self.ca_file)
        if own is not None:
            context.load_cert_chain(own.cert_file, own.key_file)
        return context

    def grpc_credentials(self, own: CertificateFiles | None = None) -> grpc.ChannelCredentials:
        """Return the equivalent of `ssl_context` for a grpcio channel."""
        pair = () if own is None else (own.key_file.read_bytes(), own.cert_file.read_bytes())
        return grpc.ssl_channel_credentials(self.ca_file.read_bytes(), *pair)


def basic(user: str = ADMIN, password: str = ADMIN_PASSWORD) -> str:
    """Return the value of an `authorization` header with a user name and a password."""
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def write_secret(path: Path, text: str) -> Path:
    """Write a file that only its owner can read, and return its path."""
    path.touch(0o600)
    path.write_text(text + "\n")
    return path


class _AdminPassword(grpc.aio.UnaryUnaryClientInterceptor):
    """Adds the admin's password to unary calls that have no metadata."""

    async def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        metadata = details.metadata or grpc.aio.Metadata(("authorization", basic()))
        return await continuation(details._replace(metadata=metadata), request)


class SecureCluster(Cluster):
    """A cluster whose nodes, including those that join later, have security settings.

    The settings are in each node's `env`. `Clients` and `run_admin` act as the admin: with TLS by
    its certificate, and otherwise by its password.
    """

    def __init__(
        self,
        directory: Path,
        count: int = 3,
        *,
        tls: bool = True,
        auth: bool = True,
        encryption: bool = False,
        http: bool = False,
        redis: bool = False,
    ) -> None:
        """Write the certificates and secrets, and configure the nodes without starting them."""
        super().__init__(directory, count, http=http)
        self.tls, self.auth, self.encryption, self._redis = tls, auth, encryption, redis
        self.certificates = Certificates(directory / "certs")
        self.admin_certificate = self.certificates.client(ADMIN)
        self.admin_password_file = write_secret(directory / "admin.password", ADMIN_PASSWORD)
        self.master_key_file = write_secret(directory / "master.key", secrets.token_hex(32))
        if tls:
            self.client_env = {
                "DYNAKV_CA_FILE": str(self.certificates.ca_file),
                "DYNAKV_CERT_FILE": str(self.admin_certificate.cert_file),
                "DYNAKV_KEY_FILE": str(self.admin_certificate.key_file),
            }
        elif auth:
            self.client_env = {"DYNAKV_USER": ADMIN, "DYNAKV_PASSWORD": ADMIN_PASSWORD}
        for node in self.nodes:
            self._configure(node)

    def add_joining_node(self, node_id: str, *extra: str, via: int = 0) -> NodeProcess:
        """Add a node with its own certificate, without starting it."""
        node = super().add_joining_node(node_id, *extra, via=via)
        self._configure(node)
        return node

    def audit_file(self, node: NodeProcess) -> Path:
        """Return the path of a node's audit log, which exists if authentication is on."""
        return self.directory / f"{node.node_id}.audit.jsonl"

    def open_channel(self, node: NodeProcess) -> grpc.aio.Channel:
        """Open a channel on which calls are made as the admin."""
        if self.tls:
            credentials = self.certificates.grpc_credentials(self.admin_certificate)
            return grpc.aio.secure_channel(node.client, credentials, CHANNEL_OPTIONS)
        interceptors: Any = [_AdminPassword()] if self.auth else None
        return grpc.aio.insecure_channel(node.client, CHANNEL_OPTIONS, interceptors=interceptors)

    def _configure(self, node: NodeProcess) -> None:
        settings: dict[str, object] = {}
        if self.tls:
            files = self.certificates.node(node.node_id)
            settings["TLS__CA_FILE"] = self.certificates.ca_file
            settings["TLS__CERT_FILE"] = files.cert_file
            settings["TLS__KEY_FILE"] = files.key_file
        if self.auth:
            settings["AUTH__ENABLED"] = "true"
            settings["AUTH__ADMIN_PASSWORD_FILE"] = self.admin_password_file
            settings["AUDIT__FILE"] = self.audit_file(node)
            settings["AUTH__PASSWORD_MEMORY_KIB"] = 8
            settings["AUTH__PASSWORD_ITERATIONS"] = 1
        if self.encryption:
            settings["ENCRYPTION__MASTER_KEY_FILE"] = self.master_key_file
        if self._redis:
            settings["LISTEN__REDIS"] = node.redis
        node.env |= {f"DYNAKV__{name}": str(value) for name, value in settings.items()}


@contextmanager
def unstarted_secure_cluster(
    directory: Path, count: int = 3, **features: bool
) -> Iterator[SecureCluster]:
    """Yield a `SecureCluster` that has not been started. Kill its nodes when the block ends."""
    cluster = SecureCluster(directory, count, **features)
    try:
        with cluster.logs_on_failure():
            yield cluster
    finally:
        cluster.close()


@asynccontextmanager
async def running_secure_cluster(
    directory: Path, count: int = 3, env: Mapping[str, str] | None = None, **features: bool
) -> AsyncIterator[tuple[SecureCluster, Clients]]:
    """Start a `SecureCluster`, wait until the admin can write, and yield it with its clients."""
    with unstarted_secure_cluster(directory, count, **features) as cluster:
        await cluster.start(env)
        async with Clients(cluster) as clients:
            await clients.wait_readable()
            await clients.wait_writable()
            yield cluster, clients
