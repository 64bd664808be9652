"""The decision whether a user may do something."""

import pytest

from dynakv.core.auth.model import AuthState, Grant, Identity, LoginMethod, Role, TokenKey, User
from dynakv.core.auth.model import Permission as P
from dynakv.core.auth.rights import Policy, Rights
from dynakv.errors import ErrorKind, Failure

QUESTIONS = {
    "read a": (P.READ, "a"),
    "write a": (P.WRITE, "a"),
    "admin a": (P.ADMIN, "a"),
    "read b": (P.READ, "b"),
    "monitor": (P.MONITOR, None),
    "admin": (P.ADMIN, None),
}


@pytest.mark.parametrize(
    ("grant", "allowed"),
    [
        (Grant(P.READ, "a"), {"read a"}),
        (Grant(P.WRITE, "a"), {"write a"}),
        (Grant(P.ADMIN, "a"), {"read a", "write a", "admin a"}),
        (Grant(P.ADMIN, "a", b"x"), set()),
        (Grant(P.READ, "*"), {"read a", "read b"}),
        (Grant(P.ADMIN, "*"), {"read a", "write a", "admin a", "read b"}),
        (Grant(P.MONITOR), {"monitor"}),
        (Grant(P.ADMIN), set(QUESTIONS)),
    ],
)
def test_a_grant_allows_exactly_what_it_names(grant: Grant, allowed: set[str]) -> None:
    rights = Rights("ann", [grant])
    assert {name for name, asked in QUESTIONS.items() if rights.check(*asked) is None} == allowed


def test_every_key_must_start_with_a_granted_prefix() -> None:
    rights = Rights("ann", [Grant(P.READ, "a", prefix) for prefix in (b"y", b"x1", b"x")])
    assert rights.prefixes(P.READ, "a") == (b"x", b"y")
    assert rights.check(P.READ, "a", [b"x", b"y2"]) is None
    assert rights.check(P.READ, "a", [b"x", b"z"]) == Failure(
        ErrorKind.DENIED, "user 'ann' has no read permission on all requested keys of keyspace 'a'"
    )
    assert rights.check(P.WRITE, "a", []) is not None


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
    policy = Policy(AuthState(3, (User("ann", ("r",), "", 3),), (Role("r", (Grant(P.ADMIN),)),)))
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
