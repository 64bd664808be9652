"""The certificates, keys and users of a DynaKV cluster that is measured with security on."""

import asyncio
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dynakv import Credentials
from dynakv.cli.common.connection import AdminConnection
from dynakv.security import ca
from dynakv.server.ports import HOST
from dynakv.v1 import auth_pb2 as pb

USER: Final = "load"
KEY_PREFIX: Final = b"load:"
CHANGE_TIMEOUT_MS: Final = 30_000


@dataclass(frozen=True, slots=True)
class SecurityOptions:
    """The security features of a cluster."""

    tls_and_auth: bool = False  # This includes the audit log.
    encryption: bool = False


class ClusterSecrets:
    """A new CA, an admin password and a master key, with their files in one directory."""

    def __init__(self, directory: Path, options: SecurityOptions) -> None:
        """Write the files that all nodes share."""
        self._directory, self._options = directory, options
        self._authority = ca.CertificateAuthority.create()
        self._authority.pair.write(ca.ca_files(directory))
        self._ca_file = ca.ca_files(directory).cert_file
        self._password = secrets.token_hex(16)
        self._master_key_file = directory / "master.key"
        self._master_key_file.touch(0o600)
        self._master_key_file.write_text(secrets.token_hex(32))
        self.admin = Credentials(ca_file=self._ca_file, user="admin", password=self._password)

    def node_environment(self, node_id: str) -> dict[str, str]:
        """Write a node's certificate, and return its security settings as variables."""
        settings: dict[str, object] = {}
        if self._options.tls_and_auth:
            files = ca.node_files(self._directory, node_id)
            self._authority.issue_node(node_id, [HOST]).write(files)
            settings = {
                "TLS__CA_FILE": self._ca_file,
                "TLS__CERT_FILE": files.cert_file,
                "TLS__KEY_FILE": files.key_file,
                "AUTH__ENABLED": "true",
                "AUTH__ADMIN_PASSWORD": self._password,
                "AUDIT__FILE": self._directory / f"{node_id}.audit.log",
            }
        if self._options.encryption:
            settings["ENCRYPTION__MASTER_KEY_FILE"] = self._master_key_file
        return {f"DYNAKV__{name}": str(value) for name, value in settings.items()}

    def create_user(self, addresses: Sequence[str]) -> Credentials:
        """Create a user who may read and write only the keys of the load, in all keyspaces."""
        password = secrets.token_hex(16)
        grants = [
            pb.Grant(permission=permission, keyspace="*", prefix=KEY_PREFIX)
            for permission in (pb.PERMISSION_READ, pb.PERMISSION_WRITE)
        ]
        requests = {
            "CreateRole": pb.CreateRoleRequest(name=USER, grants=grants),
            "CreateUser": pb.CreateUserRequest(name=USER, roles=[USER], password=password),
        }

        async def send() -> None:
            async with AdminConnection(addresses, credentials=self.admin) as connection:
                for method, request in requests.items():
                    await connection.call(method, request, CHANGE_TIMEOUT_MS, writes=True)

        asyncio.run(send())
        return Credentials(ca_file=self._ca_file, user=USER, password=password)
