"""Tests of the store against a reference model, across restarts, and with disk failures."""

import asyncio
import errno
import os
import random
import threading
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path

import pytest

from dynakv import limits
from dynakv.core.record import (
    Record,
    Row,
    RowKey,
    make_expiry_record,
    make_record,
    make_value_record,
)
from dynakv.core.store import operations as store_operations
from dynakv.core.store.operations import (
    CountRecords,
    CountRecordsResult,
    MergeRecords,
    RaiseClockBound,
    RaiseClockBoundResult,
    ReadRecords,
    ReadRecordsResult,
    ScanRecords,
    WriteOperation,
    WriteOperationResult,
)
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.errors import CorruptionError, StorageError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.server.disk_queue import DiskQueue
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.store import Store
from tests.support.descriptors import no_free_descriptors
from tests.support.processes import wait_until

LAYOUT = encode(first_layout([Member(NodeId("n1"), "127.0.0.1:1")], []))
KEYSPACES = (1, (1 << 64) - 1)
TIME = 1 << 58


def with_store(path: Path, scenario: Callable[[Store], Awaitable[None]]) -> None:
    """Open a store, run a scenario on it, and close it."""

    async def run() -> None:
        store = await Store.open(path, "n1", LAYOUT)
        try:
            await scenario(store)
        finally:
            await store.close()

    asyncio.run(run())


def put(key: bytes, value: bytes | None, time: int = TIME, keyspace: int = 1) -> MergeRecords:
    return MergeRecords(keyspace, [0], [make_record(key, value, 0, time, 7)])


def puts(count: int, value_bytes: int, time: int = TIME) -> MergeRecords:
    records = [make_record(b"%06d" % i, os.urandom(value_bytes), 0, time, 7) for i in range(count)]
    return MergeRecords(1, [0] * count, records)


async def read_row(store: Store, key: bytes, keyspace: int = 1) -> Row:
    return (await store.read(ReadRecords(keyspace, [0], [key]))).rows[0]


async def storage_error_of(work: Awaitable[object]) -> StorageError:
    with pytest.raises(StorageError) as caught:
        await work
    return caught.value


class Model:
    """A reference model that applies the storage operations to a dict, like the simulator."""

    def __init__(self) -> None:
        self.rows: dict[RowKey, Row] = {}

    def commit(self, operations: list[WriteOperation]) -> list[WriteOperationResult]:
        found = {
            row_key: self.rows.get(row_key) for row_key in store_operations.read_set(operations)
        }
        writes, results = store_operations.apply(operations, found)
        self.rows.update(writes)
        return results

    def read(self, request: ReadRecords) -> ReadRecordsResult:
        row_keys = zip(request.groups, request.keys, strict=True)
        return ReadRecordsResult(
            [self.rows.get((request.keyspace, group, key)) for group, key in row_keys]
        )


def random_record(rng: random.Random) -> Record:
    key = b"k%d" % rng.randrange(40)
    time, writer = rng.randrange(1, 1 << 64), rng.getrandbits(64)
    value = rng.choice([None, b"", b"v", rng.randbytes(rng.choice([3, 100, 5000]))])
    match rng.randrange(4):
        case 0:
            return make_value_record(key, value, time, writer)
        case 1:
            return make_expiry_record(key, rng.randrange(1 << 47), time, writer)
        case _:
            return make_record(key, value, rng.choice([0, 99]), time, writer)


def random_operation(rng: random.Random) -> WriteOperation:
    if rng.random() < 0.2:
        return RaiseClockBound(rng.randrange(1 << 47))
    records = [random_record(rng) for _ in range(rng.choice([1, 2, 7, 64, 300]))]
    return MergeRecords(rng.choice(KEYSPACES), [rng.choice([0, 4095]) for _ in records], records)


