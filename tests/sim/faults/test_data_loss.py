"""Data directories are wiped one at a time, and each wiped node becomes a voter again."""

from dataclasses import replace

import pytest

from dynakv.node.multiraft.transport import PeerIncarnations
from dynakv.sim.env.params import draw_raft
from dynakv.sim.scenarios.base import run_simulation
from dynakv.sim.scenarios.raft import RaftSimulation


def run(seconds: int) -> RaftSimulation:
    params = replace(draw_raft(1, seconds, 3), replicas=3, faults=("wipe",), faults_per_s=2.0)
    simulation = RaftSimulation(params)
    assert run_simulation(simulation).violation == ""
    return simulation


@pytest.mark.slow
def test_wiped_members_are_replaced_without_a_violation() -> None:
    simulation = run(40)
    assert simulation.faults.counts["wipe"] > 1
    for process in simulation.processes:
        assert process.node is not None
        consensus = process.node.raft.host
        assert not consensus.stopped
        for group in consensus.groups.values():
            assert len(group.state.membership.voters) == 3
            assert group.state.replacements


@pytest.mark.slow
def test_no_node_is_wiped_before_all_incarnations_are_known(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Followers send each other no Raft messages, so they now never learn each other's incarnation.
    monkeypatch.setattr(PeerIncarnations, "bind_known_peers", lambda _: None)
    assert "wipe" not in run(3).faults.counts
