"""The reference of the Prometheus metrics, from a scrape of a node that has no listeners."""

import asyncio
from collections.abc import Iterator
from random import Random

from docs.hooks.reference.text import code_list, inline, require, table
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.node.node import Node
from dynakv.node.state.config import NodeConfig
from dynakv.observability.metrics import SnapshotCollector
from dynakv.observability.snapshot import MetricsSnapshot
from dynakv.server.admin import AdminService
from dynakv.server.driver import Driver, read_clocks
from dynakv.storage.memory import MemoryEngine


def generate() -> Iterator[str]:
    """Yield a table of all metrics in alphabetical order."""
    rows = [
        (
            f"`{family.name}{'_total' if family.type == 'counter' else ''}`",
            family.type,
            # The library has no public way to get the labels of a family without samples.
            code_list(vars(family)["_labelnames"]),
            inline(require(family.documentation, f"The metric {family.name}")),
        )
        for family in SnapshotCollector(asyncio.run(_take_snapshot())).collect()
        if family.name.startswith("dynakv_")
    ]
    yield table(("Name", "Type", "Labels", "Description"), sorted(rows))


async def _take_snapshot() -> MetricsSnapshot:
    node_id = NodeId("n1")
    layout = first_layout([Member(node_id, "127.0.0.1:50151")], [], "", in_memory=True)
    engine = MemoryEngine(node_id, encode(layout), 1 << 30)
    node = Node(engine.persisted, NodeConfig(node_id), Random(0), read_clocks())  # noqa: S311
    return AdminService(node, engine, Driver(node, engine)).metrics()
