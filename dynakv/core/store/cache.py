"""The record cache of a node: the newest rows that STORE has reported, bounded in bytes.

It is filled only from STORE replies, so nothing is served from it that was not on disk. Also a key
that is known to be absent is an entry.

Eviction is by marking (Borodin and El-Yaniv, "Online Computation and Competitive Analysis", 1998,
chapter 3): an entry that is used is marked, only unmarked ones go, and when none of them is left
the marks end, but for the newest. That approximates LRU, and a hit is one look into one table,
where LRU also relinks a list that no cache of the processor holds. What is used often is marked
early, so the unmarked go last one first, and of the keyspace that has most of them.

What makes it hard is order. Reads and writes run beside each other, so a read reply may show a row
older than a write that was reported before it, or newer than one that is reported after it. Three
rules keep every entry at least as new as all that STORE has reported for its key:

* Rows only grow (`record.merge`), so of two records of one key the one that covers the other is
  the newer, whichever was reported first; an entry never goes back.
* Where there is no entry to compare with, a read reply is not taken if a write of its key was
  reported since the read was asked. For that, and only while reads are outstanding, writes are
  numbered and the last number of each written key is remembered; a read knows the number at which
  it was asked.
* A row that was collected breaks the growth, so `invalidate` counts as a write, and a reply that is
  newer than its entry but may be older than a write removes the entry rather than replace it.

Rejected: a version per key (costs memory for every key ever written), and dropping all replies
when anything was written meanwhile (nothing would be cached under steady writes).
"""

from collections import defaultdict
from enum import Enum
from itertools import compress, count, repeat, starmap
from operator import is_
from typing import Final

from dynakv import limits
from dynakv.core.record import Record, covers
from dynakv.core.store.operations import Corrupt, Row


class Miss(Enum):
    """The type of MISS."""

    MISS = "miss"


MISS: Final = Miss.MISS  # the cache does not know; None: it knows that there is no record

ENTRY_OVERHEAD_BYTES: Final = 640
"""What an entry costs beside its key and value in CPython 3.11 on 64 bits: a Record and its five
large integers, two bytes headers and its place in a dict, about 450 together; the rest is
slack for tables that just grew or shrank. An entry without a record counts the same."""

ENTRY_SHARE: Final = 8  # a larger part of the cache than 1/8 is no entry: it would evict thousands

_Entries = defaultdict[int, dict[bytes, Record | None]]  # by keyspace, as they were marked


