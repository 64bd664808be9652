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
* Groups that have rows in the snapshot, but that the node no longer replicates, are marked for
  handoff so that their rows are removed.
* Records that fail verification are left out, as in a salvage (`storage/salvage/rebuild.py`).
* Merkle checkpoints and the metadata about peers are deleted, because they are out of date.

All changes are made to a copy with a temporary name. The old database and its logs are moved into a
subdirectory before the copy takes their place. If the restore is interrupted between these
steps, no node will start on the directory, and the operator repeats the restore. The identity of
the old database is saved in a file beforehand, because its files may have been separated by then.
"""

import contextlib
import os
import shutil
from pathlib import Path
from typing import Final

import apsw
import msgspec
from msgspec import Struct
from msgspec.structs import replace

from dynakv.core.store import metadata
from dynakv.core.topology.layout import decode as decode_layout
from dynakv.errors import EncryptionKeyError, StorageError, UsageError
from dynakv.security.durable_files import sync
from dynakv.security.encryption import EncryptionKey, MasterKeys
from dynakv.storage import data_key, node_metadata
from dynakv.storage.salvage.rebuild import RebuildResult, rebuild
from dynakv.storage.salvage.report import NodeIdentity
from dynakv.storage.salvage.source import connect_unchanged
from dynakv.storage.salvage.state import SalvagedState
from dynakv.storage.snapshot import reader
from dynakv.storage.sqlite import commit_log, schema
from dynakv.storage.sqlite import directory as directories
from dynakv.storage.sqlite.directory import REPLACED_PREFIX, Directory

RECOVERY_REASON: Final = "restored from a snapshot"


class RestoreResult(Struct, frozen=True):
    """The result of a restore."""

    node_id: str
    commit_sequence: int  # the last commit in the snapshot
    rows: int
    damaged_groups: int  # shard groups of which some rows in the snapshot may be corrupt
    recovering_groups: int  # shard groups that were marked as recovering
    members: int  # members in the node's layout, including itself
    incarnation: int
    old_database: Path | None  # the directory with the old database, if it was kept


def restore(
    data_dir: Path, source: Path, *, discard: bool = False, master_keys: MasterKeys | None = None
) -> RestoreResult:
    """Install a snapshot as the database of a stopped node.

    If an error is raised, the directory is either unchanged, or its old database has been moved
    into a subdirectory and the restore must be repeated.

    Args:
        data_dir: The node's data directory. It is created if it does not exist.
        source: The snapshot file.
        discard: Delete the old database instead of keeping it in a subdirectory of `data_dir`.
        master_keys: The master keys that the snapshot and the directory need. With them, the new
            database is always encrypted.

    Raises:
        EncryptionKeyError: The key of the snapshot or of the directory is not available.
        UsageError: `source` is not a valid snapshot, or belongs to another node or cluster.
        StorageError: The directory is in use, is not a data directory or has too little free space,
            or the disk failed.
    """
    source_key = _verify_snapshot(source, master_keys, data_dir)
    directory = directories.lock(data_dir, create=True, for_restore=True, master_keys=master_keys)
    try:
        return _restore(directory, source.absolute(), source_key, discard=discard)
    except (OSError, apsw.Error) as error:
        raise StorageError(f"data directory {directory.path}: restore failed: {error}") from error
    finally:
        directory.release()


def _verify_snapshot(source: Path, master_keys: MasterKeys | None, data_dir: Path) -> EncryptionKey:
    """Return the snapshot's data key. Raise UsageError unless it has the current format."""
    if not source.is_file():
        raise UsageError(f"snapshot {source} does not exist or is not a file")
    wal = Path(f"{source}-wal")
    if wal.exists():
        raise UsageError(
            f"{source} is not a snapshot: the file {wal.name} next to it shows that it is a "
            "node's database"
        )
    try:
        key = data_key.find_snapshot_key(source, master_keys, data_dir)
        connection = reader.open_snapshot(source, key)
        try:
            schema.verify(connection, f"snapshot {source}")
            in_use = node_metadata.is_log_in_use(connection)
        finally:
            connection.close()
    except EncryptionKeyError:
        raise
    except StorageError as error:
        raise UsageError(str(error)) from None
    except (OSError, apsw.Error) as error:
        raise UsageError(f"snapshot {source} cannot be read: {error}") from None
    if in_use:
        raise UsageError(
            f"{source} is not a snapshot but a copy of a running node's database, which is "
            "incomplete without its commit log. Create a snapshot with `dynakv-admin snapshot "
            "create`"
        )
    return key


