"""Tests of validating and applying requests to create, alter and drop keyspaces."""

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.topology.keyspace_changes import (
    AlterKeyspace,
    CreateKeyspace,
    DropKeyspace,
    KeyspaceChange,
    apply_keyspace_change,
    check_layout_size,
    validate_keyspace_change,
)
from dynakv.core.topology.layout import (
    ConsistencyLevel,
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Member,
    Mode,
    NodeId,
    first_layout,
)
from dynakv.errors import ErrorKind

MEMBERS = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in range(1, 4)]
LAYOUT = first_layout(MEMBERS, [KeyspaceSettings("users", groups=16, redis_db=2)])
LOG = first_layout(MEMBERS, [KeyspaceSettings("log", Mode.RAFT, groups=16)])
FULL = first_layout(
    MEMBERS, [KeyspaceSettings(f"k{i}", groups=1) for i in range(limits.topology.KEYSPACES_MAX - 1)]
)


def create(name: str = "new", **settings: object) -> CreateKeyspace:
    return CreateKeyspace(KeyspaceSettings(name, **settings))  # type: ignore[arg-type]


def apply_checked(layout: Layout, change: KeyspaceChange, keyspace_id: int = 7) -> Layout:
    assert validate_keyspace_change(layout, change) is None
    return apply_keyspace_change(layout, change, KeyspaceId(keyspace_id))


INVALID, PRECONDITION = ErrorKind.INVALID, ErrorKind.PRECONDITION


@pytest.mark.parametrize(
    ("layout", "change", "kind", "words"),
    [
        (LAYOUT, create(""), INVALID, "name must have 1 to 64 bytes, not 0"),
        (LAYOUT, create("x" * 65), INVALID, "name must have 1 to 64 bytes, not 65"),
        (LAYOUT, create("a b"), INVALID, "name is 'a b', but it may contain only letters, digits"),
        (LAYOUT, create("-a"), INVALID, "must start with a letter or digit"),
        (LAYOUT, create("ä"), INVALID, "name is 'ä'"),
        (LAYOUT, create(replicas=0), INVALID, "replicas must be between 1 and 16, not 0"),
        (LAYOUT, create(replicas=17), INVALID, "replicas must be between 1 and 16, not 17"),
        (LAYOUT, create(groups=0), INVALID, "groups must be a power of two from 1 to 4096, not 0"),
        (
            LAYOUT,
            create(groups=48),
            INVALID,
            "groups must be a power of two from 1 to 4096, not 48",
        ),
        (
            LAYOUT,
            create(groups=8192),
            INVALID,
            "groups must be a power of two from 1 to 4096, not 8192",
        ),
        (
            LAYOUT,
            create(default_ttl_ms=-1),
            INVALID,
            f"default_ttl_ms must be between 0 and {limits.api.TTL_MS_MAX}, not -1",
        ),
        (LAYOUT, create(redis_db=0), INVALID, "0 is reserved for keyspace 'default'"),
        (LAYOUT, create(redis_db=64), INVALID, "redis_db must be between 1 and 63, not 64"),
        (LAYOUT, create(redis_db=2), PRECONDITION, "already used by keyspace 'users'"),
        (LAYOUT, create(mode=Mode.ORDERED), PRECONDITION, "mode is 'ordered': ordered keyspaces"),
        (
            LAYOUT,
            create(mode=Mode.RAFT, default_level=ConsistencyLevel.ONE),
            INVALID,
            "default_level is 'one', but Raft keyspaces have no consistency levels",
        ),
        (
            LOG,
            AlterKeyspace("log", ConsistencyLevel.ALL),
            INVALID,
            "default_level is 'all', but Raft keyspaces",
        ),
        (LAYOUT, create("users"), PRECONDITION, "keyspace 'users' already exists"),
        (FULL, create(), PRECONDITION, "already has 64 keyspaces, and at most 64 are allowed"),
        (
            LAYOUT,
            replace(create(), if_epoch=4),
            PRECONDITION,
            "if_epoch is 4, but the layout has epoch 1",
        ),
        (
            LAYOUT,
            DropKeyspace("none"),
            INVALID,
            "'none' does not exist; there are: default, users",
        ),
        (LAYOUT, DropKeyspace("default"), PRECONDITION, "'default' cannot be dropped, because"),
        (LAYOUT, AlterKeyspace("none"), INVALID, "'none' does not exist"),
        (LAYOUT, AlterKeyspace("users"), INVALID, "nothing to change"),
        (
            LAYOUT,
            AlterKeyspace("users", default_ttl_ms=-5),
            INVALID,
            f"default_ttl_ms must be between 0 and {limits.api.TTL_MS_MAX}, not -5",
        ),
        (LAYOUT, AlterKeyspace("default", redis_db=3), PRECONDITION, "is always 0"),
        (LAYOUT, AlterKeyspace("default", redis_db=None), PRECONDITION, "is always 0"),
    ],
)
def test_an_invalid_change_is_rejected_with_its_field_value_and_limit(
    layout: Layout, change: KeyspaceChange, kind: ErrorKind, words: str
) -> None:
    failure = validate_keyspace_change(layout, change)
    assert failure is not None
    assert failure.kind is kind
    assert words in failure.reason


