"""Member changes and keyspace requests convert to and from their public protobuf form."""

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


def test_member_changes_round_trip() -> None:
    assert decode_member_changes(encode_member_changes(CHANGES)) == CHANGES


def test_a_member_change_of_an_unknown_kind_is_rejected() -> None:
    with pytest.raises(UsageError, match="empty or of an unknown kind"):
        decode_member_changes([ring_pb2.MemberChange()])


def test_omitted_keyspace_settings_get_their_defaults() -> None:
    request = keyspaces_pb2.CreateKeyspaceRequest(name="k")
    assert decode_create_keyspace(request, 0) == CreateKeyspace(KeyspaceSettings("k"))


def test_unknown_and_conflicting_keyspace_settings_are_rejected() -> None:
    with pytest.raises(UsageError, match="mode is 9, but the supported modes are"):
        decode_create_keyspace(keyspaces_pb2.CreateKeyspaceRequest(name="k", mode=9), 0)  # type: ignore[arg-type]
    with pytest.raises(UsageError, match="level is 9"):
        decode_alter_keyspace(keyspaces_pb2.AlterKeyspaceRequest(name="k", default_level=9), 0)  # type: ignore[arg-type]
    both = keyspaces_pb2.AlterKeyspaceRequest(name="k", redis_db=1, no_redis_db=True)
    with pytest.raises(UsageError, match="mutually exclusive"):
        decode_alter_keyspace(both, 0)
