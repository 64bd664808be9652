"""Glob pattern matching for KEYS, SCAN and CONFIG GET, compatible with Redis.

The syntax is that of stringmatchlen in Redis (util.c). The algorithm is Shift-And (Baeza-Yates and
Gonnet, "A new approach to text searching", 1992), which tracks all positions in the pattern at
once, with one bit for each. It never backtracks, so a key takes one step per byte however many
stars the pattern has.

Regular expressions are faster for short patterns. They are not used because long patterns took
seconds to compile, and were tried again in full at every byte of a key.
"""

import re
from collections.abc import Callable, Set
from functools import lru_cache

_find_special = re.compile(rb"[*?\[\\]").search
_STAR, _ANY, _OPEN, _CLOSE, _ESCAPE = b"*?[]\\"
_BYTES = frozenset(range(256))
_CACHE_SIZE = 64


@lru_cache(_CACHE_SIZE)
def matcher(pattern: bytes) -> Callable[[bytes], bool]:
    """Compile a pattern into a function that returns True for the keys that match it."""
    prefix = prefix_of(pattern)
    if pattern == prefix:
        return pattern.__eq__
    if pattern == prefix + b"*":
        return lambda key: key.startswith(prefix)
    accepting, stars, end = _compile(pattern)

    def matches(key: bytes) -> bool:
        reached = 1  # bit i: the bytes read so far match the pattern up to state i
        for byte in key:
            reached = (reached & accepting[byte]) << 1 | reached & stars
        return reached >> end == 1

    return matches


def prefix_of(pattern: bytes) -> bytes:
    """Return the literal prefix of a pattern, which limits the range of keys to list."""
    special = _find_special(pattern)
    return pattern[: special.start()] if special else pattern


def _compile(pattern: bytes) -> tuple[list[int], int, int]:
    """Compile a pattern into the bit masks of Shift-And.

    Every element of the pattern that consumes exactly one byte is a state. A star belongs to the
    state of the element that follows it.

    Returns:
        For each byte value the mask of the states that accept it, the mask of the states with a
        star, and the number of the final state.
    """
    accepting = [0] * 256
    wildcards = stars = 0
    state = position = 0
    while position < len(pattern):
        byte = pattern[position]
        position += 1
        if byte == _STAR:
            stars |= 1 << state
            continue
        if byte == _ANY:
            wildcards |= 1 << state
        elif byte == _OPEN:
            allowed, position = _parse_class(pattern, position)
            for member in allowed:
                accepting[member] |= 1 << state
        else:
            if byte == _ESCAPE and position < len(pattern):
                byte = pattern[position]
                position += 1
            accepting[byte] |= 1 << state
        state += 1
    return [states | wildcards for states in accepting], stars, state


def _parse_class(pattern: bytes, position: int) -> tuple[Set[int], int]:
    """Parse a character class, starting after its `[`. Return its bytes and the next position.

    As in Redis, a class without a closing bracket extends to the end of the pattern.
    """
    negated = pattern[position : position + 1] == b"^"
    position += negated
    allowed: set[int] = set()
    while position < len(pattern) and pattern[position] != _CLOSE:
        if pattern[position] == _ESCAPE and position + 1 < len(pattern):
            position += 1
            allowed.add(pattern[position])
        elif pattern[position + 1 : position + 2] == b"-" and position + 2 < len(pattern):
            low, high = sorted((pattern[position], pattern[position + 2]))
            allowed.update(range(low, high + 1))
            position += 2
        else:
            allowed.add(pattern[position])
        position += 1
    return (_BYTES - allowed if negated else allowed), position + 1
