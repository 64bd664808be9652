"""Allocates the HLC timestamps of writes, and keeps the clock's persisted upper bound above them.

A timestamp is issued only if it is below an upper bound that is already on disk, so that timestamps
keep increasing across restarts (`core/hlc.py`). A busy node raises the bound ahead of time, in
transactions that happen anyway. The first write after an idle period has to wait for the disk.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.store.operations import RaiseClockBound, RaiseClockBoundResult
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.effects import STORE
from dynakv.node.state.clock import Clock
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.peers import Peers

# An allocation that waits for the disk: the wall clock time at which it was requested, the number
# of timestamps, and the callbacks for success and failure.
_Allocation = tuple[int, int, Callable[[int], None], Callable[[ErrorKind, str], None]]

_NAMED_PEERS_MAX: Final = 5  # The most unresponsive peers that an error message names.


def describe_clock_problem(peers: Peers, clock: Clock, config: NodeConfig) -> str:
    """Return the error message of a node that rejects requests because its clock is not in sync.

    Directly after startup, the usual cause is not the clock but that too few peers are running to
    check it.
    """
    majority = (len(peers.ids) + 1) // 2 + 1
    silent = peers.without_heartbeat()
    missing = majority - (len(peers.ids) + 1 - len(silent))
    if clock.monitor.ever_in_sync or missing <= 0:
        return (
            f"the clock of node {config.node_id} is out of sync: since the node started or its "
            f"clock last jumped, no majority of the {len(peers.ids) + 1} members has agreed with "
            f"it to within {config.clock_offset_ms_max} ms"
        )
    for peer in silent:
        reason = peers[peer].incompatibility
        if reason:
            return (
                f"node {config.node_id} is not accepting requests because peer {peer} is"
                f" incompatible: {reason}"
            )
    names = ", ".join(silent[:_NAMED_PEERS_MAX])
    if len(silent) > _NAMED_PEERS_MAX:
        names += f" and {len(silent) - _NAMED_PEERS_MAX} more"
    return (
        f"node {config.node_id} is not accepting requests yet: {names} did not answer since it"
        f" started, and it needs {missing} of them to check its clock; start them"
    )


def check_clock(ctx: Context) -> Failure | None:
    """Return a failure if the node's clock prevents it from coordinating requests."""
    clock = ctx.clock
    if not clock.monitor.in_sync:
        ctx.metrics.clock_refusals += 1
        return Failure(ErrorKind.UNAVAILABLE, describe_clock_problem(ctx.peers, clock, ctx.config))
    if not clock.hlc.within_max_offset(clock.wall_now_ms()):
        ctx.metrics.clock_refusals += 1
        behind_ms = wall_ms_of(clock.hlc.last) - clock.wall_now_ms()
        return Failure(
            ErrorKind.UNAVAILABLE,
            f"node {ctx.node_id} is waiting for its wall clock, which is {behind_ms:,} ms"
            f" behind timestamps that were already issued: at most"
            f" {ctx.config.clock_offset_ms_max} ms are allowed. If the wait is too long, see"
            " 'Clocks' in docs/concepts/guarantees.md",
        )
    return None


def stamp_wait_ms(ctx: Context, timestamp: int) -> int:
    """Return how long a write with a client's timestamp must wait before the node serves it.

    Serving the write advances this node's HLC, and with it the stamps of all later writes. If those
    were almost the maximum clock offset ahead, a replica with a slightly slower clock would reject
    them. A client may therefore advance the HLC by only half of that offset.
    """
    if timestamp <= ctx.clock.hlc.last or not ctx.clock.monitor.in_sync:
        return 0
    ahead_ms = wall_ms_of(timestamp) - ctx.clock.wall_now_ms()
    return max(ahead_ms - ctx.config.clock_offset_ms_max // 2, 0)


class TimestampAllocator:
    """Issues ranges of consecutive HLC timestamps for the writes that this node coordinates."""

    def __init__(self, ctx: Context) -> None:
        """Start without waiting allocations."""
        self._ctx = ctx
        self._bound_pending = False
        self._waiting: dict[int, _Allocation] = {}  # By ID, in order of arrival.
        self._last_allocation_id = 0

    def allocate(
        self,
        count: int,
        deadline_ms: int,
        on_allocated: Callable[[int], None],
        on_failed: Callable[[ErrorKind, str], None],
    ) -> None:
        """Allocate `count` consecutive timestamps.

        Args:
            count: The number of timestamps.
            deadline_ms: The monotonic time until which to wait for the disk.
            on_allocated: Receives the first timestamp, either immediately or as soon as a higher
                upper bound is on disk.
            on_failed: Called instead if the deadline passes first, or if the clock goes out of sync
                during the wait.
        """
        clock = self._ctx.clock.hlc
        wall_ms = self._ctx.clock.wall_now_ms()
        first = clock.issue(wall_ms, count)
        if first is None:
            self._last_allocation_id += 1
            self._waiting[self._last_allocation_id] = (wall_ms, count, on_allocated, on_failed)
            self._ctx.runtime.call_at(
                deadline_ms, partial(self._on_timeout, self._last_allocation_id)
            )
        if first is None or clock.upper_bound_ms - wall_ms < limits.clock.UPPER_BOUND_LEAD_MS // 2:
            self._raise_bound(wall_ms)
        if first is not None:
            on_allocated(first)

    def keep_alive(self) -> None:
        """Persist a new upper bound for the HLC if no recent write has done so.

        After a restart, the bound shows when the node was last running, and so how long it was
        down.
        """
        wall_ms = self._ctx.clock.wall_now_ms()
        if self._ctx.clock.monitor.in_sync and self._ctx.clock.hlc.upper_bound_ms < wall_ms:
            self._raise_bound(wall_ms)

    def _on_timeout(self, allocation_id: int) -> None:
        waiting = self._waiting.pop(allocation_id, None)
        if waiting is not None:
            _, _, _, on_failed = waiting
            reason = f"nothing was written: the disk of node {self._ctx.node_id} did not answer"
            on_failed(ErrorKind.UNAVAILABLE, reason)

    def _raise_bound(self, wall_ms: int) -> None:
        if self._bound_pending:
            return
        self._bound_pending = True
        message = RaiseClockBound(self._ctx.clock.hlc.next_upper_bound_ms(wall_ms))
        self._ctx.runtime.send_request(STORE, message, 0, self._on_bound_raised)

    def _on_bound_raised(self, result: object) -> None:
        assert isinstance(result, RaiseClockBoundResult)
        clock = self._ctx.clock.hlc
        clock.raise_upper_bound(result.upper_bound_ms)
        self._bound_pending = False
        waiting, self._waiting = self._waiting, {}
        failure = check_clock(self._ctx)  # The clock may have jumped during the wait.
        for allocation_id, (arrival_ms, count, on_allocated, on_failed) in waiting.items():
            if failure is not None:
                on_failed(failure.kind, failure.reason)
                continue
            # If the disk was so slow that the wall clock has already passed the new bound, the
            # timestamp may lag behind the wall clock; otherwise the write could wait for ever. It
            # must not lag behind the time at which it was requested, though. A request that arrived
            # too late for this bound waits for the next one, which is above all requests so far.
            first = None
            if arrival_ms < clock.upper_bound_ms:
                first = clock.issue(
                    min(self._ctx.clock.wall_now_ms(), clock.upper_bound_ms - 1), count
                )
            if first is None:
                self._waiting[allocation_id] = (arrival_ms, count, on_allocated, on_failed)
                self._raise_bound(self._ctx.clock.wall_now_ms())
            else:
                on_allocated(first)
