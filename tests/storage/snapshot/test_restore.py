"""Tests of restoring a stopped node from a snapshot."""

import asyncio
import errno
import shutil
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import apsw
import pytest
from msgspec import msgpack, structs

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
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.salvage import rebuild
from dynakv.storage.snapshot.restore import restore
from dynakv.storage.snapshot.service import SnapshotService
from dynakv.storage.sqlite import pages, schema
from dynakv.storage.sqlite.directory import lock
from dynakv.storage.sqlite.store import Store
from tests.storage.sqlite.test_schema import set_format
from tests.storage.sqlite.test_store import put
from tests.support.file_damage import flip_bit, live_pages

MEMBERS = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in range(1, 5)]
LAYOUT = first_layout(MEMBERS, [KeyspaceSettings("default", groups=16)])
KEYSPACE = int(LAYOUT.keyspaces[0].keyspace_id)
LOCAL_GROUPS = [g for g, replicas in enumerate(LAYOUT.keyspaces[0].placement) if "n1" in replicas]
FAR_FUTURE_MS = 1 << 42  # later than any wall clock time in this century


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


def create_snapshot(path: Path, node_id: str = "n1", value: bytes = b"old") -> Path:
    """Create a node with one key and some metadata, and return the path of its snapshot."""

    async def scenario(store: Store) -> None:
        kept: dict[str, bytes | None] = {
            metadata.group_key(metadata.MERKLE_CHECKPOINT, KEYSPACE, 0): msgpack.encode((b"", 0)),
            metadata.group_key(metadata.GC_STATE, KEYSPACE, 0): msgpack.encode((3, 2, 1)),
            metadata.peer_key(metadata.PEER, "n2"): msgpack.encode((1, 2, 0)),
        }
        await store.commit([put(b"k", value), PutMetadata(kept), RaiseClockBound(1_000)])
        snapshots = SnapshotService(store)
        snapshots.begin("s")
        await snapshots.wait()

    with_store(path, scenario, node_id)
    return path / "snapshots" / "s.db"


async def _no_op(store: Store) -> None:
    pass


def test_a_restored_node_has_the_rows_of_the_snapshot_and_all_groups_are_recovering(
    tmp_path: Path,
) -> None:
    source = create_snapshot(tmp_path / "d")

    async def later(store: Store) -> None:
        await store.commit([put(b"k", b"new", time=1 << 59), put(b"more", b"v")])

    old_store = with_store(tmp_path / "d", later)
    result = restore(tmp_path / "d", source)
    assert (result.node_id, result.rows, result.recovering_groups) == ("n1", 1, len(LOCAL_GROUPS))
    assert 0 < len(LOCAL_GROUPS) < 16

    async def check(store: Store) -> None:
        found = (await store.read(ReadRecords(1, [0, 0], [b"k", b"more"]))).rows
        assert [r and r.value for r in found] == [b"old", None]

    store = with_store(tmp_path / "d", check)
    marked = [
        (k, g) for k, g, _ in metadata.group_entries(store.persisted.metadata, metadata.RECOVERING)
    ]
    assert sorted(marked) == [(KEYSPACE, group) for group in LOCAL_GROUPS]
    assert store.persisted.incarnation == result.incarnation
    assert store.persisted.incarnation != old_store.persisted.incarnation
    assert store.persisted.starts > old_store.persisted.starts
    assert not store.persisted.empty


def test_merkle_checkpoints_and_peer_entries_are_deleted_but_gc_state_is_kept(
    tmp_path: Path,
) -> None:
    source = create_snapshot(tmp_path / "d")
    restore(tmp_path / "d", source)
    kinds = {n.split("/")[0] for n in with_store(tmp_path / "d", _no_op).persisted.metadata}
    assert kinds == {metadata.GC_STATE, metadata.RECOVERING, metadata.RESTORED}


