"""Data directory."""

import errno
import fcntl
import os
import sqlite3
from pathlib import Path
from typing import Final

from dynakv.errors import StorageError
from dynakv.storage.schema import APPLICATION_ID, PAGE_BYTES

DATABASE: Final = "dynakv.db"
LOCK: Final = "lock"
SNAPSHOTS: Final = "snapshots"
_UNFINISHED: Final = "dynakv.db.unfinished"
_FORMER: Final = f"{_UNFINISHED}-former"
RECOVERY: Final = "recovery-"
REPLACED: Final = "dynakv.db.replaced-"  # by a restore; kept for a person to look at or remove
_MAGIC: Final = b"SQLite format 3\x00"


class Directory:
    """A claimed data directory. Invariant: the lock is held from `claim` to `release`."""

    __slots__ = ("_lock", "path")

    def __init__(self, path: Path, lock: int) -> None:
        self.path = path
        self._lock = lock

    @property
    def database(self) -> Path:
        """Where the database is, or will be."""
        return self.path / DATABASE

    @property
    def unfinished(self) -> Path:
        """Where a new database is written before it gets its name."""
        return self.path / _UNFINISHED

    @property
    def former(self) -> Path:
        """Where a restore notes what the old database says, until the new one is in place."""
        return self.path / _FORMER

    def prepare(self) -> None:
        """Remove what a first start or a restore that was interrupted left behind."""
        for suffix in ("", "-wal", "-shm", "-journal"):
            Path(f"{self.unfinished}{suffix}").unlink(missing_ok=True)
        if self.database.exists():
            self.former.unlink(missing_ok=True)

    def adopt(self) -> None:
        """Give the finished database its name, durably."""
        self.unfinished.rename(self.database)
        sync(self.path)

    def release(self) -> None:
        """Let another process claim the directory."""
        os.close(self._lock)


def is_new(path: Path) -> bool:
    """Say whether no node has made its database in a directory yet.

    Raises StorageError where that cannot be seen.
    """
    try:
        (path / DATABASE).stat()
    except (FileNotFoundError, NotADirectoryError):
        return True
    except OSError as error:
        raise StorageError(
            f"data directory {path.absolute()} cannot be read and written: {error.strerror}"
        ) from error
    return False


def claim(path: Path, *, make: bool, restores: bool = False) -> Directory:
    """Return the directory, locked for this process until `release`.

    With `make` it is made where it does not exist, parents included. A directory that holds
    snapshots and no database has lost its database: only who `restores` may claim it. Raises
    StorageError.
    """
    path = path.absolute()
    try:
        if make:
            _make(path)
        names = sorted(entry.name for entry in path.iterdir())
        _refuse_foreign(path, names, make=make, restores=restores)
        lock = os.open(path / LOCK, os.O_RDWR | os.O_CREAT, 0o600)
    except (FileExistsError, NotADirectoryError):
        raise StorageError(f"data directory {path} is not a directory") from None
    except FileNotFoundError:
        raise StorageError(f"data directory {path} does not exist") from None
    except OSError as error:
        raise StorageError(
            f"data directory {path} cannot be read and written: {error.strerror}"
        ) from error
    try:
        _lock(path, lock)
    except BaseException:
        os.close(lock)
        raise
    return Directory(path, lock)


def refuse_unusable(path: Path) -> None:
    """Raise StorageError where a node could not make its database, as far as can be seen.

    The directory is not made. For who would promise something to others before it is.
    """
    path = path.absolute()
    try:
        if path.exists():
            claim(path, make=True).release()
            return
        parent = next(parent for parent in path.parents if parent.exists())
    except OSError as error:
        raise StorageError(f"data directory {path} cannot be read: {error.strerror}") from error
    if not parent.is_dir():
        raise StorageError(f"data directory {path} cannot be made: {parent} is no directory")
    if not os.access(parent, os.W_OK | os.X_OK):
        raise StorageError(f"data directory {path} cannot be made: {parent} cannot be written")


