"""Helpers that build layouts and machines for the tests of ring changes."""

from random import Random

from dynakv.core.store import metadata
from dynakv.core.store.operations import PutMetadata
from dynakv.core.topology.layout import (
    KeyspaceSettings,
    Layout,
    Member,
    NodeId,
    encode,
    first_layout,
)
from dynakv.sim.env.disk import Disk
from dynakv.sim.env.params import draw
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import EventQueue, MachineClock
from dynakv.sim.env.trace import Trace


def member(name: str) -> Member:
    return Member(NodeId(name), f"{name}:1")


def machines(names: str = "n1 n2 n3", *, groups: int = 4) -> tuple[Layout, PlacementView]:
    """Create stopped machines, and return their first layout and a view of their placement."""
    members = [member(name) for name in names.split()]
    layout = first_layout(members, [KeyspaceSettings("default", groups=groups)])
    events, params = EventQueue(), draw(1, 1)
    made = [
        Process(
            str(m.node_id),
            events,
            Random(1),
            Trace(events),
            params,
            Disk(m.node_id, 9, encode(layout)),
            MachineClock(events, 0, 0),
            lambda *_: None,
        )
        for m in members
    ]
    return layout, PlacementView(made, layout.keyspaces[0])


def store_layout(machine: Process, layout: Layout) -> None:
    """Store a layout durably on the disk of a machine."""
    machine.disk.begin([PutMetadata({metadata.LAYOUT: encode(layout)})])
    machine.disk.sync()
