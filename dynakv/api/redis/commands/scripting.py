"""EVAL, EVALSHA and SCRIPT, limited to the scripts of redis-py's Lock.

DynaKV does not run Lua. It recognises the release, extend and reacquire scripts of
`redis.lock.Lock` and its asyncio version (redis-py 2.10 to 8) by their SHA-1, and implements each
as operations that a Raft group applies atomically. If an extend or reacquire would leave no time to
live, the scripts of redis-py 8.2 and later keep the lock unchanged, while the older scripts delete
it.

The keyspace is linearizable, so no other client can acquire a lock until it is released or has
expired according to the clock of its shard group.
"""

from collections.abc import Callable, Sequence
from hashlib import sha1
from typing import Final

from dynakv import limits
from dynakv.api.redis.commands import atomic
from dynakv.api.redis.commands.atomic import CommandPlan
from dynakv.api.redis.protocol import arguments as protocol_arguments
from dynakv.api.redis.protocol import node_requests, replies
from dynakv.api.redis.protocol.arguments import check_key, check_value
from dynakv.api.redis.protocol.batching import KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import (
    ClientState,
    Command,
    CommandKind,
    Support,
    unknown_subcommand,
    wrong_arity,
)
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import ONE, ZERO, CommandError, integer, parse_integer
from dynakv.core.record import effective_expiry_ms
from dynakv.core.statemachine.commands import (
    Applied,
    ConditionFailed,
    Delete,
    Expire,
    ExpireCondition,
    IfValue,
    Operation,
    OperationResult,
    Read,
    if_unchanged,
)
from dynakv.errors import Failure

RELEASE: Final = b"c3f8721cbb97f72bc19e972846bd7aaf91901658"
EXTEND: Final = b"a4e8783852e6b949f9ef3a97212805108459a890"
REACQUIRE: Final = b"1cac51482acf5858da00f6d685d68f886cd6b6b2"
NEWER_EXTEND: Final = b"f335028e570b0f7f958d558097d9857b8dd9b09b"
NEWER_REACQUIRE: Final = b"86adac77e1e4eac7090cbbe12386ad98a2b4124c"

_UNSUPPORTED_SCRIPT: Final = (
    "ERR Lua scripts are not supported, except those of redis-py's Lock; nothing was done"
)


def _applied_reply(_: ClientState, results: object) -> bytes:
    assert isinstance(results, tuple | list)
    return (
        ONE
        if all(isinstance(result, Applied) and result.took_effect for result in results)
        else ZERO
    )


def _release(
    conn: ClientState, batches: KeyspaceBatches, key: bytes, arguments: list[bytes], slot: ReplySlot
) -> None:
    (token,) = _expect_arguments(1, arguments)
    operation = Delete(key, IfValue(check_value(conn, token)))
    atomic.run_plan(conn, batches, CommandPlan([operation], _applied_reply), slot)


def _reacquire(
    conn: ClientState, batches: KeyspaceBatches, key: bytes, arguments: list[bytes], slot: ReplySlot
) -> None:
    token, amount = _expect_arguments(2, arguments)
    times_ms = protocol_arguments.parse_expire_time(1, amount, "pexpire", absolute=False)
    operations: list[Operation] = [
        Read(key, IfValue(check_value(conn, token))),
        Expire(key, *times_ms),
    ]
    atomic.run_plan(conn, batches, CommandPlan(operations, _applied_reply), slot)


def _newer_reacquire(
    conn: ClientState, batches: KeyspaceBatches, key: bytes, arguments: list[bytes], slot: ReplySlot
) -> None:
    token, amount = _expect_arguments(2, arguments)
    if parse_integer(amount) > 0:
        _reacquire(conn, batches, key, arguments, slot)
    else:
        still_owned = Read(key, IfValue(check_value(conn, token)))
        atomic.run_plan(conn, batches, CommandPlan([still_owned], _applied_reply), slot)


def _newer_extend(
    conn: ClientState, batches: KeyspaceBatches, key: bytes, arguments: list[bytes], slot: ReplySlot
) -> None:
    _extend(conn, batches, key, arguments, slot, may_expire=False)


