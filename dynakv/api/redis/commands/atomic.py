"""Replies about a key looked at from outside: made of its record, or of there being none.

Commands as operations of a Raft group: what is to be done, and what to say of it.

A plan serves a command alone (`atomic`), and the same command between MULTI and EXEC, where all
plans become one batch (`api/redis/commands/transactions.py`). Its reply is made of the results of
its own operations.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from dynakv.api.redis.protocol import arguments, node_requests, replies
from dynakv.api.redis.protocol.arguments import check_key, check_value
from dynakv.api.redis.protocol.batching import Scope, Slot
from dynakv.api.redis.protocol.command import Start, needs_raft
from dynakv.api.redis.protocol.connection import Connection
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import INT64_MIN, OK, ONE, ZERO, CommandError, number
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import (
    KEEP_EXPIRY,
    Append,
    Applied,
    ConditionFailed,
    Delete,
    Expire,
    ExpireCondition,
    IfAbsent,
    IfPresent,
    Increment,
    InvalidOperation,
    Operation,
    OperationResult,
    Overwrite,
    Put,
    Read,
)
from dynakv.errors import Failure

KeyInfoReply = Callable[[Connection, Record | None], bytes]


def kind(_: Connection, record: Record | None) -> bytes:
    """TYPE"""
    return b"+none\r\n" if record is None else b"+string\r\n"


def _left_ms(conn: Connection, record: Record | None) -> int:
    """Return the milliseconds left, -1 without an expiry, -2 without a value."""
    if record is None:
        return -2
    deadline_ms = arguments.deadline_ms(record)
    return max(deadline_ms - conn.door.wall_ms(), 0) if deadline_ms else -1


def ttl(conn: Connection, record: Record | None) -> bytes:
    """TTL: seconds left"""
    left_ms = _left_ms(conn, record)
    return replies.integer(left_ms if left_ms < 0 else (left_ms + 500) // 1000)


def pttl(conn: Connection, record: Record | None) -> bytes:
    """PTTL: milliseconds left"""
    return replies.integer(_left_ms(conn, record))


def pexpiretime(_: Connection, record: Record | None) -> bytes:
    """PEXPIRETIME: the deadline in ms"""
    return replies.integer(-2 if record is None else arguments.deadline_ms(record) or -1)


def expiretime(_: Connection, record: Record | None) -> bytes:
    """EXPIRETIME: the deadline in seconds"""
    if record is None:
        return replies.integer(-2)
    deadline_ms = arguments.deadline_ms(record)
    return replies.integer((deadline_ms + 500) // 1000 if deadline_ms else -1)


def cut(value: bytes, start: int, end: int) -> bytes:
    """Return the part from start to end, both inclusive, negative from the end."""
    if start < 0 and end < 0 and start > end:
        return b""
    length = len(value)
    start = max(start + length, 0) if start < 0 else start
    end = max(end + length, 0) if end < 0 else end
    return value[start : end + 1]


TELLS: Final[dict[str, KeyInfoReply]] = {
    "TYPE": kind,
    "TTL": ttl,
    "PTTL": pttl,
    "EXPIRETIME": expiretime,
    "PEXPIRETIME": pexpiretime,
}


Tell = Callable[[Connection, Sequence[OperationResult]], bytes]


class Plan(NamedTuple):
    """Operations of one command; `tell` gets as many results, of which none is Wrong."""

    operations: Sequence[Operation]
    tell: Tell
    previous: bool = False  # whether `tell` needs the records that were there before


Build = Callable[[Connection, Scope, Request], Plan]


def atomic(build: Build) -> Start:
    """Return the start of a command that one step of a Raft group does, refused elsewhere."""

    def start(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
        check_raft(conn, scope, request[0].decode(errors="replace").upper())
        run(conn, scope, build(conn, scope, request), slot)

    return start


def check_raft(conn: Connection, scope: Scope, what: str) -> None:
    """Raise CommandError where the keyspace cannot do this, or a level was chosen for it."""
    if not conn.door.modes.of(scope.keyspace).raft:
        raise needs_raft(what, scope.keyspace)
    if scope.level is not None:
        raise CommandError(
            f"ERR the Raft keyspace '{scope.keyspace}' knows no levels: every command is"
            " linearizable; DYNAKV.CONSISTENCY default"
        )


def run(conn: Connection, scope: Scope, plan: Plan, slot: Slot) -> None:
    """Do a plan and fill the slot with its reply. Raises CommandError for keys of two groups."""
    operations = plan.operations
    conn.door.modes.of(scope.keyspace).check_one_group([one.key for one in operations])

    def then(results: Sequence[OperationResult] | Failure) -> None:
        if isinstance(results, Failure):
            conn.fill(slot, replies.failure(results))
        else:
            conn.fill(slot, told(conn, plan, results))

    node_requests.execute(scope, operations, then, previous=plan.previous)


def told(conn: Connection, plan: Plan, results: Sequence[OperationResult]) -> bytes:
    """Return the reply of a plan."""
    for result in results:
        if isinstance(result, InvalidOperation):
            return replies.error(f"ERR {result.reason}")
    return plan.tell(conn, results)


# --- replies ---------------------------------------------------------------------------------


def seen(result: OperationResult) -> Record | None:
    """Return the record that was there before, or is in the way."""
    if isinstance(result, ConditionFailed):
        return result.current
    return result.previous if isinstance(result, Applied) else None


def _ok(_: Connection, __: Sequence[OperationResult]) -> bytes:
    return OK


def _number(_: Connection, results: Sequence[OperationResult]) -> bytes:
    result = results[-1]
    assert isinstance(result, Applied)
    return replies.integer(result.number)


def _whether_met(_: Connection, results: Sequence[OperationResult]) -> bytes:
    return ONE if all(isinstance(result, Applied) for result in results) else ZERO


def _count(_: Connection, results: Sequence[OperationResult]) -> bytes:
    return replies.integer(sum(isinstance(one, Applied) and one.took_effect for one in results))


def _value_before(conn: Connection, results: Sequence[OperationResult]) -> bytes:
    return _bulk(conn, seen(results[0]))


def _values(conn: Connection, results: Sequence[OperationResult]) -> bytes:
    return replies.array([_bulk(conn, seen(result)) for result in results])


def _bulk(conn: Connection, record: Record | None) -> bytes:
    return conn.null if record is None or record.value is None else replies.bulk(record.value)


# --- strings ---------------------------------------------------------------------------------


def put(
    conn: Connection,
    scope: Scope,
    key: bytes,
    value: bytes,
    times_ms: tuple[int, int] = (0, 0),
    condition: IfAbsent | IfPresent | None = None,
) -> Put:
    """Return a put of a checked key and value; without an expiry it takes the keyspace's own."""
    check_key(key)
    check_value(conn, value)
    ttl_ms, expires_ms = times_ms
    if not ttl_ms and not expires_ms:
        ttl_ms = _default_ttl_ms(conn, scope)
    return Put(key, value, ttl_ms, expires_ms, condition)


