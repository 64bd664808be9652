"""The storage format of hints, and the bookkeeping of their number, size and age.

A hint is an unchanged record, with its original key and shard group, in the node's ordinary record
table. Each pair of target and user keyspace has its own *system keyspace* for its hints. The
storage operations that merge, scan, remove and count records therefore work for hints too, and two
hints for one key are merged into one.

System keyspaces do not appear in the layout. No request can address them, and neither the Merkle
trees nor the row cache include them.
"""

from collections import deque
from functools import partial

from msgspec import Struct
from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import Record, Row
from dynakv.core.store.metadata import DROPPED_HINTS, group_key
from dynakv.core.store.operations import (
    PurgeRecords,
    PurgeRecordsResult,
    PutMetadata,
    PutMetadataResult,
    ScanRecordsResult,
    scan_for_purge,
)
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.replica.purge import _ignore, purge_corrupt_rows
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.runtime import Runtime
from dynakv.node.state.tasks import Task


class HintStats(Struct, frozen=True):
    """Statistics of the hints on disk for one peer.

    `bytes` includes `limits.hints.ROW_OVERHEAD_BYTES` for each row.
    """

    node_id: str
    rows: int
    bytes: int
    # An upper bound on the hints' age. None if they are from an earlier run.
    age_ms: int | None = None


class HintCleanup:
    """Empties the system keyspaces of obsolete hint stores, each one page at a time."""

    def __init__(self, runtime: Runtime, config: NodeConfig) -> None:
        """Start with nothing to remove."""
        self._runtime = runtime
        self._config = config
        self._clearing: dict[int, None] = {}  # The system keyspaces that are being emptied.

    def is_clearing(self, system_keyspace: int) -> bool:
        """Return True if a system keyspace is being emptied, so that new hints could be removed."""
        return system_keyspace in self._clearing

    def clear(self, system_keyspace: int, groups_count: int) -> None:
        """Remove every row of a system keyspace. A metadata entry records this until it is done."""
        if self.is_clearing(system_keyspace):  # No hints were added since the cleanup started.
            return
        self._clearing[system_keyspace] = None
        message = PutMetadata({group_key(DROPPED_HINTS, system_keyspace, groups_count): b""})

        def on_persisted(result: object) -> None:
            assert isinstance(result, PutMetadataResult)
            self.resume(system_keyspace, groups_count)

        self._runtime.send_request(STORE, message, 0, on_persisted)

    def resume(self, system_keyspace: int, groups_count: int) -> None:
        """Remove the remaining rows of a system keyspace whose cleanup is already recorded."""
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
            self._runtime.send_request(STORE, PutMetadata(done), 0, _ignore)
            del self._clearing[system_keyspace]  # The store runs later writes after this removal.
            return
        scan = scan_for_purge(system_keyspace, group, after)

        def on_page(result: object) -> None:
            assert isinstance(result, ScanRecordsResult)
            if not result.keys:  # After recent removals, even an empty page can have a successor.
                next_group = group if result.next is not None else group + 1
                self._clear_page(system_keyspace, groups_count, next_group, result.next)
                return
            checksums = [row.checksum if isinstance(row, Record) else 0 for row in result.rows]
            purge = PurgeRecords(
                system_keyspace, [group] * len(result.keys), result.keys, checksums
            )
            self._runtime.send_request(STORE, purge, 0, partial(on_purged, result))

        def on_purged(page: ScanRecordsResult, result: object) -> None:
            assert isinstance(result, PurgeRecordsResult)
            remaining = [
                key for key, row in zip(page.keys, result.rows, strict=True) if row is None
            ]  # These rows are corrupt.
            purge_corrupt_rows(self._runtime, system_keyspace, [group] * len(remaining), remaining)
            next_page = partial(
                self._clear_page, system_keyspace, groups_count, group, page.keys[-1]
            )
            self._runtime.call_at(self._runtime.now.mono_ms + self._config.hint_pause_ms, next_page)

        self._runtime.send_request(STORE, scan, 0, on_page)


def hint_keyspace_id(peer: NodeId, keyspace_id: int) -> int:
    """Return the ID of the system keyspace that stores a keyspace's hints for a peer.

    The ID is a hash. User keyspaces have random IDs, so a collision is as unlikely as one between
    two user keyspaces.
    """
    return xxh3_64_intdigest(b"hints\0%b\0%016x" % (peer.encode(), keyspace_id))


def hint_bytes(row: Row) -> int:
    """Return the size that a row counts towards the hint limits; 0 if it is absent or corrupt."""
    if not isinstance(row, Record):
        return 0
    return len(row.key) + len(row.value or b"") + limits.hints.ROW_OVERHEAD_BYTES


