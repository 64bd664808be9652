"""Claims about `dynakv.storage.queries`: SQLite counts what the pure rule counts."""

import random
import sqlite3
from collections.abc import Iterator
from pathlib import Path

import pytest

from dynakv import limits
from dynakv.core.record import Record, make_record
from dynakv.core.store.operations import CountLive, CountLiveResult, CountRecordsResult, count_live
from dynakv.storage import queries, rows, schema

KEYSPACE = (1 << 64) - 2  # beyond the signed range
NOW_MS = 1_000


@pytest.fixture
def connection(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    schema.make(tmp_path / "new.db", "n1", 7, b"")
    opened = sqlite3.connect(tmp_path / "new.db", isolation_level=None)
    yield opened
    opened.close()


def test_it_counts_by_group_what_is_live(connection: sqlite3.Connection) -> None:
    dice = random.Random(5)
    groups: list[list[Record]] = [[], [], [], []]
    for i in range(500):
        value = dice.choice([None, b"", b"v", bytes(9_000)])
        expiry_ms = dice.choice([0, 1, NOW_MS - 1, NOW_MS, NOW_MS + 1])
        time = dice.choice([0, 1, NOW_MS - 1, NOW_MS, (1 << 47) + 5]) << 16 | 9
        groups[dice.randrange(3)].append(make_record(b"%d" % i, value, expiry_ms, time, i))
    for keyspace in (KEYSPACE, 5):
        rows.store(
            connection,
            {(keyspace, group, r.key): r for group, found in enumerate(groups) for r in found},
        )
    for wanted in ([0], [2, 3, 1], []):
        found = queries.count_live(connection, CountLive(KEYSPACE, wanted, NOW_MS))
        assert found == count_live([groups[group] for group in wanted], NOW_MS)
        assert 0 not in found.counts or wanted == [2, 3, 1]


def test_a_count_that_takes_too_long_ends(
    connection: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    many = {(5, 0, b"%d" % i): make_record(b"%d" % i, b"v", 0, 9, 9) for i in range(2_000)}
    rows.store(connection, many)
    monkeypatch.setattr(limits.coordinator, "COUNT_TIMEOUT_MS", -1)
    assert queries.count_live(connection, CountLive(5, [0], NOW_MS)) == CountLiveResult([], [])
    monkeypatch.undo()
    assert queries.count_live(connection, CountLive(5, [0], NOW_MS)).counts == [2_000]


def test_rows_and_bytes_of_a_keyspace_are_counted(connection: sqlite3.Connection) -> None:
    places = [(KEYSPACE, 3, b"a"), (KEYSPACE, 3, b"b"), (KEYSPACE, 5, b"gone"), (7, 0, b"other")]
    for where, value in zip(places, [b"12", b"3", None, b"123"], strict=True):
        rows.store(connection, {where: make_record(where[2], value, 0, 1 << 20, 1)})
    assert queries.count(connection, KEYSPACE) == CountRecordsResult(3, 6 + 3)
    assert queries.count(connection, 8) == CountRecordsResult(0, 0)
