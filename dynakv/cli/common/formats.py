"""Parsing and formatting of command-line values: keys, durations, stamps, times and sizes.

The parsers raise UsageError. Their `name` argument is the option's name in the error message.
"""

import contextlib
import os
import re
from datetime import UTC, datetime
from fractions import Fraction
from typing import Final

from dynakv import limits
from dynakv.core.hlc import COUNTER_MAX, make_timestamp, wall_ms_of
from dynakv.errors import UsageError

_UNITS_MS: Final = {
    "ms": 1,
    "s": 1000,
    "m": 60_000,
    "h": 3_600_000,
    "d": 86_400_000,
    "w": 7 * 86_400_000,
}
_DURATION = re.compile(r"(-?[0-9]{1,20}(?:\.[0-9]{1,6})?)([a-z]*)")
_STAMP = re.compile(r"(\d{4}-\d\d-\d\dT[\d:]{8})\.(\d{3})Z\+(\d{1,5})@([0-9a-f]{16})")
_UNITS = ", ".join(_UNITS_MS)


def parse_duration_ms(text: str, name: str, limit_ms: int) -> int:
    """Parse a duration such as `250ms`, `30s` or `1.5h` into milliseconds, from 1 to `limit_ms`."""
    match = _DURATION.fullmatch(text.strip())
    if match is None or match[2] not in _UNITS_MS:
        raise UsageError(f"{name} = {text!r}: must be a number and a unit ({_UNITS}), such as 30s")
    ms = int(Fraction(match[1]) * _UNITS_MS[match[2]])
    if not 1 <= ms <= limit_ms:
        raise UsageError(
            f"{name} = {text!r}: must be between 1ms and {_format_exact_duration(limit_ms)}"
        )
    return ms


def parse_ttl_ms(text: str, name: str = "--ttl") -> int:
    """Parse a TTL into milliseconds, from 1 ms to 100 years."""
    return parse_duration_ms(text, name, limits.api.TTL_MS_MAX)


def format_stamp(time: int, writer: int) -> str:
    """Format the version of a write (its HLC timestamp and writer ID) as `time+counter@writer`.

    An example is `2026-11-21T07:30:00.123Z+4@00ff00ff00ff00ff`.
    """
    return f"{format_time(wall_ms_of(time))}+{time & COUNTER_MAX}@{writer:016x}"


def parse_stamp(text: str, name: str) -> tuple[int, int]:
    """Parse the output of `format_stamp` into the HLC timestamp and the writer ID."""
    match = _STAMP.fullmatch(text.strip())
    if match is not None:
        with contextlib.suppress(ValueError):  # The date does not exist.
            at = datetime.strptime(match[1], "%Y-%m-%dT%H:%M:%S").replace(tzinfo=UTC)
            wall_ms = int(at.timestamp()) * 1000 + int(match[2])
            return make_timestamp(wall_ms) + int(match[3]), int(match[4], 16)
    raise UsageError(
        f"{name} = {text!r}: must be a stamp as get --stamp shows it, such as "
        "2026-11-21T07:30:00.123Z+4@00ff00ff00ff00ff"
    )


def format_time(wall_ms: int) -> str:
    """Format Unix milliseconds as an ISO 8601 time, or as a number after the year 9999."""
    try:
        at = datetime.fromtimestamp(wall_ms // 1000, UTC)
    except (ValueError, OverflowError, OSError):
        return f"{wall_ms}ms"
    return f"{at:%Y-%m-%dT%H:%M:%S}.{wall_ms % 1000:03}Z"


def parse_key(text: str, name: str = "KEY") -> bytes:
    """Return a command-line argument as a key. An argument can contain any byte except NUL."""
    key = os.fsencode(text)
    if not 1 <= len(key) <= limits.api.KEY_BYTES_MAX:
        raise UsageError(f"{name} has {len(key)} bytes: must have 1 to {limits.api.KEY_BYTES_MAX}")
    return key


def parse_count(text: str, name: str) -> int:
    """Parse a positive integer."""
    if not (text.isascii() and text.isdigit() and len(text) <= 18 and int(text)):
        raise UsageError(f"{name} = {text!r}: must be a whole number of at least 1")
    return int(text)


def escape_bytes(raw: bytes) -> str:
    """Format bytes for a terminal, escaping control characters and invalid UTF-8."""
    text = raw.decode(errors="backslashreplace")
    return text if text.isprintable() else "".join(map(_escape_character, text))


def truncate_bytes(raw: bytes, characters: int) -> str:
    """Format bytes like `escape_bytes`, and cut the result to `characters` with an ellipsis."""
    text = escape_bytes(raw[: 4 * characters])
    is_complete = len(raw) <= 4 * characters
    return text if is_complete and len(text) <= characters else f"{text[: characters - 1]}…"


def format_size(count: int) -> str:
    """Format a number of bytes, such as `512 B` or `3.4 MiB`."""
    amount = float(count)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if amount < 1024:
            return f"{count} B" if unit == "B" else f"{amount:.1f} {unit}"
        amount /= 1024
    return f"{amount:.1f} TiB"


def format_duration(ms: int) -> str:
    """Format a duration in its two largest units, such as `850ms`, `3m12s` or `4d07h`."""
    seconds = ms // 1000
    if seconds < 60:
        return f"{seconds}s" if seconds else f"{ms}ms"
    for unit, below, large, small in (("m", "s", 60, 1), ("h", "m", 3600, 60)):
        if seconds < large * (60 if unit == "m" else 24):
            return f"{seconds // large}{unit}{seconds % large // small:02}{below}"
    return f"{seconds // 86400}d{seconds % 86400 // 3600:02}h"


def _escape_character(character: str) -> str:
    if character.isprintable():
        return character
    return character.encode("unicode_escape").decode()


def _format_exact_duration(ms: int) -> str:
    unit, size = next((u, s) for u, s in reversed(_UNITS_MS.items()) if u != "w" and ms % s == 0)
    return f"{ms // size}{unit}"
