"""Locks that let the scripts on the same keys run one at a time on this node.

Scripts are optimistic transactions (`commands/optimistic.py`), so concurrent scripts on one key
would conflict and start again. The locks only avoid that work. Atomicity does not depend on them.
"""

import asyncio
from collections.abc import AsyncIterator, Hashable, Iterable
from contextlib import asynccontextmanager
from itertools import islice
from typing import Any

from dynakv import limits


class KeyLocks:
    """First-in, first-out locks on keys.

    A task queues for all its keys in one step, so two tasks can never wait for each other.
    """

    def __init__(self) -> None:
        """Start without locked keys."""
        # For each keyspace and key, the event that the last task in the queue sets when it is done.
        self._last: dict[tuple[str, bytes], asyncio.Event] = {}

    @asynccontextmanager
    async def hold(self, keyspace: str, keys: Iterable[bytes]) -> AsyncIterator[None]:
        """Wait for the earlier holders of the keys, and hold the keys until the block ends."""
        names = {(keyspace, key) for key in keys}
        earlier = [self._last[name] for name in names if name in self._last]
        done = asyncio.Event()
        self._last.update(dict.fromkeys(names, done))
        try:
            while earlier:
                await earlier.pop().wait()
            yield
        finally:
            done.set()
            for name in names:
                if self._last.get(name) is done:
                    del self._last[name]


class WaitingScripts:
    """Queues of the scripts that wait for a lock. The scripts in one queue can share a commit."""

    def __init__(self) -> None:
        """Start without queues."""
        self._queues: dict[Hashable, dict[Any, None]] = {}

    def add(self, queue_id: Hashable, script: object) -> None:
        """Add a script at the end of a queue."""
        self._queues.setdefault(queue_id, {})[script] = None

    def discard(self, queue_id: Hashable, script: object) -> None:
        """Remove a script from a queue if it is there."""
        queue = self._queues.get(queue_id, {})
        queue.pop(script, None)
        if not queue:
            self._queues.pop(queue_id, None)

    def first(self, queue_id: Hashable) -> list[Any]:
        """Return the oldest scripts of a queue that fit into one commit with a running script."""
        queue = self._queues.get(queue_id, {})
        return list(islice(queue, limits.redis.SHARED_COMMIT_SCRIPTS_MAX - 1))
