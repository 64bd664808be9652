"""Tests that the incremental vacuum shrinks the file in steps and keeps some free pages."""

import asyncio
from pathlib import Path

import apsw

from dynakv import limits
from dynakv.core.record import make_record
from dynakv.core.store.operations import (
    MergeRecords,
    RemoveRows,
)
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import vacuum
from dynakv.storage.sqlite.pages import PAGE_BYTES, connect
from dynakv.storage.sqlite.store import Store

LAYOUT = first_layout([Member(NodeId("n1"), "127.0.0.1:1")], [])
ROWS, VALUE_BYTES = 400, 16 << 10  # each value takes 4 overflow pages
TIMEOUT_S = 20


def database(path: Path, pages: int) -> apsw.Connection:
    connection = connect(path, "create", PUBLIC_KEY)
    connection.execute(f"PRAGMA page_size = {PAGE_BYTES}")
    connection.execute("PRAGMA auto_vacuum = INCREMENTAL")
    connection.execute("PRAGMA journal_mode = WAL")
    connection.execute("CREATE TABLE t (n INTEGER PRIMARY KEY, v BLOB)")
    connection.execute("BEGIN")
    for n in range(pages // 4):
        connection.execute("INSERT INTO t VALUES (?, zeroblob(?))", (n, VALUE_BYTES))
    connection.execute("COMMIT")
    return connection


def free_pages(connection: apsw.Connection) -> int:
    return int(connection.execute("PRAGMA freelist_count").get)


def test_a_few_free_pages_do_not_start_a_vacuum(tmp_path: Path) -> None:
    connection = database(tmp_path / "x.db", limits.storage.FREE_PAGES_MAX // 2)
    connection.execute("DELETE FROM t")
    assert free_pages(connection) > 0
    assert not vacuum.is_needed(connection, disk_almost_full=False)
    connection.close()


def test_a_vacuum_starts_when_more_than_a_quarter_of_a_large_file_is_free(tmp_path: Path) -> None:
    connection = database(tmp_path / "x.db", 6 * limits.storage.FREE_PAGES_MAX)
    count = 6 * limits.storage.FREE_PAGES_MAX // 4
    connection.execute("DELETE FROM t WHERE n % 5 = 0")
    assert free_pages(connection) > limits.storage.FREE_PAGES_MAX
    assert not vacuum.is_needed(connection, disk_almost_full=False)
    connection.execute("DELETE FROM t WHERE n % 2 = 0")
    assert vacuum.is_needed(connection, disk_almost_full=False)
    left = connection.execute("SELECT count(*), sum(length(v)) FROM t").fetchone()
    assert left == (count * 2 // 5, count * 2 // 5 * VALUE_BYTES)
    connection.close()


def test_a_step_releases_a_limited_number_of_pages_and_reports_if_more_remain(
    tmp_path: Path,
) -> None:
    connection = database(tmp_path / "x.db", 3 * limits.storage.VACUUM_PAGES_MAX)
    connection.execute("DELETE FROM t WHERE n % 10 > 0")
    before = free_pages(connection)
    assert vacuum.run_step(connection, disk_almost_full=False)
    assert before - free_pages(connection) == limits.storage.VACUUM_PAGES_MAX
    while vacuum.run_step(connection, disk_almost_full=False):
        pass
    assert 0 < free_pages(connection) <= limits.storage.FREE_PAGES_MAX // 2
    assert not vacuum.run_step(connection, disk_almost_full=False)
    assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
    connection.close()


def test_the_database_file_shrinks_after_rows_are_removed(tmp_path: Path) -> None:
    async def scenario() -> None:
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        keys = [b"%04d" % i for i in range(ROWS)]
        for start in range(0, ROWS, 50):
            records = [
                make_record(k, b"v" * VALUE_BYTES, 0, 1 << 58, 7) for k in keys[start : start + 50]
            ]
            await store.commit([MergeRecords(5, [0] * 50, records)])
        await flush(store)
        database = tmp_path / "dynakv.db"
        full = database.stat().st_size + (tmp_path / "dynakv.db-wal").stat().st_size
        assert full > ROWS * VALUE_BYTES
        await store.commit([RemoveRows(5, [0] * ROWS, keys)])
        await flush(store)
        async with asyncio.timeout(TIMEOUT_S):
            limit = limits.storage.FREE_PAGES_MAX * PAGE_BYTES
            # there is no event to wait for
            while database.stat().st_size > limit:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        await store.close()

    asyncio.run(scenario())


async def flush(store: Store) -> None:
    done = asyncio.Event()
    store.flush_soon(done.set)
    await done.wait()


def test_an_almost_full_disk_lowers_the_threshold(tmp_path: Path) -> None:
    connection = database(tmp_path / "x.db", 6 * limits.storage.FREE_PAGES_MAX)
    connection.execute("DELETE FROM t WHERE n % 5 = 0")
    assert not vacuum.is_needed(connection, disk_almost_full=False)
    assert vacuum.is_needed(connection, disk_almost_full=True)
    while vacuum.run_step(connection, disk_almost_full=True):
        pass
    assert free_pages(connection) <= limits.storage.FREE_PAGES_MAX // 2
    connection.close()


def test_overlapping_checks_schedule_only_one_vacuum(tmp_path: Path) -> None:
    """On an almost full disk, a check starts every 100 ms even if the previous one is pending."""

    async def scenario() -> None:
        store = await Store.open(tmp_path, "n1", encode(LAYOUT))
        writer = store._writer
        writer._on_vacuum_checked(True)
        first = writer._vacuum_timer
        writer._on_vacuum_checked(True)
        assert first is not None
        assert writer._vacuum_timer is first
        await store.close()

    asyncio.run(scenario())
