"""Tests that a node's stored state is verified when it is loaded.

The tests change the stored values through SQL, so every page passes its authentication.
"""

import asyncio
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import apsw
import pytest
from msgspec import msgpack
from msgspec.structs import replace

from dynakv.core.gc_watermark import GCState
from dynakv.core.store import metadata
from dynakv.core.store.operations import PutMetadata, RaiseClockBound
from dynakv.core.topology.layout import encode
from dynakv.errors import CorruptionError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage import node_metadata, unsafe_recovery
from dynakv.storage.node_metadata import NodeState
from dynakv.storage.snapshot.restore import restore
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.store import Store
from tests.storage.sqlite.test_identity import layout_of, open_and_close

LAYOUT = layout_of()
NEWER = replace(LAYOUT, epoch=2)
GC_KEY = metadata.group_key(metadata.GC_STATE, 7, 0)
MARK_KEY = metadata.group_key(metadata.RECOVERING, 7, 0)
ENTRIES = {GC_KEY: msgpack.encode(GCState(3, 2, 1)), MARK_KEY: b"test"}
CLOCK_BOUND_MS = 1_700_000_000_000


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Return the data directory of a stopped node that has a clock bound and a few entries."""

    async def fill() -> None:
        store = await Store.open(tmp_path / "data", "n1", encode(LAYOUT))
        await store.commit([PutMetadata({**ENTRIES, metadata.LAYOUT: encode(NEWER)})])
        await store.commit([RaiseClockBound(CLOCK_BOUND_MS)])
        await store.close()

    asyncio.run(fill())
    return tmp_path / "data"


def change(directory: Path, edit: Callable[[apsw.Connection], object]) -> None:
    with closing(pages.connect(directory / "dynakv.db", "write", PUBLIC_KEY)) as connection:
        edit(connection)


def with_two_flipped_bits() -> bytes:
    """Return the stored layout with one bit flipped in its epoch, and one in a keyspace ID."""
    (keyspace,) = NEWER.keyspaces
    other_id = replace(keyspace, keyspace_id=keyspace.keyspace_id ^ 1)
    flipped = replace(NEWER, epoch=NEWER.epoch ^ 4, keyspaces=(other_id,))
    return encode(NEWER)[:8] + encode(flipped)[8:]


@pytest.mark.parametrize(
    "statement",
    [
        pytest.param(
            f"UPDATE metadata SET value = x'{with_two_flipped_bits().hex()}' WHERE key = 'layout'",
            id="two bits in the layout",
        ),
        "UPDATE node_state SET commit_sequence = commit_sequence | 1 << 20",
        "UPDATE node_state SET hlc_upper_bound_ms = hlc_upper_bound_ms | 1 << 45",
        "UPDATE node_state SET rows_written = rows_written + 1",
        "UPDATE identity SET node_id = 'n3'",
        "UPDATE identity SET node_id = CAST(x'6eff' AS TEXT)",
        "UPDATE identity SET incarnation = ~incarnation",
        "UPDATE identity SET starts = 'one'",
        "UPDATE identity SET layout = x'00'",
        "UPDATE commit_log SET in_use = 2",
        "UPDATE metadata SET key = replace(key, '/0', '/1') WHERE key GLOB 'recovering/*'",
        "UPDATE metadata SET key = CAST(x'ff' AS TEXT) WHERE key = 'layout'",
        "UPDATE metadata SET value = x'93030301' WHERE key GLOB 'gc_state/*'",
        "DELETE FROM metadata WHERE key GLOB 'recovering/*'",
        "DELETE FROM metadata WHERE key = 'layout'",
        "DELETE FROM identity",
        "DELETE FROM node_state",
        "DELETE FROM commit_log",
        "DELETE FROM metadata_total",
    ],
)
def test_a_changed_or_missing_value_is_corruption(directory: Path, statement: str) -> None:
    change(directory, lambda connection: connection.execute(statement))
    with pytest.raises(CorruptionError, match="is corrupt"):
        open_and_close(directory, LAYOUT)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        pytest.param(metadata.LAYOUT, with_two_flipped_bits(), id="digest"),
        pytest.param(metadata.LAYOUT, encode(replace(NEWER, members=())), id="no members"),
        (GC_KEY, msgpack.encode(GCState(2, 3, 1))),
        (f"{metadata.RECOVERING}/x/0", b""),
        (metadata.group_key(metadata.MERKLE_CHECKPOINT, 7, 0), msgpack.encode((b"short", 0))),
        (metadata.peer_key(metadata.PEER, "n2"), msgpack.encode((1, 2))),
        (f"{metadata.RAFT_PEER}/07/n2", b"short"),
        (metadata.RUNS, b"\xc1"),
    ],
)
def test_an_entry_with_a_valid_checksum_must_also_keep_its_invariants(
    directory: Path, key: str, value: bytes
) -> None:
    change(directory, lambda connection: node_metadata.write_metadata(connection, {key: value}))
    with pytest.raises(CorruptionError, match=key):
        open_and_close(directory, LAYOUT)


@pytest.mark.parametrize("state", [NodeState(-1, 0, 0), NodeState(2, 1 << 48, 0)])
def test_counters_that_are_out_of_range_are_corruption(directory: Path, state: NodeState) -> None:
    change(directory, lambda connection: node_metadata.write_node_state(connection, state))
    with pytest.raises(CorruptionError, match="out of range"):
        open_and_close(directory, LAYOUT)


def test_a_clock_bound_far_ahead_of_the_wall_clock_is_not_corruption(directory: Path) -> None:
    state = NodeState(2, 10 * CLOCK_BOUND_MS, 0)
    change(directory, lambda connection: node_metadata.write_node_state(connection, state))
    persisted = open_and_close(directory, LAYOUT)
    assert (persisted.hlc_upper_bound_ms, persisted.metadata) == (10 * CLOCK_BOUND_MS, ENTRIES)


def test_replaced_and_deleted_entries_keep_the_total_valid(directory: Path) -> None:
    changes = {GC_KEY: None, MARK_KEY: b"other", "absent": None, "new": b""}
    change(directory, lambda connection: node_metadata.write_metadata(connection, changes))
    assert open_and_close(directory, LAYOUT).metadata == {MARK_KEY: b"other", "new": b""}


def test_the_intact_entries_can_be_read_next_to_a_damaged_one(directory: Path) -> None:
    with closing(pages.connect(directory / "dynakv.db", "write", PUBLIC_KEY)) as connection:
        connection.execute("UPDATE metadata SET value = x'00' WHERE key = 'layout'")
        entries, damage = node_metadata.read_intact_metadata(connection)
    assert entries == ENTRIES
    assert isinstance(damage, CorruptionError)


def test_unsafe_recovery_rejects_damaged_metadata(directory: Path) -> None:
    change(directory, lambda connection: connection.execute("DELETE FROM metadata"))
    with pytest.raises(CorruptionError, match="entry is missing"):
        unsafe_recovery.read_state(directory)


def test_a_restore_does_not_copy_a_damaged_entry(directory: Path) -> None:
    statement = "UPDATE metadata SET value = x'93030301' WHERE key GLOB 'gc_state/*'"
    change(directory, lambda connection: connection.execute(statement))
    restore(directory.parent / "new", directory / "dynakv.db")
    entries = open_and_close(directory.parent / "new", LAYOUT).metadata
    assert GC_KEY not in entries
    assert metadata.RESTORED in entries
