"""A snapshot that a leader offers one follower: the state at one index, read page by page.

The group goes on while its pages are read. What a command changes behind the page that was read
last is kept as it was before (`shadow`), leaves with the next page, and is skipped when its turn
comes: so all pages together show the state at the index of the offer, in no order, and of a row
that changed only the key stays in memory for long. Where even that grows beyond its bound the offer
ends, and the follower is offered a later one. So does too much that is kept for all the offers of a
node, with the entries that follow them.

What a Raft snapshot carries itself; its rows are fetched page by page
(`node/multiraft/snapshot_transfer.py`).
"""

from collections.abc import Callable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace
from sortedcontainers import SortedSet

from dynakv import limits
from dynakv.core.raft.messages import MemberId, Snapshot
from dynakv.core.record import Corrupt, Record, Row, take_rows
from dynakv.core.statemachine.commands import Time
from dynakv.core.statemachine.schema import GroupState, ReplacementMember
from dynakv.core.store.operations import ScanRecordsResult
from dynakv.node.messages.peer import PeerResponse
from dynakv.node.messages.raft import SnapshotChunkResponse

_ROW_BYTES: Final = 64
_To = tuple[tuple[int, int], MemberId]  # keyspace and group, and its member


class _Part:
    """One of the two kinds of rows: how far it was read, and what changed behind that."""

    __slots__ = ("_key_bytes", "_value_bytes", "done", "read_to", "rows_max", "shadow", "skipped")

    def __init__(self) -> None:
        self.read_to: bytes | None = None  # everything up to this key was read
        self.done = False
        self.skipped = SortedSet()  # unread keys whose rows on disk are newer than the offer
        self.shadow: list[Record] = []  # what they were, until that has left
        self.rows_max = (
            limits.raft.SNAPSHOT_CHUNK_ROWS_MAX
        )  # to list for the next page: of large ones, few
        self._key_bytes = self._value_bytes = 0  # of the one and the other

    @property
    def held_bytes(self) -> int:
        """What is in memory because rows changed."""
        return self._key_bytes + self._value_bytes

    @property
    def room_bytes(self) -> int:
        """What the shadow leaves of the next page."""
        return max(limits.raft.SNAPSHOT_CHUNK_BYTES_MAX - self._value_bytes, 0)

    def changed(self, before: Mapping[bytes, Record | None]) -> None:
        """Keep what rows were."""
        for key, row in before.items():
            if self._unread(key) and key not in self.skipped:
                self.skipped.add(key)
                self._key_bytes += _ROW_BYTES + len(key)
                if row is not None:
                    self.shadow.append(row)
                    self._value_bytes += len(row.value or b"")

    def take(self, page: ScanRecordsResult) -> list[Record] | None:
        """Return the shadow, then the rows of a page that did not change; None: one is damaged.

        Together they may be more than a page: then its end is read again with the next one.
        """
        read = zip(page.keys, page.rows, strict=True)
        rows: list[Row] = [*self.shadow, *(None if k in self.skipped else row for k, row in read)]
        shown = take_rows(
            rows[: limits.raft.SNAPSHOT_CHUNK_ROWS_MAX], limits.raft.SNAPSHOT_CHUNK_BYTES_MAX
        )
        left, self.shadow = self.shadow[: len(shown)], self.shadow[len(shown) :]
        self._value_bytes -= sum(len(row.value or b"") for row in left)
        if len(shown) == len(rows):
            self.read_to, self.done = page.next, page.next is None
        elif len(shown) > len(left):
            self.read_to = page.keys[len(shown) - len(left) - 1]
        while self.skipped and not self._unread(self.skipped[0]):
            self._key_bytes -= _ROW_BYTES + len(self.skipped.pop(0))
        self.rows_max = max(2 * len(shown), limits.storage.PAGE_ROWS_MAX)
        if any(isinstance(row, Corrupt) for row in shown):
            return None
        return [row for row in shown if isinstance(row, Record)]

    def _unread(self, key: bytes) -> bool:
        return not self.done and (self.read_to is None or key > self.read_to)


