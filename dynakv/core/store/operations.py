"""The operations that a node sends to its storage engine, and their effect on rows.

A row is identified by (keyspace ID, shard group, key). Write operations run in batches, with one
transaction per batch: `read_set` lists the rows that the engine must fetch, and `apply` computes
the rows to write and the result of each operation. Both functions are pure, so the real engine
(`storage/sqlite/`) and the simulated disk run the same code. Read operations are only declared
here; each engine implements them.

An engine never returns a row that fails its checksum. It raises `CorruptionError` instead, which
stops the node and leads to a salvage (`salvage.py`).
"""

from collections.abc import Iterable, Mapping
from math import isqrt
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import (
    NO_EXPIRY,
    Record,
    Row,
    RowKey,
    effective_expiry_ms,
    is_live,
    keep_above,
    merge,
)
from dynakv.core.statemachine.write_batch import (
    RaftWrite,
    RaftWriteResult,
    raft_apply,
    raft_read_set,
    raft_row_count,
    raft_size_bytes,
)

# Two billion masked checksums fit into a signed 64-bit sum.
CHECKSUM_LOW_MASK: Final = (1 << 32) - 1


# --- Write operations ----------------------------------------------------------------------


class MergeRecords(Struct, frozen=True, gc=False):
    """Merge each record into its stored row.

    `groups[i]` is the shard group of `records[i]`. A key may occur more than once.
    """

    keyspace: int
    groups: list[int]
    records: list[Record]
    # For each record, its shard group's GC fence: a value or expiry with a timestamp at or below it
    # is not written (see `record.keep_above`), because newer tombstones may have been purged. None
    # means no fences.
    fences: list[int] | None = None
    # If set, a row whose value or expiry has a later HLC timestamp stays unchanged, and its record
    # is reported as rejected.
    timestamp_max: int | None = None


class MergeRecordsResult(Struct, frozen=True, gc=False):
    """The state of each row before and after a merge, in the order of the request.

    The lists are shorter than the request if the existing values were too large to read in one
    transaction. The caller must then send the remaining records again.

    `after[i] is before[i]` if the row was already at least as new as the record, or if the record
    was rejected.
    """

    before: list[Row]
    after: list[Row]
    # The total size of the large values that were replaced. `before` has those rows without their
    # values (see `strip_value`).
    omitted_bytes: int = 0
    rejected: list[int] = []  # The indices of the records whose row exceeds `timestamp_max`.


class PurgeRecords(Struct, frozen=True, gc=False):
    """Remove rows from disk, provided that they have not changed since the caller read them.

    The three lists are parallel. A row is kept if its checksum differs from the given one.
    """

    keyspace: int
    groups: list[int]
    keys: list[bytes]
    checksums: list[int]


class PurgeRecordsResult(Struct, frozen=True, gc=False):
    """The purged rows without their values, in the order of the request; None for a kept row.

    The lists are shorter than the request if the values exceeded the byte limit of one transaction.
    The caller must then send the remaining keys again.
    """

    rows: list[Record | None]
    value_bytes: list[int]  # the size of each purged value


class PutMetadata(Struct, frozen=True, gc=False):
    """Write metadata entries durably (see `core/store/metadata.py`). None deletes an entry."""

    entries: dict[str, bytes | None]


class PutMetadataResult(Struct, frozen=True, gc=False):
    """Confirmation that the entries of a `PutMetadata` operation are durable."""


class RemoveRows(Struct, frozen=True, gc=False):
    """Remove rows of a dropped keyspace unconditionally. The two lists are parallel."""

    keyspace: int
    groups: list[int]
    keys: list[bytes]


class RemoveRowsResult(Struct, frozen=True, gc=False):
    """Confirmation that the rows of a `RemoveRows` operation were removed."""


class RaiseClockBound(Struct, frozen=True, gc=False):
    """Persist a new upper bound for the node's HLC timestamps (see `core/hlc.py`)."""

    upper_bound_ms: int


class RaiseClockBoundResult(Struct, frozen=True, gc=False):
    """Confirmation that a new HLC upper bound is durable."""

    upper_bound_ms: int


