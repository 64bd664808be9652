"""FLUSHDB and FLUSHALL, which list a keyspace page by page and delete the keys they find.

Flushing a large keyspace can take longer than a client waits. The client may give up and load new
data while the flush is still running, so a flush must not delete anything that was written after it
began. Each key is therefore deleted only in the version that was listed. In a leaderless keyspace,
the tombstone gets a timestamp that is below that of any later write. In a Raft keyspace, the delete
has the condition that the value is unchanged.
"""

from functools import partial
from typing import Final

from dynakv.api.redis.protocol import node_requests, replies
from dynakv.api.redis.protocol.batching import KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import ClientState, Command, CommandKind
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import OK, SYNTAX_ERROR, CommandError
from dynakv.core.hlc import make_timestamp, wall_ms_of
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Delete, IfStamp
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ExecuteRequest, ListRequest, ListResponse, PutRequest


def flush(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `FLUSHDB [ASYNC | SYNC]`, and FLUSHALL for all keyspaces with a database number."""
    if len(request) > 2 or (len(request) == 2 and request[1].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError(SYNTAX_ERROR)
    keyspace_batches = [batches]
    if request[0].upper() == b"FLUSHALL":
        keyspace_batches = [
            _batches_at_level(conn, name, batches.level) for name in conn.server.databases.values()
        ]
    if conn.login is not None:
        conn.login.audit_change(request[0].decode().upper(), [b.keyspace for b in keyspace_batches])
    _Flush(conn, slot, keyspace_batches).flush_next_keyspace()


def _batches_at_level(
    conn: ClientState, keyspace: str, level: ConsistencyLevel | None
) -> KeyspaceBatches:
    """Return the shared command batches of a keyspace at the consistency level `level`.

    The level is ignored for a Raft keyspace.
    """
    return conn.server.batches_for(
        conn.caller, keyspace, None if conn.server.keyspaces.get(keyspace).raft else level
    )


class _Flush:
    """A FLUSHDB or FLUSHALL in progress, which empties one keyspace after the other."""

    def __init__(
        self, conn: ClientState, slot: ReplySlot, keyspace_batches: list[KeyspaceBatches]
    ) -> None:
        self._conn = conn
        self._slot = slot
        self._remaining = keyspace_batches
        self._tries = 1  # attempts to submit the next page request to an overloaded node
        self._deleted = 0
        # Keys with timestamps ahead of every clock. It is unknown when they were really written.
        self._future_keys = 0
        self._writer = conn.server.random.getrandbits(64)  # for the tombstones' stamps
        # The largest possible difference between two clocks that are both in sync with the cluster.
        self._clock_spread_ms = 2 * conn.server.clock_offset_ms_max
        # Every write that has already been acknowledged has a lower timestamp than this, whichever
        # node's clock assigned it.
        self._cutoff = make_timestamp(conn.server.wall_ms() + self._clock_spread_ms)

    def flush_next_keyspace(self) -> None:
        """Start deleting the keys of the next keyspace, or send the reply if none is left."""
        if self._remaining:
            self._list_page(self._remaining.pop(0), None)
        elif self._future_keys:
            kept = f"keys with timestamps in the future were kept ({self._future_keys})"
            reason = f"{kept}, which can happen after a clock was set back; try again later"
            self._fail(Failure(ErrorKind.UNAVAILABLE, reason))
        else:
            self._conn.set_reply(self._slot, OK)

    def _list_page(self, batches: KeyspaceBatches, after: bytes | None) -> None:
        # Every future write gets at least this timestamp, whichever node's clock assigns it.
        timestamp = make_timestamp(self._conn.server.wall_ms() - self._clock_spread_ms)

        def on_page(page: ListResponse | Failure) -> None:
            if isinstance(page, Failure):
                self._fail(page)
                return
            future = make_timestamp(self._conn.server.wall_ms() + self._clock_spread_ms)
            self._future_keys += sum(record.value_time >= future for record in page.records)
            if old := [record for record in page.records if record.value_time < self._cutoff]:
                self._delete(batches, old, timestamp, page.next)
            else:
                self._continue_after(batches, page.next)

        message = ListRequest(batches.keyspace, after=after, keys_only=True)
        node_requests.list_page(self._conn, message, on_page, self._tries)
        self._tries = node_requests.SUBMIT_TRIES

    def _delete(
        self, batches: KeyspaceBatches, old: list[Record], timestamp: int, after: bytes | None
    ) -> None:
        def on_deleted(result: list[object] | Failure) -> None:
            if isinstance(result, Failure):
                self._fail(result)
            else:
                self._deleted += len(old)
                self._continue_after(batches, after)

        raft = self._conn.server.keyspaces.get(batches.keyspace).raft
        message = (
            _conditional_deletes(batches, old)
            if raft
            else _timestamped_deletes(batches, old, timestamp, self._writer)
        )
        defaults: list[object] = [None] * len(old)
        send = partial(
            node_requests.send_write,
            self._conn,
            message,
            defaults,
            on_deleted,
            node_requests.SUBMIT_TRIES,
        )
        ahead_ms = 0
        if isinstance(message, PutRequest) and message.times:
            ahead_ms = wall_ms_of(max(message.times)) - self._conn.server.wall_ms()
        if ahead_ms > 0:  # wait, because nodes with slower clocks would reject these timestamps
            node_requests.call_later(self._conn, min(ahead_ms, self._clock_spread_ms) / 1000, send)
        else:
            send()

    def _continue_after(self, batches: KeyspaceBatches, after: bytes | None) -> None:
        if after is None:
            self.flush_next_keyspace()
        else:
            self._list_page(batches, after)

    def _fail(self, failure: Failure) -> None:
        reason = f"stopped after {self._deleted} deleted keys: {failure.reason}"
        failure = Failure(failure.kind, reason)
        self._conn.set_reply(
            self._slot,
            replies.failure(node_requests.as_partial_write(failure) if self._deleted else failure),
        )


def _conditional_deletes(batches: KeyspaceBatches, records: list[Record]) -> ExecuteRequest:
    """Build a Raft request that deletes each key only if it still has the listed value."""
    conditions = [IfStamp(record.value_time, record.value_writer) for record in records]
    pairs = zip(records, conditions, strict=True)
    return ExecuteRequest(
        batches.keyspace, [(Delete(record.key, condition),) for record, condition in pairs]
    )


def _timestamped_deletes(
    batches: KeyspaceBatches, records: list[Record], timestamp: int, writer: int
) -> PutRequest:
    """Build a leaderless request that deletes the listed records without hiding later writes.

    Each tombstone gets `timestamp`, or a timestamp just above that of its record if the record is
    newer.
    """
    return PutRequest(
        batches.keyspace,
        [record.key for record in records],
        [None] * len(records),
        times=[max(timestamp, record.value_time + 1, record.expiry_time + 1) for record in records],
        writers=[writer] * len(records),
        level=batches.level,
    )


def _flush_command(name: str, summary: str) -> Command:
    return Command(name, -1, "generic", summary, CommandKind.BARRIER, start=flush, writes=True)


COMMANDS: Final = (
    _flush_command("FLUSHDB", "Deletes all keys that existed when it started; not atomic."),
    _flush_command("FLUSHALL", "Runs FLUSHDB in every keyspace that has a database number."),
)
