"""Generated Redis sessions do not stop a node, and each command gets exactly one reply.

The commands are built from the command table, so a new command is fuzzed without a change to this
file. Only its options have to be added to `OPTIONS`.
"""

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Final

import hiredis
import pytest
from hypothesis import strategies as st

from dynakv import limits
from dynakv.api.redis.commands.table import CATALOG
from dynakv.api.redis.protocol.command import Command
from dynakv.server.ports import HOST
from tests.fuzz.harness import EFFORTS, Effort, chance, draw_random, fuzz, mutate, running_target
from tests.fuzz.protobuf import BYTES, INTEGERS, KEYS, VALUES, LongBytes
from tests.support.processes import WAIT_TIMEOUT_S
from tests.support.redis import encoded

COMMANDS: Final = list(CATALOG.values())
KEY_COMMANDS: Final = [command for command in COMMANDS if command.first_key]
SCRIPTS: Final = [
    b"return {KEYS, ARGV}",
    b"return redis.call('SET', KEYS[1], unpack(ARGV))",
    b"redis.pcall('INCRBY', KEYS[1], ARGV[1]) return redis.call('PEXPIRE', KEYS[1], ARGV[2])",
    b"redis.call('SETRANGE', KEYS[1], ARGV[1], 'x') return redis.call('DEL', ARGV[2])",
    b"return cjson.encode(cjson.decode(ARGV[1]))",
]
ODD_WORDS: Final = [
    *(b"inf", b"-inf", b"nan", b"1e308", b"1e-400", b"1e99999999999999999999", b"0x10", b"1.5"),
    *(b"+1", b"-0", b"-", b" 1", b"1_0", "²".encode(), LongBytes(b"9" * 5_000)),
    *(b"*", b"[", b"[^", b"[z-a]", b"\\", b"[\\", b"?*[a-\xff]", LongBytes(b"*a" * 200 + b"b")),
]

# The optional arguments of commands, separated by commas. `_` stands for a generated argument.
_EXPIRY: Final = "EX _,PX _,EXAT _,PXAT _"
OPTIONS: Final = {
    "SET": f"{_EXPIRY},KEEPTTL,NX,XX,GET",
    "GETEX": f"{_EXPIRY},PERSIST",
    **dict.fromkeys(("EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT"), "NX,XX,GT,LT"),
    **dict.fromkeys(("FLUSHDB", "FLUSHALL", "SCRIPT"), "SYNC,ASYNC"),
    "SCAN": "MATCH _,MATCH a*,COUNT _,TYPE string,TYPE _",
    "COPY": "REPLACE,DB _",
    "MEMORY": "SAMPLES _",
    "HELLO": "2,3,3 AUTH default _,3 SETNAME _",
    "CLIENT": "ON,OFF,LIB-NAME _,LIB-VER _,TYPE NORMAL,ID _",
    "COMMAND": "GET _,MSET _ _ _,EVAL _ _ _,OBJECT _,FILTERBY PATTERN _",
    "CONFIG": "*,databases,_ _",
    "INFO": "all,keyspace,server",
    "DYNAKV.CONSISTENCY": "one,quorum,all,default",
}


