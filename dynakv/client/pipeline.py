"""What pipelines and transactions are: things to do, written down, then done once and together.

Each has a class for each client; what is written down, and when it runs, is the same for both.

Pipelines: requests in the order in which they were written down, in one message.

The node keeps the order wherever it can be seen, within one message. So a request that has to be
tried again takes with it all later ones of its key that a repetition does no harm: reads, and
writes under the stamps they have. What a repetition would bring behind a later write of its key
ends instead: a read, since it would see that write, and in Raft keyspaces a write, since a repeated
one is not done anew there.

Where the answers do not fit into a message all of it was done. What was read is then read again, in
smaller messages.

The pipelines that users fill: requests of any kind, run in order in one message.

Transactions: operations on keys of one shard group that take place together, or not at all.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from datetime import datetime, timedelta
from functools import partial
from types import TracebackType
from typing import Any, ClassVar, Generic, Self, TypeVar

from dynakv.client import arguments, codec, retry, settings
from dynakv.client.dispatcher import STAMPED, Core
from dynakv.client.operation import Kind, Op, Terms, no_room
from dynakv.client.results import BatchError, Entry, Stamp, Written
from dynakv.client.retry import Cause, Next, Trouble
from dynakv.client.session import mono_ms
from dynakv.errors import DynaKVError, UnknownOutcomeError, UsageError
from dynakv.v1 import kvstore_pb2 as pb

T = TypeVar("T")


class Later(Generic[T]):
    """A result that is there once its pipeline or transaction has run."""

    __slots__ = ("_outcome", "_what")

    def __init__(self, what: str) -> None:
        """Begin without a result; `what` names the thing that has to run."""
        self._what = what
        self._outcome: Any = None

    def settle(self, outcome: object) -> None:
        """Set the result or the DynaKVError; for whoever runs it."""
        self._outcome = (outcome,)

    def result(self) -> T:
        """Return the result or raise the error. Raises UsageError before it has run."""
        if self._outcome is None:
            raise UsageError(f"the {self._what} of this result has not been run yet")
        (outcome,) = self._outcome
        if isinstance(outcome, DynaKVError):
            raise outcome
        found: T = outcome
        return found


class Deferred:
    """Runs once; every result of it has a `Later`."""

    WHAT: ClassVar[str]  # it is, to users

    def __init__(self) -> None:
        """Begin empty."""
        self._laters: list[Later[Any]] = []
        self._bytes = 0
        self._is_run = False

    def __len__(self) -> int:
        return len(self._laters)

    async def run(self) -> list[Any]:
        """Run all of it and return the results, in order. Raises DynaKVError."""
        self._refuse_if_run()
        self._is_run = True
        # What is read while it runs, and for good where it is cancelled.
        self._settle(
            UnknownOutcomeError(f"the {self.WHAT} was not brought to its end; it may have happened")
        )
        try:
            outcomes = await self._outcomes() if self._laters else []
        except DynaKVError as error:
            self._settle(error)
            raise
        for later, outcome in zip(self._laters, outcomes, strict=True):
            later.settle(outcome)
        return outcomes

    def _settle(self, error: DynaKVError) -> None:
        for later in self._laters:
            later.settle(error)

    async def _outcomes(self) -> list[Any]:
        """Do it; return a result, or what went wrong, for each `Later`."""
        raise NotImplementedError

    def _later(self, size_bytes: int) -> Later[Any]:
        """Make room for a request that carries so many bytes. Raises UsageError beyond a limit."""
        self._refuse_if_run()
        if len(self._laters) >= settings.PIPELINE_KEYS_MAX:
            raise UsageError(
                f"the {self.WHAT} has {len(self._laters)} requests: must have at most "
                f"{settings.PIPELINE_KEYS_MAX}; begin another one for the rest"
            )
        size_bytes += self._bytes
        if size_bytes > settings.PIPELINE_BYTES_MAX:
            raise UsageError(
                f"the values of the {self.WHAT} have {size_bytes} bytes: must have at most "
                f"{settings.PIPELINE_BYTES_MAX}; begin another one for the rest"
            )
        self._bytes = size_bytes
        later: Later[Any] = Later(self.WHAT)
        self._laters.append(later)
        return later

    def _refuse_if_run(self) -> None:
        if self._is_run:
            raise UsageError(f"this {self.WHAT} has been run: begin a new one")


class AsyncBlock(Deferred):
    """Runs when its `async with` block is left."""

    async def __aenter__(self) -> Self:
        """Return it, to be filled."""
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Run it, unless it was run already or the block raised."""
        if kind is None and not self._is_run:
            await self.run()


