"""Validate and apply changes to the users, roles and token keys of a cluster.

These are layout changes (`core/topology/changes.py`), so the meta group commits them one at a time.
The node that accepts a request hashes the password and generates the token key. A change therefore
never contains a password, and applying it is deterministic.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from msgspec import Struct, msgpack
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.auth.model import (
    ADMIN_ROLE,
    ALL_KEYSPACES,
    AuthState,
    Grant,
    Permission,
    Role,
    TokenKey,
    User,
)
from dynakv.errors import ErrorKind, Failure

ADMIN_USER: Final = "admin"  # The first user of a cluster.

_CLUSTER_ADMIN: Final = Grant(Permission.ADMIN)
# The punctuation allows for the subjects of external tokens, such as email addresses.
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@+|:-]*")
_KEYSPACE_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_PASSWORD_HASH: Final = re.compile(
    r"\$argon2id\$v=19\$m=([0-9]{1,9}),t=([0-9]{1,9}),p=1(\$[A-Za-z0-9+/]{1,86}){2}"
)


class _Change(Struct, frozen=True, tag=True, kw_only=True):
    timeout_ms: int = 0  # 0 selects the node's default timeout.

    def __repr__(self) -> str:
        """Leave out the password hash and the token key."""
        return f"<{describe_auth_change(self)}>"  # type: ignore[arg-type]


class InitializeAuth(_Change, frozen=True):
    """A request to create the user `admin` in a cluster without users. No API may submit it."""

    password_hash: str
    token_key: TokenKey


class ResetAdmin(_Change, frozen=True):
    """A request to give `admin` a new password and the role `admin`. No API may submit it."""

    password_hash: str


class CreateUser(_Change, frozen=True):
    """A request to create a user. Without a password, it needs a certificate or external token."""

    name: str
    roles: tuple[str, ...] = ()
    password_hash: str = ""


class AlterUser(_Change, frozen=True):
    """A request to change the roles or the password of a user."""

    name: str
    add_roles: tuple[str, ...] = ()
    remove_roles: tuple[str, ...] = ()
    password_hash: str | None = None  # None keeps the password, and "" removes it.


class ChangePassword(_Change, frozen=True):
    """A user's request to change its own password, which needs no permission."""

    name: str
    password_hash: str
    credentials_version: int  # The version of the current password, which the user has presented.


class DropUser(_Change, frozen=True):
    """A request to remove a user."""

    name: str


class CreateRole(_Change, frozen=True):
    """A request to create a role."""

    name: str
    grants: tuple[Grant, ...] = ()


class AlterRole(_Change, frozen=True):
    """A request to add grants to a role, or to remove grants from it."""

    name: str
    add_grants: tuple[Grant, ...] = ()
    remove_grants: tuple[Grant, ...] = ()


class DropRole(_Change, frozen=True):
    """A request to remove a role, and to take it away from all users."""

    name: str


class RotateTokenKey(_Change, frozen=True):
    """A request to sign tokens with a new key."""

    token_key: TokenKey
    revoke: bool = False  # Discard the previous keys, which invalidates all issued tokens.


class RestoreAccounts(_Change, frozen=True):
    """A request to create or overwrite users and roles from a backup. All others are kept."""

    users: tuple[User, ...]
    roles: tuple[Role, ...]


NodeOnlyChange = InitializeAuth | ResetAdmin
_UserChange = CreateUser | AlterUser | ChangePassword | DropUser
_RoleChange = CreateRole | AlterRole | DropRole
AuthChange = NodeOnlyChange | _UserChange | _RoleChange | RotateTokenKey | RestoreAccounts


class _RejectedError(Exception):
    """Ends the validation of a change. `apply_auth_change` returns its failure."""

    def __init__(self, reason: str, kind: ErrorKind = ErrorKind.INVALID) -> None:
        self.failure = Failure(kind, reason)


