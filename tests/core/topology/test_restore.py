"""The layout changes that begin, resume and finish the restore of a keyspace."""

import pytest

from dynakv import limits
from dynakv.core.topology.changes import (
    LayoutChange,
    apply_layout_change,
    check_replicas_available,
    may_still_be_served,
    validate_layout_change,
)
from dynakv.core.topology.keyspace_changes import AlterKeyspace, CreateKeyspace
from dynakv.core.topology.layout import (
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Member,
    NodeId,
    first_layout,
)
from dynakv.core.topology.restore import (
    BeginRestore,
    CheckpointRestore,
    FinishRestore,
    staging_name,
)
from dynakv.core.topology.validation import find_layout_defect

NODES = [NodeId(f"n{i}") for i in (1, 2, 3)]
FIRST = first_layout(
    [Member(node_id, f"{node_id}:1") for node_id in NODES],
    [KeyspaceSettings("default", groups=1), KeyspaceSettings("app", groups=1, redis_db=1)],
)
ID = 2  # The ID that the first change gives a new keyspace.


def after(*changes: LayoutChange) -> Layout:
    layout = FIRST
    for change in changes:
        assert validate_layout_change(layout, change) is None
        following = apply_layout_change(layout, change, KeyspaceId(layout.epoch + 1))
        assert following.epoch == layout.epoch + 1
        assert find_layout_defect(following, layout) is None
        layout = following
    return layout


def begin(name: str, redis_db: int | None = None, source: str = "backup") -> BeginRestore:
    return BeginRestore(KeyspaceSettings(name, groups=2, redis_db=redis_db), source, replace=True)


def reason_against(layout: Layout, change: LayoutChange) -> str:
    failure = validate_layout_change(layout, change)
    assert failure is not None
    return failure.reason


def test_only_the_same_restore_resumes_and_it_gets_the_highest_checkpoint() -> None:
    layout = after(begin("new"), CheckpointRestore(ID, 7), CheckpointRestore(ID, 3), begin("new"))
    keyspace = layout.keyspace("restoring:new")
    assert keyspace is not None
    assert keyspace.staging is not None
    assert (keyspace.keyspace_id, keyspace.staging.checkpoint) == (ID, 7)
    for other in (begin("new", source="other"), BeginRestore(KeyspaceSettings("new"), "backup")):
        assert "keyspace drop restoring:new" in reason_against(layout, other)


def test_an_existing_keyspace_is_replaced_only_on_request() -> None:
    assert "--replace" in reason_against(FIRST, BeginRestore(KeyspaceSettings("app"), "backup"))
    created_meanwhile = after(begin("new"), CreateKeyspace(KeyspaceSettings("new", groups=1)))
    assert "--replace" in reason_against(created_meanwhile, FinishRestore(ID))
    layout = after(begin("app"), FinishRestore(ID, replace=True), FinishRestore(ID, replace=True))
    old = FIRST.keyspaces[0]
    assert layout.has_dropped(old.keyspace_id, old.number)
    assert [k.keyspace_id for k in layout.keyspaces] == [ID, FIRST.keyspaces[1].keyspace_id]


@pytest.mark.parametrize(
    ("name", "requested", "expected"),
    [
        ("new", 2, {1: "app", 2: "new"}),
        ("new", 1, {1: "app"}),
        ("new", 0, {1: "app"}),
        ("app", 2, {1: "app"}),
        ("app", None, {1: "app"}),
        ("default", 2, {1: "app"}),
    ],
)
def test_no_redis_database_number_changes_its_meaning(
    name: str, requested: int | None, expected: dict[int, str]
) -> None:
    assert after(begin(name, requested)).redis_databases() == FIRST.redis_databases()
    layout = after(begin(name, requested), FinishRestore(ID, replace=True))
    assert layout.redis_databases() == {0: "default", **expected}


def test_long_names_get_distinct_staging_names_that_clients_can_send() -> None:
    length_max = limits.topology.KEYSPACE_NAME_BYTES_MAX
    names = {staging_name(last.rjust(length_max, "a")) for last in "xy"}
    assert [len(name) for name in names] == [length_max] * 2


def test_invalid_requests_are_rejected() -> None:
    assert "name" in reason_against(FIRST, begin("restoring:app"))
    assert "source" in reason_against(FIRST, begin("app", source=""))
    alter = AlterKeyspace("restoring:app", redis_db=5)
    assert "being restored" in reason_against(after(begin("app")), alter)


def test_a_restore_needs_the_members_that_a_creation_and_a_drop_need() -> None:
    staged, finish = after(begin("app")), FinishRestore(ID, replace=True)
    assert check_replicas_available(staged, begin("app"), NODES[:1]) is None
    assert check_replicas_available(staged, begin("app"), NODES[:2]) is not None
    assert not may_still_be_served(staged, finish, NODES[:1])
    assert may_still_be_served(staged, finish, NODES[:2])
