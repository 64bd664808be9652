"""Queries about the state of Raft groups, for faults, workloads and checkers.

Most of them concern the meta group, the Raft group that replicates the cluster's metadata. A Raft
group cannot recover once a majority of its members have lost their state. The simulator therefore
lets only one member at a time lose its state (`sim/faults/data_loss.py`), and counts a disk with
undetected corruption as lost.
"""

from collections.abc import Sequence

from dynakv.core.statemachine.schema import system_keyspaces
from dynakv.core.store.metadata import RAFT_PEER
from dynakv.core.topology.layout import Keyspace, Layout
from dynakv.node.multiraft.group import RaftGroup
from dynakv.sim.env.process import Process


def is_full_member(process: Process, keyspace_id: int, processes: Sequence[Process]) -> bool:
    """Return true if a node is an established voter in all of its Raft groups.

    The node must have loaded all of its groups of the given keyspace, and none of its groups may be
    in the middle of a membership change. All peers must also know the ID of its data directory, so
    that they would notice if the directory were wiped.
    """
    if process.node is None or process.disk.corrupt_rows:
        return False
    ctx, host = process.node.context, process.node.raft.host
    if keyspace_id not in ctx.topology.by_id:
        return False  # Its layout does not have the current meta group yet.
    loaded = sum(group_id[0] == keyspace_id for group_id in host.groups)
    if host.stopped or loaded < len(ctx.topology.by_id[keyspace_id].raft_groups):
        return False
    others = [other for other in processes if other is not process]
    epoch = process.node.layout.epoch
    if any(other.node is not None and other.node.layout.epoch > epoch for other in others):
        return False  # its layout is outdated, so it may not know all of its groups yet
    return all(_knows_incarnation(process, other) for other in others) and all(
        group.raft.member.id in group.state.membership.voters
        and not group.state.membership.joint
        and not group.state.membership.learners
        for group in host.groups.values()
    )


def _knows_incarnation(process: Process, other: Process) -> bool:
    """Return true if `other` knows the ID of the data directory of `process`.

    This ID, the incarnation, must be known in every Raft group that the two nodes share.
    """
    if process.node is None or other.node is None:
        return False
    for group_id, group in process.node.raft.host.groups.items():
        theirs = other.node.raft.host.groups.get(group_id)
        if theirs is not None:
            entry = other.disk.metadata.get(f"{RAFT_PEER}/{group_id[0]:016x}/{process.name}", b"")
            bound = theirs.incarnations.get(group.raft.member.id, int.from_bytes(entry, "big"))
            if bound != process.disk.incarnation:
                return False
    return True


_MEMBERS_TO_LOSE_ONE_MIN = 3  # a smaller group has no majority after it loses one member


def find_meta_leader(processes: Sequence[Process]) -> Process:
    """Return the leader of the Raft group that replicates the cluster's metadata.

    Of several leaders, return the one with the highest term. If there is none, return the first
    process.
    """
    leaders_by_term = {}
    for process in processes:
        group = _member(process)
        if group is not None and group.is_leader:
            leaders_by_term[group.raft.member.term] = process
    return leaders_by_term[max(leaders_by_term)] if leaders_by_term else processes[0]


def meta_group_can_lose_member(processes: Sequence[Process]) -> bool:
    """Return true if the Raft group for cluster metadata would survive one wiped member."""
    metas = [_meta_of(process.node.layout) for process in processes if process.node is not None]
    return not metas or can_lose_member(processes, metas[0])


def can_lose_member(processes: Sequence[Process], keyspace: Keyspace) -> bool:
    """Return true if every group of a Raft keyspace would survive one member without state."""
    return min(map(len, keyspace.placement)) >= _MEMBERS_TO_LOSE_ONE_MIN and all(
        is_full_member(process, int(keyspace.keyspace_id), processes) for process in processes
    )


def ids_with_rows(layout: Layout) -> dict[int, None]:
    """Return the IDs of all keyspaces that may have rows on disk, except the hint keyspaces."""
    ids = dict.fromkeys(int(keyspace.keyspace_id) for keyspace in layout.all_keyspaces)
    return ids | dict.fromkeys(system_keyspaces(int(_meta_of(layout).keyspace_id)))


def _member(process: Process) -> RaftGroup | None:
    if process.node is None:
        return None
    meta = _meta_of(process.node.layout)
    return process.node.raft.host.groups.get((int(meta.keyspace_id), 0))


def _meta_of(layout: Layout) -> Keyspace:
    assert layout.meta is not None, "every simulated cluster has a meta group"
    return layout.meta
