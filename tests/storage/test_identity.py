"""A directory refuses another node, another cluster and a changed configuration."""

import asyncio
import sqlite3
from collections.abc import Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace

from dynakv.core.store.operations import PersistedState
from dynakv.core.topology.layout import (
    Keyspace,
    KeyspaceSettings,
    Layout,
    Member,
    NodeId,
    decode,
    encode,
    first_layout,
)
from dynakv.errors import StorageError
from dynakv.storage.identity import find_mismatch
from dynakv.storage.store import Store


def layout_of(
    nodes: Sequence[str] = ("n1", "n2", "n3"), keyspaces: Sequence[KeyspaceSettings] = ()
) -> Layout:
    members = [Member(NodeId(name), f"127.0.0.1:5015{name[1:]}") for name in nodes]
    return first_layout(members, keyspaces)


def opened(path: Path, layout: Layout, node_id: str = "n1") -> PersistedState:
    async def run() -> PersistedState:
        store = await Store.open(path, node_id, encode(layout))
        await store.close()
        return store.persisted

    return asyncio.run(run())


def refusal(path: Path, layout: Layout, node_id: str = "n1") -> str:
    with pytest.raises(StorageError) as caught:
        opened(path, layout, node_id)
    return str(caught.value)


def test_new_directory_remembers_who_made_it(tmp_path: Path) -> None:
    layout = layout_of()
    first = opened(tmp_path / "a", layout)
    other = opened(tmp_path / "b", layout)
    assert first.incarnation != other.incarnation
    assert 0 < first.incarnation < 1 << 64
    assert first == PersistedState("n1", first.incarnation, 1, 0, 0, encode(layout), empty=True)


def test_every_start_counts_and_the_incarnation_stays(tmp_path: Path) -> None:
    lives = [opened(tmp_path, layout_of()) for _ in range(3)]
    assert [life.starts for life in lives] == [1, 2, 3]
    assert len({life.incarnation for life in lives}) == 1


def test_other_node_is_refused_and_the_start_not_counted(tmp_path: Path) -> None:
    opened(tmp_path, layout_of())
    expected = f"data directory {tmp_path} belongs to node 'n1', not 'n2'"
    assert refusal(tmp_path, layout_of(), "n2") == expected
    assert opened(tmp_path, layout_of()).starts == 2


def test_a_longer_list_of_members_adds_nobody_and_is_refused(tmp_path: Path) -> None:
    opened(tmp_path, layout_of())
    said = refusal(tmp_path, layout_of(["n1", "n2", "n3", "n4"]))
    assert said.startswith(f"data directory {tmp_path} does not fit the configuration: 'n4' is in")
    assert "new nodes are started with --join" in said
    assert opened(tmp_path, layout_of()).starts == 2


def test_the_directory_of_a_node_that_left_is_refused(tmp_path: Path) -> None:
    opened(tmp_path, layout_of())
    left = replace(layout_of(["n2", "n3"]), epoch=7)
    connection = sqlite3.connect(tmp_path / "dynakv.db")
    connection.execute("UPDATE identity SET layout = ?", (encode(left),))
    connection.commit()
    connection.close()
    said = refusal(tmp_path, layout_of())
    assert "has left its cluster: layout 7 has no member 'n1'" in said


def test_keyspaces_of_the_configuration_count_for_a_new_directory_only(tmp_path: Path) -> None:
    first = layout_of(keyspaces=[KeyspaceSettings("users")])
    opened(tmp_path, first)
    changed = layout_of(keyspaces=[KeyspaceSettings("users", replicas=2)])
    assert decode(opened(tmp_path, changed).layout) == first
    assert decode(opened(tmp_path, layout_of()).layout) == first


def test_stored_layout_is_the_one_in_force(tmp_path: Path) -> None:
    stored = layout_of()
    opened(tmp_path, stored)
    later_code = replace(stored, epoch=2, keyspaces=(replace_placement(stored),))
    assert decode(opened(tmp_path, later_code).layout) == stored


