"""Tests of salvaging the data directory of a stopped node."""

import asyncio
import errno
import os
import shutil
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

import apsw
import pytest

from dynakv.core.record import Record, make_record
from dynakv.core.store import metadata
from dynakv.core.store.operations import (
    MergeRecords,
    PersistedState,
    PutMetadata,
    RaiseClockBound,
    ReadRecords,
)
from dynakv.core.topology.layout import KeyspaceSettings, Member, NodeId, encode, first_layout
from dynakv.errors import EXIT_SOFTWARE, CorruptionError, OperatorNeededError, StorageError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.salvage import procedure, records
from dynakv.storage.salvage.procedure import SalvageResult, UnattendedPolicy
from dynakv.storage.salvage.report import CorruptionReport, NodeIdentity, write_report
from dynakv.storage.sqlite import directory, pages
from dynakv.storage.sqlite.directory import COMMIT_LOG, DATABASE
from dynakv.storage.sqlite.pages import PAGE_BYTES
from dynakv.storage.sqlite.store import Store
from dynakv.storage.sqlite.wal_check import FRAME_BYTES
from tests.process.test_disk_faults import skip_without_strace
from tests.support.file_damage import Page, flip_bit, live_pages, overwrite, wal_frames

GROUPS = 8
MEMBERS = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in range(1, 4)]
LAYOUT = first_layout(MEMBERS, [KeyspaceSettings("default", groups=GROUPS)])
KEYSPACE = int(LAYOUT.keyspaces[0].keyspace_id)
ALL_GROUPS = set(range(GROUPS))
CLOCK_BOUND_MS = 1 << 42  # later than any wall clock time in this century
DAY_MS = 86_400_000

Rows = dict[tuple[int, bytes], Record]


def make_rows(name: bytes, count: int) -> Rows:
    """Return `count` rows for each group. The first one needs overflow pages."""
    keys = [(group, b"%b-%d-%03d" % (name, group, n)) for group in ALL_GROUPS for n in range(count)]
    return {
        (group, key): make_record(key, key * (900 if position == 0 else 8), 0, 1 << 50, 1)
        for position, (group, key) in enumerate(keys)
    }


FLUSHED, IN_WAL, LOGGED = make_rows(b"flushed", 50), make_rows(b"wal", 2), make_rows(b"logged", 2)
ROWS = FLUSHED | IN_WAL | LOGGED


async def write(store: Store, rows: Rows) -> None:
    await store.commit([MergeRecords(KEYSPACE, [group for group, _ in rows], list(rows.values()))])


