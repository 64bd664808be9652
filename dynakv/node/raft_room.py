"""What a Raft group may still do where disks are nearly full.

A member whose disk is full takes no entries, and its group goes on without it. Where most members
are full or down, nothing could be committed any more: nobody could lead the group, and no replica
could come to it where there is room. So such a group takes from clients only what its disks take,
at most deletions, and its members take all entries that there are.
"""

from collections.abc import Callable, Mapping
from functools import partial

from msgspec import structs

from dynakv.core.raft.messages import Message
from dynakv.core.statemachine.commands import Command, Result, only_delete
from dynakv.core.store.disk_space import Fullness
from dynakv.core.topology.layout import NodeId
from dynakv.node.context import Context
from dynakv.node.raft_group import Group
from dynakv.node.raft_messages import Verdict


def common_fullness(ctx: Context, group: Group) -> Fullness:
    """Return how full so many of a group's disks are that nothing is committed without them.

    Nodes that are down commit nothing, so with them fewer full disks are that many.
    """
    if not (ctx.fullness or ctx.full_peers):
        return Fullness.ROOMY
    voters = group.state.membership.voters
    nodes = [group.nodes.get(member, NodeId("")) for member in voters]
    up = [node for node in nodes if node == ctx.node_id or ctx.members.up(node)]
    found = sorted(disk_of(ctx, group, node) for node in up or [ctx.node_id])
    return found[min(len(voters) // 2, len(found) - 1)]


def disk_of(ctx: Context, group: Group, node: NodeId) -> Fullness:
    """Return how full a node's disk is for a group; there is always room for the meta group."""
    if ctx.is_meta(group.where[0]):
        return Fullness.ROOMY
    return ctx.fullness if node == ctx.node_id else ctx.full_peers.get(node, Fullness.ROOMY)


def affordable(ctx: Context, group: Group, message: Message) -> Message:
    """Return a leader's message without entries where there is no room for them here.

    So whoever cannot save them still hears its leader.
    """
    full = message.entries and ctx.full_for(group.where[0])
    if not full or common_fullness(ctx, group):
        return message
    return structs.replace(message, entries=())


def propose_all(
    ctx: Context,
    group: Group,
    commands: Mapping[int, Command],
    decided: Callable[[int, tuple[Result, ...] | Verdict], None],
) -> None:
    """Run the commands of one message in their order, but for those that find no room."""
    # Its own disk counts until another one leads.
    full = max(common_fullness(ctx, group), disk_of(ctx, group, ctx.node_id))
    refused = _refused(commands, full) if full else ()
    for entry, command in commands.items():
        if entry in refused:
            decided(entry, Verdict.BUSY)
        else:
            group.propose(command, partial(decided, entry))


def _refused(commands: Mapping[int, Command], full: Fullness) -> set[int]:
    """Return which commands disks so full do not take, and which have to wait for those.

    What was refused is tried again. A later command on one of its keys must not be done by then: it
    would be undone.
    """
    refused: set[int] = set()
    keys: set[bytes] = set()  # of what is refused
    for entry, command in commands.items():
        own = {operation.key for operation in command.operations}
        taken = full.takes(deletions=only_delete(command.operations))
        if not (taken and keys.isdisjoint(own)):
            refused.add(entry)
            keys |= own
    return refused
