"""Measure the write and read throughput of one node's storage engine.

The benchmark needs about a minute and 1 GB in `--directory`. It prints:

1. The time of a bare 4 KiB write and fdatasync, which is the lower bound for a commit.
2. Durable inserts, durable overwrites and reads per second, by batch size. Each is measured with an
   idle event loop and with a busy one, which competes with the storage threads for the GIL as a
   node's own work does.
3. The throughput of 35 tasks that send 80 % gets and 20 % puts, in batches of 64 and of 1. As in a
   node, gets try the record cache first, and `dynakv/server/disk_queue.py` groups the puts of all
   tasks into transactions. A batch is complete when its puts are on disk.
4. The latency of commits while cached gets saturate the event loop.

`--mix` runs only the last two.
"""

import argparse
import asyncio
import os
import random
import shutil
import sys
import tempfile
import time
from array import array
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from random import Random
from typing import Any, Final

import apsw

from dynakv.core.record import Record, make_record
from dynakv.core.store.cache import MISS, RecordCache
from dynakv.core.store.operations import (
    MergeRecords,
    MergeRecordsResult,
    ReadRecords,
    ReadRecordsResult,
)
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout, group_shift, token_of
from dynakv.server.disk_queue import DiskQueue
from dynakv.storage.sqlite.store import Store
from loadtest.harness.generator import percentile_ms

KEYSPACE = 0xF00D_F00D_F00D_F00D
SHIFT = group_shift(256)
MIX_KEYS = 10_000
LAYOUT = encode(first_layout([Member(NodeId("bench"), "127.0.0.1:1")], []))
READ_SHARE: Final = 0.8
TASKS: Final = 35
GETS_PER_ITERATION: Final = 256
PREPARED_REQUESTS_PER_S: Final = 400_000  # requests built in advance per second of measurement
CACHE_BYTES: Final = 256 << 20


class RequestFactory:
    """Builds storage requests that insert new rows, overwrite existing rows or read them."""

    def __init__(self, value_bytes: int) -> None:
        self.random = random.Random(7)
        self.value_bytes = value_bytes
        self.count = 0
        self.time = 1 << 56
        self.limit: int | None = None  # if set, overwrites and reads use only this many keys

    def _merge(self, numbers: list[int]) -> MergeRecords:
        self.time += 1
        keys = [b"key:%012d" % number for number in numbers]
        return MergeRecords(KEYSPACE, [group_of(k) for k in keys], [self._record(k) for k in keys])

    def _record(self, key: bytes) -> Record:
        return make_record(key, self.random.randbytes(self.value_bytes), 0, self.time, 7)

    def inserts(self, rows: int) -> MergeRecords:
        self.count += rows
        return self._merge(list(range(self.count - rows, self.count)))

    def overwrites(self, rows: int) -> MergeRecords:
        return self._merge(self.random.sample(range(self.limit or self.count), rows))

    def reads(self, rows: int) -> ReadRecords:
        keys = [b"key:%012d" % n for n in self.random.sample(range(self.limit or self.count), rows)]
        return ReadRecords(KEYSPACE, [group_of(key) for key in keys], keys)


def group_of(key: bytes) -> int:
    return token_of(key, hash_tags=False) >> SHIFT


def measure_fsync_us(directory: Path, seconds: float) -> float:
    """Return the mean microseconds of a 4 KiB overwrite plus fdatasync, as a WAL performs them."""
    descriptor = os.open(directory / "bare", os.O_RDWR | os.O_CREAT)
    block = os.urandom(4096)
    os.pwrite(descriptor, block * 256, 0)
    os.fsync(descriptor)
    count, start = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - start) < seconds:
        os.pwrite(descriptor, block, 4096 * (count % 256))
        os.fdatasync(descriptor)
        count += 1
    os.close(descriptor)
    return elapsed / count * 1e6


class BusyLoop:
    """Keeps the event loop busy with short Python callbacks, and counts them."""

    def __init__(self) -> None:
        self.on = False
        self.callbacks = 0

    def spin(self) -> None:
        if self.on:
            self.callbacks += 1
            for _ in range(1000):
                pass
            asyncio.get_running_loop().call_soon(self.spin)

    def switch(self, *, on: bool) -> None:
        self.on = on
        self.spin()


