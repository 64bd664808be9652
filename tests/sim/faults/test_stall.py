"""What a coordinator stores on others arrives after a step of the ring, and no promise breaks."""

from dataclasses import replace

from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.sim.env.network import Envelope
from dynakv.sim.env.params import draw_ring
from dynakv.sim.scenarios.base import run_simulation
from dynakv.sim.scenarios.leaderless import RingSimulation


def test_writes_arrive_by_a_layout_that_is_no_longer_served() -> None:
    params = replace(
        draw_ring(1, 15, 4),
        replicas=3,
        groups=4,
        faults=("stall",),
        faults_per_s=1.0,
        ring_changes_per_s=2.0,
        suspect_timeout_ms=1_500,
        request_timeout_ms=2_000,
        loss_share=0.0,
        tail_share=0.0,
        repair_duty_cycle_percent=100,
    )
    simulation = RingSimulation(params)
    arrive, late = simulation.network._deliver, 0

    def watched(envelope: Envelope) -> bool:
        nonlocal late
        saves = [
            message for _, message in envelope.requests if isinstance(message, ReplicaWriteRequest)
        ]
        late += sum(
            save.epoch < simulation.placement.keyspace.oldest_accepted_epoch for save in saves
        )
        return arrive(envelope)

    simulation.network._deliver = watched
    assert run_simulation(simulation).violation == ""
    assert simulation.faults.counts["stall"] > 3
    assert all(link.held_writes is None for link in simulation.network.links.values())
    assert late > 40  # a dozen without the fault
