"""The meta group, which is a small Raft group that stores the latest committed layout.

Its replicas are up to five cluster members, spread over the zones. To commit the layout of epoch e
+ 1, the leader runs one conditional batch that succeeds only if e is the last committed epoch. Two
different layouts can therefore never have the same epoch, even if two nodes both act as the leader.

The group is represented as a `Keyspace`, but clients cannot access it, because its name is not a
valid keyspace name. `node/topology/meta_group.py` runs it.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from dynakv.core.statemachine.commands import IfAbsent, IfValue, Operation, Put
from dynakv.core.topology.layout import (
    Keyspace,
    KeyspaceId,
    Layout,
    Member,
    encode,
    meta_replicas,
    new_meta_group,
    quorums_of,
)

LAYOUT_KEY: Final = b"layout"
_REBOOTSTRAP_EPOCH_GAP: Final = 1_000_000
EPOCH_KEY: Final = b"epoch"  # the epoch of the stored layout, which each commit compares and sets


def rebootstrap(layout: Layout, keyspace_id: KeyspaceId) -> Layout:
    """Return a layout with a new meta group, to replace one that has permanently lost its quorum.

    The old group may have committed epochs that no surviving node knows, so the epoch jumps far
    ahead. A ring change that is in progress continues. The new group is placed on members that
    stay, so that change does not move it.
    """
    change, old = layout.change, layout.meta
    epoch = layout.epoch + _REBOOTSTRAP_EPOCH_GAP
    lost = (*layout.lost_meta_groups, (old.keyspace_id, layout.epoch))
    layout = replace(layout, epoch=epoch, lost_meta_groups=lost)
    if change is None:
        return replace(layout, meta=new_meta_group(layout.members, keyspace_id, epoch))
    original_ids = {member.node_id for member in change.original_members}
    staying = tuple(member for member in change.target_members if member.node_id in original_ids)
    destinations = tuple(
        destination
        for destination in change.destinations
        if destination.keyspace_id != old.keyspace_id
    )
    layout = replace(layout, change=replace(change, destinations=destinations))
    meta = new_meta_group(staying or change.target_members, keyspace_id, epoch)
    return replace(layout, meta=meta)


def conflicts_with(layout: Layout, known: Layout) -> bool:
    """Return True if the newer `layout` does not descend from the `known` one.

    This happens when the meta group was re-bootstrapped by nodes that had lost `known` or had never
    received it. `layout` then has a different meta group, and does not list the group of `known` as
    having been replaced at that epoch or later.
    """
    group = known.meta.keyspace_id
    if layout.meta.keyspace_id == group:
        return False
    return not any(
        lost == group and epoch >= known.epoch for lost, epoch in layout.lost_meta_groups
    )


def replan(meta: Keyspace, members: Sequence[Member], epoch: int) -> Keyspace:
    """Return the meta group placed on these members, or the same object if nothing changes."""
    nodes = meta_replicas(members, meta.placement[0])
    if nodes == meta.placement[0]:
        return meta
    read_quorum, write_quorum = quorums_of(len(nodes))
    return replace(
        meta,
        n=len(nodes),
        read_quorum=read_quorum,
        write_quorum=write_quorum,
        placement=(nodes,),
        epoch=epoch,
    )


def commit_operations(layout: Layout, last_epoch: int) -> tuple[Operation, ...]:
    """Return the Raft batch that commits `layout` if the last committed epoch is `last_epoch`.

    `last_epoch` is 0 if the meta group has not committed a layout yet.
    """
    condition = IfValue(b"%d" % last_epoch) if last_epoch else IfAbsent()
    return (
        Put(EPOCH_KEY, b"%d" % layout.epoch, condition=condition),
        Put(LAYOUT_KEY, encode(layout)),
    )
