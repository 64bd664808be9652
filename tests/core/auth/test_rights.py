"""The decision whether a user may do something."""

import pytest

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

QUESTIONS = {
    "read a": (Permission.READ, "a"),
    "write a": (Permission.WRITE, "a"),
    "admin a": (Permission.ADMIN, "a"),
    "read b": (Permission.READ, "b"),
    "monitor": (Permission.MONITOR, None),
    "admin": (Permission.ADMIN, None),
}


@pytest.mark.parametrize(
    ("grant", "allowed"),
    [
        (Grant(Permission.READ, "a"), {"read a"}),
        (Grant(Permission.WRITE, "a"), {"write a"}),
        (Grant(Permission.ADMIN, "a"), {"read a", "write a", "admin a"}),
        (Grant(Permission.ADMIN, "a", b"x"), set()),
        (Grant(Permission.READ, "*"), {"read a", "read b"}),
        (Grant(Permission.ADMIN, "*"), {"read a", "write a", "admin a", "read b"}),
        (Grant(Permission.MONITOR), {"monitor"}),
        (Grant(Permission.ADMIN), set(QUESTIONS)),
    ],
)
def test_a_grant_allows_exactly_what_it_names(grant: Grant, allowed: set[str]) -> None:
    rights = Rights("ann", [grant])
    assert {name for name, asked in QUESTIONS.items() if rights.check(*asked) is None} == allowed


def test_every_key_must_start_with_a_granted_prefix() -> None:
    rights = Rights("ann", [Grant(Permission.READ, "a", prefix) for prefix in (b"y", b"x1", b"x")])
    assert rights.prefixes(Permission.READ, "a") == (b"x", b"y")
    assert rights.check(Permission.READ, "a", [b"x", b"y2"]) is None
    assert rights.check(Permission.READ, "a", [b"x", b"z"]) == Failure(
        ErrorKind.DENIED, "user 'ann' has no read permission on all requested keys of keyspace 'a'"
    )
    assert rights.check(Permission.WRITE, "a", []) is not None


@pytest.mark.parametrize(
    "identity",
    [
        None,
        Identity("bob", LoginMethod.PASSWORD, 3),
        Identity("ann", LoginMethod.PASSWORD, 2),
        Identity("ann", LoginMethod.TOKEN, 3, expires_ms=1_000),
    ],
)
def test_a_missing_revoked_or_expired_login_has_no_rights(identity: Identity | None) -> None:
    policy = Policy(
        AuthState(3, (User("ann", ("r",), "", 3),), (Role("r", (Grant(Permission.ADMIN),)),))
    )
    assert isinstance(policy.rights_of(Identity("ann", LoginMethod.TOKEN, 3, 1_001), 1_000), Rights)
    failure = policy.rights_of(identity, 1_000)
    assert isinstance(failure, Failure)
    assert failure.kind is ErrorKind.UNAUTHENTICATED


def test_a_node_without_users_denies_everything() -> None:
    assert isinstance(Policy(None).rights_of(Identity("ann", LoginMethod.PASSWORD, 0), 0), Failure)


def test_printing_the_state_shows_no_secret() -> None:
    state = AuthState(1, (User("ann", (), "$argon2id$hash"),), (), (TokenKey("k", b"secret"),))
    assert "argon2id" not in repr(state)
    assert "secret" not in repr(state)
