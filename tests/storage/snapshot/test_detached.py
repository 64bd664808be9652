"""Detached."""

import threading

import pytest

from dynakv.storage.snapshot.detached import run_detached


def test_a_job_ends_with_its_result_or_its_error() -> None:
    assert run_detached(lambda: 7).result(10) == 7
    with pytest.raises(ZeroDivisionError):
        run_detached(lambda: 1 // 0).result(10)


def test_a_job_that_hangs_keeps_no_process_alive() -> None:
    go_on = threading.Event()
    future = run_detached(lambda: (threading.current_thread().daemon, go_on.wait(10)))
    assert not future.cancel()  # who stops waiting does not break it
    go_on.set()
    assert future.result(10) == (True, True)
