"""One key's request on its way: what was asked, and what its attempts have left behind.

Request ids: what makes a client's retries in Raft keyspaces exactly once.

A shard group remembers the outcomes of a client's last requests; who asks again under the same id
gets the outcome of the first time. What the client says that it settled is forgotten, and beyond
256 outcomes the oldest is (`limits.raft.SESSION_RESULTS_MAX`). So a client keeps no more than that
between its oldest unanswered request to a group and its newest: an id that is still awaited is
never forgotten. Each group has a client id and a count of its own here, since one slow group would
hold up the count of all. No I/O, no clock.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from dynakv import limits
from dynakv.errors import RefusedError

if TYPE_CHECKING:
    from dynakv.v1 import kvstore_pb2 as pb


PER_KEY_BYTES: Final = 32  # what an entry costs on the wire beside key and value, about


class Kind(IntEnum):
    """What is to be done with the key. The number orders the steps of a message."""

    GET = 0
    PUT = 1
    DELETE = 2
    EXPIRE = 3
    PERSIST = 4
    EXECUTE = 5  # operations of a Raft keyspace, under a request id


class Terms(NamedTuple):
    """What a message says once for all of its keys; hashable, so that equal ones share messages."""

    keyspace: str
    level: int  # of the wire
    r: int = 0
    w: int = 0
    previous: bool = False
    max_age_ms: int = -1  # of reads in Raft keyspaces; -1: as fresh as there is


class Op:
    """One key's request.

    Invariant: `time` is set for puts and deletes before their first attempt, and changes only while
    `is_maybe_done` is false: one logical write never exists under two stamps. In Raft keyspaces
    every write is an EXECUTE: its `sequence` is set before the first attempt and never changes.
    """

    __slots__ = (
        "attempt_ms",
        "attempts",
        "avoids",
        "batch_max",
        "deadline_ms",
        "done",
        "expires_at_ms",
        "is_counted",
        "is_maybe_done",
        "is_restamped",
        "issued_ms",
        "keep_ttl",
        "key",
        "kind",
        "operations",
        "plain",
        "sequence",
        "shape",
        "size_bytes",
        "terms",
        "time",
        "tried",
        "ttl_ms",
        "value",
        "wants_entry",
        "window",
    )

    def __init__(
        self,
        kind: Kind,
        key: bytes,
        terms: Terms,
        done: "asyncio.Future[Any]",
        deadline_ms: int,
        attempt_ms: int,
        *,
        value: bytes = b"",
    ) -> None:
        """Ask for `kind` of `key`; `done` gets its one result or error."""
        self.kind = kind
        self.key = key
        self.terms = terms
        self.done = done
        self.deadline_ms = deadline_ms  # monotonic: no attempt goes on beyond it
        self.attempt_ms = attempt_ms
        self.value = value
        self.size_bytes = len(key) + len(value) + PER_KEY_BYTES
        self.ttl_ms = 0
        self.expires_at_ms = 0
        self.keep_ttl = False
        self.wants_entry = False
        self.time = 0  # of the stamp; 0: the coordinator stamps
        self.attempts = 0
        self.tried: tuple[str, ...] = ()  # endpoints of the attempts that failed
        self.avoids: tuple[str, ...] = ()  # those that the next attempt prefers others to
        self.batch_max = 0  # keys of the message it may travel in; 0: any number
        self.is_maybe_done = False  # an attempt may have written
        self.is_restamped = False
        self.is_counted = False  # the core's: it is among the unfinished ones
        self.operations: Sequence[pb.Operation] = ()  # of an EXECUTE, and what its results mean
        self.plain: Kind | None = None  # of an EXECUTE that is a plain write: what it is elsewhere
        self.shape: Callable[[Sequence[pb.OperationResult]], Any] | None = None
        self.window: Window | None = None  # where its request id is of
        self.sequence = 0  # of the request id; 0: it has none yet
        self.issued_ms = 0  # the cluster's clock when it got it

    @property
    def is_read(self) -> bool:
        """Whether nothing is written, so that any repetition is safe."""
        return self.kind is Kind.GET

    @property
    def is_repeatable(self) -> bool:
        """Whether a repetition is the same write: it has a stamp or a request id."""
        return bool(self.time or (self.sequence and self.kind is Kind.EXECUTE))


SEQUENCES_MAX: Final = limits.raft.SESSION_RESULTS_MAX


class Window:
    """The ids of one client's requests to one shard group.

    Invariant: every issued sequence below `floor` is settled, and at most SEQUENCES_MAX are not.
    """

    __slots__ = ("_is_letting_in", "_next", "_open", "client", "floor", "waiting")

    def __init__(self, client: int) -> None:
        """Begin with sequence 1 of the client id `client`, which is not 0."""
        self.client = client
        self.floor = 1  # the lowest sequence that is still awaited, else the next one
        self._next = 1
        self._open: set[int] = set()
        self.waiting: deque[Callable[[], None]] = deque()  # to be called when there is room
        self._is_letting_in = False

    @property
    def is_full(self) -> bool:
        """Whether another sequence must wait until the oldest is settled."""
        return self._next - self.floor >= SEQUENCES_MAX

    @property
    def has_room(self) -> bool:
        """Whether who asks now may have a sequence: nobody came earlier and still waits."""
        return not self.is_full and (self._is_letting_in or not self.waiting)

    def issue(self) -> int:
        """Return the next sequence; the window must not be full."""
        assert not self.is_full
        sequence = self._next
        self._next += 1
        self._open.add(sequence)
        return sequence

    def settle(self, sequence: int) -> None:
        """Take note that nobody awaits the outcome of this sequence any more."""
        self._open.discard(sequence)
        while self.floor < self._next and self.floor not in self._open:
            self.floor += 1

    def let_in(self) -> None:
        """Call what waits, in order, for as long as there is room; each takes its own at once."""
        self._is_letting_in = True
        try:
            while self.waiting and not self.is_full:
                self.waiting.popleft()()
        finally:
            self._is_letting_in = False


class RequestIds:
    """The windows of one client, by keyspace and shard group (-1: the group is not known)."""

    def __init__(self, random: Random) -> None:
        """Draw client ids from `random`."""
        self._random = random
        self._windows: dict[tuple[str, int], Window] = {}

    def window(self, keyspace: str, group: int) -> Window:
        """Return the window of a group."""
        window = self._windows.get((keyspace, group))
        if window is None:
            client = self._random.randrange(1, 1 << 64)
            window = self._windows[keyspace, group] = Window(client)
        return window

    def take_waiting(self) -> Iterable[Callable[[], None]]:
        """Return all that waits for room, and keep nothing of it."""
        found = [call for window in self._windows.values() for call in window.waiting]
        for window in self._windows.values():
            window.waiting.clear()
        return found


def no_room() -> RefusedError:
    """Return the error of a request that got no id before its deadline."""
    return RefusedError(
        f"{SEQUENCES_MAX} requests of this client to one shard group are unanswered, the most "
        "that are remembered there; nothing was sent"
    )
