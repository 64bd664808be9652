"""Tests that commits are logged before they are acknowledged, and flushed afterwards."""

import asyncio
import random
import shutil
import tracemalloc
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.raft.messages import MemberId
from dynakv.core.record import Record, Row, RowKey, make_record
from dynakv.core.statemachine.commands import Delete, Put, RaftCommand
from dynakv.core.statemachine.schema import uninitialized_state
from dynakv.core.statemachine.write_batch import GroupWrite, RaftWrite, RaftWriteResult
from dynakv.core.store import operations as store_operations
from dynakv.core.store.operations import (
    CountLive,
    CountRecords,
    CountRecordsResult,
    MergeRecords,
    PurgeRecords,
    PutMetadata,
    ReadRecords,
    ScanRecords,
    WriteOperation,
    count_live,
    strip_value,
)
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.errors import CorruptionError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import commit_log, pages
from dynakv.storage.sqlite.store import Store
from dynakv.storage.sqlite.wal_check import FRAME_BYTES

LAYOUT = encode(first_layout([Member(NodeId("n1"), "127.0.0.1:1")], []))
DATABASES = ("dynakv.db", "commitlog.db")
SMALL_LOG_BYTES = 3_000  # a memtable size in bytes at which most commits cause a flush


def with_store(
    path: Path,
    scenario: Callable[[Store], Awaitable[None]],
    log_bytes_max: int = SMALL_LOG_BYTES,
) -> None:
    async def run() -> None:
        store = await Store.open(path, "n1", LAYOUT, log_bytes_max=log_bytes_max)
        try:
            await scenario(store)
        finally:
            await store.close()

    asyncio.run(run())


def put(key: bytes, time: int, value: bytes = b"v") -> MergeRecords:
    return MergeRecords(1, [0], [make_record(key, value, 0, time, 7)])


async def read_one(store: Store, request: store_operations.ReadOperation) -> object:
    future = asyncio.get_running_loop().create_future()
    store.read_soon([request], future.set_result)
    (reply,) = await future
    return reply


class Model:
    """A reference model that applies the storage operations to a dict."""

    def __init__(self) -> None:
        self.rows: dict[RowKey, Row] = {}

    def commit(
        self, operations: list[WriteOperation]
    ) -> list[store_operations.WriteOperationResult]:
        writes, results = store_operations.apply(operations, self.rows)
        self.rows.update(writes)
        self.rows = {row_key: row for row_key, row in self.rows.items() if row is not None}
        return results

    def rows_in(self, groups: list[int]) -> dict[bytes, Row]:
        found = {w[2]: row for w, row in self.rows.items() if w[1] in groups}
        return dict(sorted(found.items()))


def group_of(key: bytes) -> int:
    return key[-1] % 3


def random_operation(rng: random.Random, model: Model, time: int) -> WriteOperation:
    keys = [b"k%03d" % rng.randrange(200) for _ in range(rng.choice([1, 3, 30]))]
    groups = [group_of(key) for key in keys]
    if rng.random() < 0.3:
        rows = [model.rows.get((1, g, k)) for g, k in zip(groups, keys, strict=True)]
        sums = [row.checksum if isinstance(row, Record) else 0 for row in rows]
        return PurgeRecords(1, groups, keys, sums)
    values = [rng.choice([None, b"", rng.randbytes(50)]) for _ in keys]
    return MergeRecords(
        1, groups, [make_record(k, v, 0, time, 7) for k, v in zip(keys, values, strict=True)]
    )


async def scan_all(store: Store, groups: list[int], rows_max: int, *, keys_only: bool) -> list[Row]:
    """Scan these groups page by page, and return all their rows."""
    found: list[Row] = []
    after = None
    while True:
        page = await store.scan(
            ScanRecords(1, groups, b"", after, None, rows_max, 1 << 20, keys_only)
        )
        assert page.keys == sorted(page.keys)
        found += page.rows
        if page.next is None:
            return found
        assert after is None or page.next > after
        after = page.next


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.slow
def test_reads_scans_and_counts_see_unflushed_rows(tmp_path: Path, seed: int) -> None:
    rng, model, clock = random.Random(seed), Model(), iter(range(1 << 40, 1 << 41))

    async def run(store: Store) -> None:
        for _ in range(25):
            batch = [random_operation(rng, model, next(clock)) for _ in range(2)]
            assert await store.commit(batch) == model.commit(batch)
            groups = rng.choice([[0], [1, 2], [0, 1, 2]])
            expected = list(model.rows_in(groups).values())
            size = rng.choice([1, 7, 256])
            assert await scan_all(store, groups, size, keys_only=False) == expected
            assert await scan_all(store, groups, size, keys_only=True) == [
                strip_value(row) for row in expected if row
            ]
            keys = [b"k%03d" % i for i in range(200)]
            read = await store.read(ReadRecords(1, [group_of(k) for k in keys], keys))
            assert read.rows == [model.rows.get((1, group_of(k), k)) for k in keys]
        records = [row for row in model.rows.values() if isinstance(row, Record)]
        size = sum(len(r.key) + len(r.value or b"") for r in records)
        # The last batch has not been flushed yet, so counting must flush it first.
        by_group = [[r for r in records if group_of(r.key) == group] for group in range(3)]
        assert await read_one(store, CountLive(1, [0, 1, 2], 1 << 30)) == count_live(
            by_group, 1 << 30
        )
        assert await read_one(store, CountRecords(1)) == CountRecordsResult(len(records), size)

    with_store(tmp_path, run, rng.choice([SMALL_LOG_BYTES, limits.storage.COMMIT_LOG_BYTES_MAX]))
    with_store(tmp_path, run)


