"""Wherever it is interrupted, replaying the log brings the database to the same state."""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

import pytest

from dynakv import limits
from dynakv.core.record import RowKey, make_record
from dynakv.errors import StorageError
from dynakv.storage import commit_log, flush, rows, schema
from dynakv.storage.commit_log import Batch, Segment

ROWS = 2 * limits.storage.TRANSACTION_ROWS_MAX + 500


def where(nth: int) -> RowKey:
    return (1, nth % 3, b"%d" % nth)


def batches() -> list[Batch]:
    """Return commits that write rows, write half of them again, and remove a few."""
    first = {where(n): make_record(b"%d" % n, b"old", 0, 1, 1) for n in range(ROWS)}
    second = {where(n): make_record(b"%d" % n, b"new", 0, 2, 1) for n in range(0, ROWS, 2)}
    third: dict[RowKey, None] = {where(n): None for n in range(0, ROWS, 100)}
    return [
        Batch(1, 10, ROWS, dict(first), {"a": b"1", "b": b"1"}),
        Batch(2, 20, ROWS + ROWS // 2, dict(second), {"a": None}),
        Batch(3, 20, ROWS + ROWS // 2 + len(third), dict(third), {"c": b"3"}),
    ]


def fresh(tmp_path: Path) -> Path:
    directory = tmp_path / "node"
    directory.mkdir()
    schema.create_database(directory / "dynakv.db", "n1", 7, b"")
    segment = Segment(directory, 7, 0)
    for batch in batches():
        segment.append(batch)
    segment.close()
    return directory


@contextmanager
def opened(directory: Path) -> Iterator[sqlite3.Connection]:
    connection = sqlite3.connect(directory / "dynakv.db", isolation_level=None)
    try:
        yield connection
    finally:
        connection.close()


def assert_everything_is_there(connection: sqlite3.Connection) -> None:
    expected, _ = commit_log.merge_batches(batches())
    wanted = [where(n) for n in range(ROWS)]
    assert rows.fetch(connection, wanted) == [expected[each] for each in wanted]
    assert connection.execute("SELECT * FROM metadata ORDER BY key").fetchall() == [
        ("b", b"1"),
        ("c", b"3"),
    ]
    assert connection.execute(
        "SELECT commit_sequence, hlc_upper_bound_ms, rows_written FROM node_state"
    ).fetchall() == [(3, 20, ROWS + ROWS // 2 + 25)]


def test_only_the_transaction_that_lets_the_log_go_is_synced(tmp_path: Path) -> None:
    normal, full = (1,), (2,)
    directory = fresh(tmp_path)
    with opened(directory) as connection:
        steps = flush.write_to_database(
            connection, *commit_log.merge_batches(batches()), batches()[-1]
        )
        synced = [connection.execute("PRAGMA synchronous").fetchone() for _ in steps]
    assert synced == [normal] * 3 + [full]


@pytest.mark.parametrize("transactions", range(5))
def test_a_crash_between_any_two_transactions_is_replayed(
    tmp_path: Path, transactions: int
) -> None:
    directory = fresh(tmp_path)
    with opened(directory) as connection:
        flush.set_log_in_use(connection, in_use=True)
        every = batches()
        steps = flush.write_to_database(connection, *commit_log.merge_batches(every), every[-1])
        assert len(list(islice(steps, transactions))) == min(transactions, 4)
    with opened(directory) as connection:  # the next life
        flush.replay(connection, directory)
        assert_everything_is_there(connection)
        assert commit_log.list_segments(directory) == []
        flush.replay(connection, directory)
        assert_everything_is_there(connection)


def test_what_had_settled_when_its_log_went_is_not_replayed(tmp_path: Path) -> None:
    directory = fresh(tmp_path)
    kept = tmp_path / "kept"
    shutil.copytree(directory, kept)
    with opened(directory) as connection:
        flush.replay(connection, directory)
        for path in commit_log.list_segments(kept):  # the removal was not durable
            shutil.copy(path, directory)
        connection.execute("DELETE FROM records")  # only to see that nothing is written
        flush.replay(connection, directory)
        assert connection.execute("SELECT count(*) FROM records").fetchone() == (0,)
        assert commit_log.list_segments(directory) == []


def test_the_removal_of_a_log_is_durable_before_another_one_begins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = fresh(tmp_path)
    left: list[list[Path]] = []
    monkeypatch.setattr(flush, "sync", lambda path: left.append(commit_log.list_segments(path)))
    with opened(directory) as connection:
        flush.replay(connection, directory)
    assert left == [[]]


def test_a_replay_keeps_the_wal_short(tmp_path: Path) -> None:
    """It begins on a disk that may be nearly full."""
    directory = fresh(tmp_path)
    copy = tmp_path / "copy"
    shutil.copytree(directory, copy)
    with opened(copy) as connection:
        connection.execute("PRAGMA wal_autocheckpoint = 0")  # as the writer's connection has it
        for _ in flush.write_to_database(
            connection, *commit_log.merge_batches(batches()), batches()[-1]
        ):
            pass
        whole = (copy / "dynakv.db-wal").stat().st_size
    sizes: list[int] = []
    with opened(directory) as connection:
        connection.execute("PRAGMA wal_autocheckpoint = 0")
        wal = directory / "dynakv.db-wal"
        connection.set_trace_callback(lambda _: sizes.append(wal.stat().st_size))
        flush.replay(connection, directory)
    assert 0 < max(sizes) < whole * 2 // 3


def test_a_database_without_its_log_is_refused(tmp_path: Path) -> None:
    directory = fresh(tmp_path)
    with opened(directory) as connection:
        flush.set_log_in_use(connection, in_use=True)
        for path in commit_log.list_segments(directory):
            path.unlink()
        with pytest.raises(StorageError, match=r"lacks its batch log \(commitlog-\*\.log\)"):
            flush.replay(connection, directory)
        flush.set_log_in_use(connection, in_use=False)
        flush.replay(connection, directory)


def test_a_database_that_lost_commits_is_refused(tmp_path: Path) -> None:
    """As when a flipped bit in SQLite's WAL hides the transactions behind it."""
    directory = fresh(tmp_path)
    for path in commit_log.list_segments(directory):
        path.unlink()
    Segment(directory, 7, 3).close()
    with opened(directory) as connection, pytest.raises(StorageError) as caught:
        flush.replay(connection, directory)
    assert "the database ends at commit 0, the batch log begins behind commit 3" in str(
        caught.value
    )


def test_the_log_goes_only_when_the_database_file_has_everything_itself(tmp_path: Path) -> None:
    """What lies in SQLite's WAL may never have reached the disk: a sync of it may have failed."""
    directory = fresh(tmp_path)
    with opened(directory) as connection:
        every = batches()
        for _ in flush.write_to_database(connection, *commit_log.merge_batches(every), every[-1]):
            pass
        crashed = tmp_path / "crashed"  # before the log could go
        shutil.copytree(directory, crashed)
    with opened(crashed) as connection:
        flush.replay(connection, crashed)
        alone = tmp_path / "alone"
        alone.mkdir()
        shutil.copy(crashed / "dynakv.db", alone)
    with opened(alone) as connection:
        assert_everything_is_there(connection)
