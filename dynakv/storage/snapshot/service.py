"""Create, list and delete the snapshots of a running node.

`storage/snapshot/writer.py` describes how a snapshot is written and how its cost is limited. A
snapshot gets its final name only after it has been synced and verified, so every file with the
suffix `.db` is complete. The files of an interrupted snapshot are deleted when the next one starts.

The snapshot directory may be on a network mount that hangs. The event loop therefore never accesses
it, and both starting a snapshot and shutting down the node wait for it only briefly.
"""

import asyncio
import re
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

import apsw
from msgspec.structs import replace

from dynakv import clock, limits
from dynakv.errors import DynaKVError, RefusedError, StorageError, UsageError
from dynakv.node.status import SnapshotState, SnapshotStatus
from dynakv.storage import data_key
from dynakv.storage.snapshot import reader
from dynakv.storage.snapshot.detached import run_detached
from dynakv.storage.snapshot.writer import (
    UNFINISHED_SUFFIX,
    SnapshotOptions,
    SnapshotSource,
    SnapshotWriter,
    file_size,
    unfinished_path,
)
from dynakv.storage.sqlite.directory import SNAPSHOTS, free_bytes

SUFFIX: Final = ".db"
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
# When a snapshot starts, the event loop blocks for at most this long, so that a duplicate name or a
# full disk can be reported immediately. A local disk responds within 1 ms.
_PREPARE_WAIT_MS: Final = 50
_DIRECTORY_JOBS_MAX: Final = 4  # concurrent list and delete requests; each has its own thread
_DEFAULT_OPTIONS: Final = SnapshotOptions()

T = TypeVar("T")


