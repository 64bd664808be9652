"""Pages over many groups: every row once and in order, within their bounds.

What is removed makes the file shorter, step by step; what is free for rows to come stays.

Rows of other keyspaces are found and removed, and the file becomes shorter.
"""

import asyncio
import random
import sqlite3
from pathlib import Path

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import CORRUPT, make_record
from dynakv.core.store import metadata
from dynakv.core.store.operations import (
    FindOrphanedRows,
    FindOrphanedRowsResult,
    MergeRecords,
    PutMetadata,
    ReadRecords,
    RemoveRows,
    RemoveRowsResult,
    ScanRecords,
    ScanRecordsResult,
    strip_values,
)
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.storage import queries, rows
from dynakv.storage.schema import PAGE_BYTES
from dynakv.storage.store import Store
from tests.storage.test_rows_rows import KEYSPACE, TIME, batch, connection

__all__ = ["connection"]


def scan(
    connection: sqlite3.Connection,
    groups: list[int],
    rows_max: int = 256,
    bytes_max: int = 1 << 20,
    **bounds: bytes,
) -> ScanRecordsResult:
    start, after, end = bounds.get("start", b""), bounds.get("after"), bounds.get("end")
    request = ScanRecords(KEYSPACE, groups, start, after, end, rows_max, bytes_max)
    return queries.scan(connection, request)


def test_scan_follows_the_keys_in_order_over_all_its_groups(
    connection: sqlite3.Connection,
) -> None:
    # Groups of very different size: the page ends where the first of them may hold more.
    dice = random.Random(7)
    sizes = {0: 100, 1: 3, 2: 0, 3: 40, 9: 50}
    keys = {(group, dice.randbytes(4)): None for group, size in sizes.items() for _ in range(size)}
    rows.store(
        connection,
        {(KEYSPACE, group, key): make_record(key, b"v", 0, TIME, 1) for group, key in keys},
    )
    for groups in ([0, 1, 2, 3], [3], [2]):
        for start, end in ((b"", None), (b"\x30", b"\xa0")):
            expected = sorted(
                key
                for group, key in keys
                if group in groups and key >= start and (end is None or key < end)
            )
            found: list[bytes] = []
            after: bytes | None = None
            while True:
                request = ScanRecords(KEYSPACE, groups, start, after, end, 7, 1 << 20)
                page = queries.scan(connection, request)
                assert len(page.keys) <= 7
                found += page.keys
                if page.next is None:
                    break
                assert after is None or page.next > after
                after = page.next
            assert found == expected


def test_scan_begins_behind_a_key_and_ends_before_one(connection: sqlite3.Connection) -> None:
    rows.store(connection, batch(5))
    assert scan(connection, [3], after=b"00001").keys == [b"00002", b"00003", b"00004"]
    assert scan(connection, [3], start=b"00001", end=b"00003").keys == [b"00001", b"00002"]


def test_page_ends_at_its_bytes_but_holds_one_row(connection: sqlite3.Connection) -> None:
    writes = batch(4, value_bytes=95)  # with the key, 100 bytes a row
    rows.store(connection, writes)
    pages = [scan(connection, [3], bytes_max=bytes_max) for bytes_max in (1, 199, 200, 399, 400)]
    assert [len(page.keys) for page in pages] == [1, 1, 2, 3, 4]
    assert [page.next for page in pages] == [b"00000", b"00000", b"00001", b"00002", None]


def test_page_names_the_key_of_a_damaged_row(connection: sqlite3.Connection) -> None:
    rows.store(connection, batch(3))
    connection.execute("UPDATE records SET checksum = 1 WHERE key = ?", (b"00001",))
    page = scan(connection, [3])
    assert page.keys == [b"00000", b"00001", b"00002"]
    assert page.rows[1] is CORRUPT
    assert page.next is None