@pytest.fixture(scope="module")
def templates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create the directories `stopped`, with `FLUSHED`, and `killed`, with all rows."""
    root = tmp_path_factory.mktemp("templates")

    async def create() -> None:
        store = await Store.open(root / "node", "n1", encode(LAYOUT))
        await store.commit([PutMetadata({"entry": b"value"}), RaiseClockBound(CLOCK_BOUND_MS)])
        await write(store, FLUSHED)
        await store.close()
        shutil.copytree(root / "node", root / "stopped")
        store = await Store.open(root / "node", "n1", encode(LAYOUT))
        await write(store, IN_WAL)
        flushed = asyncio.Event()
        store.flush_soon(flushed.set)
        await flushed.wait()
        for key, record in LOGGED.items():
            await write(store, {key: record})
        shutil.copytree(root / "node", root / "killed")
        await store.close()

    asyncio.run(create())
    return root


@pytest.fixture
def stopped(templates: Path, tmp_path: Path) -> Path:
    return shutil.copytree(templates / "stopped", tmp_path / "stopped")


@pytest.fixture
def killed(templates: Path, tmp_path: Path) -> Path:
    return shutil.copytree(templates / "killed", tmp_path / "killed")


class Contents(NamedTuple):
    """The contents of a data directory that a node would start with."""

    persisted: PersistedState
    missing: set[tuple[int, bytes]]  # expected rows that are absent
    marked: set[int]  # recovering groups of the leaderless keyspace


def inspect(path: Path, expected: Rows) -> Contents:
    """Open a directory, and check that no row is wrong and that every loss is marked."""

    async def read() -> Contents:
        store = await Store.open(path, "n1", encode(LAYOUT))
        try:
            request = ReadRecords(KEYSPACE, [g for g, _ in expected], [k for _, k in expected])
            found = dict(zip(expected, (await store.read(request)).rows, strict=True))
        finally:
            await store.close()
        assert all(row in (None, expected[key]) for key, row in found.items())
        marks = metadata.group_entries(store.persisted.metadata, metadata.RECOVERING)
        marked = {group for keyspace, group, _ in marks if keyspace == KEYSPACE}
        return Contents(store.persisted, {key for key, row in found.items() if not row}, marked)

    contents = asyncio.run(read())
    assert {group for group, _ in contents.missing} <= contents.marked
    assert contents.persisted.hlc_upper_bound_ms == CLOCK_BOUND_MS
    return contents


def salvage(path: Path, node_id: str = "n1") -> SalvageResult:
    result = procedure.salvage(path, "damage", UnattendedPolicy(node_id, DAY_MS), lambda _: None)
    assert result is not None
    return result


def find_page(path: Path, tree: str, kind: str, position: int = 0) -> Page:
    return [p for p in live_pages(path / DATABASE) if (p.tree, p.kind) == (tree, kind)][position]


def read_files(path: Path) -> dict[str, bytes]:
    """Return the contents of the databases and their WALs."""
    return {f.name: f.read_bytes() for f in path.glob("*.db*") if not f.name.endswith("-shm")}


def test_a_damaged_leaf_marks_only_its_groups_and_keeps_the_node_state(killed: Path) -> None:
    before = inspect(shutil.copytree(killed, killed.with_name("copy")), ROWS).persisted
    flip_bit(killed / DATABASE, find_page(killed, "records", "leaf", 5).offset + 4)
    damaged_files = read_files(killed)
    assert not salvage(killed).lost_commits
    (kept,) = killed.glob("damaged-*")
    assert read_files(kept) == damaged_files
    after = inspect(killed, ROWS)
    assert 0 < len(after.missing) < 30
    assert after.marked == {group for group, _ in after.missing}
    assert after.persisted.metadata["entry"] == b"value"
    for field in ("incarnation", "starts", "commit_sequence", "layout", "empty"):
        assert getattr(after.persisted, field) == getattr(before, field)
    assert procedure.delete_damaged_files(killed) == [kept]
    assert not kept.exists()


@pytest.mark.slow
def test_the_loss_of_any_one_page_is_marked_and_affects_no_other_rows(stopped: Path) -> None:
    kinds = {page.number: page for page in live_pages(stopped / DATABASE)}
    for number in range(1, (stopped / DATABASE).stat().st_size // PAGE_BYTES + 1):
        path = shutil.copytree(stopped, stopped.with_name(f"page-{number}"))
        page = kinds.get(number, Page(number, "unused", ""))
        overwrite(path / DATABASE, page.offset)
        salvage(path)
        _, missing, marked = inspect(path, FLUSHED)
        if page.tree in ("sqlite_schema", "records_by_key", "unused"):
            assert not marked, page
        elif page.tree != "records":
            assert (missing, marked) == (set(), ALL_GROUPS), page
        else:
            assert marked == {group for group, _ in missing}, page
            assert 0 < len(missing) <= {"overflow": 1, "leaf": 30}.get(page.kind, len(FLUSHED))


def test_a_damaged_first_page_loses_nothing(stopped: Path, killed: Path) -> None:
    for path, rows in ((stopped, FLUSHED), (killed, ROWS)):
        overwrite(path / DATABASE, 0)
        salvage(path)
        assert not inspect(path, rows).marked


def test_a_group_is_marked_if_the_table_has_a_gap_and_its_index_is_damaged(stopped: Path) -> None:
    for page in (
        find_page(stopped, "records", "leaf", 5),
        find_page(stopped, "records_by_key", "internal"),
    ):
        overwrite(stopped / DATABASE, page.offset)
    salvage(stopped)
    assert inspect(stopped, FLUSHED).marked == ALL_GROUPS


def test_a_record_that_fails_its_checksum_is_not_copied(stopped: Path) -> None:
    with closing(pages.connect(stopped / DATABASE, "write", PUBLIC_KEY)) as connection:
        connection.execute("UPDATE records SET value = x'00' WHERE key = ?", (b"flushed-3-007",))
    salvage(stopped)
    assert inspect(stopped, FLUSHED)[1:] == ({(3, b"flushed-3-007")}, {3})


@pytest.mark.parametrize("tree", ["records", "records_by_key"])
def test_a_stale_page_that_lacks_a_row_marks_its_group(stopped: Path, tree: str) -> None:
    database, old = stopped / DATABASE, (stopped / DATABASE).read_bytes()
    with closing(pages.connect(database, "write", PUBLIC_KEY)) as connection:
        connection.execute("DELETE FROM records WHERE key = ?", (b"flushed-3-007",))
    new, changed = database.read_bytes(), live_pages(database)
    database.write_bytes(old)
    for page in changed:
        if page.tree == tree:
            overwrite(database, page.offset, new[page.offset : page.offset + PAGE_BYTES])
    salvage(stopped)
    assert inspect(stopped, FLUSHED).marked == {3}


def test_the_rows_before_a_truncation_are_kept(stopped: Path) -> None:
    os.truncate(stopped / DATABASE, (stopped / DATABASE).stat().st_size * 3 // 4 + 100)
    salvage(stopped)
    assert 0 < len(inspect(stopped, FLUSHED).missing) < len(FLUSHED) / 2


def test_the_scan_continues_after_damage_among_sparse_row_ids(stopped: Path) -> None:
    with closing(pages.connect(stopped / DATABASE, "write", PUBLIC_KEY)) as connection:
        connection.execute("UPDATE records SET id = id << 40")
    overwrite(stopped / DATABASE, find_page(stopped, "records", "leaf", 5).offset)
    salvage(stopped)
    assert 0 < len(inspect(stopped, FLUSHED).missing) < 30


@pytest.mark.parametrize("name", [DATABASE, COMMIT_LOG])
@pytest.mark.parametrize("damage", ["flip", "truncate", "remove-wal", "remove"])
def test_lost_commits_mark_every_group_and_change_the_incarnation(
    killed: Path, name: str, damage: str
) -> None:
    before = inspect(shutil.copytree(killed, killed.with_name("copy")), ROWS).persisted
    wal = killed / f"{name}-wal"
    middle = len(wal_frames(wal)) // 2 * FRAME_BYTES + 100
    if damage == "flip":
        flip_bit(wal, middle)
    elif damage == "truncate":
        os.truncate(wal, middle)
    else:
        (wal if damage == "remove-wal" else killed / name).unlink()
    with pytest.raises(CorruptionError):
        inspect(killed, ROWS)
    assert salvage(killed).lost_commits
    after = inspect(killed, ROWS)
    assert after.marked == ALL_GROUPS
    assert after.persisted.incarnation != before.incarnation
    if name == DATABASE or not damage.startswith("remove"):
        assert LOGGED.keys() - after.missing, "the intact part of the log is applied"


@pytest.mark.parametrize("commits_ahead", [0, 1])
def test_a_report_forces_a_salvage_and_shows_lost_commits(
    stopped: Path, commits_ahead: int
) -> None:
    state = inspect(stopped, FLUSHED).persisted
    sequence = state.commit_sequence + commits_ahead
    identity = NodeIdentity("n1", state.incarnation, state.starts, sequence, 0, state.layout)
    write_report(stopped, CorruptionReport("the reason", identity), PUBLIC_KEY, None)
    with pytest.raises(CorruptionError):
        inspect(stopped, FLUSHED)
    salvage(stopped)
    after = inspect(stopped, FLUSHED)
    assert after.marked == (ALL_GROUPS if commits_ahead else set())
    assert (b"the reason" in after.persisted.metadata.values()) == bool(commits_ahead)


@pytest.mark.slow
def test_a_crash_at_any_step_is_harmless(killed: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The directory is copied before every rename and sync, and each copy is then salvaged."""
    os.truncate(killed / f"{COMMIT_LOG}-wal", 4 * FRAME_BYTES)
    overwrite(killed / DATABASE, 0)
    copies: list[Path] = []
    with monkeypatch.context() as patch:
        for name in ("rename", "fsync"):

            def copy_first(*arguments: object, real: object = getattr(os, name)) -> None:
                copies.append(shutil.copytree(killed, killed.with_name(f"crash-{len(copies)}")))
                real(*arguments)  # type: ignore[operator]

            patch.setattr(os, name, copy_first)
        salvage(killed)
    expected = inspect(killed, ROWS)[1:]
    assert len(copies) > 10
    for copy in copies:
        assert not directory.is_new(copy)
        with suppress(CorruptionError):
            assert inspect(copy, ROWS)[1:] == expected
            continue
        procedure.salvage(copy, "damage", UnattendedPolicy("n1", DAY_MS), lambda _: None)
        assert inspect(copy, ROWS)[1:] == expected


