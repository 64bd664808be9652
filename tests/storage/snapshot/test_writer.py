"""Tests of the limits on how much a snapshot may affect the node."""

import asyncio
import errno
from collections.abc import Callable
from pathlib import Path

import apsw
import pytest

from dynakv.core.topology.layout import encode
from dynakv.errors import StorageError
from dynakv.node.status import SnapshotState
from dynakv.security.encryption import PUBLIC_KEY, MasterKeys
from dynakv.storage import node_metadata
from dynakv.storage.snapshot.detached import run_detached
from dynakv.storage.snapshot.service import SnapshotService
from dynakv.storage.snapshot.writer import SnapshotOptions
from dynakv.storage.sqlite import flush, pages, schema
from dynakv.storage.sqlite.store import Store
from tests.storage.snapshot.test_service import Mount, wait_for_snapshot
from tests.storage.sqlite.test_identity import layout_of
from tests.storage.sqlite.test_store import put, puts, with_store


class HangingSource:
    """A store whose snapshot directory starts to hang as soon as the writer thread is paused."""

    def __init__(self, store: Store) -> None:
        self.database = store.database
        self.key, self.master_keys = store.key, store.master_keys
        self.set_long_read = store.set_long_read
        self.paused = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._store = store

    def flush_soon(
        self, callback: Callable[[], None], job: Callable[[], None] | None = None
    ) -> None:
        assert job is not None

        def hang() -> None:
            Mount.responsive.clear()
            self._loop.call_soon_threadsafe(self.paused.set)
            job()

        self._store.flush_soon(callback, hang)

    def fail(self, error: BaseException) -> StorageError:
        raise AssertionError(error)


class EndlessSource:
    """A store whose table of records is infinite, so that verifying its snapshot never ends."""

    def __init__(self, directory: Path) -> None:
        self.database = directory / "endless.db"
        self.key = PUBLIC_KEY
        self.master_keys: MasterKeys | None = None
        schema.create_database(self.database, "n1", 1, encode(layout_of()), PUBLIC_KEY)
        connection = pages.connect(self.database, "create", PUBLIC_KEY)
        connection.execute("DROP TABLE records")
        connection.execute(
            "CREATE VIEW records AS WITH RECURSIVE n (id) AS (SELECT 1 UNION ALL SELECT id FROM n) "
            "SELECT id FROM n"
        )
        connection.execute("CREATE TABLE records_by_key (id INTEGER)")
        node_metadata.set_log_in_use(connection, in_use=True)
        connection.close()

    def flush_soon(
        self, callback: Callable[[], None], job: Callable[[], None] | None = None
    ) -> None:
        assert job is not None
        run_detached(job).add_done_callback(lambda _: callback())

    def fail(self, error: BaseException) -> StorageError:
        raise AssertionError(error)

    def set_long_read(self, *, running: bool) -> None:
        pass


def is_being_verified(path: Path) -> bool:
    """Return True once a snapshot is marked as self-contained, which precedes verification."""
    try:
        connection = pages.connect(path, "immutable", PUBLIC_KEY)
        try:
            return bool(connection.execute("SELECT in_use FROM commit_log").fetchone() == (0,))
        finally:
            connection.close()
    except apsw.Error:
        return False


def test_shutdown_interrupts_the_verification_of_a_snapshot(tmp_path: Path) -> None:
    async def scenario() -> None:
        snapshots = SnapshotService(
            EndlessSource(tmp_path), tmp_path / "s", SnapshotOptions(stop_timeout_ms=30_000)
        )
        snapshots.begin("a")
        while not is_being_verified(tmp_path / "s" / "a.db.unfinished"):
            assert snapshots.running()
            await asyncio.sleep(0.001)
        await asyncio.wait_for(snapshots.stop(), 10)
        (failed,) = await snapshots.list_snapshots()
        assert failed.error == "aborted because the node is shutting down"
        assert list((tmp_path / "s").iterdir()) == []

    asyncio.run(scenario())


def test_a_snapshot_is_aborted_if_the_wal_grows_too_much_and_the_store_continues(
    tmp_path: Path,
) -> None:
    async def scenario(store: Store) -> None:
        # Write enough that the snapshot is still running at the first check of its limits.
        for i in range(25):
            await store.commit([puts(500, 4_000, time=(1 << 58) + i)])
        snapshots = SnapshotService(
            store, options=SnapshotOptions(wal_bytes_max=-1, check_interval_ms=0)
        )
        snapshots.begin("a")
        failed = await wait_for_snapshot(snapshots)
        assert failed.state is SnapshotState.FAILED
        assert "the write-ahead log grew by" in failed.error
        assert list((tmp_path / "snapshots").iterdir()) == []
        await store.commit([put(b"k", b"v")])

    with_store(tmp_path, scenario)


def test_the_writer_resumes_if_the_directory_hangs(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        Mount.responsive.set()
        source = HangingSource(store)
        snapshots = SnapshotService(
            source, Mount(tmp_path), SnapshotOptions(writer_pause_ms_max=20)
        )
        await store.commit([put(b"k", b"v")])
        snapshots.begin("a")
        await source.paused.wait()
        await store.flush()  # completes only once the writer thread has resumed
        assert not Mount.responsive.is_set()
        assert snapshots.running()
        Mount.responsive.set()
        assert "within 20 ms" in (await wait_for_snapshot(snapshots)).error

    with_store(tmp_path / "d", scenario)


def test_a_snapshot_of_a_failed_store_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The database of a failed store lacks acknowledged writes that are only in the commit log."""

    def fails(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    async def scenario(store: Store) -> None:
        await store.commit([puts(10, 10)])
        snapshots = SnapshotService(store)
        with monkeypatch.context() as patched:
            patched.setattr(flush, "write_to_database", fails)
            snapshots.begin("one")
            status = await wait_for_snapshot(snapshots)
        assert (status.state, status.error) == (
            SnapshotState.FAILED,
            "the node's database has failed",
        )

    with_store(tmp_path, scenario)
