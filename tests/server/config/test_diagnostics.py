"""Tests of the settings that a node reports to `dynakv-admin doctor`."""

from dynakv.server.config.diagnostics import ConfigDiagnostics
from dynakv.server.config.schema import ServerConfig


def test_the_reported_settings_have_no_secrets_paths_or_addresses() -> None:
    auth = {"enabled": True, "admin_password": "secret", "jwks_url": "https://host/?secret"}
    config = ServerConfig.model_validate({"auth": auth, "audit": {"file": "/secret"}})
    settings = ConfigDiagnostics(config).settings
    assert "secret" not in str(settings)
    assert settings["auth.jwks_url"] == settings["audit.file"] == "set"
    assert settings["auth.enabled"] == settings["repair.enabled"] == "true"
    assert settings["repair.interval_ms"] == str(config.repair.interval_ms)
    assert not any(name.startswith(("listen.", "node.")) for name in settings)
