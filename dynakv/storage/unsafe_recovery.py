"""Puts the layout of those who are left in force on a node that does not run.

`core/topology/unsafe_recovery.py` says what that layout is. One survivor makes it; the others take
the very same one from a file. What each does to its own directory is one transaction behind a
replayed batch log: a crash leaves the node as it was or as it shall be, and to do it again does no
harm.

The node has forgotten nothing, so it keeps its incarnation, its rows and what it acknowledged. What
goes is what it remembers of the lost, and marks that would wait for them: groups that recover from
something forgotten answer with what they hold from now on. A Raft group that is founded again has
the members that are left under their founding ids, in a term above all former ones; changes of
members that lie in its log would bring the lost back, and do nothing now. A member that had
forgotten has no log that counts, but perhaps the last copy of the data: alone it begins on that.
"""

import os
import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct, msgpack
from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from dynakv.core.raft.messages import EntryType, MemberId
from dynakv.core.record import Record, Row, RowKey
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    data_keyspace,
    entry_from_row,
    entry_to_row,
    log_keyspace,
    number_key,
    session_keyspace,
    state_from_row,
    state_keyspace,
    state_to_row,
    system_keyspaces,
)
from dynakv.core.store import metadata
from dynakv.core.topology.layout import Keyspace, Layout, Mode, NodeId
from dynakv.core.topology.layout import decode as decode_layout
from dynakv.core.topology.layout import encode as encode_layout
from dynakv.core.topology.unsafe_recovery import UnsafeRecovery
from dynakv.errors import StorageError, UsageError
from dynakv.node.hints.store import hidden_keyspace
from dynakv.node.multiraft.startup import first_state, founding_membership, member_id
from dynakv.storage import commit_log, flush, rows, schema
from dynakv.storage import directory as directories
from dynakv.storage.directory import RECOVERY, Directory

_MAGIC: Final = b"DYNKREC1"
_OF_GROUP: Final = "FROM records WHERE keyspace = ? AND grp = ?"
_TERMS_LEFT_OUT: Final = 1_000_000  # nobody knows how far the others had come


class Stored(Struct, frozen=True):
    """What a directory says of its node."""

    node_id: NodeId
    incarnation: int
    layout: Layout  # the newest in force
    facts: dict[str, bytes]
    forgot: tuple[tuple[int, int], ...] = ()  # Raft groups of which its member knows nothing


class Recovered(Struct, frozen=True):
    """What a recovery came to on one node."""

    node_id: NodeId
    already: bool  # it had been done: nothing was changed
    forgetful: int = 0  # groups that had forgotten something and now answer with what they hold


# --- the file that the survivors share -------------------------------------------------------


def file_of(directory: Path, cluster_id: int) -> Path:
    """Return where a survivor keeps the layout of its new cluster for the others."""
    return directory / f"{RECOVERY}{cluster_id:016x}"


def save(recovery: UnsafeRecovery, directory: Path) -> Path:
    """Write the file for the other survivors into a data directory, durably; return its path.

    Files of former attempts go: one of them could be taken for this one. Raises StorageError.
    """
    path = file_of(directory, recovery.layout.cluster_id)
    payload = msgpack.encode(recovery)
    try:
        for former in directory.glob(f"{RECOVERY}*"):
            former.unlink()
        with path.open("wb") as file:
            file.write(_MAGIC + xxh3_64_intdigest(payload).to_bytes(8, "big") + payload)
            file.flush()
            os.fsync(file.fileno())
        directories.sync(directory)
    except OSError as error:
        raise StorageError(f"{path} cannot be written: {error.strerror}") from error
    return path


def read(path: Path) -> UnsafeRecovery:
    """Return what `save` has written. Raises UsageError for anything else."""
    try:
        content = path.read_bytes()
    except OSError as error:
        raise UsageError(f"layout {path} cannot be read: {error.strerror}") from None
    head = len(_MAGIC) + 8
    payload = content[head:]
    if content[:head] != _MAGIC + xxh3_64_intdigest(payload).to_bytes(8, "big"):
        raise UsageError(f"{path} is no layout of `dynakv recover`, or was not copied whole")
    return msgpack.decode(payload, type=UnsafeRecovery)


# --- a survivor's directory ------------------------------------------------------------------


def look(data_dir: Path) -> Stored:
    """Return what the directory of a stopped node says; nothing is changed.

    Raises StorageError where it is in use, foreign or damaged.
    """
    with _claimed(data_dir) as directory:
        return _stored(directory)


def recover(data_dir: Path, recovery: UnsafeRecovery) -> Recovered:
    """Let a stopped node go on with the layout of the survivors.

    Raises UsageError where that is not for this node, StorageError where the directory is in use,
    foreign, damaged or failing; nothing has changed then.
    """
    with _claimed(data_dir) as directory:
        stored = _stored(directory)
        _refuse_others(directory.path, stored, recovery)
        if stored.layout.cluster_id == recovery.layout.cluster_id:
            return Recovered(stored.node_id, already=True)
        connection = sqlite3.connect(directory.database, isolation_level=None)
        try:
            connection.execute("PRAGMA synchronous = FULL")
            flush.replay(connection, directory.path)
            connection.execute("BEGIN IMMEDIATE")
            _change(connection, stored, recovery)
            connection.execute("COMMIT")
        finally:
            connection.close()
    forgetful = len(_forgetful(stored, recovery))
    return Recovered(stored.node_id, already=False, forgetful=forgetful)


