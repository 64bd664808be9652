"""Raft snapshots: their contents, and the leader's consistent view of a group at one index.

A leader sends a snapshot to a follower that needs log entries that have been compacted. The Raft
`Snapshot` message holds only metadata: the index, term, membership and greatest applied timestamp
(`create_snapshot`). The follower fetches the rows separately, in chunks
(`node/multiraft/snapshot_transfer.py`).

The group keeps applying commands during the transfer, so `OutgoingSnapshot` uses copy-on-write. If
a command changes a row that has not been read yet, the old version is saved and sent with the next
chunk, and the scan later skips that key. Together, the chunks therefore hold the state at the
snapshot's index, though not in key order. Only the key of a changed row stays in memory for long.

A snapshot is aborted if this saved state exceeds its limit, and the follower is then sent a newer
one. There is also a limit for all snapshots of a node together, which includes the log entries that
follow them.
"""

from collections.abc import Callable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace
from sortedcontainers import SortedSet

from dynakv import limits
from dynakv.core.raft.messages import MemberId, Snapshot
from dynakv.core.record import Record, Row, take_rows
from dynakv.core.statemachine.commands import Time
from dynakv.core.statemachine.schema import GroupState, ReplacementMember
from dynakv.core.store.operations import ScanRecordsResult
from dynakv.node.messages.peer import PeerResponse
from dynakv.node.messages.raft import SnapshotChunkResponse

_ROW_BYTES: Final = 64  # The estimated memory overhead of tracking one changed key.
_Follower = tuple[tuple[int, int], MemberId]  # ((keyspace ID, group), follower's member ID)


class ConsistentScan:
    """The progress of reading one table of a Raft group as it was at one log index.

    It also holds the old versions of rows that changed before they were read (copy-on-write). Raft
    snapshots and backups (`export/views.py`) use it.
    """

    __slots__ = (
        "_chunk_bytes_max",
        "_chunk_rows_max",
        "_key_bytes",
        "_value_bytes",
        "changed_keys",
        "done",
        "old_rows",
        "read_to",
        "rows_max",
    )

    def __init__(self, chunk_rows_max: int, chunk_bytes_max: int) -> None:
        """Start before the first key, and limit the rows and the value bytes of each chunk."""
        self._chunk_rows_max = chunk_rows_max
        self._chunk_bytes_max = chunk_bytes_max
        self.read_to: bytes | None = None  # All keys up to and including this one have been read.
        self.done = False
        # Unread keys whose rows have changed since the snapshot's index.
        self.changed_keys = SortedSet()
        # The old versions of those rows that have not been sent yet.
        self.old_rows: list[Record] = []
        # The number of rows to scan for the next chunk. It shrinks if the rows are large.
        self.rows_max = chunk_rows_max
        self._key_bytes = self._value_bytes = 0  # The sizes of `changed_keys` and `old_rows`.

    @property
    def memory_bytes(self) -> int:
        """The memory used by the keys and old versions of rows that changed during the transfer."""
        return self._key_bytes + self._value_bytes

    @property
    def free_chunk_bytes(self) -> int:
        """The space in the next snapshot chunk not taken by old versions of changed rows."""
        return max(self._chunk_bytes_max - self._value_bytes, 0)

    def save_old_rows(self, before: Mapping[bytes, Record | None]) -> None:
        """Save the old version of each changed row that has not been read yet."""
        for key, row in before.items():
            if self._is_unread(key) and key not in self.changed_keys:
                self.changed_keys.add(key)
                self._key_bytes += _ROW_BYTES + len(key)
                if row is not None:
                    self.old_rows.append(row)
                    self._value_bytes += len(row.value or b"")

    def next_rows(self, page: ScanRecordsResult) -> list[Record]:
        """Return the next snapshot chunk's rows.

        The chunk holds the saved old versions of changed rows, and then the unchanged rows of the
        scanned `page`. If they do not all fit, the end of the page is scanned again for the next
        chunk.
        """
        read = zip(page.keys, page.rows, strict=True)
        rows: list[Row] = [
            *self.old_rows,
            *(None if k in self.changed_keys else row for k, row in read),
        ]
        chunk = take_rows(rows[: self._chunk_rows_max], self._chunk_bytes_max)
        sent_old_rows, self.old_rows = self.old_rows[: len(chunk)], self.old_rows[len(chunk) :]
        self._value_bytes -= sum(len(row.value or b"") for row in sent_old_rows)
        if len(chunk) == len(rows):
            self.read_to, self.done = page.next, page.next is None
        elif len(chunk) > len(sent_old_rows):
            self.read_to = page.keys[len(chunk) - len(sent_old_rows) - 1]
        while self.changed_keys and not self._is_unread(self.changed_keys[0]):
            self._key_bytes -= _ROW_BYTES + len(self.changed_keys.pop(0))
        self.rows_max = max(2 * len(chunk), limits.storage.PAGE_ROWS_MAX)
        return [row for row in chunk if row is not None]

    def _is_unread(self, key: bytes) -> bool:
        return not self.done and (self.read_to is None or key > self.read_to)


