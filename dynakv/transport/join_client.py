"""What a node asks members of a cluster that it does not belong to yet, or not at this address."""

import asyncio
from collections.abc import Sequence
from typing import Final

import grpc.aio
import msgspec
from msgspec import Struct

from dynakv import limits
from dynakv.codec.layout import encode_member_changes
from dynakv.core.topology.layout import Layout, Member, MemberChange, decode
from dynakv.errors import PeerError, RefusedError
from dynakv.node.messages.peer import PROTOCOL_VERSION
from dynakv.v1 import cluster_pb2_grpc, node_internal_pb2_grpc, ring_changes_pb2, ring_pb2
from dynakv.v1 import node_internal_pb2 as pb

_OPTIONS: Final = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.max_receive_message_length", limits.transport.MESSAGE_BYTES_MAX),
)
_RETRY_INTERVAL_S: Final = 0.1
_PERMANENT_ERRORS: Final = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.FAILED_PRECONDITION)


class JoinResponse(Struct, frozen=True):
    """What a member told a node that wants to join."""

    layout: Layout
    waits_for: str  # why the layout does not have it yet; empty: it has


async def request_join(
    address: str, member: Member, *, admit: bool, within_s: float
) -> JoinResponse | str:
    """Say to the member at `address` who wants to join; return its layout, or why there is none.

    Raises RefusedError where asking again is no use: the node's id or address is taken, or no
    member listens there.
    """
    request = pb.AddNodeRequest(
        node_id=member.node_id,
        address=member.address,
        zone=member.zone,
        region=member.region,
        weight=member.weight,
        admit=admit,
        version=PROTOCOL_VERSION,
    )
    async with grpc.aio.insecure_channel(address, options=_OPTIONS) as channel:
        stub = node_internal_pb2_grpc.NodeInternalStub(channel)  # type: ignore[no-untyped-call]
        try:
            response = await stub.AddNode(request, timeout=within_s)
        except grpc.aio.AioRpcError as error:
            return _describe_error(address, error)
    try:
        return JoinResponse(decode(response.layout), response.waits_for)
    except msgspec.DecodeError as error:
        raise PeerError(f"{address} answered with a layout that does not parse: {error}") from None


async def fetch_identity(address: str, within_s: float) -> tuple[str, int]:
    """Return node id and cluster id of the member that answers there; ("", 0): nobody does."""
    async with grpc.aio.insecure_channel(address, options=_OPTIONS) as channel:
        stub = node_internal_pb2_grpc.NodeInternalStub(channel)  # type: ignore[no-untyped-call]
        try:
            state = await stub.GetRingState(ring_pb2.GetRingStateRequest(), timeout=within_s)
        except grpc.aio.AioRpcError:
            return "", 0
    return state.answered_by, state.cluster_id


async def fetch_run_id(address: str, node_id: str, cluster_id: int, within_s: float) -> int | None:
    """Return the life of a node, where that one answers there; None: it does not."""
    # Its answer is headed like every frame, also where it takes nothing from who asks.
    request = pb.HeartbeatRequest(header=pb.Header(version=PROTOCOL_VERSION, node_id=node_id))
    async with grpc.aio.insecure_channel(address, options=_OPTIONS) as channel:
        stub = node_internal_pb2_grpc.NodeInternalStub(channel)  # type: ignore[no-untyped-call]
        try:
            found = (await stub.Heartbeat(request, timeout=within_s)).header
        except grpc.aio.AioRpcError:
            return None
    same = (found.node_id, found.cluster_id) == (node_id, cluster_id)
    return int(found.run_id) if same else None


async def request_ring_change(
    addresses: Sequence[str], change: MemberChange, within_s: float
) -> str:
    """Ask the cluster to apply one membership change now, regardless of any staged changes.

    The addresses are tried in turn. Failures are retried, because during a rebalance a member
    briefly rejects changes whenever it is about to receive the next layout. The change must
    therefore be safe to send twice.

    Args:
        addresses: Client addresses of members; at least one.
        change: The change to apply.
        within_s: Timeout of each call. No new pass over the addresses starts after this time.

    Returns:
        An empty string if the change was applied, otherwise the last error.
    """
    request = ring_changes_pb2.ChangeRingRequest(
        changes=encode_member_changes([change]), apply=True, alone=True
    )
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + within_s
    reason = ""
    while loop.time() < deadline_s:
        for address in addresses:
            async with grpc.aio.insecure_channel(address, options=_OPTIONS) as channel:
                stub = cluster_pb2_grpc.ClusterStub(channel)  # type: ignore[no-untyped-call]
                try:
                    await stub.ChangeRing(request, timeout=within_s)
                except grpc.aio.AioRpcError as error:
                    reason = f"{address}: {error.details()}"
                    if error.code() in _PERMANENT_ERRORS:
                        return reason
                else:
                    return ""
        await asyncio.sleep(_RETRY_INTERVAL_S)
    return reason


def _describe_error(address: str, error: grpc.aio.AioRpcError) -> str:
    if error.code() is grpc.StatusCode.UNIMPLEMENTED:
        raise RefusedError(
            f"{address} does not talk to nodes that join: name an address where a member listens"
            " for its peers (50151 by default), not for clients"
        )
    if error.code() in _PERMANENT_ERRORS:
        raise RefusedError(f"{address} refused: {error.details()}")
    return f"{address}: {error.details()}"
