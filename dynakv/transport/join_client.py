"""The calls that a node makes to a cluster while it is joining or has changed its address.

The node has no links to its peers at that point, so these are unary calls to their peer ports.
Each function takes `tls`, the node's certificates, which is None if the cluster does not use TLS.
"""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

import grpc.aio
import msgspec
from msgspec import Struct

from dynakv import limits
from dynakv.codec.layout import encode_member_changes
from dynakv.core.address import grpc_target
from dynakv.core.recipient import Recipient
from dynakv.core.topology.layout import Layout, Member, SetAddress
from dynakv.core.topology.validation import decode_verified
from dynakv.core.versions import SUPPORTED_VERSIONS
from dynakv.errors import PeerError, RefusedError
from dynakv.security.tls import NodeTls
from dynakv.transport.peer_channel import PeerChannel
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
    """A member's response to a join request, with the cluster's current metadata (`layout`)."""

    layout: Layout
    waits_for: str  # The reason why the node is not a member yet. Empty if it is one.
    node_id: str  # The member that responded.
    # The run ID and the commit sequence number that it last saw from the joining node, or zeros.
    last_seen: tuple[int, int]


async def request_join(
    address: str,
    member: Member,
    *,
    admit: bool,
    timeout_s: float,
    in_memory: bool = False,
    tls: NodeTls | None = None,
) -> JoinResponse | str:
    """Send a join request to one member of a cluster.

    Args:
        address: The peer address of that member.
        member: The node that wants to join.
        admit: Add the node immediately, without an operator's approval.
        timeout_s: Timeout of the call.
        in_memory: True if the node uses the `memory` storage engine.
        tls: The node's certificates.

    Returns:
        The member's response, or the error message of a failure that is worth retrying.

    Raises:
        RefusedError: A retry would not help. The node's ID or address is taken, the node
            does not support the cluster's version or storage engine, or the address is not a peer
            port.
        PeerError: The member returned a layout that cannot be decoded.
    """
    request = pb.AddNodeRequest(
        node_id=member.node_id,
        address=member.address,
        zone=member.zone,
        region=member.region,
        weight=member.weight,
        admit=admit,
        version=SUPPORTED_VERSIONS.newest,
        oldest_version=SUPPORTED_VERSIONS.oldest,
        in_memory=in_memory,
    )
    async with _open_channel(address, tls) as channel:
        stub = node_internal_pb2_grpc.NodeInternalStub(channel)
        try:
            response = await stub.AddNode(request, timeout=timeout_s)
        except grpc.aio.AioRpcError as error:
            return _describe_error(address, error)
    try:
        layout = decode_verified(response.layout)
        last_seen = (response.known_run_id, response.known_sequence)
        return JoinResponse(layout, response.waits_for, response.node_id, last_seen)
    except msgspec.DecodeError as error:
        raise PeerError(f"{address} returned an invalid layout: {error}") from None


async def fetch_ring_state(
    address: str, timeout_s: float, tls: NodeTls | None = None
) -> ring_pb2.GetRingStateResponse | None:
    """Return the ring state of the node at a peer address, or None if it does not respond."""
    async with _open_channel(address, tls) as channel:
        stub = node_internal_pb2_grpc.NodeInternalStub(channel)
        try:
            state: ring_pb2.GetRingStateResponse = await stub.GetRingState(
                ring_pb2.GetRingStateRequest(), timeout=timeout_s
            )
        except grpc.aio.AioRpcError:
            return None
    if tls is not None and state.answered_by != channel.certified_node:
        return None
    return state


async def fetch_identity(
    address: str, timeout_s: float, tls: NodeTls | None = None
) -> tuple[str, int]:
    """Return the node ID and cluster ID of the node at a peer address, or ("", 0) on failure."""
    state = await fetch_ring_state(address, timeout_s, tls)
    return ("", 0) if state is None else (state.answered_by, state.cluster_id)


async def fetch_run_id(
    address: str, node_id: str, cluster_id: int, timeout_s: float, tls: NodeTls | None = None
) -> int | None:
    """Return the random ID of a node's current process, which changes at every restart.

    Return None if the node with this node ID and cluster ID does not respond at `address`.
    """
    async with _open_channel(address, tls, node_id) as channel:
        stub = node_internal_pb2_grpc.NodeInternalStub(channel)
        try:
            pong = await stub.Heartbeat(pb.Ping(), timeout=timeout_s)
        except grpc.aio.AioRpcError:
            return None
    same = (pong.node_id, pong.cluster_id) == (node_id, cluster_id)
    return int(pong.run_id) if same else None


async def request_ring_change(
    addresses: Sequence[str],
    cluster_id: int,
    change: SetAddress,
    timeout_s: float,
    tls: NodeTls | None = None,
) -> str:
    """Ask the cluster to change this node's address now, regardless of any staged changes.

    The addresses are tried in turn. Failures are retried, because during a rebalance a member
    briefly rejects changes whenever it is about to receive the next version of the cluster
    metadata. The change must therefore be safe to send twice.

    Args:
        addresses: Peer addresses of members; at least one.
        cluster_id: The ID of this node's cluster. A node of another cluster rejects the change.
        change: The change to apply.
        timeout_s: Timeout of each call. No new pass over the addresses starts after this time.
        tls: The node's certificates.

    Returns:
        An empty string if the change was applied, otherwise the last error.
    """
    request = ring_changes_pb2.ChangeRingRequest(
        changes=encode_member_changes([change]), apply=True, alone=True
    )
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    metadata = Recipient(cluster_id=cluster_id).metadata()
    reason = ""
    while loop.time() < deadline_s:
        for address in addresses:
            async with _open_channel(address, tls) as channel:
                stub = cluster_pb2_grpc.ClusterStub(channel)
                try:
                    await stub.ChangeRing(request, timeout=timeout_s, metadata=metadata)
                except grpc.aio.AioRpcError as error:
                    reason = f"{address}: {error.details()}"
                    if error.code() in _PERMANENT_ERRORS:
                        return reason
                else:
                    return ""
        await asyncio.sleep(_RETRY_INTERVAL_S)
    return reason


def _open_channel(address: str, tls: NodeTls | None, node_id: str | None = None) -> Any:
    if tls is None:
        return grpc.aio.insecure_channel(grpc_target(address), options=_OPTIONS)
    return PeerChannel(address, tls, node_id)


def _describe_error(address: str, error: grpc.aio.AioRpcError) -> str:
    """Return the message of a failed join request, or raise `RefusedError` if it is permanent."""
    if error.code() is grpc.StatusCode.UNIMPLEMENTED:
        raise RefusedError(
            f"{address} does not accept join requests. Use the peer address of a member (port"
            " 50151 by default), not its client address."
        )
    if error.code() in _PERMANENT_ERRORS:
        raise RefusedError(f"{address} rejected the join request: {error.details()}")
    return f"{address}: {error.details()}"
