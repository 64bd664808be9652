"""String commands: GET, SET and their variants.

GET and SET join the shared batches of `api/redis/protocol/batching.py`. Read-modify-write commands,
such as INCR and SET NX, need a Raft keyspace and are implemented in `atomic.py`.
"""

from typing import Final

from dynakv import limits
from dynakv.api.redis.commands import atomic
from dynakv.api.redis.commands.key_info import slice_value
from dynakv.api.redis.protocol import arguments, node_requests, replies
from dynakv.api.redis.protocol.arguments import check_key, check_value
from dynakv.api.redis.protocol.batching import NO_MEMORY, KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import (
    AsyncHandler,
    ClientState,
    Command,
    CommandKind,
    Support,
    wrong_arity,
)
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import OK, ZERO, CommandError, parse_integer
from dynakv.errors import Failure
from dynakv.node.messages.client import KEEP_EXPIRY

_KEY_BYTES_MAX: Final = limits.api.KEY_BYTES_MAX


def get(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `GET key`."""
    del conn
    key = request[1]
    if not 0 < len(key) <= _KEY_BYTES_MAX:
        check_key(key)
    (batches.gets or batches.open_gets()).add(key, slot)


def set_(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `SET key value [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] [NX | XX] [GET]`."""
    key, value = request[1], request[2]
    if not 0 < len(key) <= _KEY_BYTES_MAX:
        check_key(key)
    if len(value) > conn.server.value_bytes_max:
        check_value(conn, value)
    if len(request) > 3:
        _set_with_options(conn, batches, request, slot)
        return
    slot.batch = batch = batches.puts or batches.open_puts()
    batch.add(key, value, slot)


def _set_with_options(
    conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot
) -> None:
    options = arguments.set_options(request)
    if options.raft_option:
        atomic.check_raft(conn, batches, f"SET with {options.raft_option}")
        atomic.run_plan(conn, batches, atomic.set_(conn, batches, request), slot)
        return
    expiry_ms = KEEP_EXPIRY if options.keep_ttl else options.expires_ms
    _set_expiring(batches, request, slot, options.ttl_ms, expiry_ms)


def _set_expiring(
    batches: KeyspaceBatches, request: Request, slot: ReplySlot, ttl_ms: int, expiry_ms: int
) -> None:
    batch = batches.expiring or batches.open_expiring()
    batch.add_expiry(ttl_ms, expiry_ms)
    batch.add(request[1], request[2], slot)


def setex(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `SETEX key seconds value` and `PSETEX key milliseconds value`."""
    name = request[0].upper()
    check_key(request[1])
    check_value(conn, request[3])
    unit = b"PX" if name == b"PSETEX" else b"EX"
    ttl_ms, _ = arguments.parse_expiry_option(unit, request[2], name.decode().lower())
    _set_expiring(batches, [b"", request[1], request[3]], slot, ttl_ms, 0)


def getex(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`.

    In a leaderless keyspace, this is a read followed by a separate change of the expiry. In a Raft
    keyspace it is atomic.
    """
    key = check_key(request[1])
    times_ms = arguments.getex_options(request)
    if times_ms is not None and conn.server.keyspaces.get(batches.keyspace).raft:
        atomic.check_raft(conn, batches, "GETEX")
        atomic.run_plan(conn, batches, atomic.getex(conn, batches, request), slot)
        return

    def on_read(result: node_requests.Records | Failure) -> None:
        reply = _value_reply(conn, result)
        if times_ms is None or isinstance(result, Failure) or reply == conn.null:
            conn.set_reply(slot, reply)
        elif conn.memory.try_charge(len(reply)):
            node_requests.expire(conn, batches, key, *times_ms, reply_after_expire(reply))
        else:
            conn.set_reply(slot, replies.failure(NO_MEMORY))

    def reply_after_expire(reply: bytes) -> node_requests.ExpireCallback:
        def on_changed(result: list[bool] | Failure) -> None:
            conn.memory.release(len(reply))
            conn.set_reply(slot, replies.failure(result) if isinstance(result, Failure) else reply)

        return on_changed

    node_requests.read(conn, batches, [key], on_read)


def mget(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `MGET key [key ...]`. The keys are read independently, not as a snapshot."""

    def on_read(result: node_requests.Records | Failure) -> None:
        if isinstance(result, Failure):
            conn.set_reply(slot, replies.failure(result))
            return
        values = [None if record is None else record.value for record in result]
        conn.set_reply(slot, replies.bulks(values, conn.null))

    node_requests.read(conn, batches, list(map(check_key, request[1:])), on_read)


def mset(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `MSET key value [key value ...]`. The keys are not written atomically."""
    if len(request) % 2 == 0:
        raise wrong_arity("mset")
    keys = list(map(check_key, request[1::2]))
    values: list[bytes | None] = [check_value(conn, value) for value in request[2::2]]

    def on_written(result: node_requests.Records | Failure) -> None:
        conn.set_reply(slot, replies.failure(result) if isinstance(result, Failure) else OK)

    node_requests.write(conn, batches, keys, values, on_written)


def strlen(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `STRLEN key`."""

    def on_read(result: node_requests.Records | Failure) -> None:
        if isinstance(result, Failure):
            conn.set_reply(slot, replies.failure(result))
        else:
            record = result[0]
            value = None if record is None else record.value
            conn.set_reply(slot, replies.integer(len(value)) if value else ZERO)

    node_requests.read(conn, batches, [check_key(request[1])], on_read)


def getrange(
    conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot
) -> None:
    """Handle `GETRANGE key start end`, which returns a part of a value."""
    key, start, end = check_key(request[1]), parse_integer(request[2]), parse_integer(request[3])

    def on_read(result: node_requests.Records | Failure) -> None:
        if isinstance(result, Failure):
            conn.set_reply(slot, replies.failure(result))
            return
        record = result[0]
        value = (record.value if record is not None else None) or b""
        conn.set_reply(slot, replies.bulk(slice_value(value, start, end)))

    node_requests.read(conn, batches, [key], on_read)


def _value_reply(conn: ClientState, result: node_requests.Records | Failure) -> bytes:
    if isinstance(result, Failure):
        return replies.failure(result)
    record = result[0]
    return conn.null if record is None or record.value is None else replies.bulk(record.value)


def incrbyfloat(conn: ClientState, request: Request) -> bytes:
    """Reject `INCRBYFLOAT`, which neither leaderless nor Raft keyspaces support."""
    del conn, request
    raise CommandError(
        "ERR INCRBYFLOAT is not supported because floating-point results can differ between "
        "machines; store an integer in the smallest unit and use INCRBY; nothing was done"
    )


def _raft_command(
    name: str, arity: int, summary: str, last_key: int = 1, key_step: int = 1
) -> Command:
    return Command(
        name,
        arity,
        "string",
        summary,
        CommandKind.KEYED,
        start=atomic.atomic_handler(atomic.RAFT_ONLY[name]),
        writes=True,
        first_key=1,
        last_key=last_key,
        key_step=key_step,
        support=Support.RAFT,
    )


def _read_command(
    name: str, arity: int, start: AsyncHandler, summary: str, last_key: int = 1
) -> Command:
    return Command(
        name,
        arity,
        "string",
        summary,
        CommandKind.KEYED,
        start=start,
        first_key=1,
        last_key=last_key,
        key_step=1,
    )


def _write_command(
    name: str, arity: int, start: AsyncHandler, summary: str, last_key: int = 1, key_step: int = 1
) -> Command:
    return Command(
        name,
        arity,
        "string",
        summary,
        CommandKind.KEYED,
        start=start,
        writes=True,
        first_key=1,
        last_key=last_key,
        key_step=key_step,
    )


COMMANDS: Final = (
    _read_command("GET", 2, get, "Returns the value of a key."),
    _write_command(
        "SET",
        -3,
        set_,
        "Supports EX, PX, EXAT, PXAT and KEEPTTL. NX, XX and GET need a Raft keyspace.",
    ),
    _write_command("SETEX", 4, setex, "Sets a value with a time to live in seconds."),
    _write_command("PSETEX", 4, setex, "Sets a value with a time to live in milliseconds."),
    _write_command(
        "GETEX", -2, getex, "Returns a value and sets its expiry; atomic only in Raft keyspaces."
    ),
    _read_command("MGET", -2, mget, "Returns several values, but not as a snapshot.", last_key=-1),
    _write_command("MSET", -3, mset, "Sets several keys, but not atomically.", -1, 2),
    _read_command("STRLEN", 2, strlen, "Returns the length of a value."),
    _read_command("GETRANGE", 4, getrange, "Returns a part of a value."),
    _read_command("SUBSTR", 4, getrange, "The old name of GETRANGE."),
    _raft_command("SETNX", 3, "Sets a key if it has no value."),
    _raft_command("MSETNX", -3, "Sets several keys if none of them has a value.", -1, 2),
    _raft_command("GETSET", 3, "Sets a key and returns its previous value."),
    _raft_command("GETDEL", 2, "Deletes a key and returns its previous value."),
    _raft_command("APPEND", 3, "Appends to a value."),
    _raft_command("SETRANGE", 4, "Overwrites a part of a value."),
    _raft_command("INCR", 2, "Adds 1."),
    _raft_command("DECR", 2, "Subtracts 1."),
    _raft_command("INCRBY", 3, "Adds an integer."),
    _raft_command("DECRBY", 3, "Subtracts an integer."),
    Command(
        "INCRBYFLOAT",
        3,
        "string",
        "Floating-point results can differ between machines. Use INCRBY with a smaller unit.",
        CommandKind.LOCAL,
        local=incrbyfloat,
        writes=True,
        first_key=1,
        last_key=1,
        key_step=1,
        support=Support.NO,
    ),
)
