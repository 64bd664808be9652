"""The state that all scripts of one node share."""

import asyncio
from collections.abc import Coroutine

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

    def start(self, coroutine: Coroutine[None, None, None]) -> None:
        """Run a command in a task that `close` cancels."""
        task = asyncio.get_running_loop().create_task(coroutine)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    async def close(self) -> None:
        """Cancel the running scripts and end all workers."""
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        self.workers.close()
