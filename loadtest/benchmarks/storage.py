"""Reads and writes at once on one node's disk, as a node puts them to it.

`mixed`: many tasks, each with batches of which four fifths are gets; a batch is done when its gets
have their rows and its puts are on disk. Gets ask the record cache first and the disk for what it
does not hold; puts of all tasks meet in `server/disk_queue.py`, which makes them transactions.
`beside_gets`: one put after the other while gets never let the event loop rest.

How many rows a second one node's disk takes and gives: `python -m loadtest.benchmarks.storage`.

Prints a table of durable rows a second by batch size, for new rows and for overwrites, on an idle
event loop and on one that is busy (the node's own work, which competes for the interpreter's lock),
then reads; beside it what a bare 4 KiB write and fsync costs on the same file system, which bounds
every lone commit. Then gets and puts mixed four to one by 35 tasks, in batches of 64 and one by
one, each batch done when its puts are on disk (`loadtest/benchmarks/storage.py`); and how long
commits take while gets never let the event loop rest. Needs about a minute and 1 GB in
`--directory`.

`--mix` measures the last two only.
"""

import argparse
import asyncio
import os
import random
import shutil
import sqlite3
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
from dynakv.storage.store import Store
from loadtest.harness.raw_load import percentile_ms

KEYSPACE = 0xF00D_F00D_F00D_F00D
SHIFT = group_shift(256)
MIX_KEYS = 10_000
LAYOUT = encode(first_layout([Member(NodeId("bench"), "127.0.0.1:1")], []))
READ_SHARE: Final = 0.8
TASKS: Final = 35
GETS_A_TURN: Final = 256
MADE_PER_S: Final = 400_000  # requests
CACHE_BYTES: Final = 256 << 20


class Keys:
    """Makes batches of new rows, or rows that overwrite earlier ones."""

    def __init__(self, value_bytes: int) -> None:
        self.random = random.Random(7)
        self.value_bytes = value_bytes
        self.count = 0
        self.time = 1 << 56
        self.limit: int | None = None  # known and read keys lie below it

    def _merge(self, numbers: list[int]) -> MergeRecords:
        self.time += 1
        keys = [b"key:%012d" % number for number in numbers]
        return MergeRecords(KEYSPACE, [group_of(k) for k in keys], [self._record(k) for k in keys])

    def _record(self, key: bytes) -> Record:
        return make_record(key, self.random.randbytes(self.value_bytes), 0, self.time, 7)

    def new(self, rows: int) -> MergeRecords:
        self.count += rows
        return self._merge(list(range(self.count - rows, self.count)))

    def known(self, rows: int) -> MergeRecords:
        return self._merge(self.random.sample(range(self.limit or self.count), rows))

    def read(self, rows: int) -> ReadRecords:
        keys = [b"key:%012d" % n for n in self.random.sample(range(self.limit or self.count), rows)]
        return ReadRecords(KEYSPACE, [group_of(key) for key in keys], keys)


def group_of(key: bytes) -> int:
    return token_of(key, hash_tags=False) >> SHIFT


def fsyncs(directory: Path, seconds: float) -> float:
    """Return microseconds of one 4 KiB overwrite and fdatasync, as a WAL does them."""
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
    """Keeps the event loop busy with short pieces of Python, and counts them."""

    def __init__(self) -> None:
        self.on = False
        self.pieces = 0

    def spin(self) -> None:
        if self.on:
            self.pieces += 1
            for _ in range(1000):
                pass
            asyncio.get_running_loop().call_soon(self.spin)

    def switch(self, *, on: bool) -> None:
        self.on = on
        self.spin()


async def commits(store: Store, make: Callable[[int], MergeRecords], rows: int, s: float) -> float:
    """Return durable rows a second, one transaction after the other; making them is not timed."""
    elapsed, count = 0.0, 0
    while elapsed < s:
        batch = make(rows)
        start = time.perf_counter()
        await store.commit([batch])
        elapsed += time.perf_counter() - start
        count += rows
    return count / elapsed


async def reads(store: Store, keys: Keys, rows: int, seconds: float) -> float:
    elapsed, count = 0.0, 0
    while elapsed < seconds:
        request = keys.read(rows)
        start = time.perf_counter()
        await store.read(request)
        elapsed += time.perf_counter() - start
        count += rows
    return count / elapsed


@dataclass(frozen=True, slots=True)
class Mix:
    """What came of a mixed load."""

    per_second: float
    p50_ms: float
    p99_ms: float
    rows_a_commit: float


