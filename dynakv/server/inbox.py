"""The clients of a node: what they asked and who waits for which answer.

The peers of a node: what they asked and who waits for which reply.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import cast

from msgspec.structs import replace

from dynakv import limits
from dynakv.node.coordinator.put import put_bytes
from dynakv.node.messages.client import (
    ClientRequest,
    ClientResponse,
    CountRequest,
    ExecuteRequest,
    GetRequest,
    ListRequest,
    PutRequest,
    count_entries,
)
from dynakv.node.messages.peer import CONTROL_REQUESTS, PeerRequest, PeerResponse
from dynakv.node.messages.repair import KeyDigestsRequest
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaScanRequest, ReplicaWriteRequest
from dynakv.node.request.batch_validation import batches_bytes
from dynakv.server.admission import bytes_weight
from dynakv.server.batching import Waves

# Call, message, sender (None: a client), and when, by the loop's clock, it is too late.
Waiting = tuple[int, ClientRequest | PeerRequest, str | None, float]


class _Caller:
    """A client's message that is not answered, or not wholly."""

    __slots__ = ("answer", "extra", "extra_at_door", "left", "left_s", "wave", "waves")

    def __init__(
        self, answer: Callable[[ClientResponse], None], left: int, extra: int, waves: Waves[Waiting]
    ) -> None:
        self.answer = answer
        self.left = left  # entries unanswered
        self.extra = extra  # keys that its bytes stand for
        self.extra_at_door = bytes_weight(left, extra) if extra else 0
        self.waves = waves  # where it waited
        self.wave = 0  # which it left with ...
        self.left_s = 0.0  # ... and when


class Clients:
    """Lets messages in, hands them out in waves, and takes answers to whoever asked."""

    def __init__(self, now_ms: int) -> None:
        """Begin without any; the time is monotonic."""
        self._callers: dict[int, _Caller] = {}
        self._unanswered = 0
        # A write waits for disks and a read does not: neither waits behind the other.
        self._reads: Waves[Waiting] = Waves(now_ms)
        self._writes: Waves[Waiting] = Waves(now_ms, costly=True)

    def unanswered(self) -> int:
        """Return how many keys wait for their answer; large values count as more."""
        return self._unanswered

    def let_in(
        self,
        call: int,
        message: ClientRequest,
        answer: Callable[[ClientResponse], None],
        now_s: float,
    ) -> bool:
        """Queue a message, or refuse it where too much waits already."""
        count = count_entries(message)
        extra = _value_bytes(message) // limits.server.BYTES_PER_KEY
        waves = (
            self._reads
            if isinstance(message, GetRequest | ListRequest | CountRequest)
            else self._writes
        )
        timeout_ms = message.timeout_ms or limits.defaults.REQUEST_TIMEOUT_MS
        if self._unanswered + count + extra > limits.server.CLIENT_KEYS_MAX:
            return False
        caller = _Caller(answer, count, extra, waves)
        weight = count + caller.extra_at_door
        if not waves.admission.admit(weight, timeout_ms, int(now_s * 1000)):
            return False
        self._unanswered += count + extra
        self._callers[call] = caller
        due_s = now_s + timeout_ms / 1000 / limits.server.BATCH_DEADLINE_DIVISOR
        waves.append((call, message, None, now_s + timeout_ms / 1000), count, due_s)
        return True

    def held_s(self, now_s: float) -> float | None:
        """Return how long what waits has to wait at most; 0: something may leave; None: nothing."""
        held = [waves.held_s(now_s) for waves in (self._reads, self._writes) if waves.queue]
        return min(held) if held else None

    def leaving(self, now_s: float) -> Iterator[Iterator[Waiting]]:
        """Yield each wave that may leave now: its messages, of which not all need be taken."""
        for waves in (self._reads, self._writes):
            if waves.queue and not waves.held_s(now_s):
                yield self._wave(waves, now_s)

    def _wave(self, waves: Waves[Waiting], now_s: float) -> Iterator[Waiting]:
        number = waves.begin(now_s)
        while waves.queue:
            call, message, sender, until_s = waves.take()
            caller = self._callers[call]
            caller.wave, caller.left_s = number, now_s
            message = _with_time_left(cast("ClientRequest", message), until_s - now_s)
            yield call, message, sender, until_s

    def answer(self, call: int, reply: ClientResponse, now_s: float) -> bool:
        """Take a reply, which may be a part, to whoever asked; False: `call` is none of theirs."""
        caller = self._callers.get(call)
        if caller is None:
            return False
        count = len(reply.entries)
        waves = caller.waves
        caller.left -= count
        self._unanswered -= count
        if caller.left:
            waves.admission.answered(count)
        else:
            del self._callers[call]
            self._unanswered -= caller.extra
            waves.admission.answered(count + caller.extra_at_door)
        waves.answered(caller.wave, count, caller.left_s, now_s)
        caller.answer(reply)
        return True


def _with_time_left(message: ClientRequest, left_s: float) -> ClientRequest:
    """Return the message as it would be if it had come now: its caller does not wait for longer.

    A short wait does not count: requests that leave together shall share a deadline, and
    doors ask for a little less time than their callers have (ANSWER_MS).
    """
    left_ms = int(left_s * 1000)
    if (
        message.timeout_ms or limits.defaults.REQUEST_TIMEOUT_MS
    ) - left_ms <= limits.api.DEADLINE_BUCKET_MS:
        return message
    return replace(message, timeout_ms=max(left_ms, 1))


def _value_bytes(message: ClientRequest) -> int:
    if isinstance(message, PutRequest):
        return put_bytes(message)
    return batches_bytes(message.batches) if isinstance(message, ExecuteRequest) else 0


Answer = Callable[[PeerResponse], None]


class PeerAsks:
    """Lets asks in, keeps them for a turn, and takes replies to whoever asked.

    What is to be written and what is to be read have room apart: where the disk is stuck at one,
    the node still does the other. `beats` and `others` are what no turn has taken yet.
    """

    def __init__(self) -> None:
        """Begin without any."""
        self.beats: deque[Waiting] = deque()
        self.others: deque[Waiting] = deque()
        self._keys = {True: 0, False: 0}  # unanswered: to be written, or to be read
        self._callers: dict[int, tuple[Answer, bool, int]] = {}  # with what it adds to `_keys`

    def unanswered(self) -> int:
        """Return how many keys wait for their reply."""
        return sum(self._keys.values())

    def let_in(
        self, call: int, message: PeerRequest, sender: str, until_s: float, answer: Answer
    ) -> bool:
        """Queue an ask, or refuse it where too much of its kind waits already."""
        # A busy node is not a dead one: heartbeats neither fill the queue nor find it full.
        count, writes = _keys_in(message), isinstance(message, ReplicaWriteRequest)
        if count and self._keys[writes] + count > limits.server.PEER_KEYS_MAX:
            return False
        self._keys[writes] += count
        self._callers[call] = (answer, writes, count)
        queue = self.beats if isinstance(message, CONTROL_REQUESTS) else self.others
        queue.append((call, message, sender, until_s))
        return True

    def answer(self, call: int, reply: PeerResponse) -> None:
        """Take the one reply to whoever asked."""
        answer, writes, count = self._callers.pop(call)
        self._keys[writes] -= count
        answer(reply)


def _keys_in(message: PeerRequest) -> int:
    if isinstance(message, ReplicaWriteRequest):
        return len(message.records)
    if isinstance(message, ReplicaReadRequest):
        return len(message.keys)
    return message.rows_max if isinstance(message, ReplicaScanRequest | KeyDigestsRequest) else 0
