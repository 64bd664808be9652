"""Shared fixtures for the tests in this folder."""

from tests.support.rpc import node, peer_node, proxy, run

__all__ = ["node", "peer_node", "proxy", "run"]
