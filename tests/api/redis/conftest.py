"""Fixtures for the tests of the Redis API."""

import pytest

from tests.support.redis import Client, Harness


@pytest.fixture
def world() -> Harness:
    return Harness()


@pytest.fixture
def client(world: Harness) -> Client:
    return world.client()
