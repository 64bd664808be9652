"""Formatting of configuration errors and of the effective configuration.

An error reads `field = value (origin): message`. The origin is the flag, environment variable or
file that set the value. Defaults have no origin.
"""

import difflib
import json
import re
from collections.abc import Iterator, Mapping
from enum import Enum
from pathlib import Path
from typing import Any, get_args

from pydantic import BaseModel, SecretStr, ValidationError
from pydantic_core import ErrorDetails

from dynakv.core.address import redact_url

VALUE_CHARACTERS_MAX = 80  # Longer values are truncated in error messages.

# An unknown key with such a name may be a misplaced secret, so errors omit its value or its table.
_MAYBE_SECRET = re.compile(r"^(auth|tls|encryption)|pass|secret|token|key$", re.IGNORECASE)
# The settings that hold a secret, and their tables.
_SECRET_SETTINGS = ("auth", "auth.admin_password")


def format_errors(
    error: ValidationError, model: type[BaseModel], origins: Mapping[str, str]
) -> list[str]:
    """Return one line for each error that pydantic found, in the order of the fields."""
    return [_format_pydantic_error(details, model, origins) for details in error.errors()]


def format_error(name: str, value: object, origin: str | None, message: str) -> str:
    """Return `field = value (origin): message`. A value of None was not set and is omitted."""
    shown = "" if value is None else f" = {_quote(value)}"
    return f"{name}{shown}{f' ({origin})' if origin else ''}: {message}"


def dotted_name(location: tuple[int | str, ...]) -> str:
    """Convert a pydantic error location to a name such as `cluster.members[0].zone`."""
    name = ""
    for part in location:
        name += f"[{part}]" if isinstance(part, int) else f".{part}"
    return name.removeprefix(".")


def origin_of(name: str, origins: Mapping[str, str]) -> str | None:
    """Return the flag, environment variable or file that set a setting, or None for a default.

    A setting that is nested in `name`, or that encloses it, also counts.
    """
    inside = next((origins[n] for n in origins if n.startswith(f"{name}.")), None)
    if inside is not None:
        return inside
    while name:
        if name in origins:
            return origins[name]
        end = max(name.rfind("."), name.rfind("["))
        name = name[: max(end, 0)]
    return None


def as_tables(config: BaseModel) -> dict[str, Any]:
    """Convert a configuration to dicts, lists, strings and numbers, omitting secrets and None."""
    return {name: _to_plain(getattr(config, name)) for name in type(config).model_fields}


def as_toml(tables: Mapping[str, Any], origins: Mapping[str, str]) -> str:
    """Format a configuration as loadable TOML, with comments that say where each value was set."""
    top_level = {k: v for k, v in tables.items() if not _is_table(v)}
    lines = list(_format_pairs("", top_level, origins))
    for name, table in tables.items():
        if isinstance(table, dict):
            lines += ["", f"[{name}]", *_format_pairs(f"{name}.", table, origins)]
    for name, table in tables.items():
        if _is_table(table) and isinstance(table, list):
            for i, entry in enumerate(table):
                lines += ["", f"[[{name}]]", *_format_pairs(f"{name}[{i}].", entry, origins)]
    return "\n".join(lines).lstrip("\n")


def _format_pydantic_error(
    details: ErrorDetails, model: type[BaseModel], origins: Mapping[str, str]
) -> str:
    name = dotted_name(details["loc"])
    kind = details["type"]
    context = details.get("ctx", {})
    value: object = details["input"]
    message = _MESSAGES.get(kind, "").format(**context)
    message = message or details["msg"][:1].lower() + details["msg"][1:]
    is_suspect = any(map(_MAYBE_SECRET.search, [name, *(value if isinstance(value, dict) else ())]))
    if name in _SECRET_SETTINGS or (kind == "extra_forbidden" and is_suspect):
        value = None
    if kind == "extra_forbidden":
        message = f"unknown key{_suggest_key(details['loc'], model)}"
    elif kind == "missing":
        value, message = None, "is required"
    elif kind == "value_error":
        message = str(context["error"])
    elif kind == "enum":
        message = f"must be {context['expected']}"
    return format_error(name, value, origin_of(name, origins), message)


