"""Gossip detects failures without false positives, survives partitions, and scales."""

import pytest

from dynakv import limits
from dynakv.core.gossip.suspicion import Liveness
from dynakv.sim.scenarios import gossip
from dynakv.sim.scenarios.gossip import GossipSimulation

DETECTED_MS = limits.membership.SUSPICION_MS_MAX + 10_000


def dead(simulation: GossipSimulation) -> list[tuple[str, str]]:
    return [
        (v.observer, v.subject)
        for v in simulation.state_changes
        if v.state is Liveness.DEAD and v.false_positive
    ]


@pytest.mark.parametrize(("count", "seed"), [(3, 1), (3, 2), (10, 3), (25, 4)])
def test_all_members_detect_a_death_and_a_restart(count: int, seed: int) -> None:
    simulation = GossipSimulation(count, seed)
    simulation.run(5_000)
    simulation.kill("m1")
    simulation.run(DETECTED_MS)
    assert simulation.states_of("m1") == [Liveness.DEAD] * (count - 1)
    simulation.start("m1")
    simulation.run(15_000)
    assert simulation.states_of("m1") == [Liveness.ALIVE] * (count - 1)
    assert dead(simulation) == []


@pytest.mark.parametrize(("count", "seed"), [(3, 1), (10, 2), (25, 3)])
def test_lost_messages_do_not_get_a_healthy_member_declared_dead(count: int, seed: int) -> None:
    simulation = GossipSimulation(count, seed)
    simulation.run(45_000)
    assert dead(simulation) == []


def test_paused_member_is_declared_dead_until_it_resumes_and_declares_no_other_dead() -> None:
    simulation = GossipSimulation(8, 5)
    simulation.run(5_000)
    simulation.pause("m3", 30_000)
    simulation.run(28_000)
    assert simulation.states_of("m3") == [Liveness.DEAD] * 7
    simulation.run(12_000)
    assert simulation.states_of("m3") == [Liveness.ALIVE] * 7
    assert [
        v for v in simulation.state_changes if v.observer == "m3" and v.state is Liveness.DEAD
    ] == []


def test_partition_heals_after_both_sides_declared_each_other_dead() -> None:
    simulation = GossipSimulation(9, 6)
    simulation.run(5_000)
    simulation.split(["m0", "m1", "m2", "m3"])
    simulation.run(40_000)
    assert simulation.states_of("m0") == [Liveness.ALIVE] * 3 + [Liveness.DEAD] * 5
    assert simulation.states_of("m8") == [Liveness.DEAD] * 4 + [Liveness.ALIVE] * 4
    simulation.split([])
    simulation.run(20_000)
    for name in simulation.names:
        assert simulation.states_of(name) == [Liveness.ALIVE] * 8
    assert dead(simulation) == []


def test_member_restarted_with_another_cluster_id_stays_dead() -> None:
    simulation = GossipSimulation(5, 7)
    simulation.run(3_000)
    simulation.kill("m2")
    simulation.start("m2", cluster_id=8)
    simulation.run(DETECTED_MS)
    others = [p.gossip.states()["m2"] for n, p in simulation.processes.items() if n != "m2"]
    assert others == [Liveness.DEAD] * 4


def test_probe_traffic_per_member_does_not_grow_with_the_cluster() -> None:
    small, large = (gossip.measure(count, 8, quiet_s=15, deaths=0) for count in (10, 60))
    assert large.bytes_s < 1.5 * small.bytes_s


def test_the_same_seed_gives_the_same_run() -> None:
    def run() -> list[gossip.StateChange]:
        simulation = GossipSimulation(6, 9, loss_percent=20)
        simulation.run(20_000)
        return simulation.state_changes

    assert run() == run() != []


def test_the_command_prints_a_row_for_each_size(capsys: pytest.CaptureFixture[str]) -> None:
    gossip.main(["--members", "3", "--quiet-s", "5", "--deaths", "1"])
    head, _, row = capsys.readouterr().out.splitlines()
    assert head.startswith("| members | deaths seen by all |")
    assert row.startswith("| 3 | 1 | ")
