"""The storage format of hints, and the bookkeeping of their number, size and age.

A hint is an unchanged record, with its original key and shard group, in the node's ordinary record
table. Each pair of target and user keyspace has its own *system keyspace* for its hints. The
storage operations that merge, scan, remove and count records therefore work for hints too, and two
hints for one key are merged into one.

System keyspaces do not appear in the layout. No request can address them, and neither the Merkle
trees nor the row cache include them.
"""

from collections import deque

from msgspec import Struct
from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import Record, Row
from dynakv.core.topology.layout import NodeId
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
