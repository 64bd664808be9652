"""Restoring a node: it comes back as one that has forgotten, and nothing old is lost."""

import asyncio
import errno
import shutil
import sqlite3
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest
from msgspec import structs

from dynakv.core.store import metadata
from dynakv.core.store.operations import MergeRecords, PutMetadata, RaiseClockBound, ReadRecords
from dynakv.core.topology.keyspace_changes import CreateKeyspace, apply_keyspace_change
from dynakv.core.topology.layout import (
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Member,
    NodeId,
    decode,
    encode,
    first_layout,
)
from dynakv.errors import StorageError, UsageError
from dynakv.storage import schema
from dynakv.storage.directory import lock
from dynakv.storage.snapshot.restore import restore
from dynakv.storage.snapshot.service import SnapshotService
from dynakv.storage.store import Store
from tests.storage.test_schema import set_format
from tests.storage.test_store import put

MEMBERS = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in range(1, 5)]
LAYOUT = first_layout(MEMBERS, [KeyspaceSettings("default", groups=16)])
KEYSPACE = int(LAYOUT.keyspaces[0].keyspace_id)
HELD = [g for g, replicas in enumerate(LAYOUT.keyspaces[0].placement) if "n1" in replicas]
FAR_MS = 1 << 42  # beyond any wall clock of this century


def with_store(
    path: Path, scenario: Callable[[Store], Awaitable[None]], node_id: str = "n1"
) -> Store:
    async def run() -> Store:
        store = await Store.open(path, node_id, encode(LAYOUT))
        try:
            await scenario(store)
        finally:
            await store.close()
        return store

    return asyncio.run(run())


def snapshot_of(path: Path, node_id: str = "n1", value: bytes = b"old") -> Path:
    """Make a node with one key and facts, and return its snapshot."""

    async def scenario(store: Store) -> None:
        kept: dict[str, bytes | None] = {
            metadata.group_key(metadata.MERKLE_CHECKPOINT, KEYSPACE, 0): b"leaves",
            metadata.group_key(metadata.GC_STATE, KEYSPACE, 0): b"cut",
            metadata.peer_key(metadata.PEER, "n2"): b"sequence",
        }
        await store.commit([put(b"k", value), PutMetadata(kept), RaiseClockBound(1_000)])
        snapshots = SnapshotService(store)
        snapshots.begin("s")
        await snapshots.wait()

    with_store(path, scenario, node_id)
    return path / "snapshots" / "s.db"


async def _nothing(store: Store) -> None:
    pass


def test_a_restored_node_has_the_rows_of_the_snapshot_and_all_its_groups_recover(
    tmp_path: Path,
) -> None:
    source = snapshot_of(tmp_path / "d")

    async def later(store: Store) -> None:
        await store.commit([put(b"k", b"new", time=1 << 59), put(b"more", b"v")])

    former = with_store(tmp_path / "d", later)
    done = restore(tmp_path / "d", source)
    assert (done.node_id, done.rows, done.recovering_groups) == ("n1", 1, len(HELD))
    assert 0 < len(HELD) < 16

    async def look(store: Store) -> None:
        found = (await store.read(ReadRecords(1, [0, 0], [b"k", b"more"]))).rows
        assert [r and r.value for r in found] == [b"old", None]  # type: ignore[union-attr]

    store = with_store(tmp_path / "d", look)
    marked = [
        (k, g) for k, g, _ in metadata.group_entries(store.persisted.metadata, metadata.RECOVERING)
    ]
    assert sorted(marked) == [(KEYSPACE, group) for group in HELD]
    assert store.persisted.incarnation == done.incarnation
    assert store.persisted.incarnation != former.persisted.incarnation
    assert store.persisted.starts > former.persisted.starts
    assert not store.persisted.empty


def test_what_the_snapshot_says_of_trees_and_peers_is_dropped_and_cuts_stay(
    tmp_path: Path,
) -> None:
    source = snapshot_of(tmp_path / "d")
    restore(tmp_path / "d", source)
    kinds = {n.split("/")[0] for n in with_store(tmp_path / "d", _nothing).persisted.metadata}
    assert kinds == {metadata.GC_STATE, metadata.RECOVERING, metadata.RESTORED}


