"""Tests of the writer connection: its settings, the size of the WAL, and disk failures."""

import asyncio
import os
import resource
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import apsw
import pytest

from dynakv import limits
from dynakv.core.record import Record, Row, make_record
from dynakv.core.store.operations import MergeRecords, ReadRecords, ScanRecords
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.errors import StorageError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.store import Store

LAYOUT = encode(first_layout([Member(NodeId("n1"), "127.0.0.1:1")], []))
TIME = 1 << 58


def with_store(
    path: Path,
    scenario: Callable[[Store], Awaitable[None]],
    log_bytes_max: int = limits.storage.COMMIT_LOG_BYTES_MAX,
) -> None:
    """Open a store, run a scenario on it, and close it."""

    async def run() -> None:
        store = await Store.open(path, "n1", LAYOUT, log_bytes_max=log_bytes_max)
        try:
            await scenario(store)
        finally:
            await store.close()

    asyncio.run(run())


def put(key: bytes, value: bytes | None, time: int = TIME) -> MergeRecords:
    return MergeRecords(1, [0], [make_record(key, value, 0, time, 7)])


def puts(count: int, value_bytes: int, time: int = TIME) -> MergeRecords:
    records = [make_record(b"%06d" % i, os.urandom(value_bytes), 0, time, 7) for i in range(count)]
    return MergeRecords(1, [0] * count, records)


async def read_row(store: Store, key: bytes) -> Row:
    return (await store.read(ReadRecords(1, [0], [key]))).rows[0]


async def storage_error_of(work: Awaitable[object]) -> StorageError:
    with pytest.raises(StorageError) as caught:
        await work
    return caught.value


def test_the_writer_syncs_commits_and_readers_cannot_write(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        for pragma, value in (("synchronous", 2), ("journal_mode", "wal"), ("page_size", 4096)):
            query = f"PRAGMA {pragma}"
            assert await store._writer.run(lambda c, q=query: c.execute(q).fetchone()) == (value,)  # type: ignore[misc]
        for reader in store._readers:
            with pytest.raises(apsw.ReadOnlyError):
                await reader.run(lambda c: c.execute("DELETE FROM records"))

    with_store(tmp_path, scenario)


# --- The size of the WAL ---------------------------------------------------------------------


@pytest.mark.slow
def test_the_wal_is_reused_after_checkpoints_and_stays_small(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        for i in range(60):  # 60 MB in total
            await store.commit([puts(100, 10_000, TIME + i)])
        await store.flush()
        wal_bytes = (tmp_path / "dynakv.db-wal").stat().st_size
        assert (
            limits.storage.CHECKPOINT_BYTES // 2 < wal_bytes < 2 * limits.storage.CHECKPOINT_BYTES
        )

    with_store(tmp_path, scenario, log_bytes_max=1 << 20)


@pytest.mark.slow
def test_a_wal_that_grew_during_a_long_read_is_truncated_afterwards(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"k", b"v")])
        long_reader = pages.connect(tmp_path / "dynakv.db", "create", PUBLIC_KEY)
        long_reader.execute("BEGIN")
        long_reader.execute("SELECT * FROM records").fetchall()
        i = 0
        wal = tmp_path / "dynakv.db-wal"
        while wal.stat().st_size < limits.storage.WAL_BYTES_MAX:
            i += 1
            await store.commit([puts(8, 1 << 20, TIME + i)])
            await store.flush()
        long_reader.execute("COMMIT")
        long_reader.close()
        await store.commit([puts(8, 1 << 20, TIME + i + 1)])
        await store.flush()  # waits for the checkpoint
        assert wal.stat().st_size < 2 * limits.storage.CHECKPOINT_BYTES

    with_store(tmp_path, scenario)


