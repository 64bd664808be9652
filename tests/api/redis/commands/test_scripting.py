"""Tests of EVAL, EVALSHA and SCRIPT, which support only the scripts of redis-py's Lock."""

import asyncio
import hashlib
from collections.abc import Callable

import pytest
import redis.asyncio.lock
import redis.exceptions
import redis.lock

from dynakv.api.redis import server as redis_server
from dynakv.api.redis.commands import scripting
from dynakv.core.caller import Caller
from dynakv.node.messages.client import ClientRequest, ClientResponse, ExpireRequest
from tests.support.redis import Client
from tests.support.redis_raft import FakeRaftNode, RaftHarness

RELEASE = scripting.RELEASE.decode()
EXTEND = scripting.EXTEND.decode()
REACQUIRE = scripting.REACQUIRE.decode()
NEWER_EXTEND = scripting.NEWER_EXTEND.decode()
NEWER_REACQUIRE = scripting.NEWER_REACQUIRE.decode()


@pytest.fixture
def raft() -> RaftHarness:
    return RaftHarness()


@pytest.fixture
def holder(raft: RaftHarness) -> Client:
    """A client that holds a lock for 10 s, with the token `me`."""
    client = raft.client()
    assert client.call("SET lock me NX PX 10000") == b"OK"
    return client


@pytest.mark.parametrize("lock", [redis.lock.Lock, redis.asyncio.lock.Lock])
def test_the_hashes_match_the_scripts_of_the_installed_redis_py(lock: type) -> None:
    texts = {
        "LUA_RELEASE_SCRIPT": [RELEASE],
        "LUA_EXTEND_SCRIPT": [EXTEND, NEWER_EXTEND],
        "LUA_REACQUIRE_SCRIPT": [REACQUIRE, NEWER_REACQUIRE],
    }
    for name, known in texts.items():
        assert hashlib.sha1(getattr(lock, name).encode()).hexdigest() in known, name


def test_only_the_holder_releases_a_lock(raft: RaftHarness, holder: Client) -> None:
    assert holder.call("SET lock other NX PX 10000") is None
    assert holder.call(f"EVALSHA {RELEASE} 1 lock other") == 0
    assert raft.raft_node.value(b"lock") == b"me"
    assert holder.call(f"evalsha {RELEASE.upper()} 1 lock me") == 1
    assert raft.raft_node.value(b"lock") is None
    assert holder.call(f"EVALSHA {RELEASE} 1 lock me") == 0


def test_only_the_holder_reacquires_a_lock(raft: RaftHarness, holder: Client) -> None:
    raft.sleep(9_000)
    assert holder.call(f"EVALSHA {REACQUIRE} 1 lock other 10000") == 0
    assert holder.call(f"EVALSHA {REACQUIRE} 1 lock me 10000") == 1
    assert holder.call("PTTL lock") == 10_000
    raft.sleep(10_001)
    assert holder.call(f"EVALSHA {REACQUIRE} 1 lock me 10000") == 0


def test_a_lock_is_extended_from_now_or_from_its_expiry(raft: RaftHarness, holder: Client) -> None:
    raft.sleep(1_000)
    assert holder.call(f"EVALSHA {EXTEND} 1 lock me 5000 0") == 1
    assert holder.call("PTTL lock") == 14_000
    assert holder.call(f"EVALSHA {EXTEND} 1 lock me 5000 1") == 1
    assert holder.call("PTTL lock") == 5_000
    for replaces in (0, 1):
        assert holder.call(f"EVALSHA {EXTEND} 1 lock other 5000 {replaces}") == 0
        assert holder.call(f"EVALSHA {EXTEND} 1 none me 5000 {replaces}") == 0
    holder.call("PERSIST lock")
    for replaces in (0, 1):
        assert holder.call(f"EVALSHA {EXTEND} 1 lock me 5000 {replaces}") == 0
    assert holder.call("PTTL lock") == -1


def test_the_newer_scripts_work_alike_but_never_delete_a_lock(
    raft: RaftHarness, holder: Client
) -> None:
    raft.sleep(1_000)
    for command in ("{0} 1 lock me -9000 0", "{0} 1 lock me 0 1", "{1} 1 lock me 0"):
        script = command.format(NEWER_EXTEND, NEWER_REACQUIRE)
        assert holder.call(f"EVALSHA {script}") == 1
        assert holder.call("PTTL lock") == 9_000
        assert holder.call(f"EVALSHA {script.replace(' me ', ' other ')}") == 0
    assert holder.call(f"EVALSHA {NEWER_EXTEND} 1 lock me 5000 0") == 1
    assert holder.call("PTTL lock") == 14_000
    assert holder.call(f"EVALSHA {NEWER_EXTEND} 1 lock me 5000 1") == 1
    assert holder.call(f"EVALSHA {NEWER_REACQUIRE} 1 lock me 6000") == 1
    assert holder.call("PTTL lock") == 6_000
    assert holder.call(f"EVALSHA {EXTEND} 1 lock me -6000 0") == 1  # the older script deletes it
    assert holder.call("EXISTS lock") == 0


