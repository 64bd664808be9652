"""Restore keyspaces from a backup into a running cluster.

Every keyspace is first written to a staging keyspace, which serves no client. The keyspaces get
their names only after all chunks of all of them have been checked and written, so no part of a
damaged backup is ever served. The cluster stores the progress, and the location is only read.
"""

import hashlib
from collections.abc import Iterator, Sequence
from datetime import timedelta
from typing import NamedTuple

import msgspec

from dynakv import limits
from dynakv.backup.job import Checkpoints, Job, run_workers
from dynakv.backup.manifest import Chunk, KeyspaceBackup, Manifest
from dynakv.backup.repository import BackupFolder
from dynakv.backup.verify import read_records
from dynakv.client.keyspaces import build_create_request
from dynakv.core.topology.restore import staging_name
from dynakv.errors import DynaKVError, UsageError
from dynakv.reports.text import format_size
from dynakv.v1 import auth_pb2, keyspaces_pb2
from dynakv.v1 import backup_pb2 as pb


class RestoreOptions(NamedTuple):
    """The choices of a restore.

    Attributes:
        selection: The names of the keyspaces in the backup. Default: all.
        new_name: Another name. It requires that exactly one keyspace is selected.
        groups: Another number of shard groups, for every selected keyspace.
        replicas: Another replication factor, for every selected keyspace.
        replace: Replace keyspaces that already exist.
        users: Also restore the users and roles.
    """

    selection: Sequence[str] = ()
    new_name: str | None = None
    groups: int | None = None
    replicas: int | None = None
    replace: bool = False
    users: bool = False


class RestoredKeyspace(NamedTuple):
    """A restored keyspace. `records` includes those that have expired since the backup."""

    name: str
    records: int
    redis_db: int | None


def select_keyspaces(manifest: Manifest, options: RestoreOptions) -> dict[str, KeyspaceBackup]:
    """Return the keyspaces to restore by their new names. Raise UsageError for invalid options."""
    available = {keyspace.settings.name: keyspace for keyspace in manifest.keyspaces}
    for name in options.selection:
        if name not in available:
            raise UsageError(
                f"backup {manifest.backup_id} has no keyspace {name!r}; it has:"
                f" {', '.join(available)}"
            )
    if options.users and manifest.accounts is None:
        reason = "it is not encrypted" if manifest.key_id is None else "authentication was off"
        raise UsageError(f"backup {manifest.backup_id} has no users and roles, because {reason}")
    selected = {name: available[name] for name in options.selection or available}
    if options.new_name is None:
        return selected
    if len(selected) != 1:
        raise UsageError(f"--as needs exactly one --keyspace of: {', '.join(available)}")
    return {options.new_name: next(iter(selected.values()))}


async def restore_backup(
    job: Job, folder: BackupFolder, manifest: Manifest, options: RestoreOptions
) -> list[RestoredKeyspace]:
    """Restore a backup, or resume its restore, and return the keyspaces.

    Args:
        job: The connections to the cluster.
        folder: The files of the backup, with their key if they are encrypted.
        manifest: The manifest that `unlock_backup` has returned with `folder`.
        options: The keyspaces to restore, and the settings to change.

    Raises:
        UsageError: The options are invalid, or a keyspace exists and `replace` is not set.
        RefusedError: The cluster was unavailable for too long.
        BackupError: The backup is damaged or its location failed. No keyspace has been changed.
    """
    imports = [
        _Import(job, folder, keyspace, name, options)
        for name, keyspace in select_keyspaces(manifest, options).items()
    ]
    accounts = None
    if options.users and manifest.accounts is not None:
        accounts = await folder.read_chunk(manifest.accounts, pb.BackupAccounts)
        await _require_authentication(job)
    await _require_free_keyspaces(job, [keyspace_import.name for keyspace_import in imports])
    staged: list[str] = []
    try:
        for keyspace_import in imports:
            await keyspace_import.begin()
            staged.append(staging_name(keyspace_import.name))
        for keyspace_import in imports:
            await keyspace_import.write_records()
        if accounts is not None:
            await _restore_accounts(job, accounts)
    except DynaKVError:
        if staged:
            job.reporter.note(
                "no keyspace was restored. Run the command again to resume, or abandon the restore"
                f" with 'dynakv-admin keyspace drop' for: {', '.join(staged)}"
            )
        raise
    return await _finish_all(job, imports)


async def _require_authentication(job: Job) -> None:
    try:
        await job.call("ListUsers", auth_pb2.ListUsersRequest())
    except UsageError:
        job.reporter.note("nothing was restored, because --users cannot be used in this cluster")
        raise


async def _require_free_keyspaces(job: Job, names: Sequence[str]) -> None:
    """Raise UsageError unless the cluster can have a staging keyspace for each of these names."""
    listing = await job.call("ListKeyspaces", keyspaces_pb2.ListKeyspacesRequest())
    needed = len({keyspace.name for keyspace in listing.keyspaces} | set(map(staging_name, names)))
    if needed > limits.topology.KEYSPACES_MAX:
        raise UsageError(
            f"nothing was restored: the cluster would have {needed} keyspaces during the restore,"
            f" but at most {limits.topology.KEYSPACES_MAX} are allowed. Restore fewer keyspaces at"
            " a time with --keyspace, or drop a keyspace"
        )


