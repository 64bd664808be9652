"""Shared fixtures for the tests in this folder."""

from tests.support.rpc import inbox, peer_inbox, proxy, run

__all__ = ["inbox", "peer_inbox", "proxy", "run"]
