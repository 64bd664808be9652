"""Answers Compare and ScanLeaves: what this replica's hash trees say, and what their leaves hold.

Nothing here changes a row or remembers who asked, so an ask may be lost or repeated at will.
"""

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.store.merkle import LEAVES, leaf_of
from dynakv.core.store.operations import ScanRecords, ScanRecordsResult
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.repair import (
    KeyDigestsRequest,
    KeyDigestsResponse,
    MerkleCompareRequest,
    MerkleCompareResponse,
    TreeComparison,
)
from dynakv.node.replica.purge import purge_and_filter
from dynakv.node.replica.replica import Reply, placement_for
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class Comparer:
    """Serves Compare and ScanLeaves of peers."""

    def __init__(self, ctx: Context) -> None:
        """Serve on the node of this context."""
        self._ctx = ctx

    def compare(self, message: MerkleCompareRequest, reply: Reply) -> None:
        """Reply which groups differ, with the leaves of the first COMPARED_LEAVES_MAX of them."""
        placement = placement_for(self._ctx.topology, message.keyspace, message.epoch, reply)
        if placement is None:
            return
        likenesses: list[TreeComparison] = []
        leaves: list[int] = []
        for group, root in zip(message.groups, message.roots, strict=True):
            likeness = self._likeness(placement, group, root)
            if likeness is TreeComparison.DIFFERS:
                if len(leaves) < limits.repair.LEAF_GROUPS_MAX * LEAVES:
                    leaves += self._ctx.store.trees.leaves(placement.keyspace_id, group) or []
                else:
                    likeness = TreeComparison.RETRY
            likenesses.append(likeness)
        floors = [
            self._ctx.store.gc_watermarks.watermark(placement.keyspace_id, g)
            for g in message.groups
        ]
        reply(MerkleCompareResponse(likenesses, floors, leaves))

    def scan_leaves(self, message: KeyDigestsRequest, reply: Reply) -> None:
        """Reply with what a page of the group holds in the leaves, as outlines."""
        placement = placement_for(self._ctx.topology, message.keyspace, message.epoch, reply)
        if placement is None:
            return
        if not placement.replicates(message.group):
            reply(PeerFailure(FailureReason.WRONG_EPOCH))
            return
        if (placement.keyspace_id, message.group) in self._ctx.store.recovering:
            reply(PeerFailure(FailureReason.RECOVERING))
            return
        scan = leaf_scan(placement.keyspace_id, message.group, message.after, message.rows_max)
        leaves = dict.fromkeys(message.leaves)
        where = (placement.keyspace_id, message.group)

        def read(answer: object) -> None:
            assert isinstance(answer, ScanRecordsResult)
            records = in_leaves(answer, leaves)
            records = purge_and_filter(self._ctx.store, self._ctx.metrics, *where, records)
            reply(
                KeyDigestsResponse(
                    records, answer.next, self._ctx.store.gc_watermarks.watermark(*where)
                )
            )

        self._ctx.runtime.send_request(STORE, scan, 0, read)

    def _likeness(self, placement: Placement, group: int, root: int) -> TreeComparison:
        own = None
        recovering = (placement.keyspace_id, group) in self._ctx.store.recovering
        if placement.replicates(group) and not recovering:
            own = self._ctx.store.trees.root(placement.keyspace_id, group)
        if own is None:
            return TreeComparison.UNKNOWN
        return TreeComparison.EQUAL if own == root else TreeComparison.DIFFERS


def unlike(ours: list[int], theirs: list[int]) -> dict[int, None]:
    """Return the leaves of a group that differ, rising."""
    pairs = enumerate(zip(ours, theirs, strict=True))
    return dict.fromkeys(leaf for leaf, (own, other) in pairs if own != other)


def leaf_scan(keyspace: int, group: int, after: bytes | None, rows_max: int) -> ScanRecords:
    """Return what STORE is asked for the next page of a group, without values."""
    rows = max(1, min(rows_max, limits.repair.PAGE_ROWS_MAX))
    return ScanRecords(
        keyspace, [group], b"", after, None, rows, limits.storage.PAGE_BYTES_MAX, True
    )


def in_leaves(page: ScanRecordsResult, leaves: dict[int, None]) -> list[Record]:
    """Return the rows of a page without values that belong to these leaves."""
    return [row for row in page.rows if isinstance(row, Record) and leaf_of(row.key) in leaves]
