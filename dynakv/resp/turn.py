"""The turns of the event loop, as far as the door's work depends on them.

What all connections ask in one turn goes to the node at its end, and each connection that got an
answer is flushed once.
"""

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from dynakv.interfaces import Inbox
from dynakv.node.messages import ClientMessage, ClientReply

if TYPE_CHECKING:
    from dynakv.resp.columns import Column

Soon = Callable[[Callable[[], None]], object]  # runs a callback in the loop's next turn
Later = Callable[[float, Callable[[], None]], object]  # runs one after so many seconds


class Receiver(Protocol):
    """What a column needs of a connection."""

    dirty: bool  # flushed at the end of this turn
    null: bytes  # the null of its protocol version

    def flush(self) -> None:
        """Send the replies that are complete and in order."""


class Turn:
    """The open columns of one turn, and the connections to flush at its end."""

    __slots__ = (
        "_dirty",
        "_flushing",
        "_inbox",
        "_open",
        "_soon",
        "_submitting",
        "later",
        "misses",
        "reads",
    )

    def __init__(self, inbox: Inbox, soon: Soon, later: Later) -> None:
        """Submit to `inbox`."""
        self._inbox = inbox
        self._soon = soon
        self.later = later
        self._open: list[Column] = []
        self._dirty: deque[Receiver] = deque()
        self._submitting = False
        self._flushing = False
        self.reads = 0  # keys read by GET
        self.misses = 0  # of which had no value

    def begin(self, column: "Column") -> None:
        """Add a column that is submitted at the end of this turn."""
        self._open.append(column)
        if not self._submitting:
            self._submitting = True
            self._soon(self._submit)

    def submit(self, message: ClientMessage, take: Callable[[ClientReply], None]) -> bool:
        """Hand a message to the node; False: nothing was taken."""
        return self._inbox.client(message, take)

    def answered(self, connection: Receiver) -> None:
        """Flush the connection at the end of this turn."""
        if not connection.dirty:
            connection.dirty = True
            self._dirty.append(connection)
            if not self._flushing:
                self._flushing = True
                self._soon(self._flush)

    def _submit(self) -> None:
        self._submitting = False
        columns, self._open = self._open, []
        for column in columns:
            column.close()

    def _flush(self) -> None:
        self._flushing = False
        dirty = self._dirty
        for _ in range(len(dirty)):  # who gets dirty meanwhile is flushed in the next turn
            dirty.popleft().flush()
