"""Commits are in the log before they are confirmed, and settle into the database behind that."""

import asyncio
import errno
import os
import random
import shutil
import sqlite3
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
    strip_values,
)
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.errors import StorageError
from dynakv.storage import commit_log
from dynakv.storage.store import Store

LAYOUT = encode(first_layout([Member(NodeId("n1"), "127.0.0.1:1")], []))
SMALL = 3_000  # bytes of a segment: most commits make the next one freeze


def with_store(
    path: Path, scenario: Callable[[Store], Awaitable[None]], log_bytes_max: int = SMALL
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


async def ask(store: Store, request: store_operations.ReadOperation) -> object:
    future = asyncio.get_running_loop().create_future()
    store.read_soon([request], future.set_result)
    (reply,) = await future
    return reply


class Twin:
    """The storage rule over a dict."""

    def __init__(self) -> None:
        self.rows: dict[RowKey, Row] = {}

    def commit(
        self, operations: list[WriteOperation]
    ) -> list[store_operations.WriteOperationResult]:
        writes, replies = store_operations.apply(operations, self.rows)
        self.rows.update(writes)
        self.rows = {where: row for where, row in self.rows.items() if row is not None}
        return replies

    def within(self, groups: list[int]) -> dict[bytes, Row]:
        found = {w[2]: row for w, row in self.rows.items() if w[1] in groups}
        return dict(sorted(found.items()))


def group_of(key: bytes) -> int:
    return key[-1] % 3


def some_operation(dice: random.Random, twin: Twin, time: int) -> WriteOperation:
    keys = [b"k%03d" % dice.randrange(200) for _ in range(dice.choice([1, 3, 30]))]
    groups = [group_of(key) for key in keys]
    if dice.random() < 0.3:
        rows = [twin.rows.get((1, g, k)) for g, k in zip(groups, keys, strict=True)]
        sums = [row.checksum if isinstance(row, Record) else 0 for row in rows]
        return PurgeRecords(1, groups, keys, sums)
    values = [dice.choice([None, b"", dice.randbytes(50)]) for _ in keys]
    return MergeRecords(
        1, groups, [make_record(k, v, 0, time, 7) for k, v in zip(keys, values, strict=True)]
    )


async def pages(store: Store, groups: list[int], rows_max: int, *, keys_only: bool) -> list[Row]:
    """Return all rows of these groups, page by page."""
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
def test_reads_scans_and_counts_see_what_has_not_settled(tmp_path: Path, seed: int) -> None:
    dice, twin, clock = random.Random(seed), Twin(), iter(range(1 << 40, 1 << 41))

    async def life(store: Store) -> None:
        for _ in range(25):
            batch = [some_operation(dice, twin, next(clock)) for _ in range(2)]
            assert await store.commit(batch) == twin.commit(batch)
            groups = dice.choice([[0], [1, 2], [0, 1, 2]])
            expected = list(twin.within(groups).values())
            size = dice.choice([1, 7, 256])
            assert await pages(store, groups, size, keys_only=False) == expected
            assert await pages(store, groups, size, keys_only=True) == strip_values(expected)
            keys = [b"k%03d" % i for i in range(200)]
            read = await store.read(ReadRecords(1, [group_of(k) for k in keys], keys))
            assert read.rows == [twin.rows.get((1, group_of(k), k)) for k in keys]
        records = [row for row in twin.rows.values() if isinstance(row, Record)]
        size = sum(len(r.key) + len(r.value or b"") for r in records)
        # Nothing has settled since the last batch: whoever counts has that done first.
        by_group = [[r for r in records if group_of(r.key) == group] for group in range(3)]
        assert await ask(store, CountLive(1, [0, 1, 2], 1 << 30)) == count_live(by_group, 1 << 30)
        assert await ask(store, CountRecords(1)) == CountRecordsResult(len(records), size)

    with_store(tmp_path, life, dice.choice([SMALL, limits.storage.COMMIT_LOG_BYTES_MAX]))
    with_store(tmp_path, life)


def copied(directory: Path, to: Path) -> Path:
    """Return a copy as a crash now would leave it; nothing may be settling."""
    shutil.copytree(directory, to, ignore=shutil.ignore_patterns("*-shm", "lock"))
    return to


def test_every_confirmed_commit_is_in_the_log_before_it_is_in_the_database(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"a", 1), PutMetadata({"fact": b"f"})])
        await store.commit([put(b"b", 2)])
        copied(tmp_path / "node", tmp_path / "crashed")

    async def after(store: Store) -> None:
        assert store.persisted.commit_sequence == 2
        assert store.persisted.metadata == {"fact": b"f"}
        assert not store.persisted.empty
        found = await store.read(ReadRecords(1, [0, 0], [b"a", b"b"]))
        assert found.rows == [make_record(b"a", b"v", 0, 1, 7), make_record(b"b", b"v", 0, 2, 7)]
        assert (await store.figures()).rows_written == 2

    with_store(tmp_path / "node", scenario, limits.storage.COMMIT_LOG_BYTES_MAX)
    connection = sqlite3.connect(tmp_path / "crashed" / "dynakv.db")
    assert connection.execute("SELECT count(*) FROM records").fetchone() == (0,)
    connection.close()
    with_store(tmp_path / "crashed", after)


