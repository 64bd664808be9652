"""The parts that backups and restores share: retries, the throttle, workers and checkpoints."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Protocol, TypeVar

from dynakv import limits
from dynakv.errors import RefusedError, UnknownOutcomeError

_Item = TypeVar("_Item")


class Connection(Protocol):
    """A connection to any node of one cluster, for one call at a time."""

    async def call(self, method: str, request: object, timeout_ms: int = 0) -> Any:
        """Call an RPC by name, and raise the errors of `dynakv.errors`."""

    async def close(self) -> None:
        """Close the channel, so that the next call prefers another node."""


class Reporter(Protocol):
    """The receiver of a job's messages to the user."""

    def progress(self, text: str, done: int, total: int) -> None:
        """Show the progress. `done` and `total` have the same unit, such as bytes."""

    def note(self, text: str) -> None:
        """Print a message, which later progress updates do not overwrite."""


class Throttle:
    """Spaces out transfers so that they stay below a number of bytes per second.

    Each transfer delays the next one in proportion to its size. The throttle does not save up
    unused time, so a job that has been idle continues at the same rate.
    """

    def __init__(self, bytes_per_second: int) -> None:
        """Create a throttle. A rate of 0 means no limit."""
        self._bytes_per_second = bytes_per_second
        self._free_at_s = 0.0

    def reserve(self, size_bytes: int, now_s: float) -> float:
        """Count a transfer, and return the seconds by which the limit delays its start."""
        if not self._bytes_per_second:
            return 0.0
        start_s = max(now_s, self._free_at_s)
        self._free_at_s = start_s + size_bytes / self._bytes_per_second
        return start_s - now_s

    async def wait(self, size_bytes: int) -> None:
        """Count a transfer, and wait until the limit allows it to start."""
        await asyncio.sleep(self.reserve(size_bytes, time.monotonic()))


class Job:
    """The connections, the throttle and the reporter of one backup or restore.

    A job has one worker for each connection. A worker is identified by its index in `connections`.
    """

    def __init__(
        self, connections: Sequence[Connection], bytes_per_second: int, reporter: Reporter
    ) -> None:
        self.connections = connections
        self.throttle = Throttle(bytes_per_second)
        self.reporter = reporter

    async def call(self, method: str, request: object, worker: int = 0) -> Any:
        """Call an idempotent RPC, and retry it on other nodes after a transient failure.

        Args:
            method: The name of the RPC, such as "ExportGroup".
            request: Its protobuf request.
            worker: The index of the connection to use.

        Returns:
            The protobuf response.

        Raises:
            UsageError: The cluster rejected the request.
            RefusedError: The request kept failing for `BACKUP_RETRY_MS_MAX`.
        """
        connection = self.connections[worker]
        deadline_s = time.monotonic() + limits.storage.BACKUP_RETRY_MS_MAX / 1000
        pause_ms, is_reported = 50, False
        while True:
            try:
                return await connection.call(
                    method, request, limits.storage.BACKUP_REQUEST_TIMEOUT_MS
                )
            except (RefusedError, UnknownOutcomeError) as error:
                if time.monotonic() >= deadline_s:
                    raise RefusedError(
                        f"{method} kept failing: {error}\nRun the same command again to resume"
                    ) from None
                if pause_ms == limits.storage.BACKUP_RETRY_PAUSE_MS_MAX and not is_reported:
                    is_reported = True
                    self.reporter.note(f"retrying {method}: {error}")
            await connection.close()
            await asyncio.sleep(pause_ms / 1000)
            pause_ms = min(2 * pause_ms, limits.storage.BACKUP_RETRY_PAUSE_MS_MAX)


async def run_workers(
    workers: int, items: Iterable[_Item], process: Callable[[_Item, int], Awaitable[None]]
) -> None:
    """Call `process(item, worker)` for every item.

    At most `workers` calls run at a time. The first error cancels the other calls and is raised.
    """
    remaining = iter(items)

    async def work(worker: int) -> None:
        for item in remaining:
            await process(item, worker)

    try:
        async with asyncio.TaskGroup() as group:
            for worker in range(workers):
                group.create_task(work(worker))
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


class Checkpoints:
    """The schedule on which a job saves its progress. Saving takes at most a tenth of the time."""

    def __init__(self, save: Callable[[int], Awaitable[None]], interval_ms: int) -> None:
        """Create the schedule. `save` receives the index of the worker that calls it."""
        self._save = save
        self._interval_s = interval_ms / 1000
        self._due_s = time.monotonic() + self._interval_s

    async def save_if_due(self, worker: int) -> None:
        """Save the progress, unless that happened recently or is happening now."""
        started_s = time.monotonic()
        if started_s >= self._due_s:
            self._due_s = float("inf")
            await self._save(worker)
            now_s = time.monotonic()
            self._due_s = now_s + max(self._interval_s, 9 * (now_s - started_s))
