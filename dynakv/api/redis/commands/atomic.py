"""Translation of Redis commands into operations that a Raft group applies atomically.

A `CommandPlan` holds the state machine operations of one command and a function that turns their
results into the reply. The same plan serves a command that runs alone (`atomic_handler`) and a
command between MULTI and EXEC, where `transactions.py` joins all plans into one atomic list of
operations.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from dynakv.api.redis.commands.key_info import KEY_INFO_REPLIES, KeyInfoReply, slice_value
from dynakv.api.redis.protocol import arguments, node_requests, replies
from dynakv.api.redis.protocol.arguments import check_key, check_value
from dynakv.api.redis.protocol.batching import KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import AsyncHandler, ClientState, needs_raft
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import INT64_MIN, OK, ONE, ZERO, CommandError, parse_integer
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
from dynakv.core.topology.failures import retryable_if_outdated
from dynakv.errors import ErrorKind, Failure

ReplyFormatter = Callable[[ClientState, Sequence[OperationResult]], bytes]


class CommandPlan(NamedTuple):
    """The operations that implement one command, and the function that builds its reply.

    `format_reply` receives one result for each operation. It is not called if any result is an
    `InvalidOperation`.
    """

    operations: Sequence[Operation]
    format_reply: ReplyFormatter
    previous: bool = False  # True if `format_reply` needs the keys' previous records


PlanBuilder = Callable[[ClientState, KeyspaceBatches, Request], CommandPlan]


def atomic_handler(build: PlanBuilder) -> AsyncHandler:
    """Return a command handler that runs the operations from `build` atomically.

    The handler rejects the command unless the selected keyspace is a Raft keyspace.
    """

    def start(
        conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot
    ) -> None:
        check_raft(conn, batches, request[0].decode(errors="replace").upper())
        run_plan(conn, batches, build(conn, batches, request), slot)

    return start


def check_raft(conn: ClientState, batches: KeyspaceBatches, operation: str) -> None:
    """Raise CommandError unless the keyspace uses Raft and no consistency level is selected.

    `operation` names the command in the error message.
    """
    if not conn.server.keyspaces.get(batches.keyspace).raft:
        if conn.server.node.may_have_old_layout():
            failure = Failure(ErrorKind.PRECONDITION, f"{operation} needs a Raft keyspace")
            raise replies.failure_error(retryable_if_outdated(failure, is_outdated=True))
        raise needs_raft(operation, batches.keyspace)
    if batches.level is not None:
        raise CommandError(
            f"ERR the Raft keyspace '{batches.keyspace}' has no consistency levels, because every"
            " command is linearizable; run DYNAKV.CONSISTENCY default first"
        )


def run_plan(
    conn: ClientState, batches: KeyspaceBatches, plan: CommandPlan, slot: ReplySlot
) -> None:
    """Run a command's operations atomically, and store its reply in `slot` when they finish.

    Raises:
        CommandError: The keys belong to more than one shard group.
    """
    operations = plan.operations
    conn.server.keyspaces.get(batches.keyspace).check_one_group(
        [operation.key for operation in operations]
    )

    def on_results(results: Sequence[OperationResult] | Failure) -> None:
        if isinstance(results, Failure):
            conn.set_reply(slot, replies.failure(results))
        else:
            conn.set_reply(slot, plan_reply(conn, plan, results))

    node_requests.execute(conn, batches, operations, on_results, previous=plan.previous)


def plan_reply(conn: ClientState, plan: CommandPlan, results: Sequence[OperationResult]) -> bytes:
    """Format a command's Redis reply from its results, or an error if one was invalid."""
    for result in results:
        if isinstance(result, InvalidOperation):
            return replies.error(f"ERR {result.reason}")
    return plan.format_reply(conn, results)


# --- replies ---------------------------------------------------------------------------------


def previous_record(result: OperationResult) -> Record | None:
    """Return the record that a key had before the operation, or that made its condition fail."""
    if isinstance(result, ConditionFailed):
        return result.current
    return result.previous if isinstance(result, Applied) else None


def _ok_reply(_: ClientState, __: Sequence[OperationResult]) -> bytes:
    return OK


def _number_reply(_: ClientState, results: Sequence[OperationResult]) -> bytes:
    result = results[-1]
    assert isinstance(result, Applied)
    return replies.integer(result.number)


def _condition_reply(_: ClientState, results: Sequence[OperationResult]) -> bytes:
    return ONE if all(isinstance(result, Applied) for result in results) else ZERO


def _count_reply(_: ClientState, results: Sequence[OperationResult]) -> bytes:
    return replies.integer(
        sum(isinstance(result, Applied) and result.took_effect for result in results)
    )


