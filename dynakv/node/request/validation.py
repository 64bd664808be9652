"""Validation of client requests. Every request is checked here, whichever API it came through.

The functions return an error instead of raising it. Each error message names the field, its value
and the limit.
"""

from dynakv import limits
from dynakv.core.hlc import COUNTER_BITS, make_timestamp, wall_ms_of
from dynakv.core.record import Record
from dynakv.core.topology.failures import retryable_if_outdated, unknown_keyspace
from dynakv.core.topology.layout import HOW_TO_GET_RAFT, Mode, NodeId
from dynakv.core.topology.restore import no_such_restore
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    CountRequest,
    DataRequest,
    ExecuteRequest,
    ExpireRequest,
    ExportRequest,
    GetRequest,
    ListRequest,
    PutRequest,
    ReplicateRequest,
    RestoreRequest,
)
from dynakv.node.request.batch_validation import check_batches
from dynakv.node.request.timestamps import check_clock
from dynakv.node.state.clock import Clock
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.peers import Peers
from dynakv.node.state.placement import Placement
from dynakv.node.state.topology import Topology


def validate_request(ctx: Context, request: DataRequest) -> Failure | None:
    """Return the failure with which a request must be rejected, or None if it can be served.

    The kind of the failure says whether the request is invalid or may be retried later.
    """
    if isinstance(request, RestoreRequest):
        return _validate_restore(ctx, request)
    placement = ctx.topology.by_name.get(request.keyspace)
    if placement is None:
        return _unknown_keyspace_failure(ctx.topology, ctx.clock, ctx.node_id, request.keyspace)
    if (failure := _check_mode(request, placement)) is not None:
        # The keyspace may have been dropped and created again in the other mode.
        return retryable_if_outdated(failure, is_outdated=ctx.may_have_old_layout())
    if (failure := _check_node_state(ctx, request)) is not None:
        return failure
    reason = check_timeout(request.timeout_ms)
    match request:
        case ExecuteRequest():
            reason = reason or check_batches(ctx.config, placement, request)
        case ListRequest() | CountRequest() | ExportRequest():
            reason = reason or _check_range(request, placement)
        case GetRequest():
            reason = (
                reason
                or _check_keys(request.keys)
                or _check_replica_count("r", request.r, placement)
            )
            reason = reason or _check_max_age(request.max_age_ms)
        case PutRequest() | ExpireRequest():
            reason = (
                reason
                or _check_keys(request.keys)
                or _check_replica_count("w", request.w, placement)
            )
            reason = reason or _check_written_data(ctx, request)
        case ReplicateRequest():
            reason = reason or _check_record(ctx, request)
    return None if reason is None else _invalid(reason)


def _validate_restore(ctx: Context, request: RestoreRequest) -> Failure | None:
    placement = ctx.topology.by_id.get(request.keyspace_id)
    if placement is None or placement.keyspace.staging is None:
        failure = no_such_restore(request.keyspace_id)
        return retryable_if_outdated(failure, is_outdated=ctx.may_have_old_layout())
    reason = check_timeout(request.timeout_ms) or _check_restored_records(request.records)
    return _check_node_state(ctx, request) if reason is None else _invalid(reason)


def _check_restored_records(records: list[Record]) -> str | None:
    """Check records against the hard limits, because their cluster may have had other settings."""
    if (reason := _check_keys([record.key for record in records])) is not None:
        return reason
    sizes = [len(record.value or b"") for record in records]
    for name, found, limit in (
        ("the size of a value in bytes", max(sizes), limits.api.VALUE_BYTES_HARD_MAX),
        ("the size of all values in bytes", sum(sizes), limits.api.REQUEST_BYTES_MAX),
        ("expires_at_ms", max(record.expiry_ms for record in records), limits.api.EXPIRY_MS_MAX),
    ):
        if found > limit:
            return f"{name} is {found}: at most {limit} is allowed"
    return None if all(r.value_time for r in records) else "stamp_time is 0: it must be at least 1"


