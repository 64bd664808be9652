"""Fixtures that start fake nodes for the tests of the clients and the commands."""

import asyncio
import threading
from collections.abc import Iterator

import pytest

from tests.support import fake_servers
from tests.support.cli_store import FakeStore, serving
from tests.support.fake_servers import World


@pytest.fixture
def store() -> Iterator[FakeStore]:
    """Yield a fake node that listens on `store.endpoint`."""
    fake = FakeStore()
    with serving(fake):
        yield fake


@pytest.fixture
def world() -> Iterator[World]:
    """Yield a fake cluster whose event loop runs in another thread."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    running = fake_servers.world()
    try:
        yield asyncio.run_coroutine_threadsafe(running.__aenter__(), loop).result(10)
    finally:
        asyncio.run_coroutine_threadsafe(running.__aexit__(None, None, None), loop).result(10)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
