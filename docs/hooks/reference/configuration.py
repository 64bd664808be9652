"""The reference of a node's settings, from the configuration's schema and its comments."""

import json
import re
from collections.abc import Iterator
from typing import Any, Final, get_args

from pydantic import BaseModel

from docs.hooks.reference.text import (
    attribute_comments,
    code_list,
    inline,
    require,
    schema_range,
    table,
)
from dynakv.core.topology.keyspace_changes import UNSUPPORTED_MODES
from dynakv.server.config.load import FLAGS
from dynakv.server.config.schema import ServerConfig

_HEADER: Final = ("Setting", "Default", "Description")
_BYTE_UNITS: Final = (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10))
_TIME_UNITS: Final = (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1_000))


def generate() -> Iterator[str]:
    """Yield a section for each table of the configuration file."""
    yield "## Top level"
    yield from _describe(ServerConfig, "", ServerConfig.model_json_schema()["$defs"])


def _describe(model: type[BaseModel], prefix: str, definitions: dict[str, Any]) -> Iterator[str]:
    schema = definitions[model.__name__] if prefix else model.model_json_schema()
    comments = attribute_comments(model)
    rows, nested = [], {}
    for name, field in model.model_fields.items():
        dotted = prefix + name
        for candidate in (field.annotation, *get_args(field.annotation)):
            inner = getattr(candidate, "__origin__", candidate)  # This removes `Annotated`.
            if isinstance(inner, type) and issubclass(inner, BaseModel):
                nested[dotted] = inner
        if dotted in nested and not prefix:
            continue
        description = inline(require(comments[name], f"The setting {dotted}"))
        if dotted in FLAGS:
            description += f" The flag is `{FLAGS[dotted]}`."
        setting = schema["properties"][name]
        values = _values(setting, definitions)
        default = "required" if field.is_required() else _default(name, setting.get("default"))
        rows.append((f"`{dotted}`", default, f"{description}<br>*Values:* {values}"))
    yield table(_HEADER, rows)
    for dotted, inner in nested.items():
        yield f"{'###' if prefix else '##'} {dotted}"
        yield inline(require(inner.__doc__, f"The table {dotted}"))
        yield from _describe(inner, f"{dotted}.", definitions)


def _values(schema: dict[str, Any], definitions: dict[str, Any]) -> str:
    if "anyOf" in schema:
        return _values(schema["anyOf"][0], definitions)  # The other alternative is None.
    if "$ref" in schema:
        return _values(definitions[schema["$ref"].rpartition("/")[2]], definitions)
    if "enum" in schema:
        unsupported = [mode.value for mode in UNSUPPORTED_MODES]
        return code_list(json.dumps(value) for value in schema["enum"] if value not in unsupported)
    if schema.get("format") == "path":
        return "path"
    return schema_range(schema) or {"array": "list", "object": "table"}.get(
        schema["type"], str(schema["type"])
    )


def _default(name: str, value: object) -> str:
    """Format a default as in TOML, followed by a readable form of a size or a duration."""
    if value in (None, "", []):
        return ""
    if type(value) is not int:
        return f"`{json.dumps(value)}`"
    units = _BYTE_UNITS if "bytes" in name else _TIME_UNITS if re.search(r"_ms(_|$)", name) else ()
    for unit, size in units:
        if value and value % size == 0:
            return f"`{value:_}` ({value // size}&nbsp;{unit})"
    return f"`{value:_}`"
