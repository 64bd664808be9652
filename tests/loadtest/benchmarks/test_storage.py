"""Short runs of the storage benchmark's mixed loads on a real store."""

import asyncio
from pathlib import Path
from random import Random

from dynakv.storage.sqlite.store import Store
from loadtest.benchmarks.storage import (
    LAYOUT,
    TASKS,
    RequestFactory,
    measure_commits_under_gets,
    measure_mixed_load,
    split_batch,
)


def test_gets_are_80_percent_for_every_batch_size() -> None:
    random = Random(1)
    for batch in (1, 64):
        splits = [split_batch(batch, random) for _ in range(5_000)]
        assert all(gets + puts == batch for gets, puts in splits)
        share = sum(gets for gets, _ in splits) / (5_000 * batch)
        assert abs(share - 0.8) < 0.02


def test_mixed_loads_commit_and_group_the_puts_of_several_tasks(tmp_path: Path) -> None:
    async def run() -> None:
        store = await Store.open(tmp_path / "node", "bench", LAYOUT)
        try:
            keys = RequestFactory(10)
            await store.commit([keys.inserts(1_000)])
            before = store.commit_sequence
            for cached in (True, False):
                mix = await measure_mixed_load(
                    store, keys.reads, keys.overwrites, 64, 0.05, cached=cached
                )
                assert mix.per_second > 0
                assert 0 < mix.p50_ms <= mix.p99_ms
                assert 12 <= mix.rows_per_commit <= TASKS * 13
            assert store.commit_sequence > before
            single_row, gets = await measure_commits_under_gets(
                store, keys.reads, keys.overwrites, 1, 0.02
            )
            assert single_row.per_second > 0
            assert gets > 0
        finally:
            await store.close()

    asyncio.run(run())