@pytest.mark.parametrize("flushed", [True, False])
def test_the_hlc_upper_bound_of_the_old_directory_is_kept(tmp_path: Path, flushed: bool) -> None:
    source = create_snapshot(tmp_path / "d")
    if flushed:

        async def raise_bound(store: Store) -> None:
            await store.commit([RaiseClockBound(FAR_FUTURE_MS)])

        with_store(tmp_path / "d", raise_bound)
    else:  # the node was killed, so the upper bound is only in the commit log

        async def killed() -> None:
            store = await Store.open(tmp_path / "d", "n1", encode(LAYOUT))
            await store.commit([RaiseClockBound(FAR_FUTURE_MS)])
            store.fail(OSError("killed"))
            await store.close()

        asyncio.run(killed())
    restore(tmp_path / "d", source)
    assert with_store(tmp_path / "d", _no_op).persisted.hlc_upper_bound_ms == FAR_FUTURE_MS


def test_the_hlc_upper_bound_is_the_wall_clock_if_there_is_no_old_database(tmp_path: Path) -> None:
    source = create_snapshot(tmp_path / "d")
    restore(tmp_path / "elsewhere", source)
    store = with_store(tmp_path / "elsewhere", _no_op)
    assert store.persisted.hlc_upper_bound_ms > 1_700_000_000_000


def test_the_old_database_is_kept_with_its_log_unless_discarded(tmp_path: Path) -> None:
    source = create_snapshot(tmp_path / "d")

    async def killed() -> None:
        store = await Store.open(tmp_path / "d", "n1", encode(LAYOUT))
        await store.commit([put(b"only in the log", b"v")])
        store.fail(OSError("killed"))
        await store.close()

    asyncio.run(killed())
    kept = restore(tmp_path / "d", source).old_database
    assert kept is not None
    assert kept.parent == tmp_path / "d"

    async def check(store: Store) -> None:
        (row,) = (await store.read(ReadRecords(1, [0], [b"only in the log"]))).rows
        assert row is not None

    with_store(kept, check)
    assert restore(tmp_path / "d", source, discard=True).old_database is None
    assert [p.name for p in (tmp_path / "d").glob("dynakv.db.replaced-*")] == [kept.name]


def test_a_directory_with_snapshots_but_no_database_requires_a_restore(tmp_path: Path) -> None:
    source = create_snapshot(tmp_path / "d")
    for name in ("dynakv.db", "commitlog.db"):
        (tmp_path / "d" / name).unlink()
    with pytest.raises(StorageError, match="Restore a snapshot with `dynakv restore`"):
        with_store(tmp_path / "d", _no_op)
    restore(tmp_path / "d", source)
    with_store(tmp_path / "d", _no_op)


def test_a_node_does_not_start_after_an_interrupted_restore(tmp_path: Path) -> None:
    source = create_snapshot(tmp_path / "d")
    kept = restore(tmp_path / "d", source).old_database
    assert kept is not None
    (tmp_path / "d" / "dynakv.db").unlink()
    with pytest.raises(StorageError, match="because a restore was interrupted"):
        with_store(tmp_path / "d", _no_op)
    restore(tmp_path / "d", source)
    with_store(tmp_path / "d", _no_op)


def test_a_restore_that_is_killed_at_any_rename_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, other = create_snapshot(tmp_path / "d"), create_snapshot(tmp_path / "d2", "n2")
    layout = later_layout(5, "x")
    crashed = tmp_path / "crashed"

    async def under_load(store: Store) -> None:
        await store.commit(
            [PutMetadata({metadata.LAYOUT: encode(layout)}), RaiseClockBound(FAR_FUTURE_MS)]
        )
        shutil.copytree(tmp_path / "d", crashed)

    with_store(tmp_path / "d", under_load)
    files = {path.name for path in crashed.iterdir() if path.is_file()} - {"lock"}
    assert len(files) == 6, files  # two databases, each with its -wal and -shm files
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
            with pytest.raises(StorageError, match="because a restore was interrupted"):
                with_store(directory, _no_op)
        with pytest.raises(UsageError, match="belongs to node 'n2', but data directory"):
            restore(directory, other)
        restore(directory, source)
        store = with_store(directory, _no_op)
        assert decode(store.persisted.layout) == layout
        assert store.persisted.hlc_upper_bound_ms >= FAR_FUTURE_MS
        assert not [*directory.glob("dynakv.db.unfinished*")]


def test_an_incomplete_copy_is_deleted_on_failure_or_at_the_next_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = create_snapshot(tmp_path / "d")
    half = tmp_path / "d" / "dynakv.db.unfinished"

    def full(*_: object) -> None:
        assert half.exists()
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(rebuild, "copy_records", full)
        with pytest.raises(StorageError, match=r"restore failed: .*No space left"):
            restore(tmp_path / "d", source)
    assert not half.exists()
    half.write_bytes(b"half")  # left behind by a restore that was killed
    with_store(tmp_path / "d", _no_op)
    assert not half.exists()