def _check_node_state(ctx: Context, request: DataRequest) -> Failure | None:
    """Return a retryable failure if this node is in no state to judge or serve a write."""
    failure = None
    if ctx.topology.restored and isinstance(
        request, PutRequest | ExpireRequest | ReplicateRequest | RestoreRequest
    ):
        failure = check_restored_without_peers(ctx.topology, ctx.peers, ctx.node_id)
    if isinstance(request, PutRequest) and request.times is not None:
        # A node with a wrong clock would report a correct stamp as the caller's mistake.
        return failure or check_clock(ctx)
    return failure


def check_restored_without_peers(
    topology: Topology, peers: Peers, node_id: NodeId
) -> Failure | None:
    """Return a failure if this node was restored from a backup and knows of no other members.

    The backup may be from a time before the other members joined the cluster. The node must not
    change anything yet, because those members would not learn of the change.
    """
    if not topology.restored or peers.ids:
        return None
    return Failure(
        ErrorKind.UNAVAILABLE,
        f"nothing was done: node {node_id} was restored and has no other members in its layout. If"
        " it really is the only node, let it continue with the data it has:"
        f" dynakv-admin accept-data-loss --node {node_id}",
    )


def _check_mode(request: DataRequest, placement: Placement) -> Failure | None:
    """Return a failure if the request uses an option that the keyspace's mode does not support."""
    name, mode = placement.name, placement.keyspace.settings.mode
    if placement.keyspace.staging is not None:
        reason = f"keyspace {name} holds an unfinished restore, so it serves no requests"
        return Failure(ErrorKind.PRECONDITION, reason)
    if mode is not Mode.RAFT:
        feature = None
        if isinstance(request, ExecuteRequest):
            feature = "conditions, appends, increments, batches and request IDs need"
        elif isinstance(request, GetRequest) and request.max_age_ms is not None:
            feature = "max_age_ms needs"
        if feature is None:
            return None
        reason = f"{feature} a keyspace in Raft mode, but {name} is {mode.value}. {HOW_TO_GET_RAFT}"
        return Failure(ErrorKind.PRECONDITION, reason)
    return _check_raft_request(request, name)


def _check_raft_request(request: DataRequest, name: str) -> Failure | None:
    """Return a failure if a request to the Raft keyspace `name` needs a leaderless keyspace."""
    if isinstance(request, ReplicateRequest):
        reason = f"Replicate needs a leaderless keyspace, but {name} is in Raft mode. Use Put."
        return Failure(ErrorKind.PRECONDITION, reason)
    options: list[str] = []
    if isinstance(request, PutRequest | GetRequest | ExpireRequest) and request.level is not None:
        options.append("level")
    if isinstance(request, PutRequest | ExpireRequest) and request.w:
        options.append("w")
    if isinstance(request, GetRequest) and request.r:
        options.append("r")
    if isinstance(request, PutRequest) and request.times is not None:
        options.append("stamp")
    if not options:
        return None
    reason = f"{' and '.join(options)} cannot be chosen: keyspace {name} is in Raft mode"
    return Failure(ErrorKind.PRECONDITION, f"{reason}, where every operation is linearizable")


def _unknown_keyspace_failure(
    topology: Topology, clock: Clock, node_id: NodeId, name: str
) -> Failure:
    """Return the failure for a keyspace that is not in this node's layout.

    The failure is permanent only if the node has no reason to suspect that a newer layout exists.
    """
    layout = topology.layout
    if topology.newest_epoch > layout.epoch:
        return Failure(
            ErrorKind.UNAVAILABLE,
            f"nothing was done: keyspace {name!r} is not known at node {node_id}, whose layout has"
            f" epoch {layout.epoch} while the newest has epoch {topology.newest_epoch}; try again",
        )
    if not clock.monitor.in_sync:  # The node has just started, so others may have a newer layout.
        return Failure(
            ErrorKind.UNAVAILABLE,
            f"nothing was done: keyspace {name!r} is not known at node {node_id}, which has"
            " not reached a majority of the members since it started; try again",
        )
    return unknown_keyspace(name, topology.by_name)


