"""Shared fixtures for the tests in this folder."""

from tests.support.client_fixtures import store, world

__all__ = ["store", "world"]