def copy_as_crashed(directory: Path, to: Path) -> Path:
    """Copy a data directory in the state that a crash would leave. No flush may be running."""
    shutil.copytree(directory, to, ignore=shutil.ignore_patterns("*-shm", "lock"))
    return to


def test_acknowledged_commits_are_recovered_from_the_log(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"a", 1), PutMetadata({"entry": b"f"})])
        await store.commit([put(b"b", 2)])
        copy_as_crashed(tmp_path / "node", tmp_path / "crashed")

    async def after(store: Store) -> None:
        assert store.persisted.commit_sequence == 2
        assert store.persisted.metadata == {"entry": b"f"}
        assert not store.persisted.empty
        found = await store.read(ReadRecords(1, [0, 0], [b"a", b"b"]))
        assert found.rows == [make_record(b"a", b"v", 0, 1, 7), make_record(b"b", b"v", 0, 2, 7)]
        assert store.stats().rows_written == 2

    with_store(tmp_path / "node", scenario, limits.storage.COMMIT_LOG_BYTES_MAX)
    connection = pages.connect(tmp_path / "crashed" / "dynakv.db", "create", PUBLIC_KEY)
    assert connection.execute("SELECT count(*) FROM records").fetchone() == (0,)
    connection.close()
    with_store(tmp_path / "crashed", after)


def test_a_torn_commit_is_discarded_and_the_next_run_continues_after_it(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"a", 1)])
        await store.commit([put(b"b", 2)])
        copy_as_crashed(tmp_path / "node", tmp_path / "crashed")

    async def after(store: Store) -> None:
        assert store.persisted.commit_sequence == 1
        assert (await store.read(ReadRecords(1, [0], [b"b"]))).rows == [None]
        await store.commit([put(b"c", 3)])
        assert store.commit_sequence == 2

    with_store(tmp_path / "node", scenario)
    log = tmp_path / "crashed" / "commitlog.db-wal"
    log.write_bytes(log.read_bytes()[: 2 * FRAME_BYTES])
    with_store(tmp_path / "crashed", after)
    with_store(tmp_path / "crashed", lambda store: store.commit([put(b"d", 4)]))  # type: ignore[arg-type, return-value]


@pytest.mark.parametrize("name", ["commitlog.db-wal", "dynakv.db-wal"])
@pytest.mark.parametrize("offset", [20, 100])
def test_a_corrupt_wal_is_rejected_and_all_files_are_left_unchanged(
    tmp_path: Path, name: str, offset: int
) -> None:
    async def scenario(store: Store) -> None:
        for time in (1, 2):
            await store.commit([put(b"a", time)])
            await store.flush()
        copy_as_crashed(tmp_path / "node", crashed)

    async def nothing(store: Store) -> None:
        raise AssertionError

    def read_files() -> list[bytes]:
        return [(crashed / n).read_bytes() for db in DATABASES for n in (db, f"{db}-wal")]

    crashed = tmp_path / "crashed"
    with_store(tmp_path / "node", scenario)
    content = bytearray((crashed / name).read_bytes())
    content[offset] ^= 1
    (crashed / name).write_bytes(content)
    before = read_files()
    for _ in range(2):
        with pytest.raises(CorruptionError, match=f"{name} is corrupt: "):
            with_store(crashed, nothing)
        assert read_files() == before