def _check_keys(keys: list[bytes]) -> str | None:
    count = len(keys)
    if count == 1 and 1 <= len(keys[0]) <= limits.api.KEY_BYTES_MAX:
        return None  # Fast path for the most common case: 0.08 us instead of 0.33 us.
    if not 1 <= count <= limits.api.REQUEST_KEYS_MAX:
        return f"a request has {count} keys: 1 to {limits.api.REQUEST_KEYS_MAX} are allowed"
    lengths = list(map(len, keys))
    longest = max(lengths)
    if longest > limits.api.KEY_BYTES_MAX:
        return f"key has {longest} bytes: at most {limits.api.KEY_BYTES_MAX} are allowed"
    if min(lengths) == 0:
        return f"key is empty: 1 to {limits.api.KEY_BYTES_MAX} bytes are allowed"
    return None


def _check_range(
    request: ListRequest | CountRequest | ExportRequest, placement: Placement
) -> str | None:
    if isinstance(request, ExportRequest):
        return _check_export(request, placement)
    # Any group number is valid, because a missing group has no keys.
    after, limit = (request.after, request.limit) if isinstance(request, ListRequest) else (None, 0)
    for name, key in (("start", request.start), ("end", request.end), ("after", after)):
        if key is not None and len(key) > limits.api.KEY_BYTES_MAX:
            return f"{name} has {len(key)} bytes: at most {limits.api.KEY_BYTES_MAX} are allowed"
    if not 0 <= limit <= limits.api.LIST_KEYS_MAX:
        return (
            f"limit is {limit}: 1 to {limits.api.LIST_KEYS_MAX} is allowed,"
            " 0 means as many as fit in a page"
        )
    return None


def _check_export(request: ExportRequest, placement: Placement) -> str | None:
    groups, size = len(placement.replicas), len(request.cursor)
    if placement.keyspace_id != request.keyspace_id:
        return f"keyspace {placement.name} no longer has the ID {request.keyspace_id:016x}"
    if not 0 <= request.group < groups:
        return f"group is {request.group}: keyspace {placement.name} has groups 0 to {groups - 1}"
    if size > limits.api.KEY_BYTES_MAX:
        return f"cursor has {size} bytes: at most {limits.api.KEY_BYTES_MAX} are allowed"
    return None


def _check_written_data(ctx: Context, request: PutRequest | ExpireRequest) -> str | None:
    reason = _check_expiries(request)
    if reason is None and isinstance(request, PutRequest):
        return _check_values(ctx.config, request) or _check_stamps(ctx, request)
    return reason


def _check_values(config: NodeConfig, put: PutRequest) -> str | None:
    count = len(put.keys)
    if (
        len(put.values) != count
        or (put.times is not None and len(put.times) != count)
        or (put.writers is not None and len(put.writers) != count)
    ):
        return f"the lists of the request must all have the same length as its {count} keys"
    if (put.times is None) != (put.writers is None):
        return "stamp: times and writers must both be given or both be omitted"
    if len(put.values) == 1 and len(put.values[0] or b"") <= config.value_bytes_max:
        return None  # Fast path for the most common case.
    lengths = list(map(len, filter(None, put.values)))
    longest = max(lengths, default=0)
    if longest > config.value_bytes_max:
        return (
            f"value has {longest} bytes: at most {config.value_bytes_max} are allowed"
            " (limits.value_bytes_max)"
        )
    if sum(lengths) > limits.api.REQUEST_BYTES_MAX:
        return (
            f"the values of the request have {sum(lengths)} bytes in total:"
            f" at most {limits.api.REQUEST_BYTES_MAX} are allowed"
        )
    return None


def _check_max_age(max_age_ms: int | None) -> str | None:
    if max_age_ms is None or 0 <= max_age_ms <= limits.api.STALENESS_MS_MAX:
        return None
    return f"max_age_ms is {max_age_ms}: 0 to {limits.api.STALENESS_MS_MAX} is allowed"


