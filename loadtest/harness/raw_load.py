"""A load generator for comparing servers, built on `loadtest/harness/raw_clients.py`.

In a closed loop, each connection sends its next batch when the previous one has been answered. In
an open loop, requests are scheduled at a fixed rate regardless of earlier responses, and latency is
measured from the scheduled time, which avoids coordinated omission.

The generator runs in one thread and uses callbacks instead of tasks. It is still Python, and it can
become the bottleneck before a fast server does. `RawLoadResult.generator_cpus` close to 1 shows
that it has.
"""

import asyncio
import contextlib
import gc
import time
from array import array
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from typing import Any, Final

import numpy as np

from loadtest.harness.raw_clients import RawClient, clock
from loadtest.harness.workload import (
    Distribution,
    KeyGenerator,
    ValueGenerator,
    ValueSizes,
    key_name,
)

DRAIN_TIMEOUT_S: Final = 10.0  # how long to wait for pending responses after a load ends
PRELOAD_BATCH_BYTES: Final = 1 << 20
# The time limit for one batch, including retries. A node with a busy disk rejects some writes.
PRELOAD_TIMEOUT_S: Final = 60.0
VALUE_POOL_SIZE: Final = 64  # number of distinct values
TICK_S: Final = 0.002  # shortest sleep of an open loop; at 5,000 requests/s, ten are sent per tick


@dataclass(frozen=True, slots=True)
class Workload:
    """The parameters of a load: operation mix, keys, values and concurrency."""

    read_share: float  # fraction of gets, from 0 (only puts) to 1
    distribution: Distribution = Distribution.UNIFORM
    value_bytes: int = 100
    keys: int = 10_000
    connections: int = 50
    pipeline: int = 1
    seed: int = 1


@dataclass(slots=True)
class RawLoadResult:
    """The results of a load. `latencies` has one entry per successful request, in microseconds."""

    seconds: float = 0.0
    latencies: "array[int]" = field(default_factory=lambda: array("I"))
    missing: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    unanswered: int = 0
    generator_cpus: float = 0.0

    @property
    def done(self) -> int:
        """The number of requests that succeeded within the measurement window."""
        return len(self.latencies)

    def record(self, outcome: str, seconds: float) -> None:
        """Record the outcome and latency of one request."""
        if outcome in ("", "missing"):
            self.latencies.append(min(int(seconds * 1e6), 0xFFFFFFFF))
            if outcome:
                self.missing += 1
        else:
            self.errors[outcome] += 1


def percentile_ms(latencies_us: Sequence[int], percent: float) -> float:
    """Return a percentile (0 to 100) of the latencies in ms, or 0 if there are none."""
    if not len(latencies_us):
        return 0.0
    return float(np.percentile(latencies_us, percent, method="inverted_cdf")) / 1000


class RequestSource:
    """An endless sequence of requests for a workload."""

    def __init__(self, workload: Workload) -> None:
        """Prepare the key generator and a pool of values."""
        self._workload = workload
        self._keys = KeyGenerator(workload.distribution, workload.keys, workload.seed)
        values = ValueGenerator(
            ValueSizes(workload.value_bytes, workload.value_bytes), workload.seed
        )
        self._values = [values.next() for _ in range(VALUE_POOL_SIZE)]
        self._count = 0
        self._reads = 0.0

    def take(self, count: int) -> list[tuple[str, bytes, bytes]]:
        """Return the next `count` requests, with puts and gets evenly interleaved."""
        requests, keys, values = [], self._keys, self._values
        read_share = self._workload.read_share
        for _ in range(count):
            self._count += 1
            self._reads += read_share
            if self._reads >= 1.0:
                self._reads -= 1.0
                requests.append(("get", keys.next(), b""))
            else:
                requests.append(("put", keys.next(), values[self._count % VALUE_POOL_SIZE]))
        return requests


