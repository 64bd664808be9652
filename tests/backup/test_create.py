"""Creating and resuming backups."""

import os
from pathlib import Path
from typing import Any

import pytest

from dynakv import limits
from dynakv.backup import create
from dynakv.clock import wall_ms
from dynakv.errors import BackupError, RefusedError, UsageError
from dynakv.security.encryption import EncryptionKey
from dynakv.v1 import backup_pb2 as pb
from dynakv.v1 import keyspaces_pb2
from tests.support.backups import FakeCluster


def interrupt_backup(cluster: FakeCluster, path: Path, **options: Any) -> str:
    """Stop a backup in the middle of the second keyspace, and return its ID."""

    def stop(method: str, request: Any) -> None:
        if method == "ExportGroup" and request.keyspace_id == 1 and request.cursor == b"6":
            raise UsageError("stopped")

    cluster.intercept = stop
    with pytest.raises(RefusedError, match="stopped"):
        cluster.back_up(path, workers=1, **options)
    assert not cluster.requests("RecordBackup")
    cluster.intercept = lambda method, request: None
    cluster.calls.clear()
    (folder,) = path.iterdir()
    return folder.name


def assert_restores(source: FakeCluster, path: Path) -> None:
    target = FakeCluster(names=())
    target.restore(path)
    assert target.contents() == source.contents()
    sent = sum(len(request.records) for request in target.requests("RestoreRecords"))
    assert sent == sum(map(len, source.keyspaces.values()))


def test_an_interrupted_backup_resumes_with_the_unfinished_groups(tmp_path: Path) -> None:
    cluster = FakeCluster(40)
    backup_id = interrupt_backup(cluster, tmp_path)
    with pytest.raises(BackupError, match="no complete backup"):
        FakeCluster().restore(tmp_path)
    manifest = cluster.back_up(tmp_path)
    assert manifest.backup_id == backup_id
    assert {request.keyspace_id for request in cluster.requests("ExportGroup")} == {1}
    assert cluster.requests("RecordBackup")[0].started_ms == manifest.started_ms
    assert_restores(cluster, tmp_path)


@pytest.mark.parametrize("change", ["cluster", "key", "no key", "keyspace", "chunk", "age", "flag"])
def test_a_backup_that_no_longer_fits_is_not_resumed(tmp_path: Path, change: str) -> None:
    cluster, key = FakeCluster(40), EncryptionKey.generate()
    backup_id = interrupt_backup(cluster, tmp_path, key=key if change == "no key" else None)
    if change == "keyspace":
        cluster.keyspaces["new"] = []
    for file in (tmp_path / backup_id).iterdir():
        if change == "age":
            os.utime(file, (0, 0))
        if change == "chunk" and file.suffix == ".chunk":
            file.unlink()
    manifest = cluster.back_up(
        tmp_path,
        cluster_id=2 if change == "cluster" else 1,
        key=key if change == "key" else None,
        resume=change != "flag",
    )
    assert manifest.backup_id != backup_id


@pytest.mark.parametrize("days", [-3, 3])
def test_recent_attempts_do_not_keep_a_backup_from_another_day_resumable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, days: int
) -> None:
    cluster = FakeCluster(40)
    with monkeypatch.context() as patch:
        patch.setattr(create, "wall_ms", lambda: wall_ms() + days * 86_400_000)
        backup_id = interrupt_backup(cluster, tmp_path)
    assert cluster.back_up(tmp_path).backup_id != backup_id


def test_a_group_starts_again_if_its_raft_view_is_lost(tmp_path: Path) -> None:
    cluster = FakeCluster(40)
    responses = [pb.ExportGroupResponse(view_lost=True)]
    cluster.intercept = lambda method, request: (
        method == "ExportGroup" and request.cursor == b"9" and responses and responses.pop()
    )
    manifest = cluster.back_up(tmp_path)
    assert not responses
    assert len(list(tmp_path.glob("*/*.chunk"))) == len(list(manifest.chunks()))
    assert_restores(cluster, tmp_path)
    cluster.intercept = lambda method, _: (
        method == "ExportGroup" and pb.ExportGroupResponse(view_lost=True)
    )
    with pytest.raises(RefusedError, match="interrupted 5 times"):
        cluster.back_up(tmp_path)


def test_refused_requests_are_repeated_for_a_limited_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = FakeCluster(4)

    def refuse_once(method: str, request: Any) -> None:
        if len(cluster.calls) == 5:
            raise RefusedError("no leader")

    cluster.intercept = refuse_once
    cluster.back_up(tmp_path)
    assert_restores(cluster, tmp_path)
    cluster.calls.clear()
    monkeypatch.setattr(limits.storage, "BACKUP_RETRY_MS_MAX", 0)
    with pytest.raises(RefusedError, match="no leader"):
        cluster.back_up(tmp_path)


def test_a_backup_whose_chunks_were_deleted_meanwhile_gets_no_manifest(tmp_path: Path) -> None:
    cluster = FakeCluster(8)

    def delete_chunks(method: str, request: Any) -> None:
        for chunk in list(tmp_path.glob("*/*.chunk")):
            chunk.unlink()

    cluster.intercept = delete_chunks
    with pytest.raises(BackupError, match="deleted during the backup"):
        cluster.back_up(tmp_path, workers=1)
    assert not list(tmp_path.glob("*/manifest.json"))


def test_a_backup_has_the_selected_keyspaces_and_no_unfinished_restores(tmp_path: Path) -> None:
    cluster = FakeCluster(1, ("default", "other", "restoring:other"))
    for selection, expected in ((), ["default", "other"]), (["other"], ["other"]):
        manifest = cluster.back_up(tmp_path, selection=selection)
        assert [keyspace.settings.name for keyspace in manifest.keyspaces] == expected
    assert not cluster.requests("ExportAccounts")
    with pytest.raises(UsageError, match="typo"):
        cluster.back_up(tmp_path, selection=["typo"])


def test_a_backup_waits_for_the_newest_list_of_keyspaces(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.storage, "BACKUP_RETRY_PAUSE_MS_MAX", 0)
    cluster = FakeCluster()
    cluster.intercept = lambda method, request: (
        len(cluster.calls) <= 2 and keyspaces_pb2.ListKeyspacesResponse(epoch=1, newest_epoch=2)
    )
    assert len(cluster.back_up(tmp_path).keyspaces) == 2


@pytest.mark.parametrize("omitted", [0, 1])
def test_only_a_backup_of_all_keyspaces_sets_the_time(tmp_path: Path, omitted: int) -> None:
    cluster = FakeCluster(4)
    selection = list(cluster.keyspaces)[omitted:]
    first, second = (cluster.back_up(tmp_path, selection=selection) for _ in range(2))
    times_ms = [request.started_ms for request in cluster.requests("RecordBackup")]
    assert times_ms == ([0] if omitted else [first.started_ms, second.started_ms])
    assert first.series == second.series
