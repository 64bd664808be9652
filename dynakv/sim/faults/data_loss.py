"""Faults in which a node loses acknowledged data: a disk rollback and a wiped directory.

In a leaderless simulation, a node restarts from an older image of its disk. Half of the time this
models `dynakv restore`: the node gets the old rows and metadata, a new incarnation (the random ID
of its data directory), and all shard groups are marked as recovering. Otherwise it gets an old or
empty directory with no sign of the loss, and must detect the loss itself
(`node/membership/rollback_detection.py`). That is possible only if a peer has seen a later commit
sequence number of the node, so the fault is injected only then.

In a Raft simulation, a node restarts with an empty directory. Only one member of a Raft group may
lose its state at a time, so the fault waits until all members are voters. All nodes must also know
each other's incarnations, because a wiped node acts as a founding member of the group until a peer
notices that its incarnation has changed.
"""

from collections.abc import Callable, Sequence
from random import Random

from dynakv.core.store import metadata
from dynakv.core.store.salvage import plan_restore
from dynakv.core.topology import layout as topology_layout
from dynakv.core.topology.layout import Keyspace
from dynakv.sim.env.disk import DiskImage
from dynakv.sim.env.meta_group import is_full_member
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS, EventQueue
from dynakv.sim.env.trace import Trace


class DiskRollbacks:
    """Takes disk images and later rolls disks back to them, if the cluster must survive that."""

    def __init__(
        self,
        events: EventQueue,
        random: Random,
        trace: Trace,
        placement: PlacementView,
        allowed: Callable[[Process], bool],
        restart: Callable[[Process], None],
    ) -> None:
        """Create the fault. `allowed` is called before a rollback, and `restart` after it."""
        self._events = events
        self._random = random
        self._trace = trace
        self._placement = placement
        self._allowed = allowed
        self._restart = restart

    def schedule(self, process: Process, span_us: int) -> bool:
        """Take an image of a node's disk, and schedule a rollback to it in `span_us`.

        Return false, and do nothing, if the keyspace has too few replicas to recover from a
        rollback.
        """
        keyspace = self._placement.keyspace
        if keyspace.n - 1 < max(keyspace.read_quorum, keyspace.n - keyspace.write_quorum + 1):
            return False  # there are too few other replicas to recover from
        disk = process.disk
        self._events.after(span_us, self._roll_back, process, disk.image(), disk.wipe_count)
        return True

    def _roll_back(self, process: Process, image: DiskImage, wipe_count: int) -> None:
        if process.disk.wipe_count != wipe_count or process.off or not self._allowed(process):
            return  # also covers a removed node, which may only rejoin with an empty directory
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
        self._trace.add(f"{process.name} rolled back to commit {process.disk.commit_sequence}")
        if self._random.random() < 0.7:  # otherwise the restart that the crash scheduled applies
            self._events.after(self._random.randrange(100 * MS), self._restart, process)

    def _is_detectable(self, process: Process, image: DiskImage) -> bool:
        """Return true if the cluster could detect a rollback of the node's disk to `image`.

        That requires a running node that has seen a higher commit sequence number of the node than
        the image has.
        """
        machines = self._placement.machines
        known = [
            p.node.rollback_detector.last_seen_of(process.name)
            for p in machines
            if p.node is not None
        ]
        return any(sequence > image.commit_sequence for _, sequence in known)

    def _restore(self, process: Process, image: DiskImage) -> None:
        layout = topology_layout.decode(
            image.metadata.get(metadata.LAYOUT, process.disk.first_layout)
        )
        changes = plan_restore((), layout, process.name, image.metadata, "restored")
        # The top bit keeps the incarnation above all writer IDs of clients.
        incarnation = self._random.getrandbits(64) | 1 << 63
        process.disk.restore(image, incarnation, changes)


def may_have_lost_data(process: Process) -> bool:
    """Return true if a process is recovering or corrupt, or may have to recover at its start."""
    if process.disk.corrupt_rows:
        return True
    if process.node is None:
        return process.run_id > 0
    context, disk = process.node.context, process.disk
    if disk.undetected_data_loss and (
        context.store.recovering or not context.topology.leaderless_groups()
    ):
        disk.undetected_data_loss = False
    return bool(context.store.recovering) or disk.undetected_data_loss


def has_only_copy_of_layout(process: Process, processes: Sequence[Process]) -> bool:
    """Return true if no other node stores this node's version of the cluster metadata.

    A rollback of its disk would then lose a layout that may still be on its way to other nodes.
    """
    others = [other for other in processes if other is not process]
    return all(other.disk.layout != process.disk.layout for other in others)


def wipe(
    process: Process,
    processes: Sequence[Process],
    keyspace: Keyspace,
    random: Random,
    trace: Trace,
) -> bool:
    """Crash a process and empty its disk. Return false if a Raft group might not survive that.

    The fault injector restarts the process later, as after any crash.
    """
    keyspace_id = int(keyspace.keyspace_id)
    # The only initial member of a group would bootstrap the group again. In production, such a node
    # creates a cluster with a new ID or joins an existing one.
    is_sole_founder = any(
        (process.name,) == initial_members for initial_members in keyspace.initial_members
    )
    if (
        is_sole_founder
        or keyspace.n < 3
        or not all(is_full_member(p, keyspace_id, processes) for p in processes)
    ):
        return False
    process.crash("wiped")
    process.disk.wipe(random.getrandbits(64) | 1 << 63)
    trace.add(f"{process.name} wiped")
    return True
