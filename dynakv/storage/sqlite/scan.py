"""Range scans: pages of rows in key order, across any number of shard groups.

The index is sorted by group first, so consecutive keys are spread over all of it. A page is read
in three steps, in one read transaction:

1. SQLite merges the groups in the index alone, and returns the row IDs of the smallest keys.
2. The row headers (everything except the value) are read in chunks, until the page is full.
3. Unless the scan is keys-only, the values of the rows that fit are read and verified.

Each statement returns a single row with one aggregate per column. That takes the GIL only once (see
`rows.py`), and lets Python build the records without a loop of its own. The unflushed rows from the
memtables are then merged into the page.
"""

from array import array
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from itertools import accumulate, pairwise
from operator import add
from typing import Final

import apsw
import msgspec

from dynakv import limits
from dynakv.core.record import Record, RowKey, is_intact
from dynakv.core.store.operations import (
    ScanRecords,
    ScanRecordsResult,
    share_of_page,
    strip_value,
)
from dynakv.errors import CorruptionError
from dynakv.storage.sqlite.schema import signed

AFTER_ALL_KEYS: Final = b"\xff" * (limits.api.KEY_BYTES_MAX + 1)
_NO_ROWS: Final[Mapping[RowKey, Record | None]] = {}
# Within each group the keys are in order, so SQLite leaves a group at its first key that is too
# large for the limit.
_FIRST_KEYS: Final = (
    "FROM records WHERE keyspace = ? AND grp IN (SELECT value FROM json_each(?)) "
    "AND key >= ? AND key < ? ORDER BY key"
)
_SELECT_NTH_KEY: Final = f"SELECT key {_FIRST_KEYS} LIMIT 1 OFFSET ?"
_SELECT_IDS: Final = f"SELECT json_group_array(id) FROM (SELECT id {_FIRST_KEYS} LIMIT ?)"  # noqa: S608
# CROSS JOIN makes SQLite visit the rows in the order of the IDs.
_BY_IDS: Final = "FROM json_each(?) AS ids CROSS JOIN records AS r ON r.id = ids.value"
# `value IS NULL` would read the whole value, whereas its length is stored in the row header.
_SELECT_HEADERS: Final = (
    "SELECT CAST(group_concat(r.key, '') AS BLOB), json_group_array(length(r.key)), "
    "json_group_array(ifnull(length(r.value), -1)), json_group_array(value_time), "
    "json_group_array(value_writer), json_group_array(expiry_ms), json_group_array(expiry_time), "
    f"json_group_array(expiry_writer), json_group_array(checksum) {_BY_IDS}"
)
_SELECT_VALUES: Final = f"SELECT CAST(group_concat(r.value, '') AS BLOB) {_BY_IDS}"
_decode_integers: Final = msgspec.json.Decoder(list[int]).decode
_encode_integers: Final = msgspec.json.Encoder().encode


def scan_page(
    connection: apsw.Connection,
    request: ScanRecords,
    unflushed: Mapping[RowKey, Record | None] = _NO_ROWS,
) -> ScanRecordsResult:
    """Return the first page of a key range, across all groups of the request.

    The page is limited by `rows_max` and by `bytes_max`, which counts keys and values. A single row
    is returned even if it exceeds `bytes_max`. If all rows of a page have been deleted, the page is
    empty but still has a continuation key.

    Args:
        connection: A connection to the database.
        request: The range, the groups and the limits.
        unflushed: The memtable rows in the range, which take precedence over the database. None
            marks a deleted row. Rows after the first `rows_max + 1` may be omitted.

    Raises:
        CorruptionError: A record fails its checksum, or the index does not match the table.
        apsw.Error: The database cannot be read.
    """
    records: list[Record] = []
    sizes: list[int] = []  # The bytes that each record counts towards `bytes_max`.
    with connection:  # Row IDs are reused, so all statements need one snapshot.
        ids = _list_ids(connection, request)
        bytes_left, wanted = request.bytes_max, ids[: request.rows_max]
        chunk_rows = limits.storage.SCAN_FIRST_CHUNK_ROWS
        while chunk := wanted[len(records) : len(records) + chunk_rows]:
            found, found_sizes = _read_rows(
                connection, request, chunk, bytes_left, first=not records
            )
            records += found
            sizes += found_sizes
            bytes_left -= sum(found_sizes)
            if len(found) < len(chunk):
                break
            # Reading a header decrypts its database page, so read only those that probably fit.
            fitting = bytes_left * len(found) // max(sum(found_sizes), 1)
            chunk_rows = min(max(fitting, 0) + 1, limits.storage.READ_KEYS_MAX)
    end = records[-1].key if len(records) < len(ids) else None
    if unflushed:
        records, end = _merge_unflushed(request, records, sizes, end, unflushed)
    return ScanRecordsResult([record.key for record in records], records, end)


