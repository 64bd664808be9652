"""Clients of a Raft keyspace: one thing at a time each, and what they saw, for the checkers.

Registers are read, written, deleted and compared and set; texts are appended to; counters are
incremented. Keys are used for a few seconds each, so that the search for an order stays short. A
client whose attempt ended without an answer mostly asks again under the same request id, at another
node: however often that is, it is one operation of the history.
"""

from collections.abc import Callable, Sequence
from random import Random

from dynakv.core.statemachine.commands import (
    Append,
    Applied,
    ConditionFailed,
    Delete,
    IfAbsent,
    IfValue,
    Increment,
    Operation,
    Put,
    SessionExpired,
)
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import (
    ClientRequest,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    GetRequest,
    GetResponse,
    PutResponse,
)
from dynakv.node.messages.client import PutRequest as PutMessage
from dynakv.sim.checkers.history import Violation
from dynakv.sim.env.params import SimParams
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS, SECOND, EventQueue, true_wall_ms
from dynakv.sim.env.trace import Trace
from dynakv.sim.linearizability.history import Operation as HistoryOperation

CLIENTS = 8
KEY_SECONDS = 4  # then other keys are used
UNKNOWNS_MAX = 6  # outcomes of a key, then another is used: the search is exponential in them
ATTEMPTS_MAX = 5
REFUSAL_KINDS = (ErrorKind.UNAVAILABLE, ErrorKind.EXHAUSTED, ErrorKind.TIMEOUT)
STALE_MS = (300, 1_000, 5_000)


class StaleRead:
    """A stale read, with what it saw."""

    __slots__ = ("ended_us", "key", "max_age_ms", "started_us", "value")

    def __init__(self, key: str, max_age_ms: int, started_us: int) -> None:
        """Begin to read."""
        self.key = key
        self.max_age_ms = max_age_ms
        self.started_us = started_us
        self.ended_us = 0
        self.value: object = None


class Attempt:
    """One message at one process; ends once, whatever happens to it."""

    __slots__ = ("_ended", "_over")

    def __init__(self, ended: Callable[[object | None], None]) -> None:
        """`ended` gets the reply, or None where nothing was heard."""
        self._ended = ended
        self._over = False

    def handle_response(self, response: object) -> bool:
        """Take the one part of the answer."""
        self.end(response)
        return True

    def handle_disconnect(self) -> None:
        """The process died."""
        self.end(None)

    def end(self, response: object | None) -> None:
        """End, if that did not happen yet."""
        if not self._over:
            self._over = True
            self._ended(response)


