"""Bounds what is kept of the Raft logs of a node: of each by itself, and of all together.

Old entries serve followers that lag: who lacks what is gone is sent the whole state. So where the
logs are too large together, only the largest shrink, and a quarter of all room is for entries that
a follower that is up still lacks.

What a Raft group may still do where disks are nearly full.

A member whose disk is full takes no entries, and its group goes on without it. Where most members
are full or down, nothing could be committed any more: nobody could lead the group, and no replica
could come to it where there is room. So such a group takes from clients only what its disks take,
at most deletions, and its members take all entries that there are.

When the groups that a node leads send what they were asked: together, in waves.

What an entry or a round of reads costs is mostly what its messages and its share of a transaction
cost, and those are shared by all groups of a turn. Groups that each went on as soon as their own
last entry was decided would be out of step, and every frame and every fsync would serve one or two
of them. So commands, and reads likewise, wait while others of any group led here are undecided, and
leave at the same moment: group commit over all groups, as clients' requests leave the door
(`server/batching.py`).

One group must not hold up the others for long: what takes twice as long as waves took of late is
not waited for any more. With a shorter wait the waves of a busy machine would fall apart, which
makes it busier.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from msgspec import structs

from dynakv import limits
from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import Message
from dynakv.core.raft.tracker import ProgressState
from dynakv.core.statemachine.commands import OperationResult, RaftCommand, only_deletes_or_reads
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.raft import RaftResult
from dynakv.node.multiraft.group import Group, Where
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.runtime import Runtime
from dynakv.node.state.topology import Topology


def fair_share(sizes: Sequence[int], together_max: int) -> int:
    """Return how large each may be so that all fit; who needs less leaves room to the others."""
    rest = together_max
    for place, size in enumerate(sorted(sizes)):
        share = rest // (len(sizes) - place)
        if size > share:
            return share
        rest -= size
    return together_max


class RaftLogs:
    """Compacts the logs of all groups of a node."""

    def __init__(self, ctx: Context, groups: Mapping[Where, Group]) -> None:
        """Look after `groups`, which others change."""
        self._ctx = ctx
        self._groups = groups
        # Bytes that each log may have because of the others: of any entries, of lacked ones.
        self._kept_max = self._lacked_max = limits.raft.ALL_LOGS_BYTES_MAX

    def weigh(self) -> list[Where]:
        """Compare all logs; compact and return those that are too large, also of idle groups."""
        sizes = [group.raft.member.log.bytes for group in self._groups.values()]
        self._kept_max = fair_share(sizes, limits.raft.ALL_LOGS_BYTES_MAX * 3 // 4)
        self._lacked_max = fair_share(sizes, limits.raft.ALL_LOGS_BYTES_MAX)
        large = [w for w, g in self._groups.items() if g.raft.member.log.bytes > self._kept_max]
        for where in large:
            self.compact(self._groups[where])
        return large

    def compact(self, group: Group) -> None:
        """Forget old entries, a few at a time; who lags further behind gets a snapshot."""
        log, config = group.raft.member.log, self._ctx.config
        bytes_max = config.raft_log_bytes_max
        end = log.compaction_index_for_size(min(bytes_max * 3 // 4, self._kept_max))
        if log.applied - log.offset > config.raft_log_entries_max:
            end = max(end, log.applied - config.raft_log_entries_kept)
        if end == log.offset:
            return
        end = max(
            min([end, *self._held(group)]),
            log.compaction_index_for_size(min(bytes_max, self._lacked_max)),
            log.applied - config.raft_log_entries_max,
        )
        # A snapshot under way goes on where the kept log begins.
        end = min([end, *(offer.index for offer in group.offers.values())])
        group.raft.compact(min(end, group.state.offset + limits.raft.COMPACTED_ENTRIES_MAX))

    def _held(self, group: Group) -> list[int]:
        """Return up to where each follower has the log that is up and needs no snapshot."""
        member = group.raft.member
        if member.role is not Role.LEADER:
            return []
        return [
            progress.assumed_match
            for peer, progress in member.tracker.progress.items()
            if progress.state is not ProgressState.SNAPSHOT
            and self._ctx.peers.is_up(group.nodes.get(peer, ""))
        ]


def common_fullness(ctx: Context, group: Group) -> DiskUsage:
    """Return how full so many of a group's disks are that nothing is committed without them.

    Nodes that are down commit nothing, so with them fewer full disks are that many.
    """
    if not (ctx.store.disk_usage or ctx.peers.any_disk_full()):
        return DiskUsage.NORMAL
    voters = group.state.membership.voters
    nodes = [group.nodes.get(member, NodeId("")) for member in voters]
    up = [node for node in nodes if node == ctx.node_id or ctx.peers.is_up(node)]
    found = sorted(disk_of(ctx, group, node) for node in up or [ctx.node_id])
    return found[min(len(voters) // 2, len(found) - 1)]


def disk_of(ctx: Context, group: Group, node: NodeId) -> DiskUsage:
    """Return how full a node's disk is for a group; there is always room for the meta group."""
    if ctx.topology.is_meta(group.where[0]):
        return DiskUsage.NORMAL
    return ctx.store.disk_usage if node == ctx.node_id else ctx.peers[node].disk_usage


