"""Identity."""

import secrets
import sqlite3
from collections.abc import Collection
from pathlib import Path

import msgspec

from dynakv.core.store import metadata
from dynakv.core.store.operations import PersistedState
from dynakv.core.topology.layout import Layout
from dynakv.core.topology.layout import decode as decode_layout
from dynakv.errors import StorageError
from dynakv.storage import schema
from dynakv.storage.directory import Directory
from dynakv.storage.schema import unsigned


def make(directory: Directory, node_id: str, layout: bytes) -> None:
    """Make the database of a new directory, with a new incarnation. Raises StorageError."""
    try:
        # Not 0: that stands for a register nobody wrote, and the incarnation is a writer.
        incarnation = secrets.randbits(64) or 1
        schema.make(directory.unfinished, node_id, incarnation, layout)
        directory.adopt()
    except (OSError, sqlite3.Error) as error:
        raise StorageError(f"database {directory.database} cannot be made: {error}") from error


def start(
    connection: sqlite3.Connection, directory: Path, node_id: str, given: Layout
) -> PersistedState:
    """Count this start durably and return what the directory remembers.

    Raises StorageError where the directory belongs to others, sqlite3.Error where the disk fails.
    """
    found = connection.execute(
        "SELECT node_id, incarnation, starts, layout, commit_sequence, hlc_upper_bound_ms, "
        "rows_written FROM identity, node_state"
    ).fetchone()
    if found is None:
        raise StorageError(f"data directory {directory} is damaged: it does not know its node")
    owner, incarnation, starts, layout, commit_sequence, ceiling_ms, rows_written = found
    remembered = dict(connection.execute("SELECT key, value FROM metadata"))
    layout = remembered.pop(metadata.LAYOUT, layout)
    if owner != node_id:
        raise StorageError(f"data directory {directory} belongs to node {owner!r}, not {node_id!r}")
    try:
        stored = decode_layout(layout)
    except msgspec.DecodeError as error:
        raise StorageError(
            f"data directory {directory} is damaged: its layout does not parse: {error}"
        ) from error
    reason = mistake(stored, given, node_id, metadata.former_clusters(remembered))
    if reason is not None:
        raise StorageError(f"data directory {directory} {reason}")
    connection.execute("UPDATE identity SET starts = starts + 1")  # its own transaction, synced
    return PersistedState(
        node_id=owner,
        incarnation=unsigned(incarnation),
        starts=starts + 1,
        hlc_upper_bound_ms=ceiling_ms,
        commit_sequence=commit_sequence,
        layout=layout,
        empty=rows_written == 0,
        metadata=remembered,
    )


def mistake(
    stored: Layout, given: Layout, node_id: str, former: Collection[int] = ()
) -> str | None:
    """Return why a node must not start on a directory, to stand behind its name; None: it may.

    `stored` is the layout of the directory, `given` that which the configuration would begin with,
    `former` the ids that the cluster had before quorums were lost.
    """
    members = [str(member.node_id) for member in stored.members]
    if node_id not in members:
        return (
            f"is that of a node which has left its cluster: layout {stored.epoch} has no member"
            f" {node_id!r}. What it held is with the others; to join again, begin with an empty"
            " directory and --join"
        )
    if given.name not in ("", stored.name):
        theirs = f"cluster {stored.name!r}" if stored.name else "a cluster without a name"
        return f"belongs to {theirs}, and the configuration says cluster.name = {given.name!r}"
    if given.cluster_id in (stored.cluster_id, *former):  # the very list that it began with
        return None
    strangers = [str(m.node_id) for m in given.members if m.node_id not in members]
    if not strangers:
        return None
    return (
        f"does not fit the configuration: {strangers[0]!r} is in the list of members, and none of"
        f" the cluster, which are {', '.join(members)}. A list adds nobody: new nodes are started"
        " with --join; leave the list out, the directory knows the members"
    )
