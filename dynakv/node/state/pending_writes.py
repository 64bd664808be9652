"""The single path by which the rows of leaderless keyspaces are changed on the local disk.

The Merkle trees that are saved on disk depend on this path. The saved tree of a shard group (token
range) is called its Merkle checkpoint (`node/repair/merkle_checkpoint.py`). The group's next write
makes the checkpoint stale, so the checkpoint must be deleted durably before that write or together
with it. The storage engine applies operations in the order in which they are submitted, so this
module submits the deletion directly before the write. That costs one small operation per
checkpoint, in the same transaction as the write.

A large change may need several transactions, and other changes may run between them. A change is
complete when the result of its last transaction has been processed. Callers can wait until all
changes submitted so far are complete (`after_pending`), or check that for one group (`is_idle`).
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from dynakv.core.store import metadata
from dynakv.core.store.operations import MergeRecords, PurgeRecords, PutMetadata

RowChange = MergeRecords | PurgeRecords
# Receives the result of a change, and returns the part that remains to be done, or None.
ChangeCallback = Callable[[object], RowChange | None]


class PendingWrites:
    """Submits row changes to the local disk, and tracks which of them are still in progress.

    Before it changes a shard group, it deletes the group's saved Merkle tree (its checkpoint),
    which would become stale. Changes are numbered from 1 in the order in which they are submitted.
    """

    __slots__ = ("_checkpoints", "_incomplete", "_last_changes", "_send", "_waiters", "submitted")

    def __init__(self, send: Callable[[object, Callable[[object], None], int], object]) -> None:
        """Start without changes. `send(operation, on_result, deadline_ms)` sends to the store."""
        self._send = send
        self.submitted = 0  # The number of changes that have been submitted.
        self._incomplete: dict[int, None] = {}  # The numbers of the incomplete changes, ascending.
        self._waiters: deque[tuple[int, Callable[[], None]]] = deque()
        # The groups that have a checkpoint, by keyspace ID. The sets are never iterated.
        self._checkpoints: dict[int, set[int]] = {}
        # The number of the last change of each group, by keyspace ID and group.
        self._last_changes: dict[int, dict[int, int]] = {}

    def submit(self, operation: RowChange, callback: ChangeCallback, deadline_ms: int = 0) -> None:
        """Submit a change of rows to the store.

        Args:
            operation: The change.
            callback: Receives the result. If it returns a remaining part of the change, that part
                is submitted in the same way, until nothing remains.
            deadline_ms: A monotonic deadline, or 0 for none. If the store has not started the
                change by then, it changes nothing and the result is a `PeerFailure`.
        """
        keyspace, groups = operation.keyspace, operation.groups
        self.submitted = number = self.submitted + 1
        self._incomplete[number] = None
        last = self._last_changes.get(keyspace)
        if last is None:
            last = self._last_changes[keyspace] = {}
        last.update(dict.fromkeys(groups, self.submitted))
        checkpoints = self._checkpoints.get(keyspace)
        if checkpoints and not checkpoints.isdisjoint(groups):
            self.invalidate_checkpoints(keyspace, groups)
        self._send(operation, partial(self._on_result, number, callback), deadline_ms)

    def _on_result(self, number: int, callback: ChangeCallback, result: object) -> None:
        remainder = callback(result)
        # The change is not complete, so none of its groups can have gained a checkpoint.
        if remainder is not None:
            self._send(remainder, partial(self._on_result, number, callback), 0)
            return
        del self._incomplete[number]
        while self._waiters and self._waiters[0][0] <= self._complete_up_to():
            self._waiters.popleft()[1]()

    def _complete_up_to(self) -> int:
        """Return the highest number up to which all changes are complete."""
        return next(iter(self._incomplete), self.submitted + 1) - 1

    def after_pending(self, callback: Callable[[], None]) -> None:
        """Call `callback` as soon as all changes that were submitted so far are complete."""
        if not self._incomplete:
            callback()
        else:
            self._waiters.append((self.submitted, callback))

    # --- Merkle checkpoints ------------------------------------------------------------------

    def record_checkpoint(self, keyspace: int, group: int) -> None:
        """Record that a shard group's Merkle tree is saved, so that the next write deletes it."""
        self._checkpoints.setdefault(keyspace, set()).add(group)

    def has_checkpoint(self, keyspace: int, group: int) -> bool:
        """Return whether a shard group's Merkle tree is saved on disk or is being saved."""
        return group in self._checkpoints.get(keyspace, ())

    def invalidate_checkpoints(self, keyspace: int, groups: list[int]) -> None:
        """Delete the saved Merkle trees of some shard groups, before any write submitted later."""
        checkpoints = self._checkpoints.get(keyspace)
        invalidated = [
            group for group in dict.fromkeys(groups) if checkpoints and group in checkpoints
        ]
        if checkpoints and invalidated:
            checkpoints.difference_update(invalidated)
            keys = [
                metadata.group_key(metadata.MERKLE_CHECKPOINT, keyspace, group)
                for group in invalidated
            ]
            self._send(PutMetadata(dict.fromkeys(keys)), _ignore, 0)

    def remove_keyspace(self, keyspace: int) -> None:
        """Remove the in-memory state of a dropped keyspace.

        Its checkpoints on disk are deleted together with its other metadata entries.
        """
        self._checkpoints.pop(keyspace, None)
        self._last_changes.pop(keyspace, None)

    # --- progress of single groups -----------------------------------------------------------

    def written_since(self, keyspace: int, group: int, number: int) -> bool:
        """Return whether a change of a group was submitted after the change with this number."""
        return self._last_change_of(keyspace, group) > number

    def is_idle(self, keyspace: int, group: int) -> bool:
        """Return whether the disk has completed all row changes submitted for a shard group."""
        return self._last_change_of(keyspace, group) <= self._complete_up_to()

    def _last_change_of(self, keyspace: int, group: int) -> int:
        return self._last_changes.get(keyspace, {}).get(group, 0)


def _ignore(result: object) -> None:
    del result
