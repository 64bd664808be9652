"""The meta group, which is a small Raft group that stores the latest committed layout.

The layout is the cluster's members, keyspaces and replica placement, and its epoch is its version
number. The group's replicas are up to five cluster members, spread over the zones. To commit the
next layout, the leader runs a compare-and-set on the last committed epoch. Two different layouts
can therefore never have the same epoch, even if two nodes both act as the leader.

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
    """Return a layout with a new metadata Raft group, after the old one lost its quorum.

    The old group may have committed layout versions (epochs) that no surviving node knows, so the
    epoch jumps far ahead. A ring change that is in progress continues. The new group is placed on
    members that stay in the cluster, so the ring change does not have to move it.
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
    """Return True if the newer cluster metadata `layout` was not derived from `known`.

    This happens when nodes replaced the metadata Raft group (see `rebootstrap`) although they had
    lost `known` or had never received it. `layout` then has a different metadata group, and does
    not record that it replaced the group of `known` at that version or a later one.
    """
    group = known.meta.keyspace_id
    if layout.meta.keyspace_id == group:
        return False
    return not any(
        lost == group and epoch >= known.epoch for lost, epoch in layout.lost_meta_groups
    )


def replan(meta: Keyspace, members: Sequence[Member], epoch: int) -> Keyspace:
    """Return the metadata Raft group placed on these members, or `meta` if nothing changes."""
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
    """Return the Raft operations that store new cluster metadata with a compare-and-set.

    They succeed only if the stored version is `last_epoch`, which is 0 if nothing is stored yet.
    """
    condition = IfValue(b"%d" % last_epoch) if last_epoch else IfAbsent()
    return (
        Put(EPOCH_KEY, b"%d" % layout.epoch, condition=condition),
        Put(LAYOUT_KEY, encode(layout)),
    )
