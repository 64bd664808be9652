"""Replace the database of a stopped node with a snapshot.

A restored node has lost every write that it acknowledged after the snapshot, and it may hold values
that have been deleted since. The restore therefore changes the copy as follows:

* Every shard group is marked as recovering (`core/store/salvage.py`), and serves no reads until it
  has been repaired from enough other replicas.
* The data directory gets a new random ID, its *incarnation*. This ID is part of the version of each
  write and of each call ID, and the old one was used for writes that the snapshot does not contain.
  With a new incarnation, the node also does not act as its former member of any Raft group
  (`node/multiraft/startup.py`).
* The HLC upper bound is set to the maximum of the snapshot's, the old directory's and the wall
  clock.
* The newer of the snapshot's and the old directory's layout (cluster metadata) is kept. The
  metadata key `metadata.RESTORED` records that the node may have applied an even newer one.
* Groups that the node replicated at the time of the snapshot, but no longer does, are marked for
  handoff so that their rows are removed.
* Merkle checkpoints and the metadata about peers are deleted, because they are out of date.

All changes are made to a copy with a temporary name. The old database and its logs are moved into a
subdirectory before the copy takes their place. If the restore is interrupted between these
steps, no node will start on the directory, and the operator repeats the restore. The identity of
the old database is saved in a file beforehand, because its files may have been separated by then.
"""

import contextlib
import os
import secrets
import shutil
import time
from pathlib import Path
from typing import Final

import apsw
import msgspec
from msgspec import Struct
from msgspec.structs import replace

from dynakv.core.store import metadata
from dynakv.core.store.disk_space import reserve_bytes
from dynakv.core.store.salvage import plan_restore
from dynakv.core.topology.layout import Layout
from dynakv.core.topology.layout import decode as decode_layout
from dynakv.core.topology.layout import encode as encode_layout
from dynakv.errors import StorageError, UsageError
from dynakv.storage import node_metadata
from dynakv.storage.snapshot import reader
from dynakv.storage.sqlite import commit_log, pages, schema
from dynakv.storage.sqlite import directory as directories
from dynakv.storage.sqlite.directory import REPLACED_PREFIX, Directory

RECOVERY_REASON: Final = "restored from a snapshot"


class RestoreResult(Struct, frozen=True):
    """The result of a restore."""

    node_id: str
    commit_sequence: int  # the last commit in the snapshot
    rows: int
    corrupt_rows: int  # rows that fail their checksum
    recovering_groups: int  # shard groups that were marked as recovering
    members: int  # members in the node's layout, including itself
    incarnation: int
    old_database: Path | None  # the directory with the old database, if it was kept


class _Identity(Struct, frozen=True):
    """The identity and state of a node, as read from a snapshot or an old database."""

    node_id: str
    incarnation: int
    starts: int
    hlc_upper_bound_ms: int
    commit_sequence: int
    layout: Layout


def restore(data_dir: Path, source: Path, *, discard: bool = False) -> RestoreResult:
    """Install a snapshot as the database of a stopped node.

    If an error is raised, the directory is either unchanged, or its old database has been moved
    into a subdirectory and the restore must be repeated.

    Args:
        data_dir: The node's data directory. It is created if it does not exist.
        source: The snapshot file.
        discard: Delete the old database instead of keeping it in a subdirectory of `data_dir`.

    Raises:
        UsageError: `source` is not a valid snapshot, or belongs to another node or cluster.
        StorageError: The directory is in use, is not a data directory or has too little free space,
            or the disk failed.
    """
    rows = _verify_snapshot(source)
    directory = directories.lock(data_dir, create=True, for_restore=True)
    try:
        return _restore(directory, source.absolute(), rows, discard=discard)
    except (OSError, apsw.Error) as error:
        raise StorageError(f"data directory {directory.path}: restore failed: {error}") from error
    finally:
        directory.release()


