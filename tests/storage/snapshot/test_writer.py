"""Writer."""

import asyncio
import errno
import os
import sqlite3
from collections.abc import Callable
from pathlib import Path

import pytest

from dynakv.node.status import SnapshotState
from dynakv.storage import flush, schema
from dynakv.storage.snapshot.detached import run_detached
from dynakv.storage.snapshot.service import SnapshotService
from dynakv.storage.snapshot.writer import SnapshotOptions
from dynakv.storage.store import Store
from tests.storage.snapshot.test_service import Mount, finished
from tests.storage.test_store import put, puts, with_store


class HangsOnceHeld:
    """A store whose snapshot folder hangs as soon as the writer stands still for it."""

    def __init__(self, store: Store) -> None:
        self.database = store.database
        self.reads_long = store.set_long_read
        self.held = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._store = store

    def settle_soon(self, then: Callable[[], None], job: Callable[[], None] | None = None) -> None:
        assert job is not None

        def hang() -> None:
            Mount.answers.clear()
            self._loop.call_soon_threadsafe(self.held.set)
            job()

        self._store.flush_soon(then, hang)


class Endless:
    """A store whose table of records has no end, for who counts it."""

    def __init__(self, folder: Path) -> None:
        self.database = folder / "endless.db"
        schema.create_database(self.database, "n1", 1, b"")
        connection = sqlite3.connect(self.database)
        connection.execute("DROP TABLE records")
        connection.execute(
            "CREATE VIEW records AS WITH RECURSIVE n (id) AS (SELECT 1 UNION ALL SELECT id FROM n) "
            "SELECT id FROM n"
        )
        connection.execute("CREATE TABLE records_by_key (id INTEGER)")
        flush.set_log_in_use(connection, in_use=True)
        connection.commit()
        connection.close()

    def settle_soon(self, then: Callable[[], None], job: Callable[[], None] | None = None) -> None:
        assert job is not None
        run_detached(job).add_done_callback(lambda _: then())

    def reads_long(self, *, reading: bool) -> None:
        pass


def is_read_back(path: Path) -> bool:
    """Say whether a snapshot says already that it is whole without a batch log."""
    try:
        connection = sqlite3.connect(f"{path.as_uri()}?mode=ro&immutable=1", uri=True)
        try:
            return connection.execute("SELECT in_use FROM commit_log").fetchone() == (0,)
        finally:
            connection.close()
    except sqlite3.Error:
        return False


def test_the_end_of_a_node_interrupts_the_reading_back(tmp_path: Path) -> None:
    async def scenario() -> None:
        snapshots = SnapshotService(
            Endless(tmp_path), tmp_path / "s", SnapshotOptions(stop_timeout_ms=30_000)
        )
        snapshots.begin("a")
        while not is_read_back(tmp_path / "s" / "a.db.unfinished"):
            assert snapshots.running()
            await asyncio.sleep(0.001)
        await asyncio.wait_for(snapshots.stop(), 10)
        (failed,) = await snapshots.listed()
        assert failed.error == "the node stopped"
        assert list((tmp_path / "s").iterdir()) == []

    asyncio.run(scenario())


def test_a_snapshot_that_lets_the_log_grow_too_far_is_given_up_and_the_store_goes_on(
    tmp_path: Path,
) -> None:
    async def scenario(store: Store) -> None:
        # Large enough that it is not done before the first look.
        for i in range(25):
            await store.commit([puts(500, 4_000, time=(1 << 58) + i)])
        snapshots = SnapshotService(
            store, options=SnapshotOptions(wal_bytes_max=-1, check_interval_ms=0)
        )
        snapshots.begin("a")
        failed = await finished(snapshots)
        assert failed.state is SnapshotState.FAILED
        assert "the write-ahead log grew by" in failed.error
        assert list((tmp_path / "snapshots").iterdir()) == []
        await store.commit([put(b"k", b"v")])

    with_store(tmp_path, scenario)


def test_the_writer_does_not_wait_for_a_folder_that_hangs(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        Mount.answers.set()
        source = HangsOnceHeld(store)
        snapshots = SnapshotService(
            source, Mount(tmp_path), SnapshotOptions(writer_pause_ms_max=20)
        )
        await store.commit([put(b"k", b"v")])
        snapshots.begin("a")
        await source.held.wait()
        await store.figures()  # the writer is through with all before it
        assert not Mount.answers.is_set()
        assert snapshots.running()
        Mount.answers.set()
        assert "did not take a file within 20 ms" in (await finished(snapshots)).error

    with_store(tmp_path / "d", scenario)


def test_no_snapshot_is_made_of_a_store_that_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The database lacks then what was acknowledged and lies in the log."""

    def fails(_: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    async def scenario(store: Store) -> None:
        await store.commit([puts(10, 10)])
        snapshots = SnapshotService(store)
        with monkeypatch.context() as patched:
            patched.setattr(os, "fdatasync", fails)
            snapshots.begin("one")
            made = await finished(snapshots)
        assert (made.state, made.error) == (SnapshotState.FAILED, "the node's database has failed")

    with_store(tmp_path, scenario)
