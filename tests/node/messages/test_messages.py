"""The response budget, and the replica message fields that must survive encoding."""

from dynakv import limits
from dynakv.codec import frame as codec_frame
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.node.messages.client import ResponseBudget
from dynakv.node.messages.peer import Header
from dynakv.node.messages.replica import KeyStatus, ReplicaReadResponse


def test_a_value_that_does_not_fit_leaves_the_budget_to_smaller_values() -> None:
    budget = ResponseBudget()
    assert budget.reserve(limits.api.REQUEST_BYTES_MAX - 1)
    assert not budget.reserve(2)
    assert budget.reserve(1)
    assert not budget.reserve(1)
    assert budget.reserve(0)


HEAD = Header(PROTOCOL_VERSION, "n2", 1, 2, 3, 4, 5)


def test_every_key_status_survives_encoding() -> None:
    statuses = list(KeyStatus)
    response = ReplicaReadResponse(statuses, [None] * len(statuses))
    frame = codec_frame.decode_frame(
        codec_frame.encode_frame(HEAD, [codec_frame.encode_response(7, response)])
    )
    ((_, reply),) = frame.responses
    assert isinstance(reply, ReplicaReadResponse)
    assert reply == response
    assert reply.statuses is not None
    assert all(received is sent for received, sent in zip(reply.statuses, statuses, strict=True))
