"""One run in which members come and go: all that `cluster.py` does and judges, and L11.

    python -m dynakv.sim --ring --seed 7

When everything heals, changes of the ring that are under way must come to their end by themselves,
and machines that burnt be replaced; then the replicas of that moment must be equal, and nobody else
hold anything.
"""

from dynakv.core.topology.layout import majority
from dynakv.sim.cluster import Cluster
from dynakv.sim.history import Violation
from dynakv.sim.knobs import Knobs
from dynakv.sim.ring_judge import RingJudge
from dynakv.sim.ring_operator import RingOperator
from dynakv.sim.timeline import SECOND
from dynakv.sim.universe import Result, outcome_of

CHANGED_S_MAX = 60  # after healing no change is under way any more


class RingCluster(Cluster):
    """Everything of one run."""

    def __init__(self, knobs: Knobs) -> None:
        """Build the universe of these knobs."""
        super().__init__(knobs)
        self.ring_judge = RingJudge(self.placing)
        self.operator = RingOperator(
            self.workload, self.placing, self.members, self.faults.may_forget
        )
        # Of a group on the move, with one replica more, an explicit r below its majority may miss
        # what was acknowledged. An explicit w is a quorum from the Wq of the keyspace on.
        most = knobs.replicas + 1
        self.workload.n, self.workload.rq = most, majority(most)
        self.workload.wq = majority(knobs.replicas)

    def _change(self, end_us: int) -> None:
        super()._change(end_us)
        self.operator.run(end_us)

    def _end_changes(self) -> None:
        """L11: every change comes to its end, in pages that take their time."""
        began_us = self.timeline.now_us
        seconds_max = CHANGED_S_MAX + self._repair_s()
        while not self.operator.over():
            if self.timeline.now_us - began_us >= seconds_max * SECOND:
                raise Violation("L11", f"{seconds_max} s after healing: {self._under_way()}")
            self._run_for(SECOND // 2)
        self.workload.count("ms to end changes", (self.timeline.now_us - began_us) // 1000)
        self.ring_judge.judge_the_end()

    def _under_way(self) -> str:
        layout, keyspace = self.placing.layout, self.placing.keyspace
        epochs = {p.name: self.placing.layout_of(p).epoch for p in self.processes}
        first = keyspace.moves[0] if keyspace.moves else None
        replicas = keyspace.placement[first.group] if first else ()
        return (
            f"epoch {layout.epoch}, members {[m.node_id for m in layout.members]}, on disks"
            f" {epochs}, {len(keyspace.moves)} groups move, one is {first} to {replicas};"
            f" the change is {layout.change}"
        )

    def result(self, violation: Violation | None) -> Result:
        """Return what the run came to so far."""
        for what, count in self.ring_judge.counts.items():
            self.workload.count(what, count)
        self.workload.count("rows given away", self.drops.given_away)
        return super().result(violation)


def simulate_ring(knobs: Knobs) -> Result:
    """Run one universe and return what it came to; never raises Violation."""
    return outcome_of(RingCluster(knobs))
