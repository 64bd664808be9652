"""Resource control for the Raft groups of a node: log size, disk space and batching.

* `LogCompaction` limits the size of each Raft log, and of all logs together.
* `quorum_disk_usage` and the functions after it decide what a group accepts when disks fill up.
* `ProposalBatcher` makes all groups submit their commands and reads at the same time.

A follower with a full disk accepts no entries, and its group continues without it. If most members
are full or down, that rule would prevent every commit: no leader could work, and the group could
not be moved to a node with free space. In that case the members therefore accept all entries, and
the leader instead accepts from clients only what the disks can take, which is at most deletions.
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
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.runtime import Runtime
from dynakv.node.state.topology import Topology


def fair_share(sizes: Sequence[int], total_max: int) -> int:
    """Return the largest cap on each size for which the capped sizes fit in `total_max`.

    This is max-min fairness: the space that small items do not use goes to the larger ones.
    """
    remaining = total_max
    for position, size in enumerate(sorted(sizes)):
        share = remaining // (len(sizes) - position)
        if size > share:
            return share
        remaining -= size
    return total_max


class LogCompaction:
    """Compacts the Raft logs of all groups on a node, to limit each log and their total size.

    Old entries are kept for lagging followers, because a follower that needs a compacted entry must
    be sent a whole snapshot. If the logs together are too large, only the largest ones shrink. A
    quarter of the total budget is reserved for entries that a reachable follower still needs.
    """

    def __init__(self, ctx: Context, groups: Mapping[GroupId, RaftGroup]) -> None:
        """Manage the logs of `groups`, a mapping that the host keeps up to date."""
        self._ctx = ctx
        self._groups = groups
        # Each log's share of the total budget: the normal share, and the larger one that applies
        # while a follower still needs the entries.
        self._share_bytes = self._lagging_share_bytes = limits.raft.ALL_LOGS_BYTES_MAX

    def enforce_total_limit(self) -> list[GroupId]:
        """Recompute each log's share, compact the logs that exceed it, and return their groups.

        Quiesced groups are included.
        """
        sizes = [group.raft.member.log.bytes for group in self._groups.values()]
        self._share_bytes = fair_share(sizes, limits.raft.ALL_LOGS_BYTES_MAX * 3 // 4)
        self._lagging_share_bytes = fair_share(sizes, limits.raft.ALL_LOGS_BYTES_MAX)
        large = [
            key for key, g in self._groups.items() if g.raft.member.log.bytes > self._share_bytes
        ]
        for group_id in large:
            self.compact(self._groups[group_id])
        return large

    def compact(self, group: RaftGroup) -> None:
        """Discard some old log entries. A follower that still needs them gets a snapshot."""
        log, config = group.raft.member.log, self._ctx.config
        bytes_max = config.raft_log_bytes_max
        end = log.compaction_index_for_size(min(bytes_max * 3 // 4, self._share_bytes))
        if log.applied - log.offset > config.raft_log_entries_max:
            end = max(end, log.applied - config.raft_log_entries_kept)
        if end == log.offset:
            return
        end = max(
            min([end, *self._match_indexes(group)]),
            log.compaction_index_for_size(min(bytes_max, self._lagging_share_bytes)),
            log.applied - config.raft_log_entries_max,
        )
        # Keep the entries after each outgoing snapshot, because its follower needs them next.
        end = min([end, *(snapshot.index for snapshot in group.outgoing_snapshots.values())])
        group.raft.compact(min(end, group.state.offset + limits.raft.COMPACTED_ENTRIES_MAX))

    def _match_indexes(self, group: RaftGroup) -> list[int]:
        """Return the match index of each member that is up and is not waiting for a snapshot."""
        member = group.raft.member
        if member.role is not Role.LEADER:
            return []
        return [
            progress.assumed_match
            for peer, progress in member.tracker.progress.items()
            if progress.state is not ProgressState.SNAPSHOT
            and self._ctx.peers.is_up(group.nodes.get(peer, ""))
        ]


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


class ProposalBatcher:
    """Group commit across all Raft groups that this node leads, for either commands or reads.

    The cost of a log entry or a ReadIndex round is mostly its messages and its disk transaction,
    and all groups in one iteration share those. If each group continued as soon as its own last
    entry was committed, the groups would drift apart, and each frame and fsync would serve only one
    or two of them. New commands therefore wait while any group has commands in flight, and then all
    groups propose together. Reads work the same way. `server/batching.py` does the same for client
    requests.

    One slow group must not delay the others for long, so the wait ends after twice the duration of
    recent batches. A shorter wait would split the batches on a busy machine, which makes it even
    busier.
    """

    __slots__ = (
        "_config",
        "_groups",
        "_has_work_in_flight",
        "_in_flight",
        "_runtime",
        "_started_ms",
        "_typical_ms",
        "_wait_until_ms",
        "_waiting",
        "is_open",
    )

    def __init__(
        self,
        runtime: Runtime,
        config: NodeConfig,
        groups: Mapping[GroupId, RaftGroup],
        has_work_in_flight: Callable[[RaftGroup], bool],
    ) -> None:
        """Create an open batcher. `has_work_in_flight` tests one group for unfinished work."""
        self._runtime = runtime
        self._config = config
        self._groups = groups
        self._has_work_in_flight = has_work_in_flight
        # The groups whose part of the last batch has not finished.
        self._in_flight: dict[GroupId, None] = {}
        self._waiting: dict[GroupId, None] = {}
        self._started_ms = 0  # The time at which the last batch started.
        self._wait_until_ms = 0  # The time at which waiting for that batch ends.
        self._typical_ms = 0  # A moving average of the duration of recent batches.
        self.is_open = True  # True if groups may submit work in this iteration.

    def begin_iteration(self) -> dict[GroupId, None]:
        """Decide if a batch may start in this iteration. If so, return the groups that waited."""
        groups = self._groups
        if self._in_flight:
            self._in_flight = {
                group_id: None
                for group_id in self._in_flight
                if group_id in groups and self._has_work_in_flight(groups[group_id])
            }
            if not self._in_flight:
                duration_ms = self._runtime.now.mono_ms - self._started_ms
                self._typical_ms = (3 * self._typical_ms + duration_ms) // 4
        self.is_open = not self._in_flight or self._runtime.now.mono_ms >= self._wait_until_ms
        if not self.is_open or not self._waiting:
            return {}
        waiting, self._waiting = self._waiting, {}
        return {group_id: None for group_id in waiting if group_id in groups}

    def defer(self, group_id: GroupId) -> None:
        """Make a group wait for the next batch."""
        self._waiting[group_id] = None

    def add_to_batch(self, group_id: GroupId) -> None:
        """Record that a group has submitted work in this iteration's batch."""
        now_ms = self._runtime.now.mono_ms
        if not self._in_flight or now_ms >= self._wait_until_ms:
            self._in_flight = {}
            tick_ms = self._config.raft_tick_ms
            hold_ms = min(
                max(2 * self._typical_ms, tick_ms), limits.raft.PROPOSAL_HOLD_TICKS_MAX * tick_ms
            )
            self._started_ms, self._wait_until_ms = now_ms, now_ms + hold_ms
            self._runtime.call_at(self._wait_until_ms, _do_nothing)
        self._in_flight[group_id] = None


def _do_nothing() -> None:
    """Do nothing. The timer only triggers an iteration, whose flush starts the next batch."""