class Offer:
    """The state of a group at `index`, for one follower."""

    __slots__ = (
        "ahead",
        "data",
        "generation",
        "index",
        "last_page",
        "log_bytes",
        "pages",
        "reading",
        "sessions",
        "time",
        "used_ms",
        "waiting",
    )

    def __init__(self, index: int, time: int, generation: int, now_ms: int) -> None:
        """Begin before the first page; `time` is the group's at `index`."""
        self.index = index
        self.time = time
        self.generation = generation
        self.used_ms = now_ms  # monotonic: when somebody last asked for a page
        self.data = _Part()
        self.sessions = _Part()
        self.log_bytes = 0  # of the entries since: the follower goes on with them, so they are kept
        self.pages = 0  # given out so far
        # asked for again where the answer was lost
        self.last_page: SnapshotChunkResponse | None = None
        self.ahead: SnapshotChunkResponse | None = None  # read while the one before was on its way
        self.reading = False
        self.waiting: list[Callable[[PeerResponse], None]] = []  # for the page that is being read

    def changed(
        self, rows: Mapping[bytes, Record | None], sessions: Mapping[bytes, Record | None]
    ) -> None:
        """Take note of what rows were before commands changed them."""
        self.data.changed(rows)
        self.sessions.changed(sessions)

    @property
    def too_large(self) -> bool:
        """Whether more was kept for it than is allowed."""
        return (
            self.data.held_bytes + self.sessions.held_bytes > limits.raft.SNAPSHOT_SHADOW_BYTES_MAX
        )

    @property
    def held_bytes(self) -> int:
        """What is in memory because of it."""
        return self.data.held_bytes + self.sessions.held_bytes + self.log_bytes

    @property
    def part(self) -> _Part:
        """The rows whose turn it is: records first, then sessions."""
        return self.sessions if self.data.done else self.data

    def take(self, page: ScanRecordsResult) -> SnapshotChunkResponse | None:
        """Return the next page of the snapshot from what lies on disk; None: a row is damaged."""
        part = self.part
        rows = part.take(page)
        if rows is None:
            return None
        if part is self.data:
            return SnapshotChunkResponse(False, rows, [], last=False)
        sessions = [(int.from_bytes(r.key, "big"), r.value or b"") for r in rows]
        return SnapshotChunkResponse(False, [], sessions, last=part.done)

    def give(self, page: SnapshotChunkResponse) -> SnapshotChunkResponse:
        """Take note that the next page leaves, and return it."""
        self.pages += 1
        self.last_page, self.ahead = page, None
        return page


def outdated(offers: Mapping[_To, Offer], before_ms: int) -> list[_To]:
    """Return for whom nobody has asked since then, or whose offer holds too much.

    `offers` are all of a node. Where they hold too much together, those end that got least far.
    """
    ended = [to for to, offer in offers.items() if offer.used_ms < before_ms or offer.too_large]
    rest = {to: offer for to, offer in offers.items() if to not in ended}
    held = sum(offer.held_bytes for offer in rest.values())
    for to in sorted(rest, key=lambda to: (rest[to].pages, -rest[to].held_bytes)):
        if held <= limits.raft.ALL_LOGS_BYTES_MAX:
            break
        held -= rest[to].held_bytes
        ended.append(to)
    return ended


_encode: Final = msgspec.msgpack.Encoder().encode
_Data = tuple[Time, tuple[ReplacementMember, ...]]  # group time, members that replaced others
_decode: Final = msgspec.msgpack.Decoder(_Data).decode


def snapshot_of(state: GroupState, term: int) -> Snapshot:
    """Return the snapshot of a durable state; `term` is that of the entry it ends with."""
    return Snapshot(
        state.applied, term, state.membership, _encode((state.time, state.replacements))
    )


def time_of(snapshot: Snapshot) -> int | None:
    """Return the group time there; None where the snapshot is not one of `snapshot_of`."""
    data = _data_of(snapshot)
    return None if data is None else data[0]


def _data_of(snapshot: Snapshot) -> _Data | None:
    try:
        data: _Data = _decode(snapshot.data)
    except msgspec.DecodeError:
        return None
    return data


def state_after(state: GroupState, snapshot: Snapshot) -> GroupState:
    """Return the state of a member that received a snapshot into the next generation of rows."""
    data = _data_of(snapshot)
    assert data is not None
    time, replacements = data
    return replace(
        state,
        applied=snapshot.index,
        commit=snapshot.index,
        time=time,
        offset=snapshot.index,
        offset_term=snapshot.term,
        last=snapshot.index,
        membership=snapshot.membership,
        generation=state.generation + 1,
        replacements=replacements,
        commands_ahead=0,
    )
