"""The keys of encryption at rest, which uses envelope encryption.

Each node encrypts its files with a random *data key*. The data key is stored only in wrapped form,
encrypted with a *master key* from a file outside the data directory. Rotating the master key
therefore rewrites no data. `storage/data_key.py` stores the wrapped key.

Everything that is encrypted starts with a header of 16 bytes that identifies its key: the key's ID
and a checksum of that ID. A wrong key can therefore be distinguished from damaged data before
anything is decrypted. SQLite3 Multiple Ciphers encrypts the databases. This module encrypts the few
other files with AES-256-GCM from `cryptography`, which it imports only for a secret key.
"""

import hmac
import os
import re
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Self

from xxhash import xxh3_64_digest

from dynakv import limits
from dynakv.errors import EncryptionKeyError
from dynakv.security.durable_files import sync, write_new_file

KEY_BYTES: Final = 32
HEADER_BYTES: Final = 16
_ID_BYTES: Final = 8
_NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
WRAPPED_KEY_BYTES: Final = HEADER_BYTES + _NONCE_BYTES + KEY_BYTES + _TAG_BYTES
_PUBLIC_SECRET: Final = b"DynaKV public page key, format 6"
_KEY_LINE: Final = re.compile(rb"[0-9a-fA-F]{64}")


class EncryptionKey:
    """A master key or a data key. Its `repr` shows only its ID.

    Attributes:
        secret: The key itself, 32 bytes.
        key_id: 16 hexadecimal digits that are derived from the key and are not secret.
        header: The 16 bytes at the start of everything that this key encrypts.
        is_public: This is `PUBLIC_KEY`, which provides no confidentiality.
    """

    __slots__ = ("header", "is_public", "key_id", "secret")

    def __init__(self, secret: bytes) -> None:
        assert len(secret) == KEY_BYTES  # SQLite would accept a malformed key silently
        self.secret = secret
        self.is_public = secret == _PUBLIC_SECRET
        key_id = self._derive(b"key ID")[:_ID_BYTES]
        self.key_id = key_id.hex()
        self.header = key_id + xxh3_64_digest(key_id)

    @classmethod
    def generate(cls) -> Self:
        """Return a new random key."""
        return cls(secrets.token_bytes(KEY_BYTES))

    def __repr__(self) -> str:
        return f"EncryptionKey({self.key_id!r})"

    def encrypt(self, content: bytes) -> bytes:
        """Encrypt and authenticate a small file's content. The public key only adds its header."""
        if self.is_public:
            return self.header + content
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        nonce = secrets.token_bytes(_NONCE_BYTES)
        return self.header + nonce + AESGCM(self._derive(b"files")).encrypt(nonce, content, None)

    def decrypt(self, stored: bytes) -> bytes | None:
        """Reverse `encrypt`. Return None if `stored` is damaged or belongs to another key."""
        if not stored.startswith(self.header):
            return None
        body = stored[HEADER_BYTES:]
        if self.is_public:
            return body
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        cipher = AESGCM(self._derive(b"files"))
        try:
            return cipher.decrypt(body[:_NONCE_BYTES], body[_NONCE_BYTES:], None)
        except (InvalidTag, ValueError):  # A truncated nonce raises ValueError.
            return None

    def _derive(self, purpose: bytes) -> bytes:
        """Return a separate key for each purpose, so that no key is used with two algorithms."""
        return hmac.digest(self.secret, b"DynaKV " + purpose, "sha256")


# The data key of every node without encryption at rest. It only detects damage.
PUBLIC_KEY: Final = EncryptionKey(_PUBLIC_SECRET)


def parse_key_id(stored: bytes) -> str | None:
    """Return the ID of the key that encrypted `stored`, or None if it has no intact header."""
    key_id, checksum = stored[:_ID_BYTES], stored[_ID_BYTES:HEADER_BYTES]
    return key_id.hex() if checksum == xxh3_64_digest(key_id) else None


