"""The `stall` fault delays writes beyond a step of a ring change, without a violation."""

from dataclasses import replace

import pytest

from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.sim.env.network import Envelope
from dynakv.sim.env.params import draw_ring
from dynakv.sim.scenarios.base import run_simulation
from dynakv.sim.scenarios.leaderless import RingSimulation


@pytest.mark.slow
def test_stalled_writes_arrive_with_an_epoch_that_replicas_reject() -> None:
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
    assert late > 40  # about a dozen writes are this late without the fault
