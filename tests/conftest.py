"""Settings for the whole test suite: timeouts by tier, and reproducible property tests."""

import faulthandler
import gc
import logging
import os
import signal
import tempfile
from pathlib import Path

import hypothesis
import pytest
from hypothesis.configuration import set_hypothesis_home_dir
from pytest_timeout import Settings

# Hypothesis caches data in its home directory, which must not be inside the source tree.
set_hypothesis_home_dir(Path(tempfile.gettempdir()) / "dynakv-hypothesis")
hypothesis.settings.register_profile(
    "dynakv", derandomize=True, deadline=None, max_examples=150, database=None
)
hypothesis.settings.load_profile("dynakv")

# The timeouts only end tests that hang, so they are generous enough for a busy machine.
TIMEOUTS_S = {"nightly": 3600, "slow": 600}
STDERR = pytest.StashKey[int]()


def pytest_configure(config: pytest.Config) -> None:
    # Keep a descriptor of the real stderr, which pytest redirects while a test runs.
    config.stash[STDERR] = os.dup(2)
    # A shell starts background jobs with SIGINT ignored, and nohup ignores SIGHUP. Child processes
    # inherit that, but the tests that send these signals need the normal behavior.
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Give the tests of the second and third tier a longer timeout than pyproject.toml does."""
    for item in items:
        tier = next((tier for tier in TIMEOUTS_S if item.get_closest_marker(tier)), None)
        if tier is not None:
            item.add_marker(pytest.mark.timeout(TIMEOUTS_S[tier]))


def pytest_collection_finish() -> None:
    """Exempt the collected tests and modules from garbage collection, which would rescan them."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(tryfirst=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: Settings) -> None:
    """End the process if a test survives its timeout.

    pytest-timeout raises an exception from a signal handler. An event loop swallows that exception
    if it arrives inside a callback, and a blocked C call never sees it.
    """
    faulthandler.dump_traceback_later(
        settings.timeout + 30, exit=True, file=item.config.stash[STDERR]
    )


@pytest.hookimpl(tryfirst=True)
def pytest_timeout_cancel_timer(item: pytest.Item) -> None:
    faulthandler.cancel_dump_traceback_later()


def _is_not_from_an_earlier_test(record: logging.LogRecord) -> bool:
    """Return False for grpcio's error about a call that completed after its event loop had closed.

    grpcio has one completion queue per process. A later test's loop receives the result and logs
    the error, which would fail that test if it checks that nothing was logged.
    """
    error = record.exc_info[1] if record.exc_info else None
    return not ("PollerCompletionQueue" in str(record.msg) and str(error) == "Event loop is closed")


logging.getLogger("asyncio").addFilter(_is_not_from_an_earlier_test)
