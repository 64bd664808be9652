"""Tests of the commit log's file format: round trips, torn writes and corruption."""

from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from xxhash import xxh3_64_intdigest

from dynakv.core.record import make_expiry_record, make_record
from dynakv.errors import StorageError
from dynakv.storage.sqlite import commit_log
from dynakv.storage.sqlite.commit_log import Batch, Segment
from dynakv.storage.sqlite.pages import PAGE_BYTES

INCARNATION = (1 << 64) - 3
UINT64_MAX = (1 << 64) - 1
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


def write_segment(directory: Path, batches: list[Batch], base: int = 0) -> Path:
    segment = Segment(directory, INCARNATION, base)
    for batch in batches:
        segment.append(batch)
    assert segment.size == segment.path.stat().st_size
    segment.close()
    return segment.path


def read_error(directory: Path) -> str:
    with pytest.raises(StorageError) as caught:
        commit_log.read_batches(directory, INCARNATION)
    return str(caught.value)


def test_batches_round_trip_across_several_segments(tmp_path: Path) -> None:
    write_segment(tmp_path, BATCHES[:2])
    write_segment(tmp_path, BATCHES[2:], base=2)
    assert commit_log.read_batches(tmp_path, INCARNATION) == BATCHES
    assert commit_log.read_base_sequence(tmp_path, INCARNATION) == 0
    assert [path.name for path in commit_log.list_segments(tmp_path)] == [
        "commitlog-0000000000000000.log",
        "commitlog-0000000000000002.log",
    ]


def test_a_directory_without_a_log_has_no_batches(tmp_path: Path) -> None:
    assert commit_log.read_batches(tmp_path, INCARNATION) == []
    assert commit_log.read_base_sequence(tmp_path, INCARNATION) is None


def test_a_log_truncated_at_any_byte_returns_all_complete_batches(tmp_path: Path) -> None:
    sizes = [write_segment(tmp_path, BATCHES[:count]).stat().st_size for count in range(5)]
    path = write_segment(tmp_path, BATCHES)
    original = path.read_bytes()
    for length in range(len(original) + 1):
        path.write_bytes(original[:length])
        count = max(sum(size <= length for size in sizes) - 1, 0)
        assert commit_log.read_batches(tmp_path, INCARNATION) == BATCHES[:count], length


@pytest.mark.parametrize("end", [BATCHES, BATCHES[:1]])
def test_trailing_zeros_are_ignored(tmp_path: Path, end: list[Batch]) -> None:
    path = write_segment(tmp_path, end)
    with path.open("ab") as file:
        file.write(bytes(5000))
    assert commit_log.read_batches(tmp_path, INCARNATION) == end


def large_batch(sequence: int) -> Batch:
    """Return a batch that spans several pages, none of which is all zeros."""
    value = b"".join(b"%d," % n for n in range(4_000))
    return Batch(
        sequence, 9, sequence, {(1, 0, b"l"): make_record(b"l", value, 0, sequence, 1)}, {}
    )


@pytest.mark.parametrize("unit_bytes", [PAGE_BYTES, 512])
def test_a_last_batch_with_an_unwritten_sector_is_discarded(
    tmp_path: Path, unit_bytes: int
) -> None:
    start = write_segment(tmp_path, BATCHES).stat().st_size
    path = write_segment(tmp_path, [*BATCHES, large_batch(5)])
    original = path.read_bytes()
    assert len(original) > 4 * PAGE_BYTES
    for offset in range(start - start % unit_bytes, len(original), unit_bytes):
        lost, end = max(offset, start), min(offset + unit_bytes, len(original))
        path.write_bytes(original[:lost] + bytes(end - lost) + original[end:])
        assert commit_log.read_batches(tmp_path, INCARNATION) == BATCHES, offset


