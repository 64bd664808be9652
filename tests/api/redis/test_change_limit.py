"""The limit on FLUSHDB, which keeps a keyspace's admin from flooding the audit log."""

import pytest
from redis.asyncio import Redis
from redis.exceptions import ResponseError

from dynakv import limits
from dynakv.api.redis.server import serve
from tests.support.access_matrix import APP_KEY, APP_VALUE, PASSWORD, secured_node
from tests.support.processes import async_test


@async_test
async def test_a_flush_over_the_limit_deletes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.security, "USER_CHANGES_BURST", 1)
    monkeypatch.setattr(limits.security, "USER_CHANGE_INTERVAL_MS", 3_600_000)
    async with secured_node() as node:
        listener = await serve(node.driver, "127.0.0.1:0")
        try:
            async with Redis(
                host="127.0.0.1", port=listener.port, db=1, username="owner", password=PASSWORD
            ) as client:
                await client.flushdb()
                await client.set(APP_KEY, APP_VALUE)
                with pytest.raises(ResponseError, match="OVERLOADED"):
                    await client.flushdb()
                assert await client.get(APP_KEY) == APP_VALUE
        finally:
            await listener.stop()
