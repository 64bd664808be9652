"""Only a reply of the ask's kind and size is taken."""

import pytest

from dynakv.node.messages import Failed, Load, Loaded, PeerReply, Reason, Saved
from dynakv.node.messages.topology import FetchLayout, LayoutAdopted, LayoutFetched
from dynakv.rpc.reply_kinds import fits


@pytest.mark.parametrize(
    ("message", "reply", "fitting"),
    [
        (Load(1, 2, [b"a", b"b"]), Loaded(None, [None, None]), True),
        (Load(1, 2, [b"a", b"b"]), Loaded(None, [None]), False),
        (Load(1, 2, [b"a"]), Saved(None, None), False),
        (FetchLayout(), LayoutFetched(b""), True),
        (FetchLayout(), LayoutAdopted(1), False),
        (FetchLayout(), Failed(Reason.FOREIGN), True),
    ],
)
def test_a_reply_fits_an_ask_of_its_kind(message: object, reply: PeerReply, fitting: bool) -> None:
    assert fits(message, reply) is fitting
