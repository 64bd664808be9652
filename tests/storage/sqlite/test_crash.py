"""Tests that killing the process while it writes loses no acknowledged commit."""

import asyncio
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from dynakv.core.record import Record
from dynakv.core.store.operations import ReadRecords
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.storage.sqlite.store import Store

LAYOUT = encode(first_layout([Member(NodeId("n1"), "127.0.0.1:1")], []))

# This program prints the number of each acknowledged commit. The number is also in its rows.
WRITER = """
import asyncio, sys
from pathlib import Path
from dynakv.core.record import make_record
from dynakv.core.store.operations import MergeRecords
from dynakv.storage.sqlite.store import Store

async def main(path, layout):
    store = await Store.open(path, "n1", layout, log_bytes_max=200_000)
    for nth in range(1, 1_000_000):
        keys = [b"%d:%d" % (nth % 50, i) for i in range(64)]
        records = [make_record(key, b"%d" % nth * 50, 0, nth << 16, 7) for key in keys]
        await store.commit([MergeRecords(1, [0] * 64, records)])
        print(nth, flush=True)

asyncio.run(main(Path(sys.argv[1]), bytes.fromhex(sys.argv[2])))
"""


async def check_commits_survived(path: Path, acknowledged: int) -> None:
    store = await Store.open(path, "n1", LAYOUT)
    try:
        assert store.persisted.commit_sequence >= acknowledged
        assert store.persisted.starts == 2
        for nth in range(max(1, acknowledged - 49), acknowledged + 1):
            keys = [b"%d:%d" % (nth % 50, i) for i in range(64)]
            rows = (await store.read(ReadRecords(1, [0] * 64, keys))).rows
            times = {row.value_time >> 16 for row in rows if isinstance(row, Record)}
            assert len(times) == 1  # transactions are atomic
            assert times.pop() in (nth, nth + 50)
            assert all(isinstance(row, Record) for row in rows)
    finally:
        await store.close()


@pytest.mark.parametrize("commits", [1, 120])
def test_kill_9_loses_no_acknowledged_commit(tmp_path: Path, commits: int) -> None:
    arguments = [sys.executable, "-c", WRITER, str(tmp_path / "node"), LAYOUT.hex()]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        for _ in range(commits):
            assert child.stdout.readline()
        child.send_signal(signal.SIGKILL)
        rest = child.stdout.read().splitlines(keepends=True)
    acknowledged = commits + sum(line.endswith(b"\n") for line in rest)
    asyncio.run(check_commits_survived(tmp_path / "node", acknowledged))
