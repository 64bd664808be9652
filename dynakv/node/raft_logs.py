"""Bounds what is kept of the Raft logs of a node: of each by itself, and of all together.

Old entries serve followers that lag: who lacks what is gone is sent the whole state. So where the
logs are too large together, only the largest shrink, and a quarter of all room is for entries that
a follower that is up still lacks.
"""

from collections.abc import Mapping, Sequence

from dynakv import limits
from dynakv.core.raft.member import Role
from dynakv.core.raft.tracker import Flow
from dynakv.node.context import Context
from dynakv.node.raft_group import Group, Where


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
        self._kept_max = self._lacked_max = limits.RAFT_LOGS_BYTES_MAX

    def weigh(self) -> list[Where]:
        """Compare all logs; compact and return those that are too large, also of idle groups."""
        sizes = [group.raft.member.log.bytes for group in self._groups.values()]
        self._kept_max = fair_share(sizes, limits.RAFT_LOGS_BYTES_MAX * 3 // 4)
        self._lacked_max = fair_share(sizes, limits.RAFT_LOGS_BYTES_MAX)
        large = [w for w, g in self._groups.items() if g.raft.member.log.bytes > self._kept_max]
        for where in large:
            self.compact(self._groups[where])
        return large

    def compact(self, group: Group) -> None:
        """Forget old entries, a few at a time; who lags further behind gets a snapshot."""
        log, config = group.raft.member.log, self._ctx.config
        bytes_max = config.raft_log_bytes_max
        end = log.index_within(min(bytes_max * 3 // 4, self._kept_max))
        if log.applied - log.offset > config.raft_log_entries_max:
            end = max(end, log.applied - config.raft_log_entries_kept)
        if end == log.offset:
            return
        end = max(
            min([end, *self._held(group)]),
            log.index_within(min(bytes_max, self._lacked_max)),
            log.applied - config.raft_log_entries_max,
        )
        # A snapshot under way goes on where the kept log begins.
        end = min([end, *(offer.index for offer in group.offers.values())])
        group.raft.compact(min(end, group.state.offset + limits.RAFT_COMPACTED_MAX))

    def _held(self, group: Group) -> list[int]:
        """Return up to where each follower has the log that is up and needs no snapshot."""
        member = group.raft.member
        if member.role is not Role.LEADER:
            return []
        return [
            progress.held
            for peer, progress in member.tracker.progress.items()
            if progress.flow is not Flow.SNAPSHOT
            and self._ctx.members.up(group.nodes.get(peer, ""))
        ]