def refuse_wrong_header(database: Path) -> None:
    """Raise StorageError unless the file starts like one of our databases.

    Offsets are those of https://sqlite.org/fileformat.html, section 1.3. Call it before SQLite
    opens the file: closing any descriptor of it drops SQLite's locks.
    """
    try:
        with database.open("rb") as file:
            header = file.read(100)
    except OSError as error:
        raise StorageError(f"database {database} cannot be read: {error.strerror}") from error
    if len(header) < 100 or not header.startswith(_MAGIC):
        raise StorageError(
            f"database {database} is damaged: its first 100 bytes are no SQLite header"
        )
    application_id = int.from_bytes(header[68:72], "big")
    if application_id != APPLICATION_ID:
        raise StorageError(
            f"database {database} is of another application: its id is {application_id:#x}, "
            f"not {APPLICATION_ID:#x}"
        )
    page_bytes = int.from_bytes(header[16:18], "big")
    if page_bytes != PAGE_BYTES:
        raise StorageError(
            f"database {database} is damaged: its pages are {page_bytes} bytes, not {PAGE_BYTES}"
        )


def _make(path: Path) -> None:
    if not path.exists():
        _make(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        sync(path.parent)


def _refuse_foreign(path: Path, names: list[str], *, make: bool, restores: bool) -> None:
    if DATABASE in names:
        return
    # Of a fresh file system, of a claim, and of a first start that was interrupted.
    ours = ("lost+found", LOCK)
    prefixes = (_UNFINISHED, RECOVERY)
    foreign = [name for name in names if name not in ours and not name.startswith(prefixes)]
    if not restores and any(name.startswith(REPLACED) for name in foreign):
        raise StorageError(
            f"data directory {path} holds no {DATABASE}: a restore was interrupted; repeat it"
        )
    beside = (f"{DATABASE}-wal", f"{DATABASE}-shm")
    parts = [n for n in foreign if n in beside or n.startswith("commitlog-")]
    if parts and not restores:
        raise StorageError(
            f"data directory {path} holds {parts[0]} but no {DATABASE}: put both back together"
        )
    if foreign == [SNAPSHOTS] and not restores:
        raise StorageError(
            f"data directory {path} holds {SNAPSHOTS} but no {DATABASE}: put one of them in place "
            f"with `dynakv restore`, or move {SNAPSHOTS} away to begin anew"
        )
    if restores:
        known = (SNAPSHOTS, *parts)
        foreign = [n for n in foreign if n not in known and not n.startswith(REPLACED)]
    if foreign:
        raise StorageError(
            f"{path} is no DynaKV data directory: it holds {foreign[0]!r} and no {DATABASE}"
        )
    if not make and not restores:
        raise StorageError(f"data directory {path} holds no {DATABASE}")


def _lock(path: Path, lock: int) -> None:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        owner = os.pread(lock, 32, 0).decode("ascii", "replace").strip() or "unknown"
        raise StorageError(
            f"data directory {path} is in use by process {owner} (it holds {path / LOCK})"
        ) from None
    try:
        os.ftruncate(lock, 0)
        os.pwrite(lock, f"{os.getpid()}\n".encode(), 0)
    except OSError as error:
        raise StorageError(
            f"data directory {path} cannot be read and written: {error.strerror}"
        ) from error


def sync(path: Path) -> None:
    """Make the names in a directory durable. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def advice(error: BaseException) -> str:
    """Return what to do about an error, as the end of a sentence, where that is known."""
    no_room = isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)
    if no_room or getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL:
        return "; make room on that disk, then start the node again"
    if getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_CORRUPT:
        return '; see "A corrupt database" in docs/recovery.md'
    return ""


def free_bytes(path: Path) -> tuple[int, int]:
    """Return how many bytes this process may still fill, and all there are. Raises OSError.

    A file system that counts no blocks has no end: both are 2^63 then.
    """
    found = os.statvfs(path)
    if not found.f_blocks:
        return 1 << 63, 1 << 63
    return found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize
