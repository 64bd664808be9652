"""Runs of plain GETs, or of plain SETs, on a connection that has nothing unanswered.

It is what most clients send most of the time, and none of such a run has to wait for another: reads
never do, and the entries of one column apply in order. So a run goes straight into its column, and
the books of `api/redis/protocol/ordering.py` hear of it only if another command comes before it is answered.

How many commands of a connection may be unanswered, so that their replies fit into memory.

A thousand short requests may ask for a gigabyte, and how large a reply will be nobody knows before
it is there. So the number follows the replies of late, as a congestion window does: few at first
and after large ones, up to all of RESP_UNANSWERED_MAX after small ones. What it does not foresee
are large replies right behind many small ones: those may once be as many as were let in.

One client's connection: requests in, replies out in the same order, and what may overtake what.

Every command takes a slot when it is accepted. Commands run side by side as far as nobody can see
their order; replies leave in the order of the slots. Two commands of one connection are ordered

* where a command's key has an earlier unanswered write (a write in the same column of the same turn
  needs no wait: entries of one message apply in order);
* where a write's key has earlier unanswered reads;
* on both sides of a command that names no keys (`Kind.BARRIER`).

The key includes the keyspace. What must wait keeps its slot, so the number of slots (`api/redis/protocol/connection.py`)
and the bytes of what waits (`api/redis/protocol/ordering.py`) bound memory: beyond them, requests wait in the backlog
and the socket is not read. Nor is it while the client does not take its replies. Behind a command
that names no keys a little is read all the same: who waits for a long one may leave.
"""

import asyncio
from collections import deque
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final, cast

from dynakv import limits
from dynakv.api.redis.protocol import replies
from dynakv.api.redis.protocol.arguments import KEY_BYTES_MAX
from dynakv.api.redis.protocol.batching import Scope, Slot
from dynakv.api.redis.protocol.command import Command, Kind, Queued, Watched, unknown, wrong_arity
from dynakv.api.redis.protocol.ordering import KeyOrder, Waiting, WaitingCommands
from dynakv.api.redis.protocol.parser import Request, RequestReader
from dynakv.api.redis.protocol.replies import CommandError

if TYPE_CHECKING:
    from dynakv.api.redis.server import Door


_GET: Final = (b"GET", b"get")
_SET: Final = (b"SET", b"set")


def start(conn: "Connection", requests: list[Request], slots: deque[Slot]) -> None:
    """Start the run that `requests` begin with, if any; each of it adds one to the empty `slots`.

    A request that has to be refused ends the run: its command has the words for that.
    """
    scope, words = conn.scope, len(requests[0])
    if not 2 <= words <= 3:
        return
    for request in requests:
        if len(request) != words or not 0 < len(request[1]) <= KEY_BYTES_MAX:
            return
        if words == 2 and request[0] in _GET:
            conn.last_command = "GET"
            slots.append(slot := Slot(None, conn))
            (scope.gets or scope.open_gets()).add(request[1], slot)
        elif words == 3 and request[0] in _SET and len(request[2]) <= conn.door.value_bytes_max:
            conn.last_command = "SET"
            column = scope.puts or scope.open_puts()
            slots.append(slot := Slot(None, conn, column))
            column.add(request[1], request[2], slot)
            if column.closed:
                return  # the next column might overtake it
        else:
            return


def book(run: list[Request], slots: deque[Slot], order: KeyOrder) -> None:
    """Tell `order` of the last requests of a run: those that still have their `slots`."""
    for request, slot in zip(run[len(run) - len(slots) :], slots, strict=True):
        if len(request) == 2:
            order.reading(slot, request[1:2])
        else:
            order.writing(slot, request[1:2], slot.column)