def random_argument(random: Random) -> bytes:
    if chance(random, 12):
        return random.choice(BYTES + ODD_WORDS)
    if chance(random, 25):
        return b"%d" % random.choice(INTEGERS)
    now_ms = time.time_ns() // 1_000_000
    times = [b"%d" % (now_ms + 50), b"%d" % (now_ms // 1000 + 1)]
    return random.choice([b"0", b"1", b"2", b"100", *VALUES, *times])


def random_command(random: Random, command: Command) -> list[bytes]:
    """Generate a request that usually has the right arity, and has keys where keys belong."""
    words, arity = [command.name.encode()], command.arity
    if command.subcommands and chance(random, 95):
        subcommand, arity = random.choice(list(command.subcommands.items()))
        words.append(subcommand)
    count = abs(arity)
    if command.name in ("EVAL", "EVAL_RO"):
        words += [random.choice(SCRIPTS), b"1"]
        count = random.randint(5, 7)
    elif arity < 0 and command.name not in OPTIONS:
        count += random.randint(0, 2) * max(command.key_step, 1)
    last_key = command.last_key if command.last_key >= 0 else count
    key_positions = range(command.first_key, last_key + 1, command.key_step or 1)
    for position in range(len(words), count):
        is_key = position in key_positions or command.name == "WATCH"
        words.append(
            random.choice(KEYS) if is_key and chance(random, 95) else random_argument(random)
        )
    if command.name in OPTIONS:
        if len(words) > 2 and not command.first_key and chance(random, 50):
            del words[2:]  # The options replace the arguments of the subcommand.
        for _ in range(random.randint(0, 2) if arity < 0 or len(words) < count else 0):
            option = random.choice(OPTIONS[command.name].split(",")).encode().split()
            words += [random_argument(random) if word == b"_" else word for word in option]
    if chance(random, 3):
        words = words[:-1] or words if chance(random, 50) else [*words, random_argument(random)]
    if command.last_key < 0 and chance(random, 4) and sum(map(len, words)) < 100:
        words += words[1:] * limits.api.REQUEST_KEYS_MAX
    return words


def command_group(random: Random, command: Command) -> list[list[bytes]]:
    """Generate one request for the command, or a transaction that begins with one."""
    if not chance(random, 15):
        return [random_command(random, command)]
    watch = [random_command(random, CATALOG["WATCH"])] if chance(random, 40) else []
    queued = [
        random_command(random, c)
        for c in (command, *random.sample(KEY_COMMANDS, random.randint(0, 3)))
    ]
    return [*watch, [b"MULTI"], *queued, [b"EXEC"]]


@dataclass(frozen=True)
class Session:
    """The input of one connection."""

    node: int
    commands: list[list[bytes]]
    garbage: bytes  # Follows the commands.
    cuts: list[int]  # The input is written in parts that end at these offsets, modulo its length.
    hangs_up: bool  # The client closes the connection without reading any reply.


@st.composite
def sessions(draw: st.DrawFn, nodes: int) -> Session:
    outline = draw(st.lists(st.sampled_from(KEY_COMMANDS + COMMANDS), min_size=30, max_size=60))
    random = draw_random(draw, [command.name for command in outline])
    commands = [[b"SELECT", b"1"]] if chance(random, 60) else []
    if chance(random, 30):
        commands.append([b"HELLO", b"3"])
    for command in outline:
        commands += command_group(random, command)
        if command.name == "MULTI":  # Otherwise the rest of the session would only be queued.
            commands.append([random.choice([b"EXEC", b"DISCARD", b"RESET", b"MULTI"])])
    garbage, noise = b"", draw(st.binary())
    if chance(random, 30):
        words = random_command(random, random.choice(COMMANDS))
        valid = b" ".join(words) + b"\r\n" if chance(random, 30) else encoded(words)
        header = b"%b%d\r\n" % (random.choice([b"*", b"*1\r\n$"]), random.choice(INTEGERS))
        garbage = random.choice([mutate(random, valid), header + valid, noise + b"\r\n"])
    cuts = draw(st.lists(st.integers(0, 4095), max_size=6))
    return Session(
        random.randint(0, nodes - 1), commands, LongBytes(garbage), cuts, chance(random, 10)
    )


async def run_session(port: int, session: Session) -> None:
    """Send the input and then EOF. The node must reply to every command and close the socket."""
    data = b"".join(map(encoded, session.commands)) + session.garbage
    offsets = [0, *sorted(cut % len(data) for cut in session.cuts), len(data)]
    reader, writer = await asyncio.open_connection(HOST, port)
    try:
        for start, end in pairwise(offsets):
            if not writer.is_closing():
                writer.write(data[start:end])
                await asyncio.sleep(0.001)  # This usually makes the node read the parts separately.
        if session.hangs_up:
            return
        parser = hiredis.Reader(protocolError=AssertionError)
        names = [words[0] for words in session.commands]
        # A node that closes the connection after QUIT may reset it, which discards replies.
        with suppress(*([OSError] if b"QUIT" in names else [])):
            writer.write_eof()
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                parser.feed(await reader.read())
    finally:
        writer.transport.abort()
    replies = 0
    while parser.gets() is not False:
        replies += 1
    if b"QUIT" not in names:
        assert replies >= len(names) if session.garbage else replies == len(names)


@pytest.mark.parametrize("effort", EFFORTS)
def test_no_sequence_of_commands_stops_a_node(effort: Effort, tmp_path: Path) -> None:
    with running_target(tmp_path, effort) as target:

        async def run_concurrently(group: list[Session]) -> None:
            await asyncio.gather(*(run_session(target.redis_ports[s.node], s) for s in group))

        def run(group: list[Session]) -> None:
            asyncio.run(run_concurrently(group))
            target.assert_serving()

        fuzz(st.lists(sessions(effort.nodes), min_size=1, max_size=3), run, effort, examples=55)
