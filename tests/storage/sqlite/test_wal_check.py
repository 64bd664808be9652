"""Tests that damage to a WAL is reported, and that nothing a power failure leaves behind is."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from dynakv.errors import CorruptionError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.wal_check import FRAME_BYTES, check_wal, restart_wal

HEADER_BYTES = 32
SECTOR_BYTES = 512


class Database:
    """An open database, and a copy of its files in which a test simulates a crash or damage."""

    def __init__(self, directory: Path) -> None:
        self._path, self._copy = directory / "live.db", directory / "copy.db"
        self.connection = pages.connect(self._path, "create", PUBLIC_KEY)
        self.connection.pragma("journal_mode", "WAL")
        self.connection.pragma("synchronous", "OFF")  # the tests decide which writes are lost
        self.connection.execute("CREATE TABLE t (value BLOB)")

    def commit(self, value_bytes: int = 6_000) -> bytes:
        """Commit one row, and return the content of the WAL."""
        self.connection.execute("INSERT INTO t VALUES (zeroblob(?))", (value_bytes,))
        return self.read("-wal")

    def read(self, suffix: str) -> bytes:
        return Path(f"{self._path}{suffix}").read_bytes()

    def check(self, wal: bytes | None, index: bytes | None = None) -> None:
        """Check a copy of the database with this WAL and WAL index. None omits the file."""
        for suffix, content in (("-wal", wal), ("-shm", index)):
            Path(f"{self._copy}{suffix}").unlink(missing_ok=True)
            if content is not None:
                Path(f"{self._copy}{suffix}").write_bytes(content)
        shutil.copy(self._path, self._copy)
        check_wal(self._copy)


@pytest.fixture
def database(tmp_path: Path) -> Iterator[Database]:
    database = Database(tmp_path)
    yield database
    database.connection.close()


def flip(content: bytes, offset: int) -> bytes:
    return content[:offset] + bytes([content[offset] ^ 1 << offset % 8]) + content[offset + 1 :]


def tear(old: bytes, new: bytes, lost_sectors: list[int]) -> bytes:
    """Return the content of a file if these sectors of an update were not written."""
    torn, old = bytearray(new), old.ljust(len(new), b"\0")
    for start in lost_sectors:
        torn[start : start + SECTOR_BYTES] = old[start : start + SECTOR_BYTES]
    return bytes(torn)


def changed_sectors(old: bytes, new: bytes) -> list[int]:
    starts = range(0, len(new), SECTOR_BYTES)
    return [s for s in starts if old[s : s + SECTOR_BYTES] != new[s : s + SECTOR_BYTES]]


def test_an_intact_wal_passes_and_so_does_one_that_was_never_written(database: Database) -> None:
    wal = database.commit()
    database.check(wal, database.read("-shm"))
    for content in (wal, None, b"", bytes(HEADER_BYTES), wal[:HEADER_BYTES]):
        database.check(content)


def test_every_flipped_bit_in_the_header_is_corruption(database: Database) -> None:
    wal = database.commit()
    zeroed = [bytes(size) + wal[size:] for size in (SECTOR_BYTES, 2 * FRAME_BYTES)]
    for content in [flip(wal, offset) for offset in range(HEADER_BYTES)] + zeroed:
        with pytest.raises(CorruptionError, match="its header is invalid"):
            database.check(content)


def test_damage_before_the_last_transactions_is_found_without_the_index(database: Database) -> None:
    end = len(database.commit())
    database.commit()
    wal = database.commit()
    for start in range(HEADER_BYTES, end, FRAME_BYTES):
        for offset in (0, 7, 9, 17, 23, 24, FRAME_BYTES - 1):
            with pytest.raises(CorruptionError, match="frames of later transactions follow"):
                database.check(flip(wal, start + offset))
    for start in range(4096, end, 4096):
        with pytest.raises(CorruptionError):
            database.check(wal[:start] + bytes(4096) + wal[start + 4096 :])


def test_the_index_reveals_truncation_and_damage_to_the_last_transaction(
    database: Database,
) -> None:
    before, wal = database.commit(), database.commit()
    for content in (flip(wal, len(wal) - 1), wal[:-1], before, wal[:HEADER_BYTES], b"", None):
        database.check(content)  # each of these could also result from a power failure
        with pytest.raises(CorruptionError):
            database.check(content, database.read("-shm"))


def test_a_damaged_index_is_ignored(database: Database) -> None:
    wal = database.commit()
    for offset in range(48):
        database.check(wal, flip(database.read("-shm"), offset))


@pytest.mark.parametrize("reused", [False, True])
def test_a_torn_last_transaction_is_not_corruption(database: Database, reused: bool) -> None:
    if reused:  # The torn transaction overwrites frames of which most are commit frames.
        for _ in range(40):
            database.commit(1)
        database.connection.pragma("wal_checkpoint", "RESTART")
    old, index = database.commit(), database.read("-shm")
    new = database.commit(20_000)
    sectors, random = changed_sectors(old, new), Random(1)
    for lost in [[sector] for sector in sectors] + [random.sample(sectors, 8) for _ in range(20)]:
        database.check(tear(old, new, lost), index)


def test_a_torn_frame_header_with_an_old_commit_field_is_not_corruption(database: Database) -> None:
    for _ in range(80):
        database.commit(1)
    database.connection.pragma("wal_checkpoint", "RESTART")
    old = database.commit(1)
    new = database.commit(70 * 4096)
    starts = range(HEADER_BYTES, 70 * FRAME_BYTES, FRAME_BYTES)
    (start,) = [start for start in starts if (start + 8) % SECTOR_BYTES == 0]
    assert any(old[start + 4 : start + 8])
    database.check(tear(old, new, [start + 8 - SECTOR_BYTES]))


def test_a_power_failure_during_a_restart_is_not_corruption(database: Database) -> None:
    database.commit()
    old, old_index = database.commit(), database.read("-shm")
    database.connection.pragma("wal_checkpoint", "RESTART")
    new = database.commit()
    header_only = new[:HEADER_BYTES] + old[HEADER_BYTES:]
    assert header_only != old
    for content in (old, header_only, new):
        database.check(content, old_index)
    for sector in changed_sectors(header_only, new):
        database.check(tear(header_only, new, [sector]), old_index)


def test_restarting_a_wal_leaves_one_frame_with_new_salts(database: Database) -> None:
    old, old_index = database.commit(), database.read("-shm")
    assert restart_wal(database.connection)
    new = database.read("-wal")
    assert len(new) == HEADER_BYTES + FRAME_BYTES
    assert new[16:24] != old[16:24]
    database.check(new, old_index)


def test_a_wal_is_not_restarted_under_a_reader(database: Database, tmp_path: Path) -> None:
    reader = pages.connect(tmp_path / "live.db", "read", PUBLIC_KEY)
    reader.execute("BEGIN; SELECT count(*) FROM t").fetchall()
    wal = database.commit()
    database.connection.set_busy_timeout(0)
    assert not restart_wal(database.connection)
    assert database.read("-wal") == wal
    reader.close()