class Block(Deferred):
    """Runs when its `with` block is left."""

    def execute(self) -> list[Any]:
        """Run it and return the results, in order."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        """Return it, to be filled."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Run it, unless it was run already or the block raised."""
        if kind is None and not self._is_run:
            self.execute()


async def run(core: Core, ops: Sequence[Op]) -> None:
    """Bring requests of equal terms and deadlines, admitted by `core`, each to its end."""
    pending = list(ops)
    try:
        while pending:
            pending = await _attempt(core, pending)
    finally:
        for op in pending:  # not empty only where the caller was cancelled
            core.abandon(op)


async def _attempt(core: Core, pending: list[Op]) -> list[Op]:
    """Make one attempt and wait if another one is due; return what it is due for."""
    most = min((op.batch_max for op in pending if op.batch_max), default=len(pending))
    ready = await _identified(core, pending[:most])
    if not ready:
        for op in pending:
            closed = retry.closed_error(op, is_sent=False)
            core.fail(op, closed if core.is_closed else no_room())
        return []
    pending, rest = pending[:ready], pending[ready:]
    session = core.session
    now_ms = mono_ms()
    first = pending[0]
    avoided = max((op.avoids for op in pending), key=len)
    endpoint = session.router.choose(first.terms.keyspace, first.key, avoided, now_ms)
    attempt_ms = max(retry.cut_ms(first.deadline_ms - now_ms, first.attempt_ms), 1)
    steps = codec.steps_of(pending)
    request = codec.request_of(steps, session.clock.writer)
    reply = await session.channels.pipeline(endpoint, request, attempt_ms)
    if isinstance(reply, Trouble):
        answers: list[object] = [reply] * len(pending)
        session.note(endpoint, reply, mono_ms())
    else:
        session.hear(reply.hlc, mono_ms())
        core.learn_leaders(steps, reply)
        answers = codec.answers_of(endpoint, steps, reply)[1]
        for answer in answers:
            if isinstance(answer, Trouble):
                session.note(endpoint, answer, mono_ms())
    again, wait_ms, stale = _sort(core, pending, answers, endpoint)
    if stale:
        await session.refresh()
        for op in stale:
            core.restamp(op)
        again = [op for op in again if not op.done.done()]
    if again:
        await session.pause(wait_ms)
    return again + rest


async def _identified(core: Core, pending: Sequence[Op]) -> int:
    """Return how many of these can be sent now; 0: none before their deadline, or ever."""
    turn: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    _take_ids(core, pending, turn)
    try:
        async with asyncio.timeout(max(pending[0].deadline_ms - mono_ms(), 0) / 1000):
            return await turn
    except TimeoutError:  # who waits for its first id was never sent, nor was what follows it
        return 0


def _take_ids(core: Core, pending: Sequence[Op], turn: "asyncio.Future[int]") -> None:
    """Give ids to as many as there is room for, and tell `turn` how many that is.

    Only the first waits for room, and then takes along all that find some. The others do not wait:
    those before them, which are to be sent now, may be what they would wait for.
    """
    if turn.done():  # nobody waits for it any more
        return
    if core.is_closed:
        turn.set_result(0)
        return
    later = partial(_take_ids, core, pending, turn)
    for place, op in enumerate(pending):
        needs_id = op.kind is Kind.EXECUTE and not op.sequence
        if needs_id and not core.identify(op, None if place else later):
            if place:
                turn.set_result(place)
            return
    turn.set_result(len(pending))


