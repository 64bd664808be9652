"""Rejection of the gRPC calls that name another node or cluster (`core/recipient.py`).

The check applies to every method of the client port and the peer port. It comes before
authentication, so that credentials for another cluster do not count as a failed login. A rejection
therefore reveals only the node's ID, which is also in its certificate.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final

import grpc

from dynakv.api.grpc.engine.call import Call, EngineMethod, Gate, Metadata
from dynakv.api.grpc.handler import Context
from dynakv.api.grpc.status import status_of
from dynakv.core.recipient import CLUSTER_ID_HEADER, NODE_ID_HEADER
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import ClientHandler

_NODE_ID: Final = NODE_ID_HEADER.encode()
_CLUSTER_ID: Final = CLUSTER_ID_HEADER.encode()


class RecipientGate(grpc.aio.ServerInterceptor):
    """Lets a call pass only if it names this node and its cluster, or names neither.

    The engine `nghttp2` calls `admit`, and the engine `grpcio` uses this object as an interceptor.
    """

    def __init__(self, node: ClientHandler, next_gate: Gate | None = None) -> None:
        """Create the gate of one port. `admit` hands the calls that pass to `next_gate`."""
        self._node = node
        self._next_gate = next_gate or Call.accept

    def _rejection(
        self, node_id: str, cluster_id: str
    ) -> tuple[grpc.StatusCode, str, Metadata] | None:
        """Return the status for a call with these metadata values, or None if it may pass."""
        own = self._node.header()
        # The caller may not know the new ID that the cluster got in an unsafe recovery.
        clusters = [f"{known:016x}" for known in (own.cluster_id, *self._node.former_clusters())]
        if cluster_id and cluster_id.lower() not in clusters:
            wanted, reached = f"cluster {cluster_id:.80}", f"{own.node_id} of another cluster"
        elif node_id and node_id != own.node_id:
            wanted, reached = f"node {node_id:.80}", own.node_id
        else:
            return None
        reason = f"nothing was done: the request is for {wanted}, but it reached node {reached}"
        code, details, metadata = status_of(Failure(ErrorKind.UNAVAILABLE, reason))
        return code, details, (*metadata, (NODE_ID_HEADER, own.node_id))

    def admit(self, call: Call, method: EngineMethod) -> None:
        """Pass on or fail a call whose headers have arrived."""
        headers = call.headers
        if (_NODE_ID in headers or _CLUSTER_ID in headers) and (
            rejection := self._rejection(
                headers.get(_NODE_ID, b"").decode("latin-1"),
                headers.get(_CLUSTER_ID, b"").decode("latin-1"),
            )
        ):
            call.finish(*rejection)
        else:
            self._next_gate(call, method)

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Any]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Any:
        """Return the method's own handler, or one that rejects the call."""
        metadata = dict(handler_call_details.invocation_metadata or ())
        node_id, cluster_id = metadata.get(NODE_ID_HEADER, ""), metadata.get(CLUSTER_ID_HEADER, "")
        rejection = (node_id or cluster_id) and self._rejection(str(node_id), str(cluster_id))
        if not rejection:
            return await continuation(handler_call_details)

        async def reject(_requests: object, context: Context) -> None:
            await context.abort(rejection[0], rejection[1], tuple(rejection[2]))

        return grpc.stream_stream_rpc_method_handler(reject)
