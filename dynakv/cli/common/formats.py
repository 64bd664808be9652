"""Parsing of command-line values: keys, durations and counts.

The parsers raise UsageError. Their `name` argument is the option's name in the error message.
"""

import os
import re
from fractions import Fraction
from typing import Final

from dynakv import limits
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


def _format_exact_duration(ms: int) -> str:
    unit, size = next((u, s) for u, s in reversed(_UNITS_MS.items()) if u != "w" and ms % s == 0)
    return f"{ms // size}{unit}"