@pytest.mark.parametrize("seed", range(10))
def test_random_transactions_give_the_same_results_as_the_model(tmp_path: Path, seed: int) -> None:
    rng, model = random.Random(seed), Model()
    everything = [
        ReadRecords(keyspace, [group] * 40, [b"k%d" % i for i in range(40)])
        for keyspace in KEYSPACES
        for group in (0, 4095)
    ]

    async def run(store: Store) -> None:
        for _ in range(8):
            batch = [random_operation(rng) for _ in range(rng.randrange(1, 5))]
            assert await store.commit(batch) == model.commit(batch)
        for request in everything:
            assert await store.read(request) == model.read(request)

    with_store(tmp_path, run)
    with_store(tmp_path, run)  # the second run starts with the data of the first


def test_everything_survives_a_restart(tmp_path: Path) -> None:
    async def first(store: Store) -> None:
        assert store.persisted.empty
        assert await store.commit([RaiseClockBound(1234)]) == [RaiseClockBoundResult(1234)]
        await store.commit([RaiseClockBound(1000)])  # the bound never decreases
        await store.commit([put(b"k", b"v")])
        assert store.commit_sequence == 3

    async def second(store: Store) -> None:
        assert store.persisted.hlc_upper_bound_ms == 1234
        assert store.persisted.commit_sequence == store.commit_sequence == 3
        assert store.persisted.starts == 2
        assert not store.persisted.empty
        assert await read_row(store, b"k") == make_record(b"k", b"v", 0, TIME, 7)

    with_store(tmp_path, first)
    with_store(tmp_path, second)


def test_raising_the_hlc_upper_bound_leaves_the_directory_marked_as_empty(tmp_path: Path) -> None:
    async def first(store: Store) -> None:
        await store.commit([RaiseClockBound(5)])

    async def second(store: Store) -> None:
        assert store.persisted.empty
        assert store.persisted.commit_sequence == 1

    with_store(tmp_path, first)
    with_store(tmp_path, second)


def test_a_closed_directory_contains_only_the_databases_and_the_lock(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"k", b"v")])

    with_store(tmp_path, scenario)
    assert sorted(entry.name for entry in tmp_path.iterdir()) == [
        "commitlog.db",
        "dynakv.db",
        "lock",
    ]


