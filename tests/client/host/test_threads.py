"""Clients in processes that gevent or eventlet has patched."""

import asyncio
from importlib.util import find_spec
from typing import Any

import pytest

from tests.support.fake_servers import FakeNode, World
from tests.support.scripts import run_script

needs_gevent = pytest.mark.skipif(not find_spec("gevent"), reason="gevent is not installed")


@pytest.mark.slow
@needs_gevent
@pytest.mark.parametrize(
    "imports_first",
    [False, pytest.param(True, marks=pytest.mark.nightly)],
    ids=["patched first", "imported first"],
)
def test_a_call_under_gevent_blocks_only_its_greenlet(world: World, imports_first: bool) -> None:
    async def hold_reads_until_the_write(_: FakeNode, request: Any, __: Any) -> None:
        while request.steps[0].HasField("get") and b"awaited" not in world.values:  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    world.script(*[hold_reads_until_the_write] * 2)
    script = f"""
if {imports_first}:
    from dynakv import Client
from gevent import monkey
monkey.patch_all()
import asyncio, gevent
from dynakv import AsyncClient, Client, UsageError
with Client({world.endpoints}, timeout=30, attempt_timeout=30) as client:
    waiting = gevent.spawn(client.get, "awaited")
    gevent.sleep(0)
    with Client({world.endpoints}, timeout=30) as other:
        other.put("awaited", "v")
    print(waiting.get())
    writes = [gevent.spawn(client.put, f"k{{i}}", "v") for i in range(50)]
    gevent.joinall(writes, raise_error=True)
    print(len(list(client.list(prefix="k"))))
try:
    asyncio.run(AsyncClient({world.endpoints}).get("k"))
except UsageError as error:
    print("use dynakv.Client" in str(error))
"""
    assert run_script(script) == ["b'v'", "50", "True"]


@pytest.mark.slow
@needs_gevent
def test_the_threads_of_a_client_take_no_lock_of_gevent(world: World) -> None:
    """A thread without a gevent hub may never wake up if it has to wait for such a lock."""
    script = f"""
from _thread import get_ident
from gevent import monkey
monkey.patch_all()
import traceback
from gevent.thread import LockType
from dynakv import Client
main_thread = get_ident()
def report(method):
    def reporting(*args, **kwargs):
        if get_ident() != main_thread:
            print("".join(traceback.format_stack()))
        return method(*args, **kwargs)
    return reporting
LockType.acquire, LockType.__enter__ = report(LockType.acquire), report(LockType.__enter__)
with Client({world.endpoints}, timeout=30) as client:
    client.put("k", "v")
    client.get("k")
print("done")
"""
    assert run_script(script) == ["done"]


@pytest.mark.nightly
@needs_gevent
def test_clients_under_gevent_open_and_close_concurrently(world: World) -> None:
    """Their threads compete for gRPC's global lock, which must not be a lock of gevent."""
    script = f"""
from gevent import monkey
monkey.patch_all()
import gevent, sys
from dynakv import Client
sys.setswitchinterval(1e-5)
def use():
    with Client({world.endpoints}, timeout=20) as client:
        client.get("k")
for _ in range(30):
    gevent.joinall([gevent.spawn(use) for _ in range(4)], raise_error=True)
print("done")
"""
    assert run_script(script) == ["done"]


@pytest.mark.nightly
@pytest.mark.skipif(not find_spec("eventlet"), reason="eventlet is not installed")
def test_a_call_under_eventlet_fails_at_once(world: World) -> None:
    script = f"""
import eventlet
eventlet.monkey_patch()
from dynakv import Client, UsageError
try:
    Client({world.endpoints}).get("k")
except UsageError as error:
    print("use gevent or threads" in str(error))
"""
    assert run_script(script) == ["True"]
