"""The current replica placement of the keyspace under test, as seen from outside the nodes.

Each disk stores a layout: the cluster's members, keyspaces and replica placement. The newest layout
on any disk counts as the current one. During ring changes it can change with every transaction, so
checkers and faults look it up each time that they need it.
"""

from collections.abc import Sequence

from dynakv.core.topology import layout, transition
from dynakv.core.topology.layout import Keyspace, Layout, NodeId
from dynakv.node.hints.store import hint_keyspace_id
from dynakv.sim.env.process import Process


def ids_with_hints(keyspace_id: int, processes: Sequence[Process]) -> dict[int, None]:
    """Return the ID of a keyspace and the IDs of the system keyspaces that store its hints."""
    hint_ids = [hint_keyspace_id(NodeId(process.name), keyspace_id) for process in processes]
    return dict.fromkeys([keyspace_id, *hint_ids])


class PlacementView:
    """Tells checkers and faults which nodes replicate each shard group (token range) now.

    The answer comes from the newest cluster metadata (layout) on any disk.
    """

    def __init__(self, machines: Sequence[Process], keyspace: Keyspace) -> None:
        """Observe the disks of the given machines, including those that are not members."""
        self.machines = machines
        self.keyspace_id = int(keyspace.keyspace_id)
        self._has_spares = any(machine.off for machine in machines)
        self._decoded: dict[bytes, Layout] = {}
        # The (node, group) pairs that became replicas through a ring change.
        self.joined_replicas: dict[tuple[str, int], None] = {}

    def layout_of(self, process: Process) -> Layout:
        """Return the layout (members, keyspaces, placement) on the disk of a machine."""
        return self.decoded(process.disk.layout)

    def decoded(self, raw: bytes) -> Layout:
        """Decode and cache a stored layout, and add its joining replicas to `joined_replicas`."""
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
        """The newest layout (members, keyspaces, placement) on any machine that is in use."""
        found = [self.layout_of(machine) for machine in self.machines if not machine.off]
        return max(found, key=lambda layout: layout.epoch)

    @property
    def keyspace(self) -> Keyspace:
        """The keyspace under test, according to the newest layout."""
        return next(k for k in self.layout.keyspaces if k.keyspace_id == self.keyspace_id)

    def replicas(self, group: int) -> tuple[NodeId, ...]:
        """Return the current replicas of a shard group."""
        return self.keyspace.placement[group]

    def is_established_replica(self, process: Process, group: int) -> bool:
        """Return true if a node is a replica of a shard group and has finished joining it.

        Both the newest layout and the one on the node's own disk must list it as a replica. A
        replica that is still joining does not count, because it streams all rows from the other
        replicas anyway.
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
        """Return the number of replicas that may lose the same shard group at the same time.

        The number is below the write quorum, and leaves enough replicas to recover from. It is at
        most 1 if the ring can change, because the group may shrink before they have recovered.
        """
        quorums = self._quorums(group)
        count = min(quorums.w - 1, quorums.n - quorums.repair_sources)
        return min(count, 1) if self._has_spares else count

    def is_recoverable(self, name: str) -> bool:
        """Return true if a node that lost its data could recover its moving shard groups.

        Only the shard groups whose replica set is changing are considered. One that currently has
        two replicas does not have enough other replicas to recover from.
        """
        keyspace = self.keyspace
        mine = [m.group for m in keyspace.transitions if name in keyspace.placement[m.group]]
        return all(quorums.n > quorums.repair_sources for quorums in map(self._quorums, mine))

    def _quorums(self, group: int) -> transition.Quorums:
        keyspace = self.keyspace
        move = next((move for move in keyspace.transitions if move.group == group), None)
        return transition.group_quorums(keyspace, group, move)
