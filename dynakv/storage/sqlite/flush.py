"""Flush committed rows into the database, and replay the commit log at startup.

A flush writes only the newest version of each row, many rows per SQLite transaction. Its last
transaction records in the table `node_state` the commit up to which the database is complete. Until
then the database may contain some newer rows, which is harmless because replaying the log produces
the same rows. A log segment is deleted only after that last transaction. The database and the log
together therefore always contain every commit, and a log that starts after the database's last
commit proves that the database has lost data.

Only the last transaction of a flush is synced, which also syncs the earlier ones in SQLite's WAL. A
crash before that may undo any of them. Syncing every transaction put more load on a busy disk than
the commits themselves.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path

import apsw

from dynakv import limits
from dynakv.core.record import Record, RowKey
from dynakv.errors import StorageError
from dynakv.storage import node_metadata
from dynakv.storage.sqlite import commit_log, rows
from dynakv.storage.sqlite.commit_log import Batch
from dynakv.storage.sqlite.directory import DATABASE, sync
from dynakv.storage.sqlite.schema import checkpoint


def write_to_database(
    connection: apsw.Connection,
    writes: Mapping[RowKey, Record | None],
    metadata: Mapping[str, bytes | None],
    last_batch: Batch,
) -> Iterator[None]:
    """Write rows and metadata into SQLite, and record the last transaction that they include.

    `last_batch` is that transaction from the commit log. A value of None deletes the row or
    metadata key. This is a generator that yields after every SQLite transaction, so that the caller
    can checkpoint. Raises apsw.Error.
    """
    execute = connection.execute
    execute("PRAGMA synchronous = NORMAL")  # sync at checkpoints only, not at commits
    for chunk in _chunks(writes):
        execute("BEGIN IMMEDIATE")
        rows.store(connection, chunk)
        execute("COMMIT")
        yield
    execute("PRAGMA synchronous = FULL")
    execute("BEGIN IMMEDIATE")
    node_metadata.write_metadata(connection, metadata)
    state = node_metadata.NodeState(
        last_batch.sequence, last_batch.hlc_upper_bound_ms, last_batch.rows_written
    )
    node_metadata.write_node_state(connection, state)
    execute("COMMIT")
    yield


def replay(connection: apsw.Connection, directory: Path) -> None:
    """Apply the commit log to the database, then delete the log.

    Raises:
        StorageError: The log is missing or corrupt, or the database has lost commits.
        apsw.Error, OSError: The disk failed.
    """
    database = directory / DATABASE
    incarnation = node_metadata.read_identity(connection).incarnation
    commit_sequence = node_metadata.read_node_state(connection).commit_sequence
    paths = commit_log.list_segments(directory)
    if node_metadata.is_log_in_use(connection) and not paths:
        raise StorageError(
            f"data directory {directory} is missing its commit log (commitlog-*.log), which "
            "contains writes that are not in the database yet. If the log files were moved, move "
            "them back"
        )
    batches = commit_log.read_batches(directory, incarnation)
    base = commit_log.read_base_sequence(directory, incarnation)
    if base is not None and base > commit_sequence:
        raise StorageError(
            f"data directory {directory} is corrupt: the database ends at commit "
            f"{commit_sequence}, but the commit log starts after commit {base}. Acknowledged "
            "writes have been lost"
        )
    batches = [batch for batch in batches if batch.sequence > commit_sequence]
    if batches:
        for _ in write_to_database(connection, *commit_log.merge_batches(batches), batches[-1]):
            checkpoint(connection, database)  # keep the WAL short: the disk may be almost full
    if paths:
        # A sync of the WAL may have failed in an earlier run. The affected pages can still be read
        # from the page cache, but a power failure would lose them. Write them again before deleting
        # the log, which is the only copy that is known to be durable.
        checkpoint(connection, database)
    node_metadata.set_log_in_use(connection, in_use=False)
    for path in paths:
        path.unlink()
    # The deletion must be durable. If an old segment reappeared next to a new one, its torn end
    # would be reported as corruption.
    if paths:
        sync(directory)


def _chunks(writes: Mapping[RowKey, Record | None]) -> Iterator[dict[RowKey, Record | None]]:
    """Yield the rows in index order, in chunks that each fit into one SQLite transaction."""
    chunk: dict[RowKey, Record | None] = {}
    size = 0
    for row_key, record in _in_index_order(writes):
        chunk[row_key] = record
        size += len(record.value or b"") if record is not None else 0
        if (
            len(chunk) == limits.storage.TRANSACTION_ROWS_MAX
            or size > limits.storage.TRANSACTION_BYTES_MAX
        ):
            yield chunk
            chunk, size = {}, 0
    if chunk:
        yield chunk


def _in_index_order(
    writes: Mapping[RowKey, Record | None],
) -> Iterator[tuple[RowKey, Record | None]]:
    """Yield the rows in index order.

    Each shard group is sorted separately, because a single sort would hold the GIL for about 20 ms.
    """
    groups = defaultdict[tuple[int, int], list[tuple[RowKey, Record | None]]](list)
    for row in writes.items():
        groups[row[0][:2]].append(row)
    for group in sorted(groups):
        yield from sorted(groups[group], key=lambda row: row[0][2])
