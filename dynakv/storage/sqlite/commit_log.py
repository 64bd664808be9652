"""The commit log: every transaction is appended and synced here before it is acknowledged.

SQLite writes whole pages, so a row of 100 bytes dirties two or three pages of 4 KiB, which are
written first to SQLite's write-ahead log (WAL) and then to the database. Logging the rows
themselves costs one append and one fdatasync per transaction. The rows are flushed into the
database later, in bulk, and only the newest version of each (`flush.py`). The log stores
the resulting rows rather than the operations, so replaying it is idempotent.

A *batch* is the changes of one transaction, and is numbered by its commit sequence number. The
*incarnation* is the random ID of the data directory.

    commitlog-<base>.log  a segment; <base> is the sequence number before its first batch, in hex
    segment               a header, then batches with consecutive sequence numbers
    segment header        magic, format, incarnation, base, and xxh3_64 of these fields
    batch                 magic, payload length, sequence number, xxh3_64 of the payload, xxh3_64
                          of these fields, and the payload in MessagePack (`_Payload`)

Both checksums of a batch are seeded with the data directory's incarnation, so a batch from another
directory's log never validates.

A batch is written only after the previous one has been synced, so a crash can tear at most the last
batch. That batch was never acknowledged and is discarded. A torn batch is either too short or
contains a sector of zeros, because a file system may extend a file before all of its sectors are
written. Every other mismatch is reported as corruption: an invalid batch that is followed by valid
ones, or one whose sectors were all written. Two kinds of corruption cannot be distinguished from a
crash: truncation exactly between two batches, and the later loss of a sector of the last batch.
"""

import os
import struct
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import astuple
from xxhash import xxh3_64_intdigest

from dynakv.core.record import Record, RowKey
from dynakv.errors import StorageError
from dynakv.storage.sqlite.directory import format_advice

FORMAT: Final = 1
_SEGMENT_MAGIC: Final = b"DYNKLOG\n"
_BATCH_MAGIC: Final = 0x48435442  # "BTCH"
_SEGMENT_HEADER = struct.Struct("<8sIQQ")
_SEGMENT_HEADER_BYTES: Final = _SEGMENT_HEADER.size + 8
_BATCH_HEADER = struct.Struct("<IIQQ")
_BATCH_HEADER_BYTES: Final = _BATCH_HEADER.size + 8
_SECTOR_BYTES: Final = 512  # the smallest unit that a disk writes atomically

_Row = tuple[int, int, bytes, bytes | None, int, int, int, int, int, int]
# HLC upper bound in ms, total rows written, stored rows, deleted rows, metadata changes.
_Payload = tuple[int, int, list[_Row], list[RowKey], dict[str, bytes | None]]
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Payload).decode


class Batch(Struct, frozen=True, gc=False):
    """The changes of one transaction. A row or metadata value of None marks a deletion."""

    sequence: int
    hlc_upper_bound_ms: int
    rows_written: int  # total since the directory was created, including this batch
    writes: dict[RowKey, Record | None]
    metadata: dict[str, bytes | None]


