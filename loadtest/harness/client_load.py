"""A load generator that drives DynaKV's gRPC API with grpcio, from one or more processes.

In a closed loop, each worker sends its next message when the previous one has been answered. This
finds the maximum throughput, but hides how long the requests that were not sent would have waited.

In an open loop, message i is scheduled at i / rate, regardless of earlier responses. Its latency is
measured from the scheduled time, not from the time at which it was sent. This avoids coordinated
omission (Gil Tene, "How NOT to Measure Latency"). At most `workers` messages are in flight. If all
workers are busy, a message waits, and the wait counts towards its latency.

One Python process can use only one core. To saturate a faster cluster, add processes
(`run_in_processes`) rather than workers.
"""

import asyncio
import math
import multiprocessing
import queue
import random
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from multiprocessing.synchronize import Barrier
from typing import Any, Final, Self

import grpc
import grpc.aio

from dynakv import limits
from dynakv.errors import RefusedError
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import kvstore_pb2_grpc
from loadtest.harness import failures
from loadtest.harness.histogram import LatencyHistogram
from loadtest.harness.workload import (
    Distribution,
    KeyGenerator,
    ValueGenerator,
    ValueSizes,
    key_name,
)

CHANNEL_OPTIONS: Final = (
    ("grpc.use_local_subchannel_pool", 1),  # give each channel its own TCP connection
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", limits.transport.MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", limits.transport.MESSAGE_BYTES_MAX),
)
CALL_TIMEOUT_S: Final = 10.0
CONNECT_TIMEOUT_S: Final = 5.0
PRELOAD_MESSAGE_BYTES: Final = 1 << 20  # approximate size of one preload message
PRELOAD_CONCURRENCY: Final = 16
PRELOAD_TIMEOUT_S: Final = 30.0  # time limit for one preload message, including retries
PRELOAD_RETRY_PAUSE_S: Final = 0.1
START_TIMEOUT_S: Final = 60.0  # time for all processes to start, build their key tables and connect


@dataclass(frozen=True, slots=True)
class LoadSpec:
    """The parameters of the load that one process generates."""

    endpoints: tuple[str, ...]
    connections: int  # spread over the endpoints
    workers: int
    read_share: float  # 0: only puts, 1: only gets
    distribution: Distribution
    keys: int
    sizes: ValueSizes
    batch: int  # requests per message; 1 uses Put and Get, more uses Pipeline
    level: int  # a consistency level, as its protobuf enum value
    seconds: float
    warmup_s: float
    seed: int
    interval_s: float = 0.0  # time between messages; 0 means a closed loop
    offset_s: float = 0.0  # delay of the first message, to interleave several processes


@dataclass(slots=True)
class LoadResult:
    """The results of a load, excluding the warm-up.

    A request is an operation on one key. A message is one gRPC call, which carries `batch`
    requests.
    """

    done: int = 0  # requests that succeeded within the measurement window
    missing: int = 0  # gets that did not find their key
    # The number of failed requests by (put or get, failure category).
    failed: Counter[tuple[str, str]] = field(default_factory=Counter)
    unsent: int = 0  # scheduled requests that were still unsent long after the window ended
    # The latencies of the messages scheduled in the window, except those that failed completely.
    latencies: dict[str, LatencyHistogram] = field(
        default_factory=lambda: {"put": LatencyHistogram(), "get": LatencyHistogram()}
    )
    # Open loop only: the delay from the scheduled time to the actual send.
    send_delay: LatencyHistogram = field(default_factory=LatencyHistogram)
    cpu_s: float = 0.0  # CPU time used by the generator

    def merge(self, other: Self) -> None:
        """Add the results of another process or measurement to this one."""
        self.done += other.done
        self.missing += other.missing
        self.failed.update(other.failed)
        self.unsent += other.unsent
        for kind, latencies in other.latencies.items():
            self.latencies[kind].merge(latencies)
        self.send_delay.merge(other.send_delay)
        self.cpu_s += other.cpu_s


class Schedule:
    """The times at which a load generator sends its gRPC calls, in seconds of a monotonic clock."""

    def __init__(self, load: LoadSpec, started: float) -> None:
        """Start the schedule at `started`. The measurement window opens after the warm-up."""
        self.window_start = started + load.warmup_s
        self.window_end = self.window_start + load.seconds
        self._first = started + load.offset_s
        self._interval = load.interval_s
        # Count messages instead of summing intervals, which would accumulate rounding errors.
        self._taken = 0

    def next(self, now: float) -> float | None:
        """Return the scheduled time of the next message, or None if the schedule has ended.

        In an open loop that has fallen behind, the time is in the past.
        """
        due = now
        if self._interval:
            due = self._first + self._taken * self._interval
            self._taken += due < self.window_end
        return due if due < self.window_end else None

    def remaining(self) -> int:
        """Return the number of scheduled messages that no worker has taken; 0 in a closed loop."""
        if not self._interval:
            return 0
        total = math.ceil((self.window_end - self._first) / self._interval)
        return max(total - self._taken, 0)

    def in_window(self, moment: float) -> bool:
        """Return True if the time lies within the measurement window."""
        return self.window_start <= moment < self.window_end


