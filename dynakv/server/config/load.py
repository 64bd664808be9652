"""Loading of a node's configuration from flags, environment variables and a TOML file.

Flags override environment variables (`DYNAKV__SECTION__KEY`), which override the file, which
overrides the defaults. An unknown key is an error, and the message suggests the closest known key.
Each error names the field, its value, its source and the violated limit. All invalid values are
reported together. Conflicts between settings are checked only when every value is valid. This
module opens no socket and no data directory.
"""

import os
import tomllib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pydantic import ValidationError
from pydantic_settings import (
    EnvSettingsSource,
    SettingsError,
)

from dynakv.core.topology.layout import DEFAULT_KEYSPACE, Layout
from dynakv.errors import UsageError
from dynakv.server.config import report
from dynakv.server.config.checks import check_listen_addresses, find_conflicts
from dynakv.server.config.schema import DEFAULT_NODE_ID, ENVIRONMENT_PREFIX, ServerConfig

# The flag of `dynakv start` for each setting that has one.
FLAGS = {
    "node.id": "--node-id",
    "node.data_dir": "--data-dir",
    "node.zone": "--zone",
    "node.region": "--region",
    "node.weight": "--weight",
    "cluster.members": "--cluster",
    "cluster.join": "--join",
    "cluster.auto": "--auto",
    "cluster.name": "--cluster-name",
    "cluster.mode": "--mode",
    "listen.client": "--listen-client",
    "listen.peer": "--listen-peer",
    "listen.redis": "--listen-redis",
    "listen.http": "--listen-http",
    "listen.advertise": "--advertise",
    "listen.advertise_client": "--advertise-client",
    "listen.advertise_redis": "--advertise-redis",
    "listen.advertise_http": "--advertise-http",
    "peers.via": "--peer-via",
    "tls.certs_dir": "--certs-dir",
    "insecure": "--insecure",
}


@dataclass(frozen=True, slots=True)
class LoadedConfig:
    """A validated configuration, and the source of each explicitly set value by dotted name."""

    config: ServerConfig
    origins: Mapping[str, str]


def load(file: Path | None = None, flags: Mapping[str, object] | None = None) -> LoadedConfig:
    """Load and validate the configuration of this process.

    Args:
        file: The TOML file, if any.
        flags: Values by dotted name, such as "node.id". None means that the flag was not given.

    Raises:
        UsageError: The configuration is invalid. The message has one line per error.
    """
    values: dict[str, Any] = {}
    origins: dict[str, str] = {}
    _merge_missing(values, _nest_flags(flags or {}), lambda name: FLAGS.get(name, "flag"), origins)
    _merge_missing(values, _read_environment(), _variable_name, origins)
    if file is not None:
        _merge_missing(values, _read_toml(file), lambda _: str(file), origins)
    _merge_missing(values, _files_in_certs_dir(values), lambda _: "tls.certs_dir", origins)
    try:
        config = ServerConfig(**values)
    except ValidationError as error:
        raise UsageError("\n".join(report.format_errors(error, ServerConfig, origins))) from None
    problems = list(find_conflicts(config))
    if problems:
        raise UsageError(
            "\n".join(
                report.format_error(name, value, report.origin_of(name, origins), message)
                for name, value, message in problems
            )
        )
    return LoadedConfig(config.with_derived_values(), origins)


def resume_at_stored_address(config: ServerConfig, stored_layout: Layout) -> ServerConfig:
    """Return the configuration with a missing peer address taken from the data directory.

    A node that restarts without `listen.peer` thus keeps the address that the stored cluster
    metadata (`stored_layout`) lists for it.

    Raises:
        UsageError: The node is not allowed to listen on the stored address.
    """
    if config.listen.peer is not None:
        return config
    (address,) = [m.address for m in stored_layout.members if m.node_id == config.node_id]
    listen = config.listen.model_copy(update={"peer": address, "advertise": address})
    resumed = config.model_copy(update={"listen": listen})
    for name, value, message in check_listen_addresses(resumed):
        raise UsageError(report.format_error(name, value, str(config.node.data_dir), message))
    return resumed


