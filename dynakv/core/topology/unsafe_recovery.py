"""Plan an unsafe recovery, which restarts the surviving nodes as a new cluster.

If a majority of the replicas of a shard group or of the meta group is unreachable, the cluster
cannot continue on its own, because those nodes could still be running behind a network partition.
Only an operator can declare them lost. The survivors then get a layout (cluster metadata) with a
new cluster ID, so they reject a lost node if it ever returns.

A leaderless group keeps its surviving replicas. Each of them may have data that the others lack, so
quorum reads need all of them until they have merged each other's data (a transition without
previous replicas; see `core/topology/transition.py`). The group then gains replicas one at a time,
as in any ring change. A group without survivors starts empty on the nodes that the ring selects.

A Raft group continues unchanged if the survivors are a majority and more than two members; its
leader then removes the lost members. Any other Raft group that has lost members is re-bootstrapped
from the logs of one or two survivors. An election between two members needs both votes and is won
by the newer log, so nothing that either of them has is lost. With up to five replicas, such a group
has at most two survivors. A survivor that had lost its Raft state has only old rows and no log, so
it is used only if it is the sole survivor.

Data that only the lost nodes had cannot be recovered. `assess_data_loss` reports how many groups
may be affected.
"""

from collections.abc import Collection, Mapping, Sequence
from enum import Enum

from msgspec import Struct
from msgspec.structs import replace

from dynakv.core.topology import meta_group
from dynakv.core.topology.layout import (
    Keyspace,
    KeyspaceId,
    Layout,
    Leave,
    Mode,
    NodeId,
    ReplicaTransition,
    majority,
)
from dynakv.core.topology.planner import PlanRejected, plan_ring_change
from dynakv.core.topology.transition import begin_change, group_quorums

_Replicas = tuple[NodeId, ...]
# With three or more initial members, a majority could elect a leader without the newest log.
_INITIAL_MEMBERS_MAX = 2


class DataLossLevel(Enum):
    """The extent to which a shard group loses acknowledged writes in an unsafe recovery."""

    NONE = "none"  # Every quorum write reached a surviving replica.
    PARTIAL = "partial"  # Some writes may have been acknowledged only by lost replicas.
    TOTAL = "total"  # No replica has survived.


class DataLossReport(Struct, frozen=True):
    """The number of shard groups of one keyspace at each level of data loss."""

    keyspace: str
    raft: bool
    group_counts: dict[DataLossLevel, int]


class UnsafeRecovery(Struct, frozen=True):
    """The plan for restarting the surviving nodes as a new cluster. Each of them must apply it.

    Invariant: `layout` contains none of the lost nodes.
    """

    old_cluster_id: int  # the cluster ID before the recovery
    old_epoch: int  # the newest known epoch before the recovery
    lost: _Replicas
    layout: Layout
    # the Raft groups to re-bootstrap
    rebootstrapped: dict[KeyspaceId, tuple[int, ...]]


def assess_data_loss(layout: Layout, lost: Collection[NodeId]) -> list[DataLossReport]:
    """Return a report for each keyspace of the data that may be lost with these members."""
    reports = []
    for keyspace in layout.keyspaces:
        in_transition = {transition.group: transition for transition in keyspace.transitions}
        counts = dict.fromkeys(DataLossLevel, 0)
        for group in range(len(keyspace.placement)):
            counts[_loss_level(keyspace, group, in_transition.get(group), lost)] += 1
        raft = keyspace.settings.mode is Mode.RAFT
        reports.append(DataLossReport(keyspace.settings.name, raft, counts))
    return reports


def _loss_level(
    keyspace: Keyspace, group: int, transition: ReplicaTransition | None, lost: Collection[NodeId]
) -> DataLossLevel:
    replicas = keyspace.placement[group]
    lost_count = sum(node in lost for node in replicas)
    if lost_count == len(replicas):
        return DataLossLevel.TOTAL
    complete = lost_count < group_quorums(keyspace, group, transition).w
    # Writes from before the last step are on at least `copies_min` of the previous replicas.
    if transition is not None and transition.previous_replicas:
        copies_min = len(transition.previous_replicas) - transition.previous_read_quorum + 1
        complete = (
            complete and sum(node in lost for node in transition.previous_replicas) < copies_min
        )
    return DataLossLevel.NONE if complete else DataLossLevel.PARTIAL


