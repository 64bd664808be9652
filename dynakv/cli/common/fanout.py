"""Fan-out: administrative calls to all nodes of a cluster at once, with one shared timeout.

`query_cluster` starts with the given endpoints. Each response lists the client addresses of the
cluster's nodes, which are then queried too. A dead node fails at once, and a paused or partitioned
node fails when the timeout expires. Neither delays the responses of the others.

A failure is normally part of the result. If no node succeeds and a node has rejected the
credentials or denied the call, that error is raised, because the cluster would appear to be down.
"""

import asyncio
import time
from collections.abc import Callable, Container, Coroutine, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from dynakv.cli.common import formats, terminal
from dynakv.cli.common.connection import AdminConnection, NodeRoute
from dynakv.client.security.loader import CredentialLoader
from dynakv.core.recipient import Recipient
from dynakv.errors import (
    AuthenticationError,
    DynaKVError,
    PermissionDeniedError,
    UnreachableError,
    UsageError,
)
from dynakv.reports.replies import NOT_A_CLIENT_PORT, ClusterReplies, NodeReply
from dynakv.v1.node_status_pb2 import InspectKeyResponse
from dynakv.v1.raft_pb2 import ListRaftGroupsRequest
from dynakv.v1.ring_pb2 import MEMBER_STATE_UP, GetRingStateResponse

DEFAULT_TIMEOUT_MS: Final = 1_200
# `dynakv-admin status` waits this long for a node that may only be busy.
BUSY_TIMEOUT_MS: Final = 5_000

T = TypeVar("T")


async def query_cluster(
    endpoints: Sequence[str],
    timeout_ms: int = DEFAULT_TIMEOUT_MS,
    busy_timeout_ms: int = 0,
    *,
    with_meta_group: bool = False,
) -> ClusterReplies:
    """Discover the nodes behind `endpoints`, and fetch the ring state and status of each.

    Return as soon as every known node has responded, or after `timeout_ms`. A higher
    `busy_timeout_ms` applies instead while a missing node may only be busy: some node reports it as
    up, or no node has responded yet. Failures of nodes are recorded in `NodeReply.error`.
    The Raft groups are fetched if there is a Raft keyspace, or if `with_meta_group` is true.
    """
    _check_credentials(endpoints)
    timeout_ms = formats.request_timeout_ms(timeout_ms)
    errors: list[DynaKVError] = []
    busy_timeout_ms = formats.request_timeout_ms(max(timeout_ms, busy_timeout_ms))
    tasks: dict[str, asyncio.Task[None]] = {}
    replies: dict[str, NodeReply] = {}

    def start_queries(addresses: Iterable[str], cluster_id: int = 0) -> None:
        for address in addresses:
            if address and address not in tasks:
                tasks[address] = asyncio.create_task(
                    _query_node(
                        _any_node(address, cluster_id),
                        busy_timeout_ms,
                        replies,
                        errors,
                        start_queries,
                        with_meta_group=with_meta_group,
                    )
                )

    start_queries(endpoints)
    started_s, limit_ms = time.monotonic(), timeout_ms
    while not _is_complete(replies):
        pending = {address: task for address, task in tasks.items() if not task.done()}
        elapsed_s = time.monotonic() - started_s
        if pending and elapsed_s >= timeout_ms / 1000:
            limit_ms = busy_timeout_ms if _may_be_busy(pending, replies) else timeout_ms
        remaining_s = limit_ms / 1000 - elapsed_s
        if not pending or remaining_s <= 0:
            break
        await asyncio.wait(
            pending.values(), timeout=remaining_s, return_when=asyncio.FIRST_COMPLETED
        )
    await _cancel(tasks.values())
    if all(reply.status is None for reply in replies.values()):
        _raise_access_error(errors)
    for address in tasks:
        reply = replies.get(address, NodeReply())
        if not (reply.complete or reply.error):
            replies[address] = replace(reply, error=f"no answer within {limit_ms / 1000:g} s")
    return ClusterReplies(list(endpoints), replies, limit_ms, _find_tls_problem(errors))


def _may_be_busy(pending: Container[str], replies: dict[str, NodeReply]) -> bool:
    """Return True unless the responses so far show that no node at a pending address is up."""
    states = [reply.state for reply in replies.values() if reply.state is not None]
    return not states or any(
        member.client_address in pending and member.state == MEMBER_STATE_UP
        for state in states
        for member in state.members
    )


