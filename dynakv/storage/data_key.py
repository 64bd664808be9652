"""Store the wrapped data key of a node, and find the key that a directory or a snapshot needs.

A data directory has the wrapped key in two files, so that one damaged sector cannot make all of its
data unreadable. In both files, the data key's own header follows the wrapped key. A snapshot has
the wrapped key in an additional last page, which SQLite ignores.

A wrong key must never be mistaken for corruption, because the node would then discard its data and
rebuild it. The key is therefore chosen by the headers of the files (`security/encryption.py`),
before SQLite opens any of them. A file with a damaged header does not affect the choice.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from dynakv.errors import EncryptionKeyError
from dynakv.security.durable_files import replace_file
from dynakv.security.encryption import (
    HEADER_BYTES,
    PUBLIC_KEY,
    WRAPPED_KEY_BYTES,
    EncryptionKey,
    MasterKeys,
    decrypt_with_master_key,
    parse_key_id,
)

KEY_FILE: Final = "data-key"
KEY_FILES: Final = (KEY_FILE, f"{KEY_FILE}.copy")
_TRAILER_BYTES: Final = 4096  # one database page


def read_key_id(path: Path) -> str | None:
    """Return the key ID in a file's header, or None if the file or its header is missing.

    Do not call this on a database that this process has open, because closing any descriptor of a
    file releases SQLite's locks on it. Raises OSError.
    """
    return parse_key_id(_read_start(path, HEADER_BYTES))


def find_directory_key(
    directory: Path, names: Iterable[str], master_keys: MasterKeys | None
) -> EncryptionKey:
    """Return the data key of the files `names` in a data directory. No file is changed.

    Raises:
        EncryptionKeyError: The key is not available, or the files have different keys.
        OSError: A file cannot be read.
    """
    found = {key_id: name for name in names if (key_id := read_key_id(directory / name))}
    if len(found) > 1:
        raise EncryptionKeyError(
            f"data directory {directory} has files with different data keys: "
            f"{' and '.join(found.values())}. Put the node's own files back"
        )
    if PUBLIC_KEY.key_id in found:
        return PUBLIC_KEY  # Any key files are left from an interrupted encryption.
    key = load_key(directory, master_keys) or PUBLIC_KEY
    for key_id, name in found.items():
        if key_id != key.key_id:
            problem = "is missing" if key.is_public else f"contains data key {key.key_id}"
            raise EncryptionKeyError(
                f"{directory / name} is encrypted with data key {key_id}, but "
                f"{directory / KEY_FILE} {problem}. Put the node's own file back, or restore a "
                "snapshot into an empty directory"
            )
    return key


def load_key(directory: Path, master_keys: MasterKeys | None) -> EncryptionKey | None:
    """Return the data key in a directory's key files, or None if there are none.

    Raises:
        EncryptionKeyError: The master key is not available, or both files are damaged.
        OSError: A file cannot be read.
    """
    paths = [directory / name for name in KEY_FILES if (directory / name).exists()]
    if not paths:
        return None
    errors: list[Exception] = []
    for path in paths:  # After an interrupted rotation, each file needs another master key.
        try:
            wrapped = _read_start(path, WRAPPED_KEY_BYTES)
            secret = decrypt_with_master_key(wrapped, master_keys, f"data directory {directory}")
        except (EncryptionKeyError, OSError) as error:
            errors.append(error)
            continue
        if secret is not None:
            return EncryptionKey(secret)
    if errors:
        raise errors[0]
    raise EncryptionKeyError(
        f"{directory / KEY_FILE} is damaged and has no intact copy. Put a backup of the file back, "
        "restore a snapshot into an empty directory, or start the node on an empty directory"
    )


def store_key(directory: Path, key: EncryptionKey, master_keys: MasterKeys) -> None:
    """Make both key files hold `key`, wrapped with the current master key.

    A file that is already correct is not written.

    Raises:
        EncryptionKeyError: A file holds another data key, for example because the directory of a
            running node was replaced. Overwriting it would make that key's data unreadable.
        OSError: The disk failed.
    """
    master_key, size = master_keys.current, WRAPPED_KEY_BYTES + HEADER_BYTES
    contents = {directory / name: _read_start(directory / name, size) for name in KEY_FILES}
    for path, content in contents.items():
        if (key_id := parse_key_id(content[WRAPPED_KEY_BYTES:])) not in (None, key.key_id):
            raise EncryptionKeyError(
                f"{path} contains data key {key_id}, but the node uses {key.key_id}"
            )
    for path, content in contents.items():
        wrapped, header = content[:WRAPPED_KEY_BYTES], content[WRAPPED_KEY_BYTES:]
        if master_key.decrypt(wrapped) != key.secret or header != key.header:
            replace_file(path, master_key.encrypt(key.secret) + key.header)


def provide_key(directory: Path, master_keys: MasterKeys | None) -> EncryptionKey:
    """Return the key for a new database in a locked directory, after storing it durably.

    An existing data key is never replaced, because a database that was moved away may need it.
    Raises EncryptionKeyError or OSError.
    """
    if master_keys is None:
        return PUBLIC_KEY
    key = load_key(directory, master_keys) or EncryptionKey.generate()
    store_key(directory, key, master_keys)
    return key


def append_to_snapshot(path: Path, key: EncryptionKey, master_keys: MasterKeys) -> None:
    """Append the wrapped data key to a finished snapshot, without a sync. Raises OSError."""
    with path.open("ab") as file:
        file.write(master_keys.current.encrypt(key.secret).ljust(_TRAILER_BYTES, b"\0"))


def read_wrapped_key(snapshot: Path) -> bytes:
    """Return the bytes at which an encrypted snapshot has its wrapped key. Raises OSError."""
    with snapshot.open("rb") as file:
        file.seek(max(0, os.fstat(file.fileno()).st_size - _TRAILER_BYTES))
        return file.read(WRAPPED_KEY_BYTES)


def find_snapshot_key(path: Path, master_keys: MasterKeys | None, directory: Path) -> EncryptionKey:
    """Return the data key of a snapshot.

    The key files of the data directory `directory` are tried first. They let a node read its own
    snapshots even without the master key that was current when they were taken.

    Raises:
        EncryptionKeyError: The key is not available.
        OSError: The snapshot cannot be read.
    """
    key_id = read_key_id(path)
    if key_id in (None, PUBLIC_KEY.key_id):
        return PUBLIC_KEY  # Opening the snapshot reports a damaged header.
    with suppress(EncryptionKeyError, OSError):
        own_key = load_key(directory, master_keys)
        if own_key is not None and own_key.key_id == key_id:
            return own_key
    secret = decrypt_with_master_key(read_wrapped_key(path), master_keys, f"snapshot {path}")
    if secret is None or (key := EncryptionKey(secret)).key_id != key_id:
        raise EncryptionKeyError(
            f"snapshot {path} is encrypted, but its last page does not contain its data key. The "
            "file is truncated or damaged, or it is a node's database and not a snapshot"
        )
    return key


def _read_start(path: Path, size: int) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(size)
    except FileNotFoundError:
        return b""