def check_stored_mode(config: ServerConfig, stored_layout: Layout) -> None:
    """Reject a `cluster.mode` that an existing cluster does not have.

    Ignoring the setting would let an operator rely on guarantees that the keyspace does not give.

    Raises:
        UsageError: The keyspace `default` in `stored_layout` has another mode.
    """
    keyspace, mode = stored_layout.keyspace(DEFAULT_KEYSPACE), config.cluster.mode
    if keyspace is not None and mode is not None and mode is not keyspace.settings.mode:
        raise UsageError(
            f"cluster.mode = {mode.value!r} (--mode): the cluster in {config.node.data_dir} was "
            f"created in {keyspace.settings.mode.value} mode, which cannot be changed. Omit the "
            f"setting, and add a keyspace with `dynakv-admin keyspace create NAME --mode "
            f"{mode.value}`."
        )


def _merge_missing(
    values: dict[str, Any],
    layer: Mapping[str, Any],
    origin: Callable[[str], str],
    origins: dict[str, str],
    prefix: str = "",
) -> None:
    """Add the settings of the lower-priority source `layer` that `values` does not have yet.

    The source of each added setting is recorded in `origins`. Tables are merged, but lists are not.
    """
    for key, value in layer.items():
        name = prefix + key
        if isinstance(value, Mapping):
            table = values.setdefault(key, {})
            if isinstance(table, dict):
                _merge_missing(table, value, origin, origins, name + ".")
        elif key not in values:
            values[key] = value
            origins[name] = origin(name)


def _files_in_certs_dir(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that `tls.certs_dir` implies, by the file names of `security/ca.py`."""
    match values:
        case {"node": {"id": node_id}}:
            name = f"node.{node_id}"
        case _:
            name = f"node.{DEFAULT_NODE_ID}"
    match values:
        case {"tls": {"certs_dir": str() | Path() as directory}}:
            files = {"ca_file": "ca.crt", "cert_file": f"{name}.crt", "key_file": f"{name}.key"}
            return {"tls": {key: str(Path(directory, file)) for key, file in files.items()}}
        case _:
            return {}


def _nest_flags(flags: Mapping[str, object]) -> dict[str, Any]:
    """Convert `{"node.id": x}` to `{"node": {"id": x}}`, omitting None values."""
    tables: dict[str, Any] = {}
    for name, value in flags.items():
        if value is not None:
            *sections, key = name.split(".")
            table = tables
            for section in sections:
                table = table.setdefault(section, {})
            table[key] = value
    return tables


def _read_environment() -> dict[str, Any]:
    """Return the settings from the environment, keeping unknown keys for error reports."""
    try:
        values = dict(EnvSettingsSource(ServerConfig)())
    except SettingsError as error:
        raise UsageError(
            f"{ENVIRONMENT_PREFIX}*: {error}; a variable that sets a whole section must contain "
            "JSON"
        ) from None
    for variable, text in os.environ.items():
        if variable.upper().startswith(ENVIRONMENT_PREFIX):
            name = variable[len(ENVIRONMENT_PREFIX) :].lower()
            if name.split("__")[0] not in ServerConfig.model_fields:
                values[name.replace("__", ".")] = text
    return values


def _variable_name(name: str) -> str:
    return ENVIRONMENT_PREFIX + name.replace(".", "__").upper()


def _read_toml(file: Path) -> dict[str, Any]:
    try:
        values = tomllib.loads(file.read_text(encoding="utf-8"))
    except OSError as error:
        raise UsageError(f"{file}: {error.strerror}") from None
    except ValueError as error:
        raise UsageError(f"{file}: invalid TOML: {error}") from None
    private = [key for key in values if key.startswith("_")]
    if private:  # BaseSettings would treat these keys as its own arguments.
        raise UsageError(f"{private[0]} ({file}): unknown key")
    return values
