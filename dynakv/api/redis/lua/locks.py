"""Locks that let the scripts on the same keys run one at a time on this node.

The locks only prevent wasted attempts on a hot key. Atomicity does not depend on them.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager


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
