"""`Resolver` runs one lookup at a time and falls back on the previous addresses."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from dynakv.transport import resolver
from dynakv.transport.resolver import Resolver


class FakeNameServer:
    """A name server that responds when the test completes `answer`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.lookups = 0
        self.answer: asyncio.Future[list[str]] = asyncio.get_running_loop().create_future()
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", self._getaddrinfo)

    async def _getaddrinfo(self, host: str, port: None, **_: object) -> list[tuple[object, ...]]:
        del host, port
        self.lookups += 1
        return [(0, 0, 0, "", (address, 0)) for address in await self.answer]


def run(test: Callable[[], Awaitable[None]]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(60):
            await test()

    asyncio.run(bounded())


def test_concurrent_callers_share_one_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        names, host = FakeNameServer(monkeypatch), Resolver("n1.example")
        waiting = [asyncio.ensure_future(host.addresses()) for _ in range(3)]
        await asyncio.sleep(0.01)
        names.answer.set_result(["10.0.0.1", "10.0.0.2", "10.0.0.1"])
        assert await asyncio.gather(*waiting) == 3 * [["10.0.0.1", "10.0.0.2"]]
        assert names.lookups == 1

    run(test)


def test_the_previous_addresses_are_used_while_a_lookup_hangs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test() -> None:
        monkeypatch.setattr(resolver, "REFRESH_WAIT_S", 0.01)
        names, host = FakeNameServer(monkeypatch), Resolver("n1.example")
        names.answer.set_result(["10.0.0.1"])
        await host.addresses()
        names.answer = asyncio.get_running_loop().create_future()
        assert await host.addresses() == ["10.0.0.1"]
        assert await host.addresses() == ["10.0.0.1"]
        assert names.lookups == 2

    run(test)


def test_an_unknown_host_fails_and_an_ip_address_needs_no_lookup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test() -> None:
        names, host = FakeNameServer(monkeypatch), Resolver("n1.example")
        names.answer.set_exception(OSError("no such name"))
        with pytest.raises(OSError, match="cannot resolve the host name n1"):
            await host.addresses()
        assert await Resolver("::1").addresses() == ["::1"]
        assert names.lookups == 1

    run(test)
