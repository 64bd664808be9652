"""Apply an unsafe recovery to the data directory of a stopped node.

An unsafe recovery restarts the surviving nodes as a new cluster after a permanent loss of quorum.
`core/topology/unsafe_recovery.py` computes a layout (cluster metadata) without the lost nodes. One
surviving node creates that layout and saves it to a file, from which the other survivors read it.
Each node replays its commit log and then applies the layout in a single transaction, so a crash
leaves the directory either unchanged or fully recovered. Repeating the recovery has no effect.

A surviving node has not lost any data, so it keeps its data directory ID (incarnation) and all its
rows. Its metadata about the lost nodes is deleted. Shard groups that were recovering and would wait
for the lost nodes forever are no longer marked as recovering, and serve the data that they have.

A Raft group that has lost its majority is re-bootstrapped. Its surviving members get their initial
member IDs and a term above all earlier terms. The configuration changes in its log are replaced by
empty entries, because they would add the lost nodes again. A member that had lost its Raft state
has no usable log, but may have the last copy of the data. If it is the only survivor, the group
restarts from that data.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import apsw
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
    state_keyspace,
    state_to_row,
    system_keyspaces,
    verified_state,
)
from dynakv.core.store import metadata
from dynakv.core.topology.layout import Keyspace, Layout, Mode, NodeId
from dynakv.core.topology.layout import encode as encode_layout
from dynakv.core.topology.unsafe_recovery import UnsafeRecovery
from dynakv.core.topology.validation import decode_verified
from dynakv.errors import StorageError, UsageError
from dynakv.node.hints.store import hint_keyspace_id
from dynakv.node.multiraft.startup import bootstrap_state, initial_membership, member_id
from dynakv.security.durable_files import sync
from dynakv.security.encryption import MasterKeys, decrypt_with_master_key, parse_key_id
from dynakv.storage import node_metadata
from dynakv.storage.sqlite import commit_log, flush, pages, rows, schema
from dynakv.storage.sqlite import directory as directories
from dynakv.storage.sqlite.directory import RECOVERY_PREFIX, Directory
from dynakv.storage.sqlite.identity import check_cluster_version
from dynakv.storage.sqlite.wal_check import check_wal

_MAGIC: Final = b"DYNKREC1"
_HEADER_BYTES: Final = len(_MAGIC) + 8  # The checksum follows the magic bytes.
_FROM_GROUP: Final = "FROM records WHERE keyspace = ? AND grp = ?"
_TERM_GAP: Final = 1_000_000  # the lost members may have reached unknown higher terms


class DirectoryState(Struct, frozen=True):
    """The state of a stopped node, as read from its data directory."""

    node_id: NodeId
    incarnation: int
    layout: Layout  # the newest layout that the node has applied
    metadata: dict[str, bytes]
    # The Raft groups (keyspace ID, group) for which this node has no usable Raft state.
    lost_raft_state: tuple[tuple[int, int], ...] = ()


class RecoveryResult(Struct, frozen=True):
    """The result of applying an unsafe recovery to one node."""

    node_id: NodeId
    already_applied: bool  # the node already had this layout, so nothing was changed
    # The number of shard groups that were recovering and now serve the data that they have.
    abandoned_recoveries: int = 0


# --- The recovery file, which is copied to the other survivors -------------------------------


def plan_path(directory: Path, cluster_id: int) -> Path:
    """Return the path of the file that holds the unsafe recovery plan for this new cluster ID."""
    return directory / f"{RECOVERY_PREFIX}{cluster_id:016x}"


def save_plan(
    recovery: UnsafeRecovery, directory: Path, master_keys: MasterKeys | None = None
) -> Path:
    """Durably write the recovery file into a data directory, and return its path.

    The files of earlier attempts are deleted, so that an operator cannot copy the wrong one. The
    layout contains secrets, and the other survivors have other data keys. With `master_keys`, the
    file is therefore encrypted with the current master key. Raises StorageError.
    """
    path = plan_path(directory, recovery.layout.cluster_id)
    payload = msgpack.encode(recovery)
    if master_keys is not None:
        payload = master_keys.current.encrypt(payload)
    try:
        for old_file in directory.glob(f"{RECOVERY_PREFIX}*"):
            old_file.unlink()
        with path.open("wb") as file:
            file.write(_MAGIC + xxh3_64_intdigest(payload).to_bytes(8, "big") + payload)
            file.flush()
            os.fsync(file.fileno())
        sync(directory)
    except OSError as error:
        raise StorageError(f"{path} cannot be written: {error.strerror}") from error
    return path


def read_plan(path: Path, master_keys: MasterKeys | None = None) -> UnsafeRecovery:
    """Read a file written by `save_plan`.

    Raises:
        UsageError: The file is unreadable or invalid.
        EncryptionKeyError: The file is encrypted with a master key that was not given.
    """
    try:
        content = path.read_bytes()
    except OSError as error:
        raise UsageError(f"recovery file {path} cannot be read: {error.strerror}") from None
    payload = content[_HEADER_BYTES:]
    if content[:_HEADER_BYTES] != _MAGIC + xxh3_64_intdigest(payload).to_bytes(8, "big"):
        raise UsageError(
            f"{path} is not a recovery file from `dynakv unsafe-recover`, or was copied "
            "incompletely"
        )
    if parse_key_id(payload) is not None:
        decrypted = decrypt_with_master_key(payload, master_keys, f"recovery file {path}")
        if decrypted is None:
            raise UsageError(f"recovery file {path} has been altered: it cannot be decrypted")
        payload = decrypted
    return msgpack.decode(payload, type=UnsafeRecovery)


def find_unencrypted_plans(directory: Path) -> list[Path]:
    """Return the recovery files in a data directory that are not encrypted. Raises OSError."""
    files = sorted(directory.glob(f"{RECOVERY_PREFIX}*"))
    return [file for file in files if parse_key_id(file.read_bytes()[_HEADER_BYTES:]) is None]


# --- The data directory of a survivor --------------------------------------------------------


def read_state(data_dir: Path, master_keys: MasterKeys | None = None) -> DirectoryState:
    """Read the state of a stopped node from its data directory, without changing it.

    Raises:
        StorageError: The directory is in use, corrupt, or not a data directory.
    """
    with _lock_directory(data_dir, master_keys) as directory:
        return _read_state(directory)


def apply_plan(
    data_dir: Path, recovery: UnsafeRecovery, master_keys: MasterKeys | None = None
) -> RecoveryResult:
    """Switch the data directory of a stopped node to the layout of an unsafe recovery.

    If an error is raised, the recovery has not been applied.

    Raises:
        UsageError: The recovery was not planned for this node or its cluster.
        StorageError: The directory is in use, corrupt or not a data directory, or the disk failed.
    """
    with _lock_directory(data_dir, master_keys) as directory:
        stored = _read_state(directory)
        _check_applicable(directory.path, stored, recovery)
        if stored.layout.cluster_id == recovery.layout.cluster_id:
            return RecoveryResult(stored.node_id, already_applied=True)
        connection = pages.connect(directory.database, "write", directory.key)
        try:
            flush.replay(connection, directory.path, directory.key)
            commit_log.delete_log(directory.path)  # its copy of the layout is about to be outdated
            connection.execute("BEGIN IMMEDIATE")
            _write_changes(connection, stored, recovery)
            connection.execute("COMMIT")
        finally:
            connection.close()
    abandoned_recoveries = len(_abandoned_recoveries(stored, recovery))
    return RecoveryResult(
        stored.node_id, already_applied=False, abandoned_recoveries=abandoned_recoveries
    )


@contextmanager
def _lock_directory(data_dir: Path, master_keys: MasterKeys | None = None) -> Iterator[Directory]:
    directory = directories.lock(data_dir, create=False, master_keys=master_keys)
    try:
        pages.reject_plain_database(directory.database)
        check_wal(directory.database)
        yield directory
    except (OSError, apsw.Error, msgspec.MsgspecError) as error:
        raise StorageError(
            f"data directory {directory.path}: unsafe recovery failed: {error}"
        ) from error
    finally:
        directory.release()


def _read_state(directory: Directory) -> DirectoryState:
    """Read the node's state from the database and the commit log, without changing either."""
    connection = pages.connect(directory.database, "read", directory.key)
    try:
        schema.verify(connection, f"database {directory.database}")
        identity = node_metadata.read_identity(connection)
        entries = node_metadata.read_metadata(connection)
        node_id, incarnation = NodeId(identity.node_id), identity.incarnation
        logged, changed = commit_log.merge_batches(
            flush.read_unflushed_batches(connection, directory.path, directory.key)
        )
        for name, value in changed.items():
            if value is None:
                entries.pop(name, None)
            else:
                entries[name] = value
        check_cluster_version(identity.current_layout(entries), directory.path)
        newest = decode_verified(identity.current_layout(entries))
        lost_raft_state = _groups_without_raft_state(connection, logged, newest, node_id)
    finally:
        connection.close()
    return DirectoryState(node_id, incarnation, newest, entries, lost_raft_state)


