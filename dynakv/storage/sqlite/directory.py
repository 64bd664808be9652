"""The files of a data directory, and the lock that restricts it to one process.

    lock              locked with flock by the process that uses the directory; contains its PID
    dynakv.db         the database; SQLite adds -wal and -shm files while it is open
    commitlog.db      the commit log (`commit_log.py`), also with -wal and -shm files; unless the
                      node was shut down cleanly, the database is incomplete without it
    data-key          with encryption at rest, the wrapped key of all other files, which is also in
                      `data-key.copy` (`storage/data_key.py`)
    snapshots/        snapshots (`storage/snapshot/`), unless they are configured to go elsewhere
    recovery-*        the cluster metadata from an unsafe recovery (`storage/unsafe_recovery.py`),
                      which the operator copies to the other surviving nodes
    corruption-report written by a node that halts on corruption (`storage/salvage/report.py`)
    damaged-*/        the files that a salvage has replaced, until the node has recovered
    last-salvage      the reason for the last salvage; its modification time limits the next one
    admin-reset       a new password hash for `admin`, until the node has committed it

A new database is written under a temporary name and renamed once it is complete and durable. A
`dynakv.db` that is empty or has no tables is therefore corrupt; it cannot result from an
interrupted first start. A directory that has no database but contains unknown files is rejected,
because it probably belongs to another application.
"""

import errno
import fcntl
import os
import time
from pathlib import Path
from typing import Final

import apsw

from dynakv.core.store.disk_space import reserve_bytes
from dynakv.errors import CorruptionError, StorageError
from dynakv.security.durable_files import sync
from dynakv.security.encryption import EncryptionKey, MasterKeys
from dynakv.storage import data_key
from dynakv.storage.sqlite import pages

DATABASE: Final = "dynakv.db"
COMMIT_LOG: Final = "commitlog.db"
LOCK: Final = "lock"
SNAPSHOTS: Final = "snapshots"
_UNFINISHED: Final = "dynakv.db.unfinished"
_OLD_IDENTITY: Final = f"{_UNFINISHED}-old-identity"
RECOVERY_PREFIX: Final = "recovery-"
# A restore moves the old database into a directory with this prefix, for the operator to inspect or
# delete.
REPLACED_PREFIX: Final = "dynakv.db.replaced-"
CORRUPTION_REPORT: Final = "corruption-report"
LAST_SALVAGE: Final = "last-salvage"
ADMIN_RESET: Final = "admin-reset"
DAMAGED_PREFIX: Final = "damaged-"
_SALVAGED: Final = "dynakv.db.salvaged"
_NODE_FILES: Final = (DATABASE, COMMIT_LOG, CORRUPTION_REPORT, _SALVAGED)


class Directory:
    """A locked data directory. The lock is held from `lock` until `release`.

    Attributes:
        key: The data key of the directory's files, which is `PUBLIC_KEY` if they are not encrypted.
        master_keys: The configured master keys. If there are any, a new database is encrypted.
    """

    __slots__ = ("_lock", "key", "master_keys", "path")

    def __init__(
        self, path: Path, lock: int, key: EncryptionKey, master_keys: MasterKeys | None
    ) -> None:
        self.path = path
        self.key = key
        self.master_keys = master_keys
        self._lock = lock

    @property
    def database(self) -> Path:
        """The path of the database, which may not exist yet."""
        return self.path / DATABASE

    @property
    def unfinished(self) -> Path:
        """The temporary path at which a new database is written."""
        return self.path / _UNFINISHED

    @property
    def salvaged(self) -> Path:
        """The path of the complete result of a salvage, until it replaces the database."""
        return self.path / _SALVAGED

    @property
    def old_identity(self) -> Path:
        """The file in which a restore saves the replaced database's node ID and metadata."""
        return self.path / _OLD_IDENTITY

    def database_sizes(self) -> tuple[int, int]:
        """Return the bytes of the database and of its write-ahead log. A missing file has 0."""
        return _file_bytes(self.path / DATABASE), _file_bytes(self.path / f"{DATABASE}-wal")

    def remove_temporary_files(self) -> None:
        """Delete the temporary files of an interrupted first start or restore."""
        for suffix in ("", "-wal", "-shm", "-journal"):
            Path(f"{self.unfinished}{suffix}").unlink(missing_ok=True)
        if self.database.exists():
            self.old_identity.unlink(missing_ok=True)

    def move_database_aside(self, prefix: str) -> Path | None:
        """Durably move the database, its log and a corruption report into a new subdirectory.

        Return that subdirectory, whose name is `prefix` and the time, or None if there are no such
        files. Raises OSError.
        """
        files = [*database_files(self.database), *database_files(self.path / COMMIT_LOG)]
        files = [file for file in (*files, self.path / CORRUPTION_REPORT) if file.exists()]
        if not files:
            return None
        stem = self.path / time.strftime(f"{prefix}%Y%m%dT%H%M%SZ", time.gmtime())
        destination, number = stem, 1
        while destination.exists():
            number += 1
            destination = Path(f"{stem}-{number}")
        destination.mkdir(mode=0o700)
        # Move the database first. A node does not start without the database, but it might start on
        # a database that lacks its WAL, and so lose acknowledged writes.
        for file in files:
            file.rename(destination / file.name)
            sync(destination)
            sync(self.path)
        return destination

    def install_database(self) -> None:
        """Durably rename the new database from its temporary name to its final name."""
        self.unfinished.rename(self.database)
        sync(self.path)

    def release(self) -> None:
        """Release the lock, so that another process can use the directory."""
        os.close(self._lock)


