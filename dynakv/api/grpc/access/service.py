"""The Auth service, which issues tokens and manages users and roles."""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from google.protobuf.message import Message

from dynakv.api.common.accounts import Accounts, generate_token_key
from dynakv.api.grpc.handler import Context, Method, caller_of, timeout_ms, unary
from dynakv.codec.auth import decode_grants, encode_role, encode_user
from dynakv.core.auth import changes
from dynakv.errors import Failure, UsageError
from dynakv.interfaces import ClientHandler
from dynakv.v1 import auth_pb2 as pb

SERVICE: Final = pb.DESCRIPTOR.services_by_name["Auth"]

# A method returns its response, a failure, or the layout epoch of the change that it made.
_Serve = Callable[[Accounts, Any], Awaitable[Message | Failure | int]]


def handlers(node: ClientHandler) -> dict[str, Method]:
    """Return the gRPC handler of each method, by method name."""

    def bind(method: _Serve, request_type: type[Message]) -> Method:
        async def serve(request: Message, context: Context) -> Message | Failure:
            result = await method(Accounts(node, caller_of(context), timeout_ms(context)), request)
            return pb.AuthChangeResponse(epoch=result) if isinstance(result, int) else result

        return unary(serve, request_type)

    return {
        "Login": bind(_login, pb.LoginRequest),
        "WhoAmI": bind(_who_am_i, pb.WhoAmIRequest),
        "ChangePassword": bind(_change_password, pb.ChangePasswordRequest),
        "ListUsers": bind(_list_users, pb.ListUsersRequest),
        "CreateUser": bind(_create_user, pb.CreateUserRequest),
        "AlterUser": bind(_alter_user, pb.AlterUserRequest),
        "DropUser": bind(_drop_user, pb.DropUserRequest),
        "ListRoles": bind(_list_roles, pb.ListRolesRequest),
        "CreateRole": bind(_create_role, pb.CreateRoleRequest),
        "AlterRole": bind(_alter_role, pb.AlterRoleRequest),
        "DropRole": bind(_drop_role, pb.DropRoleRequest),
        "RotateTokenKey": bind(_rotate_token_key, pb.RotateTokenKeyRequest),
    }


async def _login(accounts: Accounts, _: pb.LoginRequest) -> pb.LoginResponse | Failure:
    caller = accounts.describe_caller()
    if isinstance(caller, Failure):
        return caller
    issued = accounts.issue_token()
    if isinstance(issued, Failure):
        return issued
    return pb.LoginResponse(token=issued.token, expires_ms=issued.expires_ms, user=caller[0].user)


async def _who_am_i(accounts: Accounts, _: pb.WhoAmIRequest) -> pb.WhoAmIResponse | Failure:
    caller = accounts.describe_caller()
    if isinstance(caller, Failure):
        return caller
    identity, roles = caller
    return pb.WhoAmIResponse(
        user=identity.user,
        method=identity.method.value,
        roles=map(encode_role, roles),
        expires_ms=identity.expires_ms,
    )


async def _change_password(accounts: Accounts, request: pb.ChangePasswordRequest) -> int | Failure:
    return await accounts.change_own_password(request.current_password, request.new_password)


async def _list_users(accounts: Accounts, _: pb.ListUsersRequest) -> pb.ListUsersResponse | Failure:
    state = accounts.read_state("Auth/ListUsers")
    if isinstance(state, Failure):
        return state
    return pb.ListUsersResponse(epoch=state.version, users=map(encode_user, state.users))


async def _create_user(accounts: Accounts, request: pb.CreateUserRequest) -> int | Failure:
    change = changes.CreateUser(request.name, tuple(request.roles))
    return await accounts.change_user(change, _password_of(request))


async def _alter_user(accounts: Accounts, request: pb.AlterUserRequest) -> int | Failure:
    if request.no_password and request.HasField("password"):
        raise UsageError("password and no_password are mutually exclusive. Set only one.")
    change = changes.AlterUser(
        request.name,
        tuple(request.add_roles),
        tuple(request.remove_roles),
        "" if request.no_password else None,
    )
    return await accounts.change_user(change, _password_of(request))


def _password_of(request: pb.CreateUserRequest | pb.AlterUserRequest) -> str | None:
    return request.password if request.HasField("password") else None


async def _drop_user(accounts: Accounts, request: pb.DropUserRequest) -> int | Failure:
    return await accounts.change(changes.DropUser(request.name))


async def _list_roles(accounts: Accounts, _: pb.ListRolesRequest) -> pb.ListRolesResponse | Failure:
    state = accounts.read_state("Auth/ListRoles")
    if isinstance(state, Failure):
        return state
    return pb.ListRolesResponse(epoch=state.version, roles=map(encode_role, state.roles))


async def _create_role(accounts: Accounts, request: pb.CreateRoleRequest) -> int | Failure:
    return await accounts.change(changes.CreateRole(request.name, decode_grants(request.grants)))


async def _alter_role(accounts: Accounts, request: pb.AlterRoleRequest) -> int | Failure:
    added, removed = decode_grants(request.add_grants), decode_grants(request.remove_grants)
    return await accounts.change(changes.AlterRole(request.name, added, removed))


async def _drop_role(accounts: Accounts, request: pb.DropRoleRequest) -> int | Failure:
    return await accounts.change(changes.DropRole(request.name))


async def _rotate_token_key(accounts: Accounts, request: pb.RotateTokenKeyRequest) -> int | Failure:
    return await accounts.change(changes.RotateTokenKey(generate_token_key(), request.revoke))
