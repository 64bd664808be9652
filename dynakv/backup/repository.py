"""The backups in a location: finding them, and reading and writing their files with all checks."""

import asyncio
import hashlib
import secrets
from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple, TypeVar

import zstandard
from google.protobuf.message import DecodeError, Message
from msgspec import Struct

from dynakv import limits
from dynakv.backup.location import FileInfo, Location
from dynakv.backup.manifest import (
    BACKUP_ID,
    MANIFEST_FILE,
    PROGRESS_FILE,
    Chunk,
    Manifest,
    decode_document,
    encode_document,
)
from dynakv.clock import wall_ms
from dynakv.errors import BackupError, UsageError
from dynakv.security.encryption import EncryptionKey, MasterKeys

_Content = TypeVar("_Content", bound=Struct)
_Message = TypeVar("_Message", bound=Message)


class BackupState(Enum):
    """The state of a backup, as far as its manifest and the sizes of its files show it."""

    COMPLETE = "complete"
    UNFINISHED = "unfinished"
    DAMAGED = "damaged"


class BackupEntry(NamedTuple):
    """A backup in a listing.

    Attributes:
        manifest: Its manifest or last checkpoint, not yet authenticated. None if it is unreadable.
        problem: Why the backup cannot be restored. Empty if it is complete.
        modified_ms: The Unix time at which its newest file was written.
    """

    backup_id: str
    state: BackupState
    manifest: Manifest | None
    problem: str
    modified_ms: int


class BackupFolder:
    """The files of one backup. `key` encrypts and authenticates them."""

    def __init__(self, location: Location, backup_id: str, key: EncryptionKey | None) -> None:
        self.location = location
        self.backup_id = backup_id
        self.key = key

    def path(self, file_name: str) -> str:
        """Return the path of one of the backup's files within the location."""
        return f"{self.backup_id}/{file_name}"

    async def write_document(self, file_name: str, document: Struct) -> None:
        """Create or replace a JSON file. Raise BackupError if it exceeds the size limit."""
        stored = encode_document(document, self.path(file_name), self.key)
        if len(stored) > limits.storage.BACKUP_MANIFEST_BYTES_MAX:
            raise BackupError(
                f"{self.path(file_name)} would have {len(stored):,} bytes, but the limit is"
                f" {limits.storage.BACKUP_MANIFEST_BYTES_MAX:,}. Back up fewer keyspaces at a time"
            )
        await self.location.write(self.path(file_name), stored)

    async def read_document(self, file_name: str, kind: type[_Content]) -> _Content:
        """Read a JSON file. Raise BackupError if it is missing or damaged."""
        stored = await self._read(file_name, limits.storage.BACKUP_MANIFEST_BYTES_MAX)
        return decode_document(stored, kind, self.path(file_name), self.key)

    async def write_chunk(self, raw: bytes, records: int) -> Chunk:
        """Compress, encrypt and store a serialized message that holds `records` records."""
        stored, digest = await asyncio.to_thread(self._pack, raw)
        assert max(len(raw), len(stored)) <= limits.storage.BACKUP_CHUNK_BYTES_MAX
        chunk = Chunk(secrets.token_hex(8), records, len(raw), len(stored), digest)
        await self.location.write(self.path(chunk.file_name), stored)
        return chunk

    async def read_stored_chunk(self, chunk: Chunk) -> bytes:
        """Return a chunk as it is stored. Raise BackupError if it is missing or damaged."""
        stored = await self._read(chunk.file_name, chunk.stored_bytes)
        if await asyncio.to_thread(_sha256, stored) != chunk.sha256:
            raise self.damaged(chunk, "its checksum does not match")
        return stored

    async def read_chunk(self, chunk: Chunk, kind: type[_Message]) -> _Message:
        """Return the message in a chunk. Raise BackupError if it is missing or damaged."""
        stored = await self.read_stored_chunk(chunk)
        try:
            return kind.FromString(await asyncio.to_thread(self._unpack, chunk, stored))
        except (zstandard.ZstdError, DecodeError) as error:
            raise self.damaged(chunk, str(error)) from None

    def damaged(self, chunk: Chunk, reason: str) -> BackupError:
        """Return the error for a damaged chunk."""
        return BackupError(f"{self.path(chunk.file_name)} is damaged: {reason}")

    async def _read(self, file_name: str, size_bytes_max: int) -> bytes:
        stored = await self.location.read(self.path(file_name), size_bytes_max)
        if stored is None:
            raise BackupError(f"{self.path(file_name)} is missing")
        return stored

    def _pack(self, raw: bytes) -> tuple[bytes, str]:
        stored = zstandard.ZstdCompressor(write_checksum=True).compress(raw)
        if self.key is not None:
            stored = self.key.encrypt(stored)
        return stored, _sha256(stored)

    def _unpack(self, chunk: Chunk, stored: bytes) -> bytes:
        compressed = stored if self.key is None else self.key.decrypt(stored)
        if compressed is None:
            raise self.damaged(chunk, "it cannot be decrypted")
        # The decompressor allocates the size that the frame declares, so that is checked first.
        if zstandard.frame_content_size(compressed) != chunk.raw_bytes:
            raise self.damaged(chunk, f"it does not expand to {chunk.raw_bytes:,} bytes")
        return zstandard.ZstdDecompressor().decompress(compressed, allow_extra_data=False)


