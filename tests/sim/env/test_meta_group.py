"""Who makes layouts in a run, and when the fault budget lets a process forget."""

from dataclasses import replace

from dynakv.sim.env.meta_group import find_meta_leader, ids_with_rows, meta_group_can_lose_member
from dynakv.sim.env.params import draw
from dynakv.sim.scenarios.leaderless import LeaderlessSimulation


def test_the_one_who_leads_makes_layouts_and_all_members_are_whole_after_a_while() -> None:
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
