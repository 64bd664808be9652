"""Who holds what of the keyspace under load: what the newest layout on any disk says.

In most universes that never changes. Where members come and go, judges and faults ask for it each
time, since it may have changed with the last transaction.
"""

from collections.abc import Sequence

from dynakv.core.topology import layout, transition
from dynakv.core.topology.layout import Keyspace, Layout, NodeId
from dynakv.node.hints.store import hint_keyspace_id
from dynakv.sim.env.process import Process


def ids_with_hints(keyspace_id: int, processes: Sequence[Process]) -> dict[int, None]:
    """Return the id of a keyspace and those of the hidden ones that hold hints of it."""
    hint_ids = [hint_keyspace_id(NodeId(process.name), keyspace_id) for process in processes]
    return dict.fromkeys([keyspace_id, *hint_ids])


class PlacementView:
    """The present placement, for those who stand outside the cluster."""

    def __init__(self, machines: Sequence[Process], keyspace: Keyspace) -> None:
        """Follow the disks of these machines, members or not."""
        self.machines = machines
        self.keyspace_id = int(keyspace.keyspace_id)
        self._decoded: dict[bytes, Layout] = {}
        # Replicas (node, group) that came to their group after it had begun to hold records.
        self.joined_replicas: dict[tuple[str, int], None] = {}

    def layout_of(self, process: Process) -> Layout:
        """Return the layout on the disk of a machine."""
        return self.decoded(process.disk.layout)

    def decoded(self, raw: bytes) -> Layout:
        """Return a layout as it lies on disks."""
        found = self._decoded.get(raw)
        if found is None:
            found = self._decoded[raw] = layout.decode(raw)
            self._record_joining_replicas(found)
        return found

    def _record_joining_replicas(self, layout: Layout) -> None:
        for keyspace in layout.keyspaces:
            if keyspace.keyspace_id == self.keyspace_id:
                for move in keyspace.transitions:
                    new = [
                        n for n in keyspace.placement[move.group] if n not in move.previous_replicas
                    ]
                    self.joined_replicas.update(((node, move.group), None) for node in new)

    @property
    def layout(self) -> Layout:
        """Return the newest layout on the disk of any machine that is part of the cluster."""
        found = [self.layout_of(machine) for machine in self.machines if not machine.off]
        return max(found, key=lambda layout: layout.epoch)

    @property
    def keyspace(self) -> Keyspace:
        """Return the keyspace under load as the newest layout has it."""
        return next(k for k in self.layout.keyspaces if k.keyspace_id == self.keyspace_id)

    def replicas(self, group: int) -> tuple[NodeId, ...]:
        """Return who holds a group."""
        return self.keyspace.placement[group]

    def is_established_replica(self, process: Process, group: int) -> bool:
        """Say whether a process is a replica, and knows it, and was one before the present step.

        Who comes merges the others anyway.
        """
        keyspace = self.keyspace
        mine = next(
            k for k in self.layout_of(process).keyspaces if k.keyspace_id == self.keyspace_id
        )
        move = next((move for move in keyspace.transitions if move.group == group), None)
        is_joining = move is not None and process.name not in move.previous_replicas
        is_replica = (
            process.name in keyspace.placement[group] and process.name in mine.placement[group]
        )
        return is_replica and not is_joining

    def corrupt_replicas_max(self, group: int) -> int:
        """Return on how many replicas a key may be lost at a time: fewer than Wq, and healable."""
        quorums = self._quorums(group)
        return min(quorums.w - 1, quorums.n - quorums.repair_sources)

    def is_recoverable(self, name: str) -> bool:
        """Say whether the groups on the move of a process have enough others to recover from.

        Those with two replicas have not.
        """
        keyspace = self.keyspace
        mine = [m.group for m in keyspace.transitions if name in keyspace.placement[m.group]]
        return all(quorums.n > quorums.repair_sources for quorums in map(self._quorums, mine))

    def _quorums(self, group: int) -> transition.Quorums:
        keyspace = self.keyspace
        move = next((move for move in keyspace.transitions if move.group == group), None)
        return transition.group_quorums(keyspace, group, move)
