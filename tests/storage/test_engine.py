"""The contract of `StorageEngine`. Every test runs against both engines."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from dynakv.core.record import Record, RowKey, is_live, make_record
from dynakv.core.store.operations import (
    CountLive,
    CountRecords,
    CountRecordsResult,
    FindOrphanedRows,
    MergeRecords,
    PurgeRecords,
    PutMetadata,
    PutMetadataResult,
    RaiseClockBound,
    RaiseClockBoundResult,
    ReadOperation,
    ReadRecords,
    RemoveRows,
    ScanRecords,
    WriteOperation,
    strip_value,
)
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.errors import StorageError
from dynakv.storage.engine import StorageEngine
from dynakv.storage.memory import MemoryEngine
from dynakv.storage.sqlite.store import Store

LAYOUT = encode(first_layout([Member(NodeId("n1"), "127.0.0.1:1")], []))
KEYSPACE = (1 << 63) + 5  # SQLite stores this ID as a negative number.
GROUPS = [0, 1, 4095]
NOW_MS = 1_000

Scenario = Callable[[StorageEngine], Awaitable[None]]
Run = Callable[[Scenario], None]


@pytest.fixture(params=["sqlite", "memory"])
def run(request: pytest.FixtureRequest, tmp_path: Path) -> Run:
    """Return a function that runs a scenario on a new, empty engine."""

    async def with_engine(scenario: Scenario) -> None:
        engine: StorageEngine = (
            await Store.open(tmp_path / "data", "n1", LAYOUT)
            if request.param == "sqlite"
            else MemoryEngine("n1", LAYOUT, 1 << 30)
        )
        try:
            await scenario(engine)
        finally:
            await engine.close()

    return lambda scenario: asyncio.run(with_engine(scenario))


def submit(method: Callable[..., None], *operations: object) -> asyncio.Future[Any]:
    """Call `commit_soon` or `read_soon`, and return a future for the argument of its callback."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    method(list(operations), future.set_result)
    assert not future.done(), "the callback ran before the method returned"
    return future


async def commit(engine: StorageEngine, operation: WriteOperation) -> Any:
    return (await submit(engine.commit_soon, operation))[0]


async def read(engine: StorageEngine, request: ReadOperation) -> Any:
    return (await submit(engine.read_soon, request))[0]


def put(key: bytes, value: bytes | None, time: int = 1, keyspace: int = KEYSPACE) -> MergeRecords:
    return MergeRecords(keyspace, [0], [make_record(key, value, 0, time, 7)])


async def fill(engine: StorageEngine) -> dict[RowKey, Record]:
    """Write random values, tombstones and expired values, remove some, and return what is left."""
    rng = random.Random(1)
    rows: dict[RowKey, Record] = {}
    for number in range(200):
        key = rng.choice([b"", b"\0", b"\xff"]) + b"%d" % number + rng.choice([b"", b"\0"])
        value = rng.choice([None, b"", b"v", bytes(5_000)])
        record = make_record(key, value, rng.choice([0, NOW_MS, NOW_MS + 1]), 1, 7)
        rows[KEYSPACE, rng.choice(GROUPS), key] = record
    await commit(engine, MergeRecords(KEYSPACE, [g for _, g, _ in rows], list(rows.values())))
    await commit(engine, put(b"in another keyspace", b"v", keyspace=1))
    await read(engine, CountRecords(KEYSPACE))  # This makes SQLite flush its memtable.
    gone = rng.sample(sorted(rows), 50)
    await commit(engine, RemoveRows(KEYSPACE, [g for _, g, _ in gone], [k for _, _, k in gone]))
    return {row_key: row for row_key, row in rows.items() if row_key not in gone}


def test_a_new_engine_is_empty_and_has_an_identity(run: Run) -> None:
    async def scenario(engine: StorageEngine) -> None:
        state = engine.persisted
        assert (state.node_id, state.layout, state.starts) == ("n1", LAYOUT, 1)
        assert state.empty
        assert state.incarnation
        assert state.commit_sequence == engine.commit_sequence == state.hlc_upper_bound_ms == 0
        assert (await read(engine, ReadRecords(KEYSPACE, [0], [b"k"]))).rows == [None]

    run(scenario)


def test_transactions_apply_in_order_and_each_has_one_sequence_number(run: Run) -> None:
    async def scenario(engine: StorageEngine) -> None:
        old, new = put(b"k", b"old", 1), put(b"k", b"new", 2)
        first = submit(engine.commit_soon, old, new, PutMetadata({"a": b"1"}), RaiseClockBound(9))
        second = submit(engine.commit_soon, old)
        results = await first
        assert (results[1].before, results[1].after) == (old.records, new.records)
        assert results[2:] == [PutMetadataResult(), RaiseClockBoundResult(9)]
        assert (await second)[0].after == new.records
        assert engine.commit_sequence == 2
        found = await read(engine, ReadRecords(KEYSPACE, [0, 1], [b"k", b"k"]))
        assert found.rows == [*new.records, None]

    run(scenario)


