"""A fixed-window rate limiter that any number of threads, processes and machines can share.

It needs a Raft keyspace, because concurrent increments must not be lost.
Start `dynakv demo`, and then run `python docs/examples/rate_limiter.py`.
"""

import math
import secrets
from concurrent.futures import ThreadPoolExecutor

from dynakv import Client


class RateLimiter:
    """Allows `limit` requests per user in a window that begins with the user's first request."""

    def __init__(self, client: Client, limit: int, window_s: float) -> None:
        """Create a limiter. The client's keyspace must be a Raft keyspace."""
        self._client = client
        self._limit = limit
        self._window_s = window_s

    def allow(self, user: str) -> bool:
        """Count a request, and return True if it is within the limit."""
        key = f"rate:{user}"
        with self._client.transaction() as transaction:
            count = transaction.increment(key)  # The client's retries never count twice.
            ttl_s = transaction.ttl(key)
        # A new counter has no expiry. If this process crashes here, the next request sets it.
        if ttl_s.result() == math.inf:
            self._client.expire(key, self._window_s)
        return count.result() <= self._limit


def main() -> None:
    """Send 20 concurrent requests for a user who may send 5 in an hour."""
    with Client(keyspace="strong") as client, ThreadPoolExecutor(10) as threads:
        limiter = RateLimiter(client, limit=5, window_s=3600)
        user = secrets.token_hex()
        allowed = list(threads.map(limiter.allow, [user] * 20))
        print(f"{allowed.count(True)} allowed, {allowed.count(False)} rejected")


if __name__ == "__main__":
    main()
