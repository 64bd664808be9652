"""Routes the heartbeats and gossip messages of peers to the component that serves them."""

from dynakv.node.membership.gossip import Gossiper
from dynakv.node.membership.heartbeat import Heartbeat
from dynakv.node.messages.membership import MembershipRequest, PeerHeartbeatRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure, Respond


class MembershipHandler:
    """The entry point for every `MembershipRequest`."""

    def __init__(self, heartbeat: Heartbeat, gossiper: Gossiper | None) -> None:
        """Route to the given components. `gossiper` is None if gossip is disabled."""
        self._heartbeat = heartbeat
        self._gossiper = gossiper

    def handle(self, sender: str, request: MembershipRequest, respond: Respond) -> None:
        """Serve a request from the peer `sender`, and pass the response to `respond`."""
        if isinstance(request, PeerHeartbeatRequest):
            respond(self._heartbeat.handle_request(sender, request))
        elif self._gossiper is None:
            respond(PeerFailure(FailureReason.UNSUPPORTED))
        else:
            self._gossiper.handle_request(sender, request, respond)
