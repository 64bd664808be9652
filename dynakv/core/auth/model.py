"""The users, roles and token keys of a cluster, and the identity of an authenticated caller."""

from enum import StrEnum
from typing import Final

from msgspec import Struct

ALL_KEYSPACES: Final = "*"  # In `Grant.keyspace`. It is not a valid keyspace name.
ADMIN_ROLE: Final = "admin"  # The built-in role that grants `admin` on the cluster.


class Permission(StrEnum):
    """The kind of access that a grant allows.

    On a keyspace, `read` and `write` are independent, so an operation whose result depends on a
    stored value needs both. `admin` includes both and, if it has no prefix, allows changing the
    keyspace. On the cluster, `monitor` allows reading status and metrics but no keys, and `admin`
    allows everything.
    """

    READ = "read"
    WRITE = "write"
    MONITOR = "monitor"
    ADMIN = "admin"


class Grant(Struct, frozen=True):
    """A permission on the cluster, or on the keys of a keyspace that start with a prefix."""

    permission: Permission
    keyspace: str | None = None  # A name, `ALL_KEYSPACES`, or None for the cluster.
    prefix: bytes = b""


class Role(Struct, frozen=True):
    """A named set of grants."""

    name: str
    grants: tuple[Grant, ...] = ()


class User(Struct, frozen=True):
    """A user and the names of its roles."""

    name: str
    roles: tuple[str, ...] = ()
    password_hash: str = ""  # In PHC format. Empty if the user cannot log in with a password.
    # The `AuthState.version` that created the user or last changed its password. Logins and tokens
    # with another value are invalid, so they also do not carry over to a new user of the same name.
    credentials_version: int = 0

    def __repr__(self) -> str:
        """Leave out the password hash."""
        return f"User({self.name!r}, roles={self.roles!r})"


class TokenKey(Struct, frozen=True):
    """A secret with which the cluster signs its tokens."""

    key_id: str
    secret: bytes

    def __repr__(self) -> str:
        """Leave out the secret."""
        return f"TokenKey({self.key_id!r})"


class AuthState(Struct, frozen=True):
    """All users, roles and token keys of a cluster. Only nodes may see this value."""

    version: int  # The epoch of the layout that last changed this value.
    users: tuple[User, ...] = ()  # Sorted by name.
    roles: tuple[Role, ...] = ()  # Sorted by name.
    token_keys: tuple[TokenKey, ...] = ()  # The first key signs, and all keys verify.


class LoginMethod(StrEnum):
    """The way in which a caller proved who it is."""

    CERTIFICATE = "certificate"
    PASSWORD = "password"  # noqa: S105 - not a secret
    TOKEN = "token"  # noqa: S105 - not a secret


class Identity(Struct, frozen=True, gc=False):
    """The result of a successful login. Its rights are looked up for each request."""

    user: str
    method: LoginMethod
    credentials_version: int  # The user's `credentials_version` when the credentials were checked.
    expires_ms: int = 0  # The Unix time at which the token or certificate expires, or 0 for never.
    token_key_id: str = ""  # The cluster's key that signed the token. Revoking it ends the login.
