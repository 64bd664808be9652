"""Generated command sequences get the same replies from DynaKV and from redis-server.

Two connections take turns on three keys. DynaKV runs its real Redis API and Raft state machine,
without a network. Comments name the cases that are left out, and `docs/how-to/redis.md` lists them.
"""

import time
from collections.abc import Iterator
from contextlib import closing
from random import Random
from typing import Any, Final

import pytest

from dynakv.api.redis.commands.table import CATALOG
from dynakv.api.redis.protocol.command import Support
from tests.support.redis_raft import RaftHarness
from tests.support.redis_server import SocketClient, running_redis_server

# In a template, K is a key, V a value, N a small number and I any integer. D is a duration and T a
# Unix time in seconds, and DM and TM are the same in milliseconds. Options follow the first comma.
_EXPIRY: Final = "EX D,PX DM,EXAT T,PXAT TM"
_CONDITIONS: Final = "NX,XX,GT,LT"
DATA_COMMANDS: Final = [
    *[f"SET K V,{_EXPIRY},KEEPTTL,NX,XX,GET"] * 5,
    f"GETEX K,{_EXPIRY},PERSIST",
    *(f"EXPIRE K D,{_CONDITIONS}", f"PEXPIRE K DM,{_CONDITIONS}"),
    *(f"EXPIREAT K T,{_CONDITIONS}", f"PEXPIREAT K TM,{_CONDITIONS}"),
    *("SETEX K D V", "PSETEX K DM V", "SETNX K V", "GETSET K V", "GETDEL K", "APPEND K V"),
    *("MSET K V,K V", "MSETNX K V,K V", "MGET K,K", "GET K", "STRLEN K", "SETRANGE K N V"),
    *("GETRANGE K N N", "SUBSTR K N N", "INCR K", "DECR K", "INCRBY K I", "DECRBY K I"),
    *("DEL K,K", "DEL K", "UNLINK K,K", "EXISTS K,K", "TOUCH K,K", "TYPE K", "PERSIST K"),
    *("TTL K", "PTTL K", "EXPIRETIME K", "PEXPIRETIME K", "PING,V", "ECHO V", "UNWATCH"),
    *("WATCH K,K", "WATCH K", "MULTI", "DISCARD", "EXEC", "NOSUCH K"),
]
# A transaction in a Raft keyspace cannot contain these commands.
STANDALONE_COMMANDS: Final = [
    *("RENAME K K", "RENAMENX K K", "COPY K K,REPLACE,DB 0", "DBSIZE", "KEYS *", "RESET"),
    "SCAN 0 COUNT 100,MATCH *a,TYPE string,TYPE list",
]
# The replies of these commands describe the server or are random, or other tests compare them.
NOT_GENERATED: Final = {
    *("ACL", "AUTH", "CLIENT", "COMMAND", "CONFIG", "DYNAKV.CONSISTENCY", "HELLO", "INFO"),
    *("MEMORY", "OBJECT", "QUIT", "RANDOMKEY", "SELECT", "TIME", "FLUSHALL", "FLUSHDB"),
}
KEYS: Final = ["{t}a", "{t}b", "{t}c"]
INTEGERS: Final = ["0", "1", "-1", "7", str(2**63 - 1), str(-(2**63)), str(2**63), "01", "1.5", "x"]
# Generated expiries are at least this far apart, so that the speed of the test has no effect.
EXPIRY_STEP_S: Final = 10_000
# The unit of each reply that depends on the clock, as a fraction of a second.
TIME_REPLIES: Final = {"TTL": 1, "EXPIRETIME": 1, "PTTL": 1000, "PEXPIRETIME": 1000}
INVALID_GETEX_EXPIRY: Final = (
    "ERR invalid expire time in 'getex' command",
    "ERR value is not an integer or out of range",
)


class Generator:
    """Generates the commands of one sequence."""

    def __init__(self, seed: int, now_s: int) -> None:
        self.random = Random(seed)
        self._now_s = now_s
        self._steps = self.random.sample(range(1, 2_000), 1_999)

    def command(self, templates: list[str]) -> list[str]:
        random = self.random
        required, *options = random.choice(templates).split(",")
        chosen = random.choices(options, k=random.choice([0, 1, 1, 2, 3])) if options else []
        name, *words = " ".join([required, *chosen]).split()
        words = [self._argument(word) for word in words]
        if random.random() < 0.03:
            words = random.choice([words[:-1], [*words, "{t}a"]])
        return [name, *words]

    def _argument(self, word: str) -> str:
        random = self.random
        if word in ("D", "DM", "T", "TM"):
            if random.random() < 0.15:
                past = ["1"] if word.startswith("T") else []
                return random.choice(["0", "-1", "x", str(2**63), *past])
            seconds = self._steps.pop() * EXPIRY_STEP_S + self._now_s * word.startswith("T")
            return str(seconds * (1000 if word.endswith("M") else 1))
        choices = {
            "K": KEYS,
            "V": ["", "text", "5", *INTEGERS],
            "N": ["0", "1", "2", "9", "-1", "-3", "-20", "x"],
            "I": INTEGERS,
        }
        return random.choice(choices.get(word, [word, word.lower()]))


