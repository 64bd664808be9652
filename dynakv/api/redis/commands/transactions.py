"""WATCH and EXEC in a Raft keyspace, where a transaction is applied atomically.

The operations of all queued commands are joined into one list for one shard group. The list starts
with a conditional read of each watched key, so the transaction is applied only if those keys are
unchanged. A key with a value must still have the same versions of its value and its expiry. An
absent key must still have the marker that WATCH stored for it (the operation `Watch`).

In Redis, a command that fails inside a transaction (SET NX of an existing key, INCR of a
non-number) does not stop the other commands. The shard group, however, applies either all
operations or none. If such a command makes the list fail, the list is therefore sent again with
reads in place of that command. The reads check that the reason for the failure still holds. The
exception is an operation that was invalid for the stored value. It is replaced by an unconditional
read, so its error describes the value at the previous attempt.

A transaction that contains a script runs in `scripting.py` instead.
"""

from collections.abc import Sequence
from typing import Final

from dynakv import limits
from dynakv.api.redis.commands import atomic, scripting
from dynakv.api.redis.commands.atomic import CommandPlan
from dynakv.api.redis.protocol import node_requests, replies
from dynakv.api.redis.protocol.arguments import check_key
from dynakv.api.redis.protocol.batching import KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import ClientState, Command, CommandKind, QueuedCommands
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import OK, CommandError
from dynakv.core.statemachine.commands import (
    Applied,
    Condition,
    ConditionFailed,
    IfAbsent,
    IfPresent,
    IfStillAbsent,
    InvalidOperation,
    Operation,
    OperationResult,
    Read,
    Watch,
    if_unchanged,
)
from dynakv.errors import ErrorKind, Failure

WATCHED_IN_OTHER_KEYSPACE: Final = (
    "EXECABORT Transaction discarded: keys of another keyspace are watched"
)
# Not allowed in a transaction, because they would change its keyspace or consistency level.
_FORBIDDEN: Final = frozenset({"SELECT", "DYNAKV.CONSISTENCY"})


class Transaction(list[bytes]):
    """A transaction in the form of a request whose arguments are all the keys that it uses.

    This form lets the connection order the transaction against other commands like any other write.
    """

    def __init__(
        self, requests: Sequence[Request], watched: dict[bytes, Condition], keys: Sequence[bytes]
    ) -> None:
        """Store the queued requests and the conditions of the watched keys."""
        super().__init__([b"EXEC", *watched, *keys])
        self.requests = requests
        self.watched = watched


