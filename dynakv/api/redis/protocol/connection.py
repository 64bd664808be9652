"""One client connection, which runs pipelined commands concurrently and replies in order.

Each accepted command gets a reply slot, which is a placeholder for its reply, and the replies are
sent in the order of the slots. Commands run concurrently unless the client could observe that they
were reordered. A command waits in these cases:

* One of its keys has an earlier unanswered write. A plain SET that joins the same batch as the
  earlier write does not wait, because the node applies the writes of one message in order.
* It is a write, and one of its keys has earlier unanswered reads.
* It is a barrier, such as KEYS or FLUSHDB, which must run alone (`CommandKind.BARRIER`), or it
  follows an unanswered barrier.

Equal keys in different keyspaces do not conflict.

A waiting command keeps its slot, so memory is bounded by the number of slots (`InflightLimit`) and
by the total size of the waiting commands (`ordering.py`). Beyond these limits, parsed requests stay
in a backlog and the connection stops reading from the socket. It also stops reading while the
client does not read its replies. While a barrier runs, the connection does read a small amount, so
that it notices if the client disconnects during a long command.

These limits slow down one client. What all clients hold together is bounded by the node's memory
budget (`memory.py`).
"""

import asyncio
import socket
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final, cast

from dynakv import limits
from dynakv.api.redis.protocol import replies
from dynakv.api.redis.protocol.arguments import KEY_BYTES_MAX
from dynakv.api.redis.protocol.batching import NO_MEMORY, KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import (
    Command,
    CommandKind,
    QueuedCommands,
    ServerState,
    WaitingCommand,
    WatchedKeys,
    unknown_command,
    wrong_arity,
)
from dynakv.api.redis.protocol.login import ConnectionLogin
from dynakv.api.redis.protocol.memory import (
    InflightLimit,
    PostponedGets,
    RequestMemory,
    requests_bytes,
)
from dynakv.api.redis.protocol.ordering import KeyOrder, WaitingCommands
from dynakv.api.redis.protocol.parser import REJECTED, Request, RequestReader
from dynakv.api.redis.protocol.replies import CommandError
from dynakv.core.address import format_address
from dynakv.core.caller import REDIS_CALLER
from dynakv.errors import ErrorKind, Failure
from dynakv.transport.listener import ConnectionSlot

_GET: Final = (b"GET", b"get")
_SET: Final = (b"SET", b"set")
# Replaces a reply after it was sent. The slot still counts as answered, but frees the reply.
_SENT: Final = b""
_UNCHARGED_BYTES_MAX: Final = limits.redis.UNCHARGED_BYTES_MAX
_UNCHARGED_REQUEST_BYTES_MAX: Final = limits.redis.UNCHARGED_REQUEST_BYTES_MAX
_NO_MEMORY_REPLY: Final = replies.failure(NO_MEMORY)
_REPLY_DISCARDED: Final = replies.failure(
    Failure(
        ErrorKind.UNKNOWN,
        "the command was executed, but its reply was discarded because the node's memory for"
        " clients (limits.memory_bytes_max) is in use",
    )
)


