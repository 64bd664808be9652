"""The place where backups are stored: a directory, or a prefix in an S3 bucket.

A location has one folder for each backup. Writing a file is atomic and durable.

This module calls the blocking functions of `obstore` in threads. Its asynchronous functions finish
on threads of their own, which can abort the process if the interpreter is exiting at that moment.
"""

import asyncio
import contextlib
import os
import re
import secrets
import shutil
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from obstore.exceptions import BaseError
from obstore.store import LocalStore, S3Store

from dynakv import limits
from dynakv.errors import BackupError, UsageError
from dynakv.security import durable_files

# `obstore` panics on a bucket or an endpoint that is not valid in a URL.
_BUCKET: Final = re.compile(r"[A-Za-z0-9._-]+")
_ENDPOINT: Final = re.compile(r"https?://([\w.-]+|\[[0-9A-Fa-f:]+\])(:\d+)?(/[\w./-]*)?", re.ASCII)
_S3_ERROR: Final = re.compile(r"<Code>(.*?)</Code>\s*<Message>(.*?)\.?</Message>")
_S3_ADVICE: Final = (
    ". Check the bucket's name and the variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY,"
    " AWS_REGION and AWS_ENDPOINT_URL. An http:// endpoint also needs AWS_ALLOW_HTTP=true"
)


class FileInfo(NamedTuple):
    """The size of a file, and the Unix time of its last write."""

    size_bytes: int
    modified_ms: int


class Location:
    """An object store. Every method raises BackupError if the store fails."""

    _advice = _S3_ADVICE

    def __init__(self, url: str, store: LocalStore | S3Store) -> None:
        self.url = url
        self._store = store

    async def folders(self) -> list[str]:
        """Return the names of the top-level folders, sorted."""
        with self._reporting("list the backups"):
            listing = await asyncio.to_thread(self._list, None)
        return sorted(listing["common_prefixes"])

    async def files(self, folder: str) -> dict[str, FileInfo]:
        """Return the files in a folder by name."""
        with self._reporting(f"list {folder}"):
            listing = await asyncio.to_thread(self._list, folder)
        return {
            file["path"].rpartition("/")[2]: FileInfo(
                file["size"], round(file["last_modified"].timestamp() * 1000)
            )
            for file in listing["objects"]
        }

    async def read(self, path: str, size_bytes_max: int) -> bytes | None:
        """Return a file's content, or None if it does not exist. A larger file is an error."""
        with self._reporting(f"read {path}"), contextlib.suppress(FileNotFoundError):
            result = await asyncio.to_thread(self._store.get, path)
            if (size_bytes := result.meta["size"]) > size_bytes_max:
                raise BackupError(
                    f"{path} is damaged: it has {size_bytes:,} bytes, but may have at most"
                    f" {size_bytes_max:,}"
                )
            return bytes(await asyncio.to_thread(result.bytes))
        return None

    async def write(self, path: str, content: bytes) -> None:
        """Create or replace a file."""
        with self._reporting(f"write {path}"):
            # A multipart upload would leave invisible parts behind if the command were killed.
            await asyncio.to_thread(self._store.put, path, content, use_multipart=False)

    async def delete(self, path: str) -> None:
        """Delete a file if it exists."""
        with self._reporting(f"delete {path}"), contextlib.suppress(FileNotFoundError):
            await asyncio.to_thread(self._store.delete, path)

    async def delete_folder(self, folder: str) -> None:
        """Delete a folder and its files."""
        paths = [f"{folder}/{name}" for name in await self.files(folder)]
        with self._reporting(f"delete {folder}"):
            await asyncio.to_thread(self._store.delete, paths)

    def _list(self, folder: str | None) -> Any:
        return self._store.list_with_delimiter(folder)

    @contextlib.contextmanager
    def _reporting(self, action: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError) as error:
            reason = str(error).partition("\n\nDebug source")[0].replace("\n", " ")
            if response := _S3_ERROR.search(reason):
                reason = f"{response[2]} ({response[1]})"
            raise BackupError(f"cannot {action} in {self.url}: {reason}{self._advice}") from None


class _Directory(Location):
    """A local directory. It does its own writes, because `LocalStore` does not call fsync."""

    _advice = ""

    def __init__(self, path: Path, *, create: bool) -> None:
        self.url, self._path = str(path), path
        with self._reporting("open the directory"):
            if create:
                _create_directory(path)
            if not path.is_dir():
                raise BackupError(f"there is no directory {path}")
            super().__init__(self.url, LocalStore(path))

    async def write(self, path: str, content: bytes) -> None:
        with self._reporting(f"write {path}"):
            await asyncio.to_thread(_write_durably, self._path / path, content)

    async def delete_folder(self, folder: str) -> None:
        with self._reporting(f"delete {folder}"):
            await asyncio.to_thread(shutil.rmtree, self._path / folder)


def open_location(url: str, *, create: bool = False) -> Location:
    """Open a path, a `file://` URL or an `s3://bucket/prefix` URL.

    Args:
        url: The path or URL. S3 takes its other settings from the `AWS_` environment variables.
        create: Create the directory if it is missing. A bucket is never created.

    Raises:
        UsageError: The URL or an S3 setting is invalid.
        BackupError: The directory cannot be opened.
    """
    # A URL with a missing slash must not create a local directory that is named "s3:".
    if url and "://" not in url and not url.lower().startswith(("s3:", "file:")):
        return _Directory(Path(url).absolute(), create=create)
    try:
        parts = urlsplit(url)
        if parts.scheme == "file" and not parts.netloc and parts.path.startswith("/"):
            return _Directory(Path(unquote(parts.path)), create=create)
        if parts.scheme == "s3" and _BUCKET.fullmatch(parts.netloc):
            return Location(url, _open_bucket(parts.netloc, parts.path.strip("/")))
    except (BaseError, ValueError) as error:
        reason = str(error).partition("\n")[0]
        raise UsageError(f"the backup location is invalid: {reason}") from None
    # The message does not repeat the URL, which may contain a password.
    raise UsageError("the backup location must be a directory, file:///PATH or s3://BUCKET/PREFIX")


def _open_bucket(bucket: str, prefix: str) -> S3Store:
    endpoint = os.environ.get("AWS_ENDPOINT_URL")
    if endpoint is not None and not _ENDPOINT.fullmatch(endpoint):
        raise UsageError("AWS_ENDPOINT_URL must be a URL such as https://minio.example:9000")
    pause_max = timedelta(milliseconds=limits.storage.BACKUP_RETRY_PAUSE_MS_MAX)
    return S3Store(
        bucket,
        prefix=prefix or None,
        retry_config={
            "max_retries": limits.storage.BACKUP_S3_RETRIES_MAX,
            "backoff": {"init_backoff": pause_max / 4, "max_backoff": pause_max},
            "retry_timeout": timedelta(milliseconds=limits.storage.BACKUP_RETRY_MS_MAX),
        },
    )


def _create_directory(path: Path) -> None:
    if not path.is_dir():
        _create_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        durable_files.sync(path.parent)


def _write_durably(path: Path, content: bytes) -> None:
    _create_directory(path.parent)
    # The name is unique, because two commands may resume the same backup.
    temporary = path.with_name(f"{secrets.token_hex(8)}.new")
    durable_files.write_new_file(temporary, content)
    temporary.replace(path)
    durable_files.sync(path.parent)