def _verify_snapshot(source: Path) -> int:
    """Verify a snapshot and return its number of records. Raises UsageError if it is invalid."""
    if not source.is_file():
        raise UsageError(f"snapshot {source} does not exist or is not a file")
    wal = Path(f"{source}-wal")
    if wal.exists():
        raise UsageError(
            f"{source} is not a snapshot: the file {wal.name} next to it shows that it is a "
            "node's database"
        )
    try:
        connection = reader.open_snapshot(source)
        try:
            rows = reader.verify(connection, source)
            in_use = node_metadata.is_log_in_use(connection)
        finally:
            connection.close()
    except StorageError as error:
        raise UsageError(str(error)) from None
    except apsw.Error as error:
        raise UsageError(f"snapshot {source} cannot be read: {error}") from None
    if in_use:
        raise UsageError(
            f"{source} is not a snapshot but a copy of a running node's database, which is "
            "incomplete without its commit log. Create a snapshot with `dynakv-admin snapshot "
            "create`"
        )
    return rows


def _restore(directory: Directory, source: Path, rows: int, *, discard: bool) -> RestoreResult:
    new = _read_identity(source)
    old = _read_old_identity(directory)
    if old is not None:
        _check_same_node(directory.path, source, new, old)
    layout = new.layout if old is None or old.layout.epoch < new.layout.epoch else old.layout
    incarnation = secrets.randbits(64) or 1
    hlc_upper_bound_ms = max(
        time.time_ns() // 1_000_000,
        new.hlc_upper_bound_ms,
        0 if old is None else old.hlc_upper_bound_ms,
    )
    starts = max(new.starts, 0 if old is None else old.starts)
    _check_free_space(directory.path, source)
    directory.remove_temporary_files()
    try:
        shutil.copyfile(source, directory.unfinished)
        groups = _rewrite(
            directory.unfinished, new, layout, incarnation, starts, hlc_upper_bound_ms
        )
        corrupt_rows = _count_corrupt_rows(directory.unfinished)
        if old is not None and (directory.database.exists() or not directory.old_identity.exists()):
            _save_old_identity(directory, old)
        old_database = _move_old_database(directory)
        directory.install_database()
    except BaseException:
        directory.remove_temporary_files()  # the copy may have filled the disk
        raise
    directory.remove_temporary_files()  # deletes the saved identity of the old database
    if discard and old_database is not None:
        shutil.rmtree(old_database)
        old_database = None
    return RestoreResult(
        new.node_id,
        new.commit_sequence,
        rows,
        corrupt_rows,
        groups,
        len(layout.members),
        incarnation,
        old_database,
    )


def _count_corrupt_rows(copy: Path) -> int:
    """Return the number of records in the copy that fail their checksum."""
    connection = reader.open_snapshot(copy)
    try:
        return reader.count_corrupt_records(connection)
    finally:
        connection.close()


def _read_identity(path: Path) -> _Identity:
    """Read the node's identity from a database file. Raises StorageError or apsw.Error."""
    connection = reader.open_snapshot(path)
    try:
        identity = node_metadata.read_identity(connection)
        state = node_metadata.read_node_state(connection)
        # Damaged entries must not hide the owner of a database that is being replaced.
        entries, _ = node_metadata.read_intact_metadata(connection)
    finally:
        connection.close()
    return _Identity(
        identity.node_id,
        identity.incarnation,
        identity.starts,
        state.hlc_upper_bound_ms,
        state.commit_sequence,
        decode_layout(identity.current_layout(entries)),
    )


def _read_old_identity(directory: Directory) -> _Identity | None:
    """Read the identity of the node whose files are being replaced; None if it is unreadable.

    The files may well be corrupt, since that is a common reason for a restore. The database and the
    commit log each have a copy of the identity, and the newer one is used. If an interrupted
    restore has already moved the database, the identity is read from the file that it saved.
    """
    copies: list[_Identity] = []
    if directory.database.exists():
        with contextlib.suppress(StorageError, apsw.Error):
            copies.append(_read_identity(directory.database))
    else:
        with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):
            return msgspec.msgpack.decode(directory.old_identity.read_bytes(), type=_Identity)
    with contextlib.suppress(StorageError, msgspec.DecodeError):
        copies.append(_read_logged_identity(directory.path))
    return max(copies, key=lambda copy: (copy.starts, copy.commit_sequence), default=None)


