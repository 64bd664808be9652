"""Tests that the record cache respects its size limit and never serves a stale row."""

from collections.abc import Callable

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.record import Record, Row, make_expiry_record, make_record, merge
from dynakv.core.store import cache as store_cache
from dynakv.core.store.cache import ENTRY_OVERHEAD_BYTES, ENTRY_SIZE_DIVISOR, MISS, RecordCache

KS = 7
LARGE = 1 << 20


def version(time: int, key: bytes = b"k", size: int = 1) -> Record:
    return make_record(key, b"v" * size, 0, time, 1)


def entries_of(cache: RecordCache) -> list[tuple[bytes, Record | None]]:
    """Return all entries, the unmarked ones first."""
    return [*cache._unmarked[KS].items(), *cache._marked[KS].items()]


def test_written_rows_are_served_and_hits_and_misses_are_counted() -> None:
    cache = RecordCache(LARGE)
    assert cache.get(KS, b"k") is MISS
    cache.apply_write(KS, b"k", version(1))
    assert cache.get(KS, b"k") == version(1)
    assert cache.get(KS + 1, b"k") is MISS
    assert (cache.hits, cache.misses) == (1, 2)


def test_read_results_are_cached_including_absent_keys() -> None:
    cache = RecordCache(LARGE)
    ticket = cache.begin_read()
    cache.fill(ticket, KS, b"k", version(1))
    cache.fill(ticket, KS, b"absent", None)
    cache.end_read(ticket)
    assert cache.get(KS, b"k") == version(1)
    assert cache.get(KS, b"absent") is None


def test_a_read_that_a_write_overtook_is_not_cached_even_if_the_write_was_evicted() -> None:
    cache = RecordCache(8 * (ENTRY_OVERHEAD_BYTES + 100))
    ticket = cache.begin_read()
    cache.apply_write(KS, b"k", version(2))
    for i in range(20):
        cache.apply_write(KS, b"other%d" % i, version(1))
    assert cache.get(KS, b"k") is MISS
    cache.fill(ticket, KS, b"k", version(1))
    cache.fill(ticket, KS, b"untouched", None)
    cache.end_read(ticket)
    assert cache.get(KS, b"k") is MISS
    assert cache.get(KS, b"untouched") is None


def test_a_read_started_after_a_write_is_cached_while_an_older_read_is_in_flight() -> None:
    cache = RecordCache(LARGE)
    old = cache.begin_read()
    cache.apply_write(KS, b"k", None)
    new = cache.begin_read()
    cache.fill(new, KS, b"k", version(1))
    assert cache.get(KS, b"k") == version(1)
    cache.end_read(new)
    cache.end_read(old)


def test_an_older_read_does_not_replace_an_entry() -> None:
    cache = RecordCache(LARGE)
    ticket = cache.begin_read()
    cache.apply_write(KS, b"k", version(2))
    cache.fill(ticket, KS, b"k", version(1))
    cache.fill(ticket, KS, b"k", None)
    assert cache.get(KS, b"k") == version(2)


def test_a_late_write_result_does_not_replace_a_newer_entry_from_a_read() -> None:
    cache = RecordCache(LARGE)
    ticket = cache.begin_read()
    cache.fill(ticket, KS, b"k", version(2))  # The write is committed, but its result is pending.
    cache.end_read(ticket)
    cache.apply_write(KS, b"k", version(1))
    assert cache.get(KS, b"k") == version(2)
    cache.apply_write(KS, b"k", version(3))
    assert cache.get(KS, b"k") == version(3)


def test_a_read_that_overlaps_a_write_and_is_newer_than_the_entry_evicts_it() -> None:
    cache = RecordCache(LARGE)
    ticket = cache.begin_read()
    cache.apply_write(KS, b"k", version(1))
    cache.fill(ticket, KS, b"k", version(2))
    assert cache.get(KS, b"k") is MISS


def test_a_record_with_one_newer_register_replaces_the_entry() -> None:
    cache = RecordCache(LARGE)
    cache.apply_write(KS, b"k", version(5))
    extended = merge(version(5), make_expiry_record(b"k", 99, 6, 1))
    cache.apply_write(KS, b"k", extended)
    assert cache.get(KS, b"k") == extended


