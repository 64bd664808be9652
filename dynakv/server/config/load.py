"""x"""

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

from dynakv.core.topology.layout import (
    Layout,
)
from dynakv.errors import UsageError
from dynakv.server.config import report
from dynakv.server.config.checks import contradictions, wrong_listens
from dynakv.server.config.schema import ENVIRONMENT_PREFIX, Config

# What a flag of `dynakv start` sets, for complaints that name the flag.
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
    "listen.client": "--listen-client",
    "listen.peer": "--listen-peer",
    "listen.redis": "--listen-redis",
    "listen.advertise": "--advertise",
    "peers.via": "--peer-via",
    "insecure": "--insecure",
}


@dataclass(frozen=True, slots=True)
class Loaded:
    """A configuration, and where each value that somebody gave came from, by dotted name."""

    config: Config
    origins: Mapping[str, str]


def load(file: Path | None = None, flags: Mapping[str, object] | None = None) -> Loaded:
    """Return the configuration of this process.

    `flags` maps dotted names to values; None means that the flag was not given. Raises UsageError
    whose message has one complaint a line.
    """
    values: dict[str, Any] = {}
    origins: dict[str, str] = {}
    _merge_below(values, _nested(flags or {}), lambda name: FLAGS.get(name, "flag"), origins)
    _merge_below(values, _environment(), _variable, origins)
    if file is not None:
        _merge_below(values, _toml(file), lambda _: str(file), origins)
    try:
        config = Config(**values)
    except ValidationError as error:
        raise UsageError("\n".join(report.complaints(error, Config, origins))) from None
    wrong = list(contradictions(config))
    if wrong:
        raise UsageError(
            "\n".join(
                report.complaint(name, value, report.origin_of(name, origins), sentence)
                for name, value, sentence in wrong
            )
        )
    return Loaded(config.completed(), origins)


def resume_at_stored_address(config: Config, known: Layout) -> Config:
    """Return the same on a directory that knows this layout: it says where the node listens if
    the configuration does not. Raises UsageError where that address cannot be."""
    if config.listen.peer is not None:
        return config
    (address,) = [m.address for m in known.members if m.node_id == config.node_id]
    listen = config.listen.model_copy(update={"peer": address, "advertise": address})
    resumed = config.model_copy(update={"listen": listen})
    for name, value, sentence in wrong_listens(resumed):
        raise UsageError(report.complaint(name, value, str(config.node.data_dir), sentence))
    return resumed


def _merge_below(
    values: dict[str, Any],
    layer: Mapping[str, Any],
    origin: Callable[[str], str],
    origins: dict[str, str],
    prefix: str = "",
) -> None:
    """Add what `values` lack from a layer of less weight; tables are merged, lists replaced."""
    for key, value in layer.items():
        name = prefix + key
        if isinstance(value, Mapping):
            table = values.setdefault(key, {})
            if isinstance(table, dict):
                _merge_below(table, value, origin, origins, name + ".")
        elif key not in values:
            values[key] = value
            origins[name] = origin(name)


def _nested(flags: Mapping[str, object]) -> dict[str, Any]:
    """Return `{"node": {"id": ...}}` for `{"node.id": ...}`, without what is None."""
    tables: dict[str, Any] = {}
    for name, value in flags.items():
        if value is not None:
            *sections, key = name.split(".")
            table = tables
            for section in sections:
                table = table.setdefault(section, {})
            table[key] = value
    return tables


def _environment() -> dict[str, Any]:
    """Return what the environment sets, also the keys that nobody knows: they are complained of."""
    try:
        values = dict(EnvSettingsSource(Config)())
    except SettingsError as error:
        raise UsageError(f"{ENVIRONMENT_PREFIX}*: {error}; a whole section must be JSON") from None
    for variable, text in os.environ.items():
        if variable.upper().startswith(ENVIRONMENT_PREFIX):
            name = variable[len(ENVIRONMENT_PREFIX) :].lower()
            if name.split("__")[0] not in Config.model_fields:
                values[name.replace("__", ".")] = text
    return values


def _variable(name: str) -> str:
    return ENVIRONMENT_PREFIX + name.replace(".", "__").upper()


def _toml(file: Path) -> dict[str, Any]:
    try:
        values = tomllib.loads(file.read_text(encoding="utf-8"))
    except OSError as error:
        raise UsageError(f"{file}: {error.strerror}") from None
    except ValueError as error:
        raise UsageError(f"{file}: not TOML: {error}") from None
    private = [key for key in values if key.startswith("_")]
    if private:  # BaseSettings would take them for its own arguments
        raise UsageError(f"{private[0]} ({file}): unknown key")
    return values