def test_a_row_is_purged_only_if_it_is_unchanged(run: Run) -> None:
    async def scenario(engine: StorageEngine) -> None:
        (row,) = (await commit(engine, put(b"k", None))).after
        for checksum, left in ((row.checksum ^ 1, row), (row.checksum, None)):
            await commit(engine, PurgeRecords(KEYSPACE, [0], [b"k"], [checksum]))
            assert (await read(engine, ReadRecords(KEYSPACE, [0], [b"k"]))).rows == [left]

    run(scenario)


def test_a_read_stops_at_its_byte_limit_but_returns_at_least_one_row(run: Run) -> None:
    async def scenario(engine: StorageEngine) -> None:
        await commit(engine, put(b"k", bytes(100)))
        for bytes_max, count in ((1, 1), (250, 2), (300, 3)):
            found = await read(engine, ReadRecords(KEYSPACE, [0] * 3, [b"k"] * 3, bytes_max))
            assert len(found.rows) == count

    run(scenario)


def test_the_pages_of_a_scan_keep_their_limits_and_list_the_range_in_key_order(run: Run) -> None:
    async def scenario(engine: StorageEngine) -> None:
        rows, rng = await fill(engine), random.Random(2)
        bounds = [b"", b"1", b"\xff", *(key for _, _, key in rows)]
        for _ in range(30):
            start, end = rng.choice(bounds), rng.choice([None, rng.choice(bounds)])
            groups = rng.sample(GROUPS, rng.randint(1, 3))
            page_limits = rng.choice([3, 256]), rng.choice([10, 12_000])
            scan = ScanRecords(KEYSPACE, groups, start, None, end, *page_limits, rng.random() < 0.5)
            listed: list[Record] = []
            while True:
                page = await read(engine, scan)
                size = sum(len(row.key) + len(row.value or b"") for row in page.rows)
                assert len(page.rows) <= (scan.rows_max if size <= scan.bytes_max else 1)
                assert page.keys == [row.key for row in page.rows]
                listed += page.rows
                if page.next is None:
                    break
                scan = replace(scan, after=page.next)
            expected = [
                row
                for (_, group, key), row in sorted(rows.items(), key=lambda item: item[0][2])
                if group in groups and start <= key and (end is None or key < end)
            ]
            assert listed == (list(map(strip_value, expected)) if scan.keys_only else expected)

    run(scenario)


def test_counts_cover_exactly_the_requested_rows(run: Run) -> None:
    async def scenario(engine: StorageEngine) -> None:
        rows = await fill(engine)
        size = sum(len(row.key) + len(row.value or b"") for row in rows.values())
        assert await read(engine, CountRecords(KEYSPACE)) == CountRecordsResult(len(rows), size)
        live = await read(engine, CountLive(KEYSPACE, [4095, 7, 0], NOW_MS))
        expected = [
            [row for (_, group, _), row in rows.items() if group == wanted and is_live(row, NOW_MS)]
            for wanted in (4095, 7, 0)
        ]
        assert live.counts == list(map(len, expected))
        assert live.sums == [sum(row.checksum % (1 << 32) for row in each) for each in expected]
        keys = sorted(row.key for row in expected[2])
        for start, end, count in ((keys[2], keys[5], 3), (keys[2], None, len(keys) - 2)):
            in_range = await read(engine, CountLive(KEYSPACE, [0], NOW_MS, start, end))
            assert in_range.counts == [count]

    run(scenario)


def test_orphaned_rows_are_found_a_page_at_a_time(run: Run) -> None:
    async def scenario(engine: StorageEngine) -> None:
        rows = await fill(engine)
        assert (await read(engine, FindOrphanedRows([1, KEYSPACE], 64))).keys == []
        while (found := await read(engine, FindOrphanedRows([1], 64))).keys:
            assert len(found.keys) <= 64
            for group, key in zip(found.groups, found.keys, strict=True):
                del rows[found.keyspace, group, key]
            await commit(engine, RemoveRows(found.keyspace, found.groups, found.keys))
        assert not rows

    run(scenario)


def test_the_statistics_count_the_rows_written(run: Run) -> None:
    async def scenario(engine: StorageEngine) -> None:
        await commit(engine, put(b"k", b"v"))
        stats, space = engine.stats(), engine.disk_space()
        assert stats.rows_written == 1
        assert stats.database_bytes > 0
        assert 0 < space.free_bytes < space.total_bytes

    run(scenario)


def test_closing_finishes_submitted_commits_and_rejects_later_requests(run: Run) -> None:
    async def scenario(engine: StorageEngine) -> None:
        submitted = submit(engine.commit_soon, put(b"k", b"v"))
        await engine.close()
        assert isinstance(await submitted, list)
        assert isinstance(await submit(engine.commit_soon, put(b"k", b"w")), StorageError)
        assert isinstance(await submit(engine.read_soon, CountRecords(KEYSPACE)), StorageError)
        with pytest.raises(StorageError, match="closed"):
            engine.stats()

    run(scenario)