def test_an_earlier_read_does_not_restore_an_invalidated_key() -> None:
    cache = RecordCache(LARGE)
    cache.apply_write(KS, b"k", version(1))
    before = cache.begin_read()
    cache.invalidate(KS, b"k")
    after = cache.begin_read()
    cache.fill(before, KS, b"k", version(1))
    assert cache.get(KS, b"k") is MISS
    cache.fill(after, KS, b"k", None)
    cache.fill(before, KS, b"k", version(1))
    assert cache.get(KS, b"k") is MISS


def test_unused_entries_are_evicted_before_used_ones() -> None:
    cache = RecordCache(8 * (ENTRY_OVERHEAD_BYTES + 2))
    for i in range(9):  # The last write clears the marks of the others.
        cache.apply_write(KS, b"%d" % i, version(1))
    cache.get(KS, b"1")
    cache.get_all(KS, [b"2"])
    cache.apply_write(KS, b"3", version(2))
    for i in range(4):
        cache.apply_write(KS + 1, b"%d" % i, version(1))
    assert [key for key, _ in entries_of(cache)] == [b"8", b"1", b"2", b"3"]


def test_unmarked_entries_can_be_replaced_invalidated_and_dropped() -> None:
    cache = RecordCache(8 * (ENTRY_OVERHEAD_BYTES + 2))
    cache.apply_writes(KS, [*(version(1, b"%d" % i) for i in range(9)), version(2, b"1")])
    assert entries_of(cache)[-1] == (b"1", version(2, b"1"))
    cache.invalidate(KS, b"2")
    assert cache.get_all(KS, [b"1", b"2", b"3"]) == ([version(2, b"1"), MISS, version(1, b"3")], 1)
    cache.drop(KS)
    assert (len(cache), cache.bytes_used) == (0, 0)


