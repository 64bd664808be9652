"""The identity of a data directory, and the check that it matches the node's configuration.

The layout (the cluster metadata) stored in the directory is authoritative. The cluster members and
keyspaces in the configuration are used only to create a new directory, because both change while a
cluster runs. A start is therefore rejected only for definite mistakes:

* The directory belongs to another node.
* The node has left its cluster.
* This release does not support the cluster version.
* The configuration names another cluster.
* The configured member list contains a node that is not a member. Operators may try this to add a
  node, but it would add none, and a node started with the longer list would form a separate
  cluster.
"""

import secrets
from collections.abc import Collection
from pathlib import Path

import apsw
from msgspec.structs import replace

from dynakv.core.store import metadata
from dynakv.core.store.operations import PersistedState
from dynakv.core.topology.layout import Layout, decode_cluster_version
from dynakv.core.topology.layout import decode as decode_layout
from dynakv.core.versions import SUPPORTED_VERSIONS
from dynakv.errors import StorageError
from dynakv.storage import data_key, node_metadata
from dynakv.storage.sqlite import schema
from dynakv.storage.sqlite.directory import Directory


def create_database(directory: Directory, node_id: str, layout: bytes) -> None:
    """Create the database of a new data directory, and give it a random ID (its incarnation).

    `layout` is the encoded initial cluster metadata. Raises StorageError.
    """
    try:
        # The incarnation is used as a writer ID, and writer 0 marks a register that was never
        # written.
        incarnation = secrets.randbits(64) or 1
        directory.key = data_key.provide_key(directory.path, directory.master_keys)
        schema.create_database(directory.unfinished, node_id, incarnation, layout, directory.key)
        directory.install_database()
    except (OSError, apsw.Error) as error:
        raise StorageError(f"database {directory.database} cannot be created: {error}") from error


def load_and_count_start(
    connection: apsw.Connection, directory: Path, node_id: str, configured: Layout
) -> PersistedState:
    """Check that the data directory belongs to this node, and return the node's persisted state.

    This also durably increments the number of times that the node has started.

    Args:
        connection: A writable connection to the database, after the commit log was replayed.
        directory: The data directory, for error messages.
        node_id: The configured node ID.
        configured: The initial cluster metadata that the configuration describes.

    Raises:
        CorruptionError: The node's stored state fails verification.
        StorageError: The directory does not match the configuration.
        apsw.Error: The database cannot be read or written.
    """
    identity = node_metadata.read_identity(connection)
    state = node_metadata.read_node_state(connection)
    entries = node_metadata.read_metadata(connection)
    layout = entries.pop(metadata.LAYOUT, identity.layout)
    if identity.node_id != node_id:
        raise StorageError(
            f"data directory {directory} belongs to node {identity.node_id!r}, not {node_id!r}"
        )
    check_cluster_version(layout, directory)
    stored = decode_layout(layout)
    reason = find_mismatch(stored, configured, node_id, metadata.former_clusters(entries))
    if reason is not None:
        raise StorageError(f"data directory {directory} {reason}")
    identity = replace(identity, starts=identity.starts + 1)
    node_metadata.write_identity(connection, identity)  # commits and syncs by itself
    return PersistedState(
        node_id=node_id,
        incarnation=identity.incarnation,
        starts=identity.starts,
        hlc_upper_bound_ms=state.hlc_upper_bound_ms,
        commit_sequence=state.commit_sequence,
        layout=layout,
        empty=state.rows_written == 0,
        metadata=entries,
    )


def check_cluster_version(layout: bytes, directory: Path) -> None:
    """Raise StorageError if this release does not support the version of a directory's layout."""
    reason = SUPPORTED_VERSIONS.find_mismatch(decode_cluster_version(layout), "this node")
    if reason is not None:
        raise StorageError(f"data directory {directory} cannot be used: {reason}")


def find_mismatch(
    stored: Layout, configured: Layout, node_id: str, former_cluster_ids: Collection[int] = ()
) -> str | None:
    """Return the reason why a node must not start on a directory, or None if it may.

    The reason continues a sentence that starts with "data directory <path>".

    Args:
        stored: The layout stored in the directory.
        configured: The initial cluster metadata that the configuration describes.
        node_id: The ID of this node.
        former_cluster_ids: The IDs that the cluster had before unsafe recoveries.
    """
    members = [str(member.node_id) for member in stored.members]
    if node_id not in members:
        return (
            f"belongs to a node that has left its cluster: layout {stored.epoch} has no member "
            f"{node_id!r}. Its data is now on the other members. To join again, start the node "
            "with an empty data directory and --join"
        )
    if configured.name not in ("", stored.name):
        stored_cluster = f"cluster {stored.name!r}" if stored.name else "a cluster without a name"
        return (
            f"belongs to {stored_cluster}, but the configuration has cluster.name = "
            f"{configured.name!r}"
        )
    # The configuration still has the member list with which the cluster was created.
    if configured.cluster_id in (stored.cluster_id, *former_cluster_ids):
        return None
    unknown = [str(m.node_id) for m in configured.members if m.node_id not in members]
    if not unknown:
        return None
    return (
        f"does not match the configuration: {unknown[0]!r} is in the configured member list, but "
        f"the cluster's members are {', '.join(members)}. Editing the list does not add a node; "
        "start new nodes with --join. An existing node does not need the list, because its data "
        "directory stores the members"
    )
