"""The load generator: a closed loop of clients that each have one request in flight.

Clients are assigned to the target's addresses round-robin. gRPC clients of one address share a
connection, as the users of a gRPC channel do. Every RESP client has its own connection.

Only successful requests count towards throughput and latency. A client pauses after a failure, and
stops when its connection is closed. The generator runs on one thread and measures that thread's CPU
time, so a result shows whether the generator or the server limited it.
"""

import asyncio
import itertools
import random
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np
import uvloop

from loadtest.harness import connections
from loadtest.harness.connections import CLOSED, OK, Connection, Target
from loadtest.harness.workload import (
    Distribution,
    KeyGenerator,
    ValueGenerator,
    ValueSizes,
    key_name,
)

Request = tuple[bytes, bytes | None]  # A key and the value to put. None makes the request a get.

FAILURE_PAUSE_S: Final = 0.01  # Rejections are fast, so without a pause they would flood a server.
# A connection is closed if a request has had no response for this long.
RESPONSE_TIMEOUT_S: Final = connections.TIMEOUT_S + 1.0
WRITE_ATTEMPTS: Final = 20
WRITE_RETRY_PAUSE_S: Final = 0.25
# The generator is the bottleneck if it uses this share of one CPU. A single client and the server
# take turns, so there the generator dominates the result as soon as it uses half of the time.
BOTTLENECK_CPU_SHARE: Final = 0.8
BOTTLENECK_CPU_SHARE_ONE_CLIENT: Final = 0.5


class LoadError(Exception):
    """The keys of a workload could not be written."""


@dataclass(frozen=True, slots=True)
class Workload:
    """The keys and values of a load."""

    keys: int = 10_000
    sizes: ValueSizes = field(default_factory=lambda: ValueSizes(100, 100))
    distribution: Distribution = Distribution.UNIFORM


@dataclass(slots=True)
class Result:
    """The measurements of one run of the generator."""

    clients: int
    seconds: float = 0.0  # From the first request to the last response.
    cpu_s: float = 0.0  # The generator's own CPU time.
    latencies_us: list[float] = field(default_factory=list)  # One per successful request.
    failures: Counter[str] = field(default_factory=Counter)  # By error code.
    failed_keys: list[bytes] = field(default_factory=list)

    @property
    def per_second(self) -> float:
        """The number of successful requests per second."""
        return len(self.latencies_us) / self.seconds

    @property
    def cpu_share(self) -> float:
        """The share of one CPU that the generator used, from 0 to 1."""
        return self.cpu_s / self.seconds


def is_bottleneck(cpu_share: float, clients: int) -> bool:
    """Return True if a generator that used this share of one CPU limited the result."""
    return cpu_share >= (BOTTLENECK_CPU_SHARE_ONE_CLIENT if clients == 1 else BOTTLENECK_CPU_SHARE)


def percentile_ms(latencies_us: Sequence[float], percent: float) -> float:
    """Return a percentile (0 to 100) of the latencies in ms, or NaN if there are none."""
    if not len(latencies_us):
        return float("nan")
    return float(np.percentile(latencies_us, percent, method="inverted_cdf")) / 1000


def measure(
    target: Target, workload: Workload, *, clients: int, seconds: float, read_share: float
) -> Result:
    """Send requests for `seconds`, and wait for the last responses.

    `read_share` is the fraction of gets, from 0 to 1. A get that finds no value is a failure, so
    call `write_keys` first.

    Raises:
        OSError: A connection could not be opened.
    """
    seed = random.getrandbits(32)
    next_key = KeyGenerator(workload.distribution, workload.keys, seed).next
    next_value = ValueGenerator(workload.sizes, seed).next

    def requests() -> Iterator[Request]:
        end = time.perf_counter() + seconds
        while True:  # Even a very short run on a busy machine sends one request.
            yield next_key(), None if random.random() < read_share else next_value()
            if time.perf_counter() >= end:
                return

    return send_requests(target, clients, requests())


def write_keys(target: Target, workload: Workload, clients: int = 200) -> None:
    """Write every key of the workload once, and retry the writes that fail.

    Raises:
        LoadError: Some keys were still not written after WRITE_ATTEMPTS attempts.
        OSError: A connection could not be opened.
    """
    values = ValueGenerator(workload.sizes, random.getrandbits(32))
    keys: Iterator[bytes] = map(key_name, range(workload.keys))
    for _ in range(WRITE_ATTEMPTS):
        result = send_requests(target, clients, ((key, values.next()) for key in keys))
        if not result.failures:
            return
        keys = itertools.chain(result.failed_keys, keys)  # Closed connections leave keys unsent.
        time.sleep(WRITE_RETRY_PAUSE_S)
    raise LoadError(
        f"writes to {','.join(target.addresses)} still failed after {WRITE_ATTEMPTS} attempts: "
        f"{dict(result.failures)}"
    )


def send_requests(target: Target, clients: int, requests: Iterator[Request]) -> Result:
    """Let `clients` clients take requests from one iterator until it ends.

    Raises:
        OSError: A connection could not be opened.
    """
    return uvloop.run(_send_requests(target, clients, requests))


async def _send_requests(target: Target, count: int, requests: Iterator[Request]) -> Result:
    result, addresses = Result(count), target.addresses
    opened: list[Connection] = []
    try:
        for number in range(count if target.protocol == "resp" else min(count, len(addresses))):
            address = addresses[number % len(addresses)]
            opened.append(await connections.connect(target, address))
        clients = [_Client(opened[i % len(opened)], requests, result) for i in range(count)]
        started, cpu_started = time.perf_counter(), time.thread_time()
        for client in clients:
            client.send_next()
        running = {client.stopped for client in clients}
        while running:
            _, running = await asyncio.wait(running, timeout=RESPONSE_TIMEOUT_S / 4)
            for client in clients:
                client.close_if_overdue()
        result.seconds = time.perf_counter() - started
        result.cpu_s = time.thread_time() - cpu_started
    finally:
        for connection in opened:
            connection.close()
        await asyncio.sleep(0)  # The event loop closes the sockets in its next iteration.
    return result


class _Client:
    """A client that sends its next request as soon as the previous one has been answered."""

    def __init__(self, connection: Connection, requests: Iterator[Request], result: Result) -> None:
        self.stopped: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._connection = connection
        self._requests = requests
        self._result = result
        self._key = b""
        self._sent_at = 0.0

    def send_next(self) -> None:
        if not self._connection.is_open:
            self._result.failures[CLOSED] += 1  # The load now has fewer clients than it states.
            self.stopped.set_result(None)
        elif (request := next(self._requests, None)) is None:
            self.stopped.set_result(None)
        else:
            self._key, value = request
            self._sent_at = time.perf_counter()
            self._connection.send(self._key, value, self._handle_response)

    def close_if_overdue(self) -> None:
        if not self.stopped.done() and time.perf_counter() - self._sent_at > RESPONSE_TIMEOUT_S:
            self._connection.close()

    def _handle_response(self, outcome: str) -> None:
        if outcome == OK:
            self._result.latencies_us.append((time.perf_counter() - self._sent_at) * 1e6)
            self.send_next()
            return
        self._result.failures[outcome] += 1
        self._result.failed_keys.append(self._key)
        if outcome == CLOSED:
            self.stopped.set_result(None)
        else:
            self.stopped.get_loop().call_later(FAILURE_PAUSE_S, self.send_next)
