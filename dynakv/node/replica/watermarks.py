"""Computes the GC watermark that a replica reports with a read result.

This is normally the watermark of the shard group; `core/gc_watermark.py` explains how readers use
it. There are two exceptions for groups in transition:

* A replica that is still joining the group reports 0, because it may have rows that were
  deleted long ago and may lack rows that have not been streamed yet.
* While the surviving replicas merge their data after an unsafe recovery
  (`core/topology/unsafe_recovery.py`), each may lack rows that another one has. They report 0
  for absent keys only.
"""

from collections.abc import Iterable, Sequence

from dynakv.core.topology.layout import NodeId
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.placement import Placement


def watermarks_for_keys(
    store: LocalStore, node_id: NodeId, placement: Placement, keys: list[bytes]
) -> list[int] | None:
    """Return the GC watermark to report with each key's row, or None if all are 0."""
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
    """Adjust the result of `watermarks_for_keys` for the keys that have no row.

    An absent key is reported with watermark 0 if its group is being merged after an unsafe
    recovery. The result is None if all watermarks are 0.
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
    """Return each group's GC watermark for both present and absent keys, or None if all are 0."""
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
