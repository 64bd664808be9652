"""Tests that replaying the commit log gives the same state wherever a flush was interrupted."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

import apsw
import pytest

from dynakv import limits
from dynakv.core.record import RowKey, make_record
from dynakv.core.topology.layout import encode
from dynakv.errors import CorruptionError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage import node_metadata
from dynakv.storage.sqlite import commit_log, flush, pages, rows, schema
from dynakv.storage.sqlite.commit_log import Batch, CommitLog, LogIdentity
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
    schema.create_database(directory / "dynakv.db", "n1", 7, encode(layout_of()), PUBLIC_KEY)
    write_log(directory, batches())
    return directory


def write_log(directory: Path, logged: list[Batch], base: int = 0, incarnation: int = 7) -> None:
    log = CommitLog(
        directory, LogIdentity("n1", incarnation, 1, b""), Batch(base, 0, 0, {}, {}), 1, PUBLIC_KEY
    )
    for batch in logged:
        log.append(batch, 0)
    log.close(clean=False)


@contextmanager
def connect(directory: Path) -> Iterator[apsw.Connection]:
    connection = pages.connect(directory / "dynakv.db", "create", PUBLIC_KEY)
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


def test_every_transaction_of_a_flush_is_synced(tmp_path: Path) -> None:
    """The check of the WAL relies on this."""
    with connect(create_directory(tmp_path)) as connection:
        steps = flush.write_to_database(
            connection, *commit_log.merge_batches(batches()), batches()[-1]
        )
        assert [connection.pragma("synchronous") for _ in steps] == [2] * 3  # FULL


@pytest.mark.parametrize("transactions", range(4))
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
        assert len(list(islice(steps, transactions))) == transactions
    with connect(directory) as connection:  # after the restart
        flush.replay(connection, directory, PUBLIC_KEY)
        assert_everything_is_there(connection)
        flush.replay(connection, directory, PUBLIC_KEY)
        assert_everything_is_there(connection)


def test_batches_that_were_already_flushed_are_not_replayed(tmp_path: Path) -> None:
    directory = create_directory(tmp_path)
    with connect(directory) as connection:
        flush.replay(connection, directory, PUBLIC_KEY)
        connection.execute("DELETE FROM records")  # makes any replayed row visible
        flush.replay(connection, directory, PUBLIC_KEY)
        assert connection.execute("SELECT count(*) FROM records").fetchone() == (0,)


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
        flush.replay(connection, directory, PUBLIC_KEY)
    assert 0 < max(sizes) < unchecked_wal_bytes * 2 // 3


@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_bytes(b"x" * 5000)])
def test_a_missing_or_corrupt_log_matters_only_while_it_is_in_use(
    tmp_path: Path, damage: Callable[[Path], object]
) -> None:
    directory = create_directory(tmp_path)
    (directory / "commitlog.db-wal").unlink()
    damage(directory / "commitlog.db")
    with connect(directory) as connection:
        node_metadata.set_log_in_use(connection, in_use=True)
        with pytest.raises(CorruptionError, match=r"commitlog\.db"):
            flush.replay(connection, directory, PUBLIC_KEY)
        node_metadata.set_log_in_use(connection, in_use=False)
        flush.replay(connection, directory, PUBLIC_KEY)


@pytest.mark.parametrize(
    ("base", "incarnation", "reason"),
    [
        (4, 7, "the database ends at commit 3, but the commit log starts after commit 4"),
        (2, 7, "the commit log ends at commit 2, but the database already contains commit 3"),
        (3, 8, "the commit log belongs to incarnation 0000000000000008"),
    ],
)
def test_a_log_that_does_not_match_the_database_is_corruption(
    tmp_path: Path, base: int, incarnation: int, reason: str
) -> None:
    directory = create_directory(tmp_path)
    with connect(directory) as connection:
        flush.replay(connection, directory, PUBLIC_KEY)
        node_metadata.set_log_in_use(connection, in_use=True)
        write_log(directory, [], base, incarnation)
        with pytest.raises(CorruptionError, match=reason):
            flush.replay(connection, directory, PUBLIC_KEY)


def test_a_replay_checkpoints_the_wal_even_if_every_batch_was_flushed(tmp_path: Path) -> None:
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
        flush.replay(connection, crashed, PUBLIC_KEY)
        alone = tmp_path / "alone"
        alone.mkdir()
        shutil.copy(crashed / "dynakv.db", alone)
    with connect(alone) as connection:
        assert_everything_is_there(connection)
