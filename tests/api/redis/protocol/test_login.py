"""Tests of logins and of the permission table. The fake node itself permits every request."""

import asyncio
import gc
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.api.redis.commands import table
from dynakv.api.redis.protocol.cursors import cursor_of
from dynakv.api.redis.protocol.permissions import PERMISSIONS
from dynakv.core.auth.model import AuthState, Grant, Permission, Role, TokenKey, User
from dynakv.core.caller import Caller
from dynakv.core.topology.layout import Mode
from dynakv.security.credentials import CertificateCredentials, IssuedToken
from tests.support.access import cheap_hash, make_access
from tests.support.redis import Client, FakeNode, Harness, encoded, write_keys

READ, WRITE = Permission.READ, Permission.WRITE
GRANTS = {
    "admin": (Grant(Permission.ADMIN),),
    "ada": (Grant(READ, "*", b"a"), Grant(WRITE, "*", b"a")),
    "bob": (Grant(READ, "default", b"b"), Grant(WRITE, "default", b"b")),
    "cacher": (Grant(READ, "cache"), Grant(WRITE, "cache"), Grant(Permission.MONITOR)),
}
PASSWORD_HASH = cheap_hash(b"password")
STATE = AuthState(
    1,
    tuple(User(name, (name,), PASSWORD_HASH, 1) for name in GRANTS),
    tuple(Role(name, grants) for name, grants in GRANTS.items()),
    (TokenKey("k", bytes(32)),),
)


class SecureHarness(Harness):
    """A harness with authentication. Database 1 is a Raft keyspace."""

    def __init__(self) -> None:
        self.state = STATE
        self.callers: list[Caller] = []
        node = FakeNode(Mode.RAFT)
        self.access = node.access = make_access(lambda: self.state)
        submit = node.submit

        def record_caller(message: Any, answer: Any, caller: Caller) -> bool:
            self.callers.append(caller)
            return submit(message, answer, caller)

        node.submit = record_caller  # type: ignore[method-assign]
        super().__init__(node)

    def pipeline(self, client: Client, *commands: str | list[bytes]) -> list[Any]:
        """Send commands in one chunk, and return the replies, with errors as their codes."""

        async def exchange() -> list[Any]:
            client.send_all(*commands)
            found: list[Any] = []
            while len(found) < len(commands):
                await asyncio.sleep(0.001)  # Another thread checks passwords.
                self.run()
                found += client.replies()
            return found

        return [
            str(r).split()[0] if isinstance(r, Exception) else r for r in asyncio.run(exchange())
        ]

    def user(self, name: str) -> Client:
        client = self.client()
        assert self.pipeline(client, f"AUTH {name} password") == [b"OK"]
        return client

    def revoke_grants(self, name: str) -> None:
        roles = tuple(Role(name) if role.name == name else role for role in self.state.roles)
        self.state = replace(self.state, version=self.state.version + 1, roles=roles)

    def change_password(self, name: str) -> None:
        version = self.state.version + 1
        users = tuple(
            replace(user, credentials_version=version) if user.name == name else user
            for user in self.state.users
        )
        self.state = replace(self.state, version=version, users=users)


@pytest.fixture
def secure() -> SecureHarness:
    return SecureHarness()


def test_every_command_declares_a_permission_and_every_entry_names_a_command() -> None:
    assert {name for name in PERMISSIONS if "|" not in name} == set(table.CATALOG)
    for name, _, subcommand in (entry.partition("|") for entry in PERMISSIONS if "|" in entry):
        assert subcommand.encode() in (table.CATALOG[name].subcommands or ())


def test_a_command_without_a_permission_is_denied_even_to_an_admin(secure: SecureHarness) -> None:
    admin = secure.user("admin")
    with patch.dict(PERMISSIONS):
        del PERMISSIONS["TIME"]
        assert admin.error("TIME").startswith("NOPERM")


def test_commands_in_a_pipeline_run_as_the_user_before_them(secure: SecureHarness) -> None:
    steps = {
        "GET a": "NOAUTH",
        "HELLO 3": "NOAUTH",
        "AUTH nobody password": "WRONGPASS",
        "AUTH ada password": b"OK",
        "SET a 1": b"OK",
        "SET b 1": "NOPERM",
        "AUTH bob incorrect": "WRONGPASS",
        "ACL WHOAMI": b"ada",
        "AUTH bob password": b"OK",
        "get a": "NOPERM",
        "set b 2": b"OK",
        "RESET": b"RESET",
        "GET b": "NOAUTH",
    }
    assert secure.pipeline(secure.client(), *steps) == list(steps.values())
    assert [caller.identity and caller.identity.user for caller in secure.callers] == ["ada", "bob"]


def test_hello_changes_the_protocol_only_after_a_successful_login(secure: SecureHarness) -> None:
    client = secure.client()
    assert secure.pipeline(client, "HELLO 3 AUTH ada incorrect SETNAME x") == ["WRONGPASS"]
    assert (client.connection.protocol, client.connection.name) == (2, b"")
    (greeting,) = secure.pipeline(client, "HELLO 3 AUTH ada password SETNAME x")
    assert greeting[b"proto"] == 3
    assert b" user=ada " in client.call("CLIENT INFO")


