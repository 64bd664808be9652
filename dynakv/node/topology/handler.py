"""Routes the layout and rebalancing requests of peers to the component that serves them."""

from dynakv.node.messages.peer import Respond
from dynakv.node.messages.topology import RebalanceStatusRequest, TopologyRequest
from dynakv.node.topology.changes import LayoutChanges
from dynakv.node.topology.rebalancer import Rebalancer


class TopologyHandler:
    """The entry point for every `TopologyRequest`."""

    def __init__(self, changes: LayoutChanges, rebalancer: Rebalancer) -> None:
        """Route to the given components."""
        self._changes = changes
        self._rebalancer = rebalancer

    def handle(self, request: TopologyRequest, respond: Respond) -> None:
        """Serve a request from a peer, and pass the response to `respond`."""
        if isinstance(request, RebalanceStatusRequest):
            respond(self._rebalancer.local_status())
        else:
            self._changes.handle(request, respond)