def _sha256(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def find_missing_chunks(manifest: Manifest, files: dict[str, FileInfo]) -> str:
    """Describe the chunks that are not among `files` with the right size. Return "" if none."""
    missing = [
        chunk.file_name
        for chunk in manifest.chunks()
        if chunk.file_name not in files or files[chunk.file_name].size_bytes != chunk.stored_bytes
    ]
    if not missing:
        return ""
    others = f", and so are {len(missing) - 1:,} more" if missing[1:] else ""
    return f"{manifest.backup_id}/{missing[0]} is missing or has the wrong size{others}"


async def list_backup_ids(location: Location) -> list[str]:
    """Return the IDs of the backups, oldest first. Other folders are ignored."""
    return [name for name in await location.folders() if BACKUP_ID.match(name)]


async def list_backups(location: Location) -> list[BackupEntry]:
    """Return all backups, oldest first. This reads no chunks and needs no key."""
    entries = [await inspect_backup(location, name) for name in await list_backup_ids(location)]
    # The time in an ID has only whole seconds.
    return sorted(
        entries, key=lambda e: (e.backup_id[:16], e.manifest.started_ms if e.manifest else 0)
    )


async def inspect_backup(location: Location, backup_id: str) -> BackupEntry:
    """Read a backup's manifest, and compare it with the names and sizes of the backup's files."""
    files = await location.files(backup_id)
    modified_ms = max((file.modified_ms for file in files.values()), default=0)
    is_finished = MANIFEST_FILE in files
    manifest = None
    try:
        manifest = await BackupFolder(location, backup_id, None).read_document(
            MANIFEST_FILE if is_finished else PROGRESS_FILE, Manifest
        )
        if manifest.backup_id != backup_id:
            problem = f"its folder was renamed from {manifest.backup_id}"
            manifest = None
        elif not all(keyspace.is_complete for keyspace in manifest.keyspaces):
            problem = "its manifest does not list every shard group"
        else:
            problem = find_missing_chunks(manifest, files)
    except BackupError as error:
        problem = str(error)
    if not is_finished:
        state, problem = BackupState.UNFINISHED, f"it has no {MANIFEST_FILE}"
    else:
        state = BackupState.DAMAGED if problem else BackupState.COMPLETE
    return BackupEntry(backup_id, state, manifest, problem, modified_ms)


async def find_backup(location: Location, backup_id: str) -> BackupEntry:
    """Return the backup with this ID, in any state. Raise UsageError if there is none."""
    if backup_id not in await list_backup_ids(location):
        raise UsageError(f"{location.url} has no backup {backup_id!r}; see 'backup list'")
    return await inspect_backup(location, backup_id)


async def select_backup(location: Location, backup_id: str | None) -> Manifest:
    """Return the manifest of the backup with this ID, or else of the newest finished backup.

    Raises:
        UsageError: The backup does not exist, or the choice is ambiguous.
        BackupError: The backup is unfinished or damaged. An older one is never chosen silently.
    """
    if backup_id is None:
        entry = _newest_finished(location, await list_backups(location))
    else:
        entry = await find_backup(location, backup_id)
    if entry.manifest is None or entry.problem:
        raise BackupError(
            f"backup {entry.backup_id} is {entry.state.value}: {entry.problem}. Choose another"
            " one with --id; see 'backup list'"
        )
    return entry.manifest


def _newest_finished(location: Location, entries: Sequence[BackupEntry]) -> BackupEntry:
    finished = [entry for entry in entries if entry.state is not BackupState.UNFINISHED]
    if not finished:
        raise BackupError(f"{location.url} has no complete backup")
    # After a disaster, the newest backup may be a scheduled one of the new, still empty cluster.
    if len({entry.manifest.series for entry in finished if entry.manifest is not None}) > 1:
        raise UsageError(
            f"{location.url} has backups of several clusters or of different sets of keyspaces."
            " Choose one with --id; see 'backup list'"
        )
    newest = finished[-1]
    if len(finished) > 1 and newest.manifest and newest.manifest.is_from_future(wall_ms()):
        raise UsageError(
            f"backup {newest.backup_id} has a start time in the future, so it may not be the newest"
            " one. Check this machine's clock, and choose a backup with --id; see 'backup list'"
        )
    return newest


async def unlock_backup(
    location: Location, manifest: Manifest, keys: MasterKeys | None
) -> tuple[BackupFolder, Manifest]:
    """Return the folder of a finished backup with its key, and its authenticated manifest.

    Raises:
        UsageError: The key is missing, or keys were given for a backup that is not encrypted.
        BackupError: The manifest was modified without the key.
    """
    name = f"backup {manifest.backup_id}"
    if keys is None:
        if manifest.key_id is not None:
            raise UsageError(
                f"{name} is encrypted with key {manifest.key_id}; give --backup-key-file"
            )
        return BackupFolder(location, manifest.backup_id, None), manifest
    if manifest.key_id is None:
        raise UsageError(
            f"{name} is not encrypted, so anyone who can write to {location.url} could have made"
            " it. If you trust it, omit --backup-key-file and unset DYNAKV_BACKUP_KEY_FILE"
        )
    key = next((key for key in keys.keys if key.key_id == manifest.key_id), None)
    if key is None:
        raise UsageError(
            f"{name} is encrypted with key {manifest.key_id}, but {keys.path} contains only"
            f" {', '.join(key.key_id for key in keys.keys)}"
        )
    folder = BackupFolder(location, manifest.backup_id, key)
    return folder, await folder.read_document(MANIFEST_FILE, Manifest)
