"""Tests for the output of `dynakv restore`."""

import asyncio
from pathlib import Path

import pytest

from dynakv.cli.server.restore import run_restore
from dynakv.core.topology.layout import KeyspaceSettings, Member, NodeId, encode, first_layout
from dynakv.storage.snapshot.service import SnapshotService
from dynakv.storage.sqlite.store import Store

ACCEPT = "dynakv-admin accept-data-loss --node n1"


def snapshot_of(path: Path, count: int) -> Path:
    """Return a snapshot of n1 from a cluster with `count` members."""
    members = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in range(1, count + 1)]
    layout = first_layout(members, [KeyspaceSettings("default", groups=16)])

    async def make() -> None:
        store = await Store.open(path, "n1", encode(layout))
        snapshots = SnapshotService(store)
        snapshots.begin("s")
        await snapshots.wait()
        await store.close()

    asyncio.run(make())
    return path / "snapshots" / "s.db"


def test_only_a_single_node_is_advised_to_accept_the_data_loss(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for count in (1, 3):
        path = tmp_path / str(count)
        run_restore(path, snapshot_of(path, count), discard=True)
        output = capsys.readouterr().err
        assert "node n1 restored as of commit" in output
        assert ("repaired from enough other replicas" in output) == (count > 1)
        assert (ACCEPT in output) == (count == 1)
