"""Tests of row counts, database statistics and the search for orphaned rows."""

import asyncio
import random
from collections.abc import Iterator
from pathlib import Path

import apsw
import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import Record, make_record
from dynakv.core.store import metadata
from dynakv.core.store.operations import (
    CountLive,
    CountLiveResult,
    CountRecordsResult,
    FindOrphanedRows,
    FindOrphanedRowsResult,
    MergeRecords,
    PutMetadata,
    ReadRecords,
    RemoveRows,
    RemoveRowsResult,
    count_live,
)
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.errors import StorageError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages, queries, rows, schema
from dynakv.storage.sqlite.store import Store
from tests.storage.sqlite.test_store import with_store

LAYOUT = first_layout([Member(NodeId("n1"), "127.0.0.1:1")], [])

KEYSPACE = (1 << 64) - 2  # does not fit into a signed 64-bit integer
NOW_MS = 1_000


@pytest.fixture
def connection(tmp_path: Path) -> Iterator[apsw.Connection]:
    schema.create_database(tmp_path / "new.db", "n1", 7, b"", PUBLIC_KEY)
    opened = pages.connect(tmp_path / "new.db", "create", PUBLIC_KEY)
    yield opened
    opened.close()


def test_count_live_matches_the_pure_implementation(connection: apsw.Connection) -> None:
    rng = random.Random(5)
    groups: list[list[Record]] = [[], [], [], []]
    for i in range(500):
        value = rng.choice([None, b"", b"v", bytes(9_000)])
        expiry_ms = rng.choice([0, 1, NOW_MS - 1, NOW_MS, NOW_MS + 1])
        time = rng.choice([0, 1, NOW_MS - 1, NOW_MS, (1 << 47) + 5]) << 16 | 9
        groups[rng.randrange(3)].append(make_record(b"%d" % i, value, expiry_ms, time, i))
    for keyspace in (KEYSPACE, 5):
        rows.store(
            connection,
            {(keyspace, group, r.key): r for group, found in enumerate(groups) for r in found},
        )
    for requested in ([0], [2, 3, 1], []):
        found = queries.count_live(connection, CountLive(KEYSPACE, requested, NOW_MS))
        assert found == count_live([groups[group] for group in requested], NOW_MS)
        assert 0 not in found.counts or requested == [2, 3, 1]


