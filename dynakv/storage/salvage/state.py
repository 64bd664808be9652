"""Salvage a node's identity, its metadata and its commit log, and check that they are complete.

The database, the commit log and the corruption report each have a copy of the node's identity. Any
one of them is enough to rebuild the node. The node has lost no commit and no metadata only if all
of its own state verifies, and the copies agree on how far the commits go.
"""

from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import TypeVar

import apsw
from msgspec import Struct
from msgspec.structs import replace

from dynakv.core.record import Record, RowKey
from dynakv.core.store.metadata import LAYOUT
from dynakv.core.topology.layout import decode as decode_layout
from dynakv.errors import CorruptionError, OperatorNeededError, StorageError
from dynakv.security.encryption import EncryptionKey
from dynakv.storage import node_metadata
from dynakv.storage.salvage.report import CorruptionReport, NodeIdentity, read_report
from dynakv.storage.salvage.source import DAMAGE_ERRORS, connect_unchanged
from dynakv.storage.sqlite import commit_log, flush
from dynakv.storage.sqlite.commit_log import Batch, LogIdentity
from dynakv.storage.sqlite.directory import COMMIT_LOG, DATABASE
from dynakv.storage.sqlite.wal_check import check_wal

T = TypeVar("T")


class SalvagedState(Struct, frozen=True):
    """Everything that can be salvaged from a data directory, apart from the database's records."""

    identity: NodeIdentity
    rows_written: int
    entries: dict[str, bytes]  # the metadata, without the layout
    logged_rows: dict[RowKey, Record | None]  # newer than the database's; None is a deletion
    # The first reason why commits or metadata may be lost, or "" if they are complete.
    loss: str


def read_state(path: Path, source: apsw.Connection | None, key: EncryptionKey) -> SalvagedState:
    """Read the state of a damaged data directory. Memory is bounded by the size of the commit log.

    Args:
        path: The data directory.
        source: A connection to its database, or None if no part of the database can be read.
        key: The directory's data key.

    Raises:
        OperatorNeededError: No copy of the node's identity is intact.
        StorageError: The files belong to different nodes or clusters, or the disk failed.
        OSError, apsw.Error: The disk failed.
    """
    losses: list[str] = []

    def read(reader: Callable[[apsw.Connection], T]) -> T | None:
        if source is None:
            losses.append(f"database {path / DATABASE} is missing or has no readable page")
            return None
        try:
            return reader(source)
        except CorruptionError as error:
            losses.append(str(error))
        except DAMAGE_ERRORS:
            losses.append(f"database {path / DATABASE} has a damaged page of the node's metadata")
        return None

    stored = read(node_metadata.read_identity)
    flushed = read(node_metadata.read_node_state) or node_metadata.NodeState()
    entries, damage = read(node_metadata.read_intact_metadata) or ({}, None)
    if damage is not None:
        losses.append(str(damage))
    read(lambda _: check_wal(path / DATABASE))
    read(lambda connection: flush.read_unflushed_batches(connection, path, key))

    copies: list[NodeIdentity] = []
    if stored is not None:
        copies.append(_identity_at(stored, flushed, stored.current_layout(entries)))
    logged, batches = _read_intact_log(path, key)
    if logged is not None:
        copies.append(_identity_at(logged, batches[-1] if batches else flushed, logged.layout))
    if stored is not None and logged is not None and logged.starts < stored.starts:
        batches = []  # the log is older than the database
    batches = [batch for batch in batches if batch.sequence > flushed.commit_sequence]
    logged_rows, changes = commit_log.merge_batches(batches)
    merged = {**entries, **changes}
    entries = {
        name: value for name, value in merged.items() if value is not None and name != LAYOUT
    }
    identity = _combine(path, read_report(path, key), copies, losses)
    rows_written = (batches[-1] if batches else flushed).rows_written
    return SalvagedState(identity, rows_written, entries, logged_rows, losses[0] if losses else "")


def _identity_at(
    owner: node_metadata.Identity | LogIdentity,
    commit: node_metadata.NodeState | Batch,
    layout: bytes,
) -> NodeIdentity:
    sequence = commit.sequence if isinstance(commit, Batch) else commit.commit_sequence
    return NodeIdentity(
        owner.node_id, owner.incarnation, owner.starts, sequence, commit.hlc_upper_bound_ms, layout
    )


def _read_intact_log(path: Path, key: EncryptionKey) -> tuple[LogIdentity | None, list[Batch]]:
    """Return the identity in the commit log, and its batches up to the first damaged one."""
    log, identity, batches = path / COMMIT_LOG, None, []
    if log.exists():
        with (
            suppress(CorruptionError, *DAMAGE_ERRORS),
            closing(connect_unchanged(log, key)) as source,
        ):
            identity = commit_log.read_identity(source, log)
            for batch in commit_log.read_batches(source, log, identity.incarnation):
                batches.append(batch)  # noqa: PERF402 - an exception must keep the earlier batches
    return identity, batches


def _combine(
    path: Path, report: CorruptionReport | None, copies: list[NodeIdentity], losses: list[str]
) -> NodeIdentity:
    """Combine the copies of the identity with the corruption report. May append to `losses`."""
    known = copies if report is None else [*copies, report.identity]
    if not known:
        raise OperatorNeededError(
            f"data directory {path} cannot be salvaged, because no file in it says which node owns "
            f"it ({losses[0]}). Restore a snapshot, or start the node on an empty directory"
        )
    owners = sorted(
        {f"{c.node_id!r} of cluster {decode_layout(c.layout).cluster_id:016x}" for c in known}
    )
    if len(owners) > 1:
        raise StorageError(
            f"data directory {path} has files of different nodes: {' and '.join(owners)}. Put the "
            "node's own files back"
        )
    if len({copy.incarnation for copy in known}) > 1:
        losses.append(f"the files in {path} belong to different incarnations of the node")
    reached = max([copy.commit_sequence for copy in copies], default=0)
    if report is not None and reached < report.identity.commit_sequence:
        losses.append(
            f"the node had reached commit {report.identity.commit_sequence}, but its files end at "
            f"commit {reached}"
        )
    # The report may have a layout that was not durable yet. If the metadata is complete, it belongs
    # to the durable layout, so the report's layout is used only after a loss.
    layouts = [copy.layout for copy in (known if losses else copies)]
    return replace(
        known[0],
        starts=max(copy.starts for copy in known),
        commit_sequence=max(copy.commit_sequence for copy in known),
        hlc_upper_bound_ms=max(copy.hlc_upper_bound_ms for copy in known),
        layout=max(layouts, key=lambda layout: decode_layout(layout).epoch),
    )
