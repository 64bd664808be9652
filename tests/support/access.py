"""The real access control with cheap password hashes, for tests that start no node process."""

import asyncio
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import orjson
from msgspec.structs import replace

from dynakv.core.auth.model import AuthState, Grant, Identity, Permission, Role, TokenKey, User
from dynakv.core.caller import Api, Caller
from dynakv.errors import ErrorKind
from dynakv.security.access import AccessOptions, AccessService
from dynakv.security.audit import AuditOptions
from dynakv.security.credentials import Credentials, LoginResult
from dynakv.security.passwords import PasswordCost, hash_password

CHEAP_COST = PasswordCost(memory_kib=8, iterations=1)
PASSWORD = b"correct horse"
TOKEN_KEY = TokenKey("k1", b"s" * 64)


def cheap_hash(password: bytes) -> str:
    """Hash a password of at least 8 bytes in much less than a millisecond."""
    return hash_password(password, CHEAP_COST)


def make_access(
    get_state: Callable[[], AuthState | None],
    audit_file: Path | None = None,
    keyspaces: Iterable[str] = (),
) -> AccessService:
    """Return the access control of node n1. Its `close` method writes the queued audit records."""
    audit = None if audit_file is None else AuditOptions(audit_file, frozenset(keyspaces))
    return AccessService("n1", get_state, AccessOptions(CHEAP_COST, audit=audit))


def read_audit(file: Path) -> list[dict[str, Any]]:
    """Return the records of an audit file."""
    return [orjson.loads(line) for line in file.read_bytes().splitlines() if line]


class AccessRig:
    """An `AccessService` with an audit log, changeable users and a monotonic clock that tests set.

    The users are `ann` (who may read keyspace `default`) and `bob`, both with `PASSWORD`, and
    `robot`, who has no password.
    """

    def __init__(self, directory: Path, **options: Any) -> None:
        self.now_ms = 0
        self.audit_file = directory / "audit.log"
        self.state: AuthState | None = AuthState(
            5,
            (
                User("ann", ("reader",), cheap_hash(PASSWORD), 2),
                User("bob", (), cheap_hash(PASSWORD), 3),
                User("robot", (), "", 4),
            ),
            (Role("reader", (Grant(Permission.READ, "default"),)),),
            (TOKEN_KEY,),
        )
        options.setdefault("audit", AuditOptions(self.audit_file, frozenset({"default"})))
        self.access = AccessService(
            "n1", lambda: self.state, AccessOptions(CHEAP_COST, **options), lambda: self.now_ms
        )

    def change(self, **fields: Any) -> None:
        """Replace fields of the state, and raise its version."""
        assert self.state is not None
        self.state = replace(self.state, version=self.state.version + 1, **fields)

    async def login(self, credentials: Credentials, host: str = "10.0.0.1") -> LoginResult:
        """Authenticate, and wait for the result if necessary."""
        result = self.access.authenticate(credentials, caller_at(host))
        return await result if isinstance(result, asyncio.Future) else result

    async def outcome(self, credentials: Credentials, host: str = "10.0.0.1") -> str | ErrorKind:
        """Return the name of the authenticated user, or the kind of failure."""
        result = await self.login(credentials, host)
        return result.user if isinstance(result, Identity) else result.kind

    def records(self) -> list[dict[str, Any]]:
        """Close the service and return its audit records."""
        self.access.close()
        return read_audit(self.audit_file)


def caller_at(host: str = "10.0.0.1", identity: Identity | None = None) -> Caller:
    """Return an HTTP caller with the request ID `r1`."""
    return Caller(Api.HTTP, "r1", identity=identity, source=f"{host}:4000")
