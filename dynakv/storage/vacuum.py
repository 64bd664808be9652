"""Vacuum."""

import sqlite3

from dynakv import limits


def wanted(connection: sqlite3.Connection, *, full: bool) -> bool:
    """Say whether so much is free that it is worth the work. Raises sqlite3.Error."""
    free, pages = _free(connection)
    return free > max(limits.storage.FREE_PAGES_MAX, 0 if full else pages // 4)


def step(connection: sqlite3.Connection, *, full: bool) -> bool:
    """Give some pages back; say whether more should go. O(pages given back). Raises sqlite3.Error.

    Half of what makes it worth the work stays, for rows to come.
    """
    free, pages = _free(connection)
    spare = free - max(limits.storage.FREE_PAGES_MAX // 2, 0 if full else pages // 8)
    if spare <= 0:
        return False
    count = min(spare, limits.storage.VACUUM_PAGES_MAX)
    # Each step of the statement does one page, and `execute` makes only the first: no columns come.
    connection.executescript(f"PRAGMA incremental_vacuum({count})")
    return spare > count


def _free(connection: sqlite3.Connection) -> tuple[int, int]:
    (free,) = connection.execute("PRAGMA freelist_count").fetchone()
    (pages,) = connection.execute("PRAGMA page_count").fetchone()
    return int(free), int(pages)
