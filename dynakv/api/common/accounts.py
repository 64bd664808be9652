"""The operations on users, roles and tokens that the gRPC and HTTP APIs share.

A password is hashed, and a token key is generated, on the node that receives the request. The
result is a layout change (`core/auth/changes.py`), which `ClientHandler.submit` authorizes and
audits.
"""

import asyncio
import secrets
from typing import Final

from msgspec.structs import replace

from dynakv import limits
from dynakv.api.common.submit import change_layout
from dynakv.core.auth.changes import AlterUser, AuthChange, ChangePassword, CreateUser
from dynakv.core.auth.model import AuthState, Identity, Permission, Role, TokenKey
from dynakv.core.caller import Caller
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import ClientHandler
from dynakv.security.credentials import IssuedToken, PasswordCredentials

_AUTH_IS_OFF: Final = Failure(
    ErrorKind.PRECONDITION, "authentication is off on this node. Set auth.enabled = true."
)
_TOKEN_KEY_BYTES: Final = 32  # HS256 needs a key that is as long as its hash.
_KEY_ID_BYTES: Final = 8


def generate_token_key() -> TokenKey:
    """Return a new random key for signing the cluster's tokens."""
    return TokenKey(secrets.token_hex(_KEY_ID_BYTES), secrets.token_bytes(_TOKEN_KEY_BYTES))


class Accounts:
    """Reads and changes users and roles for a caller. A change returns its layout epoch."""

    def __init__(self, node: ClientHandler, caller: Caller, timeout_ms: int = 0) -> None:
        """Serve one request. A `timeout_ms` of 0 selects the default for layout changes."""
        self._node = node
        self._caller = caller
        self._timeout_ms = timeout_ms or limits.topology.CHANGE_TIMEOUT_MS

    def read_state(
        self, operation: str, permission: Permission | None = Permission.ADMIN
    ) -> AuthState | Failure:
        """Return this node's users and roles if the caller has a permission on the cluster.

        The result contains secrets, which the API must leave out of its response.
        """
        access = self._node.access
        if access is None:
            return _AUTH_IS_OFF
        failure = access.authorize(self._caller, operation, permission)
        if failure is not None:
            return failure
        state = self._node.layout().auth
        assert state is not None  # Without users, no caller is authorized.
        return state

    def describe_caller(self) -> tuple[Identity, list[Role]] | Failure:
        """Return the caller's identity and roles."""
        state, identity = self.read_state("WhoAmI", None), self._caller.identity
        if isinstance(state, Failure):
            return state
        assert identity is not None
        names = next(user.roles for user in state.users if user.name == identity.user)
        return identity, [role for role in state.roles if role.name in names]

    def issue_token(self) -> IssuedToken | Failure:
        """Return a new token for the caller."""
        access = self._node.access
        return _AUTH_IS_OFF if access is None else access.issue_token(self._caller)

    async def change(self, change: AuthChange) -> int | Failure:
        """Commit a change, and wait until every member that is up has applied it."""
        if self._node.access is None:
            return _AUTH_IS_OFF
        change = replace(change, timeout_ms=self._timeout_ms)
        result = await change_layout(self._node, change, self._caller)
        return result if isinstance(result, Failure) else result.epoch

    async def change_user(
        self, change: CreateUser | AlterUser | ChangePassword, password: str | None
    ) -> int | Failure:
        """Commit a change of a user that, unless `password` is None, also sets its password."""
        if password is not None and self._node.access is not None:
            requester = "" if self._caller.identity is None else self._caller.identity.user
            password_hash = await self._node.access.hash_password(password.encode(), requester)
            if isinstance(password_hash, Failure):
                return password_hash
            change = replace(change, password_hash=password_hash)
        return await self.change(change)

    async def change_own_password(self, current: str, new: str) -> int | Failure:
        """Change the caller's password.

        The current password is required, so that a stolen token cannot take over the user.
        """
        access, caller = self._node.access, self._caller
        if isinstance(failure := self.read_state("ChangePassword", None), Failure):
            return failure
        assert access is not None
        assert caller.identity is not None
        credentials = PasswordCredentials(caller.identity.user, current.encode())
        pending = access.authenticate(credentials, caller)
        login = await pending if isinstance(pending, asyncio.Future) else pending
        if isinstance(login, Identity):
            change = ChangePassword(login.user, "", login.credentials_version)
            return await self.change_user(change, new)
        if login.kind is ErrorKind.UNAUTHENTICATED:  # The caller's own login is still valid.
            return Failure(ErrorKind.DENIED, "current_password is wrong")
        return login
