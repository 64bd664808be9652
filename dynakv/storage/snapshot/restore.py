"""Puts a snapshot in the place of a node's database, while the node does not run.

The node comes back as one that has forgotten: whatever it acknowledged after the snapshot is not
there, and what was deleted since may be. So every shard group of every keyspace is marked as
recovering (`core/store/metadata.py`): it answers nothing until it has merged enough other replicas.
A new incarnation is drawn, because it is the writer in this node's stamps and part of its call ids,
and the former life has issued stamps that nobody here remembers; the clock's ceiling is put above
everything that snapshot, old directory and wall clock say. Of the two layouts the newer is kept,
and that the node may have had a still newer one in force is remembered (`facts.RESTORED`). Groups
that the node has left by that layout, but not by the snapshot's, are marked, so that their rows go.
What the snapshot remembers of hash trees and of peers is dropped: they have changed since. In the
groups of keyspaces in Raft mode another incarnation takes no part (`node/multiraft/startup.py`).

Everything is done to a copy under another name. The old database goes aside with its log, in a
folder of its own, before the copy takes its place; a restore that was interrupted in between leaves
a directory that no node starts on, and is simply repeated. What the old database said is noted
before: its files may lie apart by then.
"""

import contextlib
import os
import secrets
import shutil
import sqlite3
import time
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from dynakv.core.store import metadata
from dynakv.core.store.disk_space import reserve_bytes
from dynakv.core.topology.layout import Layout
from dynakv.core.topology.layout import decode as decode_layout
from dynakv.core.topology.layout import encode as encode_layout
from dynakv.errors import StorageError, UsageError
from dynakv.storage import commit_log, flush, schema
from dynakv.storage import directory as directories
from dynakv.storage.directory import REPLACED, Directory
from dynakv.storage.snapshot import reader

WHY: Final = "restored from a snapshot"
_LAYOUT: Final = "SELECT value FROM metadata WHERE key = ?"


class Restored(Struct, frozen=True):
    """What a restore came to."""

    node_id: str
    commit_sequence: int  # of the snapshot
    rows: int
    damaged: int  # of these: their checksums do not fit
    groups: int  # that recover
    members: int  # that it knows, itself among them
    incarnation: int
    kept: Path | None  # where the old database is


class _Former(Struct, frozen=True):
    """What a database says of its node."""

    node_id: str
    incarnation: int
    starts: int
    ceiling_ms: int
    commit_sequence: int
    layout: Layout


def restore(data_dir: Path, source: Path, *, discard: bool = False) -> Restored:
    """Put the snapshot `source` in place in `data_dir`, which is made where it does not exist.

    The old database stays in a folder beside it unless `discard`. Raises UsageError for a file that
    is no snapshot or one of another node, StorageError where the directory is in use, foreign or
    failing. Nothing has changed in either case, or the old database lies in its folder.
    """
    rows = _checked(source)
    directory = directories.claim(data_dir, make=True, restores=True)
    try:
        return _restore(directory, source.absolute(), rows, discard=discard)
    except (OSError, sqlite3.Error) as error:
        raise StorageError(f"data directory {directory.path}: restore failed: {error}") from error
    finally:
        directory.release()


def _checked(source: Path) -> int:
    """Return how many records a snapshot holds. Raises UsageError where it is none."""
    if not source.is_file():
        raise UsageError(f"snapshot {source} does not exist, or is no file")
    beside = Path(f"{source}-wal")
    if beside.exists():
        raise UsageError(f"{source} is no snapshot: {beside.name} beside it belongs to a database")
    try:
        connection = reader.opened(source)
        try:
            rows = reader.verify(connection, source)
            in_use = connection.execute("SELECT in_use FROM commit_log").fetchone()
        finally:
            connection.close()
    except StorageError as error:
        raise UsageError(str(error)) from None
    except sqlite3.Error as error:
        raise UsageError(f"snapshot {source} cannot be read: {error}") from None
    if in_use == (1,):
        raise UsageError(
            f"{source} is no snapshot but a running node's database, which is not whole without its"
            " batch log: make one with `dynakv-admin snapshot create`"
        )
    return rows


