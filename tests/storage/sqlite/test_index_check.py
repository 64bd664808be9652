"""Tests that a flipped bit in an index entry never hides a row without an error."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from dynakv.core.record import Row, make_record
from dynakv.core.store.operations import ReadRecords, ScanRecords, strip_values
from dynakv.storage.sqlite import index_check, rows, scan, schema
from dynakv.storage.sqlite.store import Store
from tests.storage.sqlite.test_store import put, storage_error_of, with_store

KEYSPACE, GROUPS = 0x1122334455667788, [2, 3, 4]
KEYS = [b"%03d" % (7 * n) + b"-" * 40 for n in range(120)]  # fills two leaf pages and a root page
ROWS = {(KEYSPACE, GROUPS[n % 3], k): make_record(k, b"v", 0, 9, 1) for n, k in enumerate(KEYS)}


def filled_database() -> sqlite3.Connection:
    connection = sqlite3.connect(":memory:", isolation_level=None)
    # Without this, some builds of SQLite leave stale copies of keys in the unused parts of pages.
    connection.execute("PRAGMA secure_delete = ON")
    connection.execute(schema.TABLES["records"])
    connection.execute(schema.TABLES["records_by_key"])
    rows.store(connection, ROWS)
    connection.execute("VACUUM")  # puts the index after the table and removes stale pages
    return connection


def corrupt_databases() -> Iterator[sqlite3.Connection]:
    """Yield databases that each have one flipped bit in a field of an index entry."""
    with closing(filled_database()) as intact:
        raw = intact.serialize()
    pages = range(0, len(raw), schema.PAGE_BYTES)
    # the page types of interior and leaf index pages
    index_pages = [start for start in pages if raw[start] in (2, 10)]
    assert len(index_pages) > 2
    for n, key in enumerate(KEYS):
        at = max(raw.find(key, start, start + schema.PAGE_BYTES) for start in index_pages)
        # row ID 1 takes no bytes
        for offset in (-2, -1, 0, 2, len(key) - 1, len(key))[: 6 if n else 5]:
            content = bytearray(raw)
            content[at + offset] ^= 1 << (n + offset) % 7
            with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
                connection.deserialize(content)
                yield connection


def scan_all(connection: sqlite3.Connection, groups: list[int], start: bytes) -> list[Row]:
    found: list[Row] = []
    after = None
    for _ in KEYS:
        request = ScanRecords(KEYSPACE, groups, start, after, b"8", 9, 1 << 20, keys_only=True)
        page = scan.scan_page(connection, request)
        found, after = found + page.rows, page.next
        if after is None:
            return found
    raise AssertionError("the scan does not end")


def detects_corruption(read: Callable[[], list[Row]], expected: list[Row]) -> bool:
    try:
        assert read() == expected
    except sqlite3.DatabaseError:
        return True
    return False


@pytest.mark.slow
def test_a_read_finds_its_key_or_detects_the_corruption() -> None:
    for connection in corrupt_databases():
        reads = [(partial(rows.fetch, connection, [row_key]), row) for row_key, row in ROWS.items()]
        assert sum(detects_corruption(read, [row]) for read, row in reads)


@pytest.mark.parametrize(("groups", "start"), [(GROUPS, b""), ([3], b""), ([2, 4], b"4")])
@pytest.mark.slow
def test_a_scan_is_complete_or_detects_the_corruption(groups: list[int], start: bytes) -> None:
    expected = strip_values(
        row for (_, g, key), row in ROWS.items() if g in groups and start < key < b"8"
    )
    with closing(filled_database()) as intact:
        assert scan_all(intact, groups, start) == expected
    assert sum(
        detects_corruption(partial(scan_all, one, groups, start), expected)
        for one in corrupt_databases()
    )


def test_a_corrupt_copy_of_the_key_in_the_row_is_harmless() -> None:
    with closing(filled_database()) as connection:
        content = bytearray(connection.serialize())
        content[content.index(KEYS[30] + b"\x09")] ^= 2  # in the row, the timestamp follows the key
        connection.deserialize(content)
        assert index_check.find_suspects(connection, KEYSPACE, [(2, KEYS[30], KEYS[30])])
        assert rows.fetch(connection, [*ROWS, (KEYSPACE, 2, b"21")]) == [*ROWS.values(), None]
        expected = strip_values(row for row in ROWS.values() if row.key < b"8")
        assert scan_all(connection, GROUPS, b"") == expected


def test_a_duplicate_group_in_a_scan_is_not_reported_as_corruption() -> None:
    with closing(filled_database()) as connection:
        assert scan_all(connection, [2, 2], b"") == scan_all(connection, [2], b"")


def test_the_check_uses_index_searches_and_does_not_scan_a_group() -> None:
    steps: list[None] = []
    with closing(filled_database()) as connection:
        keys = [b"5%04d" % n for n in range(2_000)]
        rows.store(connection, {(KEYSPACE, 3, key): make_record(key, b"", 0, 9, 1) for key in keys})
        connection.set_progress_handler(lambda: steps.append(None), 1)
        assert not index_check.find_suspects(
            connection, KEYSPACE, [(3, b"51", b"51"), (4, b"", b"")]
        )
        assert rows.fetch(connection, [(KEYSPACE, 3, b"51"), (KEYSPACE, 3, b"512")]) == [None] * 2
    assert len(steps) < 1_000


@pytest.mark.parametrize("writes", [False, True])
def test_a_store_fails_on_a_corrupt_index_and_points_to_the_recovery_guide(
    tmp_path: Path, writes: bool
) -> None:
    async def write(store: Store) -> None:
        await store.commit([put(b"precious", b"v")])

    async def access(store: Store) -> None:
        read = ReadRecords(1, [0], [b"precious"])
        error = await storage_error_of(write(store) if writes else store.read(read))
        assert "the index does not match the rows" in str(error)
        assert "docs/recovery.md" in str(error)
        assert store.failure is error

    with_store(tmp_path, write)
    database = tmp_path / "dynakv.db"
    content = bytearray(database.read_bytes())
    content[content.rindex(b"precious")] ^= 4
    database.write_bytes(content)
    with_store(tmp_path, access)
    with closing(sqlite3.connect(database)) as connection:
        connection.execute("REINDEX")
    with_store(tmp_path, write)