def database_files(database: Path) -> list[Path]:
    """Return the paths of an SQLite database, its WAL and its WAL index, which need not exist."""
    return [Path(f"{database}{suffix}") for suffix in ("", "-wal", "-shm")]


def is_new(path: Path) -> bool:
    """Return True if the directory does not exist or no node has used it yet.

    Raises:
        StorageError: The directory cannot be accessed.
    """
    try:
        names = {entry.name for entry in path.iterdir()}
    except (FileNotFoundError, NotADirectoryError):
        return True
    except OSError as error:
        raise StorageError(
            f"data directory {path.absolute()} cannot be read and written: {error.strerror}"
        ) from error
    return names.isdisjoint(_NODE_FILES)


def lock(
    path: Path, *, create: bool, for_restore: bool = False, master_keys: MasterKeys | None = None
) -> Directory:
    """Lock a data directory for this process, until `Directory.release` is called.

    Args:
        path: The data directory.
        create: Create the directory and its parents if necessary, and accept it without a database.
        for_restore: Also accept a directory that has lost its database but still contains
            snapshots, log files or the remains of an interrupted restore, or that needs a salvage.
        master_keys: The master keys, which an encrypted directory requires.

    Raises:
        EncryptionKeyError: The directory's data key is not available. No file has been changed.
        CorruptionError: The directory needs a salvage.
        StorageError: The directory is missing, inaccessible, in use, or not a data directory.
    """
    path = path.absolute()
    try:
        if create:
            _create(path)
        names = sorted(entry.name for entry in path.iterdir())
        _check_contents(path, names, create=create, for_restore=for_restore)
        descriptor = os.open(path / LOCK, os.O_RDWR | os.O_CREAT, 0o600)
    except (FileExistsError, NotADirectoryError):
        raise StorageError(f"data directory {path} is not a directory") from None
    except FileNotFoundError:
        raise StorageError(f"data directory {path} does not exist") from None
    except OSError as error:
        raise StorageError(
            f"data directory {path} cannot be read and written: {error.strerror}"
        ) from error
    try:
        _acquire_lock(path, descriptor)
        key = data_key.find_directory_key(path, _NODE_FILES, master_keys)
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
    except OSError as error:
        os.close(descriptor)
        raise StorageError(
            f"data directory {path} cannot be read and written: {error.strerror}"
        ) from error
    except BaseException:
        os.close(descriptor)
        raise
    return Directory(path, descriptor, key, master_keys)


def check_usable(path: Path, master_keys: MasterKeys | None = None) -> None:
    """Check that a node could create its database at `path`, without creating the directory.

    A node calls this before it asks to join a cluster, so that it is not added as a member and then
    fails to start. Raises StorageError if a problem is detected.
    """
    path = path.absolute()
    try:
        if path.exists():
            lock(path, create=True, master_keys=master_keys).release()
            return
        parent = next(parent for parent in path.parents if parent.exists())
    except OSError as error:
        raise StorageError(f"data directory {path} cannot be read: {error.strerror}") from error
    if not parent.is_dir():
        raise StorageError(f"data directory {path} cannot be created: {parent} is not a directory")
    if not os.access(parent, os.W_OK | os.X_OK):
        raise StorageError(f"data directory {path} cannot be created: {parent} is not writable")