class Connection(asyncio.Protocol):
    """The asyncio protocol that parses and runs the commands of one Redis client."""

    def __init__(
        self, server: ServerState, client_id: int, connection_slot: ConnectionSlot
    ) -> None:
        """Create a connection of `server`. `client_id` is the number that CLIENT ID returns."""
        self.server = server
        self._connection_slot = connection_slot
        self.memory = connection_slot.memory
        self._request_memory = RequestMemory(self.memory)
        self._reply_bytes = 0  # charged for the replies in `_slots`
        self._unsent_bytes = 0  # charged for the transport's write buffer
        self._postponed = PostponedGets()
        self._has_received = False
        self.scheduler = server.scheduler
        self.client_id = client_id
        self.caller = REDIS_CALLER
        self.login: ConnectionLogin | None = None
        self.batches = server.batches_for(self.caller)
        self.protocol = 2
        self.null = replies.NULLS[2]
        self.name = b""
        self.client_info: dict[str, str] = {}
        self.database = 0
        self.connected_ms = server.wall_ms()
        self.last_command = ""
        self.queued: QueuedCommands | None = None  # between MULTI and EXEC
        self.watched = WatchedKeys()
        self.dirty = False  # a flush is scheduled
        self.peer = ""
        self._reader = RequestReader()
        self._find = server.commands.get
        self._slots: deque[ReplySlot] = deque()
        # Requests that were started on the fast path and are not yet recorded in `_order`. While
        # this is not None, every slot belongs to one of these requests.
        self._untracked: list[Request] | None = None
        self._order = KeyOrder()  # for the selected keyspace
        self._orders = {self.batches.keyspace: self._order}
        self._waiting = WaitingCommands()
        self._backlog: deque[Request] = deque()
        # Bytes received since the backlog was last empty, including the chunk that started it.
        self._read_ahead_bytes = 0
        # No further command is accepted until this slot has its reply.
        self._barrier: ReplySlot | None = None
        self._barrier_command: WaitingCommand | None = None  # a barrier that has not started yet
        self._inflight = InflightLimit()
        self.closing = False  # input is ignored, and the socket closes after the last reply
        self._final_error = b""  # a protocol error to send just before closing
        self._writing_paused = False  # the client is not reading its replies
        self._reading = True
        self._transport: asyncio.Transport | None = None

    # --- socket events -----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the client."""
        # uvloop's transports have the methods of `asyncio.Transport`, but do not inherit from it.
        transport = cast("asyncio.Transport", transport)
        self._transport = transport
        peer = transport.get_extra_info("peername")
        self.peer = format_address(*peer[:2]) if peer else ""
        if self.server.access is not None:
            self.login = ConnectionLogin(self, self.server.access, self._connection_slot)
        _configure_transport(transport)
        self.server.register(self)

    def connection_lost(self, exc: Exception | None) -> None:
        """Release all state. Responses that still arrive from the node are discarded."""
        del exc
        self._transport = None
        self.closing = True
        if self.login is not None:
            self.login.close()
        for slot in self._slots:
            slot.batch = None
            slot.reply = slot.reply and _SENT  # A batch may still refer to the slot.
        for order in self._orders.values():
            order.clear()
        self._slots.clear()
        self._waiting.clear()
        self._backlog.clear()
        self._barrier = self._barrier_command = self._untracked = None
        self.server.unregister(self)
        self._connection_slot.release()
        # Reference cycles can keep this object alive until the next garbage collection.
        self._reader, self._postponed, self.queued = RequestReader(), PostponedGets(), None
        self.watched.take()

    def data_received(self, data: bytes) -> None:
        """Parse the data and run the requests that are now complete."""
        if self.closing:
            return
        login = self.login
        # With authentication, the handshake ends with the login. Until then, a new connection may
        # take the place of this one.
        if not self._has_received and login is None:
            self._has_received = True
            self._connection_slot.finish_handshake()
        reader, slots, backlog = self._reader, self._slots, self._backlog
        self._read_ahead_bytes = len(data) + (self._read_ahead_bytes if backlog else 0)
        requests = reader.feed(data)
        if login is not None and reader.incomplete_bytes and isinstance(login.rights(), Failure):
            reader.limit_incomplete(limits.redis.ANONYMOUS_REQUEST_BYTES_MAX)
        count, started = len(requests), 0
        self.server.commands_received += count
        # One short request on an idle connection is the common case, and is not worth charging.
        is_negligible = (
            count == 1
            and len(data) <= _UNCHARGED_REQUEST_BYTES_MAX
            and not (slots or self.memory.held_bytes or reader.incomplete_bytes)
        )
        if not (is_negligible or self._request_memory.admit(reader, requests)):
            self._reader = RequestReader()
            self._final_error = _NO_MEMORY_REPLY
            self.close_after_replies()
            return
        is_idle = not (slots or backlog) and self.queued is None
        if (
            is_idle
            and 0 < count <= self._inflight.slots
            and (login is None or login.permits_fast_path(requests))
        ):
            _start_fast_path(self, requests, slots)
            started = len(slots)
            self._untracked = requests[:started]
        if started < count:
            self._run(requests[started:])
        if reader.error is not None and not self.closing:
            self.server.count_rejection()
            self._final_error = replies.error(f"ERR Protocol error: {reader.error}")
            self.close_after_replies()

    def eof_received(self) -> bool:
        """Keep the socket open until the pending replies have been sent, then close it."""
        self.close_after_replies()
        return True

    def pause_writing(self) -> None:
        """Stop sending replies and reading requests, because the write buffer is full."""
        self._writing_paused = True
        self._update_reading()

    def resume_writing(self) -> None:
        """Resume sending replies and reading requests."""
        self._writing_paused = False
        self.memory.release(self._unsent_bytes)
        self._unsent_bytes = 0
        self.scheduler.schedule_flush(self)

    def close_after_replies(self) -> None:
        """Ignore further input, and close the socket after the last pending reply."""
        self.closing = True
        self.scheduler.schedule_flush(self)

    def abort(self) -> None:
        """Close the socket immediately, discarding unsent replies."""
        if self._transport is not None:
            self._transport.abort()

    @property
    def closed(self) -> bool:
        """True if the connection is lost, so that long-running commands can stop."""
        return self._transport is None

    @property
    def unanswered(self) -> int:
        """The number of received commands whose replies have not been sent yet."""
        return len(self._slots) + len(self._backlog)

    # --- replies -----------------------------------------------------------------------------

    def set_reply(self, slot: ReplySlot, reply: bytes) -> None:
        """Store the reply to a command, and schedule a flush of this connection.

        A reply that does not fit into the memory budget is replaced by an error.
        """
        if len(reply) > _UNCHARGED_BYTES_MAX and not self._charge_reply(slot, len(reply)):
            reply = _REPLY_DISCARDED if slot.writes else _NO_MEMORY_REPLY
        if reply.startswith(b"-"):
            self.scheduler.error_replies += 1
        slot.reply = reply
        if not self.dirty:
            self.scheduler.schedule_flush(self)

    def set_value(
        self, slot: ReplySlot, value: bytes, batches: KeyspaceBatches, key: bytes
    ) -> None:
        """Reply to a GET with a large value, or repeat the GET later if there is no memory for it.

        The GET fails instead if no earlier reply is waiting to be sent.
        """
        if self._transport is None:
            return
        is_first = self._slots[0] is slot and not self._writing_paused
        may_hold = is_first or self._reply_bytes < limits.redis.PENDING_REPLY_BYTES_MAX
        if may_hold and self._charge_reply(slot, len(value)):
            slot.reply = replies.bulk(value)
        elif is_first:
            slot.reply = _NO_MEMORY_REPLY
            self.scheduler.error_replies += 1
        else:
            self._postponed.add(slot, batches, key, len(value))

    def _charge_reply(self, slot: ReplySlot, size: int) -> bool:
        if not self.memory.try_charge(size):
            return False
        slot.charged_bytes = size
        self._reply_bytes += size
        return True

    def flush(self) -> None:
        """Send the ready replies in order, and start the commands that waited for them."""
        self.dirty = False
        slots = self._slots
        if self._transport is None:
            return
        while slots and slots[0].reply is not None and not self._writing_paused:
            self._write_replies(self._transport)
        if slots and not self._writing_paused:
            self._postponed.repeat_next(slots)
        if self._untracked is None:
            self._start_unblocked()
        elif not slots:
            self._untracked = None
        if self._barrier_command is not None or self._backlog or not self._reading:
            self._resume()
        if self.memory.held_bytes or self.queued is not None or self.watched.size_bytes:
            retained_bytes = self.watched.size_bytes + (
                self.queued.held_bytes if self.queued else 0
            )
            self._request_memory.release_answered(self.unanswered, retained_bytes)
        if self.closing and not slots and not self._backlog:
            self._close(self._transport)

    def _write_replies(self, transport: asyncio.Transport) -> None:
        """Write some of the leading replies that are ready. There must be at least one."""
        slots, charged_bytes = self._slots, 0
        out: list[bytes] = []
        while slots and (reply := slots[0].reply) is not None:
            slot = slots.popleft()
            slot.reply = _SENT
            # The slot and its batch refer to each other. Python's garbage collector does not
            # track slots, so it could not free this cycle.
            slot.batch = None
            out.append(reply)
            if slot.charged_bytes:
                charged_bytes += slot.charged_bytes
                if charged_bytes >= limits.redis.WRITE_BYTES_MAX:
                    break
        data = out[0] if len(out) == 1 else b"".join(out)
        transport.write(data)
        self._inflight.record_replies(len(out), len(data))
        if charged_bytes:
            self._reply_bytes -= charged_bytes
            self.memory.release(charged_bytes)
        if self._writing_paused:  # The transport keeps all of `data` until it has sent the rest.
            self._unsent_bytes += len(data)
            self.memory.charge(len(data))

    def _close(self, transport: asyncio.Transport) -> None:
        """Close the socket, after giving the client time to read the final error if there is one.

        Closing immediately would send a TCP reset to a client that is still writing, and that
        client would never see the error.
        """
        error, self._final_error = self._final_error, b""
        if error:
            transport.write(error)
            transport.write_eof()
            self.scheduler.call_later(limits.redis.LINGER_S, self.abort)
        else:
            transport.close()

    def _resume(self) -> None:
        """Continue with the commands that had to wait, after some replies were sent.

        A command that must run alone (a barrier) starts if all earlier replies are sent. Requests
        that were parsed but not yet accepted follow, as far as the limit on unanswered commands
        allows.
        """
        waiting = self._barrier_command
        if waiting is not None and self._slots and self._slots[0] is waiting.slot:
            self._barrier_command = None
            self._start(waiting.command, waiting.batches, waiting.request, waiting.slot)
        if len(self._slots) <= self._inflight.slots // 2:
            self._drain_backlog()
        self._update_reading()

    def _drain_backlog(self) -> None:
        backlog = self._backlog
        while backlog and not self._is_blocked():
            self._accept(backlog.popleft())

    def _is_blocked(self) -> bool:
        """Return True if no further command may start now.

        Either a command that holds up all later ones is unanswered, or too many commands are
        unanswered.
        """
        if self._barrier is not None:
            if self._barrier.reply is None:
                return True
            self._barrier = None
        return len(self._slots) >= self._inflight.slots

    def _update_reading(self) -> None:
        """Pause or resume reading, depending on whether more requests can be accepted."""
        reads_ahead = (
            self._barrier is not None and self._read_ahead_bytes < limits.redis.READ_AHEAD_BYTES_MAX
        )
        reading = (reads_ahead or not self._backlog) and not self._writing_paused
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
        if self._untracked is not None:
            _track_fast_path(self._untracked, self._slots, self._order)
            self._untracked = None
        if not backlog and not self._is_blocked():
            for request in rest:
                self._accept(request)
                if self.closing:
                    return  # the command was QUIT
                if backlog or self._is_blocked():
                    break
        backlog.extend(rest)
        if backlog:
            self._drain_backlog()
            self._update_reading()

    def _accept(self, request: Request) -> None:
        """Look up and validate a command, then reject, queue or run it."""
        if not request:
            return
        command = self._find(request[0]) or self._find(request[0].upper())
        if request is REJECTED:
            self._reject(CommandError(f"OVERLOADED {NO_MEMORY.reason}"), ErrorKind.EXHAUSTED)
        elif command is None:
            self._reject(unknown_command(request))
        elif not command.accepts_arity(len(request)):
            self._reject_arity(command)
        elif self.login is not None and (denial := self.login.check(command, request)) is not None:
            self._deny(command, self.login.denial_error(denial), denial.kind)
        elif self.queued is not None and not command.immediate:
            error = self.queued.add(command, request)
            if error is None:
                self._reply(replies.QUEUED)
            else:
                self._reject(error)
        elif command.kind is CommandKind.KEYED and (
            not command.key_count_index or command.keys(request)
        ):
            self.run_keyed(command, request)
        elif command.kind is CommandKind.LOCAL:
            self._run_local(command, request)
        else:
            self._run_barrier(command, request)

    def _reject(self, error: CommandError, kind: ErrorKind = ErrorKind.INVALID) -> None:
        if self.queued is not None:
            self.queued.aborted = True
        self.server.count_rejection(kind)
        self._reply(replies.error(str(error)))

    def _reject_arity(self, command: Command) -> None:
        error = wrong_arity(command.name)
        if command.name == "EXEC":  # Redis ends the transaction whenever it rejects EXEC.
            reason = str(error).removeprefix("ERR ")
            error = CommandError(f"EXECABORT Transaction discarded because of: {reason}")
            self.queued = None
            self.watched.take()
        self._reject(error)

    def _deny(self, command: Command, error: CommandError, kind: ErrorKind) -> None:
        self._reject(error, kind)
        if command.name in ("EXEC", "DISCARD"):  # The client considers the transaction ended.
            self.queued = None
            self.watched.take()

    def _reply(self, reply: bytes) -> None:
        """Reply to a command without running it."""
        slot = ReplySlot(None, self)
        self._slots.append(slot)
        self.set_reply(slot, reply)

    def _run_local(self, command: Command, request: Request) -> None:
        slot = ReplySlot(None, self)
        self._slots.append(slot)
        self.last_command = command.name
        assert command.local is not None
        try:
            reply = command.local(self, request)
        except CommandError as error:
            self.server.count_rejection()
            reply = replies.error(str(error))
        self.set_reply(slot, reply)

    def _run_barrier(self, command: Command, request: Request) -> None:
        """Run a command that must run alone, such as KEYS, once all earlier replies are sent.

        Later commands wait until it has been answered.
        """
        slot = ReplySlot(None, self, writes=command.writes)
        self._slots.append(slot)
        self._barrier = slot
        if len(self._slots) == 1:
            self._start(command, self.batches, request, slot)
        else:
            self._barrier_command = WaitingCommand(command, self.batches, request, slot, [])

    def run_keyed(self, command: Command, request: Request, queued_bytes: int = 0) -> None:
        """Run a command as soon as the earlier commands that conflict with it have been answered.

        `queued_bytes` is the memory that the command holds in addition to its arguments. EXEC
        passes the size of the queued commands.
        """
        slot = ReplySlot(None, self, None, command.writes)
        self._slots.append(slot)
        if queued_bytes:
            self._request_memory.add_transaction(queued_bytes)
        keys = command.keys(request)
        if command.writes:
            # Only a valid plain SET may skip waiting for an earlier SET in the same batch. An
            # invalid one is rejected at once, and later commands on the key would then run although
            # the earlier write is still unanswered.
            is_plain_set = command.name == "SET" and len(request) == 3
            is_valid_set = is_plain_set and len(request[2]) <= self.server.value_bytes_max
            joined_batch = self.batches.puts if is_valid_set else None
            blockers = self._order.add_write(slot, keys, joined_batch)
        else:
            blockers = self._order.add_read(slot, keys)
        if blockers:
            waiting = WaitingCommand(command, self.batches, request, slot, blockers, queued_bytes)
            if not self._waiting.add(waiting):
                self._barrier = slot  # memory is full, so accept nothing until this is answered
        else:
            self._start(command, self.batches, request, slot)

    def _start_unblocked(self) -> None:
        """Start the commands that waited for earlier commands on the same keys, if now answered.

        This also removes answered commands from the record of which keys are in use.
        """
        for order in self._orders.values():
            if self._slots:
                order.prune()
            else:
                order.clear()
        for waiting in self._waiting.take_ready() if self._waiting else ():
            self._start(waiting.command, waiting.batches, waiting.request, waiting.slot)

    def _start(
        self, command: Command, batches: KeyspaceBatches, request: Request, slot: ReplySlot
    ) -> None:
        assert command.start is not None
        self.last_command = command.name
        try:
            command.start(self, batches, request, slot)
        except CommandError as error:
            self.server.count_rejection()
            self.set_reply(slot, replies.error(str(error)))

    # --- methods for command handlers --------------------------------------------------------

    def set_protocol(self, protocol: int) -> None:
        """Switch to RESP version 2 or 3.

        All earlier replies must already be sent, so only a command that runs alone (a barrier) may
        call this method.
        """
        self.protocol = protocol
        self.null = replies.NULLS[protocol]

    def select(self, batches: KeyspaceBatches, database: int) -> None:
        """Use another keyspace or consistency level for later commands."""
        self.database = database
        self.batches = batches
        self._order = self._orders.setdefault(batches.keyspace, KeyOrder())

    def quit(self) -> None:
        """Discard the commands that have not started, and close the socket after the last reply."""
        self._backlog.clear()
        self._final_error = b""  # ignore a protocol error in the input after QUIT
        self.close_after_replies()

    def successors(self, slot: ReplySlot) -> Iterator[WaitingCommand]:
        """Yield the chain of commands after `slot`, in which each waits only for the one before."""
        return self._waiting.successors(slot)

    def run_next(self, requests: list[Request]) -> None:
        """Run these requests before any others that have not been started yet."""
        self._request_memory.add_transaction(requests_bytes(requests))
        self._backlog.extendleft(reversed(requests))

    def reset(self) -> None:
        """Restore the settings of a new connection, but keep the client ID (RESET)."""
        self.set_protocol(2)
        if self.login is not None:
            self.login.log_out()
        self.select(self.server.batches_for(self.caller), 0)
        self.name = b""
        self.watched.take()
        self.queued = None


