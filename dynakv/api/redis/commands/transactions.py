"""WATCH, MULTI and EXEC in a Raft keyspace: everything queued is one batch of one shard group.

What was watched stands before it as conditions, so EXEC takes place only if nothing changed since.

A command that cannot be done (SET NX where there is a value, INCR of a word) does not hold up the
others in Redis; a batch takes place as a whole or not at all. So a batch that failed by such a
command is sent again with reads in its place, which hold to what made it fail. (An operation that
is wrong for the value is replaced by a read without a condition: its error is that of a moment
before.) EXPIRE and PERSIST leave the stamp of a value alone, so WATCH does not see them.
"""

from collections.abc import Sequence
from typing import Final

from dynakv import limits
from dynakv.api.redis.commands import atomic
from dynakv.api.redis.commands.atomic import Plan
from dynakv.api.redis.protocol import node_requests, replies
from dynakv.api.redis.protocol.arguments import check_key
from dynakv.api.redis.protocol.batching import Scope, Slot
from dynakv.api.redis.protocol.command import Command, Kind, Queued
from dynakv.api.redis.protocol.connection import Connection
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import OK, CommandError
from dynakv.core.statemachine.commands import (
    Applied,
    Condition,
    ConditionFailed,
    IfAbsent,
    IfPresent,
    InvalidOperation,
    Operation,
    OperationResult,
    Read,
)
from dynakv.errors import Failure

NULL_ARRAYS: Final = {2: b"*-1\r\n", 3: b"_\r\n"}
WATCHED_ELSEWHERE: Final = "EXECABORT Transaction discarded: keys of another keyspace are watched"
_ELSEWHERE: Final = frozenset({"SELECT", "DYNAKV.CONSISTENCY"})  # they would change the keyspace


class Transaction(list[bytes]):
    """What EXEC runs: as a request its words are the keys, so that it waits for what it must."""

    def __init__(
        self, requests: Sequence[Request], watched: dict[bytes, Condition], keys: Sequence[bytes]
    ) -> None:
        """Keep what was queued, and the conditions of what was watched."""
        super().__init__([b"EXEC", *watched, *keys])
        self.requests = requests
        self.watched = watched


