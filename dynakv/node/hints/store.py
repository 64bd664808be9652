"""Removes the hints of keyspaces that were dropped, page by page, also after a restart.

What is to be removed is a fact until it is done. The fact is asked for after the last hint was, so
when it is durable all hints are there to be seen. The hints for a member that was removed go the
same way. A new member of its name has the same hidden keyspace, which takes no hint before it is
empty.

What hints a node keeps: for whom, of which keyspace, how many, how old.

Hints are records in the node's own table, in a hidden keyspace for each target and keyspace: same
key, same group, unchanged record. So what merges, pages, removes and counts records does it for
hints, and two hints of one key become one. No layout names a hidden keyspace, and so nobody can
ask for one, no hash tree covers it and no cache holds it.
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
from dynakv.node.replica.purge import _ignore, purge_corrupt_hints
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.runtime import Runtime
from dynakv.node.state.tasks import Task


class HintFigures(Struct, frozen=True):
    """The hints on disk for one peer; bytes with `limits.hints.ROW_OVERHEAD_BYTES` a row."""

    node_id: str
    rows: int
    bytes: int
    age_ms: int | None = None  # none is stamped earlier; None: a former life kept them


class HintClearing:
    """Empties hidden keyspaces, one page at a time each."""

    def __init__(self, runtime: Runtime, config: NodeConfig) -> None:
        """Begin with none."""
        self._runtime = runtime
        self._config = config
        self._busy: dict[int, None] = {}  # hidden keyspaces that are not empty yet

    def clears(self, hidden: int) -> bool:
        """Say whether what is written to a hidden keyspace now may be removed."""
        return hidden in self._busy

    def clear(self, hidden: int, groups_count: int) -> None:
        """Remove every row of a hidden keyspace, and remember that until it is done."""
        if self.clears(hidden):  # nothing came since
            return
        self._busy[hidden] = None
        message = PutMetadata({group_key(DROPPED_HINTS, hidden, groups_count): b""})

        def kept(reply: object) -> None:
            assert isinstance(reply, PutMetadataResult)
            self.go_on(hidden, groups_count)

        self._runtime.send_request(STORE, message, 0, kept)

    def go_on(self, hidden: int, groups_count: int) -> None:
        """Remove what is left of a hidden keyspace that is to be emptied."""
        self._busy[hidden] = None
        self._group(hidden, groups_count, 0, None)

    def _group(self, hidden: int, groups_count: int, group: int, after: bytes | None) -> None:
        """Remove the next page of a group, then go on with the next group."""
        if group == groups_count:
            done: dict[str, bytes | None] = {group_key(DROPPED_HINTS, hidden, groups_count): None}
            self._runtime.send_request(STORE, PutMetadata(done), 0, _ignore)
            del self._busy[hidden]  # what is written from now on comes after that
            return
        scan = scan_for_purge(hidden, group, after)

        def read(reply: object) -> None:
            assert isinstance(reply, ScanRecordsResult)
            if not reply.keys:  # of what was removed lately a page may be empty and yet go on
                following = group if reply.next is not None else group + 1
                self._group(hidden, groups_count, following, reply.next)
                return
            checksums = [row.checksum if isinstance(row, Record) else 0 for row in reply.rows]
            drop = PurgeRecords(hidden, [group] * len(reply.keys), reply.keys, checksums)
            self._runtime.send_request(STORE, drop, 0, partial(dropped, reply))

        def dropped(page: ScanRecordsResult, reply: object) -> None:
            assert isinstance(reply, PurgeRecordsResult)
            stayed = [
                key for key, row in zip(page.keys, reply.rows, strict=True) if row is None
            ]  # damaged
            purge_corrupt_hints(self._runtime, hidden, [group] * len(stayed), stayed)
            go_on = partial(self._group, hidden, groups_count, group, page.keys[-1])
            self._runtime.call_at(self._runtime.now.mono_ms + self._config.hint_pause_ms, go_on)

        self._runtime.send_request(STORE, scan, 0, read)


def hidden_keyspace(peer: NodeId, keyspace_id: int) -> int:
    """Return the id of the keyspace that holds the hints of a keyspace for a peer.

    Ids of keyspaces are random and these are hashes: that two are equal is as unlikely as that two
    random ids are.
    """
    return xxh3_64_intdigest(b"hints\0%b\0%016x" % (peer.encode(), keyspace_id))


def weight(row: Row) -> int:
    """Return the bytes that a row counts for; none where there is no row, or nobody can say."""
    if not isinstance(row, Record):
        return 0
    return len(row.key) + len(row.value or b"") + limits.hints.ROW_OVERHEAD_BYTES


def stamped_ms(record: Record) -> int:
    """Return the wall clock of the newest stamp: a hint is as young as its youngest register."""
    return wall_ms_of(max(record.value_time, record.expiry_time))


class Shelf:
    """The hints of one keyspace for one target."""

    __slots__ = (
        "bytes",
        "counted",
        "gone",
        "groups",
        "groups_count",
        "hidden",
        "keyspace_id",
        "oldest_ms",
        "rows",
        "sweep_at_ms",
        "target",
        "waiting",
        "waiting_bytes",
    )

    def __init__(self, target: "Target", keyspace_id: int, groups_count: int) -> None:
        """Begin with hints that are not counted yet."""
        self.target = target
        self.keyspace_id = keyspace_id
        self.hidden = hidden_keyspace(target.peer, keyspace_id)
        self.groups_count = groups_count
        self.counted = False  # what former lives kept is part of `rows`; nothing is written before
        self.gone = False  # the keyspace was dropped
        self.rows = 0  # on disk
        self.bytes = 0
        # Groups that may have hints on disk. Invariant: a group with hints is here, or in the run
        # of the delivery, or the reply to the write of its hints is not here yet.
        self.groups: dict[int, None] = {}
        self.waiting: deque[tuple[int, Record]] = deque()  # with their groups; not on disk yet
        self.waiting_bytes = 0
        self.oldest_ms: int | None = None  # no hint on disk is stamped earlier; None: no hint
        self.sweep_at_ms = 0  # monotonic: not looked through for old ones before

    def found(self, rows: int, size: int) -> None:
        """Take note of what former lives left here; it may be in any group, and of any age."""
        self.counted = True
        self.account(rows, size + rows * limits.hints.ROW_OVERHEAD_BYTES)
        if rows:
            self.groups = dict.fromkeys(range(self.groups_count))
            self.oldest_ms = 0

    def wrote(self, group: int, before: Row, after: Record) -> None:
        """Take note of a hint that is durable now."""
        self.account(int(before is None), weight(after) - weight(before))
        self.groups[group] = None
        known, ms = self.oldest_ms, stamped_ms(after)
        self.oldest_ms = ms if known is None else min(known, ms)

    def account(self, rows: int, size: int) -> None:
        """Count rows and bytes more (or less) on disk, for the target as well."""
        if not self.gone:
            self.rows += rows
            self.bytes += size
            self.target.rows += rows
            self.target.bytes += size

    def emptied(self) -> None:
        """All hints that were known of are gone: count from nothing, whatever damage had hidden."""
        self.account(-self.rows, -self.bytes)
        self.oldest_ms = None


class Target:
    """A peer for which hints are kept, and how their delivery stands."""

    __slots__ = (
        "busy",
        "bytes",
        "delivered",
        "failures",
        "groups_at_once",
        "peer",
        "rows",
        "shedding",
        "shelves",
        "task",
    )

    def __init__(self, peer: NodeId) -> None:
        """Begin with no hints."""
        self.peer = peer
        self.rows = 0  # on disk, over all keyspaces
        self.bytes = 0
        self.shelves: dict[int, Shelf] = {}  # by keyspace; the one to look at next first
        self.busy = False  # a timer or a reply will go on with the delivery
        self.failures = 0  # attempts in a row that brought nothing there
        self.groups_at_once = limits.hints.GROUPS_PER_PAGE_MAX  # that the next page may be of
        self.delivered = 0  # since there were none
        self.shedding = False  # hints found no room since there were none
        self.task: Task | None = None  # for operators; None: the target is away, or needs nothing

    def waiting_bytes(self) -> int:
        """Return the bytes on their way to the disk. O(keyspaces)."""
        return sum(shelf.waiting_bytes for shelf in self.shelves.values())

    def oldest_ms(self) -> int | None:
        """Return a wall clock before which no hint on disk was stamped; None if nobody knows.

        What a former life kept is of unknown age until it was delivered or looked through.
        """
        known = [shelf.oldest_ms for shelf in self.shelves.values() if shelf.oldest_ms is not None]
        return min(known, default=0) or None

    def next_shelf(self) -> Shelf | None:
        """Return a shelf that may hold hints, each in turn; None if there is none."""
        for keyspace_id in list(self.shelves):
            shelf = self.shelves.pop(keyspace_id)
            self.shelves[keyspace_id] = shelf
            if shelf.groups:
                return shelf
        return None
