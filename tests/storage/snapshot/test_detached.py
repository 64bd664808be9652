"""Tests of jobs that run on detached daemon threads."""

import threading

import pytest

from dynakv.storage.snapshot.detached import run_detached


def test_the_future_has_the_result_or_the_exception_of_the_job() -> None:
    assert run_detached(lambda: 7).result(10) == 7
    with pytest.raises(ZeroDivisionError):
        run_detached(lambda: 1 // 0).result(10)


def test_a_job_runs_on_a_daemon_thread_and_cannot_be_cancelled() -> None:
    resume = threading.Event()
    future = run_detached(lambda: (threading.current_thread().daemon, resume.wait(10)))
    assert not future.cancel()  # a caller that stops waiting does not affect the job
    resume.set()
    assert future.result(10) == (True, True)