@pytest.mark.parametrize("settled", [True, False])
def test_the_clock_goes_on_above_snapshot_old_directory_and_wall_clock(
    tmp_path: Path, settled: bool
) -> None:
    source = snapshot_of(tmp_path / "d")
    if settled:

        async def raised(store: Store) -> None:
            await store.commit([RaiseClockBound(FAR_MS)])

        with_store(tmp_path / "d", raised)
    else:  # the ceiling lies in the batch log only: the node was killed

        async def killed() -> None:
            store = await Store.open(tmp_path / "d", "n1", encode(LAYOUT))
            await store.commit([RaiseClockBound(FAR_MS)])
            store.fail(OSError("killed"))
            await store.close()

        asyncio.run(killed())
    restore(tmp_path / "d", source)
    assert with_store(tmp_path / "d", _nothing).persisted.hlc_upper_bound_ms == FAR_MS


def test_the_clock_is_above_the_wall_clock_where_nothing_old_can_be_read(tmp_path: Path) -> None:
    source = snapshot_of(tmp_path / "d")
    restore(tmp_path / "elsewhere", source)
    store = with_store(tmp_path / "elsewhere", _nothing)
    assert store.persisted.hlc_upper_bound_ms > 1_700_000_000_000


def test_the_old_database_is_kept_with_its_log_unless_it_is_to_go(tmp_path: Path) -> None:
    source = snapshot_of(tmp_path / "d")

    async def killed() -> None:
        store = await Store.open(tmp_path / "d", "n1", encode(LAYOUT))
        await store.commit([put(b"only in the log", b"v")])
        store.fail(OSError("killed"))
        await store.close()

    asyncio.run(killed())
    kept = restore(tmp_path / "d", source).old_database
    assert kept is not None
    assert kept.parent == tmp_path / "d"

    async def look(store: Store) -> None:
        (row,) = (await store.read(ReadRecords(1, [0], [b"only in the log"]))).rows
        assert row is not None

    with_store(kept, look)
    assert restore(tmp_path / "d", source, discard=True).old_database is None
    assert [p.name for p in (tmp_path / "d").glob("dynakv.db.replaced-*")] == [kept.name]


def test_a_directory_that_lost_its_database_starts_only_after_a_restore(tmp_path: Path) -> None:
    source = snapshot_of(tmp_path / "d")
    (tmp_path / "d" / "dynakv.db").unlink()
    with pytest.raises(StorageError, match="put one of them in place with `dynakv restore`"):
        with_store(tmp_path / "d", _nothing)
    restore(tmp_path / "d", source)
    with_store(tmp_path / "d", _nothing)


def test_no_node_starts_on_a_directory_whose_restore_was_interrupted(tmp_path: Path) -> None:
    source = snapshot_of(tmp_path / "d")
    kept = restore(tmp_path / "d", source).old_database
    assert kept is not None
    (tmp_path / "d" / "dynakv.db").unlink()
    with pytest.raises(StorageError, match="a restore was interrupted; repeat it"):
        with_store(tmp_path / "d", _nothing)
    restore(tmp_path / "d", source)
    with_store(tmp_path / "d", _nothing)


def test_a_restore_that_is_killed_leaves_everything_or_what_no_node_starts_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, other = snapshot_of(tmp_path / "d"), snapshot_of(tmp_path / "d2", "n2")
    layout = later_layout(5, "x")
    crashed = tmp_path / "crashed"

    async def under_load(store: Store) -> None:
        await store.commit(
            [PutMetadata({metadata.LAYOUT: encode(layout)}), RaiseClockBound(FAR_MS)]
        )
        shutil.copytree(tmp_path / "d", crashed)

    with_store(tmp_path / "d", under_load)
    files = {path.name for path in crashed.iterdir() if path.is_file()} - {"lock"}
    assert len(files) == 4, files  # the database, SQLite's two files, a segment of the log
    rename = Path.rename

    for renames in range(len(files) + 1):
        directory = tmp_path / f"killed-{renames}"
        shutil.copytree(crashed, directory)
        left = iter(range(renames))

        def killed(path: Path, to: Path, left: Iterator[int] = left) -> Path:
            if next(left, None) is None:
                raise KeyboardInterrupt
            return rename(path, to)

        with monkeypatch.context() as patched:
            patched.setattr(Path, "rename", killed)
            with pytest.raises(KeyboardInterrupt):
                restore(directory, source)
        if renames:
            with pytest.raises(StorageError, match="a restore was interrupted; repeat it"):
                with_store(directory, _nothing)
        with pytest.raises(UsageError, match="is of node 'n2', data directory"):
            restore(directory, other)
        restore(directory, source)
        store = with_store(directory, _nothing)
        assert decode(store.persisted.layout) == layout
        assert store.persisted.hlc_upper_bound_ms >= FAR_MS
        assert not [*directory.glob("dynakv.db.unfinished*")]


