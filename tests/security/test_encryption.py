"""Tests of the keys for encryption at rest and of the master key file."""

import stat
from pathlib import Path

import pytest

from dynakv import limits
from dynakv.errors import EncryptionKeyError
from dynakv.security.encryption import (
    PUBLIC_KEY,
    EncryptionKey,
    MasterKeys,
    create_master_key,
    rotate_master_key,
)


def test_only_the_right_key_decrypts_and_any_damage_is_detected() -> None:
    key = EncryptionKey.generate()
    stored = key.encrypt(b"the content")
    assert b"the content" not in stored
    assert stored != key.encrypt(b"the content")
    assert key.decrypt(stored) == b"the content"
    assert EncryptionKey.generate().decrypt(stored) is None
    assert PUBLIC_KEY.decrypt(stored) is None
    assert key.decrypt(PUBLIC_KEY.encrypt(b"forged")) is None
    for offset, byte in enumerate(stored):
        assert key.decrypt(stored[:offset]) is None
        assert key.decrypt(stored[:offset] + bytes([byte ^ 1]) + stored[offset + 1 :]) is None
    assert repr(key) == f"EncryptionKey('{key.key_id}')"


def test_a_master_key_file_is_private_and_is_never_overwritten(tmp_path: Path) -> None:
    path = tmp_path / "master.key"
    key = create_master_key(path)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    with pytest.raises(EncryptionKeyError, match="File exists"):
        create_master_key(path)
    assert MasterKeys.load(path).current.secret == key.secret


def test_a_rotation_keeps_the_older_keys_the_mode_and_a_symbolic_link(tmp_path: Path) -> None:
    path, link = tmp_path / "master.key", tmp_path / "link"
    first = create_master_key(path)
    path.chmod(0o640)
    link.symlink_to(path)
    second = rotate_master_key(link)
    assert [key.secret for key in MasterKeys.load(path).keys] == [second.secret, first.secret]
    assert stat.S_IMODE(path.stat().st_mode) == 0o640
    assert sorted(tmp_path.iterdir()) == [link, path]
    (tmp_path / "master.key.new").touch()  # A rotation was killed.
    with pytest.raises(EncryptionKeyError, match="delete that file"):
        rotate_master_key(path)


@pytest.mark.parametrize(
    "content",
    [
        "",
        "# only a comment",
        "ab" * 31,
        "ab" * 32 + "\nhunter2",
        PUBLIC_KEY.secret.hex(),
        "ab" * 32 + "\n" * limits.storage.MASTER_KEY_FILE_BYTES_MAX,
    ],
    ids=["empty", "comment", "short", "text", "public", "large"],
)
def test_an_invalid_file_is_rejected_without_being_quoted(tmp_path: Path, content: str) -> None:
    path = tmp_path / "master.key"
    path.write_text(content)
    for use in (MasterKeys.load, rotate_master_key):
        with pytest.raises(EncryptionKeyError) as caught:
            use(path)
        assert "abab" not in str(caught.value)
        assert "hunter2" not in str(caught.value)
    assert path.read_text() == content