class Segment:
    """One file of the commit log, open for appending. `size` is its length in bytes."""

    __slots__ = ("_descriptor", "_incarnation", "path", "size")

    def __init__(self, directory: Path, incarnation: int, base: int) -> None:
        """Durably create an empty log file whose first transaction has sequence number `base` + 1.

        `incarnation` is the ID of the data directory. Raises StorageError.
        """
        self.path = directory / segment_name(base)
        self._incarnation = incarnation
        header = _SEGMENT_HEADER.pack(_SEGMENT_MAGIC, FORMAT, incarnation, base)
        self.size = 0
        try:
            # The directory is opened first, so that no file is left if no descriptor is free.
            directory_descriptor = os.open(directory, os.O_RDONLY)
            try:
                flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
                self._descriptor = os.open(self.path, flags, 0o600)
                self._write(header + xxh3_64_intdigest(header).to_bytes(8, "little"))
                os.fsync(directory_descriptor)
            finally:
                os.close(directory_descriptor)
        except OSError as error:
            raise _io_error(self.path, error) from error

    def append(self, batch: Batch) -> None:
        """Append one transaction's changes and fsync them. Never append after a StorageError."""
        try:
            self._write(encode_batch(batch, self._incarnation))
        except OSError as error:
            raise _io_error(self.path, error) from error

    def close(self) -> None:
        """Close the file. Calling this again has no effect."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def discard(self) -> None:
        """Delete the file, once all its batches are durable in the database. Raises OSError."""
        self.close()
        self.path.unlink()

    def _write(self, content: bytes) -> None:
        remaining = memoryview(content)
        while remaining:
            written = os.pwrite(self._descriptor, remaining, self.size)
            self.size += written
            remaining = remaining[written:]
        os.fdatasync(self._descriptor)


def segment_name(base: int) -> str:
    """Return the name of the log file whose first transaction has sequence number `base` + 1."""
    return f"commitlog-{base:016x}.log"


def list_segments(directory: Path) -> list[Path]:
    """Return the paths of the commit log segments in a directory, oldest first."""
    return sorted(directory.glob("commitlog-*.log"))


def encode_batch(batch: Batch, incarnation: int) -> bytes:
    """Encode one transaction's changes for the log, with a header and checksums.

    The checksums are seeded with `incarnation`, the ID of the data directory. Takes about 0.8 us
    per row.
    """
    writes = batch.writes.items()
    rows = [row_key[:2] + astuple(record) for row_key, record in writes if record is not None]
    removed = (
        [row_key for row_key, record in writes if record is None] if len(rows) < len(writes) else []
    )
    payload = _encode((batch.hlc_upper_bound_ms, batch.rows_written, rows, removed, batch.metadata))
    checksum = xxh3_64_intdigest(payload, incarnation)
    header = _BATCH_HEADER.pack(_BATCH_MAGIC, len(payload), batch.sequence, checksum)
    return header + xxh3_64_intdigest(header, incarnation).to_bytes(8, "little") + payload


def read_batches(directory: Path, incarnation: int) -> list[Batch]:
    """Return all transactions in a data directory's commit log, oldest first.

    A last transaction that a crash left partly written is omitted. `incarnation` is the ID of the
    data directory.

    Raises:
        StorageError: The log is corrupt or unreadable, has a newer format, or belongs to another
            data directory.
    """
    paths = list_segments(directory)
    batches: list[Batch] = []
    expected_base: int | None = None  # the last commit of the previous segment
    for path in paths:
        last = path == paths[-1]
        try:
            content = path.read_bytes()
        except OSError as error:
            raise _io_error(path, error) from error
        base = _parse_segment_header(path, content, incarnation, last=last)
        if base is None:
            break  # the process crashed while creating this segment, so it has no batches
        if expected_base not in (None, base):
            raise _corruption_error(
                path,
                f"it follows commit {base}, but the previous segment ends at commit "
                f"{expected_base}",
            )
        segment_batches = _parse_batches(path, content, base, incarnation, last=last)
        batches += segment_batches
        expected_base = base + len(segment_batches)
    return batches


def read_base_sequence(directory: Path, incarnation: int) -> int | None:
    """Return the sequence number of the commit before the log's first batch; None without a log."""
    for path in list_segments(directory):
        with path.open("rb") as file:
            return _parse_segment_header(
                path, file.read(_SEGMENT_HEADER_BYTES), incarnation, last=True
            )
    return None


def _parse_segment_header(
    path: Path, content: bytes, incarnation: int, *, last: bool
) -> int | None:
    if last and (len(content) < _SEGMENT_HEADER_BYTES or not any(content)):
        return None
    if len(content) < _SEGMENT_HEADER_BYTES:
        raise _corruption_error(path, "the segment header is incomplete")
    magic, format_number, owner, base = _SEGMENT_HEADER.unpack_from(content)
    header = content[: _SEGMENT_HEADER.size]
    checksum = content[_SEGMENT_HEADER.size : _SEGMENT_HEADER_BYTES]
    if magic != _SEGMENT_MAGIC or checksum != xxh3_64_intdigest(header).to_bytes(8, "little"):
        raise _corruption_error(path, "the segment header fails its checksum")
    if format_number > FORMAT:
        raise StorageError(
            f"commit log {path} has format {format_number}, and this version of DynaKV reads up "
            f"to format {FORMAT}"
        )
    if owner != incarnation:
        raise StorageError(
            f"commit log {path} belongs to another data directory: incarnation {owner:016x}, not "
            f"{incarnation:016x}"
        )
    return int(base)


