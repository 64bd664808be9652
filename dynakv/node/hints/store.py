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

    `bytes` includes `limits.repair.HINT_ROW_OVERHEAD_BYTES` for each row.
    """

    node_id: str
    rows: int
    bytes: int
    # An upper bound on the hints' age. None if they are from an earlier run.
    age_ms: int | None = None


def hint_keyspace_id(peer: NodeId, keyspace_id: int) -> int:
    """Return the ID of the internal keyspace that stores a keyspace's hints for a peer.

    The ID is a hash. User keyspaces have random IDs, so a collision is as unlikely as one between
    two user keyspaces.
    """
    return xxh3_64_intdigest(b"hints\0%b\0%016x" % (peer.encode(), keyspace_id))


def hint_bytes(row: Row) -> int:
    """Return the size that a row counts towards the hint limits; 0 if it is absent."""
    if row is None:
        return 0
    return len(row.key) + len(row.value or b"") + limits.repair.HINT_ROW_OVERHEAD_BYTES


def newest_stamp_ms(record: Record) -> int:
    """Return the Unix time in milliseconds of a record's last write, from which a hint ages."""
    return wall_ms_of(max(record.value_time, record.expiry_time))


class HintBacklog:
    """The number, size and age of the hints that this node has for one keyspace and one peer.

    It also buffers the new hints that have not been written to disk yet.
    """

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
        """Record the number and total size of the hints that were already on disk at startup.

        Their ages are unknown, and they may be in any shard group.
        """
        self.counted = True
        self.add_usage(rows, size + rows * limits.repair.HINT_ROW_OVERHEAD_BYTES)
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
        """Adjust the number and size of the stored hints, both here and in the peer's totals."""
        if not self.removed:
            self.rows += rows
            self.bytes += size
            self.target.rows += rows
            self.target.bytes += size

    def reset(self) -> None:
        """Set the number and size of the stored hints to zero, because none are left on disk."""
        self.add_usage(-self.rows, -self.bytes)
        self.oldest_ms = None


class HintTarget:
    """A peer for which this node stores hints, and the state of their delivery."""

    __slots__ = (
        "backlogs",
        "busy",
        "bytes",
        "delivered",
        "failures",
        "groups_per_page",
        "peer",
        "rows",
        "shedding",
        "task",
    )

    def __init__(self, peer: NodeId) -> None:
        """Start with no hints."""
        self.peer = peer
        self.rows = 0  # The number of hints on disk in all keyspaces.
        self.bytes = 0
        self.backlogs: dict[int, HintBacklog] = {}  # By keyspace ID, in round-robin order.
        self.busy = False  # A pending timer or request will continue the delivery.
        self.failures = 0  # Consecutive passes that failed or delivered nothing.
        # The maximum number of groups in the next page.
        self.groups_per_page = limits.repair.HINT_GROUPS_PER_PAGE_MAX
        self.delivered = 0  # Hints delivered since the target last had none.
        # Hints were rejected for lack of space since the target last had none.
        self.shedding = False
        # The progress that operators see. None if the target is down or has no hints.
        self.task: Task | None = None

    def buffered_bytes(self) -> int:
        """Return the size of the hints that are not on disk yet, summed over all keyspaces."""
        return sum(backlog.buffered_bytes for backlog in self.backlogs.values())

    def oldest_ms(self) -> int | None:
        """Return a Unix time that no stored hint for this peer is older than, or None if unknown.

        The age of the hints that were already on disk at startup is unknown until they have been
        delivered or scanned. The result is also None if there are no hints.
        """
        known = [
            backlog.oldest_ms for backlog in self.backlogs.values() if backlog.oldest_ms is not None
        ]
        return min(known, default=0) or None

    def next_backlog(self) -> HintBacklog | None:
        """Return the peer's hints of the next keyspace that may have any, or None if none has.

        The keyspaces take turns, so that one with many hints does not delay the others.
        """
        for keyspace_id in list(self.backlogs):
            backlog = self.backlogs.pop(keyspace_id)
            self.backlogs[keyspace_id] = backlog
            if backlog.groups:
                return backlog
        return None
