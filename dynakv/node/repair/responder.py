"""The peer's side of a repair session: compares Merkle trees and lists the keys in their leaves.

The responder keeps no state between requests, so a request can safely be lost or repeated. Its only
side effect is that it purges leftover tombstones and expired records that tombstone GC should
already have removed.
"""

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.store.merkle import LEAVES, leaf_of
from dynakv.core.store.operations import ScanRecords, ScanRecordsResult
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import FailureReason, PeerFailure, Respond
from dynakv.node.messages.repair import (
    KeyDigestsRequest,
    KeyDigestsResponse,
    MerkleCompareRequest,
    MerkleCompareResponse,
    TreeComparison,
)
from dynakv.node.replica.purge import purge_and_filter
from dynakv.node.replica.replica import placement_for
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class RepairResponder:
    """Serves the `MerkleCompareRequest` and `KeyDigestsRequest` messages of peers."""

    def __init__(self, ctx: Context) -> None:
        """Create the responder for the node that owns `ctx`."""
        self._ctx = ctx

    def compare(self, message: MerkleCompareRequest, respond: Respond) -> None:
        """Tell a peer in which of the requested shard groups the Merkle trees differ.

        The response includes the leaf hashes of at most `LEAF_GROUPS_MAX` differing groups. The
        peer must request the other differing groups again.
        """
        placement = placement_for(self._ctx.topology, message.keyspace, message.epoch, respond)
        if placement is None:
            return
        comparisons: list[TreeComparison] = []
        leaves: list[int] = []
        for group, root in zip(message.groups, message.roots, strict=True):
            comparison = self._compare_root(placement, group, root)
            if comparison is TreeComparison.DIFFERS:
                if len(leaves) < limits.repair.LEAF_GROUPS_MAX * LEAVES:
                    leaves += self._ctx.store.trees.leaves(placement.keyspace_id, group) or []
                else:
                    comparison = TreeComparison.RETRY
            comparisons.append(comparison)
        watermarks = [
            self._ctx.store.gc_watermarks.watermark(placement.keyspace_id, g)
            for g in message.groups
        ]
        respond(MerkleCompareResponse(comparisons, watermarks, leaves))

    def list_key_digests(self, message: KeyDigestsRequest, respond: Respond) -> None:
        """Respond with one page of the records in the requested leaves, without their values."""
        placement = placement_for(self._ctx.topology, message.keyspace, message.epoch, respond)
        if placement is None:
            return
        if not placement.replicates(message.group):
            respond(PeerFailure(FailureReason.WRONG_EPOCH))
            return
        if (placement.keyspace_id, message.group) in self._ctx.store.recovering:
            respond(PeerFailure(FailureReason.RECOVERING))
            return
        scan = key_digest_scan(
            placement.keyspace_id, message.group, message.after, message.rows_max
        )
        leaves = dict.fromkeys(message.leaves)
        group_id = (placement.keyspace_id, message.group)

        def on_page(page: object) -> None:
            assert isinstance(page, ScanRecordsResult)
            records = records_in_leaves(page, leaves)
            records = purge_and_filter(self._ctx.store, self._ctx.metrics, *group_id, records)
            respond(
                KeyDigestsResponse(
                    records, page.next, self._ctx.store.gc_watermarks.watermark(*group_id)
                )
            )

        self._ctx.runtime.send_request(STORE, scan, 0, on_page)

    def _compare_root(self, placement: Placement, group: int, root: int) -> TreeComparison:
        local_root = None
        recovering = (placement.keyspace_id, group) in self._ctx.store.recovering
        if placement.replicates(group) and not recovering:
            local_root = self._ctx.store.trees.root(placement.keyspace_id, group)
        if local_root is None:
            return TreeComparison.UNKNOWN
        return TreeComparison.EQUAL if local_root == root else TreeComparison.DIFFERS


def differing_leaves(local: list[int], remote: list[int]) -> dict[int, None]:
    """Return the indices of the leaves that differ between two trees, in ascending order."""
    pairs = enumerate(zip(local, remote, strict=True))
    return dict.fromkeys(
        leaf for leaf, (local_hash, remote_hash) in pairs if local_hash != remote_hash
    )


def key_digest_scan(keyspace: int, group: int, after: bytes | None, rows_max: int) -> ScanRecords:
    """Return the storage operation that reads the next page of a group without values."""
    rows = max(1, min(rows_max, limits.repair.PAGE_ROWS_MAX))
    return ScanRecords(
        keyspace, [group], b"", after, None, rows, limits.storage.PAGE_BYTES_MAX, True
    )


def records_in_leaves(page: ScanRecordsResult, leaves: dict[int, None]) -> list[Record]:
    """Return the records of a page whose keys hash to one of the given leaves."""
    return [row for row in page.rows if leaf_of(row.key) in leaves]
