"""Flush committed rows into the database, and replay the commit log at startup.

A flush writes only the newest version of each row, many rows per SQLite transaction. Its last
transaction records in the table `node_state` the commit up to which the database is complete. Until
then the database may contain some newer rows, which is harmless because replaying the log produces
the same rows. Batches are deleted from the log only after that last transaction. The database and
the log together therefore always contain every commit, and a log that starts after the database's
last commit proves that the database has lost data.

Every transaction is synced, although durability needs that only for the last one. A power failure
could otherwise leave holes in several transactions, which `wal_check.py` could not distinguish from
damage.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

import apsw

from dynakv import limits
from dynakv.core.record import Record, RowKey
from dynakv.errors import CorruptionError, StorageError
from dynakv.security.encryption import EncryptionKey
from dynakv.storage import node_metadata
from dynakv.storage.sqlite import commit_log, rows
from dynakv.storage.sqlite.commit_log import Batch
from dynakv.storage.sqlite.directory import DATABASE
from dynakv.storage.sqlite.wal_check import restart_wal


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
    execute("BEGIN IMMEDIATE")
    for number, chunk in enumerate(split_into_transactions(_in_index_order(writes))):
        if number:  # the last chunk shares its transaction with the metadata, to save a sync
            execute("COMMIT")
            yield
            execute("BEGIN IMMEDIATE")
        rows.store(connection, chunk)
    node_metadata.write_metadata(connection, metadata)
    state = node_metadata.NodeState(
        last_batch.sequence, last_batch.hlc_upper_bound_ms, last_batch.rows_written
    )
    node_metadata.write_node_state(connection, state)
    execute("COMMIT")
    yield


def read_unflushed_batches(
    connection: apsw.Connection, directory: Path, key: EncryptionKey
) -> list[Batch]:
    """Return the commits that are in the commit log but not in the database, oldest first.

    After a clean shutdown the database is complete, so a missing or corrupt log is then ignored.

    Raises:
        CorruptionError: Commits may have been lost, or the log belongs to another database.
        StorageError, apsw.Error: The disk failed.
    """
    incarnation = node_metadata.read_identity(connection).incarnation
    commit_sequence = node_metadata.read_node_state(connection).commit_sequence
    in_use = node_metadata.is_log_in_use(connection)
    try:
        log = commit_log.read_log(directory, key)
    except CorruptionError:
        if in_use:
            raise
        return []
    if log.identity.incarnation != incarnation:
        reason = (
            f"the commit log belongs to incarnation {log.identity.incarnation:016x}, but the "
            f"database to {incarnation:016x}"
        )
    elif log.base.sequence > commit_sequence:
        reason = (
            f"the database ends at commit {commit_sequence}, but the commit log starts after "
            f"commit {log.base.sequence}"
        )
    elif in_use and log.last.sequence < commit_sequence:
        reason = (
            f"the commit log ends at commit {log.last.sequence}, but the database already contains "
            f"commit {commit_sequence}"
        )
    else:
        return [batch for batch in log.batches if batch.sequence > commit_sequence]
    raise CorruptionError(f"data directory {directory} is corrupt: {reason}")


def replay(connection: apsw.Connection, directory: Path, key: EncryptionKey) -> None:
    """Apply the commit log to the database, which then no longer depends on the log.

    The caller must have checked the database's WAL before it opened `connection` (`wal_check.py`).
    Nothing is written unless the log is intact and matches the database.

    Raises:
        CorruptionError: Commits may have been lost, or the log belongs to another database.
        StorageError, apsw.Error: The disk failed, or another process is using the database.
    """
    batches = read_unflushed_batches(connection, directory, key)
    # A sync of the WAL may have failed in an earlier run. The affected pages can still be read from
    # the page cache, but a power failure would lose them. The checkpoint writes them again.
    checkpoint(connection, directory)
    if batches:
        for _ in write_to_database(connection, *commit_log.merge_batches(batches), batches[-1]):
            checkpoint(connection, directory)  # keep the WAL short: the disk may be almost full
    node_metadata.set_log_in_use(connection, in_use=False)


def checkpoint(connection: apsw.Connection, directory: Path) -> None:
    """Copy the whole WAL into the database of a data directory, and restart the WAL.

    Raises:
        StorageError: Another process is using the database.
        apsw.Error: The disk failed.
    """
    if not restart_wal(connection):
        raise StorageError(f"database {directory / DATABASE} is in use by another process")


def split_into_transactions(
    writes: Iterable[tuple[RowKey, Record | None]],
) -> Iterator[dict[RowKey, Record | None]]:
    """Yield the rows in their order, in chunks that each fit into one SQLite transaction."""
    chunk: dict[RowKey, Record | None] = {}
    size = 0
    for row_key, record in writes:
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