def _configure_transport(transport: asyncio.Transport) -> None:
    """Limit the write buffer, and enable TCP keepalive to detect dead clients."""
    transport.set_write_buffer_limits(limits.redis.OUTPUT_BYTES_MAX)
    sock = transport.get_extra_info("socket")
    if sock is None:
        return
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if hasattr(socket, "TCP_KEEPIDLE"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, limits.redis.KEEPALIVE_S)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, limits.redis.KEEPALIVE_S // 3)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)


# --- the fast path -----------------------------------------------------------------------------


def _start_fast_path(conn: Connection, requests: list[Request], slots: deque[ReplySlot]) -> None:
    """Start the leading plain GETs, or plain SETs, of `requests` without checking for conflicts.

    Most clients send such sequences most of the time. If the connection has no unanswered commands,
    none of them has to wait: reads do not conflict with each other, and the writes of one batch are
    applied in order. The commands therefore go directly into their batch. `_track_fast_path`
    records their keys only if another command arrives before they have been answered.

    `slots` must be empty, and receives one reply placeholder for each request that was started. The
    function stops at an invalid request, so that its regular handler reports the error.
    """
    batches, argument_count = conn.batches, len(requests[0])
    if not 2 <= argument_count <= 3:
        return
    for request in requests:
        if len(request) != argument_count or not 0 < len(request[1]) <= KEY_BYTES_MAX:
            return
        if argument_count == 2 and request[0] in _GET:
            conn.last_command = "GET"
            slots.append(slot := ReplySlot(None, conn))
            (batches.gets or batches.open_gets()).add(request[1], slot)
        elif (
            argument_count == 3
            and request[0] in _SET
            and len(request[2]) <= conn.server.value_bytes_max
        ):
            conn.last_command = "SET"
            batch = batches.puts or batches.open_puts()
            slots.append(slot := ReplySlot(None, conn, batch))
            batch.add(request[1], request[2], slot)
            if batch.closed:
                return  # the next batch could overtake this one
        else:
            return


def _track_fast_path(run: list[Request], slots: deque[ReplySlot], order: KeyOrder) -> None:
    """Record the keys of GETs or SETs that were started without a check for conflicts.

    Later commands on the same keys can then wait for them. `run` holds the requests that
    `_start_fast_path` started. Only the last `len(slots)` of them are recorded, because the replies
    to the others have been sent.
    """
    for request, slot in zip(run[len(run) - len(slots) :], slots, strict=True):
        if len(request) == 2:
            order.add_read(slot, request[1:2])
        else:
            order.add_write(slot, request[1:2], slot.batch)
