"""The routes for users, roles and token keys. No response contains a password hash or a key."""

import base64
from http import HTTPStatus
from typing import Annotated, Literal

from fastapi import APIRouter
from msgspec import Struct
from pydantic import Field
from starlette.requests import Request
from starlette.responses import Response

from dynakv import limits
from dynakv.api.common.accounts import Accounts, generate_token_key
from dynakv.api.http.cluster.routing import (
    Body,
    KeyspaceName,
    LayoutChangeResult,
    create_router,
    invalid,
    model_of,
    require,
    respond,
)
from dynakv.api.http.services import Services
from dynakv.core.auth import changes
from dynakv.core.auth.model import Grant, Permission, Role
from dynakv.errors import Failure

_Name = Annotated[str, Field(min_length=1, max_length=limits.topology.USER_NAME_BYTES_MAX)]
_Password = Annotated[str, Field(max_length=limits.security.PASSWORD_BYTES_MAX)]


class NewGrant(Body):
    """A permission on the cluster, or on the keys of a keyspace that start with a prefix."""

    permission: Literal["read", "write", "monitor", "admin"]
    keyspace: KeyspaceName | None = Field(
        None, description='A name, "*" for all keyspaces, or null for the cluster.'
    )
    prefix: str | None = Field(None, max_length=limits.topology.GRANT_PREFIX_BYTES_MAX)
    prefix_base64: str | None = Field(None, description="For a prefix that is not UTF-8.")

    def to_grant(self) -> Grant:
        """Return the node's form of this grant, or raise `ProblemError`."""
        if self.prefix_base64 is None:
            return Grant(Permission(self.permission), self.keyspace, (self.prefix or "").encode())
        if self.prefix is not None:
            raise invalid("prefix and prefix_base64 are mutually exclusive. Set only one.")
        try:
            prefix = base64.b64decode(self.prefix_base64, validate=True)
        except ValueError:
            raise invalid(f"prefix_base64 is {self.prefix_base64!r:.80}, not base64") from None
        return Grant(Permission(self.permission), self.keyspace, prefix)


class NewUser(Body):
    """A user to create. Without a password, it needs a certificate or an external token."""

    name: _Name
    roles: list[_Name] = Field([])
    password: _Password | None = None


class UserUpdate(Body):
    """Changes to a user. A new or removed password ends its logins and invalidates its tokens."""

    add_roles: list[_Name] = Field([])
    remove_roles: list[_Name] = Field([])
    password: _Password | None = Field(None, description="An explicit null removes the password.")


class PasswordUpdate(Body):
    """The caller's current and new password."""

    current_password: _Password
    new_password: _Password


class NewRole(Body):
    """A role to create."""

    name: _Name
    grants: list[NewGrant] = Field([])


class RoleUpdate(Body):
    """Changes to the grants of a role."""

    add_grants: list[NewGrant] = Field([])
    remove_grants: list[NewGrant] = Field([])


class TokenKeyRotation(Body):
    """The options of a rotation of the token key."""

    revoke: bool = Field(default=False, description="Also invalidate all issued tokens.")


class GrantReport(Struct, frozen=True, omit_defaults=True):
    """A grant. It has `prefix_base64` in place of `prefix` if the prefix is not UTF-8."""

    permission: str
    keyspace: str | None
    prefix: str = ""
    prefix_base64: str = ""


class RoleReport(Struct, frozen=True):
    """A role and its grants."""

    name: str
    grants: list[GrantReport]


class RoleListing(Struct, frozen=True):
    """The roles, sorted by name, and the epoch of the last change to users or roles."""

    epoch: int
    roles: list[RoleReport]


class UserReport(Struct, frozen=True):
    """A user and the names of its roles."""

    name: str
    roles: list[str]
    has_password: bool


class UserListing(Struct, frozen=True):
    """The users, sorted by name, and the epoch of the last change to users or roles."""

    epoch: int
    users: list[UserReport]


class CallerReport(Struct, frozen=True):
    """The caller's identity and roles. `expires_at_ms` is null if its credentials never expire."""

    user: str
    method: str
    roles: list[RoleReport]
    expires_at_ms: int | None


