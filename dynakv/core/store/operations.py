"""How many live records a shard group has, and whether two replicas count the same ones.

Two numbers tell nothing about the records behind them: one replica may lack what was just written,
the other what was just deleted. So beside each count stands the sum of the low halves of the
records' checksums. Replicas with the same count and the same sum hold the same live records.

The storage rule: what a batch of operations makes of the rows it touches.

Pure, so that the SQLite shell (inside its transaction) and the simulator's disk run the very same
function: `read_set` names the rows to fetch, `apply` says what to write and what to answer. A row
is found by (keyspace, group, key).

A row that fails its checksum comes in as DAMAGED. Nobody knows how new it was, so an ordinary write
may not overwrite it: the replica would forget that it had acknowledged something newer. Only what
was merged from enough other replicas heals it.
"""

from collections.abc import Iterable, Mapping
from typing import Final, cast

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import CORRUPT, Corrupt, Record, Row, RowKey, is_live, keep_above, merge
from dynakv.core.statemachine.write_batch import (
    RaftWrite,
    RaftWriteResult,
    raft_apply,
    raft_read_set,
    raft_row_count,
    raft_size_bytes,
)

# of a checksum: two billion of them fit a signed sum of 64 bits
CHECKSUM_LOW_MASK: Final = (1 << 32) - 1


class CountLive(Struct, frozen=True, gc=False):
    """Count the live records of these groups. O(rows), without reading large values."""

    keyspace: int
    groups: list[int]
    now_ms: int  # wall clock: what has expired by then is not live


class CountLiveResult(Struct, frozen=True, gc=False):
    """Live records per group, and the sum of half of their checksums; parallel lists."""

    counts: list[int]
    sums: list[int]


def count_live(groups: Iterable[Iterable[Record]], now_ms: int) -> CountLiveResult:
    """Return what there is to say of groups with these records."""
    found = [
        [row.checksum & CHECKSUM_LOW_MASK for row in rows if is_live(row, now_ms)]
        for rows in groups
    ]
    return CountLiveResult(list(map(len, found)), list(map(sum, found)))


# Of other modules; what is defined here can be had anyway.
__all__ = ["CORRUPT", "Corrupt", "RaftWrite", "RaftWriteResult", "Row", "RowKey"]


class MergeRecords(Struct, frozen=True, gc=False):
    """Merge each record into its row; parallel lists. A key may occur more than once."""

    keyspace: int
    groups: list[int]
    records: list[Record]
    overwrite_corrupt: bool = False  # merged from enough other replicas to overwrite a damaged row
    # Parallel; of a record, a register that is not above its fence (`record.keep_above`) does not
    # enter. The row may hold it, or a newer one, all the same. None: nothing is fenced.
    fences: list[int] | None = None


class MergeRecordsResult(Struct, frozen=True, gc=False):
    """Each row before and after, parallel to the first records of the request.

    Fewer: what was there weighs too much for one transaction, and the rest is to be asked for anew.
    `after[i] is before[i]` where the row already covered the record. A damaged row that was not
    healed is DAMAGED in both.
    """

    before: list[Row]
    after: list[Row]
    # bytes of large values that were replaced: `before` has their rows' outlines
    omitted_bytes: int = 0


class PurgeRecords(Struct, frozen=True, gc=False):
    """Remove rows that still are exactly what the caller saw; parallel lists.

    A row whose checksum is another by now, or that is damaged, stays.
    """

    keyspace: int
    groups: list[int]
    keys: list[bytes]
    checksums: list[int]


class PurgeRecordsResult(Struct, frozen=True, gc=False):
    """The rows that were removed, as `strip_values`, None where none was; parallel to the first
    keys.

    Fewer: they weigh more than a page that `for_purge`, and the rest is to be asked for anew.
    """

    rows: list[Record | None]
    value_bytes: list[int]  # of each


class PutMetadata(Struct, frozen=True, gc=False):
    """Make facts durable; None forgets one. See `PersistedState.metadata`."""

    entries: dict[str, bytes | None]


class PutMetadataResult(Struct, frozen=True, gc=False):
    """The facts are durable."""


class RemoveRows(Struct, frozen=True, gc=False):
    """Remove rows whatever they hold, of a keyspace that is gone; parallel lists."""

    keyspace: int
    groups: list[int]
    keys: list[bytes]


class RemoveRowsResult(Struct, frozen=True, gc=False):
    """The rows are gone."""


class ReadRecords(Struct, frozen=True, gc=False):
    """Read rows; parallel lists. Not part of a transaction."""

    keyspace: int
    groups: list[int]
    keys: list[bytes]
    bytes_max: int = limits.LOAD_BYTES_MAX  # of values; one row is read in any case


class ReadRecordsResult(Struct, frozen=True, gc=False):
    """The first rows of a read, parallel to its keys; None where there is none."""

    rows: list[Row]


