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
from dynakv.sim.env.placement import Placing
from dynakv.sim.env.process import Process


class WatchedRepairWanted(RepairQueue):
    """Marks for anti-entropy, and all that were ever made."""

    def __init__(self) -> None:
        """Begin with none."""
        super().__init__()
        self.ever: dict[tuple[int, int, NodeId], None] = {}

    def add(self, keyspace_id: int, group: int, peer: NodeId) -> None:
        """Mark a group, and remember that it was marked."""
        self.ever[keyspace_id, group, peer] = None
        super().add(keyspace_id, group, peer)


class HintJudge:
    """Watches the disks of all processes."""

    def __init__(self, placing: Placing) -> None:
        """Watch from now on."""
        self._placing = placing
        self._keyspace_id = placing.keyspace_id
        self._processes = {process.name: process for process in placing.machines}
        self._targets = {
            hint_keyspace_id(NodeId(name), self._keyspace_id): name for name in self._processes
        }
        self._marks = {name: WatchedRepairWanted() for name in self._processes}
        self.removed = 0  # hints that left a disk
        for process in placing.machines:
            process.on_start = self._started
            process.disk.on_removed = partial(self._removed, process)

    def _started(self, process: Process) -> None:
        """A node begins a life: it marks where the judge can see it."""
        assert process.node is not None
        self._marks[process.name] = marks = WatchedRepairWanted()
        process.node.context.tasks.repair_queue = marks

    def _removed(self, process: Process, rows: Sequence[tuple[RowKey, Record]]) -> None:
        for (keyspace, group, key), hint in rows:
            target = self._targets.get(keyspace)
            if target is None or not (hint.value_time or hint.expiry_time):
                continue  # no hint, or one that was damaged and then overwritten
            self.removed += 1
            where = (self._keyspace_id, group, key)
            disk = self._processes[target].disk
            held = disk.rows.get(where)
            marked = (self._keyspace_id, group, NodeId(target)) in self._marks[process.name].ever
            needed = keep_above(hint, GCWatermarks(disk.facts).fence(self._keyspace_id, group))
            covered = needed is None or (held is not None and covers(held, needed))
            forgot = disk.recovers(self._keyspace_id, group)
            stranger = not self._placing.takes_part(self._processes[target], group)
            if marked or covered or forgot or stranger or disk.damaged(where):
                continue
            raise Violation(
                "L12",
                f"{process.name} dropped a hint of {key!r} for {target}: {record_text(hint)};"
                f" there: {record_text(held)}",
            )

    def left(self) -> list[str]:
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

    def judge_figures(self) -> None:
        """Without hints on any disk no node may believe that it has any."""
        for process in self._processes.values():
            if process.node is not None and process.node.hints.pending():
                raise Violation("L12", f"{process.name} counts {process.node.hints.pending()}")
