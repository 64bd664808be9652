"""A running node's reaction to changes of its master key file."""

import asyncio
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from dynakv import limits
from dynakv.core.topology.layout import encode
from dynakv.security.encryption import EncryptionKey, MasterKeys, create_master_key
from dynakv.server.encryption import follow_master_key
from dynakv.storage import data_key
from dynakv.storage.sqlite.store import Store
from tests.storage.test_unsafe_recovery import LAYOUT
from tests.support.processes import async_test, wait_until


@async_test
async def test_a_node_switches_only_to_a_file_that_still_has_its_master_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.storage, "MASTER_KEY_POLL_MS", 1)
    key_file, directory = tmp_path / "master.key", tmp_path / "data"
    old, new = create_master_key(key_file), EncryptionKey.generate()
    store = await Store.open(directory, "n1", encode(LAYOUT), master_keys=MasterKeys.load(key_file))

    def master_key_ids() -> set[str | None]:
        return {data_key.read_key_id(directory / name) for name in data_key.KEY_FILES}

    key_file.write_text(new.secret.hex())
    with capture_logs() as logs:
        following = asyncio.create_task(follow_master_key(store, None))
        try:
            await wait_until(lambda: len(logs) > 1, "the node reads the file")
            assert logs[1]["event"] == "master_key_reload_failed"
            assert master_key_ids() == {old.key_id}
            key_file.write_text(f"{new.secret.hex()}\n{old.secret.hex()}")
            await wait_until(lambda: master_key_ids() == {new.key_id}, "the node switches")
        finally:
            following.cancel()
            await store.close()
