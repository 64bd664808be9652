"""The rows that were found corrupt on this node, and the delay before each may be repaired.

A corrupt row may hide a write that this node has acknowledged and whose coordinator is still
collecting acknowledgements. Overwriting the row immediately with the data of the other replicas
could undo that write. A row is therefore repaired only after a delay. By then, every write that was
acknowledged before the corruption was found has finished, and so has every read that started before
those writes finished.

This state is kept in memory only. A restart merely starts the delay again.

If too many other replicas are permanently lost, an operator can accept the possible data loss.
`node/repair/corruption.py` performs the repairs.
"""

from collections.abc import Iterable, Mapping

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.state.placement import Placement


def format_corruption_advice(nodes: Iterable[str]) -> str:
    """Return a suffix for a client error that names the nodes with corrupt rows and the remedy.

    The result is empty if there are no such nodes.
    """
    names = sorted(set(nodes))
    if not names:
        return ""
    return (
        f"; the data is corrupt on {', '.join(names)}: it will be repaired from other replicas (if"
        " too many of them are permanently lost, run"
        f" `dynakv-admin accept-data-loss --node {names[0]}`)"
    )


class CorruptRows:
    """The known corrupt rows, each with the monotonic time at which it was first found."""

    __slots__ = ("_accepted_sources", "_found_at_ms", "_repair_delay_ms")

    def __init__(self, corruption_repair_delay_ms: int) -> None:
        """Start empty. A row may be repaired once the given delay has passed since it was found."""
        self._repair_delay_ms = corruption_repair_delay_ms
        self._found_at_ms: dict[tuple[int, bytes], int] = {}
        # The rows whose possible loss an operator has accepted, with the nodes that were up at that
        # time.
        self._accepted_sources: dict[tuple[int, bytes], frozenset[NodeId]] = {}

    def __len__(self) -> int:
        """Return the number of rows that are known to be corrupt."""
        return len(self._found_at_ms)

    def record(self, keyspace: int, key: bytes, now_ms: int) -> bool:
        """Record that a row is corrupt, and return whether it may be repaired now.

        At most `CORRUPT_ROWS_MAX` rows are tracked. Beyond that, the row at the front of the queue
        is no longer tracked until it is found again.
        """
        since_ms = self._found_at_ms.setdefault((keyspace, key), now_ms)
        if len(self._found_at_ms) > limits.storage.CORRUPT_ROWS_MAX:
            self.remove(*next(iter(self._found_at_ms)))
        return now_ms - since_ms >= self._repair_delay_ms

    def is_repairable(self, keyspace: int, key: bytes, now_ms: int) -> bool:
        """Return whether a row was found corrupt long enough ago to be repaired."""
        since_ms = self._found_at_ms.get((keyspace, key))
        return since_ms is not None and now_ms - since_ms >= self._repair_delay_ms

    def is_corrupt(self, keyspace: int, key: bytes) -> bool:
        """Return whether a row was found corrupt and has not been seen intact since."""
        return (keyspace, key) in self._found_at_ms

    def groups(self, placements: Mapping[int, Placement]) -> dict[tuple[int, int], None]:
        """Return (keyspace ID, group) of every shard group that contains a corrupt row.

        Keyspaces that are missing from `placements` are skipped.
        """
        keys_by_keyspace: dict[int, list[bytes]] = {}
        for keyspace, key in self._found_at_ms:
            keys_by_keyspace.setdefault(keyspace, []).append(key)
        return {
            (keyspace, group): None
            for keyspace, keys in keys_by_keyspace.items()
            if keyspace in placements
            for group in placements[keyspace].groups_of(keys)
        }

    def next_repairable(self, now_ms: int, count_max: int) -> list[tuple[int, bytes]]:
        """Return (keyspace ID, key) of up to `count_max` rows that may be repaired now.

        The returned rows move to the end of the queue, so that rows that cannot be repaired at the
        moment do not block the others.
        """
        latest_ms = now_ms - self._repair_delay_ms
        due = [row_id for row_id, since_ms in self._found_at_ms.items() if since_ms <= latest_ms][
            :count_max
        ]
        for row_id in due:
            self._found_at_ms[row_id] = self._found_at_ms.pop(row_id)
        return due

    def accept_loss(self, keyspace: int | None, up: frozenset[NodeId]) -> int:
        """Allow corrupt rows to be repaired from the nodes in `up` alone, even if they are too few.

        This applies to the rows of one keyspace, or to all rows if `keyspace` is None. Returns the
        number of rows.
        """
        rows = [row_id for row_id in self._found_at_ms if keyspace in (None, row_id[0])]
        self._accepted_sources.update(dict.fromkeys(rows, up))
        return len(rows)

    def accepted_sources(self, keyspace: int, key: bytes) -> frozenset[NodeId] | None:
        """Return the nodes that were up when an operator accepted the possible loss of this row.

        Returns None if no loss has been accepted for the row.
        """
        return self._accepted_sources.get((keyspace, key))

    def remove_keyspace(self, keyspace: int) -> None:
        """Stop tracking the corrupt rows of a keyspace that was dropped."""
        for row_id in [row_id for row_id in self._found_at_ms if row_id[0] == keyspace]:
            self.remove(*row_id)

    def remove(self, keyspace: int, key: bytes) -> None:
        """Stop tracking a row as corrupt, normally because it has been repaired."""
        self._found_at_ms.pop((keyspace, key), None)
        self._accepted_sources.pop((keyspace, key), None)
