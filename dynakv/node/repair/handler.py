"""Routes the repair, tombstone GC and count requests of peers to the component that serves them."""

from typing import assert_never

from dynakv.node.coordinator.count import count_groups
from dynakv.node.messages.peer import Respond
from dynakv.node.messages.repair import (
    GCFenceRequest,
    GCWatermarkRequest,
    KeyDigestsRequest,
    MerkleCompareRequest,
    RepairRequest,
    ReplicaCountRequest,
)
from dynakv.node.repair.responder import RepairResponder
from dynakv.node.repair.scheduler import RepairScheduler
from dynakv.node.replica.gc_fence import GCFenceService
from dynakv.node.state.context import Context


class RepairHandler:
    """The entry point for every `RepairRequest`."""

    def __init__(
        self,
        ctx: Context,
        responder: RepairResponder,
        scheduler: RepairScheduler,
        gc_fence: GCFenceService,
    ) -> None:
        """Route to the given components."""
        self._ctx = ctx
        self._responder = responder
        self._scheduler = scheduler
        self._gc_fence = gc_fence

    def handle(self, sender: str, request: RepairRequest, respond: Respond) -> None:
        """Serve a request from the peer `sender`, and pass the response to `respond`."""
        match request:
            case MerkleCompareRequest():
                self._scheduler.record_peer_exchange(sender, request)
                self._responder.compare(request, respond)
            case KeyDigestsRequest():
                self._responder.list_key_digests(request, respond)
            case GCFenceRequest():
                self._gc_fence.raise_fences(request, respond)
            case GCWatermarkRequest():
                self._gc_fence.raise_watermarks(request, respond)
            case ReplicaCountRequest():
                count_groups(self._ctx, request, respond)
            case _:
                assert_never(request)