def test_a_count_that_takes_too_long_returns_an_empty_result(
    connection: apsw.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    many = {(5, 0, b"%d" % i): make_record(b"%d" % i, b"v", 0, 9, 9) for i in range(2_000)}
    rows.store(connection, many)
    monkeypatch.setattr(limits.coordinator, "COUNT_TIMEOUT_MS", -1)
    assert queries.count_live(connection, CountLive(5, [0], NOW_MS)) == CountLiveResult([], [], [])
    monkeypatch.undo()
    assert queries.count_live(connection, CountLive(5, [0], NOW_MS)).counts == [2_000]


def test_a_slow_count_returns_the_groups_that_it_has_completed(
    connection: apsw.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows.store(connection, {(5, 0, b"k"): make_record(b"k", b"v", 0, 9, 9)})
    monkeypatch.setattr(limits.coordinator, "COUNT_TASK_MS", -1)
    assert queries.count_live(connection, CountLive(5, [0, 1], NOW_MS)).counts == [1]


def test_rows_and_bytes_of_a_keyspace_are_counted(connection: apsw.Connection) -> None:
    places = [(KEYSPACE, 3, b"a"), (KEYSPACE, 3, b"b"), (KEYSPACE, 5, b"gone"), (7, 0, b"other")]
    for row_key, value in zip(places, [b"12", b"3", None, b"123"], strict=True):
        rows.store(connection, {row_key: make_record(row_key[2], value, 0, 1 << 20, 1)})
    assert queries.count_rows(connection, KEYSPACE) == CountRecordsResult(3, 6 + 3)
    assert queries.count_rows(connection, 8) == CountRecordsResult(0, 0)


def puts(count: int, time: int) -> MergeRecords:
    records = [make_record(b"%06d" % i, b"v" * 100, 0, time, 7) for i in range(count)]
    return MergeRecords(1, [0] * count, records)


def test_rows_written_counts_every_write_of_a_row(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        assert store.stats().rows_written == 0
        await store.commit([puts(300, 1 << 58)])
        await store.commit([puts(200, 1 << 59)])
        await store.commit([puts(301, 1 << 60)])
        assert store.stats().rows_written == 801

    with_store(tmp_path / "d", scenario)


def test_the_reported_sizes_match_the_files(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([puts(1_000, 1 << 58)])
        await store.flush()
        stats = store.stats()
        assert stats.database_bytes == (tmp_path / "d" / "dynakv.db").stat().st_size
        assert stats.wal_bytes == (tmp_path / "d" / "dynakv.db-wal").stat().st_size > 100_000
        assert 0 <= stats.disk_free_share <= 1

    with_store(tmp_path / "d", scenario)


def test_statistics_of_a_failed_store_raise_its_failure(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        store.fail(OSError("gone"))
        with pytest.raises(StorageError, match="gone"):
            store.stats()

    with_store(tmp_path / "d", scenario)


def test_statistics_of_a_closed_store_raise_an_error(tmp_path: Path) -> None:
    stores: list[Store] = []

    async def scenario(store: Store) -> None:
        stores.append(store)

    with_store(tmp_path / "d", scenario)
    with pytest.raises(StorageError, match="is closed"):
        stores[0].stats()


HIGH_KEYSPACE = (1 << 64) - 3  # stored as a negative number in SQLite


def put(keyspace: int, count: int, value_bytes: int = 10) -> MergeRecords:
    records = [make_record(b"%04d" % i, b"v" * value_bytes, 0, 1 << 58, 7) for i in range(count)]
    return MergeRecords(keyspace, [i % 4 for i in range(count)], records)


async def find_orphans(
    store: Store, kept: list[int], rows_max: int = 256
) -> FindOrphanedRowsResult:
    found: asyncio.Future[object] = asyncio.get_running_loop().create_future()
    store.read_soon([FindOrphanedRows(kept, rows_max)], found.set_result)
    results = await found
    assert isinstance(results, list)
    (result,) = results
    assert isinstance(result, FindOrphanedRowsResult)
    return result


def test_orphaned_rows_are_found_one_keyspace_at_a_time(tmp_path: Path) -> None:
    async def scenario() -> None:
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        await store.commit([put(1, 3), put(5, 3), put(HIGH_KEYSPACE, 3), put(9, 2)])
        assert (await find_orphans(store, [1, 5, 9, HIGH_KEYSPACE])).keys == []
        found = await find_orphans(store, [1, 9])
        assert found.keyspace == HIGH_KEYSPACE
        assert sorted(zip(found.groups, found.keys, strict=True)) == [
            (i, b"%04d" % i) for i in range(3)
        ]
        assert len((await find_orphans(store, [1, 9], rows_max=2)).keys) == 2
        results = await store.commit([RemoveRows(HIGH_KEYSPACE, found.groups, found.keys)])
        assert results == [RemoveRowsResult()]
        assert (await find_orphans(store, [1, 9])).keyspace == 5
        rows = await store.read(ReadRecords(1, [0], [b"0000"]))
        assert rows.rows[0] is not None
        await store.close()

    asyncio.run(scenario())


def test_a_removed_row_is_absent_for_later_commits(tmp_path: Path) -> None:
    async def scenario() -> None:
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        await store.commit([put(1, 1)])
        await store.commit([RemoveRows(1, [0], [b"0000"])])
        (merged,) = await store.commit([put(1, 1)])
        assert merged.before == [None]  # type: ignore[union-attr]
        await store.close()

    asyncio.run(scenario())


def test_a_stored_layout_is_loaded_at_the_next_start(tmp_path: Path) -> None:
    later = encode(replace(LAYOUT, epoch=2))

    async def scenario() -> None:
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        await store.commit([PutMetadata({metadata.LAYOUT: later})])
        await store.close()
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        assert store.persisted.layout == later
        assert store.persisted.metadata == {}
        await store.close()

    asyncio.run(scenario())