async def run_closed_loop(
    clients: Sequence[RawClient],
    workload: Workload,
    seconds: float,
    warmup_s: float,
    sample: Callable[[], Any] = lambda: None,
    drain_timeout_s: float = DRAIN_TIMEOUT_S,
) -> tuple[RawLoadResult, list[Any]]:
    """Measure a closed loop, in which each connection waits for responses before it sends more.

    Args:
        clients: Open connections. Each keeps `workload.pipeline` requests in flight.
        workload: The requests to send.
        seconds: Length of the measurement window.
        warmup_s: Time before the window, during which nothing is recorded.
        sample: Called at the start and at the end of the window, for example to read CPU usage.
        drain_timeout_s: How long to wait for pending responses after the window.

    Returns:
        The results, and the two values that `sample` returned.
    """
    loop = asyncio.get_running_loop()
    source, samples = RequestSource(workload), list[Any]()
    cpu_s = 0.0

    def take_sample() -> None:
        nonlocal cpu_s
        samples.append(sample())
        cpu_s = time.process_time() - cpu_s

    gc.collect()
    gc.disable()
    try:
        state = _ClosedLoop(clients, source, workload.pipeline, clock() + warmup_s, seconds)
        loop.call_later(warmup_s, take_sample)
        loop.call_later(warmup_s + seconds, take_sample)
        state.start()
        try:
            async with asyncio.timeout(warmup_s + seconds + drain_timeout_s):
                await state.finished.wait()
        except TimeoutError:
            state.result.unanswered = state.in_flight
    finally:
        gc.enable()
    while len(samples) < 2:  # every connection was lost
        take_sample()
    state.result.generator_cpus = cpu_s / seconds
    return state.result, samples


class _ClosedLoop:
    """A load in which each connection sends a new batch when its previous one is answered.

    Each batch is tagged with [send time, number of unanswered requests], and the client passes that
    tag back with every response.
    """

    def __init__(
        self,
        clients: Sequence[RawClient],
        source: RequestSource,
        pipeline: int,
        window_start: float,
        seconds: float,
    ) -> None:
        self.result = RawLoadResult(seconds)
        self.finished = asyncio.Event()
        self.in_flight = 0
        self._clients = clients
        self._source = source
        self._pipeline = pipeline
        self._window_start, self._window_end = window_start, window_start + seconds

    def start(self) -> None:
        for client in self._clients:
            client.on_reply = partial(self._on_reply, client)
        for client in self._clients:
            self._send_batch(client)

    def _send_batch(self, client: RawClient) -> None:
        self.in_flight += self._pipeline
        client.send(self._source.take(self._pipeline), [clock(), self._pipeline])

    def _on_reply(self, client: RawClient, tag: list[Any], outcome: str, now: float) -> None:
        if self._window_start <= now < self._window_end:
            self.result.record(outcome, now - tag[0])
        self.in_flight -= 1
        tag[1] -= 1
        if not tag[1]:
            if now < self._window_end and client.open:
                self._send_batch(client)
            elif not self.in_flight:
                self.finished.set()


def ignore_second(second: int) -> None:
    """Do nothing. This is the default `on_second` callback of `run_open_loop`."""
    del second


@dataclass(slots=True)
class SecondResult:
    """The results of the requests that were scheduled within one second of an open loop."""

    latencies: "array[int]" = field(default_factory=lambda: array("I"))
    errors: Counter[str] = field(default_factory=Counter)
    sent: int = 0
    done: int = 0  # successful responses received in this second, whenever they were scheduled


async def run_open_loop(
    clients: Sequence[RawClient],
    workload: Workload,
    rates: Sequence[float],
    on_second: Callable[[int], None] = ignore_second,
    drain_timeout_s: float = DRAIN_TIMEOUT_S,
) -> tuple[list[SecondResult], float]:
    """Measure an open loop, which sends requests on schedule without waiting for responses.

    Puts and gets are not recorded separately, so the workload should contain only one of them.

    Args:
        clients: Open connections, which are used round-robin.
        workload: The requests to send.
        rates: The number of requests to schedule in each second.
        on_second: Called with the index of each second when it starts.
        drain_timeout_s: How long to wait for pending responses at the end.

    Returns:
        The results of each second, and the p99 of the delay from schedule to send, in ms.
    """
    state = _OpenLoop(clients, RequestSource(workload), len(rates))
    schedule, upcoming = _schedule(rates), list[float]()
    current_second = -1
    while True:
        if not upcoming:
            upcoming = list(islice(schedule, 1))
        if not upcoming:
            break
        await asyncio.sleep(max(state.started + upcoming[0] - clock(), TICK_S))
        now = clock() - state.started
        if current_second < int(now) < len(rates):
            current_second = int(now)
            on_second(current_second)
        while upcoming and upcoming[0] <= now:
            state.send(upcoming[0], now)
            upcoming = list(islice(schedule, 1))
    await state.drain(drain_timeout_s)
    return state.seconds, percentile_ms(state.send_delays_us, 99)


