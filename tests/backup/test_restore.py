"""Restoring backups, including damaged and forged ones."""

import asyncio
import hashlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import zstandard

from dynakv import limits
from dynakv.backup import create
from dynakv.backup.location import open_location
from dynakv.backup.repository import BackupFolder
from dynakv.backup.restore import split_into_pages
from dynakv.backup.verify import verify_backup
from dynakv.clock import wall_ms
from dynakv.core.topology.restore import staging_name
from dynakv.errors import BackupError, UsageError
from dynakv.security.encryption import EncryptionKey, MasterKeys
from dynakv.v1 import backup_pb2 as pb
from tests.support.backups import FakeCluster


def new_keys() -> MasterKeys:
    return MasterKeys(Path("backup.key"), [EncryptionKey.generate(), EncryptionKey.generate()])


def forge_manifest(path: Path, change: Callable[[Any], object]) -> None:
    """Change the manifest and correct its checksum, as an attacker without the key can."""
    (file,) = path.glob("*/manifest.json")
    envelope = json.loads(file.read_text())
    change(envelope["content"])
    envelope["sha256"] = hashlib.sha256(json.dumps(envelope["content"]).encode()).hexdigest()
    file.write_text(json.dumps(envelope))


def assert_rejected(path: Path, message: str, keys: MasterKeys | None = None) -> None:
    target = FakeCluster(names=())
    with pytest.raises(BackupError, match=message):
        target.restore(path, keys)
    assert not target.keyspaces


def test_an_encrypted_backup_needs_its_key_and_restores_users_on_request(tmp_path: Path) -> None:
    source, target, keys = FakeCluster(20), FakeCluster(names=()), new_keys()
    source.back_up(tmp_path, key=keys.keys[1])
    for chunk in tmp_path.glob("*/*.chunk"):
        assert b"secret" not in chunk.read_bytes()
    for wrong in None, new_keys():
        with pytest.raises(UsageError, match=keys.keys[1].key_id):
            target.restore(tmp_path, wrong)
    target.restore(tmp_path, keys)
    assert target.contents() == source.contents()
    assert not target.requests("RestoreAccounts")
    target.restore(tmp_path, keys, users=True)
    assert target.requests("RestoreAccounts")[0].accounts == source.accounts


def test_a_plain_backup_has_no_users_and_cannot_pass_for_an_encrypted_one(tmp_path: Path) -> None:
    FakeCluster(1).back_up(tmp_path)
    with pytest.raises(UsageError, match="no users"):
        FakeCluster().restore(tmp_path, users=True)
    with pytest.raises(UsageError, match="is not encrypted"):
        FakeCluster().restore(tmp_path, new_keys())


def test_a_keyspace_keeps_its_settings_unless_the_options_change_them(tmp_path: Path) -> None:
    source, target = FakeCluster(5), FakeCluster(names=())
    source.back_up(tmp_path)
    target.restore(tmp_path, selection=["other"])
    target.restore(tmp_path, selection=["other"], new_name="copy", groups=8, replicas=5)
    same, copy = (request.keyspace for request in target.requests("BeginRestore"))
    assert (same.groups, same.replicas, same.redis_db, same.default_ttl_ms) == (4, 3, 1, 5_000)
    assert (copy.groups, copy.replicas, copy.HasField("redis_db")) == (8, 5, False)
    assert target.contents() == dict.fromkeys(["other", "copy"], source.contents()["other"])
    with pytest.raises(UsageError, match="exactly one"):
        target.restore(tmp_path, new_name="copy")
    with pytest.raises(UsageError, match="no keyspace 'typo'"):
        target.restore(tmp_path, selection=["typo"])


def test_a_restore_resumes_at_the_first_chunk_that_was_not_written(tmp_path: Path) -> None:
    source = FakeCluster(40, ("default",))
    source.back_up(tmp_path, workers=1)

    class StuckCluster(FakeCluster):
        """The second chunk hangs, while another worker writes later ones and then fails."""

        is_stuck = True

        async def call(self, method: str, request: Any, timeout_ms: int = 0) -> Any:
            keys = [record.key for record in getattr(request, "records", ())]
            if self.is_stuck and b"default-36" in keys:
                await asyncio.Event().wait()
            if self.is_stuck and b"default-39" in keys:
                raise UsageError("stopped")
            return await super().call(method, request)

    target = StuckCluster(names=())
    with pytest.raises(UsageError, match="stopped"):
        target.restore(tmp_path)
    assert (target.keyspaces, target.checkpoints) == ({}, {0: 1})
    target.is_stuck, target.calls = False, []
    target.restore(tmp_path)
    assert target.contents() == source.contents()
    assert len(target.requests("RestoreRecords")) == 7


@pytest.mark.parametrize("encrypted", [False, True])
def test_damage_to_the_last_chunk_publishes_no_keyspace(tmp_path: Path, encrypted: bool) -> None:
    keys = new_keys() if encrypted else None
    manifest = FakeCluster(8).back_up(tmp_path, key=keys.current if keys else None)
    file = tmp_path / manifest.backup_id / manifest.keyspaces[-1].chunks[-1].file_name
    content = file.read_bytes()
    folder = BackupFolder(open_location(str(tmp_path)), manifest.backup_id, None)
    assert asyncio.run(verify_backup(folder, manifest, FakeCluster())) == []
    file.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
    assert_rejected(tmp_path, "checksum does not match", keys)
    (problem,) = asyncio.run(verify_backup(folder, manifest, FakeCluster()))
    assert file.name in problem
    file.write_bytes(content[:-1])
    assert_rejected(tmp_path, "wrong size", keys)
    file.unlink()
    assert_rejected(tmp_path, "missing", keys)