def test_a_second_store_on_the_same_directory_is_rejected(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        error = await storage_error_of(Store.open(tmp_path, "n1", LAYOUT))
        assert "is in use by process" in str(error)

    with_store(tmp_path, scenario)


def test_a_rejected_open_releases_the_lock(tmp_path: Path) -> None:
    async def nothing(store: Store) -> None:
        pass

    async def wrong() -> None:
        await storage_error_of(Store.open(tmp_path, "n2", LAYOUT))

    with_store(tmp_path, nothing)
    asyncio.run(wrong())
    with_store(tmp_path, nothing)


def test_callbacks_run_in_order_and_never_before_the_call_returns(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        completed: list[int] = []
        end = asyncio.get_running_loop().create_future()
        for i in range(20):
            store.commit_soon([put(b"k", b"%d" % i, TIME + i)], lambda _, n=i: completed.append(n))  # type: ignore[misc]
        assert completed == []
        store.commit_soon([], end.set_result)
        assert await end == []
        assert completed == list(range(20))

    with_store(tmp_path, scenario)


def test_one_call_reads_several_requests(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        for keyspace in KEYSPACES:
            await store.commit([put(b"k", b"%d" % keyspace, keyspace=keyspace)])
        end = asyncio.get_running_loop().create_future()
        store.read_soon([ReadRecords(k, [0, 1], [b"k", b"k"]) for k in KEYSPACES], end.set_result)
        results = await end
        found = [[r and r.value for r in reply.rows] for reply in results]
        assert found == [[b"%d" % keyspace, None] for keyspace in KEYSPACES]

    with_store(tmp_path, scenario)


def test_statistics_neither_wait_for_a_flush_nor_start_one(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"k", b"v")])
        assert store.stats().rows_written == 1
        await store.commit([put(b"other", b"v")])
        assert len(store._memtables.active.rows) == 2

    with_store(tmp_path, scenario)


def test_a_count_that_waits_for_a_flush_does_not_block_commits(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        paused, resume = threading.Event(), threading.Event()

        def pause() -> None:
            paused.set()
            resume.wait()

        loop = asyncio.get_running_loop()
        store.flush_soon(lambda: None, pause)
        await loop.run_in_executor(None, paused.wait)
        counted: asyncio.Future[object] = loop.create_future()
        try:
            await store.commit([put(b"a", b"v")])
            store.flush_soon(lambda: None)  # cannot finish while the writer is paused
            await store.commit([put(b"b", b"v")])
            store.read_soon([CountRecords(1)], counted.set_result)
            async with asyncio.timeout(60):
                await store.commit([put(b"c", b"v")])
            assert not counted.done()
        finally:
            resume.set()
        assert await counted == [CountRecordsResult(3, 6)]

    with_store(tmp_path, scenario)


def test_a_read_stops_at_its_byte_limit_for_flushed_and_unflushed_rows(
    tmp_path: Path,
) -> None:
    async def scenario(store: Store) -> None:
        keys = [b"%03d" % n for n in range(2 * limits.storage.READ_KEYS_MAX)]
        await store.commit([put(key, b"v" * 10_000) for key in keys[::2]])
        await store.flush()
        await store.commit([put(key, b"v" * 10) for key in keys[1::2]])
        for bytes_max, count in ((1, 1), (25_000, 4), (200 * 10_010, 400), (1 << 30, len(keys))):
            found = (await store.read(ReadRecords(1, [0] * len(keys), keys, bytes_max))).rows
            assert [r.key for r in found if isinstance(r, Record)] == keys[:count]

    with_store(tmp_path, scenario)


def test_reads_see_every_acknowledged_commit(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        for i in range(50):
            await store.commit([put(b"k", b"%d" % i, TIME + i)])
            found = await asyncio.gather(*[read_row(store, b"k") for _ in range(4)])
            assert [r.value for r in found if isinstance(r, Record)] == [b"%d" % i] * 4

    with_store(tmp_path, scenario)


def test_a_large_value_is_read_consistently_during_writes(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"k", bytes(8 << 20))])
        for i in range(1, 20):
            writing = asyncio.ensure_future(store.commit([put(b"k", bytes(9000), TIME + i)]))
            assert isinstance(await read_row(store, b"k"), Record)
            await writing

    with_store(tmp_path, scenario)


def test_a_flipped_bit_in_a_value_stops_the_store_with_a_corruption_error(tmp_path: Path) -> None:
    async def write(store: Store) -> None:
        await store.commit([put(b"k", bytes(100_000))])

    async def read(store: Store) -> None:
        with pytest.raises(CorruptionError):
            await read_row(store, b"k")
        assert isinstance(store.failure, CorruptionError)

    with_store(tmp_path, write)
    database = tmp_path / "dynakv.db"
    content = bytearray(database.read_bytes())
    content[-20_000] ^= 4  # The value fills the last pages of the file.
    database.write_bytes(content)
    with_store(tmp_path, read)


def test_a_scan_sees_committed_rows(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([puts(600, 10)])
        page = await store.scan(ScanRecords(1, [0], b"", None, None, 256, 1 << 20))
        assert page.keys == [b"%06d" % i for i in range(256)]
        page = await store.scan(ScanRecords(1, [0], b"", page.next, None, 1000, 1 << 20))
        assert page.keys == [b"%06d" % i for i in range(256, 600)]
        assert page.next is None

    with_store(tmp_path, scenario)


def test_a_closed_store_rejects_requests_and_can_be_closed_again(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.close()
        expected = f"database {tmp_path / 'dynakv.db'} is closed"
        assert str(await storage_error_of(store.commit([put(b"k", b"v")]))) == expected
        assert str(await storage_error_of(store.read(ReadRecords(1, [0], [b"k"])))) == expected
        assert store.failure is None

    with_store(tmp_path, scenario)


def test_close_finishes_submitted_commits(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        commits = [
            asyncio.ensure_future(store.commit([put(b"k", b"%d" % n, TIME + n)])) for n in range(5)
        ]
        await asyncio.sleep(0)
        await store.close()
        assert all(commit.done() for commit in commits)
        assert [len(await commit) for commit in commits] == [1] * 5

    with_store(tmp_path, scenario)


def test_the_disk_space_is_cached(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        found = store.disk_space()
        assert 0 < found.free_bytes < found.total_bytes
        assert found.used_bytes >= store.database.stat().st_size > 0
        assert store.disk_space() is found

    with_store(tmp_path, scenario)


def test_an_almost_full_disk_triggers_a_flush_before_the_log_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def flushed_sequence() -> int:
        with closing(pages.connect(tmp_path / "dynakv.db", "create", PUBLIC_KEY)) as connection:
            sequence = connection.execute("SELECT commit_sequence FROM node_state").get
        return int(sequence)

    async def scenario(store: Store) -> None:
        await store.commit([put(b"k", b"v")])
        store.disk_space()
        await asyncio.sleep(0)
        assert flushed_sequence() == 0
        monkeypatch.setattr(limits.storage, "DISK_RESERVE_SHARE", 1.0)
        monkeypatch.setattr(limits.storage, "DISK_RESERVE_SHARE_MAX", 1.0)
        monkeypatch.setattr(limits.storage, "FREE_SPACE_POLL_MS", 0)
        async with asyncio.timeout(60):
            while flushed_sequence() == 0:
                store.disk_space()
                await asyncio.sleep(0.001)

    with_store(tmp_path, scenario)


def test_the_store_fails_if_free_space_cannot_be_measured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: Path) -> None:
        raise OSError(errno.EIO, "Input/output error")

    async def scenario(store: Store) -> None:
        monkeypatch.setattr("os.statvfs", fail)
        assert store.disk_space().free_bytes == 0
        assert "Input/output error" in str(store.failure)
        assert not isinstance(store.failure, CorruptionError)

    with_store(tmp_path / "node", scenario)


def test_the_store_works_on_after_the_process_ran_out_of_descriptors(tmp_path: Path) -> None:
    def write(key: bytes) -> list[WriteOperation]:
        return [MergeRecords(1, [0], [make_value_record(key, b"v", TIME, 1)])]

    async def scenario(store: Store) -> None:
        with no_free_descriptors():
            await store.commit(write(b"a"))
            for _ in range(limits.storage.READERS):
                reads = [store.read(ReadRecords(1, [0], [b"x"])) for _ in range(4)]
                await asyncio.gather(*reads)
            store.flush_soon(lambda: None)
            waiting = asyncio.create_task(store.commit(write(b"b")))
            await asyncio.wait([waiting], timeout=0.1)
        await waiting
        assert None not in (await store.read(ReadRecords(1, [0, 0], [b"a", b"b"]))).rows

    with_store(tmp_path, scenario)


def test_a_reader_task_ends_early_if_its_values_are_large(tmp_path: Path) -> None:
    value = bytes(limits.storage.READ_TASK_BYTES_MAX // 4)

    async def scenario(store: Store) -> None:
        await store.commit([MergeRecords(1, [0], [make_value_record(b"a", value, TIME, 1)])])
        tasks: list[list[int]] = []
        queue = DiskQueue(
            store, lambda results: tasks.append([call for call, _ in results]), print, pytest.fail
        )
        for call_id in range(20):
            queue.append(call_id, ReadRecords(1, [0], [b"a"]))
        queue.pump()
        await wait_until(lambda: sum(map(len, tasks)) == 20, "all reads are answered")
        assert sorted(call for task in tasks for call in task) == list(range(20))
        assert max(map(len, tasks)) == 4

    with_store(tmp_path, scenario)
