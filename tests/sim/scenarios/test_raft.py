"""A Raft keyspace whose members come and go: no violation, and bugs of that are found."""

from collections.abc import Callable
from copy import copy
from dataclasses import replace
from typing import Any

import pytest
from msgspec import structs

from dynakv.node.multiraft import startup
from dynakv.sim.env.params import Knobs
from dynakv.sim.scenarios.raft import draw_raft_ring, simulate_raft_ring
from tests.sim.bugs import patched
from tests.sim.hunting import hunt

SEEDS = range(1, 5)
LONG_SEEDS = range(101, 111)


def newcomer_founds() -> Any:
    """A node without state takes itself for a founder, also of groups that came to it."""
    original = startup.RaftLoading._states

    def states(self: Any, placement: Any, groups: Any, reply: Any) -> None:
        shown = copy(placement)
        shown.keyspace = structs.replace(placement.keyspace, initial_members=())
        original(self, shown, groups, reply)

    return patched((startup.RaftLoading, "_states", states))


# With the seed at which it was found last: that is tried first.
BUGS = {newcomer_founds: 1}


def knobs(seed: int) -> Knobs:
    """Return a universe in which members change often, and leaders are cut off often."""
    drawn = draw_raft_ring(seed, 20, 3)
    faults = ("isolate", "crash", "halves", "wipe")
    return replace(drawn, faults=faults, faults_per_s=1.0, ring_changes_per_s=1.0, codec=False)


@pytest.mark.parametrize("seed", SEEDS)
def test_no_invariant_breaks_while_members_come_and_go(seed: int) -> None:
    result = simulate_raft_ring(draw_raft_ring(seed, 15))
    assert "\n".join([result.violation, *result.last_lines] if result.violation else []) == ""


@pytest.mark.slow
@pytest.mark.parametrize("seed", LONG_SEEDS)
def test_no_invariant_breaks_in_a_minute(seed: int) -> None:
    result = simulate_raft_ring(draw_raft_ring(seed, 60))
    assert result.violation == ""
    assert result.counts["ring steps"] > 0


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found(bug: Callable[[], Any]) -> None:
    hunt(
        bug,
        lambda seed: simulate_raft_ring(knobs(seed)),
        lambda seed: simulate_raft_ring(knobs(seed)).violation,
        BUGS[bug],
    )
