"""The in-memory Raft log of one member, and how much of it is durable, committed and applied.

All entries after the last compaction are kept in a list. The library therefore never reads from
disk, but the host (the code that uses this library and does the I/O) must compact the log to limit
memory as well as disk space. These indexes track the entries:

    offset <= stable <= in_progress <= last
    applied <= applying <= committed <= last

* `offset`: the last compacted entry, or the snapshot at which the log starts. Its term is kept.
* `stable`: the last entry that is durable.
* `in_progress`: the last entry that was given to the host to be written.
* `last`: the last entry that was appended.
* `applied`: the last entry that the host has applied to the state machine.
* `applying`: the last entry that was given to the host to be applied.
* `committed`: the last entry that is known to be committed.

A snapshot received from the leader stays in `snapshot` until it is durable.
"""

from collections.abc import Sequence

from dynakv.core.raft.messages import Entry, EntryType, Snapshot

ENTRY_BYTES = 24  # the approximate size of an entry's term, index and type


def entry_bytes(entries: Sequence[Entry]) -> int:
    """Return the approximate size of entries in a message or on disk, including their headers."""
    return payload_bytes(entries) + ENTRY_BYTES * len(entries)


def payload_bytes(entries: Sequence[Entry]) -> int:
    """Return the total size of the payloads. Empty entries count as 0 bytes."""
    size = 0
    for entry in entries:  # there is usually one entry, so a loop is faster than a generator
        size += len(entry.data)
    return size


def limit_size(entries: Sequence[Entry], bytes_max: int) -> tuple[Entry, ...]:
    """Return the longest prefix that fits in `bytes_max`, but at least one entry (if any)."""
    size = 0
    for count, entry in enumerate(entries):
        size += len(entry.data) + ENTRY_BYTES
        if size > bytes_max and count:
            return tuple(entries[:count])
    return tuple(entries)


