"""Tests of the verification of snapshot files."""

from pathlib import Path

import apsw
import pytest

from dynakv.core.store.operations import MergeRecords
from dynakv.errors import StorageError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.snapshot.service import SnapshotService
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.store import Store
from tests.storage.snapshot.test_service import verify_snapshot, wait_for_snapshot
from tests.storage.sqlite.test_store import puts, with_store


def test_verification_detects_an_index_that_does_not_match_the_rows(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        snapshots = SnapshotService(store)
        record = puts(50, 10)
        await store.commit([MergeRecords(1, record.groups, record.records)])
        snapshots.begin("a")
        await wait_for_snapshot(snapshots)

    with_store(tmp_path, scenario)
    path = tmp_path / "snapshots" / "a.db"
    connection = pages.connect(path, "create", PUBLIC_KEY)
    connection.execute("PRAGMA writable_schema = ON")
    root = connection.execute("SELECT rootpage FROM sqlite_schema WHERE name = 'node_state'").get
    connection.execute(
        "UPDATE sqlite_schema SET rootpage = ? WHERE name = 'records_by_key'", (root,)
    )
    connection.close()
    with pytest.raises((StorageError, apsw.Error)):
        verify_snapshot(path)
