"""L4: a deleted or expired record is dropped only when all replicas of its key confirmed it.

Judged at the moment at which a drop becomes durable, against the durable state of all replicas: it
needs no reader to come by and notice that a value is back.

L11: who is no replica of a group any more removes a record only when a present replica has it.

Whether replicas are equal: their rows, and the hash trees that are to say so.

It is the only judge that looks into a node: at its trees, which nobody else shows, and at whether
all groups have recovered.
"""

from collections.abc import Sequence

from dynakv.core.record import Record, is_intact
from dynakv.core.store.merkle import LEAVES, leaf_of
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process

_DIFFERENCES_MAX = 6  # differences in one message


class ConvergenceChecker:
    """Compares the disks and trees of all replicas."""

    def __init__(self, placement: PlacementView) -> None:
        """Judge all machines."""
        self._keyspace_id = placement.keyspace_id
        self._placement = placement
        self._groups = len(placement.keyspace.placement)
        self._processes = {process.name: process for process in placement.machines}

    def find_differences(self) -> list[str]:
        """Return in words where replicas differ or do not know that they are equal."""
        on = {name: process for name, process in self._processes.items() if not process.off}
        rows = {name: self._rows(process) for name, process in on.items()}
        found: list[str] = []
        for group, replicas in enumerate(self._placement.keyspace.placement):
            first = rows[replicas[0]][group]
            for name in replicas:
                mine = rows[name][group]
                if mine != first:
                    keys = sorted({*mine.items()} ^ {*first.items()}, key=lambda item: item[0])
                    found.append(f"group {group} of {replicas[0]} and {name}: {keys[:2]}")
                corrupt_keys = [row.key for row in mine.values() if not is_intact(row)]
                if self._is_recovering(name, group):
                    found.append(f"group {group} of {name} still recovers")
                if corrupt_keys:
                    found.append(f"group {group} of {name}: damaged {corrupt_keys[:2]}")
            if self._roots_differ(group, replicas):
                found.append(f"group {group}: roots differ or are unknown")
            non_replicas = [name for name in rows if rows[name][group] and name not in replicas]
            if non_replicas:
                found.append(
                    f"group {group} is left on {non_replicas}, its replicas are {replicas}"
                )
            if len(found) >= _DIFFERENCES_MAX:
                break
        return found

    def find_wrong_trees(self) -> list[str]:
        """Return in words which known trees do not stand for the rows on their disk."""
        found: list[str] = []
        for name, process in self._processes.items():
            node = process.node
            if node is None:
                continue
            trees = node.context.store.trees
            if trees.drifts:
                found.append(f"{name}: {trees.drifts} drifts")
            for group, rows in enumerate(self._rows(process)):
                leaves = trees.leaves(self._keyspace_id, group)
                if leaves is not None and leaves != _leaves_of(list(rows.values())):
                    found.append(f"{name}: the tree of group {group} is not that of its rows")
        return found

    def _roots_differ(self, group: int, replicas: Sequence[str]) -> bool:
        roots = []
        for name in replicas:
            node = self._processes[name].node
            roots.append(node and node.context.store.trees.root(self._keyspace_id, group))
        return None in roots or len(set(roots)) > 1

    def _is_recovering(self, name: str, group: int) -> bool:
        node = self._processes[name].node
        return node is not None and (self._keyspace_id, group) in node.context.store.recovering

    def _rows(self, process: Process) -> list[dict[bytes, Record]]:
        """Return the rows of each group by their keys. O(rows)."""
        groups: list[dict[bytes, Record]] = [{} for _ in range(self._groups)]
        for (keyspace, group, key), row in process.disk.rows.items():
            if keyspace == self._keyspace_id:
                groups[group][key] = row
        return groups


def _leaves_of(rows: list[Record]) -> list[int]:
    leaves = [0] * LEAVES
    for row in rows:
        leaves[leaf_of(row.key)] ^= row.checksum
    return leaves
