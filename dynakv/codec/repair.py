"""The wire format of anti-entropy, tombstone GC and key counts (`node/messages/repair.py`)."""

from typing import Final

from dynakv.codec.message_codec import Converter, MessageCodec
from dynakv.codec.records import decode_present_records, fill_records
from dynakv.core.store.merkle import LEAVES
from dynakv.core.store.operations import CountLiveResult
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
    ReplicaCountRequest,
    TreeComparison,
)
from dynakv.v1 import node_internal_pb2 as pb

_COMPARISON_TO_PROTO: Final[dict[TreeComparison, pb.TreeComparison]] = {
    comparison: getattr(pb, f"TREE_COMPARISON_{comparison.name}") for comparison in TreeComparison
}
_COMPARISON_FROM_PROTO: Final = {
    int(wire): comparison for comparison, wire in _COMPARISON_TO_PROTO.items()
}


# --- Anti-entropy ----------------------------------------------------------------------------


def _fill_compare_request(out: pb.MerkleCompareRequest, request: MerkleCompareRequest) -> None:
    out.keyspace = request.keyspace
    out.epoch = request.epoch
    out.groups.extend(request.groups)
    out.roots.extend(request.roots)


def _decode_compare_request(wire: pb.MerkleCompareRequest) -> MerkleCompareRequest:
    if len(wire.roots) != len(wire.groups):
        raise PeerError(
            f"a peer sent {len(wire.roots)} Merkle roots for {len(wire.groups)} groups, but must "
            "send one per shard group"
        )
    return MerkleCompareRequest(wire.keyspace, wire.epoch, wire.groups[:], wire.roots[:])


def _fill_compare_response(out: pb.MerkleCompareResponse, response: MerkleCompareResponse) -> None:
    out.comparisons.extend([_COMPARISON_TO_PROTO[result] for result in response.comparisons])
    out.watermarks.extend(response.watermarks)
    out.leaves.extend(response.leaves)


def _decode_compare_response(wire: pb.MerkleCompareResponse) -> MerkleCompareResponse:
    comparisons = [
        _COMPARISON_FROM_PROTO.get(result, TreeComparison.UNKNOWN) for result in wire.comparisons
    ]
    return MerkleCompareResponse(comparisons, wire.watermarks[:], wire.leaves[:])


def _compare_shape_matches(request: MerkleCompareRequest, response: MerkleCompareResponse) -> bool:
    differing = sum(result is TreeComparison.DIFFERS for result in response.comparisons)
    return (
        len(response.comparisons) == len(response.watermarks) == len(request.groups)
        and len(response.leaves) == differing * LEAVES
    )


def _fill_digests_request(out: pb.KeyDigestsRequest, request: KeyDigestsRequest) -> None:
    out.keyspace = request.keyspace
    out.epoch = request.epoch
    out.group = request.group
    out.leaves.extend(request.leaves)
    if request.after is not None:
        out.after = request.after
    out.rows_max = request.rows_max


def _decode_digests_request(wire: pb.KeyDigestsRequest) -> KeyDigestsRequest:
    after = wire.after if wire.HasField("after") else None
    return KeyDigestsRequest(
        wire.keyspace, wire.epoch, wire.group, wire.leaves[:], after, wire.rows_max
    )


def _fill_digests_response(out: pb.KeyDigestsResponse, response: KeyDigestsResponse) -> None:
    fill_records(out.records, response.records)
    if response.next is not None:
        out.next = response.next
    out.watermark = response.watermark


def _decode_digests_response(wire: pb.KeyDigestsResponse) -> KeyDigestsResponse:
    next_key = wire.next if wire.HasField("next") else None
    return KeyDigestsResponse(decode_present_records(wire.records), next_key, wire.watermark)


# --- Tombstone GC ----------------------------------------------------------------------------


def _fill_fence_request(out: pb.GCFenceRequest, request: GCFenceRequest) -> None:
    out.keyspace = request.keyspace
    out.epoch = request.epoch
    out.groups.extend(request.groups)
    out.cutoff = request.cutoff


