"""Who wants to join is shown while it says so, admitted on request, and refused another's name."""

import asyncio
from typing import Any

import pytest

from dynakv import limits
from dynakv.api.grpc.join import JoinRequests
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Join, Layout, Member, NodeId, decode
from dynakv.errors import ErrorKind, Failure, UsageError
from dynakv.node.messages.client import ChangeResponse, ErrorResponse
from dynakv.node.messages.peer import PROTOCOL_VERSION
from dynakv.v1 import node_internal_pb2 as pb

NEW = Member(NodeId("n9"), "10.0.0.9:1", "z9", weight=2)


def asked(candidates: JoinRequests, **fields: Any) -> pb.AddNodeResponse | Failure:
    request = {"node_id": "n9", "address": "10.0.0.9:1", "zone": "z9", "weight": 2}
    request |= {"version": PROTOCOL_VERSION, **fields}
    context: Any = None
    return asyncio.run(candidates.add_node(pb.AddNodeRequest(**request), context))


def layout_of(response: pb.AddNodeResponse | Failure) -> Layout:
    assert isinstance(response, pb.AddNodeResponse), response
    return decode(response.layout)


def test_a_candidate_is_shown_until_it_falls_silent(inbox: Any) -> None:
    now = [100.0]
    candidates = JoinRequests(inbox, lambda: now[0])
    response = asked(candidates)
    assert layout_of(response) == inbox.the_layout
    assert isinstance(response, pb.AddNodeResponse)
    assert response.waits_for == "an operator"
    assert candidates.pending() == [NEW]
    now[0] += limits.topology.JOIN_REQUEST_TTL_MS / 1000 + 1
    assert candidates.pending() == []


def test_with_admit_the_node_becomes_a_member_and_nothing_else_is_applied(inbox: Any) -> None:
    inbox.client_reply = lambda message: [ChangeResponse([0], 2, 0)]
    response = asked(JoinRequests(inbox), admit=True)
    assert isinstance(response, pb.AddNodeResponse)
    assert response.waits_for == ""
    (change,) = inbox.asked
    assert isinstance(change, ChangeRing)
    assert (change.changes, change.apply, change.alone) == ((Join(NEW),), True, True)


def test_what_keeps_it_waiting_is_told_and_what_never_works_is_refused(inbox: Any) -> None:
    later = Failure(ErrorKind.UNAVAILABLE, "member n1 is down")
    inbox.client_reply = lambda message: [ErrorResponse([0], later)]
    response = asked(JoinRequests(inbox), admit=True)
    assert isinstance(response, pb.AddNodeResponse)
    assert response.waits_for == "member n1 is down"
    never = Failure(ErrorKind.INVALID, "weight 99 is not from 0 to 64")
    inbox.client_reply = lambda message: [ErrorResponse([0], never)]
    assert asked(JoinRequests(inbox), admit=True) == never


def test_a_member_that_lost_its_directory_waits_for_nobody(inbox: Any) -> None:
    candidates = JoinRequests(inbox)
    response = asked(candidates, node_id="n2", address="127.0.0.1:2")
    assert isinstance(response, pb.AddNodeResponse)
    assert response.waits_for == ""
    assert candidates.pending() == []


def test_name_and_address_of_another_member_are_taken_but_not_those_of_a_dead_one(
    inbox: Any,
) -> None:
    inbox.up = {"n1": True, "n2": True, "n3": False}
    taken = asked(JoinRequests(inbox), node_id="n2")
    assert isinstance(taken, Failure)
    assert "'n2' is already a member at 127.0.0.1:2, not at 10.0.0.9:1" in taken.reason
    taken = asked(JoinRequests(inbox), address="127.0.0.1:2")
    assert isinstance(taken, Failure)
    assert "127.0.0.1:2 is already the address of member 'n2'" in taken.reason
    inbox.client_reply = lambda message: [ChangeResponse([0], 2, 0)]
    heir = asked(JoinRequests(inbox), address="127.0.0.1:3", admit=True)
    assert isinstance(heir, pb.AddNodeResponse)
    assert (
        heir.waits_for == "an operator: the member n3 has the same address. Replace or remove n3."
    )


def test_an_address_that_is_none_is_refused(inbox: Any) -> None:
    with pytest.raises(UsageError, match="address = 'here': must be host:port"):
        asked(JoinRequests(inbox), address="here")


def test_a_node_that_could_not_talk_to_the_members_is_refused_with_both_versions(
    inbox: Any,
) -> None:
    candidates = JoinRequests(inbox)
    refused = asked(candidates, version=PROTOCOL_VERSION + 1, admit=True)
    assert isinstance(refused, Failure)
    assert refused.kind is ErrorKind.PRECONDITION
    assert f"'n9' uses peer protocol version {PROTOCOL_VERSION + 1}" in refused.reason
    assert f"this cluster uses version {PROTOCOL_VERSION}" in refused.reason
    assert candidates.pending() == []