def test_a_corrupt_database_can_be_replaced(tmp_path: Path) -> None:
    source = create_snapshot(tmp_path / "d")
    (tmp_path / "d" / "dynakv.db").write_bytes(b"nothing of ours")
    restore(tmp_path / "d", source)
    with_store(tmp_path / "d", _no_op)


def test_a_directory_in_use_is_rejected(tmp_path: Path) -> None:
    source = create_snapshot(tmp_path / "d")
    directory = lock(tmp_path / "d", create=False)
    try:
        with pytest.raises(StorageError, match="is in use by process"):
            restore(tmp_path / "d", source)
    finally:
        directory.release()


def test_a_snapshot_of_another_node_is_rejected(tmp_path: Path) -> None:
    source = create_snapshot(tmp_path / "d2", "n2")
    create_snapshot(tmp_path / "d")
    before = sorted(p.name for p in (tmp_path / "d").iterdir())
    with pytest.raises(UsageError, match="belongs to node 'n2', but data directory"):
        restore(tmp_path / "d", source)
    assert sorted(p.name for p in (tmp_path / "d").iterdir()) == before


def test_a_snapshot_of_a_newer_format_is_rejected(tmp_path: Path) -> None:
    source = create_snapshot(tmp_path / "d")
    connection = pages.connect(source, "create", PUBLIC_KEY)
    connection.execute("PRAGMA user_version = 99")
    connection.close()
    with pytest.raises(UsageError, match="has format 99, and this release of DynaKV reads at most"):
        restore(tmp_path / "d", source)


def test_a_snapshot_of_an_older_format_is_rejected(tmp_path: Path) -> None:
    source = create_snapshot(tmp_path / "d")
    set_format(source, 4)
    with pytest.raises(UsageError, match="has format 4, and this release"):
        restore(tmp_path / "new", source)


def test_a_restore_leaves_out_a_damaged_record_and_reports_its_group(tmp_path: Path) -> None:
    source = create_snapshot(tmp_path / "d", value=b"large" * 20_000)
    connection = pages.connect(source, "write", PUBLIC_KEY)
    connection.execute("UPDATE records SET keyspace = ?", (schema.signed(KEYSPACE),))
    connection.close()
    result = restore(tmp_path / "intact", source)
    assert (result.rows, result.damaged_groups) == (1, 0)
    page = next(page for page in live_pages(source) if page.kind == "overflow")
    flip_bit(source, page.offset + 100)
    result = restore(tmp_path / "d", source)
    assert (result.rows, result.damaged_groups) == (0, 1)


def test_a_file_that_is_not_a_snapshot_is_rejected_with_the_reason(tmp_path: Path) -> None:
    source = create_snapshot(tmp_path / "d")
    with pytest.raises(UsageError, match="does not exist or is not a file"):
        restore(tmp_path / "d", tmp_path)
    (tmp_path / "text").write_text("text")
    with pytest.raises(UsageError, match="is corrupt or is not a DynaKV database"):
        restore(tmp_path / "d", tmp_path / "text")
    (tmp_path / "d" / "snapshots" / "s.db-wal").write_bytes(b"")
    with pytest.raises(UsageError, match=r"is not a snapshot: the file s\.db-wal next to it"):
        restore(tmp_path / "d", source)


def test_a_copy_of_the_database_of_a_running_node_is_rejected(tmp_path: Path) -> None:
    create_snapshot(tmp_path / "d")

    async def scenario(store: Store) -> None:
        await store.commit([MergeRecords(1, [], [])])
        content = (tmp_path / "d" / "dynakv.db").read_bytes()
        (tmp_path / "copy.db").write_bytes(content)

    with_store(tmp_path / "d", scenario)
    with pytest.raises(UsageError, match="is not a snapshot but a copy of a running node's"):
        restore(tmp_path / "d", tmp_path / "copy.db")


