"""The one place that checks what a client asks, whichever door it came through.

Each refusal names the field, the value and the limit. Returns a value, raises nothing.
"""

from dynakv import limits
from dynakv.core.topology.layout import Mode, NodeId
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    CountRequest,
    DataRequest,
    ExecuteRequest,
    ExpireRequest,
    GetRequest,
    ListRequest,
    PutRequest,
)
from dynakv.node.request.batch_validation import check_batches
from dynakv.node.state.clock import Clock
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.peers import Peers
from dynakv.node.state.placement import Placement
from dynakv.node.state.topology import Topology


def validate_request(ctx: Context, message: DataRequest) -> Failure | None:
    """Return why the message can never be served as it is, or not now, or None."""
    placement = ctx.topology.by_name.get(message.keyspace)
    if placement is None:
        return _unknown_keyspace(ctx.topology, ctx.clock, ctx.node_id, message.keyspace)
    mismatch = _mode(message, placement)
    if mismatch is not None:
        return mismatch
    alone = (
        check_restored_alone(ctx.topology, ctx.peers, ctx.node_id)
        if isinstance(message, PutRequest | ExpireRequest)
        else None
    )
    if alone is not None:
        return alone
    reason = check_timeout(message.timeout_ms)
    match message:
        case ExecuteRequest():
            reason = reason or check_batches(ctx.config, placement, message)
        case ListRequest():
            reason = reason or _range(message)
        case GetRequest():
            reason = reason or _keys(message.keys) or _count("r", message.r, placement)
            reason = reason or _age(message.max_age_ms)
        case PutRequest() | ExpireRequest():
            reason = reason or _keys(message.keys) or _count("w", message.w, placement)
            reason = reason or _times(message)
            if reason is None and isinstance(message, PutRequest):
                reason = _values(ctx.config, message) or _stamps(
                    ctx.clock, ctx.metrics, ctx.config, message
                )
        case CountRequest():
            pass  # a group that there is not holds no keys
    return None if reason is None else _invalid(reason)


def check_restored_alone(topology: Topology, peers: Peers, node_id: NodeId) -> Failure | None:
    """Return why a node must change nothing yet that may have been restored from a time before all
    others came: they would not know of it."""
    if not topology.restored or peers.ids:
        return None
    return Failure(
        ErrorKind.UNAVAILABLE,
        f"nothing was done: member {node_id} was restored, and knows no other; if there is none"
        " let it go on with what it holds:"
        f" dynakv-admin recover --accept-loss --node {node_id}",
    )


def _mode(message: DataRequest, placement: Placement) -> Failure | None:
    """Return why a keyspace of that mode does not serve the message, or None."""
    name, mode = placement.name, placement.keyspace.settings.mode
    if mode is not Mode.RAFT:
        what = None
        if isinstance(message, ExecuteRequest):
            what = "conditions, appends, increments, batches and request ids need"
        elif isinstance(message, GetRequest) and message.max_age_ms is not None:
            what = "max_age_ms needs"
        if what is None:
            return None
        reason = f"{what} a keyspace in Raft mode, {name} is {mode.value}"
        return Failure(ErrorKind.PRECONDITION, reason)
    asked: list[str] = []
    if isinstance(message, PutRequest | GetRequest | ExpireRequest) and message.level is not None:
        asked.append("level")
    if isinstance(message, PutRequest | ExpireRequest) and message.w:
        asked.append("w")
    if isinstance(message, GetRequest) and message.r:
        asked.append("r")
    if isinstance(message, PutRequest) and message.times is not None:
        asked.append("stamp")
    if not asked:
        return None
    reason = f"{' and '.join(asked)} cannot be chosen: keyspace {name} is in Raft mode"
    return Failure(ErrorKind.PRECONDITION, f"{reason}, where every operation is linearizable")


def _unknown_keyspace(topology: Topology, clock: Clock, node_id: NodeId, name: str) -> Failure:
    """Refuse for good only what the newest layout that anybody has does not know."""
    layout = topology.layout
    if topology.newest_epoch > layout.epoch:
        return Failure(
            ErrorKind.UNAVAILABLE,
            f"nothing was done: keyspace {name!r} is not known at node {node_id}, whose layout"
            f" has epoch {layout.epoch} while there is one of epoch {topology.newest_epoch}; try again",
        )
    if not clock.monitor.in_sync:  # it was just started: others may know more
        return Failure(
            ErrorKind.UNAVAILABLE,
            f"nothing was done: keyspace {name!r} is not known at node {node_id}, which has"
            " not heard a majority of the members since its start; try again",
        )
    known = ", ".join(sorted(topology.by_name))
    return _invalid(f"keyspace {name!r} does not exist; there are: {known}")


