"""Tests of the database schema, and of unsigned numbers in SQLite's signed columns."""

import resource
from pathlib import Path

import apsw
import pytest

from dynakv.errors import CorruptionError, StorageError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages, schema

EDGES = [0, 1, (1 << 63) - 1, 1 << 63, (1 << 63) + 1, (1 << 64) - 1]


def set_format(path: Path, number: int) -> None:
    """Overwrite the format number of a database."""
    connection = pages.connect(path, "create", PUBLIC_KEY)
    connection.execute(f"PRAGMA user_version = {number}")
    connection.close()


@pytest.mark.parametrize("number", EDGES)
def test_uint64_survives_a_signed_column(number: int) -> None:
    with_sqlite = apsw.Connection(":memory:")
    stored = with_sqlite.execute("SELECT ?", (schema.signed(number),)).get
    with_sqlite.close()
    assert schema.unsigned(stored) == number


def test_signed_keeps_the_64_bits() -> None:
    assert schema.signed((1 << 64) - 1) == -1
    assert schema.signed(1 << 63) == -(1 << 63)
    assert schema.signed((1 << 63) - 1) == (1 << 63) - 1


def test_a_new_database_has_the_settings_that_cannot_be_changed_later(tmp_path: Path) -> None:
    path = tmp_path / "new.db"
    schema.create_database(path, "n1", 7, b"layout", PUBLIC_KEY)
    assert [entry.name for entry in tmp_path.iterdir()] == ["new.db"]  # no WAL is left behind
    connection = pages.connect(path, "create", PUBLIC_KEY)
    found = {
        name: connection.execute(f"PRAGMA {name}").get
        for name in ("page_size", "auto_vacuum", "journal_mode", "user_version")
    }
    schema.verify(connection, "database")
    connection.close()
    assert found == {
        "page_size": 4096,
        "auto_vacuum": 2,  # incremental
        "journal_mode": "wal",
        "user_version": schema.FORMAT,
    }


def test_value_is_the_last_column_of_records(tmp_path: Path) -> None:
    schema.create_database(tmp_path / "new.db", "n1", 7, b"layout", PUBLIC_KEY)
    connection = pages.connect(tmp_path / "new.db", "create", PUBLIC_KEY)
    columns = [row[1] for row in connection.execute("PRAGMA table_info(records)")]
    connection.close()
    assert columns[-1] == "value"


def test_a_missing_table_is_reported_by_name(tmp_path: Path) -> None:
    schema.create_database(tmp_path / "new.db", "n1", 7, b"layout", PUBLIC_KEY)
    connection = pages.connect(tmp_path / "new.db", "create", PUBLIC_KEY)
    connection.execute("DROP TABLE records")
    with pytest.raises(CorruptionError, match="its schema is missing records, records_by_key"):
        schema.verify(connection, "database")
    connection.close()


def test_a_database_of_a_newer_format_is_rejected(tmp_path: Path) -> None:
    schema.create_database(tmp_path / "new.db", "n1", 7, b"layout", PUBLIC_KEY)
    connection = pages.connect(tmp_path / "new.db", "create", PUBLIC_KEY)
    connection.execute(f"PRAGMA user_version = {schema.FORMAT + 1}")
    with pytest.raises(StorageError, match=f"has format {schema.FORMAT + 1}, and") as caught:
        schema.verify(connection, "database")
    connection.close()
    assert not isinstance(caught.value, CorruptionError)


def test_a_failed_checkpoint_raises_an_error(tmp_path: Path) -> None:
    """The implicit checkpoint on close reports no errors, so data could be lost with the WAL."""
    path = tmp_path / "d.db"
    schema.create_database(path, "n1", 1, b"", PUBLIC_KEY)
    connection = pages.connect(path, "create", PUBLIC_KEY)
    other = pages.connect(path, "create", PUBLIC_KEY)
    connection.execute("PRAGMA busy_timeout = 0")
    other.execute("BEGIN")
    other.execute("SELECT * FROM metadata").fetchall()
    connection.execute("INSERT INTO metadata VALUES ('a', zeroblob(100000), 0)")
    with pytest.raises(StorageError, match="is in use by another process"):
        schema.checkpoint(connection, path)
    other.close()
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (path.stat().st_size, hard))
    try:
        with pytest.raises(apsw.Error):
            schema.checkpoint(connection, path)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    schema.checkpoint(connection, path)
    connection.close()
