"""A node's in-memory cache of recently used records, limited in bytes.

The cache is filled only from the results of storage operations, so it never serves data that has
not been on disk. It also caches the absence of a key.

Eviction uses a marking algorithm (Borodin and El-Yaniv, "Online Computation and Competitive
Analysis", 1998, chapter 3). Using an entry marks it, and only unmarked entries are evicted. When no
unmarked entry is left, all marks except the newest are cleared. This approximates LRU, but a hit
costs a single dict lookup, whereas LRU also has to relink a list, which causes CPU cache misses.
Frequently used entries are marked early, so entries are evicted in reverse order of marking, from
the keyspace that has the most unmarked entries.

Storage reads and writes run concurrently. A read result may therefore be older than a write result
that arrived before it, or newer than one that arrives after it. Four rules keep every cache entry
at least as new as everything that storage has reported for its key:

* A write only makes a stored row newer (`record.merge`). The timestamps of two records of one key
  therefore show which is the newer, regardless of which was reported first. An entry is never
  replaced by an older record.
* If there is no entry to compare with, a read result is cached only if no write of its key has
  completed since the read started. To detect that, the cache numbers the writes while reads are in
  flight and stores the last number for each written key. A read's *ticket* is the write number at
  the time it started.
* Purging a row breaks the first rule, so `invalidate` counts as a write. A read result that is
  newer than the entry, but may be older than a write, evicts the entry instead of replacing it.
* A read result is sometimes not cached, for example because it is too large. An older version of
  that row could then arrive late and find no entry to compare with. Two checks reject it. For late
  reads, the cache keeps the timestamps of each uncached row while reads are in flight. For late
  writes, it keeps the highest timestamp of any uncached row, and creates no entry for a write at or
  below that timestamp.

Two alternatives were rejected. A version per key costs memory for every key ever written.
Discarding every read result that overlapped any write would cache nothing under a steady write
load.
"""

from collections import defaultdict
from enum import Enum
from itertools import compress, count, repeat, starmap
from operator import is_
from typing import Final

from dynakv import limits
from dynakv.core.record import Record, Row, covers


class Miss(Enum):
    """The type of the `MISS` sentinel."""

    MISS = "miss"


# The key is not cached. In contrast, None means that the key is known to be absent.
MISS: Final = Miss.MISS

ENTRY_OVERHEAD_BYTES: Final = 640
"""The memory that an entry uses in addition to its key and value, in 64-bit CPython 3.11.

The Record, its five large integers, two bytes headers and the dict slot take about 450 bytes. The
rest is slack for dicts that have just grown or shrunk. An entry for an absent key counts the same.
"""

# An entry larger than 1/8 of the cache is not stored, because it would evict thousands of others.
ENTRY_SIZE_DIVISOR: Final = 8
# When the marks are cleared, the newest 1/8 of a keyspace's entries keep theirs.
_KEPT_MARKS_DIVISOR: Final = 8

_Entries = defaultdict[int, dict[bytes, Record | None]]  # by keyspace, in order of marking