# --- Read operations -----------------------------------------------------------------------


class ReadRecords(Struct, frozen=True, gc=False):
    """Read rows by key, outside any transaction. `groups[i]` is the shard group of `keys[i]`."""

    keyspace: int
    groups: list[int]
    keys: list[bytes]
    # Limits the total size of the values. At least one row is always read.
    bytes_max: int = limits.coordinator.READ_RESPONSE_BYTES_MAX


class ReadRecordsResult(Struct, frozen=True, gc=False):
    """The rows that were read, in the order of the request's keys; None for an absent key.

    The list is shorter than the request if the read reached its byte limit.
    """

    rows: list[Row]


class ScanRecords(Struct, frozen=True, gc=False):
    """Read one page of rows from several shard groups, in key order.

    The scan begins at `start` (inclusive), or continues after the key `after` if that is given. It
    stops before `end`, or at the row or byte limit.
    """

    keyspace: int
    groups: list[int]
    start: bytes
    after: bytes | None
    end: bytes | None
    rows_max: int
    bytes_max: int
    # Return the rows without their values (see `strip_value`). The values are not read, so the
    # checksums are not verified.
    keys_only: bool = False
    # With `keys_only`, still count the values against `bytes_max`, because purging a row reads its
    # value.
    for_purge: bool = False

    @property
    def first_key(self) -> bytes:
        """The lowest key that the page may contain."""
        return self.start if self.after is None else max(self.start, self.after + b"\0")


def scan_for_purge(
    keyspace: int, group: int, after: bytes | None, rows_max: int = limits.storage.PAGE_ROWS_MAX
) -> ScanRecords:
    """Return the scan that fetches the next rows of a group for purging, without their values.

    The page is small enough for one transaction to purge all its rows.
    """
    page_limits = rows_max, limits.storage.REPLACED_BYTES_MAX
    return ScanRecords(
        keyspace, [group], b"", after, None, *page_limits, keys_only=True, for_purge=True
    )


def share_of_page(rows: int, groups: int, all_groups: int) -> int:
    """Estimate an upper bound on the rows of a page that lie in `groups` of `all_groups` groups.

    Keys are assigned to groups by hash, so the number has a Poisson distribution. The result is
    about three standard deviations above its mean. A caller must also be correct if it is exceeded.
    """
    mean = rows * groups // all_groups
    return mean + 3 * isqrt(mean) + limits.storage.SCAN_EXTRA_ROWS


class ScanRecordsResult(Struct, frozen=True, gc=False):
    """One page of a scan, in key order across all its groups.

    `keys` and `rows` are parallel. `next` is the last key that the scan examined, after which the
    next page continues. It is None if the scan is complete.
    """

    keys: list[bytes]
    rows: list[Record]
    next: bytes | None


class CountRecords(Struct, frozen=True, gc=False):
    """Count all rows of a keyspace. Takes O(rows), but reads no large values."""

    keyspace: int


class CountRecordsResult(Struct, frozen=True, gc=False):
    """The number of rows in a keyspace, and the total size of their keys and values."""

    rows: int
    bytes: int


class CountLive(Struct, frozen=True, gc=False):
    """Count the live records of some shard groups. Takes O(rows), but reads no large values."""

    keyspace: int
    groups: list[int]
    now_ms: int  # Unix time; records that have expired by then are not counted
    start: bytes = b""  # the lowest key to count
    end: bytes | None = None  # count only keys below this one


class CountLiveResult(Struct, frozen=True, gc=False):
    """The number of live records in each group, and the sum of their checksums' low 32 bits.

    Equal counts do not show that two replicas agree, because one may lack a recent write and the
    other a recent delete. Replicas with the same count and the same sum hold the same live records.
    The lists are parallel to the groups of the request. If the count ran out of time, they cover
    only the first groups, or none.
    """

    counts: list[int]
    sums: list[int]
    expiring: list[int]  # the number of live records that have an expiry


