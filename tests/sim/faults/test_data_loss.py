"""Directories are lost one at a time, and whoever lost one is a voter again before the next is."""

from dataclasses import replace

from dynakv.sim.env.params import draw_raft
from dynakv.sim.scenarios.base import run_simulation
from dynakv.sim.scenarios.raft import RaftSimulation


def run(seconds: int) -> RaftSimulation:
    params = replace(draw_raft(1, seconds, 3), replicas=3, faults=("wipe",), faults_per_s=2.0)
    simulation = RaftSimulation(params)
    assert run_simulation(simulation).violation == ""
    return simulation


def test_members_of_wiped_directories_are_replaced_and_nothing_is_broken() -> None:
    simulation = run(40)
    assert simulation.faults.counts["wipe"] > 1
    for process in simulation.processes:
        assert process.node is not None
        consensus = process.node.raft.host
        assert not consensus.stopped
        for group in consensus.groups.values():
            assert len(group.state.membership.voters) == 3
            assert group.state.replacements


def test_nobody_is_wiped_before_all_know_each_other() -> None:
    assert "wipe" not in run(3).faults.counts
