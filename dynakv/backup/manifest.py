"""The format of a backup.

A backup is a folder that is named after its ID. It holds these files:

    manifest.json   The `Manifest`. It is written last, so a backup without it is unfinished.
    progress.json   A `Manifest` with the shard groups that were finished at the last checkpoint.
    NAME.chunk      Records of one shard group, or the users and roles.

A chunk is a protobuf message (`ExportGroupResponse` with only its records, or `BackupAccounts`),
compressed with Zstandard and then optionally encrypted with AES-256-GCM. The manifest has the
SHA-256 hash of every chunk as it is stored. Chunks have random names and are never overwritten, so
two commands that work on the same backup cannot damage each other's files.

A JSON file is an envelope with the hash of its content. In an encrypted backup, the envelope also
has that hash in encrypted form, which authenticates the content and thereby every chunk. The
content stays readable, so that listing and pruning need no key.
"""

import hashlib
import re
import secrets
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Annotated, Final, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct

from dynakv import limits
from dynakv.errors import BackupError
from dynakv.security.encryption import EncryptionKey

FORMAT: Final = 1
MANIFEST_FILE: Final = "manifest.json"
PROGRESS_FILE: Final = "progress.json"
BACKUP_ID: Final = re.compile(r"\A[0-9]{8}T[0-9]{6}Z-[0-9a-f]{6}\Z")

_Content = TypeVar("_Content", bound=Struct)
_Hex16 = Annotated[str, Meta(pattern=r"\A[0-9a-f]{16}\Z")]
_Name = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9][A-Za-z0-9._-]{0,63}\Z")]
_Count = Annotated[int, Meta(ge=0, le=1 << 62)]
_ChunkSize = Annotated[int, Meta(ge=0, le=limits.storage.BACKUP_CHUNK_BYTES_MAX)]


class Chunk(Struct, frozen=True):
    """One stored file. `stored_bytes` and `sha256` describe it as it is stored."""

    name: _Hex16
    records: _Count
    raw_bytes: _ChunkSize
    stored_bytes: _ChunkSize
    sha256: str

    @property
    def file_name(self) -> str:
        """The name of the file in the backup's folder."""
        return f"{self.name}.chunk"


class KeyspaceSettings(Struct, frozen=True):
    """The identity and the settings of a keyspace at the start of the backup."""

    name: _Name
    keyspace_id: _Hex16
    mode: Literal["leaderless", "raft"]
    replicas: Annotated[int, Meta(ge=1, le=limits.topology.REPLICAS_MAX)]
    groups: Annotated[int, Meta(ge=1, le=limits.topology.GROUPS_MAX)]
    hash_tags: bool
    default_level: Literal["one", "quorum", "all"]
    default_ttl_ms: Annotated[int, Meta(ge=0, le=limits.api.TTL_MS_MAX)]
    redis_db: Annotated[int, Meta(ge=0, le=limits.topology.REDIS_DB_MAX)] | None


class KeyspaceBackup(Struct):
    """A keyspace, and the chunks of each shard group that has been exported completely."""

    settings: KeyspaceSettings
    groups: dict[int, list[Chunk]] = {}

    @property
    def chunks(self) -> list[Chunk]:
        """The chunks of all groups."""
        return [chunk for chunks in self.groups.values() for chunk in chunks]

    @property
    def is_complete(self) -> bool:
        """True if every shard group has been exported."""
        return sorted(self.groups) == list(range(self.settings.groups))


