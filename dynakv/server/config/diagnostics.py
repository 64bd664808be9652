"""The parts of a node's configuration that `dynakv-admin doctor` checks."""

import asyncio
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from dynakv import limits
from dynakv.server.config.report import as_tables
from dynakv.server.config.schema import ServerConfig

# The settings that normally have the same value on all nodes, as whole sections or by dotted name.
# Memory limits and throttles are left out, because they depend on the machine. Users with the
# monitor permission can read these values, so none of them may hold a secret.
_COMPARED: Final = (
    *("timing", "gc", "hints.age_ms", "limits.value_bytes_max"),
    *("repair.enabled", "repair.interval_ms", "repair.scrub_interval_ms"),
    *("auth.enabled", "auth.token_lifetime_ms", "auth.jwt_issuer", "auth.jwt_audience"),
    *("tls.require_client_certificate", "tls.revoked_nodes"),
)
# For these settings, only their presence is compared.
_COMPARED_PRESENCE: Final = ("audit.file", "auth.jwks_url", "encryption.master_key_file")

log = structlog.get_logger()


class ConfigDiagnostics:
    """A node's comparable settings, and the secret files that every local user may read.

    Attributes:
        settings: The values of the settings that should be equal on all nodes, by dotted name.
        exposed_files: The paths of the world-readable secret files, by the name of their setting.
    """

    def __init__(self, config: ServerConfig) -> None:
        """Extract the settings. The files are not checked before `watch_files` runs."""
        self.settings = _comparable_settings(config)
        self.exposed_files: dict[str, str] = {}
        self._secret_files = {
            "tls.key_file": config.tls.key_file,
            "encryption.master_key_file": config.encryption.master_key_file,
            "auth.admin_password_file": config.auth.admin_password_file,
        }

    async def watch_files(self) -> None:
        """Check the secret files periodically, because they can be replaced at any time."""
        while any(self._secret_files.values()):
            await self.check_files()
            await asyncio.sleep(limits.security.SECRET_FILES_CHECK_INTERVAL_MS / 1000)

    async def check_files(self) -> None:
        """Update `exposed_files`, and log a warning for each newly exposed file."""
        exposed = await asyncio.to_thread(_find_world_readable, self._secret_files)
        for setting, path in exposed.items():
            if setting not in self.exposed_files:
                remedy = f"run: chmod o-rwx {path}"
                log.warning("secret_file_world_readable", setting=setting, path=path, remedy=remedy)
        self.exposed_files = exposed


def _find_world_readable(files: Mapping[str, Path | None]) -> dict[str, str]:
    exposed = {}
    for setting, path in files.items():
        with suppress(OSError):  # The code that reads the file reports that it is missing.
            if path is not None and path.stat().st_mode & stat.S_IROTH:
                exposed[setting] = str(path)
    return exposed


def _comparable_settings(config: ServerConfig) -> dict[str, str]:
    values = {
        f"{section}.{key}": value
        for section, table in as_tables(config).items()
        if isinstance(table, dict)
        for key, value in table.items()
    }
    settings: dict[str, str] = {name: "set" for name in _COMPARED_PRESENCE if name in values}
    for name, value in values.items():
        if name in _COMPARED or name.partition(".")[0] in _COMPARED:
            text = str(sorted(value) if isinstance(value, list) else value)
            settings[name] = text.lower() if isinstance(value, bool) else text
    return settings
