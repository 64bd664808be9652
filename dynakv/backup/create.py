"""Create a backup of a running cluster, or resume an unfinished one.

The unit of work is a shard group, which enters the manifest only when all of its chunks are stored.
A resumed backup keeps its start time, so it still has every write acknowledged before that time.
"""

import asyncio
import re
from collections.abc import Sequence
from typing import Final

import msgspec

from dynakv import limits
from dynakv.backup.job import Checkpoints, Job, run_workers
from dynakv.backup.location import Location
from dynakv.backup.manifest import (
    MANIFEST_FILE,
    PROGRESS_FILE,
    Chunk,
    KeyspaceBackup,
    KeyspaceSettings,
    Manifest,
    new_backup_id,
)
from dynakv.backup.repository import (
    BackupFolder,
    BackupState,
    find_missing_chunks,
    list_backups,
)
from dynakv.client.keyspaces import KeyspaceInfo, decode_keyspace_list
from dynakv.clock import wall_ms
from dynakv.core.topology.failures import unknown_keyspace
from dynakv.core.topology.layout import STAGING_PREFIX
from dynakv.errors import (
    AuthenticationError,
    BackupError,
    PermissionDeniedError,
    RefusedError,
    UsageError,
)
from dynakv.reports.text import format_size, format_time
from dynakv.security.encryption import EncryptionKey
from dynakv.v1 import backup_pb2, keyspaces_pb2, node_status_pb2
from dynakv.version import __version__

# The cluster stores the name of its last backup, which is the backup's ID and its history ID.
_RECORDED_NAME: Final = re.compile(r"\S+ history ([0-9a-f]{6})")


async def create_backup(
    job: Job,
    location: Location,
    cluster_id: int,
    *,
    selection: Sequence[str] = (),
    key: EncryptionKey | None = None,
    resume: bool = True,
) -> Manifest:
    """Back up the cluster, and return the backup's manifest.

    A backup of all keyspaces is recorded in the cluster, which clears the overdue-backup alert.

    Args:
        job: The connections to the cluster.
        location: Where to store the backup.
        cluster_id: The ID of the cluster.
        selection: The names of the keyspaces. Default: all.
        key: The encryption key. Only an encrypted backup contains the users and roles.
        resume: Continue the newest backup if it is unfinished, recent and of the same keyspaces.

    Raises:
        UsageError: A keyspace does not exist.
        RefusedError: The cluster was unavailable for too long, or a keyspace was dropped.
        BackupError: The location failed.
    """
    started_ms = wall_ms()
    backup_id = new_backup_id(started_ms)
    manifest = Manifest(
        backup_id=backup_id,
        cluster_id=f"{cluster_id:016x}",
        started_ms=started_ms,
        finished_ms=0,
        release=__version__,
        selection=tuple(sorted(set(selection))),
        key_id=None if key is None else key.key_id,
        keyspaces=[KeyspaceBackup(s) for s in await _select_keyspaces(job, selection)],
        history_id=await _fetch_history_id(job) or backup_id.rpartition("-")[2],
    )
    if resume and (unfinished := await _find_resumable(location, manifest, key)):
        manifest = unfinished
        job.reporter.note(
            f"resuming backup {manifest.backup_id}, which started at"
            f" {format_time(manifest.started_ms)}"
        )
    try:
        await _Export(job, BackupFolder(location, manifest.backup_id, key), manifest).run()
    except (AuthenticationError, PermissionDeniedError):
        raise
    except UsageError as error:
        # The command was valid, but a keyspace may have been dropped. A scheduler should retry.
        raise RefusedError(f"the backup failed: {error}\nRun the command again") from None
    await _record_backup(job, manifest)
    return manifest


