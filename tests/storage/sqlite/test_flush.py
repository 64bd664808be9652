"""Tests that replaying the commit log gives the same state wherever a flush was interrupted."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

import apsw
import pytest

from dynakv import limits
from dynakv.core.record import RowKey, make_record
from dynakv.core.topology.layout import encode
from dynakv.errors import StorageError
from dynakv.storage import node_metadata
from dynakv.storage.sqlite import commit_log, flush, pages, rows, schema
from dynakv.storage.sqlite.commit_log import Batch, Segment
from tests.storage.sqlite.test_identity import layout_of

ROWS = 2 * limits.storage.TRANSACTION_ROWS_MAX + 500


def row_key(number: int) -> RowKey:
    return (1, number % 3, b"%d" % number)


def batches() -> list[Batch]:
    """Return three commits, which write rows, overwrite half of them, and delete a few."""
    first = {row_key(n): make_record(b"%d" % n, b"old", 0, 1, 1) for n in range(ROWS)}
    second = {row_key(n): make_record(b"%d" % n, b"new", 0, 2, 1) for n in range(0, ROWS, 2)}
    third: dict[RowKey, None] = {row_key(n): None for n in range(0, ROWS, 100)}
    return [
        Batch(1, 10, ROWS, dict(first), {"a": b"1", "b": b"1"}),
        Batch(2, 20, ROWS + ROWS // 2, dict(second), {"a": None}),
        Batch(3, 20, ROWS + ROWS // 2 + len(third), dict(third), {"c": b"3"}),
    ]


def create_directory(tmp_path: Path) -> Path:
    directory = tmp_path / "node"
    directory.mkdir()
    schema.create_database(directory / "dynakv.db", "n1", 7, encode(layout_of()))
    segment = Segment(directory, 7, 0)
    for batch in batches():
        segment.append(batch)
    segment.close()
    return directory


@contextmanager
def connect(directory: Path) -> Iterator[apsw.Connection]:
    connection = pages.connect(directory / "dynakv.db", "create")
    try:
        yield connection
    finally:
        connection.close()


def assert_everything_is_there(connection: apsw.Connection) -> None:
    expected, _ = commit_log.merge_batches(batches())
    row_keys = [row_key(n) for n in range(ROWS)]
    assert rows.fetch(connection, row_keys) == [expected[each] for each in row_keys]
    assert connection.execute("SELECT key, value FROM metadata ORDER BY key").fetchall() == [
        ("b", b"1"),
        ("c", b"3"),
    ]
    assert connection.execute(
        "SELECT commit_sequence, hlc_upper_bound_ms, rows_written FROM node_state"
    ).fetchall() == [(3, 20, ROWS + ROWS // 2 + 25)]


def test_only_the_last_transaction_of_a_flush_is_synced(tmp_path: Path) -> None:
    normal, full = (1,), (2,)
    directory = create_directory(tmp_path)
    with connect(directory) as connection:
        steps = flush.write_to_database(
            connection, *commit_log.merge_batches(batches()), batches()[-1]
        )
        synced = [connection.execute("PRAGMA synchronous").fetchone() for _ in steps]
    assert synced == [normal] * 3 + [full]


@pytest.mark.parametrize("transactions", range(5))
def test_replay_recovers_from_a_crash_between_any_two_transactions(
    tmp_path: Path, transactions: int
) -> None:
    directory = create_directory(tmp_path)
    with connect(directory) as connection:
        node_metadata.set_log_in_use(connection, in_use=True)
        all_batches = batches()
        steps = flush.write_to_database(
            connection, *commit_log.merge_batches(all_batches), all_batches[-1]
        )
        assert len(list(islice(steps, transactions))) == min(transactions, 4)
    with connect(directory) as connection:  # after the restart
        flush.replay(connection, directory)
        assert_everything_is_there(connection)
        assert commit_log.list_segments(directory) == []
        flush.replay(connection, directory)
        assert_everything_is_there(connection)


def test_batches_that_were_already_flushed_are_not_replayed(tmp_path: Path) -> None:
    directory = create_directory(tmp_path)
    kept = tmp_path / "kept"
    shutil.copytree(directory, kept)
    with connect(directory) as connection:
        flush.replay(connection, directory)
        for path in commit_log.list_segments(kept):  # as if the deletion had not been durable
            shutil.copy(path, directory)
        connection.execute("DELETE FROM records")  # makes any replayed row visible
        flush.replay(connection, directory)
        assert connection.execute("SELECT count(*) FROM records").fetchone() == (0,)
        assert commit_log.list_segments(directory) == []


def test_replay_syncs_the_directory_after_deleting_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = create_directory(tmp_path)
    left: list[list[Path]] = []
    monkeypatch.setattr(flush, "sync", lambda path: left.append(commit_log.list_segments(path)))
    with connect(directory) as connection:
        flush.replay(connection, directory)
    assert left == [[]]


def test_a_replay_keeps_the_wal_short(tmp_path: Path) -> None:
    """A node may have to replay its log on a disk that is almost full."""
    directory = create_directory(tmp_path)
    copy = tmp_path / "copy"
    shutil.copytree(directory, copy)
    with connect(copy) as connection:
        connection.execute("PRAGMA wal_autocheckpoint = 0")  # as on the writer's connection
        for _ in flush.write_to_database(
            connection, *commit_log.merge_batches(batches()), batches()[-1]
        ):
            pass
        unchecked_wal_bytes = (copy / "dynakv.db-wal").stat().st_size
    sizes: list[int] = []
    with connect(directory) as connection:
        connection.execute("PRAGMA wal_autocheckpoint = 0")
        wal = directory / "dynakv.db-wal"
        connection.trace_v2(apsw.SQLITE_TRACE_STMT, lambda _: sizes.append(wal.stat().st_size))
        flush.replay(connection, directory)
    assert 0 < max(sizes) < unchecked_wal_bytes * 2 // 3


def test_a_database_without_its_log_is_rejected(tmp_path: Path) -> None:
    directory = create_directory(tmp_path)
    with connect(directory) as connection:
        node_metadata.set_log_in_use(connection, in_use=True)
        for path in commit_log.list_segments(directory):
            path.unlink()
        with pytest.raises(StorageError, match=r"is missing its commit log \(commitlog-\*\.log\)"):
            flush.replay(connection, directory)
        node_metadata.set_log_in_use(connection, in_use=False)
        flush.replay(connection, directory)


def test_a_database_that_lost_commits_is_rejected(tmp_path: Path) -> None:
    """This happens if a flipped bit in SQLite's WAL hides the transactions after it."""
    directory = create_directory(tmp_path)
    for path in commit_log.list_segments(directory):
        path.unlink()
    Segment(directory, 7, 3).close()
    with connect(directory) as connection, pytest.raises(StorageError) as caught:
        flush.replay(connection, directory)
    assert "the database ends at commit 0, but the commit log starts after commit 3" in str(
        caught.value
    )


def test_the_log_is_deleted_only_after_the_wal_has_been_checkpointed(tmp_path: Path) -> None:
    """The content of SQLite's WAL may not be on disk, because an earlier sync may have failed."""
    directory = create_directory(tmp_path)
    with connect(directory) as connection:
        all_batches = batches()
        for _ in flush.write_to_database(
            connection, *commit_log.merge_batches(all_batches), all_batches[-1]
        ):
            pass
        crashed = tmp_path / "crashed"  # the state before the log is deleted
        shutil.copytree(directory, crashed)
    with connect(crashed) as connection:
        flush.replay(connection, crashed)
        alone = tmp_path / "alone"
        alone.mkdir()
        shutil.copy(crashed / "dynakv.db", alone)
    with connect(alone) as connection:
        assert_everything_is_there(connection)
