"""With a flipped bit in any field of an entry of the index, no row goes missing in silence."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from dynakv.core.record import Row, make_record
from dynakv.core.store.operations import ReadRecords, ScanRecords, strip_values
from dynakv.storage import index_check, rows, scan, schema
from dynakv.storage.store import Store
from tests.storage.test_store import put, refused, with_store

KEYSPACE, GROUPS = 0x1122334455667788, [2, 3, 4]
KEYS = [b"%03d" % (7 * n) + b"-" * 40 for n in range(120)]  # two leaves, and a root above them
ROWS = {(KEYSPACE, GROUPS[n % 3], k): make_record(k, b"v", 0, 9, 1) for n, k in enumerate(KEYS)}


def filled() -> sqlite3.Connection:
    connection = sqlite3.connect(":memory:", isolation_level=None)
    connection.execute(schema.TABLES["records"])
    connection.execute(schema.TABLES["records_by_key"])
    rows.store(connection, ROWS)
    connection.execute("VACUUM")  # the index lies behind the table, without stale copies
    return connection


def damaged() -> Iterator[sqlite3.Connection]:
    """Yield databases with a flipped bit in the keyspace, group, key or row id of an entry."""
    with closing(filled()) as whole:
        raw = whole.serialize()
    pages = range(0, len(raw), schema.PAGE_BYTES)
    of_index = [start for start in pages if raw[start] in (2, 10)]  # interior, leaf
    assert len(of_index) > 2
    for n, key in enumerate(KEYS):
        at = max(raw.find(key, start, start + schema.PAGE_BYTES) for start in of_index)
        for offset in (-2, -1, 0, 2, len(key) - 1, len(key))[: 6 if n else 5]:  # id 1 has no byte
            content = bytearray(raw)
            content[at + offset] ^= 1 << (n + offset) % 7
            with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
                connection.deserialize(content)
                yield connection


def scanned(connection: sqlite3.Connection, groups: list[int], start: bytes) -> list[Row]:
    found: list[Row] = []
    after = None
    for _ in KEYS:
        request = ScanRecords(KEYSPACE, groups, start, after, b"8", 9, 1 << 20, keys_only=True)
        page = scan.scan_page(connection, request)
        found, after = found + page.rows, page.next
        if after is None:
            return found
    raise AssertionError("the scan does not end")


def noticed(read: Callable[[], list[Row]], truth: list[Row]) -> bool:
    try:
        assert read() == truth
    except sqlite3.DatabaseError:
        return True
    return False


def test_each_key_is_found_or_the_damage_is() -> None:
    for connection in damaged():
        reads = [(partial(rows.fetch, connection, [where]), row) for where, row in ROWS.items()]
        assert sum(noticed(read, [row]) for read, row in reads)


@pytest.mark.parametrize(("groups", "start"), [(GROUPS, b""), ([3], b""), ([2, 4], b"4")])
def test_a_scan_is_complete_or_finds_the_damage(groups: list[int], start: bytes) -> None:
    truth = strip_values(
        row for (_, g, key), row in ROWS.items() if g in groups and start < key < b"8"
    )
    with closing(filled()) as whole:
        assert scanned(whole, groups, start) == truth
    assert sum(noticed(partial(scanned, one, groups, start), truth) for one in damaged())


def test_a_damaged_copy_of_the_key_in_the_row_does_no_harm() -> None:
    with closing(filled()) as connection:
        content = bytearray(connection.serialize())
        content[content.index(KEYS[30] + b"\x09")] ^= 2  # its stamp follows
        connection.deserialize(content)
        assert index_check.find_suspects(connection, KEYSPACE, [(2, KEYS[30], KEYS[30])])
        assert rows.fetch(connection, [*ROWS, (KEYSPACE, 2, b"21")]) == [*ROWS.values(), None]
        truth = strip_values(row for row in ROWS.values() if row.key < b"8")
        assert scanned(connection, GROUPS, b"") == truth


def test_a_group_that_is_named_twice_is_no_damage() -> None:
    with closing(filled()) as connection:
        assert scanned(connection, [2, 2], b"") == scanned(connection, [2], b"")


def test_a_proof_searches_and_walks_through_no_group() -> None:
    steps: list[None] = []
    with closing(filled()) as connection:
        keys = [b"5%04d" % n for n in range(2_000)]
        rows.store(connection, {(KEYSPACE, 3, key): make_record(key, b"", 0, 9, 1) for key in keys})
        connection.set_progress_handler(lambda: steps.append(None), 1)
        assert not index_check.find_suspects(
            connection, KEYSPACE, [(3, b"51", b"51"), (4, b"", b"")]
        )
        assert rows.fetch(connection, [(KEYSPACE, 3, b"51"), (KEYSPACE, 3, b"512")]) == [None] * 2
    assert len(steps) < 1_000


@pytest.mark.parametrize("writes", [False, True])
def test_a_store_that_meets_it_fails_and_says_what_to_do(tmp_path: Path, writes: bool) -> None:
    async def write(store: Store) -> None:
        await store.commit([put(b"precious", b"v")])

    async def meet(store: Store) -> None:
        read = ReadRecords(1, [0], [b"precious"])
        error = await refused(write(store) if writes else store.read(read))
        assert "its index and its rows differ" in str(error)
        assert "docs/recovery.md" in str(error)
        assert store.failure is error

    with_store(tmp_path, write)
    database = tmp_path / "dynakv.db"
    content = bytearray(database.read_bytes())
    content[content.rindex(b"precious")] ^= 4
    database.write_bytes(content)
    with_store(tmp_path, meet)
    with closing(sqlite3.connect(database)) as connection:
        connection.execute("REINDEX")
    with_store(tmp_path, write)
