"""Tests that a script cannot leave its sandbox or exceed its limits, and that workers exit."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dynakv import limits
from dynakv.api.redis.lua import messages
from dynakv.api.redis.lua.cache import ScriptCache
from tests.support.redis_scripts import ScriptServer, script_server

# Lists everything that a script can reach from its globals and from metatables.
REACHABLE = """
local seen, names = {}, {}
local function visit(value, name)
  if seen[value] then return end
  if type(value) == 'table' then
    seen[value] = true
    for key, item in pairs(value) do visit(item, name .. '.' .. tostring(key)) end
  elseif type(value) ~= 'string' and type(value) ~= 'number' then
    names[#names + 1] = name .. ':' .. type(value)
  end
  if getmetatable(value) then visit(getmetatable(value), name .. '#meta') end
end
for _, name in ipairs({'string', '_G'}) do visit(_G[name], name) end
return names
"""
GLOBALS = (
    "assert bit cjson collectgarbage coroutine error gcinfo getmetatable ipairs math next pairs"
    " pcall rawequal rawget rawset redis select setmetatable table tonumber tostring type unpack"
    " xpcall"
)


@pytest.fixture(scope="module")
def server() -> Iterator[ScriptServer]:
    with script_server() as started:
        yield started


def test_a_script_reaches_only_the_documented_libraries(server: ScriptServer) -> None:
    names = [name.decode() for name in server.client.call("EVAL", REACHABLE, 0)]
    found = {name.split(":")[0].split(".")[1] for name in names if name.startswith("_G.")}
    assert found == set(GLOBALS.split())
    assert [name for name in names if not name.endswith(":function")] == ["_G.cjson.null:userdata"]
    assert "string.dump:function" not in names


@pytest.mark.parametrize(
    "call",
    [
        "cjson.encode, error",
        "cjson.encode, coroutine.create(function() end)",
        "cjson.encode, setmetatable({[{}] = 1}, {__index = error})",
        "cjson.decode, '\\255'",
        "cjson.decode, string.rep('[', 1e5)",
        "cjson.decode, '\"\\\\ud800\"'",
        "function() local t = {} t[1] = t return cjson.encode(t) end",
        "function() local function f() return 1 + f() end f() end",
        "bit.band, 1, {}",
        "bit.bnot, 1 / 0",
        "unpack, {}, -2^31, 2^31 - 1",
        "redis.call, 'NO.SUCH.COMMAND'",
    ],
)
def test_an_error_is_never_a_python_object(server: ScriptServer, call: str) -> None:
    source = f"local succeeded, problem = pcall({call}) return {{succeeded, type(problem)}}"
    assert server.client.call("EVAL", source, 0) == [None, b"string"]


def test_bytecode_is_rejected(server: ScriptServer) -> None:
    assert "precompiled" in server.client.call("EVAL", b"\x1bLuaQ\x00\x01\x04\x08\x04\x08\x00", 0)


def test_a_script_leaves_nothing_behind_for_the_next_one(server: ScriptServer) -> None:
    server.client.call("EVAL", "rawset(_G, 'x', 1) string.len = nil redis.call = nil", 0)
    source = "return {rawget(_G, 'x') == nil, ('ab'):len(), redis.call('PING')}"
    assert server.client.call("EVAL", source, 0) == [1, 2, b"PONG"]


def test_a_cyclic_reply_ends_with_an_error(server: ScriptServer) -> None:
    reply = server.client.call_raw("EVAL", "local t = {} t[1] = t return t", 0)
    assert reply.endswith(b"-ERR reached lua stack limit\r\n")


@pytest.mark.parametrize(
    ("source", "error"),
    [
        ("while true do pcall(function() while true do end end) end", "CPU time"),
        ("string.rep('x', 1e9)", "memory"),
        *(
            pytest.param(*case, marks=pytest.mark.slow)
            for case in (
                ("string.find(string.rep('a', 99), string.rep('.-', 99) .. 'b')", "CPU time"),
                ("local t = {} for i = 1, 1e9 do t[i] = {} end", "memory"),
                ("cjson.decode('[' .. string.rep('[],', 1e5) .. '1]')", "memory"),
            )
        ),
    ],
)
def test_a_script_that_exceeds_a_limit_is_stopped_and_writes_nothing(
    server: ScriptServer, monkeypatch: pytest.MonkeyPatch, source: str, error: str
) -> None:
    monkeypatch.setattr(limits.redis, "SCRIPT_TIMEOUT_MS", 100_000)
    monkeypatch.setattr(limits.redis, "SCRIPT_CPU_MS_MAX", 50 if error == "CPU time" else 60_000)
    monkeypatch.setattr(limits.redis, "SCRIPT_MEMORY_BYTES_MAX", 2 << 20)
    assert error in server.client.call("EVAL", f"redis.call('SET', 'k', 1) {source}", 0)
    assert server.client.call("GET", "k") is None


def test_the_node_serves_others_while_a_script_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.redis, "SCRIPT_TIMEOUT_MS", 100_000)
    monkeypatch.setattr(limits.redis, "SCRIPT_CPU_MS_MAX", 100_000)
    with script_server() as server:  # The server ends the busy worker when it stops.
        server.connect().send("EVAL", "while true do end", 0)
        assert server.client.call("INCR", "n") == 1
        assert server.client.call("EVAL", "return redis.call('INCR', 'n')", 0) == 2


@pytest.mark.skipif(sys.platform != "linux", reason="the test reads /proc")
def test_a_worker_is_restricted_and_is_replaced_if_it_dies(server: ScriptServer) -> None:
    assert server.client.call("EVAL", "return 1", 0) == 1
    process = server.scripts.workers._idle[-1].process
    lines = Path(f"/proc/{process.pid}/limits").read_text().splitlines()
    assert "Max open files 0 0 files" in [" ".join(line.split()) for line in lines]
    assert b"PYTEST" not in Path(f"/proc/{process.pid}/environ").read_bytes()
    os.kill(process.pid, signal.SIGKILL)
    process.wait()
    assert server.client.call("EVAL", "return 1", 0) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("source", "status"), [(b"", 0), (b"while true do end", -signal.SIGPROF)])
def test_a_worker_exits_without_its_node(source: bytes, status: int) -> None:
    node, worker = socket.socketpair()
    with node, worker:
        process = subprocess.Popen(
            [sys.executable, "-m", "dynakv.api.redis.lua.worker"], stdin=worker.fileno()
        )
        cpu_ms = 50 if source else 60_000
        node.sendall(
            messages.encode(messages.RunRequest(source, b"", [], [], b"", cpu_ms, 1 << 20))
        )
    assert process.wait() == status


def test_a_full_cache_evicts_the_least_recently_used_script() -> None:
    cache, source = ScriptCache(), b" " * (limits.redis.CACHED_SCRIPTS_BYTES_MAX // 2)
    cache.add(b"a", source)
    cache.add(b"b", source)
    cache.get(b"a")
    cache.add(b"c", source)
    assert [cache.get(sha) is not None for sha in (b"a", b"b", b"c")] == [True, False, True]


def test_a_script_cannot_choose_the_random_numbers_of_the_next_one(server: ScriptServer) -> None:
    numbers = set()
    for _ in range(3):
        server.client.call("EVAL", "math.randomseed(7)", 0)
        numbers.add(server.client.call("EVAL", "return math.random(1e9)", 0))
    assert len(numbers) > 1
