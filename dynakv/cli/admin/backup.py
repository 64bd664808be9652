"""`dynakv-admin backup`: connect `dynakv.backup` to a cluster, and print its results."""

import contextlib
import json
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from dynakv.backup import repository
from dynakv.backup.create import create_backup, fetch_keyspaces
from dynakv.backup.job import Job
from dynakv.backup.location import Location, open_location
from dynakv.backup.manifest import Manifest
from dynakv.backup.repository import BackupEntry, BackupFolder, BackupState
from dynakv.backup.restore import RestoreOptions, restore_backup, select_keyspaces
from dynakv.backup.retention import Retention, delete_backup, select_expired
from dynakv.backup.verify import verify_backup
from dynakv.cli.common import terminal
from dynakv.cli.common.connection import AdminConnection, NodeRoute
from dynakv.cli.common.progress import ProgressDisplay
from dynakv.cli.common.tables import align_columns
from dynakv.client.security.loader import CredentialLoader
from dynakv.clock import wall_ms
from dynakv.core.recipient import Recipient
from dynakv.errors import BackupError, UsageError
from dynakv.reports.text import format_duration, format_size, format_time
from dynakv.security.encryption import MasterKeys


class JobOptions(NamedTuple):
    """The cluster of a backup or restore, and the limits on the load that it causes.

    Attributes:
        endpoints: The gRPC addresses of some nodes.
        bytes_per_second: The limit on uncompressed data. 0 means no limit.
        parallel: The number of concurrent requests.
    """

    endpoints: Sequence[str]
    bytes_per_second: int
    parallel: int


class _Reporter(ProgressDisplay):
    """The progress and the notes of a job on stderr."""

    def progress(self, text: str, done: int, total: int) -> None:
        self.update(text, done, total)

    def note(self, text: str) -> None:
        terminal.print_stderr(text)


def parse_retention(keep_last: int | None, keep_days: int) -> Retention | None:
    """Return the policy of `--keep-last` and `--keep-days`, or None if neither was given."""
    if keep_last is None and not keep_days:
        return None
    return Retention(keep_last or 1, keep_days)


async def create(
    options: JobOptions,
    url: str,
    selection: Sequence[str],
    key_file: Path | None,
    retention: Retention | None,
    *,
    resume: bool,
    json_output: bool,
) -> int:
    """Create a backup, print it, apply `retention` to its series, and return the exit code."""
    key = None if key_file is None else MasterKeys.load(key_file).current
    location = open_location(url, create=True)
    async with _connect(options) as (job, cluster_id):
        manifest = await create_backup(
            job, location, cluster_id, selection=selection, key=key, resume=resume
        )
    if json_output:
        entry = BackupEntry(manifest.backup_id, BackupState.COMPLETE, manifest, "", 0)
        print(json.dumps(_json_fields(entry), indent=2), flush=True)
    else:
        duration = format_duration(max(0, manifest.finished_ms - manifest.started_ms))
        print(
            f"backup {manifest.backup_id} is complete after {duration}: {_summarize(manifest)}",
            flush=True,
        )
    if retention is not None:
        for entry in select_expired(await repository.list_backups(location), retention, wall_ms()):
            if _is_superseded(entry, manifest):
                await delete_backup(location, entry.backup_id)
                terminal.print_stderr(f"deleted backup {entry.backup_id}")
    return 0


def _is_superseded(entry: BackupEntry, new: Manifest) -> bool:
    """Return True if the command that created `new` may prune the expired backup `entry`."""
    # The new backup can look older than others if the clock of an earlier run was ahead.
    if entry.manifest is None or entry.backup_id == new.backup_id:
        return False
    if entry.state is BackupState.UNFINISHED:
        return entry.manifest.scope == new.scope
    return entry.manifest.series == new.series


async def show(url: str, *, json_output: bool) -> int:
    """Print the backups in a location, and return the exit code."""
    entries = await repository.list_backups(open_location(url))
    if json_output:
        print(json.dumps({"backups": [_json_fields(entry) for entry in entries]}, indent=2))
    elif not entries:
        terminal.print_stderr(f"{url} has no backups")
    else:
        header = ["ID", "STATE", "AGE", "KEYS", "STORED", "ENCRYPTED", "CLUSTER", "KEYSPACES"]
        print("\n".join(align_columns([header, *map(_table_row, entries)], right={2, 3, 4})))
        for entry in entries:
            if entry.state is BackupState.DAMAGED:
                print(f"! {entry.problem}")
    return 0


async def verify(url: str, backup_id: str | None, key_file: Path | None) -> int:
    """Check a backup, and return the exit code. Raise BackupError if it is damaged."""
    location = open_location(url)
    manifest = await repository.select_backup(location, backup_id)
    if key_file is None:
        folder = BackupFolder(location, manifest.backup_id, None)
    else:
        folder, manifest = await _unlock(location, manifest, key_file)
    with _Reporter() as reporter:
        problems = await verify_backup(folder, manifest, reporter)
    if problems:
        raise BackupError("\n".join([*problems, f"backup {manifest.backup_id} failed the check"]))
    print(f"backup {manifest.backup_id} is intact: {_summarize(manifest)}", flush=True)
    if manifest.key_id is not None and key_file is None:
        terminal.print_stderr(
            "note: only the checksums were checked. Add --backup-key-file to check that the"
            " backup is authentic and that your key decrypts it"
        )
    return 0


async def prune(url: str, selection: Retention | str, *, dry_run: bool) -> int:
    """Delete the backups outside a policy, or the one with an ID. Return the exit code."""
    location = open_location(url)
    if isinstance(selection, str):
        expired = [await repository.find_backup(location, selection)]
    else:
        expired = select_expired(await repository.list_backups(location), selection, wall_ms())
    for entry in expired:
        if not dry_run:
            await delete_backup(location, entry.backup_id)
        verb = "would delete" if dry_run else "deleted"
        print(f"{verb} backup {entry.backup_id} ({entry.state.value})", flush=True)
    if not expired:
        print("there is nothing to delete")
    return 0