def _sort(
    core: Core, pending: Sequence[Op], answers: Sequence[object], endpoint: str
) -> tuple[list[Op], int, list[Op]]:
    """End what has ended; return what goes on, after how many ms, and which need new stamps."""
    now_ms = mono_ms()
    again: list[Op] = []
    stale: list[Op] = []
    waits_ms = [0]
    open_keys: dict[bytes, Trouble] = {}  # of what goes on, and why it does
    answered = list(zip(pending, answers, strict=True))
    is_written = any(
        op.kind in STAMPED and not isinstance(answer, Trouble) for op, answer in answered
    )
    done_at, perhaps_done_at = _last_writes(answered)
    for place, (op, answer) in enumerate(answered):
        last_writes = perhaps_done_at if op.is_read else done_at
        is_late = last_writes.get(op.key, -1) > place
        if not isinstance(answer, Trouble):
            if op.key not in open_keys or not (op.is_read or op.time):
                core.succeed(op, answer)
            elif is_late:
                core.fail(op, retry.final_error(op, _too_late(open_keys[op.key])))
            else:
                op.is_maybe_done = not op.is_read
                again.append(op)
            continue
        is_as_read = answer.cause is Cause.TOO_LARGE and not is_late
        following = retry.take(op, answer, len(pending) if is_as_read else 1)
        if following is Next.SMALLER:
            open_keys[op.key] = answer
            again.append(op)
            continue
        # A new stamp above that of a later write which is done would undo that one.
        if following is Next.RESTAMPED and not is_written:
            stale.append(op)
        elif following is not Next.AGAIN or is_late:
            op.attempts += 1
            op.tried = (*op.tried, endpoint)
            why = _too_late(answer) if following is Next.AGAIN else answer
            core.fail(op, retry.final_error(op, why))
            continue
        wait_ms = core.wait_ms(op, answer, endpoint, now_ms)
        if wait_ms is None:
            core.fail(op, retry.final_error(op, answer))
        else:
            waits_ms.append(wait_ms)
            open_keys[op.key] = answer
            again.append(op)
    return again, max(waits_ms), [op for op in stale if op in again]


def _last_writes(
    answered: Iterable[tuple[Op, object]],
) -> tuple[dict[bytes, int], dict[bytes, int]]:
    """Return by key the place of the last Raft write that is done, and of any that may be."""
    done_at: dict[bytes, int] = {}
    perhaps_done_at: dict[bytes, int] = {}
    for place, (op, answer) in enumerate(answered):
        if op.is_read:
            continue
        if not isinstance(answer, Trouble):
            perhaps_done_at[op.key] = place
            if op.kind is Kind.EXECUTE:
                done_at[op.key] = place
        elif answer.cause.is_doubtful:
            perhaps_done_at[op.key] = place
    return done_at, perhaps_done_at


def _too_late(trouble: Trouble) -> Trouble:
    text = f"{trouble.text}; a later write of the key in the pipeline may be done, so no retry"
    return Trouble(trouble.cause, text)


Key = bytes | str


