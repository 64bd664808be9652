"""Tests of the rules by which `Credentials` combines its fields with the environment."""

import os
from typing import Any

import pytest

from dynakv import AsyncClient, Credentials, UsageError
from dynakv.client.security.loader import CredentialLoader

SECRET = "s3cret-value"


def test_fields_default_to_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DYNAKV_CA_FILE", "ca.crt")
    monkeypatch.setenv("DYNAKV_PASSWORD", SECRET)
    monkeypatch.setenv("DYNAKV_TOKEN", "a.b.c")
    assert Credentials().resolve() == Credentials(ca_file="ca.crt", tls=True, token="a.b.c")
    login = Credentials(ca_file="ca.crt", tls=True, user="ann", password=SECRET)
    assert Credentials(user="ann").resolve() == login
    assert Credentials(user="ann", password_file="file").resolve().password is None
    monkeypatch.setenv("DYNAKV_TLS", "off")
    assert Credentials().resolve().tls is False


def test_as_default_replaces_and_restores_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DYNAKV_TOKEN", "a.b.c")
    before, login = dict(os.environ), Credentials(tls=False, user="ann", password=SECRET)
    with login.as_default():
        assert Credentials().resolve() == login
    assert dict(os.environ) == before


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"user": "ann"}, "has no password"),
        ({"password": SECRET}, "requires user"),
        ({"user": f"ann:{SECRET}"}, "colon"),
        ({"user": "ann", "password": SECRET.encode()}, "must be a str"),
        ({"user": "ann", "password": SECRET, "token": SECRET}, "not both"),
        ({"user": "ann", "password": SECRET, "password_file": "file"}, "exclude each other"),
        ({"token": f"{SECRET}\nx: y"}, "must be a JWT"),
        ({"token_file": "/missing"}, "cannot read '/missing'"),
        ({"token_file": os.devnull}, "must have 1 to"),
        ({"cert_file": "file"}, "requires key_file"),
        ({"ca_file": __file__}, "has no PEM certificate"),
        ({"tls": "maybe"}, "must be true or false"),
    ],
)
def test_a_mistake_is_reported_without_the_secret(fields: dict[str, Any], text: str) -> None:
    with pytest.raises(UsageError, match=text) as raised:
        CredentialLoader(Credentials(**fields))
    assert SECRET not in str(raised.value)


def test_repr_has_no_secret() -> None:
    credentials = Credentials(user="ann", password=SECRET, token=SECRET)
    assert repr(credentials) == "Credentials(user='ann', password='...', token='...')"


@pytest.mark.parametrize("fields", [{"token": "a.b.c"}, {"user": "ann", "password": SECRET}])
def test_a_secret_needs_tls_beyond_loopback(fields: dict[str, Any]) -> None:
    credentials = Credentials(**fields)
    AsyncClient("localhost:1,[::1]:1", credentials=credentials)
    with pytest.raises(UsageError, match="only over TLS"):
        AsyncClient("localhost:1,192.0.2.1:1", credentials=credentials)
    # The client opens channels to advertised addresses later.
    with pytest.raises(UsageError, match="only over TLS"):
        CredentialLoader(credentials).open_channel("192.0.2.1:1", ())
