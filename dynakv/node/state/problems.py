"""The problems of a node, each of which makes `dynakv-admin status` report DEGRADED.

A subsystem registers a check that yields its current problems. The checks run only when the status
is requested, and they read the subsystem's own state. A problem therefore disappears together with
its cause, and the checks cost nothing on the request path.
"""

from collections.abc import Callable, Iterable
from enum import StrEnum

from msgspec import Struct


class ProblemKind(StrEnum):
    """The kinds of problem. docs/operations/status.md lists these stable names for scripts."""

    AUTHENTICATION_OFF = "authentication_off"
    CERTIFICATE_EXPIRING = "certificate_expiring"
    CERTIFICATE_RELOAD_FAILED = "certificate_reload_failed"
    CLOCK_OUT_OF_SYNC = "clock_out_of_sync"
    CLOCK_BEHIND = "clock_behind"
    DISK_FULL = "disk_full"
    DISK_STALLED = "disk_stalled"
    DISK_BACKLOGGED = "disk_backlogged"
    RECOVERING = "recovering"
    REPLICAS_DIVERGE = "replicas_diverge"
    RESTORED_ALONE = "restored_alone"
    SHUTTING_DOWN = "shutting_down"


class Problem(Struct, frozen=True):
    """One problem of a node.

    Attributes:
        kind: The kind of the problem.
        message: The reason and the remedy, as a phrase that follows the node's ID. An example is
            "is low on disk space and rejects writes: free up space".
    """

    kind: ProblemKind
    message: str


class Problems:
    """The checks that find the current problems of one node."""

    def __init__(self) -> None:
        """Start without checks."""
        self._checks: list[Callable[[], Iterable[Problem]]] = []

    def add_check(self, check: Callable[[], Iterable[Problem]]) -> None:
        """Register a function that yields problems. It must be fast and must change no state."""
        self._checks.append(check)

    def current(self) -> list[Problem]:
        """Run all checks in the order of their registration, and return the problems found."""
        return [problem for check in self._checks for problem in check()]
