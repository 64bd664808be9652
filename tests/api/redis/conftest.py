"""Fixtures for the tests of the Redis API."""

import pytest

from tests.support.redis import Client, Harness


@pytest.fixture
def harness() -> Harness:
    return Harness()


@pytest.fixture
def client(harness: Harness) -> Client:
    return harness.client()