@contextmanager
def _claimed(data_dir: Path) -> Iterator[Directory]:
    directory = directories.claim(data_dir, make=False)
    try:
        directories.refuse_wrong_header(directory.database)
        yield directory
    except (OSError, sqlite3.Error, msgspec.MsgspecError) as error:
        raise StorageError(f"data directory {directory.path}: recover failed: {error}") from error
    finally:
        directory.release()


def _stored(directory: Directory) -> Stored:
    """Return what database and batch log say together; nothing is changed."""
    connection = sqlite3.connect(f"{directory.database.as_uri()}?mode=ro", uri=True)
    try:
        reason = schema.fault(connection)
        if reason is not None:
            raise StorageError(f"database {directory.database} {reason}")
        found = connection.execute("SELECT node_id, incarnation, layout FROM identity").fetchone()
        known = dict(connection.execute("SELECT key, value FROM metadata"))
        if found is None:
            raise StorageError(
                f"database {directory.database} is damaged: it does not know its node"
            )
        node_id, incarnation, layout = found[0], schema.unsigned(found[1]), found[2]
        logged, changed = commit_log.newest(commit_log.read(directory.path, incarnation))
        for name, fact in changed.items():
            if fact is None:
                known.pop(name, None)
            else:
                known[name] = fact
        try:
            newest = decode_layout(known.get(metadata.LAYOUT, layout))
        except msgspec.DecodeError as error:
            raise StorageError(
                f"database {directory.database} is damaged: its layout does not parse: {error}"
            ) from error
        forgot = _forgotten(connection, logged, newest, node_id)
    finally:
        connection.close()
    return Stored(node_id, incarnation, newest, known, forgot)


def _forgotten(
    connection: sqlite3.Connection,
    logged: Mapping[RowKey, Record | None],
    layout: Layout,
    node_id: NodeId,
) -> tuple[tuple[int, int], ...]:
    """Return the Raft groups of which the member here has no state, or a blank one."""
    raft = [keyspace for keyspace in layout.keyspaces if keyspace.settings.mode is Mode.RAFT]
    groups = list(metadata.replicated_groups(raft, node_id))
    wanted = [(state_keyspace(keyspace), group, STATE_KEY) for keyspace, group in groups]
    stored = rows.fetch(connection, wanted)
    states = [logged.get(where, row) for where, row in zip(wanted, stored, strict=True)]
    return tuple(where for where, row in zip(groups, states, strict=True) if _says_nothing(row))


def _says_nothing(row: Row) -> bool:
    try:
        return not isinstance(row, Record) or state_from_row(row).uninitialized
    except msgspec.DecodeError:
        return True


def _refuse_others(path: Path, stored: Stored, recovery: UnsafeRecovery) -> None:
    """Raise UsageError where this layout is not for this node."""
    node_id, layout = stored.node_id, recovery.layout
    if node_id in recovery.lost:
        raise UsageError(
            f"data directory {path} is that of node {node_id!r}, which counts as lost in this"
            f" layout ({', '.join(recovery.lost)}): it can only join again, with an empty directory"
        )
    if all(member.node_id != node_id for member in layout.members):
        members = ", ".join(member.node_id for member in layout.members)
        raise UsageError(f"node {node_id!r} is no member of this layout, which has {members}")
    if stored.layout.cluster_id == layout.cluster_id:
        return
    known = metadata.former_clusters(stored.facts)
    if layout.cluster_id in known:
        raise UsageError(
            f"node {node_id!r} had this layout, and another recovery has replaced it since: its"
            f" cluster is {stored.layout.cluster_id:016x} now"
        )
    known[stored.layout.cluster_id] = stored.layout.epoch
    if recovery.old_cluster_id not in known:
        raise UsageError(
            f"data directory {path} belongs to cluster {stored.layout.cluster_id:016x}, the layout"
            f" was made for cluster {recovery.old_cluster_id:016x}"
        )
    epoch = known[recovery.old_cluster_id]
    if epoch > recovery.old_epoch:
        raise UsageError(
            f"node {node_id!r} knows layout {epoch}, newer than {recovery.old_epoch} from which "
            f"this one was made: begin with --lost on {node_id!r}, and let the others take its "
            "layout"
        )


def _change(connection: sqlite3.Connection, stored: Stored, recovery: UnsafeRecovery) -> None:
    """Make everything in the database as the new layout wants it; within a transaction."""
    layout, execute = recovery.layout, connection.execute
    execute("UPDATE identity SET layout = ?", (encode_layout(layout),))
    flush.write_metadata(connection, changed_facts(stored, recovery))
    for keyspace in layout.keyspaces:
        for group in recovery.rebootstrapped.get(keyspace.keyspace_id, ()):
            if stored.node_id in keyspace.placement[group]:
                _found(connection, stored, keyspace, group)


