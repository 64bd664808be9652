"""Tests of the commit log: round trips, trimming, the copy of the identity, and corruption."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import make_expiry_record, make_record
from dynakv.core.store import metadata
from dynakv.errors import CorruptionError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import commit_log, pages
from dynakv.storage.sqlite.commit_log import Batch, CommitLog, LogContents, LogIdentity, read_log

UINT64_MAX = (1 << 64) - 1
IDENTITY = LogIdentity("n1", UINT64_MAX - 2, 3, b"layout")
BASE = Batch(0, 1, 0, {}, {})
TRIM_BYTES = 50_000
BATCHES = [
    Batch(
        1,
        5,
        2,
        {
            (UINT64_MAX, 3, b"a"): make_record(b"a", b"v" * 20, 9, UINT64_MAX, UINT64_MAX),
            (1, 4095, b"\0"): make_record(b"\0", None, 0, 7, 1),
        },
        {"entry": b"1", "gone": None},
    ),
    Batch(2, 5, 2, {}, {}),
    Batch(3, 9, 4, {(1, 0, b"x"): None, (1, 0, b"y"): make_expiry_record(b"y", 50, 7, 1)}, {}),
    Batch(4, 9, 5, {(1, 0, b"z"): make_record(b"z", b"", 0, 8, 1)}, {}),
]


def write_log(directory: Path, batches: list[Batch]) -> None:
    """Write a log, and leave it as a killed process would."""
    log = CommitLog(directory, IDENTITY, BASE, TRIM_BYTES, PUBLIC_KEY)
    for batch in batches:
        log.append(batch, 0)
    log.close(clean=False)


def sized_batch(sequence: int, size: int) -> Batch:
    record = make_record(b"l", bytes(size), 0, sequence, 1)
    return Batch(sequence, 9, sequence, {(1, 0, b"l"): record}, {})


def test_batches_round_trip(tmp_path: Path) -> None:
    write_log(tmp_path, BATCHES)
    assert read_log(tmp_path, PUBLIC_KEY) == LogContents(IDENTITY, BASE, BATCHES)
    assert read_log(tmp_path, PUBLIC_KEY).last == BATCHES[-1]


def test_a_new_log_replaces_the_old_one(tmp_path: Path) -> None:
    write_log(tmp_path, BATCHES)
    write_log(tmp_path, [])
    assert read_log(tmp_path, PUBLIC_KEY) == LogContents(IDENTITY, BASE, [])
    assert read_log(tmp_path, PUBLIC_KEY).last == BASE


def test_an_append_is_synced_to_the_wal(tmp_path: Path) -> None:
    log = CommitLog(tmp_path, IDENTITY, BASE, TRIM_BYTES, PUBLIC_KEY)
    assert log._connection.pragma("journal_mode") == "wal"
    assert log._connection.pragma("synchronous") == 2  # FULL
    log.close(clean=True)


def test_reading_changes_neither_the_database_nor_the_wal(tmp_path: Path) -> None:
    write_log(tmp_path, BATCHES)
    files = [tmp_path / "commitlog.db", tmp_path / "commitlog.db-wal"]
    before = [file.read_bytes() for file in files]
    read_log(tmp_path, PUBLIC_KEY)
    assert [file.read_bytes() for file in files] == before


def test_the_identity_keeps_the_newest_layout_after_a_clean_close(tmp_path: Path) -> None:
    log = CommitLog(tmp_path, IDENTITY, BASE, TRIM_BYTES, PUBLIC_KEY)
    log.append(Batch(1, 5, 0, {}, {metadata.LAYOUT: b"newer"}), 0)
    log.append(BATCHES[1], 0)
    log.close(clean=True)
    assert [path.name for path in tmp_path.iterdir()] == ["commitlog.db"]
    assert read_log(tmp_path, PUBLIC_KEY) == LogContents(
        replace(IDENTITY, layout=b"newer"), BATCHES[1], []
    )


def test_only_flushed_batches_are_trimmed_and_the_files_stay_small(tmp_path: Path) -> None:
    log = CommitLog(tmp_path, IDENTITY, BASE, TRIM_BYTES, PUBLIC_KEY)
    count = 4 * limits.storage.COMMIT_LOG_CHECKPOINT_BYTES // 100_000
    batches = [sized_batch(n, 20_000 if n <= 20 else 100_000) for n in range(1, count + 1)]
    for batch in batches:
        log.append(batch, max(0, batch.sequence - 6))
    log.close(clean=False)
    assert read_log(tmp_path, PUBLIC_KEY) == LogContents(IDENTITY, batches[-7], batches[-6:])
    assert (tmp_path / "commitlog.db").stat().st_size < 1_000_000
    wal_bytes = (tmp_path / "commitlog.db-wal").stat().st_size
    assert wal_bytes < 1.5 * limits.storage.COMMIT_LOG_CHECKPOINT_BYTES


@pytest.mark.parametrize("name", ["commitlog.db", "commitlog.db-wal"])
def test_a_missing_or_emptied_file_is_corruption(tmp_path: Path, name: str) -> None:
    for damage in (Path.unlink, lambda path: path.write_bytes(b"")):
        write_log(tmp_path, BATCHES)
        damage(tmp_path / name)
        with pytest.raises(CorruptionError):
            read_log(tmp_path, PUBLIC_KEY)


def test_no_flipped_bit_changes_the_contents_unnoticed(tmp_path: Path) -> None:
    intact = tmp_path / "intact"
    intact.mkdir()
    write_log(intact, BATCHES)
    detected = 0
    for name in ("commitlog.db", "commitlog.db-wal"):
        for offset in range(0, (intact / name).stat().st_size, 997):
            damaged = shutil.copytree(intact, tmp_path / f"{name}-{offset}")
            content = bytearray((intact / name).read_bytes())
            content[offset] ^= 1 << offset % 8
            (damaged / name).write_bytes(content)
            try:
                assert read_log(damaged, PUBLIC_KEY) == LogContents(IDENTITY, BASE, BATCHES)
            except CorruptionError:
                detected += 1
    assert detected > 20


@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        ("DELETE FROM batches WHERE sequence = 2", "batch 3 follows batch 1"),
        ("DELETE FROM batches", "its base is missing"),
        ("UPDATE batches SET batch = zeroblob(20) WHERE sequence = 4", "batch 4 fails its"),
        ("UPDATE batches SET sequence = sequence + 10", "batch 10 fails its checksum"),
        ("UPDATE identity SET identity = zeroblob(20)", "identity fails its checksum"),
        ("DELETE FROM identity", "identity fails its checksum"),
    ],
)
def test_wrong_rows_in_intact_pages_are_corruption(
    tmp_path: Path, statement: str, reason: str
) -> None:
    write_log(tmp_path, BATCHES)
    with closing(pages.connect(tmp_path / "commitlog.db", "write", PUBLIC_KEY)) as connection:
        connection.execute(statement)
    with pytest.raises(CorruptionError, match=reason):
        read_log(tmp_path, PUBLIC_KEY)


def test_merging_batches_keeps_the_newest_rows_and_metadata() -> None:
    later = [
        Batch(5, 9, 6, {(1, 0, b"z"): None}, {"entry": None}),
        Batch(6, 9, 7, {(1, 0, b"x"): make_record(b"x", b"v", 0, 9, 1)}, {"gone": b"2"}),
    ]
    rows, entries = commit_log.merge_batches(BATCHES + later)
    assert rows[1, 0, b"z"] is None
    assert rows[1, 0, b"x"] == make_record(b"x", b"v", 0, 9, 1)
    assert entries == {"entry": None, "gone": b"2"}