def _restore(directory: Directory, source: Path, rows: int, *, discard: bool) -> Restored:
    new = _former_in(source)
    old = _old(directory)
    if old is not None:
        _refuse_foreign(directory.path, source, new, old)
    layout = new.layout if old is None or old.layout.epoch < new.layout.epoch else old.layout
    incarnation = secrets.randbits(64) or 1
    ceiling_ms = max(
        time.time_ns() // 1_000_000, new.ceiling_ms, 0 if old is None else old.ceiling_ms
    )
    starts = max(new.starts, 0 if old is None else old.starts)
    _refuse_without_room(directory.path, source)
    marks = metadata.entries_for_restore(layout, new.node_id, WHY) | _left(new, layout)
    directory.prepare()
    try:
        shutil.copyfile(source, directory.unfinished)
        _rewrite(directory.unfinished, layout, marks, (incarnation, starts, ceiling_ms))
        damaged = _damaged(directory.unfinished)
        if old is not None and directory.database.exists():
            _note(directory, old)
        kept = _put_aside(directory)
        directory.adopt()
    except BaseException:
        directory.prepare()  # the copy may be what has filled the disk
        raise
    directory.prepare()  # removes the note
    if discard and kept is not None:
        shutil.rmtree(kept)
        kept = None
    groups = sum(1 for _ in metadata.group_entries(marks, metadata.RECOVERING))
    return Restored(
        new.node_id,
        new.commit_sequence,
        rows,
        damaged,
        groups,
        len(layout.members),
        incarnation,
        kept,
    )


def _damaged(copy: Path) -> int:
    """Return how many records of the copy do not fit their checksums."""
    connection = reader.opened(copy)
    try:
        return reader.damaged(connection)
    finally:
        connection.close()


def _left(then: _Former, layout: Layout) -> dict[str, bytes]:
    """Return the marks of the groups that a node held `then`, and by `layout` does not any more.

    Without them nobody removes the rows, and a group that came back would begin with them: with
    values that the others have deleted and forgotten. The node may have been recovering when the
    snapshot was made, so the rows prove no floor.
    """
    there = {int(keyspace.keyspace_id) for keyspace in layout.all_keyspaces}
    holds = metadata.replicated_groups(layout.all_keyspaces, then.node_id)
    return {
        metadata.group_key(metadata.FORMER_GROUP, *where): metadata.WAS_RECOVERING
        for where in metadata.replicated_groups(then.layout.all_keyspaces, then.node_id)
        if where not in holds and where[0] in there  # what was dropped goes as a whole
    }


def _former_in(path: Path) -> _Former:
    """Return what the database at `path` says. Raises StorageError, sqlite3.Error."""
    connection = reader.opened(path)
    try:
        found = connection.execute(
            "SELECT node_id, incarnation, starts, hlc_upper_bound_ms, commit_sequence, layout "
            "FROM identity, node_state"
        ).fetchone()
        later = connection.execute(_LAYOUT, (metadata.LAYOUT,)).fetchone()
    finally:
        connection.close()
    if found is None:
        raise StorageError(f"database {path} is damaged: it does not know its node")
    node_id, incarnation, starts, ceiling_ms, commit_sequence, layout = found
    try:
        known = decode_layout(layout if later is None else later[0])
    except msgspec.DecodeError as error:
        raise StorageError(f"database {path} is damaged: its layout: {error}") from error
    return _Former(
        node_id, schema.unsigned(incarnation), starts, ceiling_ms, commit_sequence, known
    )


