"""The interface through which the server uses storage.

There are two engines: `sqlite` (`storage/sqlite/store.py`), which is durable, and `memory`
(`storage/memory.py`), which is meant for tests and demos. `core/store/operations.py` defines the
meaning of each operation, and `tests/storage/test_engine.py` checks both engines against it.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from dynakv.core.store.disk_space import DiskSpace
from dynakv.core.store.operations import (
    PersistedState,
    ReadOperation,
    ReadOperationResult,
    WriteOperation,
    WriteOperationResult,
)
from dynakv.errors import StorageError
from dynakv.node.status import StoreMemory, StoreStats


class StorageEngine(Protocol):
    """The storage of one node. Use it only in the event loop that opened it.

    Every callback runs exactly once, in that event loop, and never before the method has returned.
    An engine is fail-stop: after its first StorageError, all requests fail with that error.
    """

    @property
    def persisted(self) -> PersistedState:
        """The state that was loaded when the engine was opened."""

    @property
    def commit_sequence(self) -> int:
        """The number of durable transactions. It is updated before their results are delivered."""

    def commit_soon(
        self,
        operations: Sequence[WriteOperation],
        callback: Callable[[list[WriteOperationResult] | StorageError], None],
    ) -> None:
        """Apply the operations in one durable transaction, and pass their results to `callback`.

        Transactions run one at a time, and each operation sees the effects of earlier ones. If all
        operations allow it (`can_defer_sync`), the transaction may become durable only with the
        next one.
        """

    def read_soon(
        self,
        requests: Sequence[ReadOperation],
        callback: Callable[[list[ReadOperationResult] | StorageError], None],
    ) -> None:
        """Read committed rows, and pass one result per request to `callback`.

        If the values are large, `callback` may receive the results of only the first requests, but
        at least one. The reads see every transaction that was acknowledged before this call.
        """

    def disk_space(self) -> DiskSpace:
        """Return the size of the data, and the free and the total space available for it.

        The same object is returned until the space is measured again.
        """

    def memory_usage(self) -> StoreMemory:
        """Return the memory of the engine's memtables and page caches, without any scan."""

    def stats(self) -> StoreStats:
        """Return the size statistics at once, also while commits and reads are stalled.

        Raises:
            StorageError: The engine has failed or is closed.
        """

    async def close(self) -> None:
        """Finish the submitted work and release all resources. A second call has no effect."""