class Window:
    """The bound of one connection. Invariant: 1 <= slots <= RESP_UNANSWERED_MAX."""

    __slots__ = ("_reply_bytes", "slots")

    def __init__(self) -> None:
        """Begin with a guess."""
        self._reply_bytes = limits.RESP_REPLY_BYTES_GUESS
        self.slots = _slots_for(self._reply_bytes)

    def sent(self, replies: int, size: int) -> None:
        """Take note of replies, of so many bytes together, that left at once."""
        mean = size // replies
        if mean < self._reply_bytes:
            if self.slots == limits.RESP_UNANSWERED_MAX:
                return  # the usual case: small ones, as ever
            mean = (self._reply_bytes + mean) // 2
        self._reply_bytes = mean
        self.slots = _slots_for(mean)


def _slots_for(reply_bytes: int) -> int:
    room = limits.RESP_HELD_BYTES_MAX // max(1, reply_bytes)
    return min(limits.RESP_UNANSWERED_MAX, max(1, room))


_SENT: Final = b""  # in a slot whose reply has left: answered, and holding no memory


class Connection(asyncio.Protocol):
    """Runs one client's commands."""

    def __init__(self, door: "Door", number: int) -> None:
        """Belong to `door`; `number` is what CLIENT ID says."""
        self.door = door
        self.turn = door.turn
        self.number = number
        self.scope = door.scope()
        self.protocol = 2
        self.null = replies.NULLS[2]
        self.name = b""
        self.client_info: dict[str, str] = {}
        self.database = 0
        self.since_ms = door.wall_ms()
        self.last_command = ""
        self.queued: Queued | None = None  # between MULTI and EXEC
        self.watched = Watched()
        self.dirty = False
        self.peer = ""
        self._reader = RequestReader()
        self._find = door.commands.get
        self._slots: deque[Slot] = deque()
        self._unbooked: list[Request] | None = (
            None  # the run that all slots are of (`api/redis/protocol/connection.py`)
        )
        self._order = KeyOrder()  # of the selected keyspace
        self._orders = {self.scope.keyspace: self._order}
        self._waiting = WaitingCommands()
        self._backlog: deque[Request] = deque()
        self._ahead_bytes = 0  # that came since there is one, and just before
        self._barrier: Slot | None = None  # nothing is let in before this one is answered
        self._barrier_command: Waiting | None = None
        self._window = Window()
        self.ending = False  # nothing more is read; closes with the last reply
        self._last_words = b""  # sent then
        self._unread = False  # the client does not take its replies
        self._reading = True
        self._transport: asyncio.Transport | None = None

    # --- the socket --------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin, or turn the client away."""
        transport = cast("asyncio.Transport", transport)  # uvloop's has its methods, not its class
        self._transport = transport
        peer = transport.get_extra_info("peername")
        self.peer = f"{peer[0]}:{peer[1]}" if peer else ""
        self.door.tune(transport)
        if not self.door.admit(self):
            self.ending = True
            transport.write(replies.error("ERR max number of clients reached"))
            transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        """Let go of everything; what the node still answers reaches nobody."""
        del exc
        self._transport = None
        self.ending = True
        for slot in self._slots:
            slot.column = None
        for order in self._orders.values():
            order.forget_all()
        self._slots.clear()
        self._waiting.clear()
        self._backlog.clear()
        self._barrier = self._barrier_command = self._unbooked = None
        self.door.leave(self)

    def data_received(self, data: bytes) -> None:
        """Run what is complete."""
        if self.ending:
            return
        reader, slots, backlog = self._reader, self._slots, self._backlog
        self._ahead_bytes = len(data) + (self._ahead_bytes if backlog else 0)
        requests = reader.feed(data)
        count, started = len(requests), 0
        self.door.received += count
        if not (slots or backlog) and self.queued is None and 0 < count <= self._window.slots:
            start(self, requests, slots)
            started = len(slots)
            self._unbooked = requests[:started]
        if started < count:
            self._run(requests[started:])
        if reader.error is not None and not self.ending:
            self.door.errors += 1
            self._last_words = replies.error(f"ERR Protocol error: {reader.error}")
            self.end()

    def eof_received(self) -> bool:
        """Answer what was asked, then close."""
        self.end()
        return True

    def pause_writing(self) -> None:
        """Hold replies back, and read nothing."""
        self._unread = True
        self._flow()

    def resume_writing(self) -> None:
        """Go on."""
        self._unread = False
        self.turn.answered(self)

    def end(self) -> None:
        """Read nothing more; close as soon as every reply has left."""
        self.ending = True
        self.turn.answered(self)

    def abort(self) -> None:
        """Close at once."""
        if self._transport is not None:
            self._transport.abort()

    @property
    def closed(self) -> bool:
        """Whether the client is gone: long work for it may stop."""
        return self._transport is None

    @property
    def unanswered(self) -> int:
        """How many commands wait for their reply to leave."""
        return len(self._slots) + len(self._backlog)

    # --- replies -----------------------------------------------------------------------------

    def fill(self, slot: Slot, reply: bytes) -> None:
        """Answer a command."""
        slot.reply = reply
        if not self.dirty:
            self.turn.answered(self)

    def flush(self) -> None:
        """Send the replies that are complete and in order; start what waited for them."""
        self.dirty = False
        slots = self._slots
        if self._transport is None:
            return
        if not self._unread:
            out: list[bytes] = []
            while slots and (reply := slots[0].reply) is not None:
                slot = slots.popleft()
                slot.reply = _SENT
                slot.column = None  # it holds the slot, and the collector sees no slots
                out.append(reply)
            if out:
                whole = out[0] if len(out) == 1 else b"".join(out)
                self._transport.write(whole)
                self._window.sent(len(out), len(whole))
        if self._unbooked is None:
            self._keep_books()
        elif not slots:
            self._unbooked = None
        if self._barrier_command is not None or self._backlog or not self._reading:
            self._go_on()
        if self.ending and not slots and not self._backlog:
            self._close(self._transport)

    def _close(self, transport: asyncio.Transport) -> None:
        """Say the last words, and give the client time to take them.

        One that is still sending would get a reset in their place if the socket were closed.
        """
        words, self._last_words = self._last_words, b""
        if words:
            transport.write(words)
            transport.write_eof()
            self.turn.later(limits.RESP_LINGER_S, self.abort)
        else:
            transport.close()

    def _go_on(self) -> None:
        """Start the barrier when all before it is answered, then what came behind it."""
        waiting = self._barrier_command
        if waiting is not None and self._slots and self._slots[0] is waiting.slot:
            self._barrier_command = None
            self._start(waiting.command, waiting.scope, waiting.request, waiting.slot)
        if len(self._slots) <= self._window.slots // 2:
            self._drain()
        self._flow()

    def _drain(self) -> None:
        backlog = self._backlog
        while backlog and not self._held():
            self._accept(backlog.popleft())

    def _held(self) -> bool:
        """Say whether the next command must stay in the backlog."""
        if self._barrier is not None:
            if self._barrier.reply is None:
                return True
            self._barrier = None
        return len(self._slots) >= self._window.slots

    def _flow(self) -> None:
        """Read only while there is room for what comes."""
        ahead = self._barrier is not None and self._ahead_bytes < limits.RESP_AHEAD_BYTES_MAX
        reading = (ahead or not self._backlog) and not self._unread
        if reading is not self._reading and self._transport is not None:
            self._reading = reading
            if reading:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    # --- commands ----------------------------------------------------------------------------

    def _run(self, requests: Iterable[Request]) -> None:
        rest: Iterator[Request] = iter(requests)
        backlog = self._backlog
        if self._unbooked is not None:
            book(self._unbooked, self._slots, self._order)
            self._unbooked = None
        if not backlog and not self._held():
            for request in rest:
                self._accept(request)
                if self.ending:
                    return  # it was QUIT
                if backlog or self._held():
                    break
        backlog.extend(rest)
        if backlog:
            self._drain()
            self._flow()

    def _accept(self, request: Request) -> None:
        """Give the command its slot, and run it now or when its turn comes."""
        if not request:
            return
        command = self._find(request[0]) or self._find(request[0].upper())
        if command is None:
            self._refuse(unknown(request))
        elif not command.fits(len(request)):
            self._refuse(wrong_arity(command.name))
        elif self.queued is not None and not command.immediate:
            complaint = self.queued.add(command, request)
            if complaint is None:
                self._reply(replies.QUEUED)
            else:
                self._refuse(complaint)
        elif command.kind is Kind.KEYED:
            self.keyed(command, request)
        elif command.kind is Kind.LOCAL:
            self._local(command, request)
        else:
            self._all_or_nothing(command, request)

    def _refuse(self, complaint: CommandError) -> None:
        if self.queued is not None:
            self.queued.aborted = True
        self.door.errors += 1
        self._reply(replies.error(str(complaint)))

    def _reply(self, reply: bytes) -> None:
        """Answer a command of which nothing is run."""
        slot = Slot(None, self)
        self._slots.append(slot)
        self.fill(slot, reply)

    def _local(self, command: Command, request: Request) -> None:
        slot = Slot(None, self)
        self._slots.append(slot)
        self.last_command = command.name
        assert command.local is not None
        try:
            reply = command.local(self, request)
        except CommandError as error:
            self.door.errors += 1
            reply = replies.error(str(error))
        self.fill(slot, reply)

    def _all_or_nothing(self, command: Command, request: Request) -> None:
        """Run a barrier at the head of the slots; whatever comes later waits in the backlog."""
        slot = Slot(None, self)
        self._slots.append(slot)
        self._barrier = slot
        if len(self._slots) == 1:
            self._start(command, self.scope, request, slot)
        else:
            self._barrier_command = Waiting(command, self.scope, request, slot, [])

    def keyed(self, command: Command, request: Request, queued_bytes: int = 0) -> None:
        """Run a command when those before it have been answered that its keys must wait for.

        `queued_bytes` is what it holds beside its arguments.
        """
        slot = Slot(None, self)
        self._slots.append(slot)
        keys = command.keys(request)
        if command.writes:
            # One that is refused joins nothing: answered early, it would hide the one before.
            plain = command.name == "SET" and len(request) == 3
            fits = plain and len(request[2]) <= self.door.value_bytes_max
            joins = self.scope.puts if fits else None
            blockers = self._order.writing(slot, keys, joins)
        else:
            blockers = self._order.reading(slot, keys)
        if blockers:
            one = Waiting(command, self.scope, request, slot, blockers, queued_bytes)
            if not self._waiting.add(one):
                self._barrier = slot
        else:
            self._start(command, self.scope, request, slot)

    def _keep_books(self) -> None:
        """Forget what is answered, and start the commands whose blockers all are by now."""
        for order in self._orders.values():
            if self._slots:
                order.prune()
            else:
                order.forget_all()
        for one in self._waiting.take_ready() if self._waiting else ():
            self._start(one.command, one.scope, one.request, one.slot)

    def _start(self, command: Command, scope: Scope, request: Request, slot: Slot) -> None:
        assert command.start is not None
        self.last_command = command.name
        try:
            command.start(self, scope, request, slot)
        except CommandError as error:
            self.door.errors += 1
            self.fill(slot, replies.error(str(error)))

    # --- what commands change ----------------------------------------------------------------

    def speak(self, protocol: int) -> None:
        """Change the protocol version; only from a barrier: earlier replies are out."""
        self.protocol = protocol
        self.null = replies.NULLS[protocol]

    def select(self, scope: Scope, database: int) -> None:
        """Let later commands work in another keyspace or at another level."""
        self.database = database
        self.scope = scope
        self._order = self._orders.setdefault(scope.keyspace, KeyOrder())

    def quit(self) -> None:
        """Read nothing more, run nothing more, close with the last reply."""
        self._backlog.clear()
        self._last_words = b""  # a complaint about what came behind
        self.end()

    def execute(self, requests: list[Request]) -> None:
        """Run these before whatever else is waiting."""
        self._backlog.extendleft(reversed(requests))

    def reset(self) -> None:
        """Forget everything that a client may set, but its id."""
        self.speak(2)
        self.select(self.door.scope(), 0)
        self.name = b""
        self.watched.take()
        self.queued = None