class Requests(Deferred):
    """What is written down before it runs; the same for both clients."""

    WHAT = "pipeline"

    def __init__(self, core: Core, terms: Terms, timeout_ms: int, attempt_ms: int) -> None:
        """Begin empty; all requests have the same terms and one deadline."""
        super().__init__()
        self._core = core
        self._terms = terms
        self._timeout_ms = timeout_ms
        self._attempt_ms = attempt_ms
        self._written: list[dict[str, Any]] = []

    def parameters(self) -> tuple[Core, Terms, int, int]:
        """Return what another pipeline like this one is made of."""
        return self._core, self._terms, self._timeout_ms, self._attempt_ms

    def get(self, key: Key) -> Later[bytes | None]:
        """Read a value; None where there is none."""
        return self._add(Kind.GET, key)

    def get_entry(self, key: Key) -> Later[Entry]:
        """Read value, stamp and deadline."""
        return self._add(Kind.GET, key, wants_entry=True)

    def put(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
    ) -> Later[Written]:
        """Write a key, as `put` of the client does."""
        ttl_ms, expires_at_ms = arguments.expiry(ttl, expires_at, keep_ttl=keep_ttl)
        raw = arguments.value(value)
        return self._add(
            Kind.PUT,
            key,
            value=raw,
            ttl_ms=ttl_ms,
            expires_at_ms=expires_at_ms,
            keep_ttl=keep_ttl,
        )

    def delete(self, key: Key) -> Later[Written]:
        """Delete a key."""
        return self._add(Kind.DELETE, key)

    def expire(
        self, key: Key, ttl: timedelta | None = None, *, expires_at: datetime | None = None
    ) -> Later[bool]:
        """Set the deadline of an existing key; False where it is absent."""
        ttl_ms, expires_at_ms = arguments.needed_expiry(ttl, expires_at)
        return self._add(Kind.EXPIRE, key, ttl_ms=ttl_ms, expires_at_ms=expires_at_ms)

    def persist(self, key: Key) -> Later[bool]:
        """Take the deadline off an existing key; False where it is absent."""
        return self._add(Kind.PERSIST, key)

    def _add(self, kind: Kind, key: Key, **fields: Any) -> Later[Any]:
        raw = arguments.key(key)
        later = self._later(len(fields.get("value", b"")))
        self._written.append({"kind": kind, "key": raw, **fields})
        return later

    async def run(self) -> list[Any]:
        """Run all of it and return the results, in order.

        Raises BatchError where some failed, and DynaKVError where all did before they were sent.
        """
        outcomes = await super().run()
        if any(isinstance(outcome, DynaKVError) for outcome in outcomes):
            raise BatchError(outcomes)
        return outcomes

    async def _outcomes(self) -> list[Any]:
        core = self._core
        loop = core.attach()
        deadline_ms = mono_ms() + self._timeout_ms
        await core.session.ready(self._terms.keyspace, deadline_ms)
        ops = [
            _op(fields, self._terms, loop.create_future(), deadline_ms, self._attempt_ms)
            for fields in self._written
        ]
        core.admit_all(ops)
        await run(core, ops)
        return [op.done.exception() or op.done.result() for op in ops]


def _op(
    fields: dict[str, Any],
    terms: Terms,
    done: "asyncio.Future[Any]",
    deadline_ms: int,
    attempt_ms: int,
) -> Op:
    rest = dict(fields)
    op = Op(rest.pop("kind"), rest.pop("key"), terms, done, deadline_ms, attempt_ms)
    for name, given in rest.items():
        setattr(op, name, given)
    return op


class AsyncPipeline(AsyncBlock, Requests):
    """A pipeline of an AsyncClient; leaving its `async with` block runs it."""

    async def execute(self) -> list[Any]:
        """Run it and return the results, in order. Raises BatchError where some failed."""
        return await self.run()


class Pipeline(Block, Requests):
    """A pipeline of a Client; leaving its `with` block runs it."""

    def __init__(self, requests_of: AsyncPipeline, wait: Callable[[Any], Any]) -> None:
        """Run what `requests_of` would, with `wait` to wait for it."""
        super().__init__(*requests_of.parameters())
        self._wait = wait

    def execute(self) -> list[Any]:
        """Run it and return the results, in order. Raises BatchError where some failed."""
        results: list[Any] = self._wait(self.run())
        return results


# Runs operations: (operations, shape, keyspace, timeout, previous=) -> results.
Run = Callable[..., Awaitable[Any]]


