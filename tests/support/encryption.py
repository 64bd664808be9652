"""Checks of the files that a node with encryption at rest has written."""

import shutil
import tempfile
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages


def read_files(directory: Path) -> dict[Path, bytes]:
    """Return the content of every file in and below a directory."""
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def assert_confidential(directory: Path, *secrets: bytes) -> int:
    """Assert that no file has a secret in it, and that no database opens with the public key.

    Return the number of databases.
    """
    for path, content in read_files(directory).items():
        for secret in secrets:
            assert secret not in content, path
            assert secret.hex().encode() not in content, path
    with tempfile.TemporaryDirectory() as scratch:
        databases = list(shutil.copytree(directory, Path(scratch, "copy")).rglob("*.db"))
        for database in databases:
            with (
                pytest.raises(apsw.NotADBError),
                closing(pages.connect(database, "read", PUBLIC_KEY)) as connection,
            ):
                connection.execute("SELECT * FROM sqlite_schema").fetchall()
    return len(databases)
