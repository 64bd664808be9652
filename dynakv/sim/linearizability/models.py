"""Sequential specifications of one key, against which histories are checked.

A model has an initial state and a function from a state and an operation to the next state. The
function returns `IMPOSSIBLE` if a single copy of the data could not have given the recorded result.
`get` is a synonym of `read`, and `put` is a synonym of `write`.
"""

from bisect import bisect_left
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Final

from dynakv.sim.linearizability.history import Operation

State = Hashable


class _Impossible:
    def __repr__(self) -> str:
        return "IMPOSSIBLE"


IMPOSSIBLE: Final = _Impossible()
_UNREAD: Final = object()  # stands for every string that is not a prefix of any read result


@dataclass(frozen=True, slots=True)
class Model:
    """The sequential specification of one data type, such as a register or a counter.

    `step` is a pure function that returns the state after an operation, or `IMPOSSIBLE` if the
    operation could not have had its recorded result.
    """

    name: str
    initial: State
    step: Callable[[State, Operation], State]


def narrowed(model: Model, operations: Sequence[Operation]) -> Model:
    """Return a model that gives the same verdict for these operations but may have fewer states.

    n concurrent appends can produce n! strings. A string that is not a prefix of any read result
    can never be read until a put replaces it, so all such strings are merged into one state.
    """
    if model is not APPEND:
        return model
    reads = sorted({_text(one.result) for one in operations if one.f in ("read", "get")})

    def step(state: State, operation: Operation) -> State:
        if state is _UNREAD and operation.f in ("read", "get"):
            return state if operation.ended is None else IMPOSSIBLE
        if operation.f != "append":
            return _append(state, operation)
        if state is _UNREAD:
            return state
        text = _text(_append(state, operation))
        place = bisect_left(reads, text)
        return text if place < len(reads) and reads[place].startswith(text) else _UNREAD

    return Model(model.name, model.initial, step)


def _register(state: State, operation: Operation) -> State:
    """Apply a read, write or delete to a register, whose state is a value or None."""
    match operation.f:
        case "read" | "get":
            return state if operation.ended is None or operation.result == state else IMPOSSIBLE
        case "write" | "put":
            return operation.value
        case "delete":
            return None
        case other:
            raise ValueError(f"a register has no operation {other!r}")


def _cas_register(state: State, operation: Operation) -> State:
    """Apply a register operation or a compare-and-set, whose value is the pair (old, new)."""
    if operation.f != "cas":
        return _register(state, operation)
    if not isinstance(operation.value, tuple) or len(operation.value) != 2:
        raise ValueError(f"cas takes (old, new), not {operation.value!r}")
    old: State = operation.value[0]
    new: State = operation.value[1]
    if operation.mismatch:
        return IMPOSSIBLE if state == old else state
    if state == old:
        return new
    # If the outcome is unknown, the cas may have found a mismatch and had no effect.
    return state if operation.ended is None else IMPOSSIBLE


def _watched_key(state: State, operation: Operation) -> State:
    """Apply an operation to a key that clients watch while it is absent.

    The state is None if the key has a value. Otherwise it is the set of the IDs of the watches
    since the key last had one. The value of a `watch` is its ID, and its result is true if the key
    was absent. A `create` writes the key if it has been absent since the watch whose ID is its
    value. It may always report a mismatch, because a watch can expire.
    """
    assert state is None or isinstance(state, frozenset)
    match operation.f:
        case "watch":
            if operation.ended is not None and operation.result != (state is not None):
                return IMPOSSIBLE
            return None if state is None else state | {operation.value}
        case "create":
            if not operation.mismatch and state is not None and operation.value in state:
                return None
            return state if operation.mismatch or operation.ended is None else IMPOSSIBLE
        case "write":
            return None
        case "delete":
            return state or frozenset()
        case other:
            raise ValueError(f"a watched key has no operation {other!r}")


def _append(state: State, operation: Operation) -> State:
    """Apply an append, read or write to a string. A missing value equals the empty string."""
    match operation.f:
        case "append":
            return _text(state) + _text(operation.value)
        case "read" | "get":
            if operation.ended is None or _text(operation.result) == _text(state):
                return state
            return IMPOSSIBLE
        case "write" | "put":
            return operation.value
        case other:
            raise ValueError(f"an append object has no operation {other!r}")


def _list_append(state: State, operation: Operation) -> State:
    """Apply an append, read or write to a list. A missing value equals the empty list."""
    elements = _elements(state)
    match operation.f:
        case "append":
            return (*elements, operation.value)
        case "read" | "get":
            if operation.ended is None or _elements(operation.result) == elements:
                return state
            return IMPOSSIBLE
        case "write" | "put":
            return operation.value
        case other:
            raise ValueError(f"a list has no operation {other!r}")


def _counter(state: State, operation: Operation) -> State:
    """Apply a read, or an increment that returns the new value. A missing value counts as 0."""
    assert state is None or isinstance(state, int)
    match operation.f:
        case "incr":
            assert isinstance(operation.value, int)
            number = (state or 0) + operation.value
            completed = operation.ended is not None
            return IMPOSSIBLE if completed and operation.result != number else number
        case "read" | "get":
            return state if operation.ended is None or operation.result == state else IMPOSSIBLE
        case other:
            raise ValueError(f"a counter has no operation {other!r}")


def _text(value: State) -> str:
    return "" if value is None else str(value)


def _elements(value: State) -> tuple[State, ...]:
    if value is None:
        return ()
    return value if isinstance(value, tuple) else (value,)


REGISTER: Final = Model("register", None, _register)
CAS_REGISTER: Final = Model("cas-register", None, _cas_register)
APPEND: Final = Model("append", None, _append)
LIST_APPEND: Final = Model("list-append", None, _list_append)
COUNTER: Final = Model("counter", None, _counter)
WATCHED_KEY: Final = Model("watched-key", frozenset(), _watched_key)
# The models for histories in files, which cannot express the result of a watch.
MODELS: Final = {m.name: m for m in (REGISTER, CAS_REGISTER, APPEND, LIST_APPEND, COUNTER)}
