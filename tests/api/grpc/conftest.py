"""Shared fixtures for the tests in this folder."""

from typing import get_args

import pytest

from dynakv.api.grpc.server import Engine, serve_clients
from tests.support.rpc import Run, node, peer_node, proxy, run_bounded

__all__ = ["node", "peer_node", "proxy"]


@pytest.fixture(params=get_args(Engine))
def engine(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Make each engine in turn the default of `serve_clients`."""
    monkeypatch.setitem(serve_clients.__kwdefaults__ or {}, "engine", request.param)
    return str(request.param)


@pytest.fixture
def run(engine: str) -> Run:
    """Run every scenario of this folder on both engines."""
    return run_bounded