def test_a_torn_commit_was_never_there_and_the_next_life_goes_on_behind_it(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"a", 1)])
        await store.commit([put(b"b", 2)])
        copied(tmp_path / "node", tmp_path / "crashed")

    async def after(store: Store) -> None:
        assert store.persisted.commit_sequence == 1
        assert (await store.read(ReadRecords(1, [0], [b"b"]))).rows == [None]
        await store.commit([put(b"c", 3)])
        assert store.commit_sequence == 2

    with_store(tmp_path / "node", scenario)
    (log,) = commit_log.list_segments(tmp_path / "crashed")
    log.write_bytes(log.read_bytes()[:-1])
    with_store(tmp_path / "crashed", after)
    with_store(tmp_path / "crashed", lambda store: store.commit([put(b"d", 4)]))  # type: ignore[arg-type, return-value]


def test_a_damaged_log_is_refused_and_left_as_it_is(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"a", 1)])
        await store.commit([put(b"b", 2)])
        copied(tmp_path / "node", tmp_path / "crashed")

    async def nothing(store: Store) -> None:
        raise AssertionError

    with_store(tmp_path / "node", scenario)
    (log,) = commit_log.list_segments(tmp_path / "crashed")
    content = bytearray(log.read_bytes())
    content[60] ^= 1
    log.write_bytes(content)
    for _ in range(2):
        with pytest.raises(StorageError, match="is damaged: "):
            with_store(tmp_path / "crashed", nothing)
        assert log.read_bytes() == content


def test_the_log_is_bounded_to_two_segments_and_goes_with_a_good_end(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        for nth in range(100):
            await store.commit([put(b"%d" % nth, nth + 1, bytes(1000))])
            segments = commit_log.list_segments(tmp_path)
            assert len(segments) <= 3  # one is being removed
        await store._flush()
        (segment,) = commit_log.list_segments(tmp_path)
        assert segment.stat().st_size < 100
        assert int(segment.stem.partition("-")[2], 16) == store.commit_sequence == 100

    with_store(tmp_path, scenario)
    assert commit_log.list_segments(tmp_path) == []


def applying(value: bytes, index: int) -> RaftWrite:
    """Return the transaction of a group that applies one put and its state."""
    state = replace(uninitialized_state(1, MemberId(1)), applied=index, last=index)
    command = RaftCommand(index, 7, (Put(b"k", value),))
    return RaftWrite([GroupWrite(1, 0, state, commands=(command,), can_defer_sync=True)])


async def value_of(store: Store) -> bytes | None:
    (row,) = (await store.read(ReadRecords(1, [0], [b"k"]))).rows
    return row.value if isinstance(row, Record) else None


def test_what_may_wait_is_seen_at_once_and_logged_with_the_next_commit(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([put(b"a", 1)])
        await store.commit([applying(b"first", 2)])
        assert await value_of(store) == b"first"
        assert store.commit_sequence == 1
        copied(tmp_path / "node", tmp_path / "early")
        await store.commit([applying(b"second", 3)])
        await store.commit([put(b"b", 2)])
        assert store.commit_sequence == 2
        copied(tmp_path / "node", tmp_path / "late")
        await store.commit([applying(b"third", 4)])

    async def lost(store: Store) -> None:
        assert await value_of(store) is None

    async def kept(store: Store) -> None:
        assert await value_of(store) == b"second"
        assert store.persisted.commit_sequence == 2

    async def settled(store: Store) -> None:
        assert await value_of(store) == b"third"
        assert store.persisted.commit_sequence == 3

    with_store(tmp_path / "node", scenario, limits.storage.COMMIT_LOG_BYTES_MAX)
    with_store(tmp_path / "early", lost)
    with_store(tmp_path / "late", kept)
    with_store(tmp_path / "node", settled)


def test_large_values_do_not_wait(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([applying(bytes(SMALL // 2), 1)])
        assert store.commit_sequence == 0
        await store.commit([applying(bytes(SMALL // 2 + 1), 2)])
        assert store.commit_sequence == 1

    with_store(tmp_path, scenario)


def test_what_is_removed_needs_no_room_in_memory(tmp_path: Path) -> None:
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
        for i in range(4):  # until no generation of the overlay has them any more
            await store.commit([put(b"small", i + 1)])
            await store._flush()
        tracemalloc.start()
        gone = 0
        while gone < count:
            some = slice(gone, count)
            dropping = PurgeRecords(1, [0] * (count - gone), keys[some], checksums[some])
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


def test_what_waits_is_logged_before_it_settles_and_is_bounded(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        await store.commit([applying(b"v", 1)])
        await store._flush()
        assert await value_of(store) == b"v"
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


def test_after_a_disk_error_while_the_log_is_frozen_nothing_more_is_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What waited behind it would stand in a log that contradicts itself: no node starts on it."""
    sync = os.fdatasync

    def fails_once(_: int) -> None:
        monkeypatch.setattr(os, "fdatasync", sync)
        raise OSError(errno.EIO, "Input/output error")

    async def scenario(store: Store) -> None:
        await store.commit([put(b"acknowledged", 1)])
        monkeypatch.setattr(os, "fdatasync", fails_once)
        store.flush_soon(lambda: None)
        with pytest.raises(StorageError, match="Input/output error"):
            await store.commit([put(b"behind", 2)])

    async def look(store: Store) -> None:
        found = await store.read(ReadRecords(1, [0, 0], [b"acknowledged", b"behind"]))
        assert [row is not None for row in found.rows] == [True, False]

    with_store(tmp_path, scenario)
    with_store(tmp_path, look)
