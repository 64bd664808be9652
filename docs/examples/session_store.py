"""A session store whose sessions end after a period without requests.

It works in the leaderless keyspace `default`, because it needs no atomic read-modify-write.
Start `dynakv demo`, and then run `python docs/examples/session_store.py`.
"""

import json
import secrets
import time

from dynakv import Client


class SessionStore:
    """Stores each session as JSON under a random ID. The cluster removes expired sessions."""

    def __init__(self, client: Client, idle_s: float) -> None:
        """Create a store whose sessions end `idle_s` seconds after their last use."""
        self._client = client
        self._idle_s = idle_s

    def create(self, data: dict[str, str]) -> str:
        """Store a new session and return its ID, which goes into the user's cookie."""
        session_id = secrets.token_urlsafe()
        self._client.put(f"session:{session_id}", json.dumps(data), ttl=self._idle_s)
        return session_id

    def load(self, session_id: str) -> dict[str, str] | None:
        """Return a session's data and extend its life, or return None if it has ended."""
        value = self._client.get(f"session:{session_id}")
        if value is None:
            return None
        # Writing the value again could undo a concurrent logout, so only the expiry is changed.
        self._client.expire(f"session:{session_id}", self._idle_s)
        data: dict[str, str] = json.loads(value)
        return data

    def delete(self, session_id: str) -> None:
        """End a session."""
        self._client.delete(f"session:{session_id}")


def main() -> None:
    """Log a user in and out, and let another session expire."""
    with Client() as client:  # Connects to the nodes in DYNAKV_ENDPOINTS.
        sessions = SessionStore(client, idle_s=30 * 60)
        session_id = sessions.create({"user": "ada"})
        print("after login:", sessions.load(session_id))
        sessions.delete(session_id)
        print("after logout:", sessions.load(session_id))

        short_sessions = SessionStore(client, idle_s=0.1)
        session_id = short_sessions.create({"user": "grace"})
        while client.exists(f"session:{session_id}"):
            time.sleep(0.05)
        print("after the idle time:", short_sessions.load(session_id))


if __name__ == "__main__":
    main()