class RaftLog:
    """A Raft member's uncompacted log, and how far it is durable, committed and applied."""

    __slots__ = (
        "_applying_bytes",
        "_applying_bytes_max",
        "_applying_paused",
        "_entries",
        "_snapshot_in_progress",
        "applied",
        "applying",
        "bytes",
        "committed",
        "in_progress",
        "offset",
        "offset_term",
        "snapshot",
        "stable",
    )

    def __init__(
        self, offset: int, offset_term: int, entries: Sequence[Entry], applying_bytes_max: int
    ) -> None:
        """Create a log from durable entries, which must start at `offset + 1` and have no gaps."""
        assert [e.index for e in entries] == list(range(offset + 1, offset + 1 + len(entries)))
        self.offset = offset
        self.offset_term = offset_term
        self._entries = list(entries)
        self.bytes = payload_bytes(entries)  # total payload size of the entries in memory
        # Invariant: offset <= stable <= in_progress <= last. Only truncation decreases them.
        self.stable = self.in_progress = offset + len(entries)
        # Invariant: applied <= applying <= committed <= last. The first three never decrease.
        self.committed = offset
        self.applying = offset
        self.applied = offset
        # A received snapshot that is not durable yet. Invariant: while it is set, `offset` is its
        # index and no entries are applied.
        self.snapshot: Snapshot | None = None
        self._snapshot_in_progress = False
        self._applying_bytes = 0
        self._applying_bytes_max = applying_bytes_max
        self._applying_paused = False  # the limit on bytes being applied has been reached

    # --- Queries -----------------------------------------------------------------------------

    @property
    def first(self) -> int:
        """The index of the oldest entry that has not been compacted."""
        return self.offset + 1

    @property
    def last(self) -> int:
        """The index of the newest entry."""
        return self.offset + len(self._entries)

    @property
    def last_term(self) -> int:
        """The term of the newest entry."""
        return self._entries[-1].term if self._entries else self.offset_term

    def term(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if it is compacted or does not exist."""
        position = index - self.offset - 1
        if position >= 0:
            return self._entries[position].term if position < len(self._entries) else None
        return self.offset_term if position == -1 else None

    def matches(self, index: int, term: int) -> bool:
        """Return True if the entry at `index` has this term."""
        return self.term(index) == term

    def is_up_to_date(self, index: int, term: int) -> bool:
        """Return True if a log ending at (`index`, `term`) is at least as up to date as this log.

        This is the election restriction of the dissertation, section 3.6.1.
        """
        return (term, index) >= (self.last_term, self.last)

    def slice(self, low: int, high: int, bytes_max: int) -> tuple[Entry, ...]:
        """Return the entries in [low, high), limited to `bytes_max` but at least one entry."""
        return limit_size(self.between(low, high), bytes_max)

    def between(self, low: int, high: int) -> Sequence[Entry]:
        """Return all entries in [low, high)."""
        assert self.first <= low <= high <= self.last + 1, (low, high, self.describe())
        return self._entries[low - self.offset - 1 : high - self.offset - 1]

    def entries_from(self, low: int, bytes_max: int) -> tuple[Entry, ...]:
        """Return the entries starting at `low`, limited to `bytes_max` but at least one if any."""
        return self.slice(low, self.last + 1, bytes_max) if low <= self.last else ()

    def find_conflict(self, entries: Sequence[Entry]) -> int:
        """Return the first index of `entries` that is missing here or has another term, or 0."""
        for entry in entries:
            if not self.matches(entry.index, entry.term):
                return entry.index
        return 0

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """Return the highest index <= `index` whose term is <= `term` or unknown, and its term.

        The term of a compacted or missing entry is returned as 0. After a rejected append, the
        leader and the follower use this to skip whole terms instead of probing one entry at a time
        (dissertation, end of section 3.5). The cost is linear in the number of entries.
        """
        while index > 0:
            local_term = self.term(index)
            if local_term is None:
                return index, 0
            if local_term <= term:
                return index, local_term
            index -= 1
        return 0, 0

    def has_unapplied_changes(self) -> bool:
        """Return True if a membership change is committed but not yet applied."""
        low = max(self.applied + 1, self.first)
        if low > self.committed:
            return False
        start, end = low - self.offset - 1, self.committed - self.offset
        return any(e.kind is not EntryType.NORMAL for e in self._entries[start:end])

    # --- Appending, committing and compacting ------------------------------------------------

    def maybe_append(
        self, index: int, term: int, entries: Sequence[Entry], commit: int
    ) -> int | None:
        """Append a leader's entries if this log contains the preceding entry (`index`, `term`).

        Entries that are already present are kept, because a delayed message must not truncate the
        entries that arrived after it.

        Returns:
            The last index that is now known to match the leader's log, or None if the preceding
            entry is not in this log.
        """
        if not self.matches(index, term):
            return None
        last = index + len(entries)
        conflict = self.find_conflict(entries)
        if conflict:
            assert conflict > self.committed, "an append conflicts with a committed entry"
            self.append(entries[conflict - index - 1 :])
        self.commit_to(min(commit, last))
        return last

    def append(self, entries: Sequence[Entry]) -> int:
        """Append entries, first truncating the log at their first index. Return the last index."""
        if entries:
            keep = entries[0].index - 1
            assert self.committed <= keep <= self.last, (keep, self.describe())
            if keep < self.last:
                self.bytes -= payload_bytes(self._entries[keep - self.offset :])
                del self._entries[keep - self.offset :]
            self._entries.extend(entries)
            self.bytes += payload_bytes(entries)
            self.stable = min(self.stable, keep)
            self.in_progress = min(self.in_progress, keep)
        return self.last

    def commit_to(self, index: int) -> None:
        """Advance the commit index to `index`. A lower index is ignored."""
        if index > self.committed:
            assert index <= self.last, (
                f"commit index {index} is beyond the end of the log; were entries lost? "
                f"({self.describe()})"
            )
            self.committed = index

    def maybe_commit(self, index: int, term: int) -> bool:
        """Commit up to `index` if that entry is from the leader's `term`. Return True if it did.

        Entries of earlier terms are committed only indirectly, by a later entry of the current
        term. An entry of an earlier term can still be overwritten even if a majority stores it
        (dissertation, section 3.6.2).
        """
        if index > self.committed and term and self.term(index) == term:
            self.commit_to(index)
            return True
        return False

    def restore(self, snapshot: Snapshot) -> None:
        """Discard all entries and restart the log at a snapshot received from the leader."""
        self._entries = []
        self.bytes = 0
        self.offset = self.stable = self.in_progress = snapshot.index
        self.offset_term = snapshot.term
        self.committed = snapshot.index
        self.snapshot = snapshot
        self._snapshot_in_progress = False

    def compaction_index_for_size(self, bytes_max: int, overhead_bytes: int = 0) -> int:
        """Return the index to compact up to so that at most `bytes_max` remain.

        The size of an entry is the size of its payload plus `overhead_bytes`.
        """
        excess_bytes = self.bytes + overhead_bytes * len(self._entries) - bytes_max
        index = self.offset
        for entry in self._entries:
            if excess_bytes <= 0:
                break
            excess_bytes -= len(entry.data) + overhead_bytes
            index = entry.index
        return index

    def compact(self, index: int) -> int:
        """Discard the entries up to `index`, and return how many were discarded.

        Entries that are not yet both applied and durable are always kept.
        """
        index = min(index, self.applied, self.stable)
        count = index - self.offset
        if count <= 0 or self.snapshot is not None:
            return 0
        self.offset_term = self._entries[count - 1].term
        self.bytes -= payload_bytes(self._entries[:count])
        del self._entries[:count]
        self.offset = index
        return count

    # --- Persisting entries ------------------------------------------------------------------

    def next_unstable_entries(self) -> tuple[Entry, ...]:
        """Return the log entries that have not yet been handed out to be written to disk."""
        return tuple(self._entries[self.in_progress - self.offset :])

    def next_unstable_snapshot(self) -> Snapshot | None:
        """Return the leader's snapshot, unless it has already been handed out to be installed."""
        return None if self._snapshot_in_progress else self.snapshot

    @property
    def has_unstable(self) -> bool:
        """True if some entries are not yet known to be durable."""
        return self.stable < self.last

    def accept_unstable(self) -> None:
        """Record that all entries and any pending snapshot were handed out to be persisted."""
        self.in_progress = self.last
        self._snapshot_in_progress = self.snapshot is not None

    def stable_to(self, index: int, term: int) -> None:
        """Record that the log is durable up to (`index`, `term`), if it still has that entry."""
        if self.stable < index <= self.last and self.term(index) == term:
            self.stable = index
            self.in_progress = max(self.in_progress, index)

    def stable_snapshot_to(self, index: int) -> None:
        """Record that the leader's snapshot at `index` is now installed and durable."""
        if self.snapshot is not None and self.snapshot.index == index:
            self.snapshot = None
            self._snapshot_in_progress = False

    # --- Applying entries --------------------------------------------------------------------

    def _max_appliable_index(self, *, allow_unstable: bool) -> int:
        return self.committed if allow_unstable else min(self.committed, self.stable)

    def has_next_committed(self, *, allow_unstable: bool) -> bool:
        """Return True if there are committed entries that can be applied to the state machine now.

        With `allow_unstable`, this includes entries that are not yet durable on this member.
        """
        if self._applying_paused or self.snapshot is not None:
            return False
        return self.applying < self._max_appliable_index(allow_unstable=allow_unstable)

    def next_committed(self, *, allow_unstable: bool) -> tuple[Entry, ...]:
        """Return the next committed entries to apply, within the limit on bytes being applied."""
        if not self.has_next_committed(allow_unstable=allow_unstable):
            return ()
        high = self._max_appliable_index(allow_unstable=allow_unstable) + 1
        return self.slice(self.applying + 1, high, self._applying_bytes_max - self._applying_bytes)

    def accept_applying(self, entries: Sequence[Entry], *, allow_unstable: bool) -> None:
        """Record that these entries were handed out to be applied to the state machine."""
        index = entries[-1].index
        assert self.applying < index <= self.committed
        self.applying = index
        self._applying_bytes += entry_bytes(entries)
        # If the size limit truncated this batch, the next entry would exceed the limit, so pause.
        truncated = index < self._max_appliable_index(allow_unstable=allow_unstable)
        self._applying_paused = self._applying_bytes >= self._applying_bytes_max or truncated

    def applied_to(self, index: int, size_bytes: int) -> None:
        """Record that the log is applied up to `index`.

        `size_bytes` is the size of the entries that were applied since the previous call.
        """
        assert self.applied <= index <= self.committed, (index, self.describe())
        self.applied = index
        self.applying = max(self.applying, index)
        self._applying_bytes = max(0, self._applying_bytes - size_bytes)
        self._applying_paused = self._applying_bytes >= self._applying_bytes_max

    def describe(self) -> str:
        """Format the indexes of this log for assertion messages."""
        return (
            f"log of ({self.offset}, {self.last}], stable {self.stable}, committed "
            f"{self.committed}, applying {self.applying}, applied {self.applied}"
        )
