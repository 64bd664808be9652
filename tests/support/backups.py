"""An in-memory stand-in for a cluster's Backup service, for the tests of `dynakv.backup`."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

from dynakv.backup.create import create_backup
from dynakv.backup.job import Job
from dynakv.backup.location import open_location
from dynakv.backup.manifest import Manifest
from dynakv.backup.repository import select_backup, unlock_backup
from dynakv.backup.restore import RestoreOptions, restore_backup
from dynakv.security.encryption import MasterKeys
from dynakv.v1 import backup_pb2 as pb
from dynakv.v1 import keyspaces_pb2, node_status_pb2, ring_pb2

PAGE_RECORDS = 3
GROUPS = 4


class FakeCluster:
    """A connection and a reporter. `intercept` sees each call first, and may raise or respond."""

    def __init__(self, keys: int = 0, names: tuple[str, ...] = ("default", "other")) -> None:
        self.keyspaces = {
            name: [
                pb.BackupRecord(
                    key=f"{name}-{i}".encode(),
                    value=b"secret value",
                    stamp_time=i + 1,
                    stamp_writer=7,
                    expires_at_ms=i,
                )
                for i in range(keys)
            ]
            for name in names
        }
        self.accounts = pb.BackupAccounts(users=[pb.BackupUser(name="ann", password_hash="h")])
        self.calls: list[tuple[str, Any]] = []
        self.status = node_status_pb2.GetNodeStatusResponse()
        self.notes: list[str] = []
        self.intercept: Callable[[str, Any], Any] = lambda method, request: None
        self.staged: dict[int, tuple[pb.BeginRestoreRequest, dict[bytes, pb.BackupRecord]]] = {}
        self.checkpoints: dict[int, int] = {}

    def progress(self, text: str, done: int, total: int) -> None:
        assert 0 <= done <= total

    def note(self, text: str) -> None:
        self.notes.append(text)

    async def close(self) -> None:
        pass

    async def call(self, method: str, request: Any, timeout_ms: int = 0) -> Any:
        await asyncio.sleep(0)
        self.calls.append((method, type(request).FromString(request.SerializeToString())))
        return self.intercept(method, request) or getattr(self, method)(request)

    def requests(self, method: str) -> list[Any]:
        return [request for name, request in self.calls if name == method]

    def contents(self) -> dict[str, list[pb.BackupRecord]]:
        return {name: sorted(rs, key=lambda r: r.key) for name, rs in self.keyspaces.items()}

    def ListKeyspaces(self, request: Any) -> Any:
        keyspaces = [
            ring_pb2.Keyspace(
                keyspace_id=i,
                name=name,
                mode=ring_pb2.MODE_LEADERLESS,
                replicas_wanted=3,
                group_count=GROUPS,
                default_level=1,  # type: ignore[arg-type]
                default_ttl_ms=5_000,
                redis_db=i,
            )
            for i, name in enumerate(self.keyspaces)
        ]
        return keyspaces_pb2.ListKeyspacesResponse(keyspaces=keyspaces)

    def ExportGroup(self, request: pb.ExportGroupRequest) -> Any:
        records = list(self.keyspaces.values())[request.keyspace_id][request.group :: GROUPS]
        end = int(request.cursor or 0) + PAGE_RECORDS
        cursor = b"%d" % end if end < len(records) else b""
        return pb.ExportGroupResponse(records=records[end - PAGE_RECORDS : end], next_cursor=cursor)

    def ExportAccounts(self, request: Any) -> Any:
        return pb.ExportAccountsResponse(accounts=self.accounts)

    def ListUsers(self, request: Any) -> None:
        pass

    def RecordBackup(self, request: Any) -> None:
        self.status.last_backup_name = request.name
        self.status.last_backup_started_ms = request.started_ms

    def GetNodeStatus(self, request: Any) -> Any:
        return self.status

    def BeginRestore(self, request: pb.BeginRestoreRequest) -> Any:
        known = (i for i, (begin, _) in self.staged.items() if begin == request)
        keyspace_id = next(known, len(self.staged))
        self.staged.setdefault(keyspace_id, (request, {}))
        checkpoint = self.checkpoints.get(keyspace_id, 0)
        return pb.BeginRestoreResponse(keyspace_id=keyspace_id, checkpoint=checkpoint)

    def RestoreRecords(self, request: pb.RestoreRecordsRequest) -> None:
        self.staged[request.keyspace_id][1].update((r.key, r) for r in request.records)

    def CheckpointRestore(self, request: pb.CheckpointRestoreRequest) -> None:
        self.checkpoints[request.keyspace_id] = request.checkpoint

    def FinishRestore(self, request: pb.FinishRestoreRequest) -> Any:
        begin, records = self.staged[request.keyspace_id]
        self.keyspaces[begin.keyspace.name] = list(records.values())
        return pb.FinishRestoreResponse()

    def RestoreAccounts(self, request: pb.RestoreAccountsRequest) -> Any:
        self.accounts = request.accounts
        return pb.RestoreAccountsResponse()

    def back_up(
        self, path: Path, cluster_id: int = 1, workers: int = 2, **options: Any
    ) -> Manifest:
        job, location = Job([self] * workers, 0, self), open_location(str(path), create=True)
        return asyncio.run(create_backup(job, location, cluster_id, **options))

    def restore(
        self, path: Path, keys: MasterKeys | None = None, workers: int = 2, **options: Any
    ) -> None:
        async def run() -> None:
            location = open_location(str(path))
            unlocked = await unlock_backup(location, await select_backup(location, None), keys)
            job = Job([self] * workers, 0, self)
            await restore_backup(job, *unlocked, RestoreOptions(**options))

        asyncio.run(run())
