"""The unary methods of the NodeInternal service, which the peer port serves.

The requests of other nodes arrive on the service's streaming method, Exchange (`exchange.py`).
"""

from typing import Final

from dynakv.api.common.submit import QUEUE_FULL, submit
from dynakv.api.grpc.convert import check_times
from dynakv.api.grpc.handler import Context, Method, timeout_ms, unary
from dynakv.api.grpc.join import JoinRequests
from dynakv.api.grpc.ring_state import RingState
from dynakv.core.caller import INTERNAL_CALLER
from dynakv.core.topology.layout import DEFAULT_KEYSPACE
from dynakv.errors import ErrorKind, UsageError
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import ErrorResponse, ReplicateRequest
from dynakv.v1 import node_internal_pb2 as pb
from dynakv.v1 import ring_pb2

SERVICE: Final = pb.DESCRIPTOR.services_by_name["NodeInternal"]


class NodeInternal:
    """The implementation of the NodeInternal gRPC service for one node."""

    def __init__(self, node: ClientHandler, join_requests: JoinRequests | None = None) -> None:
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
            "Heartbeat": unary(self.heartbeat, pb.Ping),
            "GetRingState": unary(self._ring_state.get, ring_pb2.GetRingStateRequest),
        }

    async def replicate(
        self, request: pb.ReplicateRequest, context: Context
    ) -> pb.ReplicateResponse:
        """Merge one record into this node's replica, and respond once it is durable there."""
        try:
            collector = submit(self._node, _decode_replicate(request, context), INTERNAL_CALLER)
        except UsageError as error:
            return pb.ReplicateResponse(error=str(error))
        failure = QUEUE_FULL
        if collector is not None:
            (response,) = await collector.parts()
            if not isinstance(response, ErrorResponse):
                return pb.ReplicateResponse(success=True)
            failure = response.failure
        permanent = failure.kind in (ErrorKind.INVALID, ErrorKind.PRECONDITION)
        return pb.ReplicateResponse(error=failure.reason, retryable=not permanent)

    async def heartbeat(self, request: pb.Ping, context: Context) -> pb.Pong:
        """Return this node's identity. The call does not reach the failure detector."""
        del request, context
        header = self._node.header()
        return pb.Pong(
            node_id=header.node_id,
            cluster_id=header.cluster_id,
            run_id=header.run_id,
            epoch=header.epoch,
            version=header.version,
        )


def _decode_replicate(request: pb.ReplicateRequest, context: Context) -> ReplicateRequest:
    """Return the node's form of a request, or raise `UsageError` if it has none."""
    check_times("expires_at_ms", (request.expires_at_ms,))
    if request.delete and (request.value or request.expires_at_ms):
        raise UsageError("delete cannot be combined with value or expires_at_ms")
    return ReplicateRequest(
        request.keyspace or DEFAULT_KEYSPACE,
        request.key,
        None if request.delete else request.value,
        request.timestamp,
        request.expires_at_ms,
        timeout_ms(context),
    )
