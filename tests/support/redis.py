"""A Redis server with a fake node, sockets and clock, which tests drive step by step."""

from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any

import hiredis

from dynakv.api.redis.protocol.connection import Connection
from dynakv.api.redis.server import RedisServer
from dynakv.core.caller import Caller
from dynakv.core.gossip.reachability import MemberView
from dynakv.core.record import Record, make_record, merge
from dynakv.core.store.operations import count_expiring
from dynakv.core.topology.layout import (
    Keyspace,
    KeyspaceSettings,
    Layout,
    Member,
    Mode,
    NodeId,
    first_layout,
)
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import AccessControl
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ClientRequest,
    ClientResponse,
    CountRequest,
    CountResponse,
    DataRequest,
    ErrorResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    ListRequest,
    ListResponse,
    PutRequest,
    PutResponse,
)
from dynakv.node.messages.peer import Header
from dynakv.node.state.placement import Placement
from dynakv.transport.listener import ListenerResources
from tests.support.raft_groups import RaftGroups

WALL_MS = 1_700_000_000_000
WRITER = 7


class FakeNode:
    """A node that stores records in a dict. Requests wait until the test calls `respond`.

    Database 0 (`default`) is leaderless, and database 1 (`cache`) has the given mode.
    """

    def __init__(self, mode: Mode = Mode.LEADERLESS) -> None:
        self.records: dict[tuple[str, bytes], Record] = {}
        self.waiting: deque[tuple[ClientRequest, Callable[[ClientResponse], None]]] = deque()
        self.access: AccessControl | None = None
        self.rejections: list[tuple[Caller, ErrorKind]] = []
        self.requests: list[Any] = []
        self.full = False
        self.page_keys = 256
        self.count_groups = 256
        # shard groups whose replicas report different counts
        self.differing_groups: set[int] = set()
        self.failing: Callable[[Any, int], Failure | None] = lambda message, entry: None
        self.time = WALL_MS << 16
        members = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in (1, 2, 3)]
        cache = KeyspaceSettings("cache", mode=mode, groups=4, redis_db=1)
        keyspaces = [cache, KeyspaceSettings("default", groups=4)]
        self.current_layout = first_layout(members, keyspaces)
        self.groups = RaftGroups(self.current_layout)

    # --- methods that the server calls -------------------------------------------------------

    def count_rejection(self, caller: Caller, error: ErrorKind) -> None:
        self.rejections.append((caller, error))

    def submit(
        self, message: ClientRequest, answer: Callable[[ClientResponse], None], caller: Caller
    ) -> bool:
        if self.full:
            return False
        self.requests.append(message)
        self.waiting.append((message, answer))
        return True

    def layout(self) -> Layout:
        return self.current_layout

    def header(self) -> Header:
        return Header(PROTOCOL_VERSION, "n1", self.current_layout.cluster_id, 77, 5, 1, self.time)

    def is_clock_in_sync(self) -> bool:
        return True

    def may_have_old_layout(self) -> bool:
        return False

    def member_views(self) -> dict[str, MemberView]:
        return {"n1": MemberView(True, "", 0), "n2": MemberView(False, "", None)}

    # --- methods that tests call -------------------------------------------------------------

    def alter_response(self, response: ClientResponse) -> ClientResponse:
        """Return a response of a Raft keyspace unchanged. Subclasses override this to alter it."""
        return response

    def respond(self, index: int = 0) -> None:
        """Respond to the waiting request at position `index`."""
        self.waiting.rotate(-index)
        message, answer = self.waiting.popleft()
        self.waiting.rotate(index)
        assert isinstance(message, DataRequest)
        if self.groups.is_raft(message.keyspace):
            for response in self.groups.answer(message):
                answer(self.alter_response(response))
            return
        if isinstance(message, ListRequest):
            failure = self.failing(message, 0)
            answer(self._list(message) if failure is None else ErrorResponse([0], failure))
            return
        if isinstance(message, CountRequest):
            failure = self.failing(message, 0)
            answer(self._count(message) if failure is None else ErrorResponse([0], failure))
            return
        assert isinstance(message, PutRequest | GetRequest | ExpireRequest)
        good = []
        for entry in range(len(message.keys)):
            failure = self.failing(message, entry)
            if failure is None:
                good.append(entry)
            else:
                answer(ErrorResponse([entry], failure))
        if good:
            answer(self._execute(message, good))

    def _execute(
        self, message: PutRequest | GetRequest | ExpireRequest, entries: list[int]
    ) -> ClientResponse:
        if isinstance(message, GetRequest):
            return GetResponse(
                entries, [self._find(message.keyspace, message.keys[i]) for i in entries]
            )
        if isinstance(message, ExpireRequest):
            return ExpireResponse(entries, [self._expire(message, i) for i in entries])
        previous = [self._put(message, i) for i in entries]
        times = [self.time] * len(entries)
        writers = [WRITER] * len(entries)
        return PutResponse(entries, times, writers, previous if message.previous else None)

    def _find(self, keyspace: str, key: bytes) -> Record | None:
        return self.records.get((keyspace, key))

    def _put(self, put: PutRequest, i: int) -> Record | None:
        key, value = put.keys[i], put.values[i]
        before = self._find(put.keyspace, key)
        self.time += 1
        expiry_ms = put.expiries_ms[i] if put.expiries_ms else 0
        if expiry_ms == KEEP_EXPIRY:
            expiry_ms = before.expiry_ms if before else 0
        if not expiry_ms and put.ttls_ms and put.ttls_ms[i]:
            expiry_ms = WALL_MS + put.ttls_ms[i]
        if 0 < expiry_ms <= WALL_MS:
            value, expiry_ms = None, 0
        time = put.times[i] if put.times else self.time
        record = make_record(key, value, expiry_ms, time, WRITER)
        self.records[put.keyspace, key] = merge(before, record) if before else record
        return before if before is not None and before.value is not None else None

    def _expire(self, expire: ExpireRequest, i: int) -> bool:
        before = self._find(expire.keyspace, expire.keys[i])
        if before is None or before.value is None:
            return False
        expiry_ms = expire.expiries_ms[i] if expire.expiries_ms else 0
        if not expiry_ms and expire.ttls_ms:
            expiry_ms = WALL_MS + expire.ttls_ms[i]
        value = None if 0 < expiry_ms <= WALL_MS else before.value
        self.records[expire.keyspace, before.key] = make_record(
            before.key, value, expiry_ms, before.value_time, WRITER
        )
        return True

    def _count(self, message: CountRequest) -> CountResponse:
        """Count the keys of the next `count_groups` shard groups, except differing ones."""
        placement = Placement(self._keyspace(message.keyspace), NodeId("n1"))
        end = min(message.first_group + self.count_groups, len(placement.replicas))
        live = [row_id for row_id, record in self.records.items() if record.value is not None]
        keys = [key for keyspace, key in live if keyspace == message.keyspace]
        groups = range(message.first_group, end)
        differing = [group for group in groups if group in self.differing_groups]
        known = [g for g in placement.groups_of(keys) if g in groups and g not in differing]
        following = end if end < len(placement.replicas) else None
        rows = [self.records[message.keyspace, key] for key in keys]
        pairs = zip(placement.groups_of(keys), rows, strict=True)
        expiring = count_expiring(row for group, row in pairs if group in known)
        return CountResponse([0], len(known), differing, following, expiring)

    def _keyspace(self, name: str) -> Keyspace:
        return next(k for k in self.current_layout.keyspaces if k.settings.name == name)

    def _list(self, message: ListRequest) -> ListResponse:
        placement = Placement(self._keyspace(message.keyspace), NodeId("n1"))
        rows = sorted(
            (key, record)
            for (keyspace, key), record in self.records.items()
            if keyspace == message.keyspace
            and key >= message.start
            and (message.end is None or key < message.end)
            and (message.after is None or key > message.after)
            and (message.groups is None or placement.groups_of([key])[0] in message.groups)
        )
        rows_max = min(message.limit or self.page_keys, self.page_keys)
        page = [record for _, record in rows[:rows_max]]
        more = len(rows) > rows_max
        live = [record for record in page if record.value is not None]
        return ListResponse([0], live, page[-1].key if more else None)


