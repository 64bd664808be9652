"""Commands that read all keys of a keyspace: KEYS, SCAN, DBSIZE and RANDOMKEY.

They list the keyspace page by page, from a read quorum of every shard group. DynaKV keeps no
running count of its keys. DBSIZE therefore makes the replicas count the keys on their disks, and
lists only the shard groups whose replicas report different counts.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct, structs

from dynakv import limits
from dynakv.api.redis.commands.glob import matcher, prefix_of
from dynakv.api.redis.protocol import node_requests, replies
from dynakv.api.redis.protocol.arguments import check_pattern
from dynakv.api.redis.protocol.batching import NO_MEMORY, KeyspaceBatches, ReplySlot
from dynakv.api.redis.protocol.command import AsyncHandler, ClientState, Command, CommandKind
from dynakv.api.redis.protocol.cursors import CURSOR_MAX, END_CURSOR, cursor_matches, cursor_of
from dynakv.api.redis.protocol.parser import Request
from dynakv.api.redis.protocol.replies import SYNTAX_ERROR, CommandError, parse_integer
from dynakv.core.key_range import after_prefix
from dynakv.core.record import Record
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import CountResponse, ListRequest, ListResponse
from dynakv.node.request.count_progress import CountProgress

_DEFAULT_COUNT: Final = 10  # for SCAN without COUNT, as in Redis
# Maximum number of pages per SCAN call, so that it returns promptly even among many tombstones.
_SCAN_PAGES_MAX: Final = 16
_START: Final = b""  # sorts before all keys, because no key is empty
_CLIENT_GONE: Final = Failure(
    ErrorKind.TIMEOUT,
    "the command was stopped because the client closed its side of the connection; keep the"
    " connection open until the reply arrives",
)


class TimeBudget:
    """Limits how long a command keeps running after its client has closed the connection.

    A client that gives up closes its connection. This looks the same as a client that has only
    finished sending and still waits for its reply, as in `printf ... | nc`. The command therefore
    continues for a short time. It must not continue indefinitely, because clients that give up
    usually retry, and every abandoned command would run to its end.
    """

    __slots__ = ("_conn", "_deadline_ms")

    def __init__(self, conn: ClientState) -> None:
        """Create the budget for one command of this connection."""
        self._conn = conn
        self._deadline_ms = 0  # 0 until the connection is seen to be closing

    def check(self) -> Failure | None:
        """Return a failure if the command must stop. Call this before each further request."""
        conn = self._conn
        if not conn.closing:
            return None
        now_ms = conn.server.wall_ms()
        self._deadline_ms = self._deadline_ms or now_ms + limits.defaults.REQUEST_TIMEOUT_MS
        return _CLIENT_GONE if conn.closed or now_ms >= self._deadline_ms else None


class KeyRange(Struct, frozen=True):
    """The keys from `start` (inclusive) to `end` (exclusive), resuming after the key `after`."""

    start: bytes = b""
    end: bytes | None = None
    after: bytes | None = None


class KeyPager:
    """Lists the keys of a range page by page, with one request in flight at a time.

    `on_page` receives each page and returns True to continue. `on_done` is called once, with the
    failure that stopped the listing, or with None if the range ended or `on_page` returned False.
    """

    def __init__(
        self,
        conn: ClientState,
        keyspace: str,
        on_page: Callable[[ListResponse], bool],
        on_done: Callable[[Failure | None], None],
        limit: int = limits.api.LIST_KEYS_MAX,
    ) -> None:
        """Prepare a listing with at most `limit` keys per page."""
        self._conn = conn
        self._budget = TimeBudget(conn)
        self._keyspace = keyspace
        self._on_page = on_page
        self._on_done = on_done
        self.limit = limit
        self._range = KeyRange()

    def start(self, key_range: KeyRange, tries: int = 1) -> None:
        """Request a range's first page, trying up to `tries` times if the node is overloaded."""
        self._range = key_range
        message = ListRequest(
            self._keyspace,
            key_range.start,
            key_range.end,
            key_range.after,
            limit=self.limit,
            keys_only=True,
        )
        node_requests.list_page(self._conn, message, self._handle_page, tries)

    def _handle_page(self, page: ListResponse | Failure) -> None:
        if isinstance(page, Failure):
            self._on_done(page)
        elif not self._on_page(page) or page.next is None:
            self._on_done(None)
        elif (failure := self._budget.check()) is not None:
            self._on_done(failure)
        else:
            self.start(structs.replace(self._range, after=page.next), node_requests.SUBMIT_TRIES)


def range_for_pattern(pattern: bytes) -> KeyRange:
    """Return a range that contains all keys that a glob pattern can match."""
    prefix = prefix_of(pattern)
    return KeyRange(prefix, after_prefix(prefix))


