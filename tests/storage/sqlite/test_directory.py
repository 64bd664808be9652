"""Tests of creating and locking a data directory, and of rejecting unsuitable ones."""

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from dynakv.errors import StorageError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import directory as directories
from dynakv.storage.sqlite import schema


def create_directory(path: Path) -> Path:
    """Create a complete data directory and return the path of its database."""
    directory = directories.lock(path, create=True)
    schema.create_database(directory.unfinished, "n1", 7, b"", PUBLIC_KEY)
    directory.install_database()
    directory.release()
    return directory.database


def lock_error(path: Path, *, create: bool = True) -> str:
    with pytest.raises(StorageError) as caught:
        directories.lock(path, create=create)
    return str(caught.value)


def test_a_directory_is_created_with_its_parents(tmp_path: Path) -> None:
    path = tmp_path / "a" / "b"
    directories.lock(path, create=True).release()
    assert path.is_dir()
    assert path.stat().st_mode & 0o777 == 0o700


def test_a_missing_directory_is_rejected_without_create(tmp_path: Path) -> None:
    path = tmp_path / "none"
    assert lock_error(path, create=False) == f"data directory {path} does not exist"
    assert not path.exists()


def test_a_directory_without_a_database_is_rejected_without_create(tmp_path: Path) -> None:
    assert lock_error(tmp_path, create=False) == f"data directory {tmp_path} contains no dynakv.db"


def test_check_usable_detects_problems_without_creating_the_directory(tmp_path: Path) -> None:
    def usable_error(path: Path) -> str:
        with pytest.raises(StorageError) as caught:
            directories.check_usable(path)
        return str(caught.value)

    (tmp_path / "file").write_bytes(b"")
    assert "contains 'file' and no dynakv.db" in usable_error(tmp_path)
    below = tmp_path / "file" / "a" / "b"
    assert usable_error(below) == (
        f"data directory {below} cannot be created: {tmp_path / 'file'} is not a directory"
    )
    if os.geteuid():
        (tmp_path / "closed").mkdir(mode=0o500)
        assert "closed is not writable" in usable_error(tmp_path / "closed" / "d")
    directories.check_usable(tmp_path / "a" / "b")
    assert not (tmp_path / "a").exists()


def test_is_new_raises_for_an_inaccessible_directory(tmp_path: Path) -> None:
    assert directories.is_new(tmp_path)
    assert directories.is_new(tmp_path / "none")
    path = tmp_path / ("x" * 300)  # this error also occurs for the root user
    with pytest.raises(StorageError) as caught:
        directories.is_new(path)
    expected = f"data directory {path} cannot be read and written: File name too long"
    assert str(caught.value) == expected


def test_a_file_is_rejected_as_a_data_directory(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"")
    assert lock_error(path) == f"data directory {path} is not a directory"
    assert lock_error(path / "below") == f"data directory {path / 'below'} is not a directory"


def test_a_directory_with_unknown_files_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "photo.jpg").write_bytes(b"")
    expected = (
        f"{tmp_path} is not a DynaKV data directory: it contains 'photo.jpg' and no dynakv.db"
    )
    assert lock_error(tmp_path) == expected
    assert [entry.name for entry in tmp_path.iterdir()] == ["photo.jpg"]  # nothing was changed


def test_a_wal_without_its_database_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "dynakv.db-wal").write_bytes(b"")
    assert lock_error(tmp_path) == (
        f"data directory {tmp_path} contains dynakv.db-wal but no dynakv.db."
        " If the database was moved, move it back"
    )


def test_fresh_mount_and_interrupted_first_start_are_accepted(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "dynakv.db.unfinished").write_bytes(b"half")
    (tmp_path / "dynakv.db.unfinished-wal").write_bytes(b"half")
    directory = directories.lock(tmp_path, create=True)
    directory.remove_temporary_files()
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["lock", "lost+found"]
    directory.release()


def test_unknown_files_next_to_a_database_are_ignored(tmp_path: Path) -> None:
    create_directory(tmp_path)
    (tmp_path / "notes.txt").write_bytes(b"")
    directories.lock(tmp_path, create=False).release()


def test_a_second_lock_reports_the_directory_and_the_owning_process(tmp_path: Path) -> None:
    first = directories.lock(tmp_path, create=True)
    expected = (
        f"data directory {tmp_path} is in use by process {os.getpid()} "
        f"(it holds {tmp_path / 'lock'})"
    )
    assert lock_error(tmp_path) == expected
    first.release()
    directories.lock(tmp_path, create=True).release()


READ_ONLY = """
import os, sys
from pathlib import Path
from dynakv.errors import StorageError
from dynakv.storage.sqlite import directory
if os.getuid() == 0:
    os.setuid(65534)  # root may write anywhere
try:
    directory.lock(Path(sys.argv[1]), create=True)
except StorageError as error:
    print(error)
"""


def test_a_read_only_directory_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "node"
    path.mkdir()
    path.chmod(0o555)
    for parent in path.parents[:3]:
        if parent.name.startswith(("pytest-", "test_")):
            parent.chmod(0o755)
    command = [sys.executable, "-c", READ_ONLY, str(path)]
    # The child gives up root, and then could not write its coverage data.
    env = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE")}
    child = subprocess.run(command, env=env, capture_output=True, text=True, timeout=30, check=True)
    assert child.stderr == ""
    expected = f"data directory {path} cannot be read and written: Permission denied\n"
    assert child.stdout == expected


def test_free_bytes_do_not_exceed_total_bytes(tmp_path: Path) -> None:
    free, total = directories.free_bytes(tmp_path)
    assert 0 <= free <= total


def test_only_a_full_disk_gets_the_advice_to_free_space() -> None:
    assert "free space" in directories.format_advice(
        OSError(errno.ENOSPC, "No space left on device")
    )
    assert directories.format_advice(OSError(errno.EIO, "Input/output error")) == ""
