"""The choice of the backups to prune, and their deletion."""

import asyncio
from pathlib import Path

import pytest

from dynakv.backup.location import open_location
from dynakv.backup.manifest import Manifest
from dynakv.backup.repository import BackupEntry, BackupState, list_backups
from dynakv.backup.retention import Retention, delete_backup, select_expired
from dynakv.errors import UsageError
from tests.support.backups import FakeCluster

DAY_MS = 86_400_000


def make_entry(letter: str, at_ms: int) -> BackupEntry:
    """Return a backup of the kind that a letter stands for.

    The letters are c (complete), e (complete and encrypted), u (unfinished), d (damaged),
    ? (unreadable), o (of another cluster) and p (of only some keyspaces).
    """
    states = {"u": BackupState.UNFINISHED, "d": BackupState.DAMAGED, "?": BackupState.DAMAGED}
    cluster_id, selection = str(letter == "o"), ("a",) if letter == "p" else ()
    key_id = "key" if letter == "e" else None
    manifest = Manifest("", cluster_id, at_ms, at_ms, "", selection, key_id, [])
    state = states.get(letter, BackupState.COMPLETE)
    return BackupEntry(str(at_ms), state, None if letter == "?" else manifest, "", at_ms)


@pytest.mark.parametrize(
    ("history", "retention", "kept"),
    [
        ("cccc", Retention(2), "--cc"),
        ("cccc", Retention(1, days=4), "-ccc"),
        ("cc", Retention(1, days=1), "-c"),
        ("dccddu", Retention(1), "--cddu"),
        ("ucu", Retention(5), "-cu"),
        ("?cc", Retention(1), "?-c"),
        ("ccoopp", Retention(1), "-c-o-p"),
        ("eecc", Retention(1), "-e-c"),
        ("ccee", Retention(2), "--ee"),
    ],
)
def test_retention_of_one_backup_a_day(history: str, retention: Retention, kept: str) -> None:
    entries = [make_entry(letter, day * DAY_MS) for day, letter in enumerate(history)]
    expired = select_expired(entries, retention, len(history) * DAY_MS)
    pairs = zip(history, entries, strict=True)
    assert "".join("-" if entry in expired else letter for letter, entry in pairs) == kept


def test_an_unfinished_backup_that_may_still_be_running_is_kept() -> None:
    assert select_expired([make_entry("u", 0), make_entry("c", 1)], Retention(1), 60_000) == []


def test_a_backup_from_a_fast_clock_does_not_displace_the_newest() -> None:
    old, newest, ahead = (make_entry("c", day * DAY_MS) for day in (0, 1, 9))
    assert select_expired([old, newest, ahead], Retention(1), 2 * DAY_MS) == [old]


def test_a_rebuilt_cluster_with_the_same_id_displaces_no_backup(tmp_path: Path) -> None:
    lost, rebuilt = FakeCluster(1), FakeCluster(0)
    backups = [cluster.back_up(tmp_path) for cluster in (lost, lost, rebuilt, rebuilt)]
    entries = asyncio.run(list_backups(open_location(str(tmp_path))))
    expired = select_expired(entries, Retention(1), backups[-1].finished_ms + DAY_MS)
    kept = [entry.manifest for entry in entries if entry not in expired]
    assert sorted(m.history_id for m in kept if m) == sorted(m.history_id for m in backups[::2])
    with pytest.raises(UsageError, match="--id"):
        rebuilt.restore(tmp_path, replace=True)


def test_an_abandoned_first_backup_is_deleted_although_it_has_another_history() -> None:
    abandoned, complete = make_entry("u", 0), make_entry("c", 1)
    assert abandoned.manifest is not None
    abandoned.manifest.history_id = "abcdef"
    assert select_expired([abandoned, complete], Retention(1), DAY_MS) == [abandoned]


def test_deleting_a_backup_leaves_everything_else(tmp_path: Path) -> None:
    first, second = (FakeCluster(1).back_up(tmp_path).backup_id for _ in range(2))
    (tmp_path / first / "link").symlink_to(tmp_path / second)
    files = sorted((tmp_path / second).iterdir())
    asyncio.run(delete_backup(open_location(str(tmp_path)), first))
    assert sorted(tmp_path.rglob("*")) == [tmp_path / second, *files]