def test_a_copy_that_is_not_complete_goes_at_once_or_with_the_next_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = snapshot_of(tmp_path / "d")
    half = tmp_path / "d" / "dynakv.db.unfinished"

    def full(_: Path, to: Path) -> None:
        to.write_bytes(b"half")
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(shutil, "copyfile", full)
        with pytest.raises(StorageError, match=r"restore failed: .*No space left"):
            restore(tmp_path / "d", source)
    assert not half.exists()
    half.write_bytes(b"half")  # it was killed
    with_store(tmp_path / "d", _nothing)
    assert not half.exists()


def test_a_damaged_database_can_be_replaced(tmp_path: Path) -> None:
    source = snapshot_of(tmp_path / "d")
    (tmp_path / "d" / "dynakv.db").write_bytes(b"nothing of ours")
    restore(tmp_path / "d", source)
    with_store(tmp_path / "d", _nothing)


def test_a_directory_in_use_is_refused(tmp_path: Path) -> None:
    source = snapshot_of(tmp_path / "d")
    held = lock(tmp_path / "d", create=False)
    try:
        with pytest.raises(StorageError, match="is in use by process"):
            restore(tmp_path / "d", source)
    finally:
        held.release()


def test_a_snapshot_of_another_node_is_refused(tmp_path: Path) -> None:
    source = snapshot_of(tmp_path / "d2", "n2")
    snapshot_of(tmp_path / "d")
    before = sorted(p.name for p in (tmp_path / "d").iterdir())
    with pytest.raises(UsageError, match="is of node 'n2', data directory"):
        restore(tmp_path / "d", source)
    assert sorted(p.name for p in (tmp_path / "d").iterdir()) == before


def test_a_snapshot_of_a_newer_format_is_refused(tmp_path: Path) -> None:
    source = snapshot_of(tmp_path / "d")
    connection = sqlite3.connect(source)
    connection.execute("PRAGMA user_version = 99")
    connection.close()
    with pytest.raises(UsageError, match="has format 99, and this version of DynaKV reads up to"):
        restore(tmp_path / "d", source)


def test_a_snapshot_of_an_older_format_is_rejected(tmp_path: Path) -> None:
    source = snapshot_of(tmp_path / "d")
    set_format(source, 4)
    with pytest.raises(UsageError, match="has format 4, which an earlier"):
        restore(tmp_path / "new", source)