class Operations(Deferred):
    """What is written down before it runs; the same for both clients."""

    WHAT = "transaction"

    def __init__(self, run: Run, keyspace: str, timeout: float | timedelta | None) -> None:
        """Begin empty; `run` takes it to the cluster."""
        super().__init__()
        self._send = run
        self._keyspace = keyspace
        self._timeout = timeout
        self._operations: list[pb.Operation] = []
        self._shapes: list[Callable[[pb.OperationResult], Any]] = []

    def parameters(self) -> tuple[Run, str, float | timedelta | None]:
        """Return what another transaction like this one is made of."""
        return self._send, self._keyspace, self._timeout

    def get(self, key: Key) -> Later[bytes | None]:
        """Read a value as the transaction finds it; None where there is none."""
        return self._add(key, pb.Operation(read=pb.ReadOperation()), codec.value)

    def get_entry(self, key: Key) -> Later[Entry]:
        """Read value, stamp and deadline."""
        shape = partial(codec.entry, arguments.key(key))
        return self._add(key, pb.Operation(read=pb.ReadOperation()), shape)

    def check(self, key: Key, expected: bytes | str | Stamp | None) -> None:
        """Hold the transaction to a key's value or stamp, or (None) to its having no value."""
        condition = codec.condition(arguments.expected(expected))
        operation = pb.Operation(read=pb.ReadOperation(), condition=condition)
        self._add(key, operation, codec.nothing)

    def put(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
    ) -> Later[Written]:
        """Write a key, as `put` of the client does; the result shows what was there before."""
        ttl_ms, expires_at_ms = arguments.expiry(ttl, expires_at, keep_ttl=keep_ttl)
        put = pb.PutOperation(
            value=arguments.value(value),
            ttl_ms=ttl_ms,
            expires_at_ms=expires_at_ms,
            keep_ttl=keep_ttl,
        )
        shape = partial(codec.written, arguments.key(key), previous=True)
        return self._add(key, pb.Operation(put=put), shape)

    def delete(self, key: Key) -> Later[Written]:
        """Delete a key; the result shows what was there before."""
        shape = partial(codec.written, arguments.key(key), previous=True)
        return self._add(key, pb.Operation(delete=pb.DeleteOperation()), shape)

    def append(self, key: Key, suffix: bytes | str) -> Later[int]:
        """Put bytes behind a value; the result is its new length."""
        operation = pb.Operation(append=arguments.value(suffix, "suffix"))
        return self._add(key, operation, codec.number)

    def increment(self, key: Key, amount: int = 1) -> Later[int]:
        """Add to a number in decimal digits; the result is what it came to."""
        operation = pb.Operation(increment=arguments.amount(amount))
        return self._add(key, operation, codec.number)

    def expire(
        self, key: Key, ttl: timedelta | None = None, *, expires_at: datetime | None = None
    ) -> Later[bool]:
        """Set the deadline of an existing key; False where it is absent."""
        ttl_ms, expires_at_ms = arguments.needed_expiry(ttl, expires_at)
        expire = pb.ExpireOperation(ttl_ms=ttl_ms, expires_at_ms=expires_at_ms)
        return self._add(key, pb.Operation(expire=expire), codec.applied)

    def persist(self, key: Key) -> Later[bool]:
        """Take the deadline off a key; False where it has none."""
        return self._add(key, pb.Operation(expire=pb.ExpireOperation()), codec.applied)

    def _add(
        self, key: Key, operation: pb.Operation, shape: Callable[[pb.OperationResult], Any]
    ) -> Later[Any]:
        operation.key = arguments.key(key)
        carried = (operation.put.value, operation.append, operation.condition.value)
        later = self._later(sum(map(len, carried)))  # as the node counts them
        self._operations.append(operation)
        self._shapes.append(shape)
        return later

    async def _outcomes(self) -> list[Any]:
        keys = [operation.key for operation in self._operations]
        shape = codec.all_of(keys, self._shapes)
        results: list[Any] = await self._send(
            self._operations, shape, self._keyspace, self._timeout, previous=True
        )
        return results


class AsyncTransaction(AsyncBlock, Operations):
    """A transaction of an AsyncClient; leaving its `async with` block runs it."""

    async def execute(self) -> list[Any]:
        """Run it and return the results, in order. Raises ConditionError."""
        return await self.run()


class Transaction(Block, Operations):
    """A transaction of a Client; leaving its `with` block runs it."""

    def __init__(self, operations_of: AsyncTransaction, wait: Callable[[Any], Any]) -> None:
        """Run what `operations_of` would, with `wait` to wait for it."""
        super().__init__(*operations_of.parameters())
        self._wait = wait

    def execute(self) -> list[Any]:
        """Run it and return the results, in order. Raises ConditionError."""
        results: list[Any] = self._wait(self.run())
        return results
