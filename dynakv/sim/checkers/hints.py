"""L12: each hint is delivered, or handed to anti-entropy; none is just gone.

Judged at the disks: a row that leaves a hidden keyspace of hints must lie on its target's disk, in
this or a newer state, as far as it is above the fence there; or its group must have been marked for
anti-entropy by the node that kept it.
After healing no hint is left anywhere.
"""

from collections.abc import Sequence
from functools import partial

from dynakv.core.record import Record, RowKey, covers, keep_above
from dynakv.core.topology.layout import NodeId
from dynakv.node.hints.store import hint_keyspace_id
from dynakv.node.state.gc_watermarks import GCWatermarks
from dynakv.node.state.tasks import RepairQueue
from dynakv.sim.checkers.history import Violation, record_text
from dynakv.sim.env.meta_group import ids_with_rows
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process


class RecordingRepairQueue(RepairQueue):
    """Marks for anti-entropy, and all that were ever made."""

    def __init__(self) -> None:
        """Begin with none."""
        super().__init__()
        self.history: dict[tuple[int, int, NodeId], None] = {}

    def add(self, keyspace_id: int, group: int, peer: NodeId) -> None:
        """Mark a group, and remember that it was marked."""
        self.history[keyspace_id, group, peer] = None
        super().add(keyspace_id, group, peer)


class HintChecker:
    """Watches the disks of all processes."""

    def __init__(self, placement: PlacementView) -> None:
        """Watch from now on."""
        self._placement = placement
        self._keyspace_id = placement.keyspace_id
        self._processes = {process.name: process for process in placement.machines}
        self._targets = {
            hint_keyspace_id(NodeId(name), self._keyspace_id): name for name in self._processes
        }
        self._repair_queues = {name: RecordingRepairQueue() for name in self._processes}
        self.removed = 0  # hints that left a disk
        for process in placement.machines:
            process.on_start = self._on_start
            process.disk.on_removed = partial(self._on_removed, process)

    def _on_start(self, process: Process) -> None:
        """A node begins a life: it marks where the judge can see it."""
        assert process.node is not None
        self._repair_queues[process.name] = queue = RecordingRepairQueue()
        process.node.context.tasks.repair_queue = queue

    def _on_removed(self, process: Process, rows: Sequence[tuple[RowKey, Record]]) -> None:
        for (keyspace, group, key), hint in rows:
            target = self._targets.get(keyspace)
            if target is None or not (hint.value_time or hint.expiry_time):
                continue  # no hint, or one that was damaged and then overwritten
            self.removed += 1
            row_key = (self._keyspace_id, group, key)
            disk = self._processes[target].disk
            row = disk.rows.get(row_key)
            queued = (self._keyspace_id, group, NodeId(target)) in self._repair_queues[
                process.name
            ].history
            needed = keep_above(hint, GCWatermarks(disk.metadata).fence(self._keyspace_id, group))
            covered = needed is None or (row is not None and covers(row, needed))
            recovering = disk.is_recovering(self._keyspace_id, group)
            not_replica = not self._placement.is_established_replica(self._processes[target], group)
            if queued or covered or recovering or not_replica or disk.is_corrupt(row_key):
                continue
            raise Violation(
                "L12",
                f"{process.name} dropped a hint of {key!r} for {target}: {record_text(hint)};"
                f" there: {record_text(row)}",
            )

    def find_remaining(self) -> list[str]:
        """Return, for people, how many hints lie on which disk for whom.

        Those of other keyspaces, which come and go during a run, are told apart from nothing else.
        """
        counts: dict[str, int] = {}
        for process in self._processes.values():
            if process.off:
                continue
            ids = {} if process.node is None else ids_with_rows(process.node.layout)
            for keyspace, _, _ in process.disk.rows:
                if keyspace not in ids:
                    target = self._targets.get(keyspace, "another keyspace")
                    text = f"{process.name} for {target}"
                    counts[text] = counts.get(text, 0) + 1
        return [f"{text}: {count}" for text, count in counts.items()]

    def check_hint_counts(self) -> None:
        """Without hints on any disk no node may believe that it has any."""
        for process in self._processes.values():
            if process.node is not None and process.node.hints.pending():
                raise Violation("L12", f"{process.name} counts {process.node.hints.pending()}")