def _decode_fence_request(wire: pb.GCFenceRequest) -> GCFenceRequest:
    return GCFenceRequest(wire.keyspace, wire.epoch, wire.groups[:], wire.cutoff)


def _decode_fence_response(wire: pb.GCFenceResponse) -> GCFenceResponse:
    return GCFenceResponse(wire.accepted[:])


def _fill_watermark_request(out: pb.GCWatermarkRequest, request: GCWatermarkRequest) -> None:
    out.keyspace = request.keyspace
    out.epoch = request.epoch
    out.groups.extend(request.groups)
    out.watermark = request.watermark


def _decode_watermark_request(wire: pb.GCWatermarkRequest) -> GCWatermarkRequest:
    return GCWatermarkRequest(wire.keyspace, wire.epoch, wire.groups[:], wire.watermark)


def _decode_watermark_response(wire: pb.GCWatermarkResponse) -> GCWatermarkResponse:
    return GCWatermarkResponse(wire.accepted[:])


def _fill_gc_response(
    out: pb.GCFenceResponse | pb.GCWatermarkResponse,
    response: GCFenceResponse | GCWatermarkResponse,
) -> None:
    out.accepted.extend(response.accepted)


def _gc_shape_matches(
    request: GCFenceRequest | GCWatermarkRequest, response: GCFenceResponse | GCWatermarkResponse
) -> bool:
    return len(response.accepted) == len(request.groups)


# --- Key counts ------------------------------------------------------------------------------


def _fill_count_request(out: pb.ReplicaCountRequest, request: ReplicaCountRequest) -> None:
    out.keyspace = request.keyspace
    out.epoch = request.epoch
    out.groups.extend(request.groups)
    out.now_ms = request.now_ms
    out.start = request.start
    if request.end is not None:
        out.end = request.end


def _decode_count_request(wire: pb.ReplicaCountRequest) -> ReplicaCountRequest:
    end = wire.end if wire.HasField("end") else None
    return ReplicaCountRequest(
        wire.keyspace, wire.epoch, wire.groups[:], wire.now_ms, wire.start, end
    )


def _fill_count_response(out: pb.ReplicaCountResponse, response: CountLiveResult) -> None:
    out.counts.extend(response.counts)
    out.sums.extend(response.sums)
    out.expiring.extend(response.expiring)


def _decode_count_response(wire: pb.ReplicaCountResponse) -> CountLiveResult:
    return CountLiveResult(wire.counts[:], wire.sums[:], wire.expiring[:])


def _count_shape_matches(request: ReplicaCountRequest, response: CountLiveResult) -> bool:
    """Return True if the response covers the first groups of the request, and at least one."""
    return (
        min(len(request.groups), 1)
        <= len(response.counts)
        == len(response.sums)
        == len(response.expiring)
        <= len(request.groups)
    )


CODECS: Final = (
    MessageCodec(
        "merkle_compare",
        Converter(MerkleCompareRequest, _fill_compare_request, _decode_compare_request),
        Converter(MerkleCompareResponse, _fill_compare_response, _decode_compare_response),
        _compare_shape_matches,
    ),
    MessageCodec(
        "key_digests",
        Converter(KeyDigestsRequest, _fill_digests_request, _decode_digests_request),
        Converter(KeyDigestsResponse, _fill_digests_response, _decode_digests_response),
    ),
    MessageCodec(
        "gc_fence",
        Converter(GCFenceRequest, _fill_fence_request, _decode_fence_request),
        Converter(GCFenceResponse, _fill_gc_response, _decode_fence_response),
        _gc_shape_matches,
    ),
    MessageCodec(
        "gc_watermark",
        Converter(GCWatermarkRequest, _fill_watermark_request, _decode_watermark_request),
        Converter(GCWatermarkResponse, _fill_gc_response, _decode_watermark_response),
        _gc_shape_matches,
    ),
    MessageCodec(
        "replica_count",
        Converter(ReplicaCountRequest, _fill_count_request, _decode_count_request),
        Converter(CountLiveResult, _fill_count_response, _decode_count_response),
        _count_shape_matches,
    ),
)
