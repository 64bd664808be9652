"""The counters of authentication, authorization and the audit log, for a node's metrics."""

from msgspec import Struct


class AccessStats(Struct, frozen=True, kw_only=True):
    """The counts since the node started. All are zero if authentication is off."""

    authentications: dict[tuple[str, str], int] = {}  # By login method and outcome.
    denials: int = 0
    jwks_failures: int = 0
    audit_records: dict[str, int] = {}  # By event.
    audit_suppressed: int = 0  # Records that exceeded a rate limit or did not fit into the queue.
    audit_failed: int = 0  # Records that could not be written.
