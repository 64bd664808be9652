"""The rules for the writes that a Raft group accepts when disks are almost full or full.

A follower whose disk is almost full accepts no Raft log entries, and its group continues without
it. If most replicas are short of space or down, that rule would prevent every commit: no leader
could work, and the group could not be moved to a node with free space. In that case the followers
therefore accept all log entries. The leader then limits the clients instead: it accepts only
deletes while the disks are almost full, and no writes when they are full.
"""

from collections.abc import Callable, Mapping
from functools import partial

from msgspec import structs

from dynakv.core.raft.messages import Message
from dynakv.core.statemachine.commands import OperationResult, RaftCommand, only_deletes_or_reads
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.raft import RaftResult
from dynakv.node.multiraft.group import RaftGroup
from dynakv.node.state.context import Context
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.topology import Topology


def quorum_disk_usage(ctx: Context, group: RaftGroup) -> DiskUsage:
    """Return the disk usage of the fullest voter that the group needs for a quorum.

    Voters that are down cannot be part of a quorum, so with some of them down, fewer full disks are
    enough to block commits.
    """
    if ctx.store.disk_usage is DiskUsage.NORMAL and not ctx.peers.any_disk_full():
        return DiskUsage.NORMAL
    voters = group.state.membership.voters
    nodes = [group.nodes.get(member, NodeId("")) for member in voters]
    up = [node for node in nodes if node == ctx.node_id or ctx.peers.is_up(node)]
    usages = sorted(node_disk_usage(ctx, group, node) for node in up or [ctx.node_id])
    return usages[min(len(voters) // 2, len(usages) - 1)]


def node_disk_usage(ctx: Context, group: RaftGroup, node: NodeId) -> DiskUsage:
    """Return how full a node's disk is, for deciding which writes a Raft group accepts.

    The result is always NORMAL for the meta group, which stores the cluster metadata and must stay
    writable.
    """
    if ctx.topology.is_meta(group.id[0]):
        return DiskUsage.NORMAL
    return ctx.store.disk_usage if node == ctx.node_id else ctx.peers[node].disk_usage


def is_disk_full_for(topology: Topology, store: LocalStore, keyspace_id: int) -> bool:
    """Return True if this node's disk is too full to store more Raft data of a keyspace.

    The meta group, which stores the cluster metadata, may always write, because its decisions can
    free disk space.
    """
    return store.disk_usage is not DiskUsage.NORMAL and not topology.is_meta(keyspace_id)


def strip_entries_if_disk_full(ctx: Context, group: RaftGroup, message: Message) -> Message:
    """Return a Raft leader's message, without its log entries if this node's disk is too full.

    The follower still processes the rest of the message, so it does not start an election. The
    entries are kept if the group needs a node that is short of disk space for its quorum.
    """
    full = message.entries and is_disk_full_for(ctx.topology, ctx.store, group.id[0])
    if not full or quorum_disk_usage(ctx, group) is not DiskUsage.NORMAL:
        return message
    return structs.replace(message, entries=())


def propose_all(
    ctx: Context,
    group: RaftGroup,
    commands: Mapping[int, RaftCommand],
    on_outcome: Callable[[int, tuple[OperationResult, ...] | RaftResult], None],
) -> None:
    """Propose one request's commands in order, rejecting those for which the disks are too full.

    `commands` is keyed by each command's position in the request. `on_outcome` is called once per
    command, with its position and its outcome. The outcome of a rejected command is BUSY.
    """
    # The leader's own disk also counts, until the leader has transferred its leadership.
    usage = max(quorum_disk_usage(ctx, group), node_disk_usage(ctx, group, ctx.node_id))
    rejected = () if usage is DiskUsage.NORMAL else _commands_to_reject(commands, usage)
    for position, command in commands.items():
        if position in rejected:
            on_outcome(position, RaftResult.BUSY)
        else:
            group.propose(command, partial(on_outcome, position))


def _commands_to_reject(commands: Mapping[int, RaftCommand], usage: DiskUsage) -> set[int]:
    """Return the positions in `commands` of the commands that must be rejected at this disk usage.

    A command is rejected if the disks are too full for it, or if it shares a record key with an
    earlier rejected command. The second rule keeps the order of writes: the earlier command will be
    retried, and would otherwise overwrite the later one.
    """
    rejected: set[int] = set()
    rejected_keys: set[bytes] = set()  # The keys of the rejected commands.
    for position, command in commands.items():
        command_keys = {operation.key for operation in command.operations}
        accepted = usage.accepts_write(deletes_only=only_deletes_or_reads(command.operations))
        if not (accepted and rejected_keys.isdisjoint(command_keys)):
            rejected.add(position)
            rejected_keys |= command_keys
    return rejected
