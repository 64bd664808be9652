"""The words of repair are few, and each ask has its reply."""

from dynakv.node.messages import repair
from dynakv.node.messages.peer import PeerRequest, PeerResponse


def test_every_message_of_repair_is_one_between_peers() -> None:
    ours = {name for name, kind in vars(repair).items() if hasattr(kind, "__struct_fields__")}
    ours -= {"Struct", "Record"}
    between_peers = {kind.__name__ for kind in (PeerRequest | PeerResponse).__args__}
    assert ours <= between_peers
    assert len(ours) == 9