class OutgoingSnapshot:
    """A leader's view of its group's state at log index `index`, which one follower is fetching."""

    __slots__ = (
        "chunks_sent",
        "data",
        "generation",
        "index",
        "last_chunk",
        "last_used_ms",
        "log_bytes",
        "prefetched",
        "reading",
        "sessions",
        "time",
        "waiting",
    )

    def __init__(self, index: int, time: int, generation: int, now_ms: int) -> None:
        """Start a snapshot at log index `index`, with no chunk sent yet.

        `time` is the greatest command timestamp applied up to that index. `generation` identifies
        the copy of the group's rows to read.
        """
        self.index = index
        self.time = time
        self.generation = generation
        self.last_used_ms = now_ms  # The monotonic time of the last request for a chunk.
        chunk_limits = limits.raft.SNAPSHOT_CHUNK_ROWS_MAX, limits.raft.SNAPSHOT_CHUNK_BYTES_MAX
        self.data = ConsistentScan(*chunk_limits)
        self.sessions = ConsistentScan(*chunk_limits)
        # The size of the log entries after `index`. They are kept because the follower needs them
        # next.
        self.log_bytes = 0
        self.chunks_sent = 0  # The number of chunks sent so far.
        # The last chunk is kept, because the follower requests it again if the response is lost.
        self.last_chunk: SnapshotChunkResponse | None = None
        # The next chunk, which was read while the previous one was in flight.
        self.prefetched: SnapshotChunkResponse | None = None
        self.reading = False
        # The requests that wait for the chunk that is being read.
        self.waiting: list[Callable[[PeerResponse], None]] = []

    def save_old_rows(
        self, rows: Mapping[bytes, Record | None], sessions: Mapping[bytes, Record | None]
    ) -> None:
        """Save the versions that records and sessions had before commands changed them."""
        self.data.save_old_rows(rows)
        self.sessions.save_old_rows(sessions)

    @property
    def is_too_large(self) -> bool:
        """True if the old row versions that this snapshot keeps in memory exceed their limit."""
        return (
            self.data.memory_bytes + self.sessions.memory_bytes
            > limits.raft.SNAPSHOT_SHADOW_BYTES_MAX
        )

    @property
    def memory_bytes(self) -> int:
        """The memory that this snapshot retains, including the log entries that follow it."""
        return self.data.memory_bytes + self.sessions.memory_bytes + self.log_bytes

    @property
    def current_scan(self) -> ConsistentScan:
        """The scan that supplies the next chunk. Records are sent first, and then sessions."""
        return self.sessions if self.data.done else self.data

    def build_chunk(self, page: ScanRecordsResult) -> SnapshotChunkResponse:
        """Build the next chunk from a scanned page."""
        scan = self.current_scan
        rows = scan.next_rows(page)
        if scan is self.data:
            return SnapshotChunkResponse(False, rows, [], last=False)
        sessions = [(int.from_bytes(r.key, "big"), r.value or b"") for r in rows]
        return SnapshotChunkResponse(False, [], sessions, last=scan.done)

    def mark_sent(self, chunk: SnapshotChunkResponse) -> SnapshotChunkResponse:
        """Record that a chunk is being sent, and return it."""
        self.chunks_sent += 1
        self.last_chunk, self.prefetched = chunk, None
        return chunk


def snapshots_to_abort(
    snapshots: Mapping[_Follower, OutgoingSnapshot], before_ms: int, bytes_max: int
) -> list[_Follower]:
    """Return the followers whose Raft snapshot is too large or has been idle since `before_ms`.

    `snapshots` are all the outgoing snapshots of a node. If the remaining snapshots together still
    retain more than `bytes_max`, those that have sent the fewest chunks are aborted too.
    """
    aborted = [
        follower
        for follower, snapshot in snapshots.items()
        if snapshot.last_used_ms < before_ms or snapshot.is_too_large
    ]
    remaining = {
        follower: snapshot for follower, snapshot in snapshots.items() if follower not in aborted
    }
    total_bytes = sum(snapshot.memory_bytes for snapshot in remaining.values())
    for follower in sorted(
        remaining,
        key=lambda follower: (remaining[follower].chunks_sent, -remaining[follower].memory_bytes),
    ):
        if total_bytes <= bytes_max:
            break
        total_bytes -= remaining[follower].memory_bytes
        aborted.append(follower)
    return aborted


_encode: Final = msgspec.msgpack.Encoder().encode
# The payload of a `Snapshot`: the group time and the replacement members.
_Payload = tuple[Time, tuple[ReplacementMember, ...]]
_decode: Final = msgspec.msgpack.Decoder(_Payload).decode


def create_snapshot(state: GroupState, term: int) -> Snapshot:
    """Return the Raft snapshot message for a group's state on disk. It holds no rows.

    `term` is the term of the last applied log entry.
    """
    return Snapshot(
        state.applied, term, state.membership, _encode((state.time, state.replacements))
    )


def snapshot_group_time(snapshot: Snapshot) -> int | None:
    """Return the greatest command timestamp in a Raft snapshot, or None if it cannot be decoded."""
    data = _decode_payload(snapshot)
    return None if data is None else data[0]


def _decode_payload(snapshot: Snapshot) -> _Payload | None:
    try:
        data: _Payload = _decode(snapshot.data)
    except msgspec.DecodeError:
        return None
    return data


def state_after_snapshot(state: GroupState, snapshot: Snapshot) -> GroupState:
    """Return a member's Raft state after it replaces its log and rows with a snapshot."""
    data = _decode_payload(snapshot)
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
