"""The settings for TLS, authentication, the audit log and encryption at rest."""

from pathlib import Path

from dynakv.server.config.section import Section


class TlsSection(Section):
    """The `[tls]` table. If `cert_file` is set, every listener and peer connection uses TLS."""

    # A directory from `dynakv cert`. It supplies the three files below unless they are set.
    certs_dir: Path | None = None
    ca_file: Path | None = None  # The CAs that sign the certificates of nodes and clients.
    cert_file: Path | None = None
    key_file: Path | None = None
    require_client_certificate: bool = False  # Otherwise clients may connect without one.


class AuthSection(Section):
    """The `[auth]` table: authentication and authorization of clients."""

    enabled: bool = False
    # The password of the user `admin`. It is read only while the cluster has no users.
    admin_password_file: Path | None = None


class AuditSection(Section):
    """The `[audit]` table: the log of logins, denials and administrative changes."""

    file: Path | None = None


class EncryptionSection(Section):
    """The `[encryption]` table: encryption at rest, which is on if there is a master key."""

    master_key_file: Path | None = None
