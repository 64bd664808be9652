"""Looks for a planted bug in one universe after another."""

from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest

from dynakv.sim.scenarios.base import Result

SEEDS_MAX = 200
# Rules that say nothing of a bug; the last one: a history was too long to be judged.
PROVES_NOTHING = {"", "load", "raft unknown"}


def hunt(
    bug: Callable[[], AbstractContextManager[None]],
    simulate: Callable[[int], Result],
    clean: Callable[[int], str],
    last_found: int,
) -> None:
    """Fail unless a universe breaks a rule with the bug, and `clean` of its seed says nothing.

    The seed at which it was found last is tried first. A universe with too little load without the
    bug proves nothing either.
    """
    for seed in dict.fromkeys([last_found, *range(1, SEEDS_MAX + 1)]):
        with bug():
            result = simulate(seed)
        if result.rule not in PROVES_NOTHING and not clean(seed).startswith("load"):
            print(f"seed {seed} after {result.virtual_s:.0f} virtual s: {result.rule}")
            assert clean(seed) == ""
            return
    pytest.fail(f"not found in {SEEDS_MAX} seeds")