def _groups_without_raft_state(
    connection: apsw.Connection,
    logged: Mapping[RowKey, Record | None],
    layout: Layout,
    node_id: NodeId,
) -> tuple[tuple[int, int], ...]:
    """Return the Raft groups whose state on this node is missing, corrupt or uninitialized."""
    raft = [keyspace for keyspace in layout.keyspaces if keyspace.settings.mode is Mode.RAFT]
    groups = list(metadata.replicated_groups(raft, node_id))
    row_keys = [(state_keyspace(keyspace), group, STATE_KEY) for keyspace, group in groups]
    stored = rows.fetch(connection, row_keys)
    states = [logged.get(key, row) for key, row in zip(row_keys, stored, strict=True)]
    return tuple(
        group for group, row in zip(groups, states, strict=True) if _is_unusable_state(row)
    )


def _is_unusable_state(row: Row) -> bool:
    state = verified_state(row)
    return state is None or state.uninitialized


def _check_applicable(path: Path, stored: DirectoryState, recovery: UnsafeRecovery) -> None:
    """Raise UsageError if the recovery must not be applied to this node."""
    node_id, layout = stored.node_id, recovery.layout
    if node_id in recovery.lost:
        raise UsageError(
            f"data directory {path} belongs to node {node_id!r}, which this recovery declares "
            f"lost ({', '.join(recovery.lost)}). The node can only join again with an empty data "
            "directory"
        )
    if all(member.node_id != node_id for member in layout.members):
        members = ", ".join(member.node_id for member in layout.members)
        raise UsageError(
            f"node {node_id!r} is not a member of the recovered cluster, whose members are "
            f"{members}"
        )
    if stored.layout.cluster_id == layout.cluster_id:
        return
    epochs = metadata.former_clusters(stored.metadata)
    if layout.cluster_id in epochs:
        raise UsageError(
            f"node {node_id!r} has already applied this recovery, and a later recovery has "
            f"replaced it. The node now belongs to cluster {stored.layout.cluster_id:016x}"
        )
    epochs[stored.layout.cluster_id] = stored.layout.epoch
    if recovery.old_cluster_id not in epochs:
        raise UsageError(
            f"data directory {path} belongs to cluster {stored.layout.cluster_id:016x}, but the "
            f"recovery was planned for cluster {recovery.old_cluster_id:016x}"
        )
    epoch = epochs[recovery.old_cluster_id]
    if epoch > recovery.old_epoch:
        raise UsageError(
            f"node {node_id!r} has layout epoch {epoch}, but this recovery was planned from the "
            f"older epoch {recovery.old_epoch}. Run `dynakv unsafe-recover --lost` on {node_id!r} "
            "instead, and apply its recovery file on the other nodes"
        )