_MESSAGES = {
    "greater_than_equal": "must be at least {ge}",
    "less_than_equal": "must be at most {le}",
    "int_parsing": "must be an integer",
    "int_parsing_size": "must be an integer of at most 64 bits",
    "int_type": "must be an integer",
    "int_from_float": "must be an integer",
    "float_parsing": "must be a number",
    "float_type": "must be a number",
    "bool_parsing": "must be true or false",
    "bool_type": "must be true or false",
    "string_type": "must be a string",
    "path_type": "must be a path",
    "tuple_type": "must be a list",
    "model_type": "must be a table of keys",
    "model_attributes_type": "must be a table of keys",
}


def _suggest_key(location: tuple[int | str, ...], model: type[BaseModel]) -> str:
    """Suggest the closest known key, preferably from the same table, or list the valid keys."""
    unknown = str(location[-1])
    table: type[BaseModel] | None = model
    for part in location[:-1]:
        if table is not None and isinstance(part, str):
            table = _table_of(table, part)
    table_keys = list(table.model_fields) if table is not None else []
    close = difflib.get_close_matches(unknown.lower(), table_keys, n=1)
    if close:
        return f"; did you mean '{dotted_name((*location[:-1], close[0]))}'?"
    all_keys = {name.rsplit(".", 1)[-1]: name for name in _all_names(model)}
    close = difflib.get_close_matches(unknown.lower(), all_keys, n=1, cutoff=0.75)
    if close:
        return f"; did you mean '{all_keys[close[0]]}'?"
    return f"; valid keys here are {', '.join(table_keys)}" if table_keys else ""


def _table_of(model: type[BaseModel], field: str) -> type[BaseModel] | None:
    """Return the model of a section or of a list's entries, or None for a plain value."""
    info = model.model_fields.get(field)
    if info is None:
        return None
    pending: list[Any] = [info.annotation]
    while pending:
        kind = pending.pop()
        if isinstance(kind, type) and issubclass(kind, BaseModel):
            return kind
        pending += get_args(kind)
    return None


def _all_names(model: type[BaseModel]) -> Iterator[str]:
    for field in model.model_fields:
        table = _table_of(model, field)
        if table is None:
            yield field
        else:
            yield from (f"{field}.{name}" for name in table.model_fields)


def _quote(value: object) -> str:
    text = json.dumps(_redact(value), default=str, ensure_ascii=False)
    if len(text) > VALUE_CHARACTERS_MAX:
        return f"{text[:VALUE_CHARACTERS_MAX]}... ({len(text)} characters)"
    return text


def _redact(value: object) -> object:
    """Return a value without the secrets of the URLs in it, at any depth."""
    if isinstance(value, dict):
        return {key: _redact(entry) for key, entry in value.items()}
    if isinstance(value, list | tuple):
        return [_redact(entry) for entry in value]
    return redact_url(value) if isinstance(value, str) else value


def _to_plain(value: object) -> Any:
    if isinstance(value, BaseModel):
        return {k: p for k, p in as_tables(value).items() if p is not None}
    if isinstance(value, tuple):
        return [_to_plain(v) for v in value]
    if isinstance(value, Enum):
        return value.value
    # A placeholder would become the password of a node that loads the output.
    if isinstance(value, SecretStr):
        return None
    if isinstance(value, str):
        return redact_url(value) if "://" in value else value
    return str(value) if isinstance(value, Path) else value


def _is_table(value: object) -> bool:
    """Return True if TOML writes the value under its own header."""
    return isinstance(value, dict) or (
        isinstance(value, list) and bool(value) and isinstance(value[0], dict)
    )


def _format_pairs(
    prefix: str, table: Mapping[str, Any], origins: Mapping[str, str]
) -> Iterator[str]:
    for key, value in table.items():
        origin = origin_of(prefix + key, origins) or "default"
        if isinstance(value, list) and value:
            # TOML allows an array to span several lines, but not an inline table.
            entries = "".join(f"    {_format_inline(v)},\n" for v in value)
            yield f"{key} = [  # {origin}\n{entries}]"
        else:
            yield f"{key} = {_format_inline(value)}  # {origin}"


def _format_inline(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{k} = {_format_inline(v)}" for k, v in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(_format_inline(v) for v in value) + "]"
    # JSON strings, numbers and booleans are valid TOML, except that TOML requires DEL to be
    # escaped.
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