class SnapshotService:
    """Manages the snapshots of an open store, and creates at most one at a time.

    Use it only in the store's event loop.
    """

    def __init__(
        self,
        source: SnapshotSource,
        directory: Path | None = None,
        options: SnapshotOptions = _DEFAULT_OPTIONS,
    ) -> None:
        """Keep the snapshots in `directory`, which must not be shared with another node.

        The default is the directory `snapshots` in the data directory.
        """
        self._source = source
        self._database = source.database
        self._directory = directory or self._database.parent / SNAPSHOTS
        self._options = options
        self._writer: SnapshotWriter | None = None
        self._task: asyncio.Task[None] | None = None
        self._latest: SnapshotStatus | None = None
        self._started_s = 0.0
        # Operations on the directory that may still be running.
        self._directory_jobs: list[Future[Any]] = []

    def begin(self, name: str) -> SnapshotStatus:
        """Start creating a snapshot, and return its initial status.

        If `name` is empty, the current UTC time is used. If the directory does not respond
        immediately, errors that depend on the directory are not raised, but appear later in the
        list of snapshots.

        Raises:
            UsageError: The name is invalid or already in use.
            RefusedError: Another snapshot is in progress, or the disk has too little free space.
            StorageError: The snapshot directory cannot be written.
        """
        running = self.running()
        if running is not None:
            raise RefusedError(
                f"snapshot {running.name!r} is still in progress; try again when it has finished"
            )
        name = name or time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        target = self._path(name)
        # The WAL is not counted, because it mostly holds newer versions of existing pages.
        estimate = self._database.stat().st_size
        prepared = run_detached(partial(self._prepare, target, estimate))
        wait([prepared], _PREPARE_WAIT_MS / 1000)
        if prepared.done():
            prepared.result()
        self._started_s = time.monotonic()
        self._latest = SnapshotStatus(
            name, str(target), SnapshotState.RUNNING, 0, estimate, clock.wall_ms()
        )
        self._writer = SnapshotWriter(self._source, target, self._options)
        self._source.set_long_read(running=True)
        creation = self._create(self._latest, prepared, self._writer)
        self._task = asyncio.get_running_loop().create_task(creation)
        return self._latest

    def running(self) -> SnapshotStatus | None:
        """Return the initial status of the snapshot in progress, or None if there is none."""
        latest = self._latest
        return latest if latest is not None and latest.state is SnapshotState.RUNNING else None

    async def list_snapshots(self) -> list[SnapshotStatus]:
        """List the complete snapshots, oldest first. Raises StorageError.

        If the latest snapshot is still in progress or has failed, it is appended to the list.
        """
        running = self.running()
        complete, bytes_done = await self._run_directory_job(partial(self._list_directory, running))
        latest = self._latest
        if latest is not None and latest.state is SnapshotState.FAILED:
            return [*complete, latest]
        if running is None:
            return complete
        # The snapshot completed in the meantime, and the listing may have missed it.
        if latest is not running:
            return await self.list_snapshots()
        duration_ms = int((time.monotonic() - self._started_s) * 1000)
        bytes_estimated = max(running.bytes_estimated, bytes_done)
        return [
            # The file gets its final name shortly before the snapshot is complete.
            *(status for status in complete if status.name != running.name),
            replace(
                running,
                bytes_done=bytes_done,
                bytes_estimated=bytes_estimated,
                duration_ms=duration_ms,
            ),
        ]

    async def delete(self, name: str) -> None:
        """Delete a complete snapshot.

        Raises:
            UsageError: The name is invalid, or there is no such snapshot.
            StorageError: The file cannot be deleted.
        """
        path = self._path(name)
        try:
            await self._run_directory_job(path.unlink)
        except FileNotFoundError:
            raise UsageError(f"snapshot {name!r} does not exist in {self._directory}") from None
        except OSError as error:
            raise StorageError(f"snapshot {path} cannot be deleted: {error.strerror}") from error

    async def wait(self) -> None:
        """Wait until no snapshot is in progress."""
        if self._task is not None:
            await asyncio.wait((self._task,))

    async def stop(self) -> None:
        """Abort the snapshot in progress, and wait up to `stop_timeout_ms` for it to end."""
        task, writer = self._task, self._writer
        if task is None or writer is None:
            return
        deadline_s = time.monotonic() + self._options.stop_timeout_ms / 1000
        while not task.done() and time.monotonic() < deadline_s:
            writer.abort("aborted because the node is shutting down")
            await asyncio.wait((task,), timeout=limits.storage.SNAPSHOT_POLL_MS / 1000)
        task.cancel()
        await self.wait()

    async def _run_directory_job(self, job: Callable[[], T]) -> T:
        """Run a job that accesses the snapshot directory on its own thread; return its result."""
        self._directory_jobs = [future for future in self._directory_jobs if not future.done()]
        if len(self._directory_jobs) >= _DIRECTORY_JOBS_MAX:
            raise StorageError(
                f"snapshot directory {self._directory} is not responding: "
                f"{len(self._directory_jobs)} earlier requests are still waiting for it"
            )
        future = run_detached(job)
        self._directory_jobs.append(future)
        return await asyncio.wrap_future(future)

    def _path(self, name: str) -> Path:
        if len(name) > limits.storage.SNAPSHOT_NAME_BYTES_MAX or not _NAME.fullmatch(name):
            raise UsageError(
                f"snapshot name {name!r} is invalid: it must be 1 to "
                f"{limits.storage.SNAPSHOT_NAME_BYTES_MAX} letters, digits, '.', '_' or '-', and "
                "start with a letter or digit"
            )
        return self._directory / f"{name}{SUFFIX}"

    def _prepare(self, target: Path, estimate: int) -> None:
        """Create the snapshot directory, delete unfinished files, and check for free space."""
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            for leftover in self._directory.glob(f"*{UNFINISHED_SUFFIX}*"):
                # A complete snapshot may have ".unfinished" in its name.
                if leftover.suffix != SUFFIX:
                    leftover.unlink(missing_ok=True)
            exists = target.exists()
            free, total_bytes = free_bytes(self._directory)
        except OSError as error:
            raise StorageError(
                f"snapshot directory {self._directory} cannot be written: {error.strerror}"
            ) from error
        if exists:
            raise UsageError(f"snapshot {target.name.removesuffix(SUFFIX)!r} already exists")
        available = free - self._options.reserve(total_bytes)
        if estimate > available:
            raise RefusedError(
                f"not enough free space for a snapshot in {self._directory}: it needs about "
                f"{estimate:,} bytes, and {max(available, 0):,} are free above the reserve"
            )

    async def _create(
        self, initial_status: SnapshotStatus, prepared: Future[None], writer: SnapshotWriter
    ) -> None:
        failure, size = "the snapshot was interrupted", 0
        try:
            await asyncio.wrap_future(prepared)
            size = await asyncio.wrap_future(run_detached(writer.run))
            failure = ""
        except DynaKVError as error:
            failure = str(error)
        finally:
            self._source.set_long_read(running=False)
            self._latest = replace(
                initial_status,
                state=SnapshotState.FAILED if failure else SnapshotState.COMPLETE,
                bytes_done=size,
                duration_ms=int((time.monotonic() - self._started_s) * 1000),
                error=failure,
            )

    def _list_directory(self, running: SnapshotStatus | None) -> tuple[list[SnapshotStatus], int]:
        """Return the complete snapshots, and the current size in bytes of the one in progress."""
        try:
            bytes_done = (
                0 if running is None else file_size(unfinished_path(self._path(running.name)))
            )
            paths = sorted(self._directory.glob(f"*{SUFFIX}"), key=lambda p: (p.stat().st_mtime, p))
            newest = paths[-limits.storage.SNAPSHOTS_LISTED_MAX :]
            return [_read_status(path, self._source) for path in newest], bytes_done
        except OSError as error:
            raise StorageError(
                f"snapshot directory {self._directory} cannot be read: {error.strerror}"
            ) from error


def _read_status(path: Path, source: SnapshotSource) -> SnapshotStatus:
    """Return the status of a snapshot file, which is FAILED if its header or state is unreadable.

    The records are not verified here. Raises OSError.
    """
    stat = path.stat()
    sequence, error = 0, ""
    try:
        key = data_key.find_snapshot_key(path, source.master_keys, source.database.parent)
        sequence = reader.read_commit_sequence(path, key)
    except (apsw.Error, StorageError) as problem:
        error = str(problem)
    return SnapshotStatus(
        path.name.removesuffix(SUFFIX),
        str(path),
        SnapshotState.FAILED if error else SnapshotState.COMPLETE,
        stat.st_size,
        stat.st_size,
        int(stat.st_mtime * 1000),
        commit_sequence=sequence,
        error=error,
    )
