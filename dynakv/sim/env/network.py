"""The simulated network: frames between processes, and everything that happens to them.

Each directed link delays, loses, duplicates, reorders, clogs and is cut on its own. What the sender
learns follows the contract of `node.messages.Reason`: UNREACHABLE only where the frame was
certainly never handed over, BROKEN where anything may have happened; and often it learns nothing.

Which directed links each kind of partition cuts; the order of names says who is where.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from msgspec import structs

from dynakv.codec import frame as codec_frame
from dynakv.core.record import Record
from dynakv.node.messages.peer import FailureReason, Header, PeerRequest, PeerResponse
from dynakv.node.messages.replica import ReplicaReadResponse, ReplicaWriteRequest
from dynakv.sim.env.params import Knobs
from dynakv.sim.env.time import MS, SECOND, Timeline

_DELAY_US_MAX = 50 * MS
_TAIL_US_MAX = 5 * SECOND


class Envelope:
    """One frame on its way. `copied`: a second copy of it travels, too."""

    __slots__ = ("asks", "copied", "header", "replies", "sender", "target")

    def __init__(
        self,
        sender: str,
        target: str,
        header: Header,
        asks: list[tuple[int, PeerRequest]],
        replies: list[tuple[int, PeerResponse]],
    ) -> None:
        """Hold (call, message) and (call, reply) pairs."""
        self.sender = sender
        self.target = target
        self.header = header
        self.asks = asks
        self.replies = replies
        self.copied = False


class Link:
    """One direction between two processes. `cuts` counts the faults that cut it now; `held` has
    the frames with something to store that wait at its end, None where they need not."""

    __slots__ = ("clogged_until_us", "cuts", "held")

    def __init__(self) -> None:
        """Begin whole."""
        self.cuts = 0
        self.clogged_until_us = 0
        self.held: list[Envelope] | None = None


class Network:
    """All links; `deliver(envelope)` hands a frame over and says whether anybody took it.

    `fail(sender, calls, reason)` tells a sender what became of its asks.
    """

    def __init__(
        self,
        timeline: Timeline,
        random: Random,
        knobs: Knobs,
        names: Sequence[str],
        deliver: Callable[[Envelope], bool],
        fail: Callable[[str, list[int], FailureReason], None],
    ) -> None:
        """Connect every process with every other."""
        self._timeline = timeline
        self._random = random
        self._knobs = knobs
        self._deliver = deliver
        self._fail = fail
        self.links = {(a, b): Link() for a in names for b in names if a != b}
        self.calm = False  # nothing is lost, copied, corrupted or refused any more
        self.drops_writes_to: str | None = None  # this node receives no client writes or hints
        self.on_send: Callable[[Envelope], None] = lambda _: None
        self.counts = dict.fromkeys(
            ("sent", "lost", "cut", "duplicated", "corrupted", "tail", "overloaded"), 0
        )

    def send(self, envelope: Envelope) -> None:
        """Take a frame; what becomes of it is decided now."""
        random, knobs, counts = self._random, self._knobs, self.counts
        link = self.links[envelope.sender, envelope.target]
        counts["sent"] += 1
        self.on_send(envelope)
        if link.cuts:
            counts["cut"] += 1
            self._report(envelope, FailureReason.UNREACHABLE)
            return
        if self.calm:
            self._timeline.after(self._delay_us(link), self._arrive, envelope)
            return
        if envelope.target == self.drops_writes_to and _carries_write(envelope):
            counts["lost"] += 1
            return
        if random.random() < knobs.loss_share:
            counts["lost"] += 1
            if random.random() < 0.2:
                self._report(envelope, FailureReason.CONNECTION_LOST)
            return
        if random.random() < knobs.corrupt_share:
            envelope = self._corrupted(envelope)
        if random.random() < knobs.duplicate_share:
            counts["duplicated"] += 1
            envelope.copied = True
            self._timeline.after(self._delay_us(link), self._arrive, envelope)
        self._timeline.after(self._delay_us(link), self._arrive, envelope)

    def cut(self, sender: str, target: str) -> None:
        """Cut one direction; cuts add up."""
        self.links[sender, target].cuts += 1

    def mend(self, sender: str, target: str) -> None:
        """Take one cut back."""
        self.links[sender, target].cuts -= 1

    def heal(self) -> None:
        """Take every cut and clog back, and let everything pass from now on."""
        self.calm = True
        for link in self.links.values():
            link.cuts = 0
            link.clogged_until_us = 0
            self.release(link)

    def release(self, link: Link) -> None:
        """Let the frames arrive that were held at the end of a link."""
        held, link.held = link.held or (), None
        for envelope in held:
            self._arrive(envelope)

    def _arrive(self, envelope: Envelope) -> None:
        link = self.links[envelope.sender, envelope.target]
        if link.held is not None and any(
            isinstance(m, ReplicaWriteRequest) for _, m in envelope.asks
        ):
            link.held.append(envelope)
            return
        if link.cuts:  # cut while it was on its way
            self.counts["cut"] += 1
            self._report(envelope, FailureReason.CONNECTION_LOST)
            return
        refused = not self.calm and self._random.random() < self._knobs.overload_share
        if refused and envelope.asks and not envelope.copied:
            self.counts["overloaded"] += 1
            self._tell(envelope, FailureReason.OVERLOADED)
            envelope.asks = []
        if not self._deliver(envelope):
            self._report(envelope, FailureReason.UNREACHABLE)

    def _report(self, envelope: Envelope, reason: FailureReason) -> None:
        """Tell the sender, where this run's transport notices such things."""
        if self._knobs.loud and envelope.asks:
            self._tell(envelope, FailureReason.CONNECTION_LOST if envelope.copied else reason)

    def _tell(self, envelope: Envelope, reason: FailureReason) -> None:
        calls = [call for call, _ in envelope.asks]
        delay_us = 1 + int(self._random.random() * 5 * MS)
        self._timeline.after(delay_us, self._fail, envelope.sender, calls, reason)

    def _delay_us(self, link: Link) -> int:
        random, knobs = self._random, self._knobs
        if not self.calm and random.random() < knobs.tail_share:
            self.counts["tail"] += 1
            delay_us = int(random.random() * _TAIL_US_MAX)
        else:
            delay_us = MS + min(int(random.expovariate(1 / (knobs.delay_ms * MS))), _DELAY_US_MAX)
        return delay_us + max(0, link.clogged_until_us - self._timeline.now_us)

    def _corrupted(self, envelope: Envelope) -> Envelope:
        """Return the frame with a flipped bit in the first record that has a value."""
        asks, replies = list(envelope.asks), list(envelope.replies)
        for i, (call, message) in enumerate(asks):
            if (
                isinstance(message, ReplicaWriteRequest)
                and (bad := _flipped(message.records)) is not None
            ):
                asks[i] = (call, structs.replace(message, records=bad))
                break
        else:
            for i, (call, reply) in enumerate(replies):
                if (
                    isinstance(reply, ReplicaReadResponse)
                    and (bad := _flipped(reply.records)) is not None
                ):
                    replies[i] = (call, structs.replace(reply, records=bad))
                    break
            else:
                return envelope
        self.counts["corrupted"] += 1
        return Envelope(envelope.sender, envelope.target, envelope.header, asks, replies)


