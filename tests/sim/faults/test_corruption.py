"""Every kind of corruption leads to a salvage, after which the cluster recovers by itself."""

from dataclasses import replace

import pytest

from dynakv.sim.scenarios.leaderless import simulate
from dynakv.sim.scenarios.raft import simulate_raft
from tests.sim.mutants.scenarios import HEALTHY


@pytest.mark.slow
@pytest.mark.parametrize(
    ("raft", "fault"),
    [
        (False, "bit_flip"),
        (False, "corrupt_raft_groups"),
        (False, "corrupt_everything"),
        (True, "corrupt_raft_groups"),
        (True, "corrupt_everything"),
    ],
)
def test_the_cluster_recovers_from_corruption(raft: bool, fault: str) -> None:
    scenario = replace(
        HEALTHY,
        simulate=simulate_raft if raft else simulate,
        seconds=4,
        groups=2,
        calls_per_s=40,
        faults=(fault,),
        faults_per_s=3.0,
    )
    result = scenario.run(1)
    assert result.violation == ""
    assert result.faults["salvages"] >= 1
