"""Parsing of the `authorization` header."""

import base64

import pytest

from dynakv import limits
from dynakv.errors import ErrorKind, Failure
from dynakv.security.credentials import PasswordCredentials, TokenCredentials, parse_authorization


def test_both_schemes_are_parsed_in_any_case() -> None:
    basic = b"bASIC " + base64.b64encode(b"ann:with:colons")
    assert parse_authorization(basic) == PasswordCredentials("ann", b"with:colons")
    assert parse_authorization(b"bearer a.b.c") == TokenCredentials(b"a.b.c")


@pytest.mark.parametrize(
    "header",
    [
        b"",
        b"Bearer ",
        b"Digest secret",
        b"Basic secret!",
        b"Basic " + base64.b64encode(b"secret"),
        b"Basic " + base64.b64encode(b"\xff:secret"),
        pytest.param(b"Bearer " + b"secret" * limits.security.AUTHORIZATION_BYTES_MAX, id="long"),
    ],
)
def test_a_malformed_header_is_rejected_and_not_repeated(header: bytes) -> None:
    failure = parse_authorization(header)
    assert isinstance(failure, Failure)
    assert failure.kind is ErrorKind.UNAUTHENTICATED
    assert "secret" not in failure.reason


def test_credentials_do_not_show_their_secrets() -> None:
    assert "secret" not in repr(
        [PasswordCredentials("secret", b"secret"), TokenCredentials(b"secret")]
    )
