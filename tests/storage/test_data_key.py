"""Tests of encryption at rest in the store, in snapshots and in the offline procedures."""

import asyncio
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.topology.layout import encode
from dynakv.errors import CorruptionError, EncryptionKeyError, StorageError
from dynakv.node.status import SnapshotState
from dynakv.security.encryption import PUBLIC_KEY, EncryptionKey, MasterKeys
from dynakv.storage import data_key, unsafe_recovery
from dynakv.storage.salvage.procedure import salvage
from dynakv.storage.salvage.report import CorruptionReport, NodeIdentity, write_report
from dynakv.storage.snapshot.restore import restore
from dynakv.storage.snapshot.service import SnapshotService
from dynakv.storage.sqlite import directory as directories
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.directory import COMMIT_LOG, DATABASE, Directory
from dynakv.storage.sqlite.encrypt import find_unencrypted_copies
from dynakv.storage.sqlite.store import Store
from tests.storage.sqlite.test_store import put, read_row
from tests.storage.test_unsafe_recovery import DATA, LAYOUT, make_plan
from tests.support.encryption import assert_confidential, read_files
from tests.support.file_damage import flip_bit

KEY, VALUE = b"confidential-key", b"confidential-value"
SECRETS = (KEY, VALUE, b"127.0.0.1:5")  # The address represents the layout.
OLD, NEW = EncryptionKey.generate(), EncryptionKey.generate()
OLD_ONLY, NEW_ONLY, ROTATED = (
    MasterKeys(Path("master.key"), keys) for keys in ([OLD], [NEW], [NEW, OLD])
)


def create_node(path: Path, master_keys: MasterKeys | None) -> Path:
    """Create the directory of a crashed node with one row and the snapshot `snapshots/a.db`."""

    async def run() -> None:
        running = path.with_name("running")
        store = await Store.open(running, "n1", encode(LAYOUT), master_keys=master_keys)
        await store.commit([put(KEY, VALUE, 1 << 62, DATA)])
        snapshots = SnapshotService(store)
        snapshots.begin("a")
        await snapshots.wait()
        assert [s.state for s in await snapshots.list_snapshots()] == [SnapshotState.COMPLETE]
        await store.commit([put(b"only in the commit log", VALUE, keyspace=DATA)])
        shutil.copytree(running, path)
        await store.close()
        shutil.rmtree(running)

    asyncio.run(run())
    return path


def read_value(
    path: Path, master_keys: MasterKeys | None, key: bytes = KEY, **options: Any
) -> bytes | None:
    async def run() -> bytes | None:
        store = await Store.open(path, "n1", encode(LAYOUT), master_keys=master_keys, **options)
        row = await read_row(store, key, DATA)
        await store.close()
        return row.value if isinstance(row, Record) else None

    return asyncio.run(run())


def run_salvage(path: Path, master_keys: MasterKeys | None) -> None:
    salvage(path, f"the row {KEY!r} is corrupt", None, lambda _: None, master_keys)


def assert_rejected(path: Path, master_keys: MasterKeys | None, message: str) -> None:
    """Assert that a start and every offline procedure fail without changing a file."""
    before = read_files(path)
    attempts: list[Callable[[], object]] = [
        lambda: read_value(path, master_keys),
        lambda: run_salvage(path, master_keys),
        lambda: restore(path, path / "snapshots/a.db", master_keys=master_keys),
        lambda: unsafe_recovery.apply_plan(path, make_plan(), master_keys),
    ]
    for attempt in attempts:
        with pytest.raises(EncryptionKeyError, match=message):
            attempt()
        assert read_files(path) == before


@pytest.fixture(scope="module")
def templates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("templates")
    create_node(path / "encrypted", OLD_ONLY)
    create_node(path / "unencrypted", None)
    return path


@pytest.fixture
def node(templates: Path, tmp_path: Path) -> Path:
    return shutil.copytree(templates / "encrypted", tmp_path / "encrypted")


@pytest.fixture
def unencrypted(templates: Path, tmp_path: Path) -> Path:
    return shutil.copytree(templates / "unencrypted", tmp_path / "unencrypted")


def test_no_file_reveals_data_or_keys(node: Path) -> None:
    key = data_key.load_key(node, OLD_ONLY)
    assert key is not None
    assert assert_confidential(node, *SECRETS, key.secret, OLD.secret) == 3
    assert read_value(node, OLD_ONLY, b"only in the commit log") == VALUE
    with closing(pages.connect(node / DATABASE, "read", key)) as connection:
        # SQLite does not encrypt temporary files, so it must keep their content in memory.
        assert "TEMP_STORE=2" in connection.pragma("compile_options")
        assert connection.pragma("temp_store") == 0