def test_a_restore_says_how_many_records_are_damaged(tmp_path: Path) -> None:
    source = snapshot_of(tmp_path / "d", value=b"large" * 20_000)  # most pages hold nothing else
    assert restore(tmp_path / "whole", source).corrupt_rows == 0
    content = source.read_bytes()
    half = content.index(b"large", len(content) // 2)
    source.write_bytes(content[:half] + b"wrong" + content[half + 5 :])
    assert restore(tmp_path / "d", source).corrupt_rows == 1


def test_what_is_no_snapshot_is_refused_in_words(tmp_path: Path) -> None:
    source = snapshot_of(tmp_path / "d")
    with pytest.raises(UsageError, match="does not exist, or is no file"):
        restore(tmp_path / "d", tmp_path)
    (tmp_path / "text").write_text("text")
    with pytest.raises(UsageError, match="is damaged: its first 100 bytes"):
        restore(tmp_path / "d", tmp_path / "text")
    (tmp_path / "d" / "snapshots" / "s.db-wal").write_bytes(b"")
    with pytest.raises(UsageError, match=r"is no snapshot: s\.db-wal beside it"):
        restore(tmp_path / "d", source)


def test_a_running_nodes_database_is_no_snapshot(tmp_path: Path) -> None:
    snapshot_of(tmp_path / "d")

    async def scenario(store: Store) -> None:
        await store.commit([MergeRecords(1, [], [])])
        content = (tmp_path / "d" / "dynakv.db").read_bytes()
        (tmp_path / "copy.db").write_bytes(content)

    with_store(tmp_path / "d", scenario)
    with pytest.raises(UsageError, match="is no snapshot but a running node's database"):
        restore(tmp_path / "d", tmp_path / "copy.db")


def later_layout(epoch: int, name: str) -> Layout:
    """Return a layout of the same members with one keyspace more."""
    created = CreateKeyspace(KeyspaceSettings(name, groups=4))
    return structs.replace(apply_keyspace_change(LAYOUT, created, KeyspaceId(77)), epoch=epoch)


@pytest.mark.parametrize("where", ["database", "write-ahead log", "batch log"])
def test_the_newer_layout_of_snapshot_and_old_directory_is_kept_and_all_its_groups_recover(
    tmp_path: Path, where: str
) -> None:
    source = snapshot_of(tmp_path / "d")
    layout = later_layout(5, "x")

    async def adopted() -> None:
        store = await Store.open(tmp_path / "d", "n1", encode(LAYOUT))
        await store.commit([PutMetadata({metadata.LAYOUT: encode(layout)})])
        if where == "write-ahead log":
            await store._flush()
        if where != "database":
            store.fail(OSError("killed"))
        await store.close()

    asyncio.run(adopted())
    restore(tmp_path / "d", source)
    store = with_store(tmp_path / "d", _nothing)
    assert decode(store.persisted.layout) == layout
    marked = {
        k for k, _, _ in metadata.group_entries(store.persisted.metadata, metadata.RECOVERING)
    }
    assert marked == {int(keyspace.keyspace_id) for keyspace in layout.keyspaces}


def test_groups_that_the_node_left_since_the_snapshot_are_marked_so_that_their_rows_go(
    tmp_path: Path,
) -> None:
    source = snapshot_of(tmp_path / "d")
    (keyspace,) = LAYOUT.keyspaces
    gone = HELD[0]
    placement = list(keyspace.placement)
    placement[gone] = tuple(NodeId(f"n{i}") for i in (2, 3, 4))
    moved = structs.replace(keyspace, placement=tuple(placement))
    layout = structs.replace(LAYOUT, epoch=5, keyspaces=(moved,))

    async def adopted(store: Store) -> None:
        await store.commit([PutMetadata({metadata.LAYOUT: encode(layout)})])

    with_store(tmp_path / "d", adopted)
    restore(tmp_path / "d", source)
    known = with_store(tmp_path / "d", _nothing).persisted.metadata
    # Perhaps the node was recovering when the snapshot was made: it vouches for none of these rows.
    assert list(metadata.group_entries(known, metadata.FORMER_GROUP)) == [
        (KEYSPACE, gone, metadata.WAS_RECOVERING)
    ]
    assert gone not in {g for _, g, _ in metadata.group_entries(known, metadata.RECOVERING)}


def test_a_snapshot_whose_old_disk_is_lost_brings_its_own_layout(tmp_path: Path) -> None:
    layout = later_layout(3, "x")

    async def scenario(store: Store) -> None:
        await store.commit([PutMetadata({metadata.LAYOUT: encode(layout)})])
        snapshots = SnapshotService(store)
        snapshots.begin("s")
        await snapshots.wait()

    with_store(tmp_path / "d", scenario)
    restore(tmp_path / "new", tmp_path / "d" / "snapshots" / "s.db")
    store = with_store(tmp_path / "new", _nothing)
    assert decode(store.persisted.layout) == layout
    assert store.persisted.metadata[metadata.RESTORED]
    groups = {
        (k, g) for k, g, _ in metadata.group_entries(store.persisted.metadata, metadata.RECOVERING)
    }
    assert {g for k, g in groups if k == 77} <= set(range(4))
    assert {k for k, _ in groups} == {KEYSPACE, 77}


def test_a_copy_that_does_not_reach_the_disk_whole_replaces_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would lack the marks by which the node knows that it has forgotten."""
    source = snapshot_of(tmp_path / "d")

    def fails(*_: object) -> None:
        raise sqlite3.OperationalError("disk I/O error")

    with monkeypatch.context() as patched:
        patched.setattr(schema, "checkpoint", fails)
        with pytest.raises(StorageError, match="restore failed: disk I/O error"):
            restore(tmp_path / "d", source)
    assert not [*tmp_path.glob("d/*replaced*")]
    known = with_store(tmp_path / "d", _nothing).persisted.metadata
    assert not [*metadata.group_entries(known, metadata.RECOVERING)]