def _default_ttl_ms(conn: Connection, scope: Scope) -> int:
    return conn.door.modes.of(scope.keyspace).default_ttl_ms


def set_(conn: Connection, scope: Scope, request: Request) -> Plan:
    """SET with any of its options"""
    options = arguments.set_options(request)
    conditions: dict[bytes, IfAbsent | IfPresent] = {b"NX": IfAbsent(), b"XX": IfPresent()}
    condition = conditions.get(options.condition)
    expires_ms = KEEP_EXPIRY if options.keeps else options.expires_ms
    times_ms = (options.ttl_ms, expires_ms)
    operation = put(conn, scope, request[1], request[2], times_ms, condition)
    if options.get:
        return Plan([operation], _value_before, previous=True)

    def tell(conn: Connection, results: Sequence[OperationResult]) -> bytes:
        return OK if isinstance(results[0], Applied) else conn.null

    return Plan([operation], tell)


def _setex(conn: Connection, scope: Scope, request: Request) -> Plan:
    name = request[0].upper()
    unit = b"PX" if name == b"PSETEX" else b"EX"
    times_ms = arguments.positive(unit, request[2], name.decode().lower())
    return Plan([put(conn, scope, request[1], request[3], times_ms)], _ok)


def _setnx(conn: Connection, scope: Scope, request: Request) -> Plan:
    operation = put(conn, scope, request[1], request[2], condition=IfAbsent())
    return Plan([operation], _whether_met)


def _getset(conn: Connection, scope: Scope, request: Request) -> Plan:
    return Plan([put(conn, scope, request[1], request[2])], _value_before, previous=True)


def _mset(conn: Connection, scope: Scope, request: Request) -> Plan:
    return Plan([put(conn, scope, *pair) for pair in arguments.pairs("mset", request)], _ok)


def _msetnx(conn: Connection, scope: Scope, request: Request) -> Plan:
    # Of a key that is named twice the later value counts: the first must not be in its way.
    pairs = dict(arguments.pairs("msetnx", request))
    operations = [put(conn, scope, *pair, condition=IfAbsent()) for pair in pairs.items()]
    return Plan(operations, _whether_met)


def _getdel(_: Connection, __: Scope, request: Request) -> Plan:
    return Plan([Delete(check_key(request[1]))], _value_before, previous=True)


def getex(_: Connection, __: Scope, request: Request) -> Plan:
    """GETEX with any of its options"""
    key = check_key(request[1])
    times_ms = arguments.getex_options(request)
    operation = Read(key) if times_ms is None else Expire(key, *times_ms)
    return Plan([operation], _value_before, previous=True)


def _append(conn: Connection, scope: Scope, request: Request) -> Plan:
    suffix = check_value(conn, request[2])
    key, ttl_ms = check_key(request[1]), _default_ttl_ms(conn, scope)
    return Plan([Append(key, suffix, ttl_ms)], _number)


