"""The messages of `node/messages/repair.py` as parts of a frame; a part of `codec/frame.py`."""

from typing import Final, assert_never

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

RepairMessage = (
    MerkleCompareRequest
    | KeyDigestsRequest
    | GCFenceRequest
    | GCWatermarkRequest
    | ReplicaCountRequest
)
RepairReply = (
    MerkleCompareResponse
    | KeyDigestsResponse
    | GCFenceResponse
    | GCWatermarkResponse
    | CountLiveResult
)

_LIKENESSES_OUT: Final[dict[TreeComparison, pb.Likeness]] = {
    likeness: getattr(pb, f"LIKENESS_{likeness.name}") for likeness in TreeComparison
}
_LIKENESSES_IN: Final = {int(wire): likeness for likeness, wire in _LIKENESSES_OUT.items()}


def fill_repair_ask(ask: pb.Ask, message: RepairMessage) -> None:
    """Write a message into an ask."""
    match message:
        case MerkleCompareRequest():
            ask.compare.keyspace = message.keyspace
            ask.compare.epoch = message.epoch
            ask.compare.groups.extend(message.groups)
            ask.compare.roots.extend(message.roots)
            ask.compare.SetInParent()
        case KeyDigestsRequest():
            scan = ask.scan_leaves
            scan.keyspace = message.keyspace
            scan.epoch = message.epoch
            scan.group = message.group
            scan.leaves.extend(message.leaves)
            if message.after is not None:
                scan.after = message.after
            scan.rows_max = message.rows_max
            scan.SetInParent()
        case GCFenceRequest():
            ask.fence.keyspace = message.keyspace
            ask.fence.epoch = message.epoch
            ask.fence.groups.extend(message.groups)
            ask.fence.cut = message.cutoff
            ask.fence.SetInParent()
        case GCWatermarkRequest():
            ask.raise_floor.keyspace = message.keyspace
            ask.raise_floor.epoch = message.epoch
            ask.raise_floor.groups.extend(message.groups)
            ask.raise_floor.floor = message.watermark
            ask.raise_floor.SetInParent()
        case ReplicaCountRequest():
            ask.count_groups.keyspace = message.keyspace
            ask.count_groups.epoch = message.epoch
            ask.count_groups.groups.extend(message.groups)
            ask.count_groups.now_ms = message.now_ms
            ask.count_groups.SetInParent()
        case _:
            assert_never(message)


def fill_repair_reply(out: pb.Reply, reply: RepairReply) -> None:
    """Write a reply."""
    match reply:
        case MerkleCompareResponse():
            out.compared.SetInParent()
            out.compared.likenesses.extend([_LIKENESSES_OUT[like] for like in reply.comparisons])
            out.compared.floors.extend(reply.watermarks)
            out.compared.leaves.extend(reply.leaves)
        case KeyDigestsResponse():
            out.leaves_scanned.SetInParent()
            fill_records(out.leaves_scanned.records, reply.records)
            if reply.next is not None:
                out.leaves_scanned.next = reply.next
            out.leaves_scanned.floor = reply.watermark
        case GCFenceResponse():
            out.fenced.SetInParent()
            out.fenced.taken.extend(reply.accepted)
        case GCWatermarkResponse():
            out.floor_raised.SetInParent()
            out.floor_raised.taken.extend(reply.accepted)
        case CountLiveResult():
            out.live_counted.SetInParent()
            out.live_counted.counts.extend(reply.counts)
            out.live_counted.sums.extend(reply.sums)
        case _:
            assert_never(reply)


def repair_message_of(kind: str | None, ask: pb.Ask) -> RepairMessage | None:
    """Return the message of an ask of this kind; None: not one of repair, or newer than this."""
    match kind:
        case "compare":
            compare = ask.compare
            if len(compare.roots) != len(compare.groups):
                raise PeerError(
                    f"a peer sent {len(compare.roots)} roots for {len(compare.groups)} groups"
                )
            return MerkleCompareRequest(
                compare.keyspace, compare.epoch, compare.groups[:], compare.roots[:]
            )
        case "scan_leaves":
            scan = ask.scan_leaves
            after = scan.after if scan.HasField("after") else None
            return KeyDigestsRequest(
                scan.keyspace, scan.epoch, scan.group, scan.leaves[:], after, scan.rows_max
            )
        case "fence":
            fence = ask.fence
            return GCFenceRequest(fence.keyspace, fence.epoch, fence.groups[:], fence.cut)
        case "raise_floor":
            raised = ask.raise_floor
            return GCWatermarkRequest(raised.keyspace, raised.epoch, raised.groups[:], raised.floor)
        case "count_groups":
            count = ask.count_groups
            return ReplicaCountRequest(count.keyspace, count.epoch, count.groups[:], count.now_ms)
        case _:
            return None


def repair_reply_of(kind: str | None, reply: pb.Reply) -> RepairReply | None:
    """Return the reply of this kind; None: not one of repair, or newer than this node."""
    match kind:
        case "compared":
            compared = reply.compared
            likenesses = [
                _LIKENESSES_IN.get(likeness, TreeComparison.UNKNOWN)
                for likeness in compared.likenesses
            ]
            return MerkleCompareResponse(likenesses, compared.floors[:], compared.leaves[:])
        case "leaves_scanned":
            scanned = reply.leaves_scanned
            further = scanned.next if scanned.HasField("next") else None
            return KeyDigestsResponse(
                decode_present_records(scanned.records), further, scanned.floor
            )
        case "fenced":
            return GCFenceResponse(reply.fenced.taken[:])
        case "floor_raised":
            return GCWatermarkResponse(reply.floor_raised.taken[:])
        case "live_counted":
            return CountLiveResult(reply.live_counted.counts[:], reply.live_counted.sums[:])
        case _:
            return None


def fits_repair(message: object, reply: object) -> bool:
    """Say whether the reply is of the ask's kind and has as many entries as it."""
    match message, reply:
        case MerkleCompareRequest(), MerkleCompareResponse():
            count = len(message.groups)
            differing = sum(likeness is TreeComparison.DIFFERS for likeness in reply.comparisons)
            return (
                len(reply.comparisons) == len(reply.watermarks) == count
                and len(reply.leaves) == differing * LEAVES
            )
        case GCFenceRequest(), GCFenceResponse():
            return len(reply.accepted) == len(message.groups)
        case GCWatermarkRequest(), GCWatermarkResponse():
            return len(reply.accepted) == len(message.groups)
        case ReplicaCountRequest(), CountLiveResult():
            return len(reply.counts) == len(reply.sums) == len(message.groups)
        case KeyDigestsRequest(), KeyDigestsResponse():
            return True
        case _:
            return False