class Client:
    """Asks for one thing after the other."""

    def __init__(self, workload: "RaftWorkload", number: int) -> None:
        """Prepare a client of its own request ids."""
        self._workload = workload
        self._process = number  # in the history: another one after an unknown outcome
        self._client = workload.random.getrandbits(63) | 1
        self._sequence = 0
        self._known: dict[str, object] = {}

    def start_operation(self) -> None:
        """Begin the next operation, unless the workload is over."""
        workload = self._workload
        if workload.stopped:
            return
        random = workload.random
        kind = random.choice(("r", "r", "a", "c"))
        key = f"{kind}{workload.events.now_us // (KEY_SECONDS * SECOND)}-{random.randrange(2)}"
        key += "+" * (workload.unknowns.get(key, 0) // UNKNOWNS_MAX)
        if random.random() < 0.4:
            if random.random() < 0.2:
                self._read_stale(key)
            else:
                self._do(key, "read", None, GetRequest("default", [key.encode()]))
        elif kind == "r":
            self._write_register(key)
        elif kind == "a":
            text = f"{workload.value()},"
            self._execute(key, "append", text, Append(key.encode(), text.encode()))
        else:
            amount = random.choice((1, 2, -3))
            self._execute(key, "incr", amount, Increment(key.encode(), amount))

    def _write_register(self, key: str) -> None:
        workload, raw = self._workload, key.encode()
        value = workload.value()
        choice = workload.random.random()
        if choice < 0.35 and key in self._known:
            old = self._known[key]
            condition = IfAbsent() if old is None else IfValue(str(old).encode())
            put = Put(raw, value.encode(), condition=condition)
            self._execute(key, "cas", (old, value), put)
        elif choice < 0.5:
            self._execute(key, "delete", None, Delete(raw))
        elif choice < 0.75:
            self._execute(key, "write", value, Put(raw, value.encode()))
        else:  # two are a bundle, one command: nobody may ever see the first value
            values: list[bytes | None] = [b"overwritten"] if choice > 0.9 else []
            values.append(value.encode())
            self._do(key, "write", value, PutMessage("default", [raw] * len(values), values))

    def _execute(self, key: str, f: str, value: object, operation: Operation) -> None:
        self._sequence += 1
        message = ExecuteRequest(
            "default",
            [(operation,)],
            [self._client],
            [self._sequence],
            [self._sequence],
            [self._workload.wall_ms()],
        )
        self._do(key, f, value, message)

    def _do(self, key: str, f: str, value: object, message: ClientRequest) -> None:
        started_us = self._workload.events.now_us
        self._attempt(1, key, f, value, message, started_us, maybe_applied=False)

    def _attempt(
        self,
        attempt: int,
        key: str,
        f: str,
        value: object,
        message: ClientRequest,
        started_us: int,
        *,
        maybe_applied: bool,
    ) -> None:
        workload = self._workload

        def ended(response: object | None) -> None:
            unknown = response is None or (
                isinstance(response, ErrorResponse) and response.failure.kind is ErrorKind.UNKNOWN
            )
            refused = isinstance(response, ErrorResponse) and not unknown
            again = maybe_applied or unknown
            if (unknown or refused) and self._should_retry(attempt, message, refused=refused):
                workload.count("retries")
                workload.events.after(
                    workload.random.randrange(200 * MS),
                    lambda: self._attempt(
                        attempt + 1, key, f, value, message, started_us, maybe_applied=again
                    ),
                )
                return
            if refused and not maybe_applied:
                assert isinstance(response, ErrorResponse)
                if response.failure.kind not in REFUSAL_KINDS:
                    raise Violation("responses", f"{f} {key} was refused: {response.failure}")
                workload.count(f"failed {response.failure.kind.value}")
            elif unknown or refused:
                self._record_unknown(key, f, value, started_us)
            else:
                self._record_success(key, f, value, started_us, response)
            workload.after_think_time(self.start_operation)

        workload.send(message, Attempt(ended))

    def _should_retry(self, attempt: int, message: ClientRequest, *, refused: bool) -> bool:
        if (
            attempt >= ATTEMPTS_MAX
            or not isinstance(message, ExecuteRequest)
            or self._workload.stopped
        ):
            return False
        return self._workload.random.random() < (0.3 if refused else 0.8)

    def _record_unknown(self, key: str, f: str, value: object, started_us: int) -> None:
        workload = self._workload
        workload.count("unknown")
        if f != "read":
            plain = key.rstrip("+")
            workload.unknowns[plain] = workload.unknowns.get(plain, 0) + 1
            workload.record_operation(self._process, f, key, value, started_us, ended=False)
            self._process += CLIENTS  # it never asks for anything any more

    def _record_success(
        self, key: str, f: str, value: object, started_us: int, response: object
    ) -> None:
        workload = self._workload
        result: object = None
        mismatch = False
        match response:
            case GetResponse():
                record = response.records[0]
                result = None if record is None else (record.value or b"").decode()
                if key[0] == "c" and isinstance(result, str):
                    result = int(result)
                self._known[key] = result
            case PutResponse():
                self._known[key] = value
            case ExecuteResponse():
                one = response.results[0][0]
                if isinstance(one, SessionExpired):
                    self._record_unknown(key, f, value, started_us)
                    return
                mismatch = isinstance(one, ConditionFailed)
                if not isinstance(one, Applied) and not (mismatch and f == "cas"):
                    raise Violation("responses", f"{f} {key} came to {one}")
                result = one.number if isinstance(one, Applied) and f == "incr" else None
                if f in ("write", "cas") and not mismatch:
                    self._known[key] = value[1] if isinstance(value, tuple) else value
            case _:
                raise Violation("responses", f"{f} {key} was answered by {response}")
        workload.count("ok")
        workload.record_operation(
            self._process, f, key, value, started_us, ended=True, result=result, mismatch=mismatch
        )

    def _read_stale(self, key: str) -> None:
        workload = self._workload
        max_age_ms = workload.random.choice(STALE_MS)
        stale = StaleRead(key, max_age_ms, workload.events.now_us)

        def ended(response: object | None) -> None:
            if isinstance(response, GetResponse):
                record = response.records[0]
                stale.value = None if record is None else (record.value or b"").decode()
                stale.ended_us = workload.events.now_us
                workload.stale.append(stale)
                workload.count("ok")
            workload.after_think_time(self.start_operation)

        workload.send(GetRequest("default", [key.encode()], max_age_ms=max_age_ms), Attempt(ended))


class RaftWorkload:
    """All clients, and the history of what they saw."""

    def __init__(
        self,
        events: EventQueue,
        random: Random,
        trace: Trace,
        params: SimParams,
        processes: Sequence[Process],
    ) -> None:
        """Prepare; `run` begins."""
        self.events = events
        self.random = random
        self.stopped = False
        self.healed = False
        self.seen: list[HistoryOperation] = []
        self.stale: list[StaleRead] = []
        self.counts: dict[str, int] = {}
        self.unknowns: dict[str, int] = {}  # of writes, by key
        self.trace = trace
        self.params = params
        self.processes = processes
        self._values = 0
        self._orders = 0

    def run(self) -> None:
        """Let every client ask."""
        for number in range(CLIENTS):
            self.after_think_time(Client(self, number).start_operation)

    def after_think_time(self, action: Callable[[], None]) -> None:
        """Let a client think."""
        mean_us = CLIENTS * SECOND // self.params.calls_per_s
        self.events.after(int(self.random.expovariate(1 / mean_us)), action)

    def value(self) -> str:
        """Return a value that nobody has written yet."""
        self._values += 1
        return f"v{self._values}"

    def wall_ms(self) -> int:
        """Return what the clients' clocks say."""
        return true_wall_ms(self.events.now_us)

    def count(self, name: str) -> None:
        """Count something for the summary."""
        self.count_by(name, 1)

    def count_by(self, name: str, number: int) -> None:
        """Add a number to the summary."""
        self.counts[name] = self.counts.get(name, 0) + number

    def send(self, message: ClientRequest, attempt: Attempt, node: int | None = None) -> None:
        """Hand a message to some process; at last the attempt ends with nothing heard."""
        process = self.random.choice(self.processes)
        if node is not None:
            process = self.processes[node]
        elif isinstance(message, GetRequest) and self.random.random() < 0.4:
            process = self._oldest_leader() or process
        self.events.after(
            self.client_delay_us(), process.client, message, _ResponseChannel(self, attempt)
        )
        timeout_us = (self.params.request_timeout_ms + 500) * MS + SECOND
        self.events.after(timeout_us, attempt.end, None)

    def _oldest_leader(self) -> Process | None:
        """Return the process that believes that it leads, and of several the one with least right.

        A read there shows whether a leader makes sure of itself before it answers.
        """
        claims = [
            (group.raft.member.term, process.name, process)
            for process in self.processes
            if process.node is not None
            for group in process.node.raft.host.groups.values()
            if group.is_leader and group.id[0] == process.node.layout.keyspaces[0].keyspace_id
        ]
        return min(claims)[2] if claims else None

    def client_delay_us(self) -> int:
        """Return how long a message of a client takes."""
        return 100 + self.random.randrange(2 * MS)

    def record_operation(
        self,
        process: int,
        f: str,
        key: str,
        value: object,
        started_us: int,
        *,
        ended: bool,
        result: object = None,
        mismatch: bool = False,
    ) -> None:
        """Add an operation to the history."""
        self._orders += 1
        now_us = self.events.now_us
        seen = HistoryOperation(
            process,
            f,
            key,
            value,
            started_us,
            now_us if ended else None,
            result,
            mismatch,
            self._orders,
        )
        self.seen.append(seen)
        self.trace.add(f"client {seen}")

    def delivers_response(self) -> bool:
        """Say whether an answer reaches its client."""
        return self.healed or self.random.random() >= self.params.response_loss_share


class _ResponseChannel:
    """Takes the answer at the process; the client hears of it a little later, or never."""

    __slots__ = ("_attempt", "_workload")

    def __init__(self, workload: RaftWorkload, attempt: Attempt) -> None:
        self._workload = workload
        self._attempt = attempt

    def handle_response(self, response: object) -> bool:
        """Take the one part of the answer."""
        if self._workload.delivers_response():
            delay_us = 100 + self._workload.random.randrange(2 * MS)
            self._workload.events.after(delay_us, self._attempt.end, response)
        return True

    def handle_disconnect(self) -> None:
        """The process died."""
        self._attempt.handle_disconnect()