def is_disk_full_for(topology: Topology, store: LocalStore, keyspace_id: int) -> bool:
    """Return whether this node's disk is too full to store more entries of a keyspace.

    The meta group may always write, because its decisions can free disk space.
    """
    return bool(store.disk_usage) and not topology.is_meta(keyspace_id)


def affordable(ctx: Context, group: Group, message: Message) -> Message:
    """Return a leader's message without entries where there is no room for them here.

    So whoever cannot save them still hears its leader.
    """
    full = message.entries and is_disk_full_for(ctx.topology, ctx.store, group.where[0])
    if not full or common_fullness(ctx, group):
        return message
    return structs.replace(message, entries=())


def propose_all(
    ctx: Context,
    group: Group,
    commands: Mapping[int, RaftCommand],
    decided: Callable[[int, tuple[OperationResult, ...] | RaftResult], None],
) -> None:
    """Run the commands of one message in their order, but for those that find no room."""
    # Its own disk counts until another one leads.
    full = max(common_fullness(ctx, group), disk_of(ctx, group, ctx.node_id))
    refused = _refused(commands, full) if full else ()
    for entry, command in commands.items():
        if entry in refused:
            decided(entry, RaftResult.BUSY)
        else:
            group.propose(command, partial(decided, entry))


def _refused(commands: Mapping[int, RaftCommand], full: DiskUsage) -> set[int]:
    """Return which commands disks so full do not take, and which have to wait for those.

    What was refused is tried again. A later command on one of its keys must not be done by then: it
    would be undone.
    """
    refused: set[int] = set()
    keys: set[bytes] = set()  # of what is refused
    for entry, command in commands.items():
        own = {operation.key for operation in command.operations}
        taken = full.accepts_write(deletes_only=only_deletes_or_reads(command.operations))
        if not (taken and keys.isdisjoint(own)):
            refused.add(entry)
            keys |= own
    return refused


class RaftWaves:
    """Either the commands or the reads of all groups."""

    __slots__ = (
        "_began_ms",
        "_config",
        "_groups",
        "_left",
        "_runtime",
        "_typical_ms",
        "_under_way",
        "_until_ms",
        "_waiting",
        "open",
    )

    def __init__(
        self,
        runtime: Runtime,
        config: NodeConfig,
        groups: Mapping[Where, Group],
        under_way: Callable[[Group], bool],
    ) -> None:
        """Begin with nothing under way; `under_way` says it of one group."""
        self._runtime = runtime
        self._config = config
        self._groups = groups
        self._under_way = under_way
        self._left: dict[Where, None] = {}  # groups whose part of the last wave is undecided
        self._waiting: dict[Where, None] = {}
        self._began_ms = 0  # when the last wave left, ...
        self._until_ms = 0  # ... until when it is waited for, ...
        self._typical_ms = 0  # ... and how long waves took of late
        self.open = True  # for this turn

    def begin(self) -> dict[Where, None]:
        """Begin a turn; return the groups that waited for it to be open."""
        groups = self._groups
        if self._left:
            self._left = {
                where: None
                for where in self._left
                if where in groups and self._under_way(groups[where])
            }
            if not self._left:
                took_ms = self._runtime.now.mono_ms - self._began_ms
                self._typical_ms = (3 * self._typical_ms + took_ms) // 4
        self.open = not self._left or self._runtime.now.mono_ms >= self._until_ms
        if not self.open or not self._waiting:
            return {}
        waiting, self._waiting = self._waiting, {}
        return {where: None for where in waiting if where in groups}

    def wait(self, where: Where) -> None:
        """Let a group wait for the next wave."""
        self._waiting[where] = None

    def leave(self, where: Where) -> None:
        """Take note that a group takes part in this turn's wave."""
        now_ms = self._runtime.now.mono_ms
        if not self._left or now_ms >= self._until_ms:
            self._left = {}
            tick_ms = self._config.raft_tick_ms
            hold_ms = min(
                max(2 * self._typical_ms, tick_ms), limits.raft.PROPOSAL_HOLD_TICKS_MAX * tick_ms
            )
            self._began_ms, self._until_ms = now_ms, now_ms + hold_ms
            self._runtime.call_at(self._until_ms, _nothing)
        self._left[where] = None


def _nothing() -> None:
    """Let there be a turn: its end does the rest."""
