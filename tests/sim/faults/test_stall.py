"""What a coordinator stores on others arrives after a step of the ring, and no promise breaks."""

from dataclasses import replace

from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.sim.env.network import Envelope
from dynakv.sim.env.params import draw_ring
from dynakv.sim.scenarios.base import outcome_of
from dynakv.sim.scenarios.leaderless import RingCluster


def test_writes_arrive_by_a_layout_that_is_no_longer_served() -> None:
    knobs = replace(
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
    cluster = RingCluster(knobs)
    arrive, late = cluster.network._deliver, 0

    def watched(envelope: Envelope) -> bool:
        nonlocal late
        saves = [
            message for _, message in envelope.asks if isinstance(message, ReplicaWriteRequest)
        ]
        late += sum(save.epoch < cluster.placing.keyspace.oldest_accepted_epoch for save in saves)
        return arrive(envelope)

    cluster.network._deliver = watched
    assert outcome_of(cluster).violation == ""
    assert cluster.faults.counts["stall"] > 3
    assert all(link.held is None for link in cluster.network.links.values())
    assert late > 40  # a dozen without the fault