def through_codec(envelope: Envelope) -> Envelope:
    """Return the frame as it comes out of the real wire form."""
    parts = [codec_frame.encode_request(call, 0, message) for call, message in envelope.asks]
    parts += [codec_frame.encode_response(call, reply) for call, reply in envelope.replies]
    frame = codec_frame.decode_frame(codec_frame.encode_frame(envelope.header, parts))
    asks: list[tuple[int, PeerRequest]] = []
    for call, message in frame.requests:
        assert message is not None, "the codec does not know its own message"
        asks.append((call, message))
    return Envelope(envelope.sender, envelope.target, frame.header, asks, frame.responses)


def _carries_write(envelope: Envelope) -> bool:
    """Return true if the frame has a client write or a hint, as opposed to a repair."""
    return any(
        isinstance(message, ReplicaWriteRequest) and message.watermarks is None
        for _, message in envelope.asks
    )


def _flipped(records: Sequence[Record | None]) -> list[Any] | None:
    for i, record in enumerate(records):
        if record is not None and record.value:
            bad = bytes([record.value[0] ^ 1]) + record.value[1:]
            return [*records[:i], structs.replace(record, value=bad), *records[i + 1 :]]
    return None


def between(ours: Sequence[str], theirs: Sequence[str]) -> list[tuple[str, str]]:
    """Return both directions between two sets."""
    return [pair for a in ours for b in theirs for pair in ((a, b), (b, a))]


Pairs = list[tuple[str, str]]


def halves(names: Sequence[str]) -> Pairs:
    """Cut the first half off from the second."""
    half = len(names) // 2
    return between(names[:half], names[half:])


def isolate(names: Sequence[str]) -> Pairs:
    """Cut one off from all others."""
    return between(names[:1], names[1:])


def majorities_ring(names: Sequence[str]) -> Pairs:
    """Let every process see a majority, and no two the same one."""
    count = len(names)
    near = (count // 2 + 1) // 2  # on either side
    return [
        (names[i], names[j])
        for i in range(count)
        for j in range(count)
        if min((i - j) % count, (j - i) % count) > near
    ]


def bridge(names: Sequence[str]) -> Pairs:
    """Cut two halves off from each other; the first process reaches both."""
    half = (len(names) - 1) // 2
    return between(names[1 : 1 + half], names[1 + half :])