def _restore(
    directory: Directory, source: Path, source_key: EncryptionKey, *, discard: bool
) -> RestoreResult:
    new = _read_identity(source, source_key)
    old = _read_old_identity(directory)
    if old is not None:
        _check_same_node(directory.path, source, new, old)
        new = replace(
            new,
            starts=max(new.starts, old.starts),
            hlc_upper_bound_ms=max(new.hlc_upper_bound_ms, old.hlc_upper_bound_ms),
            layout=max(old.layout, new.layout, key=lambda layout: decode_layout(layout).epoch),
        )
    _check_free_space(directory.path, source)
    directory.remove_temporary_files()
    key = data_key.provide_key(directory.path, directory.master_keys)
    try:
        rebuilt = _copy_snapshot(source, source_key, directory.unfinished, key, new)
        if old is not None and (directory.database.exists() or not directory.old_identity.exists()):
            _save_old_identity(directory, old, key)
        old_database = directory.move_database_aside(REPLACED_PREFIX)
        directory.salvaged.unlink(missing_ok=True)  # the result of an interrupted salvage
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
        rebuilt.rows,
        rebuilt.damaged_groups,
        rebuilt.recovering_groups,
        len(decode_layout(new.layout).members),
        rebuilt.incarnation,
        old_database,
    )


def _copy_snapshot(
    source: Path,
    source_key: EncryptionKey,
    target: Path,
    key: EncryptionKey,
    identity: NodeIdentity,
) -> RebuildResult:
    """Write everything in the snapshot that verifies into a new database with this identity."""
    with contextlib.closing(connect_unchanged(source, source_key)) as connection:
        entries, damage = node_metadata.read_intact_metadata(connection)
        entries.pop(metadata.LAYOUT, None)
        rows_written = node_metadata.read_node_state(connection).rows_written
        state = SalvagedState(identity, rows_written, entries, {}, str(damage or ""))
        return rebuild(
            target, key, connection, state, RECOVERY_REASON, lambda _: None, is_outdated=True
        )


def _read_identity(path: Path, key: EncryptionKey) -> NodeIdentity:
    """Read the node's identity from a database file. Raises StorageError or apsw.Error."""
    connection = reader.open_snapshot(path, key)
    try:
        identity = node_metadata.read_identity(connection)
        state = node_metadata.read_node_state(connection)
        # Damaged entries must not hide the owner of a database that is being replaced.
        entries, _ = node_metadata.read_intact_metadata(connection)
    finally:
        connection.close()
    return NodeIdentity(
        identity.node_id,
        identity.incarnation,
        identity.starts,
        state.commit_sequence,
        state.hlc_upper_bound_ms,
        identity.current_layout(entries),
    )


def _read_old_identity(directory: Directory) -> NodeIdentity | None:
    """Read the identity of the node whose files are being replaced; None if it is unreadable.

    The files may well be corrupt, since that is a common reason for a restore. The database and the
    commit log each have a copy of the identity, and the newer one is used. If an interrupted
    restore has already moved the database, the identity is read from the file that it saved.
    """
    copies: list[NodeIdentity] = []
    if directory.database.exists():
        with contextlib.suppress(StorageError, apsw.Error):
            copies.append(_read_identity(directory.database, directory.key))
    else:
        with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):
            # The file has the key of the new database, which the old files may not have.
            key = data_key.load_key(directory.path, directory.master_keys) or directory.key
            saved = key.decrypt(directory.old_identity.read_bytes()) or b""
            return msgspec.msgpack.decode(saved, type=NodeIdentity)
    with contextlib.suppress(StorageError, msgspec.DecodeError):
        copies.append(_read_logged_identity(directory.path, directory.key))
    return max(copies, key=lambda copy: (copy.starts, copy.commit_sequence), default=None)


def _read_logged_identity(path: Path, key: EncryptionKey) -> NodeIdentity:
    log = commit_log.read_log(path, key)
    return NodeIdentity(
        log.identity.node_id,
        log.identity.incarnation,
        log.identity.starts,
        log.last.sequence,
        log.last.hlc_upper_bound_ms,
        log.identity.layout,
    )


def _save_old_identity(directory: Directory, old: NodeIdentity, key: EncryptionKey) -> None:
    """Durably save the old database's identity, before its files are moved away."""
    with directory.old_identity.open("wb") as file:
        file.write(key.encrypt(msgspec.msgpack.encode(old)))
        file.flush()
        os.fsync(file.fileno())
    sync(directory.path)


def _check_same_node(path: Path, source: Path, new: NodeIdentity, old: NodeIdentity) -> None:
    if new.node_id != old.node_id:
        raise UsageError(
            f"snapshot {source} belongs to node {new.node_id!r}, but data directory {path} "
            f"belongs to node {old.node_id!r}. A node can only be restored from its own snapshots"
        )
    new_id, old_id = decode_layout(new.layout).cluster_id, decode_layout(old.layout).cluster_id
    if new_id != old_id:
        raise UsageError(
            f"snapshot {source} belongs to cluster {new_id:016x}, but data "
            f"directory {path} belongs to cluster {old_id:016x}"
        )


def _check_free_space(path: Path, source: Path) -> None:
    available = directories.bytes_above_reserve(path)
    size = source.stat().st_size
    if size > available:
        raise StorageError(
            f"data directory {path} has too little free space: the snapshot needs {size:,} bytes, "
            f"and {available:,} are free above the reserve. The old database is kept until the "
            "new one is in place"
        )
