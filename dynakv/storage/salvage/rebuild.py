"""Write a new database from the records of another one that may be damaged.

Both a salvage and the restore of a snapshot build their database in this way.
"""

import secrets
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import apsw
from msgspec import Struct

from dynakv import clock, limits
from dynakv.core.store import metadata
from dynakv.core.store.salvage import plan_restore, plan_salvage, stored_groups
from dynakv.core.store.sorted_rows import apply_changes
from dynakv.core.topology.layout import decode as decode_layout
from dynakv.security.durable_files import sync
from dynakv.security.encryption import EncryptionKey
from dynakv.storage import node_metadata
from dynakv.storage.salvage.records import CopiedRecords, copy_records
from dynakv.storage.salvage.state import SalvagedState
from dynakv.storage.sqlite import flush, pages, schema
from dynakv.storage.sqlite.commit_log import Batch


class RebuildResult(Struct, frozen=True):
    """The contents of a rebuilt database."""

    incarnation: int
    rows: int  # rows that were copied, not counting those of the commit log
    damaged_groups: int  # shard groups that may have lost rows in the source
    recovering_groups: int  # shard groups that are marked as recovering


def rebuild(
    path: Path,
    key: EncryptionKey,
    source: apsw.Connection | None,
    state: SalvagedState,
    reason: str,
    on_progress: Callable[[int], None],
    *,
    is_outdated: bool = False,
) -> RebuildResult:
    """Create a complete database with its recovery marks, and sync its content. O(rows).

    Args:
        path: The path of the new database, which must not exist.
        key: The data key of the new database.
        source: The database whose records are copied, or None if it cannot be read.
        state: The identity, the metadata and the logged rows of the new database.
        reason: The reason that the recovery marks give.
        on_progress: Called often with the number of rows copied so far. It may raise to abort.
        is_outdated: The source is a consistent snapshot, but lacks later commits.

    Raises:
        OSError, apsw.Error: The disk failed.
    """
    identity, layout = state.identity, decode_layout(state.identity.layout)
    incarnation, hlc_upper_bound_ms = identity.incarnation, identity.hlc_upper_bound_ms
    has_lost_commits = is_outdated or bool(state.loss)
    if has_lost_commits:
        incarnation = secrets.randbits(64) or 1
        hlc_upper_bound_ms = max(hlc_upper_bound_ms, clock.wall_ms())
    schema.create_database(path, identity.node_id, incarnation, identity.layout, key)
    with closing(pages.connect(path, "write", key)) as target:
        # An unfinished copy is discarded, so it needs no journal and is synced only at the end.
        target.pragma("journal_mode", "OFF")
        target.pragma("synchronous", "OFF")
        target.pragma("cache_size", -(limits.storage.SALVAGE_CACHE_BYTES >> 10))
        owners, copied = stored_groups(layout), CopiedRecords(0, [], [])
        if source is not None:
            copied = copy_records(source, target, () if state.loss else owners, on_progress)
        damaged = list(owners) if state.loss else copied.damaged
        mark = reason[: limits.storage.RECOVERY_REASON_CHARACTERS_MAX]
        entries = dict(state.entries)
        if has_lost_commits:
            present = sorted({*copied.present, *(row_key[:2] for row_key in state.logged_rows)})
            changes = plan_restore(
                present, layout, identity.node_id, entries, mark, damaged=damaged
            )
        else:
            changes = plan_salvage(damaged, layout, identity.node_id, entries, mark)
        apply_changes(entries, changes)
        # With 0 rows written, the node would assume that its Merkle trees are empty.
        rows_written = max(state.rows_written, copied.rows)
        last = Batch(identity.commit_sequence, hlc_upper_bound_ms, rows_written, {}, {})
        for _ in flush.write_to_database(target, state.logged_rows, entries, last):
            pass
        owner = node_metadata.Identity(
            identity.node_id, incarnation, identity.starts, identity.layout
        )
        node_metadata.write_identity(target, owner)
        target.pragma("journal_mode", "WAL")
    sync(path)
    recovering = sum(1 for _ in metadata.group_entries(entries, metadata.RECOVERING))
    return RebuildResult(incarnation, copied.rows, len({owners[g] for g in damaged}), recovering)
