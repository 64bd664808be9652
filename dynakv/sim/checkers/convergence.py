"""Checks that replicas converge: their rows must be equal, and so must their Merkle trees.

This checker reads two things from inside a node that are not visible on its disk: the Merkle trees,
and the shard groups (token ranges) that the node is still recovering after a loss of data.
"""

from collections.abc import Sequence

from dynakv.core.record import Record
from dynakv.core.store.merkle import LEAVES, leaf_of
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process

_DIFFERENCES_MAX = 6  # stop collecting after this many differences


class ConvergenceChecker:
    """Compares the rows and Merkle trees of all replicas."""

    def __init__(self, placement: PlacementView) -> None:
        """Prepare to compare all machines of the simulation, whether they are members or not."""
        self._keyspace_id = placement.keyspace_id
        self._placement = placement
        self._groups = len(placement.keyspace.placement)
        self._processes = {process.name: process for process in placement.machines}

    def find_differences(self) -> list[str]:
        """Describe the first few shard groups that have not converged, or return an empty list.

        A shard group has converged if its replicas have equal rows and Merkle roots, none of them
        is recovering, and no other node has rows of the group.
        """
        switched_on = {
            name: process for name, process in self._processes.items() if not process.off
        }
        rows = {name: self._rows(process) for name, process in switched_on.items()}
        found: list[str] = []
        for group, replicas in enumerate(self._placement.keyspace.placement):
            reference_rows = rows[replicas[0]][group]
            for name in replicas:
                replica_rows = rows[name][group]
                if replica_rows != reference_rows:
                    differing_rows = sorted(
                        {*replica_rows.items()} ^ {*reference_rows.items()},
                        key=lambda item: item[0],
                    )
                    found.append(
                        f"{replicas[0]} and {name} have different rows in shard group {group},"
                        f" such as {differing_rows[:2]}"
                    )
                if self._is_recovering(name, group):
                    found.append(f"{name} is still recovering shard group {group}")
            if self._roots_differ(group, replicas):
                found.append(f"the Merkle roots of shard group {group} differ or are not built yet")
            non_replicas = [name for name in rows if rows[name][group] and name not in replicas]
            if non_replicas:
                found.append(
                    f"shard group {group} still has rows on {non_replicas}, but its replicas are "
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
                found.append(
                    f"{name} rebuilt a Merkle tree from its rows and found that the old tree was"
                    f" wrong ({trees.drifts} times)"
                )
            for group, rows in enumerate(self._rows(process)):
                leaves = trees.leaves(self._keyspace_id, group)
                if leaves is not None and leaves != _leaves_of(list(rows.values())):
                    found.append(
                        f"{name}: the Merkle tree of shard group {group} does not match its rows"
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
