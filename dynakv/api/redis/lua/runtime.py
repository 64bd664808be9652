"""The state that all scripts of one node share."""

import asyncio
from collections.abc import Callable, Coroutine

from dynakv import limits
from dynakv.api.redis.lua.cache import ScriptCache
from dynakv.api.redis.lua.locks import KeyLocks, WaitingScripts
from dynakv.api.redis.lua.pool import WorkerPool


class ScriptRuntime:
    """The loaded scripts, the key locks, the workers and the running scripts of a node."""

    def __init__(self) -> None:
        """Create the state. No process starts until a script runs."""
        self.cache = ScriptCache()
        self.locks = KeyLocks()
        self.waiting = WaitingScripts()
        self.workers = WorkerPool()
        self.tasks: set[asyncio.Task[None]] = set()
        self._pending_bytes = 0

    def try_start(self, run: Callable[[], Coroutine[None, None, None]], size_bytes: int) -> bool:
        """Run a command in a task that `close` cancels. Return False if too much is pending."""
        if (
            len(self.tasks) >= limits.redis.PENDING_SCRIPTS_MAX
            or self._pending_bytes + size_bytes > limits.redis.PENDING_SCRIPTS_BYTES_MAX
        ):
            return False

        def on_done(task: asyncio.Task[None]) -> None:
            self.tasks.discard(task)
            self._pending_bytes -= size_bytes

        task = asyncio.get_running_loop().create_task(run())
        self.tasks.add(task)
        self._pending_bytes += size_bytes
        task.add_done_callback(on_done)
        return True

    async def close(self) -> None:
        """Cancel the running scripts and end all workers."""
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        self.workers.close()
