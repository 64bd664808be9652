"""The methods of KVStore that change the ring, on their way to the node.

The methods about keyspaces of KVStore: changes on their way to the node, and the list.
"""

from collections.abc import Callable
from typing import Final, TypeVar

from dynakv.api.grpc.handler import FULL, Context, Method, addressed, submit, timeout_ms, unary
from dynakv.codec.topology import (
    alteration_of,
    creation_of,
    drop_of,
    keyspace_message,
    revert_of,
    ring_change_of,
)
from dynakv.core.topology.changes import LayoutChange
from dynakv.core.topology.keyspace_changes import KeyspaceChange
from dynakv.errors import Failure
from dynakv.interfaces import Inbox
from dynakv.node.messages.client import ChangeResponse, ErrorResponse
from dynakv.v1 import cluster_pb2, keyspaces_pb2, ring_changes_pb2

SERVICE: Final = cluster_pb2.DESCRIPTOR.services_by_name["Cluster"]

CHANGE_MS = 10_000  # without a deadline of the caller: several disks have to answer


async def change_layout(inbox: Inbox, change: LayoutChange) -> ChangeResponse | Failure:
    """Hand a change of the layout to the node; return what became of it."""
    collector = submit(inbox, change)
    if collector is None:
        return FULL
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

    def __init__(self, inbox: Inbox) -> None:
        """Serve `inbox`."""
        self._inbox = inbox

    def handlers(self) -> dict[str, Method]:
        """Return the handler of each method."""
        inbox = self._inbox
        return {
            "CreateKeyspace": unary(
                addressed(inbox, self.create), keyspaces_pb2.CreateKeyspaceRequest
            ),
            "AlterKeyspace": unary(
                addressed(inbox, self.alter), keyspaces_pb2.AlterKeyspaceRequest
            ),
            "DropKeyspace": unary(addressed(inbox, self.drop), keyspaces_pb2.DropKeyspaceRequest),
            "ListKeyspaces": unary(addressed(inbox, self.list), keyspaces_pb2.ListKeyspacesRequest),
            "ChangeRing": unary(self.change, ring_changes_pb2.ChangeRingRequest),
            "RevertRing": unary(self.revert, ring_changes_pb2.RevertRingRequest),
        }

    async def create(
        self, request: keyspaces_pb2.CreateKeyspaceRequest, context: Context
    ) -> keyspaces_pb2.CreateKeyspaceResponse | Failure:
        """Add a keyspace."""
        change = creation_of(request, timeout_ms(context) or CHANGE_MS)
        return await self._change(change, keyspaces_pb2.CreateKeyspaceResponse)

    async def alter(
        self, request: keyspaces_pb2.AlterKeyspaceRequest, context: Context
    ) -> keyspaces_pb2.AlterKeyspaceResponse | Failure:
        """Change what may change of a keyspace."""
        change = alteration_of(request, timeout_ms(context) or CHANGE_MS)
        return await self._change(change, keyspaces_pb2.AlterKeyspaceResponse)

    async def drop(
        self, request: keyspaces_pb2.DropKeyspaceRequest, context: Context
    ) -> keyspaces_pb2.DropKeyspaceResponse | Failure:
        """Remove a keyspace with all it holds."""
        change = drop_of(request, timeout_ms(context) or CHANGE_MS)
        return await self._change(change, keyspaces_pb2.DropKeyspaceResponse)

    async def list(
        self, request: keyspaces_pb2.ListKeyspacesRequest, context: Context
    ) -> keyspaces_pb2.ListKeyspacesResponse:
        """Return the keyspaces in force here, and who is not known to have the same layout."""
        del request, context
        header, layout = self._inbox.header(), self._inbox.layout()
        node = self._inbox.figures().node
        return keyspaces_pb2.ListKeyspacesResponse(
            hlc=header.hlc,
            answered_by=header.node_id,
            epoch=layout.epoch,
            newest_epoch=node.newest_epoch,
            behind=[p.node_id for p in node.peers if p.epoch is None or p.epoch < layout.epoch],
            keyspaces=[keyspace_message(keyspace) for keyspace in layout.keyspaces],
        )

    async def change(
        self, request: ring_changes_pb2.ChangeRingRequest, context: Context
    ) -> ring_changes_pb2.ChangeRingResponse | Failure:
        """Stage changes of members, and apply what is staged where that is asked for."""
        asked = ring_change_of(request, timeout_ms(context) or CHANGE_MS)
        done = await change_layout(self._inbox, asked)
        if isinstance(done, Failure):
            return done
        return ring_changes_pb2.ChangeRingResponse(hlc=self._inbox.header().hlc, epoch=done.epoch)

    async def revert(
        self, request: ring_changes_pb2.RevertRingRequest, context: Context
    ) -> ring_changes_pb2.RevertRingResponse | Failure:
        """Lead a change back, or forget what is staged."""
        asked = revert_of(request, timeout_ms(context) or CHANGE_MS)
        done = await change_layout(self._inbox, asked)
        if isinstance(done, Failure):
            return done
        return ring_changes_pb2.RevertRingResponse(hlc=self._inbox.header().hlc, epoch=done.epoch)

    async def _change(
        self, change: KeyspaceChange, response: Callable[..., _Response]
    ) -> _Response | Failure:
        done = await change_layout(self._inbox, change)
        if isinstance(done, Failure):
            return done
        hlc = self._inbox.header().hlc
        return response(hlc=hlc, epoch=done.epoch, keyspace_id=done.keyspace_id)
