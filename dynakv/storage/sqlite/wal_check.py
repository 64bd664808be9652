"""Detect damage to an SQLite write-ahead log (WAL) before SQLite opens it.

SQLite treats the first invalid frame of a WAL as its end, and silently drops all later commits. If
some of those commits were already checkpointed, it also puts older pages over newer ones. Every
page then passes authentication, but the database is inconsistent.

The check relies on three rules, which hold for both of a node's databases:

1. Every transaction is synced before the next one starts (`synchronous=FULL`). A power failure can
   therefore tear only the last transaction, which was never acknowledged. Any of its frames may be
   missing, even if its commit frame is intact.
2. The WAL is restarted after every open (`restart_wal`). The frames of a torn transaction then have
   outdated salts, like all frames that are left from earlier uses of the file.
3. A WAL is never truncated to zero bytes. SQLite deletes it only after the WAL index.

A WAL is reported as corrupt in these cases:

* Its header is invalid. The header lies in one sector, and SQLite syncs it before the first frame,
  so a power failure during a restart leaves either the old header or the new one.
* A valid frame follows a commit frame at or after the first invalid frame. By rule 1, the invalid
  frame had been synced.
* It has fewer committed frames than the WAL index (the -shm file) counts. SQLite updates the index
  after the sync, so the count is a lower bound even if a power failure has left an old index. This
  detects truncation, and damage to the last transaction.

After a power failure the index may be out of date, and damage to the last transaction then looks
like a torn write. The main database is still consistent in that case, because the writer syncs the
index before each checkpoint. A commit that is lost in this way is detected by the node's peers.

The formats are defined in https://sqlite.org/fileformat.html, section 4, and in
https://sqlite.org/walformat.html. The checksums cover the pages as they are stored, so the check
needs no key.
"""

import os
from pathlib import Path
from struct import Struct, iter_unpack, unpack
from typing import BinaryIO, Final, NamedTuple

import apsw

from dynakv.errors import CorruptionError, StorageError
from dynakv.storage.sqlite.pages import PAGE_BYTES

# Magic, version, page size, checkpoint count, salts, and the two halves of the checksum.
_HEADER: Final = Struct(">IIII8sII")
# Page number, database size (0 unless the frame is a commit frame), salts and checksum.
_FRAME_HEADER: Final = Struct(">II8sII")
FRAME_BYTES: Final = _FRAME_HEADER.size + PAGE_BYTES
# The magic number determines the byte order in which the checksum reads its input.
_BYTE_ORDERS: Final = {0x377F0682: "<", 0x377F0683: ">"}
# The header of the WAL index: version, number of committed frames, salts and checksum.
_INDEX_HEADER: Final = Struct("=I12xI12x8sII")
_INDEX_VERSION: Final = 3007000
_SECTOR_BYTES: Final = 512  # the smallest unit that a disk writes atomically

_Checksum = tuple[int, int]


class _Commits(NamedTuple):
    """The number of committed frames in a WAL, and the salts that identify this use of the file."""

    frames: int
    salts: bytes


def check_wal(database: Path) -> None:
    """Verify the WAL of a database that this process has not opened. No file is changed.

    A database without a WAL passes. The check takes about 15 ms per MiB.

    Raises:
        CorruptionError: SQLite would drop or misread committed transactions.
        OSError: A file cannot be read.
    """
    path = Path(f"{database}-wal")
    try:
        with path.open("rb") as file:
            found = _scan(path, file)
            # A process that was killed may have left frames that are not synced. SQLite is about to
            # count them in a new index.
            os.fsync(file.fileno())
    except FileNotFoundError:
        found = None
    if found is not None and database.stat().st_size == 0:  # SQLite would delete the WAL
        raise CorruptionError(f"database {database} is corrupt: the file is empty")
    indexed = _read_index(database)
    if indexed is None or indexed.frames == 0:
        return
    if found is None:
        raise _corruption_error(path, f"it is missing or empty, but had {indexed.frames} frames")
    if found.salts == indexed.salts and found.frames < indexed.frames:
        raise _corruption_error(
            path, f"only {found.frames} of its {indexed.frames} committed frames are valid"
        )


