"""SCAN cursors, which represent a position in a keyspace as a 63-bit number.

A listing continues after a key, but Redis clients expect a cursor to be a number, and a key does
not fit into one. A cursor is therefore the hash of the keyspace and the key, and each node caches
the keys of its most recent cursors. Using a cursor does not invalidate it.

A position has the same cursor on every node and after a restart. If a cursor is not in the cache,
because another node issued it or it is too old, `api/redis/commands/scan.py` searches for the key
with that hash. A scan therefore survives restarts, changes of the ring and load balancers, as long
as the cursor's key exists. The progress of a search is cached too, so a client that times out and
retries gets further each time.

A SCAN call that meets too many tombstones stops at a deleted key, which no search could find. Its
cursor consists of the high bits of the last live key's cursor and the low bits of the deleted key's
cursor. The node that issued it resumes at the deleted key, and any other node resumes after the
live key.

The cache holds each user's cursors separately. Otherwise a user could compute the cursor of a key
that it may not read, and learn from the reply whether another user's scan has stopped at that key.

Three alternatives were rejected. The first 64 bits of the key are not unique, because keys often
share a prefix. An index into a table would be valid on only one node. Scanning in token order is
not possible, because storage keeps the rows in key order.
"""

from collections import OrderedDict
from typing import Final

from xxhash import xxh3_64_intdigest

from dynakv import limits

END_CURSOR: Final = 0  # the cursor that starts a scan, and that is returned at its end
CURSOR_MAX: Final = (1 << 64) - 1  # the largest cursor that Redis accepts
# 63 bits, because some clients parse a cursor as a signed integer
_CURSOR_MASK: Final = (1 << 63) - 1
# These bits of a cursor distinguish the deleted keys that follow the same live key.
_LOW_BITS: Final = (1 << 16) - 1


def cursor_of(keyspace: str, key: bytes) -> int:
    """Return the cursor that continues a scan after `key`. It is never `END_CURSOR`."""
    return xxh3_64_intdigest(keyspace.encode() + b"\0" + key) & _CURSOR_MASK or 1


def cursor_matches(cursor: int, keyspace: str, key: bytes) -> bool:
    """Return True if a cursor belongs to `key`, or to one of the deleted keys that follow it."""
    return cursor | _LOW_BITS == cursor_of(keyspace, key) | _LOW_BITS


class CursorCache:
    """A bounded mapping from cursors to keys, which evicts its oldest entry first."""

    def __init__(self, capacity: int = limits.redis.CURSORS_MAX) -> None:
        """Create an empty cache for at most `capacity` cursors."""
        self._keys: OrderedDict[tuple[str, int], bytes] = OrderedDict()
        self._capacity = capacity

    def issue(
        self, keyspace: str, key: bytes, last_live_cursor: int | None = None, user: str = ""
    ) -> int:
        """Return the cursor for the position after `key`, and store it as the newest entry.

        `last_live_cursor` is the cursor of the last key up to this position that has a value. It
        provides the high bits of the result, so that other nodes can resume even if `key` is
        deleted.
        """
        cursor = cursor_of(keyspace, key)
        if last_live_cursor is not None:
            cursor = (last_live_cursor & ~_LOW_BITS | cursor & _LOW_BITS) or 1
        self.store(cursor, key, user)
        return cursor

    def store(self, cursor: int, key: bytes, user: str = "") -> None:
        """Store the key of a cursor as the newest entry."""
        self._keys[user, cursor] = key
        self._keys.move_to_end((user, cursor))
        if len(self._keys) > self._capacity:
            self._keys.popitem(last=False)

    def find(self, cursor: int, user: str = "") -> bytes | None:
        """Return the key of a cursor, or None if the cursor is not in the cache."""
        return self._keys.get((user, cursor))
