"""Tests of creating, listing and deleting snapshots while a store accepts writes."""

import asyncio
import threading
from pathlib import Path

import pytest

from dynakv import limits
from dynakv.core.store.operations import PutMetadata
from dynakv.errors import RefusedError, StorageError, UsageError
from dynakv.node.status import SnapshotState, SnapshotStatus
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.snapshot import reader
from dynakv.storage.snapshot.service import SnapshotService
from dynakv.storage.snapshot.writer import SnapshotOptions, SnapshotWriter
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.store import Store
from tests.storage.sqlite.test_store import put, puts, with_store


async def wait_for_snapshot(snapshots: SnapshotService) -> SnapshotStatus:
    """Wait for the running snapshot to end, and return its status."""
    await snapshots.wait()
    return (await snapshots.list_snapshots())[-1]


def verify_snapshot(path: Path) -> int:
    """Verify a snapshot and return its number of records."""
    connection = reader.open_snapshot(path, PUBLIC_KEY)
    try:
        return reader.verify(connection, path)
    finally:
        connection.close()


class Mount(type(Path())):  # type: ignore[misc]
    """A path on a simulated network mount.

    Every access blocks while `responsive` is not set, and the event loop must never access it.
    """

    responsive = threading.Event()

    def __fspath__(self) -> str:
        assert threading.current_thread() is not threading.main_thread(), f"the loop touches {self}"
        self.responsive.wait(30)
        return str(self)


def read_contents(path: Path) -> tuple[list[bytes], int, dict[str, bytes]]:
    """Return the keys, the commit sequence number and the metadata of a snapshot."""
    connection = pages.connect(path, "immutable", PUBLIC_KEY)
    try:
        keys = [key for (key,) in connection.execute("SELECT key FROM records ORDER BY key")]
        sequence = connection.execute("SELECT commit_sequence FROM node_state").get
        return keys, sequence, dict(connection.execute("SELECT key, value FROM metadata"))
    finally:
        connection.close()


def test_a_snapshot_contains_all_earlier_commits_and_no_partial_transaction(
    tmp_path: Path,
) -> None:
    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store)
        await store.commit([puts(500, 2_000), PutMetadata({"recovering/1/0": b"entry"})])
        started = snapshots.begin("one")
        assert started.state is SnapshotState.RUNNING
        later = 0
        while snapshots.running() is not None:
            # The snapshot must contain either both keys of a transaction or neither.
            first, second = put(b"x%06d" % later, b"v"), put(b"y%06d" % later, b"v")
            await store.commit([first, second])
            later += 1
        done = await wait_for_snapshot(snapshots)
        assert (done.name, done.state, done.error) == ("one", SnapshotState.COMPLETE, "")
        path = tmp_path / "snapshots" / "one.db"
        assert str(path) == done.path
        keys, sequence, metadata = read_contents(path)
        extra = len(keys) - 500  # keys committed before the read transaction started
        assert extra % 2 == 0
        assert 0 <= extra <= 2 * later
        assert {b"%06d" % i for i in range(500)} <= set(keys)
        assert sequence == done.commit_sequence == 1 + extra // 2
        assert metadata == {"recovering/1/0": b"entry"}
        assert done.bytes_done == path.stat().st_size
        assert verify_snapshot(path) == len(keys)

    with_store(tmp_path, scenario)


def test_only_one_snapshot_runs_at_a_time_and_names_are_unique(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store)
        await store.commit([puts(10, 10)])
        snapshots.begin("a")
        with pytest.raises(RefusedError, match="snapshot 'a' is still in progress"):
            snapshots.begin("b")
        await wait_for_snapshot(snapshots)
        with pytest.raises(UsageError, match="snapshot 'a' already exists"):
            snapshots.begin("a")
        generated_name = snapshots.begin("").name
        await wait_for_snapshot(snapshots)
        assert [s.name for s in await snapshots.list_snapshots()] == ["a", generated_name]

    with_store(tmp_path, scenario)


@pytest.mark.parametrize("name", ["../a", ".a", "a/b", "a b", "x" * 65, "ü"])
def test_an_invalid_name_is_rejected(tmp_path: Path, name: str) -> None:
    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store)
        with pytest.raises(UsageError, match="must be 1 to 64 letters, digits"):
            snapshots.begin(name)
        with pytest.raises(UsageError, match="must be 1 to 64 letters, digits"):
            await snapshots.delete(name)

    with_store(tmp_path, scenario)


def test_a_running_snapshot_is_announced_to_the_writer_as_a_long_read(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store)
        await store.commit([puts(10, 10)])
        snapshots.begin("a")
        assert store._writer.long_read_running
        await wait_for_snapshot(snapshots)
        assert not store._writer.long_read_running

    with_store(tmp_path, scenario)


