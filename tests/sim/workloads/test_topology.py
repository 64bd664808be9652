"""The ring operator switches machines on and off to match the layout."""

from dataclasses import replace

import pytest

from dynakv.sim.env.params import draw_ring
from dynakv.sim.env.time import SECOND
from dynakv.sim.scenarios.leaderless import RingSimulation


@pytest.mark.slow
def test_running_machines_follow_the_layout_and_rejoin_with_empty_disks() -> None:
    params = replace(draw_ring(2, 40, 3), faults=(), loss_share=0.0, tail_share=0.0, groups=4)
    simulation = RingSimulation(replace(params, ring_changes_per_s=2.0, calls_per_s=30))
    end_us = simulation._begin()
    simulation.operator.run(end_us)
    simulation.events.run_until(end_us)
    returned = [machine for machine in simulation.machines if machine.disk.wipe_count > 2]
    assert returned  # these machines joined, were switched off, and joined again
    simulation._run_for(20 * SECOND)
    assert simulation.operator.is_done()
    members = [member.node_id for member in simulation.placement.layout.members]
    assert [machine.name for machine in simulation.machines if machine.node is not None] == members
