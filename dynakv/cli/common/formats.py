"""Parsing of command-line values: keys, durations, counts and the output format.

The parsers raise UsageError. Their `name` argument is the option's name in the error message.
"""

import contextlib
import os
import re
from collections.abc import Iterator
from contextvars import ContextVar
from enum import Enum
from fractions import Fraction
from typing import Annotated, Final

import typer

from dynakv import limits
from dynakv.errors import UsageError

TIMEOUT_VARIABLE: Final = "DYNAKV_TIMEOUT"
_timeout_option: Final[ContextVar[str | None]] = ContextVar("timeout_option", default=None)

_UNITS_MS: Final = {
    "ms": 1,
    "s": 1000,
    "m": 60_000,
    "h": 3_600_000,
    "d": 86_400_000,
    "w": 7 * 86_400_000,
}
_SIZE: Final = re.compile(r"([0-9]{1,18}) ?(?:([kKmMgG])(i)?)?B?")
_DURATION = re.compile(r"(-?[0-9]{1,20}(?:\.[0-9]{1,6})?)([a-z]*)")
_UNITS = ", ".join(_UNITS_MS)


class Output(Enum):
    """The format of the data on stdout."""

    TABLE = "table"
    JSON = "json"


OutputOption = Annotated[Output, typer.Option("--output", "-o", help="The output format.")]


def parse_duration_ms(text: str, name: str, limit_ms: int) -> int:
    """Parse a duration such as `250ms`, `30s` or `1.5h` into milliseconds, from 1 to `limit_ms`."""
    match = _DURATION.fullmatch(text.strip())
    if match is None or match[2] not in _UNITS_MS:
        raise UsageError(f"{name} = {text!r}: must be a number and a unit ({_UNITS}), such as 30s")
    ms = int(Fraction(match[1]) * _UNITS_MS[match[2]])
    if not 1 <= ms <= limit_ms:
        raise UsageError(
            f"{name} = {text!r}: must be between 1ms and {format_exact_duration(limit_ms)}"
        )
    return ms


def request_timeout_ms(default_ms: int, given: str | None = None) -> int:
    """Return the timeout of a request to one node: `--timeout`, DYNAKV_TIMEOUT or the default."""
    text, name = _timeout_option.get() if given is None else given, "--timeout"
    if text is None:
        text, name = os.environ.get(TIMEOUT_VARIABLE) or None, TIMEOUT_VARIABLE
    return default_ms if text is None else parse_duration_ms(text, name, limits.api.DEADLINE_MS_MAX)


@contextlib.contextmanager
def request_timeout(given: str | None) -> Iterator[None]:
    """Apply a `--timeout` to `request_timeout_ms` within a block. Raise UsageError if invalid."""
    request_timeout_ms(0, given)
    token = _timeout_option.set(given)
    try:
        yield
    finally:
        _timeout_option.reset(token)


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


def parse_size_bytes(text: str, name: str) -> int:
    """Parse a size such as `0`, `500kB` or `20MiB` into bytes."""
    match = _SIZE.fullmatch(text.strip())
    if match is None:
        raise UsageError(f"{name} = {text!r}: must be a whole size, such as 500kB or 20MiB")
    base: int = 1024 if match[3] else 1000
    return int(match[1]) * int(base ** " kmg".index((match[2] or " ").lower()))


def format_exact_duration(ms: int) -> str:
    """Format a positive duration in the largest unit that loses nothing, such as `90m`."""
    unit, size = next((u, s) for u, s in reversed(_UNITS_MS.items()) if u != "w" and ms % s == 0)
    return f"{ms // size}{unit}"
