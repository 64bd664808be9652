"""Fixtures for all storage tests."""

import pytest

from dynakv import limits


@pytest.fixture(autouse=True)
def unlimited_count_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a count cover all its groups, even if the machine is busy."""
    monkeypatch.setattr(limits.coordinator, "COUNT_TASK_MS", 3_600_000)