def _old(directory: Directory) -> _Former | None:
    """Return what the database that is to be replaced says; None where it cannot be read.

    It is damaged perhaps, which is why somebody restores. What lies in its logs is younger. Where a
    restore was interrupted that one has noted it.
    """
    if not directory.database.exists():
        with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):
            return msgspec.msgpack.decode(directory.former.read_bytes(), type=_Former)
        return None
    try:
        former = _former_in(directory.database)
    except (StorageError, sqlite3.Error):
        return None
    with contextlib.suppress(StorageError, msgspec.DecodeError):
        batches = commit_log.read(directory.path, former.incarnation)
        if batches:
            ceiling_ms = max(former.ceiling_ms, batches[-1].ceiling_ms)
            later = commit_log.newest(batches)[1].get(metadata.LAYOUT)
            layout = former.layout if later is None else decode_layout(later)
            former = msgspec.structs.replace(former, ceiling_ms=ceiling_ms, layout=layout)
    return former


def _note(directory: Directory, old: _Former) -> None:
    """Write down what the old database says, durably, before its files go aside."""
    with directory.former.open("wb") as file:
        file.write(msgspec.msgpack.encode(old))
        file.flush()
        os.fsync(file.fileno())
    directories.sync(directory.path)


def _refuse_foreign(path: Path, source: Path, new: _Former, old: _Former) -> None:
    if new.node_id != old.node_id:
        raise UsageError(
            f"snapshot {source} is of node {new.node_id!r}, data directory {path} belongs to node "
            f"{old.node_id!r}: a node is restored from its own snapshots only"
        )
    if new.layout.cluster_id != old.layout.cluster_id:
        raise UsageError(
            f"snapshot {source} is of cluster {new.layout.cluster_id:016x}, data directory {path} "
            f"belongs to cluster {old.layout.cluster_id:016x}"
        )


def _refuse_without_room(path: Path, source: Path) -> None:
    free, whole = directories.free_bytes(path)
    room = max(0, free - reserve_bytes(whole))
    size = source.stat().st_size
    if size > room:
        raise StorageError(
            f"data directory {path} has no room: the snapshot has {size:,} bytes, {room:,} are "
            "free above the reserve, and the old database stays until the new one is in place"
        )


def _rewrite(
    path: Path, layout: Layout, marks: dict[str, bytes], life: tuple[int, int, int]
) -> None:
    """Make the copy a database to start on, durably.

    `life`: incarnation, starts so far, and the clock's ceiling in ms.
    """
    incarnation, starts, ceiling_ms = life
    connection = sqlite3.connect(path, isolation_level=None)
    try:
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = FULL")
        execute = connection.execute
        execute("BEGIN IMMEDIATE")
        execute("UPDATE identity SET incarnation = ?", (schema.signed(incarnation),))
        execute("UPDATE identity SET starts = ?, layout = ?", (starts, encode_layout(layout)))
        execute("UPDATE node_state SET hlc_upper_bound_ms = ?", (ceiling_ms,))
        for stale in (metadata.MERKLE_CHECKPOINT, metadata.PEER):
            execute("DELETE FROM metadata WHERE key GLOB ?", (f"{stale}/*",))
        flush.write_metadata(connection, {metadata.LAYOUT: None, **marks})
        execute("COMMIT")
        schema.check_point(connection, path)
    finally:
        connection.close()
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)  # the copy itself, not only the pages that SQLite wrote
    finally:
        os.close(descriptor)


def _put_aside(directory: Directory) -> Path | None:
    """Move the old database and all that belongs to it into a folder; None where there is none."""
    database = directory.database
    files = [Path(f"{database}{suffix}") for suffix in ("", "-wal", "-shm")]
    files = [f for f in (*files, *commit_log.segments_in(directory.path)) if f.exists()]
    if not files:
        return None
    stem = directory.path / time.strftime(f"{REPLACED}%Y%m%dT%H%M%SZ", time.gmtime())
    folder, number = stem, 1
    while folder.exists():
        number += 1
        folder = Path(f"{stem}-{number}")
    folder.mkdir(mode=0o700)
    # The database first, durably: no node starts on what is left without it. It would start on a
    # database that lacks its log, and with it what was acknowledged.
    for file in files:
        file.rename(folder / file.name)
        directories.sync(folder)
        directories.sync(directory.path)
    return folder
