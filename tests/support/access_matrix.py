"""A real node in the test's own event loop, with users, and the access matrix of any API.

A test lists the operations of its API, each with the users who may run it. `check_matrix` tries
every operation as every user. The sets of users are written out by hand, so that they do not share
a mistake with the code that makes the decision.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from enum import Enum
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from dynakv.api.common.submit import submit
from dynakv.core.auth.changes import CreateRole, CreateUser, InitializeAuth
from dynakv.core.auth.model import Grant, Permission, TokenKey
from dynakv.core.caller import INTERNAL_CALLER
from dynakv.core.record import Record
from dynakv.core.topology.layout import KeyspaceSettings, Member, Mode, NodeId, encode, first_layout
from dynakv.node.messages.client import (
    ClientRequest,
    ClientResponse,
    ErrorResponse,
    ListRequest,
    ListResponse,
    PutRequest,
    count_entries,
)
from dynakv.node.node import Node, NodeConfig
from dynakv.server.admin import AdminService
from dynakv.server.driver import Driver, read_clocks
from dynakv.storage.memory import MemoryEngine, NoSnapshots
from dynakv.transport.peers import PeerTransport
from tests.support.access import cheap_hash, make_access

PASSWORD: Final = "password-for-tests"  # Of all users.
KEYSPACES: Final = ("default", "raft")  # The Redis databases 0 and 1.
HIDDEN_KEYSPACE: Final = "hidden-keyspace"  # Redis database 2. No role has a grant on it.
REDIS_DBS: Final = {"default": 0, "raft": 1, HIDDEN_KEYSPACE: 2}

# The user `limited` has access to the keys under these prefixes.
PREFIXES: Final = (b"app/", b"web/")
APP_KEY, OTHER_KEY = b"app/key", b"other/key"
UNNAMED_KEY: Final = b"other/unnamed"  # No operation may name it, so only a listing can reveal it.
# The values are numbers, so that they can be incremented.
APP_VALUE, OTHER_VALUE, HIDDEN_VALUE = b"4711000047110", b"8150000815000", b"9021009021009"
DATA: Final = {APP_KEY: APP_VALUE, b"web/key": b"1", OTHER_KEY: OTHER_VALUE, UNNAMED_KEY: b"2"}


def _grants(*permissions: Permission, prefixes: Iterable[bytes] = (b"",)) -> tuple[Grant, ...]:
    return tuple(Grant(p, k, prefix) for prefix in prefixes for p in permissions for k in KEYSPACES)


# Each of these users has one role, which has the user's name.
GRANTS: Final = {
    "stranger": (),
    "reader": _grants(Permission.READ),
    "writer": _grants(Permission.WRITE),
    "editor": _grants(Permission.READ, Permission.WRITE),
    "limited": _grants(Permission.READ, Permission.WRITE, prefixes=PREFIXES),
    "owner": _grants(Permission.ADMIN),
    "monitor": (Grant(Permission.MONITOR),),
}
NO_CREDENTIALS, WRONG_PASSWORD, UNKNOWN_USER = "no credentials", "wrong password", "unknown user"

# The users who may do each kind of thing.
ADMINS: Final = frozenset({"admin"})
MONITORS: Final = ADMINS | {"monitor"}
OWNERS: Final = ADMINS | {"owner"}
EDITORS: Final = OWNERS | {"editor"}  # They may both read and write any key.
READERS: Final = EDITORS | {"reader"}
WRITERS: Final = EDITORS | {"writer"}
LIMITED: Final = frozenset({"limited"})  # Add this to a set if only `PREFIXES` are affected.
USERS: Final = ADMINS | set(GRANTS)
EVERYBODY: Final = USERS | {NO_CREDENTIALS, WRONG_PASSWORD, UNKNOWN_USER}

# Data that a response may contain only if it goes to one of these users.
_SECRETS: Final = {
    APP_VALUE: READERS | LIMITED,
    OTHER_VALUE: READERS,
    UNNAMED_KEY: READERS,
    HIDDEN_VALUE: ADMINS,
    b"$argon2": frozenset[str](),
}


def credentials_of(user: str) -> tuple[str, str] | None:
    """Return the user name and the password with which a member of `EVERYBODY` logs in."""
    if user == NO_CREDENTIALS:
        return None
    if user == WRONG_PASSWORD:
        return "admin", "not-the-password"
    return "nobody" if user == UNKNOWN_USER else user, PASSWORD


def with_keys(template: str, allowed: frozenset[str]) -> Iterator[tuple[str, frozenset[str]]]:
    """Replace `KEY1` and `KEY2` by keys under `PREFIXES`, and then each in turn by `OTHER_KEY`.

    Yield each text together with the users who may run it.
    """
    app, web, other = APP_KEY.decode(), "web/key", OTHER_KEY.decode()
    yield template.replace("KEY1", app).replace("KEY2", web), allowed
    if "KEY1" in template:
        yield template.replace("KEY1", other).replace("KEY2", web), allowed - LIMITED
    if "KEY2" in template:
        yield template.replace("KEY1", app).replace("KEY2", other), allowed - LIMITED


class SecuredNode:
    """A single node with authentication. The test opens the listeners that it needs."""

    def __init__(self, audit_file: Path | None, audited_keyspaces: tuple[str, ...]) -> None:
        keyspaces = [
            KeyspaceSettings("default", groups=4),
            KeyspaceSettings("raft", Mode.RAFT, groups=1, redis_db=1),
            KeyspaceSettings(HIDDEN_KEYSPACE, groups=1, redis_db=2),
        ]
        layout = first_layout([Member(NodeId("n1"), "127.0.0.1:1")], keyspaces, in_memory=True)
        self.store = MemoryEngine("n1", encode(layout), 1 << 30)
        node = Node(self.store.persisted, NodeConfig(NodeId("n1")), Random(1), read_clocks())
        self.driver = Driver(node, self.store)
        self.admin = AdminService(node, self.store, self.driver)
        self.snapshots = NoSnapshots()
        self.driver.access = self.access = make_access(
            lambda: self.driver.layout().auth, audit_file, audited_keyspaces
        )

    async def request(self, message: ClientRequest) -> list[ClientResponse]:
        """Run a request or a layout change without authorization. Retry it if that is safe."""
        while True:
            collector = submit(self.driver, message, INTERNAL_CALLER, count_entries(message))
            assert collector is not None
            parts = await collector.parts()
            failures = [part.failure for part in parts if isinstance(part, ErrorResponse)]
            if not failures:
                return parts
            assert failures[0].kind.retry == "safe", failures
            await asyncio.sleep(0.01)

    async def records(self) -> list[Record]:
        """Return the records of all keyspaces."""
        records = []
        for keyspace in REDIS_DBS:
            (page,) = await self.request(ListRequest(keyspace))
            assert isinstance(page, ListResponse)
            records += page.records
        return records

    async def reset_data(self) -> None:
        """Write `DATA`, and delete all other keys."""
        others = dict.fromkeys(record.key for record in await self.records())
        for keyspace in REDIS_DBS:
            data = others | ({APP_KEY: HIDDEN_VALUE} if keyspace == HIDDEN_KEYSPACE else DATA)
            await self.request(PutRequest(keyspace, list(data), list(data.values())))


@asynccontextmanager
async def secured_node(
    audit_file: Path | None = None, audited_keyspaces: tuple[str, ...] = ()
) -> AsyncIterator[SecuredNode]:
    """Start a node that has `USERS` and `DATA`."""
    async with AsyncExitStack() as cleanup:
        node = SecuredNode(audit_file, audited_keyspaces)
        cleanup.callback(node.access.close)
        cleanup.callback(node.driver.halted.cancel)
        peers = PeerTransport(node.driver, {})
        cleanup.push_async_callback(peers.close)
        node.driver.start(peers)
        password_hash = cheap_hash(PASSWORD.encode())
        await node.request(InitializeAuth(password_hash, TokenKey("k1", bytes(range(32)))))
        for name, grants in GRANTS.items():
            await node.request(CreateRole(name, grants))
            await node.request(CreateUser(name, (name,), password_hash))
        await node.reset_data()
        yield node


class Access(Enum):
    """The outcome of an attempt."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"  # It was allowed, and then failed for another reason.
    DENIED = "denied"
    UNAUTHENTICATED = "unauthenticated"