def test_a_damaged_manifest_is_reported_instead_of_using_an_older_backup(tmp_path: Path) -> None:
    FakeCluster(1).back_up(tmp_path / "old")
    (old,) = (tmp_path / "old").iterdir()
    old.rename(tmp_path / "20000101T000000Z-000000")
    assert_rejected(tmp_path, "renamed")
    file = tmp_path / FakeCluster(1).back_up(tmp_path).backup_id / "manifest.json"
    content = file.read_bytes()
    for damaged, message in (
        (content.replace(b'"replicas":3', b'"replicas":2'), "checksum"),
        (content[:-5], "damaged"),
        (b"[" * 100_000, "damaged"),
        (b'{"format":2}', "format 2"),
    ):
        file.write_bytes(damaged)
        assert_rejected(tmp_path, message)


def test_a_forged_manifest_is_rejected(tmp_path: Path) -> None:
    keys = new_keys()
    FakeCluster(4).back_up(tmp_path, key=keys.current)
    forge_manifest(tmp_path, lambda m: m["keyspaces"][0]["groups"]["0"].clear())
    assert_rejected(tmp_path, "modified without the key", keys)
    forge_manifest(tmp_path, lambda m: m["keyspaces"][0]["groups"].pop("0"))
    assert_rejected(tmp_path, "every shard group", keys)
    forge_manifest(tmp_path, lambda m: m["accounts"].update(name="../../etc/passwd"))
    assert_rejected(tmp_path, "accounts.name", keys)


@pytest.mark.parametrize(
    ("raw", "raw_bytes", "message"),
    [(bytes(1 << 20), 5, "does not expand"), (b"\xff", 1, "damaged"), (b"", 0, "0 records")],
    ids=["too large", "not protobuf", "too few records"],
)
def test_a_forged_chunk_is_rejected(
    tmp_path: Path, raw: bytes, raw_bytes: int, message: str
) -> None:
    manifest = FakeCluster(1).back_up(tmp_path)
    stored = zstandard.compress(raw)
    (tmp_path / manifest.backup_id / next(manifest.chunks()).file_name).write_bytes(stored)
    fields = {
        "raw_bytes": raw_bytes,
        "stored_bytes": len(stored),
        "sha256": hashlib.sha256(stored).hexdigest(),
    }
    forge_manifest(tmp_path, lambda m: m["keyspaces"][0]["groups"]["0"][0].update(fields))
    assert_rejected(tmp_path, message)


def test_the_newest_backup_is_not_guessed_among_several_clusters(tmp_path: Path) -> None:
    FakeCluster(4).back_up(tmp_path, cluster_id=1)
    FakeCluster(0).back_up(tmp_path, cluster_id=2)
    with pytest.raises(UsageError, match="--id"):
        FakeCluster().restore(tmp_path)


def test_a_backup_from_a_fast_clock_does_not_pass_for_the_newest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = FakeCluster(1)
    with monkeypatch.context() as patch:
        patch.setattr(create, "wall_ms", lambda: wall_ms() + 86_400_000)
        source.back_up(tmp_path)
    FakeCluster().restore(tmp_path)  # The only backup is not ambiguous.
    source.back_up(tmp_path)
    with pytest.raises(UsageError, match="future"):
        FakeCluster().restore(tmp_path)


def test_no_data_is_written_if_the_users_cannot_be_restored(tmp_path: Path) -> None:
    target, keys = FakeCluster(names=()), new_keys()
    FakeCluster(4).back_up(tmp_path, key=keys.current)

    def reject(method: str, request: Any) -> None:
        if method in ("ListUsers", "RestoreAccounts"):
            raise UsageError("authentication is off")

    target.intercept = reject
    with pytest.raises(UsageError, match="authentication is off"):
        target.restore(tmp_path, keys, users=True)
    assert not target.staged


def test_a_backup_of_a_cluster_without_authentication_has_no_users(tmp_path: Path) -> None:
    source, keys = FakeCluster(1), new_keys()
    source.accounts = pb.BackupAccounts()
    source.back_up(tmp_path, key=keys.current)
    with pytest.raises(UsageError, match="no users"):
        FakeCluster().restore(tmp_path, keys, users=True)


def test_a_restore_does_not_begin_without_room_for_all_staging_keyspaces(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    FakeCluster(1).back_up(tmp_path)
    monkeypatch.setattr(limits.topology, "KEYSPACES_MAX", 3)
    target = FakeCluster()
    with pytest.raises(UsageError, match="--keyspace"):
        target.restore(tmp_path, replace=True)
    assert not target.staged
    FakeCluster(names=("default", "restoring:default")).restore(tmp_path, replace=True)


def test_a_rejected_restore_names_the_staging_keyspaces_that_it_leaves(tmp_path: Path) -> None:
    name, target = "n" * limits.topology.KEYSPACE_NAME_BYTES_MAX, FakeCluster(names=())
    FakeCluster(1, (name, "other")).back_up(tmp_path)

    def reject(method: str, request: Any) -> None:
        if method == "BeginRestore" and request.keyspace.name == "other":
            raise UsageError("rejected")

    target.intercept = reject
    with pytest.raises(UsageError, match="rejected"):
        target.restore(tmp_path)
    assert target.notes[-1].endswith(f"for: {staging_name(name)}")


def test_pages_are_limited_in_records_and_bytes() -> None:
    small, large = pb.BackupRecord(key=b"k"), pb.BackupRecord(value=bytes(300_000))
    pages = split_into_pages([small] * 1_001 + [large, large, small])
    assert [page.stop for page, _ in pages] == [1_000, 1_002, 1_003, 1_004]