class Disk:
    """A store behind the queue that nodes use, with futures for the tasks here."""

    def __init__(self, store: Store, cache: RecordCache) -> None:
        """Nothing is asked yet."""
        self.cache = cache
        self.commits = self.rows = 0
        self._calls = 0
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._queue = DiskQueue(store, self._replied, self._committed, self._failed)
        self._loop = asyncio.get_running_loop()
        self._pumping = False

    def ask(self, message: MergeRecords | ReadRecords) -> "asyncio.Future[Any]":
        """Return the future reply; asks of one turn leave together."""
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

    def _replied(self, replies: Sequence[tuple[int, object]]) -> None:
        for call, reply in replies:
            if isinstance(reply, MergeRecordsResult):
                self.rows += len(reply.after)
            self._waiting.pop(call).set_result(reply)

    def _committed(self, sequence: int) -> None:
        del sequence
        self.commits += 1

    def _failed(self, why: str) -> None:
        for future in self._waiting.values():
            future.set_exception(RuntimeError(why))


def split(batch: int, random: Random) -> tuple[int, int]:
    """Return how many of a batch are gets and puts; what is left over falls to either at random."""
    gets, rest = divmod(batch * READ_SHARE, 1)
    count = int(gets) + (random.random() < rest)
    return count, batch - count


async def mixed(
    store: Store,
    read: Callable[[int], ReadRecords],
    write: Callable[[int], MergeRecords],
    batch: int,
    seconds: float,
    *,
    cached: bool,
) -> Mix:
    """Return what `TASKS` tasks reach with batches of this size; making them is not timed.

    A cache begins with every key that is asked for. Ends early where all batches that were made
    are done, at MADE_PER_S a second.
    """
    disk, random = Disk(store, RecordCache(CACHE_BYTES if cached else 0)), Random(5)
    splits = [split(batch, random) for _ in range(int(seconds * MADE_PER_S / batch) or 1)]
    made = [(read(gets) if gets else None, write(puts) if puts else None) for gets, puts in splits]
    if cached:
        for asked, _ in made:
            if asked is not None:
                await _get(disk, asked)
    times, batches = array("I"), iter(made)
    began = time.perf_counter()
    ends = began + seconds

    async def work() -> None:
        for asked, put in batches:
            if (start := time.perf_counter()) > ends:
                return
            written = _put(disk, put) if put is not None else None
            if asked is not None:
                await _get(disk, asked)
            if written is not None:
                await written
            times.append(int((time.perf_counter() - start) * 1e6))
            await asyncio.sleep(0)  # cached gets alone would never let anybody else run

    await asyncio.gather(*(work() for _ in range(TASKS)))
    took = time.perf_counter() - began
    rows = disk.rows / max(disk.commits, 1)
    return Mix(len(times) * batch / took, percentile_ms(times, 50), percentile_ms(times, 99), rows)


def _put(disk: Disk, message: MergeRecords) -> "asyncio.Future[Any]":
    future = disk.ask(message)

    def stored(done: "asyncio.Future[Any]") -> None:
        if done.exception() is None:
            disk.cache.apply_writes(message.keyspace, done.result().after)

    future.add_done_callback(stored)
    return future


async def _get(disk: Disk, message: ReadRecords) -> None:
    keyspace = message.keyspace
    cached, missed = disk.cache.get_all(keyspace, message.keys)
    if not missed:
        return
    missing = [i for i, row in enumerate(cached) if row is MISS]
    keys = [message.keys[i] for i in missing]
    ticket = disk.cache.begin_read()
    rows = await disk.ask(ReadRecords(keyspace, [message.groups[i] for i in missing], keys))
    assert isinstance(rows, ReadRecordsResult)
    for key, row in zip(keys, rows.rows, strict=True):
        disk.cache.fill(ticket, keyspace, key, row)
    disk.cache.end_read(ticket)


