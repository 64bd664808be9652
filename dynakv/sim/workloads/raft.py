"""The clients of a Raft keyspace, which record a history for the linearizability checker.

Each client runs one operation at a time. It reads, writes, deletes and compares-and-sets registers
(keys that start with "r"), appends to strings ("a") and increments counters ("c"). It also watches
keys ("w") and creates them if they are still absent, as a Redis transaction does. Each key is used
for only a few seconds, which keeps the checker's search short. After an unknown outcome a client
usually retries through a random node with the same request ID. All attempts together count as one
operation in the history.
"""

from collections.abc import Callable, Sequence
from random import Random

from dynakv.core.statemachine.commands import (
    Append,
    Applied,
    ConditionFailed,
    Delete,
    IfAbsent,
    IfStillAbsent,
    IfValue,
    Increment,
    Operation,
    Put,
    SessionExpired,
    Watch,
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
KEY_SECONDS = 4  # the clients then move on to new keys
# A key is replaced after this many unknown outcomes, because the search is exponential in them.
UNKNOWNS_MAX = 6
ATTEMPTS_MAX = 5
REFUSAL_KINDS = (ErrorKind.UNAVAILABLE, ErrorKind.EXHAUSTED, ErrorKind.TIMEOUT)
STALE_MS = (300, 1_000, 5_000)


class StaleRead:
    """A read that accepts data up to `max_age_ms` old, and its result."""

    __slots__ = ("ended_us", "key", "max_age_ms", "started_us", "value")

    def __init__(self, key: str, max_age_ms: int, started_us: int) -> None:
        """Record the start of the read."""
        self.key = key
        self.max_age_ms = max_age_ms
        self.started_us = started_us
        self.ended_us = 0
        self.value: object = None


class Attempt:
    """One attempt to send a request. It ends once: by a response, a crash or a timeout."""

    __slots__ = ("_ended", "_over")

    def __init__(self, ended: Callable[[object | None], None]) -> None:
        """Create an attempt that calls `ended` with the response, or with None if there is none."""
        self._ended = ended
        self._over = False

    def handle_response(self, response: object) -> bool:
        """End the attempt with a response."""
        self.end(response)
        return True

    def handle_disconnect(self) -> None:
        """End the attempt without a response, because the process has crashed."""
        self.end(None)

    def end(self, response: object | None) -> None:
        """End the attempt, unless it has already ended."""
        if not self._over:
            self._over = True
            self._ended(response)


class Client:
    """A simulated client of a Raft keyspace that runs random operations, one at a time."""

    def __init__(self, workload: "RaftWorkload", number: int) -> None:
        """Create a client with its own session ID."""
        self._workload = workload
        self._process = number  # process ID in the history; changes after an unknown outcome
        self._client = workload.random.getrandbits(63) | 1
        self._sequence = 0
        self._known: dict[str, object] = {}
        self._watch: tuple[str, object, int] | None = None  # its key, its ID and its timestamp

    def start_operation(self) -> None:
        """Start a random operation, unless the workload has stopped."""
        workload = self._workload
        if workload.stopped:
            return
        random = workload.random
        kind = random.choice(("r", "r", "a", "c"))
        if workload.params.watch_share and random.random() < workload.params.watch_share:
            kind = "w"
        key = f"{kind}{workload.events.now_us // (KEY_SECONDS * SECOND)}-{random.randrange(2)}"
        key += "+" * (workload.unknowns.get(key, 0) // UNKNOWNS_MAX)
        if kind == "w":
            self._use_watched_key(key)
        elif random.random() < 0.4:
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
        # Two writes in one request form one command, so the first value must never be visible.
        else:
            values: list[bytes | None] = [b"overwritten"] if choice > 0.9 else []
            values.append(value.encode())
            self._do(key, "write", value, PutMessage("default", [raw] * len(values), values))

    def _use_watched_key(self, key: str) -> None:
        """Write, delete or watch the key, or create the key that this client has watched before."""
        choice = self._workload.random.random()
        if choice < 0.15:
            self._execute(key, "write", None, Put(key.encode(), b"written"))
        elif choice < 0.5:
            self._execute(key, "delete", None, Delete(key.encode()))
        elif self._watch is None:
            self._execute(key, "watch", self._workload.value(), Watch(key.encode()))
        else:
            (key, watch_id, time), self._watch = self._watch, None
            put = Put(key.encode(), b"created", condition=IfStillAbsent(time))
            self._execute(key, "create", watch_id, put)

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
                    raise Violation(
                        "responses",
                        f"{f} of key {key} was refused with an unexpected error: "
                        f"{response.failure}",
                    )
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
            self._process += CLIENTS  # the old process ID stays busy with the unfinished operation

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
                if not isinstance(one, Applied) and not (mismatch and f in ("cas", "create")):
                    raise Violation(
                        "responses", f"{f} of key {key} had the unexpected result {one}"
                    )
                result = one.number if isinstance(one, Applied) and f == "incr" else None
                if isinstance(one, Applied) and f == "watch":
                    result, self._watch = one.took_effect, (key, value, one.time)
                if f == "create":
                    workload.count("watches failed" if mismatch else "watches held")
                if f in ("write", "cas") and not mismatch:
                    self._known[key] = value[1] if isinstance(value, tuple) else value
            case _:
                raise Violation(
                    "responses", f"{f} of key {key} got the unexpected response {response}"
                )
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
    """All clients of a Raft keyspace, and the history of their operations."""

    def __init__(
        self,
        events: EventQueue,
        random: Random,
        trace: Trace,
        params: SimParams,
        processes: Sequence[Process],
    ) -> None:
        """Prepare the workload. Nothing happens before `run`."""
        self.events = events
        self.random = random
        self.stopped = False
        self.healed = False
        self.seen: list[HistoryOperation] = []
        self.stale: list[StaleRead] = []
        self.counts: dict[str, int] = {}
        self.unknowns: dict[str, int] = {}  # number of writes with an unknown outcome, by key
        self.trace = trace
        self.params = params
        self.processes = processes
        self._values = 0
        self._orders = 0

    def run(self) -> None:
        """Start all clients."""
        for number in range(CLIENTS):
            self.after_think_time(Client(self, number).start_operation)

    def after_think_time(self, action: Callable[[], None]) -> None:
        """Run an action after a random pause that yields the configured request rate."""
        mean_us = CLIENTS * SECOND // self.params.calls_per_s
        self.events.after(int(self.random.expovariate(1 / mean_us)), action)

    def value(self) -> str:
        """Return a value that has never been written."""
        self._values += 1
        return f"v{self._values}"

    def wall_ms(self) -> int:
        """Return the wall-clock time of the clients, which is true time."""
        return true_wall_ms(self.events.now_us)

    def count(self, name: str) -> None:
        """Increment a counter in the summary of the simulation."""
        self.count_by(name, 1)

    def count_by(self, name: str, number: int) -> None:
        """Add to a counter in the summary of the simulation."""
        self.counts[name] = self.counts.get(name, 0) + number

    def send(self, message: ClientRequest, attempt: Attempt, node: int | None = None) -> None:
        """Send a request to the given node or a random one, and schedule its timeout."""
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
        """Return the process that is in the leader role with the lowest term, if any.

        That leader may have been deposed, so a read there tests whether it confirms its leadership
        before it responds.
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
        """Draw the network delay between a client and a node."""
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
        """Add an operation to the history for the linearizability checker.

        `process` is the client's ID and `f` the operation's name. `ended` is false if the outcome
        is unknown.
        """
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
        """Decide at random whether a response reaches its client."""
        return self.healed or self.random.random() >= self.params.response_loss_share


class _ResponseChannel:
    """Carries a response from the process to the client, with a delay or a loss."""

    __slots__ = ("_attempt", "_workload")

    def __init__(self, workload: RaftWorkload, attempt: Attempt) -> None:
        self._workload = workload
        self._attempt = attempt

    def handle_response(self, response: object) -> bool:
        """Schedule the delivery of the response, unless it is lost."""
        if self._workload.delivers_response():
            delay_us = 100 + self._workload.random.randrange(2 * MS)
            self._workload.events.after(delay_us, self._attempt.end, response)
        return True

    def handle_disconnect(self) -> None:
        """End the attempt, because the process has crashed."""
        self._attempt.handle_disconnect()