def apply_auth_change(
    state: AuthState | None, change: AuthChange, version: int
) -> AuthState | Failure:
    """Return the users, roles and token keys after a change, or the reason why it is invalid.

    Args:
        state: The current state, or None if the cluster has no users yet.
        change: The change.
        version: The epoch of the layout that will contain the result. Epochs jump ahead after a
            restore, so a token from after the backup never matches a later password or user.
    """
    try:
        result = _apply(state, change, version)
        _check_state(result)
    except _RejectedError as error:
        return error.failure
    return result


def describe_auth_change(change: AuthChange) -> str:
    """Return a text that says what a change does. It contains no secret, so it may be logged."""
    details: dict[str, Sequence[str]] = {}
    match change:
        case CreateUser():
            details = {"roles": change.roles, "password": ["set"] if change.password_hash else []}
        case AlterUser():
            details = {"add roles": change.add_roles, "remove roles": change.remove_roles}
            if change.password_hash is not None:
                details["password"] = ["set" if change.password_hash else "removed"]
        case CreateRole():
            details = {"grants": tuple(map(describe_grant, change.grants))}
        case AlterRole():
            details = {
                "add grants": tuple(map(describe_grant, change.add_grants)),
                "remove grants": tuple(map(describe_grant, change.remove_grants)),
            }
        case RestoreAccounts():
            details = {"users": [str(len(change.users))], "roles": [str(len(change.roles))]}
        case RotateTokenKey():
            details = {"previous keys": ["revoked" if change.revoke else "kept"]}
        case _:
            pass
    listed = "".join(f", {name}: {'; '.join(items)}" for name, items in details.items() if items)
    return f"{type(change).__name__} {describe_auth_subject(change)}{listed}"


def describe_auth_subject(change: AuthChange) -> str:
    """Return "user 'name'", "role 'name'" or "the token key", for use in a message."""
    if isinstance(change, RotateTokenKey):
        return "the token key"
    if isinstance(change, RestoreAccounts):
        return "the users and roles"
    if isinstance(change, NodeOnlyChange):
        return f"user {ADMIN_USER!r}"
    return f"{'user' if isinstance(change, _UserChange) else 'role'} {change.name!r:.140}"


def describe_grant(grant: Grant) -> str:
    """Return a text such as "read on keyspace 'app' with prefix 'a/'"."""
    if grant.keyspace is None:
        return f"{grant.permission.value} on the cluster"
    prefix = f" with prefix {repr(grant.prefix)[1:]:.300}" if grant.prefix else ""
    return f"{grant.permission.value} on keyspace {grant.keyspace!r:.80}{prefix}"


def _apply(state: AuthState | None, change: AuthChange, version: int) -> AuthState:
    if isinstance(change, InitializeAuth):
        if state is not None:
            raise _RejectedError("the cluster already has users", ErrorKind.PRECONDITION)
        admin = User(ADMIN_USER, (ADMIN_ROLE,), change.password_hash, version)
        role = Role(ADMIN_ROLE, (_CLUSTER_ADMIN,))
        return AuthState(version, (admin,), (role,), (change.token_key,))
    if state is None:
        reason = "the cluster has no users yet. Start a node with auth.admin_password_file."
        raise _RejectedError(reason, ErrorKind.PRECONDITION)
    state = replace(state, version=version)
    if isinstance(change, RotateTokenKey):
        keys = (change.token_key, *(() if change.revoke else state.token_keys))
        return replace(state, token_keys=keys[: limits.topology.TOKEN_KEYS_MAX])
    if isinstance(change, RestoreAccounts):
        return _restore_accounts(state, change)
    if isinstance(change, _RoleChange):
        return _change_role(state, change)
    users = {user.name: user for user in state.users}
    if isinstance(change, ResetAdmin):
        users[ADMIN_USER] = User(ADMIN_USER, (ADMIN_ROLE,), change.password_hash, version)
    elif (user := _change_user(state, users.pop(change.name, None), change)) is not None:
        _check_user(user, [role.name for role in state.roles])
        users[user.name] = user
    return replace(state, users=tuple(users[name] for name in sorted(users)))