def outline_pages(
    connection: sqlite3.Connection, groups: list[int], rows_max: int
) -> list[ScanRecordsResult]:
    pages: list[ScanRecordsResult] = []
    after = None
    while not pages or pages[-1].next is not None:
        request = ScanRecords(KEYSPACE, groups, b"", after, None, rows_max, 1 << 20, keys_only=True)
        pages.append(queries.scan(connection, request))
        after = pages[-1].next
    return pages


@pytest.mark.parametrize("rows_max", [1, 7, 50, 64, 256])
@pytest.mark.parametrize("groups", [[3], [3, 4]])
def test_a_scan_of_keys_shows_every_row_without_its_value(
    connection: sqlite3.Connection, rows_max: int, groups: list[int]
) -> None:
    writes = {**batch(50, 5000), (KEYSPACE, 4, b"gone"): make_record(b"gone", None, 0, TIME, 9)}
    rows.store(connection, writes)
    pages = outline_pages(connection, groups, rows_max)
    expected = [row for (_, group, _), row in sorted(writes.items()) if group in groups]
    found = [row for page in pages for row in page.rows]
    assert found == strip_values(sorted(expected, key=lambda record: record.key))
    assert all(len(page.rows) <= rows_max for page in pages)


def test_a_scan_of_keys_is_bounded_in_bytes(connection: sqlite3.Connection) -> None:
    rows.store(connection, batch(9))
    request = ScanRecords(KEYSPACE, [3], b"", None, None, 100, 12, keys_only=True)
    assert queries.scan(connection, request).keys == [b"00000", b"00001"]


def test_a_scan_of_what_is_to_be_dropped_is_bounded_by_the_values(
    connection: sqlite3.Connection,
) -> None:
    rows.store(connection, batch(9, 1_000))
    fresh = {(KEYSPACE, 3, b"00000x"): make_record(b"00000x", bytes(1_000), 0, TIME, 9)}
    request = ScanRecords(
        KEYSPACE, [3], b"", None, None, 100, 3_999, keys_only=True, for_purge=True
    )
    page = queries.scan(connection, request, fresh)
    assert (page.keys, page.next) == ([b"00000", b"00000x", b"00001"], b"00001")
    assert page.rows == strip_values(page.rows)


def test_a_scan_of_keys_shows_what_does_not_parse_as_damaged(
    connection: sqlite3.Connection,
) -> None:
    rows.store(connection, batch(2))
    connection.execute("PRAGMA ignore_check_constraints = 1")
    connection.execute("PRAGMA writable_schema = 1")
    connection.execute(
        "UPDATE sqlite_schema SET sql = replace(sql, 'checksum INTEGER NOT NULL',"
        " 'checksum INTEGER')"
    )
    connection.execute("PRAGMA schema_version = 99")
    connection.execute("UPDATE records SET checksum = NULL WHERE key = x'3030303030'")
    request = ScanRecords(KEYSPACE, [3], b"", None, None, 100, 1000, keys_only=True)
    assert queries.scan(connection, request).rows[0] is CORRUPT


@pytest.mark.parametrize("seed", range(20))
def test_pages_are_the_database_under_the_overlay(
    connection: sqlite3.Connection, seed: int
) -> None:
    dice = random.Random(seed)
    keys = [dice.randbytes(2) for _ in range(300)] + [b"\xff" * limits.api.KEY_BYTES_MAX]
    places = [(KEYSPACE, key[1].bit_length(), key) for key in keys]  # groups of all sizes
    stored = {where: make_record(where[2], b"old", 0, TIME, 1) for where in places[30:]}
    fresh = {w: dice.choice([None, make_record(w[2], b"new", 0, TIME, 2)]) for w in places[:150]}
    rows.store(connection, stored)
    bounds = dice.choice([1, 9, 40]), dice.choice([0, 50, 1 << 20])
    found, after = [], b""
    while after is not None:
        request = ScanRecords(KEYSPACE, list(range(9)), b"", after, None, *bounds)
        page = queries.scan(connection, request, {w: r for w, r in fresh.items() if w[2] > after})
        found, after = found + page.rows, page.next
    assert found == sorted(filter(None, (stored | fresh).values()), key=lambda row: row.key)