async def _record_backup(job: Job, manifest: Manifest) -> None:
    """Store the history ID in the cluster, and the backup's time unless it omits a keyspace."""
    request = backup_pb2.RecordBackupRequest(
        name=f"{manifest.backup_id} history {manifest.history_id}", started_ms=manifest.started_ms
    )
    try:
        selection = manifest.selection
        if selection and any(k.name not in selection for k in await fetch_keyspaces(job)):
            job.reporter.note("the backup omits keyspaces, so it does not count as the last backup")
            if await _fetch_history_id(job) is not None:
                return
            request.started_ms = 0  # Retention needs the same history ID in all later backups.
        await job.call("RecordBackup", request)
    except RefusedError as error:
        reason = str(error).partition("\n")[0]
        job.reporter.note(f"warning: the backup is complete, but its metric is not set: {reason}")


async def _fetch_history_id(job: Job) -> str | None:
    """Return the history ID of the cluster's last backup, or None if it has recorded none."""
    request = node_status_pb2.GetNodeStatusRequest()
    nodes = [
        await job.call("GetNodeStatus", request, worker) for worker in range(len(job.connections))
    ]
    newest = max(nodes, key=lambda node: (node.last_backup_started_ms, node.last_backup_name))
    match = _RECORDED_NAME.fullmatch(newest.last_backup_name)
    return match[1] if match else None


async def fetch_keyspaces(job: Job) -> Sequence[KeyspaceInfo]:
    """Return the keyspaces, except those of unfinished restores.

    Every worker's node is asked, because a node with an outdated layout may lack a new keyspace.

    Raises:
        RefusedError: The nodes know of a newer layout, but did not receive it in time.
    """
    deadline_ms = wall_ms() + limits.storage.BACKUP_RETRY_MS_MAX
    request = keyspaces_pb2.ListKeyspacesRequest()
    while True:
        listings = [
            decode_keyspace_list(await job.call("ListKeyspaces", request, worker))
            for worker in range(len(job.connections))
        ]
        newest = max(listings, key=lambda listing: listing.epoch)
        if all(listing.newest_epoch <= newest.epoch for listing in listings):
            return [k for k in newest.keyspaces if not k.name.startswith(STAGING_PREFIX)]
        if wall_ms() >= deadline_ms:
            raise RefusedError(
                f"node {newest.answered_by} does not have the newest list of keyspaces. Check"
                " 'dynakv-admin status'"
            )
        await asyncio.sleep(limits.storage.BACKUP_RETRY_PAUSE_MS_MAX / 1000)


async def _select_keyspaces(job: Job, selection: Sequence[str]) -> list[KeyspaceSettings]:
    keyspaces = await fetch_keyspaces(job)
    names = [keyspace.name for keyspace in keyspaces]
    for name in selection:
        if name not in names:
            raise unknown_keyspace(name, names).to_exception()
    return [
        msgspec.convert(
            msgspec.structs.asdict(keyspace) | {"keyspace_id": f"{keyspace.keyspace_id:016x}"},
            KeyspaceSettings,
        )
        for keyspace in keyspaces
        if not selection or keyspace.name in selection
    ]


async def _find_resumable(
    location: Location, wanted: Manifest, key: EncryptionKey | None
) -> Manifest | None:
    """Return the checkpoint of an unfinished backup that can take the place of `wanted`."""
    entries = await list_backups(location)
    series = [e for e in entries if e.manifest is not None and _is_same_job(e.manifest, wanted)]
    if not series or series[-1].state is not BackupState.UNFINISHED:
        return None
    if wanted.started_ms - series[-1].modified_ms > limits.storage.BACKUP_RESUME_MS_MAX:
        return None
    folder = BackupFolder(location, series[-1].backup_id, key)
    try:
        found = await folder.read_document(PROGRESS_FILE, Manifest)
    except BackupError:
        return None  # The checkpoint is unreadable, or it was written with another key.
    is_usable = (
        found.key_id == wanted.key_id
        and wanted.started_ms - found.started_ms <= limits.storage.BACKUP_RESUME_AGE_MS_MAX
        and not found.is_from_future(wanted.started_ms)
        and [k.settings for k in found.keyspaces] == [k.settings for k in wanted.keyspaces]
        and not find_missing_chunks(found, await location.files(found.backup_id))
    )
    return found if is_usable else None


