"""Tests that range scans return every row once, in key order and within the page limits."""

import random

import apsw
import pytest

from dynakv import limits
from dynakv.core.record import Row, make_record
from dynakv.core.store.operations import (
    ScanRecords,
    ScanRecordsResult,
    strip_value,
)
from dynakv.errors import CorruptionError
from dynakv.storage.sqlite import rows
from dynakv.storage.sqlite.scan import scan_page
from tests.storage.sqlite.test_rows import KEYSPACE, TIME, batch, connection

__all__ = ["connection"]


def first_page(
    connection: apsw.Connection,
    groups: list[int],
    rows_max: int = 256,
    bytes_max: int = 1 << 20,
    **bounds: bytes,
) -> ScanRecordsResult:
    start, after, end = bounds.get("start", b""), bounds.get("after"), bounds.get("end")
    request = ScanRecords(KEYSPACE, groups, start, after, end, rows_max, bytes_max)
    return scan_page(connection, request)


def test_a_scan_returns_keys_in_order_across_all_its_groups(
    connection: apsw.Connection,
) -> None:
    # The groups differ widely in size, so a page must end at the first group that may have more
    # keys.
    rng = random.Random(7)
    sizes = {0: 100, 1: 3, 2: 0, 3: 40, 9: 50}
    keys = {(group, rng.randbytes(4)): None for group, size in sizes.items() for _ in range(size)}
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
                page = scan_page(connection, request)
                assert len(page.keys) <= 7
                found += page.keys
                if page.next is None:
                    break
                assert after is None or page.next > after
                after = page.next
            assert found == expected


def test_a_scan_respects_start_after_and_end(connection: apsw.Connection) -> None:
    rows.store(connection, batch(5))
    assert first_page(connection, [3], after=b"00001").keys == [b"00002", b"00003", b"00004"]
    assert first_page(connection, [3], start=b"00001", end=b"00003").keys == [b"00001", b"00002"]


def test_a_page_is_limited_in_bytes_but_has_at_least_one_row(
    connection: apsw.Connection,
) -> None:
    writes = batch(4, value_bytes=95)  # 100 bytes per row, including the key
    rows.store(connection, writes)
    pages = [
        first_page(connection, [3], bytes_max=bytes_max) for bytes_max in (1, 199, 200, 399, 400)
    ]
    assert [len(page.keys) for page in pages] == [1, 1, 2, 3, 4]
    assert [page.next for page in pages] == [b"00000", b"00000", b"00001", b"00002", None]


def test_a_page_with_a_corrupt_record_raises_an_error(connection: apsw.Connection) -> None:
    rows.store(connection, batch(3))
    connection.execute("UPDATE records SET checksum = 1 WHERE key = ?", (b"00001",))
    with pytest.raises(CorruptionError):
        first_page(connection, [3])


def keys_only_pages(
    connection: apsw.Connection, groups: list[int], rows_max: int
) -> list[ScanRecordsResult]:
    pages: list[ScanRecordsResult] = []
    after = None
    while not pages or pages[-1].next is not None:
        request = ScanRecords(KEYSPACE, groups, b"", after, None, rows_max, 1 << 20, keys_only=True)
        pages.append(scan_page(connection, request))
        after = pages[-1].next
    return pages


@pytest.mark.parametrize("rows_max", [1, 7, 50, 64, 256])
@pytest.mark.parametrize("groups", [[3], [3, 4]])
def test_a_keys_only_scan_returns_every_row_without_its_value(
    connection: apsw.Connection, rows_max: int, groups: list[int]
) -> None:
    writes = {**batch(50, 5000), (KEYSPACE, 4, b"gone"): make_record(b"gone", None, 0, TIME, 9)}
    rows.store(connection, writes)
    pages = keys_only_pages(connection, groups, rows_max)
    expected = [row for (_, group, _), row in sorted(writes.items()) if group in groups]
    found = [row for page in pages for row in page.rows]
    assert found == sorted(map(strip_value, expected), key=lambda record: record.key)
    assert all(len(page.rows) <= rows_max for page in pages)


def test_a_keys_only_scan_is_limited_in_bytes(connection: apsw.Connection) -> None:
    rows.store(connection, batch(9))
    request = ScanRecords(KEYSPACE, [3], b"", None, None, 100, 12, keys_only=True)
    assert scan_page(connection, request).keys == [b"00000", b"00001"]


