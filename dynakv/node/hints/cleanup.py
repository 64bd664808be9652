"""Removes the hints of dropped keyspaces and of nodes that have left the cluster, page by page.

The hints of one keyspace for one peer are the rows of an internal *system keyspace*
(`node/hints/store.py`), which this module empties. A marker on disk records each cleanup until it
is complete, so the cleanup continues after a restart. The marker is submitted after the last hint,
so a scan sees all hints once the marker is durable.

A new node with the ID of a removed one uses the same system keyspace. No hints are stored for it
until that keyspace is empty.
"""

from functools import partial

from dynakv.core.store.metadata import DROPPED_HINTS, group_key
from dynakv.core.store.operations import (
    PurgeRecords,
    PurgeRecordsResult,
    PutMetadata,
    PutMetadataResult,
    ScanRecordsResult,
    scan_for_purge,
)
from dynakv.node.messages.effects import STORE
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.runtime import Runtime


class HintCleanup:
    """Deletes the hints of dropped keyspaces and removed nodes from disk, one page at a time."""

    def __init__(self, runtime: Runtime, config: NodeConfig) -> None:
        """Start with nothing to remove."""
        self._runtime = runtime
        self._config = config
        self._clearing: dict[int, None] = {}  # The system keyspaces that are being emptied.

    def is_clearing(self, system_keyspace: int) -> bool:
        """Return True while the hints in this internal keyspace are being deleted.

        No new hints may be stored in it during that time, because they would be deleted too.
        """
        return system_keyspace in self._clearing

    def clear(self, system_keyspace: int, groups_count: int) -> None:
        """Delete all hints in an internal keyspace. The deletion continues after a restart."""
        if self.is_clearing(system_keyspace):  # No hints were added since the cleanup started.
            return
        self._clearing[system_keyspace] = None
        message = PutMetadata({group_key(DROPPED_HINTS, system_keyspace, groups_count): b""})

        def on_persisted(result: object) -> None:
            assert isinstance(result, PutMetadataResult)
            self.resume(system_keyspace, groups_count)

        self._runtime.send_request(STORE, message, 0, on_persisted)

    def resume(self, system_keyspace: int, groups_count: int) -> None:
        """Delete the remaining hints of an internal keyspace whose cleanup is recorded on disk."""
        self._clearing[system_keyspace] = None
        self._clear_page(system_keyspace, groups_count, 0, None)

    def _clear_page(
        self, system_keyspace: int, groups_count: int, group: int, after: bytes | None
    ) -> None:
        """Remove the page of `group` that follows the key `after`, then continue with the rest."""
        if group == groups_count:
            done: dict[str, bytes | None] = {
                group_key(DROPPED_HINTS, system_keyspace, groups_count): None
            }
            self._runtime.send_request(STORE, PutMetadata(done), 0, lambda _: None)
            del self._clearing[system_keyspace]  # The disk runs later writes after this removal.
            return
        scan = scan_for_purge(system_keyspace, group, after)

        def on_page(result: object) -> None:
            assert isinstance(result, ScanRecordsResult)
            if not result.keys:  # After recent removals, even an empty page can have a successor.
                next_group = group if result.next is not None else group + 1
                self._clear_page(system_keyspace, groups_count, next_group, result.next)
                return
            checksums = [row.checksum for row in result.rows]
            purge = PurgeRecords(
                system_keyspace, [group] * len(result.keys), result.keys, checksums
            )
            self._runtime.send_request(STORE, purge, 0, partial(on_purged, result))

        def on_purged(page: ScanRecordsResult, result: object) -> None:
            assert isinstance(result, PurgeRecordsResult)
            next_page = partial(
                self._clear_page, system_keyspace, groups_count, group, page.keys[-1]
            )
            self._runtime.call_at(self._runtime.now.mono_ms + self._config.hint_pause_ms, next_page)

        self._runtime.send_request(STORE, scan, 0, on_page)
