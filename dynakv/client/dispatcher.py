"""Puts calls that are made at the same time into one message.

A lane collects the calls for one node that can share a message. Nagle's idea without its delay
(RFC 896): what comes while nothing is under way leaves at the end of the loop's turn; what comes
later waits until a message returns, a full one has gathered, or it has waited for LINGER_MS. So
messages grow exactly when the node or the network is the slower side. No I/O, no clock of its own.

The way of a request: stamp, lane, message, reply, and again where that is safe.

One core per client and event loop. Callers hand in an `Op` and wait for its future; there is no
task per key, only one per message. All decisions are in machines without I/O: where (`routing`),
when (`coalesce`), whether again (`retry`), under which stamp (`clock`) or id (`request_ids`).

Invariant: every op handed in ends in exactly one result or error, or its caller has gone away.
"""

import asyncio
import os
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple

from dynakv.client import channels, codec, retry, settings
from dynakv.client.operation import Kind, Op, RequestIds, Terms, no_room
from dynakv.client.retry import Cause, Next, Trouble
from dynakv.client.session import Session, mono_ms
from dynakv.client.settings import Settings
from dynakv.errors import DynaKVError, RefusedError, UsageError
from dynakv.v1 import kvstore_pb2 as pb


class LaneKey(NamedTuple):
    """What calls must have in common to share a message."""

    endpoint: str
    terms: Terms
    attempt_ms: int  # of this attempt
    reads: bool  # apart from writes, which wait for disks

    @property
    def shows_values(self) -> bool:
        """Whether answers may be large."""
        return self.reads or self.terms.previous


class Lane:
    """The queue of one kind of message to one node, and when it may leave."""

    __slots__ = (
        "_bytes",
        "_queue",
        "in_flight",
        "is_flushing",
        "is_lingering",
        "key",
        "keys_max",
        "partial_in_flight_max",
    )

    def __init__(
        self,
        key: LaneKey,
        keys_max: int = settings.BATCH_KEYS_MAX,
        partial_in_flight_max: int = settings.PARTIAL_IN_FLIGHT_MAX,
    ) -> None:
        """Begin empty. With `keys_max` 1 nothing is coalesced and nothing waits."""
        self.key = key
        self.keys_max = keys_max
        self.partial_in_flight_max = partial_in_flight_max
        self.in_flight = 0
        self.is_flushing = False  # the shell's: a flush is due at the end of this turn
        self.is_lingering = False  # the shell's: a flush is due when LINGER_MS have passed
        self._queue: deque[Op] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._queue)

    @property
    def is_idle(self) -> bool:
        """Whether nothing waits and nothing is under way."""
        return not self._queue and not self.in_flight

    def add(self, op: Op) -> None:
        """Append a call."""
        self._queue.append(op)
        self._bytes += op.size_bytes

    def take(self, keys_max: int, *, overdue: bool = False) -> list[Op]:
        """Return the calls of a message that is to leave now, oldest first; empty: wait.

        `keys_max` bounds this message besides the lane's own bound, `overdue` says that the oldest
        call has waited long enough. Who gets a message says `returned` when it is answered.
        """
        queue = self._queue
        if not queue or not self._may_leave(keys_max, overdue=overdue):
            return []
        most = min(self.keys_max, keys_max)
        batch: list[Op] = []
        size = 0
        while queue and len(batch) < most:
            op = queue[0]
            if op.batch_max:
                most = min(most, op.batch_max)
                if len(batch) >= most:
                    break
            if batch and size + op.size_bytes > settings.BATCH_BYTES_MAX:
                break
            size += op.size_bytes
            batch.append(queue.popleft())
        self._bytes -= size
        self.in_flight += 1
        return batch

    def _may_leave(self, keys_max: int, *, overdue: bool) -> bool:
        if self.keys_max == 1:
            return True
        if self.in_flight < self.partial_in_flight_max:
            return True
        most = min(self.keys_max, keys_max, self._queue[0].batch_max or keys_max)
        is_full = len(self._queue) >= most or self._bytes >= settings.BATCH_BYTES_MAX
        return (is_full or overdue) and self.in_flight < settings.IN_FLIGHT_MAX

    def returned(self) -> None:
        """Take note that a message was answered or failed."""
        assert self.in_flight > 0
        self.in_flight -= 1

    def drain(self) -> list[Op]:
        """Return all that waits and keep nothing of it."""
        waiting = list(self._queue)
        self._queue.clear()
        self._bytes = 0
        return waiting


