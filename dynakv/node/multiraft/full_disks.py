"""The rules for the writes that a Raft group accepts when disks are almost full.

A follower with a full disk accepts no entries, and its group continues without it. If most members
are full or down, that rule would prevent every commit: no leader could work, and the group could
not be moved to a node with free space. In that case the members therefore accept all entries, and
the leader instead accepts from clients only what the disks can take, which is at most deletions.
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
    if not (ctx.store.disk_usage or ctx.peers.any_disk_full()):
        return DiskUsage.NORMAL
    voters = group.state.membership.voters
    nodes = [group.nodes.get(member, NodeId("")) for member in voters]
    up = [node for node in nodes if node == ctx.node_id or ctx.peers.is_up(node)]
    usages = sorted(node_disk_usage(ctx, group, node) for node in up or [ctx.node_id])
    return usages[min(len(voters) // 2, len(usages) - 1)]


def node_disk_usage(ctx: Context, group: RaftGroup, node: NodeId) -> DiskUsage:
    """Return a node's disk usage as it applies to a group. For the meta group it is NORMAL."""
    if ctx.topology.is_meta(group.id[0]):
        return DiskUsage.NORMAL
    return ctx.store.disk_usage if node == ctx.node_id else ctx.peers[node].disk_usage


def is_disk_full_for(topology: Topology, store: LocalStore, keyspace_id: int) -> bool:
    """Return True if this node's disk is too full to store more entries of a keyspace.

    The meta group may always write, because its decisions can free disk space.
    """
    return bool(store.disk_usage) and not topology.is_meta(keyspace_id)


def strip_entries_if_disk_full(ctx: Context, group: RaftGroup, message: Message) -> Message:
    """Return a leader's message, without its entries if this node's disk is too full for them.

    The follower still processes the rest of the message, so it does not start an election. The
    entries are kept if the group cannot form a quorum without full disks.
    """
    full = message.entries and is_disk_full_for(ctx.topology, ctx.store, group.id[0])
    if not full or quorum_disk_usage(ctx, group):
        return message
    return structs.replace(message, entries=())


def propose_all(
    ctx: Context,
    group: RaftGroup,
    commands: Mapping[int, RaftCommand],
    on_outcome: Callable[[int, tuple[OperationResult, ...] | RaftResult], None],
) -> None:
    """Propose the commands of one request in order, rejecting those that full disks cannot take.

    `on_outcome` is called once per command, with the command's key in `commands` and its outcome.
    The outcome of a rejected command is BUSY.
    """
    # The leader's own disk also counts, until the leader has transferred its leadership.
    usage = max(quorum_disk_usage(ctx, group), node_disk_usage(ctx, group, ctx.node_id))
    rejected = _commands_to_reject(commands, usage) if usage else ()
    for entry, command in commands.items():
        if entry in rejected:
            on_outcome(entry, RaftResult.BUSY)
        else:
            group.propose(command, partial(on_outcome, entry))


def _commands_to_reject(commands: Mapping[int, RaftCommand], usage: DiskUsage) -> set[int]:
    """Return the commands that the disks cannot take, and later commands on the same keys.

    A rejected command is retried. If a later command on one of its keys were applied in the
    meantime, the retry would overwrite it.
    """
    rejected: set[int] = set()
    keys: set[bytes] = set()  # The keys of the rejected commands.
    for entry, command in commands.items():
        command_keys = {operation.key for operation in command.operations}
        accepted = usage.accepts_write(deletes_only=only_deletes_or_reads(command.operations))
        if not (accepted and keys.isdisjoint(command_keys)):
            rejected.add(entry)
            keys |= command_keys
    return rejected