def test_a_page_of_many_groups_takes_three_statements(connection: sqlite3.Connection) -> None:
    rows.store(connection, batch(50))
    statements: list[str] = []
    connection.set_trace_callback(statements.append)
    pages = outline_pages(connection, list(range(256)), 256)
    assert sum(one.startswith(("SELECT", "WITH")) for one in statements) == 3 * len(pages)


LAYOUT = first_layout([Member(NodeId("n1"), "127.0.0.1:1")], [])
ROWS, VALUE_BYTES = 400, 16 << 10  # 4 pages of overflow each
PATIENCE_S = 20


def database(path: Path, pages: int) -> sqlite3.Connection:
    connection = sqlite3.connect(path, isolation_level=None)
    connection.execute(f"PRAGMA page_size = {PAGE_BYTES}")
    connection.execute("PRAGMA auto_vacuum = INCREMENTAL")
    connection.execute("PRAGMA journal_mode = WAL")
    connection.execute("CREATE TABLE t (n INTEGER PRIMARY KEY, v BLOB)")
    connection.execute("BEGIN")
    for n in range(pages // 4):
        connection.execute("INSERT INTO t VALUES (?, zeroblob(?))", (n, VALUE_BYTES))
    connection.execute("COMMIT")
    return connection


def free_pages(connection: sqlite3.Connection) -> int:
    return int(connection.execute("PRAGMA freelist_count").fetchone()[0])


def test_few_free_pages_stay_for_rows_to_come(tmp_path: Path) -> None:
    connection = database(tmp_path / "x.db", limits.storage.FREE_PAGES_MAX // 2)
    connection.execute("DELETE FROM t")
    assert free_pages(connection) > 0
    assert not queries.wanted(connection, full=False)
    connection.close()


def test_a_quarter_of_a_large_file_may_be_free(tmp_path: Path) -> None:
    connection = database(tmp_path / "x.db", 6 * limits.storage.FREE_PAGES_MAX)
    count = 6 * limits.storage.FREE_PAGES_MAX // 4
    connection.execute("DELETE FROM t WHERE n % 5 = 0")
    assert free_pages(connection) > limits.storage.FREE_PAGES_MAX
    assert not queries.wanted(connection, full=False)
    connection.execute("DELETE FROM t WHERE n % 2 = 0")
    assert queries.wanted(connection, full=False)
    left = connection.execute("SELECT count(*), sum(length(v)) FROM t").fetchone()
    assert left == (count * 2 // 5, count * 2 // 5 * VALUE_BYTES)
    connection.close()


def test_a_step_gives_back_so_many_pages_and_says_whether_there_are_more(tmp_path: Path) -> None:
    connection = database(tmp_path / "x.db", 3 * limits.storage.VACUUM_PAGES_MAX)
    connection.execute("DELETE FROM t WHERE n % 10 > 0")
    before = free_pages(connection)
    assert queries.step(connection, full=False)
    assert before - free_pages(connection) == limits.storage.VACUUM_PAGES_MAX
    while queries.step(connection, full=False):
        pass
    assert 0 < free_pages(connection) <= limits.storage.FREE_PAGES_MAX // 2
    assert not queries.step(connection, full=False)
    assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
    connection.close()


def test_the_file_of_a_store_becomes_shorter_after_rows_were_removed(tmp_path: Path) -> None:
    async def scenario() -> None:
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        keys = [b"%04d" % i for i in range(ROWS)]
        for start in range(0, ROWS, 50):
            some = [
                make_record(k, b"v" * VALUE_BYTES, 0, 1 << 58, 7) for k in keys[start : start + 50]
            ]
            await store.commit([MergeRecords(5, [0] * 50, some)])
        await settled(store)
        database = tmp_path / "dynakv.db"
        full = database.stat().st_size + (tmp_path / "dynakv.db-wal").stat().st_size
        assert full > ROWS * VALUE_BYTES
        await store.commit([RemoveRows(5, [0] * ROWS, keys)])
        await settled(store)
        async with asyncio.timeout(PATIENCE_S):
            limit = limits.storage.FREE_PAGES_MAX * PAGE_BYTES
            while database.stat().st_size > limit:  # noqa: ASYNC110 - no event says so
                await asyncio.sleep(0.01)
        await store.close()

    asyncio.run(scenario())


async def settled(store: Store) -> None:
    done = asyncio.Event()
    store.settle_soon(done.set)
    await done.wait()


def test_on_a_full_disk_whatever_can_be_given_back_is(tmp_path: Path) -> None:
    connection = database(tmp_path / "x.db", 6 * limits.storage.FREE_PAGES_MAX)
    connection.execute("DELETE FROM t WHERE n % 5 = 0")
    assert not queries.wanted(connection, full=False)
    assert queries.wanted(connection, full=True)
    while queries.step(connection, full=True):
        pass
    assert free_pages(connection) <= limits.storage.FREE_PAGES_MAX // 2
    connection.close()


def test_looks_that_come_late_begin_no_second_round(tmp_path: Path) -> None:
    """On a full disk a look is taken every 100 ms, whether or not the last one has ended."""

    async def scenario() -> None:
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        writer = store._writer
        writer._looked(True)
        first = writer._shrinking
        writer._looked(True)
        assert first is not None
        assert writer._shrinking is first
        await store.close()

    asyncio.run(scenario())


HIGH = (1 << 64) - 3  # negative in SQLite


def put(keyspace: int, count: int, value_bytes: int = 10) -> MergeRecords:
    records = [make_record(b"%04d" % i, b"v" * value_bytes, 0, 1 << 58, 7) for i in range(count)]
    return MergeRecords(keyspace, [i % 4 for i in range(count)], records)


async def strays(store: Store, kept: list[int], rows_max: int = 256) -> FindOrphanedRowsResult:
    found: asyncio.Future[object] = asyncio.get_running_loop().create_future()
    store.read_soon([FindOrphanedRows(kept, rows_max)], found.set_result)
    replies = await found
    assert isinstance(replies, list)
    (reply,) = replies
    assert isinstance(reply, FindOrphanedRowsResult)
    return reply


def test_strays_are_found_keyspace_by_keyspace_and_others_left(tmp_path: Path) -> None:
    async def scenario() -> None:
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        await store.commit([put(1, 3), put(5, 3), put(HIGH, 3), put(9, 2)])
        assert (await strays(store, [1, 5, 9, HIGH])).keys == []
        found = await strays(store, [1, 9])
        assert found.keyspace == HIGH
        assert sorted(zip(found.groups, found.keys, strict=True)) == [
            (i, b"%04d" % i) for i in range(3)
        ]
        assert len((await strays(store, [1, 9], rows_max=2)).keys) == 2
        replies = await store.commit([RemoveRows(HIGH, found.groups, found.keys)])
        assert replies == [RemoveRowsResult()]
        assert (await strays(store, [1, 9])).keyspace == 5
        rows = await store.read(ReadRecords(1, [0], [b"0000"]))
        assert rows.rows[0] is not None
        await store.close()

    asyncio.run(scenario())


def test_a_removed_row_is_gone_for_the_writer_as_well(tmp_path: Path) -> None:
    async def scenario() -> None:
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        await store.commit([put(1, 1)])
        await store.commit([RemoveRows(1, [0], [b"0000"])])
        (merged,) = await store.commit([put(1, 1)])
        assert merged.before == [None]  # type: ignore[union-attr]
        await store.close()

    asyncio.run(scenario())


def test_a_kept_layout_is_what_the_next_start_remembers(tmp_path: Path) -> None:
    later = encode(replace(LAYOUT, epoch=2))

    async def scenario() -> None:
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        await store.commit([PutMetadata({metadata.LAYOUT: later})])
        await store.close()
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        assert store.remembered.layout == later
        assert store.remembered.metadata == {}
        await store.close()

    asyncio.run(scenario())
