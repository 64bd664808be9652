"""Who makes layouts in a run, and when the fault budget lets a process forget."""

from dataclasses import replace

from dynakv.sim.env.meta_group import deciders_are_whole, ids_with_rows, maker_of_layouts
from dynakv.sim.env.params import draw
from dynakv.sim.scenarios.leaderless import Cluster


def test_the_one_who_leads_makes_layouts_and_all_members_are_whole_after_a_while() -> None:
    cluster = Cluster(replace(draw(1, 30, 3), faults=()))
    assert maker_of_layouts(cluster.processes) is cluster.processes[0]
    end_us = cluster._begin()
    cluster.timeline.run_until(end_us)
    maker = maker_of_layouts(cluster.processes)
    assert maker.node is not None
    assert maker.node.layout.meta is not None
    assert deciders_are_whole(cluster.processes)
    assert len(ids_with_rows(maker.node.layout)) == 7
    maker.crash("test")
    assert not deciders_are_whole(cluster.processes)