class RecordCache:
    """A cache of records by keyspace ID and key. `hits` and `misses` are cumulative counters.

    Invariants: `bytes_used <= bytes_max`, where each entry also counts `ENTRY_OVERHEAD_BYTES`. A
    key is either marked as recently used, or unmarked and thus evictable, but never both.
    """

    __slots__ = (
        "_marked",
        "_reads",
        "_ticket_min",
        "_uncached",
        "_uncached_time",
        "_unmarked",
        "_writes",
        "_written",
        "bytes_max",
        "bytes_used",
        "hits",
        "misses",
    )

    def __init__(self, bytes_max: int) -> None:
        """Create an empty cache. A `bytes_max` of 0 disables caching."""
        self.bytes_max = bytes_max
        self.bytes_used = 0
        self.hits = 0
        self.misses = 0
        self._marked: _Entries = defaultdict(dict)
        self._unmarked: _Entries = defaultdict(dict)
        self._reads = 0  # the number of storage reads in flight
        self._writes = 0  # the last write number; it advances only while reads are in flight
        self._written: dict[tuple[int, bytes], int] = {}  # the last write number of each key
        # Tickets below this number can no longer be checked against `_written`.
        self._ticket_min = 0
        # The stamps of rows that were read but not cached, and the latest timestamp among them.
        self._uncached: dict[tuple[int, bytes], tuple[int, ...]] = {}
        self._uncached_time = -1

    def __len__(self) -> int:
        """Return the number of cached keys, including those cached as absent."""
        return sum(map(len, [*self._marked.values(), *self._unmarked.values()]))

    def get(self, keyspace: int, key: bytes) -> Record | Miss | None:
        """Return the cached record, None if the key is known to be absent, or `MISS`."""
        row = self._touch(keyspace, key)
        if row is MISS:
            self.misses += 1
        else:
            self.hits += 1
        return row

    def get_all(self, keyspace: int, keys: list[bytes]) -> tuple[list[Record | Miss | None], int]:
        """Return the result of `get` for each key, and the number of misses."""
        rows = list(map(self._marked[keyspace].get, keys, repeat(MISS)))
        missed = 0
        for i in compress(count(), map(is_, rows, repeat(MISS))):
            rows[i] = self._touch(keyspace, keys[i])
            missed += rows[i] is MISS
        self.misses += missed
        self.hits += len(rows) - missed
        return rows, missed

    def apply_write(self, keyspace: int, key: bytes, row: Row) -> None:
        """Update the cache with the row that a completed write left on disk.

        If the row was removed, the entry is evicted.
        """
        if self._reads:
            self._record_write((keyspace, key))
        if row is None:
            self._evict(keyspace, key)
            return
        old = self._touch(keyspace, key)
        if old is MISS and row.value_time <= self._uncached_time:
            return
        # The entry may be newer than this row, if a read has already seen a later write.
        if old is MISS or old is None or old.value_time < row.value_time or not covers(old, row):
            self._insert(keyspace, key, old, row)
        elif _conflicts(old, row):
            self._evict(keyspace, key)

    def apply_writes(self, keyspace: int, rows: list[Record]) -> None:
        """Do the same as `apply_write` for each row, with a fast path for cached keys."""
        marked = self._marked[keyspace]
        for row in rows:
            old = None if self._reads else marked.get(row.key)
            if old is not None and old.value_time < row.value_time:
                growth = len(row.value or b"") - len(old.value or b"")
                if growth <= 0:
                    self.bytes_used += growth
                    marked[row.key] = row
                    continue
            self.apply_write(keyspace, row.key, row)
            marked = self._marked[keyspace]  # Eviction may have cleared the marks.

    def invalidate(self, keyspace: int, key: bytes) -> None:
        """Evict the entry of a key whose row was removed from disk."""
        self.apply_write(keyspace, key, None)

    def drop(self, keyspace: int) -> None:
        """Evict all entries of a dropped keyspace, whose ID is never reused. Takes O(entries)."""
        for entries in (self._marked, self._unmarked):
            self.bytes_used -= sum(starmap(_size, entries.pop(keyspace, {}).items()))

    def begin_read(self) -> int:
        """Register the start of a storage read, and return a ticket for it.

        The ticket is a counter value with which `fill` detects writes that overlapped the read. The
        caller must pass each ticket to `end_read` exactly once.
        """
        self._reads += 1
        return self._writes

    def fill(self, ticket: int, keyspace: int, key: bytes, row: Row) -> None:
        """Cache a row that a storage read returned, unless it may already be stale.

        `ticket` is the value that `begin_read` returned for that read. Call this before `end_read`.
        """
        old = self._touch(keyspace, key)
        if old is not MISS and (row is None or (old is not None and covers(old, row))):
            if row is not None and old is not None and _conflicts(old, row):
                self._evict(keyspace, key)
            return
        cache_key = keyspace, key
        newest = self._uncached.get(cache_key, ())
        not_written = ticket >= self._ticket_min and self._written.get(cache_key, 0) <= ticket
        if not_written and not (newest and _stamps(row) < newest):
            self._insert(keyspace, key, old, row)
        else:
            self._evict(keyspace, key)
        if row is not None and key not in self._marked[keyspace]:
            self._uncached[cache_key] = max(newest, _stamps(row))
            self._uncached_time = max(self._uncached_time, row.value_time)
            if len(self._uncached) > limits.storage.CACHE_WRITTEN_KEYS_MAX:
                self._uncached.clear()
                self._writes += 1
                self._ticket_min = self._writes

    def end_read(self, ticket: int) -> None:
        """Register that a storage read has finished or failed. `ticket` is from `begin_read`."""
        assert self._reads > 0
        assert ticket <= self._writes
        self._reads -= 1
        if not self._reads:
            self._written.clear()
            self._uncached.clear()

    def _record_write(self, cache_key: tuple[int, bytes]) -> None:
        self._writes += 1
        self._written[cache_key] = self._writes
        if len(self._written) > limits.storage.CACHE_WRITTEN_KEYS_MAX:
            self._written.clear()
            self._ticket_min = self._writes

    def _touch(self, keyspace: int, key: bytes) -> Record | Miss | None:
        """Return a key's cached record, or `MISS`, and mark it as recently used."""
        marked = self._marked[keyspace]
        row = marked.get(key, MISS)
        if row is MISS:
            row = self._unmarked[keyspace].pop(key, MISS)
            if row is not MISS:
                marked[key] = row
        return row

    def _insert(
        self, keyspace: int, key: bytes, old: Record | Miss | None, row: Record | None
    ) -> None:
        """Set the entry of a key, and evict others until the cache is within its limit.

        `old` is the value that `_touch` has just returned for this key.
        """
        size = _size(key, row)
        if size * ENTRY_SIZE_DIVISOR > self.bytes_max:
            self._evict(keyspace, key)
            return
        self._marked[keyspace][key] = row
        self.bytes_used += size if old is MISS else size - _size(key, old)
        while self.bytes_used > self.bytes_max:
            entries = max(self._unmarked.values(), key=len, default=None)
            if not entries:
                self._clear_marks()
            else:
                self.bytes_used -= _size(*entries.popitem())

    def _clear_marks(self) -> None:
        """Make all cache entries evictable again, except the most recently marked ones.

        A read may have cached a row that is newer than a write whose result has not arrived yet.
        That row must stay cached until then, or the older row of the write would take its place.
        """
        self._unmarked, self._marked = self._marked, defaultdict(dict)
        for keyspace, entries in self._unmarked.items():
            spared = min(len(entries) // _KEPT_MARKS_DIVISOR, limits.storage.CACHE_WRITTEN_KEYS_MAX)
            self._marked[keyspace] = dict(entries.popitem() for _ in range(spared))

    def _evict(self, keyspace: int, key: bytes) -> None:
        if self._touch(keyspace, key) is not MISS:
            self.bytes_used -= _size(key, self._marked[keyspace].pop(key))


def _conflicts(old: Record, row: Record) -> bool:
    """Return True if two records have the same timestamps and writer IDs but different content.

    This happens when a client reuses a timestamp, and only the disk can tell which record won. The
    caller has already checked that `old` is at least as new as `row`.
    """
    return old.checksum != row.checksum and covers(row, old)


def _stamps(row: Record | None) -> tuple[int, ...]:
    """Return a tuple that orders the successive versions of one row on disk."""
    if row is None:
        return ()
    return row.value_time, row.value_writer, row.expiry_time, row.expiry_writer


def _size(key: bytes, row: Record | None) -> int:
    value = row.value if row is not None else None
    return ENTRY_OVERHEAD_BYTES + len(key) + (len(value) if value is not None else 0)
