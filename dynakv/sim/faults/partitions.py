"""The shapes of network partitions, after those of Jepsen.

Each function returns the directed links to cut. The order of the names determines the side of each
node, so callers shuffle them first.
"""

from collections.abc import Sequence

Pairs = list[tuple[str, str]]  # directed links as (sender, target)


def between(ours: Sequence[str], theirs: Sequence[str]) -> Pairs:
    """Return the links in both directions between two sets of nodes."""
    return [pair for a in ours for b in theirs for pair in ((a, b), (b, a))]


def halves(names: Sequence[str]) -> Pairs:
    """Return the links to cut to separate the first half of the nodes from the second half."""
    half = len(names) // 2
    return between(names[:half], names[half:])


def isolate(names: Sequence[str]) -> Pairs:
    """Return the links to cut to separate the first node from all other nodes."""
    return between(names[:1], names[1:])


def majorities_ring(names: Sequence[str]) -> Pairs:
    """Return the links to cut so that every node reaches a different majority of the nodes."""
    count = len(names)
    near = (count // 2 + 1) // 2  # reachable neighbors on each side
    return [
        (names[i], names[j])
        for i in range(count)
        for j in range(count)
        if min((i - j) % count, (j - i) % count) > near
    ]


def bridge(names: Sequence[str]) -> Pairs:
    """Return the links to cut to split the nodes into two halves that only `names[0]` joins."""
    half = (len(names) - 1) // 2
    return between(names[1 : 1 + half], names[1 + half :])