class _OpenLoop:
    """A load that sends requests at scheduled times, and records their latencies per second.

    Each request is tagged with its scheduled time, which the client passes back with the response.
    """

    def __init__(self, clients: Sequence[RawClient], source: RequestSource, seconds: int) -> None:
        self.seconds = [SecondResult() for _ in range(seconds)]
        self.send_delays_us = array("I")
        self._clients = clients
        self._source = source
        self._sent_count = 0
        self._in_flight = 0
        self._all_sent = False
        self._finished = asyncio.Event()
        for client in clients:
            client.on_reply = self._on_reply
        self.started = clock() + 0.05

    def send(self, due: float, now: float) -> None:
        """Send the next request on the next connection."""
        self._sent_count += 1
        self._in_flight += 1
        self.seconds[int(due)].sent += 1
        self.send_delays_us.append(int((now - due) * 1e6))
        client = self._clients[self._sent_count % len(self._clients)]
        if client.open:
            client.send(self._source.take(1), due)
        else:
            self._on_reply(due, "CLOSED", clock())

    def _on_reply(self, due: float, outcome: str, now: float) -> None:
        self._in_flight -= 1
        second = self.seconds[int(due)]
        if outcome in ("", "missing"):
            received = now - self.started
            second.latencies.append(int((received - due) * 1e6))
            if received < len(self.seconds):
                self.seconds[int(received)].done += 1
        else:
            second.errors[outcome] += 1
        if self._all_sent and not self._in_flight:
            self._finished.set()

    async def drain(self, timeout_s: float) -> None:
        """Wait for the pending responses, and count those that do not arrive as UNANSWERED."""
        self._all_sent = True
        if self._in_flight:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._finished.wait(), timeout_s)
        for second in self.seconds:
            lost = second.sent - len(second.latencies) - sum(second.errors.values())
            if lost:
                second.errors["UNANSWERED"] += lost


def _schedule(rates: Sequence[float]) -> Iterator[float]:
    for second, rate in enumerate(rates):
        for number in range(round(rate)):
            yield second + number / rate


async def preload_keys(clients: Sequence[RawClient], workload: Workload) -> None:
    """Write every key once, retrying failed batches. There is no limit on the total time.

    Raises:
        ValueError: A batch still failed after PRELOAD_TIMEOUT_S, or its connection was closed.
    """
    # Only puts carry values, so the source must not produce any gets.
    values = RequestSource(replace(workload, read_share=0.0))
    batch = max(min(PRELOAD_BATCH_BYTES // workload.value_bytes, 64), 1)
    batch_starts = iter(range(0, workload.keys, batch))

    async def work(client: RawClient) -> None:
        for first in batch_starts:
            keys = [key_name(i) for i in range(first, min(first + batch, workload.keys))]
            deadline = clock() + PRELOAD_TIMEOUT_S
            while True:
                puts = [
                    ("put", key, value)
                    for key, (_, _, value) in zip(keys, values.take(len(keys)), strict=True)
                ]
                outcomes = await send_and_wait(client, puts)
                failed = [o for o in outcomes if o]
                if not failed:
                    break
                if clock() > deadline or not client.open:
                    raise ValueError(f"keys could not be written: {Counter(failed)}")
                await asyncio.sleep(0.1)

    await asyncio.gather(*(work(client) for client in clients[:16]))


async def send_and_wait(
    client: RawClient, requests: Sequence[tuple[str, bytes, bytes]]
) -> list[str]:
    """Send the requests, wait for all responses, and return their outcomes."""
    done: asyncio.Future[list[str]] = asyncio.get_running_loop().create_future()
    outcomes: list[str] = []

    def reply(tag: Any, outcome: str, now: float) -> None:
        del tag, now
        outcomes.append(outcome)
        if len(outcomes) == len(requests) and not done.done():
            done.set_result(outcomes)

    client.on_reply = reply
    client.send(requests, None)
    return await asyncio.wait_for(done, PRELOAD_TIMEOUT_S)