def test_an_unfinished_file_is_not_listed_and_is_deleted_by_the_next_snapshot(
    tmp_path: Path,
) -> None:
    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store)
        directory = tmp_path / "snapshots"
        directory.mkdir()
        (directory / "old.db.unfinished").write_bytes(b"half")
        assert await snapshots.list_snapshots() == []
        snapshots.begin("new")
        await wait_for_snapshot(snapshots)
        assert [path.name for path in directory.iterdir()] == ["new.db"]

    with_store(tmp_path, scenario)


def test_stopping_the_service_leaves_no_unfinished_file(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store)
        for i in range(10):
            await store.commit([puts(500, 4_000, time=(1 << 58) + i)])
        snapshots.begin("a")
        await snapshots.stop()

    with_store(tmp_path, scenario)
    assert [path.suffix for path in (tmp_path / "snapshots").iterdir()] in ([], [".db"])


def test_a_snapshot_can_be_deleted_once(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store)
        snapshots.begin("a")
        await wait_for_snapshot(snapshots)
        await snapshots.delete("a")
        assert await snapshots.list_snapshots() == []
        with pytest.raises(UsageError, match="snapshot 'a' does not exist in"):
            await snapshots.delete("a")

    with_store(tmp_path, scenario)


def test_a_corrupt_snapshot_is_listed_as_failed(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store)
        snapshots.begin("a")
        await wait_for_snapshot(snapshots)
        (tmp_path / "snapshots" / "a.db").write_bytes(b"nothing")
        (found,) = await snapshots.list_snapshots()
        assert found.state is SnapshotState.FAILED
        assert "is corrupt" in found.error

    with_store(tmp_path, scenario)


def test_a_snapshot_is_refused_without_enough_free_space(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store, options=SnapshotOptions(reserve=lambda whole: whole))
        with pytest.raises(RefusedError, match="not enough free space for a snapshot in"):
            snapshots.begin("a")

    with_store(tmp_path, scenario)


def test_a_hanging_directory_blocks_no_commits_and_its_errors_are_reported_later(
    tmp_path: Path,
) -> None:
    async def scenario(store: Store) -> None:
        Mount.responsive.set()
        directory = Mount(tmp_path / "mount")
        snapshots = SnapshotService(store, directory)
        snapshots.begin("a")
        await wait_for_snapshot(snapshots)
        Mount.responsive.clear()
        # the duplicate is not detected yet
        assert snapshots.begin("a").state is SnapshotState.RUNNING
        listings = [asyncio.ensure_future(snapshots.list_snapshots()) for _ in range(4)]
        await asyncio.sleep(0)
        with pytest.raises(StorageError, match="is not responding: 4 earlier requests"):
            await snapshots.delete("a")
        await store.commit([put(b"k", b"v")])
        assert not any(listing.done() for listing in listings)
        Mount.responsive.set()
        await asyncio.gather(*listings)
        assert (await wait_for_snapshot(snapshots)).error == "snapshot 'a' already exists"

    with_store(tmp_path / "d", scenario)


def test_the_service_stops_even_if_the_directory_hangs(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        Mount.responsive.clear()
        snapshots = SnapshotService(store, Mount(tmp_path), SnapshotOptions(stop_timeout_ms=20))
        snapshots.begin("a")
        await snapshots.stop()
        assert not Mount.responsive.is_set()

    with_store(tmp_path / "d", scenario)
    Mount.responsive.set()


def test_the_wal_limit_of_snapshots_exceeds_the_normal_wal_limit() -> None:
    assert limits.defaults.SNAPSHOT_WAL_BYTES_MAX > limits.storage.WAL_BYTES_MAX


def test_a_complete_snapshot_is_kept_even_if_its_name_contains_unfinished(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store)
        for name in ("a.unfinished", "b.db.unfinished", "c"):
            snapshots.begin(name)
            await wait_for_snapshot(snapshots)
        (tmp_path / "snapshots" / "d.db.unfinished-wal").write_bytes(b"")
        snapshots.begin("d")
        await wait_for_snapshot(snapshots)
        assert [s.name for s in await snapshots.list_snapshots()] == [
            "a.unfinished", "b.db.unfinished", "c", "d",
        ]  # fmt: skip

    with_store(tmp_path, scenario)
    assert not [*tmp_path.glob("snapshots/*-wal")]


def test_a_snapshot_is_listed_once_while_its_writer_finishes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    renamed, listed, run = threading.Event(), threading.Event(), SnapshotWriter.run

    def run_and_wait(writer: SnapshotWriter) -> int:
        size = run(writer)
        renamed.set()
        listed.wait(30)
        return size

    monkeypatch.setattr(SnapshotWriter, "run", run_and_wait)

    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store)
        snapshots.begin("a")
        await asyncio.to_thread(renamed.wait, 30)
        states = [snapshot.state for snapshot in await snapshots.list_snapshots()]
        listed.set()
        await snapshots.wait()
        assert states == [SnapshotState.RUNNING]

    with_store(tmp_path, scenario)
