"""The purge checker reports a purge that a replica has not confirmed."""

from random import Random

import pytest

from dynakv.core.record import Record, make_record, make_value_record
from dynakv.core.store import metadata
from dynakv.core.store.operations import MergeRecords, PurgeRecords, PutMetadata, WriteOperation
from dynakv.core.topology.layout import KeyspaceSettings, Member, NodeId, encode, first_layout
from dynakv.node.state.gc_watermarks import GCWatermarks
from dynakv.sim.checkers.history import Violation
from dynakv.sim.checkers.purge import PurgeChecker
from dynakv.sim.env.disk import Disk
from dynakv.sim.env.params import draw
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import EventQueue, MachineClock
from dynakv.sim.env.trace import Trace

CUTOFF = 50 << 16
TOMBSTONE = make_record(b"k", None, 0, 40 << 16, 1)
VALUE = make_record(b"k", b"v", 0, 30 << 16, 1)


class Disks:
    """The disks of the three replicas of one shard group, observed by a purge checker."""

    def __init__(self) -> None:
        names = ["n1", "n2", "n3"]
        members = [Member(NodeId(name), f"{name}:1") for name in names]
        layout = first_layout(members, [KeyspaceSettings("default", groups=1)])
        self.keyspace = layout.keyspaces[0]
        events = EventQueue()
        self.disks = {name: Disk(name, 9, encode(layout)) for name in names}
        processes = [
            Process(
                name,
                events,
                Random(1),
                Trace(events),
                draw(1, 1),
                disk,
                MachineClock(events, 0, 0),
                lambda *_: None,
            )
            for name, disk in self.disks.items()
        ]
        self.checker = PurgeChecker(PlacementView(processes, self.keyspace))

    def commit(self, name: str, *operations: WriteOperation) -> None:
        self.disks[name].begin(operations)
        self.disks[name].sync()

    def store(self, name: str, record: Record) -> None:
        self.commit(name, MergeRecords(int(self.keyspace.keyspace_id), [0], [record]))

    def set_gc_state(self, name: str, *, watermark: bool) -> None:
        keyspace = int(self.keyspace.keyspace_id)
        states = GCWatermarks(self.disks[name].metadata)
        entry = states.raise_fence(keyspace, 0, CUTOFF)
        if watermark:
            entry = states.request_watermark(keyspace, 0, CUTOFF)
        self.commit(name, PutMetadata({metadata.group_key(metadata.GC_STATE, keyspace, 0): entry}))

    def purge(self, name: str, record: Record = TOMBSTONE) -> None:
        keyspace = int(self.keyspace.keyspace_id)
        self.commit(name, PurgeRecords(keyspace, [0], [record.key], [record.checksum]))


def ready_to_purge(*, watermarks: str = "n1 n2 n3") -> Disks:
    disks = Disks()
    for name in disks.disks:
        disks.store(name, TOMBSTONE)
        disks.set_gc_state(name, watermark=name in watermarks)
    return disks


def test_purge_confirmed_by_all_replicas_passes() -> None:
    disks = ready_to_purge()
    for name in disks.disks:
        disks.purge(name)
    assert disks.checker.count == 3
    assert disks.checker.watermark(0) == CUTOFF


def test_replica_with_a_fence_but_no_watermark_passes() -> None:
    disks = ready_to_purge(watermarks="n1")
    disks.purge("n1")


def test_replica_without_the_tombstone_is_a_violation() -> None:
    disks = Disks()
    for name in disks.disks:
        disks.set_gc_state(name, watermark=name == "n1")
    disks.store("n1", TOMBSTONE)
    disks.store("n2", TOMBSTONE)
    for older in (None, VALUE):
        if older is not None:
            disks.store("n3", older)
        with pytest.raises(Violation, match=r"L4: n1 purged b'k' .* n3 holds"):
            disks.purge("n1")


def test_replica_without_a_fence_is_a_violation() -> None:
    disks = Disks()
    for name in disks.disks:
        disks.store(name, TOMBSTONE)
    disks.set_gc_state("n1", watermark=True)
    with pytest.raises(Violation, match=r"L4: .* n2 has no GC fence"):
        disks.purge("n1")


def test_purge_above_the_local_watermark_is_a_violation() -> None:
    disks = ready_to_purge(watermarks="n2 n3")
    with pytest.raises(
        Violation, match=r"L4: n1 purged a record that its GC watermark does not cover"
    ):
        disks.purge("n1")


def test_resurrected_value_below_the_watermark_is_a_violation() -> None:
    disks = ready_to_purge()
    disks.purge("n3")
    disks.store("n3", VALUE)
    with pytest.raises(Violation, match=r"L4: .* n3 has .* again"):
        disks.purge("n1")


def test_value_written_after_the_purge_passes() -> None:
    disks = ready_to_purge()
    disks.purge("n3")
    disks.store("n3", make_value_record(b"k", b"new", 60 << 16, 1))
    disks.purge("n1")
