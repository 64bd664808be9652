"""Changes of members come out of their wire form as they went in."""

import pytest

from dynakv.codec.layout import (
    decode_alter_keyspace,
    decode_create_keyspace,
    decode_member_changes,
    encode_member_changes,
)
from dynakv.core.topology.keyspace_changes import CreateKeyspace
from dynakv.core.topology.layout import (
    Join,
    KeyspaceSettings,
    Leave,
    Member,
    NodeId,
    Replace,
    SetAddress,
    SetWeight,
    SetZone,
)
from dynakv.errors import UsageError
from dynakv.v1 import keyspaces_pb2, ring_pb2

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
    with pytest.raises(UsageError, match="empty or of an unknown kind"):
        decode_member_changes([ring_pb2.MemberChange()])


def test_fields_left_out_are_the_defaults() -> None:
    request = keyspaces_pb2.CreateKeyspaceRequest(name="k")
    assert decode_create_keyspace(request, 0) == CreateKeyspace(KeyspaceSettings("k"))


def test_values_that_this_node_does_not_know_are_refused_with_a_sentence() -> None:
    with pytest.raises(UsageError, match="mode is 9, but the supported modes are"):
        decode_create_keyspace(keyspaces_pb2.CreateKeyspaceRequest(name="k", mode=9), 0)  # type: ignore[arg-type]
    with pytest.raises(UsageError, match="level is 9"):
        decode_alter_keyspace(keyspaces_pb2.AlterKeyspaceRequest(name="k", default_level=9), 0)  # type: ignore[arg-type]
    both = keyspaces_pb2.AlterKeyspaceRequest(name="k", redis_db=1, no_redis_db=True)
    with pytest.raises(UsageError, match="mutually exclusive"):
        decode_alter_keyspace(both, 0)
