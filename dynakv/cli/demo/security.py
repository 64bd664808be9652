"""The certificates, secrets and settings of `dynakv demo --secure`.

The files are in the subdirectory `secrets` of the demo's directory. A real cluster keeps the CA's
key and the master key apart from the data; see `docs/operations/security.md`.
"""

import os
import secrets
from pathlib import Path

from dynakv import Credentials
from dynakv.cli.demo.cluster import DemoPlan
from dynakv.core.auth.changes import ADMIN_USER
from dynakv.server.ports import HOST


class DemoSecrets:
    """The paths of a secure demo's certificates and secrets."""

    def __init__(self, directory: Path) -> None:
        """Derive the paths from the demo's directory, without creating any file."""
        self._directory = directory
        self._secrets = directory / "secrets"
        self.ca_file = self._secrets / "ca.crt"
        self.password_file = self._secrets / "admin.password"
        self.master_key_file = self._secrets / "master.key"

    def create(self, plan: DemoPlan) -> Credentials:
        """Create the missing secrets, renew all certificates, and return those of the admin."""
        from dynakv.security import ca
        from dynakv.security.encryption import create_master_key

        self._secrets.mkdir(mode=0o700, exist_ok=True)
        if not self.ca_file.exists():
            ca.CertificateAuthority.create().pair.write(ca.ca_files(self._secrets))
        if not self.password_file.exists():
            self.password_file.touch(0o600)
            self.password_file.write_text(secrets.token_hex(16) + "\n", encoding="ascii")
        if not self.master_key_file.exists():
            create_master_key(self.master_key_file)
        authority = ca.CertificateAuthority.load(ca.ca_files(self._secrets))
        for node in (*plan.nodes, *plan.spares):
            pair = authority.issue_node(node.node_id, ["localhost", HOST])
            pair.write(ca.node_files(self._secrets, node.node_id))
        admin = ca.client_files(self._secrets, ADMIN_USER)
        authority.issue_client(ADMIN_USER).write(admin)
        return Credentials(ca_file=self.ca_file, cert_file=admin.cert_file, key_file=admin.key_file)

    def node_variables(self, node_id: str, *, in_memory: bool) -> dict[str, str]:
        """Return the settings of a node as environment variables."""
        variables = {
            "DYNAKV__TLS__CERTS_DIR": str(self._secrets),
            "DYNAKV__AUTH__ENABLED": "true",
            "DYNAKV__AUTH__ADMIN_PASSWORD_FILE": str(self.password_file),
            "DYNAKV__AUDIT__FILE": str(self._directory / f"{node_id}.audit.jsonl"),
        }
        if not in_memory:
            variables["DYNAKV__ENCRYPTION__MASTER_KEY_FILE"] = str(self.master_key_file)
        return variables

    def user_variables(self) -> dict[str, str]:
        """Return the variables with which the demo's user logs in by the admin's password."""
        return {
            "DYNAKV_CA_FILE": str(self.ca_file),
            "DYNAKV_USER": ADMIN_USER,
            "DYNAKV_PASSWORD_FILE": str(self.password_file),
        }


def prepare_credentials(plan: DemoPlan, directory: Path) -> None:
    """Create a secure demo's secrets, and make the clients in this process use them.

    They log in by certificate, which still works after the user has changed the admin's password.
    Every demo drops inherited credentials, because those belong to another cluster.
    """
    for name in Credentials().to_environment():
        os.environ.pop(name, None)
    if plan.secure:
        os.environ.update(DemoSecrets(directory).create(plan).to_environment())
