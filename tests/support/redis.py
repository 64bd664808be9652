"""A door without sockets, a node and a clock: everything happens when the test says so."""

from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any

import hiredis

from dynakv.api.redis.protocol.connection import Connection
from dynakv.api.redis.server import RedisServer
from dynakv.core.gossip.reachability import MemberView
from dynakv.core.record import Record, make_record, merge
from dynakv.core.topology.layout import (
    Keyspace,
    KeyspaceSettings,
    Layout,
    Member,
    Mode,
    NodeId,
    first_layout,
)
from dynakv.errors import Failure
from dynakv.node.messages import (
    KEEP_EXPIRY,
    PROTOCOL_VERSION,
    ClientMessage,
    ClientReply,
    CountKeys,
    Expire,
    Expired,
    Found,
    Get,
    Header,
    KeysCounted,
    List,
    Listed,
    Put,
    Refused,
    Stored,
)
from dynakv.node.state.placement import Placement
from tests.support.raft_groups import RaftGroups

WALL_MS = 1_700_000_000_000
WRITER = 7


class FakeNode:
    """An inbox with a dict behind it. Messages wait until the test has them answered.

    Keyspace 0 is leaderless, keyspace 1 of this mode.
    """

    def __init__(self, mode: Mode = Mode.LEADERLESS) -> None:
        self.records: dict[tuple[str, bytes], Record] = {}
        self.waiting: deque[tuple[ClientMessage, Callable[[ClientReply], None]]] = deque()
        self.asked: list[Any] = []
        self.full = False
        self.page_keys = 256
        self.count_groups = 256
        self.unlike: set[int] = set()  # groups whose replicas differ
        self.failing: Callable[[Any, int], Failure | None] = lambda message, entry: None
        self.time = WALL_MS << 16
        members = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in (1, 2, 3)]
        cache = KeyspaceSettings("cache", mode=mode, groups=4, redis_number=1)
        keyspaces = [cache, KeyspaceSettings("default", groups=4)]
        self.the_layout = first_layout(members, keyspaces)
        self.groups = RaftGroups(self.the_layout)

    # --- what doors call ---------------------------------------------------------------------

    def client(self, message: ClientMessage, answer: Callable[[ClientReply], None]) -> bool:
        if self.full:
            return False
        self.asked.append(message)
        self.waiting.append((message, answer))
        return True

    def layout(self) -> Layout:
        return self.the_layout

    def header(self) -> Header:
        return Header(PROTOCOL_VERSION, "n1", self.the_layout.cluster_id, 77, 5, 1, self.time)

    def member_views(self) -> dict[str, MemberView]:
        return {"n1": MemberView(True, "", 0), "n2": MemberView(False, "", None)}

    # --- what tests call ---------------------------------------------------------------------

    def told(self, part: object) -> object:
        """Return what becomes of an answer of a Raft keyspace on its way."""
        return part

    def answer(self, place: int = 0) -> None:
        """Answer the message that waits at this place."""
        self.waiting.rotate(-place)
        message, answer = self.waiting.popleft()
        self.waiting.rotate(place)
        if self.groups.is_raft(message.keyspace):
            for part in self.groups.answer(message):
                answer(self.told(part))
            return
        if isinstance(message, List):
            failure = self.failing(message, 0)
            answer(self._list(message) if failure is None else Refused([0], failure))
            return
        if isinstance(message, CountKeys):
            failure = self.failing(message, 0)
            answer(self._count(message) if failure is None else Refused([0], failure))
            return
        good = []
        for entry in range(len(message.keys)):
            failure = self.failing(message, entry)
            if failure is None:
                good.append(entry)
            else:
                answer(Refused([entry], failure))
        if good:
            answer(self._do(message, good))

    def _do(self, message: Put | Get | Expire, entries: list[int]) -> ClientReply:
        if isinstance(message, Get):
            return Found(entries, [self._find(message.keyspace, message.keys[i]) for i in entries])
        if isinstance(message, Expire):
            return Expired(entries, [self._expire(message, i) for i in entries])
        previous = [self._put(message, i) for i in entries]
        times = [self.time] * len(entries)
        writers = [WRITER] * len(entries)
        return Stored(entries, times, writers, previous if message.previous else None)

    def _find(self, keyspace: str, key: bytes) -> Record | None:
        return self.records.get((keyspace, key))

    def _put(self, put: Put, i: int) -> Record | None:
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

    def _expire(self, expire: Expire, i: int) -> bool:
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

    def _count(self, message: CountKeys) -> KeysCounted:
        """Count `count_groups` groups; of those in `unlike` it does not know."""
        placement = Placement(self._keyspace(message.keyspace), NodeId("n1"))
        end = min(message.first + self.count_groups, len(placement.replicas))
        live = [where for where, record in self.records.items() if record.value is not None]
        keys = [key for keyspace, key in live if keyspace == message.keyspace]
        asked = range(message.first, end)
        unlike = [group for group in asked if group in self.unlike]
        known = [g for g in placement.groups_of(keys) if g in asked and g not in unlike]
        following = end if end < len(placement.replicas) else None
        return KeysCounted([0], len(known), unlike, following)

    def _keyspace(self, name: str) -> Keyspace:
        return next(k for k in self.the_layout.keyspaces if k.settings.name == name)

    def _list(self, message: List) -> Listed:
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
        return Listed([0], live, page[-1].key if more else None)