class AnswerSize:
    """Guesses how many keys a message may be of, so that the answer stays within bounds.

    The largest values seen lately count: an answer that is too large is thrown away as a whole.
    """

    __slots__ = ("_value_bytes",)

    def __init__(self, first_keys: int = settings.BATCH_KEYS_MAX) -> None:
        """Expect values of which so many fit, until others are seen."""
        self._value_bytes = settings.ANSWER_BYTES_MAX / first_keys

    def saw(self, answer_bytes: int, keys: int) -> None:
        """Take note of an answer: up at once, down slowly."""
        mean = answer_bytes / max(keys, 1)
        if mean >= self._value_bytes:
            self._value_bytes = mean
        else:
            self._value_bytes += (mean - self._value_bytes) / 16

    def was_too_large(self, keys: int) -> None:
        """Take note that an answer for so many keys did not fit."""
        self.saw(2 * settings.ANSWER_BYTES_MAX, keys)

    def keys_max(self) -> int:
        """Return how many keys the next message may be of, at least 1."""
        return max(1, int(settings.ANSWER_BYTES_MAX / max(self._value_bytes, 1.0)))


STAMPED: Final = (Kind.PUT, Kind.DELETE)


class Core:
    """Carries out requests for one client, in the event loop it is used in."""

    def __init__(self, chosen: Settings, random: Random) -> None:
        """Prepare; the first call opens the session."""
        self.session = Session(chosen, random)
        self._router = self.session.router
        self._random = random
        self._keys_max = settings.BATCH_KEYS_MAX if chosen.coalesce else 1
        self._ids = RequestIds(random)
        self._lanes: dict[LaneKey, Lane] = {}
        self._answers = (AnswerSize(settings.SHOWN_KEYS_FIRST), AnswerSize())  # by `reads`
        self.unfinished_max = settings.OPERATIONS_MAX
        self.unfinished = 0  # requests counted in and not yet ended
        self._unanswered: set[Op] = set()  # between attempts or in a lane: `close` ends them
        self._loop: asyncio.AbstractEventLoop | None = None
        self._process = os.getpid()
        self.is_closed = False

    # --- in ----------------------------------------------------------------------------------

    def attach(self) -> asyncio.AbstractEventLoop:
        """Return the running loop, the same one at every call.

        Raises UsageError once the client is closed, in another loop than before and in a process
        where it cannot work.
        """
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            channels.check(self._process)
            if self._loop is not None:
                raise UsageError(
                    "this client belongs to another event loop: make one client per loop, "
                    "or use the synchronous Client, which has a loop of its own"
                )
            self._loop = loop
        if self.is_closed:
            raise UsageError("this client is closed; nothing was sent")
        return loop

    def submit(self, op: Op) -> None:
        """Begin a request; the session must be open. Raises RefusedError where nothing is begun."""
        self.admit(op)
        if op.kind is Kind.EXECUTE:
            self._begin(op)
        else:
            self._route(op, mono_ms())

    def admit(self, op: Op) -> None:
        """Count a request in and stamp it. Raises RefusedError where it cannot be begun.

        A write in a Raft keyspace becomes an EXECUTE, which gets an id from `identify`.
        """
        retry.check_time(op, mono_ms())
        if self.unfinished >= self.unfinished_max:
            raise RefusedError(
                f"this client has {self.unfinished} unfinished requests, the most it holds; "
                "nothing was sent"
            )
        if self._router.is_raft(op.terms.keyspace):
            codec.batched(op)
        elif op.kind in STAMPED and not op.time:
            self.stamp(op)
        op.is_counted = True
        self.unfinished += 1

    def admit_all(self, ops: Sequence[Op]) -> None:
        """Admit all of these requests or, with a RefusedError, none."""
        try:
            for op in ops:
                self.admit(op)
        except RefusedError:
            for op in ops:
                self._leave(op)
            raise

    def stamp(self, op: Op) -> None:
        """Give a write its stamp. Raises RefusedError while the clock stands.

        Where its keyspace turned out to be in Raft mode it becomes an EXECUTE instead; where it
        turned out not to be, what became one is a plain write again.
        """
        if self._router.is_raft(op.terms.keyspace):
            op.time = 0
            codec.batched(op)
            return
        codec.unbatched(op)
        if op.kind not in STAMPED:
            return
        time = self.session.clock.issue(mono_ms())
        if time is None:
            raise RefusedError(
                "the clock of the cluster stands behind stamps that this client issued; "
                "nothing was changed, try again later"
            )
        op.time = time

    # --- request ids -------------------------------------------------------------------------

    def _begin(self, op: Op) -> None:
        """Send an EXECUTE as soon as it has its id."""
        if self.identify(op, partial(self._admitted, op)):
            self._route(op, mono_ms())
        else:
            assert self._loop is not None
            left_ms = max(op.deadline_ms - mono_ms(), 0)
            self._loop.call_later(left_ms / 1000, self._waited_out, op)

    def identify(self, op: Op, later: Callable[[], None] | None) -> bool:
        """Give a request its id. False: there is no room now.

        `later` is called when there is, and may then take ids before all others that wait; or when
        the client is closed.
        """
        keyspace = op.terms.keyspace
        window = self._ids.window(keyspace, self._router.group_of(keyspace, op.key))
        if not window.has_room:
            if later is not None:
                window.waiting.append(later)
            return False
        op.window = window
        op.sequence = window.issue()
        op.issued_ms = self.session.clock.wall_ms(mono_ms())
        return True

    def _admitted(self, op: Op) -> None:
        """Send a request that waited for its id, unless it has ended meanwhile."""
        if op.done.done():
            self._leave(op)
        elif self.is_closed:
            self.fail(op, retry.closed_error(op, is_sent=False))
        # Not always: it may have waited elsewhere, since its group is known only with the layout.
        elif self.identify(op, partial(self._admitted, op)):
            self._route(op, mono_ms())

    def _waited_out(self, op: Op) -> None:
        if not op.sequence and not op.done.done():
            self.fail(op, no_room())

    # --- out ---------------------------------------------------------------------------------

    def succeed(self, op: Op, result: Any) -> None:
        """End a request with its result; that of an EXECUTE may be an error."""
        if op.kind is Kind.EXECUTE and isinstance(result, DynaKVError):
            self.fail(op, result)
            return
        if not op.done.done():
            op.done.set_result(result)
        self._leave(op)

    def fail(self, op: Op, error: BaseException) -> None:
        """End a request with an error."""
        if not op.done.done():
            op.done.set_exception(error)
        self._leave(op)

    def abandon(self, op: Op) -> None:
        """End a request whose caller has gone away."""
        op.done.cancel()
        self._leave(op)

    def _leave(self, op: Op) -> None:
        if op.is_counted:
            op.is_counted = False
            self.unfinished -= 1
            if op.window is not None:
                op.window.settle(op.sequence)
                if op.window.waiting and not op.window.is_full:
                    # In a turn of its own: what goes wrong there is not the fault of this caller.
                    assert self._loop is not None
                    self._loop.call_soon(op.window.let_in)

    async def close(self) -> None:
        """End all that is under way; what waits fails, what was sent may have happened."""
        if self.is_closed or channels.is_other(self._process):
            return
        self.is_closed = True
        for call in self._ids.take_waiting():
            call()
        waiting = [op for lane in self._lanes.values() for op in lane.drain()]
        for op in (*waiting, *self._unanswered):
            self.fail(op, retry.closed_error(op, is_sent=False))
        await self.session.close()  # ends the messages under way

    # --- lanes -------------------------------------------------------------------------------

    def _route(self, op: Op, now_ms: int) -> None:
        """Put a request into the lane of its next attempt."""
        attempt_ms = op.attempt_ms
        left_ms = op.deadline_ms - now_ms
        if left_ms < attempt_ms:
            # At least 1 ms: whether time is up was decided before.
            attempt_ms = max(retry.cut_ms(left_ms, attempt_ms), 1)
        any_replica = op.terms.max_age_ms > 0
        endpoint = self._router.choose(
            op.terms.keyspace, op.key, op.avoids, now_ms, any_replica=any_replica
        )
        key = LaneKey(endpoint, op.terms, attempt_ms, op.kind is Kind.GET)
        lane = self._lanes.get(key)
        if lane is None:
            lane = self._lanes[key] = Lane(key, self._keys_max)
        lane.add(op)
        if not lane.is_flushing:
            lane.is_flushing = True
            assert self._loop is not None
            self._loop.call_soon(self._flush, lane)

    def _reroute(self, ops: Iterable[Op]) -> None:
        """Send requests on their way again, except those whose caller has gone away."""
        now_ms = mono_ms()
        for op in ops:
            self._unanswered.discard(op)
            if op.done.done():
                self._leave(op)
            elif op.kind is Kind.EXECUTE and not op.sequence:
                self._begin(op)
            else:
                self._route(op, now_ms)

    def _flush(self, lane: Lane, *, overdue: bool = False) -> None:
        """Send what may leave."""
        lane.is_flushing = False
        most = self._answers[lane.key.reads].keys_max() if lane.key.shows_values else self._keys_max
        while batch := lane.take(most, overdue=overdue):
            task = self.session.spawn(self._send(lane, batch))
            task.add_done_callback(partial(self._sent, lane, batch))
            overdue = False
        if len(lane) and not lane.is_lingering:
            lane.is_lingering = True
            assert self._loop is not None
            self._loop.call_later(settings.LINGER_MS / 1000, self._linger_over, lane)

    def _linger_over(self, lane: Lane) -> None:
        lane.is_lingering = False
        self._flush(lane, overdue=True)

    async def _send(self, lane: Lane, batch: list[Op]) -> None:
        """Make one attempt of a message and see to what comes of it."""
        steps = codec.steps_of(codec.ordered_for_steps(batch))
        endpoint = lane.key.endpoint
        request = codec.request_of(steps, self.session.clock.writer)
        reply = await self.session.channels.pipeline(endpoint, request, lane.key.attempt_ms)
        if isinstance(reply, Trouble):
            if reply.cause is Cause.TOO_LARGE:
                self._answers[lane.key.reads].was_too_large(len(batch))
            self._troubled(endpoint, [(op, reply) for op in batch], len(batch))
            return
        self.session.hear(reply.hlc, mono_ms())
        failed = self._settle(endpoint, steps, reply)
        if lane.key.shows_values:
            self._answers[lane.key.reads].saw(reply.ByteSize(), len(batch) - len(failed))
        if failed:
            self._troubled(endpoint, failed, len(batch))

    def _sent(self, lane: Lane, batch: list[Op], task: "asyncio.Task[None]") -> None:
        """Let the lane go on; end what a message that was broken off leaves open."""
        lane.returned()
        if task.cancelled():
            for op in batch:
                self.fail(op, retry.closed_error(op))
        elif (error := task.exception()) is not None:  # a mistake of ours: all callers hear of it
            for op in batch:
                self.fail(op, error)
        if len(lane):
            self._flush(lane)
        elif lane.is_idle and len(self._lanes) > settings.LANES_MAX:
            self._lanes.pop(lane.key, None)

    def _settle(
        self, endpoint: str, steps: Sequence[Sequence[Op]], reply: pb.PipelineResponse
    ) -> list[tuple[Op, Trouble]]:
        """End the requests that were answered; return the others."""
        self.learn_leaders(steps, reply)
        failed: list[tuple[Op, Trouble]] = []
        for op, result in zip(*codec.answers_of(endpoint, steps, reply), strict=True):
            if type(result) is Trouble:
                failed.append((op, result))
            else:
                self.succeed(op, result)
        return failed

    def learn_leaders(self, steps: Sequence[Sequence[Op]], reply: pb.PipelineResponse) -> None:
        """Remember which nodes lead the groups of these requests, as far as the reply says."""
        for step, result in zip(steps, reply.results, strict=False):
            for entry, node_id in codec.leaders_of(result):
                if entry < len(step):
                    self._router.lead(step[entry].terms.keyspace, step[entry].key, node_id)

    # --- failures ----------------------------------------------------------------------------

    def _troubled(
        self, endpoint: str, failed: Sequence[tuple[Op, Trouble]], batch_keys: int
    ) -> None:
        """Decide for each request whether and how it goes on."""
        now_ms = mono_ms()
        self._note(endpoint, failed, now_ms)
        again: dict[int, list[Op]] = {}  # by the wait before it
        restamped: list[Op] = []
        for op, trouble in failed:
            wait_ms: int | None = None
            match retry.take(op, trouble, batch_keys):
                case Next.END:
                    op.attempts += 1
                    op.tried = (*op.tried, endpoint)
                case Next.SMALLER:
                    wait_ms = 0
                case Next.AGAIN:
                    wait_ms = self.wait_ms(op, trouble, endpoint, now_ms, again)
                case Next.RESTAMPED:
                    restamped.append(op)
                    continue
            if wait_ms is None:
                self.fail(op, retry.final_error(op, trouble))
            else:
                again.setdefault(wait_ms, []).append(op)
        self._go_on(again, restamped)

    def _note(self, endpoint: str, failed: Sequence[tuple[Op, Trouble]], now_ms: int) -> None:
        for trouble in {id(trouble): trouble for _, trouble in failed}.values():
            self.session.note(endpoint, trouble, now_ms)
            if trouble.cause.is_node_gone:
                self._empty_lanes(endpoint)

    def _go_on(self, again: dict[int, list[Op]], restamped: list[Op]) -> None:
        assert self._loop is not None
        for wait_ms, ops in again.items():
            self._unanswered.update(ops)
            self._loop.call_later(wait_ms / 1000, self._reroute, ops)
        if restamped:
            self._unanswered.update(restamped)
            self.session.spawn(self._restamp(restamped))

    def wait_ms(
        self, op: Op, trouble: Trouble, endpoint: str, now_ms: int, waits: Iterable[int] = ()
    ) -> int | None:
        """Count a failed attempt; return the wait before the next, None where there is no time.

        A wait among `waits` is taken where it fits, so that what failed together stays together.
        """
        op.attempts += 1
        op.tried = (*op.tried, endpoint)
        op.avoids = self._router.others(endpoint) if trouble.cause is Cause.HELD else op.tried
        fresh = self._router.has_fresh(op.avoids, now_ms)
        least_ms, most_ms = retry.backoff_ms(op.attempts, trouble.cause, has_fresh=fresh)
        wait_ms = next((ms for ms in waits if least_ms <= ms <= most_ms), None)
        if wait_ms is None:
            wait_ms = self._random.randint(least_ms, most_ms)
        has_time = now_ms + wait_ms < op.deadline_ms and not self.is_closed
        return wait_ms if has_time else None

    def _empty_lanes(self, endpoint: str) -> None:
        """Send what waits for a node that has gone away to the others."""
        for lane in list(self._lanes.values()):
            if lane.key.endpoint == endpoint and len(lane):
                self._reroute(lane.drain())

    async def _restamp(self, refused: Sequence[Op]) -> None:
        """Learn the time anew and give requests that were certainly not done a new stamp."""
        await self.session.refresh()
        for op in refused:
            op.attempts += 1
            self.restamp(op)
        self._reroute(refused)

    def restamp(self, op: Op) -> None:
        """Give a write that was certainly not done a new stamp, or end it while there is none."""
        try:
            retry.check_time(op, mono_ms())
            self.stamp(op)
        except RefusedError as error:
            self.fail(op, error)
