"""The exceptions that DynaKV raises, organised by what the caller may do next.

    DynaKVError
    +-- UsageError            The request is invalid. Change it; do not retry.
    |   +-- AuthenticationError    The credentials are missing or were not accepted.
    |   +-- PermissionDeniedError  The user may not do this.
    +-- RefusedError          Nothing was done. It is safe to retry.
    |   +-- UnreachableError  No node could be reached.
    +-- UnknownOutcomeError   The write may or may not have been applied.
    +-- BackupError           A backup is damaged, or the place that stores it has failed.
    +-- PeerError             Another node broke the protocol or belongs to another cluster.
    +-- StorageError          This node's storage has failed, and the process stops.

The pure layers (`core` and `node`) return an expected failure as a `Failure` value instead of
raising it. The API layers and the clients convert between the two forms. An error message names
what failed, the limit, and the actual value.
"""

from enum import Enum
from typing import Final, Literal

from msgspec import Struct

EXIT_SOFTWARE: Final = 70


class DynaKVError(Exception):
    """Base class of all DynaKV errors. Only its subclasses are raised.

    Attributes:
        node_message: If a client raises the error because a node reported it, the node's message
            without the context that the client adds. Otherwise empty.
        endpoint: The address of that node, or empty.
    """

    node_message: str = ""
    endpoint: str = ""


class UsageError(DynaKVError):
    """The request is invalid and will fail again unless the caller changes it."""


class AuthenticationError(UsageError):
    """The credentials are missing, wrong, expired or revoked. Nothing was done."""


class PermissionDeniedError(UsageError):
    """No role of the authenticated user allows the request. Nothing was done."""


class RefusedError(DynaKVError):
    """Nothing was done. The same request may succeed later or on another node."""


class UnreachableError(RefusedError):
    """The client could not connect to any endpoint, so the request was never sent.

    If the cause is a mistake in the TLS setup, `node_message` describes it.
    """


class UnknownOutcomeError(DynaKVError):
    """The write may have been applied, or may still be applied later.

    A retry is safe only if it uses the same stamp or request ID as the first attempt.
    """


class BackupError(DynaKVError):
    """A backup is damaged or unfinished, or its directory or object store has failed."""


class PeerError(DynaKVError):
    """Another node sent a message that breaks the protocol or is meant for another cluster."""


class StorageError(DynaKVError):
    """The data directory cannot be used.

    It belongs to another node or cluster, has an unsupported format, is corrupt, or is on a failing
    disk.
    """


class CorruptionError(StorageError):
    """Stored data failed verification, or one of the node's files was removed or replaced."""


class EncryptionKeyError(StorageError):
    """A key for encryption at rest is missing, wrong or invalid. The data has not been changed."""


class OperatorNeededError(StorageError):
    """The data directory is corrupt, and starting the node again will not repair it."""


class ErrorKind(Enum):
    """The category of a `Failure`, which determines its exception class and API status code."""

    # The request is malformed, exceeds a limit, or names something that does not exist.
    INVALID = "invalid"
    # The request needs another keyspace mode, another cluster state or another stored value.
    PRECONDITION = "precondition"
    # Too few replicas are up, a Raft group has no leader, or the node cannot serve at the moment,
    # for example because its clock is out of sync.
    UNAVAILABLE = "unavailable"
    # The node is overloaded, or there were too many wrong passwords.
    EXHAUSTED = "exhausted"
    # Too few replicas responded to a read in time.
    TIMEOUT = "timeout"
    # A write may have been applied, or may still be applied.
    UNKNOWN = "unknown"
    # The credentials are missing, wrong, expired or revoked.
    UNAUTHENTICATED = "unauthenticated"
    # No role of the user allows the request.
    DENIED = "denied"

    @property
    def retry(self) -> Literal["never", "safe", "same-stamp"]:
        """The advice that the APIs give on retrying a request that failed in this way.

        "same-stamp" means that a retry is safe only with the first attempt's stamp or request ID.
        """
        if self is ErrorKind.UNKNOWN:
            return "same-stamp"
        return "never" if issubclass(_ERRORS[self], UsageError) else "safe"


class Failure(Struct, frozen=True, gc=False):
    """An expected failure as a value: its category and a human-readable message."""

    kind: ErrorKind
    reason: str

    def to_exception(self) -> DynaKVError:
        """Return the exception that corresponds to this failure."""
        return _ERRORS[self.kind](self.reason)


_ERRORS: dict[ErrorKind, type[DynaKVError]] = {
    ErrorKind.INVALID: UsageError,
    ErrorKind.PRECONDITION: UsageError,
    ErrorKind.UNAVAILABLE: RefusedError,
    ErrorKind.EXHAUSTED: RefusedError,
    ErrorKind.TIMEOUT: RefusedError,
    ErrorKind.UNKNOWN: UnknownOutcomeError,
    ErrorKind.UNAUTHENTICATED: AuthenticationError,
    ErrorKind.DENIED: PermissionDeniedError,
}