def test_a_zeroed_page_before_another_batch_is_corruption(tmp_path: Path) -> None:
    start = write_segment(tmp_path, BATCHES).stat().st_size
    path = write_segment(tmp_path, [*BATCHES, large_batch(5), large_batch(6)])
    original = path.read_bytes()
    for lost in (start, PAGE_BYTES):
        end = (lost // PAGE_BYTES + 1) * PAGE_BYTES
        path.write_bytes(original[:lost] + bytes(end - lost) + original[end:])
        assert "batch 5 at byte" in read_error(tmp_path) or "of batch 5 at byte" in read_error(
            tmp_path
        )


def test_a_flipped_bit_in_a_large_last_batch_is_corruption(tmp_path: Path) -> None:
    path = write_segment(tmp_path, [*BATCHES, large_batch(5)])
    content = bytearray(path.read_bytes())
    content[-PAGE_BYTES] ^= 1
    path.write_bytes(content)
    assert "fails its checksum" in read_error(tmp_path)


def test_every_flipped_bit_is_detected(tmp_path: Path) -> None:
    path = write_segment(tmp_path, BATCHES)
    original = path.read_bytes()
    for offset in range(len(original)):
        content = bytearray(original)
        content[offset] ^= 1 << offset % 8
        path.write_bytes(content)
        with pytest.raises(StorageError):
            commit_log.read_batches(tmp_path, INCARNATION)


@settings(max_examples=60)
@given(st.data())
def test_a_zeroed_range_before_the_end_of_the_log_is_corruption(
    tmp_path_factory: pytest.TempPathFactory, data: st.DataObject
) -> None:
    directory = tmp_path_factory.mktemp("log")
    path = write_segment(directory, BATCHES)
    content = bytearray(path.read_bytes())
    start = data.draw(st.integers(0, len(content) - 2))
    end = data.draw(st.integers(start + 1, len(content) - 1))
    if any(content[start:end]):
        content[start:end] = bytes(end - start)  # simulates a lost disk block
        path.write_bytes(content)
        read_error(directory)


def test_an_incomplete_batch_before_another_segment_is_corruption(tmp_path: Path) -> None:
    start = write_segment(tmp_path, BATCHES[:1]).stat().st_size
    path = write_segment(tmp_path, BATCHES[:2])
    write_segment(tmp_path, BATCHES[2:], base=2)
    path.write_bytes(path.read_bytes()[:-1])
    assert read_error(tmp_path).startswith(
        f"commit log {path} is corrupt: batch 2 at byte {start} is incomplete. Acknowledged"
    )
    path.write_bytes(b"")
    assert "the segment header is incomplete" in read_error(tmp_path)


def test_a_missing_segment_is_corruption(tmp_path: Path) -> None:
    write_segment(tmp_path, BATCHES[:1])
    last = write_segment(tmp_path, BATCHES[2:], base=2)
    assert read_error(tmp_path).startswith(
        f"commit log {last} is corrupt: it follows commit 2, but the previous segment"
        " ends at commit 1"
    )


def test_a_last_segment_with_a_torn_header_is_empty(tmp_path: Path) -> None:
    write_segment(tmp_path, BATCHES[:2])
    (tmp_path / commit_log.segment_name(2)).write_bytes(b"DYNK")
    assert commit_log.read_batches(tmp_path, INCARNATION) == BATCHES[:2]


def test_a_log_of_another_directory_is_rejected(tmp_path: Path) -> None:
    path = write_segment(tmp_path, BATCHES)
    with pytest.raises(StorageError) as caught:
        commit_log.read_batches(tmp_path, 7)
    assert str(caught.value) == (
        f"commit log {path} belongs to another data directory: incarnation fffffffffffffffd,"
        " not 0000000000000007"
    )


def test_a_newer_format_is_rejected(tmp_path: Path) -> None:
    path = write_segment(tmp_path, BATCHES)
    content = bytearray(path.read_bytes())
    head = commit_log._SEGMENT_HEADER.pack(b"DYNKLOG\n", 2, INCARNATION, 0)
    content[:36] = head + xxh3_64_intdigest(head).to_bytes(8, "little")
    path.write_bytes(content)
    assert read_error(tmp_path) == (
        f"commit log {path} has format 2, and this version of DynaKV reads up to format 1"
    )


def test_merging_batches_keeps_the_newest_rows_and_metadata() -> None:
    later = [
        Batch(5, 9, 6, {(1, 0, b"z"): None}, {"entry": None}),
        Batch(6, 9, 7, {(1, 0, b"x"): make_record(b"x", b"v", 0, 9, 1)}, {"gone": b"2"}),
    ]
    rows, metadata = commit_log.merge_batches(BATCHES + later)
    assert rows[1, 0, b"z"] is None
    assert rows[1, 0, b"x"] == make_record(b"x", b"v", 0, 9, 1)
    assert metadata == {"entry": None, "gone": b"2"}


def test_discarding_a_segment_deletes_its_file(tmp_path: Path) -> None:
    segment = Segment(tmp_path, INCARNATION, 0)
    segment.discard()
    assert list(tmp_path.iterdir()) == []


def test_a_failure_to_create_a_segment_reports_its_path(tmp_path: Path) -> None:
    with pytest.raises(StorageError) as caught:
        Segment(tmp_path / "none", INCARNATION, 0)
    path = tmp_path / "none" / "commitlog-0000000000000000.log"
    assert str(caught.value) == f"commit log {path} failed: No such file or directory"
