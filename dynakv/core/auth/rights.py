"""The decision whether a user may do something. All APIs use it, and it denies by default."""

from collections.abc import Iterable
from typing import Final

from dynakv.core.auth.model import ALL_KEYSPACES, AuthState, Grant, Identity, Permission
from dynakv.errors import ErrorKind, Failure

NOT_LOGGED_IN: Final = Failure(
    ErrorKind.UNAUTHENTICATED, "authentication is required: send a password, token or certificate"
)
_LOGIN_ENDED: Final = Failure(
    ErrorKind.UNAUTHENTICATED, "the credentials have expired or were revoked: log in again"
)
NO_USERS: Final = Failure(
    ErrorKind.UNAVAILABLE,
    "nothing was done: this node has not received the cluster's users yet. A new cluster creates"
    " its first user from auth.admin_password_file",
)


class Rights:
    """The grants of all roles of one user."""

    __slots__ = ("_grants", "user")

    def __init__(self, user: str, grants: Iterable[Grant]) -> None:
        """Combine the grants."""
        self.user = user
        self._grants = tuple(grants)

    def prefixes(self, permission: Permission, keyspace: str | None) -> tuple[bytes, ...]:
        """Return the key prefixes for which the user has a permission. This is the one decision.

        The prefixes are sorted, and none starts with another. The result is `(b"",)` if the user
        has the permission everywhere, and empty if nowhere. A `keyspace` of None means the cluster.
        """
        found: list[bytes] = []
        for prefix in sorted(g.prefix for g in self._grants if _covers(g, permission, keyspace)):
            if not found or not prefix.startswith(found[-1]):
                found.append(prefix)
        return tuple(found)

    def check(
        self, permission: Permission, keyspace: str | None = None, keys: Iterable[bytes] = (b"",)
    ) -> Failure | None:
        """Return a failure unless the user has the permission for all the keys.

        Without `keys`, the user needs it for the whole keyspace. Without `keyspace`, the user needs
        it on the cluster. The message names no key, because it may be logged.
        """
        prefixes = self.prefixes(permission, keyspace)
        if prefixes == (b"",) or (prefixes and all(key.startswith(prefixes) for key in keys)):
            return None
        scope = "the cluster" if keyspace is None else f"keyspace {keyspace[:80]!r}"
        scope = f"all requested keys of {scope}" if prefixes else scope
        return Failure(
            ErrorKind.DENIED, f"user {self.user!r} has no {permission.value} permission on {scope}"
        )

    def can_see(self, keyspace: str) -> bool:
        """Return True if the user may know that a keyspace exists, and what its settings are."""
        return any(grant.keyspace in (None, ALL_KEYSPACES, keyspace) for grant in self._grants)


def _covers(grant: Grant, permission: Permission, keyspace: str | None) -> bool:
    if grant.keyspace is None and grant.permission is Permission.ADMIN:
        return True
    is_in_scope = grant.keyspace == keyspace or (
        grant.keyspace == ALL_KEYSPACES and keyspace is not None
    )
    return is_in_scope and grant.permission in (permission, Permission.ADMIN)


class Policy:
    """The rights of all users in one version of the cluster's users and roles."""

    def __init__(self, state: AuthState | None) -> None:
        """Index the state. With None, the policy denies everything."""
        self.state = state
        self.users = {} if state is None else {user.name: user for user in state.users}
        self.token_keys = {} if state is None else {key.key_id: key for key in state.token_keys}
        roles = {} if state is None else {role.name: role.grants for role in state.roles}
        self._rights = {
            name: Rights(name, (grant for role in user.roles for grant in roles.get(role, ())))
            for name, user in self.users.items()
        }

    def rights_of(self, identity: Identity | None, now_ms: int) -> Rights | Failure:
        """Return the current rights of a caller, or the reason why it counts as not logged in.

        Call this for every request, so that changes reach open connections. `now_ms` is Unix time.
        """
        if identity is None:
            return NOT_LOGGED_IN
        if self.state is None:
            return NO_USERS
        user = self.users.get(identity.user)
        if (
            user is None
            or user.credentials_version != identity.credentials_version
            or 0 < identity.expires_ms <= now_ms
            or (identity.token_key_id and identity.token_key_id not in self.token_keys)
        ):
            return _LOGIN_ENDED
        return self._rights[identity.user]