def watch(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """WATCH key [key ...]"""
    if conn.queued is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    atomic.check_raft(conn, scope, "WATCH")
    keys = list(map(check_key, request[1:]))
    watched = conn.watched
    if watched.elsewhere(scope.keyspace):
        raise CommandError(
            f"ERR keys of keyspace '{watched.keyspace}' are watched: a transaction lies in one"
            " keyspace; UNWATCH first"
        )

    def found(result: node_requests.Records | Failure) -> None:
        if isinstance(result, Failure):
            conn.fill(slot, replies.failure(result))
        else:
            watched.add(scope.keyspace, keys, result)
            conn.fill(slot, OK)

    node_requests.read(conn.turn, scope, keys, found)


def begin(conn: Connection, queued: Queued) -> None:
    """Run what EXEC found queued; its reply follows in a slot of its own.

    Raises CommandError where it cannot be one batch.
    """
    is_elsewhere = conn.watched.elsewhere(conn.scope.keyspace)
    watched = conn.watched.take()
    atomic.check_raft(conn, conn.scope, "EXEC")
    if is_elsewhere:
        raise CommandError(WATCHED_ELSEWHERE)
    keys: list[bytes] = []
    for request in queued.requests:
        command = conn.door.find(request[0])
        assert command is not None  # it was looked up before it was queued
        if command.name in _ELSEWHERE or not (
            command.name in atomic.PLANS or command.kind is Kind.LOCAL
        ):
            raise CommandError(
                f"EXECABORT Transaction discarded: in a Raft keyspace {command.name} cannot be part"
                " of one"
            )
        keys.extend(command.keys(request))
    conn.keyed(_EXEC, Transaction(queued.requests, watched, keys), queued.held_bytes)


def _run(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    assert isinstance(request, Transaction)
    parts = [_part(conn, scope, queued) for queued in request.requests]
    _Running(conn, scope, slot, request.watched, parts).send()


def _part(conn: Connection, scope: Scope, request: Request) -> Plan:
    """Return the plan of a queued command; of one that is wrong in itself only the complaint."""
    command = conn.door.find(request[0])
    assert command is not None
    try:
        build = atomic.PLANS.get(command.name)
        if build is not None:
            return build(conn, scope, request)
        assert command.local is not None
        reply = command.local(conn, request)
    except CommandError as error:
        conn.door.errors += 1
        reply = replies.error(str(error))
    return _saying(reply)


def _saying(reply: bytes, operations: Sequence[Operation] = ()) -> Plan:
    return Plan(operations, lambda _, __: reply)


class _Running:
    """A transaction on its way."""

    def __init__(
        self,
        conn: Connection,
        scope: Scope,
        slot: Slot,
        watched: dict[bytes, Condition],
        parts: Sequence[Plan],
    ) -> None:
        """Check that it is one batch. Raises CommandError."""
        self._conn = conn
        self._scope = scope
        self._slot = slot
        self._guards = [Read(key, condition) for key, condition in watched.items()]
        self._wanted = list(parts)
        self._sent = list(parts)  # with reads in place of what could not be done
        self._attempts = 0
        operations = self._operations()
        conn.door.modes.of(scope.keyspace).check_one_group([one.key for one in operations])
        if len(operations) > limits.REQUEST_KEYS_MAX:
            raise CommandError(
                f"ERR a transaction changes or reads {len(operations)} keys: in a Raft keyspace at"
                f" most {limits.REQUEST_KEYS_MAX} are allowed"
            )

    def _operations(self) -> list[Operation]:
        return [*self._guards, *(one for plan in self._sent for one in plan.operations)]

    def send(self) -> None:
        """Send the batch; where there is nothing to be done in the keyspace, answer."""
        operations = self._operations()
        if operations:
            self._attempts += 1
            # What is shown counts as size of the batch; conditions show what is in their way.
            shown = any(plan.previous or _conditional(plan) for plan in self._sent)
            node_requests.execute(self._scope, operations, self._answered, previous=shown)
        else:
            self._end(replies.array([plan.tell(self._conn, ()) for plan in self._sent]))

    def _answered(self, results: Sequence[OperationResult] | Failure) -> None:
        if isinstance(results, Failure):
            self._end(replies.failure(results))
            return
        count = len(self._guards)
        if any(isinstance(result, ConditionFailed) for result in results[:count]):
            self._end(NULL_ARRAYS[self._conn.protocol])
            return
        refused = next(
            (r for r in results if isinstance(r, InvalidOperation) and r.whole_batch), None
        )
        if refused is not None:
            self._end(replies.error(f"ERR nothing was done: {refused.reason}"))
            return
        parts: list[Sequence[OperationResult]] = []
        for plan in self._sent:
            parts.append(results[count : count + len(plan.operations)])
            count += len(plan.operations)
        if all(isinstance(result, Applied) for result in results):
            tell = atomic.told
            pairs = zip(self._sent, parts, strict=True)
            self._end(replies.array([tell(self._conn, plan, part) for plan, part in pairs]))
        elif self._attempts < limits.RESP_ATOMIC_ATTEMPTS_MAX:
            # What follows an MSETNX that one key fails has seen its other values: so nothing counts
            # as wrong before all conditions hold.
            failure = (
                ConditionFailed
                if any(isinstance(result, ConditionFailed) for result in results)
                else InvalidOperation
            )
            self._sent = [
                self._instead(i, part) if any(isinstance(one, failure) for one in part) else plan
                for i, (plan, part) in enumerate(zip(self._sent, parts, strict=True))
            ]
            self.send()
        else:
            self._end(replies.error(replies.CHANGED_TOO_OFTEN))

    def _instead(self, i: int, results: Sequence[OperationResult]) -> Plan:
        """Return what stands for a command that could not be done."""
        wanted = self._wanted[i]
        if self._sent[i] is not wanted:
            return wanted  # what was in its way is gone
        if any(isinstance(result, InvalidOperation) for result in results):
            reply = atomic.told(self._conn, wanted, results)
            return _saying(reply, [Read(one.key) for one in wanted.operations])
        return _unmet(wanted, results)

    def _end(self, reply: bytes) -> None:
        self._conn.fill(self._slot, reply)


def _conditional(plan: Plan) -> bool:
    return any(getattr(operation, "condition", None) is not None for operation in plan.operations)


def _unmet(wanted: Plan, results: Sequence[OperationResult]) -> Plan:
    """Return reads that hold to what a command's conditions found, and say what it would."""
    reads = [
        Read(operation.key, _opposite(result))
        for operation, result in zip(wanted.operations, results, strict=True)
    ]

    def tell(conn: Connection, found: Sequence[OperationResult]) -> bytes:
        seen = [
            ConditionFailed(atomic.seen(now)) if isinstance(before, ConditionFailed) else now
            for before, now in zip(results, found, strict=True)
        ]
        return wanted.tell(conn, seen)

    return Plan(reads, tell, previous=True)


def _opposite(result: OperationResult) -> Condition | None:
    if not isinstance(result, ConditionFailed):
        return None
    return IfAbsent() if result.current is None else IfPresent()


_EXEC: Final = Command(
    "EXEC",
    -1,
    "transactions",
    "the batch of a transaction",
    Kind.KEYED,
    start=_run,
    writes=True,
    first=1,
    last=-1,
    step=1,
)
