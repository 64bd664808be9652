"""A simulated disk: the storage rule over a dictionary that loses what was not synced.

It runs the very functions of `core/store/operations.py` that the SQLite shell runs inside its
transactions. One transaction is open at a time; it becomes durable in `sync`. A crash in between
loses it, or finds it whole: both happen to real disks before the acknowledgement. One that may wait
for its durability shows at once, and a crash undoes it unless another one was synced behind it.
Latency and the order of replies are the process's business (`sim/env/process.py`).

STORE of one simulated process: the disk, the time it takes, and the errors it reports.

It does what the real driver does with its store: one write transaction is in flight, what waits
forms the next one, reads run beside it. It outlives the process, whose lives it tells apart; the
first error that it reports ends the life that hears of it.
"""

from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any, TypeVar

from msgspec import Struct, structs

from dynakv.core import record as records
from dynakv.core.record import CORRUPT, Record, Row, RowKey, take_rows
from dynakv.core.store import metadata
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.store.operations import (
    CountLive,
    CountRecords,
    CountRecordsResult,
    FindOrphanedRows,
    FindOrphanedRowsResult,
    PersistedState,
    PurgeRecords,
    PurgeRecordsResult,
    RaiseClockBound,
    ReadOperation,
    ReadOperationResult,
    ReadRecordsResult,
    ScanRecords,
    ScanRecordsResult,
    WriteOperation,
    WriteOperationResult,
    apply,
    can_defer_sync,
    count_live,
    metadata_changes,
    read_set,
    strip_values,
)
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.write_queue import WriteQueue
from dynakv.sim.env.params import COMMIT_MS_MAX, Knobs
from dynakv.sim.env.time import MS, Timeline

_GONE_MAX = 100  # rows removed before the database has followed the log


class Transaction:
    """Operations that were applied and are not durable yet."""

    __slots__ = ("ceiling_ms", "dropped", "facts", "may_wait", "replies", "writes")

    def __init__(
        self,
        writes: dict[RowKey, Record | None],
        facts: dict[str, bytes | None],
        ceiling_ms: int,
        replies: list[WriteOperationResult],
    ) -> None:
        """Hold what `sync` makes durable, and the replies that may leave after it."""
        self.writes = writes
        self.facts = facts
        self.ceiling_ms = ceiling_ms
        self.replies = replies
        self.dropped: list[tuple[RowKey, Record]] = []
        self.may_wait = False


class Image(Struct, frozen=True):
    """What was durable at some moment: a snapshot."""

    rows: dict[RowKey, Record]
    facts: dict[str, bytes]
    commit_sequence: int
    written: bool
    starts: int = 0
    ceiling_ms: int = 0