def _parse_batches(
    path: Path, content: bytes, base: int, incarnation: int, *, last: bool
) -> list[Batch]:
    batches: list[Batch] = []
    start, size = _SEGMENT_HEADER_BYTES, len(content)
    while start < size:
        sequence = base + len(batches) + 1
        end = start + _BATCH_HEADER_BYTES
        torn = end > size
        if not torn:
            magic, length, stored_sequence, checksum = _BATCH_HEADER.unpack_from(content, start)
            header = content[start : start + _BATCH_HEADER.size]
            checksum_matches = content[end - 8 : end] == _checksum(header, incarnation)
            if not checksum_matches and last and _is_torn(content, start, end, incarnation):
                break
            if not checksum_matches or magic != _BATCH_MAGIC or stored_sequence != sequence:
                raise _corruption_error(
                    path, f"the header of batch {sequence} at byte {start} is invalid"
                )
            torn = end + length > size
        if torn:
            if not last:
                raise _corruption_error(path, f"batch {sequence} at byte {start} is incomplete")
            break
        payload = content[end : end + length]
        if xxh3_64_intdigest(payload, incarnation) != checksum:
            if last and _is_torn(content, start, end + length, incarnation):
                break
            raise _corruption_error(path, f"batch {sequence} at byte {start} fails its checksum")
        batches.append(_decode_batch(path, sequence, payload))
        start = end + length
    return batches


def _is_torn(content: bytes, start: int, end: int, incarnation: int) -> bool:
    """Return True if an invalid byte range of the log looks like a write that a crash interrupted.

    That is the case if it touches a sector of zeros and no valid batch follows it.
    """
    sectors = range(start - start % _SECTOR_BYTES, end, _SECTOR_BYTES)
    if all(content[max(start, sector) : sector + _SECTOR_BYTES].strip(b"\0") for sector in sectors):
        return False
    magic = _BATCH_MAGIC.to_bytes(4, "little")
    while (end := content.find(magic, end)) >= 0:
        header_end = end + _BATCH_HEADER.size
        if content[header_end : header_end + 8] == _checksum(content[end:header_end], incarnation):
            return False
        end += 1
    return True


def _decode_batch(path: Path, sequence: int, payload: bytes) -> Batch:
    try:
        hlc_upper_bound_ms, rows_written, rows, removed, metadata = _decode(payload)
    except msgspec.DecodeError as error:
        raise _corruption_error(path, f"batch {sequence} cannot be decoded: {error}") from error
    writes: dict[RowKey, Record | None] = dict.fromkeys(removed)
    for row in rows:
        keyspace, group, key = row[:3]
        writes[keyspace, group, key] = Record(*row[2:])
    return Batch(sequence, hlc_upper_bound_ms, rows_written, writes, metadata)


def _checksum(header: bytes, incarnation: int) -> bytes:
    return xxh3_64_intdigest(header, incarnation).to_bytes(8, "little")


def merge_batches(
    batches: list[Batch],
) -> tuple[dict[RowKey, Record | None], dict[str, bytes | None]]:
    """Merge logged transactions, oldest first, into the final rows and metadata values."""
    rows: dict[RowKey, Record | None] = {}
    metadata: dict[str, bytes | None] = {}
    for batch in batches:
        rows.update(batch.writes)
        metadata.update(batch.metadata)
    return rows, metadata


def _corruption_error(path: Path, reason: str) -> StorageError:
    return StorageError(
        f"commit log {path} is corrupt: {reason}. Acknowledged writes may be lost, so the node "
        "cannot use this data directory"
    )


def _io_error(path: Path, error: OSError) -> StorageError:
    return StorageError(
        f"commit log {path} failed: {error.strerror or error}{format_advice(error)}"
    )
