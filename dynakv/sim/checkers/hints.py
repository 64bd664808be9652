"""Checks that every hint is either delivered or left to anti-entropy repair (invariant L12).

When a node removes a hint from its disk, the target must have the hinted record or a newer one, or
the node must have queued the shard group for repair. Writes at or below the target's GC fence (the
timestamp up to which it rejects writes as too old) need not be delivered. A target is exempt if it
is recovering, or is still joining or has left the key's group.

After all faults have ended, no hints may remain.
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
    """A repair queue that also records every shard group and peer that was ever queued."""

    def __init__(self) -> None:
        """Create an empty queue."""
        super().__init__()
        self.history: dict[tuple[int, int, NodeId], None] = {}

    def add(self, keyspace_id: int, group: int, peer: NodeId) -> None:
        """Queue a shard group for repair with a peer, and record that in `history`."""
        self.history[keyspace_id, group, peer] = None
        super().add(keyspace_id, group, peer)


class HintChecker:
    """Checks that no node removes a hint from its disk while the target still needs it."""

    def __init__(self, placement: PlacementView) -> None:
        """Install callbacks on all machines, to observe node starts and removals of hints."""
        self._placement = placement
        self._keyspace_id = placement.keyspace_id
        self._processes = {process.name: process for process in placement.machines}
        self._targets = {
            hint_keyspace_id(NodeId(name), self._keyspace_id): name for name in self._processes
        }
        self._repair_queues = {name: RecordingRepairQueue() for name in self._processes}
        self.removed = 0  # number of hint removals that were checked
        for process in placement.machines:
            process.on_start = self._on_start
            process.disk.on_removed = partial(self._on_removed, process)

    def _on_start(self, process: Process) -> None:
        """Give a starting node a repair queue that this checker can inspect."""
        assert process.node is not None
        self._repair_queues[process.name] = queue = RecordingRepairQueue()
        process.node.context.tasks.repair_queue = queue

    def _on_removed(self, process: Process, rows: Sequence[tuple[RowKey, Record]]) -> None:
        for (keyspace, group, key), hint in rows:
            target = self._targets.get(keyspace)
            if target is None:
                continue  # not a hint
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
            if queued or covered or recovering or not_replica:
                continue
            raise Violation(
                "L12",
                f"{process.name} removed an undelivered hint of {key!r} for {target}:"
                f" {record_text(hint)}; the target has {record_text(row)}",
            )

    def find_remaining(self) -> list[str]:
        """Describe how many hints each disk still holds for each target node.

        Leftover rows that belong neither to a current keyspace nor to the hints of the keyspace
        under test are reported as hints for "another keyspace".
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
        return [f"{count} hints on {text}" for text, count in counts.items()]

    def check_hint_counts(self) -> None:
        """Check that no node reports pending hints. Call this when no disk holds any."""
        for process in self._processes.values():
            if process.node is not None and process.node.hints.pending():
                raise Violation(
                    "L12",
                    f"{process.name} reports hints that are not on its disk: "
                    f"{process.node.hints.pending()}",
                )