def plan_unsafe_recovery(
    layout: Layout,
    lost: Sequence[NodeId],
    cluster_id: int,
    meta_id: KeyspaceId,
    without_log: Mapping[tuple[int, int], NodeId] | None = None,
) -> UnsafeRecovery | PlanRejected:
    """Plan how the surviving members continue as a new cluster after a permanent quorum loss.

    A ring change that is in progress is abandoned.

    Args:
        layout: The newest layout that any survivor has.
        lost: The members that the operator has declared permanently lost.
        cluster_id: A new random ID for the recovered cluster.
        meta_id: A new random ID for the Raft group that stores its metadata.
        without_log: For some Raft groups, keyed by (keyspace ID, group), a survivor that has lost
            its Raft log of that group.

    Returns:
        The plan, or `PlanRejected` if `lost` names an unknown node, if no member with data would be
        left, or if no quorum is lost. In the last case the operator can remove the lost members
        from the running cluster.
    """
    current = replace(layout, change=None, staged=())
    planned = plan_ring_change(current, [Leave(node) for node in dict.fromkeys(lost)])
    if isinstance(planned, PlanRejected):
        return planned
    if not any(_has_lost_quorum(keyspace, lost) for keyspace in layout.all_keyspaces):
        return PlanRejected(
            "unsafe recovery is not needed, because every shard group still has a majority of its "
            "replicas. Start the surviving nodes, and remove the lost ones with "
            f"`dynakv-admin remove {lost[0]}` and `dynakv-admin ring apply`. That loses no data."
        )
    target = replace(planned.after, cluster_id=cluster_id)
    target = meta_group.rebootstrap(target, meta_id)
    keyspaces = []
    rebootstrapped: dict[KeyspaceId, tuple[int, ...]] = {}
    for keyspace, planned_keyspace in zip(layout.keyspaces, target.keyspaces, strict=True):
        if keyspace.settings.mode is Mode.RAFT:
            surviving, groups = _recover_raft(keyspace, planned_keyspace, lost, without_log or {})
            rebootstrapped[keyspace.keyspace_id] = groups
        else:
            surviving = _recover_leaderless(keyspace, planned_keyspace, lost, target.epoch)
        keyspaces.append(replace(surviving, epoch=target.epoch, oldest_accepted_epoch=target.epoch))
    recovered = begin_change(replace(target, keyspaces=tuple(keyspaces)), target)
    return UnsafeRecovery(
        layout.cluster_id, layout.epoch, tuple(sorted(set(lost))), recovered, rebootstrapped
    )


def _has_lost_quorum(keyspace: Keyspace, lost: Collection[NodeId]) -> bool:
    """Return True if any group of the keyspace has no majority without the lost nodes."""
    if keyspace.settings.mode is Mode.RAFT:
        in_transition = {transition.group: transition for transition in keyspace.transitions}
        pairs = enumerate(keyspace.placement)
        return not all(
            can_elect(replicas, in_transition.get(group), lost) for group, replicas in pairs
        )
    return any(
        sum(node not in lost for node in replicas) < majority(len(replicas))
        for replicas in keyspace.placement
    )


def _survivors(replicas: _Replicas, lost: Collection[NodeId]) -> _Replicas:
    return tuple(node for node in replicas if node not in lost)


def _recover_leaderless(
    keyspace: Keyspace, planned_keyspace: Keyspace, lost: Collection[NodeId], epoch: int
) -> Keyspace:
    """Return a leaderless keyspace without the lost nodes.

    A shard group keeps its surviving replicas, which must merge each other's data before the group
    gains new ones. A group without survivors gets its planned replicas.
    """
    in_transition = {transition.group for transition in keyspace.transitions}
    placement = [
        _survivors(replicas, lost) or new
        for replicas, new in zip(keyspace.placement, planned_keyspace.placement, strict=True)
    ]
    merging = tuple(
        ReplicaTransition(group, epoch, (), 0)
        for group, replicas_left in enumerate(placement)
        if group in in_transition or replicas_left != keyspace.placement[group]
    )
    return replace(planned_keyspace, placement=tuple(placement), transitions=merging)


def _recover_raft(
    keyspace: Keyspace,
    planned_keyspace: Keyspace,
    lost: Collection[NodeId],
    without_log: Mapping[tuple[int, int], NodeId],
) -> tuple[Keyspace, tuple[int, ...]]:
    """Return a Raft keyspace placed on the survivors, and the groups that must be re-created.

    A re-created group gets a new Raft configuration of at most two survivors, or its planned
    replicas if none survived.
    """
    in_transition = {transition.group: transition for transition in keyspace.transitions}
    placement, initial_members = [], []
    rebootstrapped = []
    previous_initial = keyspace.initial_members or keyspace.placement
    for group, replicas in enumerate(keyspace.placement):
        transition = in_transition.get(group)
        has_majority = can_elect(replicas, transition, lost)
        all_members = (
            replicas if has_majority or transition is None else _with_previous(replicas, transition)
        )
        replicas_left = _survivors(all_members, lost)
        # Two survivors are re-bootstrapped even if they are a majority. Both would be needed for a
        # quorum anyway, and one may not be a voter, because it was down or has been restored.
        if has_majority and (len(replicas_left) > 2 or replicas_left == replicas):
            placement.append(replicas_left)
            initial_members.append(previous_initial[group])
        else:
            stateless = without_log.get((int(keyspace.keyspace_id), group))
            with_log = tuple(node for node in replicas_left if node != stateless)
            replicas_left = (with_log or replicas_left)[
                :_INITIAL_MEMBERS_MAX
            ] or planned_keyspace.placement[group]
            placement.append(replicas_left)
            initial_members.append(replicas_left)
            rebootstrapped.append(group)
    recovered = replace(
        planned_keyspace,
        placement=tuple(placement),
        transitions=(),
        initial_members=tuple(initial_members),
    )
    return recovered, tuple(rebootstrapped)


def can_elect(
    replicas: _Replicas, transition: ReplicaTransition | None, lost: Collection[NodeId]
) -> bool:
    """Return True if a Raft group can elect a leader without the lost nodes.

    While the group's replicas are being changed, the Raft membership may still include previous
    replicas, so the survivors must be a majority both with and without those.
    """
    all_members = replicas if transition is None else _with_previous(replicas, transition)
    return all(
        sum(node not in lost for node in members) >= majority(len(members))
        for members in (replicas, all_members)
    )


def _with_previous(replicas: _Replicas, transition: ReplicaTransition) -> _Replicas:
    """Return a moving shard group's current replicas, plus those before its last change."""
    return tuple(dict.fromkeys((*replicas, *transition.previous_replicas)))