async def _restore_accounts(job: Job, accounts: pb.BackupAccounts) -> None:
    response = await job.call("RestoreAccounts", pb.RestoreAccountsRequest(accounts=accounts))
    if response.kept_user:
        job.reporter.note(f"note: your own user {response.kept_user} was left unchanged")


async def _finish_all(job: Job, imports: Sequence["_Import"]) -> list[RestoredKeyspace]:
    restored: list[RestoredKeyspace] = []
    try:
        for keyspace_import in imports:
            restored.append(await keyspace_import.finish())  # noqa: PERF401 - used after an error
    except DynaKVError:
        if restored:
            names = ", ".join(keyspace.name for keyspace in restored)
            job.reporter.note(f"already restored: {names}. Resume the others with --keyspace")
        raise
    return restored


def split_into_pages(records: Sequence[pb.BackupRecord]) -> Iterator[tuple[slice, int]]:
    """Yield the range and the size in bytes of each page of a chunk."""
    start = size_bytes = 0
    for end, record in enumerate(records, 1):
        size_bytes += record.ByteSize()
        if (
            size_bytes >= limits.storage.BACKUP_PAGE_BYTES
            or end - start == limits.storage.BACKUP_PAGE_RECORDS_MAX
            or end == len(records)
        ):
            yield slice(start, end), size_bytes
            start, size_bytes = end, 0


class _Import:
    """The restore of one keyspace.

    Its checkpoint is the index of the first chunk that has not been written yet.
    """

    def __init__(
        self,
        job: Job,
        folder: BackupFolder,
        keyspace: KeyspaceBackup,
        name: str,
        options: RestoreOptions,
    ) -> None:
        self.name = name
        self._job = job
        self._folder = folder
        self._chunks = keyspace.chunks
        self._request = self._build_request(keyspace, options)
        self._keyspace_id = 0
        self._checkpoint = 0
        self._written_ahead: set[int] = set()  # Chunks after the checkpoint that are written.
        self._checkpoints = Checkpoints(self._save, limits.storage.RESTORE_CHECKPOINT_MS)
        self._done_bytes = 0
        self._total_bytes = sum(chunk.raw_bytes for chunk in self._chunks)

    def _build_request(
        self, keyspace: KeyspaceBackup, options: RestoreOptions
    ) -> pb.BeginRestoreRequest:
        settings = keyspace.settings
        create = build_create_request(
            self.name,
            replicas=settings.replicas if options.replicas is None else options.replicas,
            groups=settings.groups if options.groups is None else options.groups,
            hash_tags=settings.hash_tags,
            mode=settings.mode,
            default_level=None if settings.mode == "raft" else settings.default_level,
            default_ttl=timedelta(milliseconds=settings.default_ttl_ms),
            # Number 0 always belongs to `default`, and a copy must not take the original's number.
            redis_db=(settings.redis_db or None) if self.name == settings.name else None,
        )
        # A checkpoint is valid only for this exact list of chunks.
        digest = hashlib.sha256(msgspec.json.encode(self._chunks)).hexdigest()[:16]
        source = f"{self._folder.backup_id}/{settings.name}/{digest}"
        return pb.BeginRestoreRequest(keyspace=create, source=source, replace=options.replace)

    async def begin(self) -> None:
        response = await self._job.call("BeginRestore", self._request)
        self._keyspace_id, self._checkpoint = response.keyspace_id, response.checkpoint
        self._done_bytes = sum(chunk.raw_bytes for chunk in self._chunks[: self._checkpoint])
        if self._checkpoint:
            self._job.reporter.note(
                f"resuming the restore of {self.name} after {format_size(self._done_bytes)}"
            )

    async def write_records(self) -> None:
        pending = list(enumerate(self._chunks))[self._checkpoint :]
        await run_workers(len(self._job.connections), pending, self._write_chunk)

    async def finish(self) -> RestoredKeyspace:
        request = pb.FinishRestoreRequest(
            keyspace_id=self._keyspace_id, replace=self._request.replace
        )
        response = await self._job.call("FinishRestore", request)
        redis_db = response.redis_db if response.HasField("redis_db") else None
        return RestoredKeyspace(self.name, sum(chunk.records for chunk in self._chunks), redis_db)

    async def _write_chunk(self, item: tuple[int, Chunk], worker: int) -> None:
        index, chunk = item
        records = await read_records(self._folder, chunk)
        for page, size_bytes in split_into_pages(records):
            await self._job.throttle.wait(size_bytes)
            request = pb.RestoreRecordsRequest(keyspace_id=self._keyspace_id, records=records[page])
            await self._job.call("RestoreRecords", request, worker)
        self._written_ahead.add(index)
        while self._checkpoint in self._written_ahead:
            self._written_ahead.remove(self._checkpoint)
            self._checkpoint += 1
        self._done_bytes += chunk.raw_bytes
        done, total = self._done_bytes, self._total_bytes
        text = f"restoring {self.name}: {format_size(done)} of {format_size(total)}"
        self._job.reporter.progress(text, done, total)
        await self._checkpoints.save_if_due(worker)

    async def _save(self, worker: int) -> None:
        request = pb.CheckpointRestoreRequest(
            keyspace_id=self._keyspace_id, checkpoint=self._checkpoint
        )
        await self._job.call("CheckpointRestore", request, worker)
