"""Snapshots of one node while it serves: a second database file, whole, consistent and verified.

How one is made, and what bounds its cost, is in `storage/snapshot/writer.py`. A snapshot gets its
name only when it is durable and was read back, so a file with the suffix `.db` is complete. What an
interrupted one left behind is removed when the next begins.

The folder may lie on a network mount that hangs: the event loop touches it never, and whoever asks
for a snapshot waits for it only for a moment. So does the end of the node.
"""

import asyncio
import re
import sqlite3
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from dynakv import limits
from dynakv.errors import DynaKVError, RefusedError, StorageError, UsageError
from dynakv.node.status import SnapshotState, SnapshotStatus
from dynakv.storage.directory import SNAPSHOTS, free_bytes
from dynakv.storage.snapshot import reader
from dynakv.storage.snapshot.detached import aside
from dynakv.storage.snapshot.writer import (
    UNFINISHED,
    Copying,
    Costs,
    Source,
    size_of,
    unfinished,
)

SUFFIX: Final = ".db"
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
# The event loop stands still for so long at most, once for each snapshot, to say at once that a
# name is taken or the disk is full. A local disk answers within 1 ms.
_REFUSAL_MS: Final = 50
_ASKS_MAX: Final = 4  # lists and removals under way, a thread each
_DEFAULT: Final = Costs()

T = TypeVar("T")