def test_wal_frames_matches_the_count_of_sqlite(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([puts(50, 1000)])
        await store.flush()
        frames = store._writer.wal_frames()
        counted = await store._writer.run(
            lambda c: c.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
        )
        assert counted == (0, frames, frames)
        assert frames > 10

    with_store(tmp_path, scenario)


# --- Disk failures ---------------------------------------------------------------------------


def test_a_full_database_stops_the_store_and_keeps_acknowledged_writes(tmp_path: Path) -> None:
    async def fill(store: Store) -> None:
        await store.commit([put(b"confirmed", b"v")])
        await store._writer.run(lambda c: c.execute("PRAGMA max_page_count = 20").fetchone())
        await store.commit([puts(100, 1000)])
        await store.flush()
        failure = await storage_error_of(store.read(ReadRecords(1, [0], [b"k"])))
        assert str(failure) == (
            f"database {tmp_path / 'dynakv.db'} failed: database or disk is full (SQLITE_FULL)"
            "; free space on that disk, then start the node again"
        )
        assert store.failure is failure
        assert await storage_error_of(store.commit([put(b"later", b"v")])) is failure
        assert await storage_error_of(store.read(ReadRecords(1, [0], [b"confirmed"]))) is failure
        assert (
            await storage_error_of(store.scan(ScanRecords(1, [0], b"", None, None, 1, 1)))
            is failure
        )

    async def after(store: Store) -> None:
        assert store.persisted.commit_sequence == 2
        assert await read_row(store, b"confirmed") is not None
        assert await read_row(store, b"000000") is not None
        assert await read_row(store, b"later") is None

    with_store(tmp_path, fill)
    assert (tmp_path / "dynakv.db-wal").exists()  # closing the failed store did not checkpoint
    with_store(tmp_path, after)


def test_commits_that_wait_for_a_flush_fail_when_the_flush_fails(tmp_path: Path) -> None:
    async def fill(store: Store) -> None:
        await store._writer.run(lambda c: c.execute("PRAGMA max_page_count = 20").fetchone())
        commits = [store.commit([puts(100, 1000, TIME + i)]) for i in range(20)]
        outcomes = await asyncio.gather(*commits, return_exceptions=True)
        assert isinstance(outcomes[-1], StorageError)

    with_store(tmp_path, fill, log_bytes_max=50_000)


@contextmanager
def limit_file_size(size: int) -> Iterator[None]:
    """Make every write of this process beyond this file size fail with EFBIG."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def test_write_error_stops_the_store(tmp_path: Path) -> None:
    async def fail(store: Store) -> None:
        await store.commit([put(b"confirmed", b"v")])
        with limit_file_size(1 << 20):
            failure = await storage_error_of(store.commit([puts(20, 100_000)]))
        assert f"{tmp_path / 'commitlog.db'} failed" in str(failure)
        assert store.commit_sequence == 1
        assert await storage_error_of(store.commit([put(b"k", b"v")])) is failure

    async def after(store: Store) -> None:
        assert await read_row(store, b"confirmed") is not None
        assert await read_row(store, b"000000") is None

    with_store(tmp_path, fail)
    with_store(tmp_path, after)


def test_failed_checkpoint_stops_the_store_and_loses_nothing(tmp_path: Path) -> None:
    keys = [b"%06d" % i for i in range(50)]

    async def fail(store: Store) -> None:
        with limit_file_size(12 << 20):  # enough for the reused WAL, but not for the database
            acknowledged = 0
            while store.failure is None:
                with suppress(StorageError):
                    await store.commit([put(keys[acknowledged], bytes(1 << 20))])
                    acknowledged += 1
        assert acknowledged > 8
        del keys[acknowledged:]
        assert "disk I/O error (SQLITE_IOERR_WRITE)" in str(store.failure)
        assert await storage_error_of(store.commit([put(b"k", b"v")])) is store.failure

    async def after(store: Store) -> None:
        assert store.persisted.commit_sequence >= len(keys)
        found = await store.read(ReadRecords(1, [0] * len(keys), keys))
        assert all(isinstance(row, Record) for row in found.rows)

    with_store(tmp_path, fail, log_bytes_max=1 << 20)
    with_store(tmp_path, after)


def test_an_internal_error_stops_the_store_and_fails_queued_commits(tmp_path: Path) -> None:
    async def fail(store: Store) -> None:
        # two groups, one record
        wrong = MergeRecords(1, [0, 0], [make_record(b"k", b"v", 0, TIME, 7)])
        outcomes = await asyncio.gather(
            store.commit([wrong]), store.commit([put(b"k", b"v")]), return_exceptions=True
        )
        assert store.failure is not None
        assert list(outcomes) == [store.failure, store.failure]
        assert isinstance(store.failure.__cause__, ValueError)

    async def after(store: Store) -> None:
        assert await read_row(store, b"k") is None

    with_store(tmp_path, fail)
    with_store(tmp_path, after)