def _create(path: Path) -> None:
    if not path.exists():
        _create(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        sync(path.parent)


def _check_contents(path: Path, names: list[str], *, create: bool, for_restore: bool) -> None:
    """Raise StorageError if a directory has no database and must not receive a new one."""
    pending = [name for name in (CORRUPTION_REPORT, _SALVAGED) if name in names]
    if pending and not for_restore:
        raise CorruptionError(f"data directory {path} needs a salvage: it contains {pending[0]}")
    if DATABASE in names:
        return
    # These come from a new file system, from locking, or from an interrupted first start.
    expected = ("lost+found", LOCK, *pending)
    prefixes = (_UNFINISHED, RECOVERY_PREFIX, data_key.KEY_FILE)
    unexpected = [name for name in names if name not in expected and not name.startswith(prefixes)]
    remains = [name for name in unexpected if name.startswith((f"{DATABASE}-", COMMIT_LOG))]
    # A finished restore also leaves its subdirectory, but never the saved identity.
    has_replaced = any(name.startswith(REPLACED_PREFIX) for name in unexpected)
    if not for_restore and has_replaced and (_OLD_IDENTITY in names or not remains):
        raise StorageError(
            f"data directory {path} contains no {DATABASE} because a restore was interrupted. Run "
            "`dynakv restore` again"
        )
    if remains and not for_restore:
        raise CorruptionError(
            f"data directory {path} contains {remains[0]} but no {DATABASE}. If the "
            "database was moved, move it back"
        )
    if unexpected == [SNAPSHOTS] and not for_restore:
        raise StorageError(
            f"data directory {path} contains {SNAPSHOTS} but no {DATABASE}. Restore a snapshot "
            f"with `dynakv restore`, or move {SNAPSHOTS} elsewhere to start with an empty database"
        )
    if for_restore:
        known, kept = (SNAPSHOTS, LAST_SALVAGE, *remains), (REPLACED_PREFIX, DAMAGED_PREFIX)
        unexpected = [n for n in unexpected if n not in known and not n.startswith(kept)]
    if unexpected:
        raise StorageError(
            f"{path} is not a DynaKV data directory: it contains {unexpected[0]!r} and no "
            f"{DATABASE}"
        )
    if not create and not for_restore:
        raise StorageError(f"data directory {path} contains no {DATABASE}")


def _acquire_lock(path: Path, descriptor: int) -> None:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        owner = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip() or "unknown"
        raise StorageError(
            f"data directory {path} is in use by process {owner} (it holds {path / LOCK})"
        ) from None


def storage_error(database: Path, error: BaseException) -> StorageError:
    """Wrap an exception in a StorageError, or a CorruptionError, that names the database file."""
    if isinstance(error, StorageError):
        return error
    if pages.is_corruption(error):
        failure: StorageError = CorruptionError(f"database {database} is corrupt: {error}")
    else:
        codes = apsw.mapping_result_codes | apsw.mapping_extended_result_codes
        code = codes.get(getattr(error, "extendedresult", -1), type(error).__name__)
        advice = format_advice(error)
        failure = StorageError(f"database {database} failed: {error} ({code}){advice}")
    failure.__cause__ = error
    return failure


def format_advice(error: BaseException) -> str:
    """Return advice for the operator to append to an error message, or "" if there is none."""
    no_space = isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)
    if no_space or isinstance(error, apsw.FullError):
        return "; free space on that disk, then start the node again"
    return ""


def bytes_above_reserve(path: Path) -> int:
    """Return the free bytes at `path` that a copy of the database may use. Raises OSError."""
    free, total = free_bytes(path)
    return max(0, free - reserve_bytes(total))


def free_bytes(path: Path) -> tuple[int, int]:
    """Return the available and the total bytes of the file system at `path`. Raises OSError.

    A file system that reports no blocks is treated as unlimited, and both values are 2^63.
    """
    stats = os.statvfs(path)
    if not stats.f_blocks:
        return 1 << 63, 1 << 63
    return stats.f_bavail * stats.f_frsize, stats.f_blocks * stats.f_frsize


def _file_bytes(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0