def _extend(
    conn: ClientState,
    batches: KeyspaceBatches,
    key: bytes,
    arguments: list[bytes],
    slot: ReplySlot,
    *,
    may_expire: bool = True,
    attempt: int = 1,
) -> None:
    """Extend a lock. If `may_expire` is true, a lock with no time left is deleted.

    If the result depends on the current expiry, the lock is read first, and the command starts
    again if the lock changes before the write.
    """
    token, amount, replaces = _expect_arguments(3, arguments)
    check_value(conn, token)
    if replaces != b"0" and (may_expire or parse_integer(amount) > 0):
        times_ms = protocol_arguments.parse_expire_time(1, amount, "pexpire", absolute=False)
        operations: list[Operation] = [
            Read(key, IfValue(token)),
            Expire(key, *times_ms, ExpireCondition.IF_HAS_EXPIRY),
        ]
        atomic.run_plan(conn, batches, CommandPlan(operations, _applied_reply), slot)
        return
    extra_ms, replaced = parse_integer(amount), replaces != b"0"

    def on_read(result: node_requests.Records | Failure) -> None:
        if isinstance(result, Failure):
            conn.set_reply(slot, replies.failure(result))
            return
        record = result[0]
        expiry_ms = 0 if record is None else effective_expiry_ms(record)
        if record is None or record.value != token or not expiry_ms:
            conn.set_reply(slot, ZERO)
            return
        operations: list[Operation] = [Read(key, if_unchanged(record))]
        new_expiry_ms = extra_ms + (0 if replaced else expiry_ms)
        if may_expire or new_expiry_ms > conn.server.wall_ms():
            operations.append(
                Expire(
                    key,
                    0,
                    max(new_expiry_ms, protocol_arguments.PAST_EXPIRY_MS),
                    ExpireCondition.IF_HAS_EXPIRY,
                )
            )
        node_requests.execute(conn, batches, operations, on_written)

    def on_written(results: Sequence[OperationResult] | Failure) -> None:
        if isinstance(results, Failure):
            reply = replies.failure(results)
        elif not isinstance(results[0], ConditionFailed):
            reply = _applied_reply(conn, results)
        elif attempt < limits.redis.ATOMIC_ATTEMPTS_MAX:
            _extend(conn, batches, key, arguments, slot, may_expire=may_expire, attempt=attempt + 1)
            return
        else:
            reply = replies.error(replies.CHANGED_TOO_OFTEN)
        conn.set_reply(slot, reply)

    node_requests.read(conn, batches, [key], on_read)


def _expect_arguments(count: int, arguments: list[bytes]) -> list[bytes]:
    if len(arguments) != count:
        raise CommandError(f"ERR this script takes {count} arguments, not {len(arguments)}")
    return arguments


_SCRIPTS: Final[
    dict[bytes, Callable[[ClientState, KeyspaceBatches, bytes, list[bytes], ReplySlot], None]]
] = {
    RELEASE: _release,
    EXTEND: _extend,
    REACQUIRE: _reacquire,
    NEWER_EXTEND: _newer_extend,
    NEWER_REACQUIRE: _newer_reacquire,
}


def evalsha(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `EVALSHA sha1 numkeys key [arg ...]`."""
    _check_count(request)
    run = _SCRIPTS.get(request[1].lower())
    if run is None:
        raise CommandError("NOSCRIPT No matching script. Please use EVAL.")
    _start(conn, batches, request, slot, run)


def eval_(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `EVAL script numkeys key [arg ...]`."""
    _check_count(request)
    run = _SCRIPTS.get(_sha(request[1]))
    if run is None:
        raise CommandError(_UNSUPPORTED_SCRIPT)
    _start(conn, batches, request, slot, run)


def _start(
    conn: ClientState,
    batches: KeyspaceBatches,
    request: Request,
    slot: ReplySlot,
    run: Callable[[ClientState, KeyspaceBatches, bytes, list[bytes], ReplySlot], None],
) -> None:
    atomic.check_raft(conn, batches, "a script")
    if request[2] != b"1":
        raise CommandError("ERR this script takes 1 key")
    run(conn, batches, check_key(request[3]), request[4:], slot)


def _check_count(request: Request) -> None:
    count = parse_integer(request[2])
    if count > len(request) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")


def _sha(script: bytes) -> bytes:
    return sha1(script, usedforsecurity=False).hexdigest().encode()


def script(conn: ClientState, request: Request) -> bytes:
    """Handle `SCRIPT LOAD script`, `SCRIPT EXISTS sha1 [sha1 ...]` and `SCRIPT FLUSH`."""
    del conn
    match [request[1].upper(), *request[2:]]:
        case [b"LOAD", text]:
            sha = _sha(text)
            if sha not in _SCRIPTS:
                raise CommandError(_UNSUPPORTED_SCRIPT)
            return replies.bulk(sha)
        case [b"EXISTS", _, *_]:
            return replies.array([integer(sha.lower() in _SCRIPTS) for sha in request[2:]])
        case [b"FLUSH"] | [b"FLUSH", _]:
            return replies.OK  # the built-in scripts cannot be removed
        case [b"LOAD" | b"EXISTS", *_]:
            raise wrong_arity(f"script|{request[1].decode().lower()}")
        case _:
            raise unknown_subcommand("SCRIPT", request)


COMMANDS: Final = (
    *(
        Command(
            name,
            -3,
            "scripts",
            "Supports only the scripts of redis-py's Lock.",
            CommandKind.KEYED,
            start=start,
            writes=True,
            first_key=3,
            last_key=3,
            key_step=1,
            support=Support.RAFT,
        )
        for name, start in (("EVAL", eval_), ("EVALSHA", evalsha))
    ),
    Command(
        "SCRIPT",
        -2,
        "scripts",
        "Supports LOAD, EXISTS and FLUSH for the scripts of redis-py's Lock.",
        CommandKind.LOCAL,
        local=script,
        subcommands={b"LOAD": 3, b"EXISTS": -3, b"FLUSH": -2},
        support=Support.RAFT,
    ),
)
