"""The Cluster service, which changes the keyspaces and the members of the cluster.

Each change is submitted to the local node, which forwards it to the leader of the meta group. That
is the Raft group that commits the layout: the cluster's members, keyspaces and replica placement.
"""

from collections.abc import Callable
from typing import Final, TypeVar

from dynakv.api.common.submit import change_layout
from dynakv.api.grpc.handler import (
    Context,
    Method,
    caller_of,
    require_cluster,
    rights_of,
    timeout_ms,
    unary,
)
from dynakv.codec.layout import (
    decode_alter_keyspace,
    decode_change_ring,
    decode_create_keyspace,
    decode_drop_keyspace,
    decode_revert_ring,
    encode_keyspace,
)
from dynakv.core.topology.keyspace_changes import KeyspaceChange
from dynakv.errors import Failure
from dynakv.interfaces import ClientHandler, NodeAdmin
from dynakv.limits.topology import CHANGE_TIMEOUT_MS
from dynakv.v1 import cluster_pb2, keyspaces_pb2, ring_changes_pb2

SERVICE: Final = cluster_pb2.DESCRIPTOR.services_by_name["Cluster"]


_Response = TypeVar(
    "_Response",
    keyspaces_pb2.CreateKeyspaceResponse,
    keyspaces_pb2.AlterKeyspaceResponse,
    keyspaces_pb2.DropKeyspaceResponse,
)


class Cluster:
    """The implementation of the Cluster gRPC service for one node."""

    def __init__(self, node: ClientHandler, admin: NodeAdmin) -> None:
        """Create the service. `admin` reports which layout version (epoch) each peer has."""
        self._node = node
        self._admin = admin

    def handlers(self) -> dict[str, Method]:
        """Return the gRPC handler of each method, by method name."""
        node = self._node
        return {
            "CreateKeyspace": unary(
                require_cluster(node, self.create), keyspaces_pb2.CreateKeyspaceRequest
            ),
            "AlterKeyspace": unary(
                require_cluster(node, self.alter), keyspaces_pb2.AlterKeyspaceRequest
            ),
            "DropKeyspace": unary(
                require_cluster(node, self.drop), keyspaces_pb2.DropKeyspaceRequest
            ),
            "ListKeyspaces": unary(
                require_cluster(node, self.list), keyspaces_pb2.ListKeyspacesRequest
            ),
            "ChangeRing": unary(self.change_ring, ring_changes_pb2.ChangeRingRequest),
            "RevertRing": unary(self.revert_ring, ring_changes_pb2.RevertRingRequest),
        }

    async def create(
        self, request: keyspaces_pb2.CreateKeyspaceRequest, context: Context
    ) -> keyspaces_pb2.CreateKeyspaceResponse | Failure:
        """Create an empty keyspace."""
        change = decode_create_keyspace(request, timeout_ms(context) or CHANGE_TIMEOUT_MS)
        return await self._change_keyspace(change, context, keyspaces_pb2.CreateKeyspaceResponse)

    async def alter(
        self, request: keyspaces_pb2.AlterKeyspaceRequest, context: Context
    ) -> keyspaces_pb2.AlterKeyspaceResponse | Failure:
        """Change a keyspace's default consistency level, default TTL or Redis database number."""
        change = decode_alter_keyspace(request, timeout_ms(context) or CHANGE_TIMEOUT_MS)
        return await self._change_keyspace(change, context, keyspaces_pb2.AlterKeyspaceResponse)

    async def drop(
        self, request: keyspaces_pb2.DropKeyspaceRequest, context: Context
    ) -> keyspaces_pb2.DropKeyspaceResponse | Failure:
        """Delete a keyspace and all of its data."""
        change = decode_drop_keyspace(request, timeout_ms(context) or CHANGE_TIMEOUT_MS)
        return await self._change_keyspace(change, context, keyspaces_pb2.DropKeyspaceResponse)

    async def list(
        self, request: keyspaces_pb2.ListKeyspacesRequest, context: Context
    ) -> keyspaces_pb2.ListKeyspacesResponse | Failure:
        """Return the keyspaces that the user may see, and the peers that may have older ones."""
        del request
        rights = rights_of(self._node.access, context)
        if isinstance(rights, Failure):
            return rights
        header, layout = self._node.header(), self._node.layout()
        status = self._admin.status().node
        return keyspaces_pb2.ListKeyspacesResponse(
            hlc=header.hlc,
            answered_by=header.node_id,
            epoch=layout.epoch,
            newest_epoch=status.newest_epoch,
            behind=[p.node_id for p in status.peers if p.epoch is None or p.epoch < layout.epoch],
            keyspaces=[
                encode_keyspace(keyspace)
                for keyspace in layout.keyspaces
                if rights is None or rights.can_see(keyspace.settings.name)
            ],
        )

    async def change_ring(
        self, request: ring_changes_pb2.ChangeRingRequest, context: Context
    ) -> ring_changes_pb2.ChangeRingResponse | Failure:
        """Stage membership changes for later review and, if requested, start all staged ones."""
        change = decode_change_ring(request, timeout_ms(context) or CHANGE_TIMEOUT_MS)
        result = await change_layout(self._node, change, caller_of(context))
        if isinstance(result, Failure):
            return result
        return ring_changes_pb2.ChangeRingResponse(hlc=self._node.header().hlc, epoch=result.epoch)

    async def revert_ring(
        self, request: ring_changes_pb2.RevertRingRequest, context: Context
    ) -> ring_changes_pb2.RevertRingResponse | Failure:
        """Discard the staged membership changes. If there are none, revert the running change."""
        change = decode_revert_ring(request, timeout_ms(context) or CHANGE_TIMEOUT_MS)
        result = await change_layout(self._node, change, caller_of(context))
        if isinstance(result, Failure):
            return result
        return ring_changes_pb2.RevertRingResponse(hlc=self._node.header().hlc, epoch=result.epoch)

    async def _change_keyspace(
        self, change: KeyspaceChange, context: Context, response: Callable[..., _Response]
    ) -> _Response | Failure:
        result = await change_layout(self._node, change, caller_of(context))
        if isinstance(result, Failure):
            return result
        hlc = self._node.header().hlc
        return response(hlc=hlc, epoch=result.epoch, keyspace_id=result.keyspace_id)
