"""Every repair message belongs to the unions of peer messages."""

from dynakv.node.messages import repair
from dynakv.node.messages.peer import PeerRequest, PeerResponse


def test_every_repair_message_is_a_peer_request_or_response() -> None:
    defined = {name for name, kind in vars(repair).items() if hasattr(kind, "__struct_fields__")}
    defined -= {"Struct", "Record", "CountLiveResult"}  # These are imported, not defined there.
    peer_messages = {kind.__name__ for kind in (PeerRequest | PeerResponse).__args__}
    assert defined <= peer_messages
    assert len(defined) == 9
