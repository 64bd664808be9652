"""The pytest plugin, which provides real clusters as fixtures. See docs/how-to/testing.md.

pytest loads this module through an entry point in every project that has DynaKV installed. It
therefore imports the rest of DynaKV only when a test requests a fixture.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from pluggy import Result

    from dynakv.testing.cluster import Cluster

_CLUSTER_FIXTURES: Final = ("dynakv_cluster", "dynakv_session_cluster")


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker `dynakv`."""
    config.addinivalue_line(
        "markers",
        "dynakv(nodes=3, **options): arguments of dynakv.testing.Cluster for dynakv_cluster",
    )


@pytest.fixture
def dynakv_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """A new, running `dynakv.testing.Cluster` of three nodes for one test.

    `@pytest.mark.dynakv(nodes=5)` passes arguments to the cluster.
    """
    from dynakv.testing.cluster import Cluster

    marker = request.node.get_closest_marker("dynakv")
    arguments, options = (marker.args, marker.kwargs) if marker else ((), {})
    options = {"directory": tmp_path_factory.mktemp("dynakv"), **options}
    with Cluster(*arguments, **options) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def dynakv_session_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A running `dynakv.testing.Cluster` of three nodes that all tests share, including its keys.

    Tests that kill, pause or partition nodes should use `dynakv_cluster` instead.
    """
    from dynakv.testing.cluster import Cluster

    with Cluster(directory=tmp_path_factory.mktemp("dynakv")) as cluster:
        yield cluster


@pytest.hookimpl(hookwrapper=True)  # The newer form, `wrapper=True`, fails to load in old pytests.
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, Result[pytest.TestReport], None]:
    """Add the nodes' logs to the report of a failed test."""
    report = (yield).get_result()
    if report.failed and report.when == "call":
        fixtures: dict[str, Any] = getattr(item, "funcargs", {})
        for name in _CLUSTER_FIXTURES:
            # A project can override the fixture with an object of its own.
            if hasattr(fixtures.get(name), "report"):
                report.sections.append((f"Node logs of {name}", fixtures[name].report()))