def _write_changes(
    connection: apsw.Connection, stored: DirectoryState, recovery: UnsafeRecovery
) -> None:
    """Write the new layout, metadata and Raft states in the caller's transaction."""
    layout, identity = recovery.layout, node_metadata.read_identity(connection)
    node_metadata.write_identity(connection, replace(identity, layout=encode_layout(layout)))
    node_metadata.write_metadata(connection, metadata_changes(stored, recovery))
    for keyspace in layout.keyspaces:
        for group in recovery.rebootstrapped.get(keyspace.keyspace_id, ()):
            if stored.node_id in keyspace.placement[group]:
                _rebootstrap_group(connection, stored, keyspace, group)


def metadata_changes(stored: DirectoryState, recovery: UnsafeRecovery) -> dict[str, bytes | None]:
    """Return the metadata entries that the recovery changes. A value of None deletes the entry."""
    changed: dict[str, bytes | None] = {
        name: None for name in stored.metadata if name.split("/")[0] == metadata.RAFT_PEER
    }
    for group_id in _abandoned_recoveries(stored, recovery):
        changed[metadata.group_key(metadata.RECOVERING, *group_id)] = None
    changed |= {metadata.LAYOUT: None, metadata.RESTORED: None}
    former = metadata.former_clusters(stored.metadata)
    former[stored.layout.cluster_id] = stored.layout.epoch
    changed[metadata.FORMER_CLUSTERS] = msgpack.encode(former)
    for node in recovery.lost:
        changed[metadata.peer_key(metadata.PEER, node)] = None
        for keyspace in stored.layout.keyspaces:
            keyspace_id = int(keyspace.keyspace_id)
            hints, groups = hint_keyspace_id(node, keyspace_id), len(keyspace.placement)
            changed[metadata.group_key(metadata.DROPPED_HINTS, hints, groups)] = b""
    old_groups = metadata.replicated_groups(stored.layout.keyspaces, stored.node_id).keys()
    new_groups = metadata.replicated_groups(recovery.layout.keyspaces, stored.node_id).keys()
    for group_id in old_groups - new_groups:
        was_recovering = metadata.group_key(metadata.RECOVERING, *group_id) in stored.metadata
        changed[metadata.group_key(metadata.FORMER_GROUP, *group_id)] = (
            metadata.WAS_RECOVERING if was_recovering else b""
        )
    for group_id in new_groups - old_groups:
        changed[metadata.group_key(metadata.FORMER_GROUP, *group_id)] = None
        changed[metadata.group_key(metadata.MERKLE_CHECKPOINT, *group_id)] = None
    return changed


