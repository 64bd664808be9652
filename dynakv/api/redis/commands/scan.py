"""SCAN cursors: 63 bits that stand for a key.

A list goes on behind a key, and any key does not fit the number that clients take for a cursor. So
a cursor is the hash of keyspace and key, and the node remembers which key it stood for, newest
first, up to a bound. The same position has the same cursor on every node and in every life of a
node: one that this node does not remember (it was given by another node, or too long ago) is found
again by looking for the key with that hash. So a scan survives restarts, changes of the ring and a
load balancer, as long as the key it stands at exists; and using a cursor does not spend it. How far
such a search came is remembered as well: a client that gives up and asks again gets further.

A step that finds nothing but deleted keys for too long ends at one of them, which nobody can look
for. Its cursor is that of the last key before it that exists, but for the low bits, which are the
deleted key's own: this node remembers how far it came, and any other goes on behind the key that
exists.

Rejected: the first 64 bits of the key (keys often begin alike), a number into a table (worthless
anywhere else), an order by token (storage keeps keys in their own order).

FLUSHDB and FLUSHALL: delete whatever a list shows, page by page, and nothing that is newer.

A large keyspace takes longer than many a client waits. He gives up, others load new data, and the
flush is still under way. So what was written after it began stays, and a key is deleted as it was
listed: in a leaderless keyspace under a stamp that a later write is above, in a Raft keyspace on
the condition that its value is still the same.

When to stop working on an answer that takes long.

A client that gives up closes its connection, and then looks like one that has only said all it had
to say, as in `printf ... | nc`. So that is no reason to stop at once, but one to stop soon: clients
that gave up ask again, and each question would be worked on to its end.

Commands that look at all keys: KEYS, SCAN, DBSIZE, RANDOMKEY.

They list the keyspace page by page, over all nodes, at a read quorum of every shard group. Nothing
is counted in advance. DBSIZE has replicas count on their disks (`node/coordinator/count.py`) and
lists only the shard groups of which they do not count the same.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import Struct, structs
from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.api.redis.commands.glob import after_prefix, matcher, prefix_of
from dynakv.api.redis.protocol import node_requests, replies
from dynakv.api.redis.protocol.arguments import check_pattern
from dynakv.api.redis.protocol.batching import Scope, Slot
from dynakv.api.redis.protocol.command import Command, Kind, Start
from dynakv.api.redis.protocol.connection import Connection
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import OK, SYNTAX_ERROR, CommandError, number
from dynakv.core.hlc import make_timestamp, wall_ms_of
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Delete, IfStamp
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind as Failed
from dynakv.errors import Failure
from dynakv.node.messages import CountKeys, KeysCounted, List, Listed, Put
from dynakv.node.messages.raft import Execute

END: Final = 0  # begins a scan, and ends it
CURSOR_MAX: Final = (1 << 64) - 1  # of what Redis takes
_BITS: Final = (1 << 63) - 1  # some clients parse a signed number
_LOW: Final = (1 << 16) - 1  # of a cursor: they tell deleted keys behind one that exists apart


def cursor_of(keyspace: str, key: bytes) -> int:
    """Return the cursor that goes on behind a key; never END."""
    return xxh3_64_intdigest(keyspace.encode() + b"\0" + key) & _BITS or 1


def stands_behind(cursor: int, keyspace: str, key: bytes) -> bool:
    """Say whether a cursor goes on behind a key, or behind deleted ones that follow it."""
    return cursor | _LOW == cursor_of(keyspace, key) | _LOW


class Cursors:
    """What one node remembers of cursors: a key for each of the newest."""

    def __init__(self, remembered_max: int = limits.RESP_CURSORS_MAX) -> None:
        """Begin with none."""
        self._keys: OrderedDict[int, bytes] = OrderedDict()
        self._max = remembered_max

    def give(self, keyspace: str, key: bytes, last: int | None = None) -> int:
        """Return the cursor for a position, and remember it as the newest.

        `last`: the key is deleted, and this the cursor of the last one before it that exists.
        """
        cursor = cursor_of(keyspace, key)
        if last is not None:
            cursor = (last & ~_LOW | cursor & _LOW) or 1
        self.remember(cursor, key)
        return cursor

    def remember(self, cursor: int, key: bytes) -> None:
        """Keep the key of a cursor as the newest."""
        self._keys[cursor] = key
        self._keys.move_to_end(cursor)
        if len(self._keys) > self._max:
            self._keys.popitem(last=False)

    def find(self, cursor: int) -> bytes | None:
        """Return the key of a cursor, if it is remembered."""
        return self._keys.get(cursor)


def flush(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """FLUSHDB [ASYNC | SYNC]; FLUSHALL: the same for every keyspace with a number"""
    if len(request) > 2 or (len(request) == 2 and request[1].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError(SYNTAX_ERROR)
    scopes = [scope]
    if request[0].upper() == b"FLUSHALL":
        scopes = [_scope_at(conn, name, scope.level) for name in conn.door.databases.values()]
    _Flush(conn, slot, scopes).next()


def _scope_at(conn: Connection, keyspace: str, level: ConsistencyLevel | None) -> Scope:
    """Return the scope of a keyspace, at that level where it knows any."""
    return conn.door.scope(keyspace, None if conn.door.modes.of(keyspace).raft else level)


class _Flush:
    """Empties one keyspace after the other."""

    def __init__(self, conn: Connection, slot: Slot, scopes: list[Scope]) -> None:
        self._conn = conn
        self._slot = slot
        self._scopes = scopes
        self._tries = 1  # to find room for the next page
        self._deleted = 0
        self._ahead = 0  # keys stamped ahead of all clocks: nobody can tell when they were written
        self._writer = conn.door.random.getrandbits(64)  # of the stamps
        self._apart_ms = 2 * conn.door.clock_bound_ms  # of two clocks that a majority trusts
        # What was acknowledged before now is below it, whosever clock stamped it.
        self._end = make_timestamp(conn.door.wall_ms() + self._apart_ms)

    def next(self) -> None:
        """Begin with the next keyspace, or answer."""
        if self._scopes:
            self._page(self._scopes.pop(0), None)
        elif self._ahead:
            left = f"those stamped ahead of the clocks stay ({self._ahead})"
            reason = f"{left}, as after a clock was set back; try again later"
            self._fail(Failure(Failed.UNAVAILABLE, reason))
        else:
            self._conn.fill(self._slot, OK)

    def _page(self, scope: Scope, after: bytes | None) -> None:
        # No later write is stamped below it, whosever clock stamps it.
        time = make_timestamp(self._conn.door.wall_ms() - self._apart_ms)

        def listed(page: Listed | Failure) -> None:
            if isinstance(page, Failure):
                self._fail(page)
                return
            end = make_timestamp(self._conn.door.wall_ms() + self._apart_ms)
            self._ahead += sum(record.value_time >= end for record in page.records)
            if old := [record for record in page.records if record.value_time < self._end]:
                self._delete(scope, old, time, page.next)
            else:
                self._behind(scope, page.next)

        message = List(scope.keyspace, after=after, limit=limits.PAGE_ROWS_MAX, keys_only=True)
        node_requests.page(self._conn.turn, message, listed, self._tries)
        self._tries = node_requests.TRIES

    def _delete(self, scope: Scope, old: list[Record], time: int, after: bytes | None) -> None:
        def deleted(result: list[object] | Failure) -> None:
            if isinstance(result, Failure):
                self._fail(result)
            else:
                self._deleted += len(old)
                self._behind(scope, after)

        raft = self._conn.door.modes.of(scope.keyspace).raft
        message = _if_same(scope, old) if raft else _stamped(scope, old, time, self._writer)
        nothing: list[object] = [None] * len(old)
        send = partial(
            node_requests.change, self._conn.turn, message, nothing, deleted, node_requests.TRIES
        )
        ahead_ms = 0
        if isinstance(message, Put) and message.times:
            ahead_ms = wall_ms_of(max(message.times)) - self._conn.door.wall_ms()
        if ahead_ms > 0:  # nodes whose clocks are slower refuse such stamps
            self._conn.turn.later(min(ahead_ms, self._apart_ms) / 1000, send)
        else:
            send()

    def _behind(self, scope: Scope, after: bytes | None) -> None:
        if after is None:
            self.next()
        else:
            self._page(scope, after)

    def _fail(self, failure: Failure) -> None:
        reason = f"stopped after {self._deleted} deleted keys: {failure.reason}"
        failure = Failure(failure.kind, reason)
        self._conn.fill(
            self._slot, replies.failure(node_requests.partly(failure) if self._deleted else failure)
        )


def _if_same(scope: Scope, records: list[Record]) -> Execute:
    """Return what deletes these values, and no others that took their place."""
    conditions = [IfStamp(record.value_time, record.value_writer) for record in records]
    pairs = zip(records, conditions, strict=True)
    return Execute(scope.keyspace, [(Delete(record.key, same),) for record, same in pairs])


def _stamped(scope: Scope, records: list[Record], time: int, writer: int) -> Put:
    """Return what deletes these records as of `time`, newer ones right behind their own stamps."""
    return Put(
        scope.keyspace,
        [record.key for record in records],
        [None] * len(records),
        times=[max(time, record.value_time + 1, record.expiry_time + 1) for record in records],
        writers=[writer] * len(records),
        level=scope.level,
    )


def _flushing(name: str, summary: str) -> Command:
    return Command(name, -1, "generic", summary, Kind.BARRIER, start=flush, writes=True)


FLUSH_COMMANDS: Final = (
    _flushing("FLUSHDB", "deletes every key that was there when it began; not atomic"),
    _flushing("FLUSHALL", "FLUSHDB of every keyspace with a number"),
)


_OVER: Final = Failure(
    Failed.TIMEOUT, "this takes longer: keep the connection open until the reply has come"
)


class Patience:
    """That of one client with one command."""

    __slots__ = ("_conn", "_end_ms")

    def __init__(self, conn: Connection) -> None:
        """Begin to wait."""
        self._conn = conn
        self._end_ms = 0  # 0: nothing was heard of an end

    def over(self) -> Failure | None:
        """Return why to stop, or None; to be asked before every further step."""
        conn = self._conn
        if not conn.ending:
            return None
        now_ms = conn.door.wall_ms()
        self._end_ms = self._end_ms or now_ms + limits.ATTEMPT_MS
        return _OVER if conn.closed or now_ms >= self._end_ms else None


_COUNT: Final = 10  # of SCAN without COUNT, as in Redis
_SCAN_PAGES_MAX: Final = 16  # of one SCAN: it answers soon even among deleted keys
_START: Final = b""  # before all keys: none is empty


class Range(Struct, frozen=True):
    """Keys from `start` on and below `end`, or behind `after`."""

    start: bytes = b""
    end: bytes | None = None
    after: bytes | None = None
    groups: list[int] | None = None  # only keys of these shard groups


class Walk:
    """Lists keys page by page, one page under way.

    `look` gets each page and says whether to go on; `done` gets None at the end or when `look` had
    enough, or the Failure that ended the walk.
    """

    def __init__(
        self,
        conn: Connection,
        keyspace: str,
        look: Callable[[Listed], bool],
        done: Callable[[Failure | None], None],
        limit: int = limits.PAGE_ROWS_MAX,
    ) -> None:
        """Prepare; pages have at most `limit` keys."""
        self._turn = conn.turn
        self._patience = Patience(conn)
        self._keyspace = keyspace
        self._look = look
        self._done = done
        self.limit = limit
        self._range = Range()

    def over(self, keys: Range, tries: int = 1) -> None:
        """Begin, or go on, with these keys; who goes on tries to find room more than once."""
        self._range = keys
        message = List(
            self._keyspace,
            keys.start,
            keys.end,
            keys.after,
            limit=self.limit,
            keys_only=True,
            groups=keys.groups,
        )
        node_requests.page(self._turn, message, self._take, tries)

    def _take(self, listed: Listed | Failure) -> None:
        if isinstance(listed, Failure):
            self._done(listed)
        elif not self._look(listed) or listed.next is None:
            self._done(None)
        elif (over := self._patience.over()) is not None:
            self._done(over)
        else:
            self.over(structs.replace(self._range, after=listed.next), node_requests.TRIES)


def matching(pattern: bytes) -> Range:
    """Return the range that holds all keys a pattern can match."""
    prefix = prefix_of(pattern)
    return Range(prefix, after_prefix(prefix))


def keys(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """KEYS pattern"""
    pattern = check_pattern(request[1])
    matches = matcher(pattern)
    found: list[bytes] = []

    def look(page: Listed) -> bool:
        found.extend(record.key for record in page.records if matches(record.key))
        return len(found) <= limits.RESP_KEYS_MAX

    def done(failure: Failure | None) -> None:
        if failure is not None:
            conn.fill(slot, replies.failure(failure))
        elif len(found) > limits.RESP_KEYS_MAX:
            conn.fill(
                slot,
                replies.error(f"ERR more than {limits.RESP_KEYS_MAX} keys match: use SCAN instead"),
            )
        else:
            conn.fill(slot, replies.bulks(found))

    Walk(conn, scope.keyspace, look, done).over(matching(pattern))


def dbsize(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """DBSIZE: counted on the replicas' disks, and listed where they differ"""
    del request
    count = 0
    unlike: list[int] = []
    patience = Patience(conn)

    def counted(some: KeysCounted | Failure) -> None:
        nonlocal count
        if isinstance(some, Failure):
            done(some)
            return
        count += some.keys
        unlike.extend(some.unlike)
        if some.next is not None:
            if (over := patience.over()) is not None:
                done(over)
            else:
                node_requests.count(
                    conn.turn, CountKeys(scope.keyspace, some.next), counted, node_requests.TRIES
                )
        elif unlike:
            Walk(conn, scope.keyspace, look, done).over(Range(groups=unlike), node_requests.TRIES)
        else:
            done(None)

    def look(page: Listed) -> bool:
        nonlocal count
        count += len(page.records)
        return True

    def done(failure: Failure | None) -> None:
        conn.fill(slot, replies.integer(count) if failure is None else replies.failure(failure))

    node_requests.count(conn.turn, CountKeys(scope.keyspace), counted)


