"""Scan."""

import random
import sqlite3

import pytest

from dynakv import limits
from dynakv.core.record import CORRUPT, make_record
from dynakv.core.store.operations import (
    ScanRecords,
    ScanRecordsResult,
    strip_values,
)
from dynakv.storage import rows
from dynakv.storage.scan import scan_page as scan
from tests.storage.test_rows import KEYSPACE, TIME, batch, connection

__all__ = ["connection"]


def scan_page(
    connection: sqlite3.Connection,
    groups: list[int],
    rows_max: int = 256,
    bytes_max: int = 1 << 20,
    **bounds: bytes,
) -> ScanRecordsResult:
    start, after, end = bounds.get("start", b""), bounds.get("after"), bounds.get("end")
    request = ScanRecords(KEYSPACE, groups, start, after, end, rows_max, bytes_max)
    return scan(connection, request)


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
                page = scan(connection, request)
                assert len(page.keys) <= 7
                found += page.keys
                if page.next is None:
                    break
                assert after is None or page.next > after
                after = page.next
            assert found == expected


def test_scan_begins_behind_a_key_and_ends_before_one(connection: sqlite3.Connection) -> None:
    rows.store(connection, batch(5))
    assert scan_page(connection, [3], after=b"00001").keys == [b"00002", b"00003", b"00004"]
    assert scan_page(connection, [3], start=b"00001", end=b"00003").keys == [b"00001", b"00002"]


def test_page_ends_at_its_bytes_but_holds_one_row(connection: sqlite3.Connection) -> None:
    writes = batch(4, value_bytes=95)  # with the key, 100 bytes a row
    rows.store(connection, writes)
    pages = [
        scan_page(connection, [3], bytes_max=bytes_max) for bytes_max in (1, 199, 200, 399, 400)
    ]
    assert [len(page.keys) for page in pages] == [1, 1, 2, 3, 4]
    assert [page.next for page in pages] == [b"00000", b"00000", b"00001", b"00002", None]


def test_page_names_the_key_of_a_damaged_row(connection: sqlite3.Connection) -> None:
    rows.store(connection, batch(3))
    connection.execute("UPDATE records SET checksum = 1 WHERE key = ?", (b"00001",))
    page = scan_page(connection, [3])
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
        pages.append(scan(connection, request))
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
    assert scan(connection, request).keys == [b"00000", b"00001"]


def test_a_scan_of_what_is_to_be_dropped_is_bounded_by_the_values(
    connection: sqlite3.Connection,
) -> None:
    rows.store(connection, batch(9, 1_000))
    fresh = {(KEYSPACE, 3, b"00000x"): make_record(b"00000x", bytes(1_000), 0, TIME, 9)}
    request = ScanRecords(
        KEYSPACE, [3], b"", None, None, 100, 3_999, keys_only=True, for_purge=True
    )
    page = scan(connection, request, fresh)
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
    assert scan(connection, request).rows[0] is CORRUPT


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
        page = scan(connection, request, {w: r for w, r in fresh.items() if w[2] > after})
        found, after = found + page.rows, page.next
    assert found == sorted(filter(None, (stored | fresh).values()), key=lambda row: row.key)


def test_a_page_of_many_groups_takes_three_statements(connection: sqlite3.Connection) -> None:
    rows.store(connection, batch(50))
    statements: list[str] = []
    connection.set_trace_callback(statements.append)
    pages = outline_pages(connection, list(range(256)), 256)
    assert sum(one.startswith(("SELECT", "WITH")) for one in statements) == 3 * len(pages)
