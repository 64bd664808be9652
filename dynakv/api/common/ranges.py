"""Key ranges and cursors of listings."""

from typing import Final

from dynakv import limits
from dynakv.core.key_range import after_prefix
from dynakv.errors import UsageError

_CURSOR_VERSION: Final = b"\x01"  # The first byte of a cursor, so that its format can change.


def key_range(prefix: bytes, start: bytes, end: bytes) -> tuple[bytes, bytes | None]:
    """Return the inclusive start and the exclusive end of a listing. An end of None is unbounded.

    An empty argument means that the client did not set it.

    Raises:
        UsageError: The prefix is too long, or both a prefix and a range are given.
    """
    if not prefix:
        return start, end or None
    if len(prefix) > limits.api.KEY_BYTES_MAX:
        raise UsageError(
            f"prefix has {len(prefix)} bytes, but at most {limits.api.KEY_BYTES_MAX} are allowed"
        )
    if start or end:
        raise UsageError("prefix cannot be combined with start or end")
    return prefix, after_prefix(prefix)


def encode_cursor(after: bytes | None) -> bytes:
    """Return the cursor that continues a listing after a key, or empty bytes for the last page."""
    return b"" if after is None else _CURSOR_VERSION + after


def decode_cursor(cursor: bytes) -> bytes | None:
    """Return the key after which a listing continues, or None for the first page.

    Raises:
        UsageError: The cursor was not produced by `encode_cursor`.
    """
    if not cursor:
        return None
    if not cursor.startswith(_CURSOR_VERSION) or len(cursor) > 1 + limits.api.KEY_BYTES_MAX:
        raise UsageError(
            f"cursor is invalid ({len(cursor)} bytes). Pass the next_cursor of the previous page."
        )
    return cursor[1:]