def test_a_new_keyspace_has_the_epoch_of_its_layout_and_the_others_keep_theirs() -> None:
    after = apply_checked(LAYOUT, create(groups=8, replicas=5), 9)
    assert after.epoch == 2
    new = after.keyspace("new")
    assert new is not None
    assert (new.keyspace_id, new.epoch, new.n, new.read_quorum, new.write_quorum) == (9, 2, 3, 2, 2)
    assert len(new.placement) == 8
    assert [after.keyspace(k.settings.name) for k in LAYOUT.keyspaces] == list(LAYOUT.keyspaces)
    assert [k.settings.name for k in after.keyspaces] == ["default", "new", "users"]


def test_altering_changes_only_the_given_settings() -> None:
    before = LAYOUT.keyspace("users")
    assert before is not None
    after = apply_checked(
        LAYOUT, AlterKeyspace("users", ConsistencyLevel.ONE, default_ttl_ms=5)
    ).keyspace("users")
    assert after is not None
    assert after == replace(
        before,
        settings=replace(before.settings, default_level=ConsistencyLevel.ONE, default_ttl_ms=5),
    )
    gone = apply_checked(LAYOUT, AlterKeyspace("users", redis_db=None))
    assert gone.redis_databases() == {0: "default"}
    assert LAYOUT.redis_databases() == {0: "default", 2: "users"}


def test_a_keyspace_can_be_given_the_redis_database_that_it_already_has() -> None:
    assert validate_keyspace_change(LAYOUT, AlterKeyspace("users", redis_db=2)) is None


def test_a_reused_name_gets_a_new_keyspace_id() -> None:
    dropped = apply_checked(LAYOUT, DropKeyspace("users"))
    assert [k.settings.name for k in dropped.keyspaces] == ["default"]
    again = apply_checked(dropped, create("users"), 11).keyspace("users")
    first = LAYOUT.keyspace("users")
    assert again is not None
    assert first is not None
    assert again.keyspace_id != first.keyspace_id
    assert again.epoch == 3


def test_an_oversized_layout_is_rejected() -> None:
    assert check_layout_size(LAYOUT) is None
    long_names = [Member(NodeId("n" * 60 + str(i)), f"127.0.0.1:{i}") for i in range(1, 10)]
    layout = first_layout(long_names, [])
    for i in range(4):
        layout = apply_keyspace_change(
            layout, create(f"k{i}", groups=4096, replicas=9), KeyspaceId(i + 1)
        )
    failure = check_layout_size(layout)
    assert failure is not None
    assert failure.kind is PRECONDITION
    assert f"at most {limits.topology.LAYOUT_BYTES_MAX} bytes are allowed" in failure.reason