async def measure_commits(
    store: Store, build_batch: Callable[[int], MergeRecords], rows: int, seconds: float
) -> float:
    """Commit one batch after another and return rows per second. Building batches is not timed."""
    elapsed, count = 0.0, 0
    while elapsed < seconds:
        batch = build_batch(rows)
        start = time.perf_counter()
        await store.commit([batch])
        elapsed += time.perf_counter() - start
        count += rows
    return count / elapsed


async def measure_reads(store: Store, keys: RequestFactory, rows: int, seconds: float) -> float:
    elapsed, count = 0.0, 0
    while elapsed < seconds:
        request = keys.reads(rows)
        start = time.perf_counter()
        await store.read(request)
        elapsed += time.perf_counter() - start
        count += rows
    return count / elapsed


@dataclass(frozen=True, slots=True)
class MixedLoadResult:
    """The throughput and batch latency of a mixed load."""

    per_second: float
    p50_ms: float
    p99_ms: float
    rows_per_commit: float


class QueuedStore:
    """A storage engine behind the `DiskQueue` that nodes use, with a future for each request."""

    def __init__(self, store: Store, cache: RecordCache) -> None:
        self.cache = cache
        self.commits = self.rows = 0
        self._calls = 0
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._queue = DiskQueue(store, self._on_results, self._on_commit, self._on_failure)
        self._loop = asyncio.get_running_loop()
        self._pumping = False

    def submit(self, message: MergeRecords | ReadRecords) -> "asyncio.Future[Any]":
        """Queue a request and return a future for its result.

        Requests from the same event loop iteration are passed to the store together.
        """
        self._calls += 1
        future = self._waiting[self._calls] = self._loop.create_future()
        self._queue.append(self._calls, message)
        if not self._pumping:
            self._pumping = True
            self._loop.call_soon(self._pump)
        return future

    def _pump(self) -> None:
        self._pumping = False
        self._queue.pump()

    def _on_results(self, replies: Sequence[tuple[int, object]]) -> None:
        for call, reply in replies:
            if isinstance(reply, MergeRecordsResult):
                self.rows += len(reply.after)
            self._waiting.pop(call).set_result(reply)

    def _on_commit(self, sequence: int) -> None:
        del sequence
        self.commits += 1

    def _on_failure(self, reason: str) -> None:
        for future in self._waiting.values():
            future.set_exception(RuntimeError(reason))


def split_batch(batch: int, random: Random) -> tuple[int, int]:
    """Split `batch` operations into numbers of (gets, puts) by READ_SHARE, rounding at random."""
    gets, rest = divmod(batch * READ_SHARE, 1)
    count = int(gets) + (random.random() < rest)
    return count, batch - count


async def measure_mixed_load(
    store: Store,
    read: Callable[[int], ReadRecords],
    write: Callable[[int], MergeRecords],
    batch: int,
    seconds: float,
    *,
    cached: bool,
) -> MixedLoadResult:
    """Run TASKS tasks that send batches of gets and puts, and return throughput and latency.

    The batches are built in advance and that time is not measured. The run ends early if they are
    used up. With `cached`, the cache is warmed with every key that will be read.
    """
    disk, random = QueuedStore(store, RecordCache(CACHE_BYTES if cached else 0)), Random(5)
    splits = [
        split_batch(batch, random)
        for _ in range(int(seconds * PREPARED_REQUESTS_PER_S / batch) or 1)
    ]
    prepared = [
        (read(gets) if gets else None, write(puts) if puts else None) for gets, puts in splits
    ]
    if cached:
        for get, _ in prepared:
            if get is not None:
                await _get(disk, get)
    times, batches = array("I"), iter(prepared)
    started = time.perf_counter()
    deadline = started + seconds

    async def work() -> None:
        for get, put in batches:
            if (start := time.perf_counter()) > deadline:
                return
            put_done = _put(disk, put) if put is not None else None
            if get is not None:
                await _get(disk, get)
            if put_done is not None:
                await put_done
            times.append(int((time.perf_counter() - start) * 1e6))
            await asyncio.sleep(0)  # cached gets never suspend, so let other tasks run

    await asyncio.gather(*(work() for _ in range(TASKS)))
    duration_s = time.perf_counter() - started
    rows = disk.rows / max(disk.commits, 1)
    return MixedLoadResult(
        len(times) * batch / duration_s, percentile_ms(times, 50), percentile_ms(times, 99), rows
    )


