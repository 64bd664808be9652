"""Parsing of the files of `dynakv-cli batch`, which contain JSON objects or CSV rows.

    {"op": "put", "key": "k", "value": "v", "ttl": "30s"}
    {"op": "put", "key_base64": "/w==", "value_base64": "AAE=", "expires_at_ms": 1900000000000}
    {"op": "put", "key": "k", "value": "v", "keep_ttl": true}
    {"op": "delete", "key": "k"}
    {"op": "expire", "key": "k", "ttl_ms": 30000}
    {"op": "persist", "key": "k"}

`op` defaults to put, so the output of `dynakv-cli export` is a valid batch file. The first
row of a CSV file names its columns, which have the same names as the JSON fields. An empty cell
counts as not given, except for the value of a put. A CSV row can span lines, but a JSON object
cannot.
"""

import base64
import binascii
import contextlib
import csv
import json
import sys
from collections.abc import Iterable, Iterator
from enum import Enum
from pathlib import Path
from typing import Any, Final, TextIO

from msgspec import Struct

from dynakv import limits
from dynakv.cli.common import formats
from dynakv.cli.kv.options import BatchFormat
from dynakv.errors import UsageError


class BatchOp(Enum):
    """The operation of a line."""

    PUT = "put"
    DELETE = "delete"
    EXPIRE = "expire"
    PERSIST = "persist"


class BatchEntry(Struct, frozen=True):
    """A validated line of a batch file."""

    line: int  # The line number, starting at 1.
    op: BatchOp
    key: bytes
    value: bytes = b""
    ttl_ms: int = 0  # 0 if not given.
    expires_at_ms: int = 0  # 0 if not given.
    keep_ttl: bool = False


class ParseError(Struct, frozen=True):
    """A line that could not be parsed, and the error message."""

    line: int
    text: str


FIELDS: Final = {
    BatchOp.PUT: {"key", "key_base64", "value", "value_base64", "keep_ttl"}
    | {"ttl", "ttl_ms", "expires_at_ms"},
    BatchOp.DELETE: {"key", "key_base64"},
    BatchOp.EXPIRE: {"key", "key_base64", "ttl", "ttl_ms", "expires_at_ms"},
    BatchOp.PERSIST: {"key", "key_base64"},
}
_IGNORED: Final = {"op", "stamp"}  # The output of `export` includes a stamp.
_NAMES: Final = _IGNORED.union(*FIELDS.values())
# Enough for the largest value, in which JSON may escape each byte as six characters.
_LINE_CHARACTERS_MAX: Final = 7 * limits.api.VALUE_BYTES_HARD_MAX


def detect_format(path: str, given: BatchFormat | None) -> BatchFormat:
    """Return the given format, or else CSV for a `.csv` file and JSON for any other."""
    if given is not None:
        return given
    return BatchFormat.CSV if Path(path).suffix.lower() == ".csv" else BatchFormat.JSON


def parse_lines(file: TextIO, file_format: BatchFormat) -> Iterator[BatchEntry | ParseError]:
    """Yield an entry or an error for each line that is not empty. Stop at an overlong line.

    Raises:
        UsageError: The first row of a CSV file is not a valid header.
    """
    overlong: list[ParseError] = []

    def read_lines() -> Iterator[str]:
        for number, line in enumerate(iter(lambda: file.readline(_LINE_CHARACTERS_MAX + 1), ""), 1):
            if len(line) > _LINE_CHARACTERS_MAX:
                text = f"has more than {_LINE_CHARACTERS_MAX} characters; later lines were not read"
                overlong.append(ParseError(number, text))
                return
            yield line

    yield from (_parse_csv if file_format is BatchFormat.CSV else _parse_json)(read_lines())
    yield from overlong


def _parse_json(lines: Iterable[str]) -> Iterator[BatchEntry | ParseError]:
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            fields = json.loads(line)
        except (ValueError, RecursionError) as error:
            yield ParseError(number, f"invalid JSON (CSV needs batch --format csv): {error}")
            continue
        if isinstance(fields, dict):
            yield _entry_or_error(number, fields)
        else:
            yield ParseError(number, 'must be an object, such as {"key": "k", "value": "v"}')


def _parse_csv(lines: Iterable[str]) -> Iterator[BatchEntry | ParseError]:
    csv.field_size_limit(_LINE_CHARACTERS_MAX)
    rows = csv.reader(lines, strict=True)
    try:
        columns = _parse_header(next(rows, []))
    except csv.Error as error:
        raise UsageError(f"line 1: invalid CSV: {error}") from None
    while True:
        number = rows.line_num + 1  # The first line of the row.
        try:
            cells = next(rows, None)
        except csv.Error as error:
            yield ParseError(number, f"invalid CSV: {error}")
            continue
        if cells is None:
            return
        if not cells:
            continue
        if len(cells) != len(columns):
            yield ParseError(number, f"has {len(cells)} cells, but the header has {len(columns)}")
            continue
        fields: dict[str, object] = {
            name: cell for name, cell in zip(columns, cells, strict=True) if cell
        }
        if "value" in columns and fields.get("op", "put") == "put" and "value_base64" not in fields:
            fields.setdefault("value", "")
        yield _entry_or_error(number, _convert_cells(fields))


def _parse_header(names: list[str]) -> list[str]:
    columns = [name.strip().lower() for name in names]
    unknown = [name for name in columns if name not in _NAMES]
    if unknown or len(set(columns)) < len(columns) or not {"key", "key_base64"} & set(columns):
        raise UsageError(
            f"line 1: the first row of CSV must name its columns once each, including key; "
            f"it is {','.join(names)[:80]!r}; valid columns are {', '.join(sorted(_NAMES))}"
        )
    return columns


