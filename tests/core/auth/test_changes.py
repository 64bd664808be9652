"""Changes to users, roles and token keys are validated, bounded and never remove the last admin."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from dynakv import limits
from dynakv.core.auth.changes import (
    AlterRole,
    AlterUser,
    AuthChange,
    ChangePassword,
    CreateRole,
    CreateUser,
    DropRole,
    DropUser,
    InitializeAuth,
    ResetAdmin,
    RestoreAccounts,
    RotateTokenKey,
    apply_auth_change,
    describe_auth_change,
)
from dynakv.core.auth.model import (
    AuthState,
    Grant,
    Identity,
    LoginMethod,
    Permission,
    Role,
    TokenKey,
    User,
)
from dynakv.core.auth.rights import Policy, Rights
from dynakv.errors import ErrorKind, Failure

INVALID, PRECONDITION = ErrorKind.INVALID, ErrorKind.PRECONDITION
KEY = TokenKey("k0", b"secret-key")
FIRST = InitializeAuth("secret-hash", KEY)
READ, WRITE = Grant(Permission.READ, "app", b"a/"), Grant(Permission.WRITE, "*")
ADMIN = Grant(Permission.ADMIN)


def after(state: AuthState | None, *changes: AuthChange) -> AuthState:
    for change in changes:
        result = apply_auth_change(state, change, 2 if state is None else state.version + 1)
        assert isinstance(result, AuthState), result
        state = result
    assert state is not None
    return state


def rejection(state: AuthState | None, change: AuthChange) -> Failure:
    result = apply_auth_change(state, change, 1_000)
    assert isinstance(result, Failure)
    return result


STATE = after(None, FIRST, CreateRole("reader", (READ,)), CreateUser("bob", ("reader",), "hash"))


def is_logged_in(state: AuthState) -> bool:
    """Return True if a login that bob made in `STATE` is still valid."""
    identity = Identity("bob", LoginMethod.TOKEN, STATE.users[1].credentials_version)
    return isinstance(Policy(state).rights_of(identity, 0), Rights)


def test_the_first_admin_is_the_only_change_without_a_state() -> None:
    admin = User("admin", ("admin",), "secret-hash", 2)
    assert after(None, FIRST) == AuthState(2, (admin,), (Role("admin", (ADMIN,)),), (KEY,))
    for change in (CreateUser("eve", ("admin",)), ResetAdmin("hash"), RotateTokenKey(KEY)):
        assert rejection(None, change).kind is PRECONDITION


@pytest.mark.parametrize(
    ("change", "kind", "words"),
    [
        (FIRST, PRECONDITION, "already has users"),
        (CreateUser("bob"), PRECONDITION, "already exists"),
        (CreateUser(""), INVALID, "name"),
        (CreateUser("eve\n"), INVALID, "name"),
        (CreateUser("../eve"), INVALID, "name"),
        (CreateUser("e" * 129), INVALID, "128"),
        (CreateUser("a:b", (), "hash"), INVALID, "colon"),
        (CreateUser("eve", ("none",)), INVALID, "role 'none' does not exist"),
        (CreateUser("eve", tuple(map(str, range(17)))), INVALID, "limit is 16"),
        (AlterUser("eve", ("reader",)), INVALID, "does not exist"),
        (AlterUser("bob"), INVALID, "neither"),
        (AlterUser("bob", remove_roles=("admin",)), INVALID, "does not have"),
        (AlterUser("admin", remove_roles=("admin",)), PRECONDITION, "no user would have"),
        (ChangePassword("bob", "hash", 1), PRECONDITION, "another request"),
        (DropUser("eve"), INVALID, "does not exist"),
        (DropUser("admin"), PRECONDITION, "no user would have"),
        (CreateRole("admin"), PRECONDITION, "already exists"),
        (CreateRole("r", (Grant(Permission.READ),)), INVALID, "needs a keyspace"),
        (CreateRole("r", (Grant(Permission.ADMIN, None, b"a"),)), INVALID, "needs a keyspace"),
        (CreateRole("r", (Grant(Permission.MONITOR, "app"),)), INVALID, "no keyspace"),
        (CreateRole("r", (Grant(Permission.READ, "app*"),)), INVALID, "keyspace name"),
        (CreateRole("r", (Grant(Permission.READ, "(meta)"),)), INVALID, "keyspace name"),
        (CreateRole("r", (Grant(Permission.READ, "a", bytes(257)),)), INVALID, "limit is 256"),
        (
            CreateRole("r", tuple(Grant(Permission.READ, f"k{i}") for i in range(65))),
            INVALID,
            "limit is 64",
        ),
        (AlterRole("reader"), INVALID, "neither"),
        (AlterRole("reader", remove_grants=(WRITE,)), INVALID, "does not grant write"),
        (AlterRole("admin", (READ,)), PRECONDITION, "built in"),
        (DropRole("admin"), PRECONDITION, "built in"),
        (DropRole("none"), INVALID, "does not exist"),
    ],
)
def test_an_invalid_change_is_rejected(change: AuthChange, kind: ErrorKind, words: str) -> None:
    failure = rejection(STATE, change)
    assert failure.kind is kind
    assert words in failure.reason


def test_only_a_change_of_credentials_ends_a_login() -> None:
    assert is_logged_in(after(STATE, AlterUser("bob", ("admin",), ("reader",)), DropRole("reader")))
    assert not is_logged_in(after(STATE, AlterUser("bob", password_hash="new")))
    assert not is_logged_in(after(STATE, AlterUser("bob", password_hash="")))
    assert not is_logged_in(after(STATE, ChangePassword("bob", "new", STATE.version)))
    assert not is_logged_in(after(STATE, DropUser("bob"), CreateUser("bob", (), "hash")))


def test_grants_are_added_once_and_removed() -> None:
    state = after(STATE, AlterRole("reader", (WRITE, READ, WRITE)))
    assert state.roles[1] == Role("reader", (READ, WRITE))
    assert after(state, AlterRole("reader", (), (READ,))).roles[1] == Role("reader", (WRITE,))


def test_a_recreated_role_does_not_apply_to_the_users_of_the_dropped_one() -> None:
    assert after(STATE, DropRole("reader"), CreateRole("reader", (ADMIN,))).users[1].roles == ()


def test_an_admin_by_another_role_counts_and_a_reset_brings_back_the_first() -> None:
    state = after(STATE, AlterRole("reader", (ADMIN,)), DropUser("admin"))
    for change in (DropRole("reader"), AlterRole("reader", (), (ADMIN,)), DropUser("bob")):
        assert rejection(state, change).kind is PRECONDITION
    reset = after(state, ResetAdmin("new"))
    assert reset.users == (User("admin", ("admin",), "new", reset.version), *state.users)


def test_a_rotation_keeps_a_bounded_number_of_keys_unless_it_revokes() -> None:
    state = after(STATE, *(RotateTokenKey(TokenKey(f"k{i}", b"")) for i in range(1, 6)))
    assert [key.key_id for key in state.token_keys] == ["k5", "k4", "k3", "k2"]
    assert after(state, RotateTokenKey(KEY, revoke=True)).token_keys == (KEY,)


def test_the_largest_state_takes_less_than_half_of_a_layout_and_still_accepts_revocations() -> None:
    bounds = limits.topology
    grants = tuple(Grant(Permission.READ, f"k{i}", bytes(256)) for i in range(64))
    names = tuple(f"{i:0128}" for i in range(1_000))
    state = after(None, FIRST)
    for name in names:
        result = apply_auth_change(state, CreateRole(name, grants), 3)
        if isinstance(result, Failure):
            assert f"limit is {bounds.ROLES_BYTES_MAX}" in result.reason
            break
        state = result
    roles = names[: bounds.USER_ROLES_MAX]
    users = [User(name, roles, "h" * 128, 1 << 60) for name in names[: bounds.USERS_MAX - 1]]
    state = AuthState(3, (*users, *state.users), state.roles, state.token_keys)
    assert len(msgpack.encode(state)) < bounds.LAYOUT_BYTES_MAX // 2
    assert f"limit is {bounds.USERS_MAX}" in rejection(state, CreateUser("eve")).reason
    after(state, AlterUser(names[0], password_hash="h" * 200), RotateTokenKey(KEY))


def test_no_description_contains_a_secret() -> None:
    changes: list[AuthChange] = [
        FIRST,
        ResetAdmin("secret"),
        CreateUser("bob", ("reader",), "secret"),
        AlterUser("bob", password_hash="secret"),
        ChangePassword("bob", "secret", 1),
        RotateTokenKey(KEY),
    ]
    assert "secret" not in f"{changes} {list(map(describe_auth_change, changes))} {STATE}"
    assert describe_auth_change(changes[2]) == "CreateUser user 'bob', roles: reader, password: set"


NAMES = st.sampled_from(["admin", "bob", "reader"])
ROLES = st.lists(NAMES, max_size=2).map(tuple)
GRANTS = st.lists(st.sampled_from([READ, ADMIN]), max_size=2).map(tuple)
CHANGES = st.one_of(
    st.builds(CreateUser, NAMES, ROLES),
    st.builds(AlterUser, NAMES, ROLES, ROLES),
    st.builds(DropUser, NAMES),
    st.builds(CreateRole, NAMES, GRANTS),
    st.builds(AlterRole, NAMES, GRANTS, GRANTS),
    st.builds(DropRole, NAMES),
)


@pytest.mark.slow
@given(st.lists(CHANGES, max_size=12))
def test_any_sequence_of_changes_leaves_an_admin(changes: list[AuthChange]) -> None:
    state = STATE
    for change in changes:
        result = apply_auth_change(state, change, state.version + 1)
        state = state if isinstance(result, Failure) else result
        roles = {role.name: role for role in state.roles}
        assert ADMIN in [
            g for user in state.users for name in user.roles for g in roles[name].grants
        ]


HASH = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHQ$aGFzaGhhc2g"


def test_a_restore_overwrites_only_its_own_accounts_and_ends_logins_of_changed_passwords() -> None:
    before = after(
        None,
        FIRST,
        CreateRole("app", (WRITE,)),
        CreateUser("same", (), HASH),
        CreateUser("changed", (), "another-hash"),
    )
    users = tuple(User(name, ("app",), HASH, 99) for name in ("same", "changed", "new"))
    change = RestoreAccounts(users, (Role("app", (READ,)), Role("admin", ())))
    state = after(before, change, change)
    assert state.roles == (Role("admin", (ADMIN,)), Role("app", (READ,)))
    assert state.token_keys == before.token_keys
    assert state.users == (
        before.users[0],
        User("changed", ("app",), HASH, before.version + 1),
        User("new", ("app",), HASH, before.version + 1),
        User("same", ("app",), HASH, before.users[2].credentials_version),
    )
    assert HASH not in repr(change)


@pytest.mark.parametrize(
    "change",
    [
        RestoreAccounts((User("bad name"),), ()),
        RestoreAccounts((User("bob", ("missing",)),), ()),
        RestoreAccounts((User("bob", (), "plain text"),), ()),
        RestoreAccounts((User("bob", (), HASH.replace("m=19456", "m=999999999")),), ()),
        RestoreAccounts((User("bob", (), HASH.replace("t=2", "t=999")),), ()),
        RestoreAccounts((User("admin"),), ()),
        RestoreAccounts((), (Role("bad name"),)),
        RestoreAccounts((), (Role("app", (Grant(Permission.READ),)),)),
    ],
)
def test_restored_accounts_are_validated_like_new_ones(change: RestoreAccounts) -> None:
    assert isinstance(apply_auth_change(after(None, FIRST), change, 9), Failure)
