"""The Cluster service submits keyspace and ring changes to the node and returns their results."""

from types import SimpleNamespace
from typing import Any

from dynakv import limits
from dynakv.api.common.submit import QUEUE_FULL
from dynakv.api.grpc.cluster import Cluster
from dynakv.codec.layout import encode_member_changes
from dynakv.core.caller import GRPC_CALLER
from dynakv.core.topology.changes import ChangeRing, RevertRing
from dynakv.core.topology.keyspace_changes import AlterKeyspace, CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import ConsistencyLevel, KeyspaceSettings
from dynakv.errors import ErrorKind, Failure
from dynakv.limits.topology import CHANGE_TIMEOUT_MS
from dynakv.node.messages.client import ChangeResponse, ErrorResponse
from dynakv.node.status import PeerStatus
from dynakv.v1 import keyspaces_pb2 as pb
from dynakv.v1 import ring_changes_pb2, ring_pb2
from tests.codec.test_layout import CHANGES


class Context:
    """A fake gRPC context with a fixed remaining time."""

    caller = GRPC_CALLER

    def __init__(self, left_s: float | None = None) -> None:
        self._left_s = left_s

    def time_remaining(self) -> float | None:
        return self._left_s


def test_keyspace_changes_reach_the_node_and_return_their_epoch(node: Any, run: Any) -> None:
    node.client_reply = lambda message: [ChangeResponse([0], 5, 99)]
    methods = Cluster(node, node)

    async def scenario() -> None:
        context: Any = Context()
        request = pb.CreateKeyspaceRequest(name="k", groups=16, if_epoch=4)
        created = await methods.create(request, context)
        level = ring_pb2.LEVEL_ONE
        altered = await methods.alter(
            pb.AlterKeyspaceRequest(name="k", default_level=level), context
        )
        left: Any = Context(3.0)
        dropped = await methods.drop(pb.DropKeyspaceRequest(name="k"), left)
        for response in (created, altered, dropped):
            assert not isinstance(response, Failure)
            assert (response.epoch, response.keyspace_id) == (5, 99)

    run(scenario())
    assert node.requests == [
        CreateKeyspace(KeyspaceSettings("k", groups=16), 4, CHANGE_TIMEOUT_MS),
        AlterKeyspace("k", ConsistencyLevel.ONE, timeout_ms=CHANGE_TIMEOUT_MS),
        DropKeyspace("k", timeout_ms=2_970 - limits.api.RESPONSE_MARGIN_MS),
    ]


def test_a_rejection_and_a_full_queue_are_returned_as_failures(node: Any, run: Any) -> None:
    failure = Failure(ErrorKind.UNAVAILABLE, "n3 is down")
    node.client_reply = lambda message: [ErrorResponse([0], failure)]
    methods = Cluster(node, node)

    async def scenario() -> None:
        context: Any = Context()
        assert await methods.drop(pb.DropKeyspaceRequest(name="k"), context) is failure
        node.full = True
        assert await methods.drop(pb.DropKeyspaceRequest(name="k"), context) is QUEUE_FULL

    run(scenario())


def test_list_keyspaces_names_lagging_members_and_omits_the_groups(node: Any, run: Any) -> None:
    peers = [
        PeerStatus("n2", True, 0, epoch=1),
        PeerStatus("n3", False, None),
    ]
    node.status = lambda: SimpleNamespace(node=SimpleNamespace(newest_epoch=2, peers=peers))

    async def scenario() -> None:
        context: Any = Context()
        found = await Cluster(node, node).list(pb.ListKeyspacesRequest(), context)
        assert not isinstance(found, Failure)
        assert (found.answered_by, found.epoch, found.newest_epoch) == ("n1", 1, 2)
        assert list(found.behind) == ["n3"]
        (keyspace,) = found.keyspaces
        assert (keyspace.name, keyspace.group_count, keyspace.redis_db) == ("default", 4, 0)
        assert not keyspace.groups

    run(scenario())


def test_ring_changes_reach_the_node_and_return_their_epoch(node: Any, run: Any) -> None:
    node.client_reply = lambda message: [ChangeResponse([0], 5, 0)]
    methods = Cluster(node, node)

    async def scenario() -> None:
        context: Any = Context()
        request = ring_changes_pb2.ChangeRingRequest(
            changes=encode_member_changes(CHANGES), apply=True, if_epoch=4
        )
        changed = await methods.change_ring(request, context)
        assert isinstance(changed, ring_changes_pb2.ChangeRingResponse)
        assert changed.epoch == 5
        reverted = await methods.revert_ring(
            ring_changes_pb2.RevertRingRequest(if_epoch=5), context
        )
        assert isinstance(reverted, ring_changes_pb2.RevertRingResponse)
        assert reverted.epoch == 5

    run(scenario())
    assert node.requests == [
        ChangeRing(CHANGES, apply=True, if_epoch=4, timeout_ms=CHANGE_TIMEOUT_MS),
        RevertRing(5, CHANGE_TIMEOUT_MS),
    ]


def test_a_rejected_ring_change_returns_the_failure(node: Any, run: Any) -> None:
    failure = Failure(ErrorKind.PRECONDITION, "nothing is staged")
    node.client_reply = lambda message: [ErrorResponse([0], failure)]

    async def scenario() -> None:
        context: Any = Context()
        assert (
            await Cluster(node, node).change_ring(ring_changes_pb2.ChangeRingRequest(), context)
            == failure
        )

    run(scenario())
