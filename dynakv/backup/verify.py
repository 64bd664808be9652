"""Read a whole backup and check it, without a cluster."""

from collections.abc import Sequence

from dynakv import limits
from dynakv.backup.job import Reporter, run_workers
from dynakv.backup.manifest import Chunk, Manifest
from dynakv.backup.repository import BackupFolder
from dynakv.errors import BackupError
from dynakv.reports.text import format_size
from dynakv.v1.backup_pb2 import BackupAccounts, BackupRecord, ExportGroupResponse


async def read_records(folder: BackupFolder, chunk: Chunk) -> Sequence[BackupRecord]:
    """Return the records of a chunk. Raise BackupError if it is missing or damaged."""
    records = (await folder.read_chunk(chunk, ExportGroupResponse)).records
    if len(records) != chunk.records:
        raise folder.damaged(chunk, f"it has {len(records):,} records, not {chunk.records:,}")
    return records


async def verify_backup(folder: BackupFolder, manifest: Manifest, reporter: Reporter) -> list[str]:
    """Check every chunk, and return one message for each that is damaged or cannot be read.

    If the backup is encrypted and `folder` has no key, only the checksums are checked.
    """
    problems: list[str] = []
    done, total = 0, sum(chunk.stored_bytes for chunk in manifest.chunks())

    async def check(chunk: Chunk, _worker: int) -> None:
        nonlocal done
        try:
            if manifest.key_id is not None and folder.key is None:
                await folder.read_stored_chunk(chunk)
            elif chunk is manifest.accounts:
                await folder.read_chunk(chunk, BackupAccounts)
            else:
                await read_records(folder, chunk)
        except BackupError as error:
            problems.append(str(error))
        done += chunk.stored_bytes
        reporter.progress(f"verified {format_size(done)} of {format_size(total)}", done, total)

    await run_workers(limits.storage.BACKUP_PARALLEL, manifest.chunks(), check)
    return sorted(problems)
