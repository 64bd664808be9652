"""Commands that work on a key regardless of its value.

They delete keys (DEL), change expiries (EXPIRE, PERSIST), report on keys (EXISTS, TTL, TYPE,
OBJECT, MEMORY) and move values (RENAME, COPY).
"""

from collections.abc import Mapping, Sequence
from itertools import zip_longest
from typing import Final

from dynakv import limits
from dynakv.api.redis.commands import atomic, key_info
from dynakv.api.redis.protocol import arguments, node_requests, replies
from dynakv.api.redis.protocol.arguments import check_key
from dynakv.api.redis.protocol.batching import CopyBatch, KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import (
    AsyncHandler,
    ClientState,
    Command,
    CommandKind,
    Support,
)
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import OK, ONE, SYNTAX_ERROR, ZERO, CommandError
from dynakv.core.record import Record, effective_expiry_ms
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

_EMBEDDED_BYTES_MAX: Final = 44  # Redis reports longer strings as "raw" instead of "embstr"
_INTEGER_CHARACTERS_MAX: Final = 20
# The storage that a row needs in addition to its key and value: the stamps of the value and of the
# expiry, a checksum and an index entry.
_ROW_OVERHEAD_BYTES: Final = 72


def delete(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `DEL key [key ...]`, which returns how many of the keys had a value.

    In a leaderless keyspace the count can be inexact, because it comes only from the replicas that
    acknowledged the delete.
    """
    if len(request) == 2:
        key = check_key(request[1])
        (batches.deletes or batches.open_deletes()).add(key, slot)
        return
    keys = list(map(check_key, request[1:]))

    def on_written(result: node_requests.Records | Failure) -> None:
        conn.set_reply(slot, _count_reply(result))

    tombstones: list[bytes | None] = [None] * len(keys)
    node_requests.write(conn, batches, keys, tombstones, on_written, report_existence=True)


def exists(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `EXISTS key [key ...]`. A key that is given twice is counted twice."""

    def on_read(result: node_requests.Records | Failure) -> None:
        conn.set_reply(slot, _count_reply(result))

    node_requests.read(conn, batches, list(map(check_key, request[1:])), on_read, values=False)


def _count_reply(result: node_requests.Records | Failure) -> bytes:
    if isinstance(result, Failure):
        return replies.failure(result)
    return replies.integer(sum(r is not None and r.value is not None for r in result))


# --- expiry ----------------------------------------------------------------------------------


def expire(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `EXPIRE key seconds [NX | XX | GT | LT]`, and PEXPIRE, EXPIREAT and PEXPIREAT."""
    key = check_key(request[1])
    if len(request) > 3:
        option = arguments.expire_options(request)[0].decode()
        atomic.check_raft(conn, batches, f"{request[0].decode().upper()} with {option}")
        atomic.run_plan(conn, batches, atomic.expire(conn, batches, request), slot)
        return
    _change_expiry(conn, batches, key, slot, *arguments.expire_times(request))


def persist(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `PERSIST key`.

    In a leaderless keyspace, this is a read followed by a separate removal of the expiry. In a Raft
    keyspace it is atomic.
    """
    key = check_key(request[1])
    if conn.server.keyspaces.get(batches.keyspace).raft:
        atomic.check_raft(conn, batches, "PERSIST")
        atomic.run_plan(conn, batches, atomic.persist(conn, batches, request), slot)
        return

    def on_read(result: node_requests.Records | Failure) -> None:
        if isinstance(result, Failure):
            conn.set_reply(slot, replies.failure(result))
            return
        record = result[0]
        if record is None or record.value is None or not effective_expiry_ms(record):
            conn.set_reply(slot, ZERO)
        else:
            _change_expiry(conn, batches, key, slot, 0, 0)

    node_requests.read(conn, batches, [key], on_read)


def _change_expiry(
    conn: ClientState,
    batches: KeyspaceBatches,
    key: bytes,
    slot: ReplySlot,
    ttl_ms: int,
    expiry_ms: int,
) -> None:
    def on_changed(result: list[bool] | Failure) -> None:
        if isinstance(result, Failure):
            conn.set_reply(slot, replies.failure(result))
        else:
            conn.set_reply(slot, ONE if result[0] else ZERO)

    node_requests.expire(conn, batches, key, ttl_ms, expiry_ms, on_changed)


# --- information about a key -----------------------------------------------------------------


def _key_info_handler(format_reply: key_info.KeyInfoReply, key_index: int = 1) -> AsyncHandler:
    """Return a handler that reads one key and replies with `format_reply` of its record.

    The record is None if the key has no value. `key_index` is the position of the key among the
    arguments.
    """

    def start(
        conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot
    ) -> None:
        def on_read(result: node_requests.Records | Failure) -> None:
            if isinstance(result, Failure):
                conn.set_reply(slot, replies.failure(result))
                return
            record = result[0]
            has_value = record is not None and record.value is not None
            conn.set_reply(slot, format_reply(conn, record if has_value else None))

        node_requests.read(conn, batches, [check_key(request[key_index])], on_read)

    return start


def _encoding(conn: ClientState, record: Record | None) -> bytes:
    if record is None:
        return conn.null
    value = record.value or b""
    if len(value) <= _INTEGER_CHARACTERS_MAX and _is_integer(value):
        return replies.bulk(b"int")
    return replies.bulk(b"embstr" if len(value) <= _EMBEDDED_BYTES_MAX else b"raw")


def _is_integer(value: bytes) -> bool:
    try:
        replies.parse_integer(value)
    except CommandError:
        return False
    return True


def _idletime(conn: ClientState, record: Record | None) -> bytes:
    if record is None:
        return conn.null
    idle_ms = conn.server.wall_ms() - (record.value_time >> 16)
    return replies.integer(max(idle_ms, 0) // 1000)


def _refcount(conn: ClientState, record: Record | None) -> bytes:
    return conn.null if record is None else ONE


def _usage(conn: ClientState, record: Record | None) -> bytes:
    if record is None:
        return conn.null
    return replies.integer(_ROW_OVERHEAD_BYTES + len(record.key) + len(record.value or b""))


_OBJECT_HANDLERS: Final = {
    b"ENCODING": _key_info_handler(_encoding, 2),
    b"IDLETIME": _key_info_handler(_idletime, 2),
    b"REFCOUNT": _key_info_handler(_refcount, 2),
}


def object_(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `OBJECT ENCODING | IDLETIME | REFCOUNT | FREQ key`."""
    subcommand = request[1].upper()
    if subcommand == b"FREQ":
        raise CommandError("ERR access frequency is not tracked, because DynaKV never evicts keys")
    _OBJECT_HANDLERS[subcommand](conn, batches, request, slot)


_memory_usage: Final = _key_info_handler(_usage, 2)


def memory(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `MEMORY USAGE key [SAMPLES n]`, which returns the stored size of one row."""
    for name, count in zip_longest(request[3::2], request[4::2]):
        if name.upper() != b"SAMPLES" or count is None or replies.parse_integer(count) < 0:
            raise CommandError(SYNTAX_ERROR)
    _memory_usage(conn, batches, request, slot)


# --- RENAME and COPY ---------------------------------------------------------------------------


_COPY_TO_OTHER_DB: Final = (
    "ERR COPY to another database is not supported: an atomic command cannot span two keyspaces"
)


class _Move:
    """A RENAME, RENAMENX or COPY in progress. Both keys must be in the same Raft shard group.

    The state machine has no operation that copies a value from one key to another. The command
    therefore reads the source first. It then writes the target atomically, on the condition that
    the source still has the same value and expiry. If the source has changed, the command starts
    again.
    """

    def __init__(
        self,
        conn: ClientState,
        batches: KeyspaceBatches,
        request: Request,
        slot: ReplySlot,
        *,
        replaces: bool,
    ) -> None:
        """Validate the request, and raise CommandError if it is invalid."""
        self._conn = conn
        self._batches = batches
        self._slot = slot
        name = request[0].decode(errors="replace").upper()
        atomic.check_raft(conn, batches, name)
        self._source, self._target = map(check_key, request[1:3])
        conn.server.keyspaces.get(batches.keyspace).check_one_group([self._source, self._target])
        self._copies = name == "COPY"
        self._replaces = replaces
        self._success_reply = OK if name == "RENAME" else ONE
        self._attempts = 0

    def read(self) -> None:
        """Read the source key, which starts one attempt of the rename or copy."""
        self._attempts += 1
        node_requests.read(self._conn, self._batches, [self._source], self._handle_read)

    def _handle_read(self, result: node_requests.Records | Failure) -> None:
        if isinstance(result, Failure):
            self._finish(replies.failure(result))
            return
        record = result[0]
        if record is None or record.value is None:
            self._finish(ZERO if self._copies else replies.error("ERR no such key"))
        elif self._source == self._target:
            self._finish(self._success_reply if self._replaces else ZERO)
        else:
            batch = CopyBatch(self._batches, self._conn.scheduler, previous=False)
            batch.add(self._operations(record, record.value), self._handle_write, self._conn.abort)

    def _operations(self, record: Record, value: bytes) -> Sequence[Operation]:
        source_unchanged = Read(record.key, if_unchanged(record))
        condition = None if self._replaces else IfAbsent()
        put = Put(self._target, value, 0, effective_expiry_ms(record), condition)
        return (
            [source_unchanged, put] if self._copies else [source_unchanged, put, Delete(record.key)]
        )

    def _handle_write(self, results: Sequence[OperationResult] | Failure) -> None:
        if isinstance(results, Failure):
            self._finish(replies.failure(results))
        elif all(isinstance(result, Applied) for result in results):
            self._finish(self._success_reply)
        elif not isinstance(results[0], ConditionFailed):
            self._finish(ZERO)  # the source is unchanged, so the target must exist already
        elif self._attempts < limits.redis.ATOMIC_ATTEMPTS_MAX:
            self.read()
        else:
            self._finish(replies.error(replies.CHANGED_TOO_OFTEN))

    def _finish(self, reply: bytes) -> None:
        self._conn.set_reply(self._slot, reply)


def rename(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `RENAME key newkey`."""
    _Move(conn, batches, request, slot, replaces=True).read()


def renamenx(
    conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot
) -> None:
    """Handle `RENAMENX key newkey`."""
    _Move(conn, batches, request, slot, replaces=False).read()


def copy(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `COPY source destination [DB n] [REPLACE]`. DB must name the selected database."""
    replaces, keyspace = False, batches.keyspace
    options = iter(request[3:])
    for option in options:
        if option.upper() == b"REPLACE":
            replaces = True
        elif option.upper() == b"DB" and (number := next(options, None)) is not None:
            keyspace = conn.server.databases.get(replies.parse_integer(number), "")
        else:
            raise CommandError(SYNTAX_ERROR)
    if keyspace != batches.keyspace:
        raise CommandError(_COPY_TO_OTHER_DB)
    if request[1] == request[2]:
        raise CommandError("ERR source and destination objects are the same")
    _Move(conn, batches, request, slot, replaces=replaces).read()


# --- table entries -----------------------------------------------------------------------------


def _keyed_command(
    name: str,
    arity: int,
    start: AsyncHandler,
    summary: str,
    *,
    writes: bool = False,
    subcommands: Mapping[bytes, int] | None = None,
) -> Command:
    """Build the table entry of a command. If it has subcommands, the key follows the subcommand."""
    key_index = 2 if subcommands else 1
    last_key = -1 if name in ("DEL", "UNLINK", "EXISTS", "TOUCH") else key_index
    return Command(
        name,
        arity,
        "generic",
        summary,
        CommandKind.KEYED,
        start=start,
        writes=writes,
        first_key=key_index,
        last_key=last_key,
        key_step=1,
        subcommands=subcommands,
    )


_MEMORY_ARITIES: Final = {b"USAGE": -3}
_OBJECT_ARITIES: Final = {b"FREQ": 3, **dict.fromkeys(_OBJECT_HANDLERS, 3)}
_EXPIRE_SUMMARY: Final = "Sets the expiry. NX, XX, GT and LT need a Raft keyspace."

COMMANDS: Final = (
    _keyed_command(
        "DEL", -2, delete, "Deletes keys. The count is exact only in Raft keyspaces.", writes=True
    ),
    _keyed_command("UNLINK", -2, delete, "The same as DEL.", writes=True),
    _keyed_command("EXISTS", -2, exists, "Counts the given keys that have a value."),
    _keyed_command("TOUCH", -2, exists, "The same as EXISTS, because keys are never evicted."),
    _keyed_command(
        "TYPE", 2, _key_info_handler(key_info.type_reply), "Returns `string` or `none`."
    ),
    _keyed_command("EXPIRE", -3, expire, _EXPIRE_SUMMARY, writes=True),
    _keyed_command("PEXPIRE", -3, expire, _EXPIRE_SUMMARY, writes=True),
    _keyed_command("EXPIREAT", -3, expire, _EXPIRE_SUMMARY, writes=True),
    _keyed_command("PEXPIREAT", -3, expire, _EXPIRE_SUMMARY, writes=True),
    _keyed_command("PERSIST", 2, persist, "Removes the expiry.", writes=True),
    _keyed_command(
        "TTL", 2, _key_info_handler(key_info.ttl_reply), "Returns the time to live in seconds."
    ),
    _keyed_command(
        "PTTL",
        2,
        _key_info_handler(key_info.pttl_reply),
        "Returns the time to live in milliseconds.",
    ),
    _keyed_command(
        "EXPIRETIME",
        2,
        _key_info_handler(key_info.expiretime_reply),
        "Returns the expiry as a Unix time in seconds.",
    ),
    _keyed_command(
        "PEXPIRETIME",
        2,
        _key_info_handler(key_info.pexpiretime_reply),
        "Returns the expiry as a Unix time in milliseconds.",
    ),
    _keyed_command(
        "OBJECT",
        -2,
        object_,
        "Supports ENCODING, REFCOUNT and IDLETIME (the time since the last write).",
        subcommands=_OBJECT_ARITIES,
    ),
    _keyed_command(
        "MEMORY",
        -2,
        memory,
        "Supports USAGE, which returns the size of the row on one replica.",
        subcommands=_MEMORY_ARITIES,
    ),
    *(
        Command(
            name,
            arity,
            "generic",
            summary,
            CommandKind.KEYED,
            start=start,
            writes=True,
            first_key=1,
            last_key=2,
            key_step=1,
            support=Support.RAFT,
        )
        for name, arity, start, summary in (
            ("RENAME", 3, rename, "Moves a value to another key."),
            ("RENAMENX", 3, renamenx, "Moves a value to a key that has no value."),
            ("COPY", -3, copy, "Copies a value to another key."),
        )
    ),
)