def count_live(groups: Iterable[Iterable[Record]], now_ms: int) -> CountLiveResult:
    """Return the count and the checksum sum of the live records in each of these groups."""
    live = [[row for row in rows if is_live(row, now_ms)] for rows in groups]
    return CountLiveResult(
        [len(rows) for rows in live],
        [sum(row.checksum & CHECKSUM_LOW_MASK for row in rows) for rows in live],
        [count_expiring(rows) for rows in live],
    )


def count_expiring(records: Iterable[Record]) -> int:
    """Return how many of these live records have an expiry."""
    return sum(effective_expiry_ms(record) != NO_EXPIRY for record in records)


class FindOrphanedRows(Struct, frozen=True, gc=False):
    """Find rows that belong to none of the listed keyspaces, such as rows of a dropped one.

    One call returns up to `rows_max` rows of a single keyspace, in no particular order.
    """

    keyspaces: list[int]
    rows_max: int


class FindOrphanedRowsResult(Struct, frozen=True, gc=False):
    """The groups and keys of orphaned rows in one keyspace. The lists are empty if none exist."""

    keyspace: int
    groups: list[int]
    keys: list[bytes]


# --- Unions, and the state at startup ------------------------------------------------------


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
    """The durable state that a node loads from its data directory at startup."""

    node_id: str
    # A random uint64 chosen when the directory was created. It is also this node's writer ID.
    incarnation: int
    starts: int  # the number of starts on this directory, including this one
    hlc_upper_bound_ms: int  # All HLC timestamps issued so far are below this Unix time.
    commit_sequence: int  # transactions committed so far
    layout: bytes  # serialised by `encode` in `core/topology/layout.py`
    empty: bool  # True if no record has ever been stored in this directory
    # All metadata entries (see `core/store/metadata.py`). They hold the state of shard groups,
    # peers and unfinished work that the node needs before it can serve requests.
    metadata: dict[str, bytes] = {}


# --- Applying a batch of writes ------------------------------------------------------------


def read_set(operations: Iterable[WriteOperation]) -> dict[RowKey, None]:
    """Return the keys of the rows that `apply` needs, without duplicates, in order of first use."""
    row_keys: dict[RowKey, None] = {}
    for operation in operations:
        if isinstance(operation, MergeRecords):
            keyspace = operation.keyspace
            for group, record in zip(operation.groups, operation.records, strict=True):
                row_keys[keyspace, group, record.key] = None
        elif isinstance(operation, PurgeRecords):
            for group, key in zip(operation.groups, operation.keys, strict=True):
                row_keys[operation.keyspace, group, key] = None
        elif isinstance(operation, RaftWrite):
            row_keys.update(dict.fromkeys(raft_read_set(operation)))
    return row_keys


def apply(
    operations: Iterable[WriteOperation], rows: Mapping[RowKey, Row]
) -> tuple[dict[RowKey, Record | None], list[WriteOperationResult]]:
    """Compute the effect of a batch of operations. Later operations see earlier ones' writes.

    Args:
        operations: The operations of one transaction, in order.
        rows: The stored rows for the keys in `read_set(operations)`.

    Returns:
        The rows to write, where None means that the row is removed, and one result per operation.
    """
    writes: dict[RowKey, Record | None] = {}
    results: list[WriteOperationResult] = []
    bytes_left = limits.storage.REPLACED_BYTES_MAX
    for operation in operations:
        if isinstance(operation, MergeRecords):
            results.append(_merge_records(operation, rows, writes))
        elif isinstance(operation, PurgeRecords):
            results.append(_purge_records(operation, rows, writes))
        elif isinstance(operation, PutMetadata):
            results.append(PutMetadataResult())
        elif isinstance(operation, RaftWrite):
            raft_result, bytes_left = raft_apply(operation, rows, writes, bytes_left)
            results.append(raft_result)
        elif isinstance(operation, RemoveRows):
            for group, key in zip(operation.groups, operation.keys, strict=True):
                writes[operation.keyspace, group, key] = None
            results.append(RemoveRowsResult())
        else:
            results.append(RaiseClockBoundResult(operation.upper_bound_ms))
    return writes, results


