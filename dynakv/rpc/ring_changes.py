"""The methods of KVStore that change the ring, on their way to the node."""

from dynakv.core.topology.changes import LayoutChange
from dynakv.errors import Failure
from dynakv.node.messages import Refused
from dynakv.node.messages.topology import Changed
from dynakv.rpc.collector import FULL, submit
from dynakv.rpc.methods import Context, Method, timeout_ms, unary
from dynakv.rpc.ports import Inbox
from dynakv.rpc.ring_codec import revert_of, ring_change_of
from dynakv.v1 import ring_changes_pb2 as pb

CHANGE_MS = 10_000  # without a deadline of the caller: several disks have to answer


async def change_layout(inbox: Inbox, change: LayoutChange) -> Changed | Failure:
    """Hand a change of the layout to the node; return what became of it."""
    collector = submit(inbox, change)
    if collector is None:
        return FULL
    (part,) = await collector.parts()
    if isinstance(part, Refused):
        return part.failure
    assert isinstance(part, Changed)
    return part


class RingMethods:
    """Serves them out of one node's inbox."""

    def __init__(self, inbox: Inbox) -> None:
        """Serve `inbox`."""
        self._inbox = inbox

    def handlers(self) -> dict[str, Method]:
        """Return the handler of each method."""
        return {
            "ChangeRing": unary(self.change, pb.ChangeRingRequest),
            "RevertRing": unary(self.revert, pb.RevertRingRequest),
        }

    async def change(
        self, request: pb.ChangeRingRequest, context: Context
    ) -> pb.ChangeRingResponse | Failure:
        """Stage changes of members, and apply what is staged where that is asked for."""
        asked = ring_change_of(request, timeout_ms(context) or CHANGE_MS)
        done = await change_layout(self._inbox, asked)
        if isinstance(done, Failure):
            return done
        return pb.ChangeRingResponse(hlc=self._inbox.header().hlc, epoch=done.epoch)

    async def revert(
        self, request: pb.RevertRingRequest, context: Context
    ) -> pb.RevertRingResponse | Failure:
        """Lead a change back, or forget what is staged."""
        asked = revert_of(request, timeout_ms(context) or CHANGE_MS)
        done = await change_layout(self._inbox, asked)
        if isinstance(done, Failure):
            return done
        return pb.RevertRingResponse(hlc=self._inbox.header().hlc, epoch=done.epoch)
