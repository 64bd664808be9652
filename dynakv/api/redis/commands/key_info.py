"""Replies that are computed from one key's record: TYPE, the TTL commands and GETRANGE.

The same functions serve a command that runs alone (`keys.py`, `strings.py`) and one that is part of
a Raft transaction (`atomic.py`). A record of None means that the key has no value.
"""

from collections.abc import Callable
from typing import Final

from dynakv.api.redis.protocol import replies
from dynakv.api.redis.protocol.command import ClientState
from dynakv.core.record import Record, effective_expiry_ms

KeyInfoReply = Callable[[ClientState, Record | None], bytes]


def type_reply(_: ClientState, record: Record | None) -> bytes:
    """Return the reply to TYPE: "string", or "none" if the key has no value."""
    return b"+none\r\n" if record is None else b"+string\r\n"


def _remaining_ms(conn: ClientState, record: Record | None) -> int:
    """Return the time to live, -1 if the key has no expiry, or -2 if it has no value."""
    if record is None:
        return -2
    expiry_ms = effective_expiry_ms(record)
    return max(expiry_ms - conn.server.wall_ms(), 0) if expiry_ms else -1


def ttl_reply(conn: ClientState, record: Record | None) -> bytes:
    """Return the reply to TTL: the remaining time to live, rounded to seconds."""
    remaining_ms = _remaining_ms(conn, record)
    return replies.integer(remaining_ms if remaining_ms < 0 else (remaining_ms + 500) // 1000)


def pttl_reply(conn: ClientState, record: Record | None) -> bytes:
    """Return the reply to PTTL: the remaining time to live in milliseconds."""
    return replies.integer(_remaining_ms(conn, record))


def pexpiretime_reply(_: ClientState, record: Record | None) -> bytes:
    """Return the reply to PEXPIRETIME: the expiry as a Unix time in milliseconds."""
    return replies.integer(-2 if record is None else effective_expiry_ms(record) or -1)


def expiretime_reply(_: ClientState, record: Record | None) -> bytes:
    """Return the reply to EXPIRETIME: the expiry as a Unix time, rounded to seconds."""
    if record is None:
        return replies.integer(-2)
    expiry_ms = effective_expiry_ms(record)
    return replies.integer((expiry_ms + 500) // 1000 if expiry_ms else -1)


def slice_value(value: bytes, start: int, end: int) -> bytes:
    """Slice a value as GETRANGE does.

    Both offsets are inclusive, and negative ones count from the end.
    """
    if start < 0 and end < 0 and start > end:
        return b""
    length = len(value)
    start = max(start + length, 0) if start < 0 else start
    end = max(end + length, 0) if end < 0 else end
    return value[start : end + 1]


KEY_INFO_REPLIES: Final[dict[str, KeyInfoReply]] = {
    "TYPE": type_reply,
    "TTL": ttl_reply,
    "PTTL": pttl_reply,
    "EXPIRETIME": expiretime_reply,
    "PEXPIRETIME": pexpiretime_reply,
}
