"""The metadata changes that make a salvaged or restored data directory safe to start on.

After corruption, a node copies every row that still verifies into a new database. This is called
*salvage*. The copy may lack rows, so the functions here mark the affected shard groups as
recovering (`RECOVERING` in `metadata.py`). The caller must make these changes durable together with
the copy. The server and the simulator both use this module.

What happens to a damaged group depends on the kind of its rows:

* A leaderless group that the node replicates, or is joining, is marked. It serves no reads until it
  has been repaired from other replicas (`node/repair/recovery.py`). Its Merkle checkpoint is
  deleted. Its GC watermark is reset to 0, because a watermark claims that the replica has every
  live record up to that timestamp. Its GC fence stays, and keeps rejecting old writes.
* A leaderless group that the node is handing off gets the marker `WAS_RECOVERING`, so the handoff
  sends its rows without a GC watermark.
* A Raft group is marked if its data, log, state or sessions are damaged, even if the node is
  leaving the group. The member is not started, and rejoins under a new ID. The meta group is
  treated like any other Raft group.
* Damaged hints and rows of dropped keyspaces change nothing, because no quorum counts them.

If whole commits or the node's own metadata may be lost, the directory is treated like one that was
restored from a snapshot. The caller must then also give it a new incarnation.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import msgpack

from dynakv.core.gc_watermark import GCState
from dynakv.core.statemachine.schema import system_keyspaces
from dynakv.core.store import metadata
from dynakv.core.store.sorted_rows import apply_changes
from dynakv.core.topology.layout import Layout, Mode

GroupId = tuple[int, int]  # A keyspace ID and a shard group.
MetadataChanges = dict[str, bytes | None]  # None deletes an entry.

# The kinds of metadata entry that are out of date in a directory that has lost commits.
_STALE_KINDS: Final = (metadata.MERKLE_CHECKPOINT, metadata.PEER)


def stored_groups(layout: Layout) -> dict[GroupId, GroupId]:
    """Map each (keyspace ID, group) under which rows can be stored to the group that owns them.

    A Raft group owns rows in several system keyspaces. Hints are left out. Takes O(groups).
    """
    owners: dict[GroupId, GroupId] = {}
    for keyspace in layout.all_keyspaces:
        owner = int(keyspace.keyspace_id)
        system = system_keyspaces(owner) if keyspace.settings.mode is Mode.RAFT else ()
        for stored in (owner, *system):
            owners |= {(stored, group): (owner, group) for group in range(len(keyspace.placement))}
    return owners


def plan_salvage(
    damaged: Iterable[GroupId],
    layout: Layout,
    node_id: str,
    entries: Mapping[str, bytes],
    reason: str,
) -> MetadataChanges:
    """Return the metadata changes for a directory that has lost some rows, but no commits.

    Args:
        damaged: The (keyspace ID, group) pairs, as they are stored in the rows, that cannot be
            shown to be complete. Pairs that the node does not need are ignored.
        layout: The node's current layout.
        node_id: The node's ID.
        entries: All metadata entries of the directory.
        reason: The explanation that is stored in each mark.
    """
    owners = stored_groups(layout)
    replicated = metadata.replicated_groups(layout.all_keyspaces, node_id)
    raft = {k.keyspace_id for k in layout.all_keyspaces if k.settings.mode is Mode.RAFT}
    changes: MetadataChanges = {}
    for group_id in sorted({owners[stored] for stored in damaged if stored in owners}):
        former_key = metadata.group_key(metadata.FORMER_GROUP, *group_id)
        if group_id in replicated or (former_key in entries and group_id[0] in raft):
            changes[metadata.group_key(metadata.RECOVERING, *group_id)] = reason.encode()
        elif former_key in entries:
            changes[former_key] = metadata.WAS_RECOVERING
        checkpoint_key = metadata.group_key(metadata.MERKLE_CHECKPOINT, *group_id)
        if checkpoint_key in entries:
            changes[checkpoint_key] = None
        gc_key = metadata.group_key(metadata.GC_STATE, *group_id)
        if gc_key in entries:
            fence = msgpack.decode(entries[gc_key], type=GCState).fence
            changes[gc_key] = msgpack.encode(GCState(fence, 0, 0))
    return changes


def plan_restore(
    present: Iterable[GroupId],
    layout: Layout,
    node_id: str,
    entries: Mapping[str, bytes],
    reason: str,
    *,
    damaged: Iterable[GroupId] = (),
) -> MetadataChanges:
    """Return the metadata changes for a directory that may have lost recent commits.

    All groups of the node must recover. Those that are not `damaged` keep their GC watermarks,
    which still describe their rows.

    Args:
        present: The (keyspace ID, group) pairs that may have rows in the directory. Those that
            `layout` does not place on the node are marked for handoff. Otherwise their rows would
            never be removed, and deleted values could come back if such a group returned.
        layout: The newest layout that the node is known to have had.
        node_id: The node's ID.
        entries: The metadata entries of the directory that passed verification.
        reason: The explanation that is stored in each mark.
        damaged: The pairs that may also have lost older rows, as in `plan_salvage`. If any row or
            metadata entry may be lost, pass `stored_groups(layout)`.
    """
    changes: MetadataChanges = {key: None for key in entries if key.split("/")[0] in _STALE_KINDS}
    changes |= metadata.entries_for_restore(layout, node_id, reason)
    owners = stored_groups(layout)
    replicated = metadata.replicated_groups(layout.all_keyspaces, node_id)
    for stored in present:
        if stored in owners and owners[stored] not in replicated:
            key = metadata.group_key(metadata.FORMER_GROUP, *owners[stored])
            changes[key] = metadata.WAS_RECOVERING
    restored = dict(entries)
    apply_changes(restored, changes)
    return changes | plan_salvage(damaged, layout, node_id, restored, reason)
