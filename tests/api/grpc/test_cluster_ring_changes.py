"""The methods that change the ring: what reaches the node, and what comes back."""

from typing import Any

from dynakv.api.grpc.cluster import CHANGE_TIMEOUT_MS, Cluster
from dynakv.codec.layout import encode_member_changes
from dynakv.core.topology.changes import ChangeRing, RevertRing
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ChangeResponse, ErrorResponse
from dynakv.v1 import ring_changes_pb2 as pb
from tests.api.grpc.test_cluster import Context
from tests.codec.test_layout import CHANGES


def test_changes_reach_the_node_and_their_epoch_comes_back(inbox: Any, run: Any) -> None:
    inbox.client_reply = lambda message: [ChangeResponse([0], 5, 0)]
    methods = Cluster(inbox, inbox)

    async def scenario() -> None:
        context: Any = Context()
        request = pb.ChangeRingRequest(
            changes=encode_member_changes(CHANGES), apply=True, if_epoch=4
        )
        changed = await methods.change_ring(request, context)
        assert isinstance(changed, pb.ChangeRingResponse)
        assert changed.epoch == 5
        reverted = await methods.revert_ring(pb.RevertRingRequest(if_epoch=5), context)
        assert isinstance(reverted, pb.RevertRingResponse)
        assert reverted.epoch == 5

    run(scenario())
    assert inbox.asked == [
        ChangeRing(CHANGES, apply=True, if_epoch=4, timeout_ms=CHANGE_TIMEOUT_MS),
        RevertRing(5, CHANGE_TIMEOUT_MS),
    ]


def test_a_refusal_comes_back_as_it_is(inbox: Any, run: Any) -> None:
    failure = Failure(ErrorKind.PRECONDITION, "nothing is staged")
    inbox.client_reply = lambda message: [ErrorResponse([0], failure)]

    async def scenario() -> None:
        context: Any = Context()
        assert await Cluster(inbox, inbox).change_ring(pb.ChangeRingRequest(), context) == failure

    run(scenario())
