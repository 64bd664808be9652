"""Client histories of a Raft keyspace on real nodes are linearizable, and a mutant is detected."""

from random import Random

import pytest

from dynakv.sim.linearizability.checker import Outcome
from tests.process.harness import bounded_by
from tests.process.raft_histories import Judged, Plan, histories

pytestmark = pytest.mark.slow

HISTORIES_MAX = 10  # About four of five histories expose the mutant.


@bounded_by(200)
async def test_client_histories_are_linearizable() -> None:
    judged = [one async for one in histories(Plan(4, Random(1)))]
    assert [one.outcome for one in judged] == [Outcome.LINEARIZABLE] * 4, "\n".join(
        map(str, judged)
    )
    assert all(one.answered > 50 for one in judged)


@bounded_by(200)
async def test_a_leader_that_serves_reads_without_a_quorum_is_detected() -> None:
    plan = Plan(
        HISTORIES_MAX,
        Random(2),
        troubles=["cut"],
        broken="leads_without_quorum",
        groups=1,
        leaders=1.0,
    )
    seen: list[Judged] = []
    async for judged in histories(plan):
        seen.append(judged)
        if judged.outcome is Outcome.NOT:
            break
    assert seen[-1].outcome is Outcome.NOT, "\n".join(map(str, seen))
