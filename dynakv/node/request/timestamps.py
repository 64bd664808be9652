"""Hands out stamps, and keeps the clock's durable ceiling ahead of them.

A reading is issued only below a ceiling that STORE has confirmed (`core/hlc.py`). A busy node
raises it in passing, in transactions that happen anyway; the first write after a pause waits.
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

# When it was asked for (believed wall clock), how many readings, and who gets them or a refusal.
_Waiting = tuple[int, int, Callable[[int], None], Callable[[ErrorKind, str], None]]

_NAMED_MAX: Final = 5  # of the peers that did not answer


def describe_clock_problem(peers: Peers, clock: Clock, config: NodeConfig) -> str:
    """Return why a node whose clock is not trusted takes no requests.

    Right after its start that is mostly no fault of its clock: the others are not there yet.
    """
    majority = (len(peers.ids) + 1) // 2 + 1
    silent = peers.without_heartbeat()
    missing = majority - (len(peers.ids) + 1 - len(silent))
    if clock.monitor.ever_in_sync or missing <= 0:
        return (
            f"node {config.node_id} does not trust its clock: no majority of the"
            f" {len(peers.ids) + 1} members has agreed with it within"
            f" {config.clock_offset_ms_max} ms since its start or its last leap"
        )
    for peer in silent:
        why = peers[peer].incompatibility
        if why:
            return f"node {config.node_id} takes no requests: it cannot work with {peer}, as {why}"
    names = ", ".join(silent[:_NAMED_MAX])
    if len(silent) > _NAMED_MAX:
        names += f" and {len(silent) - _NAMED_MAX} more"
    return (
        f"node {config.node_id} takes no requests yet: {names} did not answer since it started, and it"
        f" needs {missing} of them to check its clock; start them"
    )


class TimestampAllocator:
    """Issues runs of consecutive readings; the writer is the node's incarnation."""

    def __init__(self, ctx: Context) -> None:
        """Stamp for the node of this context."""
        self._ctx = ctx
        self._raising = False
        self._waiting: dict[int, _Waiting] = {}  # in the order they came
        self._last = 0

    def check_clock(self) -> Failure | None:
        """Say why this node may not coordinate now, or None."""
        ctx = self._ctx
        if not ctx.clock.monitor.in_sync:
            ctx.metrics.clock_refusals += 1
            return Failure(
                ErrorKind.UNAVAILABLE, describe_clock_problem(ctx.peers, ctx.clock, ctx.config)
            )
        if not ctx.clock.hlc.within_max_offset(ctx.clock.wall_now_ms()):
            ctx.metrics.clock_refusals += 1
            behind_ms = wall_ms_of(ctx.clock.hlc.last) - ctx.clock.wall_now_ms()
            return Failure(
                ErrorKind.UNAVAILABLE,
                f"node {ctx.node_id} waits for its wall clock, which stands {behind_ms:,} ms "
                f"behind stamps issued before: at most {ctx.config.clock_offset_ms_max} ms are "
                "allowed. Where that takes too long see 'Clocks' in docs/guarantees.md",
            )
        return None

    def allocate(
        self,
        count: int,
        deadline_ms: int,
        then: Callable[[int], None],
        refused: Callable[[ErrorKind, str], None],
    ) -> None:
        """Call `then` with the first of `count` readings, now or when the ceiling is raised.

        If the disk does not confirm it before the deadline (monotonic), `refused` is called.
        """
        clock = self._ctx.clock.hlc
        wall_ms = self._ctx.clock.wall_now_ms()
        first = clock.issue(wall_ms, count)
        if first is None:
            self._last += 1
            self._waiting[self._last] = (wall_ms, count, then, refused)
            self._ctx.runtime.call_at(deadline_ms, partial(self._expire, self._last))
        if first is None or clock.upper_bound_ms - wall_ms < limits.clock.UPPER_BOUND_LEAD_MS // 2:
            self._raise(wall_ms)
        if first is not None:
            then(first)

    def keep_alive(self) -> None:
        """Let the ceiling say that this node lives, where no write has raised it lately."""
        wall_ms = self._ctx.clock.wall_now_ms()
        if self._ctx.clock.monitor.in_sync and self._ctx.clock.hlc.upper_bound_ms < wall_ms:
            self._raise(wall_ms)

    def _expire(self, number: int) -> None:
        waiting = self._waiting.pop(number, None)
        if waiting is not None:
            _, _, _, refused = waiting
            reason = f"nothing was written: the disk of node {self._ctx.node_id} did not answer"
            refused(ErrorKind.UNAVAILABLE, reason)

    def _raise(self, wall_ms: int) -> None:
        if self._raising:
            return
        self._raising = True
        message = RaiseClockBound(self._ctx.clock.hlc.next_upper_bound_ms(wall_ms))
        self._ctx.runtime.send_request(STORE, message, 0, self._raised)

    def _raised(self, reply: object) -> None:
        assert isinstance(reply, RaiseClockBoundResult)
        clock = self._ctx.clock.hlc
        clock.raise_upper_bound(reply.upper_bound_ms)
        self._raising = False
        waiting, self._waiting = self._waiting, {}
        refusal = self.check_clock()  # the clock may have leapt while they waited
        for number, (arrival_ms, count, then, refused) in waiting.items():
            if refusal is not None:
                refused(refusal.kind, refusal.reason)
                continue
            # Where the disk took longer than the ceiling runs ahead, a stamp lags behind the wall
            # clock rather than wait for ever, but never behind the moment it was asked for: who
            # came too late for this ceiling waits for the next, which is above all so far.
            first = None
            if arrival_ms < clock.upper_bound_ms:
                first = clock.issue(
                    min(self._ctx.clock.wall_now_ms(), clock.upper_bound_ms - 1), count
                )
            if first is None:
                self._waiting[number] = (arrival_ms, count, then, refused)
                self._raise(self._ctx.clock.wall_now_ms())
            else:
                then(first)