def keys(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `KEYS pattern`."""
    pattern = check_pattern(request[1])
    matches = matcher(pattern)
    found: list[bytes] = []
    key_bytes = charged_bytes = 0
    rejection: Failure | None = None

    def on_page(page: ListResponse) -> bool:
        nonlocal key_bytes, charged_bytes, rejection
        new = [record.key for record in page.records if matches(record.key)]
        found.extend(new)
        new_bytes = sum(map(len, new))
        key_bytes += new_bytes
        size = new_bytes + len(new) * limits.redis.ARGUMENT_OVERHEAD_BYTES
        if len(found) > limits.redis.KEYS_REPLY_MAX or key_bytes > limits.redis.REPLY_BYTES_MAX:
            rejection = Failure(
                ErrorKind.INVALID,
                f"more than {limits.redis.KEYS_REPLY_MAX} keys or {limits.redis.REPLY_BYTES_MAX}"
                " bytes of keys match: use SCAN instead",
            )
        elif conn.memory.try_charge(size):
            charged_bytes += size
        else:
            rejection = NO_MEMORY
        return rejection is None

    def on_done(failure: Failure | None) -> None:
        conn.memory.release(charged_bytes)
        failure = failure or rejection
        conn.set_reply(slot, replies.bulks(found) if failure is None else replies.failure(failure))

    KeyPager(conn, batches.keyspace, on_page, on_done).start(range_for_pattern(pattern))


def dbsize(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `DBSIZE` by adding up the replicas' key counts.

    Where the replicas of a shard group (token range) disagree, its keys are listed from a quorum
    and counted instead.
    """
    del request
    count = 0
    progress, budget = CountProgress(), TimeBudget(conn)

    def on_response(response: CountResponse | ListResponse | Failure) -> None:
        nonlocal count
        if isinstance(response, Failure):
            conn.set_reply(slot, replies.failure(response))
            return
        count += progress.advance(response)
        if progress.is_complete:
            conn.set_reply(slot, replies.integer(count))
        elif (failure := budget.check()) is not None:
            conn.set_reply(slot, replies.failure(failure))
        else:
            message = progress.next_request(batches.keyspace)
            node_requests.count_keys(conn, message, on_response, node_requests.SUBMIT_TRIES)

    node_requests.count_keys(conn, progress.next_request(batches.keyspace), on_response)


def randomkey(
    conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot
) -> None:
    """Handle `RANDOMKEY`, which picks uniformly among the first keys in sort order.

    It reads `RANDOMKEY_PAGES_MAX` pages of keys, and uses reservoir sampling with a reservoir of
    one key (Vitter, 1985). If those pages hold no live key, it continues until it finds one,
    because a null reply means that the keyspace is empty.
    """
    del request
    seen = pages = 0
    chosen: Record | None = None

    def on_page(page: ListResponse) -> bool:
        nonlocal seen, pages, chosen
        pages += 1
        for record in page.records:
            seen += 1
            if conn.server.random.randrange(seen) == 0:
                chosen = record
        return chosen is None or pages < limits.redis.RANDOMKEY_PAGES_MAX

    def on_done(failure: Failure | None) -> None:
        if failure is not None:
            conn.set_reply(slot, replies.failure(failure))
        else:
            conn.set_reply(slot, conn.null if chosen is None else replies.bulk(chosen.key))

    KeyPager(conn, batches.keyspace, on_page, on_done).start(KeyRange())


# --- SCAN ------------------------------------------------------------------------------------


class _ScanOptions(Struct, frozen=True):
    """The parsed arguments of a SCAN command."""

    cursor: int
    pattern: bytes
    count: int
    strings: bool  # False if TYPE asks for another type than string, so no key matches


def scan(conn: ClientState, batches: KeyspaceBatches, request: Request, slot: ReplySlot) -> None:
    """Handle `SCAN cursor [MATCH pattern] [COUNT n] [TYPE type]`."""
    cursor = request[1]
    if not cursor.isdigit() or len(cursor) > 20 or int(cursor) > CURSOR_MAX:
        raise CommandError("ERR invalid cursor")
    options = _parse_scan_options(request)
    cursors, user = conn.server.cursors, _user_of(conn)
    after = _START if options.cursor == END_CURSOR else cursors.find(options.cursor, user)
    if after is not None:
        _scan_after(conn, batches, slot, options, after)
    else:
        _search_cursor(conn, batches, slot, options)


def _user_of(conn: ClientState) -> str:
    identity = conn.caller.identity
    return "" if identity is None else identity.user


def _parse_scan_options(request: Request) -> _ScanOptions:
    words = request[2:]
    pattern, count, strings = b"*", _DEFAULT_COUNT, True
    if len(words) % 2:
        raise CommandError(SYNTAX_ERROR)
    for name, value in zip(words[::2], words[1::2], strict=True):
        match name.upper():
            case b"MATCH":
                pattern = check_pattern(value)
            case b"COUNT":
                count = parse_integer(value)
                if count < 1:
                    raise CommandError(SYNTAX_ERROR)
            case b"TYPE":
                strings = value.lower() == b"string"
            case _:
                raise CommandError(SYNTAX_ERROR)
    return _ScanOptions(int(request[1]), pattern, count, strings)


def _scan_after(
    conn: ClientState,
    batches: KeyspaceBatches,
    slot: ReplySlot,
    options: _ScanOptions,
    after: bytes,
) -> None:
    """Reply with the next keys after the key `after`, and with the cursor for the next call."""
    keyspace = batches.keyspace
    seen = pages = rows = 0
    found: list[bytes] = []
    matches = matcher(options.pattern)
    position: bytes | None = None
    # The cursor of the last key that had a value.
    last_live_cursor = options.cursor or cursor_of(keyspace, _START)

    def on_page(page: ListResponse) -> bool:
        nonlocal seen, pages, rows, position, last_live_cursor
        records = page.records[: options.count - seen]
        seen += len(records)
        pages += 1
        found.extend(record.key for record in records if matches(record.key))
        position = page.next
        if records:
            position = records[-1].key
            last_live_cursor = cursor_of(keyspace, position)
        if page.next is None and len(records) == len(page.records):
            position = None
            return False
        # The next page is about twice as large as necessary if it has the same share of tombstones.
        rows += pager.limit
        wanted = 2 * (options.count - seen) * rows // max(seen, 1)
        pager.limit = min(max(wanted, 1), limits.api.LIST_KEYS_MAX)
        return seen < options.count and pages < _SCAN_PAGES_MAX

    def on_done(failure: Failure | None) -> None:
        if failure is not None:
            conn.set_reply(slot, replies.failure(failure))
            return
        cursor = (
            END_CURSOR
            if position is None
            else conn.server.cursors.issue(keyspace, position, last_live_cursor, _user_of(conn))
        )
        listed = found if options.strings else []
        conn.set_reply(slot, replies.array([replies.bulk(b"%d" % cursor), replies.bulks(listed)]))

    key_range = range_for_pattern(options.pattern)
    limit = min(options.count, limits.api.LIST_KEYS_MAX)
    pager = KeyPager(conn, keyspace, on_page, on_done, limit)
    pager.start(KeyRange(key_range.start, key_range.end, after))


def _search_cursor(
    conn: ClientState, batches: KeyspaceBatches, slot: ReplySlot, options: _ScanOptions
) -> None:
    """Find the key of a cursor that is not in this node's cache, then continue the scan after it.

    The scan resumes just before the next key that has a value. Otherwise a client that alternates
    between nodes could be sent back and forth among the same tombstones. The progress of the search
    is saved after each page, so a client that times out and repeats the command eventually gets its
    reply.
    """
    cursor, keyspace, user = options.cursor, batches.keyspace, _user_of(conn)
    cursors, searches = conn.server.cursors, conn.server.cursor_searches
    position = _START if cursor_matches(cursor, keyspace, _START) else None

    def on_page(page: ListResponse) -> bool:
        nonlocal position
        for record in page.records:
            if position is not None:
                return False
            if cursor_matches(cursor, keyspace, record.key):
                position = record.key
        if position is not None and page.next is not None:
            position = page.next
        if position is None:
            searches.store(cursor, page.next or _START, user)
        else:
            cursors.store(cursor, position, user)
        return True

    def on_done(failure: Failure | None) -> None:
        if failure is not None:
            conn.set_reply(slot, replies.failure(failure))
        elif position is None:
            conn.set_reply(
                slot,
                replies.error(
                    "ERR invalid cursor: this node has no record of it, and no existing key "
                    "matches it; restart the scan at 0"
                ),
            )
        else:
            _scan_after(conn, batches, slot, options, position)

    key_range = range_for_pattern(options.pattern)
    after = searches.find(cursor, user)
    KeyPager(conn, keyspace, on_page, on_done).start(
        KeyRange(key_range.start, key_range.end, after)
    )


def _barrier_command(name: str, arity: int, start: AsyncHandler, summary: str) -> Command:
    return Command(name, arity, "generic", summary, CommandKind.BARRIER, start=start)


COMMANDS: Final = (
    _barrier_command(
        "KEYS",
        2,
        keys,
        "Returns the matching keys. Reads all keys that have the pattern's literal prefix.",
    ),
    _barrier_command(
        "SCAN", -2, scan, "Supports MATCH, COUNT and TYPE. Returns keys in sorted order."
    ),
    _barrier_command("RANDOMKEY", 1, randomkey, "Chooses uniformly among the first 16,000 keys."),
    _barrier_command(
        "DBSIZE", 1, dbsize, "Returns the exact number of keys, by counting them on disk."
    ),
)