def test_an_oversized_value_evicts_only_its_own_entry() -> None:
    cache = RecordCache(LARGE)
    cache.apply_write(KS, b"other", version(1))
    cache.apply_write(KS, b"k", version(1))
    cache.apply_write(KS, b"k", version(2, size=LARGE // ENTRY_SIZE_DIVISOR))
    assert cache.get(KS, b"k") is MISS
    assert cache.get(KS, b"other") == version(1)


def test_a_cache_of_size_zero_stores_nothing() -> None:
    cache = RecordCache(0)
    cache.apply_write(KS, b"k", version(1))
    cache.fill(cache.begin_read(), KS, b"k", version(1))
    assert cache.get(KS, b"k") is MISS
    assert len(cache) == 0


def test_write_tracking_during_slow_reads_is_bounded_and_cleared_afterwards() -> None:
    cache = RecordCache(LARGE)
    slow = cache.begin_read()
    for i in range(limits.storage.CACHE_WRITTEN_KEYS_MAX + 10):
        cache.apply_write(KS, b"%d" % i, None)
    assert len(cache._written) <= limits.storage.CACHE_WRITTEN_KEYS_MAX
    late = cache.begin_read()
    cache.fill(slow, KS, b"k", version(1))  # The ticket is too old, so the row is not cached.
    assert cache.get(KS, b"k") is MISS
    cache.fill(late, KS, b"k", version(1))
    assert cache.get(KS, b"k") == version(1)
    cache.end_read(slow)
    cache.end_read(late)
    assert not cache._written


def test_writes_are_not_tracked_while_no_read_is_in_flight() -> None:
    cache = RecordCache(LARGE)
    cache.apply_write(KS, b"k", version(1))
    assert not cache._written


keys = st.integers(0, 5).map(lambda i: b"%d" % i)
steps = st.lists(
    st.tuples(
        st.sampled_from(["write", "report", "start_read", "snapshot", "reply", "collect", "get"]),
        keys,
        st.integers(0, 400),
        st.integers(0, 9),
    ),
    max_size=60,
)


class Disk:
    """A model of the storage engine's concurrency, as the cache sees it.

    Write results arrive in order but late, and a read sees the state at any moment between its
    start and its result.
    """

    def __init__(self, cache: RecordCache) -> None:
        self.cache = cache
        self.rows: dict[bytes, Record] = {}
        self.unreported: list[tuple[bytes, Row]] = []
        self.reads: list[tuple[int, dict[bytes, Record] | None]] = []
        self.seen: dict[bytes, int] = {}  # the newest timestamp reported for each key
        self.time = 0

    def write(self, key: bytes, size: int, pick: int) -> None:
        self.time += 1
        record = make_record(key, b"v" * size, 0, self.time, 1)
        self.rows[key] = record
        self.unreported.append((key, record))

    def collect(self, key: bytes, size: int, pick: int) -> None:
        self.rows.pop(key, None)
        self.unreported.append((key, None))

    def report(self, key: bytes, size: int, pick: int) -> None:
        if self.unreported:
            done, row = self.unreported.pop(0)
            self.cache.apply_write(KS, done, row)
            if isinstance(row, Record):
                self.observe(done, row)
            else:
                self.seen.pop(done, None)

    def start_read(self, key: bytes, size: int, pick: int) -> None:
        self.reads.append((self.cache.begin_read(), None))

    def snapshot(self, key: bytes, size: int, pick: int) -> None:
        if self.reads:
            i = pick % len(self.reads)
            self.reads[i] = (self.reads[i][0], dict(self.rows))

    def reply(self, key: bytes, size: int, pick: int) -> None:
        if self.reads:
            ticket, snapshot_rows = self.reads.pop(pick % len(self.reads))
            rows = self.rows if snapshot_rows is None else snapshot_rows
            for each in (b"%d" % i for i in range(6)):
                row = rows.get(each)
                self.cache.fill(ticket, KS, each, row)
                if row is not None and self.rows.get(each) is not None:
                    self.observe(each, row)
            self.cache.end_read(ticket)

    def get(self, key: bytes, size: int, pick: int) -> None:
        row = self.cache.get(KS, key)
        if row is None:
            assert key not in self.seen
        elif isinstance(row, Record):
            assert row.value_time >= self.seen.get(key, 0)

    def observe(self, key: bytes, row: Record) -> None:
        self.seen[key] = max(self.seen.get(key, 0), row.value_time)


START_READ = ("start_read", b"0", 0, 0)
READ = [START_READ, ("reply", b"0", 0, 0)]


# A read returns a row that is too large to cache, and then an older write result arrives.
@example([("write", b"0", 1, 0), ("write", b"0", 400, 0), *READ, ("report", b"0", 0, 0)])
# The same, but the older row comes from a concurrent read.
@example(
    [
        ("write", b"0", 1, 0),
        START_READ,
        ("snapshot", b"0", 0, 0),
        ("write", b"0", 400, 0),
        START_READ,
        ("reply", b"0", 0, 1),
        ("reply", b"0", 0, 0),
    ]
)
# A read that overlapped a write is not cached, and then an older write result arrives.
@example(
    [
        START_READ,
        *([("write", b"0", 1, 0)] * 3),
        ("report", b"0", 0, 0),
        ("reply", b"0", 0, 0),
        ("report", b"0", 0, 0),
    ]
)
@given(steps)
@settings(max_examples=400)
def test_the_cache_never_serves_stale_rows_and_respects_its_size_limit(
    actions: list[tuple[str, bytes, int, int]],
) -> None:
    cache = RecordCache(ENTRY_SIZE_DIVISOR * (ENTRY_OVERHEAD_BYTES + 300))
    disk = Disk(cache)
    # A purge breaks the timestamp order, so it runs only when no write result is pending.
    for action, key, size, pick in actions:
        if action == "collect" and disk.unreported:
            continue
        step: Callable[[bytes, int, int], None] = getattr(disk, action)
        step(key, size, pick)
        if action == "collect":
            disk.report(key, size, pick)
        for each in (b"%d" % i for i in range(6)):
            disk.get(each, size, pick)
        entries = entries_of(cache)
        assert cache.bytes_used <= cache.bytes_max
        assert cache.bytes_used == sum(store_cache._size(*entry) for entry in entries)
    while disk.unreported:
        disk.report(b"", 0, 0)
    for key, row in entries_of(cache):
        assert row == disk.rows.get(key)


batches = st.lists(
    st.lists(
        st.builds(
            version, st.integers(1, 6), st.sampled_from([b"a", b"b", b"c"]), st.integers(0, 3)
        ),
        max_size=5,
    ),
    max_size=5,
)


@given(
    batches,
    st.booleans(),
    st.sampled_from([0, 2 * (ENTRY_OVERHEAD_BYTES + 9) * ENTRY_SIZE_DIVISOR, LARGE]),
)
def test_apply_writes_is_equivalent_to_apply_write_for_each_row(
    actions: list[list[Record]], reading: bool, bytes_max: int
) -> None:
    one, other = RecordCache(bytes_max), RecordCache(bytes_max)
    tickets = [cache.begin_read() if reading else 0 for cache in (one, other)]
    for rows in actions:
        one.apply_writes(KS, rows)
        for row in rows:
            other.apply_write(KS, row.key, row)
        assert entries_of(one) == entries_of(other)
        assert one.bytes_used == other.bytes_used
    if reading:
        for cache, ticket in zip((one, other), tickets, strict=True):
            cache.fill(ticket, KS, b"a", version(3, b"a"))
            cache.end_read(ticket)
        assert one.get(KS, b"a") == other.get(KS, b"a")


@given(st.lists(st.sampled_from([b"a", b"b", b"c", b"d"]), max_size=8))
def test_get_all_is_equivalent_to_get_for_each_key(keys: list[bytes]) -> None:
    one, other = RecordCache(LARGE), RecordCache(LARGE)
    for cache in (one, other):
        cache.apply_writes(KS, [version(1, b"a"), version(1, b"b")])
        ticket = cache.begin_read()
        cache.fill(ticket, KS, b"c", None)
        cache.end_read(ticket)
    rows, missed = one.get_all(KS, keys)
    assert rows == [other.get(KS, key) for key in keys]
    assert (one.hits, one.misses) == (other.hits, other.misses)
    assert missed == one.misses
    assert entries_of(one) == entries_of(other)


@pytest.mark.parametrize("read", [False, True])
def test_different_records_with_the_same_stamp_evict_the_entry(read: bool) -> None:
    cache = RecordCache(LARGE)
    first, other = make_record(b"k", b"a", 0, 1, 1), make_record(b"k", b"b", 0, 1, 1)
    cache.apply_write(KS, b"k", first)
    if read:
        cache.fill(cache.begin_read(), KS, b"k", other)
    else:
        cache.apply_write(KS, b"k", other)
    assert cache.get(KS, b"k") is MISS
    cache.apply_write(KS, b"k", other)
    cache.apply_write(KS, b"k", other)
    assert cache.get(KS, b"k") == other


@pytest.mark.parametrize("cold", [KS, KS + 1])
def test_hot_keys_outlast_a_stream_of_keys_that_are_written_once(cold: int) -> None:
    cache = RecordCache(1_000 * (ENTRY_OVERHEAD_BYTES + 8))
    for i in range(10_000):
        if cache.get(KS, hot := b"hot%d" % (i % 200)) is MISS:
            cache.apply_write(KS, hot, version(1))
        cache.apply_write(cold, b"%d" % i, version(1))
    assert cache.misses == 200


def test_a_freshly_read_entry_survives_the_clearing_of_marks() -> None:
    for before in range(90, 110):
        cache = RecordCache(100 * (ENTRY_OVERHEAD_BYTES + 4))
        cache.apply_writes(KS, [version(1, b"%03d" % i) for i in range(before)])
        cache.fill(cache.begin_read(), KS, b"k", version(2))
        cache.apply_writes(KS, [*(version(1, b"n%02d" % i) for i in range(5)), version(1)])
        assert cache.get(KS, b"k") == version(2)
