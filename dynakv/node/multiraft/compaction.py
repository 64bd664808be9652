"""Raft log compaction, which limits the size of each log and the memory of all logs on a node.

Old entries are kept for lagging followers, because a follower that needs a compacted entry must be
sent a whole snapshot. While all members of a group are up, they need only recent entries, so the
others are discarded even if the log is small. While a member is down, the log grows to its limits.

The logs share `NodeConfig.raft_memory_bytes_max` with the outgoing snapshots. If the logs together
are too large, only the largest ones shrink. A quarter of their memory is reserved for entries that
a reachable follower still needs. Entries that are not applied yet cannot be compacted.
"""

from collections.abc import Mapping, Sequence

from dynakv import limits
from dynakv.core.raft.member import Role
from dynakv.core.raft.tracker import ProgressState
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.snapshot import OutgoingSnapshot
from dynakv.node.state.context import Context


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
    """Compacts the Raft logs of all groups on a node, to limit each log and their total size."""

    def __init__(self, ctx: Context, groups: Mapping[GroupId, RaftGroup]) -> None:
        """Manage the logs of `groups`, a mapping that `RaftHost` keeps up to date."""
        self._ctx = ctx
        self._groups = groups
        # Each log's share of the memory: the normal share, and the larger one that applies while a
        # follower still needs the entries.
        self._share_bytes = self._lagging_share_bytes = ctx.config.raft_memory_bytes_max
        # The applied index of each group at the start of the current retention interval, and at the
        # start of the previous one. A group is left out if one of its members was down.
        self._recent_indexes: dict[GroupId, int] = {}
        self._old_indexes: dict[GroupId, int] = {}
        self._interval_end_ms = 0

    def memory_bytes(self) -> int:
        """Return the memory that the logs and the outgoing snapshots use. Takes O(groups)."""
        return sum(map(_log_memory_bytes, self._groups.values())) + sum(
            snapshot.memory_bytes - snapshot.log_bytes for snapshot in self._snapshots()
        )

    def enforce_total_limit(self) -> list[GroupId]:
        """Divide the available memory among all Raft logs, and compact those over their share.

        The logs of quiesced (idle) groups are included. Return the IDs of the groups whose log was
        over its share.
        """
        snapshots_bytes = sum(snapshot.memory_bytes for snapshot in self._snapshots())
        total_bytes = max(self._ctx.config.raft_memory_bytes_max - snapshots_bytes, 0)
        sizes = list(map(_log_memory_bytes, self._groups.values()))
        self._share_bytes = fair_share(sizes, total_bytes * 3 // 4)
        self._lagging_share_bytes = fair_share(sizes, total_bytes)
        large = [
            key for key, size in zip(self._groups, sizes, strict=True) if size > self._share_bytes
        ]
        for group_id in large:
            self.compact(self._groups[group_id])
        return large

    def discard_old_entries(self) -> list[GroupId]:
        """Discard the entries that were applied before the last retention interval began.

        Do nothing until that interval has ended. Groups with a member that is down are left out.
        Return the IDs of the groups that had such entries.
        """
        ctx = self._ctx
        if ctx.runtime.now.mono_ms < self._interval_end_ms:
            return []
        interval_ms = limits.raft.LOG_RETENTION_TICKS * ctx.config.raft_tick_ms
        self._interval_end_ms = ctx.runtime.now.mono_ms + interval_ms
        applied = {
            group_id: group.state.applied
            for group_id, group in self._groups.items()
            if all(node == ctx.node_id or ctx.peers.is_up(node) for node in group.nodes.values())
        }
        self._old_indexes = {
            group_id: index
            for group_id, index in self._recent_indexes.items()
            if group_id in applied and index > self._groups[group_id].raft.member.log.offset
        }
        self._recent_indexes = applied
        for group_id in self._old_indexes:
            self.compact(self._groups[group_id])
        return list(self._old_indexes)

    def compact(self, group: RaftGroup) -> None:
        """Discard entries of a group's Raft log that are old or exceed its size or length limit.

        A follower that still needs a discarded entry will be sent a snapshot.
        """
        log, config = group.raft.member.log, self._ctx.config
        bytes_max, overhead_bytes = config.raft_log_bytes_max, limits.raft.ENTRY_OVERHEAD_BYTES
        end = max(
            log.compaction_index_for_size(bytes_max * 3 // 4),
            log.compaction_index_for_size(self._share_bytes, overhead_bytes),
            self._old_indexes.get(group.id, 0),
        )
        if log.applied - log.offset > config.raft_log_entries_max:
            end = max(end, log.applied - config.raft_log_entries_kept)
        if end == log.offset:
            return
        end = max(
            min([end, *self._match_indexes(group)]),
            log.compaction_index_for_size(bytes_max),
            log.compaction_index_for_size(self._lagging_share_bytes, overhead_bytes),
            log.applied - config.raft_log_entries_max,
        )
        # Keep the entries after each outgoing snapshot, because its follower needs them next.
        end = min([end, *(snapshot.index for snapshot in group.outgoing_snapshots.values())])
        group.raft.compact(min(end, group.state.offset + limits.raft.COMPACTED_ENTRIES_MAX))

    def _snapshots(self) -> list[OutgoingSnapshot]:
        groups = self._groups.values()
        return [snapshot for group in groups for snapshot in group.outgoing_snapshots.values()]

    def _match_indexes(self, group: RaftGroup) -> list[int]:
        """Return how far the leader has replicated its log to each member of the Raft group.

        Members that are down or are waiting for a snapshot are left out. On a follower, the list is
        empty.
        """
        member = group.raft.member
        if member.role is not Role.LEADER:
            return []
        return [
            progress.assumed_match
            for peer, progress in member.tracker.progress.items()
            if progress.state is not ProgressState.SNAPSHOT
            and self._ctx.peers.is_up(group.nodes.get(peer, ""))
        ]


def _log_memory_bytes(group: RaftGroup) -> int:
    log = group.raft.member.log
    return log.bytes + (log.last - log.offset) * limits.raft.ENTRY_OVERHEAD_BYTES
