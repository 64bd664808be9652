"""Accounting of one connection's requests and replies in the node's memory budget.

`dynakv/transport/memory.py` has the budget, which the clients of all listeners share. A request is
charged from its first byte until its reply has been sent, and a large reply from the time that it
is built until the socket has taken it. `InflightLimit` keeps a connection from requesting more
replies than it may hold.
"""

from collections import deque
from itertools import chain
from typing import Final

from dynakv import limits
from dynakv.api.redis.protocol.batching import KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.parser import REJECTED, Request, RequestReader
from dynakv.transport.memory import MemoryAccount

_OVERHEAD_BYTES: Final = limits.redis.ARGUMENT_OVERHEAD_BYTES


def requests_bytes(requests: list[Request]) -> int:
    """Return the memory that parsed requests use. Each list counts like two arguments."""
    objects = sum(map(len, requests)) + 2 * len(requests)
    return sum(map(len, chain.from_iterable(requests))) + objects * _OVERHEAD_BYTES


class _Unanswered:
    """Sizes that count until a given number of requests has been answered."""

    __slots__ = ("_items", "total_bytes")

    def __init__(self) -> None:
        self._items: deque[tuple[int, int]] = deque()
        self.total_bytes = 0

    def add(self, until_answered: int, size: int) -> None:
        self._items.append((until_answered, size))
        self.total_bytes += size

    def remove(self, answered: int) -> int:
        """Remove the sizes that no longer count, and return their sum."""
        items, size = self._items, 0
        while items and items[0][0] <= answered:
            size += items.popleft()[1]
        self.total_bytes -= size
        return size


class RequestMemory:
    """The part of a connection's memory account that its requests hold.

    Requests are charged and released by the chunk in which they arrived, because that is cheaper
    than doing it for each request.
    """

    __slots__ = (
        "_account",
        "_chunks",
        "_incomplete_bytes",
        "_received",
        "_retained_bytes",
        "_transactions",
    )

    def __init__(self, account: MemoryAccount) -> None:
        """Start without requests."""
        self._account = account
        self._received = 0  # the number of requests in all charged chunks so far
        self._chunks = _Unanswered()
        self._transactions = _Unanswered()  # the queued commands of each EXEC
        self._incomplete_bytes = 0  # of the request that is still arriving
        self._retained_bytes = 0  # charged for what answered commands have left behind

    def admit(self, reader: RequestReader, requests: list[Request]) -> bool:
        """Charge the requests that `reader` has just returned, and its incomplete request.

        If the budget is short, large requests are replaced by `REJECTED`. Small ones are never
        rejected individually, because later commands could depend on a SELECT or a MULTI.

        Returns:
            False if even the small requests do not fit. The connection must then run none of them
            and close.
        """
        if self._try_charge(reader, requests):
            return True
        if reader.incomplete_bytes > limits.redis.REJECTED_REQUEST_BYTES_MIN:
            reader.reject_incomplete()
            if self._try_charge(reader, requests):
                return True
        for i, request in enumerate(requests):
            if sum(map(len, request)) > limits.redis.REJECTED_REQUEST_BYTES_MIN:
                requests[i] = REJECTED
        return self._try_charge(reader, requests)

    def _try_charge(self, reader: RequestReader, requests: list[Request]) -> bool:
        complete, incomplete = requests_bytes(requests), reader.incomplete_bytes
        growth = complete + incomplete - self._incomplete_bytes
        if growth <= 0:
            self._account.release(-growth)
        elif self._incomplete_bytes and growth <= 4 * _OVERHEAD_BYTES and requests:
            self._account.charge(growth)  # Do not reject a whole request for its last few bytes.
        elif not self._account.try_charge(growth):
            return False
        self._incomplete_bytes = incomplete
        if requests:
            self._received += len(requests)
            self._chunks.add(self._received, complete)
        return True

    def add_transaction(self, size: int) -> None:
        """Count the queued commands of an EXEC until all requests so far are answered."""
        self._transactions.add(self._received, size)

    def release_answered(self, unanswered: int, retained_bytes: int) -> None:
        """Release all requests except the last `unanswered` ones.

        `retained_bytes` is the size of what answered commands have left behind, which are the
        commands that MULTI has queued and the watched keys.
        """
        answered = self._received - unanswered
        released = self._chunks.remove(answered) + self._retained_bytes
        self._transactions.remove(answered)
        # Queued commands may still be charged with their chunks, and must not count twice.
        retained_bytes += self._transactions.total_bytes - self._chunks.total_bytes
        self._retained_bytes = max(0, retained_bytes)
        released -= self._retained_bytes
        if released >= 0:
            self._account.release(released)
        else:
            self._account.charge(-released)


class PostponedGets:
    """The GETs of one connection whose values were discarded, because earlier replies are unsent.

    Such a GET is still unanswered, so later writes of its key wait for it, and it can be repeated.
    """

    __slots__ = ("_gets",)

    def __init__(self) -> None:
        """Start without GETs."""
        # The batches, the key and the size of the value, by the ID of the reply slot.
        self._gets: dict[int, tuple[KeyspaceBatches, bytes, int]] = {}

    def add(self, slot: ReplySlot, batches: KeyspaceBatches, key: bytes, size: int) -> None:
        """Postpone a GET whose value has `size` bytes."""
        self._gets[id(slot)] = batches, key, size

    def repeat_next(self, slots: deque[ReplySlot]) -> None:
        """Repeat the first few GETs if the first of the connection's reply `slots` is postponed."""
        if not self._gets or id(slots[0]) not in self._gets:
            return
        remaining_bytes = limits.redis.PENDING_REPLY_BYTES_MAX // 2
        for slot in slots:
            if remaining_bytes <= 0:
                return
            if id(slot) in self._gets:
                batches, key, size = self._gets.pop(id(slot))
                remaining_bytes -= size
                (batches.gets or batches.open_gets()).add(key, slot)


class InflightLimit:
    """An adaptive limit on a connection's unanswered commands, which bounds its reply memory.

    A thousand short requests can produce a gigabyte of replies, and the size of a reply is not
    known in advance. The limit therefore follows the size of recent replies, like a congestion
    window. It is low at first and after large replies, and rises to its maximum after
    small ones. It cannot predict large replies that directly follow many small ones. In that case,
    GETs are postponed (`PostponedGets`), and other commands fail if the memory budget is short.

    Invariant: 1 <= slots <= limits.redis.UNANSWERED_MAX.
    """

    __slots__ = ("_reply_bytes", "slots")

    def __init__(self) -> None:
        """Start with a conservative estimate of the reply size."""
        self._reply_bytes = limits.redis.INITIAL_REPLY_BYTES_ESTIMATE
        self.slots = _slots_for(self._reply_bytes)

    def record_replies(self, reply_count: int, size_bytes: int) -> None:
        """Update the limit after sending `reply_count` replies of `size_bytes` in total."""
        mean = size_bytes // reply_count
        if mean < self._reply_bytes:
            if self.slots == limits.redis.UNANSWERED_MAX:
                return  # the common case: replies are small and the limit is at its maximum
            mean = (self._reply_bytes + mean) // 2
        self._reply_bytes = mean
        self.slots = _slots_for(mean)


def _slots_for(reply_bytes: int) -> int:
    slots = limits.redis.PENDING_REPLY_BYTES_MAX // max(1, reply_bytes)
    return min(limits.redis.UNANSWERED_MAX, max(1, slots))
