"""Decide whether a recorded history of client operations is linearizable.

The checker searches for a sequential order in which a single copy of the data would have given the
recorded responses. It uses the algorithm of Wing and Gong ("Testing and Verifying Concurrent
Objects", JPDC 1993) with Lowe's memoization ("Testing for linearizability", CCPE 2017). The search
places one operation at a time, choosing among those that started before any unplaced operation
ended. It caches each set of placed operations with the resulting state, so it never explores a
configuration twice. Keys are checked separately, because linearizability is a local property
(Herlihy and Wing, TOPLAS 1990).

An operation with an unknown outcome may take effect at any time after its start, or never. The
search first tries to leave it out. If any valid order exists, then one exists that uses as few such
operations as possible, each as late as possible. These rules restrict the search to those orders:

* Among equal unknown operations, the earliest is placed first.
* An unknown operation is placed only if it changes the state and the next operation depends on it.
  That means that the next operation would be impossible or have another result without it, and
  could not equally well come before it.
* A configuration is skipped if the same completed operations and state were reached before with a
  subset of its unknown operations.

A search that exceeds its step limit has the outcome `unknown`, which is not a pass. Our histories
have at most ten clients per key, which normally keeps the search far below the limit. The checker
needs only a history (`history.py`) and a model (`models.py`), and has no access to any node.

    python -m dynakv.sim.linearizability.checker --model cas-register FILE ...
"""

import argparse
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Final

from dynakv.sim.linearizability import formats
from dynakv.sim.linearizability.history import Operation
from dynakv.sim.linearizability.models import IMPOSSIBLE, MODELS, Model, State, narrowed

STEPS_MAX: Final = 5_000_000  # limit per key; takes a few seconds


class Outcome(Enum):
    """The result of the search: linearizable, not linearizable, or undecided within the limit."""

    LINEARIZABLE = "linearizable"
    NOT = "not"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of the linearizability check of one key.

    `steps` measures the search effort: the number of times that an operation was tried on the
    model.
    """

    key: str
    outcome: Outcome
    steps: int
    reason: str = ""

    def __str__(self) -> str:
        """Describe the verdict on one line."""
        return f"key {self.key!r}: {self.outcome.value}" + (
            f" ({self.reason})" if self.reason else ""
        )


def check(
    operations: Iterable[Operation], model: Model, *, steps_max: int = STEPS_MAX
) -> list[Verdict]:
    """Check a history, and return one verdict per key in order of first occurrence.

    Args:
        operations: The operations of all clients, on any number of keys.
        model: The sequential specification of one key.
        steps_max: Number of steps per key after which the outcome is `UNKNOWN`.

    Raises:
        ValueError: The history contains an operation that the model does not have.
    """
    by_key: dict[str, list[Operation]] = {}
    for operation in operations:
        by_key.setdefault(operation.key, []).append(operation)
    return [
        _check_key(key, key_operations, model, steps_max) for key, key_operations in by_key.items()
    ]


def overall(verdicts: Sequence[Verdict]) -> Outcome:
    """Combine all keys' verdicts into the worst outcome: `NOT`, `UNKNOWN` or `LINEARIZABLE`."""
    found = [verdict.outcome for verdict in verdicts]
    for outcome in (Outcome.NOT, Outcome.UNKNOWN):
        if outcome in found:
            return outcome
    return Outcome.LINEARIZABLE


def passes(verdicts: Sequence[Verdict]) -> bool:
    """Return true if every key is proven linearizable. An unknown outcome is a failure."""
    return overall(verdicts) is Outcome.LINEARIZABLE


def _check_key(key: str, operations: list[Operation], model: Model, steps_max: int) -> Verdict:
    search = _Search(operations, narrowed(model, operations))
    outcome = search.run(steps_max)
    reason = ""
    if outcome is Outcome.UNKNOWN:
        reason = f"not decided within {steps_max:,} steps"
    elif outcome is Outcome.NOT:
        reason = f"no sequential order explains the result of {search.stuck_at()}"
    return Verdict(key, outcome, search.steps, reason)


