"""What a process knows of the client that called it.

A pause in the middle of a turn: what a coordinator stamped leaves long after it was stamped.

The node has decided, its shell has done part of it, and then the process stands still: as long as
a collection takes, or longer. Where the coordinator is no replica of the key, the replicas go on
without it, and may have collected the key's group when the write at last arrives.

One simulated process: the shell around a node, with a disk that takes time and may fail.

It does what the real shell does (`server/driver.py`): a turn lets due timers run first, then takes
what came in, STORE replies before frames before clients, and ends with the effects of all of it; a
peer's ask ends in exactly one reply, at the latest at its deadline; what leaves in one turn to one
peer is one frame. In part of the runs a turn waits for a few milliseconds, so that much comes
together; in the others each message is a turn of its own.
"""

from collections.abc import Callable, Iterator, Sequence
from enum import IntEnum
from functools import cache
from operator import itemgetter
from random import Random
from typing import NamedTuple, Protocol

from dynakv.core.record import Record
from dynakv.core.statemachine.schema import system_keyspaces
from dynakv.core.store.operations import MergeRecords, ReadOperationResult, WriteOperationResult
from dynakv.node.messages.client import ClientRequest
from dynakv.node.messages.effects import STORE, Effect, Halt, LogEvent, SendRequest, SendResponse
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerRequest, PeerResponse
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.node import Node
from dynakv.sim.env.disk import Disk, Store
from dynakv.sim.env.network import Envelope, Network, through_codec
from dynakv.sim.env.params import Knobs
from dynakv.sim.env.time import MS, MachineClock, Timeline
from dynakv.sim.env.trace import Trace


class Caller(Protocol):
    """A client's call at the door of a process."""

    def answered(self, reply: object) -> bool:
        """Take a part of the answer; True when every entry has been answered."""

    def broken(self) -> None:
        """Learn that the process died with the call unanswered."""


class Hold(NamedTuple):
    """What a pause waits for, and how long it lasts."""

    saves: int  # of clients' records that still leave, of those in the turn
    span_us: int
    stranger: bool  # only in a turn in which this node saves nothing itself


def left_of(effects: Sequence[Effect], hold: Hold) -> int | None:
    """Return how many effects of a turn leave before the pause; None: it waits for another turn."""
    fresh = [i for i, effect in enumerate(effects) if _fresh(effect) is not None]
    own = any(isinstance(e, SendRequest) and isinstance(e.message, MergeRecords) for e in effects)
    if not fresh or (own and hold.stranger):
        return None
    return fresh[min(hold.saves, len(fresh) - 1)]


def saves_in(effects: Sequence[Effect]) -> Iterator[ReplicaWriteRequest]:
    """Yield what clients wrote, of what is left of a turn."""
    return (save for save in map(_fresh, effects) if save is not None)


def _fresh(effect: Effect) -> ReplicaWriteRequest | None:
    """Return the Save that an effect sends, unless it vouches for what it read from a replica."""
    message = effect.message if isinstance(effect, SendRequest) else None
    return (
        message if isinstance(message, ReplicaWriteRequest) and message.watermarks is None else None
    )


Watch = Callable[[str, list[Record]], None]  # (node, records that it sends out to be saved)
_Act = tuple["Rank", Callable[..., None], tuple[object, ...]]


class Rank(IntEnum):
    """In which order a turn takes what came in."""

    STORE = 0
    FRAME = 1
    CLIENT = 2