def _restore_accounts(state: AuthState, change: RestoreAccounts) -> AuthState:
    roles = {role.name: role for role in state.roles}
    for role in change.roles:
        _check_new_name("role", role.name, exists=False)
        if role.name != ADMIN_ROLE:
            roles[role.name] = _build_role(role.name, role.grants)
    users = {user.name: user for user in state.users}
    for user in change.users:
        _check_new_name("user", user.name, exists=False)
        _check_password_hash(user)
        # Logins and tokens stay valid only if the password does not change.
        old = users.get(user.name)
        is_same = old is not None and old.password_hash == user.password_hash
        version = old.credentials_version if old and is_same else state.version
        users[user.name] = User(user.name, _sorted_names(user.roles), user.password_hash, version)
        _check_user(users[user.name], roles)
    return replace(
        state,
        users=tuple(users[name] for name in sorted(users)),
        roles=tuple(roles[name] for name in sorted(roles)),
    )


def _check_password_hash(user: User) -> None:
    """Reject a hash that no node can have computed, because verifying it could exhaust a node."""
    memory_kib_max = limits.security.PASSWORD_MEMORY_KIB_MAX
    iterations_max = limits.security.PASSWORD_ITERATIONS_MAX
    found = _PASSWORD_HASH.fullmatch(user.password_hash)
    is_valid = found and int(found[1]) <= memory_kib_max and int(found[2]) <= iterations_max
    if user.password_hash and not is_valid:
        raise _RejectedError(
            f"the password hash of user {user.name!r} must be an argon2id hash with one lane, at"
            f" most {memory_kib_max} KiB of memory and at most {iterations_max} iterations"
        )


def _change_user(state: AuthState, user: User | None, change: _UserChange) -> User | None:
    """Return a user after a change, or None if it is dropped."""
    if isinstance(change, CreateUser):
        _check_new_name("user", change.name, exists=user is not None)
        return User(change.name, _sorted_names(change.roles), change.password_hash, state.version)
    if user is None:
        raise _RejectedError(f"{describe_auth_subject(change)} does not exist")
    if isinstance(change, DropUser):
        return None
    if isinstance(change, AlterUser):
        user = replace(user, roles=_alter_roles(user, change))
    elif change.credentials_version != user.credentials_version:
        reason = f"another request has changed the password of user {user.name!r}"
        raise _RejectedError(reason, ErrorKind.PRECONDITION)
    if change.password_hash is None:
        return user
    return replace(user, password_hash=change.password_hash, credentials_version=state.version)


def _alter_roles(user: User, change: AlterUser) -> tuple[str, ...]:
    if not (change.add_roles or change.remove_roles) and change.password_hash is None:
        raise _RejectedError("the request changes neither the roles nor the password")
    for name in change.remove_roles:
        # A misspelled revocation must not look like a success.
        if name not in user.roles:
            raise _RejectedError(f"user {user.name!r} does not have role {name!r:.140}")
    kept = (name for name in user.roles if name not in change.remove_roles)
    return _sorted_names((*kept, *change.add_roles))


def _change_role(state: AuthState, change: _RoleChange) -> AuthState:
    roles = {role.name: role for role in state.roles}
    role = roles.pop(change.name, None)
    if isinstance(change, CreateRole):
        _check_new_name("role", change.name, exists=role is not None)
        roles[change.name] = _build_role(change.name, change.grants)
    elif role is None:
        raise _RejectedError(f"{describe_auth_subject(change)} does not exist")
    elif role.name == ADMIN_ROLE:
        reason = f"role {ADMIN_ROLE!r} is built in, and cannot be changed or dropped"
        raise _RejectedError(reason, ErrorKind.PRECONDITION)
    elif isinstance(change, AlterRole):
        if not (change.add_grants or change.remove_grants):
            raise _RejectedError("the request neither adds nor removes a grant")
        for grant in change.remove_grants:
            if grant not in role.grants:
                raise _RejectedError(f"role {role.name!r} does not grant {describe_grant(grant)}")
        kept = (grant for grant in role.grants if grant not in change.remove_grants)
        roles[role.name] = _build_role(role.name, (*kept, *change.add_grants))
    # A later role with the name of a dropped one must not apply to the dropped role's users.
    users = tuple(
        replace(user, roles=tuple(name for name in user.roles if name in roles))
        for user in state.users
    )
    return replace(state, users=users, roles=tuple(roles[name] for name in sorted(roles)))