def watch(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `WATCH key [key ...]`, which reads the keys and records their current versions."""
    if conn.queued is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    atomic.check_raft(conn, batches, "WATCH")
    keys = list(dict.fromkeys(map(check_key, request[1:])))
    watched = conn.watched
    if watched.in_other_keyspace(batches.keyspace):
        raise CommandError(
            f"ERR keys of keyspace '{watched.keyspace}' are watched, and a transaction cannot span"
            " keyspaces; run UNWATCH first"
        )
    if new_keys := [key for key in keys if key not in watched.conditions]:
        _watch_keys(conn, batches, new_keys, slot)
    else:
        conn.set_reply(slot, OK)


def _watch_keys(
    conn: ClientState, batches: KeyspaceBatches, keys: Sequence[bytes], slot: ReplySlot
) -> None:
    """Read the keys, store a marker for each absent one, and record their conditions."""
    conditions: dict[bytes, Condition] = {}
    absent: list[bytes] = []

    def on_read(result: node_requests.Records | Failure) -> None:
        if isinstance(result, Failure):
            conn.set_reply(slot, replies.failure(result))
            return
        for key, record in zip(keys, result, strict=True):
            if record is None:
                absent.append(key)
            else:
                conditions[key] = if_unchanged(record)
        if absent:
            node_requests.execute_each(conn, batches, list(map(Watch, absent)), on_marked)
        else:
            on_marked([])

    def on_marked(results: list[tuple[OperationResult, ...]] | Failure) -> None:
        if isinstance(results, Failure):
            # A marker has no effect on the data, so it is safe to repeat the command.
            kind = ErrorKind.UNAVAILABLE if results.kind is ErrorKind.UNKNOWN else results.kind
            conn.set_reply(slot, replies.failure(Failure(kind, results.reason)))
            return
        # If a key was created since the read, it has no marker, and its condition fails.
        for key, (result,) in zip(absent, results, strict=True):
            assert isinstance(result, Applied)
            conditions[key] = IfStillAbsent(result.time)
        conn.watched.add(batches.keyspace, conditions)
        conn.set_reply(slot, OK)

    node_requests.read(conn, batches, keys, on_read, values=False)


def begin(conn: ClientState, queued: QueuedCommands) -> None:
    """Start to run the commands queued since MULTI as one atomic Raft transaction.

    The reply is delivered later, as if it were the reply to a separate command.

    Raises:
        CommandError: A command is not allowed in a transaction, keys of another keyspace are
            watched, or a consistency level is selected.
    """
    watches_other_keyspace = conn.watched.in_other_keyspace(conn.batches.keyspace)
    watched = conn.watched.take()
    atomic.check_raft(conn, conn.batches, "EXEC")
    if watches_other_keyspace:
        raise CommandError(WATCHED_IN_OTHER_KEYSPACE)
    keys: list[bytes] = []
    for request in queued.requests:
        command = conn.server.find_command(request[0])
        assert command is not None  # it was looked up before it was queued
        if command.name in _FORBIDDEN or not (
            command.name in atomic.PLANS or command.key_count_index or command.local is not None
        ):
            raise CommandError(
                f"EXECABORT Transaction discarded: in a Raft keyspace, {command.name} is not "
                "allowed inside a transaction"
            )
        # The user's rights may have changed since the command was queued.
        if conn.login is not None and (denial := conn.login.check(command, request)) is not None:
            raise replies.failure_error(denial)
        keys.extend(command.keys(request))
    conn.run_keyed(_EXEC, Transaction(queued.requests, watched, keys), queued.held_bytes)


def _run(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    assert isinstance(request, Transaction)
    steps = [_plan_for(conn, batches, queued) for queued in request.requests]
    command_plans = [step for step in steps if isinstance(step, CommandPlan)]
    if len(command_plans) == len(steps):
        _RunningTransaction(conn, batches, slot, request.watched, command_plans).send()
    else:
        watched = [Read(key, condition) for key, condition in request.watched.items()]
        scripting.run_transaction(conn, batches, slot, watched, steps)


def _plan_for(
    conn: ClientState, batches: KeyspaceBatches, request: Request
) -> CommandPlan | scripting.ScriptCall:
    """Translate a command that was queued in MULTI into Raft operations and a reply formatter.

    A command that needs no data, such as PING, is run at once. It gets no operations and a fixed
    reply, and so does an invalid command. A script is only validated.
    """
    command = conn.server.find_command(request[0])
    assert command is not None
    try:
        if command.key_count_index:
            return scripting.parse_call(conn, request)
        build = atomic.PLANS.get(command.name)
        if build is not None:
            return build(conn, batches, request)
        assert command.local is not None
        reply = command.local(conn, request)
    except CommandError as error:
        conn.server.count_rejection()
        reply = replies.error(str(error))
    return _fixed_reply_plan(reply)


def _fixed_reply_plan(reply: bytes, operations: Sequence[Operation] = ()) -> CommandPlan:
    return CommandPlan(operations, lambda _, __: reply)


class _RunningTransaction:
    """A transaction in progress, which is retried until it is applied or has failed."""

    def __init__(
        self,
        conn: ClientState,
        batches: KeyspaceBatches,
        slot: ReplySlot,
        watched: dict[bytes, Condition],
        command_plans: Sequence[CommandPlan],
    ) -> None:
        """Prepare the transaction. Raise CommandError if it is too large or spans Raft groups."""
        self._conn = conn
        self._batches = batches
        self._slot = slot
        self._guards = [Read(key, condition) for key, condition in watched.items()]
        self._original = list(command_plans)
        self._current = list(command_plans)  # the same, with failed commands replaced by reads
        self._attempts = 0
        operations = self._operations()
        conn.server.keyspaces.get(batches.keyspace).check_one_group(
            [operation.key for operation in operations]
        )
        if len(operations) > limits.api.REQUEST_KEYS_MAX:
            raise CommandError(
                f"ERR the transaction has {len(operations)} reads and writes, but in a Raft "
                f"keyspace at most {limits.api.REQUEST_KEYS_MAX} are allowed"
            )

    def _operations(self) -> list[Operation]:
        return [
            *self._guards,
            *(operation for plan in self._current for operation in plan.operations),
        ]

    def send(self) -> None:
        """Send the operations to the shard group, or reply immediately if there are none."""
        operations = self._operations()
        if operations:
            self._attempts += 1
            # Previous records count towards the size limit, so request them only if a reply needs
            # them or a condition may fail on them.
            needs_previous = any(plan.previous or _has_condition(plan) for plan in self._current)
            node_requests.execute(
                self._conn, self._batches, operations, self._handle_results, previous=needs_previous
            )
        else:
            self._finish(
                replies.array([plan.format_reply(self._conn, ()) for plan in self._current])
            )

    def _handle_results(self, results: Sequence[OperationResult] | Failure) -> None:
        if isinstance(results, Failure):
            self._finish(replies.failure(results))
            return
        offset = len(self._guards)
        if any(isinstance(result, ConditionFailed) for result in results[:offset]):
            self._finish(replies.NULL_ARRAYS[self._conn.protocol])
            return
        rejection = next(
            (r for r in results if isinstance(r, InvalidOperation) and r.whole_batch), None
        )
        if rejection is not None:
            self._finish(replies.error(f"ERR nothing was done: {rejection.reason}"))
            return
        results_by_plan: list[Sequence[OperationResult]] = []
        for plan in self._current:
            results_by_plan.append(results[offset : offset + len(plan.operations)])
            offset += len(plan.operations)
        if all(isinstance(result, Applied) for result in results):
            pairs = zip(self._current, results_by_plan, strict=True)
            self._finish(replies.array([atomic.plan_reply(self._conn, *pair) for pair in pairs]))
        elif self._attempts < limits.redis.ATOMIC_ATTEMPTS_MAX:
            # If one key makes an MSETNX fail, the later operations have still seen its other
            # writes, and may be invalid only for that reason. So failed conditions are resolved
            # first, and invalid operations are replaced only after all conditions hold.
            failure = (
                ConditionFailed
                if any(isinstance(result, ConditionFailed) for result in results)
                else InvalidOperation
            )
            self._current = [
                self._replacement(i, plan_results)
                if any(isinstance(result, failure) for result in plan_results)
                else plan
                for i, (plan, plan_results) in enumerate(
                    zip(self._current, results_by_plan, strict=True)
                )
            ]
            self.send()
        else:
            self._finish(replies.error(replies.CHANGED_TOO_OFTEN))

    def _replacement(self, i: int, results: Sequence[OperationResult]) -> CommandPlan:
        """Return the operations to send for the failed command `i` when retrying the transaction.

        Normally these are reads, so that the other commands can succeed without it. If such reads
        are what failed, the original command is tried again.
        """
        original = self._original[i]
        if self._current[i] is not original:
            return original  # the reason for its failure is gone, so try the command again
        if any(isinstance(result, InvalidOperation) for result in results):
            reply = atomic.plan_reply(self._conn, original, results)
            return _fixed_reply_plan(
                reply, [Read(operation.key) for operation in original.operations]
            )
        return _failed_condition_plan(original, results)

    def _finish(self, reply: bytes) -> None:
        self._conn.set_reply(self._slot, reply)


def _has_condition(plan: CommandPlan) -> bool:
    return any(getattr(operation, "condition", None) is not None for operation in plan.operations)


def _failed_condition_plan(
    original: CommandPlan, results: Sequence[OperationResult]
) -> CommandPlan:
    """Return reads that stand in for a command, such as SET NX, whose condition failed.

    They let the rest of the transaction be retried without that command. The reads check that the
    condition would still fail, and the client gets the reply of the failed command.
    """
    reads = [
        Read(operation.key, _failure_condition(result))
        for operation, result in zip(original.operations, results, strict=True)
    ]

    def format_reply(conn: ClientState, read_results: Sequence[OperationResult]) -> bytes:
        combined = [
            ConditionFailed(atomic.previous_record(now))
            if isinstance(before, ConditionFailed)
            else now
            for before, now in zip(results, read_results, strict=True)
        ]
        return original.format_reply(conn, combined)

    return CommandPlan(reads, format_reply, previous=True)


def _failure_condition(result: OperationResult) -> Condition | None:
    if not isinstance(result, ConditionFailed):
        return None
    return IfAbsent() if result.current is None else IfPresent()


# An internal command that orders a `Transaction` like a write. It is not in the command table.
_EXEC: Final = Command(
    "EXEC",
    -1,
    "transactions",
    "Runs a transaction in a Raft keyspace.",
    CommandKind.KEYED,
    start=_run,
    writes=True,
    first_key=1,
    last_key=-1,
    key_step=1,
)
