"""Incremental vacuum: return free database pages to the file system, a few at a time.

Deleting rows leaves free pages in the database, which SQLite reuses for later rows. If there are
many, for example after a keyspace was dropped, the vacuum moves pages from the end of the file into
them (`auto_vacuum = INCREMENTAL`). The file then shrinks at the next checkpoint.
"""

import apsw

from dynakv import limits


def is_needed(connection: apsw.Connection, *, disk_almost_full: bool) -> bool:
    """Return True if enough pages are free to make a vacuum worthwhile. Raises apsw.Error.

    More than `FREE_PAGES_MAX` pages must be free. Unless the disk is almost full, they must also
    make up more than a quarter of the file.
    """
    free, pages = _count_free_and_total_pages(connection)
    return free > max(limits.storage.FREE_PAGES_MAX, 0 if disk_almost_full else pages // 4)


def run_step(connection: apsw.Connection, *, disk_almost_full: bool) -> bool:
    """Release up to `VACUUM_PAGES_MAX` free pages. Return True if another step should follow.

    The vacuum stops at half of the threshold of `is_needed`, to leave free pages for new rows.
    Takes O(released pages). Raises apsw.Error.
    """
    free, pages = _count_free_and_total_pages(connection)
    excess = free - max(limits.storage.FREE_PAGES_MAX // 2, 0 if disk_almost_full else pages // 8)
    if excess <= 0:
        return False
    count = min(excess, limits.storage.VACUUM_PAGES_MAX)
    connection.execute(f"PRAGMA incremental_vacuum({count})").fetchall()
    return excess > count


def _count_free_and_total_pages(connection: apsw.Connection) -> tuple[int, int]:
    free = connection.execute("PRAGMA freelist_count").get
    pages = connection.execute("PRAGMA page_count").get
    return int(free), int(pages)
