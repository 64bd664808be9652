"""The background thread of the synchronous client."""

import os
import signal
import threading

import pytest

from dynakv import Client, Credentials
from dynakv.client import settings
from dynakv.client.aio import AsyncClient
from dynakv.client.host.loop_thread import LoopThread
from dynakv.errors import UnknownOutcomeError, UsageError
from tests.support.fake_servers import World


async def nothing() -> None:
    """Return immediately."""


def make_loop_thread() -> LoopThread:
    return LoopThread(AsyncClient(["127.0.0.1:1"]))


def test_a_signal_handler_can_close_the_client_during_a_call() -> None:
    loop_thread = make_loop_thread()
    loop_thread.wait(nothing())
    before = signal.signal(signal.SIGUSR1, lambda *_: loop_thread.close())
    try:
        with loop_thread._state.lock:  # as in the middle of a call
            os.kill(os.getpid(), signal.SIGUSR1)
            while not loop_thread._is_closed:
                pass
    finally:
        signal.signal(signal.SIGUSR1, before)
    with pytest.raises(UsageError, match="this client is closed"):
        loop_thread.wait(nothing())


def test_a_call_from_the_loop_thread_fails_instead_of_deadlocking() -> None:
    loop_thread = make_loop_thread()
    loop_thread.wait(nothing())
    state = loop_thread._state
    assert state.loop is not None
    errors: list[BaseException] = []
    done = threading.Event()

    def collected() -> None:  # Simulates a __del__ in the loop thread.
        try:
            loop_thread.wait(nothing())
        except UsageError as error:
            errors.append(error)
        loop_thread.close()
        done.set()

    state.loop.call_soon_threadsafe(collected)
    assert done.wait(10)
    assert len(errors) == 1
    assert state.thread is not None
    state.thread.join(10)
    assert not state.thread.is_alive()


def test_a_call_ends_although_the_loop_thread_is_blocked(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    release = threading.Event()

    def token() -> str:
        release.wait()
        return "a.b.c"

    with Client(world.endpoints, timeout=60, credentials=Credentials(token=token)) as client:
        with monkeypatch.context() as patch:
            patch.setattr(settings, "LOOP_STALL_MS", 50)
            try:
                with pytest.raises(UnknownOutcomeError, match="background thread is blocked"):
                    client.put("k", "v", timeout=0.2)
            finally:
                release.set()
        assert client.get("other") is None
