"""The driver: the one task that owns the node, and everything that happens in its turns.

Doors and links submit messages with a callback (no future per request); what arrives meanwhile
forms the next turn. A turn takes a bounded share of every queue, in this order: STORE replies, peer
replies, heartbeats, peer requests, clients; then it performs the effects and yields to the event
loop. Full queues refuse at the door. What the node asks of its disk goes through `disk_queue.py`.

Runs in one event loop; nothing here is called from another thread.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, Protocol

import structlog

from dynakv import limits
from dynakv.core.gossip.reachability import MemberView
from dynakv.core.store import metadata
from dynakv.core.topology.layout import Layout
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ClientRequest, ClientResponse, ErrorResponse, count_entries
from dynakv.node.messages.effects import (
    STORE,
    Effect,
    Halt,
    LogEvent,
    Now,
    SendRequest,
    SendResponse,
)
from dynakv.node.messages.events import WARNINGS
from dynakv.node.messages.peer import FailureReason, Header, PeerFailure, PeerRequest, PeerResponse
from dynakv.node.node import Node
from dynakv.node.status import QueueStats
from dynakv.server.disk_queue import Disk, DiskQueue
from dynakv.server.inbox import Clients, PeerAsks, Waiting

log = structlog.get_logger()


class Links(Protocol):
    """What the driver needs of the links to the peers (`transport/peers.py`)."""

    def send(self, ask: SendRequest, /) -> None:
        """Hand over an ask; exactly one reply comes back through `Driver.handle_response`."""

    def flush(self) -> None:
        """Let what was handed over leave now."""


def read_clocks() -> Now:
    """Read both clocks as one moment, whatever the scheduler does in between."""
    while True:
        before = time.monotonic_ns()
        wall = time.time_ns()
        after = time.monotonic_ns()
        if after - before < limits.clock.READ_GAP_MS_MAX * 1_000_000:
            return Now(wall // 1_000_000, after // 1_000_000)


class Driver:
    """Runs a node in the event loop; implements `interfaces.NodeHandle`."""

    def __init__(self, node: Node, disk: Disk, clocks: Callable[[], Now] = read_clocks) -> None:
        """Own the node; `start` begins the first turn."""
        self._node = node
        self._clocks = clocks
        self._began_ms = clocks().mono_ms
        self._loop = asyncio.get_running_loop()
        self._links: Links | None = None
        self._store_replies: deque[tuple[int, object]] = deque()
        self._peer_replies: deque[tuple[int, PeerResponse]] = deque()
        self._peers = PeerAsks()
        self._clients = Clients(self._began_ms)
        self._calls = 0
        self._queue = DiskQueue(
            disk, self._stored, node.set_commit_sequence, self._halt, lambda: clocks().mono_ms
        )
        self._scheduled = False
        self._draining = False
        self._flushing = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = 0
        self._hold: asyncio.TimerHandle | None = None  # until clients' messages may leave ...
        self._hold_s = 0.0  # ... which is then
        self.halted: asyncio.Future[str] = self._loop.create_future()

    def start(self, links: Links) -> None:
        """Begin to take turns."""
        self._links = links
        self.schedule()

    # --- NodeHandle --------------------------------------------------------------------------

    def submit(self, message: ClientRequest, answer: Callable[[ClientResponse], None]) -> bool:
        """Queue a client's message; False if too many keys wait for their answer."""
        if self._draining:
            failure = Failure(ErrorKind.UNAVAILABLE, "nothing was done: the node is shutting down")
            self._loop.call_soon(
                answer, ErrorResponse(list(range(count_entries(message))), failure)
            )
            return True
        call = self._calls + 1
        if self.halted.done() or not self._clients.let_in(call, message, answer, self._loop.time()):
            return False
        self._calls = call
        self.schedule()
        return True

    def drain(self) -> None:
        """Refuse clients from now on; what they asked before, and peers, are served.

        Peers are told, and lead its Raft groups from now on: nobody has to find out by waiting.
        """
        self._draining = True
        self._node.resign(self._clocks())
        self.schedule()

    def submit_peer_request(
        self,
        sender: str,
        message: PeerRequest,
        answer: Callable[[PeerResponse], None],
        timeout_ms: int = 0,
    ) -> bool:
        """Queue a peer's ask; False if too much of the peers' work waits."""
        end_s = self._loop.time() + timeout_ms / 1000 if timeout_ms else float("inf")
        call = self._calls + 1
        if self._flushing or self.halted.done():
            return False
        if not self._peers.let_in(call, message, sender, end_s, answer):
            return False
        self._calls = call
        self.schedule()
        return True

    def handle_header(self, header: Header) -> bool:
        """Take note of a frame's header; False: use nothing of the frame."""
        return self._node.handle_header(header, self._clocks())

    def handle_response(self, call_id: int, response: PeerResponse) -> None:
        """Queue the reply to an ask."""
        self._peer_replies.append((call_id, response))
        self.schedule()

    def header(self) -> Header:
        """Return the header of a frame that leaves now."""
        return self._node.header()

    def layout(self) -> Layout:
        """Return the layout in force."""
        return self._node.layout

    def former_clusters(self) -> Collection[int]:
        """Return the ids that this cluster had before majorities of it were lost."""
        return metadata.former_clusters(self._node.context.store.persisted.metadata)

    def member_views(self) -> dict[str, MemberView]:
        """Return what this node believes of each member, itself included."""
        return self._node.member_views()

    async def flush(self) -> None:
        """Refuse the peers, and make durable what spares the next start a rebuild of its trees.

        A node that cannot within FLUSH_MS rebuilds them.
        """
        self._flushing = True
        flushed: asyncio.Future[None] = self._loop.create_future()

        def done() -> None:
            if not flushed.done():
                flushed.set_result(None)

        self._node.drain(done, self._clocks())
        self.schedule()
        ends: list[asyncio.Future[Any]] = [flushed, self.halted]
        await asyncio.wait(
            ends,
            timeout=limits.server.SHUTDOWN_CHECKPOINT_MS / 1000,
            return_when=asyncio.FIRST_COMPLETED,
        )
        flushed.cancel()

    def now(self) -> Now:
        """Read the clocks that the node runs on."""
        return self._clocks()

    def uptime_ms(self) -> int:
        """Return the time since the driver was created."""
        return self._clocks().mono_ms - self._began_ms

    def queue_stats(self) -> QueueStats:
        """Return the numbers of client keys and peer keys that are waiting for a response."""
        peer_keys = self._peers.unanswered()
        return QueueStats(self.unanswered(), peer_keys, limits.server.CLIENT_KEYS_MAX)

    def unanswered(self) -> int:
        """Return how many keys of clients wait for their answer; large values count as more."""
        return self._clients.unanswered()

    # --- turns -------------------------------------------------------------------------------

    def schedule(self) -> None:
        """Schedule an iteration, unless one is already scheduled."""
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        """Take a turn; one that fails leaves the node in a state that nobody foresaw."""
        self._scheduled = False
        if self.halted.done():
            return
        whole = False
        try:
            self._take_turn()
            whole = True
        finally:
            if not whole:
                self._halt("a turn of the node failed: this is a defect of DynaKV, see the log")

    def _take_turn(self) -> None:
        """Take a share of every queue, then perform what the node wants done."""
        node = self._node
        now = self._clocks()
        node.set_disk_usage(self._queue.fullness)
        node.set_disk_backlogged(backlogged=self._queue.behind)
        wake_ms = node.wake_at()
        if wake_ms is not None and wake_ms <= now.mono_ms:
            node.tick(now)
        end_ns = time.monotonic_ns() + limits.server.ITERATION_MS_MAX * 1_000_000
        for queue in (self._store_replies, self._peer_replies):
            if queue:
                for _ in range(min(len(queue), limits.server.ITERATION_MESSAGES_MAX)):
                    call, reply = queue.popleft()
                    node.handle_response(call, reply, now)
        for asks in (self._peers.beats, self._peers.others):
            if asks:
                self._take_asks(_taken(asks), now, end_ns)
        for wave in self._clients.leaving(self._loop.time()):
            self._take_asks(wave, now, end_ns)
        self._perform(node.take_effects())
        if self._store_replies or self._peer_replies or self._peers.beats or self._peers.others:
            self.schedule()
        self._wait_for_clients()
        self._arm(now)

    def _take_asks(self, asks: Iterator[Waiting], now: Now, end_ns: int) -> None:
        """Take a share of what waits; what is too late nobody waits for any more."""
        now_s = self._loop.time()
        for taken in range(limits.server.ITERATION_MESSAGES_MAX):
            if taken >= limits.server.ITERATION_MESSAGES_MIN and time.monotonic_ns() > end_ns:
                break
            waiting = next(asks, None)
            if waiting is None:
                break
            call, message, sender, until_s = waiting
            if until_s < now_s:
                self._answer(call, _too_late(message))
            else:
                left_s = min(until_s - now_s, limits.api.DEADLINE_MS_MAX / 1000)
                self._node.handle_request(
                    call, message, now, sender, now.mono_ms + int(left_s * 1000)
                )

    def _wait_for_clients(self) -> None:
        """Take another turn when more of the clients' messages may leave."""
        now_s = self._loop.time()
        held_s = self._clients.held_s(now_s)
        if held_s == 0.0:
            self.schedule()
        elif held_s is not None and (self._hold is None or now_s + held_s < self._hold_s - 0.001):
            if self._hold is not None:
                self._hold.cancel()  # it is for the other kind, which has to wait for longer
            self._hold_s = now_s + held_s
            self._hold = self._loop.call_later(held_s, self._release)

    def _release(self) -> None:
        self._hold = None
        self.schedule()

    def _arm(self, now: Now) -> None:
        """Wake up for the node's next timer."""
        wake_ms = self._node.wake_at()
        if wake_ms is None or (self._timer is not None and self._timer_ms == wake_ms):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ms = wake_ms
        self._timer = self._loop.call_later(max(wake_ms - now.mono_ms, 0) / 1000, self._wake)

    def _wake(self) -> None:
        self._timer = None
        self.schedule()

    def _perform(self, effects: list[Effect]) -> None:
        assert self._links is not None
        for effect in effects:
            if isinstance(effect, SendRequest):
                if effect.to != STORE:
                    self._links.send(effect)
                else:
                    self._queue.append(effect.call_id, effect.message, effect.deadline_ms)
            elif isinstance(effect, SendResponse):
                self._answer(effect.call_id, effect.response)
            elif isinstance(effect, LogEvent):
                say = log.warning if effect.event in WARNINGS else log.info
                say(effect.event, **effect.fields)
            else:
                assert isinstance(effect, Halt)
                self._halt(effect.reason)
        # Peers first, so that they work while this node serves its clients and writes.
        self._links.flush()
        self._queue.pump()

    def _stored(self, replies: Sequence[tuple[int, object]]) -> None:
        self._store_replies.extend(replies)
        self.schedule()

    def _answer(self, call: int, reply: object) -> None:
        now_s = self._loop.time()
        if not self._clients.answer(call, reply, now_s):  # type: ignore[arg-type]
            self._peers.answer(call, reply)  # type: ignore[arg-type]

    def _halt(self, reason: str) -> None:
        if not self.halted.done():
            self.halted.set_result(reason)  # first: the node ends whatever becomes of its log
            log.critical("halted", reason=reason)


def _taken(queue: deque[Waiting]) -> Iterator[Waiting]:
    """Yield what waits, oldest first; what was yielded is gone."""
    while queue:
        yield queue.popleft()


def _too_late(message: ClientRequest | PeerRequest) -> ClientResponse | PeerResponse:
    """Return the refusal of a message that waited until its deadline; nothing was done for it."""
    if isinstance(message, ClientRequest):
        failure = Failure(ErrorKind.EXHAUSTED, "overloaded: the request waited until its deadline")
        return ErrorResponse(list(range(count_entries(message))), failure)
    return PeerFailure(FailureReason.OVERLOADED)