def _is_same_job(found: Manifest, wanted: Manifest) -> bool:
    # Each attempt at a cluster's first backup chooses its own history ID.
    if found.is_first and wanted.is_first:
        return found.scope == wanted.scope
    return found.series == wanted.series


class _Export:
    """The export of the shard groups that a manifest still lacks."""

    def __init__(self, job: Job, folder: BackupFolder, manifest: Manifest) -> None:
        self._job = job
        self._folder = folder
        self._manifest = manifest
        self._checkpoints = Checkpoints(self._save, limits.storage.BACKUP_CHECKPOINT_MS)
        self._raw_bytes = sum(chunk.raw_bytes for chunk in manifest.chunks())

    async def run(self) -> None:
        job, folder, manifest = self._job, self._folder, self._manifest
        await self._save()
        pending = [
            (keyspace, group)
            for keyspace in manifest.keyspaces
            for group in range(keyspace.settings.groups)
            if group not in keyspace.groups
        ]
        await run_workers(len(job.connections), pending, self._export_group)
        if folder.key is not None:
            response = await job.call("ExportAccounts", backup_pb2.ExportAccountsRequest())
            if response.accounts.users:
                accounts = response.accounts.SerializeToString()
                manifest.accounts = await folder.write_chunk(accounts, 0)
        if problem := find_missing_chunks(manifest, await folder.location.files(folder.backup_id)):
            raise BackupError(f"files were deleted during the backup: {problem}")
        manifest.finished_ms = wall_ms()
        await folder.write_document(MANIFEST_FILE, manifest)

    async def _export_group(self, item: tuple[KeyspaceBackup, int], worker: int) -> None:
        keyspace, group = item
        for _ in range(limits.storage.BACKUP_GROUP_ATTEMPTS_MAX):
            chunks: list[Chunk] = []
            if await self._export_pages(keyspace.settings, group, worker, chunks):
                keyspace.groups[group] = chunks
                self._report()
                await self._checkpoints.save_if_due(worker)
                return
            for chunk in chunks:
                self._raw_bytes -= chunk.raw_bytes
                await self._folder.location.delete(self._folder.path(chunk.file_name))
        raise RefusedError(
            f"the export of shard group {group} of keyspace {keyspace.settings.name} was"
            f" interrupted {limits.storage.BACKUP_GROUP_ATTEMPTS_MAX} times. Check 'dynakv-admin"
            " status' or raise --bytes-per-second, and run the command again to resume"
        )

    async def _export_pages(
        self, settings: KeyspaceSettings, group: int, worker: int, chunks: list[Chunk]
    ) -> bool:
        """Store the pages of a group as chunks, and append those to `chunks`.

        Returns:
            False if the node has lost its consistent view of a Raft group. The caller must then
            export the group again.
        """
        request = backup_pb2.ExportGroupRequest(
            keyspace_id=int(settings.keyspace_id, 16), group=group
        )
        # Concatenated protobuf messages parse as one message that has all of their records.
        raw, records = bytearray(), 0
        while True:
            page = await self._job.call("ExportGroup", request, worker)
            if page.view_lost:
                return False
            request.cursor = page.next_cursor
            for field, _ in page.ListFields():
                if field.name != "records":
                    page.ClearField(field.name)
            serialized = page.SerializeToString()
            raw += serialized
            records += len(page.records)
            if len(raw) >= limits.storage.BACKUP_CHUNK_BYTES or (raw and not request.cursor):
                chunks.append(await self._folder.write_chunk(bytes(raw), records))
                self._raw_bytes += len(raw)
                self._report()
                raw, records = bytearray(), 0
            await self._job.throttle.wait(len(serialized))
            if not request.cursor:
                return True

    async def _save(self, _worker: int = 0) -> None:
        await self._folder.write_document(PROGRESS_FILE, self._manifest)

    def _report(self) -> None:
        done = sum(len(keyspace.groups) for keyspace in self._manifest.keyspaces)
        total = sum(keyspace.settings.groups for keyspace in self._manifest.keyspaces)
        text = f"backed up {done:,} of {total:,} shard groups, {format_size(self._raw_bytes)}"
        self._job.reporter.progress(text, done, total)