def test_a_lock_that_another_client_acquired_is_not_extended(
    raft: RaftHarness, holder: Client
) -> None:
    other = raft.client()
    holder.send_all(f"EVALSHA {EXTEND} 1 lock me 5000 0")
    raft.run_callbacks()
    raft.node.respond()
    other.send_all("SET lock other PX 10000")
    raft.run_callbacks()
    while raft.node.waiting:
        raft.node.respond(len(raft.node.waiting) - 1)  # the other client's write comes first
        raft.run_callbacks()
    assert holder.replies() == [0]
    assert raft.raft_node.value(b"lock") == b"other"


def test_a_lock_reacquired_concurrently_is_extended_from_its_new_expiry(
    raft: RaftHarness, holder: Client
) -> None:
    holder.send_all(f"EVALSHA {EXTEND} 1 lock me 5000 0")
    raft.run_callbacks()
    raft.node.respond()
    raft.raft_node.groups.answer(ExpireRequest("default", [b"lock"], [60_000]))
    raft.run()
    assert holder.replies() == [1]
    assert holder.call("PTTL lock") == 65_000


def test_scripts_are_recognised_by_their_source_too(holder: Client) -> None:
    text = redis.lock.Lock.LUA_RELEASE_SCRIPT.encode()
    assert holder.call([b"SCRIPT", b"LOAD", text]) == scripting.RELEASE
    assert holder.call([b"EVAL", text, b"1", b"lock", b"other"]) == 0
    assert holder.call([b"EVAL", text, b"1", b"lock", b"me"]) == 1
    assert holder.call([b"SCRIPT", b"EXISTS", scripting.EXTEND, b"x"]) == [1, 0]
    assert holder.call("SCRIPT FLUSH") == b"OK"
    assert holder.call([b"SCRIPT", b"EXISTS", scripting.EXTEND]) == [1]


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("EVAL return", "ERR wrong number of arguments for 'eval' command"),
        ("EVAL return 0", "ERR Lua scripts are not supported"),
        ("EVALSHA abc 0", "NOSCRIPT No matching script. Please use EVAL."),
        ("SCRIPT LOAD return", "ERR Lua scripts are not supported"),
        ("SCRIPT LOAD", "ERR wrong number of arguments for 'script|load' command"),
        ("SCRIPT EXISTS", "ERR wrong number of arguments for 'script|exists' command"),
        ("SCRIPT KILL", "ERR unknown subcommand 'KILL'"),
        (f"EVALSHA {RELEASE} x lock me", "ERR value is not an integer or out of range"),
        (f"EVALSHA {RELEASE} -1 lock", "ERR Number of keys can't be negative"),
        (f"EVALSHA {RELEASE} 3 lock me", "ERR Number of keys can't be greater than"),
        (f"EVALSHA {RELEASE} 0 lock", "ERR this script takes 1 key"),
        (f"EVALSHA {RELEASE} 1 lock", "ERR this script takes 1 arguments, not 0"),
        (f"EVALSHA {REACQUIRE} 1 lock me x", "ERR value is not an integer or out of range"),
    ],
)
def test_unknown_scripts_and_invalid_arguments_are_rejected(
    holder: Client, command: str, text: str
) -> None:
    assert holder.error(command).startswith(text)


def test_leaderless_keyspaces_have_no_locks(client: Client) -> None:
    assert "it needs a Raft keyspace" in client.error(f"EVALSHA {RELEASE} 1 lock me")
    assert client.error("EVALSHA abc 1 lock me").startswith("NOSCRIPT")


# --- redis-py itself -------------------------------------------------------------------------


class AutoRespondingNode(FakeRaftNode):
    """A fake node that responds in the next event loop iteration."""

    def submit(
        self, message: ClientRequest, answer: Callable[[ClientResponse], None], caller: Caller
    ) -> bool:
        asyncio.get_running_loop().call_soon(self._answer, message, answer)
        return True

    def _answer(self, message: ClientRequest, answer: Callable[[ClientResponse], None]) -> None:
        for part in self.groups.answer(message):
            answer(part)


def test_redis_py_locks_and_transactions_work() -> None:
    async def scenario() -> None:
        async with asyncio.timeout(60):
            server = await redis_server.serve(AutoRespondingNode(), "127.0.0.1:0")  # type: ignore[arg-type]
            async with redis.asyncio.Redis(port=server.port) as one:
                await locks(one)
                await transacts(one)
            await server.stop(1)

    async def locks(client: redis.asyncio.Redis) -> None:
        lock, other = client.lock("lock", timeout=5), client.lock("lock", timeout=5)
        assert await lock.acquire(blocking=False)
        assert not await other.acquire(blocking=False)
        assert await lock.extend(5)
        assert await lock.reacquire()
        assert await lock.owned()
        with pytest.raises(redis.exceptions.LockNotOwnedError):
            await other.do_release(b"no such token")
        await lock.release()
        async with other:
            assert await other.locked()
        assert not await other.locked()

    async def transacts(client: redis.asyncio.Redis) -> None:
        async def add(pipe: redis.asyncio.client.Pipeline) -> None:
            count = int(await pipe.get("{n}a") or 0)
            pipe.multi()
            pipe.set("{n}a", count + 1)
            pipe.incr("{n}b")

        await asyncio.gather(*(client.transaction(add, "{n}a") for _ in range(4)))
        assert await client.mget("{n}a", "{n}b") == [b"4", b"4"]

    asyncio.run(scenario())
