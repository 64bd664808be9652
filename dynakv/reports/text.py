"""The text form of stamps, times, keys, sizes and durations."""

import contextlib
import re
from datetime import UTC, datetime

from dynakv.core.hlc import COUNTER_MAX, make_timestamp, wall_ms_of
from dynakv.errors import UsageError

_STAMP = re.compile(r"(\d{4}-\d\d-\d\dT[\d:]{8})\.(\d{3})Z\+(\d{1,5})@([0-9a-f]{16})")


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