class _Search:
    """A depth-first search for a valid sequential order of the operations on one key.

    Invocations and responses form a doubly linked list in time order. An invocation at the same
    time as a response sorts first, because the two operations may have overlapped. Placing an
    operation in the order unlinks its two events, and backtracking links them in again.
    """

    def __init__(self, operations: Sequence[Operation], model: Model) -> None:
        self.steps = 0
        self._step = model.step
        self._initial = model.initial
        in_time = sorted(operations, key=lambda o: (o.started, o.order))
        self._completed = [o for o in in_time if o.ended is not None]
        self._unknown = [o for o in in_time if o.ended is None]
        self._previous_equal = _find_previous_equal(self._unknown)
        events = sorted(
            [(o.started, 0, index) for index, o in enumerate(self._completed)]
            + [(o.ended or 0, 1, index) for index, o in enumerate(self._completed)]
        )
        # The first and the last event are sentinels.
        self._place = [-1, *(index for _, _, index in events), -1]
        self._at = [0, *(at for at, _, _ in events), 0]
        self._ends = [True, *(ends == 1 for _, ends, _ in events), True]
        self._end = len(events) + 1
        self._next = [*range(1, self._end + 1), self._end]
        self._previous = [0, *range(self._end)]
        self._call, self._return = [0] * len(self._completed), [0] * len(self._completed)
        for event in range(1, self._end):
            side = self._return if self._ends[event] else self._call
            side[self._place[event]] = event
        # The cache maps (completed operations placed, state, state before a trailing unknown
        # operation) to the sets of unknown operations used to get there. No set contains another.
        self._seen: dict[tuple[int, State, State], list[int]] = {}
        self._best = -1
        self._stuck: Operation | None = None

    def run(self, steps_max: int) -> Outcome:
        """Search until the outcome is decided, or return `UNKNOWN` after `steps_max` steps."""
        complete = (1 << len(self._completed)) - 1
        path = [_Node(0, 0, self._initial, _NOTHING)]
        while path[-1].placed != complete:
            if self.steps >= steps_max:
                return Outcome.UNKNOWN
            node = path[-1]
            if node.candidates is None:
                node.candidates = self._candidates(node)
            child = next(node.candidates, None)
            if child is not None:
                self._take_out(child.completed)
                path.append(child)
                continue
            self._record_dead_end(len(path))
            path.pop()
            if not path:
                return Outcome.NOT
            self._put_back(node.completed)
        return Outcome.LINEARIZABLE

    def stuck_at(self) -> str:
        """Describe the operation whose response the longest valid order could not explain."""
        return str(self._stuck) if self._stuck else "an empty history"

    def _candidates(self, node: "_Node") -> Iterator["_Node"]:
        """Yield the search nodes that extend the order of `node` by one more operation.

        The caller must undo its changes to the linked list of events before it takes the next one.
        """
        event = self._next[0]
        while not self._ends[event]:
            index = self._place[event]
            after = self._after(node, self._completed[index])
            if after is not IMPOSSIBLE:
                child = _Node(node.placed | 1 << index, node.used_unknown, after, _NOTHING, index)
                if self._is_new(child):
                    yield child
            event = self._next[event]
        until = self._at[event]
        for index, operation in enumerate(self._unknown):
            earlier = self._previous_equal[index]
            if operation.started > until:
                break
            if node.used_unknown >> index & 1 or (
                earlier >= 0 and not node.used_unknown >> earlier & 1
            ):
                continue
            after = self._after(node, operation)
            if after is not IMPOSSIBLE and after != node.state:
                child = _Node(node.placed, node.used_unknown | 1 << index, after, node.state)
                if self._is_new(child):
                    yield child

    def _after(self, node: "_Node", operation: Operation) -> State:
        """Return the model's state after appending an operation to the order of `node`.

        Return `IMPOSSIBLE` if the operation is invalid there. Also return it if the previous
        operation has an unknown outcome and this one does not depend on it, because the search
        tries that case separately.
        """
        self.steps += 1
        after = self._step(node.state, operation)
        if node.before is _NOTHING or after is IMPOSSIBLE:
            return after
        # The last placed operation has an unknown outcome, so this one must depend on it.
        without = self._step(node.before, operation)
        as_good_before = without == node.before and after == node.state
        return IMPOSSIBLE if without == after or as_good_before else after

    def _is_new(self, node: "_Node") -> bool:
        """Cache a search node, and return false if exploring it cannot find anything new.

        That is the case if the same completed operations and state were reached before with a
        subset of its operations with an unknown outcome.
        """
        used_unknown = self._seen.setdefault((node.placed, node.state, node.before), [])
        if any(known & node.used_unknown == known for known in used_unknown):
            return False
        used_unknown[:] = [
            known for known in used_unknown if known & node.used_unknown != node.used_unknown
        ]
        used_unknown.append(node.used_unknown)
        return True

    def _record_dead_end(self, count: int) -> None:
        event = self._next[0]
        while not self._ends[event]:
            event = self._next[event]
        if count > self._best and event != self._end:
            self._best = count
            self._stuck = self._completed[self._place[event]]

    def _take_out(self, completed: int) -> None:
        if completed >= 0:
            for event in (self._call[completed], self._return[completed]):
                before, after = self._previous[event], self._next[event]
                self._next[before], self._previous[after] = after, before

    def _put_back(self, completed: int) -> None:
        if completed >= 0:
            for event in (self._return[completed], self._call[completed]):
                before, after = self._previous[event], self._next[event]
                self._next[before] = self._previous[after] = event


