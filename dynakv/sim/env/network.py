"""The simulated network, which carries frames (batches of peer messages) between nodes.

Each direction of a link independently delays, loses, duplicates, reorders and corrupts frames. It
can also be clogged, which delays all frames for a while, or cut. Failure reports follow the
contract of `FailureReason`: `UNREACHABLE` means that the frame was certainly not delivered, and
`CONNECTION_LOST` means that it may have been. Often the sender gets no report at all.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from msgspec import structs

from dynakv.codec import frame as codec_frame
from dynakv.core.record import Record
from dynakv.node.messages.peer import FailureReason, Header, PeerRequest, PeerResponse
from dynakv.node.messages.replica import ReplicaReadResponse, ReplicaWriteRequest
from dynakv.sim.env.params import SimParams
from dynakv.sim.env.time import MS, SECOND, EventQueue

_DELAY_US_MAX = 50 * MS
_TAIL_US_MAX = 5 * SECOND


class Envelope:
    """A frame (one batch of requests and responses) in transit from one node to another.

    `copied` is true if the network has duplicated the frame.
    """

    __slots__ = ("copied", "header", "requests", "responses", "sender", "target")

    def __init__(
        self,
        sender: str,
        target: str,
        header: Header,
        requests: list[tuple[int, PeerRequest]],
        responses: list[tuple[int, PeerResponse]],
    ) -> None:
        """Hold requests and responses, each paired with its call ID."""
        self.sender = sender
        self.target = target
        self.header = header
        self.requests = requests
        self.responses = responses
        self.copied = False


class Link:
    """One direction of the connection between two processes.

    `cuts` is the number of faults that currently cut the link. `held_writes` contains the frames
    with replica writes that the `stall` fault is delaying, and is None if the link is not stalled.
    """

    __slots__ = ("clogged_until_us", "cuts", "held_writes")

    def __init__(self) -> None:
        """Create a link without faults."""
        self.cuts = 0
        self.clogged_until_us = 0
        self.held_writes: list[Envelope] | None = None


class Network:
    """The simulated links between all nodes, which carry frames (batches of peer messages).

    `deliver(envelope)` passes a frame to its target and returns false if the target is down.
    `fail(sender, call_ids, reason)` reports failed requests to their sender.
    """

    def __init__(
        self,
        events: EventQueue,
        random: Random,
        params: SimParams,
        names: Sequence[str],
        deliver: Callable[[Envelope], bool],
        fail: Callable[[str, list[int], FailureReason], None],
    ) -> None:
        """Connect every process with every other."""
        self._events = events
        self._random = random
        self._params = params
        self._deliver = deliver
        self._fail = fail
        self.links = {(a, b): Link() for a in names for b in names if a != b}
        self.healed = False  # if true, no frame is lost, duplicated, corrupted or rejected
        self.drops_writes_to: str | None = None  # this node receives no client writes or hints
        self.on_send: Callable[[Envelope], None] = lambda _: None
        self.counts = dict.fromkeys(
            ("sent", "lost", "cut", "duplicated", "corrupted", "tail", "overloaded"), 0
        )

    def send(self, envelope: Envelope) -> None:
        """Send a frame to a peer, and decide at random if it is lost, corrupted or duplicated."""
        random, params, counts = self._random, self._params, self.counts
        link = self.links[envelope.sender, envelope.target]
        counts["sent"] += 1
        self.on_send(envelope)
        if link.cuts:
            counts["cut"] += 1
            self._report(envelope, FailureReason.UNREACHABLE)
            return
        if self.healed:
            self._events.after(self._delay_us(link), self._arrive, envelope)
            return
        if envelope.target == self.drops_writes_to and _carries_write(envelope):
            counts["lost"] += 1
            return
        if random.random() < params.loss_share:
            counts["lost"] += 1
            if random.random() < 0.2:
                self._report(envelope, FailureReason.CONNECTION_LOST)
            return
        if random.random() < params.corrupt_share:
            envelope = self._corrupt(envelope)
        if random.random() < params.duplicate_share:
            counts["duplicated"] += 1
            envelope.copied = True
            self._events.after(self._delay_us(link), self._arrive, envelope)
        self._events.after(self._delay_us(link), self._arrive, envelope)

    def cut(self, sender: str, target: str) -> None:
        """Cut one direction of a link. Each cut must be undone by its own `reconnect`."""
        self.links[sender, target].cuts += 1

    def reconnect(self, sender: str, target: str) -> None:
        """Undo one cut of a link."""
        self.links[sender, target].cuts -= 1

    def heal(self) -> None:
        """End all network faults, and deliver every frame from now on."""
        self.healed = True
        for link in self.links.values():
            link.cuts = 0
            link.clogged_until_us = 0
            self.release(link)

    def release(self, link: Link) -> None:
        """End the `stall` fault on a link, and deliver the replica writes that it has delayed."""
        held_writes, link.held_writes = link.held_writes or (), None
        for envelope in held_writes:
            self._arrive(envelope)

    def _arrive(self, envelope: Envelope) -> None:
        link = self.links[envelope.sender, envelope.target]
        if link.held_writes is not None and any(
            isinstance(m, ReplicaWriteRequest) for _, m in envelope.requests
        ):
            link.held_writes.append(envelope)
            return
        if link.cuts:  # the link was cut while the frame was in transit
            self.counts["cut"] += 1
            self._report(envelope, FailureReason.CONNECTION_LOST)
            return
        refused = not self.healed and self._random.random() < self._params.overload_share
        if refused and envelope.requests and not envelope.copied:
            self.counts["overloaded"] += 1
            self._schedule_failure(envelope, FailureReason.OVERLOADED)
            envelope.requests = []
        if not self._deliver(envelope):
            self._report(envelope, FailureReason.UNREACHABLE)

    def _report(self, envelope: Envelope, reason: FailureReason) -> None:
        """Tell the sender that its requests failed, if `reports_failures` is set for this seed."""
        if self._params.reports_failures and envelope.requests:
            self._schedule_failure(
                envelope, FailureReason.CONNECTION_LOST if envelope.copied else reason
            )

    def _schedule_failure(self, envelope: Envelope, reason: FailureReason) -> None:
        calls = [call for call, _ in envelope.requests]
        delay_us = 1 + int(self._random.random() * 5 * MS)
        self._events.after(delay_us, self._fail, envelope.sender, calls, reason)

    def _delay_us(self, link: Link) -> int:
        random, params = self._random, self._params
        if not self.healed and random.random() < params.tail_share:
            self.counts["tail"] += 1
            delay_us = int(random.random() * _TAIL_US_MAX)
        else:
            delay_us = MS + min(int(random.expovariate(1 / (params.delay_ms * MS))), _DELAY_US_MAX)
        return delay_us + max(0, link.clogged_until_us - self._events.now_us)

    def _corrupt(self, envelope: Envelope) -> Envelope:
        """Return a copy of the frame with one bit flipped in the first record that has a value."""
        requests, responses = list(envelope.requests), list(envelope.responses)
        for i, (call, message) in enumerate(requests):
            if (
                isinstance(message, ReplicaWriteRequest)
                and (bad := _flip_first_value(message.records)) is not None
            ):
                requests[i] = (call, structs.replace(message, records=bad))
                break
        else:
            for i, (call, response) in enumerate(responses):
                if (
                    isinstance(response, ReplicaReadResponse)
                    and (bad := _flip_first_value(response.records)) is not None
                ):
                    responses[i] = (call, structs.replace(response, records=bad))
                    break
            else:
                return envelope
        self.counts["corrupted"] += 1
        return Envelope(envelope.sender, envelope.target, envelope.header, requests, responses)


def through_codec(envelope: Envelope) -> Envelope:
    """Encode a frame with the production codec, and return the result of decoding it."""
    parts = [codec_frame.encode_request(call, 0, message) for call, message in envelope.requests]
    parts += [codec_frame.encode_response(call, response) for call, response in envelope.responses]
    frame = codec_frame.decode_frame(codec_frame.encode_frame(envelope.header, parts))
    requests: list[tuple[int, PeerRequest]] = []
    for call, message in frame.requests:
        assert message is not None, "the codec could not decode a message that it had encoded"
        requests.append((call, message))
    return Envelope(envelope.sender, envelope.target, frame.header, requests, frame.responses)


def _carries_write(envelope: Envelope) -> bool:
    """Return true if the frame has a client write or a hint, as opposed to a repair."""
    return any(
        isinstance(message, ReplicaWriteRequest) and message.watermarks is None
        for _, message in envelope.requests
    )


def _flip_first_value(records: Sequence[Record | None]) -> list[Any] | None:
    for i, record in enumerate(records):
        if record is not None and record.value:
            bad = bytes([record.value[0] ^ 1]) + record.value[1:]
            return [*records[:i], structs.replace(record, value=bad), *records[i + 1 :]]
    return None
