"""Commands that look at all keys: KEYS, SCAN, DBSIZE, RANDOMKEY.

They list the keyspace page by page, over all nodes, at a read quorum of every shard group. Nothing
is counted in advance. DBSIZE has replicas count on their disks (`node/coordinator/count.py`) and lists only
the shard groups of which they do not count the same.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct, structs

from dynakv import limits
from dynakv.core.record import Record
from dynakv.errors import Failure
from dynakv.node.messages import CountKeys, KeysCounted, List, Listed
from dynakv.resp import asks, replies
from dynakv.resp.arguments import check_pattern
from dynakv.resp.columns import Scope, Slot
from dynakv.resp.command import Command, Kind, Start
from dynakv.resp.connection import Connection
from dynakv.resp.cursors import CURSOR_MAX, END, cursor_of, stands_behind
from dynakv.resp.glob import after_prefix, matcher, prefix_of
from dynakv.resp.patience import Patience
from dynakv.resp.replies import SYNTAX_ERROR, CommandError, number
from dynakv.resp.requests import Request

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
        asks.page(self._turn, message, self._take, tries)

    def _take(self, listed: Listed | Failure) -> None:
        if isinstance(listed, Failure):
            self._done(listed)
        elif not self._look(listed) or listed.next is None:
            self._done(None)
        elif (over := self._patience.over()) is not None:
            self._done(over)
        else:
            self.over(structs.replace(self._range, after=listed.next), asks.TRIES)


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
                asks.count(conn.turn, CountKeys(scope.keyspace, some.next), counted, asks.TRIES)
        elif unlike:
            Walk(conn, scope.keyspace, look, done).over(Range(groups=unlike), asks.TRIES)
        else:
            done(None)

    def look(page: Listed) -> bool:
        nonlocal count
        count += len(page.records)
        return True

    def done(failure: Failure | None) -> None:
        conn.fill(slot, replies.integer(count) if failure is None else replies.failure(failure))

    asks.count(conn.turn, CountKeys(scope.keyspace), counted)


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