class MasterKeys:
    """The keys in a master key file. The first one encrypts, and all of them can decrypt."""

    __slots__ = ("keys", "path")

    def __init__(self, path: Path, keys: Sequence[EncryptionKey]) -> None:
        self.path = path
        self.keys = keys

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read a file with one key of 64 hexadecimal digits per line, and optional # comments.

        Raises:
            EncryptionKeyError: The file is unreadable or invalid. The message quotes none of it.
        """
        return cls(path, _parse_keys(path, _read_key_file(path)))

    @property
    def current(self) -> EncryptionKey:
        """The key that wraps data keys from now on."""
        return self.keys[0]


def decrypt_with_master_key(
    stored: bytes, master_keys: MasterKeys | None, name: str
) -> bytes | None:
    """Decrypt `stored` with the master key that its header names. Return None if it is damaged.

    Raises:
        EncryptionKeyError: That key is not among `master_keys`. The message starts with `name`.
    """
    key_id = parse_key_id(stored)
    if key_id is None:
        return None
    if master_keys is None:
        raise EncryptionKeyError(
            f"{name} is encrypted with master key {key_id}, but no master key was given. Set "
            "encryption.master_key_file for a node, or pass --master-key-file to an offline command"
        )
    for key in master_keys.keys:
        if key.key_id == key_id:
            return key.decrypt(stored)
    raise EncryptionKeyError(
        f"{name} is encrypted with master key {key_id}, but {master_keys.path} contains only "
        f"{', '.join(key.key_id for key in master_keys.keys)}. Add the missing key to that file"
    )


def create_master_key(path: Path) -> EncryptionKey:
    """Durably create a master key file that only its owner can read, and return the key.

    Raises:
        EncryptionKeyError: The file already exists or cannot be written.
    """
    key = EncryptionKey.generate()
    try:
        write_new_file(path, _format_key(key))
        sync(path.parent)
    except OSError as error:
        raise EncryptionKeyError(
            f"master key file {path} cannot be created: {error.strerror}"
        ) from None
    return key


def rotate_master_key(path: Path) -> EncryptionKey:
    """Atomically put a new key first in a master key file, and return that key.

    The file keeps its other keys, its owner and its mode.

    Raises:
        EncryptionKeyError: The file is invalid, is full, or cannot be replaced.
    """
    path = path.resolve()
    key, temporary = EncryptionKey.generate(), path.with_name(f"{path.name}.new")
    try:
        # A concurrent rotation fails to create this file, so it cannot drop the other one's key.
        write_new_file(temporary, b"")
        try:
            old_content = _read_key_file(path)
            content = _format_key(key) + old_content
            _parse_keys(path, old_content)
            _parse_keys(path, content)  # checks the new size
            temporary.write_bytes(content)
            status = path.stat()
            os.chown(temporary, status.st_uid, status.st_gid)
            temporary.chmod(status.st_mode)
            sync(temporary)
            temporary.replace(path)
        except BaseException:
            temporary.unlink()
            raise
        sync(path.parent)
    except FileExistsError:
        raise EncryptionKeyError(
            f"master key file {path} cannot be replaced, because {temporary} exists. Unless "
            "another rotation is running, delete that file and try again"
        ) from None
    except OSError as error:
        raise EncryptionKeyError(f"master key file {path} cannot be replaced: {error}") from None
    return key


def _format_key(key: EncryptionKey) -> bytes:
    return f"{key.secret.hex()}  # DynaKV master key {key.key_id}\n".encode()


def _read_key_file(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(limits.storage.MASTER_KEY_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise EncryptionKeyError(
            f"master key file {path} cannot be read: {error.strerror}"
        ) from None


def _parse_keys(path: Path, content: bytes) -> list[EncryptionKey]:
    if len(content) > limits.storage.MASTER_KEY_FILE_BYTES_MAX:
        raise EncryptionKeyError(
            f"master key file {path} must have at most "
            f"{limits.storage.MASTER_KEY_FILE_BYTES_MAX:,} bytes. Remove keys that are not needed"
        )
    keys = []
    for number, line in enumerate(content.splitlines(), 1):
        digits = line.partition(b"#")[0].strip()
        if not digits:
            continue
        key = EncryptionKey(bytes.fromhex(digits.decode())) if _KEY_LINE.fullmatch(digits) else None
        if key is None or key.is_public:
            raise EncryptionKeyError(
                f"line {number} of master key file {path} is not a secret key of 64 hexadecimal "
                "digits. Create the file with `dynakv encryption create-key`"
            )
        keys.append(key)
    if not keys:
        raise EncryptionKeyError(f"master key file {path} contains no key")
    return keys
