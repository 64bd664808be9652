"""Counts rows on disk, and live records: what `core/store/operations.py` says, without one leaving SQLite."""

import sqlite3
import time
from typing import Final

from dynakv import limits
from dynakv.core.store.operations import HALF, Counted, CountLive, LiveCounted
from dynakv.storage.schema import signed

_STEPS: Final = 1_000  # of SQLite's machine between two looks at the clock
# `core.record.live` in SQL; a stamp of the year 6429 is negative here.
_COUNT_LIVE: Final = (
    f"SELECT count(*), ifnull(sum(checksum & {HALF}), 0) FROM records "  # noqa: S608
    "WHERE keyspace = ? AND grp = ? AND length(value) IS NOT NULL AND NOT "
    "(expiry_ms != 0 AND expiry_ms <= ? AND value_time >> 16 & 0xFFFFFFFFFFFF < expiry_ms)"
)
_COUNT: Final = (
    "SELECT count(*), ifnull(sum(length(key) + ifnull(length(value), 0)), 0) "
    "FROM records WHERE keyspace = ?"
)


def count(connection: sqlite3.Connection, keyspace: int) -> Counted:
    """Return how many rows a keyspace has, and their bytes. Raises sqlite3.Error."""
    rows, size = connection.execute(_COUNT, (signed(keyspace),)).fetchone()
    return Counted(rows, size)


def count_live(connection: sqlite3.Connection, request: CountLive) -> LiveCounted:
    """Return what `core.counts.counted` says of these groups. Raises sqlite3.Error.

    Of none, if that takes longer than COUNT_MS: requests wait for the reader.
    """
    keyspace = signed(request.keyspace)
    end_s = time.monotonic() + limits.COUNT_MS / 1_000
    connection.set_progress_handler(lambda: time.monotonic() > end_s, _STEPS)
    try:
        found = [
            connection.execute(_COUNT_LIVE, (keyspace, group, request.now_ms)).fetchone()
            for group in request.groups
        ]
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_INTERRUPT:
            raise
        return LiveCounted([], [])
    finally:
        connection.set_progress_handler(None, 0)
    return LiveCounted([count for count, _ in found], [total for _, total in found])