def metadata_changes(operations: Iterable[WriteOperation]) -> dict[str, bytes | None]:
    """Return the metadata entries that these operations write. None marks a deleted entry."""
    entries: dict[str, bytes | None] = {}
    for operation in operations:
        if isinstance(operation, PutMetadata):
            entries.update(operation.entries)
    return entries


def can_defer_sync(operations: Iterable[WriteOperation]) -> bool:
    """Return True if a transaction of these operations may be acknowledged before it is durable."""
    return all(
        isinstance(operation, RaftWrite) and all(write.can_defer_sync for write in operation.writes)
        for operation in operations
    )


def operation_rows(operation: WriteOperation) -> int:
    """Return the most rows that an operation can write. This is used to limit a transaction."""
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
    """Return the total size of the keys and values in an operation. Takes O(records)."""
    match operation:
        case MergeRecords():
            return sum([len(r.key) + len(r.value or b"") for r in operation.records])
        case PurgeRecords() | RemoveRows():
            return sum(map(len, operation.keys))
        case PutMetadata():
            return sum(len(name) + len(value or b"") for name, value in operation.entries.items())
        case RaftWrite():
            return raft_size_bytes(operation)
        case RaiseClockBound():
            return 8


def strip_value(row: Record) -> Record:
    """Return a row with its value replaced by an empty one, as a keys-only scan does.

    The row keeps the checksum of the complete record, so it no longer passes `is_intact`.
    """
    return replace(row, value=b"") if row.value else row


def _merge_records(
    operation: MergeRecords,
    rows: Mapping[RowKey, Row],
    writes: dict[RowKey, Record | None],
) -> MergeRecordsResult:
    keyspace, timestamp_max = operation.keyspace, operation.timestamp_max
    before: list[Row] = []
    after: list[Row] = []
    rejected: list[int] = []
    bytes_left, omitted_bytes = limits.storage.REPLACED_BYTES_MAX, 0
    records: list[Record] | list[Record | None] = operation.records
    if operation.fences is not None:
        records = list(map(keep_above, operation.records, operation.fences))
    for group, record, unfenced in zip(operation.groups, records, operation.records, strict=True):
        if bytes_left <= 0:
            break
        row_key = (keyspace, group, unfenced.key)
        old: Row = writes[row_key] if row_key in writes else rows.get(row_key)
        new: Row
        if old is None or record is None:
            new = record or old
        elif record.value_time > old.value_time and record.expiry_time > old.expiry_time:
            new = record  # Fast path for the common case; `merge` would return the same.
        elif timestamp_max is not None and max(old.value_time, old.expiry_time) > timestamp_max:
            new = old
            rejected.append(len(after))
        else:
            new = merge(old, record)
        if new is not old and new is not None:
            writes[row_key] = new
        if (
            old is not None
            and old.value
            and len(old.value) > limits.defaults.DIGEST_THRESHOLD_BYTES
        ):
            bytes_left -= len(old.value)
            if new is not old:
                omitted_bytes += len(old.value)
                old = strip_value(old)
        before.append(old)
        after.append(new)
    return MergeRecordsResult(before, after, omitted_bytes, rejected)


def _purge_records(
    operation: PurgeRecords,
    rows: Mapping[RowKey, Row],
    writes: dict[RowKey, Record | None],
) -> PurgeRecordsResult:
    result = PurgeRecordsResult([], [])
    bytes_left = limits.storage.REPLACED_BYTES_MAX
    for group, key, checksum in zip(
        operation.groups, operation.keys, operation.checksums, strict=True
    ):
        if bytes_left < 0:
            break
        row_key = (operation.keyspace, group, key)
        old: Row = writes[row_key] if row_key in writes else rows.get(row_key)
        if old is not None and old.checksum == checksum:
            bytes_left -= len(old.value or b"")
            writes[row_key] = None
            result.rows.append(strip_value(old))
            result.value_bytes.append(len(old.value or b""))
        else:
            result.rows.append(None)
            result.value_bytes.append(0)
    return result


# Every request must fit into one transaction.
assert limits.storage.TRANSACTION_ROWS_MAX >= limits.api.REQUEST_KEYS_MAX
