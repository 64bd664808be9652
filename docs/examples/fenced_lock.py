"""A lock with a fencing token.

A lock must expire, or a holder that crashes would keep it for ever. A holder that is merely slow
can therefore lose the lock without noticing. Every acquisition gets a higher token, so that the
protected resource can reject the late writes of such a holder. See Martin Kleppmann, "How to do
distributed locking" (2016).

The lock needs a Raft keyspace.
Start `dynakv demo`, and then run `python docs/examples/fenced_lock.py`.
"""

import secrets
import time

from dynakv import Client, ConditionError


class FencedLock:
    """A named lock. Each contender creates its own object."""

    def __init__(self, client: Client, name: str, lease_s: float) -> None:
        """Create a lock that expires `lease_s` seconds after it was acquired."""
        self._client = client
        # In a keyspace with several shard groups and hash tags, the braces keep both keys together.
        self._owner_key = f"lock:{{{name}}}:owner"
        self._token_key = f"lock:{{{name}}}:token"
        self._owner = secrets.token_hex()
        self._lease_s = lease_s

    def acquire(self) -> int:
        """Wait until the lock is free, take it, and return the fencing token."""
        while True:
            try:
                with self._client.transaction() as transaction:
                    transaction.check(self._owner_key, None)
                    transaction.put(self._owner_key, self._owner, ttl=self._lease_s)
                    token = transaction.increment(self._token_key)
            except ConditionError:
                time.sleep(0.05)
            else:
                return token.result()

    def release(self) -> bool:
        """Release the lock. Return False, and change nothing, if the lease has already ended."""
        return self._client.compare_and_set(self._owner_key, self._owner, None).applied


class Resource:
    """Stands for the file server or database that the lock protects."""

    def __init__(self) -> None:
        """Create an empty resource."""
        self.content = ""
        self._highest_token = 0

    def write(self, content: str, token: int) -> bool:
        """Store `content` unless a later holder has written. A real resource does so atomically."""
        if token < self._highest_token:
            return False
        self.content, self._highest_token = content, token
        return True


def main() -> None:
    """Let one holder stall until its lease has ended and another holder has the lock."""
    resource = Resource()
    with Client(keyspace="strong") as client:
        slow = FencedLock(client, "report", lease_s=0.2)
        fast = FencedLock(client, "report", lease_s=600)
        slow_token = slow.acquire()
        fast_token = fast.acquire()  # This returns when the first lease has ended.
        print("the new holder writes:", resource.write("new", fast_token))
        print("the old holder writes:", resource.write("stale", slow_token))
        print("the old holder releases:", slow.release())
        print("the new holder releases:", fast.release())


if __name__ == "__main__":
    main()