def _check_expiries(request: PutRequest | ExpireRequest) -> str | None:
    ttls_ms, expiries_ms, count = request.ttls_ms, request.expiries_ms, len(request.keys)
    if ttls_ms is not None:
        if len(ttls_ms) != count:
            return f"the lists of the request must all have the same length as its {count} keys"
        bad = _find_out_of_range(ttls_ms, 0, limits.api.TTL_MS_MAX)
        if bad is not None:
            return f"ttl_ms is {bad}: 1 to {limits.api.TTL_MS_MAX} is allowed, 0 means none"
    if expiries_ms is not None:
        if len(expiries_ms) != count:
            return f"the lists of the request must all have the same length as its {count} keys"
        lowest = KEEP_EXPIRY if isinstance(request, PutRequest) else 0
        bad = _find_out_of_range(expiries_ms, lowest, limits.api.EXPIRY_MS_MAX)
        if bad is not None:
            return (
                f"expires_at_ms is {bad}: 1 to {limits.api.EXPIRY_MS_MAX} is allowed, 0 means none"
            )
    return None


def _find_out_of_range(numbers: list[int], lowest: int, highest: int) -> int | None:
    """Return a number from the list that is outside the inclusive range, if there is one."""
    if min(numbers) < lowest:
        return min(numbers)
    return max(numbers) if max(numbers) > highest else None


def _check_stamps(ctx: Context, put: PutRequest) -> str | None:
    if put.times is None:
        return None
    clock, config = ctx.clock, ctx.config
    now_ms = clock.wall_now_ms()
    latest = clock.hlc.latest_accepted(now_ms)
    newest = max(put.times)
    if newest > latest:
        ctx.metrics.rejected_timestamps += 1
        return (
            f"stamp is {(newest >> 16) - now_ms} ms ahead of this node's clock:"
            f" at most {config.clock_offset_ms_max} ms are allowed"
        )
    age_ms = now_ms - (min(put.times) >> 16)
    if age_ms > config.stamp_age_ms_max:
        return f"stamp is {age_ms} ms old: at most {config.stamp_age_ms_max} ms are allowed"
    return None


def _check_record(ctx: Context, request: ReplicateRequest) -> str | None:
    """Return the reason why a record is invalid, or None. The replica applies the GC fence."""
    put = PutRequest(request.keyspace, [request.key], [request.value], None, [request.expiry_ms])
    reason = _check_keys(put.keys) or _check_values(ctx.config, put) or _check_expiries(put)
    if reason is not None:
        return reason
    timestamp, now_ms = request.timestamp, ctx.clock.wall_now_ms()
    if not ctx.clock.monitor.in_sync:
        return None  # The timestamp cannot be judged, and the node will reject it as retryable.
    if timestamp > ctx.clock.hlc.latest_accepted(now_ms):
        ctx.metrics.rejected_timestamps += 1
        problem = (
            f"{wall_ms_of(timestamp) - now_ms} ms ahead of this node's clock: at most"
            f" {ctx.config.clock_offset_ms_max} ms are allowed"
        )
    elif wall_ms_of(timestamp) < limits.api.TIMESTAMP_MS_MIN:
        problem = "before the year 2000"
    else:
        return None
    return (
        f"timestamp is {timestamp}, which is {problem}. A timestamp is the Unix time in ms"
        f" multiplied by {1 << COUNTER_BITS}, so the current one is {make_timestamp(now_ms)}."
    )


def _check_replica_count(name: str, replicas: int, placement: Placement) -> str | None:
    n = placement.keyspace.n
    if 0 <= replicas <= n:
        return None
    return f"{name} is {replicas}: 1 to {n} is allowed (keyspace {placement.name} has n={n})"


def check_timeout(timeout_ms: int) -> str | None:
    """Return the reason why a timeout is invalid, or None. A timeout of 0 selects the default."""
    if 0 <= timeout_ms <= limits.api.DEADLINE_MS_MAX:
        return None
    return f"timeout is {timeout_ms} ms: 1 to {limits.api.DEADLINE_MS_MAX} is allowed"


def _invalid(reason: str) -> Failure:
    return Failure(ErrorKind.INVALID, reason)
