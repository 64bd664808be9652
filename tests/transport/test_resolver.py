"""Claims about `dynakv.transport.resolver`: one look-up at a time, and what was found stays good."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from dynakv.transport import resolver
from dynakv.transport.resolver import Resolver


class Names:
    """A name server that answers when it is told to."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.asked = 0
        self.answer: asyncio.Future[list[str]] = asyncio.get_running_loop().create_future()
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", self._look)

    async def _look(self, host: str, port: None, **_: object) -> list[tuple[object, ...]]:
        del host, port
        self.asked += 1
        return [(0, 0, 0, "", (address, 0)) for address in await self.answer]


def run(test: Callable[[], Awaitable[None]]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(10):
            await test()

    asyncio.run(bounded())


def test_all_wait_for_one_look_up_however_long_it_takes(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        names, host = Names(monkeypatch), Resolver("n1.example")
        waiting = [asyncio.ensure_future(host.addresses()) for _ in range(3)]
        await asyncio.sleep(0.01)
        names.answer.set_result(["10.0.0.1", "10.0.0.2", "10.0.0.1"])
        assert await asyncio.gather(*waiting) == 3 * [["10.0.0.1", "10.0.0.2"]]
        assert names.asked == 1

    run(test)


def test_what_was_found_is_good_enough_while_the_next_one_hangs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test() -> None:
        monkeypatch.setattr(resolver, "REFRESH_WAIT_S", 0.01)
        names, host = Names(monkeypatch), Resolver("n1.example")
        names.answer.set_result(["10.0.0.1"])
        await host.addresses()
        names.answer = asyncio.get_running_loop().create_future()
        assert await host.addresses() == ["10.0.0.1"]
        assert await host.addresses() == ["10.0.0.1"]
        assert names.asked == 2

    run(test)


def test_who_has_no_address_is_not_reached_and_an_address_needs_no_look_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test() -> None:
        names, host = Names(monkeypatch), Resolver("n1.example")
        names.answer.set_exception(OSError("no such name"))
        with pytest.raises(OSError, match="cannot resolve the host name n1"):
            await host.addresses()
        assert await Resolver("::1").addresses() == ["::1"]
        assert names.asked == 1

    run(test)
