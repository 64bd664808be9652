"""Tests of EVAL, EVALSHA and SCRIPT, with real worker processes and a fake node."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
import redis.asyncio
import redis.exceptions

from dynakv import limits
from dynakv.api.redis import server as redis_server
from dynakv.api.redis.lua.cache import script_sha
from dynakv.core.record import effective_expiry_ms
from dynakv.core.statemachine.commands import Delete, Expire, Operation, Put
from dynakv.node.messages.client import ExecuteRequest
from tests.support.redis import Client
from tests.support.redis_scripts import (
    AutoRespondingNode,
    ScriptServer,
    SocketClient,
    real_redis,
    script_server,
)

INCREMENT = (
    "local n = redis.call('GET', KEYS[1]) or 0 redis.call('SET', KEYS[1], n + 1) return n + 1"
)
# Each script runs with the keys {t}a and {t}b, of which only the first has a value, and the
# arguments x and 5. SHA stands for the script's hash. The replies are those of Redis 7.0.
AT = " script: SHA, on @user_script:1.\r\n"
REPLIES = {
    "return {KEYS[2], ARGV[1], #ARGV}": "*3\r\n$4\r\n{t}b\r\n$1\r\nx\r\n:2\r\n",
    "return": "$-1\r\n",
    "return {true, false, 3.9, -3.9, -0.5, nil, 1}": "*5\r\n:1\r\n$-1\r\n:3\r\n:-3\r\n:0\r\n",
    "return 2^53": ":9007199254740992\r\n",
    "return {{{}}, {ok='a'}, {err='b'}}": "*3\r\n*1\r\n*0\r\n+a\r\n-b\r\n",
    "return redis.status_reply('a\\nb')": "+a b\r\n",
    "return redis.error_reply('MY fault')": "-MY fault\r\n",
    "return redis.error_reply('fault')": "-ERR fault\r\n",
    "return redis.sha1hex('')": "$40\r\nda39a3ee5e6b4b0d3255bfef95601890afd80709\r\n",
    "return redis.call('set', KEYS[2], 1).ok": "$2\r\nOK\r\n",
    "return redis.call('MGET', unpack(KEYS))": "*2\r\n$4\r\nword\r\n$-1\r\n",
    "return redis.call('GET', KEYS[2]) == false": ":1\r\n",
    "return redis.call('GETSET', '{t}a', 1)": "$4\r\nword\r\n",
    "redis.call('SET', KEYS[2], 0.5) return redis.call('APPEND', KEYS[2], 1e15)": ":19\r\n",
    "redis.call('DEL', KEYS[1]) return redis.call('INCRBY', KEYS[1], ARGV[2])": ":5\r\n",
    "redis.call('EXPIRE', KEYS[1], 500) return redis.call('EXPIRE', KEYS[1], 9, 'GT')": ":0\r\n",
    "return redis.call('SET', KEYS[1], 1, 'NX')": "$-1\r\n",
    "return redis.pcall('INCR', KEYS[1])": "-ERR value is not an integer or out of range\r\n",
    "redis.call('INCR', KEYS[1])": "-ERR value is not an integer or out of range" + AT,
    "return select(2, pcall(redis.call, 'SET', 'a', 1, 'X'))": "$16\r\nERR syntax error\r\n",
    "redis.call('GET')": "-ERR Wrong number of args calling Redis command from script" + AT,
    "redis.call('GET', {})": "-ERR Lua redis lib command arguments must be strings or integers"
    + AT,
    "error('fault')": "-ERR user_script:1: fault" + AT,
    "error({err='MY fault'})": "-MY fault" + AT,
    "return x": "-ERR user_script:1: Script attempted to access nonexistent global variable 'x'"
    + AT,
    "x = 1": "-ERR user_script:1: Attempt to modify a readonly table" + AT,
    "return +": "-ERR Error compiling script (new function): user_script:1: unexpected symbol near"
    " '+'\r\n",
    "#!lua flags=no-writes\nreturn redis.pcall('DEL', KEYS[1])": "-ERR Write commands are not"
    " allowed from read-only scripts.\r\n",
    "return cjson.encode({1, 0.5, 'a/\\n', {}, {k=true}, cjson.null})": "$34\r\n"
    '[1,0.5,"a\\/\\n",{},{"k":true},null]\r\n',
    """local t = cjson.decode('{"a":[2,null,"b"]}').a return {t[1], t[2] == cjson.null, t[3]}""": (
        "*3\r\n:2\r\n:1\r\n$1\r\nb\r\n"
    ),
    "return {bit.band(7, '6', 3), bit.bnot(0), bit.lshift(3, 63), bit.rshift(-1, 28)}": (
        "*4\r\n:2\r\n:-1\r\n:-2147483648\r\n:15\r\n"
    ),
    "return bit.tohex(bit.bswap(bit.ror(0x12345678, 4))) .. bit.tohex(-2, -2)": (
        "$10\r\n67452381FE\r\n"
    ),
    "return (pcall(cjson.decode, '{'))": "$-1\r\n",
}


@pytest.fixture(scope="module")
def shared_server() -> Iterator[ScriptServer]:
    with script_server() as server:
        yield server


@pytest.fixture
def server(shared_server: ScriptServer) -> ScriptServer:
    shared_server.reset()
    return shared_server


def check_replies(client: SocketClient) -> None:
    for source, reply in REPLIES.items():
        client.call("MSET", "{t}a", "word", "{t}b", "")
        client.call("DEL", "{t}b")
        expected = reply.encode().replace(b"SHA", script_sha(source.encode()))
        assert client.call_raw("EVAL", source, 2, "{t}a", "{t}b", "x", 5) == expected, source


def test_scripts_give_the_expected_replies(server: ScriptServer) -> None:
    check_replies(server.client)


@pytest.mark.slow
def test_the_expected_replies_are_those_of_redis() -> None:
    with real_redis() as client:
        check_replies(client)


def test_scripts_are_loaded_and_flushed(server: ScriptServer) -> None:
    call, sha = server.client.call, script_sha(b"return 1")
    assert call("SCRIPT", "FLUSH") == b"OK"
    assert call("EVALSHA", sha, 0).startswith("NOSCRIPT")
    assert call("SCRIPT", "LOAD", "return 1") == sha
    assert call("SCRIPT", "EXISTS", sha.upper(), "other") == [1, 0]
    assert call("EVALSHA", sha.upper(), 0) == call("EVALSHA_RO", sha, 0) == 1
    assert call("SCRIPT", "LOAD", "return +").startswith("ERR Error compiling")
    assert call("EVAL", "return 2", 0) == call("EVALSHA", script_sha(b"return 2"), 0) == 2
    assert call("COMMAND", "GETKEYS", "EVAL", "x", 2, "a", "b", "c") == [b"a", b"b"]


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (["EVAL", "return", "x"], "ERR value is not an integer"),
        (["EVAL", "return", -1], "ERR Number of keys can't be negative"),
        (["EVAL", "return", 2, "a"], "ERR Number of keys can't be greater"),
        (["EVAL", " " * (limits.redis.SCRIPT_BYTES_MAX + 1), 0], "ERR the script has"),
        (["EVAL", "#!python", 0], "ERR Unexpected engine"),
        (["EVAL", "return", 4, *"abcd"], "CROSSSLOT"),
        (["EVAL", "for i = 1, 9 do redis.pcall('SET', i, i) end", 0], "CROSSSLOT"),
        (
            ["EVAL", "for i = 1, 501 do redis.pcall('SET', '{t}' .. i, i) end", 0],
            "ERR a script can",
        ),
        (
            ["EVAL", "for i = 1, 3 do redis.call('SETRANGE', '{t}' .. i, 6e6, 1) end", 0],
            "ERR the values",
        ),
        (["EVAL", "redis.call('FLUSHALL')", 0], "ERR This Redis command is not allowed"),
        (["EVAL", "redis.call('SELECT', 1)", 0], "ERR This Redis command is not allowed"),
        (["EVAL", "redis.call('HGET', 'a', 'b')", 0], "ERR Unknown Redis command"),
        (["EVAL_RO", "redis.call('SET', 'a', 1)", 0], "ERR Write commands are not allowed"),
    ],
)
def test_an_invalid_script_writes_nothing(
    server: ScriptServer, request_: list[Any], error: str
) -> None:
    assert server.client.call(*request_).startswith(error)
    assert server.client.call("DBSIZE") == 0


def test_a_leaderless_keyspace_rejects_scripts(client: Client) -> None:
    assert "it needs a Raft keyspace" in client.error("EVAL return 0")


def test_the_writes_before_an_error_are_applied(server: ScriptServer) -> None:
    assert "fault" in server.client.call("EVAL", "redis.call('SET', 'k', 1) error('fault')", 0)
    assert server.client.call("GET", "k") == b"1"


def test_a_script_can_grow_a_value_beyond_the_limit_of_set(server: ScriptServer) -> None:
    assert server.client.call("EVAL", "return redis.call('SETRANGE', 'k', 2e6, 1)", 0) == 2_000_001
    assert server.client.call("STRLEN", "k") == 2_000_001


def test_expiries_count_from_the_commit_on_the_clock_of_the_group(server: ScriptServer) -> None:
    call, now_ms = server.client.call, server.node.groups.now_ms
    server.clock_offset_ms = 60_000
    call("SET", "{t}kept", 1, "PX", 3_000)
    call("MSET", "{t}changed", 1, "{t}absolute", 1)
    source = """
        redis.call('SET', '{t}new', 1, 'PX', 1000)
        redis.call('PEXPIRE', '{t}changed', 2000)
        redis.call('PEXPIREAT', '{t}absolute', ARGV[1])
        return {redis.call('INCR', '{t}new'), redis.call('INCR', '{t}kept')}"""
    assert call("EVAL", source, 0, now_ms + 90_000) == [2, 2]
    for key, ttl_ms in {"new": 1_000, "changed": 2_000, "kept": 3_000, "absolute": 90_000}.items():
        record = server.node.groups.find("default", b"{t}" + key.encode())
        assert record is not None
        assert effective_expiry_ms(record) == now_ms + ttl_ms, key


@pytest.mark.parametrize(
    ("ending", "change", "reply"),
    [
        ("redis.call('SET', '{t}c', 1) return a", Put(b"{t}a", b"2"), b"2"),
        ("redis.call('SET', '{t}c', 1) return b", Put(b"{t}b", b"2"), b"2"),
        ("return a", Delete(b"{t}a"), None),
        ("return redis.call('TTL', '{t}a') > 0", Expire(b"{t}a", 99_000), 1),
        ("assert(b) return b", Put(b"{t}b", b"2"), b"2"),
        ("while not b do a = a .. a end return b", Put(b"{t}b", b"2"), b"2"),
    ],
)
def test_a_script_runs_again_if_a_key_changes_before_the_commit(
    server: ScriptServer, ending: str, change: Operation, reply: object
) -> None:
    server.client.call("SET", "{t}a", 1)
    server.node.before_execute.append(ExecuteRequest("default", [(change,)]))
    source = f"local a, b = redis.call('GET', KEYS[1]), redis.call('GET', '{{t}}b') {ending}"
    assert server.client.call("EVAL", source, 1, "{t}a") == reply


def test_a_script_does_not_run_again_after_an_unknown_outcome(server: ScriptServer) -> None:
    server.node.loses_results = True
    assert server.client.call("EVAL", INCREMENT, 1, "n").startswith("UNKNOWNOUTCOME")
    assert server.node.value(b"n") == b"1"


def test_a_script_that_cannot_finish_in_time_does_nothing(
    server: ScriptServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.redis, "SCRIPT_TIMEOUT_MS", 50)
    reply = server.client.call("EVAL", "while true do redis.call('INCR', 'n') end", 0)
    assert reply.startswith("OVERLOADED the script did not finish")
    assert server.node.value(b"n") is None


def test_scripts_on_one_key_do_not_conflict_on_one_node(server: ScriptServer) -> None:
    clients = [server.connect() for _ in range(10)]
    for client in clients:
        client.send("EVAL", INCREMENT, 1, "n")
    assert sorted(client.receive() for client in clients) == [*range(1, 11)]
    assert sum(isinstance(request, ExecuteRequest) for request in server.node.requests) <= 10


def run_while_locked(server: ScriptServer, *sources: str) -> list[Any]:
    """Make scripts on the key `n` wait in this order, and return their replies."""
    release = asyncio.Event()

    async def hold_lock() -> None:
        async with server.scripts.locks.hold("default", [b"n"]):
            await release.wait()

    holder = asyncio.run_coroutine_threadsafe(hold_lock(), server.loop)
    clients = [server.connect() for _ in sources]
    for count, (client, source) in enumerate(zip(clients, sources, strict=True), start=1):
        client.send("EVAL", source, 1, "n")
        while len(server.scripts.tasks) < count:
            server.client.call("PING")
    server.client.call("PING")
    server.loop.call_soon_threadsafe(release.set)
    holder.result()
    return [client.receive() for client in clients]


@pytest.fixture
def patient_server(server: ScriptServer, monkeypatch: pytest.MonkeyPatch) -> ScriptServer:
    """Return the server, with no time limit that could split a shared commit on a busy machine."""
    monkeypatch.setattr(limits.redis, "SHARED_COMMIT_MS_MAX", 600_000)
    monkeypatch.setattr(limits.redis, "SCRIPT_TIMEOUT_MS", 600_000)
    while server.scripts.tasks:
        server.client.call("PING")
    return server


def test_waiting_scripts_share_a_commit(
    patient_server: ScriptServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.redis, "SHARED_COMMIT_SCRIPTS_MAX", 3)
    assert run_while_locked(patient_server, *[INCREMENT] * 5) == [1, 2, 3, 4, 5]
    assert sum(isinstance(r, ExecuteRequest) for r in patient_server.node.requests) == 2
    assert patient_server.node.value(b"n") == b"5"


def test_all_scripts_of_a_shared_commit_run_again_after_a_conflict(
    patient_server: ScriptServer,
) -> None:
    patient_server.node.before_execute.append(ExecuteRequest("default", [(Put(b"n", b"10"),)]))
    assert run_while_locked(patient_server, *[INCREMENT] * 3) == [11, 12, 13]


def test_no_script_of_a_shared_commit_runs_again_after_an_unknown_outcome(
    patient_server: ScriptServer,
) -> None:
    patient_server.node.loses_results = True
    for reply in run_while_locked(patient_server, *[INCREMENT] * 3):
        assert reply.startswith("UNKNOWNOUTCOME")
    assert patient_server.node.value(b"n") == b"3"


@pytest.mark.parametrize("position", [0, 1, 2])
def test_an_aborted_script_does_not_affect_the_others_that_wait(
    patient_server: ScriptServer, position: int
) -> None:
    aborted = "redis.call('SET', KEYS[1], 100) return string.rep('x', 2^28)"
    sources = [INCREMENT] * 3
    sources.insert(position, aborted)
    results = run_while_locked(patient_server, *sources)
    assert results.pop(position).endswith("nothing was done")
    assert results == [1, 2, 3]


def test_pipelined_scripts_share_commits(
    patient_server: ScriptServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.redis, "SHARED_COMMIT_SCRIPTS_MAX", 3)
    patient_server.node.before_execute.append(ExecuteRequest("default", [(Put(b"n", b"10"),)]))
    # A connection that has had large replies would accept fewer commands at a time.
    results = patient_server.connect().pipeline(*[["EVAL", INCREMENT, 1, "n"]] * 5)
    assert results == [11, 12, 13, 14, 15]
    # The first of these commits has a conflict.
    assert sum(isinstance(r, ExecuteRequest) for r in patient_server.node.requests) == 3
    assert patient_server.client.call("GET", "n") == b"15"


@pytest.mark.parametrize(
    ("command", "reply", "later_replies"),
    [
        (["GET", "n"], "b'2'", [3, 4]),
        (["SET", "n", 10], "b'OK'", [11, 12]),
        (["EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "n"], "b'2'", [3, 4]),
        (["EVALSHA", "unknown", 1, "n"], "NOSCRIPT", [3, 4]),
        (["EVAL", "redis.call('SET', KEYS[1], 9) string.rep('x', 2^28)", 1, "n"], "ERR", [3, 4]),
    ],
)
def test_pipelined_scripts_keep_their_order_around_another_command(
    patient_server: ScriptServer, command: list[object], reply: str, later_replies: list[int]
) -> None:
    increments = [["EVAL", INCREMENT, 1, "n"]] * 2
    results = patient_server.client.pipeline(*increments, command, *increments)
    assert str(results.pop(2)).startswith(reply)
    assert results == [1, 2, *later_replies]


def test_no_pipelined_script_runs_again_after_an_unknown_outcome(
    patient_server: ScriptServer,
) -> None:
    patient_server.node.loses_results = True
    for reply in patient_server.client.pipeline(*[["EVAL", INCREMENT, 1, "n"]] * 3):
        assert reply.startswith("UNKNOWNOUTCOME")
    assert patient_server.node.value(b"n") == b"3"


def test_pipelined_commands_see_the_writes_of_a_script(server: ScriptServer) -> None:
    replies = server.client.pipeline(
        ["SET", "n", 1],
        ["EVAL", INCREMENT, 1, "n"],
        ["EVAL", "return redis.call('INCR', 'n')", 0],
        ["GET", "n"],
    )
    assert replies == [b"OK", 2, 3, b"3"]


def test_a_transaction_can_contain_scripts(server: ScriptServer) -> None:
    queued: list[list[object]] = [
        ["SET", "{t}n", 1],
        ["EVAL", INCREMENT, 1, "{t}n"],
        ["EVALSHA", "unknown", 0],
        ["SETNX", "{t}n", 9],
        ["INCR", "{t}n"],
        ["SCRIPT", "EXISTS", "unknown"],
    ]
    client = server.client
    client.call("WATCH", "{t}watched")
    results = client.pipeline(["MULTI"], *queued, ["EXEC"])[-1]
    assert str(results.pop(2)).startswith("NOSCRIPT")
    assert results == [b"OK", 2, 0, 3, [0]]
    client.call("WATCH", "{t}watched")
    client.call("SET", "{t}watched", 1)
    assert client.pipeline(["MULTI"], ["EVAL", INCREMENT, 1, "{t}n"], ["EXEC"])[-1] is None
    assert client.call("GET", "{t}n") == b"3"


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


@pytest.mark.parametrize("keys", [[], ["k"]])
def test_a_set_with_a_past_expiry_deletes_the_key(server: ScriptServer, keys: list[str]) -> None:
    server.client.call("SET", "k", 1)
    server.client.call("EVAL", "redis.call('SET', 'k', 2, 'PXAT', 1)", len(keys), *keys)
    assert server.client.call("GET", "k") is None


def test_the_total_size_of_waiting_scripts_is_bounded(
    patient_server: ScriptServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.redis, "PENDING_SCRIPTS_BYTES_MAX", 15_000)
    server, release = patient_server, asyncio.Event()
    request = ("EVAL", "return 1", 1, "n", "x" * 10_000)

    async def hold_lock() -> None:
        async with server.scripts.locks.hold("default", [b"n"]):
            await release.wait()

    asyncio.run_coroutine_threadsafe(hold_lock(), server.loop)
    server.client.call("PING")
    server.connect().send(*request)
    while not server.scripts.tasks:
        server.client.call("PING")
    reply = server.client.call("EVAL", "return 1", 0, "x" * 10_000)
    server.loop.call_soon_threadsafe(release.set)
    assert str(reply).startswith("OVERLOADED")
    while server.scripts.tasks:
        server.client.call("PING")
    assert server.client.call(*request) == 1