class Manifest(Struct):
    """The description of a backup.

    Attributes:
        started_ms: Unix time. The backup has every write that was acknowledged before it.
        finished_ms: Unix time, or 0 if the backup is unfinished.
        release: The version of DynaKV that started the backup.
        selection: The keyspaces that the user named, or empty for the whole cluster.
        key_id: The ID of the encryption key, if the backup is encrypted.
        accounts: The users and roles. Only an encrypted backup of a cluster with users has them.
        history_id: The random end of the ID of the cluster's first backup. It distinguishes a
            rebuilt cluster from its predecessor, because the same member list gives the same
            cluster ID.
    """

    backup_id: Annotated[str, Meta(pattern=BACKUP_ID.pattern)]
    cluster_id: _Hex16
    started_ms: _Count
    finished_ms: _Count
    release: str
    selection: tuple[_Name, ...]
    key_id: _Hex16 | None
    keyspaces: Annotated[list[KeyspaceBackup], Meta(max_length=limits.topology.KEYSPACES_MAX)]
    accounts: Chunk | None = None
    history_id: Annotated[str, Meta(pattern=r"\A([0-9a-f]{6})?\Z")] = ""

    @property
    def cluster(self) -> str:
        """The cluster ID and the history ID, as the commands print them."""
        return f"{self.cluster_id}-{self.history_id}" if self.history_id else self.cluster_id

    @property
    def is_first(self) -> bool:
        """True if the cluster had no record of a complete backup when this one started."""
        return self.backup_id.endswith(f"-{self.history_id}")

    @property
    def scope(self) -> tuple[str, tuple[str, ...]]:
        """The cluster ID and the selection. All attempts at a first backup have the same scope."""
        return self.cluster_id, self.selection

    @property
    def series(self) -> tuple[str, tuple[str, ...]]:
        """The cluster and the selected keyspaces.

        Backups for which both are equal form a series. A backup supersedes only older backups of
        its own series.
        """
        return self.cluster, self.selection

    def is_from_future(self, now_ms: int) -> bool:
        """Return True if a wrong clock makes the backup look newer than later backups."""
        return self.started_ms > now_ms + limits.storage.BACKUP_CLOCK_AHEAD_MS_MAX

    def chunks(self) -> Iterator[Chunk]:
        """Yield every chunk, including that of the users and roles."""
        for keyspace in self.keyspaces:
            yield from keyspace.chunks
        if self.accounts is not None:
            yield self.accounts


class _Version(Struct):
    format: int


class _Envelope(Struct):
    format: int
    sha256: str
    seal: bytes | None  # The encrypted path and hash, which authenticate the content.
    content: msgspec.Raw


def new_backup_id(now_ms: int) -> str:
    """Return a unique ID that starts with the UTC time, such as `20261226T091500Z-3fa2c1`."""
    return f"{datetime.fromtimestamp(now_ms // 1000, UTC):%Y%m%dT%H%M%SZ}-{secrets.token_hex(3)}"


def encode_document(document: Struct, path: str, key: EncryptionKey | None) -> bytes:
    """Return the JSON file for `document`. With a key, the file is valid only at `path`."""
    content = msgspec.json.encode(document)
    digest = hashlib.sha256(content).hexdigest()
    seal = None if key is None else key.encrypt(_sealed_text(path, digest))
    return msgspec.json.encode(_Envelope(FORMAT, digest, seal, msgspec.Raw(content)))


def decode_document(
    stored: bytes, kind: type[_Content], path: str, key: EncryptionKey | None
) -> _Content:
    """Reverse `encode_document`. Without a key, detect damage but not forgery.

    Raises:
        BackupError: The file is damaged, has another format, or was not written with `key`.
    """
    try:
        version = msgspec.json.decode(stored, type=_Version).format
        if version != FORMAT:
            raise BackupError(
                f"{path} has backup format {version}, but this release reads format {FORMAT}."
                " Use the release that created the backup, or a newer one"
            )
        envelope = msgspec.json.decode(stored, type=_Envelope)
        digest = hashlib.sha256(envelope.content).hexdigest()
        if digest != envelope.sha256:
            raise BackupError(f"{path} is damaged: its checksum does not match")
        if key is not None and key.decrypt(envelope.seal or b"") != _sealed_text(path, digest):
            raise BackupError(f"{path} is damaged or was modified without the key {key.key_id}")
        return msgspec.json.decode(envelope.content, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise BackupError(f"{path} is damaged: {str(error)!r}") from None


def _sealed_text(path: str, digest: str) -> bytes:
    return f"DynaKV backup file {path} {digest}".encode()