def _previous_value_reply(conn: ClientState, results: Sequence[OperationResult]) -> bytes:
    return _bulk_reply(conn, previous_record(results[0]))


def _values_reply(conn: ClientState, results: Sequence[OperationResult]) -> bytes:
    return replies.array([_bulk_reply(conn, previous_record(result)) for result in results])


def _bulk_reply(conn: ClientState, record: Record | None) -> bytes:
    return conn.null if record is None or record.value is None else replies.bulk(record.value)


# --- strings ---------------------------------------------------------------------------------


def put(
    conn: ClientState,
    batches: KeyspaceBatches,
    key: bytes,
    value: bytes,
    times_ms: tuple[int, int] = (0, 0),
    condition: IfAbsent | IfPresent | None = None,
) -> Put:
    """Validate a key and a value, and return the operation that writes them.

    `times_ms` is (ttl_ms, expiry_ms). If both are 0, the keyspace's default TTL applies.
    """
    check_key(key)
    check_value(conn, value)
    ttl_ms, expires_ms = times_ms
    if not ttl_ms and not expires_ms:
        ttl_ms = _default_ttl_ms(conn, batches)
    return Put(key, value, ttl_ms, expires_ms, condition)


def _default_ttl_ms(conn: ClientState, batches: KeyspaceBatches) -> int:
    return conn.server.keyspaces.get(batches.keyspace).default_ttl_ms


def set_(conn: ClientState, batches: KeyspaceBatches, request: Request) -> CommandPlan:
    """Translate SET and its options into Raft operations and a reply formatter."""
    options = arguments.set_options(request)
    conditions: dict[bytes, IfAbsent | IfPresent] = {b"NX": IfAbsent(), b"XX": IfPresent()}
    condition = conditions.get(options.condition)
    expires_ms = KEEP_EXPIRY if options.keep_ttl else options.expires_ms
    times_ms = (options.ttl_ms, expires_ms)
    operation = put(conn, batches, request[1], request[2], times_ms, condition)
    if options.get:
        return CommandPlan([operation], _previous_value_reply, previous=True)

    def format_reply(conn: ClientState, results: Sequence[OperationResult]) -> bytes:
        return OK if isinstance(results[0], Applied) else conn.null

    return CommandPlan([operation], format_reply)


def _setex(conn: ClientState, batches: KeyspaceBatches, request: Request) -> CommandPlan:
    name = request[0].upper()
    unit = b"PX" if name == b"PSETEX" else b"EX"
    times_ms = arguments.parse_expiry_option(unit, request[2], name.decode().lower())
    return CommandPlan([put(conn, batches, request[1], request[3], times_ms)], _ok_reply)


def _setnx(conn: ClientState, batches: KeyspaceBatches, request: Request) -> CommandPlan:
    operation = put(conn, batches, request[1], request[2], condition=IfAbsent())
    return CommandPlan([operation], _condition_reply)


def _getset(conn: ClientState, batches: KeyspaceBatches, request: Request) -> CommandPlan:
    return CommandPlan(
        [put(conn, batches, request[1], request[2])], _previous_value_reply, previous=True
    )


def _mset(conn: ClientState, batches: KeyspaceBatches, request: Request) -> CommandPlan:
    return CommandPlan(
        [put(conn, batches, *pair) for pair in arguments.key_value_pairs("mset", request)],
        _ok_reply,
    )


def _msetnx(conn: ClientState, batches: KeyspaceBatches, request: Request) -> CommandPlan:
    # If a key is given twice, the later value wins. Writing both would fail the second condition.
    pairs = dict(arguments.key_value_pairs("msetnx", request))
    operations = [put(conn, batches, *pair, condition=IfAbsent()) for pair in pairs.items()]
    return CommandPlan(operations, _condition_reply)


def _getdel(_: ClientState, __: KeyspaceBatches, request: Request) -> CommandPlan:
    return CommandPlan([Delete(check_key(request[1]))], _previous_value_reply, previous=True)


def getex(_: ClientState, __: KeyspaceBatches, request: Request) -> CommandPlan:
    """Translate GETEX and its options into Raft operations and a reply formatter."""
    key = check_key(request[1])
    times_ms = arguments.getex_options(request)
    operation = Read(key) if times_ms is None else Expire(key, *times_ms)
    return CommandPlan([operation], _previous_value_reply, previous=True)


def _append(conn: ClientState, batches: KeyspaceBatches, request: Request) -> CommandPlan:
    suffix = check_value(conn, request[2])
    key, ttl_ms = check_key(request[1]), _default_ttl_ms(conn, batches)
    return CommandPlan([Append(key, suffix, ttl_ms)], _number_reply)