def require_complete(state: GetRingStateResponse) -> GetRingStateResponse:
    """Return a ring state, or raise PermissionDeniedError if the user may see only a part of it."""
    if state.routing_only:
        raise PermissionDeniedError("this command needs the monitor permission on the cluster")
    return state


async def first_ring_state(
    endpoints: Sequence[str], timeout_ms: int = DEFAULT_TIMEOUT_MS
) -> GetRingStateResponse:
    """Return the ring state from the first endpoint that responds, or raise UnreachableError."""

    async def state(connection: AdminConnection) -> GetRingStateResponse:
        return await connection.ring_state(timeout_ms)

    _check_credentials(endpoints)
    timeout_ms = formats.request_timeout_ms(timeout_ms)
    errors: list[DynaKVError] = []
    tasks = [asyncio.create_task(_call_node(_any_node(e), timeout_ms, state)) for e in endpoints]
    try:
        for done in asyncio.as_completed(tasks, timeout=timeout_ms / 1000):
            try:
                return await done
            except DynaKVError as error:
                errors.append(error)
    except TimeoutError:
        pass
    finally:
        await _cancel(tasks)
    _raise_access_error(errors)
    raise _unreachable_error(endpoints, timeout_ms, errors)


async def newest_ring_state(
    endpoints: Sequence[str], timeout_ms: int = DEFAULT_TIMEOUT_MS, *, cluster_id: int = 0
) -> GetRingStateResponse:
    """Query all endpoints and return the ring state with the highest epoch (metadata version).

    A partitioned node can have an outdated ring state. Unless `cluster_id` is 0, only nodes of that
    cluster respond. Raise UnreachableError if no endpoint responds.
    """

    async def state(connection: AdminConnection) -> GetRingStateResponse:
        return await connection.ring_state(timeout_ms)

    _check_credentials(endpoints)
    timeout_ms = formats.request_timeout_ms(timeout_ms)
    errors: list[DynaKVError] = []
    results = await _call_each(
        {e: _any_node(e, cluster_id) for e in endpoints}, state, timeout_ms, errors
    )
    states = [answer for answer in results.values() if not isinstance(answer, str)]
    if not states:
        raise _unreachable_error(endpoints, timeout_ms, errors)
    return max(states, key=lambda state: state.epoch)


def _unreachable_error(
    endpoints: Sequence[str], timeout_ms: int, errors: Iterable[DynaKVError]
) -> UnreachableError:
    if tls_problem := _find_tls_problem(errors):
        return terminal.unreachable_error(endpoints, tls_problem)
    return UnreachableError(
        f"no endpoint answered within {timeout_ms / 1000:g} s; tried {', '.join(endpoints)} "
        "(name the gRPC ports of other nodes with --endpoints or DYNAKV_ENDPOINTS)"
    )


def _any_node(endpoint: str, cluster_id: int = 0) -> NodeRoute:
    return NodeRoute(Recipient(cluster_id=cluster_id), endpoint)


def routes(state: GetRingStateResponse, endpoints: Sequence[str]) -> dict[str, NodeRoute]:
    """Return the route to each member by node ID, sorted by ID.

    The `endpoints` are the fallbacks, because the user may reach a node only through a tunnel or a
    forwarded port.
    """
    return {
        m.node_id: NodeRoute(Recipient(m.node_id, state.cluster_id), m.client_address, endpoints)
        for m in state.members
    }


async def fetch_routes(endpoints: Sequence[str]) -> dict[str, NodeRoute]:
    """Return the `routes` to the members that the first endpoint to respond lists."""
    return routes(await first_ring_state(endpoints), endpoints)


def select_nodes(members: dict[str, NodeRoute], names: Sequence[str]) -> dict[str, NodeRoute]:
    """Return the routes to the named nodes in the given order, or raise UsageError."""
    unknown = [name for name in names if name not in members]
    if unknown:
        raise UsageError(f"no node is named {unknown[0]!r}; there are: {', '.join(members)}")
    return {name: members[name] for name in names}


async def inspect_key(
    nodes: Mapping[str, NodeRoute], key: bytes, keyspace: str, timeout_ms: int = DEFAULT_TIMEOUT_MS
) -> dict[str, InspectKeyResponse | str]:
    """Return, by node ID, the record that each node stores for a key, or an error message."""

    async def one(connection: AdminConnection) -> InspectKeyResponse:
        return await connection.inspect_key(key, keyspace, timeout_ms)

    return await call_each(nodes, one, timeout_ms)


