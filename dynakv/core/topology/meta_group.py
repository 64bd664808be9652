"""The meta group: a small Raft group whose state is the newest layout that was decided.

Up to five members of the cluster are its replicas, spread over zones. To make the layout of epoch
e + 1 its leader runs one batch there, which takes place only if e was the last one decided; so no
epoch ever stands for two layouts, whoever believes to lead. Nobody sees the group as a keyspace: it
has no name that a client could use.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from msgspec import UNSET, msgpack
from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.core.statemachine.commands import IfAbsent, IfValue, Operation, Put
from dynakv.core.topology.layout import (
    Keyspace,
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Member,
    Mode,
    NodeId,
    encode,
    quorums_of,
)

NAME: Final = "(meta)"  # for operators; no keyspace can be called so
LAYOUT_KEY: Final = b"layout"
_REBOOTSTRAP_EPOCH_GAP: Final = 1_000_000
EPOCH_KEY: Final = b"epoch"  # of the layout under the other key: what the condition looks at


def with_meta(layout: Layout) -> Layout:
    """Return a first layout with a meta group; all members derive the same one."""
    identity = b"meta\0" + msgpack.encode((layout.cluster_id, layout.members))
    return _with_new_group(layout, KeyspaceId(xxh3_64_intdigest(identity)), layout.members)


def rebootstrap(layout: Layout, keyspace_id: KeyspaceId) -> Layout:
    """Return a layout with another meta group, in place of one that is lost for good.

    The old one may have decided some epochs that nobody remembers; they are left out. A change of
    the ring under way goes on, and leaves the new group where it is: with members that stay.
    """
    change, old = layout.change, layout.meta
    lost = layout.lost_meta_groups
    # An older version may have made a group anew before, and does not say so.
    if old is not None and (lost is not UNSET or layout.epoch < _REBOOTSTRAP_EPOCH_GAP):
        before = () if lost is UNSET else lost
        layout = replace(layout, lost_meta_groups=(*before, (old.keyspace_id, layout.epoch)))
    layout = replace(layout, epoch=layout.epoch + _REBOOTSTRAP_EPOCH_GAP)
    if change is None or old is None:
        return _with_new_group(layout, keyspace_id, layout.members)
    origins = {member.node_id for member in change.original_members}
    staying = tuple(member for member in change.target_members if member.node_id in origins)
    ways = tuple(way for way in change.destinations if way.keyspace_id != old.keyspace_id)
    layout = replace(layout, change=replace(change, destinations=ways))
    return _with_new_group(layout, keyspace_id, staying or change.target_members)


def conflicts_with(layout: Layout, known: Layout) -> bool:
    """Say whether the makers of a newer layout had forgotten the `known` one, or never heard of it.

    Its meta group is another one then, and none that was lost before it had heard of `known`.
    Layouts of older versions do not say.
    """
    if layout.meta is None or known.meta is None or layout.lost_meta_groups is UNSET:
        return False
    group = known.meta.keyspace_id
    if layout.meta.keyspace_id == group:
        return False
    return not any(
        lost == group and epoch >= known.epoch for lost, epoch in layout.lost_meta_groups
    )


def _with_new_group(layout: Layout, keyspace_id: KeyspaceId, members: Sequence[Member]) -> Layout:
    nodes = choose_replicas(members)
    settings = KeyspaceSettings(NAME, Mode.RAFT, limits.topology.META_REPLICAS_MAX, groups=1)
    rq, wq = quorums_of(len(nodes))
    meta = Keyspace(
        keyspace_id,
        settings,
        len(nodes),
        rq,
        wq,
        (nodes,),
        layout.epoch,
        layout.epoch,
    )
    return replace(layout, meta=meta)


def replan(meta: Keyspace, members: Sequence[Member], epoch: int) -> Keyspace:
    """Return the meta group as these members shall hold it; itself where nothing changes."""
    nodes = choose_replicas(members, meta.placement[0])
    if nodes == meta.placement[0]:
        return meta
    rq, wq = quorums_of(len(nodes))
    return replace(
        meta, n=len(nodes), read_quorum=rq, write_quorum=wq, placement=(nodes,), epoch=epoch
    )


def choose_replicas(
    members: Sequence[Member], present: Sequence[NodeId] = ()
) -> tuple[NodeId, ...]:
    """Return who shall decide, sorted: an odd number of members, as few changed as zones allow."""
    free = [member for member in members if member.weight] or list(members)
    count = min(limits.topology.META_REPLICAS_MAX, len(free))
    count -= 1 - count % 2
    chosen: list[NodeId] = []
    zones: Counter[str] = Counter()
    for _ in range(count):
        best = min(free, key=lambda m: (zones[m.zone], m.node_id not in present, m.node_id))
        free.remove(best)
        zones[best.zone] += 1
        chosen.append(best.node_id)
    return tuple(sorted(chosen))


def commit_operations(layout: Layout, last_epoch: int) -> tuple[Operation, ...]:
    """Return the batch that decides a layout, the last one having `last_epoch` (0: none)."""
    condition = IfValue(b"%d" % last_epoch) if last_epoch else IfAbsent()
    return (
        Put(EPOCH_KEY, b"%d" % layout.epoch, condition=condition),
        Put(LAYOUT_KEY, encode(layout)),
    )