def _setrange(conn: ClientState, batches: KeyspaceBatches, request: Request) -> CommandPlan:
    offset = parse_integer(request[2])
    if offset < 0:
        raise CommandError("ERR offset is out of range")
    part = check_value(conn, request[3])
    key, ttl_ms = check_key(request[1]), _default_ttl_ms(conn, batches)
    return CommandPlan([Overwrite(key, offset, part, ttl_ms)], _number_reply)


def _incr(conn: ClientState, batches: KeyspaceBatches, request: Request) -> CommandPlan:
    name = request[0].upper()
    amount = parse_integer(request[2]) if len(request) > 2 else 1
    if name.startswith(b"DECR"):
        amount = -amount
    key = check_key(request[1])
    if amount == -INT64_MIN:  # DECRBY of the smallest int64, whose negation is too large
        raise CommandError("ERR decrement would overflow")
    return CommandPlan([Increment(key, amount, _default_ttl_ms(conn, batches))], _number_reply)


def _strlen(_: ClientState, __: KeyspaceBatches, request: Request) -> CommandPlan:
    def format_reply(_: ClientState, results: Sequence[OperationResult]) -> bytes:
        record = previous_record(results[0])
        return replies.integer(len(record.value or b"") if record is not None else 0)

    return _read_plan([request[1]], format_reply)


def _getrange(_: ClientState, __: KeyspaceBatches, request: Request) -> CommandPlan:
    start, end = parse_integer(request[2]), parse_integer(request[3])

    def format_reply(_: ClientState, results: Sequence[OperationResult]) -> bytes:
        record = previous_record(results[0])
        value = (record.value if record is not None else None) or b""
        return replies.bulk(slice_value(value, start, end))

    return _read_plan([request[1]], format_reply)


def _get(_: ClientState, __: KeyspaceBatches, request: Request) -> CommandPlan:
    return _read_plan([request[1]], _previous_value_reply)


def _mget(_: ClientState, __: KeyspaceBatches, request: Request) -> CommandPlan:
    return _read_plan(request[1:], _values_reply)


# --- keys ------------------------------------------------------------------------------------


def _delete(_: ClientState, __: KeyspaceBatches, request: Request) -> CommandPlan:
    return CommandPlan([Delete(check_key(key)) for key in request[1:]], _count_reply)


def _exists(_: ClientState, __: KeyspaceBatches, request: Request) -> CommandPlan:
    return CommandPlan([Read(check_key(key)) for key in request[1:]], _count_reply)


def expire(_: ClientState, __: KeyspaceBatches, request: Request) -> CommandPlan:
    """Translate EXPIRE, PEXPIRE, EXPIREAT or PEXPIREAT into a Raft operation and its reply."""
    condition = _expire_condition(arguments.expire_options(request))
    ttl_ms, expires_ms = arguments.expire_times(request)
    return CommandPlan([Expire(check_key(request[1]), ttl_ms, expires_ms, condition)], _count_reply)


def _expire_condition(options: Sequence[bytes]) -> ExpireCondition:
    given = set(options)
    if given == {b"XX", b"LT"}:
        return ExpireCondition.IF_HAS_EXPIRY_AND_EARLIER
    # A key without an expiry counts as expiring infinitely late, so GT implies XX.
    order = (
        (b"GT", ExpireCondition.IF_LATER),
        (b"LT", ExpireCondition.IF_EARLIER),
        (b"XX", ExpireCondition.IF_HAS_EXPIRY),
        (b"NX", ExpireCondition.IF_NO_EXPIRY),
    )
    return next(
        (condition for option, condition in order if option in given), ExpireCondition.ALWAYS
    )


def persist(_: ClientState, __: KeyspaceBatches, request: Request) -> CommandPlan:
    """Translate PERSIST into a Raft operation and a reply formatter."""
    return CommandPlan([Expire(check_key(request[1]))], _count_reply)


def _key_info_builder(format_record: KeyInfoReply) -> PlanBuilder:
    def format_reply(conn: ClientState, results: Sequence[OperationResult]) -> bytes:
        return format_record(conn, previous_record(results[0]))

    def build(_: ClientState, __: KeyspaceBatches, request: Request) -> CommandPlan:
        return _read_plan([request[1]], format_reply)

    return build


def _read_plan(keys: Sequence[bytes], format_reply: ReplyFormatter) -> CommandPlan:
    return CommandPlan([Read(check_key(key)) for key in keys], format_reply, previous=True)


# The string commands that work only in Raft keyspaces. `strings.py` adds them to the table.
RAFT_ONLY: Final[dict[str, PlanBuilder]] = {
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

# The commands with keys that are allowed between MULTI and EXEC in a Raft keyspace.
PLANS: Final[dict[str, PlanBuilder]] = {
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
    **{name: _key_info_builder(format_reply) for name, format_reply in KEY_INFO_REPLIES.items()},
}
