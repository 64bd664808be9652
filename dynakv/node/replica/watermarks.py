"""Computes the GC watermark that a replica reports with a read result.

The watermark tells the reader up to which timestamp the replica may have purged tombstones
(`core/gc_watermark.py`). A replica normally reports the watermark of the key's shard group. There
are two exceptions while the group's replica set is changing:

* A replica that is still joining the group reports 0, because it may have rows that were
  deleted long ago and may lack rows that have not been streamed yet.
* While the surviving replicas merge their data after an unsafe recovery
  (`core/topology/unsafe_recovery.py`), each may lack rows that another one has. They report 0
  for absent keys only.

A reader relies on the watermarks that it receives, so it discards a response whose watermark lies
in the future. Such a watermark would hide the rows of all other replicas.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.repair import KeyDigestsResponse, MerkleCompareResponse
from dynakv.node.messages.replica import ReplicaReadResponse, ReplicaScanResponse
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.placement import Placement

_RESPONSES_WITH_WATERMARKS: Final = (
    ReplicaReadResponse,
    ReplicaScanResponse,
    MerkleCompareResponse,
)


def highest_watermark(response: object) -> int:
    """Return the highest GC watermark in a response of any type, or 0 if it has none."""
    if isinstance(response, _RESPONSES_WITH_WATERMARKS):
        return max(response.watermarks) if response.watermarks else 0
    return response.watermark if isinstance(response, KeyDigestsResponse) else 0


def watermarks_for_keys(
    store: LocalStore, node_id: NodeId, placement: Placement, keys: list[bytes]
) -> list[int] | None:
    """Return for each key the timestamp up to which this replica may have purged tombstones.

    A read response carries these GC watermarks. The result is None if all are 0.
    """
    if not store.gc_watermarks.has_watermark(placement.keyspace_id):
        return None
    groups = placement.groups_of(keys)
    watermarks = store.gc_watermarks.watermarks_of(placement.keyspace_id, groups)
    if watermarks is None or not placement.transitions:
        return watermarks
    return _none_if_all_zero(
        0 if placement.is_joining(group, node_id) else watermark
        for group, watermark in zip(groups, watermarks, strict=True)
    )


def adjust_for_absent_rows(
    placement: Placement, keys: list[bytes], rows: Sequence[object], watermarks: list[int] | None
) -> list[int] | None:
    """Report GC watermark 0 for keys that this replica may lack although they were not deleted.

    A reader takes an absent key with a watermark as proof that any version up to that timestamp was
    deleted. That does not hold while the surviving replicas of a shard group pool their data after
    an unsafe recovery. `watermarks` is the result of `watermarks_for_keys`. The result is None if
    all watermarks are 0.
    """
    if watermarks is None or not placement.transitions:
        return watermarks
    groups = placement.groups_of(keys)
    return _none_if_all_zero(
        0 if row is None and placement.is_merging(group) else watermark
        for group, row, watermark in zip(groups, rows, watermarks, strict=True)
    )


def watermarks_for_groups(
    store: LocalStore, node_id: NodeId, placement: Placement, groups: list[int]
) -> list[int] | None:
    """Return for each scanned shard group the timestamp up to which tombstones may be purged.

    A scan response has one such GC watermark per group, which must hold for both present and absent
    keys. It is therefore 0 if this replica may lack rows of the group. The result is None if all
    are 0.
    """
    watermarks = store.gc_watermarks.watermarks_of(placement.keyspace_id, groups)
    if watermarks is None or not placement.transitions:
        return watermarks
    return _none_if_all_zero(
        0 if placement.is_joining(group, node_id) or placement.is_merging(group) else watermark
        for group, watermark in zip(groups, watermarks, strict=True)
    )


def _none_if_all_zero(watermarks: Iterable[int]) -> list[int] | None:
    listed = list(watermarks)
    return listed if any(listed) else None