_NOTHING: Final = object()


@dataclass(slots=True)
class _Node:
    """A node of the search tree: the operations ordered so far, and the state they produce."""

    placed: int  # bit set of completed operations
    used_unknown: int  # bit set of operations with an unknown outcome
    state: State
    before: State  # the state before the last operation if its outcome is unknown, else _NOTHING
    completed: int = -1  # index of the last operation if it is a completed one
    candidates: "Iterator[_Node] | None" = None


def _find_previous_equal(operations: Sequence[Operation]) -> list[int]:
    """Return, for each operation, the index of the last equal one before it, or -1.

    All given operations have an unknown outcome, and the search orders equal ones only by their
    start. This loses no solution. If the later one comes first in a valid order, the two can be
    swapped, because the earlier one had already started and neither has an end.
    """
    last: dict[tuple[str, State], int] = {}
    indexes = []
    for index, operation in enumerate(operations):
        request = operation.f, operation.value
        indexes.append(last.get(request, -1))
        last[request] = index
    return indexes


def main(arguments: Sequence[str] | None = None) -> None:
    """Check history files, and exit with status 1 unless all are linearizable."""
    parser = argparse.ArgumentParser(
        prog="python -m dynakv.sim.linearizability.checker",
        description="Check whether recorded histories are linearizable.",
    )
    parser.add_argument("files", nargs="+", type=Path)
    parser.add_argument("--model", choices=MODELS, help="default: inferred from the file")
    parser.add_argument("--steps", type=int, default=STEPS_MAX, help="search step limit per key")
    options = parser.parse_args(arguments)
    outcomes = []
    for file in options.files:
        operations, model = formats.read(file)
        if options.model:
            model = MODELS[options.model]
        verdicts = check(operations, model, steps_max=options.steps)
        outcomes.append(overall(verdicts))
        print(f"{file}\t{outcomes[-1].value}")
        for line in _reasons(verdicts):
            print(f"    {line}")
    if any(outcome is not Outcome.LINEARIZABLE for outcome in outcomes):
        raise SystemExit(1)


def _reasons(verdicts: Iterable[Verdict]) -> Iterator[str]:
    return (str(v) for v in verdicts if v.outcome is not Outcome.LINEARIZABLE)


if __name__ == "__main__":
    main()