class Disk:
    """The durable state of one node."""

    def __init__(self, node_id: str, incarnation: int, layout: bytes) -> None:
        """Make an empty data directory."""
        self.rows: dict[RowKey, Record] = {}
        self._keys: dict[tuple[int, int], dict[bytes, None]] = {}  # of `rows`, by group
        self.facts: dict[str, bytes] = {}
        self._written = False  # some row was, though all may have been removed
        self._first = PersistedState(
            node_id=node_id,
            incarnation=incarnation,
            starts=0,
            hlc_upper_bound_ms=0,
            commit_sequence=0,
            layout=layout,
            empty=True,
        )
        self._starts = 0
        self._ceiling_ms = 0
        self.commit_sequence = 0
        self._open: Transaction | None = None
        # By (keyspace, group): removed, but listed by the database until it follows the log. A page
        # counts them with the rows that it may have, so it can be empty and yet go on.
        self._gone: dict[tuple[int, int], dict[bytes, None]] = {}
        self._gone_count = 0
        self._undo: dict[RowKey, Record | None] = {}  # rows as they were when last synced
        self.set_back_times = 0
        self.unadmitted = False  # it has forgotten, and its node has not found that out yet
        self.wiped_times = 0
        self.on_layout: Callable[[bytes], None] = lambda _: None  # one is durable now
        self.on_removed: Callable[[list[tuple[RowKey, Record]]], None] = lambda _: None
        self.on_written: Callable[[Iterable[Record]], None] = lambda _: None  # are durable now
        # Gets the rows that DropRecords removes, when that becomes durable but before it shows.
        self.on_drop: Callable[[list[tuple[RowKey, Record]]], None] = lambda _: None
        # Gets what a transaction writes (None: removes), when it is durable but before it shows.
        self.on_sync: Callable[[dict[RowKey, Record | None]], None] = lambda _: None

    def start(self) -> PersistedState:
        """Count a start durably and return what the directory remembers."""
        assert self._open is None
        self._follow_log()
        self._starts += 1
        return structs.replace(
            self._first,
            starts=self._starts,
            hlc_upper_bound_ms=self._ceiling_ms,
            layout=self.layout,
            commit_sequence=self.commit_sequence,
            empty=not self._written,
            metadata={name: fact for name, fact in self.facts.items() if name != metadata.LAYOUT},
        )

    @property
    def first_layout(self) -> bytes:
        """The layout that the directory was made with."""
        return self._first.layout

    @property
    def layout(self) -> bytes:
        """The layout that the directory remembers."""
        return self.facts.get(metadata.LAYOUT, self._first.layout)

    def begin(self, operations: Sequence[WriteOperation]) -> None:
        """Apply operations in a transaction that `sync` will make durable."""
        assert self._open is None, "one transaction is in flight at a time"
        fetched = {where: self._row(where) for where in read_set(operations)}
        writes, replies = apply(operations, fetched)
        ceilings = [o.upper_bound_ms for o in operations if isinstance(o, RaiseClockBound)]
        ceiling_ms = max(ceilings, default=0)
        self._open = Transaction(writes, metadata_changes(operations), ceiling_ms, replies)
        self._open.may_wait = can_defer_sync(operations)
        for operation, reply in zip(operations, replies, strict=True):
            if isinstance(operation, PurgeRecords) and isinstance(reply, PurgeRecordsResult):
                wheres = zip(operation.groups, operation.keys, reply.rows, strict=False)
                self._open.dropped += [
                    ((operation.keyspace, group, key), row)
                    for group, key, row in wheres
                    if row is not None
                ]

    def sync(self) -> list[WriteOperationResult]:
        """Make the open transaction durable and return its replies, one per operation."""
        transaction = self._open
        assert transaction is not None
        self._open = None
        removed = [
            (where, self.rows[where])
            for where, row in transaction.writes.items()
            if row is None and where in self.rows
        ]
        if transaction.dropped:
            self.on_drop(transaction.dropped)
        if transaction.may_wait:
            self._undo = {where: self.rows.get(where) for where in transaction.writes} | self._undo
        else:
            self._undo = {}
            self.commit_sequence += 1
        self._show(transaction.writes)
        _update(self.facts, transaction.facts)
        if metadata.LAYOUT in transaction.facts:
            self.on_layout(self.layout)
        if any(name.startswith(metadata.RECOVERING) for name in transaction.facts):
            self.unadmitted = False
        self._written = self._written or bool(self.rows)
        self._ceiling_ms = max(self._ceiling_ms, transaction.ceiling_ms)
        self.on_written(row for row in transaction.writes.values() if row is not None)
        if removed:
            self.on_removed(removed)
        return transaction.replies

    def _show(self, writes: dict[RowKey, Record | None]) -> None:
        self.on_sync(writes)
        _update(self.rows, writes)
        for (keyspace, group, key), row in writes.items():
            keys = self._keys.setdefault((keyspace, group), {})
            if row is not None:
                keys[key] = None
            elif keys.pop(key, self) is not self:
                self._gone.setdefault((keyspace, group), {})[key] = None
                self._gone_count += 1
        if self._gone_count > _GONE_MAX:
            self._follow_log()

    def _follow_log(self) -> None:
        self._gone, self._gone_count = {}, 0

    @property
    def incarnation(self) -> int:
        """Return what was drawn when the directory was made, or last restored."""
        return self._first.incarnation

    def image(self) -> Image:
        """Return a snapshot. O(rows)."""
        rows, kept = dict(self.rows), dict(self.facts)
        sequence, starts = self.commit_sequence, self._starts
        return Image(rows, kept, sequence, self._written, starts, self._ceiling_ms)

    def set_back(self, image: Image, incarnation: int, marks: dict[str, bytes]) -> None:
        """Put a snapshot in place, as `storage/snapshot/restore.py` does; `marks` are facts to add.

        Nothing is open. Starts and the clock's ceiling stay: they are the higher ones.
        """
        self._put(image)
        stale = (f"{metadata.MERKLE_CHECKPOINT}/", f"{metadata.PEER}/")
        kept = {name: fact for name, fact in image.facts.items() if not name.startswith(stale)}
        self.facts = kept | marks
        self._first = structs.replace(self._first, incarnation=incarnation)

    def _put(self, image: Image) -> None:
        assert self._open is None
        self.rows = dict(image.rows)
        self._keys = {}
        for keyspace, group, key in self.rows:
            self._keys.setdefault((keyspace, group), {})[key] = None
        self.commit_sequence = image.commit_sequence
        self._written = image.written
        self.set_back_times += 1

    def fall_back(self, image: Image) -> None:
        """Be what it was once, as when somebody copies an old directory back; nothing is open."""
        self._put(image)
        self.facts = dict(image.facts)
        self._starts, self._ceiling_ms = image.starts, image.ceiling_ms
        self.unadmitted = True

    def wipe(self, incarnation: int, layout: bytes | None = None) -> None:
        """Put a new, empty directory in place; with a layout it is made for who joins with that.

        Nothing is open.
        """
        assert self._open is None
        self.on_sync(dict.fromkeys(self.rows))
        self.rows, self._keys, self.facts = {}, {}, {}
        self._written = False
        first = layout or self._first.layout
        self._first = structs.replace(self._first, incarnation=incarnation, layout=first)
        self._starts = self._ceiling_ms = self.commit_sequence = 0
        self.set_back_times += 1
        self.unadmitted = layout is None
        self.wiped_times += 1

    def recovers(self, keyspace: int, group: int) -> bool:
        """Say whether a group is marked as recovering, or will be: its node has to learn of it."""
        marked = metadata.group_key(metadata.RECOVERING, keyspace, group) in self.facts
        return marked or self.unadmitted

    def open_rows(self) -> list[RowKey]:
        """Return the rows that the open transaction writes, without those that it removes."""
        assert self._open is not None
        return [where for where, row in self._open.writes.items() if row is not None]

    def crash(self, *, survives: bool) -> None:
        """Lose what is not durable; `survives`: the open transaction had reached the platter."""
        if self._open is not None and survives:
            self.sync()
        self._open = None
        undo, self._undo = self._undo, {}
        if undo:
            self._show(undo)

    def read(self, message: ReadOperation) -> ReadOperationResult:
        """Return the rows as of the last durable transaction."""
        if isinstance(message, FindOrphanedRows):
            return self._strays(message)
        keyspace = message.keyspace
        if isinstance(message, CountRecords):
            found = [row for (of, _, _), row in self.rows.items() if of == keyspace]
            return CountRecordsResult(
                len(found), sum(len(r.key) + len(r.value or b"") for r in found)
            )
        if isinstance(message, CountLive):
            groups = [self._keys.get((keyspace, group), ()) for group in message.groups]
            rows = zip(message.groups, groups, strict=True)
            live = [[self.rows[keyspace, group, key] for key in keys] for group, keys in rows]
            return count_live(live, message.now_ms)
        if isinstance(message, ScanRecords):
            return self._page(message)
        wheres = zip(message.groups, message.keys, strict=True)
        wanted = (self._row((keyspace, group, key)) for group, key in wheres)
        return ReadRecordsResult(take_rows(wanted, message.bytes_max))

    def damage(self, where: RowKey, bit: int) -> None:
        """Flip a bit of a stored row: in its value if it has one, else in its value's stamp."""
        row = self.rows[where]
        if row.value:
            place = bit % (8 * len(row.value))
            value = bytearray(row.value)
            value[place // 8] ^= 1 << place % 8
            self.rows[where] = structs.replace(row, value=bytes(value))
        else:
            self.rows[where] = structs.replace(row, value_time=row.value_time ^ 1 << bit % 64)

    def damaged(self, where: RowKey) -> bool:
        """Say whether the row is there and fails its checksum."""
        row = self.rows.get(where)
        return row is not None and not records.is_intact(row)

    def any_damaged(self) -> bool:
        """Say whether some row fails its checksum. O(rows)."""
        return any(not records.is_intact(row) for row in self.rows.values())

    def _strays(self, request: FindOrphanedRows) -> FindOrphanedRowsResult:
        others = [where for where in self.rows if where[0] not in request.keyspaces]
        found = [where for where in others if where[0] == others[0][0]][: request.rows_max]
        keyspace = found[0][0] if found else 0
        return FindOrphanedRowsResult(
            keyspace, [group for _, group, _ in found], [key for _, _, key in found]
        )

    def _page(self, scan: ScanRecords) -> ScanRecordsResult:
        """Return a page in key order. O(rows of the groups)."""
        begin = scan.start if scan.after is None else max(scan.start, scan.after + b"\0")
        found = sorted(
            (key, group)
            for group in dict.fromkeys(scan.groups)
            for key in {
                **self._keys.get((scan.keyspace, group), {}),
                **self._gone.get((scan.keyspace, group), {}),
            }
            if key >= begin and (scan.end is None or key < scan.end)
        )
        keys: list[bytes] = []
        rows: list[Row] = []
        size = 0
        for place, (key, group) in enumerate(found):
            where = (scan.keyspace, group, key)
            if place == scan.rows_max:
                return ScanRecordsResult(keys, rows, found[place - 1][0])
            if where not in self.rows:
                continue
            row = strip_values([self.rows[where]])[0] if scan.keys_only else self._row(where)
            shown = self.rows[where] if scan.for_purge else row
            size += len(key) + (len(shown.value or b"") if isinstance(shown, Record) else 0)
            if keys and size > scan.bytes_max:
                return ScanRecordsResult(keys, rows, keys[-1])
            keys.append(key)
            rows.append(row)
        return ScanRecordsResult(keys, rows, None)

    def _row(self, where: RowKey) -> Row:
        row = self.rows.get(where)
        if row is None or records.is_intact(row):
            return row
        return CORRUPT


_K = TypeVar("_K")
_V = TypeVar("_V")


def _update(state: dict[_K, _V], changes: dict[_K, _V | None]) -> None:
    """Set what changes say; None removes."""
    for name, value in changes.items():
        if value is None:
            state.pop(name, None)
        else:
            state[name] = value


Stored = Callable[
    [list[int], Sequence[WriteOperationResult | ReadOperationResult | PeerFailure], int | None],
    None,
]


class Store:
    """Takes what a node asks of STORE; `stored(calls, replies, commit sequence or None)`."""

    def __init__(
        self,
        timeline: Timeline,
        random: Random,
        knobs: Knobs,
        disk: Disk,
        stored: Stored,
        failed: Callable[[str], None],
    ) -> None:
        """Begin idle; `failed(what)` is called at an error that ends the process."""
        self.disk = disk
        self.slowness = 1  # of commits, a factor
        self.read_slowness = 1
        self.fullness = DiskUsage.NORMAL
        self.writes_to_fail = 0
        self.syncs_to_fail = 0
        self.on_commit: Callable[[list[RowKey]], None] | None = None  # gets what was written
        self._timeline = timeline
        self._random = random
        self._knobs = knobs
        self._stored = stored
        self._failed = failed
        self._life = 0
        self.begin_life()

    def begin_life(self) -> None:
        """Forget whoever asked: a new process begins on this disk."""
        self._life += 1
        self._writes = WriteQueue()
        self._committing = False

    def fill_up(self) -> None:
        """Let a full disk become brimful, unless it has room again."""
        if self.fullness:
            self.fullness = DiskUsage.FULL

    def make_room(self) -> None:
        """Let the disk take everything."""
        self.fullness = DiskUsage.NORMAL

    def ask(self, call: int, message: Any, deadline_ms: int = 0) -> None:
        """Take one operation, which waits for `commit`, or one read, which begins now."""
        if isinstance(message, ReadOperation):
            self._read(call, message)
        else:
            self._writes.append(call, message, deadline_ms)

    def commit(self, mono_ms: int = 0) -> None:
        """Begin the next transaction; `mono_ms` is the clock of the deadlines."""
        if self._committing or not self._writes:
            return
        operations = self._writes.take(mono_ms)
        self._committing = True
        if not operations:
            self._timeline.after(0, self._left_out, self._life)
            return
        if self.writes_to_fail:
            self.writes_to_fail -= 1
            self._timeline.after(MS, self._fail, self._life, "write")
            return
        self.disk.begin(operations)
        delay_us = self._latency_us(self._knobs.commit_ms) * self.slowness
        self._timeline.after(delay_us, self._synced, self._life, delay_us // MS)

    def committed(self) -> None:
        """Let the next transaction begin: the process took the replies of the last one."""
        self._committing = False

    def _synced(self, life: int, took_ms: int) -> None:
        if life != self._life:
            return
        if self.syncs_to_fail:
            self.syncs_to_fail -= 1
            self._fail(life, "sync")
            return
        wrote = self.disk.open_rows()
        replies = self.disk.sync()
        if wrote and self.on_commit is not None:
            self.on_commit(wrote)
        self._answer(replies, took_ms, self.disk.commit_sequence)

    def _answer(
        self, replies: Sequence[WriteOperationResult], took_ms: int, sequence: int | None
    ) -> None:
        answers = self._writes.complete(replies, took_ms)
        self._stored([call for call, _ in answers], [reply for _, reply in answers], sequence)

    def _left_out(self, life: int) -> None:
        """Answer what was too late, where nothing else waited."""
        if life == self._life:
            self._committing = False
            self._answer([], 0, None)

    def _fail(self, life: int, what: str) -> None:
        """Fail-stop: a disk that reported an error is not asked again in this life."""
        if life == self._life:
            self._failed(f"disk {what} error")

    def _read(self, call: int, message: ReadOperation) -> None:
        """Read now or at the end of the wait: writes may overtake a read either way."""
        delay_us = self._latency_us(self._knobs.read_ms) * self.read_slowness
        rows = self.disk.read(message) if self._random.random() < 0.5 else None
        self._timeline.after(delay_us, self._has_read, self._life, call, message, rows)

    def _has_read(
        self, life: int, call: int, message: ReadOperation, rows: ReadOperationResult | None
    ) -> None:
        if life == self._life:
            self._stored([call], [self.disk.read(message) if rows is None else rows], None)

    def _latency_us(self, mean_ms: int) -> int:
        drawn_us = int(self._random.expovariate(1 / (mean_ms * MS)))
        return min(100 + drawn_us, COMMIT_MS_MAX * MS)
