"""Changes of members come out of their wire form as they went in."""

import pytest

from dynakv.codec.topology import decode_member_changes, encode_member_changes
from dynakv.core.topology.layout import (
    Join,
    Leave,
    Member,
    NodeId,
    Replace,
    SetAddress,
    SetWeight,
    SetZone,
)
from dynakv.errors import UsageError
from dynakv.v1 import ring_pb2

NEW = Member(NodeId("n4"), "127.0.0.1:4", "a", "r", 3)
CHANGES = (
    Join(NEW),
    Leave(NodeId("n1")),
    Replace(NodeId("n2"), NEW),
    SetWeight(NodeId("n3"), 0),
    SetZone(NodeId("n3"), ""),
    SetAddress(NodeId("n3"), "127.0.0.1:9"),
)


def test_changes_survive_the_way() -> None:
    assert decode_member_changes(encode_member_changes(CHANGES)) == CHANGES


def test_a_change_that_only_a_newer_node_knows_is_refused() -> None:
    with pytest.raises(UsageError, match="nothing that this node knows"):
        decode_member_changes([ring_pb2.MemberChange()])
