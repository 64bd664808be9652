"""No call outlives its timeout, whatever it is waiting for."""

import asyncio

import pytest

from dynakv import AsyncClient, BatchError, RefusedError, UnknownOutcomeError
from dynakv.client import settings
from dynakv.client.cluster.channels import Channels
from tests.support.fake_servers import World, run


def test_calls_end_although_their_attempts_do_not(monkeypatch: pytest.MonkeyPatch) -> None:
    async def never_return(*_: object) -> None:
        await asyncio.Event().wait()

    async def scenario(world: World) -> None:
        async with AsyncClient(world.endpoints, timeout=30) as client:
            await client.put("k", "v")
            monkeypatch.setattr(settings, "OVERRUN_MS", 0)
            monkeypatch.setattr(Channels, "_invoke", never_return)
            pipe = client.pipeline(timeout=0.5)
            pipe.put("k", "v")
            errors = await asyncio.gather(
                client.get("k", timeout=0.5),
                client.put("k", "v", timeout=0.5),
                client.put_many({"k": "v"}, timeout=0.5),
                pipe.execute(),
                client.count(timeout=0.5),
                client.ring(timeout=0.5),
                return_exceptions=True,
            )
            assert [type(error) for error in errors] == [
                *(RefusedError, UnknownOutcomeError, BatchError, BatchError),
                *(RefusedError, RefusedError),
            ]
            assert client._dispatcher.unfinished == 0

    run(scenario)