def _sorted_names(names: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(set(names)))


def _build_role(name: str, grants: Iterable[Grant]) -> Role:
    distinct = tuple(dict.fromkeys(grants))
    _check_count(f"role {name!r}", len(distinct), "grants", limits.topology.ROLE_GRANTS_MAX)
    for grant in distinct:
        _check_grant(grant)
    return Role(name, distinct)


def _check_grant(grant: Grant) -> None:
    keyspace, permission = grant.keyspace, grant.permission
    if keyspace is None:
        if permission in (Permission.READ, Permission.WRITE) or grant.prefix:
            raise _RejectedError(
                "a grant of read or write, or with a prefix, needs a keyspace. Use"
                f" {ALL_KEYSPACES!r} for all keyspaces."
            )
        return
    if permission is Permission.MONITOR:
        raise _RejectedError("monitor is a permission on the cluster, so it takes no keyspace")
    is_short = len(keyspace) <= limits.topology.KEYSPACE_NAME_BYTES_MAX
    if keyspace != ALL_KEYSPACES and not (is_short and _KEYSPACE_NAME.fullmatch(keyspace)):
        raise _RejectedError(f"{keyspace!r:.80} is neither a keyspace name nor {ALL_KEYSPACES!r}")
    _check_count("the prefix", len(grant.prefix), "bytes", limits.topology.GRANT_PREFIX_BYTES_MAX)


def _check_new_name(kind: str, name: str, *, exists: bool) -> None:
    if len(name) > limits.topology.USER_NAME_BYTES_MAX or not _NAME.fullmatch(name):
        raise _RejectedError(
            f"the {kind} name {name!r:.140} is invalid. It must have 1 to"
            f" {limits.topology.USER_NAME_BYTES_MAX} letters, digits or characters of '._@+|:-',"
            " and start with a letter or digit."
        )
    if exists:
        raise _RejectedError(f"{kind} {name!r} already exists", ErrorKind.PRECONDITION)


def _check_user(user: User, known_roles: Collection[str]) -> None:
    _check_count(f"user {user.name!r}", len(user.roles), "roles", limits.topology.USER_ROLES_MAX)
    for name in user.roles:
        if name not in known_roles:
            raise _RejectedError(f"role {name!r:.140} does not exist")
    if user.password_hash and ":" in user.name:
        raise _RejectedError(
            f"user {user.name!r} cannot have a password, because Basic authentication does not"
            " allow a colon in the name"
        )


def _check_state(state: AuthState) -> None:
    _check_count("the cluster", len(state.users), "users", limits.topology.USERS_MAX)
    _check_count("the cluster", len(state.roles), "roles", limits.topology.ROLES_MAX)
    # Only the grants count, so that the limit never prevents a new password or token key.
    size = len(msgpack.encode(state.roles))
    _check_count("all roles together", size, "bytes", limits.topology.ROLES_BYTES_MAX)
    admin_roles = {role.name for role in state.roles if _CLUSTER_ADMIN in role.grants}
    if all(admin_roles.isdisjoint(user.roles) for user in state.users):
        raise _RejectedError(
            "no user would have the admin permission on the cluster after this change. First give"
            f" role {ADMIN_ROLE!r} to another user.",
            ErrorKind.PRECONDITION,
        )


def _check_count(subject: str, count: int, unit: str, count_max: int) -> None:
    if count > count_max:
        raise _RejectedError(f"{subject} would have {count} {unit}, but the limit is {count_max}")
