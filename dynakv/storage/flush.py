"""Moves what the batch log holds into the database: of each row the newest, many in a transaction.

The database says in `node_state` up to which commit it holds everything, in the transaction that
completes it; until then it may hold some newer rows as well, which the log brings to the same state
again. A segment goes only after that. So at any moment database and log together hold every
commit, and a log that begins behind the database's last one means that the database lost some.

So only that last transaction is synced, which syncs SQLite's whole WAL with it: a crash may undo
any of those before it. Syncing each cost a busy disk more than the commits did.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path

from dynakv import limits
from dynakv.core.record import Record, RowKey
from dynakv.errors import StorageError
from dynakv.storage import commit_log, rows
from dynakv.storage.commit_log import Batch
from dynakv.storage.directory import DATABASE, sync
from dynakv.storage.schema import check_point, unsigned


def settle(
    connection: sqlite3.Connection,
    written: Mapping[RowKey, Record | None],
    facts: Mapping[str, bytes | None],
    last: Batch,
) -> Iterator[None]:
    """Write rows and facts, and that everything up to the batch `last` is there.

    Yields after every transaction. Raises sqlite3.Error.
    """
    execute = connection.execute
    execute("PRAGMA synchronous = NORMAL")  # checkpoints sync, commits do not
    for chunk in _chunks(written):
        execute("BEGIN IMMEDIATE")
        rows.store(connection, chunk)
        execute("COMMIT")
        yield
    execute("PRAGMA synchronous = FULL")
    execute("BEGIN IMMEDIATE")
    write_metadata(connection, facts)
    execute(
        "UPDATE node_state SET commit_sequence = ?, hlc_upper_bound_ms = ?, rows_written = ?",
        (last.sequence, last.ceiling_ms, last.rows_written),
    )
    execute("COMMIT")
    yield


def write_metadata(connection: sqlite3.Connection, changes: Mapping[str, bytes | None]) -> None:
    """Store metadata entries in the caller's transaction. A value of None deletes the entry."""
    for key, value in changes.items():
        if value is None:
            connection.execute("DELETE FROM metadata WHERE key = ?", (key,))
        else:
            connection.execute("INSERT OR REPLACE INTO metadata VALUES (?, ?)", (key, value))


def replay(connection: sqlite3.Connection, directory: Path) -> None:
    """Bring the database up to the end of the log, and remove the log.

    Raises StorageError where log and database do not fit together, sqlite3.Error and OSError.
    """
    found = connection.execute(
        "SELECT incarnation, commit_sequence FROM identity, node_state"
    ).fetchone()
    if found is None:
        return  # damage that whoever opens the database names
    database = directory / DATABASE
    incarnation, commit_sequence = unsigned(found[0]), found[1]
    in_use = connection.execute("SELECT in_use FROM commit_log").fetchone()
    paths = commit_log.segments_in(directory)
    if in_use == (1,) and not paths:
        raise StorageError(
            f"data directory {directory} lacks its batch log (commitlog-*.log), which holds commits"
            " that are not in the database yet: put both back together"
        )
    batches = commit_log.read(directory, incarnation)
    base = commit_log.base_of(directory, incarnation)
    if base is not None and base > commit_sequence:
        raise StorageError(
            f"data directory {directory} is damaged: the database ends at commit {commit_sequence},"
            f" the batch log begins behind commit {base}; commits that were acknowledged are lost"
        )
    batches = [batch for batch in batches if batch.sequence > commit_sequence]
    if batches:
        for _ in settle(connection, *commit_log.newest(batches), batches[-1]):
            check_point(connection, database)  # a full disk has room for a short WAL only
    if paths:
        # A sync of the WAL may have failed in a former life. What it should have written can still
        # be read then, until the power fails: only the log has it for certain.
        check_point(connection, database)
    mark(connection, in_use=False)
    for path in paths:
        path.unlink()
    if paths:  # beside the next log this one would not be the last, and its torn end damage
        sync(directory)


def mark(connection: sqlite3.Connection, *, in_use: bool) -> None:
    """Say in the database whether a log belongs to it. Raises sqlite3.Error."""
    connection.execute("INSERT OR REPLACE INTO commit_log VALUES (1, ?)", (int(in_use),))


def _chunks(written: Mapping[RowKey, Record | None]) -> Iterator[dict[RowKey, Record | None]]:
    """Return the rows in the order of the index, in pieces of one transaction each."""
    chunk: dict[RowKey, Record | None] = {}
    size = 0
    for where, record in _in_order(written):
        chunk[where] = record
        size += len(record.value or b"") if record is not None else 0
        if (
            len(chunk) == limits.storage.TRANSACTION_ROWS_MAX
            or size > limits.storage.TRANSACTION_BYTES_MAX
        ):
            yield chunk
            chunk, size = {}, 0
    if chunk:
        yield chunk


def _in_order(written: Mapping[RowKey, Record | None]) -> Iterator[tuple[RowKey, Record | None]]:
    """Return the rows in the order of the index.

    Sorted group by group: one sort of them all keeps the interpreter's lock for some 20 ms.
    """
    groups = defaultdict[tuple[int, int], list[tuple[RowKey, Record | None]]](list)
    for row in written.items():
        groups[row[0][:2]].append(row)
    for group in sorted(groups):
        yield from sorted(groups[group], key=lambda row: row[0][2])
