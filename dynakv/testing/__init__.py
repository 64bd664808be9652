"""Real local clusters for tests, whose nodes can be killed, paused and partitioned.

    from dynakv.testing import Cluster

    with Cluster(nodes=3) as cluster, cluster.client() as client:
        cluster["n1"].kill()
        client.put("greeting", "hello")

docs/how-to/testing.md is the user guide. `dynakv demo` and DynaKV's own process tests use the same
code.

Read `cluster.py` first. `process.py` runs one node, `network.py` has the proxies that partition the
nodes, and `plugin.py` has the pytest fixtures. The names below are imported on first use, because
pytest imports this package in every project that has DynaKV installed.

This package may import every package below `cli` except `sim`. Only `plugin.py` imports pytest.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dynakv.testing.cluster import Cluster
    from dynakv.testing.process import ClusterError, NodePorts, NodeProcess

__all__ = ["Cluster", "ClusterError", "NodePorts", "NodeProcess"]

# Type checkers do not see `__getattr__`, so they still report misspelled names.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import a public name on first use (PEP 562)."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = "cluster" if name == "Cluster" else "process"
        return getattr(import_module(f"{__name__}.{module}"), name)
