"""The size limit of the memory engine. `test_engine.py` checks the rest of its behaviour."""

import asyncio

from dynakv import limits
from dynakv.core.store.operations import CountRecords, RemoveRows
from dynakv.errors import StorageError
from dynakv.storage.memory import MemoryEngine
from tests.storage.test_engine import KEYSPACE, LAYOUT, commit, put, submit

ROW_BYTES = limits.storage.IN_MEMORY_ROW_BYTES


def test_the_used_space_follows_writes_and_removals() -> None:
    async def test() -> None:
        engine = MemoryEngine("n1", LAYOUT, 10_000)
        await commit(engine, put(b"k", bytes(999)))
        assert engine.disk_space().free_bytes == 9_000 - ROW_BYTES
        await commit(engine, put(b"k", None, 2))
        assert engine.disk_space().used_bytes == 1 + ROW_BYTES
        await commit(engine, RemoveRows(KEYSPACE, [0, 0], [b"k", b"absent"]))
        assert engine.disk_space().used_bytes == 0

    asyncio.run(test())


def test_a_transaction_beyond_the_limit_stops_the_engine() -> None:
    async def test() -> None:
        engine = MemoryEngine("n1", LAYOUT, 10_000)
        failure = await submit(engine.commit_soon, put(b"k", bytes(10_000)))
        assert isinstance(failure, StorageError)
        assert "storage.in_memory_bytes_max is 10,000" in str(failure)
        assert await submit(engine.read_soon, CountRecords(KEYSPACE)) is failure
        assert engine.disk_space().used_bytes == engine.commit_sequence == 0

    asyncio.run(test())