async def call_each(
    nodes: Mapping[str, NodeRoute],
    call: Callable[[AdminConnection], Coroutine[Any, Any, T]],
    timeout_ms: int = DEFAULT_TIMEOUT_MS,
) -> dict[str, T | str]:
    """Run `call` against every node concurrently. Return a result or error message by node ID."""
    return await _call_each(nodes, call, formats.request_timeout_ms(timeout_ms), [])


async def _call_each(
    nodes: Mapping[str, NodeRoute],
    call: Callable[[AdminConnection], Coroutine[Any, Any, T]],
    timeout_ms: int,
    errors: list[DynaKVError],
) -> dict[str, T | str]:
    async def answer(route: NodeRoute) -> T | str:
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                return await _call_node(route, timeout_ms, call)
        except TimeoutError:
            return f"no answer within {timeout_ms / 1000:g} s"
        except DynaKVError as error:
            errors.append(error)
            return _describe_error(error)

    answers = await asyncio.gather(*map(answer, nodes.values()))
    if all(isinstance(result, str) for result in answers):
        _raise_access_error(errors)
    return dict(zip(nodes, answers, strict=True))


async def _query_node(
    route: NodeRoute,
    timeout_ms: int,
    replies: dict[str, NodeReply],
    errors: list[DynaKVError],
    on_addresses: Callable[[Iterable[str], int], None],
    *,
    with_meta_group: bool,
) -> None:
    """Query one address. Store each response in `replies` at once, in case a later call hangs.

    Any member may respond, because the status report indexes the replies by the responder's ID.
    """
    address, reply = route.address, NodeReply()
    try:
        async with AdminConnection.to_node(route, timeout_ms) as connection:
            state = await connection.ring_state(timeout_ms)
            reply = replies[address] = NodeReply(state)
            on_addresses((m.client_address for m in state.members), state.cluster_id)
            started = time.perf_counter()
            status = await connection.node_status(timeout_ms)
            probe_ms = (time.perf_counter() - started) * 1000
            reply = NodeReply(state, status, probe_ms, needs_raft=with_meta_group)
            replies[address] = reply
            if not reply.complete:
                groups = ListRaftGroupsRequest()
                raft = await connection.administer("ListRaftGroups", groups, timeout_ms)
                replies[address] = replace(reply, raft=raft)
    except DynaKVError as error:
        errors.append(error)
        replies[address] = replace(reply, error=_describe_error(error))


def _is_complete(replies: dict[str, NodeReply]) -> bool:
    """Return True if every cluster member that any reply lists has responded to all calls."""
    members: set[str] = set()
    for reply in replies.values():
        if reply.state is not None:
            members.update(member.node_id for member in reply.state.members)
    responded = {r.status.node_id for r in replies.values() if r.status is not None and r.complete}
    return bool(members) and members <= responded


def _check_credentials(endpoints: Iterable[str]) -> None:
    """Raise UsageError if the credentials are invalid, or must not be sent to an endpoint."""
    loader = CredentialLoader()
    for endpoint in endpoints:
        loader.check_endpoint(endpoint)


def _raise_access_error(errors: Iterable[DynaKVError]) -> None:
    for error in errors:
        if isinstance(error, AuthenticationError | PermissionDeniedError):
            raise error


def _find_tls_problem(errors: Iterable[DynaKVError]) -> str:
    problems = (error.node_message for error in errors if isinstance(error, UnreachableError))
    return next(filter(None, problems), "")


def _describe_error(error: DynaKVError) -> str:
    if isinstance(error, UnreachableError):
        return error.node_message.partition(": ")[2] or "no connection"
    if isinstance(error, UsageError) and "UNIMPLEMENTED" in str(error):
        return NOT_A_CLIENT_PORT
    return str(error)


async def _call_node(
    route: NodeRoute, timeout_ms: int, use: Callable[[AdminConnection], Coroutine[Any, Any, T]]
) -> T:
    async with AdminConnection.to_node(route, timeout_ms) as connection:
        return await use(connection)


async def _cancel(tasks: Iterable[asyncio.Task[Any]]) -> None:
    tasks = list(tasks)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
