"""The one way by which rows of shard groups are changed: what the hash trees' durability rests on.

A group whose tree was flushed to disk carries a clean mark (`node/repair/merkle_checkpoint.py`),
which must be gone, durably, before or with the group's next write. STORE applies operations in the
order in which they were asked, so the mark's end is asked right before the write: one small
operation per group and clean period, in the same transaction.

A change may take several transactions, and others have their turn in between. It is reported when
its last part is: that is how it is known whether all that was asked before some moment has been
reported (`after_pending`), and all of one group (`is_idle`).
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from dynakv.core.store import metadata
from dynakv.core.store.operations import MergeRecords, PurgeRecords, PutMetadata

RowChange = MergeRecords | PurgeRecords
# gets the reply to a change, and returns what it left
ChangeCallback = Callable[[object], RowChange | None]


class PendingWrites:
    """Asks STORE for changes of rows; knows which groups are marked clean, and written when.

    Changes are numbered in the order in which they are asked, from 1.
    """

    __slots__ = ("_ask", "_last", "_marked", "_under_way", "_waiting", "submitted")

    def __init__(self, ask: Callable[[object, Callable[[object], None], int], object]) -> None:
        """Begin with nothing under way; `ask(operation, then, deadline_ms)` asks STORE."""
        self._ask = ask
        self.submitted = 0  # changes so far
        self._under_way: dict[int, None] = {}  # those not reported yet, ascending
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()
        # Keyspace id -> groups; only ever asked for membership.
        self._marked: dict[int, set[int]] = {}
        # Keyspace id -> group -> the number of its last change.
        self._last: dict[int, dict[int, int]] = {}

    def submit(self, operation: RowChange, then: ChangeCallback, deadline_ms: int = 0) -> None:
        """Ask STORE for a change of rows, and for what `then` returns as left, until nothing is.

        The reply is Failed, and nothing was changed, if it was not begun by the deadline, if any.
        """
        keyspace, groups = operation.keyspace, operation.groups
        self.submitted = number = self.submitted + 1
        self._under_way[number] = None
        last = self._last.get(keyspace)
        if last is None:
            last = self._last[keyspace] = {}
        last.update(dict.fromkeys(groups, self.submitted))
        marked = self._marked.get(keyspace)
        if marked and not marked.isdisjoint(groups):
            self.invalidate_checkpoints(keyspace, groups)
        self._ask(operation, partial(self._answered, number, then), deadline_ms)

    def _answered(self, number: int, then: ChangeCallback, reply: object) -> None:
        rest = then(reply)
        if rest is not None:  # no group of it carries a mark: it was not reported
            self._ask(rest, partial(self._answered, number, then), 0)
            return
        del self._under_way[number]
        while self._waiting and self._waiting[0][0] <= self._reported():
            self._waiting.popleft()[1]()

    def _reported(self) -> int:
        """Return the number up to which all changes were reported."""
        return next(iter(self._under_way), self.submitted + 1) - 1

    def after_pending(self, then: Callable[[], None]) -> None:
        """Call `then` once every change asked for so far was reported; at once if all were."""
        if not self._under_way:
            then()
        else:
            self._waiting.append((self.submitted, then))

    # --- clean marks -------------------------------------------------------------------------

    def record_checkpoint(self, keyspace: int, group: int) -> None:
        """Take note that the group's clean mark is durable, or asked for."""
        self._marked.setdefault(keyspace, set()).add(group)

    def has_checkpoint(self, keyspace: int, group: int) -> bool:
        """Say whether the group carries a clean mark."""
        return group in self._marked.get(keyspace, ())

    def invalidate_checkpoints(self, keyspace: int, groups: list[int]) -> None:
        """Remove the clean marks of these groups, in order before whatever is asked for next."""
        marked = self._marked.get(keyspace)
        gone = [group for group in dict.fromkeys(groups) if marked and group in marked]
        if marked and gone:
            marked.difference_update(gone)
            names = [
                metadata.group_key(metadata.MERKLE_CHECKPOINT, keyspace, group) for group in gone
            ]
            self._ask(PutMetadata(dict.fromkeys(names)), _ignore, 0)

    def remove_keyspace(self, keyspace: int) -> None:
        """Forget a keyspace that is gone; its marks are removed with all facts about it."""
        self._marked.pop(keyspace, None)
        self._last.pop(keyspace, None)

    # --- groups at rest ----------------------------------------------------------------------

    def written_since(self, keyspace: int, group: int, number: int) -> bool:
        """Say whether a change of the group was asked for after that number."""
        return self._last_of(keyspace, group) > number

    def is_idle(self, keyspace: int, group: int) -> bool:
        """Say whether nothing is on its way to the group: all its changes were reported."""
        return self._last_of(keyspace, group) <= self._reported()

    def _last_of(self, keyspace: int, group: int) -> int:
        return self._last.get(keyspace, {}).get(group, 0)


def _ignore(reply: object) -> None:
    del reply
