"""A light background load for the demo, which shows the effect of a fault while it lasts.

The load is half reads and half writes, at quorum, spread over all nodes. It is open-loop: requests
are sent at a fixed rate even if earlier ones are unanswered, so a slow node shows up as higher
latency rather than as a lower rate. Like a real client, the load briefly avoids a node after a
failure. It is not a benchmark, because it shares a machine with the nodes and sends one key per
call.

Keys are uniform, or Zipf-distributed with theta 0.99 as in YCSB (Cooper et al., 2010, section 5.3),
where the k-th key has the weight 1 / k ** theta.
"""

import asyncio
import bisect
import itertools
import time
from collections import Counter
from collections.abc import Callable, Sequence
from enum import Enum
from random import Random
from typing import Any, Final, Self

import grpc
import grpc.aio
from msgspec import Struct, field

from dynakv.cli.demo.status_line import StatusLine
from dynakv.client.security.loader import CredentialLoader
from dynakv.errors import UsageError
from dynakv.v1 import kvstore_pb2, kvstore_pb2_grpc

KEYS: Final = 10_000
VALUE_BYTES: Final = 100
ZIPF_THETA: Final = 0.99
DEFAULT_RATE: Final = 500  # Operations per second.
RATE_MAX: Final = 5_000  # At higher rates this process would be the bottleneck.
TICK_S: Final = 0.01
REQUEST_TIMEOUT_S: Final = 1.0
IN_FLIGHT_MAX: Final = 2_000  # Limit on unanswered calls. Further requests are skipped and counted.
# Time to avoid a node after a failure, so a dead node is tried twice per second.
AVOID_S: Final = 0.5
_OPTIONS: Final = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 500),
    ("grpc.max_reconnect_backoff_ms", 500),
)


class Distribution(Enum):
    """The distribution from which keys are drawn."""

    UNIFORM = "uniform"
    ZIPF = "zipf"


class IntervalStats(Struct):
    """The results of the requests that finished since the last status line."""

    latencies_ms: list[float] = field(default_factory=list)
    failed: Counter[str] = field(default_factory=Counter)
    skipped: int = 0


def check_rate(rate: int) -> None:
    """Raise UsageError if the rate is out of range."""
    if not 1 <= rate <= RATE_MAX:
        raise UsageError(f"--load-rate = {rate}: must be between 1 and {RATE_MAX} operations/s")


def make_key_chooser(
    distribution: Distribution, random: Random, keys: int = KEYS
) -> Callable[[], int]:
    """Return a function that draws a key number from 0 to `keys` - 1 in O(log keys) time.

    With the Zipf distribution, 0 is the most frequent number.
    """
    if distribution is Distribution.UNIFORM:
        return lambda: random.randrange(keys)
    sums = list(itertools.accumulate(1 / k**ZIPF_THETA for k in range(1, keys + 1)))
    total = sums[-1]
    return lambda: min(bisect.bisect_right(sums, random.random() * total), keys - 1)


def percentile(sorted_values: Sequence[float], fraction: float) -> float:
    """Return the nearest-rank percentile of the values, for a `fraction` between 0 and 1."""
    assert sorted_values
    index = -int(-fraction * len(sorted_values) // 1) - 1
    return sorted_values[max(index, 0)]


class LoadGenerator:
    """The load generator. It runs for the duration of an `async with` block."""

    def __init__(self, endpoints: dict[str, str], distribution: Distribution, rate: int) -> None:
        """Prepare `rate` requests per second to `endpoints`, the client addresses by node ID."""
        self._targets = [_Target(node, endpoint) for node, endpoint in endpoints.items()]
        self._random = Random()  # noqa: S311 - not used for secrets
        self._choose = make_key_chooser(distribution, self._random)
        self._name = f"load {distribution.value}"
        self._rate = rate
        self._calls: set[asyncio.Task[None]] = set()
        self._stats = IntervalStats()
        self._failed: Counter[str] = Counter()  # Totals since the start.
        self._task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        """Start sending requests."""
        self._task = asyncio.get_running_loop().create_task(self._send())
        return self

    async def __aexit__(self, *_: object) -> None:
        """Stop sending, and cancel the unanswered requests."""
        assert self._task is not None
        self._task.cancel()
        pending = [self._task, *self._calls]
        for call in pending:
            call.cancel()
        await asyncio.gather(*pending, return_exceptions=True)
        for target in self._targets:
            await target.channel.close()

    def take_summary(self, seconds: float) -> str:
        """Summarize the `seconds` since the previous call in one line, and start a new interval."""
        stats, self._stats = self._stats, IntervalStats()
        self._failed.update(stats.failed)
        latencies = sorted(stats.latencies_ms)
        parts = [self._name, f"{len(latencies) / seconds:.0f} ops/s"]
        if latencies:
            p50, p99 = percentile(latencies, 0.5), percentile(latencies, 0.99)
            parts += [f"p50 {p50:.1f} ms", f"p99 {p99:.1f} ms"]
        errors = f"errors {stats.failed.total()}"
        if self._failed:
            kinds = ", ".join(f"{count} {kind}" for kind, count in self._failed.most_common())
            errors += f" (total: {kinds})"
        parts.append(errors)
        if stats.skipped:
            parts.append(f"skipped {stats.skipped}")
        return "  ".join(parts)

    async def _send(self) -> None:
        sent = 0
        started = time.monotonic()
        while True:
            due = int((time.monotonic() - started) * self._rate)
            # After a pause of this process, catch up by at most one second to avoid a large burst.
            sent = max(sent, due - self._rate)
            for _ in range(due - sent):
                self._start_call()
            sent = due
            await asyncio.sleep(TICK_S)

    def _start_call(self) -> None:
        if len(self._calls) >= IN_FLIGHT_MAX:
            self._stats.skipped += 1
            return
        call = asyncio.get_running_loop().create_task(self._call())
        self._calls.add(call)
        call.add_done_callback(self._calls.discard)

    async def _call(self) -> None:
        target = self._pick_target()
        key = b"load:%05d" % self._choose()
        started = time.monotonic()
        try:
            if self._random.random() < 0.5:
                await target.stub.Get(kvstore_pb2.GetRequest(key=key), timeout=REQUEST_TIMEOUT_S)
            else:
                value = self._random.randbytes(VALUE_BYTES)
                request = kvstore_pb2.PutRequest(key=key, value=value, skip_old_value=True)
                await target.stub.Put(request, timeout=REQUEST_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            self._stats.failed[error.code().name] += 1
            target.avoid_until = time.monotonic() + AVOID_S
        else:
            self._stats.latencies_ms.append((time.monotonic() - started) * 1000)

    def _pick_target(self) -> "_Target":
        """Return a random node that has not failed recently, or else the one that failed first."""
        now = time.monotonic()
        healthy = [t for t in self._targets if t.avoid_until <= now]
        if healthy:
            return self._random.choice(healthy)
        return min(self._targets, key=lambda t: t.avoid_until)


class _Target:
    """The connection to one node, and the time until which the node is avoided."""

    def __init__(self, node: str, endpoint: str) -> None:
        self.node = node
        self.avoid_until = 0.0  # Monotonic time in seconds.
        self.channel = CredentialLoader(None).open_channel(endpoint, _OPTIONS)
        self.stub: Any = kvstore_pb2_grpc.KVStoreStub(self.channel)


async def show_statistics(load: LoadGenerator, status_line: StatusLine) -> None:
    """Update the status line every second until cancelled."""
    last = time.monotonic()
    while True:
        await asyncio.sleep(1)
        now = time.monotonic()
        status_line.show(load.take_summary(now - last))
        last = now
