"""Client histories of a Raft keyspace on real nodes are linearizable, and a mutant is detected."""

from random import Random

import pytest

from dynakv.sim.linearizability.checker import Outcome
from tests.process.raft_histories import CheckedHistory, RecordingPlan, record_histories
from tests.support.processes import async_test

pytestmark = pytest.mark.slow

HISTORIES_MAX = 10  # About four of five histories expose the mutant.


@async_test
async def test_client_histories_are_linearizable() -> None:
    checked = [one async for one in record_histories(RecordingPlan(4, Random(1)))]
    assert [one.outcome for one in checked] == [Outcome.LINEARIZABLE] * 4, "\n".join(
        map(str, checked)
    )
    assert all(one.responses > 50 for one in checked)


@pytest.mark.nightly
@async_test
async def test_a_leader_that_serves_reads_without_a_quorum_is_detected() -> None:
    plan = RecordingPlan(
        HISTORIES_MAX,
        Random(2),
        faults=["cut"],
        mutant="leads_without_quorum",
        groups=1,
        leader_fraction=1.0,
    )
    seen: list[CheckedHistory] = []
    async for checked in record_histories(plan):
        seen.append(checked)
        if checked.outcome is Outcome.NOT:
            break
    assert seen[-1].outcome is Outcome.NOT, "\n".join(map(str, seen))
