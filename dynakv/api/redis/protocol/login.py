"""The user of one Redis connection, and the check of each command against that user's rights.

A client logs in with AUTH or HELLO. Until then, a client with a certificate is the user that the
certificate names. The rights are looked up for every command, so a revocation reaches open
connections.
"""

import asyncio
import re
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from dynakv.api.redis.protocol import replies
from dynakv.api.redis.protocol.command import DEFAULT_USER, ClientState, Command
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.permissions import Requirement, list_checks, requirement_of
from dynakv.api.redis.protocol.replies import WRONG_PASSWORD, CommandError
from dynakv.core.auth.model import Identity, LoginMethod, Permission
from dynakv.core.auth.rights import Rights
from dynakv.core.caller import Api, Caller
from dynakv.errors import ErrorKind, Failure
from dynakv.faults import isolate
from dynakv.interfaces import AccessControl
from dynakv.security.credentials import (
    PasswordCredentials,
    TokenCredentials,
)
from dynakv.transport.listener import ConnectionSlot

# Clients recognize this text of Redis.
_NOT_LOGGED_IN: Final = "NOAUTH Authentication required."
# The three parts of a JWT. The first one encodes a JSON object.
_is_token: Final = re.compile(rb"ey[\w-]+\.[\w-]+\.[\w-]*").fullmatch


class ConnectionLogin:
    """The login of one connection. It exists only if authentication is on.

    `caller` has the client's address, and the user if there is one.
    """

    def __init__(self, conn: ClientState, access: AccessControl, slot: ConnectionSlot) -> None:
        """Start without a user. `conn.peer` must be set."""
        self._conn = conn
        self._access = access
        self._slot = slot
        self._pending: asyncio.Future[Identity | Failure] | None = None
        self.caller = Caller(Api.REDIS, source=conn.peer)

    def log_in(
        self, user: bytes, secret: bytes, on_result: Callable[[CommandError | None], None]
    ) -> None:
        """Check a password, or a token that is given as the password of the user `default`.

        `on_result` receives None on success, possibly before this method returns. After a failure,
        the connection keeps its previous user, as in Redis.
        """

        def finish(result: Identity | Failure) -> None:
            self._pending = None
            if isinstance(result, Identity):
                self._set_identity(result)
                on_result(None)
            elif result.kind is ErrorKind.UNAUTHENTICATED:
                on_result(CommandError(WRONG_PASSWORD))
            else:
                on_result(replies.failure_error(result))

        def finish_later(future: asyncio.Future[Identity | Failure]) -> None:
            if not self._conn.closed:
                isolate("finishing a Redis login", finish, self._conn.abort)(future.result())

        credentials = (
            TokenCredentials(secret)
            if user == DEFAULT_USER and _is_token(secret)
            else PasswordCredentials(user.decode(errors="replace"), secret)
        )
        result = self._access.authenticate(credentials, Caller(Api.REDIS, source=self._conn.peer))
        if isinstance(result, asyncio.Future):
            self._pending = result
            result.add_done_callback(finish_later)
        else:
            finish(result)

    def log_out(self) -> None:
        """Return to the state of a new connection."""
        self._set_identity(None)

    def close(self) -> None:
        """Cancel a running check of credentials, because the connection is lost."""
        if self._pending is not None:
            self._pending.cancel()

    def rights(self) -> Rights | Failure:
        """Return the user's current rights. Log in with the certificate if that is necessary."""
        rights = self._access.rights_of(self.caller)
        if isinstance(rights, Failure):
            identity, certificate = self.caller.identity, self._slot.certificate
            # A client that has sent AUTH must not silently become another user.
            if certificate is not None and (
                identity is None or identity.method is LoginMethod.CERTIFICATE
            ):
                result = self._access.authenticate(certificate, self.caller)
                if isinstance(result, Identity):
                    self._set_identity(result)
                    rights = self._access.rights_of(self.caller)
                elif isinstance(result, Failure) and result.kind is ErrorKind.UNAVAILABLE:
                    rights = result
        return rights

    def permits_fast_path(self, requests: list[Request]) -> bool:
        """Return True if the user may run all the requests, assuming they are like the first one.

        The fast path starts only GETs if the first request has two arguments, and only plain SETs
        otherwise. If the result is False, each request gets the regular check.
        """
        rights = self._access.rights_of(self.caller)
        if isinstance(rights, Failure):
            return False
        permission = Permission.READ if len(requests[0]) == 2 else Permission.WRITE
        prefixes = rights.prefixes(permission, self._conn.batches.keyspace)
        return prefixes == (b"",) or all(len(r) > 1 and r[1].startswith(prefixes) for r in requests)

    def check(self, command: Command, request: Request, keyspace: str = "") -> Failure | None:
        """Audit and return the denial of a request with a valid number of arguments, if any.

        A running script passes its `keyspace`, because its connection may have selected another one
        or begun a transaction in the meantime.
        """
        requirement = requirement_of(command, request)
        if requirement is Requirement.NOTHING:
            return None
        rights, queued = self.rights(), self._conn.queued
        if isinstance(rights, Failure):
            return self.deny(command.name, rights)
        if requirement is None:
            reason = f"the command {command.name} declares no permission, which is a bug in DynaKV"
            return self.deny(command.name, Failure(ErrorKind.DENIED, reason))
        if (
            not keyspace
            and queued is not None
            and queued.changes_keyspace
            and not command.immediate
        ):
            return None  # The keyspace is not known yet. EXEC checks every command again.
        for permission, keys in list_checks(requirement, command, request):
            scope = None if keys is None else keyspace or self._conn.batches.keyspace
            failure = rights.check(permission, scope, (b"",) if keys is None else keys)
            if failure is not None:
                return self.deny(command.name, failure, scope)
        return None

    def deny(self, operation: str, failure: Failure, keyspace: str | None = None) -> Failure:
        """Audit a denial, and return the failure for the client."""
        return self._access.audit_denial(self.caller, operation, failure, keyspace)

    def denial_error(self, failure: Failure) -> CommandError:
        """Return the error reply for a result of `check`."""
        if self.caller.identity is None and failure.kind is ErrorKind.UNAUTHENTICATED:
            return CommandError(_NOT_LOGGED_IN)
        return replies.failure_error(failure)

    def audit_change(self, operation: str, keyspaces: list[str]) -> None:
        """Audit the start of an administrative command that affects these keyspaces.

        Raises:
            CommandError: The user has run too many such commands, so this one must not start.
        """
        if (failure := self._access.limit_change(self.caller, operation)) is not None:
            raise replies.failure_error(failure)
        self._access.audit_change(self.caller, operation, {"keyspaces": keyspaces})

    def _set_identity(self, identity: Identity | None) -> None:
        conn = self._conn
        self.caller = replace(self.caller, identity=identity)
        if identity is not None:
            self._slot.finish_handshake()
        # The connections of one user on one host share their batches, so the port is left out.
        conn.caller = replace(self.caller, source=conn.peer.rpartition(":")[0])
        batches = conn.server.batches_for(conn.caller, conn.batches.keyspace, conn.batches.level)
        conn.select(batches, conn.database)
