"""A fault: a process comes back on a snapshot of its disk, having forgotten what came after it.

In half of the cases that is what `dynakv restore` does where the old disk is lost: rows, facts and
layout of then, a new incarnation, all groups marked. In the others somebody has put an old copy in
place, or an empty directory, and the node has to find that out by itself
(`node/membership/rollback_detection.py`). It can where a peer remembers more, which the budget sees
to.

A fault of Raft mode: a process loses its data directory, and comes back with an empty one.

Within the budget: one member of a group may forget at a time. So the one before must be a voter of
all its groups again, and everybody must know everybody's incarnation by which the others know that
it has forgotten: one that came back empty takes itself for a founder until it is told.
"""

from collections.abc import Callable, Sequence
from random import Random

from dynakv.core.store import metadata
from dynakv.core.topology import layout as topology_layout
from dynakv.core.topology.layout import Keyspace
from dynakv.sim.env.disk import DiskImage
from dynakv.sim.env.meta_group import is_full_member
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS, EventQueue
from dynakv.sim.env.trace import Trace


class DiskRollbacks:
    """Takes snapshots, and puts them in place where the fault budget allows it."""

    def __init__(
        self,
        events: EventQueue,
        random: Random,
        trace: Trace,
        placement: PlacementView,
        allowed: Callable[[Process], bool],
        restart: Callable[[Process], None],
    ) -> None:
        """`allowed` is asked when one is about to forget; `restart` starts one that is off."""
        self._events = events
        self._random = random
        self._trace = trace
        self._placement = placement
        self._allowed = allowed
        self._restart = restart

    def schedule(self, process: Process, span_us: int) -> bool:
        """Set a process back, in a while, to what is on its disk now."""
        keyspace = self._placement.keyspace
        if keyspace.n - 1 < max(keyspace.read_quorum, keyspace.n - keyspace.write_quorum + 1):
            return False  # nobody could recover
        disk = process.disk
        self._events.after(span_us, self._roll_back, process, disk.image(), disk.wipe_count)
        return True

    def _roll_back(self, process: Process, image: DiskImage, directory: int) -> None:
        if process.disk.wipe_count != directory or process.off or not self._allowed(process):
            return  # who was removed comes back with an empty directory only
        roll = self._random.random()
        if roll < 0.5 and not self._is_detectable(process, image):
            return
        process.crash("fault")
        if roll < 0.2:
            process.disk.wipe(self._random.getrandbits(64) | 1 << 63)
        elif roll < 0.5:
            process.disk.roll_back(image)
        else:
            self._restore(process, image)
        self._trace.add(f"{process.name} set back to commit {process.disk.commit_sequence}")
        if self._random.random() < 0.7:  # else it comes back as its death planned it
            self._events.after(self._random.randrange(100 * MS), self._restart, process)

    def _is_detectable(self, process: Process, image: DiskImage) -> bool:
        """Say whether some other process knows of what will be forgotten."""
        machines = self._placement.machines
        known = [
            p.node.rollback_detector.claim_for(process.name) for p in machines if p.node is not None
        ]
        return any(sequence > image.commit_sequence for _, sequence in known)

    def _restore(self, process: Process, image: DiskImage) -> None:
        layout = topology_layout.decode(
            image.metadata.get(metadata.LAYOUT, process.disk.first_layout)
        )
        marks = metadata.entries_for_restore(layout, process.name, "restored")
        # Above every client's writer, as that of a directory that is made.
        incarnation = self._random.getrandbits(64) | 1 << 63
        process.disk.restore(image, incarnation, marks)


def may_have_lost_data(process: Process) -> bool:
    """Say whether a process recovers groups, or may have to when it returns."""
    if process.node is None:
        return process.run_id > 0
    context, disk = process.node.context, process.disk
    if disk.undetected_data_loss and (
        context.store.recovering or not context.topology.leaderless_groups()
    ):
        disk.undetected_data_loss = False
    return bool(context.store.recovering) or disk.undetected_data_loss


def has_only_copy_of_layout(process: Process, processes: Sequence[Process]) -> bool:
    """Say whether a process would lose a layout for good that others may hear of still."""
    others = [other for other in processes if other is not process]
    return all(other.disk.layout != process.disk.layout for other in others)


def wipe(
    process: Process,
    processes: Sequence[Process],
    keyspace: Keyspace,
    random: Random,
    trace: Trace,
) -> bool:
    """Kill a process and empty its disk, if the budget allows that; its death plans its return."""
    keyspace_id = int(keyspace.keyspace_id)
    # Who founded a cluster alone founds another one, with an id of its own, or joins.
    alone = any((process.name,) == initial_members for initial_members in keyspace.initial_members)
    if (
        alone
        or keyspace.n < 3
        or not all(is_full_member(p, keyspace_id, processes) for p in processes)
    ):
        return False
    process.crash("wiped")
    process.disk.wipe(random.getrandbits(64) | 1 << 63)
    trace.add(f"{process.name} wiped")
    return True
