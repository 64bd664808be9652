"""The clients of a leaderless keyspace: random requests, retries and follow-up reads.

A simulated client observes only what a real one would: responses for some or all keys of a request,
a lost connection, or a timeout. It reports these to the checker. Work arrives at random times, and
each arrival starts either a random request or a script of `sim/workloads/edge_cases.py`.
"""

from collections.abc import Callable, Sequence
from random import Random

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ErrorResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    ListRequest,
    ListResponse,
    PutRequest,
    PutResponse,
)
from dynakv.sim.checkers.history import Stamp, Write
from dynakv.sim.checkers.leaderless import LeaderlessChecker
from dynakv.sim.env.params import SimParams
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS, SECOND, EventQueue, true_wall_ms
from dynakv.sim.env.trace import Trace
from dynakv.sim.workloads import edge_cases
from dynakv.sim.workloads.calls import Call, KeyedRequest, RequestState

_CLIENTS = 8
_RETRIES_MAX = 3
_FUTURE_STAMP_SHARE = 0.01  # client-stamped requests that are too far in the future
_STAMPED_SHARE = 0.2  # puts whose stamps the client chooses
_TIE_SHARE = 0.3  # client stamps with counter 0, so that different clients tie


class LeaderlessWorkload:
    """All clients of one simulation of a leaderless keyspace."""

    def __init__(
        self,
        events: EventQueue,
        random: Random,
        trace: Trace,
        params: SimParams,
        checker: LeaderlessChecker,
        processes: Sequence[Process],
        quorums: tuple[int, int, int],
    ) -> None:
        """Create clients of `processes`. `quorums` is (N, R, W) of the keyspace."""
        self.events = events
        self.random = random
        self.trace = trace
        self.params = params
        self.checker = checker
        self.processes = processes
        self.n, self.read_quorum, self.write_quorum = quorums
        self.counts: dict[str, int] = {}
        self.healed = False  # if true, no client request or response is lost
        # Returns true if a timestamp is at or below the GC watermark of the key's shard group.
        self.is_below_gc_watermark: Callable[[bytes, int], bool] = lambda *_: False
        wanted = params.scripts
        known = (*edge_cases.SCRIPTS, *edge_cases.OPTIONAL_SCRIPTS)
        selected = [script for script in known if script.__name__ in wanted]
        self._scripts = selected if wanted else list(edge_cases.SCRIPTS)
        self._until_us = 0
        self._values = 0
        self._script_count = 0
        # A script makes about six calls, and a follow-up read can have its own follow-up.
        calls_per_arrival = (1 + 5 * params.script_share) / (1 - params.reread_share)
        self._arrivals_per_s = params.calls_per_s / calls_per_arrival
        self._kinds = ["put"] * params.put_weight
        self._kinds += ["get"] * params.get_weight + ["expire"] * params.expire_weight
        self._kinds += ["list"] * params.list_weight

    def run(self, until_us: int) -> None:
        """Start new requests at random times until `until_us`."""
        self._until_us = until_us
        self._arrive()

    def _arrive(self) -> None:
        if self.events.now_us >= self._until_us:
            return
        pause_us = int(self.random.expovariate(self._arrivals_per_s / SECOND))
        self.events.after(pause_us, self._arrive)
        if self.random.random() < self.params.script_share:
            self._script_count += 1
            script = self.random.choice(self._scripts)
            edge_cases.run_script(script(self, b"story-%d" % self._script_count), self)
            return
        match self.random.choice(self._kinds):
            case "put":
                self._send_random_put()
            case "get":
                level, r = self._random_level()
                self.get(self._random_keys(), level, r)
            case "list":
                self.list_keys(1 + int(self.random.random() * 60))
            case _:
                self._send_random_expire()

    # --- random calls ------------------------------------------------------------------------

    def _random_keys(self) -> list[bytes]:
        random, params = self.random, self.params
        count = 1 + int(random.random() * params.keys_per_call_max)
        return [b"key-%d" % int(random.random() * params.keys) for _ in range(count)]

    def _random_level(self) -> tuple[ConsistencyLevel | None, int]:
        """Draw a consistency level, or None and an explicit number of replicas."""
        random = self.random
        if random.random() >= self.params.weak_share:
            return (ConsistencyLevel.ALL if random.random() < 0.05 else ConsistencyLevel.QUORUM), 0
        if random.random() < 0.5:
            return ConsistencyLevel.ONE, 0
        return None, 1 + random.randrange(self.n)

    def _send_random_put(self) -> None:
        random = self.random
        writes = [self._random_write(key) for key in self._random_keys()]
        if random.random() < _STAMPED_SHARE:
            in_future = random.random() < _FUTURE_STAMP_SHARE
            self.stamp(writes, in_future=in_future)
        level, w = self._random_level()
        self.put(writes, level, w, previous=random.random() < 0.1)

    def _random_write(self, key: bytes) -> Write:
        random = self.random
        roll = random.random()
        if roll < 0.15:
            return Write(key)
        write = Write(key, self.value())
        if roll < 0.3:
            write.keep_expiry = True
        elif roll < 0.4:
            write.ttl_ms = 1 + int(random.random() * 3_000)
        elif roll < 0.45:
            write.expiry_ms = self.wall_ms() + int(random.random() * 3_000) - 500
        return write

    def _send_random_expire(self) -> None:
        random = self.random
        writes = []
        for key in self._random_keys():
            write = Write(key, changes="expire")
            roll = random.random()
            if roll < 0.4:
                write.ttl_ms = 1 + int(random.random() * 5_000)
            elif roll < 0.6:
                write.expiry_ms = self.wall_ms() + int(random.random() * 5_000) - 200
            writes.append(write)
        level, w = self._random_level()
        self.expire(writes, level, w)

    def wall_ms(self) -> int:
        """Return true wall-clock time."""
        return true_wall_ms(self.events.now_us)

    def value(self) -> bytes:
        """Return a value that was never written before."""
        self._values += 1
        size = int(self.random.random() ** 3 * self.params.value_bytes_max)
        return b"v%d." % self._values + b"x" * size

    def stamp(self, writes: Sequence[Write], *, in_future: bool = False) -> None:
        """Give each write a unique version (HLC timestamp and writer ID) chosen by the client.

        With `in_future`, the timestamps are so far ahead that nodes must reject the writes.
        """
        random = self.random
        writer = 1 + int(random.random() * _CLIENTS)
        error_ms = self.params.clock_error_ms
        wall_ms = self.wall_ms() + int((2 * random.random() - 1) * min(error_ms, 100))
        if in_future:
            far_ms = int(random.choice((300, 5_000, 3_600_000)) * random.random())
            wall_ms = (
                self.wall_ms() + limits.defaults.CLOCK_OFFSET_MS_MAX + 2 * error_ms + 300 + far_ms
            )
        counter = 0 if random.random() < _TIE_SHARE else 1 + int(random.random() * 1_000)
        for i, write in enumerate(writes):
            stamp = (make_timestamp(wall_ms, counter) + i, writer)
            while not self.checker.reserve(stamp):
                stamp = (stamp[0], stamp[1] + _CLIENTS)
            write.stamp = stamp

    # --- calls -------------------------------------------------------------------------------

    def get(
        self,
        keys: list[bytes],
        level: ConsistencyLevel | None = None,
        r: int = 0,
        node: int | None = None,
        callback: Callable[[Call], None] | None = None,
    ) -> None:
        """Read keys through the node with index `node`, or through a random one."""
        strong = r >= self.read_quorum if r else level is not ConsistencyLevel.ONE
        monotonic = strong and not r
        now_us = self.events.now_us
        begin = self.checker.begin_read
        reads = [begin(key, now_us, strong=strong, monotonic=monotonic) for key in keys]
        message = GetRequest("default", keys, level, r, self._timeout_ms())
        request = RequestState("get", message, reads=reads, strong=strong, callback=callback)
        self._send(request, node)

    def put(
        self,
        writes: list[Write],
        level: ConsistencyLevel | None = None,
        w: int = 0,
        node: int | None = None,
        callback: Callable[[Call], None] | None = None,
        *,
        previous: bool = False,
        attempt: int = 1,
    ) -> None:
        """Write or delete keys through the node with index `node`, or through a random one."""
        stamps = [write.stamp for write in writes if write.stamp is not None]
        assert len(stamps) in {0, len(writes)}
        ttls_ms = [write.ttl_ms for write in writes]
        expiries_ms = [KEEP_EXPIRY if write.keep_expiry else write.expiry_ms for write in writes]
        message = PutRequest(
            "default",
            [write.key for write in writes],
            [write.value for write in writes],
            ttls_ms if any(ttls_ms) else None,
            expiries_ms if any(expiries_ms) else None,
            [time for time, _ in stamps] if stamps else None,
            [writer for _, writer in stamps] if stamps else None,
            level,
            w,
            previous,
            self._timeout_ms(),
        )
        request = RequestState(
            "put", message, writes=writes, strong=self._strong(level, w), callback=callback
        )
        request.attempt = attempt
        request.retryable = bool(stamps)
        self._send(request, node)

    def expire(
        self,
        writes: list[Write],
        level: ConsistencyLevel | None = None,
        w: int = 0,
        node: int | None = None,
        callback: Callable[[Call], None] | None = None,
    ) -> None:
        """Change or remove the expiry of keys, through the given node or a random one."""
        strong = self._strong(level, w)
        now_us = self.events.now_us
        begin = self.checker.begin_read
        reads = [begin(write.key, now_us, strong=True, monotonic=strong) for write in writes]
        ttls_ms = [write.ttl_ms for write in writes]
        expiries_ms = [write.expiry_ms for write in writes]
        message = ExpireRequest(
            "default",
            [write.key for write in writes],
            ttls_ms if any(ttls_ms) else None,
            expiries_ms if any(expiries_ms) else None,
            level,
            w,
            self._timeout_ms(),
        )
        request = RequestState(
            "expire", message, writes=writes, reads=reads, strong=strong, callback=callback
        )
        self._send(request, node)

    def list_keys(self, limit: int, after: bytes | None = None) -> None:
        """List the keys of the random requests that sort after `after`, in pages of `limit`.

        Each page is requested through a random node.
        """
        now_us, checker = self.events.now_us, self.checker
        keys = sorted(k for k in checker.keys if k.startswith(b"key-") and k > (after or b""))
        reads = [checker.begin_read(key, now_us, strong=True, monotonic=False) for key in keys]
        message = ListRequest(
            "default", b"key-", b"key.", after, limit, timeout_ms=self._timeout_ms()
        )
        self._send(RequestState("list", message, reads=reads, strong=False, callback=None), None)

    def _record_list(self, request: RequestState, listed: ListResponse) -> None:
        assert isinstance(request.message, ListRequest)
        now_us = self.events.now_us
        self.checker.listed(request.reads, listed.records, listed.next, now_us)
        if listed.next is not None:
            self.events.after(
                self.client_delay_us(), self.list_keys, request.message.limit, listed.next
            )

    def _timeout_ms(self) -> int:
        if self.healed or self.random.random() >= self.params.short_deadline_share:
            return 0
        return 1 + int(self.random.random() * self.params.request_timeout_ms)

    def _strong(self, level: ConsistencyLevel | None, w: int) -> bool:
        return w >= self.write_quorum if w else level is not ConsistencyLevel.ONE

    def _send(self, request: RequestState, node: int | None) -> None:
        index = self.random.randrange(len(self.processes)) if node is None else node
        call = Call(self, request, self.processes[index % len(self.processes)])
        self.count("calls")
        for write in request.writes:
            self.checker.attempt(write, self.events.now_us)
        self.trace.add(f"client > {call.process.name} {_summarize(request.message)}")
        lost = not self.healed and self.random.random() < self.params.response_loss_share / 2
        if not lost:
            self.events.after(self.client_delay_us(), call.arrive)
        wait_ms = self.params.request_timeout_ms + 2_500
        self.events.after(wait_ms * MS, call.give_up)

    def client_delay_us(self) -> int:
        """Draw the network delay between a client and a node."""
        return MS + int(self.random.random() * 4 * MS)

    def count(self, name: str, by: int = 1) -> None:
        """Add to a counter in the summary of the simulation."""
        self.counts[name] = self.counts.get(name, 0) + by

    # --- responses ---------------------------------------------------------------------------

    def record_response(self, request: RequestState, response: object) -> None:
        """Check a response, for some or all keys of a request, that has reached the client."""
        now_us, checker = self.events.now_us, self.checker
        match response:
            case PutResponse(entries):
                self._record_put(request, response)
                self._record_success(request, entries)
            case GetResponse(entries, records):
                for i, record in zip(entries, records, strict=True):
                    request.found[i] = record
                    checker.found(request.reads[i], record, now_us)
                self._record_success(request, entries)
            case ExpireResponse(entries, applied):
                for i, done in zip(entries, applied, strict=True):
                    request.applied[i] = done
                    checker.expired(request.writes[i], request.reads[i], now_us, applied=done)
                self._record_success(request, entries)
            case ListResponse(entries):
                self._record_list(request, response)
                self._record_success(request, entries)
            case ErrorResponse(entries, failure):
                self.count(f"failed {failure.kind.value}", len(entries))
                self.trace.add(f"client refused {failure.kind.value} {entries}")
                if request.writes:
                    self.record_failure(
                        request, entries, refused=failure.kind is not ErrorKind.UNKNOWN
                    )
            case _:
                raise AssertionError(f"unexpected response to a client: {response}")

    def _record_put(self, request: RequestState, stored: PutResponse) -> None:
        now_us, checker = self.events.now_us, self.checker
        for i, time, writer in zip(stored.entries, stored.times, stored.writers, strict=True):
            stamp: Stamp = (time, writer)
            checker.acknowledged(request.writes[i], stamp, now_us, strong=request.strong)
        for record in stored.previous or ():
            if record is not None:
                checker.observe(record, now_us)

    def _record_success(self, request: RequestState, entries: Sequence[int]) -> None:
        self.count("ok", len(entries))
        request.succeeded += len(entries)
        if request.strong and self.random.random() < self.params.reread_share:
            keys = [request.keys[i] for i in entries]
            self.events.after(self.client_delay_us(), self.get, keys)

    def record_failure(
        self, request: RequestState, entries: Sequence[int], *, refused: bool
    ) -> None:
        """Record that the writes at the indexes `entries` were refused or have no known outcome.

        A write with an unknown outcome is retried if the client chose its timestamp, because the
        retry is then the same write.
        """
        now_us = self.events.now_us
        for i in entries:
            if refused:
                self.checker.refused(request.writes[i], now_us)
            else:
                self.checker.unknown(request.writes[i], now_us)
        if request.retryable and not refused and request.attempt < _RETRIES_MAX and not self.healed:
            again = [request.writes[i] for i in entries]
            self.count("retries")
            delay_us = int(self.random.random() * SECOND)
            self.events.after(delay_us, self._retry, again, request.attempt + 1)

    def _retry(self, writes: list[Write], attempt: int) -> None:
        self.put(writes, ConsistencyLevel.QUORUM, attempt=attempt)


def _summarize(message: KeyedRequest | ListRequest) -> str:
    if isinstance(message, ListRequest):
        return f"List {message.after!r} {message.limit}"
    stamps = message.times if isinstance(message, PutRequest) else None
    return f"{type(message).__name__} {message.keys} {message.level} {stamps}"
