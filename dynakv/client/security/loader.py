"""`CredentialLoader`, which turns `Credentials` into gRPC channels and request metadata."""

import base64
import contextlib
import re
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import grpc
import grpc.aio

from dynakv.client.security import tls
from dynakv.client.security.credentials import Credentials, describe_field, read_secret
from dynakv.core import address
from dynakv.errors import UsageError

RELOAD_INTERVAL_MS: Final = 1_000  # The files are read at most this often.

Metadata = tuple[tuple[str, str], ...]

_BEARER_TOKEN: Final = re.compile(r"[A-Za-z0-9._~+/-]+=*")  # RFC 6750, section 2.1.


class CredentialLoader:
    """The current contents of a client's credential files.

    If a file becomes unreadable or invalid, the previous contents stay in use, because a rotation
    may replace a certificate and its key one after the other.

    Attributes:
        credentials: The credentials, completed from the environment.
        tls_files: The current TLS files, or None without TLS. A rotation replaces the object.
    """

    def __init__(self, credentials: Credentials | None = None) -> None:
        """Read the files. Raise UsageError if the credentials or their files are invalid."""
        self.credentials = given = (credentials or Credentials()).resolve()
        self.tls_files: tls.TlsFiles | None = None
        self._secret_file = given.password_file or given.token_file
        self._has_files = bool(given.tls or self._secret_file)
        self._reload_at_s = time.monotonic() + RELOAD_INTERVAL_MS / 1000
        self._metadata = self._read_authorization()
        if given.tls:
            self._read_tls_files()

    def metadata(self) -> Metadata:
        """Return the `authorization` entry for a request, if any, and reload the files if due.

        Raises:
            UsageError: The application's token function returned an invalid token.
        """
        if self._has_files and time.monotonic() >= self._reload_at_s:
            self.reload()
        token = self.credentials.token
        return _bearer(token()) if callable(token) else self._metadata

    def reload(self) -> None:
        """Read the files again."""
        self._reload_at_s = time.monotonic() + RELOAD_INTERVAL_MS / 1000
        with contextlib.suppress(UsageError, OSError):
            if self._secret_file and Path(self._secret_file).is_file():  # A pipe would block.
                self._metadata = self._read_authorization()
        with contextlib.suppress(UsageError):
            if self.credentials.tls:
                self._read_tls_files()

    def check_endpoint(self, endpoint: str) -> None:
        """Raise UsageError if a password or token would leave this machine without TLS."""
        given = self.credentials
        has_secret = given.user or given.token or given.token_file
        if not has_secret or given.tls:
            return
        if not address.is_loopback(address.parse_address(endpoint)[0]):
            raise UsageError(
                f"{endpoint} is not a loopback address, so a password or token is sent to it "
                f"only over TLS; set {describe_field('ca_file')} or {describe_field('tls')}"
            )

    def open_channel(self, endpoint: str, options: Sequence[tuple[str, Any]]) -> grpc.aio.Channel:
        """Return a new asyncio channel. Raise the error of `check_endpoint`."""
        self.check_endpoint(endpoint)
        if self.tls_files is None:
            return grpc.aio.insecure_channel(address.grpc_target(endpoint), options)
        return grpc.aio.secure_channel(
            address.grpc_target(endpoint), self.tls_files.to_grpc(), options
        )

    def open_blocking_channel(
        self, endpoint: str, options: Sequence[tuple[str, Any]]
    ) -> grpc.Channel:
        """Return a new channel for blocking calls. Raise the error of `check_endpoint`."""
        self.check_endpoint(endpoint)
        if self.tls_files is None:
            return grpc.insecure_channel(address.grpc_target(endpoint), options)
        return grpc.secure_channel(address.grpc_target(endpoint), self.tls_files.to_grpc(), options)

    def _read_tls_files(self) -> None:
        files = tls.read_files(self.credentials)
        if files != self.tls_files:
            tls.create_context(self.credentials)
            # The check read the files by itself, so it says nothing about contents that changed.
            if self.tls_files is None or files == tls.read_files(self.credentials):
                self.tls_files = files

    def _read_authorization(self) -> Metadata:
        given = self.credentials
        if given.token_file:
            return _bearer(read_secret(given.token_file, describe_field("token_file")))
        if given.token and not callable(given.token):
            return _bearer(given.token)
        if not given.user:
            return ()
        pair = f"{given.user}:{given.read_password()}".encode(errors="surrogateescape")
        return (("authorization", f"Basic {base64.b64encode(pair).decode()}"),)


def _bearer(token: object) -> Metadata:
    # gRPC's own error for an invalid metadata value would contain the token.
    if not isinstance(token, str) or not _BEARER_TOKEN.fullmatch(token.strip()):
        raise UsageError("the token must be a JWT: a str of letters, digits and any of ._-")
    return (("authorization", f"Bearer {token.strip()}"),)
