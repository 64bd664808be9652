"""The unary methods of the NodeInternal service, which the peer port serves.

The requests of other nodes arrive on the service's streaming method, Exchange (`exchange.py`).
"""

import asyncio
from typing import Final

from dynakv.api.grpc.handler import Context, Method, unary
from dynakv.api.grpc.join import JoinRequests
from dynakv.api.grpc.ring_state import RingState
from dynakv.codec import frame as codec_frame
from dynakv.codec import membership, replica
from dynakv.interfaces import NodeHandle
from dynakv.node.messages.membership import PeerHeartbeatResponse
from dynakv.node.messages.peer import FailureReason, Header, PeerFailure, PeerRequest, PeerResponse
from dynakv.node.messages.replica import ReplicaWriteResponse
from dynakv.v1 import node_internal_pb2 as pb
from dynakv.v1 import ring_pb2

SERVICE: Final = pb.DESCRIPTOR.services_by_name["NodeInternal"]


class NodeInternal:
    """The implementation of the NodeInternal gRPC service for one node."""

    def __init__(self, node: NodeHandle, join_requests: JoinRequests | None = None) -> None:
        """Create the service.

        `join_requests` is the list of nodes that wait to join. Pass the KVStore service's list, so
        that both services report the same nodes.
        """
        self._node = node
        self._join_requests = join_requests or JoinRequests(node)
        self._ring_state = RingState(node, self._join_requests)

    def handlers(self) -> dict[str, Method]:
        """Return the gRPC handler of each unary method, by method name."""
        return {
            "Replicate": unary(self.replicate, pb.ReplicateRequest),
            "AddNode": unary(self._join_requests.add_node, pb.AddNodeRequest),
            "Heartbeat": unary(self.heartbeat, pb.HeartbeatRequest),
            "GetRingState": unary(self._ring_state.get, ring_pb2.GetRingStateRequest),
        }

    async def replicate(
        self, request: pb.ReplicateRequest, context: Context
    ) -> pb.ReplicateResponse:
        """Merge the request's records into this replica, and respond once they are durable."""
        del context
        result = await self._submit(
            codec_frame.decode_header(request.header), replica.decode_write_request(request.write)
        )
        response = pb.ReplicateResponse(header=codec_frame.encode_header(self._node.header()))
        if isinstance(result, PeerFailure):
            codec_frame.fill_failure(response.failure, result)
        else:
            assert isinstance(result, ReplicaWriteResponse)
            response.write.SetInParent()
            replica.fill_write_response(response.write, result)
        return response

    async def heartbeat(
        self, request: pb.HeartbeatRequest, context: Context
    ) -> pb.HeartbeatResponse:
        """Pass one heartbeat to the node and return the node's response."""
        del context
        result = await self._submit(
            codec_frame.decode_header(request.header),
            membership.decode_heartbeat_request(request.heartbeat),
        )
        response = pb.HeartbeatResponse(header=codec_frame.encode_header(self._node.header()))
        if isinstance(result, PeerFailure):
            codec_frame.fill_failure(response.failure, result)
        else:
            assert isinstance(result, PeerHeartbeatResponse)
            response.heartbeat.SetInParent()
            membership.fill_heartbeat_response(response.heartbeat, result)
        return response

    async def _submit(self, header: Header, request: PeerRequest) -> PeerResponse:
        if not self._node.handle_header(header):
            return PeerFailure(FailureReason.CLUSTER_MISMATCH)
        future: asyncio.Future[PeerResponse] = asyncio.get_running_loop().create_future()

        def respond(response: PeerResponse) -> None:
            if not future.done():  # It is done already if the call was cancelled.
                future.set_result(response)

        if not self._node.submit_peer_request(header.node_id, request, respond):
            return PeerFailure(FailureReason.OVERLOADED)
        return await future