class ScanRecords(Struct, frozen=True, gc=False):
    """Read rows of several groups in key order, from `start` or behind `after`, below `end`."""

    keyspace: int
    groups: list[int]
    start: bytes
    after: bytes | None
    end: bytes | None
    rows_max: int
    bytes_max: int
    # Rows come as `strip_values`: without values, which are not read and therefore not verified.
    keys_only: bool = False
    for_purge: bool = False  # with `keys_only`: values count, since whoever removes a row reads it


def scan_for_purge(
    keyspace: int, group: int, after: bytes | None, rows_max: int = limits.PAGE_ROWS_MAX
) -> ScanRecords:
    """Return how whoever removes rows of a group asks for the next ones, without their values.

    One transaction can remove them all.
    """
    most = rows_max, limits.FOUND_BYTES_MAX
    return ScanRecords(keyspace, [group], b"", after, None, *most, keys_only=True, for_purge=True)


class ScanRecordsResult(Struct, frozen=True, gc=False):
    """Rows of a scan, in key order over all its groups; parallel lists, no row is None.

    `next` None: there is nothing further; else every key up to and including it was looked at.
    """

    keys: list[bytes]
    rows: list[Row]
    next: bytes | None


class CountRecords(Struct, frozen=True, gc=False):
    """Count the rows of a keyspace, all groups together. O(rows), without reading large values."""

    keyspace: int


class CountRecordsResult(Struct, frozen=True, gc=False):
    """How many rows there are, and the bytes of their keys and values."""

    rows: int
    bytes: int


class FindOrphanedRows(Struct, frozen=True, gc=False):
    """Find rows of one keyspace that is none of these; not in any order."""

    keyspaces: list[int]
    rows_max: int


class FindOrphanedRowsResult(Struct, frozen=True, gc=False):
    """Rows of one keyspace; parallel lists, empty where there are none."""

    keyspace: int
    groups: list[int]
    keys: list[bytes]


class RaiseClockBound(Struct, frozen=True, gc=False):
    """Make an upper bound of the node's Hybrid Logical Clock durable."""

    upper_bound_ms: int


class RaiseClockBoundResult(Struct, frozen=True, gc=False):
    """The bound is durable."""

    upper_bound_ms: int


WriteOperation = (
    MergeRecords | PurgeRecords | PutMetadata | RemoveRows | RaiseClockBound | RaftWrite
)
ReadOperation = ReadRecords | ScanRecords | CountRecords | CountLive | FindOrphanedRows
WriteOperationResult = (
    MergeRecordsResult
    | PurgeRecordsResult
    | PutMetadataResult
    | RemoveRowsResult
    | RaiseClockBoundResult
    | RaftWriteResult
)
ReadOperationResult = (
    ReadRecordsResult
    | ScanRecordsResult
    | CountRecordsResult
    | CountLiveResult
    | FindOrphanedRowsResult
)


class PersistedState(Struct, frozen=True):
    """What a data directory says when a node starts; every field is durable."""

    node_id: str
    incarnation: int  # uint64 drawn when the directory was made; also this node's writer
    starts: int  # how often a node was started on it, this start included
    hlc_upper_bound_ms: int  # no reading at or above it was ever issued
    commit_sequence: int  # transactions committed so far
    layout: bytes  # core.layout.encode
    empty: bool  # no record was ever stored
    # Small durable values that the node keeps in memory as a whole, by names of
    # `core/store/metadata.py`: what it must know of groups, peers and unfinished work before it
    # serves.
    metadata: dict[str, bytes] = {}


def read_set(operations: Iterable[WriteOperation]) -> dict[RowKey, None]:
    """Return the rows that `apply` needs, each once, in first-use order."""
    wanted: dict[RowKey, None] = {}
    for operation in operations:
        if isinstance(operation, MergeRecords):
            keyspace = operation.keyspace
            for group, record in zip(operation.groups, operation.records, strict=True):
                wanted[keyspace, group, record.key] = None
        elif isinstance(operation, PurgeRecords):
            for group, key in zip(operation.groups, operation.keys, strict=True):
                wanted[operation.keyspace, group, key] = None
        elif isinstance(operation, RaftWrite):
            wanted.update(dict.fromkeys(raft_read_set(operation)))
    return wanted


def apply(
    operations: Iterable[WriteOperation], rows: Mapping[RowKey, Row]
) -> tuple[dict[RowKey, Record | None], list[WriteOperationResult]]:
    """Return the rows to write (None: to remove) and one reply per operation.

    Later operations see what earlier ones did.
    """
    writes: dict[RowKey, Record | None] = {}
    replies: list[WriteOperationResult] = []
    room = limits.FOUND_BYTES_MAX
    for operation in operations:
        if isinstance(operation, MergeRecords):
            replies.append(_merge_records(operation, rows, writes))
        elif isinstance(operation, PurgeRecords):
            replies.append(_purge_records(operation, rows, writes))
        elif isinstance(operation, PutMetadata):
            replies.append(PutMetadataResult())
        elif isinstance(operation, RaftWrite):
            written, room = raft_apply(operation, rows, writes, room)
            replies.append(written)
        elif isinstance(operation, RemoveRows):
            for group, key in zip(operation.groups, operation.keys, strict=True):
                writes[operation.keyspace, group, key] = None
            replies.append(RemoveRowsResult())
        else:
            replies.append(RaiseClockBoundResult(operation.upper_bound_ms))
    return writes, replies


