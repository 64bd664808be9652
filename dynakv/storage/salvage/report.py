"""The file `corruption-report`, in which a node that halts on corruption records what it knows.

The report makes the next start salvage the directory, even if opening the database would not read
the damaged page. It also identifies the directory if its other files are gone, and shows how many
commits they must contain.

The file holds an xxh3_64 checksum and a `CorruptionReport` in MessagePack. They are encrypted with
the data key, because the layout contains password hashes and token keys.
"""

import os
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from xxhash import xxh3_64_digest

from dynakv.security.durable_files import sync
from dynakv.security.encryption import EncryptionKey, MasterKeys
from dynakv.storage import data_key
from dynakv.storage.sqlite.directory import CORRUPTION_REPORT

_CHECKSUM_BYTES: Final = 8


class NodeIdentity(Struct, frozen=True):
    """The owner of a data directory, and the state that it had reached at some time."""

    node_id: str
    incarnation: int  # the random ID of the data directory
    starts: int
    commit_sequence: int  # the last durable commit
    hlc_upper_bound_ms: int
    layout: bytes  # encoded


class CorruptionReport(Struct, frozen=True):
    """The error on which a node halted, and the node's state at that time."""

    reason: str
    identity: NodeIdentity


def read_report(directory: Path, key: EncryptionKey) -> CorruptionReport | None:
    """Return a data directory's report, or None if it is missing or corrupt. Raises OSError."""
    try:
        content = key.decrypt((directory / CORRUPTION_REPORT).read_bytes()) or b""
    except (FileNotFoundError, NotADirectoryError):
        return None
    checksum, encoded = content[:_CHECKSUM_BYTES], content[_CHECKSUM_BYTES:]
    if checksum != xxh3_64_digest(encoded):
        return None
    return msgspec.msgpack.decode(encoded, type=CorruptionReport)


def write_report(
    directory: Path, report: CorruptionReport, key: EncryptionKey, master_keys: MasterKeys | None
) -> None:
    """Durably write the report of a data directory. Raises EncryptionKeyError or OSError.

    A directory that has been removed is created again, but its parent is not.
    """
    directory.mkdir(mode=0o700, exist_ok=True)
    if master_keys is not None:
        data_key.store_key(directory, key, master_keys)  # The key files may be gone as well.
    encoded = msgspec.msgpack.encode(report)
    with (directory / CORRUPTION_REPORT).open("wb") as file:
        file.write(key.encrypt(xxh3_64_digest(encoded) + encoded))
        file.flush()
        os.fsync(file.fileno())
    sync(directory)