class Snapshots:
    """The snapshots of an open store; at most one is being made. Use it in the store's loop."""

    def __init__(self, source: Source, folder: Path | None = None, costs: Costs = _DEFAULT) -> None:
        """Keep them in `folder`, which nobody else uses; None: in the data directory."""
        self._source = source
        self._database = source.database
        self._folder = folder or self._database.parent / SNAPSHOTS
        self._costs = costs
        self._copying: Copying | None = None
        self._task: asyncio.Task[None] | None = None
        self._latest: SnapshotStatus | None = None
        self._began_s = 0.0
        self._asked: list[Future[Any]] = []  # of the folder, which may not have answered yet

    def begin(self, name: str) -> SnapshotStatus:
        """Begin to make the snapshot `name` ("": one is given); return how it stands.

        Raises UsageError for a bad name or one that is taken, RefusedError while another is being
        made or where the disk has no room, StorageError where the folder cannot be used. A folder
        that does not answer at once says the latter three through `listed`.
        """
        running = self.running()
        if running is not None:
            raise RefusedError(f"snapshot {running.name!r} is being made: one at a time")
        name = name or time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        target = self._path(name)
        # What the log holds beyond the file is mostly newer versions of pages in it.
        estimate = self._database.stat().st_size
        prepared = aside(partial(self._prepare, target, estimate))
        wait([prepared], _REFUSAL_MS / 1000)
        if prepared.done():
            prepared.result()
        self._began_s = time.monotonic()
        self._latest = SnapshotStatus(
            name, str(target), SnapshotState.RUNNING, 0, estimate, int(time.time() * 1000)
        )
        self._copying = Copying(self._source, target, self._costs)
        self._source.reads_long(reading=True)
        making = self._make(self._latest, prepared, self._copying)
        self._task = asyncio.get_running_loop().create_task(making)
        return self._latest

    def running(self) -> SnapshotStatus | None:
        """Return the one that is being made, as it was when it began, or None."""
        latest = self._latest
        return latest if latest is not None and latest.state is SnapshotState.RUNNING else None

    async def listed(self) -> list[SnapshotStatus]:
        """Return all that are complete, oldest first, then the one being made or the last failed.

        Raises StorageError.
        """
        running = self.running()
        found, done = await self._ask(partial(self._look, running))
        latest = self._latest
        if latest is not None and latest.state is SnapshotState.FAILED:
            return [*found, latest]
        if running is None:
            return found
        if latest is not running:  # it is complete since, perhaps behind the look
            return await self.listed()
        took_ms = int((time.monotonic() - self._began_s) * 1000)
        whole = max(running.bytes_estimated, done)
        return [
            *found,
            replace(running, bytes_done=done, bytes_estimated=whole, duration_ms=took_ms),
        ]

    async def delete(self, name: str) -> None:
        """Remove a complete snapshot. Raises UsageError where there is none, StorageError."""
        path = self._path(name)
        try:
            await self._ask(path.unlink)
        except FileNotFoundError:
            raise UsageError(f"snapshot {name!r} does not exist in {self._folder}") from None
        except OSError as error:
            raise StorageError(f"snapshot {path} cannot be removed: {error.strerror}") from error

    async def wait(self) -> None:
        """Return when none is being made."""
        if self._task is not None:
            await asyncio.wait((self._task,))

    async def stop(self) -> None:
        """Give up what is being made, and see it end; not where its folder hangs."""
        task, copying = self._task, self._copying
        if task is None or copying is None:
            return
        end_s = time.monotonic() + self._costs.stop_ms / 1000
        while not task.done() and time.monotonic() < end_s:
            copying.give_up("the node stopped")
            await asyncio.wait((task,), timeout=limits.storage.SNAPSHOT_POLL_MS / 1000)
        task.cancel()
        await self.wait()

    async def _ask(self, job: Callable[[], T]) -> T:
        """Return what `job` returns, which touches the folder."""
        self._asked = [asked for asked in self._asked if not asked.done()]
        if len(self._asked) >= _ASKS_MAX:
            raise StorageError(
                f"snapshot folder {self._folder} does not answer: {len(self._asked)} requests wait"
            )
        asked = aside(job)
        self._asked.append(asked)
        return await asyncio.wrap_future(asked)

    def _path(self, name: str) -> Path:
        if len(name) > limits.storage.SNAPSHOT_NAME_BYTES_MAX or not _NAME.fullmatch(name):
            raise UsageError(
                f"snapshot name {name!r}: must be 1 to {limits.storage.SNAPSHOT_NAME_BYTES_MAX} letters, "
                "digits, '.', '_' and '-', the first a letter or digit"
            )
        return self._folder / f"{name}{SUFFIX}"

    def _prepare(self, target: Path, estimate: int) -> None:
        """Make the folder, and see that there is room for about `estimate` bytes."""
        try:
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            for left in self._folder.glob(f"*{UNFINISHED}*"):
                if left.suffix != SUFFIX:  # else it is complete, and that is in its name
                    left.unlink(missing_ok=True)
            taken = target.exists()
            free, whole = free_bytes(self._folder)
        except OSError as error:
            raise StorageError(
                f"snapshot folder {self._folder} cannot be written: {error.strerror}"
            ) from error
        if taken:
            raise UsageError(f"snapshot {target.name.removesuffix(SUFFIX)!r} exists already")
        room = free - self._costs.reserve(whole)
        if estimate > room:
            raise RefusedError(
                f"no room for a snapshot in {self._folder}: it needs about {estimate:,} bytes, and "
                f"{max(room, 0):,} are free above the reserve"
            )

    async def _make(self, begun: SnapshotStatus, prepared: Future[None], copying: Copying) -> None:
        why, size = "it broke off", 0
        try:
            await asyncio.wrap_future(prepared)
            size = await asyncio.wrap_future(aside(copying.run))
            why = ""
        except DynaKVError as error:
            why = str(error)
        finally:
            self._source.reads_long(reading=False)
            self._latest = replace(
                begun,
                state=SnapshotState.FAILED if why else SnapshotState.COMPLETE,
                bytes_done=size,
                duration_ms=int((time.monotonic() - self._began_s) * 1000),
                error=why,
            )

    def _look(self, running: SnapshotStatus | None) -> tuple[list[SnapshotStatus], int]:
        """Return all that are complete, and how many bytes the one being made has."""
        try:
            done = 0 if running is None else size_of(unfinished(self._path(running.name)))
            paths = sorted(self._folder.glob(f"*{SUFFIX}"), key=lambda p: (p.stat().st_mtime, p))
            return [_complete(path) for path in paths[-limits.storage.SNAPSHOTS_LISTED_MAX :]], done
        except OSError as error:
            raise StorageError(
                f"snapshot folder {self._folder} cannot be read: {error.strerror}"
            ) from error


def _complete(path: Path) -> SnapshotStatus:
    """Return what a complete snapshot says, or what is wrong with it. Raises OSError."""
    stat = path.stat()
    sequence, error = 0, ""
    try:
        sequence = reader.commit_sequence(path)
    except (sqlite3.Error, StorageError) as broken:
        error = str(broken)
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
