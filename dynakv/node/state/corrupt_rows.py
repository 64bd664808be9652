"""Rows whose damage was seen, and when each may be healed.

A damaged row may hide a write that this node acknowledged and that its coordinator is still
counting: healing it at once with what the other replicas hold could undo that acknowledgement. So a
row is healed only when every write acknowledged before the damage was seen is over, and so is every
read that began before that. Forgotten at a restart, which only makes the wait begin anew.

Where too few other replicas will ever answer an operator releases the rows
(`node/repair/corruption.py`).
"""

from collections.abc import Iterable, Mapping

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.state.placement import Placement


def format_corruption_hint(nodes: Iterable[str]) -> str:
    """Say whose rows are damaged and what to do, as the end of a client's error; maybe nothing."""
    names = sorted(set(nodes))
    if not names:
        return ""
    return (
        f"; damaged on {', '.join(names)}: other replicas heal it (if too few will ever answer:"
        f" dynakv-admin recover --accept-loss --node {names[0]})"
    )


class CorruptRows:
    """When the damage of each row was first seen; moments are monotonic milliseconds."""

    __slots__ = ("_heal_after_ms", "_released", "_since_ms")

    def __init__(self, corruption_repair_delay_ms: int) -> None:
        """Begin with none."""
        self._heal_after_ms = corruption_repair_delay_ms
        self._since_ms: dict[tuple[int, bytes], int] = {}
        # Some of them, with the nodes that were up then.
        self._released: dict[tuple[int, bytes], frozenset[NodeId]] = {}

    def __len__(self) -> int:
        """Return how many rows are known to be damaged."""
        return len(self._since_ms)

    def record(self, keyspace: int, key: bytes, now_ms: int) -> bool:
        """Take note of a damaged row; say whether it may be healed now."""
        since_ms = self._since_ms.setdefault((keyspace, key), now_ms)
        if len(self._since_ms) > limits.storage.CORRUPT_ROWS_MAX:
            self.remove(*next(iter(self._since_ms)))
        return now_ms - since_ms >= self._heal_after_ms

    def is_repairable(self, keyspace: int, key: bytes, now_ms: int) -> bool:
        """Say whether the row was seen damaged long enough ago; takes note of nothing."""
        since_ms = self._since_ms.get((keyspace, key))
        return since_ms is not None and now_ms - since_ms >= self._heal_after_ms

    def is_corrupt(self, keyspace: int, key: bytes) -> bool:
        """Say whether the row was seen damaged and not whole since."""
        return (keyspace, key) in self._since_ms

    def groups(self, placements: Mapping[int, Placement]) -> dict[tuple[int, int], None]:
        """Return the (keyspace id, group) of all, of these keyspaces. O(damaged rows)."""
        found: dict[int, list[bytes]] = {}
        for keyspace, key in self._since_ms:
            found.setdefault(keyspace, []).append(key)
        return {
            (keyspace, group): None
            for keyspace, keys in found.items()
            if keyspace in placements
            for group in placements[keyspace].groups_of(keys)
        }

    def next_repairable(self, now_ms: int, most: int) -> list[tuple[int, bytes]]:
        """Return up to `most` (keyspace id, key) that may be healed now. O(damaged rows).

        They go behind the others: those that nobody can heal now must not hold up the rest.
        """
        latest_ms = now_ms - self._heal_after_ms
        due = [where for where, since_ms in self._since_ms.items() if since_ms <= latest_ms][:most]
        for where in due:
            self._since_ms[where] = self._since_ms.pop(where)
        return due

    def accept_loss(self, keyspace: int | None, up: frozenset[NodeId]) -> int:
        """Let the rows of a keyspace (None: of all) be healed by these nodes; return how many."""
        wanted = [where for where in self._since_ms if keyspace in (None, where[0])]
        self._released.update(dict.fromkeys(wanted, up))
        return len(wanted)

    def accepted_sources(self, keyspace: int, key: bytes) -> frozenset[NodeId] | None:
        """Return the nodes that were up when an operator accepted the loss of all others."""
        return self._released.get((keyspace, key))

    def remove_keyspace(self, keyspace: int) -> None:
        """Forget all rows of a keyspace that is gone. O(damaged rows)."""
        for where in [where for where in self._since_ms if where[0] == keyspace]:
            self.remove(*where)

    def remove(self, keyspace: int, key: bytes) -> None:
        """Forget a row that is whole again."""
        self._since_ms.pop((keyspace, key), None)
        self._released.pop((keyspace, key), None)