def metadata_changes(operations: Iterable[WriteOperation]) -> dict[str, bytes | None]:
    """Return the facts that a transaction of these operations makes durable or forgets."""
    facts: dict[str, bytes | None] = {}
    for operation in operations:
        if isinstance(operation, PutMetadata):
            facts.update(operation.entries)
    return facts


def can_defer_sync(operations: Iterable[WriteOperation]) -> bool:
    """Say whether a transaction of these operations need not be durable when it is answered."""
    return all(
        isinstance(one, RaftWrite) and all(write.can_defer_sync for write in one.writes)
        for one in operations
    )


def operation_rows(operation: WriteOperation) -> int:
    """Return how many rows an operation may write: what bounds a transaction."""
    match operation:
        case MergeRecords():
            return len(operation.records)
        case PurgeRecords() | RemoveRows():
            return len(operation.keys)
        case PutMetadata():
            return len(operation.entries)
        case RaftWrite():
            return raft_row_count(operation)
        case RaiseClockBound():
            return 1


def operation_bytes(operation: WriteOperation) -> int:
    """Return how many bytes of keys and values an operation carries. O(records)."""
    match operation:
        case MergeRecords():
            return sum([len(r.key) + len(r.value or b"") for r in operation.records])
        case PurgeRecords() | RemoveRows():
            return sum(map(len, operation.keys))
        case PutMetadata():
            return sum(len(name) + len(fact or b"") for name, fact in operation.entries.items())
        case RaftWrite():
            return raft_size_bytes(operation)
        case RaiseClockBound():
            return 8


def strip_values(rows: Iterable[Row]) -> list[Row]:
    """Return the rows as a scan of keys shows them: the value's bytes are left out.

    The checksum stays that of the whole record, which therefore does not fit any more.
    """
    return [_strip_value(row) if isinstance(row, Record) else row for row in rows]


def _strip_value(row: Record) -> Record:
    return replace(row, value=b"") if row.value else row


def _merge_records(
    operation: MergeRecords,
    rows: Mapping[RowKey, Row],
    writes: dict[RowKey, Record | None],
) -> MergeRecordsResult:
    keyspace = operation.keyspace
    before: list[Row] = []
    after: list[Row] = []
    room, left_out = limits.FOUND_BYTES_MAX, 0
    records: list[Record] | list[Record | None] = operation.records
    if operation.fences is not None:
        records = list(map(keep_above, operation.records, operation.fences))
    for group, record, given in zip(operation.groups, records, operation.records, strict=True):
        if room <= 0:
            break
        where = (keyspace, group, given.key)
        old: Row = writes[where] if where in writes else rows.get(where)
        new: Row
        if old is None or record is None:
            new = record or old
        elif isinstance(old, Corrupt):
            new = record if operation.overwrite_corrupt else old
        elif record.value_time > old.value_time and record.expiry_time > old.expiry_time:
            new = record  # what `merge` would say: nearly every write is such a one
        else:
            new = merge(old, record)
        if new is not old and new is not None:
            writes[where] = cast("Record", new)  # `old` is the only one that may be damaged
        if isinstance(old, Record) and old.value and len(old.value) > limits.WHOLE_VALUE_BYTES_MAX:
            room -= len(old.value)
            if new is not old:
                left_out += len(old.value)
                old = _strip_value(old)
        before.append(old)
        after.append(new)
    return MergeRecordsResult(before, after, left_out)


def _purge_records(
    operation: PurgeRecords,
    rows: Mapping[RowKey, Row],
    writes: dict[RowKey, Record | None],
) -> PurgeRecordsResult:
    dropped = PurgeRecordsResult([], [])
    room = limits.FOUND_BYTES_MAX
    for group, key, checksum in zip(
        operation.groups, operation.keys, operation.checksums, strict=True
    ):
        if room < 0:
            break
        where = (operation.keyspace, group, key)
        old: Row = writes[where] if where in writes else rows.get(where)
        if isinstance(old, Record) and old.checksum == checksum:
            room -= len(old.value or b"")
            writes[where] = None
            dropped.rows.append(_strip_value(old))
            dropped.value_bytes.append(len(old.value or b""))
        else:
            dropped.rows.append(None)
            dropped.value_bytes.append(0)
    return dropped


assert limits.TRANSACTION_ROWS_MAX >= limits.REQUEST_KEYS_MAX  # any request fits one transaction