class Operation(NamedTuple):
    """One row of a matrix.

    Attributes:
        name: A description for the failure message.
        allowed: The users who may run the operation.
        request: Whatever the API's `attempt` function needs.
        may_fail: True if the operation is harmless only because the node rejects it for another
            reason after it was authorized.
        returns_hashes: True if the allowed users may receive password hashes.
    """

    name: str
    allowed: frozenset[str]
    request: Any
    may_fail: bool = False
    returns_hashes: bool = False


# Runs an operation as a member of `EVERYBODY`. It returns the outcome, and everything that the user
# received, with keys and values in decoded form.
Attempt = Callable[[str, Operation], Awaitable[tuple[Access, bytes]]]


async def check_matrix(
    node: SecuredNode, operations: Iterable[Operation], attempt: Attempt
) -> None:
    """Try each operation as each user.

    Assert that exactly the allowed users get through, that the other attempts change nothing, and
    that no response contains data that its user may not read.
    """
    problems = []

    async def try_as(user: str, operation: Operation) -> None:
        access, received = await attempt(user, operation)
        if user in operation.allowed:
            expected = {Access.SUCCEEDED, Access.FAILED if operation.may_fail else Access.SUCCEEDED}
        else:
            expected = {Access.DENIED if user in USERS else Access.UNAUTHENTICATED}
        if access not in expected:
            problems.append(f"{operation.name} as {user}: {access.value}: {received[:300]!r}")
        secrets = dict(_SECRETS)
        if operation.returns_hashes:
            secrets[b"$argon2"] = operation.allowed
        if HIDDEN_KEYSPACE not in f"{operation.name} {operation.request}":
            secrets[HIDDEN_KEYSPACE.encode()] = MONITORS
        problems.extend(
            f"{operation.name} as {user}: reveals {secret!r}"
            for secret, readers in secrets.items()
            if user not in readers and secret in received
        )

    records = await node.records()
    for operation in operations:
        epoch = node.driver.layout().epoch
        await asyncio.gather(*(try_as(user, operation) for user in EVERYBODY - operation.allowed))
        if await node.records() != records or node.driver.layout().epoch != epoch:
            problems.append(f"{operation.name}: a rejected attempt changed something")
        await asyncio.gather(*(try_as(user, operation) for user in operation.allowed))
        if await node.records() != records:
            await node.reset_data()
            records = await node.records()
    assert not problems, "\n".join(problems)