def _put(disk: QueuedStore, message: MergeRecords) -> "asyncio.Future[Any]":
    future = disk.submit(message)

    def stored(done: "asyncio.Future[Any]") -> None:
        if done.exception() is None:
            disk.cache.apply_writes(message.keyspace, done.result().after)

    future.add_done_callback(stored)
    return future


async def _get(disk: QueuedStore, message: ReadRecords) -> None:
    keyspace = message.keyspace
    cached, missed = disk.cache.get_all(keyspace, message.keys)
    if not missed:
        return
    missing = [i for i, row in enumerate(cached) if row is MISS]
    keys = [message.keys[i] for i in missing]
    ticket = disk.cache.begin_read()
    rows = await disk.submit(ReadRecords(keyspace, [message.groups[i] for i in missing], keys))
    assert isinstance(rows, ReadRecordsResult)
    for key, row in zip(keys, rows.rows, strict=True):
        disk.cache.fill(ticket, keyspace, key, row)
    disk.cache.end_read(ticket)


async def measure_commits_under_gets(
    store: Store,
    read: Callable[[int], ReadRecords],
    write: Callable[[int], MergeRecords],
    rows: int,
    seconds: float,
    gets_per_iteration: int = GETS_PER_ITERATION,
) -> tuple[MixedLoadResult, float]:
    """Commit batches of `rows` rows sequentially while cached gets saturate the event loop.

    Loop iterations shorter than the interpreter's switch interval are the worst case. Each one
    releases the GIL for only an instant. That is too short for the committing thread to acquire it,
    but it restarts the timer after which that thread would force a switch.

    Returns:
        The results of the commits, and the cached gets per second.
    """
    loop = asyncio.get_running_loop()
    cache = RecordCache(CACHE_BYTES)
    message = read(gets_per_iteration)
    found = await store.read(message)
    ticket = cache.begin_read()
    for key, row in zip(message.keys, found.rows, strict=True):
        cache.fill(ticket, message.keyspace, key, row)
    cache.end_read(ticket)
    count, running = 0, True

    def gets() -> None:
        nonlocal count
        for key in message.keys:
            cache.get(message.keyspace, key)
        count += gets_per_iteration
        if running:
            loop.call_soon(gets)

    times, started = array("I"), time.perf_counter()
    loop.call_soon(gets)
    while (now := time.perf_counter()) < started + seconds:
        await store.commit([write(rows)])
        times.append(int((time.perf_counter() - now) * 1e6))
    running = False
    duration_s = time.perf_counter() - started
    await asyncio.sleep(0)
    p50, p99 = percentile_ms(times, 50), percentile_ms(times, 99)
    return MixedLoadResult(
        len(times) * rows / duration_s, p50, p99, float(rows)
    ), count / duration_s


async def run_benchmark(
    directory: Path, value_bytes: int, seconds: float, *, mix_only: bool
) -> None:
    print(f"SQLite {apsw.sqlite_lib_version()}, values of {value_bytes} bytes")
    print(f"bare 4 KiB write + fdatasync: {measure_fsync_us(directory, seconds):.0f} us")
    keys = RequestFactory(value_bytes)
    store = await Store.open(directory / "node", "bench", LAYOUT)
    try:
        if not mix_only:
            await print_batch_table(store, keys, seconds)
        await print_mixed_tables(store, keys, seconds)
        wal = (directory / "node" / "dynakv.db-wal").stat().st_size
        print(
            f"rows stored at the end: {keys.count:,}; bare 4 KiB write + fdatasync, measured "
            f"again: {measure_fsync_us(directory, seconds):.0f} us"
        )
        print(f"size of SQLite's write-ahead log at the end: {wal >> 20} MiB")
    finally:
        await store.close()