def is_same(name: str, ours: Any, theirs: Any) -> bool:
    """Compare the replies to one command, except for the order of keys and the passing of time."""
    # Redis checks the expiry of GETEX only if the key exists.
    if name == "GETEX" and theirs is None and str(ours) in INVALID_GETEX_EXPIRY:
        return True
    if isinstance(ours, Exception) or isinstance(theirs, Exception):
        return isinstance(ours, Exception) == isinstance(theirs, Exception) and str(ours) == str(
            theirs
        )
    if name in TIME_REPLIES and isinstance(theirs, int) and theirs > 0:
        return bool(abs(ours - theirs) < EXPIRY_STEP_S / 10 * TIME_REPLIES[name])
    if name == "KEYS":
        theirs = sorted(theirs)
    elif name == "SCAN":
        theirs = [theirs[0], sorted(theirs[1])]
    return bool(ours == theirs)


class Connections:
    """One connection to each server. Both get the same commands."""

    def __init__(self, name: str, raft: RaftHarness, theirs: SocketClient, log: list[str]) -> None:
        self._name, self._ours, self._theirs, self._log = name, raft.client(), theirs, log
        self.queued: list[str] | None = None  # the names of the commands since MULTI

    def compare(self, words: list[str]) -> None:
        name, request = words[0], [word.encode() for word in words]
        if name == "DBSIZE":  # Redis counts an expired key until a command or a timer removes it.
            self._theirs.call(" ".join(["EXISTS", *KEYS]))
        ours, theirs = self._ours.call(request), self._theirs.call(request)
        self._log.append(f"{self._name}: {' '.join(words)} -> {theirs!r}")
        if name == "EXEC" and isinstance(theirs, list) and isinstance(ours, list):
            same = all(is_same(*each) for each in zip(self.queued or [], ours, theirs, strict=True))
        else:
            same = is_same(name, ours, theirs)
        assert same, "\n".join([*self._log, f"DynaKV replied {ours!r}"])
        if name == "MULTI" and theirs == b"OK":
            self.queued = []
        elif name == "EXEC" or (name == "DISCARD" and theirs == b"OK"):
            self.queued = None
        elif self.queued is not None and theirs == b"QUEUED":
            self.queued.append(name)


def compare_sequence(port: int, seed: int) -> None:
    raft, now_s = RaftHarness(), int(time.time())
    raft.sleep(now_s * 1000 - raft.now_ms)
    generator, log = Generator(seed, now_s), [f"seed {seed}"]
    random = generator.random
    with closing(SocketClient(port)) as first, closing(SocketClient(port)) as second:
        first.call("FLUSHALL")
        clients = [Connections("A", raft, first, log), Connections("B", raft, second, log)]
        for _ in range(60):
            client = random.choice(clients)
            if client.queued is not None:
                templates = ["EXEC"] if random.random() < 0.3 else DATA_COMMANDS
            elif random.random() < 0.25:
                templates = ["WATCH K", "MULTI"]
            else:
                templates = DATA_COMMANDS + STANDALONE_COMMANDS
            client.compare(generator.command(templates))
        for client in clients:
            client.compare(["EXEC"])
        for key in KEYS:
            clients[0].compare(["GET", key])
            clients[0].compare(["TTL", key])


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with running_redis_server(tmp_path_factory.mktemp("redis")) as port:
        yield port


def test_every_command_on_keys_is_generated() -> None:
    generated = {text.split(",")[0].split()[0] for text in DATA_COMMANDS + STANDALONE_COMMANDS}
    supported = {
        name
        for name, command in CATALOG.items()
        if command.support is not Support.NO and command.group != "scripts"
    }
    assert supported - generated == NOT_GENERATED


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(120), marks=pytest.mark.slow, id="short"),
        pytest.param(range(120, 2_000), marks=pytest.mark.nightly, id="long"),
    ],
)
def test_the_replies_are_those_of_redis(port: int, seeds: range) -> None:
    for seed in seeds:
        compare_sequence(port, seed)