def restart_wal(connection: apsw.Connection) -> bool:
    """Checkpoint the whole WAL, give it new salts, and truncate it to a single frame.

    Use this on a node's databases instead of `wal_checkpoint(TRUNCATE)`. After a power failure, the
    empty file that SQLite leaves could not be distinguished from a WAL that has lost its content.

    Returns:
        False if a reader was still using the WAL at the end of the connection's busy timeout.

    Raises:
        apsw.Error: The disk failed.
    """
    ((busy, _, _),) = connection.execute("PRAGMA wal_checkpoint(RESTART)")
    if busy:
        return False
    # SQLite restarts the WAL, and applies the size limit, at the next write.
    connection.pragma("journal_size_limit", 0)
    connection.pragma("user_version", connection.pragma("user_version"))
    connection.pragma("journal_size_limit", -1)
    return True


class WalIndex:
    """The WAL index of an open database."""

    def __init__(self, database: Path) -> None:
        """Open the index, which SQLite must already have created. Raises OSError, StorageError."""
        self._descriptor = os.open(f"{database}-shm", os.O_RDONLY)
        (version,) = unpack("=I", os.pread(self._descriptor, 4, 0))
        if version != _INDEX_VERSION:
            self.close()
            raise StorageError(
                f"SQLite {apsw.sqlite_lib_version()} writes WAL index version {version}, but "
                f"DynaKV supports only version {_INDEX_VERSION}"
            )

    def frames(self) -> int:
        """Return the number of committed frames in the WAL (the field `mxFrame`).

        SQLite itself reports this number only as the result of a checkpoint, and the size of the
        WAL file is meaningless once the file is being reused.
        """
        (frames,) = unpack("=I", os.pread(self._descriptor, 4, 16))
        return int(frames)

    def sync(self) -> None:
        """Make the number of frames durable for `check_wal`. Raises OSError."""
        os.fsync(self._descriptor)

    def close(self) -> None:
        """Close the index. Close the connections first, because this releases their POSIX locks."""
        os.close(self._descriptor)


def _scan(path: Path, file: BinaryIO) -> _Commits | None:
    """Return the commits that SQLite will recover, or None if the header was never written."""
    header = file.read(_HEADER.size).ljust(_HEADER.size, b"\0")
    if not any(header) and not any(file.read(FRAME_BYTES)) and not file.read(1):
        return None
    magic, _, _, _, salts, *stored = _HEADER.unpack(header)
    order = _BYTE_ORDERS.get(magic)
    if order is None or (previous := _checksum(header[:24], order, (0, 0))) != tuple(stored):
        raise _corruption_error(path, "its header is invalid")
    committed = number = first_invalid = 0
    invalid_was_committed = False
    while len(frame := file.read(FRAME_BYTES)) == FRAME_BYTES:
        number += 1
        _, is_commit, frame_salts, low, high = _FRAME_HEADER.unpack_from(frame)
        is_current = frame_salts == salts
        # Each checksum continues from the one that is stored in the previous frame.
        is_valid = is_current and (low, high) == _checksum(frame[:8] + frame[24:], order, previous)
        previous = (low, high)
        if is_valid and invalid_was_committed:
            raise _corruption_error(
                path, f"frame {first_invalid} is invalid, but frames of later transactions follow"
            )
        if not is_valid and not first_invalid:
            first_invalid = number
        if is_commit and not first_invalid:
            committed = number
        elif is_commit and is_current and (is_valid or not _is_split_before_salts(number)):
            invalid_was_committed = True
    return _Commits(committed, salts)


def _is_split_before_salts(number: int) -> bool:
    """Return True if a sector ends between the commit field and the salts of this frame.

    A torn write can then combine the current salts with the commit field of an earlier frame.
    """
    return (_HEADER.size + (number - 1) * FRAME_BYTES + 8) % _SECTOR_BYTES == 0


def _read_index(database: Path) -> _Commits | None:
    """Return the commits that the WAL index counts, or None if there is no valid index."""
    try:
        with Path(f"{database}-shm").open("rb") as file:
            header = file.read(_INDEX_HEADER.size)
    except FileNotFoundError:
        return None
    if len(header) < _INDEX_HEADER.size:
        return None
    version, frames, salts, low, high = _INDEX_HEADER.unpack(header)
    if version != _INDEX_VERSION or (low, high) != _checksum(header[:-8], "=", (0, 0)):
        return None
    return _Commits(frames, salts)


def _checksum(content: bytes, byte_order: str, start: _Checksum) -> _Checksum:
    low, high = start
    for first, second in iter_unpack(f"{byte_order}II", content):
        low = (low + first + high) & 0xFFFFFFFF
        high = (high + second + low) & 0xFFFFFFFF
    return low, high


def _corruption_error(path: Path, reason: str) -> CorruptionError:
    return CorruptionError(f"write-ahead log {path} is corrupt: {reason}")
