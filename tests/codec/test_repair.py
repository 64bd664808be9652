"""The checks of repair messages. `test_frame.py` covers their round trips."""

import pytest

from dynakv.codec.frame import response_matches
from dynakv.core.store.merkle import LEAVES
from dynakv.errors import PeerError
from dynakv.node.messages.repair import (
    GCFenceRequest,
    GCFenceResponse,
    GCWatermarkRequest,
    GCWatermarkResponse,
    KeyDigestsRequest,
    KeyDigestsResponse,
    MerkleCompareRequest,
    MerkleCompareResponse,
    TreeComparison,
)
from dynakv.v1 import node_internal_pb2 as pb
from tests.support.frames import (
    decode_request,
    decode_response,
)


def test_a_comparison_needs_one_root_per_group() -> None:
    with pytest.raises(PeerError, match="1 Merkle roots for 2 groups"):
        decode_request(merkle_compare=pb.MerkleCompareRequest(groups=[1, 2], roots=[7]))


def test_a_comparison_result_from_a_newer_version_counts_as_unknown() -> None:
    response = decode_response(merkle_compare={"comparisons": [99], "watermarks": [0]})
    assert response == MerkleCompareResponse([TreeComparison.UNKNOWN], [0], [])


def test_a_response_must_match_the_type_and_size_of_its_request() -> None:
    compare = MerkleCompareRequest(1, 1, [3, 4], [5, 6])
    comparisons = [TreeComparison.EQUAL, TreeComparison.DIFFERS]
    assert response_matches(compare, MerkleCompareResponse(comparisons, [0, 0], [1] * LEAVES))
    assert not response_matches(compare, MerkleCompareResponse(comparisons[:1], [0], []))
    assert not response_matches(compare, MerkleCompareResponse(comparisons, [0], [1] * LEAVES))
    assert not response_matches(
        compare, MerkleCompareResponse(comparisons, [0, 0], [1] * (LEAVES - 1))
    )
    assert not response_matches(compare, GCFenceResponse([True, True]))
    assert response_matches(
        KeyDigestsRequest(1, 1, 3, [1], None, 9), KeyDigestsResponse([], None, 0)
    )
    for request, kind in (
        (GCFenceRequest(1, 1, [3, 4], 9), GCFenceResponse),
        (GCWatermarkRequest(1, 1, [3, 4], 9), GCWatermarkResponse),
    ):
        assert response_matches(request, kind([True, False]))
        assert not response_matches(request, kind([True]))