def assert_rejected(path: Path, error: type[StorageError], text: str, node_id: str = "n1") -> None:
    before = read_files(path)
    with pytest.raises(StorageError, match=text) as raised:
        salvage(path, node_id)
    assert type(raised.value) is error
    assert read_files(path) == before


def test_a_second_salvage_within_the_interval_needs_an_operator(stopped: Path) -> None:
    salvage(stopped)
    assert_rejected(stopped, OperatorNeededError, "dynakv salvage --data-dir")
    assert procedure.salvage(stopped, "damage", None, lambda _: None) is not None
    os.utime(stopped / directory.LAST_SALVAGE, (0, 0))
    salvage(stopped)


def test_a_salvage_without_room_for_the_copy_needs_an_operator(
    stopped: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directory, "free_bytes", lambda _: (1 << 20, 1 << 40))
    assert_rejected(stopped, OperatorNeededError, "too little free space")


def test_the_directory_of_another_node_is_not_salvaged(stopped: Path) -> None:
    overwrite(stopped / DATABASE, 0)
    assert_rejected(stopped, StorageError, "belongs to node 'n1', not 'n2'", "n2")


def test_a_database_of_another_format_or_application_is_not_salvaged(stopped: Path) -> None:
    with closing(pages.connect(stopped / DATABASE, "write", PUBLIC_KEY)) as connection:
        connection.pragma("user_version", 99)
    assert_rejected(stopped, StorageError, "has format 99")
    (stopped / DATABASE).unlink()
    with closing(apsw.Connection(str(stopped / DATABASE))) as connection:
        connection.execute("CREATE TABLE other (x)")
    assert_rejected(stopped, StorageError, "another application")
    (stopped / DATABASE).write_bytes(b"unknown" * 10_000)
    (stopped / COMMIT_LOG).unlink()
    assert_rejected(stopped, OperatorNeededError, "which node owns it")


