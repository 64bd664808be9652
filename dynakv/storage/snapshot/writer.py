"""Writer."""

import asyncio
import os
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

from msgspec import Struct

from dynakv import limits
from dynakv.core.store.disk_space import reserve_bytes
from dynakv.errors import StorageError
from dynakv.storage import flush, schema
from dynakv.storage.connection import connect_reader
from dynakv.storage.directory import free_bytes, sync
from dynakv.storage.snapshot import reader
from dynakv.storage.snapshot.detached import aside

UNFINISHED: Final = ".unfinished"


class Source(Protocol):
    """What a snapshot needs of the store (`store.py`)."""

    @property
    def database(self) -> Path:
        """Where the database is."""

    def settle_soon(self, then: Callable[[], None], job: Callable[[], None] | None = None) -> None:
        """Let everything settle, run `job` on the writer's thread, then call `then`."""

    def reads_long(self, *, reading: bool) -> None:
        """Take note that a reader stays for long."""


class Costs(Struct, frozen=True):
    """What a snapshot may cost."""

    wal_bytes_max: int = limits.defaults.SNAPSHOT_WAL_BYTES_MAX  # growth meanwhile
    reserve: Callable[[int], int] = reserve_bytes  # of the disk's bytes, which stay free
    watch_ms: int = limits.storage.SNAPSHOT_POLL_MS  # between two looks
    held_ms: int = 1_000  # the writer waits for its beginning; the batch log takes writes meanwhile
    stop_ms: int = 2_000  # the end of the node waits for its end


class Copying:
    """One snapshot being made. Make it in the store's loop."""

    def __init__(self, source: Source, target: Path, costs: Costs) -> None:
        """The snapshot will be `target`, in a folder that exists."""
        self._source = source
        self._loop = asyncio.get_running_loop()
        self._target = target
        self._unfinished = unfinished(target)
        self._costs = costs
        self._given_up = ""  # why
        self._begun = threading.Event()  # its read transaction, or never: the writer may go on
        self._ended = threading.Event()
        self._connection: sqlite3.Connection | None = None  # the one that works

    def run(self) -> int:
        """Make it; return its size in bytes. Raises StorageError."""
        try:
            self._unfinished.touch()  # a folder that hangs does so before the writer stands still
            aside(self._watch)
            with self._working(connect_reader(self._source.database)) as source:
                self._hold_writer()
                _vacuum(source, self._unfinished, self._begun.set)
            _complete_alone(self._unfinished)
            with self._working(reader.opened(self._unfinished)) as copy:
                reader.verify(copy, self._unfinished)
            return _publish(self._unfinished, self._target)
        except (OSError, sqlite3.Error, StorageError) as error:
            with suppress(OSError):  # the next one removes it
                self._unfinished.unlink(missing_ok=True)
            raise StorageError(self._given_up or str(error)) from error
        finally:
            self._begun.set()
            self._ended.set()

    def give_up(self, why: str) -> None:
        """Interrupt it, on any thread. Between two statements that may need saying again."""
        self._given_up = self._given_up or why
        self._begun.set()
        connection = self._connection
        if connection is not None:
            with suppress(sqlite3.ProgrammingError):  # closed by now
                connection.interrupt()

    @contextmanager
    def _working(self, connection: sqlite3.Connection) -> Iterator[sqlite3.Connection]:
        """Let a connection be interrupted until the block ends, and close it."""
        self._connection = connection
        try:
            self._refuse_given_up()
            yield connection
            self._refuse_given_up()
        finally:
            self._connection = None
            connection.close()

    def _refuse_given_up(self) -> None:
        if self._given_up:
            raise StorageError(self._given_up)

    def _hold_writer(self) -> None:
        """Return when everything has settled and the writer stands still.

        Raises StorageError where the store has failed.
        """
        still = threading.Event()
        stands = False

        def stand() -> None:
            nonlocal stands
            stands = True
            still.set()
            if not self._begun.wait(self._costs.held_ms / 1000):
                # The copy would be of a moment between two commits.
                self.give_up(
                    f"given up: {self._target.parent} did not take a file within "
                    f"{self._costs.held_ms} ms, and the writer waits no longer"
                )

        self._loop.call_soon_threadsafe(self._source.settle_soon, still.set, stand)
        still.wait()
        if not stands:
            raise StorageError("the node's database has failed")

    def _watch(self) -> None:
        """Give it up where it costs too much, for as long as it takes."""
        wal = Path(f"{self._source.database}-wal")
        base_bytes = size_of(wal)
        while not self._ended.wait(self._costs.watch_ms / 1000):
            why = self._given_up or self._too_costly(size_of(wal) - base_bytes)
            if why:
                self.give_up(why)

    def _too_costly(self, grown: int) -> str:
        """Return why it is, or nothing; `grown` is by how many bytes the write-ahead log is."""
        costs, folder = self._costs, self._target.parent
        if grown > costs.wal_bytes_max:
            return (
                f"given up: the write-ahead log grew by {grown:,} bytes meanwhile, "
                f"{costs.wal_bytes_max:,} are allowed; try again while less is written"
            )
        try:
            free, whole = free_bytes(folder)
        except OSError as error:
            return f"given up: snapshot folder {folder} cannot be read: {error.strerror}"
        # What the log grew by comes into the database when this ends.
        if free - grown >= costs.reserve(whole):
            return ""
        return (
            f"given up: the disk of {folder} is nearly full, {costs.reserve(whole):,} of its"
            f" {whole:,} bytes stay free"
        )


def unfinished(target: Path) -> Path:
    """Return under which name a snapshot is made."""
    return target.with_name(target.name + UNFINISHED)


def size_of(path: Path) -> int:
    """Return the size of a file in bytes; 0 where there is none. Raises OSError."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _vacuum(connection: sqlite3.Connection, target: Path, begun: Callable[[], None]) -> None:
    """Write the copy; `begun` is called when its read transaction has begun, or is over."""

    def step() -> int:
        begun()
        return 0

    # Attaching the new file takes a few dozen steps of SQLite's machine; then the transaction
    # begins and the copying, which takes some for each row.
    connection.set_progress_handler(step, limits.storage.SNAPSHOT_PROGRESS_STEPS)
    try:
        connection.execute("VACUUM INTO ?", (os.fspath(target),))
    finally:
        begun()


def _complete_alone(path: Path) -> None:
    """Say in a snapshot that no batch log belongs to it, unlike to the database it was made of."""
    connection = sqlite3.connect(path, isolation_level=None)
    try:
        flush.mark(connection, in_use=False)
        schema.check_point(connection, path)
    finally:
        connection.close()


def _publish(path: Path, target: Path) -> int:
    """Make the file durable and give it its name; return its size."""
    with path.open("rb") as file:
        os.fsync(file.fileno())
        size = os.fstat(file.fileno()).st_size
    path.rename(target)
    sync(target.parent)
    return size
