"""Glob patterns as Redis matches them (util.c, stringmatchlen), and the prefix they imply.

A pattern is matched at all its places at once, one bit each (Shift-And; Baeza-Yates and Gonnet, "A
new approach to text searching", 1992). So nothing is tried twice: a key takes one step per byte,
whatever stars the pattern has. Regular expressions are faster for short patterns, but compiled long
ones for seconds, and tried all of a long one again at each byte of a key.
"""

import re
from collections.abc import Callable, Set
from functools import lru_cache

_SPECIAL = re.compile(rb"[*?\[\\]").search
_STAR, _ANY, _OPEN, _CLOSE, _ESCAPE = b"*?[]\\"
_BYTES = frozenset(range(256))
_CACHED = 64


@lru_cache(_CACHED)
def matcher(pattern: bytes) -> Callable[[bytes], bool]:
    """Return the function that says whether a key matches the pattern."""
    prefix = prefix_of(pattern)
    if pattern == prefix:
        return pattern.__eq__
    if pattern == prefix + b"*":
        return lambda key: key.startswith(prefix)
    taken, stars, end = _places(pattern)

    def matches(key: bytes) -> bool:
        reached = 1  # bit i: what was read of the key matches the pattern up to its place i
        for byte in key:
            reached = (reached & taken[byte]) << 1 | reached & stars
        return reached >> end == 1

    return matches


def prefix_of(pattern: bytes) -> bytes:
    """Return what every matching key begins with: a list needs to look no further."""
    special = _SPECIAL(pattern)
    return pattern[: special.start()] if special else pattern


def after_prefix(prefix: bytes) -> bytes | None:
    """Return the first key above all that begin with the prefix; None where there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else None


def _places(pattern: bytes) -> tuple[list[int], int, int]:
    """Return for each byte the places that take it, the places with a star, and the end.

    A place is what takes one byte of a key; a star stands at the place of what follows it.
    """
    taken = [0] * 256
    anything = stars = 0
    place = position = 0
    while position < len(pattern):
        byte = pattern[position]
        position += 1
        if byte == _STAR:
            stars |= 1 << place
            continue
        if byte == _ANY:
            anything |= 1 << place
        elif byte == _OPEN:
            allowed, position = _class(pattern, position)
            for one in allowed:
                taken[one] |= 1 << place
        else:
            if byte == _ESCAPE and position < len(pattern):
                byte = pattern[position]
                position += 1
            taken[byte] |= 1 << place
        place += 1
    return [places | anything for places in taken], stars, place


def _class(pattern: bytes, position: int) -> tuple[Set[int], int]:
    """Return the bytes that `[...]` allows, from behind its bracket, and where it ends.

    As in Redis a class that nobody closes ends with the pattern.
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