def _read_logged_identity(path: Path) -> _Identity:
    log = commit_log.read_log(path)
    return _Identity(
        log.identity.node_id,
        log.identity.incarnation,
        log.identity.starts,
        log.last.hlc_upper_bound_ms,
        log.last.sequence,
        decode_layout(log.identity.layout),
    )


def _save_old_identity(directory: Directory, old: _Identity) -> None:
    """Durably save the old database's identity, before its files are moved away."""
    with directory.old_identity.open("wb") as file:
        file.write(msgspec.msgpack.encode(old))
        file.flush()
        os.fsync(file.fileno())
    directories.sync(directory.path)


def _check_same_node(path: Path, source: Path, new: _Identity, old: _Identity) -> None:
    if new.node_id != old.node_id:
        raise UsageError(
            f"snapshot {source} belongs to node {new.node_id!r}, but data directory {path} "
            f"belongs to node {old.node_id!r}. A node can only be restored from its own snapshots"
        )
    if new.layout.cluster_id != old.layout.cluster_id:
        raise UsageError(
            f"snapshot {source} belongs to cluster {new.layout.cluster_id:016x}, but data "
            f"directory {path} belongs to cluster {old.layout.cluster_id:016x}"
        )


def _check_free_space(path: Path, source: Path) -> None:
    free, total_bytes = directories.free_bytes(path)
    available = max(0, free - reserve_bytes(total_bytes))
    size = source.stat().st_size
    if size > available:
        raise StorageError(
            f"data directory {path} has too little free space: the snapshot needs {size:,} bytes, "
            f"and {available:,} are free above the reserve. The old database is kept until the "
            "new one is in place"
        )


def _rewrite(
    path: Path,
    snapshot: _Identity,
    layout: Layout,
    incarnation: int,
    starts: int,
    hlc_upper_bound_ms: int,
) -> int:
    """Durably turn the copy of the snapshot into a database on which the node can start.

    `incarnation` is the new ID of the data directory, and `starts` is the number of times that the
    node has started. The result is the number of shard groups that were marked as recovering.
    """
    connection = pages.connect(path, "write")
    try:
        connection.pragma("journal_mode", "WAL")
        execute = connection.execute
        execute("BEGIN IMMEDIATE")
        node_id = snapshot.node_id
        identity = node_metadata.Identity(node_id, incarnation, starts, encode_layout(layout))
        node_metadata.write_identity(connection, identity)
        state = node_metadata.read_node_state(connection)
        node_metadata.write_node_state(
            connection, replace(state, hlc_upper_bound_ms=hlc_upper_bound_ms)
        )
        present = metadata.replicated_groups(snapshot.layout.all_keyspaces, node_id)
        stored = node_metadata.read_metadata(connection)
        changes = plan_restore(present, layout, node_id, stored, RECOVERY_REASON)
        node_metadata.write_metadata(connection, changes | {metadata.LAYOUT: None})
        execute("COMMIT")
        schema.checkpoint(connection, path)
    finally:
        connection.close()
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)  # sync the whole copy, not only the pages that SQLite wrote
    finally:
        os.close(descriptor)
    return sum(key.startswith(f"{metadata.RECOVERING}/") for key in changes)


def _move_old_database(directory: Directory) -> Path | None:
    """Move the old database and its logs into a new subdirectory, and return that subdirectory.

    Return None if there are no such files.
    """
    databases = (directory.database, directory.path / directories.COMMIT_LOG)
    files = [f for path in databases for f in directories.database_files(path) if f.exists()]
    if not files:
        return None
    stem = directory.path / time.strftime(f"{REPLACED_PREFIX}%Y%m%dT%H%M%SZ", time.gmtime())
    destination, number = stem, 1
    while destination.exists():
        number += 1
        destination = Path(f"{stem}-{number}")
    destination.mkdir(mode=0o700)
    # Move the database first, and durably. A node does not start without the database, but it might
    # start on a database that lacks its WAL, and so lose acknowledged writes.
    for file in files:
        file.rename(destination / file.name)
        directories.sync(destination)
        directories.sync(directory.path)
    return destination