def test_the_log_is_trimmed_and_keeps_the_identity_after_a_clean_shutdown(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        for i in range(40):
            await store.commit([put(b"%d" % i, i + 1, bytes(1000))])
        await store.flush()
        log = commit_log.read_log(
            copy_as_crashed(tmp_path / "node", tmp_path / "crashed"), PUBLIC_KEY
        )
        assert log.last.sequence == 40
        assert len(log.batches) <= 9

    with_store(tmp_path / "node", scenario)
    assert {path.name for path in (tmp_path / "node").iterdir()} == {*DATABASES, "lock"}
    log = commit_log.read_log(tmp_path / "node", PUBLIC_KEY)
    assert (log.base.sequence, log.batches) == (40, [])
    assert (log.identity.node_id, log.identity.starts, log.identity.layout) == ("n1", 1, LAYOUT)


def deferred_put(value: bytes, index: int) -> RaftWrite:
    """Return a deferrable Raft transaction that applies one put and updates the group state."""
    state = replace(uninitialized_state(1, MemberId(1)), applied=index, last=index)
    command = RaftCommand(index, 7, (Put(b"k", value),))
    return RaftWrite([GroupWrite(1, 0, state, commands=(command,), can_defer_sync=True)])


async def read_value(store: Store) -> bytes | None:
    (row,) = (await store.read(ReadRecords(1, [0], [b"k"]))).rows
    return row.value if isinstance(row, Record) else None


def test_deferred_rows_are_visible_immediately_and_logged_with_the_next_commit(
    tmp_path: Path,
) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"a", 1)])
        await store.commit([deferred_put(b"first", 2)])
        assert await read_value(store) == b"first"
        assert store.commit_sequence == 1
        copy_as_crashed(tmp_path / "node", tmp_path / "early")
        await store.commit([deferred_put(b"second", 3)])
        await store.commit([put(b"b", 2)])
        assert store.commit_sequence == 2
        copy_as_crashed(tmp_path / "node", tmp_path / "late")
        await store.commit([deferred_put(b"third", 4)])

    async def lost(store: Store) -> None:
        assert await read_value(store) is None

    async def kept(store: Store) -> None:
        assert await read_value(store) == b"second"
        assert store.persisted.commit_sequence == 2

    async def flushed(store: Store) -> None:
        assert await read_value(store) == b"third"
        assert store.persisted.commit_sequence == 3

    with_store(tmp_path / "node", scenario, limits.storage.COMMIT_LOG_BYTES_MAX)
    with_store(tmp_path / "early", lost)
    with_store(tmp_path / "late", kept)
    with_store(tmp_path / "node", flushed)


def test_large_values_are_not_deferred(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([deferred_put(bytes(SMALL_LOG_BYTES // 2), 1)])
        assert store.commit_sequence == 0
        await store.commit([deferred_put(bytes(SMALL_LOG_BYTES // 2 + 1), 2)])
        assert store.commit_sequence == 1

    with_store(tmp_path, scenario)


@pytest.mark.slow
def test_deleting_large_rows_does_not_load_them_all_into_memory(tmp_path: Path) -> None:
    size, count = 1 << 20, 50
    keys = [b"%d" % i for i in range(3 * count)]
    seen = [make_record(key, bytes(size), 0, i + 1, 7) for i, key in enumerate(keys)]
    checksums = [record.checksum for record in seen]
    deleted = [make_record(key, None, 0, 1 << 20, 7) for key in keys[count : 2 * count]]
    commands = tuple(
        RaftCommand(9, 7, (Delete(key),), return_previous=False) for key in keys[2 * count :]
    )

    async def scenario(store: Store) -> None:
        for record in seen:
            await store.commit([MergeRecords(1, [0], [record])])
        for i in range(4):  # until the large rows have left all memtables
            await store.commit([put(b"small", i + 1)])
            await store.flush()
        tracemalloc.start()
        gone = 0
        while gone < count:
            remaining = slice(gone, count)
            dropping = PurgeRecords(1, [0] * (count - gone), keys[remaining], checksums[remaining])
            (dropped,) = await store.commit([dropping])
            assert isinstance(dropped, store_operations.PurgeRecordsResult)
            gone += len(dropped.rows)
        left = deleted
        while left:
            (merged,) = await store.commit([MergeRecords(1, [0] * len(left), left)])
            assert isinstance(merged, store_operations.MergeRecordsResult)
            left = left[len(merged.after) :]
        state = uninitialized_state(1, MemberId(1))
        write = GroupWrite(1, 0, state, commands=commands, state_before=state)
        while write.commands:
            (reply,) = await store.commit([RaftWrite([write])])
            assert isinstance(reply, RaftWriteResult)
            write = replace(write, commands=write.commands[len(reply.groups[0].results) :])
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert peak < 5 * size
        found = (await store.read(ReadRecords(1, [0] * len(keys), keys))).rows
        assert found == [None] * count + deleted + [None] * count

    with_store(tmp_path, scenario, limits.storage.COMMIT_LOG_BYTES_MAX)


def test_deferred_rows_are_logged_before_a_flush_and_limited_in_number(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([deferred_put(b"v", 1)])
        await store.flush()
        assert await read_value(store) == b"v"
        await store.commit([put(b"a", 1)])
        assert store.commit_sequence == 2
        state = uninitialized_state(1, MemberId(1))
        commands = tuple(
            RaftCommand(i + 2, 7, (Put(b"%d" % i, b"v"),))
            for i in range(limits.storage.DEFERRED_ROWS_MAX)
        )
        many = GroupWrite(1, 0, state, commands=commands, can_defer_sync=True)
        await store.commit([RaftWrite([many])])
        assert store.commit_sequence == 3

    with_store(tmp_path, scenario, limits.storage.COMMIT_LOG_BYTES_MAX)
