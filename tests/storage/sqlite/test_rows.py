"""Tests of reading and writing rows: batch sizes, large values and corruption."""

import random
from collections.abc import Iterator
from pathlib import Path

import apsw
import pytest

from dynakv import limits
from dynakv.core.record import (
    Record,
    RowKey,
    make_expiry_record,
    make_record,
    make_value_record,
)
from dynakv.errors import CorruptionError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages, rows, schema

KEYSPACE = (1 << 64) - 2  # does not fit into a signed 64-bit integer
TIME = 5 << 16


@pytest.fixture
def connection(tmp_path: Path) -> Iterator[apsw.Connection]:
    schema.create_database(tmp_path / "new.db", "n1", 7, b"", PUBLIC_KEY)
    opened = pages.connect(tmp_path / "new.db", "create", PUBLIC_KEY)
    yield opened
    opened.close()


def batch(count: int, value_bytes: int = 10) -> dict[RowKey, Record]:
    keys = [b"%05d" % i for i in range(count)]
    return {(KEYSPACE, 3, k): make_record(k, k * (value_bytes // 5), 0, TIME, 1) for k in keys}


@pytest.mark.parametrize("count", [0, 1, 2, 35, 255, 256, 257, 1000])
def test_any_number_of_rows_is_returned_in_request_order(
    connection: apsw.Connection, count: int
) -> None:
    writes = batch(count)
    rows.store(connection, writes)
    row_keys = list(writes)
    random.Random(count).shuffle(row_keys)
    assert rows.fetch(connection, row_keys) == [writes[row_key] for row_key in row_keys]


def test_absent_rows_are_none_between_present_ones(connection: apsw.Connection) -> None:
    writes = batch(3)
    rows.store(connection, writes)
    (first, _, third), absent = list(writes), (KEYSPACE, 4, b"00000")
    found = rows.fetch(connection, [first, absent, third, (1, 3, b"00001")])
    assert found == [writes[first], None, writes[third], None]


@pytest.mark.parametrize(
    "record",
    [
        make_record(b"k", b"", 0, TIME, 1),
        make_record(b"k", None, 0, TIME, 1),
        make_record(b"", b"empty key", 0, TIME, 1),
        make_record(b"\x00'\"\xff\n", b"\x00\xff\x00", 9, TIME, 1),
        make_record(b"k" * 4096, b"v", 0, TIME, 1),
        make_value_record(b"k", b"v", (1 << 64) - 1, (1 << 64) - 1),
        make_expiry_record(b"k", (1 << 47) - 1, 1 << 63, 1 << 63),
        make_record(b"k", b"x" * limits.storage.INLINE_VALUE_BYTES_MAX, 0, TIME, 1),
        make_record(b"k", b"x" * (limits.storage.INLINE_VALUE_BYTES_MAX + 1), 0, TIME, 1),
        make_record(b"k", bytes(8 << 20), 0, TIME, 1),
    ],
    ids=lambda record: f"{len(record.key)}-{len(record.value or b'')}-{record.value_time:x}",
)
def test_a_record_round_trips_exactly(connection: apsw.Connection, record: Record) -> None:
    row_key = (KEYSPACE, 4095, record.key)
    rows.store(connection, {row_key: record})
    assert rows.fetch(connection, [row_key]) == [record]


def test_later_write_replaces_the_row(connection: apsw.Connection) -> None:
    row_key = (KEYSPACE, 0, b"k")
    rows.store(connection, {row_key: make_record(b"k", b"old", 0, TIME, 1)})
    rows.store(connection, {row_key: make_record(b"k", None, 0, TIME + 1, 1)})
    assert rows.fetch(connection, [row_key]) == [make_record(b"k", None, 0, TIME + 1, 1)]
    assert connection.execute("SELECT count(*) FROM records").fetchone() == (1,)


@pytest.mark.parametrize("value_bytes", [10, limits.storage.INLINE_VALUE_BYTES_MAX + 10])
@pytest.mark.parametrize(
    "corruption",
    [
        "value = CAST(x'00' || substr(value, 2) AS BLOB)",
        "value = NULL",
        "value = x''",
        "value = 17",
        "value = 'text'",
        "value_time = value_time + 1",
        "value_writer = 0.5",
        "expiry_ms = -1",
        "expiry_ms = 9e999",
        "expiry_time = 'text'",
        "expiry_writer = x'00'",
        "checksum = checksum + 1",
    ],
)
def test_a_corrupt_column_is_detected(
    connection: apsw.Connection, corruption: str, value_bytes: int
) -> None:
    writes = batch(5, value_bytes)
    rows.store(connection, writes)
    connection.execute(f"UPDATE records SET {corruption} WHERE key = ?", (b"00002",))
    with pytest.raises(CorruptionError):
        rows.fetch(connection, list(writes))
    intact = {row_key: record for row_key, record in writes.items() if row_key[2] != b"00002"}
    assert rows.fetch(connection, list(intact)) == list(intact.values())


def test_swapping_an_empty_value_and_a_tombstone_is_detected(
    connection: apsw.Connection,
) -> None:
    empty, tombstone = (KEYSPACE, 0, b"a"), (KEYSPACE, 0, b"b")
    rows.store(
        connection,
        {empty: make_record(b"a", b"", 0, TIME, 1), tombstone: make_record(b"b", None, 0, TIME, 1)},
    )
    connection.execute("UPDATE records SET value = CASE WHEN value IS NULL THEN x'' END")
    for row_key in (empty, tombstone):
        with pytest.raises(CorruptionError):
            rows.fetch(connection, [row_key])


@pytest.mark.parametrize("count", [1, 2, 255, 257, 600])
def test_deleted_rows_are_absent_and_others_remain(connection: apsw.Connection, count: int) -> None:
    writes = batch(count + 3)
    rows.store(connection, writes)
    removed = dict.fromkeys(list(writes)[:count])
    rows.store(connection, removed)
    assert rows.fetch(connection, list(writes)) == [None] * count + list(writes.values())[count:]


def test_one_batch_can_both_delete_and_write(connection: apsw.Connection) -> None:
    first, second = list(batch(2).items())
    rows.store(connection, dict([first]))
    rows.store(connection, {first[0]: None, second[0]: second[1]})
    assert rows.fetch(connection, [first[0], second[0]]) == [None, second[1]]
