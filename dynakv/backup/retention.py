"""Choose and delete the backups that a retention policy no longer needs."""

from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from dynakv import limits
from dynakv.backup.location import Location
from dynakv.backup.manifest import MANIFEST_FILE
from dynakv.backup.repository import BackupEntry, BackupState

_DAY_MS: Final = 86_400_000


class Retention(NamedTuple):
    """A retention policy. It keeps a backup if either rule applies.

    Attributes:
        last: Keep this many of the newest complete backups. It is at least 1.
        days: Keep the finished backups that are younger than this many days.
    """

    last: int
    days: int = 0


def select_expired(
    entries: Sequence[BackupEntry], retention: Retention, now_ms: int
) -> list[BackupEntry]:
    """Return the backups to delete from `entries`. Both lists have the oldest backup first.

    Each series is counted separately, so the backups of a new, empty cluster never displace those
    of the cluster that was lost. Only complete backups count. An unfinished backup is deleted when
    a newer one is complete and no command has written to it recently. A backup with an unreadable
    manifest is kept, because it may have a newer format. A backup with a start time in the future
    is kept and does not count, because it may be older than the others. Only encrypted backups
    displace an encrypted one, because the others lack the users and roles.
    """
    assert retention.last >= 1
    newer_complete: Counter[object] = Counter()
    newer_encrypted: Counter[object] = Counter()
    complete_scopes = set()
    expired = []
    for entry in reversed(entries):
        if entry.manifest is None or entry.manifest.is_from_future(now_ms):
            continue
        is_encrypted = entry.manifest.key_id is not None
        newer = (newer_encrypted if is_encrypted else newer_complete)[entry.manifest.series]
        if entry.state is BackupState.UNFINISHED:
            is_idle = now_ms - entry.modified_ms > limits.storage.BACKUP_RESUME_MS_MAX
            is_expired = entry.manifest.scope in complete_scopes and is_idle
        else:
            is_old = now_ms - entry.manifest.started_ms >= retention.days * _DAY_MS
            is_expired = newer >= retention.last and is_old
        if is_expired:
            expired.append(entry)
        if entry.state is BackupState.COMPLETE:
            newer_complete[entry.manifest.series] += 1
            newer_encrypted[entry.manifest.series] += is_encrypted
            complete_scopes.add(entry.manifest.scope)
    return expired[::-1]


async def delete_backup(location: Location, backup_id: str) -> None:
    """Delete a backup.

    The manifest is deleted first, so an interruption leaves a backup that counts as unfinished.
    """
    await location.delete(f"{backup_id}/{MANIFEST_FILE}")
    await location.delete_folder(backup_id)
