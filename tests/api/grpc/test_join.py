"""AddNode lists join requests, admits nodes on request, and rejects conflicting nodes."""

import asyncio
from typing import Any

import pytest

from dynakv import limits
from dynakv.api.grpc.join import JoinRequests
from dynakv.core.gossip.reachability import MemberView
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Join, Layout, Member, NodeId, decode
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.errors import ErrorKind, Failure, UsageError
from dynakv.node.messages.client import ChangeResponse, ErrorResponse
from dynakv.v1 import node_internal_pb2 as pb

NEW = Member(NodeId("n9"), "10.0.0.9:1", "z9", weight=2)


def add_node(join_requests: JoinRequests, **fields: Any) -> pb.AddNodeResponse | Failure:
    request: dict[str, Any] = {"node_id": "n9", "address": "10.0.0.9:1", "zone": "z9", "weight": 2}
    request |= {"version": PROTOCOL_VERSION, **fields}
    context: Any = None
    return asyncio.run(join_requests.add_node(pb.AddNodeRequest(**request), context))


def layout_of(response: pb.AddNodeResponse | Failure) -> Layout:
    assert isinstance(response, pb.AddNodeResponse), response
    return decode(response.layout)


def test_a_join_request_is_listed_until_it_expires(node: Any) -> None:
    now = [100.0]
    join_requests = JoinRequests(node, lambda: now[0])
    response = add_node(join_requests)
    assert layout_of(response) == node.the_layout
    assert isinstance(response, pb.AddNodeResponse)
    assert response.waits_for == "an operator"
    assert join_requests.pending() == [NEW]
    now[0] += limits.topology.JOIN_REQUEST_TTL_MS / 1000 + 1
    assert join_requests.pending() == []


def test_with_admit_the_node_becomes_a_member_and_nothing_else_is_applied(node: Any) -> None:
    node.client_reply = lambda message: [ChangeResponse([0], 2, 0)]
    response = add_node(JoinRequests(node), admit=True)
    assert isinstance(response, pb.AddNodeResponse)
    assert response.waits_for == ""
    (change,) = node.requests
    assert isinstance(change, ChangeRing)
    assert (change.changes, change.apply, change.skip_staged) == ((Join(NEW),), True, True)


def test_a_temporary_failure_is_reported_and_a_permanent_one_rejects_the_node(node: Any) -> None:
    temporary = Failure(ErrorKind.UNAVAILABLE, "member n1 is down")
    node.client_reply = lambda message: [ErrorResponse([0], temporary)]
    response = add_node(JoinRequests(node), admit=True)
    assert isinstance(response, pb.AddNodeResponse)
    assert response.waits_for == "member n1 is down"
    permanent = Failure(ErrorKind.INVALID, "weight 99 is not from 0 to 64")
    node.client_reply = lambda message: [ErrorResponse([0], permanent)]
    assert add_node(JoinRequests(node), admit=True) == permanent


def test_an_existing_member_needs_no_approval(node: Any) -> None:
    join_requests = JoinRequests(node)
    response = add_node(join_requests, node_id="n2", address="127.0.0.1:2")
    assert isinstance(response, pb.AddNodeResponse)
    assert response.waits_for == ""
    assert join_requests.pending() == []


def test_the_response_has_the_last_commit_that_was_seen_from_a_member(node: Any) -> None:
    node.member_views = lambda: {"n2": MemberView(False, "", None, last_seen=(7, 900))}
    response = add_node(JoinRequests(node), node_id="n2", address="127.0.0.1:2")
    assert isinstance(response, pb.AddNodeResponse)
    assert (response.node_id, response.known_run_id, response.known_sequence) == ("n1", 7, 900)


def test_a_members_id_and_address_conflict_unless_only_a_down_members_address_is_reused(
    node: Any,
) -> None:
    node.up = {"n1": True, "n2": True, "n3": False}
    conflict = add_node(JoinRequests(node), node_id="n2")
    assert isinstance(conflict, Failure)
    assert "'n2' is already a member at 127.0.0.1:2, not at 10.0.0.9:1" in conflict.reason
    conflict = add_node(JoinRequests(node), address="127.0.0.1:2")
    assert isinstance(conflict, Failure)
    assert "127.0.0.1:2 is already the address of member 'n2'" in conflict.reason
    node.client_reply = lambda message: [ChangeResponse([0], 2, 0)]
    replacement = add_node(JoinRequests(node), address="127.0.0.1:3", admit=True)
    assert isinstance(replacement, pb.AddNodeResponse)
    assert (
        replacement.waits_for
        == "an operator: the member n3 has the same address. Replace or remove n3."
    )


def test_an_invalid_address_is_rejected(node: Any) -> None:
    with pytest.raises(UsageError, match="address = 'here': must be host:port"):
        add_node(JoinRequests(node), address="here")


def test_another_protocol_version_is_rejected_with_both_versions(
    node: Any,
) -> None:
    join_requests = JoinRequests(node)
    refused = add_node(join_requests, version=PROTOCOL_VERSION + 1, admit=True)
    assert isinstance(refused, Failure)
    assert refused.kind is ErrorKind.PRECONDITION
    assert f"'n9' supports only protocol version {PROTOCOL_VERSION + 1}" in refused.reason
    assert f"the cluster version is {PROTOCOL_VERSION}" in refused.reason
    assert join_requests.pending() == []


def test_a_node_of_the_next_release_may_join(node: Any) -> None:
    versions = {"oldest_version": PROTOCOL_VERSION, "version": PROTOCOL_VERSION + 1}
    assert not isinstance(add_node(JoinRequests(node), **versions), Failure)


def test_a_tool_need_not_state_a_protocol_version(node: Any) -> None:
    join_requests = JoinRequests(node)
    assert not isinstance(add_node(join_requests, version=0), Failure)
    assert [member.node_id for member in join_requests.pending()] == ["n9"]