async def print_batch_table(store: Store, keys: RequestFactory, seconds: float) -> None:
    """Print a table of inserts, overwrites and reads per second for several batch sizes."""
    busy = BusyLoop()
    print(f"{'rows':>5} {'loop':>5} {'new rows/s':>11} {'us/commit':>10}", end="")
    print(f" {'overwrites/s':>13} {'us/commit':>10} {'reads/s':>9}")
    for rows_per_batch in (1, 35, 256, 1024):
        for on in (False, True):
            busy.switch(on=on)
            inserts_per_s = await measure_commits(store, keys.inserts, rows_per_batch, seconds)
            overwrites_per_s = await measure_commits(
                store, keys.overwrites, rows_per_batch, seconds
            )
            reads_per_s = await measure_reads(
                store, keys, min(rows_per_batch, keys.count), seconds / 2
            )
            busy.switch(on=False)
            await asyncio.sleep(0)
            us_per_insert_commit = rows_per_batch / inserts_per_s * 1e6
            us_per_overwrite_commit = rows_per_batch / overwrites_per_s * 1e6
            print(
                f"{rows_per_batch:5} {'busy' if on else 'idle':>5} {inserts_per_s:11,.0f} "
                f"{us_per_insert_commit:10,.0f} {overwrites_per_s:13,.0f} "
                f"{us_per_overwrite_commit:10,.0f} {reads_per_s:9,.0f}",
                flush=True,
            )


async def print_mixed_tables(store: Store, keys: RequestFactory, seconds: float) -> None:
    """Print two tables: a mix of gets and puts, and commits while gets saturate the event loop."""
    while keys.count < MIX_KEYS:
        await store.commit([keys.inserts(1024)])
    keys.limit = MIX_KEYS
    print(
        f"80 % gets, 20 % puts over {MIX_KEYS:,} keys, 35 tasks; a batch completes after its fsync"
    )
    print(f"{'batch':>5} {'cache':>5} {'operations/s':>13} {'p50 ms':>8} {'p99 ms':>8} rows/commit")
    for batch in (64, 1):
        for cached in (True, False):
            result = await measure_mixed_load(
                store, keys.reads, keys.overwrites, batch, seconds, cached=cached
            )
            print(f"{batch:5} {'on' if cached else 'off':>5} {result.per_second:13,.0f}", end="")
            print(
                f" {result.p50_ms:8.2f} {result.p99_ms:8.2f} {result.rows_per_commit:11.1f}",
                flush=True,
            )
    print("sequential commits while cached gets saturate the event loop")
    print(f"{'rows':>5} {'rows/s':>9} {'p50 ms':>8} {'p99 ms':>8} {'gets/s':>11} gets/iteration")
    for gets_per_iteration, rows_per_commit in product((256, 2048), (1, 35, 256)):
        result, gets_per_s = await measure_commits_under_gets(
            store, keys.reads, keys.overwrites, rows_per_commit, seconds, gets_per_iteration
        )
        print(
            f"{rows_per_commit:5} {result.per_second:9,.0f} {result.p50_ms:8.2f} "
            f"{result.p99_ms:8.2f}",
            end="",
        )
        print(f" {gets_per_s:11,.0f} {gets_per_iteration:9}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.storage",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--directory", type=Path, default=None, help="directory to write to (default: TMPDIR)"
    )
    parser.add_argument("--value-bytes", type=int, default=100, help="size of each value")
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of each measurement")
    parser.add_argument(
        "--mix", action="store_true", help="run only the loads that mix gets and puts"
    )
    arguments = parser.parse_args()
    sys.setswitchinterval(0.0001)
    directory = Path(tempfile.mkdtemp(prefix="dynakv-bench-", dir=arguments.directory))
    try:
        asyncio.run(
            run_benchmark(
                directory, arguments.value_bytes, arguments.seconds, mix_only=arguments.mix
            )
        )
    finally:
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()
