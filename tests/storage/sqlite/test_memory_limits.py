"""Tests that the memtables and SQLite's page caches stay within their shares of the budget."""

import tracemalloc
from pathlib import Path

import apsw
import pytest

from dynakv import limits
from dynakv.core.record import make_record
from dynakv.core.store.memory_budget import divide_budget
from dynakv.core.store.operations import MergeRecords, ReadRecords
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.storage.sqlite.store import Store
from tests.support.processes import async_test

LAYOUT = encode(first_layout([Member(NodeId("n1"), "127.0.0.1:1")], []))
SHARES = divide_budget(limits.memory.DATA_BYTES_MIN)


def keys_of(batch: int, rows: int) -> list[bytes]:
    return [b"%d:%d" % (batch, i) for i in range(rows)]


def put(keys: list[bytes], value_bytes: int, version: int = 1) -> MergeRecords:
    # As in a real request, each record has its own value and its own large integers.
    records = [
        make_record(key, bytes(value_bytes), 2**40 + i, 2**56 + version + i, 2**63 + i)
        for i, key in enumerate(keys)
    ]
    return MergeRecords(1, [0] * len(keys), records)


@pytest.mark.slow
@pytest.mark.parametrize(("rows", "value_bytes"), [(1_000, 1_000), (4, 1 << 20)])
@async_test
async def test_memtables_and_page_caches_stay_within_their_shares(
    tmp_path: Path, rows: int, value_bytes: int
) -> None:
    other_bytes = apsw.memory_used()  # Earlier tests may have left connections open.
    store = await Store.open(tmp_path, "n1", LAYOUT, memory=SHARES)
    try:
        batches = range(2 * SHARES.page_caches_bytes // (rows * value_bytes))
        samples = []
        for batch in batches:
            await store.commit([put(keys_of(batch, rows), value_bytes)])
            samples.append(store.memory_usage())
        for batch in batches:
            await store.read(ReadRecords(1, [0] * rows, keys_of(batch, rows)))
            samples.append(store.memory_usage())
    finally:
        await store.close()
    memtables_bytes = max(sample.memtables_bytes for sample in samples)
    assert SHARES.memtables_bytes // 4 < memtables_bytes <= SHARES.memtables_bytes
    page_caches_bytes = max(sample.page_caches_bytes for sample in samples) - other_bytes
    assert SHARES.page_caches_bytes // 4 < page_caches_bytes <= SHARES.page_caches_bytes


@pytest.mark.parametrize("value_bytes", [1, 2_000])
@async_test
async def test_the_counted_size_of_the_memtables_covers_their_real_memory(
    tmp_path: Path, value_bytes: int
) -> None:
    store = await Store.open(tmp_path, "n1", LAYOUT)
    tracemalloc.start()
    try:
        for version in (1, 2, 3):  # A row that is overwritten counts once.
            await store.commit([put(keys_of(0, 1_000), value_bytes, version)])
        await store.commit([put([b"small"], 1)])  # This releases the previous transaction.
        real_bytes, _ = tracemalloc.get_traced_memory()
        assert real_bytes <= store.memory_usage().memtables_bytes < 2 * real_bytes
    finally:
        tracemalloc.stop()
        await store.close()


@async_test
async def test_an_oversized_memtable_is_not_kept_after_its_flush(tmp_path: Path) -> None:
    store = await Store.open(tmp_path, "n1", LAYOUT, memory=SHARES)
    try:
        await store.commit([put([b"k"], limits.api.VALUE_BYTES_HARD_MAX)])
        await store.flush()
        assert store.memory_usage().memtables_bytes == 0
    finally:
        await store.close()