def _keys(keys: list[bytes]) -> str | None:
    count = len(keys)
    if count == 1 and 1 <= len(keys[0]) <= limits.api.KEY_BYTES_MAX:
        return None  # the most frequent: 0.08 us, not 0.33
    if not 1 <= count <= limits.api.REQUEST_KEYS_MAX:
        return f"a request has {count} keys: 1 to {limits.api.REQUEST_KEYS_MAX} are allowed"
    lengths = list(map(len, keys))
    longest = max(lengths)
    if longest > limits.api.KEY_BYTES_MAX:
        return f"key has {longest} bytes: at most {limits.api.KEY_BYTES_MAX} are allowed"
    if min(lengths) == 0:
        return f"key is empty: 1 to {limits.api.KEY_BYTES_MAX} bytes are allowed"
    return None


def _range(message: ListRequest) -> str | None:
    for name, key in (("start", message.start), ("end", message.end), ("after", message.after)):
        if key is not None and len(key) > limits.api.KEY_BYTES_MAX:
            return f"{name} has {len(key)} bytes: at most {limits.api.KEY_BYTES_MAX} are allowed"
    if not 0 <= message.limit <= limits.api.LIST_KEYS_MAX:
        return (
            f"limit is {message.limit}: 1 to {limits.api.LIST_KEYS_MAX} is allowed,"
            " 0 means as many as fit a page"
        )
    return None


def _values(config: NodeConfig, put: PutRequest) -> str | None:
    columns = (put.values, put.times, put.writers)
    if any(column is not None and len(column) != len(put.keys) for column in columns):
        return f"columns of the request differ in length from its {len(put.keys)} keys"
    if (put.times is None) != (put.writers is None):
        return "stamp: times and writers come together or not at all"
    if len(put.values) == 1 and len(put.values[0] or b"") <= config.value_bytes_max:
        return None  # the most frequent
    lengths = list(map(len, filter(None, put.values)))
    longest = max(lengths, default=0)
    if longest > config.value_bytes_max:
        return (
            f"value has {longest} bytes: at most {config.value_bytes_max} are allowed"
            " (limits.value_bytes_max)"
        )
    if sum(lengths) > limits.api.REQUEST_BYTES_MAX:
        return (
            f"values of the request have {sum(lengths)} bytes together:"
            f" at most {limits.api.REQUEST_BYTES_MAX} are allowed"
        )
    return None


def _age(max_age_ms: int | None) -> str | None:
    if max_age_ms is None or 0 <= max_age_ms <= limits.api.STALENESS_MS_MAX:
        return None
    return f"max_age_ms is {max_age_ms}: 0 to {limits.api.STALENESS_MS_MAX} is allowed"


def _times(message: PutRequest | ExpireRequest) -> str | None:
    ttls_ms, expiries_ms, count = message.ttls_ms, message.expiries_ms, len(message.keys)
    if ttls_ms is not None:
        if len(ttls_ms) != count:
            return f"columns of the request differ in length from its {count} keys"
        bad = _outside(ttls_ms, 0, limits.api.TTL_MS_MAX)
        if bad is not None:
            return f"ttl_ms is {bad}: 1 to {limits.api.TTL_MS_MAX} is allowed, 0 means none"
    if expiries_ms is not None:
        if len(expiries_ms) != count:
            return f"columns of the request differ in length from its {count} keys"
        lowest = KEEP_EXPIRY if isinstance(message, PutRequest) else 0
        bad = _outside(expiries_ms, lowest, limits.api.EXPIRY_MS_MAX)
        if bad is not None:
            return (
                f"expires_at_ms is {bad}: 1 to {limits.api.EXPIRY_MS_MAX} is allowed, 0 means none"
            )
    return None


def _outside(column: list[int], lowest: int, highest: int) -> int | None:
    """Return a number of the column that is out of range."""
    if min(column) < lowest:
        return min(column)
    return max(column) if max(column) > highest else None


def _stamps(clock: Clock, metrics: Metrics, config: NodeConfig, put: PutRequest) -> str | None:
    if put.times is None:
        return None
    now_ms = clock.wall_now_ms()
    latest = clock.hlc.latest_accepted(now_ms)
    newest = max(put.times)
    if newest > latest:
        metrics.rejected_timestamps += 1
        return (
            f"stamp stands {(newest >> 16) - now_ms} ms ahead of this node's clock:"
            f" at most {config.clock_offset_ms_max} ms are allowed"
        )
    age_ms = now_ms - (min(put.times) >> 16)
    if age_ms > config.stamp_age_ms_max:
        return f"stamp is {age_ms} ms old: at most {config.stamp_age_ms_max} ms are allowed"
    return None


def _count(name: str, replicas: int, placement: Placement) -> str | None:
    n = placement.keyspace.n
    if 0 <= replicas <= n:
        return None
    return f"{name} is {replicas}: 1 to {n} is allowed (keyspace {placement.name} has n={n})"


def check_timeout(timeout_ms: int) -> str | None:
    """Return why a timeout cannot be kept, or None; 0 is the node's default."""
    if 0 <= timeout_ms <= limits.api.DEADLINE_MS_MAX:
        return None
    return f"timeout is {timeout_ms} ms: 1 to {limits.api.DEADLINE_MS_MAX} is allowed"


def _invalid(reason: str) -> Failure:
    return Failure(ErrorKind.INVALID, reason)