def newest_stamp_ms(record: Record) -> int:
    """Return the Unix time in milliseconds of a record's newest stamp, which is a hint's age."""
    return wall_ms_of(max(record.value_time, record.expiry_time))


class HintStore:
    """The bookkeeping for the hints of one keyspace for one target."""

    __slots__ = (
        "age_check_at_ms",
        "buffered",
        "buffered_bytes",
        "bytes",
        "counted",
        "groups",
        "groups_count",
        "keyspace_id",
        "oldest_ms",
        "removed",
        "rows",
        "system_keyspace",
        "target",
    )

    def __init__(self, target: "HintTarget", keyspace_id: int, groups_count: int) -> None:
        """Create the bookkeeping. The hints on disk still have to be counted."""
        self.target = target
        self.keyspace_id = keyspace_id
        self.system_keyspace = hint_keyspace_id(target.peer, keyspace_id)
        self.groups_count = groups_count
        # True once `rows` includes the hints of earlier runs. No hint is written before that.
        self.counted = False
        self.removed = False  # The keyspace was dropped or the target was removed.
        self.rows = 0  # The number of hints on disk.
        self.bytes = 0
        # Groups that may have hints on disk. Invariant: a group with hints is either listed here,
        # or held by the current delivery pass, or the write of its hints has not been confirmed
        # yet.
        self.groups: dict[int, None] = {}
        # Hints that are not on disk yet, with their groups.
        self.buffered: deque[tuple[int, Record]] = deque()
        self.buffered_bytes = 0
        # A lower bound on the stamps of the hints on disk, as a Unix time. None if there are none.
        self.oldest_ms: int | None = None
        self.age_check_at_ms = 0  # The earliest monotonic time of the next scan for old hints.

    def record_existing(self, rows: int, size: int) -> None:
        """Record the hints that earlier runs left on disk. Their groups and ages are unknown."""
        self.counted = True
        self.add_usage(rows, size + rows * limits.hints.ROW_OVERHEAD_BYTES)
        if rows:
            self.groups = dict.fromkeys(range(self.groups_count))
            self.oldest_ms = 0

    def record_write(self, group: int, before: Row, after: Record) -> None:
        """Record a hint that has become durable."""
        self.add_usage(int(before is None), hint_bytes(after) - hint_bytes(before))
        self.groups[group] = None
        known, ms = self.oldest_ms, newest_stamp_ms(after)
        self.oldest_ms = ms if known is None else min(known, ms)

    def add_usage(self, rows: int, size: int) -> None:
        """Add rows and bytes, which may be negative, to this store's and the target's totals."""
        if not self.removed:
            self.rows += rows
            self.bytes += size
            self.target.rows += rows
            self.target.bytes += size

    def reset(self) -> None:
        """Reset the totals because all hints are gone. This corrects errors from corrupt rows."""
        self.add_usage(-self.rows, -self.bytes)
        self.oldest_ms = None


class HintTarget:
    """A peer for which this node stores hints, and the state of their delivery."""

    __slots__ = (
        "busy",
        "bytes",
        "delivered",
        "failures",
        "groups_per_page",
        "peer",
        "rows",
        "shedding",
        "stores",
        "task",
    )

    def __init__(self, peer: NodeId) -> None:
        """Start with no hints."""
        self.peer = peer
        self.rows = 0  # The number of hints on disk in all keyspaces.
        self.bytes = 0
        self.stores: dict[int, HintStore] = {}  # By keyspace ID, in round-robin order.
        self.busy = False  # A pending timer or request will continue the delivery.
        self.failures = 0  # Consecutive passes that failed or delivered nothing.
        # The maximum number of groups in the next page.
        self.groups_per_page = limits.hints.GROUPS_PER_PAGE_MAX
        self.delivered = 0  # Hints delivered since the backlog was last empty.
        # Hints were rejected for lack of space since the backlog was last empty.
        self.shedding = False
        # The progress that operators see. None if the target is down or has no hints.
        self.task: Task | None = None

    def buffered_bytes(self) -> int:
        """Return the size of the hints that are not on disk yet, summed over all keyspaces."""
        return sum(store.buffered_bytes for store in self.stores.values())

    def oldest_ms(self) -> int | None:
        """Return a lower bound on the stamps of the hints on disk as a Unix time, or None.

        The age of hints from an earlier run is unknown until they have been delivered or scanned.
        """
        known = [store.oldest_ms for store in self.stores.values() if store.oldest_ms is not None]
        return min(known, default=0) or None

    def next_store(self) -> HintStore | None:
        """Return the next hint store that may have hints, in round-robin order, or None."""
        for keyspace_id in list(self.stores):
            store = self.stores.pop(keyspace_id)
            self.stores[keyspace_id] = store
            if store.groups:
                return store
        return None