class FakeTransport:
    """A transport that records the written bytes and whether reading is paused."""

    def __init__(self) -> None:
        self.written = b""
        self.writes = 0
        self.reading = True
        self.closed = False
        self.ended = False  # `write_eof` was called, but the client may still send

    def write(self, data: bytes) -> None:
        assert not self.closed
        assert not self.ended
        self.written += data
        self.writes += bool(data)

    def close(self) -> None:
        self.closed = True

    abort = close

    def write_eof(self) -> None:
        self.ended = True

    def pause_reading(self) -> None:
        assert self.reading
        self.reading = False

    def resume_reading(self) -> None:
        assert not self.reading
        self.reading = True

    def get_extra_info(self, name: str) -> tuple[str, int] | None:
        return ("127.0.0.1", 5) if name == "peername" else None

    def set_write_buffer_limits(self, high: int) -> None:
        pass


class Client:
    """The client's side of one connection."""

    def __init__(self, harness: "Harness", connection: Connection) -> None:
        self._harness = harness
        self.connection = connection
        self.transport = FakeTransport()
        self._reader = hiredis.Reader(protocolError=AssertionError, replyError=Exception)
        connection.connection_made(self.transport)  # type: ignore[arg-type]

    def send(self, data: bytes) -> None:
        """Deliver bytes to the connection, without running any scheduled callbacks."""
        self.connection.data_received(data)

    def send_all(self, *commands: str | bytes | list[bytes]) -> None:
        """Deliver several commands in one chunk."""
        self.send(b"".join(map(encoded, commands)))

    def take_bytes(self) -> bytes:
        """Run the scheduled callbacks, and return the bytes received since the last call."""
        self._harness.run_callbacks()
        data, self.transport.written = self.transport.written, b""
        return data

    def replies(self) -> list[Any]:
        """Return the replies received since the last call, with errors as exceptions."""
        self._reader.feed(self.take_bytes())
        found = []
        while (reply := self._reader.gets()) is not False:
            found.append(reply)
        return found

    def call(self, command: str | bytes | list[bytes]) -> Any:
        """Send a command, let the node respond to everything, and return the single reply."""
        self.send_all(command)
        self._harness.run()
        found = self.replies()
        assert len(found) == 1, found
        return found[0]

    def error(self, command: str | bytes | list[bytes]) -> str:
        """Send a command that must fail, and return the text of its error."""
        reply = self.call(command)
        assert isinstance(reply, Exception), reply
        return str(reply)


