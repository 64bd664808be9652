"""Rate limits by client host or user, in tables of bounded size."""

import ipaddress
from collections import OrderedDict
from collections.abc import Hashable
from functools import lru_cache
from typing import TypeVar

from dynakv import limits

K = TypeVar("K")
V = TypeVar("V")


class BoundedTable(OrderedDict[K, V]):
    """A mapping that drops its oldest entry when it exceeds `TABLE_ENTRIES_MAX`."""

    def put(self, key: K, value: V) -> None:
        """Store the value as the newest entry."""
        self[key] = value
        self.move_to_end(key)
        if len(self) > limits.security.TABLE_ENTRIES_MAX:
            self.popitem(last=False)


class RateLimiter:
    """A token bucket for each key, which allows a burst and then one event per interval."""

    def __init__(self, burst: int, interval_ms: int) -> None:
        """Start with full buckets."""
        self._interval_ms = interval_ms
        self._burst_ms = (burst - 1) * interval_ms
        self._full_at_ms: BoundedTable[Hashable, int] = BoundedTable()

    def allows(self, key: Hashable, now_ms: int) -> bool:
        """Return True if the key's bucket has a token. `now_ms` is a monotonic time."""
        return self._full_at_ms.get(key, now_ms) - now_ms <= self._burst_ms

    def take(self, key: Hashable, now_ms: int) -> None:
        """Take a token. Call this only if `allows` returned True."""
        self._full_at_ms.put(key, max(self._full_at_ms.get(key, 0), now_ms) + self._interval_ms)

    def refund(self, key: Hashable) -> None:
        """Return a token that `take` took."""
        if key in self._full_at_ms:
            self._full_at_ms[key] -= self._interval_ms


@lru_cache(maxsize=limits.security.TABLE_ENTRIES_MAX)
def host_of(source: str) -> str:
    """Return the part of a `host` or `host:port` address by which clients are limited.

    For IPv6 this is the /64 network, because one machine can use all of its addresses.
    """
    has_port = not source.endswith("]")
    host = ((has_port and source.rpartition(":")[0]) or source).strip("[]")
    try:
        address = ipaddress.IPv6Address(host)
    except ValueError:
        return host
    return str(address.ipv4_mapped or ipaddress.IPv6Network((int(address), 64), strict=False))
