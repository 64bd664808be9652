"""Claims about `dynakv.sim.workloads.topology`: machines are switched on and off as layouts say."""

from dataclasses import replace

from dynakv.sim.env.params import draw_ring
from dynakv.sim.env.time import SECOND
from dynakv.sim.scenarios.leaderless import RingCluster


def test_machines_follow_the_layout_and_a_name_returns_with_an_empty_disk() -> None:
    knobs = replace(draw_ring(2, 40, 3), faults=(), loss_share=0.0, tail_share=0.0, groups=4)
    cluster = RingCluster(replace(knobs, ring_changes_per_s=2.0, calls_per_s=30))
    end_us = cluster._begin()
    cluster.operator.run(end_us)
    cluster.timeline.run_until(end_us)
    returned = [machine for machine in cluster.machines if machine.disk.wiped_times > 2]
    assert returned  # admitted, switched off, admitted again
    cluster._run_for(20 * SECOND)
    assert cluster.operator.over()
    members = [member.node_id for member in cluster.placing.layout.members]
    assert [machine.name for machine in cluster.machines if machine.node is not None] == members
