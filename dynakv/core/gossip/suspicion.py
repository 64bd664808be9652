"""Member states and their precedence, suspicion timeouts, and the local health score.

In SWIM (Das, Gupta and Motivala, 2002, section 4.2), a member that does not respond is first only
suspected. It can refute the suspicion with a higher counter, which only that member increments.
Lifeguard (Dadgar, Phillips and Currey, 2018) adds two rules. A suspicion lasts longer if no other
member confirms it (section III.B), and a node that finds itself slow lengthens its timeouts
(section III.A).

SWIM calls the counter an incarnation number. DynaKV calls it the refutation counter, because
"incarnation" already identifies a data directory.
"""

from enum import Enum
from typing import Final

from msgspec import Struct

from dynakv import limits

COUNTER_MAX: Final = (1 << 64) - 1  # the wire format's limit; only a bug can reach it


class Liveness(Enum):
    """The liveness of a member according to gossip."""

    ALIVE = "alive"
    SUSPECT = "suspect"  # failed a probe; treated as alive until the suspicion times out
    DEAD = "dead"
    LEFT = "left"  # announced that it is shutting down


class Precedence(Enum):
    """The counter (SWIM incarnation) that a gossiped state needs to override the known one."""

    SAME_OR_HIGHER = "the same or a higher one"
    HIGHER = "a higher one"


# (current liveness, received liveness) -> the counter that the received state needs. Suspecting a
# member or declaring it dead works with the same counter. Reverting that needs a higher counter, so
# only the member itself can do it. The table defines a total order: the higher counter wins, and
# equal counters are ordered ALIVE < SUSPECT < DEAD < LEFT.
TRANSITIONS: Final = {
    (Liveness.ALIVE, Liveness.ALIVE): Precedence.HIGHER,
    (Liveness.ALIVE, Liveness.SUSPECT): Precedence.SAME_OR_HIGHER,
    (Liveness.ALIVE, Liveness.DEAD): Precedence.SAME_OR_HIGHER,
    (Liveness.ALIVE, Liveness.LEFT): Precedence.SAME_OR_HIGHER,
    (Liveness.SUSPECT, Liveness.ALIVE): Precedence.HIGHER,
    (Liveness.SUSPECT, Liveness.SUSPECT): Precedence.HIGHER,
    (Liveness.SUSPECT, Liveness.DEAD): Precedence.SAME_OR_HIGHER,
    (Liveness.SUSPECT, Liveness.LEFT): Precedence.SAME_OR_HIGHER,
    (Liveness.DEAD, Liveness.ALIVE): Precedence.HIGHER,
    (Liveness.DEAD, Liveness.SUSPECT): Precedence.HIGHER,
    (Liveness.DEAD, Liveness.DEAD): Precedence.HIGHER,
    (Liveness.DEAD, Liveness.LEFT): Precedence.SAME_OR_HIGHER,
    (Liveness.LEFT, Liveness.ALIVE): Precedence.HIGHER,
    (Liveness.LEFT, Liveness.SUSPECT): Precedence.HIGHER,
    (Liveness.LEFT, Liveness.DEAD): Precedence.HIGHER,
    (Liveness.LEFT, Liveness.LEFT): Precedence.HIGHER,
}


class MemberState(Struct, frozen=True, array_like=True):
    """A member's liveness according to gossip, with a counter that orders reports about it.

    The counter is SWIM's incarnation number. The member increments it to refute a report that it
    has failed. Every member starts as ALIVE with counter 0.
    """

    liveness: Liveness
    counter: int  # the member's refutation counter


def overrides(received: MemberState, current: MemberState) -> bool:
    """Return True if a received member state takes precedence over the current one."""
    if TRANSITIONS[current.liveness, received.liveness] is Precedence.SAME_OR_HIGHER:
        return received.counter >= current.counter
    return received.counter > current.counter


# _TIMEOUT_REDUCTION[k][n] is log(n + 1) / log(k + 1) in thousandths. It is the fraction of the
# distance from the longest to the shortest timeout that n of k expected confirmations remove.
_TIMEOUT_REDUCTION: Final = {0: (1000,), 1: (0, 1000), 2: (0, 631, 1000), 3: (0, 500, 792, 1000)}
CONFIRMATIONS_MAX: Final = 3  # further confirmations do not shorten the timeout


class Suspicion:
    """The timer of a suspected member, which shortens as other members confirm the suspicion."""

    __slots__ = ("_expected_confirmations", "_reporters", "longest_ms", "shortest_ms", "started_ms")

    def __init__(
        self, reporter: str, confirmers: int, now_ms: int, timeout_range_ms: tuple[int, int]
    ) -> None:
        """Start the timer.

        Args:
            reporter: The node that first reported the suspicion.
            confirmers: The number of other members that could confirm it.
            now_ms: The current monotonic time.
            timeout_range_ms: The shortest and the longest timeout.
        """
        self.started_ms = now_ms
        self.shortest_ms, self.longest_ms = timeout_range_ms
        self._expected_confirmations = min(CONFIRMATIONS_MAX, max(0, confirmers))
        self._reporters = {reporter: None}

    def confirm(self, reporter: str) -> bool:
        """Record that another node suspects the member. Return True if the timeout got shorter."""
        if reporter in self._reporters or len(self._reporters) > self._expected_confirmations:
            return False
        self._reporters[reporter] = None
        return True

    @property
    def deadline_ms(self) -> int:
        """The time at which the member is declared dead, unless it refutes the suspicion first."""
        reduction = _TIMEOUT_REDUCTION[self._expected_confirmations][len(self._reporters) - 1]
        reduction_ms = (self.longest_ms - self.shortest_ms) * reduction // 1000
        return self.started_ms + self.longest_ms - reduction_ms

    def extend(self, gap_ms: int) -> None:
        """Extend the timeout by the length of a pause of this process.

        During the pause, this node could not have received the suspect's proof that it is alive.
        """
        self.started_ms += gap_ms


class LocalHealth:
    """Lifeguard's local health score, which lengthens timeouts when this node itself is slow.

    The score ranges from 0 (healthy) to `limits.membership.LOCAL_HEALTH_MAX`.
    """

    __slots__ = ("score",)

    def __init__(self) -> None:
        """Start with a score of 0."""
        self.score = 0

    def degrade(self, amount: int) -> None:
        """Raise the score, which lengthens timeouts, after signs that this node itself is slow."""
        self.score = min(limits.membership.LOCAL_HEALTH_MAX, self.score + amount)

    def improve(self) -> None:
        """Lower the score by one after a successful probe, which shortens timeouts again."""
        self.score = max(0, self.score - 1)

    def scale(self, ms: int) -> int:
        """Lengthen a timeout or interval by the factor `score + 1` (1 on a healthy node)."""
        return ms * (self.score + 1)
