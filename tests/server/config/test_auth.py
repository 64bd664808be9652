"""The settings for authentication, and the absence of secrets from errors and `config show`."""

from pathlib import Path

import pytest

from dynakv.errors import UsageError
from dynakv.server.config import report
from dynakv.server.config.load import load

SECRET = "1234567890"  # It must not be converted to a number
ISSUER = {"auth.enabled": True, "auth.jwt_issuer": "idp", "auth.jwt_audience": "kv"}


def test_the_admin_password_comes_from_a_file_or_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert load().config.auth.read_admin_password() is None
    file = tmp_path / "password"
    file.write_bytes(b" from a file \r\n")
    from_file = {"auth.admin_password_file": file}
    assert load(flags=from_file).config.auth.read_admin_password() == b" from a file "
    monkeypatch.setenv("DYNAKV__AUTH__ADMIN_PASSWORD", SECRET)
    assert load().config.auth.read_admin_password() == SECRET.encode()
    with pytest.raises(UsageError, match=r"auth\.admin_password_file") as caught:
        load(flags=from_file)
    assert SECRET not in str(caught.value)


def test_the_effective_configuration_has_no_secret_and_no_placeholder_for_it() -> None:
    url = f"https://me:{SECRET}@collector.example"
    loaded = load(flags={"auth.admin_password": SECRET, "tracing.endpoint": url})
    text = report.as_toml(report.as_tables(loaded.config), loaded.origins)
    assert SECRET not in text + repr(loaded.config.auth)
    assert "admin_password" not in text


@pytest.mark.parametrize(
    "toml",
    [
        f"auth.admin_password = {SECRET}",
        f'auth.admin_password = ["{SECRET}"]',
        f'auth.admin_pasword = "{SECRET}"',
        f'admin_password = "{SECRET}"',
        f'atuh.admin_password = "{SECRET}"',
        f'[[auth]]\nadmin_password = "{SECRET}"',
        f'encryption.master_key = "{SECRET}"',
        f'auth.jwks_url = "https://me:{SECRET}@idp.example"',
    ],
)
def test_an_error_does_not_repeat_a_secret(tmp_path: Path, toml: str) -> None:
    file = tmp_path / "dynakv.toml"
    file.write_text(toml)
    with pytest.raises(UsageError) as caught:
        load(file)
    assert SECRET not in str(caught.value)


@pytest.mark.parametrize(
    ("flags", "field"),
    [
        (ISSUER, "auth.jwks_url"),
        (ISSUER | {"auth.jwks_url": "http://idp.example"}, "auth.jwks_url"),
        (ISSUER | {"auth.jwks_url": "file:///keys"}, "auth.jwks_url"),
        (ISSUER | {"auth.jwks_url": "https://idp", "auth.jwt_issuer": "dynakv"}, "auth.jwt_issuer"),
        ({"auth.jwt_algorithm": "HS256"}, "auth.jwt_algorithm"),
        ({"audit.file": "audit.log"}, "audit.file"),
        ({"audit.keyspaces": "default"}, "audit.keyspaces"),
    ],
)
def test_unsafe_or_incomplete_settings_are_rejected(flags: dict[str, object], field: str) -> None:
    with pytest.raises(UsageError, match=f"^{field}"):
        load(flags=flags)