class Process:
    """A machine with its disk and clock, and the node that runs on it now and then."""

    def __init__(
        self,
        name: str,
        timeline: Timeline,
        random: Random,
        trace: Trace,
        knobs: Knobs,
        disk: Disk,
        clock: MachineClock,
        watch: Watch,
    ) -> None:
        """Begin switched off. `watch` sees every batch of records that leaves to be saved."""
        self.name = name
        self.disk = disk
        self.store = Store(timeline, random, knobs, disk, self._stored, self.crash)
        self.clock = clock
        self.network: Network | None = None
        self.node: Node | None = None
        self.life = 0
        self.off = False  # it is no part of the cluster, or lost for good: nobody starts it
        self.paused = False
        self.pauses = 0
        self.crash_after: int | None = None  # effects of a coming turn that still happen
        self.hold: Hold | None = None  # a pause in the middle of a coming turn
        # of a client, held up by a pause
        self.on_late: Callable[[ReplicaWriteRequest], None] = lambda _: None
        self.on_death: Callable[[Process], None] = lambda _: None
        self.on_start: Callable[[Process], None] = lambda _: None
        self.on_turn: Callable[[Process], None] = lambda _: None  # after what it sent is on its way
        self.notes: dict[str, int] = {}
        self.gathered = 0  # turns in which several clients' messages came together
        self._timeline = timeline
        self._random = random
        self._trace = trace
        self._knobs = knobs
        self._watch = watch
        self._begin_life()

    def _begin_life(self) -> None:
        self.store.begin_life()
        self._inbox: list[_Act] = []
        self._undone: list[Effect] = []  # of the turn in whose middle the process was paused
        self._turn_planned = False
        self._asks: dict[int, None] = {}  # of this node to peers, unanswered
        self._deadlines: dict[int, list[int]] = {}
        self._callers: dict[int, Caller | tuple[str, int]] = {}
        self._calls = 0
        self._wake_ms: int | None = None

    # --- life and death ----------------------------------------------------------------------

    def start(self) -> None:
        """Start the node on what the disk remembers."""
        assert self.node is None
        self.life += 1
        self._begin_life()
        self._trace.add(f"{self.name} start {self.life}")
        random = Random(self._random.getrandbits(64))  # noqa: S311 - a seed decides
        config = self._knobs.config(self.name)
        self.node = Node(self.disk.start(), config, random, self.clock.now())
        self.on_start(self)
        self._flush()

    def crash(self, why: str) -> None:
        """Die now: everything but the disk is gone, and of that what was not durable."""
        if self.node is None:
            return
        self._trace.add(f"{self.name} crash {why}")
        self.node = None
        self.paused = False
        self.crash_after = self.hold = None
        self.disk.crash(survives=self._random.random() < 0.5)
        callers = list(self._callers.values())
        callers += [act[2][1] for act in self._inbox if act[0] is Rank.CLIENT]  # type: ignore[misc]
        self._begin_life()
        for caller in callers:
            if not isinstance(caller, tuple):
                caller.broken()
        self.on_death(self)

    def pause(self) -> None:
        """Stop the process without its noticing; what arrives waits."""
        if self.node is not None and not self.paused:
            self._trace.add(f"{self.name} pause")
            self.paused = True
            self.pauses += 1

    def resume(self) -> None:
        """Go on, with what was left of the turn, and everything that arrived meanwhile."""
        if not self.paused:
            return
        self._trace.add(f"{self.name} resume")
        self.paused = False
        effects, self._undone = self._undone, []
        for save in saves_in(effects):
            self.on_late(save)
        self._do(effects, fatal=False)
        self._turns(self.life)

    # --- what comes in -----------------------------------------------------------------------

    def client(self, message: ClientRequest, caller: Caller) -> None:
        """Take a client's message; a dead process breaks the call."""
        if self.node is None:
            caller.broken()
        else:
            self._soon(Rank.CLIENT, self._client, message, caller)

    def receive(self, envelope: Envelope) -> bool:
        """Take a frame; False where nobody listens."""
        if self.node is None:
            return False
        self._soon(Rank.FRAME, self._receive, envelope)
        return True

    def fail(self, calls: list[int], reason: FailureReason) -> None:
        """Learn from the transport that asks failed."""
        if self.node is not None:
            self._soon(Rank.FRAME, self._failed, calls, reason)

    def _soon(self, rank: Rank, act: Callable[..., None], *arguments: object) -> None:
        """Leave something for the coming turn."""
        self._inbox.append((rank, act, arguments))
        self._plan_turn()

    def _plan_turn(self) -> None:
        if self.paused or self._turn_planned:
            return
        if not self._knobs.turn_ms:
            self._turns(self.life)
            return
        self._turn_planned = True
        delay_us = int(self._random.random() * self._knobs.turn_ms * MS)
        self._timeline.after(delay_us, self._turns, self.life)

    def _turns(self, life: int) -> None:
        """Take what came in: all in one turn, or each in a turn of its own."""
        if life != self.life or self.node is None or self.paused:
            return
        self._turn_planned = False
        inbox, self._inbox = self._inbox, []
        if self._knobs.turn_ms or not inbox:
            self._turn(inbox)
            return
        pauses = self.pauses
        for i, act in enumerate(inbox):
            if self.pauses != pauses:
                self._inbox = inbox[i:] + self._inbox
                return
            if life == self.life and self.node is not None:
                self._turn([act])
            elif act[0] is Rank.CLIENT:  # it had arrived when the process died
                act[2][1].broken()  # type: ignore[attr-defined]

    def _turn(self, acts: list[_Act]) -> None:
        node, now = self._node, self.clock.now()
        node.set_disk_usage(self.store.fullness)
        wake_ms = node.wake_at()
        if wake_ms is not None and wake_ms <= now.mono_ms:
            node.tick(now)
        acts.sort(key=itemgetter(0))
        for _, act, arguments in acts:
            act(*arguments)
        self.gathered += sum(act[0] is Rank.CLIENT for act in acts) > 1
        self._flush()

    def _client(self, message: ClientRequest, caller: Caller) -> None:
        self._calls += 1
        self._callers[self._calls] = caller
        self._node.handle_request(self._calls, message, self.clock.now(), None)

    def _receive(self, envelope: Envelope) -> None:
        node, now = self._node, self.clock.now()
        envelope = through_codec(envelope)
        if not node.handle_header(envelope.header, now):
            self._trace.add(f"{self.name} foreign {envelope.sender}")
            return
        for call, reply in envelope.replies:
            if call in self._asks:
                del self._asks[call]
                node.handle_response(call, reply, now)
        for call, message in envelope.asks:
            self._calls += 1
            self._callers[self._calls] = (envelope.sender, call)
            until_ms = node.context.runtime.deadline(0)  # by then its sender has given it up
            node.handle_request(self._calls, message, now, envelope.sender, until_ms)

    def _failed(self, calls: list[int], reason: FailureReason) -> None:
        now = self.clock.now()
        for call in calls:
            if call in self._asks:
                del self._asks[call]
                self._node.handle_response(call, PeerFailure(reason), now)

    def _expire(self, life: int, deadline_ms: int) -> None:
        if life == self.life and self.node is not None:
            self.fail(self._deadlines.pop(deadline_ms), FailureReason.CONNECTION_LOST)

    def _wake(self, life: int, wake_ms: int) -> None:
        if life == self.life and self.node is not None and wake_ms == self._wake_ms:
            self._wake_ms = None
            self._plan_turn()

    def _stored(
        self,
        calls: list[int],
        replies: Sequence[WriteOperationResult | ReadOperationResult | PeerFailure],
        sequence: int | None,
    ) -> None:
        """Hear from STORE; a commit sequence comes with the replies of a transaction."""
        if sequence is not None:
            self._trace.add(f"{self.name} commit {sequence} {len(calls)}")
        self._soon(Rank.STORE, self._take_stored, calls, replies, sequence)

    def _take_stored(
        self,
        calls: list[int],
        replies: Sequence[WriteOperationResult | ReadOperationResult | PeerFailure],
        sequence: int | None,
    ) -> None:
        node, now = self._node, self.clock.now()
        if sequence is not None:
            self.store.committed()
            node.set_commit_sequence(sequence)
        for call, reply in zip(calls, replies, strict=True):
            node.handle_response(call, reply, now)

    @property
    def _node(self) -> Node:
        assert self.node is not None
        return self.node

    # --- what goes out -----------------------------------------------------------------------

    def _flush(self) -> None:
        """End a turn: do what the node wants done, up to the effect that kills or pauses it."""
        effects = self._node.take_effects()
        fatal = self.crash_after is not None and len(effects) > self.crash_after
        if fatal:
            effects = effects[: self.crash_after]
        left = None if fatal or self.hold is None else left_of(effects, self.hold)
        if left is not None and self.hold is not None:
            self._watch(self.name, self._records(effects))  # its halves are one turn all the same
            effects, self._undone = effects[:left], effects[left:]
            self._timeline.after(self.hold.span_us, self.resume)
            self.hold = None
            self.pause()
        self._do(effects, fatal=fatal)

    def _do(self, effects: list[Effect], *, fatal: bool) -> None:
        asks: dict[str, list[tuple[int, PeerRequest]]] = {}
        replies: dict[str, list[tuple[int, PeerResponse]]] = {}
        halted = self._sort(effects, asks, replies)
        self._send(asks, replies)
        if fatal or halted is not None:
            self.crash(f"in turn {halted}")
        else:
            self.store.commit(self.clock.now().mono_ms)
            self._plan_wake()
            self.on_turn(self)

    def _sort(
        self,
        effects: list[Effect],
        asks: dict[str, list[tuple[int, PeerRequest]]],
        replies: dict[str, list[tuple[int, PeerResponse]]],
    ) -> str | None:
        """Hand effects to disk and clients, gather those for peers; the reason of a Halt."""
        for effect in effects:
            if isinstance(effect, SendRequest):
                if effect.to == STORE:
                    self.store.ask(effect.call_id, effect.message, effect.deadline_ms)
                else:
                    asks.setdefault(effect.to, []).append((effect.call_id, effect.message))  # type: ignore[arg-type]
                    self._await(effect)
            elif isinstance(effect, SendResponse):
                self._answer(effect, replies)
            elif isinstance(effect, LogEvent):
                self.notes[effect.event] = self.notes.get(effect.event, 0) + 1
                self._trace.add(f"{self.name} note {effect.event} {effect.fields}")
            elif isinstance(effect, Halt):
                return effect.reason
        if records := self._records(effects):
            self._watch(self.name, records)
        return None

    def _records(self, effects: list[Effect]) -> list[Record]:
        """Return what is to be saved under stamps of this store; Raft groups have their own."""
        meta = self._node.layout.meta
        assert meta is not None, "every simulated cluster has a meta group"
        others = _places(int(meta.keyspace_id))
        return [
            record
            for effect in effects
            if isinstance(effect, SendRequest)
            and isinstance(effect.message, ReplicaWriteRequest | MergeRecords)
            if effect.message.keyspace not in others
            for record in effect.message.records
        ]

    def _await(self, ask: SendRequest) -> None:
        self._asks[ask.call_id] = None
        calls = self._deadlines.get(ask.deadline_ms)
        if calls is not None:
            calls.append(ask.call_id)
            return
        self._deadlines[ask.deadline_ms] = [ask.call_id]
        delay_us = self.clock.delay_until_us(ask.deadline_ms)
        self._timeline.after(delay_us, self._expire, self.life, ask.deadline_ms)

    def _answer(
        self, answer: SendResponse, replies: dict[str, list[tuple[int, PeerResponse]]]
    ) -> None:
        caller = self._callers.get(answer.call_id)
        assert caller is not None, f"{self.name} answers call {answer.call_id} once too often"
        if isinstance(caller, tuple):
            del self._callers[answer.call_id]
            sender, call = caller
            replies.setdefault(sender, []).append((call, answer.response))  # type: ignore[arg-type]
        elif caller.answered(answer.response):
            del self._callers[answer.call_id]

    def _send(
        self,
        asks: dict[str, list[tuple[int, PeerRequest]]],
        replies: dict[str, list[tuple[int, PeerResponse]]],
    ) -> None:
        if not asks and not replies:
            return
        header = self._node.header()
        assert self.network is not None
        for peer in asks | replies:
            mine, answers = asks.get(peer, []), replies.get(peer, [])
            self._trace.add(
                f"{self.name} > {peer} {[(c, type(m).__name__) for c, m in mine]}"
                f" {[(c, type(r).__name__) for c, r in answers]}"
            )
            self.network.send(Envelope(self.name, peer, header, mine, answers))

    def _plan_wake(self) -> None:
        wake_ms = self._node.wake_at()
        if wake_ms is not None and (self._wake_ms is None or wake_ms < self._wake_ms):
            self._wake_ms = wake_ms
            delay_us = self.clock.delay_until_us(wake_ms)
            self._timeline.after(delay_us, self._wake, self.life, wake_ms)


@cache
def _places(keyspace: int) -> frozenset[int]:
    """Return where the rows of a Raft keyspace lie."""
    return frozenset((keyspace, *system_keyspaces(keyspace)))