def later_layout(epoch: int, name: str) -> Layout:
    """Return a layout with the same members and one additional keyspace."""
    created = CreateKeyspace(KeyspaceSettings(name, groups=4))
    return structs.replace(apply_keyspace_change(LAYOUT, created, KeyspaceId(77)), epoch=epoch)


@pytest.mark.parametrize("location", ["database", "write-ahead log", "commit log"])
def test_the_newer_layout_is_kept_and_all_its_groups_are_recovering(
    tmp_path: Path, location: str
) -> None:
    source = create_snapshot(tmp_path / "d")
    layout = later_layout(5, "x")

    async def apply_layout() -> None:
        store = await Store.open(tmp_path / "d", "n1", encode(LAYOUT))
        await store.commit([PutMetadata({metadata.LAYOUT: encode(layout)})])
        if location == "write-ahead log":
            await store.flush()
        if location != "database":
            store.fail(OSError("killed"))
        await store.close()

    asyncio.run(apply_layout())
    restore(tmp_path / "d", source)
    store = with_store(tmp_path / "d", _no_op)
    assert decode(store.persisted.layout) == layout
    marked = {
        k for k, _, _ in metadata.group_entries(store.persisted.metadata, metadata.RECOVERING)
    }
    assert marked == {int(keyspace.keyspace_id) for keyspace in layout.keyspaces}


def test_groups_that_the_node_left_since_the_snapshot_are_marked_for_handoff(
    tmp_path: Path,
) -> None:
    gone = LOCAL_GROUPS[0]

    async def write_row(store: Store) -> None:
        await store.commit([MergeRecords(KEYSPACE, [gone], put(b"k", b"v").records)])

    with_store(tmp_path / "d", write_row)
    source = create_snapshot(tmp_path / "d")
    (keyspace,) = LAYOUT.keyspaces
    placement = list(keyspace.placement)
    placement[gone] = tuple(NodeId(f"n{i}") for i in (2, 3, 4))
    moved = structs.replace(keyspace, placement=tuple(placement))
    layout = structs.replace(LAYOUT, epoch=5, keyspaces=(moved,))

    async def apply_layout(store: Store) -> None:
        await store.commit([PutMetadata({metadata.LAYOUT: encode(layout)})])

    with_store(tmp_path / "d", apply_layout)
    restore(tmp_path / "d", source)
    entries = with_store(tmp_path / "d", _no_op).persisted.metadata
    # The node may have been recovering at the snapshot, so its rows support no GC watermark.
    assert list(metadata.group_entries(entries, metadata.FORMER_GROUP)) == [
        (KEYSPACE, gone, metadata.WAS_RECOVERING)
    ]
    assert gone not in {g for _, g, _ in metadata.group_entries(entries, metadata.RECOVERING)}


def test_a_restore_into_a_new_directory_uses_the_layout_of_the_snapshot(tmp_path: Path) -> None:
    layout = later_layout(3, "x")

    async def scenario(store: Store) -> None:
        await store.commit([PutMetadata({metadata.LAYOUT: encode(layout)})])
        snapshots = SnapshotService(store)
        snapshots.begin("s")
        await snapshots.wait()

    with_store(tmp_path / "d", scenario)
    restore(tmp_path / "new", tmp_path / "d" / "snapshots" / "s.db")
    store = with_store(tmp_path / "new", _no_op)
    assert decode(store.persisted.layout) == layout
    assert store.persisted.metadata[metadata.RESTORED]
    groups = {
        (k, g) for k, g, _ in metadata.group_entries(store.persisted.metadata, metadata.RECOVERING)
    }
    assert {g for k, g in groups if k == 77} <= set(range(4))
    assert {k for k, _ in groups} == {KEYSPACE, 77}


def test_the_old_database_stays_if_the_copy_cannot_be_made_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The copy could lack the metadata entries that mark its groups as recovering."""
    source = create_snapshot(tmp_path / "d")

    def fails(*_: object) -> None:
        raise apsw.IOError("disk I/O error")

    with monkeypatch.context() as patched:
        patched.setattr(schema, "checkpoint", fails)
        with pytest.raises(StorageError, match="restore failed: disk I/O error"):
            restore(tmp_path / "d", source)
    assert not [*tmp_path.glob("d/*replaced*")]
    entries = with_store(tmp_path / "d", _no_op).persisted.metadata
    assert not [*metadata.group_entries(entries, metadata.RECOVERING)]
