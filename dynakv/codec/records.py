"""Conversion between a list of records and the parallel columns of a `Records` message.

Columns are several times faster than one submessage per record. The expiries are omitted if no
record has one, and the stamps of the expiries are omitted if they equal those of the values.
"""

from collections.abc import Iterable, Sequence
from itertools import repeat
from typing import cast

from msgspec.structs import astuple

from dynakv.core.record import Record
from dynakv.errors import PeerError
from dynakv.v1 import node_internal_pb2 as pb


def fill_records(columns: pb.Records, records: Sequence[Record | None]) -> None:
    """Write records into a protobuf message with one list per field.

    None stands for a key that has no record.

    This takes about 0.2 us per record.
    """
    present = list(filter(None, records))
    if len(present) < len(records):
        columns.absent.extend([i for i, record in enumerate(records) if record is None])
    if not present:
        return
    keys, values, times, writers, expiries, expiry_times, expiry_writers, checksums = zip(
        *map(astuple, present), strict=True
    )
    columns.keys.extend(keys)
    if not all(values):
        columns.tombstones.extend([i for i, value in enumerate(values) if value is None])
        values = tuple(value or b"" for value in values)
    columns.values.extend(values)
    columns.value_times.extend(times)
    columns.value_writers.extend(writers)
    if any(expiries):
        columns.expiries_ms.extend(expiries)
    if expiry_times != times or expiry_writers != writers:
        columns.expiry_times.extend(expiry_times)
        columns.expiry_writers.extend(expiry_writers)
    columns.checksums.extend(checksums)


def decode_present_records(columns: pb.Records) -> list[Record]:
    """Decode a list of records. Raise `PeerError` if it marks any key as having no record."""
    if columns.absent:
        raise PeerError(
            f"a peer sent {len(columns.absent)} absent records (placeholders for keys without a "
            "record) in a message that must have a record for every key"
        )
    return cast("list[Record]", decode_records(columns))


def decode_records(columns: pb.Records) -> list[Record | None]:
    """Decode a list of records, with None for each key that has no record.

    Raises:
        PeerError: The columns differ in length, or an index is out of range.
    """
    keys: list[bytes] = columns.keys[:]
    values: list[bytes | None] = columns.values[:]  # type: ignore[assignment]
    times: list[int] = columns.value_times[:]
    writers: list[int] = columns.value_writers[:]
    checksums: list[int] = columns.checksums[:]
    expiries: list[int] = columns.expiries_ms[:]
    expiry_times: list[int] = columns.expiry_times[:]
    expiry_writers: list[int] = columns.expiry_writers[:]
    if not expiry_times and not expiry_writers:
        expiry_times, expiry_writers = times, writers
    count = len(keys)
    lengths = (
        *(len(values), len(times), len(writers), len(checksums)),
        *(len(expiries) or count, len(expiry_times), len(expiry_writers)),
    )
    if lengths.count(count) != len(lengths):
        raise PeerError(
            f"a peer sent record columns of the lengths {lengths}, but each must have one item "
            f"for each of the {count} keys"
        )
    for position in columns.tombstones:
        if position >= count:
            raise PeerError(
                f"a peer sent the tombstone index {position} for {count} records, which is out of "
                "range"
            )
        values[position] = None
    records: list[Record | None] = list(
        map(
            Record,
            *(keys, values, times, writers),
            *(expiries or repeat(0), expiry_times, expiry_writers, checksums),
        )
    )
    return _with_absent(records, columns.absent) if columns.absent else records


def _with_absent(records: list[Record | None], absent: Iterable[int]) -> list[Record | None]:
    """Insert None into a list of records at the ascending positions in `absent`."""
    merged: list[Record | None] = []
    start = 0
    for position in absent:
        end = start + position - len(merged)
        if not start <= end <= len(records):
            raise PeerError(
                f"a peer sent the invalid absent index {position} for {len(records)} records: the "
                "positions of keys without a record must be ascending and in range"
            )
        merged += records[start:end]
        merged.append(None)
        start = end
    return merged + records[start:]


def decode_watermarks(watermarks: Sequence[int], count: int) -> list[int] | None:
    """Return one GC watermark for each of `count` records, or None if the peer sent none.

    A GC watermark is the timestamp up to which a replica may have purged tombstones.

    Raises:
        PeerError: The number of watermarks is neither 0 nor `count`.
    """
    if not watermarks:
        return None
    if len(watermarks) != count:
        raise PeerError(
            f"a peer sent {len(watermarks)} GC watermarks for {count} records, but must send one "
            "per record"
        )
    return list(watermarks)