class RecordCache:
    """Records by keyspace id and key. `hits` and `misses` only ever rise.

    Invariant: bytes_used <= bytes_max, counted with ENTRY_BYTES per entry; no key is both marked
    and unmarked.
    """

    __slots__ = (
        "_marked",
        "_reads",
        "_ticket_min",
        "_unmarked",
        "_writes",
        "_written",
        "bytes_max",
        "bytes_used",
        "hits",
        "misses",
    )

    def __init__(self, bytes_max: int) -> None:
        """Begin empty; with `bytes_max` 0 nothing is ever kept."""
        self.bytes_max = bytes_max
        self.bytes_used = 0
        self.hits = 0
        self.misses = 0
        self._marked: _Entries = defaultdict(dict)
        self._unmarked: _Entries = defaultdict(dict)
        self._reads = 0  # reads asked and not yet ended
        self._writes = 0  # number of the last write; counts on only while reads are outstanding
        self._written: dict[tuple[int, bytes], int] = {}  # the last write of each key
        # reads asked before this write can no longer be compared with `_written`
        self._ticket_min = 0

    def __len__(self) -> int:
        """Return the number of entries."""
        return sum(map(len, [*self._marked.values(), *self._unmarked.values()]))

    def get(self, keyspace: int, key: bytes) -> Record | Miss | None:
        """Return the record, None where there certainly is none, or MISS."""
        row = self._touch(keyspace, key)
        if row is MISS:
            self.misses += 1
        else:
            self.hits += 1
        return row

    def get_all(self, keyspace: int, keys: list[bytes]) -> tuple[list[Record | Miss | None], int]:
        """Return what `get` says of each key, only faster, and how many are MISS."""
        rows = list(map(self._marked[keyspace].get, keys, repeat(MISS)))
        missed = 0
        for i in compress(count(), map(is_, rows, repeat(MISS))):
            rows[i] = self._touch(keyspace, keys[i])
            missed += rows[i] is MISS
        self.misses += missed
        self.hits += len(rows) - missed
        return rows, missed

    def apply_write(self, keyspace: int, key: bytes, row: Row) -> None:
        """Take the row that a completed write left behind; a damaged one is not kept."""
        if self._reads:
            self._record_write((keyspace, key))
        if not isinstance(row, Record):
            self._evict(keyspace, key)
            return
        old = self._touch(keyspace, key)
        # A read may have shown what a write still unreported has made of the row.
        if old is MISS or old is None or old.value_time < row.value_time or not covers(old, row):
            self._insert(keyspace, key, old, row)
        elif _conflicts(old, row):
            self._evict(keyspace, key)

    def apply_writes(self, keyspace: int, rows: list[Record]) -> None:
        """Take the rows that a completed write left behind; as `apply_write` for each, only faster."""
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
            marked = self._marked[keyspace]  # the marks may have ended

    def invalidate(self, keyspace: int, key: bytes) -> None:
        """Drop what is known of a key whose row was removed from the disk."""
        self.apply_write(keyspace, key, None)

    def drop(self, keyspace: int) -> None:
        """Forget all keys of a keyspace whose id is never used again. O(entries)."""
        for entries in (self._marked, self._unmarked):
            self.bytes_used -= sum(starmap(_size, entries.pop(keyspace, {}).items()))

    def begin_read(self) -> int:
        """Return a ticket for a read that is asked now; each must be ended once."""
        self._reads += 1
        return self._writes

    def fill(self, ticket: int, keyspace: int, key: bytes, row: Row) -> None:
        """Take a row that the read of this ticket found; call it before `end_read`."""
        if isinstance(row, Corrupt):
            self._evict(keyspace, key)
            return
        old = self._touch(keyspace, key)
        if old is not MISS and (row is None or (old is not None and covers(old, row))):
            if row is not None and old is not None and _conflicts(old, row):
                self._evict(keyspace, key)
            return
        if ticket >= self._ticket_min and self._written.get((keyspace, key), 0) <= ticket:
            self._insert(keyspace, key, old, row)
        else:
            self._evict(keyspace, key)

    def end_read(self, ticket: int) -> None:
        """Take note that the read of this ticket has replied, whatever it replied."""
        assert self._reads > 0
        assert ticket <= self._writes
        self._reads -= 1
        if not self._reads:
            self._written.clear()

    def _record_write(self, where: tuple[int, bytes]) -> None:
        self._writes += 1
        self._written[where] = self._writes
        if len(self._written) > limits.WRITTEN_KEYS_MAX:
            self._written.clear()
            self._ticket_min = self._writes

    def _touch(self, keyspace: int, key: bytes) -> Record | Miss | None:
        """Return the entry of a key, which is marked from now on."""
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
        """Set the entry, of which `_touch` just said `old`, and evict what is beyond the bound."""
        size = _size(key, row)
        if size * ENTRY_SHARE > self.bytes_max:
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
        """Unmark all but the newest entries: a write that they must outlast may be unreported."""
        self._unmarked, self._marked = self._marked, defaultdict(dict)
        for keyspace, entries in self._unmarked.items():
            spared = min(len(entries) // ENTRY_SHARE, limits.WRITTEN_KEYS_MAX)
            self._marked[keyspace] = dict(entries.popitem() for _ in range(spared))

    def _evict(self, keyspace: int, key: bytes) -> None:
        if self._touch(keyspace, key) is not MISS:
            self.bytes_used -= _size(key, self._marked[keyspace].pop(key))


def _conflicts(old: Record, row: Record) -> bool:
    """Say whether two records have the same stamps and are not the same: a client reused one.

    The disk knows which of them counts; `old` covers `row`.
    """
    return old.checksum != row.checksum and covers(row, old)


def _size(key: bytes, row: Record | None) -> int:
    value = row.value if row is not None else None
    return ENTRY_OVERHEAD_BYTES + len(key) + (len(value) if value is not None else 0)