class LoadGenerator:
    """Runs the workers of one process and collects their results."""

    def __init__(self, load: LoadSpec, clock: Callable[[], float] = time.monotonic) -> None:
        """Prepare the keys and values. Nothing is sent until `run` is called."""
        self.load = load
        self._clock = clock
        self.result = LoadResult()
        self._random = random.Random(load.seed)
        self._keys = KeyGenerator(load.distribution, load.keys, load.seed)
        self._values = ValueGenerator(load.sizes, load.seed)

    async def run(self, stubs: list[Any]) -> LoadResult:
        """Send requests until the measurement has ended, wait for responses, and return the
        results.
        """
        cpu_s = time.process_time()
        schedule = Schedule(self.load, self._clock())
        workers = [
            self._run_worker(stubs[i % len(stubs)], schedule)
            for i in range(max(self.load.workers, 1))
        ]
        await asyncio.gather(*workers)
        self.result.unsent = schedule.remaining() * self.load.batch
        self.result.cpu_s = time.process_time() - cpu_s
        return self.result

    async def _run_worker(self, stub: Any, schedule: Schedule) -> None:
        open_loop = self.load.interval_s > 0
        while self._clock() < schedule.window_end + CALL_TIMEOUT_S:
            due = schedule.next(self._clock())
            if due is None:
                return
            if open_loop:
                wait_s = due - self._clock()
                if wait_s > 0:
                    await asyncio.sleep(wait_s)
                if schedule.in_window(due):
                    self.result.send_delay.record(self._clock() - due)
            await self._send(stub, due, schedule)

    async def _send(self, stub: Any, due: float, schedule: Schedule) -> None:
        kind = "get" if self._random.random() < self.load.read_share else "put"
        method, request = self._build_request(stub, kind)
        in_window = schedule.in_window(due)
        try:
            response = await method(request, timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            if in_window:
                category = failures.classify_rpc_error(error, is_write=kind == "put")
                self.result.failed[kind, category] += self.load.batch
            await asyncio.sleep(failures.PAUSE_S)
            return
        now = self._clock()
        failed = self._count_entries(kind, response, in_window=in_window)
        if schedule.in_window(now):
            self.result.done += self.load.batch - failed
        if failed == self.load.batch:
            await asyncio.sleep(failures.PAUSE_S)
        elif in_window:
            self.result.latencies[kind].record(now - due)

    def _build_request(self, stub: Any, kind: str) -> tuple[Any, Any]:
        batch, level = self.load.batch, self.load.level
        if batch == 1:
            if kind == "get":
                return stub.Get, pb.GetRequest(key=self._keys.next(), level=level)  # type: ignore[arg-type]
            value = self._values.next()
            key = self._keys.next()
            return stub.Put, pb.PutRequest(key=key, value=value, skip_old_value=True, level=level)  # type: ignore[arg-type]
        keys = [self._keys.next() for _ in range(batch)]
        if kind == "get":
            step = pb.Step(get=pb.GetStep(keys=keys))
        else:
            step = pb.Step(put=pb.PutStep(keys=keys, values=[self._values.next() for _ in keys]))
        return stub.Pipeline, pb.PipelineRequest(level=level, steps=[step])  # type: ignore[arg-type]

    def _count_entries(self, kind: str, response: Any, *, in_window: bool) -> int:
        """Record the failed and the missing keys of a response, and return how many keys failed."""
        if self.load.batch == 1:
            if in_window and kind == "get" and not response.exists:
                self.result.missing += 1
            return 0
        failed = 0
        for step_result in response.results:
            step_failed = 0
            for errors in step_result.errors:
                step_failed += len(errors.entries)
                if in_window:
                    self.result.failed[kind, failures.classify_entry_errors(errors)] += len(
                        errors.entries
                    )
            failed += step_failed
            if in_window and kind == "get":
                found = step_result.get.exists
                self.result.missing += len(found) - sum(found) - step_failed
        return failed


async def connect(load: LoadSpec) -> tuple[list[grpc.aio.Channel], list[Any]]:
    """Connect to the endpoints and return the channels and their stubs.

    Raises:
        RefusedError: An endpoint did not answer the handshake in time.
    """
    channels = [
        grpc.aio.insecure_channel(load.endpoints[i % len(load.endpoints)], options=CHANNEL_OPTIONS)
        for i in range(load.connections)
    ]
    stubs = [kvstore_pb2_grpc.KVStoreStub(c) for c in channels]
    hello = pb.HandshakeRequest()
    for i, stub in enumerate(stubs):
        try:
            await stub.Handshake(hello, wait_for_ready=True, timeout=CONNECT_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            endpoint = load.endpoints[i % len(load.endpoints)]
            raise RefusedError(
                f"{endpoint} did not answer within {CONNECT_TIMEOUT_S:.0f} s: {error.code().name}"
            ) from None
    return channels, stubs


async def preload_keys(load: LoadSpec) -> None:
    """Write every key once, with several messages in flight.

    A failed message is retried whatever its outcome was, because nodes reject writes for a moment
    after they start. This is safe because no other client writes these keys yet.

    Raises:
        RefusedError: An endpoint is unreachable, or a message kept failing.
    """
    channels, stubs = await connect(load)
    values = ValueGenerator(load.sizes, load.seed)
    batch = max(min(PRELOAD_MESSAGE_BYTES // max(load.sizes.max_bytes, 1), 500), 1)
    batch_starts = iter(range(0, load.keys, batch))

    async def worker(stub: Any) -> None:
        for first in batch_starts:
            keys = [key_name(i) for i in range(first, min(first + batch, load.keys))]
            step = pb.Step(put=pb.PutStep(keys=keys, values=[values.next() for _ in keys]))
            await _write_with_retries(stub, pb.PipelineRequest(steps=[step]))

    await asyncio.gather(*(worker(stubs[i % len(stubs)]) for i in range(PRELOAD_CONCURRENCY)))
    for channel in channels:
        await channel.close()


async def _write_with_retries(stub: Any, request: pb.PipelineRequest) -> None:
    """Retry a batch of puts until all succeed. Raises RefusedError after PRELOAD_TIMEOUT_S."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + PRELOAD_TIMEOUT_S
    while True:
        try:
            response = await stub.Pipeline(request, timeout=CALL_TIMEOUT_S)
            failure = "; ".join(errors.message for errors in response.results[0].errors)
        except grpc.aio.AioRpcError as error:
            failure = failures.classify_rpc_error(error, is_write=True)
        if not failure:
            return
        if loop.time() > deadline:
            raise RefusedError(
                f"the keys could not be loaded within {PRELOAD_TIMEOUT_S:.0f} s: {failure}"
            )
        await asyncio.sleep(PRELOAD_RETRY_PAUSE_S)


def run_in_processes(load: LoadSpec, count: int) -> LoadResult:
    """Run the load in `count` processes that start together, and return their merged results.

    Each process sends the full load described by `load`, with its own seed. In an open loop, the
    schedules of the processes are interleaved.

    Raises:
        RefusedError: A process failed or did not finish in time.
    """
    context = multiprocessing.get_context("spawn")
    results: Any = context.Queue()
    barrier = context.Barrier(count)
    loads = [
        replace(load, seed=load.seed + i, offset_s=load.interval_s * i / count)
        for i in range(count)
    ]
    children = [
        context.Process(target=_child_main, args=(child_load, barrier, results), daemon=True)
        for child_load in loads
    ]
    for child in children:
        child.start()
    total = LoadResult()
    try:
        timeout_s = START_TIMEOUT_S + load.warmup_s + load.seconds + 2 * CALL_TIMEOUT_S
        for _ in children:
            failure, packed = results.get(timeout=timeout_s)
            if failure:
                raise RefusedError(f"a load generator failed: {failure}")
            total.merge(_unpack(packed))
    except queue.Empty:
        raise RefusedError(f"a load generator did not end within {timeout_s:.0f} s") from None
    finally:
        for child in children:
            child.join(timeout=5)
            child.kill()
            child.join()
    return total


def _child_main(load: LoadSpec, barrier: Barrier, results: Any) -> None:
    """Run the load in a child process, and put its result or its error on the queue."""
    loop_factory = None
    try:
        import uvloop

        loop_factory = uvloop.new_event_loop
    except ImportError:  # uvloop is not available on every platform; use asyncio's loop
        pass
    try:
        with asyncio.Runner(loop_factory=loop_factory) as runner:
            result = runner.run(_connect_and_run(load, barrier))
    except Exception as error:  # noqa: BLE001  # the parent process reports the error
        barrier.abort()
        results.put((f"{type(error).__name__}: {error}", {}))
    else:
        results.put(("", _pack(result)))


async def _connect_and_run(load: LoadSpec, barrier: Barrier) -> LoadResult:
    generator = LoadGenerator(load)
    channels, stubs = await connect(load)
    await asyncio.to_thread(barrier.wait, START_TIMEOUT_S)
    result = await generator.run(stubs)
    for channel in channels:
        await channel.close()
    return result


def _pack(result: LoadResult) -> dict[str, Any]:
    """Convert a result to plain values, because a histogram's C array cannot be pickled."""
    return {
        "done": result.done,
        "missing": result.missing,
        "failed": result.failed,
        "unsent": result.unsent,
        "cpu_s": result.cpu_s,
        "send_delay": result.send_delay.encode(),
        "latencies": {kind: histogram.encode() for kind, histogram in result.latencies.items()},
    }


def _unpack(packed: dict[str, Any]) -> LoadResult:
    plain = {name: packed[name] for name in ("done", "missing", "failed", "unsent", "cpu_s")}
    latencies = {kind: LatencyHistogram.decode(raw) for kind, raw in packed["latencies"].items()}
    return LoadResult(
        latencies=latencies, send_delay=LatencyHistogram.decode(packed["send_delay"]), **plain
    )
