"""Decoding of query strings and JSON bodies, and the two forms of keys and values.

The functions raise `UsageError` with the field, its value and the limit. Text from a URL is decoded
with `surrogateescape`, so that percent-encoded bytes that are not UTF-8 reach the node unchanged.
"""

import re
from contextlib import suppress
from typing import Any, Final, TypeVar
from urllib.parse import unquote_to_bytes

import msgspec
from msgspec import UNSET, Struct, UnsetType

from dynakv import limits
from dynakv.api.http.problems import quote
from dynakv.errors import UsageError

_Model = TypeVar("_Model", bound=Struct)

_PERCENT = ord("%")

# The end of a msgspec message. A field name from the request can imitate it, so it is bounded.
_LOCATION: Final = re.compile(r"([\w.\[\]]{1,64})`", re.ASCII)


def parse_query(query: bytes, model: type[_Model]) -> _Model:
    """Decode a query string into the fields of `model`."""
    return _convert(_split_query(query), model)


def parse_body(body: bytes, model: type[_Model]) -> _Model:
    """Decode a JSON object into the fields of `model`."""
    if len(body) > limits.http.JSON_INSPECTED_BYTES_MAX:
        _check_string_count(body)
    try:
        return msgspec.json.decode(body, type=model)
    except msgspec.ValidationError as error:
        given = None
        if len(body) <= limits.http.JSON_INSPECTED_BYTES_MAX:
            with suppress(ValueError, RecursionError):
                given = msgspec.json.decode(body)
        raise UsageError(_explain(error, given, model)) from None
    except (ValueError, RecursionError) as error:
        raise UsageError(f"the body {quote(body)} is not valid JSON: {error}") from None


def parse_query_and_body(query: bytes, body: bytes, model: type[_Model]) -> _Model:
    """Decode parameters of which each may be in the query string or in a JSON body."""
    if not body:
        return parse_query(query, model)
    parameters = parse_body(body, model)
    if query:
        fields = _split_query(query)
        in_body = msgspec.json.decode(body, type=dict[str, msgspec.Raw])
        from_query = _convert(fields, model)
        for name in fields:
            if name in in_body:
                raise UsageError(f"{name} is in both the query and the body. Give it once.")
            setattr(parameters, name, getattr(from_query, name))
    return parameters


def to_bytes(name: str, text: str | None, raw: bytes | None) -> bytes:
    """Return a key or a value that was given in the field `name` or in `<name>_base64`."""
    if raw is None:
        if text is None:
            raise UsageError(f"{name} is missing from the request")
        return url_bytes(text)
    if text is not None:
        raise UsageError(f"{name} is given both as text and in base64. Give it once.")
    return raw


def url_bytes(text: str) -> bytes:
    """Return the bytes from which a parameter was decoded."""
    return text.encode(errors="surrogateescape")


def to_json(raw: bytes) -> tuple[str | None, bytes | UnsetType]:
    """Return the text field and the `_base64` field for a key or a value. Only one has content."""
    try:
        return raw.decode(), UNSET
    except UnicodeDecodeError:
        return None, raw


def _split_query(query: bytes) -> dict[str, str]:
    fields: dict[str, str] = {}
    for part in query.replace(b"+", b" ").split(b"&"):
        if part:
            raw_name, _, raw_value = part.partition(b"=")
            if _PERCENT in part:
                raw_name, raw_value = unquote_to_bytes(raw_name), unquote_to_bytes(raw_value)
            name = raw_name.decode(errors="replace")
            if name in fields:
                raise UsageError(f"the parameter {quote(name)} is repeated. Give it once.")
            fields[name] = raw_value.decode(errors="surrogateescape")
    return fields


def _convert(fields: dict[str, str], model: type[_Model]) -> _Model:
    try:
        parameters = msgspec.convert(fields, model, strict=False)
    except msgspec.ValidationError as error:
        raise UsageError(_explain(error, fields, model)) from None
    except UnicodeEncodeError as error:
        raise UsageError(f"the parameter value {quote(error.object)} must be UTF-8") from None
    for name, text in fields.items():
        if getattr(parameters, name) is None:  # msgspec reads the text "null" as None.
            raise UsageError(f"{name} is {quote(text)}: give a value, or omit the parameter")
    return parameters


def _check_string_count(body: bytes) -> None:
    """Reject a body with so many strings that its decoded form would need too much memory.

    Every object that the models accept has a field name, so this also bounds the objects.
    """
    count = (body.count(b'"') - body.count(b'\\"')) // 2
    if count > limits.api.REQUEST_FIELDS_MAX:
        raise UsageError(
            f"the body has {count} strings, but at most {limits.api.REQUEST_FIELDS_MAX} are allowed"
        )


def _explain(error: msgspec.ValidationError, given: Any, model: type[Struct]) -> str:
    """Add the offending value from the untyped request `given` to msgspec's message."""
    reason, _, location = str(error).rpartition(" - at `$.")
    located = _LOCATION.fullmatch(location)
    reason, path = (reason, located[1]) if reason and located else (str(error), "")
    reason = reason[0].lower() + reason[1 : limits.http.QUOTED_BYTES_MAX]
    if not path:
        allowed = ", ".join(model.__struct_fields__) or "none"
        return f"the request is invalid: {reason}. The allowed fields are: {allowed}."
    try:
        for step in re.findall(r"\w+", path):
            given = given[int(step) if step.isdigit() else step]
    except (LookupError, TypeError):
        return f"{path} is invalid: {reason}"
    if reason.startswith("invalid enum value"):
        reason = f"the allowed values are {', '.join(_choices(model, path))}"
    if isinstance(given, list):
        return f"{path} has {len(given)} items: {reason}"
    return f"{path} is {quote(given)}: {reason}"


def _choices(model: type[Struct], path: str) -> list[str]:
    """Return the values that the enumerated field at `path` accepts."""
    info: Any = msgspec.inspect.type_info(model)
    for step in re.findall(r"\w+", path):
        if step.isdigit():
            info = info.item_type
        else:
            info = next(field.type for field in info.fields if field.name == step)
        while isinstance(info, msgspec.inspect.UnionType | msgspec.inspect.Metadata):
            info = info.types[0] if isinstance(info, msgspec.inspect.UnionType) else info.type
    if isinstance(info, msgspec.inspect.EnumType):
        return [member.value for member in info.cls]
    return list(info.values)