def _abandoned_recoveries(
    stored: DirectoryState, recovery: UnsafeRecovery
) -> list[tuple[int, int]]:
    """Return the shard groups whose repair after data loss cannot finish without the lost nodes.

    After the unsafe recovery, the remaining replicas of these groups merge their data instead, or
    re-bootstrap their Raft group. A group that lost no replica is not included, and continues its
    normal repair.
    """
    merging = {
        (int(keyspace.keyspace_id), transition.group)
        for keyspace in recovery.layout.keyspaces
        for transition in keyspace.transitions
    }
    merging |= {
        (int(keyspace), group)
        for keyspace, groups in recovery.rebootstrapped.items()
        for group in groups
    }
    unaffected = (
        metadata.replicated_groups(recovery.layout.keyspaces, stored.node_id).keys() - merging
    )
    marked = metadata.group_entries(stored.metadata, metadata.RECOVERING)
    return [
        (keyspace, group) for keyspace, group, _ in marked if (keyspace, group) not in unaffected
    ]


def _has_rows(connection: apsw.Connection, keyspace_id: int, group: int) -> bool:
    cursor = connection.execute(
        f"SELECT 1 {_FROM_GROUP} LIMIT 1", (schema.signed(keyspace_id), group)
    )
    return cursor.fetchone() is not None


def _rebootstrap_group(
    connection: apsw.Connection, stored: DirectoryState, keyspace: Keyspace, group: int
) -> None:
    """Make this node an initial member of a re-bootstrapped Raft group, keeping usable data."""
    assert keyspace.settings.mode is Mode.RAFT
    keyspace_id, nodes = int(keyspace.keyspace_id), keyspace.placement[group]
    state_key = (state_keyspace(keyspace_id), group, STATE_KEY)
    (row,) = rows.fetch(connection, [state_key])
    state = verified_state(row)
    writes: dict[RowKey, Record | None] = {}
    if state is None or state.uninitialized:
        # The state is corrupt or this member never caught up, so the other members have the data.
        generation, kept = 0, set[int]()
        if len(nodes) == 1:  # there is no other member, so keep the local data
            generation = 0 if state is None else state.generation
            if not _has_rows(connection, data_keyspace(keyspace_id, generation), group):
                generation += 1  # a corrupt or uninitialized state may name the wrong generation
            kept = {
                data_keyspace(keyspace_id, generation),
                session_keyspace(keyspace_id, generation),
            }
        for stale_id in {keyspace_id, *system_keyspaces(keyspace_id)} - kept:
            connection.execute(f"DELETE {_FROM_GROUP}", (schema.signed(stale_id), group))
        state = bootstrap_state(stored.incarnation, keyspace_id, stored.node_id, nodes)
        state = replace(state, generation=generation)
    else:
        log = log_keyspace(keyspace_id)
        # Include the applied entries, because another member may still receive them from this log.
        entries = [(log, group, number_key(i)) for i in range(state.offset + 1, state.last + 1)]
        for entry_key, row in zip(entries, rows.fetch(connection, entries), strict=True):
            entry = entry_from_row(row) if isinstance(row, Record) else None
            if entry is not None and entry.kind is not EntryType.NORMAL:
                writes[entry_key] = entry_to_row(replace(entry, kind=EntryType.NORMAL, data=b""))
        state = replace(
            state,
            # The state may come from a restored snapshot; it is accepted nevertheless.
            incarnation=stored.incarnation,
            member_id=member_id(keyspace_id, stored.node_id),
            term=(state.term // _TERM_GAP + 1) * _TERM_GAP,
            vote=MemberId(0),
            membership=initial_membership(keyspace_id, nodes),
            replacements=(),
        )
    writes[state_key] = state_to_row(state)
    rows.store(connection, writes)
