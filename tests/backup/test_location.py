"""Opening locations, and the directory target."""

import asyncio
import os
from pathlib import Path

import pytest

from dynakv.backup.location import open_location
from dynakv.errors import BackupError, UsageError


@pytest.mark.parametrize(
    "url", ["", "s3://a b", "ftp://a/b", "s3://me:secret@b/p", "file://host/p"]
)
def test_an_invalid_url_is_rejected_without_repeating_it(url: str) -> None:
    with pytest.raises(UsageError) as raised:
        open_location(url)
    assert "secret" not in str(raised.value)


def test_a_directory_is_created_only_on_request(tmp_path: Path) -> None:
    with pytest.raises(BackupError, match="no directory"):
        open_location(str(tmp_path / "typo"))
    open_location((tmp_path / "a b" / "c").as_uri(), create=True)
    assert (tmp_path / "a b" / "c").stat().st_mode & 0o777 == 0o700


def test_files_are_synced_private_and_read_up_to_a_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.add(os.fstat(descriptor).st_ino))
    location = open_location(str(tmp_path))
    asyncio.run(location.write("a/b", b"12345"))
    assert synced == {path.stat().st_ino for path in (tmp_path, *tmp_path.rglob("*"))}
    assert (tmp_path / "a/b").stat().st_mode & 0o777 == 0o600
    assert asyncio.run(location.read("a/b", 5)) == b"12345"
    assert asyncio.run(location.read("a/c", 5)) is None
    with pytest.raises(BackupError, match="at most 4"):
        asyncio.run(location.read("a/b", 4))


@pytest.mark.parametrize("url", ["s3:/bucket/prefix", "s3:bucket", "S3:/bucket", "file:backups"])
def test_a_mistyped_url_is_not_taken_for_a_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, url: str
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UsageError, match="must be a directory"):
        open_location(url, create=True)
