"""Routes peers' requests about cluster metadata and rebalancing to the right component."""

from dynakv.node.messages.peer import Respond
from dynakv.node.messages.topology import RebalanceStatusRequest, TopologyRequest
from dynakv.node.topology.changes import LayoutChanges
from dynakv.node.topology.rebalancer import Rebalancer


class TopologyHandler:
    """Receives all requests from peers that concern cluster metadata or rebalancing progress."""

    def __init__(self, changes: LayoutChanges, rebalancer: Rebalancer) -> None:
        """Route rebalancing status requests to `rebalancer`, and other requests to `changes`."""
        self._changes = changes
        self._rebalancer = rebalancer

    def handle(self, request: TopologyRequest, respond: Respond) -> None:
        """Serve a request from a peer, and pass the response to `respond`."""
        if isinstance(request, RebalanceStatusRequest):
            respond(self._rebalancer.local_status())
        else:
            self._changes.handle(request, respond)