def test_a_wrong_or_missing_master_key_changes_nothing(node: Path) -> None:
    (node / directories.LOCK).write_text("1\n")
    assert_rejected(node, None, f"master key {OLD.key_id}, but no master key")
    assert_rejected(node, NEW_ONLY, f"master key {OLD.key_id}, but .* only {NEW.key_id}")
    flip_bit(node / DATABASE, 3)  # The commit log still identifies the key.
    assert_rejected(node, None, "no master key")


def test_lost_key_files_are_not_mistaken_for_corruption(node: Path) -> None:
    for name in data_key.KEY_FILES:
        flip_bit(node / name, 40)
    assert_rejected(node, OLD_ONLY, "is damaged")
    for name in data_key.KEY_FILES:
        (node / name).unlink()
    assert_rejected(node, OLD_ONLY, "data-key is missing")
    assert_rejected(node, None, "no master key|data-key is missing")
    data_key.provide_key(node, OLD_ONLY)
    assert_rejected(node, OLD_ONLY, "contains data key")


def test_files_with_different_keys_are_rejected(node: Path, unencrypted: Path) -> None:
    shutil.copy(unencrypted / DATABASE, node)
    assert_rejected(node, OLD_ONLY, "different data keys")


def test_the_key_files_of_another_data_key_are_never_overwritten(node: Path) -> None:
    before = read_files(node)
    with pytest.raises(EncryptionKeyError, match="contains data key"):
        data_key.store_key(node, EncryptionKey.generate(), NEW_ONLY)
    assert read_files(node) == before


@pytest.mark.parametrize("name", data_key.KEY_FILES)
def test_a_start_repairs_one_damaged_key_file(node: Path, name: str) -> None:
    flip_bit(node / name, 2)
    assert read_value(node, OLD_ONLY) == VALUE
    assert data_key.read_key_id(node / name) == OLD.key_id


def test_snapshots_survive_a_rotation_and_the_loss_of_the_disk(node: Path, tmp_path: Path) -> None:
    snapshot = Path(shutil.copy(node / "snapshots/a.db", tmp_path))
    assert read_value(node, ROTATED) == VALUE
    assert read_value(node, NEW_ONLY) == VALUE
    with pytest.raises(EncryptionKeyError):
        read_value(node, OLD_ONLY)
    restore(node, snapshot, master_keys=NEW_ONLY)  # The directory still has the data key.
    assert read_value(node, NEW_ONLY) == VALUE
    assert assert_confidential(node, *SECRETS) == 5

    shutil.rmtree(node)
    with pytest.raises(EncryptionKeyError, match=OLD.key_id):
        restore(node, snapshot, master_keys=NEW_ONLY)
    assert not node.exists()
    restore(node, snapshot, master_keys=ROTATED)
    assert read_value(node, NEW_ONLY) == VALUE
    assert data_key.read_key_id(node / DATABASE) != data_key.read_key_id(snapshot)