def _convert_cells(fields: dict[str, object]) -> dict[str, object]:
    """Convert CSV cells to their JSON types. Invalid cells are left for validation to reject."""
    for name in ("ttl_ms", "expires_at_ms"):
        cell = fields.get(name)
        if isinstance(cell, str) and cell.isascii() and cell.isdigit() and len(cell) <= 20:
            fields[name] = int(cell)
    keep = fields.get("keep_ttl")
    if isinstance(keep, str):
        fields["keep_ttl"] = {"true": True, "false": False}.get(keep.lower(), keep)
    return fields


def _entry_or_error(number: int, fields: dict[str, Any]) -> BatchEntry | ParseError:
    try:
        return _parse_entry(number, fields)
    except UsageError as error:
        return ParseError(number, str(error))


def _parse_entry(number: int, fields: dict[str, Any]) -> BatchEntry:
    op = _parse_op(fields)
    unknown = sorted(fields.keys() - FIELDS[op] - _IGNORED)
    if unknown:
        known = ", ".join(sorted(FIELDS[op]))
        raise UsageError(f"{unknown[0]} is not a field of {op.value}; its fields are op, {known}")
    key = _parse_bytes(fields, "key")
    if key is None or not 1 <= len(key) <= limits.api.KEY_BYTES_MAX:
        size = "is missing" if key is None else f"has {len(key)} bytes"
        raise UsageError(f"key {size}: must have 1 to {limits.api.KEY_BYTES_MAX}")
    ttl_ms, expires_at_ms = _parse_expiry(fields)
    keep_ttl = fields.get("keep_ttl", False)
    if not isinstance(keep_ttl, bool):
        raise UsageError(f"keep_ttl = {keep_ttl!r}: must be true or false")
    if bool(ttl_ms) + bool(expires_at_ms) + keep_ttl > 1:
        raise UsageError("ttl, expires_at_ms and keep_ttl exclude each other")
    if op is BatchOp.EXPIRE and not ttl_ms and not expires_at_ms:
        raise UsageError("expire needs ttl, ttl_ms or expires_at_ms; persist removes an expiry")
    value = _parse_bytes(fields, "value") or b""
    if op is BatchOp.PUT:
        if "value" not in fields and "value_base64" not in fields:
            raise UsageError("value is missing; to write an empty value, give an empty string")
        if len(value) > limits.api.VALUE_BYTES_HARD_MAX:
            limit = limits.api.VALUE_BYTES_HARD_MAX
            raise UsageError(f"value has {len(value)} bytes: at most {limit} are allowed")
    return BatchEntry(number, op, key, value, ttl_ms, expires_at_ms, keep_ttl)


def _parse_op(fields: dict[str, Any]) -> BatchOp:
    name = fields.get("op", "put")
    try:
        return BatchOp(name)
    except ValueError:
        known = ", ".join(op.value for op in BatchOp)
        raise UsageError(f"op = {name!r}: must be one of {known}") from None


def _parse_bytes(fields: dict[str, Any], name: str) -> bytes | None:
    """Return the bytes of the field `name` or `name_base64`, or None if neither is present."""
    base64_name = f"{name}_base64"
    if name in fields and base64_name in fields:
        raise UsageError(f"{name} and {base64_name} exclude each other")
    text = fields.get(name, fields.get(base64_name))
    if text is None:
        if name in fields or base64_name in fields:
            raise UsageError(f"{name} = null: must be a string")
        return None
    if not isinstance(text, str):
        raise UsageError(f"{name} = {text!r}: must be a string")
    if name in fields:
        try:
            return text.encode(errors="surrogateescape")
        except UnicodeEncodeError:
            raise UsageError(f"{name}: contains an unpaired Unicode surrogate") from None
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        raise UsageError(f"{base64_name} = {text[:40]!r}: must be base64") from None


def _parse_expiry(fields: dict[str, Any]) -> tuple[int, int]:
    """Return `(ttl_ms, expires_at_ms)`, with 0 for each that is not given."""
    ttl_ms = _parse_milliseconds(fields, "ttl_ms", limits.api.TTL_MS_MAX)
    if "ttl" in fields:
        if ttl_ms:
            raise UsageError("ttl and ttl_ms exclude each other")
        if not isinstance(fields["ttl"], str):
            raise UsageError(
                f"ttl = {fields['ttl']!r}: must be a string such as '30s'; or use ttl_ms"
            )
        ttl_ms = formats.parse_ttl_ms(fields["ttl"], "ttl")
    return ttl_ms, _parse_milliseconds(fields, "expires_at_ms", limits.api.EXPIRY_MS_MAX)


def _parse_milliseconds(fields: dict[str, Any], name: str, limit: int) -> int:
    number = fields.get(name)
    if name not in fields:
        return 0
    if type(number) is not int or not 1 <= number <= limit:
        raise UsageError(f"{name} = {number!r}: must be a whole number, 1 to {limit}")
    return number


@contextlib.contextmanager
def open_batch_file(file: str) -> Iterator[TextIO]:
    """Open a batch file, or stdin for `-`, as text that preserves bytes that are not UTF-8."""
    if file == "-":
        if sys.stdin is None or sys.stdin.isatty():
            raise UsageError("FILE is -, but nothing is piped in")
        sys.stdin.reconfigure(encoding="utf-8-sig", errors="surrogateescape")  # type: ignore[union-attr]
        yield sys.stdin
        return
    with contextlib.ExitStack() as stack:
        try:
            lines = stack.enter_context(
                Path(file).open(encoding="utf-8-sig", errors="surrogateescape", newline="")
            )
        except OSError as error:
            raise UsageError(f"FILE = {file!r}: cannot be read: {error.strerror}") from None
        yield lines