class FakeTransport:
    """Keeps what is written; a test may stop taking it."""

    def __init__(self) -> None:
        self.written = b""
        self.writes = 0
        self.reading = True
        self.closed = False
        self.ended = False  # for the client, who may still send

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
    """One connection, from the client's side."""

    def __init__(self, world: "World", connection: Connection) -> None:
        self._world = world
        self.connection = connection
        self.transport = FakeTransport()
        self._reader = hiredis.Reader(protocolError=AssertionError, replyError=Exception)
        connection.connection_made(self.transport)  # type: ignore[arg-type]

    def send(self, data: bytes) -> None:
        """Let bytes arrive, without anything else happening."""
        self.connection.data_received(data)

    def send_all(self, *commands: str | bytes | list[bytes]) -> None:
        """Let commands arrive in one chunk."""
        self.send(b"".join(map(encoded, commands)))

    def taken(self) -> bytes:
        """Return the bytes that came since the last look."""
        self._world.turns()
        data, self.transport.written = self.transport.written, b""
        return data

    def replies(self) -> list[Any]:
        """Return the replies that came since the last look; errors as exceptions."""
        self._reader.feed(self.taken())
        found = []
        while (reply := self._reader.gets()) is not False:
            found.append(reply)
        return found

    def say(self, command: str | bytes | list[bytes]) -> Any:
        """Send a command, let everything happen, return its only reply."""
        self.send_all(command)
        self._world.run()
        found = self.replies()
        assert len(found) == 1, found
        return found[0]

    def error(self, command: str | bytes | list[bytes]) -> str:
        """Return the text of the error that the command is answered with."""
        reply = self.say(command)
        assert isinstance(reply, Exception), reply
        return str(reply)


class World:
    """A door on a fake node."""

    def __init__(self, node: FakeNode | None = None, **settings: Any) -> None:
        self.node = node or FakeNode()
        self.now_ms = WALL_MS
        self._soon: deque[Callable[[], None]] = deque()
        self.later: list[tuple[float, Callable[[], None]]] = []  # what is to be done in how long
        self.door = RedisServer(
            self.node,  # type: ignore[arg-type]
            wall_ms=lambda: self.now_ms,
            random=Random(1),
            call_soon=self._soon.append,
            call_later=lambda seconds, do: self.later.append((seconds, do)),
            **settings,
        )

    def client(self) -> Client:
        """Let a client connect."""
        return Client(self, self.door.create_connection())

    def turns(self) -> None:
        """Run what is due, without the node answering anything."""
        while self._soon:
            self._soon.popleft()()

    def wait(self) -> None:
        """Let the time come for what was to be done later."""
        later, self.later = self.later, []
        for _, do in later:
            do()
        self.turns()

    def run(self) -> None:
        """Run until nothing is left to do; the node answers at once."""
        self.turns()
        while self.node.waiting:
            self.node.answer()
            self.turns()

    def asked(self) -> list[Any]:
        """Return the messages that reached the node since the last look."""
        self.turns()
        asked, self.node.asked = self.node.asked, []
        return asked


def encoded(command: str | bytes | list[bytes]) -> bytes:
    """Return the request for words, split at spaces where it is a text."""
    if isinstance(command, bytes):
        return command
    words = command.encode().split(b" ") if isinstance(command, str) else command
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words)


def fill(client: Client, count: int, prefix: str = "k") -> list[bytes]:
    """Write so many keys, and return them in order."""
    keys = [f"{prefix}{i:04}".encode() for i in range(count)]
    for start in range(0, count, 500):
        pairs = [word for key in keys[start : start + 500] for word in (key, b"v")]
        assert client.say([b"MSET", *pairs]) == b"OK"
    return keys
