"""Settings for the whole test suite: timeouts by tier, and reproducible property tests."""

import tempfile
from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis.configuration import set_hypothesis_home_dir

# Hypothesis caches data in its home directory, which must not be inside the source tree.
set_hypothesis_home_dir(Path(tempfile.gettempdir()) / "dynakv-hypothesis")
settings.register_profile(
    "dynakv", derandomize=True, deadline=None, max_examples=150, database=None
)
settings.load_profile("dynakv")

# The timeouts only end tests that hang, so they are generous enough for a busy machine.
TIMEOUTS_S = {"nightly": 3600, "slow": 600}


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Give the tests of the second and third tier a longer timeout than pyproject.toml does."""
    for item in items:
        tier = next((tier for tier in TIMEOUTS_S if item.get_closest_marker(tier)), None)
        if tier is not None:
            item.add_marker(pytest.mark.timeout(TIMEOUTS_S[tier]))