def router(services: Services) -> APIRouter:
    """Return the routes of this module."""
    routes, node = create_router(), services.node
    changed = model_of(LayoutChangeResult)

    @routes.get("/whoami", response_model=model_of(CallerReport))
    async def who_am_i(request: Request) -> Response:
        """Return the caller's user, roles and grants."""
        identity, roles = require(Accounts(node, request.state.caller).describe_caller())
        described, expires_ms = list(map(_describe_role, roles)), identity.expires_ms or None
        return respond(CallerReport(identity.user, identity.method.value, described, expires_ms))

    @routes.put("/password", response_model=changed)
    async def change_password(request: Request, body: PasswordUpdate) -> Response:
        """Change the caller's own password, which ends its logins and invalidates its tokens."""
        accounts = Accounts(node, request.state.caller)
        result = await accounts.change_own_password(body.current_password, body.new_password)
        return _respond_with_epoch(result)

    @routes.post("/token-keys", response_model=changed)
    async def rotate_token_key(request: Request, body: TokenKeyRotation) -> Response:
        """Make the cluster sign its tokens with a new random key."""
        change = changes.RotateTokenKey(generate_token_key(), body.revoke)
        return _respond_with_epoch(await Accounts(node, request.state.caller).change(change))

    _add_user_routes(routes, services)
    _add_role_routes(routes, services)
    return routes


def _add_user_routes(routes: APIRouter, services: Services) -> None:
    node, changed = services.node, model_of(LayoutChangeResult)

    @routes.get("/users", response_model=model_of(UserListing))
    async def list_users(request: Request) -> Response:
        """List the users and their roles."""
        state = require(Accounts(node, request.state.caller).read_state("list_users"))
        users = [UserReport(u.name, list(u.roles), bool(u.password_hash)) for u in state.users]
        return respond(UserListing(state.version, users))

    @routes.post("/users", response_model=changed, status_code=HTTPStatus.CREATED)
    async def create_user(request: Request, body: NewUser) -> Response:
        """Create a user, and respond once every member that is up has it."""
        change = changes.CreateUser(body.name, tuple(body.roles))
        result = await Accounts(node, request.state.caller).change_user(change, body.password)
        return _respond_with_epoch(result, HTTPStatus.CREATED)

    @routes.patch("/users/{name}", response_model=changed)
    async def alter_user(request: Request, name: str, body: UserUpdate) -> Response:
        """Change the roles or the password of a user."""
        password_hash = "" if "password" in body.model_fields_set else None
        added, removed = tuple(body.add_roles), tuple(body.remove_roles)
        change = changes.AlterUser(name, added, removed, password_hash)
        result = await Accounts(node, request.state.caller).change_user(change, body.password)
        return _respond_with_epoch(result)

    @routes.delete("/users/{name}", response_model=changed)
    async def drop_user(request: Request, name: str) -> Response:
        """Remove a user. The last user with `admin` on the cluster cannot be removed."""
        change = changes.DropUser(name)
        return _respond_with_epoch(await Accounts(node, request.state.caller).change(change))


def _add_role_routes(routes: APIRouter, services: Services) -> None:
    node, changed = services.node, model_of(LayoutChangeResult)

    @routes.get("/roles", response_model=model_of(RoleListing))
    async def list_roles(request: Request) -> Response:
        """List the roles and their grants."""
        state = require(Accounts(node, request.state.caller).read_state("list_roles"))
        return respond(RoleListing(state.version, list(map(_describe_role, state.roles))))

    @routes.post("/roles", response_model=changed, status_code=HTTPStatus.CREATED)
    async def create_role(request: Request, body: NewRole) -> Response:
        """Create a role."""
        change = changes.CreateRole(body.name, _to_grants(body.grants))
        result = await Accounts(node, request.state.caller).change(change)
        return _respond_with_epoch(result, HTTPStatus.CREATED)

    @routes.patch("/roles/{name}", response_model=changed)
    async def alter_role(request: Request, name: str, body: RoleUpdate) -> Response:
        """Add grants to a role, or remove grants from it."""
        added, removed = _to_grants(body.add_grants), _to_grants(body.remove_grants)
        change = changes.AlterRole(name, added, removed)
        return _respond_with_epoch(await Accounts(node, request.state.caller).change(change))

    @routes.delete("/roles/{name}", response_model=changed)
    async def drop_role(request: Request, name: str) -> Response:
        """Remove a role, and take it away from all users."""
        change = changes.DropRole(name)
        return _respond_with_epoch(await Accounts(node, request.state.caller).change(change))


def _respond_with_epoch(result: int | Failure, status: HTTPStatus = HTTPStatus.OK) -> Response:
    return respond(LayoutChangeResult(require(result)), status)


def _to_grants(grants: list[NewGrant]) -> tuple[Grant, ...]:
    return tuple(grant.to_grant() for grant in grants)


def _describe_role(role: Role) -> RoleReport:
    return RoleReport(role.name, list(map(_describe_grant, role.grants)))


def _describe_grant(grant: Grant) -> GrantReport:
    try:
        return GrantReport(grant.permission.value, grant.keyspace, grant.prefix.decode())
    except UnicodeDecodeError:
        encoded = base64.b64encode(grant.prefix).decode()
        return GrantReport(grant.permission.value, grant.keyspace, prefix_base64=encoded)
