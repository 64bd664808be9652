"""Checks that replicas converge: their rows must be equal, and so must their Merkle trees.

This checker reads two things from inside a node that are not visible on its disk: the Merkle trees,
and the set of shard groups that are still recovering.
"""

from collections.abc import Sequence

from dynakv.core.record import Record, is_intact
from dynakv.core.store.merkle import LEAVES, leaf_of
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process

_DIFFERENCES_MAX = 6  # stop collecting after this many differences


class ConvergenceChecker:
    """Compares the rows and Merkle trees of all replicas."""

    def __init__(self, placement: PlacementView) -> None:
        """Observe all machines."""
        self._keyspace_id = placement.keyspace_id
        self._placement = placement
        self._groups = len(placement.keyspace.placement)
        self._processes = {process.name: process for process in placement.machines}

    def find_differences(self) -> list[str]:
        """Describe the shard groups that have not converged. An empty list means that all have."""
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
                    found.append(f"group {group} of {name} is still recovering")
                if corrupt_keys:
                    found.append(f"group {group} of {name} has corrupt rows: {corrupt_keys[:2]}")
            if self._roots_differ(group, replicas):
                found.append(f"group {group}: the Merkle roots differ or are not built yet")
            non_replicas = [name for name in rows if rows[name][group] and name not in replicas]
            if non_replicas:
                found.append(
                    f"group {group} still has rows on {non_replicas}, but its replicas are "
                    f"{replicas}"
                )
            if len(found) >= _DIFFERENCES_MAX:
                break
        return found

    def find_wrong_trees(self) -> list[str]:
        """Describe the Merkle trees that do not match the rows on their node's disk."""
        found: list[str] = []
        for name, process in self._processes.items():
            node = process.node
            if node is None:
                continue
            trees = node.context.store.trees
            if trees.drifts:
                found.append(f"{name}: a rebuild found a wrong Merkle tree {trees.drifts} times")
            for group, rows in enumerate(self._rows(process)):
                leaves = trees.leaves(self._keyspace_id, group)
                if leaves is not None and leaves != _leaves_of(list(rows.values())):
                    found.append(
                        f"{name}: the Merkle tree of group {group} does not match its rows"
                    )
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
        """Return the rows on a disk as one dictionary per shard group, indexed by key."""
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
