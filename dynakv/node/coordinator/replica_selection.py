"""Whom of a group's replicas an operation asks first, and until when it is content with these."""

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.state.context import Context
from dynakv.node.state.runtime import Runtime


def by_preference(ctx: Context, replicas: tuple[NodeId, ...]) -> list[NodeId]:
    """Return the own replica, then live ones in turn, then slow ones, and last those down."""
    turn = ctx.metrics.gets % len(replicas)  # spreads the work over equal candidates
    rotated = replicas[turn:] + replicas[:turn]
    own = ctx.node_id
    now_ms, up, slow = ctx.runtime.now.mono_ms, ctx.peers.is_up, ctx.runtime.latency.is_slow
    ranks = [
        3 if r != own and not up(r) else 2 if slow(r, now_ms) else int(r != own) for r in rotated
    ]
    if sum(ranks) < len(ranks):  # all are well, and the own one is among them
        return [own, *[r for r in rotated if r != own]]
    return [r for _, _, r in sorted(zip(ranks, range(len(ranks)), rotated, strict=True))]


def patient_until_ms(runtime: Runtime, deadline_ms: int) -> int:
    """Return when an operation that begins now asks all replicas, whatever that costs.

    A peer can be silent and yet answer heartbeats: then it is up, and nothing reports a failure.
    """
    now_ms = runtime.now.mono_ms
    return now_ms + (deadline_ms - now_ms) // limits.coordinator.READ_ALL_DIVISOR
