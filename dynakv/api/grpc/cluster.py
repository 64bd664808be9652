"""The methods of KVStore that change the ring, on their way to the node.

The methods about keyspaces of KVStore: changes on their way to the node, and the list.
"""

from collections.abc import Callable
from typing import Final, TypeVar

from dynakv.api.grpc.handler import (
    QUEUE_FULL,
    Context,
    Method,
    require_cluster,
    submit,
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
from dynakv.core.topology.changes import LayoutChange
from dynakv.core.topology.keyspace_changes import KeyspaceChange
from dynakv.errors import Failure
from dynakv.interfaces import ClientHandler, NodeAdmin
from dynakv.node.messages.client import ChangeResponse, ErrorResponse
from dynakv.v1 import cluster_pb2, keyspaces_pb2, ring_changes_pb2

SERVICE: Final = cluster_pb2.DESCRIPTOR.services_by_name["Cluster"]

CHANGE_TIMEOUT_MS = 10_000  # without a deadline of the caller: several disks have to answer


async def change_layout(inbox: ClientHandler, change: LayoutChange) -> ChangeResponse | Failure:
    """Hand a change of the layout to the node; return what became of it."""
    collector = submit(inbox, change)
    if collector is None:
        return QUEUE_FULL
    (part,) = await collector.parts()
    if isinstance(part, ErrorResponse):
        return part.failure
    assert isinstance(part, ChangeResponse)
    return part


_Response = TypeVar(
    "_Response",
    keyspaces_pb2.CreateKeyspaceResponse,
    keyspaces_pb2.AlterKeyspaceResponse,
    keyspaces_pb2.DropKeyspaceResponse,
)


class Cluster:
    """Serves them out of one node's inbox."""

    def __init__(self, inbox: ClientHandler, admin: NodeAdmin) -> None:
        """Serve `inbox`."""
        self._inbox = inbox
        self._admin = admin

    def handlers(self) -> dict[str, Method]:
        """Return the handler of each method."""
        inbox = self._inbox
        return {
            "CreateKeyspace": unary(
                require_cluster(inbox, self.create), keyspaces_pb2.CreateKeyspaceRequest
            ),
            "AlterKeyspace": unary(
                require_cluster(inbox, self.alter), keyspaces_pb2.AlterKeyspaceRequest
            ),
            "DropKeyspace": unary(
                require_cluster(inbox, self.drop), keyspaces_pb2.DropKeyspaceRequest
            ),
            "ListKeyspaces": unary(
                require_cluster(inbox, self.list), keyspaces_pb2.ListKeyspacesRequest
            ),
            "ChangeRing": unary(self.change_ring, ring_changes_pb2.ChangeRingRequest),
            "RevertRing": unary(self.revert_ring, ring_changes_pb2.RevertRingRequest),
        }

    async def create(
        self, request: keyspaces_pb2.CreateKeyspaceRequest, context: Context
    ) -> keyspaces_pb2.CreateKeyspaceResponse | Failure:
        """Add a keyspace."""
        change = decode_create_keyspace(request, timeout_ms(context) or CHANGE_TIMEOUT_MS)
        return await self._change_keyspace(change, keyspaces_pb2.CreateKeyspaceResponse)

    async def alter(
        self, request: keyspaces_pb2.AlterKeyspaceRequest, context: Context
    ) -> keyspaces_pb2.AlterKeyspaceResponse | Failure:
        """Change what may change of a keyspace."""
        change = decode_alter_keyspace(request, timeout_ms(context) or CHANGE_TIMEOUT_MS)
        return await self._change_keyspace(change, keyspaces_pb2.AlterKeyspaceResponse)

    async def drop(
        self, request: keyspaces_pb2.DropKeyspaceRequest, context: Context
    ) -> keyspaces_pb2.DropKeyspaceResponse | Failure:
        """Remove a keyspace with all it holds."""
        change = decode_drop_keyspace(request, timeout_ms(context) or CHANGE_TIMEOUT_MS)
        return await self._change_keyspace(change, keyspaces_pb2.DropKeyspaceResponse)

    async def list(
        self, request: keyspaces_pb2.ListKeyspacesRequest, context: Context
    ) -> keyspaces_pb2.ListKeyspacesResponse:
        """Return the keyspaces in force here, and who is not known to have the same layout."""
        del request, context
        header, layout = self._inbox.header(), self._inbox.layout()
        node = self._admin.status().node
        return keyspaces_pb2.ListKeyspacesResponse(
            hlc=header.hlc,
            answered_by=header.node_id,
            epoch=layout.epoch,
            newest_epoch=node.newest_epoch,
            behind=[p.node_id for p in node.peers if p.epoch is None or p.epoch < layout.epoch],
            keyspaces=[encode_keyspace(keyspace) for keyspace in layout.keyspaces],
        )

    async def change_ring(
        self, request: ring_changes_pb2.ChangeRingRequest, context: Context
    ) -> ring_changes_pb2.ChangeRingResponse | Failure:
        """Stage changes of members, and apply what is staged where that is asked for."""
        asked = decode_change_ring(request, timeout_ms(context) or CHANGE_TIMEOUT_MS)
        done = await change_layout(self._inbox, asked)
        if isinstance(done, Failure):
            return done
        return ring_changes_pb2.ChangeRingResponse(hlc=self._inbox.header().hlc, epoch=done.epoch)

    async def revert_ring(
        self, request: ring_changes_pb2.RevertRingRequest, context: Context
    ) -> ring_changes_pb2.RevertRingResponse | Failure:
        """Lead a change back, or forget what is staged."""
        asked = decode_revert_ring(request, timeout_ms(context) or CHANGE_TIMEOUT_MS)
        done = await change_layout(self._inbox, asked)
        if isinstance(done, Failure):
            return done
        return ring_changes_pb2.RevertRingResponse(hlc=self._inbox.header().hlc, epoch=done.epoch)

    async def _change_keyspace(
        self, change: KeyspaceChange, response: Callable[..., _Response]
    ) -> _Response | Failure:
        done = await change_layout(self._inbox, change)
        if isinstance(done, Failure):
            return done
        hlc = self._inbox.header().hlc
        return response(hlc=hlc, epoch=done.epoch, keyspace_id=done.keyspace_id)