def randomkey(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """RANDOMKEY: one of the first keys, each as likely (Vitter's reservoir of one)"""
    del request
    seen = pages = 0
    chosen: Record | None = None

    def look(page: Listed) -> bool:
        nonlocal seen, pages, chosen
        pages += 1
        for record in page.records:
            seen += 1
            if conn.door.random.randrange(seen) == 0:
                chosen = record
        return pages < limits.RESP_SAMPLE_PAGES_MAX

    def done(failure: Failure | None) -> None:
        if failure is not None:
            conn.fill(slot, replies.failure(failure))
        else:
            conn.fill(slot, conn.null if chosen is None else replies.bulk(chosen.key))

    Walk(conn, scope.keyspace, look, done).over(Range())


# --- SCAN ------------------------------------------------------------------------------------


class _Options(Struct, frozen=True):
    """What a SCAN asks for."""

    cursor: int
    pattern: bytes
    count: int
    strings: bool  # False: TYPE names another type, and there are none of it


def scan(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """SCAN cursor [MATCH pattern] [COUNT n] [TYPE type]"""
    cursor = request[1]
    if not cursor.isdigit() or len(cursor) > 20 or int(cursor) > CURSOR_MAX:
        raise CommandError("ERR invalid cursor")
    options = _options(request)
    after = _START if options.cursor == END else conn.door.cursors.find(options.cursor)
    if after is not None:
        _scan_behind(conn, scope, slot, options, after)
    else:
        _search(conn, scope, slot, options)


def _options(request: Request) -> _Options:
    words = request[2:]
    pattern, count, strings = b"*", _COUNT, True
    if len(words) % 2:
        raise CommandError(SYNTAX_ERROR)
    for name, value in zip(words[::2], words[1::2], strict=True):
        match name.upper():
            case b"MATCH":
                pattern = check_pattern(value)
            case b"COUNT":
                count = number(value)
                if count < 1:
                    raise CommandError(SYNTAX_ERROR)
            case b"TYPE":
                strings = value.lower() == b"string"
            case _:
                raise CommandError(SYNTAX_ERROR)
    return _Options(int(request[1]), pattern, count, strings)


def _scan_behind(
    conn: Connection, scope: Scope, slot: Slot, options: _Options, after: bytes
) -> None:
    """Answer the keys of one step of a scan."""
    keyspace = scope.keyspace
    seen = pages = 0
    found: list[bytes] = []
    matches = matcher(options.pattern)
    position: bytes | None = None
    last = options.cursor or cursor_of(keyspace, _START)  # of the last key that exists

    def look(page: Listed) -> bool:
        nonlocal seen, pages, position, last
        records = page.records[: options.count - seen]
        seen += len(records)
        pages += 1
        found.extend(record.key for record in records if matches(record.key))
        position = page.next
        if records:
            position = records[-1].key
            last = cursor_of(keyspace, position)
        if page.next is None and len(records) == len(page.records):
            position = None
            return False
        walk.limit = limits.PAGE_ROWS_MAX  # most of the page was deleted: look further ahead
        return seen < options.count and pages < _SCAN_PAGES_MAX

    def done(failure: Failure | None) -> None:
        if failure is not None:
            conn.fill(slot, replies.failure(failure))
            return
        cursor = END if position is None else conn.door.cursors.give(keyspace, position, last)
        listed = found if options.strings else []
        conn.fill(slot, replies.array([replies.bulk(b"%d" % cursor), replies.bulks(listed)]))

    whole = matching(options.pattern)
    limit = min(options.count, limits.PAGE_ROWS_MAX)
    walk = Walk(conn, keyspace, look, done, limit)
    walk.over(Range(whole.start, whole.end, after))


def _search(conn: Connection, scope: Scope, slot: Slot, options: _Options) -> None:
    """Look for the key that a cursor stands for, then go on behind it.

    The step begins right before the next key that exists: else nodes that are asked in turn could
    send a scan back and forth among deleted keys. Every page that was looked at is remembered: a
    client that does not wait for the end, and asks again, gets there all the same.
    """
    cursor, keyspace = options.cursor, scope.keyspace
    cursors, searched = conn.door.cursors, conn.door.searched
    position = _START if stands_behind(cursor, keyspace, _START) else None

    def look(page: Listed) -> bool:
        nonlocal position
        for record in page.records:
            if position is not None:
                return False
            if stands_behind(cursor, keyspace, record.key):
                position = record.key
        if position is not None and page.next is not None:
            position = page.next
        if position is None:
            searched.remember(cursor, page.next or _START)
        else:
            cursors.remember(cursor, position)
        return True

    def done(failure: Failure | None) -> None:
        if failure is not None:
            conn.fill(slot, replies.failure(failure))
        elif position is None:
            conn.fill(
                slot,
                replies.error(
                    "ERR invalid cursor: this node did not give it, and no key stands there (any"
                    " more); begin again at 0"
                ),
            )
        else:
            _scan_behind(conn, scope, slot, options, position)

    whole = matching(options.pattern)
    after = searched.find(cursor)
    Walk(conn, keyspace, look, done).over(Range(whole.start, whole.end, after))


def _keyless(name: str, arity: int, start: Start, summary: str) -> Command:
    return Command(name, arity, "generic", summary, Kind.BARRIER, start=start)


COMMANDS: Final = (
    _keyless("KEYS", 2, keys, "all keys that match; lists the whole range of the pattern's prefix"),
    _keyless("SCAN", -2, scan, "MATCH, COUNT, TYPE; in key order"),
    _keyless("RANDOMKEY", 1, randomkey, "one of the first 16,384 keys, each as likely"),
    _keyless("DBSIZE", 1, dbsize, "exact; counted on disk, and listed where replicas differ"),
)
