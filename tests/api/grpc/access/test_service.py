"""The Auth service of a real node, which runs in a thread of the test process."""

from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from dynakv.server.ports import HOST, free_ports
from dynakv.v1 import auth_pb2 as pb
from dynakv.v1 import auth_pb2_grpc
from tests.support.http import http_node
from tests.support.security import AUTH_SETTINGS, basic

pytestmark = pytest.mark.slow

Code = grpc.StatusCode
READ = pb.Grant(permission=pb.PERMISSION_READ, keyspace="app", prefix=b"\xff/")
MONITOR = pb.Grant(permission=pb.PERMISSION_MONITOR)


class Service:
    """Calls the method that belongs to a request, as the admin or with other credentials."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._stub: Any = auth_pb2_grpc.AuthStub(channel)

    def call(self, request: object, authorization: str = "") -> Any:
        method = getattr(self._stub, type(request).__name__.removesuffix("Request"))
        return method(request, metadata=[("authorization", authorization or basic())], timeout=30)

    def error(self, request: object, authorization: str = "") -> grpc.StatusCode:
        with pytest.raises(grpc.RpcError) as raised:
            self.call(request, authorization)
        return raised.value.code()

    def login(self, authorization: str) -> str:
        return f"Bearer {self.call(pb.LoginRequest(), authorization).token}"


@pytest.fixture(scope="module")
def service() -> Iterator[Service]:
    address = f"{HOST}:{free_ports(1)[0]}"
    flags = {**AUTH_SETTINGS, "listen.client": address}
    with http_node(flags, authorization=basic()), grpc.insecure_channel(address) as channel:
        yield Service(channel)


def test_a_user_gets_and_loses_roles_and_grants(service: Service) -> None:
    service.call(pb.CreateRoleRequest(name="reader", grants=[READ]))
    created = service.call(pb.CreateUserRequest(name="bob", roles=["reader"], password="password1"))
    users = service.call(pb.ListUsersRequest())
    assert users.epoch == created.epoch
    assert pb.User(name="bob", roles=["reader"], has_password=True) in users.users
    token = service.login(basic("bob", "password1"))
    service.call(pb.AlterRoleRequest(name="reader", add_grants=[MONITOR]))
    role = pb.Role(name="reader", grants=[READ, MONITOR])
    assert role in service.call(pb.ListRolesRequest()).roles
    caller = service.call(pb.WhoAmIRequest(), token)
    assert (caller.user, caller.method, list(caller.roles)) == ("bob", "token", [role])
    for request in (
        pb.ListUsersRequest(),
        pb.ListRolesRequest(),
        pb.AlterUserRequest(name="bob", add_roles=["admin"]),
        pb.RotateTokenKeyRequest(),
    ):
        assert service.error(request, token) is Code.PERMISSION_DENIED
    service.call(pb.DropRoleRequest(name="reader"))
    assert not service.call(pb.WhoAmIRequest(), token).roles
    service.call(pb.DropUserRequest(name="bob"))
    assert service.error(pb.WhoAmIRequest(), token) is Code.UNAUTHENTICATED


def test_a_user_changes_its_password_only_with_the_current_one(service: Service) -> None:
    service.call(pb.CreateUserRequest(name="carol", password="password1"))
    old, new = basic("carol", "password1"), basic("carol", "password2")
    token = service.login(old)
    change = pb.ChangePasswordRequest(current_password="guess", new_password="password2")
    assert service.error(change, token) is Code.PERMISSION_DENIED
    change.current_password = "password1"
    service.call(change, token)
    for authorization in (old, token):
        assert service.error(pb.WhoAmIRequest(), authorization) is Code.UNAUTHENTICATED
    assert service.call(pb.WhoAmIRequest(), new).user == "carol"
    service.call(pb.AlterUserRequest(name="carol", no_password=True))
    assert service.error(pb.WhoAmIRequest(), new) is Code.UNAUTHENTICATED


def test_a_rotation_of_the_token_key_keeps_tokens_valid_unless_it_revokes(service: Service) -> None:
    token = service.login(basic())
    service.call(pb.RotateTokenKeyRequest())
    assert service.call(pb.WhoAmIRequest(), token).user == "admin"
    service.call(pb.RotateTokenKeyRequest(revoke=True))
    assert service.error(pb.WhoAmIRequest(), token) is Code.UNAUTHENTICATED
    assert service.call(pb.WhoAmIRequest(), service.login(basic())).user == "admin"


def test_invalid_requests_are_rejected(service: Service) -> None:
    for request in (
        pb.CreateUserRequest(name="dave", password=""),
        pb.AlterUserRequest(name="admin", password="password1", no_password=True),
        pb.CreateRoleRequest(name="empty", grants=[pb.Grant(keyspace="app")]),
    ):
        assert service.error(request) is Code.INVALID_ARGUMENT
    assert service.error(pb.DropUserRequest(name="admin")) is Code.FAILED_PRECONDITION


def test_every_method_fails_if_authentication_is_off() -> None:
    address = f"{HOST}:{free_ports(1)[0]}"
    with http_node({"listen.client": address}), grpc.insecure_channel(address) as channel:
        for method in pb.DESCRIPTOR.services_by_name["Auth"].methods:
            request = getattr(pb, method.input_type.name)()
            assert Service(channel).error(request) is Code.FAILED_PRECONDITION
