"""The `memory` storage engine, for tests and demos. It writes no files, so nothing is durable.

Every start creates an empty engine with a new incarnation. To its peers, a node that restarts is
therefore a node that has lost its disk (`node/membership/rollback_detection.py`).

The engine reports its size limit as the size of its disk. The node then rejects writes at the same
fill levels as on a real disk (`core/store/disk_space.py`), well before the limit is reached.

All work is done in the event loop. Counting a keyspace takes O(rows) and delays other requests.
"""

import asyncio
import secrets
from collections.abc import Callable, Sequence

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.store import operations as store_operations
from dynakv.core.store.disk_space import DiskSpace
from dynakv.core.store.operations import (
    PersistedState,
    ReadOperation,
    ReadOperationResult,
    WriteOperation,
    WriteOperationResult,
)
from dynakv.core.store.sorted_rows import SortedRows, apply_changes
from dynakv.errors import StorageError, UsageError
from dynakv.node.status import SnapshotStatus, StoreMemory, StoreStats


class MemoryEngine:
    """A `StorageEngine` that keeps its rows in a sorted dictionary.

    A node reads its metadata entries and its clock bound only when it starts. This engine does not
    outlive the node, so it acknowledges those writes without storing them.
    """

    def __init__(self, node_id: str, layout: bytes, bytes_max: int) -> None:
        """Create an empty engine in the running event loop.

        Args:
            node_id: The ID of the node.
            layout: The encoded layout with which the node starts.
            bytes_max: The limit on keys and values, plus `IN_MEMORY_ROW_BYTES` for each row.
        """
        self.persisted = PersistedState(
            node_id=node_id,
            incarnation=secrets.randbits(64) or 1,  # Writer ID 0 means "never written".
            starts=1,
            hlc_upper_bound_ms=0,
            commit_sequence=0,
            layout=layout,
            empty=True,
        )
        self.commit_sequence = 0
        self._loop = asyncio.get_running_loop()
        self._store = SortedRows()
        self._space = DiskSpace(0, bytes_max, bytes_max)
        self._rows_written = 0
        self._failure: StorageError | None = None

    def commit_soon(
        self,
        operations: Sequence[WriteOperation],
        callback: Callable[[list[WriteOperationResult] | StorageError], None],
    ) -> None:
        """Apply the operations. A transaction that exceeds the size limit stops the engine."""
        self._loop.call_soon(callback, self._failure or self._commit(operations))

    def _commit(
        self, operations: Sequence[WriteOperation]
    ) -> list[WriteOperationResult] | StorageError:
        rows, bytes_max = self._store.rows, self._space.total_bytes
        current = self._store.fetch(store_operations.read_set(operations))
        writes, results = store_operations.apply(operations, current)
        used = self._space.used_bytes
        used += sum([_size(row) - _size(rows.get(row_key)) for row_key, row in writes.items()])
        if used > bytes_max:
            self._failure = StorageError(
                f"the memory engine is full: it needs {used:,} bytes, but"
                f" storage.in_memory_bytes_max is {bytes_max:,}"
            )
            return self._failure
        apply_changes(rows, writes)
        self._space = DiskSpace(used, bytes_max - used, bytes_max)
        self._rows_written += len(writes)
        if not store_operations.can_defer_sync(operations):
            self.commit_sequence += 1
        return results

    def read_soon(
        self,
        requests: Sequence[ReadOperation],
        callback: Callable[[list[ReadOperationResult] | StorageError], None],
    ) -> None:
        """Pass the results of all requests to `callback`. The values are not copied."""
        self._loop.call_soon(callback, self._failure or list(map(self._store.read, requests)))

    def disk_space(self) -> DiskSpace:
        """Return the used and the free part of the size limit, as of the last commit."""
        return self._space

    def memory_usage(self) -> StoreMemory:
        """Return zeros, because there are no caches. `disk_space` has the size of the rows."""
        return StoreMemory()

    def stats(self) -> StoreStats:
        """Return the size statistics. Raises StorageError if the engine has failed or is closed."""
        if self._failure is not None:
            raise self._failure
        space = self._space
        return StoreStats(
            self._rows_written, space.used_bytes, 0, space.free_bytes / space.total_bytes
        )

    async def close(self) -> None:
        """Reject all further requests."""
        self._failure = self._failure or StorageError("the memory engine is closed")


class NoSnapshots:
    """The `SnapshotManager` of a node with the memory engine, which has no database to copy."""

    _REASON = "snapshots need storage.engine = 'sqlite', but this node uses the memory engine"

    def begin(self, name: str) -> SnapshotStatus:
        """Raise UsageError."""
        del name
        raise UsageError(self._REASON)

    async def list_snapshots(self) -> list[SnapshotStatus]:
        """Return an empty list."""
        return []

    async def delete(self, name: str) -> None:
        """Raise UsageError."""
        del name
        raise UsageError(self._REASON)

    async def stop(self) -> None:
        """Do nothing, because no snapshot can be running."""


def _size(row: Record | None) -> int:
    if row is None:
        return 0
    return limits.storage.IN_MEMORY_ROW_BYTES + len(row.key) + len(row.value or b"")
