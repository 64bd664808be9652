"""The simulator finds the meta leader, and detects when the meta group can lose a member."""

from dataclasses import replace

from dynakv.sim.env.meta_group import find_meta_leader, ids_with_rows, meta_group_can_lose_member
from dynakv.sim.env.params import draw
from dynakv.sim.scenarios.leaderless import LeaderlessSimulation


def test_meta_group_can_lose_a_member_only_while_all_members_run() -> None:
    simulation = LeaderlessSimulation(replace(draw(1, 30, 3), faults=()))
    assert find_meta_leader(simulation.processes) is simulation.processes[0]
    end_us = simulation._begin()
    simulation.events.run_until(end_us)
    leader = find_meta_leader(simulation.processes)
    assert leader.node is not None
    assert leader.node.layout.meta is not None
    assert meta_group_can_lose_member(simulation.processes)
    assert len(ids_with_rows(leader.node.layout)) == 7
    leader.crash("test")
    assert not meta_group_can_lose_member(simulation.processes)