@pytest.mark.parametrize("command", ["AUTH", "AUTH default", "HELLO 3 AUTH default"])
def test_a_token_is_the_password_of_the_default_user(secure: SecureHarness, command: str) -> None:
    issued = secure.access.issue_token(secure.user("ada").connection.caller)
    assert isinstance(issued, IssuedToken)
    client = secure.client()
    assert secure.pipeline(client, f"{command} {issued.token}xx") == ["WRONGPASS"]
    assert secure.pipeline(client, f"{command} {issued.token}", "ACL WHOAMI")[1] == b"ada"


def test_a_certificate_identifies_a_client_unless_it_sends_auth(secure: SecureHarness) -> None:
    client = secure.client()
    client.connection._connection_slot.certificate = CertificateCredentials("ada", 0)
    large_request = encoded([b"SET", b"a", bytes(2 * limits.redis.ANONYMOUS_REQUEST_BYTES_MAX)])
    client.send(large_request[:-9])
    assert client.call(large_request[-9:]) == client.call("SET a 1") == b"OK"
    secure.change_password("ada")
    assert client.call("GET a") == b"1"
    assert secure.pipeline(client, "AUTH bob password", "GET a") == [b"OK", "NOPERM"]
    secure.change_password("bob")
    assert secure.pipeline(client, "GET a", "RESET", "GET a") == ["NOAUTH", b"RESET", b"1"]


def test_users_share_no_request_and_a_denial_fails_no_other_command(secure: SecureHarness) -> None:
    first, second, bob = secure.user("ada"), secure.user("ada"), secure.user("bob")
    first.send_all("GET a1", "GET b1", "GET a2")
    second.send_all("GET a3")
    bob.send_all("GET b2")
    assert [request.keys for request in secure.take_requests()] == [[b"a1", b"a2", b"a3"], [b"b2"]]
    assert [caller.identity and caller.identity.user for caller in secure.callers] == ["ada", "bob"]


def test_the_batches_of_a_user_are_freed_with_its_connections(secure: SecureHarness) -> None:
    client = secure.user("ada")
    client.connection.connection_lost(None)
    del client
    gc.collect()
    assert not secure.server._batches


@pytest.mark.parametrize(
    ("revoke", "code"),
    [(SecureHarness.revoke_grants, "NOPERM"), (SecureHarness.change_password, "NOAUTH")],
)
def test_a_revocation_applies_to_the_commands_that_multi_has_queued(
    secure: SecureHarness, revoke: Callable[[SecureHarness, str], None], code: str
) -> None:
    client = secure.user("cacher")
    assert secure.pipeline(client, "SELECT 1", "MULTI", "INFO")[-1] == b"QUEUED"
    revoke(secure, "cacher")
    assert secure.pipeline(client, "EXEC", "GET a", "AUTH admin password") == [code, code, b"OK"]


def test_a_denied_command_aborts_a_transaction(secure: SecureHarness) -> None:
    replies = secure.pipeline(secure.user("ada"), "MULTI", "SET a 1", "GET b", "EXEC")
    assert replies == [b"OK", b"QUEUED", "NOPERM", "EXECABORT"]
    assert not secure.callers


def test_select_in_a_transaction_decides_the_keyspace_of_the_checks(secure: SecureHarness) -> None:
    commands = ("MULTI", "SELECT 1", "SET k 1", "SELECT 0", "SET k 1", "EXEC")
    *allowed, denied = secure.pipeline(secure.user("cacher"), *commands)[-1]
    assert allowed == [b"OK"] * 3
    assert str(denied).startswith("NOPERM")


def test_select_does_not_reveal_which_databases_exist(secure: SecureHarness) -> None:
    bob = secure.user("bob")
    assert bob.error("SELECT 1") == bob.error("SELECT 2").replace("2", "1")
    assert secure.user("ada").error("SELECT 2") == "ERR DB index is out of range"


def test_the_cursor_of_another_user_reveals_nothing(secure: SecureHarness) -> None:
    ada, bob = secure.user("ada"), secure.user("bob")
    keys = write_keys(ada, 3, "a")
    cursor = ada.call("SCAN 0 COUNT 1")[0].decode()
    assert int(cursor) >> 16 == cursor_of("default", keys[0]) >> 16
    assert bob.error(f"SCAN {cursor} MATCH b*") == bob.error("SCAN 12345 MATCH b*")


def test_a_client_without_a_login_holds_little_memory_and_no_slot(secure: SecureHarness) -> None:
    start = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$%d\r\n" % limits.redis.ANONYMOUS_REQUEST_BYTES_MAX
    ada, stranger = secure.user("ada"), secure.client()
    ada.send(start)
    assert ada.replies() == []
    stranger.send(start)
    assert "Protocol error" in str(stranger.replies()[0])
    assert stranger.connection.memory.held_bytes == 0
    assert [*secure.pool.unused, *secure.pool.handshaking] == [stranger.connection._connection_slot]