def test_an_interrupted_restore_encrypts_what_it_saves(
    unencrypted: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshot = (unencrypted / "snapshots").rename(tmp_path / "snapshots") / "a.db"
    read_value(unencrypted, None)
    with monkeypatch.context() as patch:
        patch.setattr(Directory, "install_database", lambda _: Path("/missing").read_bytes())
        with pytest.raises(StorageError):
            restore(unencrypted, snapshot, master_keys=OLD_ONLY)
    (replaced,) = unencrypted.glob(f"{directories.REPLACED_PREFIX}*")
    shutil.rmtree(replaced)
    assert_confidential(unencrypted, *SECRETS)
    restore(unencrypted, snapshot, master_keys=OLD_ONLY)

    async def count_starts() -> int:
        store = await Store.open(unencrypted, "n1", encode(LAYOUT), master_keys=OLD_ONLY)
        await store.close()
        return store.persisted.starts

    assert asyncio.run(count_starts()) == 3  # Only the saved identity has the second start.
    assert_confidential(unencrypted, *SECRETS)


@pytest.mark.parametrize("offset", [3, 200], ids=["key-header", "first-page"])
def test_a_salvage_keeps_the_encryption(node: Path, offset: int) -> None:
    read_value(node, OLD_ONLY)
    flip_bit(node / DATABASE, offset)
    with pytest.raises(CorruptionError):
        read_value(node, OLD_ONLY)
    run_salvage(node, OLD_ONLY)
    assert read_value(node, OLD_ONLY) == VALUE
    assert_confidential(node, *SECRETS)


def test_the_corruption_report_is_enough_to_rebuild_a_removed_directory(node: Path) -> None:
    key = data_key.provide_key(node, OLD_ONLY)
    shutil.rmtree(node)
    identity = NodeIdentity("n1", 1, 1, 3, 0, encode(LAYOUT))
    write_report(node, CorruptionReport(f"row {KEY!r}", identity), key, OLD_ONLY)
    assert_confidential(node, *SECRETS)
    with pytest.raises(EncryptionKeyError):
        run_salvage(node, None)
    run_salvage(node, OLD_ONLY)
    assert read_value(node, OLD_ONLY) is None
    assert_confidential(node, *SECRETS)


def test_an_unsafe_recovery_encrypts_its_file(node: Path) -> None:
    path = unsafe_recovery.save_plan(make_plan(), node, OLD_ONLY)
    with pytest.raises(EncryptionKeyError):
        unsafe_recovery.read_plan(path)
    unsafe_recovery.apply_plan(node, unsafe_recovery.read_plan(path, ROTATED), OLD_ONLY)
    assert unsafe_recovery.read_state(node, OLD_ONLY).layout.cluster_id == 7
    assert_confidential(node, *SECRETS, b"127.0.0.1:1")


def test_secrets_from_before_the_encryption_are_reported(node: Path) -> None:
    unsafe_recovery.save_plan(make_plan(), node, OLD_ONLY)
    assert not unsafe_recovery.find_unencrypted_plans(node)
    plan, reset = unsafe_recovery.save_plan(make_plan(), node), node / directories.ADMIN_RESET
    reset.write_bytes(PUBLIC_KEY.encrypt(b"a password hash"))
    assert unsafe_recovery.find_unencrypted_plans(node) == [plan]
    assert find_unencrypted_copies(node, node / "snapshots") == [reset]


def test_a_crashed_node_encrypts_its_existing_data(unencrypted: Path) -> None:
    assert read_value(unencrypted, OLD_ONLY, b"only in the commit log") == VALUE
    assert read_value(unencrypted, OLD_ONLY) == VALUE
    snapshots = unencrypted / "snapshots"
    assert find_unencrypted_copies(unencrypted, snapshots) == [snapshots / "a.db"]
    shutil.rmtree(snapshots)
    assert assert_confidential(unencrypted, *SECRETS) == 2


def test_an_interrupted_encryption_keeps_the_data(
    unencrypted: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.storage, "ENCRYPTION_PROGRESS_STEPS", 1)
    with pytest.raises(ZeroDivisionError):
        read_value(unencrypted, OLD_ONLY, on_encrypting=lambda: 1 / 0)
    assert (unencrypted / data_key.KEY_FILE).exists()
    assert read_value(unencrypted, None, b"only in the commit log") == VALUE
    assert read_value(unencrypted, OLD_ONLY) == VALUE
    assert data_key.read_key_id(unencrypted / COMMIT_LOG) not in (None, PUBLIC_KEY.key_id)


def test_a_damaged_database_is_salvaged_before_it_is_encrypted(unencrypted: Path) -> None:
    read_value(unencrypted, None)
    flip_bit(unencrypted / DATABASE, 3 * pages.PAGE_BYTES + 100)  # the index of the records
    with pytest.raises(CorruptionError):
        read_value(unencrypted, OLD_ONLY)
    run_salvage(unencrypted, OLD_ONLY)
    assert read_value(unencrypted, OLD_ONLY) == VALUE
    assert data_key.read_key_id(unencrypted / DATABASE) != PUBLIC_KEY.key_id


def test_encryption_needs_free_space_and_the_right_node(
    unencrypted: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(StorageError, match="belongs to node 'n1'"):
        asyncio.run(Store.open(unencrypted, "n2", encode(LAYOUT), master_keys=OLD_ONLY))
    monkeypatch.setattr(directories, "bytes_above_reserve", lambda _: 0)
    with pytest.raises(StorageError, match="too little free space"):
        read_value(unencrypted, OLD_ONLY)
    assert read_value(unencrypted, None) == VALUE