def changed_facts(stored: Stored, recovery: UnsafeRecovery) -> dict[str, bytes | None]:
    """Return the facts that change; None: it goes."""
    changed: dict[str, bytes | None] = {
        name: None for name in stored.facts if name.split("/")[0] == metadata.RAFT_PEER
    }
    for where in _forgetful(stored, recovery):
        changed[metadata.group_key(metadata.RECOVERING, *where)] = None
    changed |= {metadata.LAYOUT: None, metadata.RESTORED: None}
    former = metadata.former_clusters(stored.facts)
    former[stored.layout.cluster_id] = stored.layout.epoch
    changed[metadata.FORMER_CLUSTERS] = msgpack.encode(former)
    for node in recovery.lost:
        changed[metadata.peer_key(metadata.PEER, node)] = None
        for keyspace in stored.layout.keyspaces:
            number = int(keyspace.keyspace_id)
            hints, groups = hidden_keyspace(node, number), len(keyspace.placement)
            changed[metadata.group_key(metadata.DROPPED_HINTS, hints, groups)] = b""
    held = metadata.replicated_groups(stored.layout.keyspaces, stored.node_id).keys()
    holds = metadata.replicated_groups(recovery.layout.keyspaces, stored.node_id).keys()
    for where in held - holds:
        recovers = metadata.group_key(metadata.RECOVERING, *where) in stored.facts
        changed[metadata.group_key(metadata.FORMER_GROUP, *where)] = (
            metadata.WAS_RECOVERING if recovers else b""
        )
    for where in holds - held:
        changed[metadata.group_key(metadata.FORMER_GROUP, *where)] = None
        changed[metadata.group_key(metadata.MERKLE_CHECKPOINT, *where)] = None
    return changed


def _forgetful(stored: Stored, recovery: UnsafeRecovery) -> list[tuple[int, int]]:
    """Return the groups that have nothing to recover from any more.

    They are merged with all that is left of them. Others lost nobody, and recover as ever.
    """
    merging = {
        (int(keyspace.keyspace_id), move.group)
        for keyspace in recovery.layout.keyspaces
        for move in keyspace.transitions
    }
    as_ever = metadata.replicated_groups(recovery.layout.keyspaces, stored.node_id).keys() - merging
    marked = metadata.group_entries(stored.facts, metadata.RECOVERING)
    return [(keyspace, group) for keyspace, group, _ in marked if (keyspace, group) not in as_ever]


def _any_of(connection: sqlite3.Connection, place: int, group: int) -> bool:
    found = connection.execute(f"SELECT 1 {_OF_GROUP} LIMIT 1", (schema.signed(place), group))
    return found.fetchone() is not None


def _found(connection: sqlite3.Connection, stored: Stored, keyspace: Keyspace, group: int) -> None:
    """Make this node a founding member of a Raft group, on whatever it has of it."""
    assert keyspace.settings.mode is Mode.RAFT
    number, nodes = int(keyspace.keyspace_id), keyspace.placement[group]
    where = (state_keyspace(number), group, STATE_KEY)
    (row,) = rows.fetch(connection, [where])
    state = state_from_row(row) if isinstance(row, Record) else None
    written: dict[RowKey, Record | None] = {}
    # it is damaged, or had not caught up: others know better
    if state is None or state.uninitialized:
        generation, kept = 0, set[int]()
        if len(nodes) == 1:  # nobody does: it goes on with what lies here
            generation = 0 if state is None else state.generation
            if not _any_of(connection, data_keyspace(number, generation), group):
                generation += 1  # a corrupt or blank state may not name the right generation
            kept = {data_keyspace(number, generation), session_keyspace(number, generation)}
        for place in {number, *system_keyspaces(number)} - kept:
            connection.execute(f"DELETE {_OF_GROUP}", (schema.signed(place), group))
        state = first_state(stored.incarnation, number, stored.node_id, nodes)
        state = replace(state, generation=generation)
    else:
        log = log_keyspace(number)
        # Also those that this member has applied: another one may get them from its log.
        entries = [(log, group, number_key(i)) for i in range(state.offset + 1, state.last + 1)]
        for entry_at, row in zip(entries, rows.fetch(connection, entries), strict=True):
            entry = entry_from_row(row) if isinstance(row, Record) else None
            if entry is not None and entry.kind is not EntryType.NORMAL:
                written[entry_at] = entry_to_row(replace(entry, kind=EntryType.NORMAL, data=b""))
        state = replace(
            state,
            incarnation=stored.incarnation,  # of a snapshot that was restored: what is left counts
            member_id=member_id(number, stored.node_id),
            term=(state.term // _TERMS_LEFT_OUT + 1) * _TERMS_LEFT_OUT,
            vote=MemberId(0),
            membership=founding_membership(number, nodes),
            replacements=(),
        )
    written[where] = state_to_row(state)
    rows.store(connection, written)
