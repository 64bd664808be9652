"""The meta group: a small Raft group whose state is the newest layout that was decided.

Up to five members of the cluster are its replicas, spread over zones. To make the layout of epoch
e + 1 its leader runs one batch there, which takes place only if e was the last one decided; so no
epoch ever stands for two layouts, whoever believes to lead. Nobody sees the group as a keyspace: it
has no name that a client could use.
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
EPOCH_KEY: Final = b"epoch"  # of the layout under the other key: what the condition looks at


def rebootstrap(layout: Layout, keyspace_id: KeyspaceId) -> Layout:
    """Return a layout with another meta group, in place of one that is lost for good.

    The old one may have decided some epochs that nobody remembers; they are left out. A change of
    the ring under way goes on, and leaves the new group where it is: with members that stay.
    """
    change, old = layout.change, layout.meta
    epoch = layout.epoch + _REBOOTSTRAP_EPOCH_GAP
    lost = (*layout.lost_meta_groups, (old.keyspace_id, layout.epoch))
    layout = replace(layout, epoch=epoch, lost_meta_groups=lost)
    if change is None:
        return replace(layout, meta=new_meta_group(layout.members, keyspace_id, epoch))
    origins = {member.node_id for member in change.original_members}
    staying = tuple(member for member in change.target_members if member.node_id in origins)
    ways = tuple(way for way in change.destinations if way.keyspace_id != old.keyspace_id)
    layout = replace(layout, change=replace(change, destinations=ways))
    meta = new_meta_group(staying or change.target_members, keyspace_id, epoch)
    return replace(layout, meta=meta)


def conflicts_with(layout: Layout, known: Layout) -> bool:
    """Say whether the makers of a newer layout had forgotten the `known` one, or never heard of it.

    Its meta group is another one then, and none that was lost before it had heard of `known`.
    """
    group = known.meta.keyspace_id
    if layout.meta.keyspace_id == group:
        return False
    return not any(
        lost == group and epoch >= known.epoch for lost, epoch in layout.lost_meta_groups
    )


def replan(meta: Keyspace, members: Sequence[Member], epoch: int) -> Keyspace:
    """Return the meta group as these members shall hold it; itself where nothing changes."""
    nodes = meta_replicas(members, meta.placement[0])
    if nodes == meta.placement[0]:
        return meta
    rq, wq = quorums_of(len(nodes))
    return replace(
        meta, n=len(nodes), read_quorum=rq, write_quorum=wq, placement=(nodes,), epoch=epoch
    )


def commit_operations(layout: Layout, last_epoch: int) -> tuple[Operation, ...]:
    """Return the batch that decides a layout, the last one having `last_epoch` (0: none)."""
    condition = IfValue(b"%d" % last_epoch) if last_epoch else IfAbsent()
    return (
        Put(EPOCH_KEY, b"%d" % layout.epoch, condition=condition),
        Put(LAYOUT_KEY, encode(layout)),
    )
