"""The background thread of the synchronous client."""

import os
import signal
import threading

import pytest

from dynakv.client.aio import AsyncClient
from dynakv.client.host.loop_thread import LoopThread
from dynakv.errors import UsageError


async def nothing() -> None:
    """Return immediately."""


def make_loop_thread() -> LoopThread:
    return LoopThread(AsyncClient(["127.0.0.1:1"]))


def test_a_signal_handler_can_close_the_client_during_a_call() -> None:
    loop_thread = make_loop_thread()
    loop_thread.wait(nothing())
    before = signal.signal(signal.SIGUSR1, lambda *_: loop_thread.close())
    try:
        with loop_thread._lock:  # as in the middle of a call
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
    assert loop_thread._loop is not None
    errors: list[BaseException] = []
    done = threading.Event()

    def collected() -> None:  # Simulates a __del__ in the loop thread.
        try:
            loop_thread.wait(nothing())
        except UsageError as error:
            errors.append(error)
        loop_thread.close()
        done.set()

    loop_thread._loop.call_soon_threadsafe(collected)
    assert done.wait(10)
    assert len(errors) == 1
    assert loop_thread._thread is not None
    loop_thread._thread.join(10)
    assert not loop_thread._thread.is_alive()
