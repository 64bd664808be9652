"""The settings for TLS, authentication, the audit log and encryption at rest."""

from pathlib import Path
from typing import Annotated, Literal

from pydantic import BeforeValidator, Field, SecretStr
from pydantic_settings import NoDecode

from dynakv import limits
from dynakv.security.passwords import PasswordCost, read_secret_file
from dynakv.security.tls import NodeTls, TlsFiles
from dynakv.server.config import validators
from dynakv.server.config.section import Int, Section

# Only asymmetric algorithms are allowed, because the keys in a JWK Set are public.
JwtAlgorithm = Literal[
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"
]


class TlsSection(Section):
    """The `[tls]` table. If `cert_file` is set, every listener and peer connection uses TLS."""

    # A directory from `dynakv cert`. It supplies the three files below unless they are set.
    certs_dir: Path | None = None
    # A PEM file with the CAs that sign the certificates of nodes and clients.
    ca_file: Path | None = None
    # A PEM file with this node's certificate.
    cert_file: Path | None = None
    # A PEM file with the private key of that certificate.
    key_file: Path | None = None
    # Reject clients that have no certificate. Peers always need one.
    require_client_certificate: bool = False
    # The IDs of removed or compromised nodes, whose certificates are rejected.
    revoked_nodes: Annotated[
        tuple[Annotated[str, BeforeValidator(validators.check_node_id)], ...],
        NoDecode,
        BeforeValidator(validators.parse_address_list),
    ] = ()

    def load(self, node_id: str, cluster: str) -> NodeTls | None:
        """Return the node's certificates, or None if TLS is off. `NodeTls` lists the errors."""
        if self.cert_file is None:
            return None
        assert self.ca_file is not None
        assert self.key_file is not None
        return NodeTls(
            TlsFiles(self.ca_file, self.cert_file, self.key_file),
            node_id,
            cluster,
            require_client_certificate=self.require_client_certificate,
            revoked_nodes=self.revoked_nodes,
        )


class AuthSection(Section):
    """The `[auth]` table: authentication and authorization of clients."""

    # Require clients to log in, and check their permissions. Enable it on all nodes.
    enabled: bool = False
    # A file with the first password of the user `admin`. It is read only while the cluster has no
    # users.
    admin_password_file: Path | None = None
    # That password itself, usually from the environment, as an alternative to the file.
    admin_password: SecretStr | None = None
    # The memory cost of argon2id for new passwords.
    password_memory_kib: Annotated[
        Int,
        Field(
            ge=limits.security.PASSWORD_MEMORY_KIB_MIN, le=limits.security.PASSWORD_MEMORY_KIB_MAX
        ),
    ] = limits.security.PASSWORD_MEMORY_KIB
    # The number of iterations of argon2id for new passwords.
    password_iterations: Annotated[Int, Field(ge=1, le=limits.security.PASSWORD_ITERATIONS_MAX)] = (
        limits.security.PASSWORD_ITERATIONS
    )
    # The lifetime of the tokens that the cluster issues.
    token_lifetime_ms: Annotated[
        Int,
        Field(ge=limits.security.TOKEN_LIFETIME_MS_MIN, le=limits.security.TOKEN_LIFETIME_MS_MAX),
    ] = limits.security.TOKEN_LIFETIME_MS
    # The URL of the public keys of an external token issuer, which can then log in as any user. It
    # needs `jwt_issuer` and `jwt_audience`.
    jwks_url: Annotated[str, BeforeValidator(validators.check_jwks_url)] | None = None
    # The `iss` claim that external tokens must have.
    jwt_issuer: str | None = None
    # The `aud` claim that external tokens must have.
    jwt_audience: str | None = None
    # The algorithm with which external tokens must be signed.
    jwt_algorithm: JwtAlgorithm = "RS256"

    @property
    def password_cost(self) -> PasswordCost:
        """The argon2id parameters for new passwords."""
        return PasswordCost(self.password_memory_kib, self.password_iterations)

    def read_admin_password(self) -> bytes | None:
        """Return the first password of the user `admin`, or None if none is configured.

        Raises:
            UsageError: The file cannot be read.
        """
        if self.admin_password is not None:
            return self.admin_password.get_secret_value().encode(errors="surrogateescape")
        if self.admin_password_file is None:
            return None
        return read_secret_file(self.admin_password_file)


class AuditSection(Section):
    """The `[audit]` table: the log of logins, denials and administrative changes."""

    # The path of the audit log, which is off without this setting.
    file: Path | None = None
    # The keyspaces whose reads and writes are recorded too, in a second file.
    keyspaces: Annotated[
        tuple[Annotated[str, BeforeValidator(validators.check_keyspace_name)], ...],
        NoDecode,
        BeforeValidator(validators.parse_address_list),
    ] = ()
    # The size at which the node rotates the file.
    file_bytes_max: Annotated[
        Int,
        Field(
            ge=limits.security.AUDIT_FILE_BYTES_MIN, le=limits.security.AUDIT_FILE_BYTES_HARD_MAX
        ),
    ] = limits.security.AUDIT_FILE_BYTES_MAX
    # The number of rotated files that the node keeps.
    backups: Annotated[Int, Field(ge=1, le=limits.security.AUDIT_BACKUPS_MAX)] = (
        limits.security.AUDIT_BACKUPS
    )


class EncryptionSection(Section):
    """The `[encryption]` table: encryption at rest, which is on if there is a master key."""

    # The file from `dynakv encryption create-key`. It must be outside the data directory. Without
    # this file, encrypted data cannot be read.
    master_key_file: Path | None = None
