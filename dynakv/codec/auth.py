"""The protobuf form of grants, roles and users (`auth.proto`). It never has a password hash."""

from collections.abc import Iterable
from typing import Final

from dynakv.core.auth.model import Grant, Permission, Role, User
from dynakv.errors import UsageError
from dynakv.v1 import auth_pb2 as pb

_PERMISSION_TO_PROTO: Final = {
    Permission.READ: pb.PERMISSION_READ,
    Permission.WRITE: pb.PERMISSION_WRITE,
    Permission.MONITOR: pb.PERMISSION_MONITOR,
    Permission.ADMIN: pb.PERMISSION_ADMIN,
}
_PERMISSION_FROM_PROTO: Final = {int(wire): known for known, wire in _PERMISSION_TO_PROTO.items()}


def encode_grant(grant: Grant) -> pb.Grant:
    """Return the protobuf form of a grant, in which an empty keyspace means the cluster."""
    permission = _PERMISSION_TO_PROTO[grant.permission]
    return pb.Grant(permission=permission, keyspace=grant.keyspace, prefix=grant.prefix)


def decode_grant(wire: pb.Grant) -> Grant:
    """Decode a grant, or raise `UsageError` if its permission is missing or unknown."""
    permission = _PERMISSION_FROM_PROTO.get(wire.permission)
    if permission is None:
        known = ", ".join(f"{n} ({name.value})" for n, name in _PERMISSION_FROM_PROTO.items())
        raise UsageError(f"permission is {wire.permission}, but the permissions are {known}")
    return Grant(permission, wire.keyspace or None, wire.prefix)


def decode_grants(grants: Iterable[pb.Grant]) -> tuple[Grant, ...]:
    """Decode grants, or raise `UsageError` if a permission is missing or unknown."""
    return tuple(map(decode_grant, grants))


def encode_role(role: Role) -> pb.Role:
    """Return the protobuf form of a role."""
    return pb.Role(name=role.name, grants=map(encode_grant, role.grants))


def encode_user(user: User) -> pb.User:
    """Return the protobuf form of a user, which says only whether it has a password."""
    return pb.User(name=user.name, roles=user.roles, has_password=bool(user.password_hash))
