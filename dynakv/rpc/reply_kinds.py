"""Which reply fits which ask between nodes: another one breaks the protocol."""

from collections.abc import Sized

from dynakv.node.messages import (
    Beat,
    Beaten,
    Failed,
    Load,
    Loaded,
    PeerReply,
    Save,
    Saved,
    Scan,
    Scanned,
)
from dynakv.node.messages.topology import (
    AdoptLayout,
    ChangeLayout,
    FetchLayout,
    LayoutAdopted,
    LayoutChanged,
    LayoutFetched,
    MovesTold,
    TellMoves,
)
from dynakv.rpc.gossip_codec import fits_gossip
from dynakv.rpc.raft_codec import fits_raft
from dynakv.rpc.repair_codec import fits_repair


def fits(message: object, reply: PeerReply) -> bool:
    """Say whether the reply is of the ask's kind and has as many entries as it."""
    match message, reply:
        case Save(), Saved():
            count = len(message.records)
            return _parallel(reply.outcomes, count) and _parallel(reply.before, count)
        case Load(), Loaded():
            count = len(message.keys)
            return _parallel(reply.outcomes, count) and len(reply.records) == count
        case (Scan(), Scanned()) | (Beat(), Beaten()) | (_, Failed()):
            return True
        case (ChangeLayout(), LayoutChanged()) | (AdoptLayout(), LayoutAdopted()):
            return True
        case (FetchLayout(), LayoutFetched()) | (TellMoves(), MovesTold()):
            return True
        case _:
            return any(kind(message, reply) for kind in (fits_repair, fits_raft, fits_gossip))


def _parallel(column: Sized | None, count: int) -> bool:
    return column is None or len(column) == count
