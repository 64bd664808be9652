"""The access matrix of the Redis API: every command, run by every kind of user on a real node."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import hiredis
import pytest
import redis.asyncio

from dynakv.api.redis import server as redis_server
from dynakv.api.redis.commands import atomic, table
from dynakv.server.ports import HOST
from tests.support.access_matrix import (
    ADMINS,
    APP_KEY,
    EDITORS,
    LIMITED,
    MONITORS,
    OTHER_KEY,
    OWNERS,
    PASSWORD,
    READERS,
    REDIS_DBS,
    USERS,
    WRITERS,
    Access,
    Operation,
    SecuredNode,
    check_matrix,
    credentials_of,
    secured_node,
    with_keys,
)
from tests.support.redis import encoded

LATER_S = 4_000_000_000
# The commands that succeed in both kinds of keyspace, by the users who may run them.
COMMANDS = {
    USERS: "PING|ECHO a|TIME|HELLO|SELECT 0|DYNAKV.CONSISTENCY|ACL WHOAMI|CLIENT ID|CLIENT INFO"
    "|COMMAND COUNT|SCRIPT FLUSH|MULTI|MULTI;EXEC|MULTI;DISCARD|UNWATCH",
    READERS | WRITERS | LIMITED | MONITORS: "SELECT 1",
    READERS | LIMITED: "GET KEY1|GET KEY1;GET KEY2|MGET KEY1 KEY2|STRLEN KEY1|GETRANGE KEY1 0 -1"
    "|SUBSTR KEY1 0 -1|TYPE KEY1|EXISTS KEY1 KEY2|TOUCH KEY1 KEY2|TTL KEY1|PTTL KEY1"
    "|EXPIRETIME KEY1|PEXPIRETIME KEY1|OBJECT ENCODING KEY1|MEMORY USAGE KEY1|KEYS *|KEYS other*"
    "|SCAN 0|DBSIZE|RANDOMKEY",
    WRITERS | LIMITED: "SET KEY1 1|SET KEY1 1 EX 999|SETEX KEY1 999 1|PSETEX KEY1 999999 1"
    "|MSET KEY1 1 KEY2 1",
    EDITORS | LIMITED: "SET KEY1 1 KEEPTTL|GETEX KEY1 EX 999|EXPIRE KEY1 999|PEXPIRE KEY1 999999"
    f"|EXPIREAT KEY1 {LATER_S}|PEXPIREAT KEY1 {LATER_S}000|PERSIST KEY1|DEL KEY1|DEL KEY1 KEY2"
    "|UNLINK KEY1 KEY2",
    OWNERS: "FLUSHDB",
    MONITORS: "INFO|CLIENT LIST|client list TYPE NORMAL|CONFIG GET port|SELECT 2",
    ADMINS: "CONFIG RESETSTAT|FLUSHALL",
}
RAFT_COMMANDS = {
    READERS | LIMITED: "WATCH KEY1 KEY2|EVAL_RO return 1 KEY1|EVALSHA_RO unknown 1 KEY1",
    EDITORS | LIMITED: "SET KEY1 1 NX|SET KEY1 1 xx|SET KEY1 1 GET|SETNX KEY1 1|GETSET KEY1 1"
    "|MSETNX KEY1 1 KEY2 1|APPEND KEY1 1|SETRANGE KEY1 0 1|INCR KEY1|DECR KEY1|INCRBY KEY1 2"
    "|DECRBY KEY1 2|INCRBYFLOAT KEY1 1|EXPIRE KEY1 999 NX|GETDEL KEY1|COPY KEY1 KEY2"
    "|COPY KEY1 KEY2 REPLACE|RENAMENX KEY1 KEY2|RENAME KEY1 KEY2|EVAL return 1 KEY1"
    "|EVALSHA unknown 2 KEY1 KEY2|MULTI;GET KEY1;SET KEY2 1;EXEC",
}
# These fail after their authorization: they are unsupported, or their key or script is missing.
MAY_FAIL = ("INCRBYFLOAT", "EVALSHA", "RENAME")


def list_operations(keyspace: str) -> Iterator[Operation]:
    """Yield each command alone and, if a Raft transaction may contain it, also within MULTI."""
    groups = [*COMMANDS.items(), *(RAFT_COMMANDS.items() if keyspace == "raft" else ())]
    for group, templates in groups:
        for template in templates.split("|"):
            for text, allowed in with_keys(template, group):
                yield Operation(text, allowed, text, text.startswith(MAY_FAIL))
                if text.split()[0] in {*atomic.PLANS, "INFO"}:
                    yield Operation(f"MULTI with {text}", allowed, f"MULTI;{text};EXEC")


@asynccontextmanager
async def serving() -> AsyncIterator[tuple[SecuredNode, int]]:
    async with secured_node() as node:
        listener = await redis_server.serve(node.driver, f"{HOST}:0")
        try:
            yield node, listener.port
        finally:
            await listener.stop()


async def attempt(
    port: int, keyspace: str, user: str, operation: Operation
) -> tuple[Access, bytes]:
    """Run an operation. An admin selects the database first, because not every user may."""
    setup = [f"AUTH admin {PASSWORD}", f"SELECT {REDIS_DBS[keyspace]}"] if user in USERS else []
    if (credentials := credentials_of(user)) is not None:
        setup.append(f"AUTH {' '.join(credentials)}")
    stream, writer = await asyncio.open_connection(HOST, port)
    reader, replies = hiredis.Reader(), list[Any]()
    # The operation has its own chunk, so that it can take the fast path.
    for commands in (setup, operation.request.split(";")):
        replies.clear()
        writer.write(b"".join(map(encoded, commands)))
        while len(replies) < len(commands):
            data = await stream.read(1 << 16)
            assert data
            reader.feed(data)
            while (reply := reader.gets()) is not False:
                replies.append(reply)
    writer.close()
    codes = {str(reply).split()[0] for reply in replies if isinstance(reply, Exception)}
    received = repr(replies).encode()
    if "NOAUTH" in codes:
        return Access.UNAUTHENTICATED, received
    if "NOPERM" in codes:
        return Access.DENIED, received
    return Access.FAILED if codes else Access.SUCCEEDED, received


def test_the_matrix_has_every_command() -> None:
    texts = [text for operation in list_operations("raft") for text in operation.request.split(";")]
    without_login = {"AUTH", "QUIT", "RESET"}
    assert {text.split()[0].upper() for text in texts} | without_login == set(table.CATALOG)


@pytest.mark.slow
@pytest.mark.parametrize("keyspace", ["raft", pytest.param("default", marks=pytest.mark.nightly)])
def test_each_user_may_run_exactly_its_commands(keyspace: str) -> None:
    async def run() -> None:
        async with serving() as (node, port):
            await check_matrix(node, list_operations(keyspace), partial(attempt, port, keyspace))

    asyncio.run(run())


@pytest.mark.parametrize(("database", "protocol"), [(0, 2), (1, 3)])
def test_redis_py_lists_only_the_permitted_keys(database: int, protocol: int) -> None:
    async def run() -> None:
        async with (
            serving() as (_, port),
            redis.asyncio.Redis.from_url(
                f"redis://limited:{PASSWORD}@{HOST}:{port}/{database}", protocol=protocol
            ) as client,
        ):
            permitted = [APP_KEY, b"web/key"]
            assert await client.keys() == permitted
            assert [key async for key in client.scan_iter(count=1)] == permitted
            assert await client.dbsize() == len(permitted)
            assert {await client.randomkey() for _ in range(10)} <= set(permitted)
            with pytest.raises(redis.exceptions.NoPermissionError):
                await client.get(OTHER_KEY)

    asyncio.run(run())


def test_a_script_has_only_the_permissions_of_its_caller() -> None:
    async def run() -> None:
        async with (
            serving() as (_, port),
            redis.asyncio.Redis.from_url(
                f"redis://limited:{PASSWORD}@{HOST}:{port}/{REDIS_DBS['raft']}"
            ) as client,
        ):
            source = "return redis.call(unpack(ARGV))"
            assert await client.execute_command("EVAL", source, 0, "EXISTS", APP_KEY) == 1
            for command in (["GET", OTHER_KEY], ["SET", OTHER_KEY, 1]):
                with pytest.raises(redis.exceptions.NoPermissionError, match="script: "):
                    await client.execute_command("EVAL", source, 0, *command)

    asyncio.run(run())
