"""RENAME, RENAMENX and COPY: a value moves to another key of its shard group, in one step.

No operation of a group carries a value from key to key. So it is read, and then written on
condition that it is still there with the deadline it had; where it is not, again.

Keys whatever their values: deleting, expiring, looking at them from outside.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from dynakv import limits
from dynakv.api.redis.commands import atomic
from dynakv.api.redis.protocol import arguments, node_requests, replies
from dynakv.api.redis.protocol.arguments import check_key
from dynakv.api.redis.protocol.batching import ExecuteColumn, Scope, Slot
from dynakv.api.redis.protocol.command import (
    Command,
    Kind,
    Start,
    Support,
    unknown_subcommand,
    wrong_arity,
)
from dynakv.api.redis.protocol.connection import Connection
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import OK, ONE, SYNTAX_ERROR, ZERO, CommandError
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import (
    Applied,
    ConditionFailed,
    Delete,
    IfAbsent,
    Operation,
    OperationResult,
    Put,
    Read,
    if_unchanged,
)
from dynakv.errors import Failure
from dynakv.node.messages.raft import Execute


class _MoveColumn(ExecuteColumn):
    """One batch whose value was read from the keyspace, so that it may be as large as it is."""

    __slots__ = ()

    def message(self) -> Execute:
        """Return the one Execute."""
        return replace(super().message(), moves=True)


class _Move:
    """One command on its way."""

    def __init__(
        self, conn: Connection, scope: Scope, request: Request, slot: Slot, *, replaces: bool
    ) -> None:
        """Check the request. Raises CommandError."""
        self._conn = conn
        self._scope = scope
        self._slot = slot
        name = request[0].decode(errors="replace").upper()
        atomic.check_raft(conn, scope, name)
        self._source, self._target = map(check_key, request[1:3])
        conn.door.modes.of(scope.keyspace).check_one_group([self._source, self._target])
        self._copies = name == "COPY"
        self._replaces = replaces
        self._done = OK if name == "RENAME" else ONE
        self._attempts = 0

    def read(self) -> None:
        """Begin, or begin again."""
        self._attempts += 1
        node_requests.read(self._conn.turn, self._scope, [self._source], self._found)

    def _found(self, result: node_requests.Records | Failure) -> None:
        if isinstance(result, Failure):
            self._end(replies.failure(result))
            return
        record = result[0]
        if record is None or record.value is None:
            self._end(ZERO if self._copies else replies.error("ERR no such key"))
        elif self._source == self._target:
            self._end(self._done if self._replaces else ZERO)
        else:
            column = _MoveColumn(self._scope, self._conn.turn, previous=False)
            column.run(self._operations(record, record.value), self._written)

    def _operations(self, record: Record, value: bytes) -> Sequence[Operation]:
        still = Read(record.key, if_unchanged(record))
        condition = None if self._replaces else IfAbsent()
        put = Put(self._target, value, 0, arguments.deadline_ms(record), condition)
        return [still, put] if self._copies else [still, put, Delete(record.key)]

    def _written(self, results: Sequence[OperationResult] | Failure) -> None:
        if isinstance(results, Failure):
            self._end(replies.failure(results))
        elif all(isinstance(result, Applied) for result in results):
            self._end(self._done)
        elif not isinstance(results[0], ConditionFailed):
            self._end(ZERO)  # the source is as it was, so the target is in the way
        elif self._attempts < limits.RESP_ATOMIC_ATTEMPTS_MAX:
            self.read()
        else:
            self._end(replies.error(replies.CHANGED_TOO_OFTEN))

    def _end(self, reply: bytes) -> None:
        self._conn.fill(self._slot, reply)


def rename(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """RENAME key newkey"""
    _Move(conn, scope, request, slot, replaces=True).read()


def renamenx(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """RENAMENX key newkey"""
    _Move(conn, scope, request, slot, replaces=False).read()


def copy(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """COPY source destination [REPLACE]"""
    options = [word.upper() for word in request[3:]]
    if options not in ([], [b"REPLACE"]):
        raise CommandError(SYNTAX_ERROR if b"DB" not in options else _OTHER)
    if request[1] == request[2]:
        raise CommandError("ERR source and destination objects are the same")
    _Move(conn, scope, request, slot, replaces=bool(options)).read()


_OTHER: Final = "ERR COPY to another database is not offered: no step reaches over two keyspaces"

MOVE_COMMANDS: Final[dict[str, Start]] = {"RENAME": rename, "RENAMENX": renamenx, "COPY": copy}


_EMBEDDED_BYTES_MAX: Final = 44  # above it Redis calls a string raw
_INTEGER_CHARACTERS_MAX: Final = 20
# What a row costs beside key and value: two registers, checksum, the entry of the index.
_ROW_BYTES: Final = 72


def delete(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """DEL key [key ...], which counts the values as observed"""
    if len(request) == 2:
        key = check_key(request[1])
        (scope.deletes or scope.open_deletes()).add(key, slot)
        return
    keys = list(map(check_key, request[1:]))

    def stored(result: node_requests.Records | Failure) -> None:
        conn.fill(slot, _counted(result))

    nothing: list[bytes | None] = [None] * len(keys)
    node_requests.write(conn.turn, scope, keys, nothing, stored, counts=True)


def exists(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """EXISTS key [key ...], which counts a key as often as it is named"""

    def found(result: node_requests.Records | Failure) -> None:
        conn.fill(slot, _counted(result))

    node_requests.read(conn.turn, scope, list(map(check_key, request[1:])), found)


def _counted(result: node_requests.Records | Failure) -> bytes:
    if isinstance(result, Failure):
        return replies.failure(result)
    return replies.integer(sum(r is not None and r.value is not None for r in result))


# --- expiry ----------------------------------------------------------------------------------


def expire(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """EXPIRE key seconds [NX | XX | GT | LT] and its like: PEXPIRE, EXPIREAT, PEXPIREAT"""
    key = check_key(request[1])
    ttl_ms, expiry_ms = arguments.expire_times(request)
    if len(request) > 3:
        option = arguments.expire_options(request)[0].decode()
        atomic.check_raft(conn, scope, f"{request[0].decode().upper()} with {option}")
        atomic.run(conn, scope, atomic.expire(conn, scope, request), slot)
        return
    _change(conn, scope, key, slot, ttl_ms, expiry_ms)


def persist(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """PERSIST key: a read, then a change of expiry; in a Raft keyspace one step"""
    key = check_key(request[1])
    if conn.door.modes.of(scope.keyspace).raft:
        atomic.check_raft(conn, scope, "PERSIST")
        atomic.run(conn, scope, atomic.persist(conn, scope, request), slot)
        return

    def found(result: node_requests.Records | Failure) -> None:
        if isinstance(result, Failure):
            conn.fill(slot, replies.failure(result))
            return
        record = result[0]
        if record is None or record.value is None or not arguments.deadline_ms(record):
            conn.fill(slot, ZERO)
        else:
            _change(conn, scope, key, slot, 0, 0)

    node_requests.read(conn.turn, scope, [key], found)


def _change(
    conn: Connection, scope: Scope, key: bytes, slot: Slot, ttl_ms: int, expiry_ms: int
) -> None:
    def changed(result: list[bool] | Failure) -> None:
        if isinstance(result, Failure):
            conn.fill(slot, replies.failure(result))
        else:
            conn.fill(slot, ONE if result[0] else ZERO)

    node_requests.expire(conn.turn, scope, key, ttl_ms, expiry_ms, changed)


# --- looking from outside --------------------------------------------------------------------


def _asking(tell: Callable[[Connection, Record | None], bytes], place: int = 1) -> Start:
    """Return a command that reads one key and makes its reply of what is there."""

    def start(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
        def found(result: node_requests.Records | Failure) -> None:
            if isinstance(result, Failure):
                conn.fill(slot, replies.failure(result))
                return
            record = result[0]
            there = record is not None and record.value is not None
            conn.fill(slot, tell(conn, record if there else None))

        node_requests.read(conn.turn, scope, [check_key(request[place])], found)

    return start


def _encoding(conn: Connection, record: Record | None) -> bytes:
    if record is None:
        return _absent(conn)
    value = record.value or b""
    if len(value) <= _INTEGER_CHARACTERS_MAX and _is_integer(value):
        return replies.bulk(b"int")
    return replies.bulk(b"embstr" if len(value) <= _EMBEDDED_BYTES_MAX else b"raw")


def _is_integer(value: bytes) -> bool:
    try:
        replies.number(value)
    except CommandError:
        return False
    return True


def _idletime(conn: Connection, record: Record | None) -> bytes:
    if record is None:
        return _absent(conn)
    idle_ms = conn.door.wall_ms() - (record.value_time >> 16)
    return replies.integer(max(idle_ms, 0) // 1000)


def _refcount(conn: Connection, record: Record | None) -> bytes:
    return _absent(conn) if record is None else ONE


def _absent(conn: Connection) -> bytes:
    return conn.null


def _usage(conn: Connection, record: Record | None) -> bytes:
    if record is None:
        return conn.null
    return replies.integer(_ROW_BYTES + len(record.key) + len(record.value or b""))


_ASPECTS: Final = {
    b"ENCODING": _asking(_encoding, 2),
    b"IDLETIME": _asking(_idletime, 2),
    b"REFCOUNT": _asking(_refcount, 2),
}


def object_(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """OBJECT ENCODING | IDLETIME | REFCOUNT | FREQ key"""
    subcommand = request[1].upper()
    if subcommand == b"HELP":
        lines = ("ENCODING <key>", "IDLETIME <key>", "REFCOUNT <key>")
        conn.fill(slot, replies.array([replies.simple(line) for line in lines]))
        return
    if subcommand not in _ASPECTS and subcommand != b"FREQ":
        raise unknown_subcommand("OBJECT", request)
    if len(request) != 3:
        raise wrong_arity(f"object|{subcommand.decode()}")
    if subcommand == b"FREQ":
        raise CommandError("ERR an access frequency is not tracked: nothing is ever evicted")
    _ASPECTS[subcommand](conn, scope, request, slot)


_memory_usage: Final = _asking(_usage, 2)


def memory(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """MEMORY USAGE key [SAMPLES n]: the bytes of its row on each replica"""
    subcommand = request[1].upper()
    if subcommand != b"USAGE":
        raise unknown_subcommand("MEMORY", request)
    if len(request) not in (3, 5):
        raise wrong_arity("memory|usage")
    if len(request) == 5 and (request[3].upper() != b"SAMPLES" or replies.number(request[4]) < 0):
        raise CommandError(replies.SYNTAX_ERROR)
    _memory_usage(conn, scope, request, slot)


def _keyed(
    name: str,
    arity: int,
    start: Start,
    summary: str,
    *,
    writes: bool = False,
    of: Mapping[bytes, int] | None = None,
) -> Command:
    """Return a command; `of` are its subcommands, behind which the key stands."""
    place = 2 if of else 1
    last = -1 if name in ("DEL", "UNLINK", "EXISTS", "TOUCH") else place
    return Command(
        name,
        arity,
        "generic",
        summary,
        Kind.KEYED,
        start=start,
        writes=writes,
        first=place,
        last=last,
        step=1,
        subcommands=of,
    )


_MEMORY: Final = {b"USAGE": -3}
_OBJECT: Final = {b"HELP": -2, b"FREQ": 3, **dict.fromkeys(_ASPECTS, 3)}
_EXPIRE: Final = "NX, XX, GT and LT need a Raft keyspace"

COMMANDS: Final = (
    _keyed("DEL", -2, delete, "delete keys; counts the values as observed", writes=True),
    _keyed("UNLINK", -2, delete, "the same as DEL", writes=True),
    _keyed("EXISTS", -2, exists, "how many of these keys have a value"),
    _keyed("TOUCH", -2, exists, "the same as EXISTS: nothing is ever evicted"),
    _keyed("TYPE", 2, _asking(atomic.kind), "string or none"),
    _keyed("EXPIRE", -3, expire, _EXPIRE, writes=True),
    _keyed("PEXPIRE", -3, expire, _EXPIRE, writes=True),
    _keyed("EXPIREAT", -3, expire, _EXPIRE, writes=True),
    _keyed("PEXPIREAT", -3, expire, _EXPIRE, writes=True),
    _keyed("PERSIST", 2, persist, "remove the expiry", writes=True),
    _keyed("TTL", 2, _asking(atomic.ttl), "seconds left"),
    _keyed("PTTL", 2, _asking(atomic.pttl), "milliseconds left"),
    _keyed("EXPIRETIME", 2, _asking(atomic.expiretime), "the deadline in seconds"),
    _keyed("PEXPIRETIME", 2, _asking(atomic.pexpiretime), "the deadline in milliseconds"),
    _keyed("OBJECT", -2, object_, "ENCODING, IDLETIME (since the write), REFCOUNT", of=_OBJECT),
    _keyed("MEMORY", -2, memory, "USAGE: the bytes of a row on each replica", of=_MEMORY),
    *(
        Command(
            name,
            arity,
            "generic",
            summary,
            Kind.KEYED,
            start=MOVE_COMMANDS[name],
            writes=True,
            first=1,
            last=2,
            step=1,
            support=Support.RAFT,
        )
        for name, arity, summary in (
            ("RENAME", 3, "move a value to another key"),
            ("RENAMENX", 3, "the same, where the other has none"),
            ("COPY", -3, "copy a value to another key"),
        )
    ),
)
