"""Batching of proposals across all Raft groups that a node leads.

The cost of a Raft log entry is mostly its messages and its disk transaction. Groups that propose in
the same iteration of the event loop share this cost. If each group continued as soon as its own
last log entry was committed, the groups would drift apart, and each network write and fsync would
serve only one or two of them. New commands therefore wait while any group has commands in flight,
and then all groups propose together, as one batch.

One slow group must not delay the other groups for long, so the wait ends after twice the duration
of recent batches. A shorter wait would split the batches on a busy machine, which makes it even
busier.

A coordinator sends its next commands soon after it gets the results of its last ones
(`server/batching.py`). A batch that started as soon as the previous one ended would miss them, and
the coordinators would take turns in batches of half the size. The next batch therefore lingers
until it has commands from as many coordinators as were waiting when the previous one ended, but for
no longer than two typical batches take. A single coordinator never causes such a wait.

Lingering only adds latency if the clients do not send their next requests at once. The batcher
therefore backs off exponentially whenever the expected commands do not arrive in time.
"""

from collections.abc import Iterable, Mapping

from dynakv import limits
from dynakv.core.statemachine.commands import RaftCommand
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.runtime import Runtime


class ProposalBatcher:
    """Makes the Raft groups that this node leads propose their commands at the same time."""

    __slots__ = (
        "_backoff_batches",
        "_batches_without_linger",
        "_config",
        "_coordinators_expected",
        "_coordinators_in_flight",
        "_coordinators_waiting",
        "_groups",
        "_in_flight",
        "_operations_waiting",
        "_runtime",
        "_started_ms",
        "_typical_ms",
        "_wait_until_ms",
        "_waiting",
        "is_open",
    )

    def __init__(
        self, runtime: Runtime, config: NodeConfig, groups: Mapping[GroupId, RaftGroup]
    ) -> None:
        """Create a batcher that lets the first commands start without waiting."""
        self._runtime = runtime
        self._config = config
        self._groups = groups
        # The groups whose part of the last batch has not finished.
        self._in_flight: dict[GroupId, None] = {}
        self._waiting: dict[GroupId, None] = {}
        # The nodes that submitted the commands of the last batch, and of the next one.
        self._coordinators_in_flight: set[str] = set()
        self._coordinators_waiting: set[str] = set()
        self._coordinators_expected = 0  # The next batch lingers until it has this many.
        self._operations_waiting = 0
        self._batches_without_linger = 0  # The rest of the current backoff.
        self._backoff_batches = 0  # The length of the last backoff.
        self._started_ms = 0  # The time at which the last batch started.
        self._wait_until_ms = 0  # The time at which the next batch starts at the latest.
        self._typical_ms = 0.0  # A moving average of the duration of recent batches.
        self.is_open = True  # True if groups may propose in this iteration.

    def record_commands(self, coordinator: str, commands: Iterable[RaftCommand]) -> None:
        """Record that the node `coordinator` has submitted commands to a local leader."""
        self._coordinators_waiting.add(coordinator)
        for command in commands:
            self._operations_waiting += len(command.operations)

    def begin_iteration(self) -> dict[GroupId, None]:
        """Decide if Raft groups may propose in this loop iteration, and set `is_open`.

        If they may, return the groups that were waiting to propose.
        """
        groups = self._groups
        if self._in_flight:
            self._in_flight = {
                group_id: None
                for group_id in self._in_flight
                if group_id in groups and groups[group_id].has_commands_in_flight
            }
            if not self._in_flight:
                self._finish_batch()
        is_complete = (
            len(self._coordinators_waiting) >= self._coordinators_expected
            or self._operations_waiting >= limits.server.BATCH_TARGET_KEYS
        )
        is_due = self._runtime.now.mono_ms >= self._wait_until_ms
        self.is_open = is_due or (is_complete and not self._in_flight)
        if not self.is_open or not self._waiting:
            return {}
        waiting, self._waiting = self._waiting, {}
        return {group_id: None for group_id in waiting if group_id in groups}

    def _finish_batch(self) -> None:
        now_ms = self._runtime.now.mono_ms
        self._typical_ms += (now_ms - self._started_ms - self._typical_ms) / 4
        if self._batches_without_linger:
            self._batches_without_linger -= 1
            return
        self._coordinators_expected = len(self._coordinators_in_flight | self._coordinators_waiting)
        linger_ms = min(int(2 * self._typical_ms), limits.raft.PROPOSAL_LINGER_MS_MAX)
        self._wait_until_ms = min(self._wait_until_ms, now_ms + linger_ms)

    def defer(self, group_id: GroupId) -> None:
        """Record that a Raft group has queued commands, which must wait for the next batch."""
        self._waiting[group_id] = None

    def add_to_batch(self, group_id: GroupId) -> None:
        """Record that a Raft group has just proposed commands, for which the next batch waits."""
        if not self._in_flight or self._runtime.now.mono_ms >= self._wait_until_ms:
            self._start_batch()
        self._in_flight[group_id] = None

    def _start_batch(self) -> None:
        now_ms = self._runtime.now.mono_ms
        if self._coordinators_expected > 1:
            if now_ms >= self._wait_until_ms:
                self._batches_without_linger = self._backoff_batches = min(
                    2 * self._backoff_batches + 1, limits.raft.PROPOSAL_LINGER_BACKOFF_BATCHES_MAX
                )
            else:
                self._backoff_batches //= 2
        self._in_flight = {}
        self._coordinators_in_flight, self._coordinators_waiting = self._coordinators_waiting, set()
        self._coordinators_expected = self._operations_waiting = 0
        tick_ms = self._config.raft_tick_ms
        hold_ms = min(
            max(int(2 * self._typical_ms), tick_ms), limits.raft.PROPOSAL_HOLD_TICKS_MAX * tick_ms
        )
        self._started_ms, self._wait_until_ms = now_ms, now_ms + hold_ms

    def wake_at(self) -> int | None:
        """Return the monotonic time at which the waiting commands are due, or None without any.

        The node's timer table is too coarse for this, because a batch can take only 1 or 2 ms.
        """
        return self._wait_until_ms if self._waiting else None
