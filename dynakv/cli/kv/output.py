"""The output formats of `dynakv-cli get` and `dynakv-cli list`: table, JSON and raw bytes.

In JSON, a key or value that is not valid UTF-8 appears as `key_base64` or `value_base64`, so no
data is lost. `dynakv-cli import` reads both forms.
"""

import base64
import json
import sys
from collections.abc import Iterator, Sequence
from typing import Final

from dynakv.cli.common.formats import Output
from dynakv.cli.kv.options import OutputFormat
from dynakv.client.results import Entry
from dynakv.reports.text import escape_bytes, format_stamp, format_time, truncate_bytes

VALUE_CHARACTERS: Final = 60  # A table truncates values to this length.
KEY_CHARACTERS: Final = 48  # Maximum width of the key column. A longer key shifts its own row.


def write(raw: bytes) -> None:
    """Write bytes to stdout and flush them."""
    sys.stdout.flush()
    sys.stdout.buffer.write(raw)
    sys.stdout.buffer.flush()


def print_result(output_format: Output, text: str, **fields: object) -> None:
    """Print the result of a command: `text`, or `fields` as one line of JSON."""
    print(json.dumps(fields) if output_format is Output.JSON else text, flush=True)


def format_value_json(key: bytes, value: bytes) -> bytes:
    """Format a key and a value without metadata as one line of JSON."""
    fields = _json_field("key", key) | _json_field("value", value)
    return json.dumps(fields, ensure_ascii=False).encode() + b"\n"


def format_entry(entry: Entry, output_format: OutputFormat | None) -> bytes:
    """Format an entry that has a value. Without a format, return the value and a newline."""
    assert entry.value is not None
    match output_format:
        case None:
            return entry.value + b"\n"
        case OutputFormat.RAW:
            return entry.value
        case OutputFormat.JSON:
            return _json_line(entry)
        case OutputFormat.TABLE:
            rows = (
                ("key", escape_bytes(entry.key)),
                ("value", escape_bytes(entry.value)),
                ("bytes", f"{len(entry.value):,}"),
                ("stamp", _stamp_text(entry)),
                ("expires", _expiry_text(entry)),
            )
            return "".join(f"{name:<8}{text}\n" for name, text in rows).encode()


def format_metadata(entry: Entry | None) -> str:
    """Format a key's stamp (its version) and expiry as two lines, for `get --stamp`."""
    if entry is None:
        return "stamp never\nexpires never"
    return f"stamp {_stamp_text(entry)}\nexpires {_expiry_text(entry)}"


class ListFormatter:
    """A formatter for the chunks of a listing. The first chunk sets a table's column widths."""

    def __init__(self, output_format: OutputFormat, *, keys_only: bool) -> None:
        self._format = output_format
        self._keys_only = keys_only
        self._key_width = 0

    def format(self, entries: Sequence[Entry]) -> bytes:
        """Return one line per entry, preceded by the header for the first chunk of a table."""
        match self._format:
            case OutputFormat.TABLE:
                return "".join(self._table_rows(entries)).encode()
            case OutputFormat.JSON:
                return b"".join(map(_json_line, entries))
            case OutputFormat.RAW:
                return b"".join(map(_raw_line, entries))

    def _table_rows(self, entries: Sequence[Entry]) -> Iterator[str]:
        if not self._key_width:
            longest = max(len(escape_bytes(entry.key)) for entry in entries)
            self._key_width = max(3, min(longest, KEY_CHARACTERS))
            if not self._keys_only:
                yield f"{'KEY':<{self._key_width}}  {'EXPIRES':<24}  VALUE\n"
        for entry in entries:
            key = escape_bytes(entry.key)
            if entry.value is None:
                yield f"{key}\n"
                continue
            expires = format_time(entry.expires_at_ms) if entry.expires_at_ms else "-"
            value = truncate_bytes(entry.value, VALUE_CHARACTERS)
            yield f"{key:<{self._key_width}}  {expires:<24}  {value}".rstrip() + "\n"


def _stamp_text(entry: Entry) -> str:
    return format_stamp(entry.stamp.time, entry.stamp.writer)


def _expiry_text(entry: Entry) -> str:
    return format_time(entry.expires_at_ms) if entry.expires_at_ms else "never"


def _raw_line(entry: Entry) -> bytes:
    return entry.key + b"\n" if entry.value is None else entry.key + b"\t" + entry.value + b"\n"


def _json_line(entry: Entry) -> bytes:
    fields = _json_field("key", entry.key)
    if entry.value is not None:
        fields |= _json_field("value", entry.value)
    fields["stamp"] = _stamp_text(entry)
    if entry.expires_at_ms:
        fields["expires_at_ms"] = entry.expires_at_ms
    return json.dumps(fields, ensure_ascii=False).encode() + b"\n"


def _json_field(name: str, raw: bytes) -> dict[str, object]:
    try:
        return {name: raw.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(raw).decode()}
