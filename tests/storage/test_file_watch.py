"""Tests that a store stops when one of its files is removed or replaced."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from dynakv import limits
from dynakv.errors import CorruptionError
from dynakv.storage.sqlite.store import Store
from tests.storage.sqlite.test_connection import put, with_store
from tests.support.processes import wait_until

LOG_FILES = ["commitlog.db", "commitlog.db-wal"]


def replace_with_copy(path: Path) -> None:
    shutil.copy(path, path.with_name("copy"))
    path.with_name("copy").rename(path)


@pytest.mark.parametrize("name", LOG_FILES)
@pytest.mark.parametrize("change", [Path.unlink, replace_with_copy])
def test_no_commit_is_acknowledged_into_an_unlinked_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, change: Callable[[Path], None]
) -> None:
    monkeypatch.setattr(limits.storage, "FILE_CHECK_MS", 3_600_000)

    async def scenario(store: Store) -> None:
        await store.commit([put(b"a", b"v")])
        change(tmp_path / name)
        with pytest.raises(CorruptionError, match=f"{name} was re"):
            await store.commit([put(b"b", b"v")])

    with_store(tmp_path, scenario)


@pytest.mark.parametrize("name", ["dynakv.db", "dynakv.db-wal", *LOG_FILES])
@pytest.mark.parametrize("change", [Path.unlink, replace_with_copy])
def test_an_idle_store_notices_each_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, change: Callable[[Path], None]
) -> None:
    monkeypatch.setattr(limits.storage, "FILE_CHECK_MS", 10)

    async def scenario(store: Store) -> None:
        await store.commit([put(b"a", b"v")])
        change(tmp_path / name)
        await wait_until(lambda: store.failure is not None, "the store fails")
        assert isinstance(store.failure, CorruptionError)
        assert f"{name} was re" in str(store.failure)

    with_store(tmp_path, scenario)


@pytest.mark.parametrize("name", ["dynakv.db", "dynakv.db-wal"])
def test_a_shutdown_right_after_a_removal_is_not_clean(tmp_path: Path, name: str) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"a", b"v")])
        (tmp_path / name).unlink()

    with_store(tmp_path, scenario)
    with pytest.raises(CorruptionError):
        with_store(tmp_path, scenario)


def test_a_removed_directory_is_corruption_even_if_measuring_the_disk_fails_first(
    tmp_path: Path,
) -> None:
    async def scenario(store: Store) -> None:
        shutil.rmtree(tmp_path / "d")
        store.disk_space()
        assert isinstance(store.failure, CorruptionError)

    with_store(tmp_path / "d", scenario)