def _setrange(conn: Connection, scope: Scope, request: Request) -> Plan:
    offset = number(request[2])
    if offset < 0:
        raise CommandError("ERR offset is out of range")
    part = check_value(conn, request[3])
    key, ttl_ms = check_key(request[1]), _default_ttl_ms(conn, scope)
    return Plan([Overwrite(key, offset, part, ttl_ms)], _number)


def _incr(conn: Connection, scope: Scope, request: Request) -> Plan:
    name = request[0].upper()
    amount = number(request[2]) if len(request) > 2 else 1
    if name.startswith(b"DECR"):
        amount = -amount
    key = check_key(request[1])
    if amount == -INT64_MIN:  # DECRBY: one more than the positive ones
        raise CommandError("ERR decrement would overflow")
    return Plan([Increment(key, amount, _default_ttl_ms(conn, scope))], _number)


def _strlen(_: Connection, __: Scope, request: Request) -> Plan:
    def tell(_: Connection, results: Sequence[OperationResult]) -> bytes:
        record = seen(results[0])
        return replies.integer(len(record.value or b"") if record is not None else 0)

    return _read([request[1]], tell)


def _getrange(_: Connection, __: Scope, request: Request) -> Plan:
    start, end = number(request[2]), number(request[3])

    def tell(_: Connection, results: Sequence[OperationResult]) -> bytes:
        record = seen(results[0])
        value = (record.value if record is not None else None) or b""
        return replies.bulk(cut(value, start, end))

    return _read([request[1]], tell)


def _get(_: Connection, __: Scope, request: Request) -> Plan:
    return _read([request[1]], _value_before)


def _mget(_: Connection, __: Scope, request: Request) -> Plan:
    return _read(request[1:], _values)


# --- keys ------------------------------------------------------------------------------------


def _delete(_: Connection, __: Scope, request: Request) -> Plan:
    return Plan([Delete(check_key(key)) for key in request[1:]], _count)


def _exists(_: Connection, __: Scope, request: Request) -> Plan:
    return Plan([Read(check_key(key)) for key in request[1:]], _count)


def expire(_: Connection, __: Scope, request: Request) -> Plan:
    """EXPIRE and its like with any of their options"""
    ttl_ms, expires_ms = arguments.expire_times(request)
    when = _when(arguments.expire_options(request))
    return Plan([Expire(check_key(request[1]), ttl_ms, expires_ms, when)], _count)


def _when(options: Sequence[bytes]) -> ExpireCondition:
    given = set(options)
    if given == {b"XX", b"LT"}:
        raise CommandError("ERR XX and LT together are not offered; nothing was done")
    # A key without an expiry lives for ever, so nothing is later: GT implies XX.
    order = (
        (b"GT", ExpireCondition.IF_LATER),
        (b"LT", ExpireCondition.IF_EARLIER),
        (b"XX", ExpireCondition.IF_HAS_EXPIRY),
        (b"NX", ExpireCondition.IF_NO_EXPIRY),
    )
    return next((when for option, when in order if option in given), ExpireCondition.ALWAYS)


def persist(_: Connection, __: Scope, request: Request) -> Plan:
    """PERSIST key"""
    return Plan([Expire(check_key(request[1]))], _count)


def _looking(tell_of: Callable[[Connection, Record | None], bytes]) -> Build:
    def tell(conn: Connection, results: Sequence[OperationResult]) -> bytes:
        return tell_of(conn, seen(results[0]))

    def build(_: Connection, __: Scope, request: Request) -> Plan:
        return _read([request[1]], tell)

    return build


def _read(names: Sequence[bytes], tell: Tell) -> Plan:
    return Plan([Read(check_key(key)) for key in names], tell, previous=True)


# What only a Raft keyspace does, for the table of commands.
RAFT_ONLY: Final[dict[str, Build]] = {
    "SETNX": _setnx,
    "MSETNX": _msetnx,
    "GETSET": _getset,
    "GETDEL": _getdel,
    "APPEND": _append,
    "SETRANGE": _setrange,
    "INCR": _incr,
    "DECR": _incr,
    "INCRBY": _incr,
    "DECRBY": _incr,
}

# What may stand between MULTI and EXEC there.
PLANS: Final[dict[str, Build]] = {
    **RAFT_ONLY,
    "GET": _get,
    "SET": set_,
    "SETEX": _setex,
    "PSETEX": _setex,
    "GETEX": getex,
    "MGET": _mget,
    "MSET": _mset,
    "STRLEN": _strlen,
    "GETRANGE": _getrange,
    "SUBSTR": _getrange,
    "DEL": _delete,
    "UNLINK": _delete,
    "EXISTS": _exists,
    "TOUCH": _exists,
    "EXPIRE": expire,
    "PEXPIRE": expire,
    "EXPIREAT": expire,
    "PEXPIREAT": expire,
    "PERSIST": persist,
    **{name: _looking(tell) for name, tell in TELLS.items()},
}
