"""The order in which a read contacts replicas, and the time after which it contacts them all."""

from collections.abc import Iterable

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.state.context import Context
from dynakv.node.state.runtime import Runtime


def by_preference(ctx: Context, replicas: tuple[NodeId, ...]) -> list[NodeId]:
    """Order replicas by preference: the local one, then healthy, slow and down ones.

    Replicas of equal rank are rotated from call to call. The local replica ranks as slow if its
    disk is slow.
    """
    offset = ctx.metrics.gets % len(replicas)  # Spreads the load over replicas of equal rank.
    rotated = replicas[offset:] + replicas[:offset]
    local_id = ctx.node_id
    now_ms, up, slow = ctx.runtime.now.mono_ms, ctx.peers.is_up, ctx.runtime.latency.is_slow
    ranks = [
        3 if r != local_id and not up(r) else 2 if slow(r, now_ms) else int(r != local_id)
        for r in rotated
    ]
    if sum(ranks) < len(ranks):  # Fast path: all replicas are healthy and one of them is local.
        return [local_id, *[r for r in rotated if r != local_id]]
    return [r for _, _, r in sorted(zip(ranks, range(len(ranks)), rotated, strict=True))]


def forced_hedge_at_ms(runtime: Runtime, deadline_ms: int) -> int:
    """Return the monotonic time at which a read that starts now should try all other replicas.

    Such hedged reads are normally limited by a budget, which no longer applies from that time. A
    peer can respond to heartbeats but not to reads. It then counts as up and no failure is
    reported, so only a hedged read can get around it.
    """
    now_ms = runtime.now.mono_ms
    return now_ms + (deadline_ms - now_ms) // limits.coordinator.READ_ALL_DIVISOR


def describe_recovering(nodes: Iterable[str]) -> str:
    """Return a suffix for a client error that names the recovering replicas and says what to do.

    The result is empty if there are no such replicas.
    """
    names = sorted(nodes)
    if not names:
        return ""
    return (
        f"; these replicas may have lost data and serve no reads until they are repaired from"
        f" other replicas: {', '.join(names)}. Follow the recovery with `dynakv-admin status`. If"
        " too few other replicas will ever be available, restore a snapshot or run"
        f" `dynakv-admin accept-data-loss --node {names[0]}`"
    )