class Harness:
    """A `RedisServer` connected to a fake node, with an event loop that the test runs by hand."""

    def __init__(self, node: FakeNode | None = None, **settings: Any) -> None:
        self.node = node or FakeNode()
        self.now_ms = WALL_MS
        self._soon: deque[Callable[[], None]] = deque()
        self.timers: list[tuple[float, Callable[[], None]]] = []  # (delay in seconds, callback)
        self.pool = ListenerResources().clients
        self.server = RedisServer(
            self.node,  # type: ignore[arg-type]
            self.pool,
            wall_ms=lambda: self.now_ms,
            random=Random(1),
            call_soon=self._soon.append,
            call_later=lambda seconds, callback: self.timers.append((seconds, callback)),
            **settings,
        )

    def client(self) -> Client:
        """Connect a new client."""
        slot = self.pool.take_slot()
        assert slot is not None
        client = Client(self, self.server.create_connection(slot))
        slot.transport = client.transport  # type: ignore[assignment]
        return client

    def run_callbacks(self) -> None:
        """Run the scheduled callbacks, without letting the node respond."""
        while self._soon:
            self._soon.popleft()()

    def fire_timers(self) -> None:
        """Fire all pending timers, then run the scheduled callbacks."""
        timers, self.timers = self.timers, []
        for _, callback in timers:
            callback()
        self.run_callbacks()

    def run(self) -> None:
        """Run callbacks and let the node respond until no work is left."""
        self.run_callbacks()
        while self.node.waiting:
            self.node.respond()
            self.run_callbacks()

    def take_requests(self) -> list[Any]:
        """Return the requests that have reached the node since the last call."""
        self.run_callbacks()
        requests, self.node.requests = self.node.requests, []
        return requests


def encoded(command: str | bytes | list[bytes]) -> bytes:
    """Encode a command as a RESP request. A str is split at spaces, and bytes stay as is."""
    if isinstance(command, bytes):
        return command
    words = command.encode().split(b" ") if isinstance(command, str) else command
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words)


def write_keys(client: Client, count: int, prefix: str = "k") -> list[bytes]:
    """Write `count` keys, and return them in sorted order."""
    keys = [f"{prefix}{i:04}".encode() for i in range(count)]
    for start in range(0, count, 500):
        pairs = [word for key in keys[start : start + 500] for word in (key, b"v")]
        assert client.call([b"MSET", *pairs]) == b"OK"
    return keys
