"""Tests that every damaged page of a database is detected when it is read."""

from contextlib import closing
from pathlib import Path
from random import Random

import apsw
import pytest

from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.pages import PAGE_BYTES


@pytest.fixture
def database(tmp_path: Path) -> Path:
    path = tmp_path / "d.db"
    with closing(pages.connect(path, "create", PUBLIC_KEY)) as connection, connection:
        connection.execute("CREATE TABLE t (key BLOB UNIQUE, value BLOB)")
        rows = [(b"key-%020d" % number, bytes(number * 20)) for number in range(300)]
        connection.executemany("INSERT INTO t VALUES (?, ?)", rows)
    return path


def read_everything(path: Path) -> None:
    with closing(pages.connect(path, "read", PUBLIC_KEY)) as connection:
        connection.execute("SELECT value FROM t ORDER BY key").fetchall()


def assert_detected(path: Path, content: bytes | bytearray) -> None:
    path.write_bytes(content)
    with pytest.raises(apsw.Error) as caught:
        read_everything(path)
    assert pages.is_corruption(caught.value)


def test_a_flipped_bit_is_detected_anywhere(database: Path) -> None:
    read_everything(database)
    intact, random = database.read_bytes(), Random(1)
    cell_counts = [page + 4 for page in range(0, 12 * PAGE_BYTES, PAGE_BYTES)]
    for offset in [*range(16, 24), *cell_counts, *random.sample(range(len(intact)), 20)]:
        content = bytearray(intact)
        content[offset] ^= 1 << random.randrange(8)
        assert_detected(database, content)


def test_zeroed_misplaced_and_missing_pages_are_detected(database: Path) -> None:
    intact = database.read_bytes()
    head, last_but_one = intact[:-PAGE_BYTES], intact[-2 * PAGE_BYTES : -PAGE_BYTES]
    for content in (head + bytes(PAGE_BYTES), head + last_but_one, head):
        assert_detected(database, content)


def test_a_missing_file_is_neither_created_nor_reported_as_corrupt(tmp_path: Path) -> None:
    with pytest.raises(apsw.CantOpenError) as caught:
        pages.connect(tmp_path / "missing.db", "write", PUBLIC_KEY)
    assert not pages.is_corruption(caught.value)
    assert not list(tmp_path.iterdir())
