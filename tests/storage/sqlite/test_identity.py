"""Tests that a data directory rejects another node, cluster or data format."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import apsw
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
from dynakv.core.versions import OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION
from dynakv.errors import StorageError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage import node_metadata
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.identity import find_mismatch
from dynakv.storage.sqlite.schema import FORMAT
from dynakv.storage.sqlite.store import Store


def layout_of(
    nodes: Sequence[str] = ("n1", "n2", "n3"), keyspaces: Sequence[KeyspaceSettings] = ()
) -> Layout:
    members = [Member(NodeId(name), f"127.0.0.1:5015{name[1:]}") for name in nodes]
    return first_layout(members, keyspaces)


def open_and_close(path: Path, layout: Layout, node_id: str = "n1") -> PersistedState:
    async def run() -> PersistedState:
        store = await Store.open(path, node_id, encode(layout))
        await store.close()
        return store.persisted

    return asyncio.run(run())


def open_error(path: Path, layout: Layout, node_id: str = "n1") -> str:
    with pytest.raises(StorageError) as caught:
        open_and_close(path, layout, node_id)
    return str(caught.value)


def test_a_new_directory_stores_its_node_layout_and_a_random_incarnation(tmp_path: Path) -> None:
    layout = layout_of()
    first = open_and_close(tmp_path / "a", layout)
    other = open_and_close(tmp_path / "b", layout)
    assert first.incarnation != other.incarnation
    assert 0 < first.incarnation < 1 << 64
    assert first == PersistedState("n1", first.incarnation, 1, 0, 0, encode(layout), empty=True)


def test_every_start_is_counted_and_keeps_the_incarnation(tmp_path: Path) -> None:
    runs = [open_and_close(tmp_path, layout_of()) for _ in range(3)]
    assert [state.starts for state in runs] == [1, 2, 3]
    assert len({state.incarnation for state in runs}) == 1


def test_another_node_is_rejected_and_its_start_is_not_counted(tmp_path: Path) -> None:
    open_and_close(tmp_path, layout_of())
    expected = f"data directory {tmp_path} belongs to node 'n1', not 'n2'"
    assert open_error(tmp_path, layout_of(), "n2") == expected
    assert open_and_close(tmp_path, layout_of()).starts == 2


@pytest.mark.parametrize(
    ("version", "remedy"),
    [
        (PROTOCOL_VERSION + 1, "cannot be downgraded"),
        (OLDEST_PROTOCOL_VERSION - 1, "one release at a time"),
    ],
)
def test_an_unsupported_cluster_version_is_rejected(
    tmp_path: Path, version: int, remedy: str
) -> None:
    message = open_error(tmp_path, replace(layout_of(), cluster_version=version))
    assert f"the cluster version is {version}" in message
    assert remedy in message


def test_a_member_list_with_an_unknown_node_is_rejected(tmp_path: Path) -> None:
    open_and_close(tmp_path, layout_of())
    message = open_error(tmp_path, layout_of(["n1", "n2", "n3", "n4"]))
    assert message.startswith(f"data directory {tmp_path} does not match the configuration")
    assert "'n4' is in the configured member list" in message
    assert "start new nodes with --join" in message
    assert open_and_close(tmp_path, layout_of()).starts == 2


def test_the_directory_of_a_node_that_left_is_rejected(tmp_path: Path) -> None:
    open_and_close(tmp_path, layout_of())
    left = replace(layout_of(["n2", "n3"]), epoch=7)
    connection = pages.connect(tmp_path / "dynakv.db", "create", PUBLIC_KEY)
    identity = node_metadata.read_identity(connection)
    node_metadata.write_identity(connection, replace(identity, layout=encode(left)))
    connection.close()
    message = open_error(tmp_path, layout_of())
    assert "has left its cluster: layout 7 has no member 'n1'" in message


def test_configured_keyspaces_apply_only_to_a_new_directory(tmp_path: Path) -> None:
    first = layout_of(keyspaces=[KeyspaceSettings("users")])
    open_and_close(tmp_path, first)
    changed = layout_of(keyspaces=[KeyspaceSettings("users", replicas=2)])
    assert decode(open_and_close(tmp_path, changed).layout) == first
    assert decode(open_and_close(tmp_path, layout_of()).layout) == first


def test_the_stored_layout_takes_precedence_over_the_configuration(tmp_path: Path) -> None:
    stored = layout_of()
    open_and_close(tmp_path, stored)
    other_placement = replace(stored, epoch=2, keyspaces=(replace_placement(stored),))
    assert decode(open_and_close(tmp_path, other_placement).layout) == stored


def replace_placement(layout: Layout) -> Keyspace:
    keyspace = layout.keyspaces[0]
    return replace(keyspace, placement=tuple(reversed(keyspace.placement)))


@pytest.mark.parametrize(
    "configured",
    [
        layout_of(),
        layout_of(["n1"]),  # no other members are configured
        layout_of(["n1", "n2"]),  # the member list from before n3 joined
        first_layout([Member(NodeId(n), f"10.0.0.{n[1:]}:1", "east") for n in ("n1", "n2")], []),
        layout_of(keyspaces=[KeyspaceSettings("x")]),
    ],
)
def test_a_configuration_without_unknown_members_is_accepted(configured: Layout) -> None:
    assert find_mismatch(layout_of(), configured, "n1") is None


def test_the_initial_member_list_is_still_accepted_after_members_have_left() -> None:
    now = replace(layout_of(["n1", "n3", "n4"]), cluster_id=layout_of().cluster_id)
    assert find_mismatch(now, layout_of(), "n1") is None
    assert find_mismatch(now, layout_of(["n1", "n2"]), "n1") is not None


def test_a_directory_of_a_cluster_with_another_name_is_rejected() -> None:
    named = replace(layout_of(), name="first")
    assert find_mismatch(named, layout_of(), "n1") is None  # the name may be omitted
    assert find_mismatch(named, named, "n1") is None
    second = replace(layout_of(), name="second")
    for stored, stored_cluster in (
        (named, "cluster 'first'"),
        (layout_of(), "a cluster without a name"),
    ):
        message = f"belongs to {stored_cluster}, but the configuration has cluster.name = 'second'"
        assert find_mismatch(stored, second, "n1") == message


def execute_sql(path: Path, statement: str) -> None:
    connection = pages.connect(path / "dynakv.db", "create", PUBLIC_KEY)
    connection.execute(statement)
    connection.close()


@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        (
            "PRAGMA user_version = 99",
            (
                "database {path}/dynakv.db has format 99, and this release of DynaKV reads at most"
                f" format {FORMAT}. Data cannot be downgraded, so run the newer release that wrote"
                " it"
            ),
        ),
        ("PRAGMA user_version = 0", "database {path}/dynakv.db is corrupt: its format number is 0"),
        (
            "DROP TABLE node_state",
            "database {path}/dynakv.db is corrupt: its schema is missing node_state",
        ),
    ],
)
def test_a_newer_format_and_an_incomplete_database_are_rejected(
    tmp_path: Path, statement: str, reason: str
) -> None:
    open_and_close(tmp_path, layout_of())
    execute_sql(tmp_path, statement)
    assert open_error(tmp_path, layout_of()) == reason.format(path=tmp_path)


def test_a_database_without_page_tags_is_rejected_with_advice_and_left_unchanged(
    tmp_path: Path,
) -> None:
    database = tmp_path / "dynakv.db"
    plain = apsw.Connection(str(database))
    plain.execute("CREATE TABLE records (key)")
    plain.close()
    before = database.read_bytes()
    message = open_error(tmp_path, layout_of())
    assert message.startswith(f"database {database} belongs to another application or to an")
    assert "Start a new cluster on empty data directories" in message
    assert database.read_bytes() == before


def test_a_corrupt_first_page_is_rejected(tmp_path: Path) -> None:
    open_and_close(tmp_path, layout_of())
    database = tmp_path / "dynakv.db"
    content = bytearray(database.read_bytes())
    content[100:400] = b"\xff" * 300  # the root page of the schema
    database.write_bytes(content)
    assert open_error(tmp_path, layout_of()) == (
        f"database {database} is corrupt: file is not a database"
    )