def _list_ids(connection: apsw.Connection, request: ScanRecords) -> list[int]:
    """Return the IDs of the page's rows in key order, and one more if there is another page."""
    keyspace, groups, limit = signed(request.keyspace), request.groups, request.rows_max + 1
    start, end = request.first_key, AFTER_ALL_KEYS if request.end is None else request.end

    def ids_before(key: bytes) -> list[int]:
        parameters = keyspace, _as_json(groups), start, key, limit
        return _decode_integers(connection.execute(_SELECT_IDS, parameters).get)

    # Without a close upper bound, SQLite sorts several times as many keys as the page needs. The
    # keys of a few groups show where the page will probably end.
    sample = groups[:: limits.storage.SCAN_SAMPLE_STEP]
    if len(groups) >= limits.storage.SCAN_SAMPLE_STEP:
        nth = share_of_page(limit, len(sample), len(groups))
        bound = connection.execute(
            _SELECT_NTH_KEY, (keyspace, _as_json(sample), start, end, nth)
        ).get
        if bound is not None and len(ids := ids_before(bound)) == limit:
            return ids
    return ids_before(end)


def _read_rows(
    connection: apsw.Connection,
    request: ScanRecords,
    ids: list[int],
    bytes_left: int,
    *,
    first: bool,
) -> tuple[list[Record], list[int]]:
    """Return the first of these rows that fit into `bytes_left`, and the size of each.

    If they are the `first` rows of the page, at least one is returned.
    """
    joined_keys, *columns = connection.execute(_SELECT_HEADERS, (_as_json(ids),)).get
    key_sizes, lengths, *integers = map(_decode_integers, columns)  # A tombstone has length -1.
    if len(key_sizes) != len(ids):
        raise CorruptionError("the index of the records does not match their table")
    sizes = key_sizes
    value_sizes = [max(length, 0) for length in lengths] if -1 in lengths else lengths
    if _counts_values(request):
        sizes = list(map(add, key_sizes, value_sizes))
    count = max(_count_fitting(sizes, bytes_left), first)
    values = [b""] * count
    if not request.keys_only:
        joined_values = connection.execute(_SELECT_VALUES, (_as_json(ids[:count]),)).get
        values = _split(joined_values, value_sizes[:count])
    stored = [None if length < 0 else value for length, value in zip(lengths, values, strict=False)]
    # The columns hold signed numbers with the bits of the unsigned ones.
    unsigned = [array("Q", array("q", column).tobytes()) for column in integers]
    records = list(map(Record, _split(joined_keys, key_sizes), stored, *unsigned))
    if not (request.keys_only or all(map(is_intact, records))):
        raise CorruptionError("a stored record fails its checksum")
    return records, sizes[:count]


def _merge_unflushed(
    request: ScanRecords,
    stored: list[Record],
    sizes: list[int],
    end: bytes | None,
    unflushed: Mapping[RowKey, Record | None],
) -> tuple[list[Record], bytes | None]:
    """Merge the unflushed rows into a page from the database, and apply the limits again.

    `end` is the continuation key of the page. Returns the records and their continuation key.
    """
    counts_values = _counts_values(request)
    rows: dict[bytes, tuple[Record | None, int]] = {
        record.key: (record, size) for record, size in zip(stored, sizes, strict=True)
    }
    for (_, _, key), record in unflushed.items():
        if end is None or key <= end:
            value = record.value if record is not None and counts_values else None
            rows[key] = record, len(key) + len(value or b"")
    keys = sorted(rows)
    fitting = _count_fitting([rows[key][1] for key in keys], request.bytes_max)
    count = min(max(fitting, 1), request.rows_max)
    if count < len(keys):
        end = keys[count - 1]
    records = [record for key in keys[:count] if (record := rows[key][0]) is not None]
    if request.keys_only:
        records = list(map(strip_value, records))
    return records, end


def _counts_values(request: ScanRecords) -> bool:
    return request.for_purge or not request.keys_only


def _count_fitting(sizes: list[int], bytes_max: int) -> int:
    """Return how many of the first sizes add up to at most `bytes_max`."""
    return bisect_right(list(accumulate(sizes)), bytes_max)


def _split(joined: bytes | None, sizes: list[int]) -> list[bytes]:
    """Split the result of `group_concat`, which is NULL if it had no values."""
    data = joined or b""
    return [data[start:end] for start, end in pairwise(accumulate(sizes, initial=0))]


def _as_json(integers: Sequence[int]) -> str:
    return _encode_integers(integers).decode()