def replace_placement(layout: Layout) -> Keyspace:
    keyspace = layout.keyspaces[0]
    return replace(keyspace, placement=tuple(reversed(keyspace.placement)))


@pytest.mark.parametrize(
    "given",
    [
        layout_of(),
        layout_of(["n1"]),  # a node that is told of nobody
        layout_of(["n1", "n2"]),  # the list of before a join
        first_layout([Member(NodeId(n), f"10.0.0.{n[1:]}:1", "east") for n in ("n1", "n2")], []),
        layout_of(keyspaces=[KeyspaceSettings("x")]),
    ],
)
def test_the_stored_members_count_whatever_the_configuration_says_of_them(given: Layout) -> None:
    assert find_mismatch(layout_of(), given, "n1") is None


def test_the_list_that_a_cluster_began_with_is_no_mistake_when_members_have_left() -> None:
    now = replace(layout_of(["n1", "n3", "n4"]), cluster_id=layout_of().cluster_id)
    assert find_mismatch(now, layout_of(), "n1") is None
    assert find_mismatch(now, layout_of(["n1", "n2"]), "n1") is not None


def test_a_directory_of_a_cluster_with_another_name_is_refused() -> None:
    named = replace(layout_of(), name="first")
    assert find_mismatch(named, layout_of(), "n1") is None  # it knows its name
    assert find_mismatch(named, named, "n1") is None
    second = replace(layout_of(), name="second")
    for stored, theirs in ((named, "cluster 'first'"), (layout_of(), "a cluster without a name")):
        said = f"belongs to {theirs}, and the configuration says cluster.name = 'second'"
        assert find_mismatch(stored, second, "n1") == said


def change(path: Path, statement: str) -> None:
    connection = sqlite3.connect(path / "dynakv.db")
    connection.execute(statement)
    connection.commit()
    connection.close()


@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        (
            "PRAGMA user_version = 6",
            (
                "database {path}/dynakv.db has format 6, and this version of DynaKV reads up to "
                "format 5"
            ),
        ),
        ("PRAGMA user_version = 0", "database {path}/dynakv.db is damaged: its format is 0"),
        ("DROP TABLE node_state", "database {path}/dynakv.db is damaged: it lacks node_state"),
        (
            "DELETE FROM identity",
            "data directory {path} is damaged: it does not know its node",
        ),
        (
            "UPDATE identity SET layout = x'00'",
            (
                "data directory {path} is damaged: its layout does not parse: "
                "Expected `object`, got `int`"
            ),
        ),
    ],
)
def test_newer_format_and_missing_parts_are_refused(
    tmp_path: Path, statement: str, reason: str
) -> None:
    opened(tmp_path, layout_of())
    change(tmp_path, statement)
    assert refusal(tmp_path, layout_of()) == reason.format(path=tmp_path)


@pytest.mark.parametrize("number", [1, 2, 3, 4])
def test_an_older_format_is_rejected_with_advice_and_left_unchanged(
    tmp_path: Path, number: int
) -> None:
    opened(tmp_path, layout_of())
    change(tmp_path, f"PRAGMA user_version = {number}")
    database = tmp_path / "dynakv.db"
    before = database.read_bytes()
    message = refusal(tmp_path, layout_of())
    assert message.startswith(f"database {database} has format {number}, which an earlier")
    assert "Start a new cluster on empty data directories" in message
    assert database.read_bytes() == before


def test_corrupt_first_page_is_refused(tmp_path: Path) -> None:
    opened(tmp_path, layout_of())
    database = tmp_path / "dynakv.db"
    content = bytearray(database.read_bytes())
    content[100:400] = b"\xff" * 300  # the root of the schema
    database.write_bytes(content)
    assert refusal(tmp_path, layout_of()) == (
        f"database {database} failed: database disk image is malformed (SQLITE_CORRUPT)"
        '; see "A corrupt database" in docs/recovery.md'
    )
