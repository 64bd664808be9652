"""A client with default settings, while real nodes are killed or paused and then restarted."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from dynakv import AsyncClient
from dynakv.testing import Cluster, NodeProcess

pytestmark = pytest.mark.slow

CALLERS = 16
PUTS_PER_PHASE = 20  # Minimum puts per caller between two faults.


class Caller:
    """A task that writes increasing numbers to its own key and reads them back."""

    def __init__(self, client: AsyncClient, name: str) -> None:
        self.client = client
        self.key = name
        self.acknowledged = 0
        self.goal = 0
        self.goal_reached = asyncio.Event()
        self.errors: list[str] = []
        self.is_stopped = False

    async def run(self) -> None:
        while not self.is_stopped:
            number = self.acknowledged + 1
            try:
                await self.client.put(self.key, str(number))
                self.acknowledged = number
                found = await self.client.get(self.key)
            except Exception as error:  # noqa: BLE001 - the test reports any error
                self._end(f"{type(error).__name__}: {error}")
                return
            if found != str(number).encode():
                self._end(f"{self.key}: read {found!r} after {number} was acknowledged")
                return
            if self.acknowledged >= self.goal:
                self.goal_reached.set()

    def _end(self, error: str) -> None:
        self.errors.append(error)
        self.is_stopped = True
        self.goal_reached.set()

    async def progress(self) -> None:
        """Wait for PUTS_PER_PHASE more acknowledged puts, or for a failure."""
        self.goal = self.acknowledged + PUTS_PER_PHASE
        if not self.is_stopped:
            self.goal_reached.clear()
        await self.goal_reached.wait()


async def wait_until_serving(node: NodeProcess) -> None:
    """Wait until the node can coordinate a write that all replicas acknowledge."""
    async with AsyncClient(node.client, timeout=30) as client:
        await client.put(f"probe of {node.node_id}", "v", level="all")


Event = Callable[[NodeProcess], object]


@pytest.mark.parametrize(
    ("stop", "restart", "coalesce"),
    [
        (NodeProcess.kill, NodeProcess.start, True),
        (NodeProcess.kill, NodeProcess.start, False),
        (NodeProcess.pause, NodeProcess.resume, True),
    ],
    ids=["kill -9", "kill -9, one by one", "pause"],
)
def test_losing_each_node_in_turn_shows_no_error_and_no_older_value(
    tmp_path: Path, stop: Event, restart: Event, coalesce: bool
) -> None:
    async def scenario(nodes: Cluster) -> None:
        async with AsyncClient(nodes.endpoints, coalesce=coalesce) as client:
            callers = [Caller(client, f"caller {i}") for i in range(CALLERS)]
            tasks = [asyncio.create_task(caller.run()) for caller in callers]

            async def progress() -> None:
                await asyncio.gather(*(caller.progress() for caller in callers))

            for node in nodes:
                await progress()
                await asyncio.to_thread(stop, node)
                await progress()
                restart(node)
                await wait_until_serving(node)
            await progress()
            for caller in callers:
                caller.is_stopped = True
            await asyncio.gather(*tasks)
            assert not [error for caller in callers for error in caller.errors]
            for caller in callers:
                found = await client.get(caller.key, level="all")
                assert found == str(caller.acknowledged).encode()

    async def bounded() -> None:
        async with asyncio.timeout(120):
            await scenario(nodes)

    with Cluster(keyspaces=(), directory=tmp_path, proxies=False) as nodes:
        asyncio.run(bounded())