def test_a_scan_for_purging_counts_values_towards_the_byte_limit(
    connection: apsw.Connection,
) -> None:
    rows.store(connection, batch(9, 1_000))
    unflushed = {(KEYSPACE, 3, b"00000x"): make_record(b"00000x", bytes(1_000), 0, TIME, 9)}
    request = ScanRecords(
        KEYSPACE, [3], b"", None, None, 100, 3_999, keys_only=True, for_purge=True
    )
    page = scan_page(connection, request, unflushed)
    assert (page.keys, page.next) == ([b"00000", b"00000x", b"00001"], b"00001")
    assert page.rows == list(map(strip_value, page.rows))


@pytest.mark.parametrize("seed", range(20))
def test_unflushed_rows_take_precedence_over_the_database(
    connection: apsw.Connection, seed: int
) -> None:
    rng = random.Random(seed)
    keys = [rng.randbytes(2) for _ in range(300)] + [b"\xff" * limits.api.KEY_BYTES_MAX]
    # gives groups of very different sizes
    row_keys = [(KEYSPACE, key[1].bit_length(), key) for key in keys]
    stored = {row_key: make_record(row_key[2], b"old", 0, TIME, 1) for row_key in row_keys[30:]}
    unflushed = {
        w: rng.choice([None, make_record(w[2], b"new", 0, TIME, 2)]) for w in row_keys[:150]
    }
    rows.store(connection, stored)
    bounds = rng.choice([1, 9, 40]), rng.choice([0, 50, 1 << 20])
    found: list[Row] = []
    after: bytes | None = b""
    while after is not None:
        request = ScanRecords(KEYSPACE, list(range(9)), b"", after, None, *bounds)
        page = scan_page(connection, request, {w: r for w, r in unflushed.items() if w[2] > after})
        found, after = found + page.rows, page.next
    assert found == sorted(filter(None, (stored | unflushed).values()), key=lambda row: row.key)


def sqlite_steps(connection: apsw.Connection, request: ScanRecords) -> tuple[int, int]:
    """Return the size of a page, and the number of SQLite instructions that it took."""
    hundreds: list[None] = []
    connection.set_progress_handler(lambda: bool(hundreds.append(None)), 100)  # type: ignore[func-returns-value]
    page = scan_page(connection, request)
    connection.set_progress_handler(None)
    return len(page.keys), 100 * len(hundreds)


def test_the_work_for_a_page_of_many_groups_is_proportional_to_its_size(
    connection: apsw.Connection,
) -> None:
    rng = random.Random(3)
    records = [make_record(b"%05d" % i, b"v" * 50, 0, TIME, 1) for i in range(10_000)]
    rows.store(connection, {(KEYSPACE, rng.randrange(256), r.key): r for r in records})
    request = ScanRecords(KEYSPACE, list(range(256)), b"", None, None, 1_000, 1 << 20, True)
    keys, steps = sqlite_steps(connection, request)
    assert keys == 1_000
    assert steps < 62 * keys  # It takes 52, and 74 without an estimate of the page's end.


@pytest.mark.parametrize("crowded_group", [0, 1])
def test_pages_are_full_even_if_the_keys_are_crowded_into_one_group(
    connection: apsw.Connection, crowded_group: int
) -> None:
    # Group 0 is among those from which the end of the page is estimated, and group 1 is not.
    records = [make_record(b"%05d" % i, b"v", 0, TIME, 1) for i in range(250)]
    rows.store(connection, {(KEYSPACE, crowded_group, r.key): r for r in records})
    pages = keys_only_pages(connection, list(range(64)), 100)
    assert [len(page.keys) for page in pages] == [100, 100, 50]


@pytest.mark.parametrize("bytes_max", [3_000, 1 << 20])
def test_binary_keys_and_values_are_read_unchanged(
    connection: apsw.Connection, bytes_max: int
) -> None:
    rng = random.Random(1)
    keys = sorted({bytes(rng.choices(b"\0\x80\xff,", k=rng.randint(1, 8))) for _ in range(900)})
    values = [None, b"", b"\0", b"\xff\0\xc3", rng.randbytes(20)]
    records = [make_record(key, rng.choice(values), 0, TIME, (1 << 64) - 1) for key in keys]
    rows.store(connection, {(KEYSPACE, rng.randrange(64), r.key): r for r in records})
    found: list[Row] = []
    after: bytes | None = b""
    while after is not None:
        page = first_page(connection, list(range(64)), 1_000, bytes_max, after=after)
        found, after = found + page.rows, page.next
    assert found == records
