"""Batching of proposals and reads across all Raft groups that a node leads.

The cost of a Raft log entry or a ReadIndex round is mostly its messages and its disk transaction.
Groups that submit their work in the same iteration of the event loop share this cost. If each group
continued as soon as its own last log entry was committed, the groups would drift apart, and each
network write and fsync would serve only one or two of them. New commands therefore wait while any
group has commands in flight, and then all groups propose together, as one batch. Reads work the
same way. `server/batching.py` does the same for client requests.

One slow group must not delay the other groups for long, so the wait ends after twice the duration
of recent batches. A shorter wait would split the batches on a busy machine, which makes it even
busier.
"""

from collections.abc import Callable, Mapping

from dynakv import limits
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.runtime import Runtime


class ProposalBatcher:
    """Makes the Raft groups that this node leads submit their work at the same time.

    The groups then share network writes and fsyncs. The node has one batcher for commands and one
    for linearizable reads.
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
        """Create a batcher that lets the first work start without waiting.

        `has_work_in_flight` returns True for a Raft group whose submitted work has not finished.
        """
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
        """Decide if Raft groups may submit new work in this loop iteration, and set `is_open`.

        They may if the previous batch has finished or has taken too long. In that case, return the
        groups that were waiting to submit.
        """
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
        """Record that a Raft group has queued work, which must wait until the next batch starts."""
        self._waiting[group_id] = None

    def add_to_batch(self, group_id: GroupId) -> None:
        """Record that a Raft group has just submitted work, for which the next batch will wait."""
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
    """Do nothing. The timer only wakes the event loop, which then starts the waiting batch."""