async def restore(
    options: JobOptions,
    url: str,
    backup_id: str | None,
    key_file: Path | None,
    choices: RestoreOptions,
    *,
    json_output: bool,
) -> int:
    """Restore a backup, print the keyspaces, and return the exit code."""
    location = open_location(url)
    manifest = await repository.select_backup(location, backup_id)
    folder, manifest = await _unlock(location, manifest, key_file)
    names = select_keyspaces(manifest, choices)
    async with _connect(options) as (job, _):
        existing = [k.name for k in await fetch_keyspaces(job) if k.name in names]
        if existing and not choices.replace:
            raise UsageError(
                f"the cluster already has these keyspaces: {', '.join(existing)}. Add --replace"
                " --yes to replace them, or restore a copy with --keyspace NAME --as NEW_NAME"
            )
        if manifest.accounts is not None and not choices.users and not choices.selection:
            job.reporter.note("note: the backup has users and roles, which only --users restores")
        job.reporter.note(
            f"restoring backup {manifest.backup_id} of cluster {manifest.cluster}, which"
            f" started at {format_time(manifest.started_ms)}"
        )
        restored = await restore_backup(job, folder, manifest, choices)
    if json_output:
        keyspaces = [{"name": k.name, "keys": k.records, "redis_db": k.redis_db} for k in restored]
        result = {"id": manifest.backup_id, "keyspaces": keyspaces, "users": choices.users}
        print(json.dumps(result, indent=2))
        return 0
    for keyspace in restored:
        redis_db = "" if keyspace.redis_db is None else f", Redis database {keyspace.redis_db}"
        print(f"restored keyspace {keyspace.name}: {_count_keys(keyspace.records)}{redis_db}")
    if choices.users:
        print("restored the users and roles")
    return 0


async def _unlock(
    location: Location, manifest: Manifest, key_file: Path | None
) -> tuple[BackupFolder, Manifest]:
    keys = None if key_file is None else MasterKeys.load(key_file)
    return await repository.unlock_backup(location, manifest, keys)


@contextlib.asynccontextmanager
async def _connect(options: JobOptions) -> AsyncIterator[tuple[Job, int]]:
    """Yield a job and the ID of its cluster.

    The workers are spread over the endpoints and the members' advertised addresses. Every call
    names the cluster, because an advertised address may lead to another cluster from here.
    """
    async with AdminConnection(options.endpoints) as first:
        state = await first.ring_state()
    members = [member.client_address for member in state.members]
    addresses = list(dict.fromkeys([*first.endpoints, *filter(_is_usable, members)]))
    async with contextlib.AsyncExitStack() as stack:
        connections = []
        for worker in range(options.parallel):
            address = addresses[worker % len(addresses)]
            route = NodeRoute(Recipient(cluster_id=state.cluster_id), address, addresses)
            connections.append(await stack.enter_async_context(AdminConnection.to_node(route)))
        reporter = stack.enter_context(_Reporter())
        yield Job(connections, options.bytes_per_second, reporter), state.cluster_id


def _is_usable(address: str) -> bool:
    """Return False if an address is unknown, or if the credentials must not be sent to it."""
    try:
        CredentialLoader().check_endpoint(address)
    except UsageError:
        return False
    return bool(address)


def _count_keys(count: int) -> str:
    return f"{count:,} key{'' if count == 1 else 's'}"


def _totals(manifest: Manifest) -> tuple[int, int, int]:
    """Return the number of keys, and their size before and after compression."""
    chunks = list(manifest.chunks())
    return (
        sum(chunk.records for chunk in chunks),
        sum(chunk.raw_bytes for chunk in chunks),
        sum(chunk.stored_bytes for chunk in chunks),
    )


def _summarize(manifest: Manifest) -> str:
    keys, raw_bytes, stored_bytes = _totals(manifest)
    encryption = "not encrypted" if manifest.key_id is None else "encrypted"
    users = "" if manifest.accounts is None else ", with users and roles"
    return (
        f"{_count_keys(keys)}, {format_size(raw_bytes)} stored in {format_size(stored_bytes)},"
        f" {encryption}{users}"
    )


def _table_row(entry: BackupEntry) -> list[str]:
    manifest = entry.manifest
    if manifest is None:
        return [entry.backup_id, entry.state.value, *"------"]
    keys, _, stored_bytes = _totals(manifest)
    return [
        entry.backup_id,
        entry.state.value,
        format_duration(max(0, wall_ms() - manifest.started_ms)),
        f"{keys:,}",
        format_size(stored_bytes),
        "no" if manifest.key_id is None else "yes",
        manifest.cluster,
        ",".join(keyspace.settings.name for keyspace in manifest.keyspaces),
    ]


def _json_fields(entry: BackupEntry) -> dict[str, Any]:
    fields = {"id": entry.backup_id, "state": entry.state.value, "problem": entry.problem or None}
    manifest = entry.manifest
    if manifest is None:
        return fields
    keys, raw_bytes, stored_bytes = _totals(manifest)
    return {
        **fields,
        "cluster_id": manifest.cluster_id,
        "history_id": manifest.history_id,
        "started": format_time(manifest.started_ms),
        "finished": format_time(manifest.finished_ms) if manifest.finished_ms else None,
        "release": manifest.release,
        "key_id": manifest.key_id,
        "keyspaces": [keyspace.settings.name for keyspace in manifest.keyspaces],
        "keys": keys,
        "raw_bytes": raw_bytes,
        "stored_bytes": stored_bytes,
    }