@pytest.mark.parametrize("error", [apsw.IOError("disk I/O error"), OSError(errno.ENOSPC, "full")])
def test_a_failing_disk_is_not_mistaken_for_damage(
    stopped: Path, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    def fail(*_: object) -> int:
        raise error

    monkeypatch.setattr(records, "_hash_entry", fail)
    assert_rejected(stopped, OperatorNeededError, "salvage failed")


@pytest.mark.slow
def test_a_read_error_is_not_mistaken_for_damage(stopped: Path, tmp_path: Path) -> None:
    """SQLite itself reports EIO from a read as SQLITE_CORRUPT."""
    skip_without_strace(tmp_path)
    before = read_files(stopped)
    command = ["strace", "-f", "-o", os.devnull, "-P", str(stopped / DATABASE)]
    command += ["-e", "trace=pread64", "-e", "inject=pread64:error=EIO:when=20+", "--seccomp-bpf"]
    command += [sys.executable, "-m", "dynakv", "salvage", "--data-dir", str(stopped)]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=100)
    assert result.returncode == EXIT_SOFTWARE, result.stderr
    assert "salvage failed" in result.stderr
    assert read_files(stopped) == before


def test_a_single_node_is_not_salvaged_without_its_database(tmp_path: Path) -> None:
    async def create() -> None:
        await (await Store.open(tmp_path, "n1", encode(first_layout(MEMBERS[:1], [])))).close()

    asyncio.run(create())
    (tmp_path / DATABASE).unlink()
    assert not directory.is_new(tmp_path)
    assert_rejected(tmp_path, OperatorNeededError, "move it back")
