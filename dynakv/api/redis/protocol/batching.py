"""Batching of the commands that all connections receive in one event loop iteration.

GET, SET and single-key DEL determine the throughput of the store, so they allocate no message,
future or callback of their own. Each of them appends its key and its reply slot (the placeholder
for its reply) to the open batch for its keyspace and consistency level. At the end of the
iteration, `BatchScheduler` sends each batch to the node as one message. The response fills the
reply slots, and each affected connection is flushed once.

Atomic commands in Raft keyspaces are batched too (`ExecuteBatch`). All other commands send their
own messages through `node_requests.py`.

An unexpected exception closes the connections that can no longer get their replies, and no others
(`dynakv/faults.py`). An error reply would be wrong, because a command may be partly executed.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.api.redis.protocol import replies
from dynakv.api.redis.protocol.replies import OK, ONE, ZERO
from dynakv.core.caller import Caller
from dynakv.core.statemachine.commands import Operation, OperationResult, SessionExpired
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure
from dynakv.faults import isolate, log_fault
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import (
    SESSION_EXPIRED,
    ClientRequest,
    ClientResponse,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.node.request.batch_validation import batches_bytes

CallSoon = Callable[[Callable[[], None]], object]  # like `loop.call_soon`
CallLater = Callable[[float, Callable[[], None]], object]  # like `loop.call_later`
OVERLOADED: Final = Failure(
    ErrorKind.EXHAUSTED,
    "overloaded: this node has too many unfinished requests; nothing was done, try again later",
)
NO_MEMORY: Final = Failure(
    ErrorKind.EXHAUSTED,
    "the node's memory for clients (limits.memory_bytes_max) is in use; nothing was done, try again"
    " later",
)
_UNCHARGED_BYTES_MAX: Final = limits.redis.UNCHARGED_BYTES_MAX

# Receives one result for each operation of an atomic list, or the failure of the whole list.
ExecuteCallback = Callable[[Sequence[OperationResult] | Failure], None]


class ReplyReceiver(Protocol):
    """The part of a connection that a batch needs in order to deliver replies."""

    dirty: bool  # a flush is already scheduled
    null: bytes  # the null reply in the connection's RESP version

    def set_value(
        self, slot: "ReplySlot", value: bytes, batches: "KeyspaceBatches", key: bytes
    ) -> None:
        """Reply to a GET with a large value, or arrange for the GET to be repeated."""

    def flush(self) -> None:
        """Send the replies that are ready, in order."""

    def abort(self) -> None:
        """Close the socket immediately, discarding unsent replies."""


class ReplySlot(Struct, gc=False):
    """The position of one reply in a connection's output. `reply` is None until it is answered.

    `batch` is set only for a plain SET. It allows a later SET of the same key to join that batch
    instead of waiting.
    """

    reply: bytes | None
    connection: ReplyReceiver
    batch: "PutBatch | None" = None
    writes: bool = False  # The command may change data, so a discarded reply is not a rejection.
    charged_bytes: int = 0  # The reply's share of the connection's memory account.


class Batch:
    """Base class for a batch of commands that is sent to the node as one message.

    `keys` and `slots` are parallel lists with one entry for each command. `owner` provides the
    keyspace and the consistency level.
    """

    __slots__ = ("closed", "keys", "owner", "scheduler", "slots")

    def __init__(self, owner: "KeyspaceBatches", scheduler: "BatchScheduler") -> None:
        """Create an empty batch, which is sent at the end of this event loop iteration."""
        self.owner = owner
        self.scheduler = scheduler
        self.keys: list[bytes] = []
        self.slots: list[ReplySlot] = []
        self.closed = False
        scheduler.add_batch(self)

    def close(self) -> None:
        """Send the batch to the node. It accepts no more commands, and later calls do nothing."""
        if self.closed:
            return
        self.closed = True
        self.owner.remove(self)
        if not self.keys:
            return  # The node must never get a request without keys.
        isolate("submitting Redis commands", self._send, self.abort)()

    def _send(self) -> None:
        request, caller = self.build_request(), self.owner.caller
        if not self.scheduler.submit(request, caller, self.handle_response, self.abort):
            self.handle_response(ErrorResponse(list(range(len(self.keys))), OVERLOADED))

    def abort(self) -> None:
        """Close the connections that still wait for a reply from this batch."""
        for slot in self.slots:
            if slot.reply is None:
                slot.connection.abort()

    def build_request(self) -> ClientRequest:
        """Build the one request to the node that contains all commands of this batch."""
        raise NotImplementedError

    def handle_response(self, response: ClientResponse) -> None:
        """Reply to the commands that a response covers, which may be only some of the batch."""
        raise NotImplementedError

    def handle_error(self, response: ClientResponse) -> None:
        """Reply with the same error to every command that an error response covers."""
        assert isinstance(response, ErrorResponse)
        reply = replies.failure(response.failure)
        slots, schedule_flush = self.slots, self.scheduler.schedule_flush
        self.scheduler.error_replies += len(response.entries)
        for i in response.entries:
            slot = slots[i]
            slot.reply = reply
            schedule_flush(slot.connection)


class GetBatch(Batch):
    """A batch of GET commands."""

    __slots__ = ()

    def add(self, key: bytes, slot: ReplySlot) -> None:
        """Add a GET. The caller must have validated the key."""
        keys = self.keys
        keys.append(key)
        self.slots.append(slot)
        if len(keys) == limits.api.REQUEST_KEYS_MAX:
            self.close()

    def build_request(self) -> GetRequest:
        """Build the request that reads all keys."""
        return GetRequest(self.owner.keyspace, self.keys, self.owner.level)

    def handle_response(self, response: ClientResponse) -> None:
        """Reply with each value, or with null if the key has none."""
        if not isinstance(response, GetResponse):
            self.handle_error(response)
            return
        scheduler, slots, bulk = self.scheduler, self.slots, replies.bulk
        schedule_flush, misses = scheduler.schedule_flush, 0
        for i, record in zip(response.entries, response.records, strict=True):
            slot = slots[i]
            connection = slot.connection
            if record is None or record.value is None:
                slot.reply = connection.null
                misses += 1
            elif len(record.value) <= _UNCHARGED_BYTES_MAX:
                slot.reply = bulk(record.value)
            else:
                connection.set_value(slot, record.value, self.owner, self.keys[i])
            if not connection.dirty:
                schedule_flush(connection)
        scheduler.reads += len(response.entries)
        scheduler.misses += misses


class PutBatch(Batch):
    """A batch of SET commands without options."""

    __slots__ = ("_bytes", "values")

    def __init__(self, owner: "KeyspaceBatches", scheduler: "BatchScheduler") -> None:
        """Create an empty batch."""
        super().__init__(owner, scheduler)
        self.values: list[bytes | None] = []
        self._bytes = 0

    def add(self, key: bytes, value: bytes, slot: ReplySlot) -> None:
        """Add a SET. The caller must have validated the key and the value."""
        keys = self.keys
        keys.append(key)
        self.values.append(value)
        self.slots.append(slot)
        self._bytes += len(value)
        if len(keys) == limits.api.REQUEST_KEYS_MAX or self._bytes > limits.api.BATCH_BYTES_MAX:
            self.close()

    def build_request(self) -> PutRequest:
        """Build the request that writes all values."""
        return PutRequest(self.owner.keyspace, self.keys, self.values, level=self.owner.level)

    def handle_response(self, response: ClientResponse) -> None:
        """Reply OK for each value that was written."""
        if not isinstance(response, PutResponse):
            self.handle_error(response)
            return
        slots, schedule_flush = self.slots, self.scheduler.schedule_flush
        for i in response.entries:
            slot = slots[i]
            slot.reply = OK
            if not slot.connection.dirty:
                schedule_flush(slot.connection)


class ExpiringPutBatch(PutBatch):
    """A batch of SET commands with an expiry.

    Each command has a TTL and an absolute expiry, and one of the two is 0.
    """

    __slots__ = ("_expiries_ms", "_ttls_ms")

    def __init__(self, owner: "KeyspaceBatches", scheduler: "BatchScheduler") -> None:
        """Create an empty batch."""
        super().__init__(owner, scheduler)
        self._ttls_ms: list[int] = []
        self._expiries_ms: list[int] = []

    def add_expiry(self, ttl_ms: int, expiry_ms: int) -> None:
        """Set the expiry of the next SET. Call this method exactly once before each `add`."""
        self._ttls_ms.append(ttl_ms)
        self._expiries_ms.append(expiry_ms)

    def build_request(self) -> PutRequest:
        """Build the request that writes all values with their expiries."""
        owner = self.owner
        return PutRequest(
            owner.keyspace,
            self.keys,
            self.values,
            self._ttls_ms,
            self._expiries_ms,
            level=owner.level,
        )


class DeleteBatch(Batch):
    """A batch of DEL commands that have one key each."""

    __slots__ = ()

    def add(self, key: bytes, slot: ReplySlot) -> None:
        """Add a DEL. The caller must have validated the key."""
        self.keys.append(key)
        self.slots.append(slot)
        if len(self.keys) == limits.api.REQUEST_KEYS_MAX:
            self.close()

    def build_request(self) -> PutRequest:
        """Build the request that deletes all keys and reports which of them had a value."""
        owner = self.owner
        tombstones: list[bytes | None] = [None] * len(self.keys)
        return PutRequest(
            owner.keyspace,
            self.keys,
            tombstones,
            level=owner.level,
            previous=True,
            existence_only=True,
        )

    def handle_response(self, response: ClientResponse) -> None:
        """Reply 1 if the replicas that acknowledged the delete had a value, and 0 otherwise."""
        if not isinstance(response, PutResponse):
            self.handle_error(response)
            return
        assert response.previous is not None
        for i, previous in zip(response.entries, response.previous, strict=True):
            slot = self.slots[i]
            slot.reply = ZERO if previous is None else ONE
            self.scheduler.schedule_flush(slot.connection)


class ExecuteBatch(Batch):
    """A batch of commands and transactions for a Raft keyspace.

    Each command or transaction is a list of operations that one Raft group applies atomically. The
    lists are independent of each other.
    """

    __slots__ = (
        "_aborts",
        "_bytes",
        "_callbacks",
        "_operation_count",
        "_operation_lists",
        "_previous",
    )

    def __init__(
        self, owner: "KeyspaceBatches", scheduler: "BatchScheduler", *, previous: bool
    ) -> None:
        """Create an empty batch. With `previous`, the results include the previous records."""
        super().__init__(owner, scheduler)
        self._previous = previous
        self._operation_lists: list[tuple[Operation, ...]] = []
        self._callbacks: list[ExecuteCallback] = []
        self._aborts: list[Callable[[], None]] = []
        self._operation_count = 0  # in all entries together
        self._bytes = 0

    def fits(self, operations: Sequence[Operation]) -> bool:
        """Return True if the batch can take these operations. An empty batch accepts any list."""
        return not self.keys or (
            self._operation_count + len(operations) <= limits.api.REQUEST_KEYS_MAX
            and self._bytes + batches_bytes([tuple(operations)]) <= limits.api.BATCH_BYTES_MAX
        )

    def add(
        self, operations: Sequence[Operation], callback: ExecuteCallback, abort: Callable[[], None]
    ) -> None:
        """Add a list of validated operations.

        `callback` receives their results, and `abort` closes the connection that sent them.
        """
        self.keys.append(operations[0].key)
        self._operation_lists.append(tuple(operations))
        self._callbacks.append(callback)
        self._aborts.append(abort)
        self._operation_count += len(operations)
        self._bytes += batches_bytes([tuple(operations)])

    def abort(self) -> None:
        """Close the connections that have a command in this batch."""
        for abort in self._aborts:
            abort()

    def build_request(self) -> ExecuteRequest:
        """Build the one request that executes all commands and transactions of this batch."""
        return ExecuteRequest(self.owner.keyspace, self._operation_lists, previous=self._previous)

    def handle_response(self, response: ClientResponse) -> None:
        """Pass the results of each command or transaction to its callback.

        One invalid or denied command makes the node reject the whole request. In that case each
        command is sent again in a request of its own, so that only that command fails.
        """
        if isinstance(response, ErrorResponse):
            retry_separately = (
                response.failure.kind in (ErrorKind.INVALID, ErrorKind.DENIED)
                and len(self._operation_lists) > 1
            )
            for i in response.entries:
                if retry_separately:
                    single = ExecuteBatch(self.owner, self.scheduler, previous=self._previous)
                    single.add(self._operation_lists[i], self._callbacks[i], self._aborts[i])
                else:
                    self._deliver(i, response.failure)
            return
        assert isinstance(response, ExecuteResponse)
        for i, results in zip(response.entries, response.results, strict=True):
            self._deliver(i, SESSION_EXPIRED if isinstance(results[0], SessionExpired) else results)

    def _deliver(self, index: int, results: Sequence[OperationResult] | Failure) -> None:
        try:
            self._callbacks[index](results)
        except Exception as error:  # noqa: BLE001
            log_fault("replying to a Redis command", error)
            self._aborts[index]()


class CopyBatch(ExecuteBatch):
    """A batch for one RENAME, COPY or script, which is exempt from the size limit for values.

    Its values come from the same keyspace, where APPEND may have grown them beyond that limit.
    """

    __slots__ = ()

    def build_request(self) -> ExecuteRequest:
        """Build the node request, with the flag that exempts it from the value size limit."""
        return replace(super().build_request(), copies_values=True)


class KeyspaceBatches:
    """The unsent batches of commands for one caller, keyspace and consistency level.

    Without authentication, all connections have the same caller and so share their batches. With
    authentication, only the connections of one user on one host do.

    A `level` of None means the keyspace's default. `gets`, `puts`, `expiring` and `deletes` are
    None while no batch of that kind is open. A handler opens a batch only after it has
    validated its command.
    """

    __slots__ = (
        "__weakref__",
        "_execute_batches",
        "_scheduler",
        "caller",
        "deletes",
        "expiring",
        "gets",
        "keyspace",
        "level",
        "puts",
    )

    def __init__(
        self,
        caller: Caller,
        keyspace: str,
        level: ConsistencyLevel | None,
        scheduler: "BatchScheduler",
    ) -> None:
        """Create the holder, with no batches yet."""
        self.caller = caller
        self.keyspace = keyspace
        self.level = level
        self._scheduler = scheduler
        self.gets: GetBatch | None = None
        self.puts: PutBatch | None = None
        self.expiring: ExpiringPutBatch | None = None
        self.deletes: DeleteBatch | None = None
        self._execute_batches: dict[bool, ExecuteBatch] = {}  # keyed by the `previous` flag

    def open_gets(self) -> GetBatch:
        """Open a new batch for GET commands."""
        self.gets = batch = GetBatch(self, self._scheduler)
        return batch

    def open_puts(self) -> PutBatch:
        """Open a new batch for SET commands without options."""
        self.puts = batch = PutBatch(self, self._scheduler)
        return batch

    def open_expiring(self) -> ExpiringPutBatch:
        """Open a new batch for SET commands with an expiry."""
        self.expiring = batch = ExpiringPutBatch(self, self._scheduler)
        return batch

    def open_deletes(self) -> DeleteBatch:
        """Open a new batch for single-key DEL commands."""
        self.deletes = batch = DeleteBatch(self, self._scheduler)
        return batch

    def execute_batch(self, *, previous: bool) -> ExecuteBatch:
        """Return the open batch for atomic commands, and open one if there is none."""
        batch = self._execute_batches.get(previous)
        if batch is None:
            batch = self._execute_batches[previous] = ExecuteBatch(
                self, self._scheduler, previous=previous
            )
        return batch

    def remove(self, batch: Batch) -> None:
        """Remove a batch that is being sent, so that the next command opens a new one."""
        if batch is self.gets:
            self.gets = None
        elif batch is self.puts:
            self.puts = None
        elif batch is self.expiring:
            self.expiring = None
        elif batch is self.deletes:
            self.deletes = None
        else:
            self._execute_batches = {
                k: v for k, v in self._execute_batches.items() if v is not batch
            }


class BatchScheduler:
    """Sends batched commands to the node and replies to clients, once per event loop iteration.

    It also counts the hits, misses and error replies for INFO.
    """

    __slots__ = (
        "_call_soon",
        "_dirty",
        "_flush_scheduled",
        "_node",
        "_open",
        "_submit_scheduled",
        "call_later",
        "error_replies",
        "misses",
        "reads",
    )

    def __init__(self, node: ClientHandler, call_soon: CallSoon, call_later: CallLater) -> None:
        """Create a scheduler that sends its batches to `node`."""
        self._node = node
        self._call_soon = call_soon
        self.call_later = call_later
        self._open: list[Batch] = []
        self._dirty: deque[ReplyReceiver] = deque()
        self._submit_scheduled = False
        self._flush_scheduled = False
        self.reads = 0  # keys that commands have read
        self.misses = 0  # keys that were read and had no value
        self.error_replies = 0

    def add_batch(self, batch: Batch) -> None:
        """Register a new batch of commands, to be sent at the end of this event loop iteration."""
        self._open.append(batch)
        if not self._submit_scheduled:
            self._submit_scheduled = True
            self._call_soon(self._submit)

    def submit(
        self,
        message: ClientRequest,
        caller: Caller,
        on_response: Callable[[ClientResponse], None],
        abort: Callable[[], None],
    ) -> bool:
        """Send a request to the node. Return False if the node rejects it due to overload.

        If `on_response` raises an exception, `abort` must close the connections that wait for it.
        """
        return self._node.submit(
            message, isolate("replying to a Redis command", on_response, abort), caller
        )

    def schedule_flush(self, connection: ReplyReceiver) -> None:
        """Arrange for a connection's ready replies to be sent after this event loop iteration."""
        if not connection.dirty:
            connection.dirty = True
            self._dirty.append(connection)
            if not self._flush_scheduled:
                self._flush_scheduled = True
                self._call_soon(self._flush)

    def _submit(self) -> None:
        self._submit_scheduled = False
        batches, self._open = self._open, []
        for batch in batches:
            batch.close()

    def _flush(self) -> None:
        self._flush_scheduled = False
        dirty = self._dirty
        # Connections that are added during this loop are flushed in the next iteration.
        for _ in range(len(dirty)):
            connection = dirty.popleft()
            try:
                connection.flush()
            except Exception as error:  # noqa: BLE001
                log_fault("sending Redis replies", error)
                connection.abort()