async def beside_gets(
    store: Store,
    read: Callable[[int], ReadRecords],
    write: Callable[[int], MergeRecords],
    rows: int,
    seconds: float,
    gets_a_turn: int = GETS_A_TURN,
) -> tuple[Mix, float]:
    """Return commits of `rows` rows, one after the other, and the cached gets a second beside.

    Turns shorter than the interpreter's switch interval are the worst case: each lets go of its
    lock for an instant, so the thread that commits neither gets it nor ever demands it.
    """
    loop = asyncio.get_running_loop()
    cache = RecordCache(CACHE_BYTES)
    message = read(gets_a_turn)
    found = await store.read(message)
    ticket = cache.begin_read()
    for key, row in zip(message.keys, found.rows, strict=True):
        cache.fill(ticket, message.keyspace, key, row)
    cache.end_read(ticket)
    count, going = 0, True

    def gets() -> None:
        nonlocal count
        for key in message.keys:
            cache.get(message.keyspace, key)
        count += gets_a_turn
        if going:
            loop.call_soon(gets)

    times, began = array("I"), time.perf_counter()
    loop.call_soon(gets)
    while (now := time.perf_counter()) < began + seconds:
        await store.commit([write(rows)])
        times.append(int((time.perf_counter() - now) * 1e6))
    going = False
    took = time.perf_counter() - began
    await asyncio.sleep(0)
    p50, p99 = percentile_ms(times, 50), percentile_ms(times, 99)
    return Mix(len(times) * rows / took, p50, p99, float(rows)), count / took


async def bench(directory: Path, value_bytes: int, seconds: float, *, mix_only: bool) -> None:
    print(f"SQLite {sqlite3.sqlite_version}, values of {value_bytes} bytes")
    print(f"bare 4 KiB write + fdatasync: {fsyncs(directory, seconds):.0f} us")
    keys = Keys(value_bytes)
    store = await Store.open(directory / "node", "bench", LAYOUT)
    try:
        if not mix_only:
            await batches(store, keys, seconds)
        await mixes(store, keys, seconds)
        wal = (directory / "node" / "dynakv.db-wal").stat().st_size
        print(f"{keys.count:,} rows; bare write + fdatasync: {fsyncs(directory, seconds):.0f} us;")
        print(f"the WAL ended at {wal >> 20} MiB")
    finally:
        await store.close()


async def batches(store: Store, keys: Keys, seconds: float) -> None:
    busy = BusyLoop()
    print(f"{'rows':>5} {'loop':>5} {'new rows/s':>11} {'us/commit':>10}", end="")
    print(f" {'overwrites/s':>13} {'us/commit':>10} {'reads/s':>9}")
    for rows in (1, 35, 256, 1024):
        for on in (False, True):
            busy.switch(on=on)
            new = await commits(store, keys.new, rows, seconds)
            known = await commits(store, keys.known, rows, seconds)
            read = await reads(store, keys, min(rows, keys.count), seconds / 2)
            busy.switch(on=False)
            await asyncio.sleep(0)
            print(f"{rows:5} {'busy' if on else 'idle':>5} {new:11,.0f}", end="")
            print(f" {rows / new * 1e6:10,.0f} {known:13,.0f}", end="")
            print(f" {rows / known * 1e6:10,.0f} {read:9,.0f}", flush=True)


async def mixes(store: Store, keys: Keys, seconds: float) -> None:
    while keys.count < MIX_KEYS:
        await store.commit([keys.new(1024)])
    keys.limit = MIX_KEYS
    print(f"80 % gets, 20 % puts over {MIX_KEYS:,} keys, 35 tasks; a batch ends after its fsync")
    print(f"{'batch':>5} {'cache':>5} {'operations/s':>13} {'p50 ms':>8} {'p99 ms':>8} rows/commit")
    for batch in (64, 1):
        for cached in (True, False):
            made = await mixed(store, keys.read, keys.known, batch, seconds, cached=cached)
            print(f"{batch:5} {'on' if cached else 'off':>5} {made.per_second:13,.0f}", end="")
            print(f" {made.p50_ms:8.2f} {made.p99_ms:8.2f} {made.rows_a_commit:11.1f}", flush=True)
    print("commits one after the other while cached gets saturate the event loop")
    print(f"{'rows':>5} {'rows/s':>9} {'p50 ms':>8} {'p99 ms':>8} {'gets/s':>11} gets/turn")
    for turn, rows in product((256, 2048), (1, 35, 256)):
        made, gets = await beside_gets(store, keys.read, keys.known, rows, seconds, turn)
        print(f"{rows:5} {made.per_second:9,.0f} {made.p50_ms:8.2f} {made.p99_ms:8.2f}", end="")
        print(f" {gets:11,.0f} {turn:9}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument(
        "--directory", type=Path, default=None, help="where to write (default: TMP)"
    )
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--seconds", type=float, default=1.5, help="per figure")
    parser.add_argument("--mix", action="store_true", help="only the mixed loads")
    arguments = parser.parse_args()
    sys.setswitchinterval(0.0001)
    directory = Path(tempfile.mkdtemp(prefix="dynakv-bench-", dir=arguments.directory))
    try:
        asyncio.run(
            bench(directory, arguments.value_bytes, arguments.seconds, mix_only=arguments.mix)
        )
    finally:
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()
