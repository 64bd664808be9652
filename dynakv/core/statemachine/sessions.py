"""Results that did not fit an answer, until they are asked for again.

Whoever holds them says how long, by numbers: so a timer keeps none of them alive, and nothing here
needs a clock. Where they take too many bytes together the oldest go first.

What is remembered of clients' requests to a Raft group, so that none is run twice.

Exactly once: each client's outcomes are kept with the state (and so with its snapshots) until the
client says that it settled them, within bounds in number, bytes and time. A request id from before
what is kept is answered Forgotten and never run again. (Ongaro, 2014, section 6.3.)

That rests on no clock. A session goes when group time is two windows past its last command and
past what that says of when it was issued. What comes then is a window late and not run, as long as
attempts of one id never say a later time once one of them may have run (`Router.ahead_ms`).
"""

from bisect import insort
from collections.abc import Hashable
from typing import Final, Generic, TypeVar

from msgspec import Struct, msgpack

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Command, Done, Forgotten, Result, Unmet

Name = TypeVar("Name", bound=Hashable)
Results = TypeVar("Results")


class HeldResults(Generic[Name, Results]):
    """Results by the name under which they are asked for."""

    __slots__ = ("_bytes", "_held", "last")

    def __init__(self) -> None:
        """Begin with none."""
        self._held: dict[Name, tuple[int, int, Results]] = {}  # number, bytes; oldest first
        self._bytes = 0
        self.last = 0  # the number of what was held last

    def __len__(self) -> int:
        """Return how many are held."""
        return len(self._held)

    def hold(self, name: Name, results: Results, size: int) -> None:
        """Hold results of so many bytes, in place of what has the same name."""
        self.take(name)
        self.last += 1
        self._held[name] = self.last, size, results
        self._bytes += size
        while self._bytes > limits.RAFT_HELD_BYTES_MAX:
            self.take(next(iter(self._held)))

    def take(self, name: Name) -> Results | None:
        """Return what is held under a name, and hold it no more."""
        held = self._held.pop(name, None)
        if held is None:
            return None
        _, size, results = held
        self._bytes -= size
        return results

    def forget(self, last: int) -> None:
        """Forget what was held up to that number. O(held)."""
        for name in [name for name, held in self._held.items() if held[0] <= last]:
            self.take(name)


Kept = tuple[int, tuple[Result, ...]]  # sequence, and what it came to; nothing: that is forgotten
_RESULT_BYTES: Final = 256  # that one takes at most, beside the key and the value that it shows


class Session(Struct, frozen=True, array_like=True):
    """What is remembered of one client's requests.

    Invariant: `outcomes` is sorted by sequence, and every sequence in it is at least `floor`.
    """

    floor: int  # lower sequences are settled or forgotten
    used_ms: int  # group time of its last command, or when that was issued where it is later
    outcomes: tuple[Kept, ...]
    taken_bytes: int = 0  # by the outcomes, and by what was settled since they were counted


_decode_session: Final = msgpack.Decoder(Session).decode


def session_of(raw: bytes) -> Session:
    """Return the session of `session_bytes`. Raises msgspec.DecodeError on anything else."""
    return _decode_session(raw)


def session_bytes(session: Session) -> bytes:
    """Return a session as it is stored."""
    return msgpack.encode(session)


def outdated(session: Session, time: int) -> bool:
    """Say whether a session may be dropped: every id that it knows is too old to be run anyway."""
    return wall_ms_of(time) - session.used_ms > 2 * limits.REQUEST_WINDOW_MS


def known_outcome(command: Command, now_ms: int, session: Session) -> tuple[Result, ...] | None:
    """Return the outcome of a request that is not to be run, None for one that is new."""
    for sequence, outcome in session.outcomes:
        if sequence == command.sequence:
            return outcome or _forgotten(command)
    late = now_ms - command.issued_ms > limits.REQUEST_WINDOW_MS
    return _forgotten(command) if late or command.sequence < session.floor else None


def _forgotten(command: Command) -> tuple[Result, ...]:
    return (Forgotten(),) * len(command.operations)


def remember(
    command: Command, now_ms: int, session: Session, results: tuple[Result, ...]
) -> Session:
    """Return the session with what a request came to."""
    kept = [pair for pair in session.outcomes if pair[0] >= command.settled_below]
    insort(kept, (command.sequence, results))  # a new sequence: results are never compared
    floor = max(session.floor, command.settled_below)
    if len(kept) > limits.REQUEST_OUTCOMES_MAX:
        beyond = len(kept) - limits.REQUEST_OUTCOMES_MAX
        floor = max(floor, kept[beyond - 1][0] + 1)
        kept = kept[beyond:]
    added = sum(map(_stored_bytes, results)) if command.previous else _RESULT_BYTES * len(results)
    taken_bytes = session.taken_bytes + added
    if taken_bytes > limits.REQUEST_OUTCOME_BYTES_MAX:
        kept, taken_bytes = _within_bytes(kept)
    # Group time may stand behind the clock by which the request was issued, and then leap.
    used_ms = max(session.used_ms, now_ms, command.issued_ms)
    return Session(floor, used_ms, tuple(kept), taken_bytes)


def _within_bytes(kept: list[Kept]) -> tuple[list[Kept], int]:
    """Return the outcomes without the oldest that take too much, and what the others take.

    The requests of those are still known as done, and so are not run again.
    """
    taken_bytes = 0
    for place in range(len(kept) - 1, -1, -1):
        size_bytes = sum(map(_stored_bytes, kept[place][1]))
        if taken_bytes + size_bytes > limits.REQUEST_OUTCOME_BYTES_MAX:
            forgotten: list[Kept] = [(sequence, ()) for sequence, _ in kept[: place + 1]]
            return forgotten + kept[place + 1 :], taken_bytes
        taken_bytes += size_bytes
    return kept, taken_bytes


def _stored_bytes(result: Result) -> int:
    """Return how many bytes a result takes at most, where it is remembered."""
    record = _shown(result)
    return _RESULT_BYTES + (0 if record is None else len(record.key) + len(record.value or b""))


def shown_bytes(result: Result) -> int:
    """Return how many bytes the value has that a result shows."""
    record = _shown(result)
    return 0 if record is None else len(record.value or b"")


def _shown(result: Result) -> Record | None:
    if isinstance(result, Done):
        return result.before
    return result.found if isinstance(result, Unmet) else None
