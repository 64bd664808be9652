"""Raft log compaction, which limits the size of each log and of all logs on a node.

Old entries are kept for lagging followers, because a follower that needs a compacted entry must be
sent a whole snapshot. If the logs together are too large, only the largest ones shrink. A quarter
of the total budget is reserved for entries that a reachable follower still needs.
"""

from collections.abc import Mapping, Sequence

from dynakv import limits
from dynakv.core.raft.member import Role
from dynakv.core.raft.tracker import ProgressState
from dynakv.node.multiraft.group import GroupId, RaftGroup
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
        # Each log's share of the total budget: the normal share, and the larger one that applies
        # while a follower still needs the entries.
        self._share_bytes = self._lagging_share_bytes = limits.raft.ALL_LOGS_BYTES_MAX

    def enforce_total_limit(self) -> list[GroupId]:
        """Divide the node's memory budget among all Raft logs, and compact those over their share.

        The logs of quiesced (idle) groups are included. Return the IDs of the groups whose log was
        over its share.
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
        """Discard old entries of a group's Raft log if it exceeds its size or length limit.

        A follower that still needs a discarded entry will be sent a snapshot.
        """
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
